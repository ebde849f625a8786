"""The jobs of Celery, RQ and BullMQ beside chat histories that turn a full cache over five times."""

import gc
import os
import shlex
import subprocess

import pytest
import redis
from rq import Queue

from apps.celery_defaults import create_app
from apps.journal import record
from harness.cluster_clients import TOOLS
from harness.job_workers import SUITE, Journal, start_worker
from harness.pages import commands
from harness.processes import wait_until

JOBS, MAXMEMORY, MESSAGE = 30, 4 << 20, "m" * 4000
POLICIES = ["allkeys-lru", *(pytest.param(policy, marks=pytest.mark.full) for policy in ("allkeys-lfu", "allkeys-random"))]


def turn_over(node, between_batches=lambda: None, after_half=lambda: None):
    """Writes five times the size of the cache. The node is killed and restarted halfway."""
    for half in range(2):
        with redis.Redis(port=node.port) as client:
            for batch in range(MAXMEMORY * 5 // 2 // len(MESSAGE) // 50):
                pipeline = client.pipeline(transaction=False)
                for number in range(50):
                    pipeline.rpush(f"agents:session:{half}:{batch}:{number}:messages", MESSAGE)
                pipeline.execute()
                between_batches()
            assert client.info("stats")["evicted_collections"] > 0
        after_half()
        if half == 0:
            node.kill()
            node.start().wait()


@pytest.mark.parametrize("policy", POLICIES)
def test_patterns_of_the_guide_keep_the_jobs_of_idle_queues(policy, start_node, processes, tmp_path):
    node = start_node("--maxmemory", MAXMEMORY, "--maxmemory-policy", policy)
    url, journal, client = f"redis://127.0.0.1:{node.port}/0", Journal(tmp_path), redis.Redis(port=node.port)
    (command,) = commands("eviction.md", "Celery, RQ and BullMQ")
    client.execute_command(*shlex.split(command)[1:])

    def bullmq(action):
        argv = [TOOLS / "node/bin/node", SUITE / "apps/bullmq_jobs.js", str(node.port), action, str(JOBS)]
        environment = os.environ | {"NODE_PATH": str(TOOLS / "node-packages/node_modules")}
        return subprocess.run(argv, env=environment, stdout=subprocess.PIPE, text=True, check=True, timeout=120).stdout.split()

    with create_app(url) as app:
        celery_ids = [app.tasks["double"].delay(number).id for number in range(JOBS)]
        gc.collect()  # a result unsubscribes in its finalizer, which needs the node
    for number in range(JOBS):
        Queue(connection=client).enqueue(record, str(number))
    bullmq("add")
    turn_over(node)

    client.config_set("maxmemory", 0)  # the results of Celery are not protected
    start_worker(processes, "apps.celery_defaults", REDIS_URL=url)
    rq = start_worker(processes, "rq.cli", "worker", "--burst", "--url", url, "--worker-class", "rq.SimpleWorker", JOURNAL=journal.path)
    assert sorted(map(int, bullmq("work"))) == list(range(JOBS))
    assert rq.wait() == 0 and sorted(map(int, journal.runs().elements())) == list(range(JOBS))
    with create_app(url) as app:
        assert [app.AsyncResult(job).get(timeout=60) for job in celery_ids] == [2 * number for number in range(JOBS)]
        gc.collect()


@pytest.mark.parametrize("policy", POLICIES)
def test_celery_queue_in_use_loses_no_job_without_any_pattern(policy, start_node, processes, tmp_path):
    node, sent = start_node("--maxmemory", MAXMEMORY, "--maxmemory-policy", policy), []
    url, journal = f"redis://127.0.0.1:{node.port}/0", Journal(tmp_path)
    start_worker(processes, "apps.celery_defaults", REDIS_URL=url, JOURNAL=journal.path)
    with create_app(url) as app:

        def send():
            sent.append(str(len(sent)))
            app.tasks["record"].delay(sent[-1])

        def finish():
            """A kill can lose the job of a BRPOP in flight, which has nothing to do with eviction."""
            wait_until("all jobs have run", lambda: set(journal.runs()) == set(sent), timeout=120)

        send()
        finish()
        turn_over(node, send, finish)


def test_backlog_of_an_emptied_celery_queue_survives_without_any_pattern(start_node, processes, tmp_path):
    node = start_node("--maxmemory", MAXMEMORY, "--maxmemory-policy", "allkeys-lru")
    url, journal, client = f"redis://127.0.0.1:{node.port}/0", Journal(tmp_path), redis.Redis(port=node.port)
    worker = start_worker(processes, "apps.celery_defaults", REDIS_URL=url, JOURNAL=journal.path)
    with create_app(url) as app:
        app.tasks["record"].delay("first")
        wait_until("the first job has run", journal.runs, timeout=120)
        worker.terminate()
        worker.wait()
        wait_until("the worker is gone", lambda: client.info("clients")["blocked_clients"] == 0)
        for number in range(JOBS):
            app.tasks["record"].apply_async([str(number)], priority=number % 10)
    turn_over(node)
    with redis.Redis(port=node.port) as client:
        assert sum(map(client.llen, client.scan_iter("celery*", _type="list"))) == JOBS
