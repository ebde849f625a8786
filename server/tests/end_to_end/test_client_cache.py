"""The client-side cache of redis-py, which relies on CLIENT TRACKING, in every tracking mode, on one node and on three."""

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from redis.cache import CacheConfig, TrackingMode

from harness.processes import wait_until


@pytest.fixture(params=list(TrackingMode), ids=lambda mode: mode.name.lower())
def connect_with_cache(request):
    """A function that returns a client with a client-side cache for the given port."""
    options = {} if request.param is TrackingMode.PLAIN else {"cache_predicate": lambda *_, **__: True}
    with contextlib.ExitStack() as clients:

        def connect(port):
            config = CacheConfig(tracking_mode=request.param, **options)
            return clients.enter_context(redis.Redis(port=port, protocol=3, decode_responses=True, cache_config=config))

        yield connect


@pytest.fixture
def writer(module_ports):
    """A client without a cache on the first node of an empty deployment."""
    with redis.Redis(port=module_ports[0]) as client:
        client.flushall()
        yield client


@pytest.fixture
def reader(module_ports, writer, connect_with_cache):
    """A client with a cache on the last node."""
    return connect_with_cache(module_ports[-1])


def get_calls(port):
    """Returns the number of GET commands that a node has executed."""
    with redis.Redis(port=port) as client:
        return client.info("commandstats")["cmdstat_get"]["calls"]


def test_repeated_reads_are_served_from_the_cache(module_ports, reader, writer):
    writer.set("k", "1")
    assert reader.get("k") == "1"
    before = get_calls(module_ports[-1])
    assert [reader.get("k") for _ in range(100)] == ["1"] * 100
    assert get_calls(module_ports[-1]) == before
    assert len(reader.get_cache().collection) == 1


def test_writes_and_expiry_invalidate_a_cached_string(reader, writer):
    writer.set("k", "1")
    assert reader.get("k") == "1"
    writer.set("k", "2")
    wait_until("SET invalidates the key", lambda: reader.get("k") == "2")
    writer.eval("return redis.call('set', KEYS[1], '3')", 1, "k")
    wait_until("a script invalidates the key", lambda: reader.get("k") == "3")
    writer.pexpire("k", 50)
    wait_until("expiry invalidates the key", lambda: reader.get("k") is None)


def test_writes_and_flushall_invalidate_a_cached_hash_field(reader, writer):
    writer.hset("h", "f", "0")
    assert reader.hget("h", "f") == "0"
    writer.hset("h", "f", "1")
    wait_until("HSET invalidates the field", lambda: reader.hget("h", "f") == "1")
    writer.flushall()
    wait_until("FLUSHALL invalidates the field", lambda: reader.hget("h", "f") is None)


@pytest.mark.parametrize(
    "connect_with_cache",
    [pytest.param(mode, id=mode.name.lower(), marks=[] if mode is TrackingMode.PLAIN else pytest.mark.full) for mode in TrackingMode],
    indirect=True,
)
def test_caches_converge_after_concurrent_writes_on_all_nodes(module_ports, writer, connect_with_cache):
    keys = [f"n:{number}" for number in range(10)]
    writer.mset(dict.fromkeys(keys, 0))
    readers = [connect_with_cache(port) for port in module_ports for _ in range(2)]
    writes_finished = threading.Event()

    def read(reader):
        while not writes_finished.is_set():
            for key in keys:
                assert int(reader.get(key)) >= 0

    def write(port):
        with redis.Redis(port=port) as client:
            for key in keys * 50:
                client.incr(key)

    with ThreadPoolExecutor(len(readers) + len(module_ports)) as pool:
        reads = [pool.submit(read, reader) for reader in readers]
        try:
            list(pool.map(write, module_ports))
        finally:
            writes_finished.set()
        for future in reads:
            future.result()

    expected = [str(50 * len(module_ports))] * len(keys)
    for reader in readers:
        wait_until("the cache holds the final values", lambda: [reader.get(key) for key in keys] == expected)
