"""The jobs, locks, balances and sessions of an application beside a cache that turns over five times, without any setting for them."""

import asyncio
import contextlib
import os
from datetime import timedelta

import pytest
import redis
from rq import Queue

from apps import taskiq_defaults
from apps.celery_defaults import create_app
from apps.journal import hold, record
from harness.cluster_clients import TOOLS
from harness.datasets import connect
from harness.job_workers import SUITE, Journal, start_worker
from harness.nodes import is_leader
from harness.processes import wait_until
from test_memory_limit import start_limited_nodes  # noqa: F401 (a fixture)

JOBS, TURNOVERS, ENTRY_BYTES, ENTRIES_PER_BATCH, TTL_SECONDS = 30, 5, 20_000, 20, 3600
COUNTS = {f"balance:{number}": number for number in range(1000)} | {f"counter:{name}": 7 for name in ("orders", "invoices", "visits")}
SESSIONS = [f"session:{number}" for number in range(20)]
DEPLOYMENTS = [
    pytest.param(None, "allkeys-lru", id="small"),
    *(pytest.param(None, f"allkeys-{name}", id=f"small_{name}", marks=pytest.mark.full) for name in ("lfu", "random")),
    pytest.param(1, "allkeys-lru", id="one_node", marks=[pytest.mark.full, pytest.mark.memory]),
    pytest.param(3, "allkeys-lru", id="three_nodes", marks=[pytest.mark.full, pytest.mark.memory]),
]


def names(kind):
    return [f"{kind} {number}" for number in range(JOBS)]


class Jobs:
    """The four libraries on one database. Two databases let idle queues and queues with workers both have the default names."""

    def __init__(self, processes, journal, port, database):
        self.processes, self.journal, self.url = processes, journal, f"redis://127.0.0.1:{port}/{database}"
        self.client = redis.Redis.from_url(self.url, socket_timeout=60)
        self.rq = Queue(connection=self.client)

    def python(self, *arguments):
        return start_worker(self.processes, *arguments, REDIS_URL=self.url, JOURNAL=self.journal.path)

    def rq_worker(self, *flags):
        return self.python("rq.cli", "worker", "--burst", "--url", self.url, "--worker-class", "rq.SimpleWorker", *flags)

    def bullmq(self, *arguments):
        environment = os.environ | {"NODE_PATH": str(TOOLS / "node-packages/node_modules"), "JOURNAL": str(self.journal.path)}
        return self.processes.start([TOOLS / "node/bin/node", SUITE / "apps/bullmq_jobs.js", self.url, *arguments], env=environment)

    def celery(self, task, jobs, **options):
        with create_app(self.url) as app:
            for name in jobs:
                app.tasks[task].apply_async([name], **options)

    def taskiq(self, *arguments):
        asyncio.run(taskiq_defaults.send(self.url, *arguments))

    def wait_for(self, *lines):
        with contextlib.suppress(TimeoutError):  # the assertion names the missing jobs
            wait_until("the jobs have run", lambda: self.journal.runs().keys() >= set(lines), timeout=120)
        assert not set(lines) - self.journal.runs().keys()

    def release(self, *jobs):
        for name in jobs:
            self.journal.path.with_name(name).touch()
        self.wait_for(*jobs)

    @contextlib.contextmanager
    def waiting(self):
        """Queued and delayed jobs that get their first worker afterwards."""
        self.celery("record", names("celery"))
        for queued, delayed in zip(names("rq"), names("delayed rq"), strict=True):
            self.rq.enqueue(record, queued)
            self.rq.enqueue_in(timedelta(seconds=1), record, delayed)
        assert self.bullmq("record", *names("bullmq")).wait() == 0
        self.taskiq("record", names("taskiq"))
        self.taskiq("record", names("delayed taskiq"), timedelta(seconds=1))
        yield
        self.python("apps.celery_defaults")
        self.rq_worker("--with-scheduler")
        self.bullmq("work", JOBS)
        self.python("apps.taskiq_defaults")
        self.wait_for(*(name for kind in ("celery", "rq", "delayed rq", "bullmq", "taskiq", "delayed taskiq") for name in names(kind)))

    @contextlib.contextmanager
    def running_in_rq_and_bullmq(self):
        job = self.rq.enqueue(hold, "held rq", job_timeout=TTL_SECONDS)
        assert self.bullmq("hold", "held bullmq").wait() == 0
        workers = [self.rq_worker(), self.bullmq("work", 1)]
        self.wait_for("started held rq", "started held bullmq")
        yield
        assert job.get_status() == "started" and self.rq.started_job_registry.get_job_ids() == [job.id]
        self.release("held rq", "held bullmq")
        assert [worker.wait(timeout=120) for worker in workers] == [0, 0]
        assert job.return_value() == "held rq"

    @contextlib.contextmanager
    def running_in_celery_and_taskiq(self, half):
        """These workers stop before the restart, because they can drop a job that they read while the node is down."""
        held = [f"held celery {half}", f"held taskiq {half}"]
        self.celery("hold", held[:1])
        self.taskiq("hold", held[1:])
        workers = [self.python("apps.celery_defaults"), self.python("apps.taskiq_defaults")]
        self.wait_for(*(f"started {name}" for name in held))
        assert not self.client.exists("celery") and self.client.hlen("unacked") >= JOBS, "the worker has prefetched the countdown tasks"
        yield
        self.release(*held)
        for worker in workers:
            worker.terminate()
            worker.wait()
        assert self.client.llen("celery") == JOBS, "the worker returns the countdown tasks from `unacked` to the queue"


def turn_over(client, turnovers, with_ttl):
    """Writes cache entries, and reads the sessions after each batch."""
    limit = client.info("memory")["maxmemory_effective"]
    for _ in range(int(turnovers * limit / ENTRY_BYTES / ENTRIES_PER_BATCH) + 1):
        pipeline = client.pipeline(transaction=False)
        for number in range(ENTRIES_PER_BATCH):
            digest, value = os.urandom(16).hex(), os.urandom(ENTRY_BYTES)
            if with_ttl:
                pipeline.set(f"llm:{digest}", value, ex=TTL_SECONDS)
            elif number % 2:
                pipeline.set(f"llm:{digest}", value)
            else:
                pipeline.rpush(f"chat:{digest}:messages", value[: ENTRY_BYTES // 2], value[ENTRY_BYTES // 2 :])
        pipeline.mget(SESSIONS).execute()
    assert client.info("stats")["evicted_keys"] > 0


def check_report(client, with_ttl):
    def warning():
        return next((text for text in map(str, client.info("health").values()) if "evicting-without-ttl" in text), "")

    if with_ttl:
        assert client.info("stats")["evicted_keys_without_ttl"] == 0 and not warning()
    else:
        wait_until("the warning names the prefixes of the cache", lambda: '"chat:*"' in warning() and '"llm:*"' in warning())


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("with_ttl", [True, False], ids=["with_ttl", "without_ttl"])
@pytest.mark.parametrize(("compose_nodes", "policy"), DEPLOYMENTS)
def test_full_cache_keeps_the_data_of_the_application(compose_nodes, policy, with_ttl, request, start_node, processes, tmp_path):
    if compose_nodes:
        cluster_flags = ["--refuse-when-unavailable", "yes"] if compose_nodes > 1 else []
        nodes = request.getfixturevalue("start_limited_nodes")(compose_nodes, *cluster_flags)
    else:
        nodes = [start_node("--maxmemory", "8mb", "--maxmemory-policy", policy)]
    idle, busy = (Jobs(processes, Journal(tmp_path), nodes[0].port, database) for database in (0, 1))
    clients, client = {node: connect(node) for node in nodes}, idle.client

    for key, count in COUNTS.items():
        client.incrby(key, count)
    locks = [client.lock("lock:report", timeout=TTL_SECONDS), client.lock("lock:migration")]
    assert all(lock.acquire(blocking=False) for lock in locks)
    assert client.setnx("lock:invoice", "owner") and client.expire("lock:invoice", TTL_SECONDS)
    busy.celery("record", names("countdown"), countdown=TTL_SECONDS)

    with idle.waiting(), busy.running_in_rq_and_bullmq():
        kept = set(client.scan_iter(count=1000))  # unlike a read, SCAN leaves the keys idle
        for session in SESSIONS:
            client.set(session, "s" * 1000, ex=TTL_SECONDS)
        if policy != "allkeys-random":  # that policy ignores reads
            kept |= {session.encode() for session in SESSIONS}

        for half in range(2):
            if half:
                for node in nodes:
                    node.kill()
                for node in [node.start() for node in nodes]:
                    node.wait()
                for each in clients.values():
                    each.mget(SESSIONS)  # a restart forgets all reads, so the sessions would be the first to go
            with busy.running_in_celery_and_taskiq(half):
                # The leader chooses the keys to evict, and has to learn about the reads of a follower.
                follower = next((node for node in nodes if not is_leader(node.port)), nodes[0])
                turn_over(clients[follower], (1 + TURNOVERS) / 2, with_ttl)  # the first round only fills the cache
                for each in clients.values():
                    lost = sorted(kept - set(each.scan_iter(count=1000)))
                    assert not lost, f"{len(lost)} of {len(kept)} keys are lost, such as {lost[:: len(lost) // 20 + 1]}"
                    check_report(each, with_ttl)
                # A slow restart may outlast this lock. BullMQ then runs the job again.
                assert half or busy.client.exists("bull:mail:1:lock")

    assert list(map(int, client.mget(COUNTS))) == list(COUNTS.values())
    assert all(lock.owned() for lock in locks) and client.get("lock:invoice") == b"owner"
