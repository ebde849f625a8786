"""Nodes in control groups of 256 MB with `--maxmemory 256mb`, as in a typical Compose file. The kernel must never kill a node that
knows its limit."""

import collections
import concurrent.futures
import contextlib
import os
import random
import threading
import time

import pytest
import redis

from harness.cgroups import MemoryCgroup, peak_resident_bytes
from harness.datasets import connect
from harness.nodes import Node
from harness.processes import answers, free_port, wait_until
from harness.resp import Client
from harness.workers import Workers

pytestmark = [pytest.mark.full, pytest.mark.memory]

LIMIT_BYTES = 256 << 20
FLAGS = "--appendonly yes --maxmemory 256mb --maxmemory-policy allkeys-lru --save 900 1 --save 300 10".split()
WRITERS, WRITES_PER_BATCH, KILLS = 4, 100, 3
# About 70 MB. Members keep 16 MB of log for an unreachable peer, plus the entries since the second most recent snapshot.
WRITES_TO_FORCE_A_SNAPSHOT_TRANSFER = 80_000
OVERSIZED_SECONDS, SECONDS_BETWEEN_KILLS = 15 * 60, 30
# Scripts whose memory grows with ARGV[1].
ROWS = "local rows = {} for number = 1, tonumber(ARGV[1]) do rows[number] = {number} end return rows"
LONG_STRING = "return string.len(string.rep('s', ARGV[1]))"
HUNGRY_SCRIPTS = [
    LONG_STRING,
    "local text = 's' while #text < tonumber(ARGV[1]) do pcall(function() text = text .. text end) end return #text",
    "local text, copies = string.rep('s', 100000), {} for i = 1, ARGV[1] / #text do copies[i] = text end return copies",
    "local t = {string.rep('s', 1000)} for _ = 1, math.log(ARGV[1] / 1000) / math.log(2) do t = {t, t} end return #cjson.encode(t)",
    "local t = {} for i = 1, ARGV[1] / 1000 do t[coroutine.create(function() end)] = i end redis.call('SET', 'first', t[next(t)])",
    "return type(loadstring('local a ' .. string.rep('a = function() end ', ARGV[1] / 200)))",
]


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
            elif kind < 5:
                pipeline.set(key, value.hex())  # shrinks to half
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

        def start(count, *more_flags):
            members = ",".join(f"{node_id}=127.0.0.1:{free_port()}" for node_id in range(1, count + 1))
            nodes = []
            for node_id in range(1, count + 1):
                flags = [*FLAGS, "--node-id", node_id, "--cluster", members] if count > 1 else FLAGS
                cgroup = cgroups.enter_context(MemoryCgroup(LIMIT_BYTES))
                nodes.append(LimitedNode(processes, binary, [*flags, *more_flags], cgroup).start())
            return [node.wait() for node in nodes]

        yield start


def restart(node):
    node.assert_running()
    node.kill()
    node.start().wait()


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
def full_node(start_limited_nodes, request):
    """A single node that holds as many values of 1000 bytes as fit. A parameter has more flags. The test fails if the kernel kills it."""
    [node] = start_limited_nodes(1, *getattr(request, "param", []))
    client = connect(node)
    for first in range(0, 170_000, 500):
        pipeline = client.pipeline(transaction=False)
        for number in range(first, first + 500):
            pipeline.set(f"cache:{number}", os.urandom(1000))
        pipeline.execute()
    yield node
    assert node.cgroup.oom_kills() == 0
    node.assert_running()
    print(f"peak resident memory: {peak_resident_bytes(node.process.pid) >> 20} MB")


def test_full_node_refuses_requests_that_do_not_fit(full_node):
    client = connect(full_node)
    keys = client.dbsize()
    for command in (["SET", "large", b"v" * (300 << 20)], ["SETBIT", "large", 4_000_000_000, 1]):
        with pytest.raises(redis.ResponseError, match="it was not applied"):
            client.execute_command(*command)
    assert client.exists("large") == 0 and client.dbsize() > 0.9 * keys


def test_full_node_evicts_keys_for_a_large_value(full_node):
    client, value = connect(full_node), b"v" * (22 << 20)
    assert client.set("large", value) and client.get("large") == value


def test_large_values_do_not_need_the_gaps_between_small_ones(full_node):
    """Deleting every second value frees half of the memory, but not one page."""
    client = connect(full_node)
    for first in range(0, 170_000, 2000):
        client.delete(*(f"cache:{number}" for number in range(first, first + 2000, 2)))
    assert client.set("large", "x") and client.setrange("large", 90 << 20, "y") == (90 << 20) + 1
    restart(full_node)
    assert connect(full_node).bitcount("large") == 9


def test_transaction_of_medium_values_does_not_need_the_gaps_either(full_node):
    pipeline = connect(full_node).pipeline(transaction=True)
    for number in range(1700):
        pipeline.setrange(f"medium:{number}", 50_000, "x")
    assert pipeline.execute() == [50_001] * 1700
    restart(full_node)
    assert connect(full_node).strlen("medium:0") == 50_001


@pytest.mark.parametrize("size", [3000, 50_000, 200_000])
def test_full_node_survives_a_shift_to_larger_values(full_node, size):
    restart(full_node)  # a snapshot is loaded in hash order, so keys of the same age are scattered in memory
    client = connect(full_node)
    for first in range(0, 200_000_000 // size, 20):
        client.mset({f"page:{number}": os.urandom(size) for number in range(first, first + 20)})
        client.mget(f"cache:{number % 170_000}" for number in range(8 * first, 8 * first + 160, 8))  # keeps some old values


@pytest.mark.parametrize("full_node", [["--save", "", "--appendonly", "no"]], indirect=True)
def test_node_without_persistence_survives_a_shift_to_large_values(full_node):
    client = connect(full_node)
    for number in range(300):
        client.set(f"page:{number}", os.urandom(1 << 20))


@pytest.mark.timeout(900)
@pytest.mark.parametrize("size", [4000, 1 << 20])
def test_full_node_survives_the_expansion_of_its_strings(start_limited_nodes, size):
    """The values count for a sixteenth of their length, so the node holds many times its memory."""
    [node] = start_limited_nodes(1, "--compression", "yes")
    client, value, keys = connect(node), b"x" * size, []

    def run(command, keys):
        for first in range(0, len(keys), 100):
            pipeline = client.pipeline(transaction=False)
            for key in keys[first : first + 100]:
                pipeline.execute_command(*command(key))
            pipeline.execute()

    while client.info("stats")["evicted_keys"] == 0:
        keys += (batch := [f"page:{len(keys) + number}" for number in range((16 << 20) // size)])
        run(lambda key: ("SET", key, value, "EX", 3600), batch)
    assert client.info("memory")["compression_saved_memory"] > 6 * LIMIT_BYTES
    newest = keys[-((30 << 20) // size) :]
    assert set(client.mget(newest)) <= {value, None}
    client.save()
    restart(node)
    run(lambda key: ("APPEND", key, "y"), keys[-((400 << 20) // size) :])
    assert client.get(keys[-1]) in (value + b"y", b"y") and node.cgroup.oom_kills() == 0
    node.assert_running()


def test_full_node_survives_a_script_that_deletes_by_pattern(full_node):
    script = "for _, key in ipairs(redis.call('KEYS', ARGV[1])) do redis.call('DEL', key) end"
    connect(full_node).eval(script, 0, "cache:*")
    assert connect(full_node).dbsize() == 0
    restart(full_node)
    assert connect(full_node).dbsize() == 0


def test_full_node_survives_a_script_that_writes_too_much(full_node):
    with pytest.raises(redis.ResponseError, match="it was not applied"):
        connect(full_node).eval("for i = 1, 100 do redis.call('SETRANGE', 'k' .. i, 10000000, 'x') end", 0)
    restart(full_node)
    assert connect(full_node).exists("k1") == 0


def test_empty_node_returns_many_rows_from_a_script(start_limited_nodes):
    [node] = start_limited_nodes(1)
    assert connect(node).eval(ROWS, 0, 400_000) == [[number] for number in range(1, 400_001)]
    restart(node)
    assert connect(node).set("key", "value") and node.cgroup.oom_kills() == 0


@pytest.mark.parametrize(
    ("command", "script", "size"),
    [("EVAL", ROWS, 400_000), ("EVAL", LONG_STRING, 60_000_000), ("EVAL_RO", LONG_STRING, 60_000_000)],
    ids=["rows", "long_string", "long_string_read_only"],
)
def test_full_node_survives_a_script_that_needs_much_memory(full_node, command, script, size):
    # The node may evict keys or refuse the script. `restart` checks that it still runs.
    with contextlib.suppress(redis.exceptions.OutOfMemoryError):
        reply = connect(full_node).execute_command(command, script, 0, size)
        assert (len(reply) if script == ROWS else reply) == size
    restart(full_node)
    assert connect(full_node).set("key", "value")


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


def oversized_commands(rng):
    """Returns a few commands that need more memory than their size suggests. The last one may need more than a node has."""
    key, other = f"big:{rng.randrange(4)}", f"big:{rng.randrange(4)}"
    size = int(10 ** rng.uniform(5.5, 8.6))
    members = [f"{rng.random()}" for _ in range(20_000)]
    return rng.choice(
        [
            lambda: [["SETBIT", key, min(8 * size, 4_000_000_000), 1]],
            lambda: [["SETRANGE", key, size, "x"], ["COPY", key, other, "REPLACE"]],
            lambda: [["SET", key, b"v" * min(size, 80 << 20)], ["GET", key]],
            lambda: [["SETRANGE", key, size // 8, "x"], ["BITOP", "XOR", other, key, key], ["GETDEL", other]],
            lambda: [["SETRANGE", key, size // 8, "x"], ["DUMP", key], ["LCS", key, key]],
            lambda: [["SADD", f"set:{key}", *members], ["SUNIONSTORE", f"set:{other}", f"set:{key}", f"set:{other}"]],
            lambda: [["SADD", f"set:{key}", *members], ["SRANDMEMBER", f"set:{key}", -1_000_000], ["SPOP", f"set:{key}", size]],
            lambda: [["SADD", f"set:{key}", *members], ["ZUNIONSTORE", "zset", 1, f"set:{key}"], ["ZPOPMIN", "zset", size], ["DEL", "zset"]],
            lambda: [["RPUSH", "list", *members], ["SORT", "list", *["GET", "#"] * rng.randrange(200), "STORE", "list"], ["DEL", "list"]],
            lambda: [["EVAL", "for i = 1, 100 do redis.call('SETRANGE', KEYS[1] .. i, ARGV[1], 'x') end", 1, key, size // 30]],
            lambda: [["EVAL", "for _, key in ipairs(redis.call('KEYS', ARGV[1])) do redis.call('DEL', key) end", 0, f"{rng.randrange(10)}*"]],
            lambda: [["EVAL", ROWS, 0, size // 200]],
            lambda: [[rng.choice(["EVAL", "EVAL_RO"]), rng.choice(HUNGRY_SCRIPTS), 0, size] for _ in range(3)],
            lambda: [["PUBLISH", "news", b"m" * min(size, 30 << 20)], ["KEYS", "*"]],
            lambda: [["DEL", key, other]],
        ]
    )()


@pytest.mark.timeout(2400)
def test_full_cluster_survives_oversized_requests_and_kills(start_limited_nodes, pytestconfig, binary):
    seconds = pytestconfig.getoption("memory_seconds") or OVERSIZED_SECONDS
    nodes, rng, outcomes = start_limited_nodes(3), random.Random(), collections.Counter()
    writers = [Writer(node, seed) for seed, node in enumerate(nodes)]

    not_recovering = threading.Event()
    not_recovering.set()

    def send_oversized():
        not_recovering.wait()
        commands, in_transaction = oversized_commands(rng), rng.random() < 0.3
        pipeline = connect(rng.choice(nodes)).pipeline(transaction=in_transaction)
        for command in commands:
            pipeline.execute_command(*command)
        try:
            replies = pipeline.execute(raise_on_error=False)
        except redis.RedisError as error:  # a refused transaction, or a node that was killed
            replies = [error]
        outcomes.update(type(reply).__name__ if isinstance(reply, Exception) else "applied" for reply in replies)
        time.sleep(0.3)  # lets the writers fill the cache again

    with Workers(writers) as load:
        load.wait_until("the nodes evict keys", lambda: connect(nodes[0]).info("stats")["evicted_keys"] > 0, timeout=600)
        with Workers([send_oversized]):
            for second in range(1, int(seconds) + 1):
                time.sleep(1)
                for node in nodes:
                    node.assert_running()
                if second % SECONDS_BETWEEN_KILLS == 0:
                    victims = nodes if second % (4 * SECONDS_BETWEEN_KILLS) == 0 else [rng.choice(nodes)]
                    for node in victims:
                        node.kill()
                    # The nodes share the CPUs, so a restarted node cannot catch up while the others apply slow requests without a break.
                    not_recovering.clear()
                    try:
                        for node in victims:
                            node.start()
                        for node in victims:
                            node.wait()
                    finally:
                        not_recovering.set()
        load.wait_for_progress()

    def digests():
        reports = [connect(node).info("raft") for node in nodes]
        return {report["raft_state_digest"] for report in reports} if len({report["raft_applied_index"] for report in reports}) == 1 else None

    assert len(wait_until("all nodes have applied the same entries", digests, timeout=120)) == 1
    assert outcomes["applied"] > 0 and outcomes["OutOfMemoryError"] > 0, outcomes
    for node in nodes:
        assert node.cgroup.oom_kills() == 0 and "diverged" not in node.log()
        print(f"peak resident memory: {peak_resident_bytes(node.process.pid) >> 20} MB; replies: {dict(outcomes)}")


@pytest.mark.timeout(600)
@pytest.mark.parametrize("node_count", [pytest.param(1, id="one_node"), pytest.param(3, id="three_nodes")])
def test_nodes_recover_from_a_request_that_escapes_its_budget(start_limited_nodes, node_count):
    # With this flag, no charge stops a request before the kernel does.
    nodes = start_limited_nodes(node_count, "--memory-limit", "8gb", "--maxmemory", "100mb")
    fill = Writer(nodes[0], seed=1)
    while connect(nodes[0]).info("stats")["evicted_keys"] == 0:
        fill()

    def append_until_disconnected(node):
        with contextlib.closing(Client(node.port)) as client, contextlib.suppress(OSError):
            while (reply := client.call("RPUSH", f"list:{node.port}", "item")).startswith(":"):
                acknowledged[node] = int(reply[1:])

    def all_serve_again():
        for node in nodes:
            if node.process.poll() is not None:
                restarts[node] += 1
                assert restarts[node] <= 3, node.log()
                node.start()
        return all(restarts[node] and answers(node.port) for node in nodes)

    acknowledged, restarts = collections.Counter(), collections.Counter()
    with concurrent.futures.ThreadPoolExecutor(node_count) as threads, contextlib.closing(Client(nodes[0].port)) as client:
        writers = [threads.submit(append_until_disconnected, node) for node in nodes]
        wait_until("every node has acknowledged writes", lambda: all(acknowledged[node] > 100 for node in nodes))
        client.send("EVAL", "for i = 1, 50 do redis.call('SET', 'fatal:' .. i, string.rep(ARGV[1], 10000)) end", "0", "s" * 1000)
        wait_until("all nodes serve again", all_serve_again, timeout=120)
        for writer in writers:
            writer.result()
    print(f"restarts: {list(restarts.values())}")
    for node in nodes:
        assert node.cgroup.oom_kills() >= 2 and "command EVAL, user default" in node.log()
        assert not connect(node).exists("fatal:1") and connect(node).set("later", "write")
        for writer, length in acknowledged.items():
            assert connect(node).llen(f"list:{writer.port}") in (length, length + 1)
