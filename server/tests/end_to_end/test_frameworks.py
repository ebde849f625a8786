"""Frameworks on three nodes: the caches and sessions of Django and Flask, and Celery and arq jobs during a failover."""

import asyncio
import collections
import contextlib
import gc
import json
import threading
from concurrent.futures import ThreadPoolExecutor

import django
import flask
import pytest
import redis
from arq import create_pool
from arq.connections import RedisSettings
from celery import Celery
from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import caches
from django.utils.functional import empty
from flask_caching import Cache
from flask_session import Session

from harness.nodes import Cluster
from harness.processes import wait_until
from harness.job_workers import Journal, start_worker

JOB_TIMEOUT_SECONDS = 120
# The number of jobs per library that must run before the failover, after the failover, and after the old leader has restarted.
JOBS_PER_PHASE = 50
# The number of jobs that a producer sends before it waits for the oldest result.
JOBS_IN_FLIGHT = 20


@pytest.fixture(scope="module")
def cache_urls(module_processes, binary):
    """The URLs of database 3 on each node of a cluster that the cache tests share."""
    return [f"redis://127.0.0.1:{port}/3" for port in Cluster(module_processes, binary).ports]


@pytest.fixture
def empty_database(cache_urls):
    with redis.Redis.from_url(cache_urls[0]) as client:
        client.flushdb()


@pytest.fixture(scope="module")
def django_settings(cache_urls):
    """Configures two cache backends. Both write to the first node and read from the other nodes."""
    settings.configure(
        CACHES={
            "default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": cache_urls},
            "django-redis": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": cache_urls, "KEY_PREFIX": "other"},
        },
        SESSION_ENGINE="django.contrib.sessions.backends.cache",
        LOGGING_CONFIG=None,
    )
    django.setup()
    yield
    caches.close_all()
    settings._wrapped = empty  # Django has no public way to undo `configure`


@pytest.mark.usefixtures("django_settings", "empty_database")
class TestDjangoCache:
    """https://docs.djangoproject.com/en/5.2/topics/cache/#the-low-level-cache-api"""

    @pytest.fixture(params=["default", "django-redis"])
    def cache(self, request):
        return caches[request.param]

    def test_set_get_and_touch(self, cache):
        cache.set("my_key", "hello, world!", 30)
        assert cache.get("my_key") == "hello, world!"
        assert cache.get("none") is None
        assert cache.get("none", "has expired") == "has expired"
        assert cache.touch("my_key", 10)
        assert not cache.touch("none", 10)

    def test_add_and_get_or_set_keep_an_existing_value(self, cache):
        cache.set("add_key", "Initial value")
        assert not cache.add("add_key", "New value")
        assert cache.get("add_key") == "Initial value"
        assert cache.get_or_set("my_new_key", lambda: {"a": 1}, 100) == {"a": 1}
        assert cache.get_or_set("my_new_key", "other", 100) == {"a": 1}

    def test_multiple_keys(self, cache):
        cache.set_many({"a": 1, "b": 2, "c": 3}, 60)
        assert cache.get_many(["a", "b", "c", "d"]) == {"a": 1, "b": 2, "c": 3}
        assert cache.delete("a")
        assert not cache.delete("a")
        cache.delete_many(["a", "b", "c"])
        assert cache.get_many(["a", "b", "c"]) == {}

    def test_counters(self, cache):
        cache.set("num", 1)
        assert (cache.incr("num"), cache.incr("num", 10), cache.decr("num"), cache.decr("num", 5)) == (2, 12, 11, 6)
        with pytest.raises(ValueError):
            cache.incr("none")

    def test_versions(self, cache):
        cache.set("versioned", "one", version=2)
        assert cache.get("versioned") is None
        assert cache.get("versioned", version=2) == "one"
        assert cache.incr_version("versioned", version=2) == 3
        assert cache.get("versioned", version=2) is None
        assert cache.get("versioned", version=3) == "one"

    def test_expiry_and_clear(self, cache):
        cache.set("expired", "value", 0)
        assert cache.get("expired") is None
        assert not cache.has_key("expired")
        cache.set("short", "value", 1)
        wait_until("the key expires", lambda: cache.get("short") is None)
        cache.set("persistent", "value", None)
        assert "persistent" in cache
        cache.clear()
        assert "persistent" not in cache

    def test_session_is_saved_and_flushed(self):
        session = SessionStore()
        session["cart"] = [1, 2]
        session.save()
        key = session.session_key  # `flush` resets the attribute
        assert SessionStore(key)["cart"] == [1, 2]
        session.flush()
        assert not SessionStore().exists(key)


class TestFlask:
    """https://flask-caching.readthedocs.io/ and https://flask-session.readthedocs.io/"""

    @pytest.fixture(params=[0, 1, 2], ids=["node1", "node2", "node3"])
    def app(self, request, cache_urls, empty_database):
        app, url = flask.Flask("frameworks"), cache_urls[request.param]
        with redis.Redis.from_url(url) as client:
            app.config.update(CACHE_TYPE="RedisCache", CACHE_REDIS_URL=url, CACHE_DEFAULT_TIMEOUT=60)
            app.config.update(SESSION_TYPE="redis", SESSION_REDIS=client)
            Session(app)
            yield app

    @pytest.fixture
    def cache(self, app):
        with app.app_context():
            yield Cache(app)

    def test_cached_view_runs_once(self, app, cache):
        calls = []

        @app.route("/page")
        @cache.cached(timeout=50)
        def page():
            calls.append("page")
            return f"page {len(calls)}"

        browser = app.test_client()
        assert [browser.get("/page").text for _ in range(2)] == ["page 1", "page 1"]

    def test_each_browser_has_its_own_session(self, app):
        @app.route("/visits")
        def visits():
            flask.session["visits"] = flask.session.get("visits", 0) + 1
            return str(flask.session["visits"])

        browser = app.test_client()
        assert [browser.get("/visits").text for _ in range(3)] == ["1", "2", "3"]
        assert app.test_client().get("/visits").text == "1"

    def test_memoize(self, cache):
        calls = []

        @cache.memoize(50)
        def total(a, b):
            calls.append((a, b))
            return a + b

        assert (total(1, 2), total(1, 2), total(2, 2)) == (3, 3, 4)
        assert calls == [(1, 2), (2, 2)]
        cache.delete_memoized(total, 1, 2)
        assert total(1, 2) == 3
        assert calls == [(1, 2), (2, 2), (1, 2)]

    def test_cache_operations(self, cache):
        assert cache.set("one", {"a": 1})
        assert cache.add("two", 2)
        assert not cache.add("two", 3)
        assert cache.get_many("one", "two", "none") == [{"a": 1}, 2, None]
        assert cache.set_many({"three": 3, "four": 4}, timeout=100)
        assert cache.has("three")
        assert cache.delete("three")
        assert cache.delete_many("one", "two")
        assert cache.get("one") is None
        assert cache.set("short", "value", timeout=1)
        wait_until("the key expires", lambda: cache.get("short") is None)
        assert cache.clear()
        assert cache.get("four") is None


class CeleryClient:
    def __init__(self, port):
        url = f"redis://127.0.0.1:{port}/0"
        self.app = Celery(broker=url, backend=url, set_as_current=False)
        # The node of this client stays up, so retries would only hide errors.
        self.app.conf.result_backend_transport_options = {"retry_policy": {"max_retries": 1, "interval_start": 0}}

    def send(self, queue, name):
        return self.app.send_task("record", (name,), queue=queue)

    def result(self, job):
        return job.get(timeout=JOB_TIMEOUT_SECONDS)

    def close(self):
        gc.collect()  # a result unsubscribes in its finalizer, which needs the node
        self.app.close()


class ArqClient:
    def __init__(self, port):
        self.loop = asyncio.new_event_loop()
        self.pool = self.loop.run_until_complete(create_pool(RedisSettings(port=port, database=1)))

    def send(self, queue, name):
        return self.loop.run_until_complete(self.pool.enqueue_job("arq_record", name, _queue_name=queue))

    def result(self, job):
        return self.loop.run_until_complete(job.result(timeout=JOB_TIMEOUT_SECONDS, poll_delay=0.02))

    def close(self):
        self.loop.run_until_complete(self.pool.aclose())
        self.loop.run_until_complete(self.loop.shutdown_asyncgens())
        self.loop.close()


CLIENTS = {"celery": CeleryClient, "arq": ArqClient}


def produce(library, port, stop):
    """Sends jobs to the queue "stable" until `stop` is set. Checks the result of every job and returns the job names."""
    names, in_flight = [], collections.deque()
    with contextlib.closing(CLIENTS[library](port)) as client:

        def check_oldest_result():
            name, job = in_flight.popleft()
            assert client.result(job) == name

        while not stop.is_set():
            if len(in_flight) >= JOBS_IN_FLIGHT:
                check_oldest_result()
            names.append(f"{library}-{len(names)}")
            in_flight.append((names[-1], client.send("stable", names[-1])))
        while in_flight:
            check_oldest_result()
    return names


class Workers:
    """Starts Celery and arq workers that record their jobs in one journal."""

    def __init__(self, processes):
        self.processes, self.journal = processes, Journal(processes.directory)

    def celery(self, queue, broker, backend):
        options = ["--pool", "solo", "--queues", queue, "--hostname", f"{queue}@%h", "--loglevel", "WARNING"]
        return self._start(["celery", "-A", "apps.celery_and_arq", "worker", *options], broker=broker, backend=backend)

    def arq(self, queue, **redis_settings):
        return self._start(["arq", "apps.celery_and_arq.WorkerSettings"], queue=queue, arq=redis_settings | {"database": 1})

    def _start(self, arguments, **config):
        return start_worker(self.processes, *arguments, WORKER_CONFIG=json.dumps(config), JOURNAL=self.journal.path)


@pytest.mark.timeout(400)
def test_celery_and_arq_run_every_job_once_during_a_failover(processes, binary):
    """The producers and the workers of the queue "stable" are connected to followers and must see no error.

    The workers of the queue "failover" are connected to the leader. They find another node through a list of URLs or through Sentinel."""
    cluster = Cluster(processes, binary, with_sentinel_ports=True)
    leader = cluster.leader()
    worker_node, producer_node = (node for node in cluster.nodes if node is not leader)
    leader_url, worker_url, producer_url = (f"redis://127.0.0.1:{node.port}/0" for node in (leader, worker_node, producer_node))
    sentinels = [("127.0.0.1", port) for port in cluster.sentinel_ports]
    sentinel_urls = ";".join(f"sentinel://{host}:{port}/0" for host, port in sentinels)

    workers = Workers(processes)
    journal = workers.journal
    stable_workers = {"celery": workers.celery("stable", worker_url, worker_url), "arq": workers.arq("stable", port=worker_node.port)}
    workers.celery("failover", ";".join([leader_url, worker_url, producer_url]), sentinel_urls)
    arq_failover_worker = workers.arq("failover", host=sentinels, sentinel=True)

    def wait_for_stable_jobs():
        targets = {library: len(journal.runs(library)) + JOBS_PER_PHASE for library in CLIENTS}

        def targets_reached():
            for library in CLIENTS:
                assert not producers[library].done(), f"the {library} producer stopped after {producers[library].result()}"
                assert stable_workers[library].poll() is None, f"the {library} worker exited"
            return all(len(journal.runs(library)) >= target for library, target in targets.items())

        wait_until(f"{JOBS_PER_PHASE} more jobs of each library have run", targets_reached, JOB_TIMEOUT_SECONDS)

    def run_failover_jobs(library, phase, before_results=lambda: None):
        names = [f"failover-{library}-{phase}-{number}" for number in range(10)]
        jobs = [clients[library].send("failover", name) for name in names]
        before_results()
        assert [clients[library].result(job) for job in jobs] == names
        return names

    def restart_arq_worker_if_it_exits():
        """An arq worker may exit when it loses its connection. In production, a process supervisor restarts it."""

        def has_exited():
            return arq_failover_worker.poll() is not None

        wait_until("the arq worker exits or runs a job", lambda: has_exited() or journal.runs("failover-arq-after"), JOB_TIMEOUT_SECONDS)
        if has_exited():
            workers.arq("failover", host=sentinels, sentinel=True)

    with contextlib.ExitStack() as cleanup:
        clients = {library: cleanup.enter_context(contextlib.closing(CLIENTS[library](producer_node.port))) for library in CLIENTS}
        pool, stop = cleanup.enter_context(ThreadPoolExecutor()), threading.Event()
        cleanup.callback(stop.set)
        producers = {library: pool.submit(produce, library, producer_node.port, stop) for library in CLIENTS}

        wait_for_stable_jobs()
        sent = run_failover_jobs("celery", "before") + run_failover_jobs("arq", "before")

        leader.kill()
        wait_for_stable_jobs()
        sent += run_failover_jobs("arq", "after", restart_arq_worker_if_it_exits) + run_failover_jobs("celery", "after")

        leader.start()
        cluster.wait()
        wait_for_stable_jobs()

    sent += [name for producer in producers.values() for name in producer.result()]
    assert journal.runs() == collections.Counter(sent)
    for library, worker in stable_workers.items():
        log = worker.log.read_text()
        assert not any(text in log for text in ("Traceback", "ERROR", "onnection")), f"the {library} worker logged an error:\n{log}"
