"""The Python processes of the production suite. `python -m apps.production ROLE` runs one.

The libraries have their default settings, apart from the connect timeout that the guides recommend.
Each process appends one line of JSON for each request or job to the file that JOURNAL names. production/application.py reads the lines."""

import faulthandler
import itertools
import json
import os
import signal
import sys
import time
from datetime import timedelta

import redis

from .journal import record

URL = "redis://redis:6379/0"
BACKLOG_JOBS = 20
SCHEDULED_JOBS = 50
# Linux takes up to 135 s to give up on the address of a container that has just ended.
CONNECT_SECONDS = 2


def connect():
    return redis.Redis(host="redis", socket_connect_timeout=CONNECT_SECONDS)


def repeat(request, interval):
    """Calls `request` with a new id each time. Like a web server, it records an exception and goes on to the next request.

    The request of a producer returns whether it has queued a job with that id."""
    for number in itertools.count():
        event = {"id": f"{os.environ['CLIENT_ID']}-{number}", "start": time.time()}
        try:
            event["has_job"] = bool(request(event["id"]))
        except Exception as error:
            event |= {"error": f"{type(error).__name__}: {error}", "is_reply": is_error_reply(error)}
        record(json.dumps(event | {"end": time.time()}))
        time.sleep(interval)


def is_error_reply(error):
    """Returns whether an exception stems from an error reply other than LOADING, which redis-py treats as a connection error."""
    return error is not None and (isinstance(error, redis.ResponseError) or is_error_reply(error.__cause__))


def job(job_id, seconds):
    start = time.time()
    time.sleep(seconds)
    record(json.dumps({"id": job_id, "start": start, "end": time.time()}))


def web():
    client = connect()

    def request(request_id):
        client.set(f"page:{request_id}", "p" * 1000, ex=3600)
        client.get(f"page:{request_id}")
        client.rpush(f"order:{request_id}", request_id)  # the lists fit into their protected share, so a missing one is a lost write

    repeat(request, 0.05)


def reader():
    """Never has a write in flight, so a node that fails has no reason to keep its connection open."""
    client = connect()
    repeat(client.get, 0.2)


def celery_app():
    from celery import Celery  # not every environment has Celery and RQ

    app = Celery("production", broker=URL, backend=URL)
    app.conf.broker_transport_options = {"socket_connect_timeout": CONNECT_SECONDS}
    app.conf.redis_socket_connect_timeout = CONNECT_SECONDS
    app.task(job, name="job")
    return app


def celery_worker():
    from kombu.transport.redis import Transport

    def log_and_deliver(transport, message, queue, deliver=Transport._deliver):
        print(f"Celery has read {message.get('headers', {}).get('id')}", flush=True)  # Celery logs each argument on its own line
        deliver(transport, message, queue)

    # Celery's own line about a task follows its write to `unacked`, which can fail.
    Transport._deliver = log_and_deliver
    celery_app().worker_main(["worker", "--concurrency", "2"])  # the default depends on the machine


def celery_producer():
    task, client = celery_app().tasks["job"], connect()
    repeat(lambda job_id: client.llen("celery") < BACKLOG_JOBS and task.apply_async((job_id, 0.1), task_id=job_id), 0.03)


def rq_worker():
    from rq import Worker

    Worker(["default"], connection=connect()).work()


def rq_producer():
    from rq import Queue

    queue = Queue(connection=connect())
    repeat(lambda job_id: len(queue) < BACKLOG_JOBS and queue.enqueue("apps.production.job", job_id, 0.3, job_id=job_id), 0.2)


def schedule(enqueue):
    """Queues jobs that are due in an hour."""
    for number in range(SCHEDULED_JOBS):
        event = {"id": f"scheduled-{number}", "start": time.time(), "has_job": True}
        enqueue(event["id"])
        record(json.dumps(event | {"end": time.time()}))


def celery_schedule():
    task = celery_app().tasks["job"]
    schedule(lambda job_id: task.apply_async((job_id, 0), task_id=job_id, countdown=3600))


def rq_schedule():
    from rq import Queue

    queue = Queue(connection=connect())
    schedule(lambda job_id: queue.enqueue_in(timedelta(hours=1), "apps.production.job", job_id, 0, job_id=job_id))


if __name__ == "__main__":
    faulthandler.register(signal.SIGURG)
    globals()[sys.argv[1]]()
