"""Nodes in control groups of 256 MB with `--maxmemory 256mb`, as in a typical Compose file. The kernel must never kill a node."""

import concurrent.futures
import contextlib
import random
import time

import pytest
import redis

from harness.cgroups import MemoryCgroup, peak_resident_bytes
from harness.datasets import connect
from harness.nodes import Node
from harness.processes import answers, free_port, wait_until
from harness.workers import Workers

pytestmark = [pytest.mark.full, pytest.mark.memory]

LIMIT_BYTES = 256 << 20
FLAGS = "--appendonly yes --maxmemory 256mb --maxmemory-policy allkeys-lru --save 900 1 --save 300 10".split()
WRITERS, WRITES_PER_BATCH, KILLS = 4, 100, 3
# About 70 MB. Members keep 16 MB of log for an unreachable peer, plus the entries since the second most recent snapshot.
WRITES_TO_FORCE_A_SNAPSHOT_TRANSFER = 80_000


class LimitedNode(Node):
    """A node that runs in a control group."""

    def __init__(self, processes, binary, flags, cgroup):
        super().__init__(processes, binary, flags)
        self.cgroup, self.argv = cgroup, cgroup.wrap(self.argv)

    def assert_running(self):
        assert self.process.poll() is None, f"the node exited with status {self.process.returncode}"

    def wait(self):
        wait_until("the node serves", lambda: self.process.poll() is not None or answers(self.port), timeout=120)
        self.assert_running()
        assert self.cgroup.pids() == [self.process.pid]
        return self

    def request_snapshot(self):
        self.assert_running()
        try:
            connect(self).bgsave()
        except redis.ResponseError as error:
            assert "already in progress" in str(error)


class Writer:
    """A step for `Workers` that writes a batch of keys of several types and sizes. `batches` counts the successful ones."""

    def __init__(self, node, seed):
        self.batches = 0
        self._client, self._rng = connect(node), random.Random(seed)

    def __call__(self):
        rng, pipeline = self._rng, self._client.pipeline(transaction=False)
        for _ in range(WRITES_PER_BATCH):
            key, value, kind = rng.randrange(1 << 30), rng.randbytes(rng.choice((5, 40, 300, 3000))), rng.randrange(10)
            if kind == 0:
                pipeline.hset(f"hash:{key}", mapping={f"field{number}": value for number in range(rng.randrange(1, 30))})
            elif kind == 1:
                pipeline.set(f"expiring:{key}", value, px=rng.randrange(1, 60_000))
            else:
                pipeline.set(key, value)
        try:
            pipeline.execute()
        except redis.RedisError:
            time.sleep(0.02)  # the test kills nodes, so errors are expected: back off and try again
        else:
            self.batches += 1


@pytest.fixture
def start_limited_nodes(processes, binary, require):
    """A function that starts a single node or a cluster, with one control group per node."""
    require(root=True)
    with contextlib.ExitStack() as cgroups:

        def start(count):
            members = ",".join(f"{node_id}=127.0.0.1:{free_port()}" for node_id in range(1, count + 1))
            nodes = []
            for node_id in range(1, count + 1):
                flags = [*FLAGS, "--node-id", node_id, "--cluster", members] if count > 1 else FLAGS
                nodes.append(LimitedNode(processes, binary, flags, cgroups.enter_context(MemoryCgroup(LIMIT_BYTES))).start())
            return [node.wait() for node in nodes]

        yield start


def request_snapshots_until(nodes, condition):
    """Sends BGSAVE to each node once a second until `condition` is true."""
    while not condition():
        for node in nodes:
            node.request_snapshot()
        time.sleep(1)


@pytest.mark.timeout(900)
@pytest.mark.parametrize(("node_count", "seconds"), [pytest.param(1, 30, id="one_node"), pytest.param(3, 18, id="three_nodes")])
def test_full_nodes_stay_within_the_limit_during_writes_snapshots_and_restarts(start_limited_nodes, pytestconfig, node_count, seconds):
    seconds = pytestconfig.getoption("memory_seconds") or seconds
    nodes = start_limited_nodes(node_count)
    writers = [Writer(nodes[seed % node_count], seed) for seed in range(WRITERS)]

    def writes():
        return sum(writer.batches for writer in writers) * WRITES_PER_BATCH

    with Workers(writers) as load:
        load.wait_until("the nodes evict keys", lambda: connect(nodes[0]).info("stats")["evicted_keys"] > 0, timeout=600)
        start = time.monotonic()
        for kill in range(1, KILLS + 1):
            request_snapshots_until(nodes, lambda: time.monotonic() >= start + seconds * kill / (KILLS + 1))
            victim = nodes[kill % node_count]
            victim.assert_running()
            victim.kill()
            if node_count > 1 and kill == KILLS:  # the node stays down until it needs a snapshot from its peers
                target = writes() + WRITES_TO_FORCE_A_SNAPSHOT_TRANSFER
                request_snapshots_until([node for node in nodes if node is not victim], lambda: writes() >= target)
            victim.start().wait()
            assert connect(victim).dbsize() > 0
        before = [writer.batches for writer in writers]
        request_snapshots_until(nodes, lambda: time.monotonic() >= start + seconds)
        load.wait_until("every writer succeeds again", lambda: all(writer.batches > count for writer, count in zip(writers, before)))

    for node in nodes:
        assert node.cgroup.oom_kills() == 0
        node.assert_running()
        print(f"peak resident memory after {writes()} writes: {peak_resident_bytes(node.process.pid) >> 20} MB")
        node.process.terminate()
        assert node.process.wait(timeout=120) == 0


@pytest.fixture
def full_node(start_limited_nodes):
    """A single node that holds as many values of 1000 bytes as fit. The test fails if the kernel kills it."""
    [node] = start_limited_nodes(1)
    client = connect(node)
    for first in range(0, 170_000, 500):
        pipeline = client.pipeline(transaction=False)
        for number in range(first, first + 500):
            pipeline.set(f"cache:{number}", b"x" * 1000)
        pipeline.execute()
    yield node
    assert node.cgroup.oom_kills() == 0
    node.assert_running()
    print(f"peak resident memory: {peak_resident_bytes(node.process.pid) >> 20} MB")


def test_full_node_refuses_requests_that_do_not_fit(full_node):
    client = connect(full_node)
    for megabytes in (22, 300):
        with pytest.raises(redis.ResponseError, match="it was not applied"):
            client.set("large", b"v" * (megabytes << 20))
    assert client.exists("large") == 0


def test_full_node_survives_slow_subscribers(full_node):
    client = connect(full_node)
    subscribers = [connect(full_node).pubsub() for _ in range(4)]
    for subscriber in subscribers:
        subscriber.subscribe("news")
    wait_until("all are subscribed", lambda: client.pubsub_numsub("news")[0][1] == len(subscribers))
    for _ in range(400):
        client.publish("news", b"m" * 100_000)
    wait_until("all are disconnected", lambda: client.info("stats")["evicted_clients"] == len(subscribers))


def test_full_node_serves_many_clients_with_large_values(full_node):
    value = b"v" * (1 << 20)

    def write_and_read(_):
        client = connect(full_node)
        return all(client.set("large", value) and client.get("large") == value for _ in range(3))

    with concurrent.futures.ThreadPoolExecutor(80) as pool:
        assert all(pool.map(write_and_read, range(80)))


@pytest.mark.parametrize("in_transaction", [False, True])
def test_full_node_survives_deleting_its_keys(full_node, in_transaction):
    client = connect(full_node)
    keys = client.keys("cache:*")
    pipeline = client.pipeline(transaction=in_transaction)
    for arguments in ([key] for key in keys) if in_transaction else [keys]:
        pipeline.delete(*arguments)
    assert sum(pipeline.execute()) > 100_000 and client.dbsize() == 0
    value = b"v" * (60 << 20)

    def is_accepted():
        with contextlib.suppress(redis.exceptions.OutOfMemoryError):
            return client.set("large", value)

    wait_until("the memory of the deleted keys is free", is_accepted, timeout=120)
    assert client.get("large") == value
