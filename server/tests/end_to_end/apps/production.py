"""The Python processes of the production suite. `python -m apps.production ROLE` runs one. All libraries have their default settings.

Each process appends one line of JSON for each request or job to the file that JOURNAL names. production/application.py reads the lines."""

import faulthandler
import itertools
import json
import os
import signal
import sys
import time

import redis

from .journal import record

URL = "redis://redis:6379/0"
BACKLOG_JOBS = 20


def repeat(request, interval):
    """Calls `request` with a new id each time. Like a web server, it records an exception and goes on to the next request."""
    for number in itertools.count():
        event = {"id": f"{os.environ['CLIENT_ID']}:{number}", "start": time.time()}
        try:
            request(event["id"])
        except Exception as error:
            event |= {"error": f"{type(error).__name__}: {error}", "is_reply": is_error_reply(error)}
        record(json.dumps(event | {"end": time.time()}))
        time.sleep(interval)


def is_error_reply(error):
    """Returns whether an exception stems from an error reply other than LOADING, which redis-py treats as a connection error."""
    return error is not None and (isinstance(error, redis.ResponseError) or is_error_reply(error.__cause__))


def job(seconds):
    start = time.time()
    time.sleep(seconds)
    record(json.dumps({"start": start, "end": time.time()}))


def web():
    client = redis.Redis(host="redis")

    def request(request_id):
        client.set(f"page:{request_id}", "p" * 1000, ex=3600)
        client.get(f"page:{request_id}")
        client.rpush(f"order:{request_id}", request_id)  # a list is never evicted, so a missing one is a lost write

    repeat(request, 0.05)


def reader():
    """Never has a write in flight, so a node that fails has no reason to keep its connection open."""
    client = redis.Redis(host="redis")
    repeat(client.get, 0.2)


def celery_app():
    from celery import Celery  # not every environment has Celery and RQ

    app = Celery("production", broker=URL, backend=URL)
    app.task(job, name="job")
    return app


def celery_worker():
    celery_app().worker_main(["worker", "--concurrency", "2"])  # the default depends on the machine


def celery_producer():
    task, client = celery_app().tasks["job"], redis.Redis(host="redis")
    repeat(lambda _: client.llen("celery") < BACKLOG_JOBS and task.delay(0.1), 0.03)


def rq_worker():
    from rq import Worker

    Worker(["default"], connection=redis.Redis(host="redis")).work()


def rq_producer():
    from rq import Queue

    queue = Queue(connection=redis.Redis(host="redis"))
    repeat(lambda _: len(queue) < BACKLOG_JOBS and queue.enqueue("apps.production.job", 0.3), 0.2)


if __name__ == "__main__":
    faulthandler.register(signal.SIGURG)
    globals()[sys.argv[1]]()
