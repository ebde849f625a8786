"""Migrates what the build of version 0.1.0 in STEADFAST_0_1 has written. Run `.ci/full upgrade`."""

import hashlib
import os
import signal
import struct

import pytest
import redis

from harness.datasets import connect, fill, run_tool
from harness.nodes import Cluster, Node
from harness.processes import free_port, wait_until
from harness.shards import Shards, create, key_slot

pytestmark = [pytest.mark.full, pytest.mark.upgrade, pytest.mark.timeout(600)]

PASSWORD = "set-by-command"
SCRIPT = "return redis.call('GET', KEYS[1])"
LIBRARY = "#!lua name=library\nredis.register_function('seven', function() return 7 end)"
VECTORS = "FT.CREATE docs PREFIX 1 doc: SCHEMA text TEXT v VECTOR HNSW 8 TYPE FLOAT32 DIM 64 DISTANCE_METRIC L2 TRAINING_THRESHOLD 16"


@pytest.fixture(scope="module")
def old():
    return os.environ.get("STEADFAST_0_1") or pytest.fail("STEADFAST_0_1 is not set: run `.ci/full upgrade`")


def vector(number):
    return struct.pack("<f", number) * 64


def read_keys(client):
    """Returns the type, the deadline and the value of each key, apart from the queue with a pending job."""
    readers = {
        b"string": client.get,
        b"list": lambda key: client.lrange(key, 0, -1),
        b"set": client.smembers,
        b"hash": client.hgetall,
        b"zset": lambda key: client.zrange(key, 0, -1, withscores=True),
        b"stream": client.xrange,
        b"ReJSON-RL": lambda key: client.execute_command("JSON.GET", key),
    }
    types = {key: client.type(key) for key in client.scan_iter() if key != b"jobs"}
    return {key: (kind, client.pexpiretime(key), readers[kind](key)) for key, kind in types.items()}


class Data:
    """Writes each kind of state, a part of it after a snapshot. A worker keeps a pending job."""

    def __init__(self, node):
        fill(node)
        client = connect(node)
        call = client.execute_command
        call(*VECTORS.split())
        for number in range(40):
            client.hset(f"doc:{number}", mapping={"text": "running dogs", "v": vector(number)})
        client.function_load(LIBRARY)
        call("FEED", "SET", "feed", "CHANNELS", "news")
        call("QUEUE", "SET", "jobs", "RETRIES", 5)
        client.save()
        client.config_set("maxmemory-policy", "volatile-lfu")
        client.config_set("once-window", 3600)
        call("JSON.SET", "json", "$", '{"n":[1]}')
        call("HSETEX", "fields", "EXAT", 4_102_444_800, "FIELDS", 1, "ends", "x")
        client.set("session", "ada", exat=4_102_444_801)
        client.publish("news", "before")
        client.rpush("jobs", "first", "second")
        self.worker = connect(node, single_connection_client=True)
        assert self.worker.blpop("jobs", 1) == (b"jobs", b"first")
        assert call("ONCE", "payer", 1, "INCRBY", "balance", 10) == 10
        self.token = call("BSETNX", "lock", "holder", 3_600_000, 0)
        self.sha = client.script_load(SCRIPT)
        self.keys = read_keys(client)
        client.config_set("requirepass", PASSWORD)

    def check(self, node):
        with pytest.raises(redis.AuthenticationError):
            connect(node).ping()
        client = connect(node, password=PASSWORD)
        call = client.execute_command
        info = client.info()
        assert info["raft_semantics_level"] == info["raft_supported_level"]
        assert read_keys(client) == self.keys
        assert call("HEXPIRETIME", "fields", "FIELDS", 1, "ends") == [4_102_444_800]
        assert client.config_get("maxmemory-policy") == {"maxmemory-policy": "volatile-lfu"}
        assert client.fcall("seven", 0) == 7
        assert client.evalsha(self.sha, 1, "session") == b"ada"
        assert call("FT.SEARCH", "docs", "run", "LIMIT", 0, 0) == [40]
        assert call("FT.SEARCH", "docs", "*=>[KNN 1 @v $q]", "NOCONTENT", "PARAMS", 2, "q", vector(7), "DIALECT", 2) == [1, b"doc:7"]
        assert call("QUEUE", "LIST")[0][:2] == [b"pattern", b"jobs"]
        assert client.lrange("jobs", 0, -1) == [b"first", b"second"]
        client.publish("news", "after")
        assert client.xlen("feed") == 2
        assert call("ONCE", "payer", 1, "INCRBY", "balance", 10) == 10
        assert client.get("balance") == b"10"
        assert call("FENCE", "lock", "holder") == self.token
        assert call("BSETNX", "other", "holder", 1000, 0) > self.token


def checksums(directories):
    files = [path for directory in directories for path in directory.rglob("*") if path.is_file()]
    return {path: hashlib.sha256(path.read_bytes()).digest() for path in files}


def migrate(binary, old, directories, output, *flags):
    before = checksums(directories)
    result = run_tool(binary, "migrate", *(f"--dir={it}" for it in directories), "--old-binary", old, "--output", output, *flags)
    assert checksums(directories) == before
    return result


def start_migrated(processes, binary, old, directories, *flags):
    output = processes.directory / f"migrated-{free_port()}"
    result = migrate(binary, old, directories, output, *flags)
    assert result.returncode == 0, result.stdout + result.stderr
    assert run_tool(binary, "check", output).returncode == 0
    node = Node(processes, binary, directory=output).start()

    def serves():
        assert node.process.poll() is None, node.log()
        return run_tool(binary, "cli", "-p", node.port, "-a", PASSWORD, "DBSIZE").stdout.strip().isdigit()

    wait_until("the node serves", serves)
    return node


@pytest.mark.parametrize("is_killed", [False, True])
def test_node_is_migrated(processes, binary, old, tmp_path, is_killed):
    node = Node(processes, old).start().wait()
    data = Data(node)
    running = run_tool(binary, "migrate", "--dir", node.directory, "--old-binary", old, "--output", tmp_path / "early")
    assert running.returncode == 1 and not (tmp_path / "early").exists(), running.stdout
    if is_killed:
        node.kill()
    else:
        node.process.terminate()
        assert node.process.wait(60) == 0
    refusal = run_tool(binary, "server", "--port", node.port, "--dir", node.directory)
    assert f"steadfast migrate --dir {node.directory} " in refusal.stdout + refusal.stderr
    data.check(start_migrated(processes, binary, old, [node.directory]))


def test_cluster_needs_a_majority_and_keeps_the_writes_that_one_member_lacks(processes, binary, old, tmp_path):
    cluster = Cluster(processes, old)
    leader, (behind, follower) = cluster.leader(), cluster.followers()
    connect(leader).acl_setuser("reader", enabled=True, passwords=["+pw"], keys=["*"], commands=["+get"])
    behind.kill()
    data = Data(leader)
    leader.kill()
    follower.kill()
    alone = migrate(binary, old, [follower.directory], tmp_path / "alone")
    assert alone.returncode == 1 and "--accept-loss" in alone.stderr and not (tmp_path / "alone").exists()
    for directories, flags in [([behind.directory, follower.directory], []), ([leader.directory], ["--accept-loss"])]:
        node = start_migrated(processes, binary, old, directories, *flags)
        data.check(node)
        assert connect(node, username="reader", password="pw").get("session") == b"ada"


def test_archive_is_migrated(processes, binary, old, tmp_path):
    node = Node(processes, old).start().wait()
    data = Data(node)
    archived = run_tool(old, "archive", "--once", "--dir", node.directory, "--to", tmp_path / "archive")
    assert archived.returncode == 0, archived.stderr
    node.kill()
    data.check(start_migrated(processes, binary, old, [tmp_path / "archive"], "--accept-loss"))


def test_unfinished_index_and_interrupted_restore_are_migrated(processes, binary, old, tmp_path):
    source, node = (Node(processes, old).start().wait() for _ in range(2))
    write = """for i = 1, 20000 do
        redis.call('HSET', ARGV[1] .. i, 'text', ('word '):rep(40) .. i)
        redis.call('EXPIREAT', ARGV[1] .. i, ARGV[2])
    end"""
    connect(source).eval(write, 0, "restored:", 4_102_444_800)
    assert run_tool(old, "backup", tmp_path / "backup.rdb", "-p", source.port).returncode == 0
    client = connect(node)
    tool = processes.start([old, "restore", tmp_path / "backup.rdb", "-p", node.port])
    wait_until("the restore has begun", lambda: client.dbsize() > 0)
    tool.send_signal(signal.SIGSTOP)
    client.eval(write, 0, "doc:", 4_102_444_800)
    client.execute_command("FT.CREATE", "docs", "PREFIX", 1, "doc:", "SCHEMA", "text", "TEXT")
    index = client.execute_command("FT.INFO", "docs")
    node.kill()
    assert int(index[index.index(b"indexing") + 1]) == 1, "the index must be unfinished"

    node = start_migrated(processes, binary, old, [node.directory])
    client = connect(node)
    wait_until("the index is complete", lambda: client.execute_command("FT.SEARCH", "docs", "word", "LIMIT", 0, 0) == [20000])
    restored = client.keys("restored:*")
    assert 0 < len(restored) < 20000 and client.expiretime(restored[0]) == 4_102_444_800
    assert "LOAD ABORT" in run_tool(binary, "status", "-p", node.port).stdout


def test_shards_are_migrated_and_attached(processes, binary, old, tmp_path):
    shards = Shards(processes, old, count=2, size=1, create=False)
    create(old, {shard.name: shard.ports[0] for shard in shards})
    keys = [f"key:{number}" for number in range(200)]
    with redis.RedisCluster("127.0.0.1", shards.ports[0]) as client:
        for key in keys:
            client.set(key, key_slot(key))
    for shard in shards:
        shard.kill()
    result = migrate(binary, old, [node.directory for node in shards.nodes], tmp_path / "new")
    assert result.returncode == 0, result.stdout + result.stderr
    nodes = {}
    for name in "ab":
        identity = ["--node-id", 1, "--cluster", f"1=127.0.0.1:{free_port()}", "--cluster-port", free_port()]
        flags = [*identity, "--shard", name, "--shard-secret-file", shards.secret_file]
        nodes[name] = Node(processes, binary, flags, directory=tmp_path / "new" / name).start().wait()
    attached = run_tool(binary, "shard", "replace", *(f"{name}=127.0.0.1:{node.port}" for name, node in nodes.items()))
    assert attached.returncode == 0, attached.stdout + attached.stderr
    wait_until("the shards serve", lambda: run_tool(binary, "status", "-p", nodes["a"].port).returncode == 0)
    with redis.RedisCluster("127.0.0.1", nodes["a"].port) as client:
        assert [int(client.get(key)) for key in keys] == list(map(key_slot, keys))
