"""RQ and Dramatiq on three nodes while the leader is killed. Producers and workers are connected to the two followers."""

import collections
import time

import pytest
import redis
from rq import Queue

from apps.dramatiq_actors import record_actor
from apps.journal import record
from harness.processes import wait_until
from harness.job_workers import Journal, dramatiq_worker, start_worker

# Limits the rate of the producers, so that the workers alternate between running jobs and waiting for jobs.
SEND_INTERVAL_SECONDS = 0.01


@pytest.mark.timeout(300)
@pytest.mark.parametrize("jobs", [60, pytest.param(400, marks=pytest.mark.full)])
def test_rq_and_dramatiq_run_every_job_once_without_errors(cluster, processes, tmp_path, jobs):
    leader, journal = cluster.leader(), Journal(tmp_path)
    worker_url, producer_url = (f"redis://127.0.0.1:{node.port}/0" for node in cluster.nodes if node is not leader)
    queue, actor = Queue(connection=redis.Redis.from_url(producer_url)), record_actor(producer_url)
    expected = collections.Counter(f"{library} {number}" for library in ("rq", "dramatiq") for number in range(jobs))

    def send(numbers):
        for number in numbers:
            queue.enqueue(record, f"rq {number}")
            actor.send(f"dramatiq {number}")
            time.sleep(SEND_INTERVAL_SECONDS)

    rq = start_worker(processes, "rq.cli", "worker", "--url", worker_url, "--worker-class", "rq.SimpleWorker", JOURNAL=journal.path)
    with dramatiq_worker(processes, "set_up_record", REDIS_URL=worker_url, JOURNAL=journal.path) as dramatiq:
        send([0])
        wait_until("both workers have run a job", lambda: len(journal.runs()) == 2)
        send(range(1, jobs // 2))
        leader.kill()
        send(range(jobs // 2, jobs))
        wait_until("all jobs have run", lambda: len(journal.runs()) >= len(expected), timeout=120)
        for worker in (rq, dramatiq):
            assert worker.poll() is None
            log = worker.log.read_text()
            assert not [text for text in ("Traceback", "ERROR", "CRITICAL", "Could not connect") if text in log], log
    assert journal.runs() == expected
