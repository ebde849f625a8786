"""Upgrades from the build that STEADFAST_BASELINE names, and rolls back, on a full cache and under load. Run `.ci/full upgrade`."""

import contextlib
import itertools
import os
import struct

import pytest
import redis

from harness.datasets import connect, run_tool
from harness.nodes import Cluster, Node
from harness.processes import wait_until
from harness.workers import Workers

pytestmark = [pytest.mark.full, pytest.mark.upgrade, pytest.mark.timeout(900)]

# Small segments and frequent snapshots, so that each version reads many files of the other.
FLAGS = ["--maxmemory", "16mb", "--maxmemory-policy", "volatile-lru", "--segment-bytes", 1 << 20, "--snapshot-log-bytes", 4 << 20]
WRITE = """
local n = redis.call('INCR', 'count')
redis.call('RPUSH', 'list', n)
redis.call('SADD', 'set', n)
redis.call('ZADD', 'zset', math.random(), n)
redis.call('XADD', 'stream', '*', 'n', n)
redis.call('JSON.NUMINCRBY', 'json', '$.n', 1)
redis.call('HSET', 'doc:' .. n % 50, 'text', 'running ' .. n, 'vector', ARGV[1])
redis.call('HSETEX', 'fields', 'PX', 50, 'FIELDS', 1, n, n)
redis.call('PUBLISH', 'news', n)
return n
"""


@pytest.fixture(scope="module")
def baseline():
    return os.environ.get("STEADFAST_BASELINE") or pytest.fail("STEADFAST_BASELINE is not set: run `.ci/full upgrade`")


class Load:
    """Writes through all nodes in turn. `ONCE` makes the counts exact, although a node's restart breaks its connections."""

    def __init__(self, nodes):
        self._clients = itertools.cycle([connect(node) for node in nodes])
        self.acknowledged = 0
        self.call("JSON.SET", "json", "$", '{"n":0}')
        self.call("FEED", "SET", "feed", "CHANNELS", "news")
        self.call("QUEUE", "SET", "jobs")
        self.call("ACL", "SETUSER", "reader", "on", ">pw", "~*", "+@read")
        self.call(*"FT.CREATE docs PREFIX 1 doc: SCHEMA text TEXT vector VECTOR HNSW 8 TYPE FLOAT32 DIM 64 DISTANCE_METRIC L2".split(),
                  "TRAINING_THRESHOLD", 16)
        self._token = self.call("BSETNX", "lock", "holder", 3_600_000, 0)

    def call(self, *command):
        def attempt():
            with contextlib.suppress(redis.ConnectionError):  # includes LOADING
                return [next(self._clients).execute_command(*command)]

        return wait_until(f"a node replies to {command[0]}", attempt)[0]

    def write(self):
        number = self.acknowledged + 1
        assert self.call("ONCE", "writer", number, "EVAL", WRITE, 0, struct.pack("<f", number) * 64) == number
        self.acknowledged = number

    def fill_cache(self):
        self.call("SET", b"cache:" + os.urandom(8), os.urandom(30_000), "EX", 3600)

    def run_job(self):
        self.call("LPUSH", "jobs", os.urandom(8))
        self.call("BRPOP", "jobs", 1)

    def check(self, node):
        client = connect(node, username="reader", password="pw")
        counts = [client.get("count"), client.llen("list"), client.scard("set"), client.zcard("zset"), client.xlen("stream"),
                  client.execute_command("JSON.GET", "json", ".n")]
        assert list(map(int, counts)) == [self.acknowledged] * len(counts)
        assert str(self.acknowledged).encode() in client.xrevrange("feed", count=1)[0][1].values()
        assert client.execute_command("FENCE", "lock", "holder") == self._token
        assert client.execute_command("FT.SEARCH", "docs", "run", "LIMIT", 0, 0) == [50]


def stop(node, is_clean=True):
    """A diverged node repairs itself, and a restart resets its counter, so the counter is checked before each stop."""
    assert connect(node).info()["raft_divergences"] == 0, node.log()
    if is_clean:
        node.process.terminate()
        assert node.process.wait(60) == 0, node.log()
    else:
        node.kill()


def start(node, program):
    node.argv[0] = program
    node.start().wait()
    assert os.path.samefile(connect(node).info()["executable"], program)
    wait_until("the cluster is healthy", lambda: run_tool(program, "cluster", "-p", node.port, "status").returncode == 0)


def lead(node, program, workers):
    """Makes a node the leader, and waits until a majority has confirmed the state that its entries produce."""
    info = connect(node).info
    wait_until("the node leads", lambda: run_tool(program, "cluster", "-p", node.port, "transfer", info()["raft_node_id"]).returncode == 0)
    workers.wait_for_progress(100)
    index = info()["raft_applied_index"]
    workers.wait_until("the states have been compared", lambda: info()["raft_checked_index"] >= index)


@pytest.mark.parametrize("size", [1, 3])
def test_nodes_roll_forward_and_back(processes, binary, baseline, size):
    nodes = Cluster(processes, baseline, FLAGS).nodes if size == 3 else [Node(processes, baseline, FLAGS).start().wait()]
    load, info = Load(nodes), connect(nodes[0]).info
    level = info()["raft_semantics_level"]
    with Workers([load.write, load.fill_cache, load.run_job]) as workers:
        workers.wait_until("the cache evicts", lambda: info()["evicted_keys"] > 100)
        for program, is_clean in [(binary, True), (baseline, True), (binary, False), (baseline, False), (binary, True)]:
            for node in nodes:
                stop(node, is_clean)
                start(node, program)
                if size > 1:
                    lead(node, program, workers)
                connect(node).save()  # takes a snapshot
                workers.wait_for_progress(50)
            assert info()["raft_semantics_level"] == level
        finalized = run_tool(binary, "cluster", "-p", nodes[0].port, "finalize-upgrade")
        assert finalized.returncode == 0, finalized.stderr
        workers.wait_for_progress(100)
        assert info()["raft_semantics_level"] == info()["raft_supported_level"]
    for node in nodes:
        load.check(node)
        assert connect(node).info()["raft_divergences"] == 0
    print(f"{load.acknowledged} acknowledged writes across {5 * size} restarts")


def test_each_version_installs_the_snapshot_and_restores_the_backup_of_the_other(processes, binary, baseline, tmp_path):
    nodes = Cluster(processes, baseline, FLAGS).nodes
    load, (*senders, receiver) = Load(nodes), nodes
    for sending, receiving in [(baseline, binary), (binary, baseline)]:
        with Workers([load.write, load.fill_cache, load.run_job]) as workers:
            for node in senders:
                stop(node)
                start(node, sending)
            stop(receiver)
            workers.wait_for_progress(200)
        # Without the old entries, a sender has to use a snapshot. A purge also erases the replies of `ONCE`, so the load has stopped.
        for client in map(connect, senders):
            ticket = client.execute_command("RAFT PURGE")
            wait_until("the log is purged", lambda: client.info()["history_purged_ticket"] >= ticket)
        start(receiver, receiving)
        installed = connect(receiver).info()
        assert installed["aof_rewrites"] == 0, "the receiver has taken no snapshot of its own"
        assert installed["snapshot_index"] in [connect(node).info()["snapshot_index"] for node in senders]
        load.check(receiver)
        target = Node(processes, receiving, FLAGS).start().wait()
        for program, tool, node in [(sending, "backup", senders[0]), (receiving, "restore", target)]:
            result = run_tool(program, tool, tmp_path / "backup.rdb", "-p", node.port)
            assert result.returncode == 0, result.stderr
        assert connect(target).lrange("list", 0, -1) == connect(receiver).lrange("list", 0, -1)
