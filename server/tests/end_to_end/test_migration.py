"""Migration from Redis and back: `steadfast import`, `steadfast export`, and starting a node in a Redis data directory."""

import contextlib
import itertools
import os
import random
import shutil
import signal
import time

import pytest
import redis

from harness.datasets import assert_same_data, connect, fill, read_all, run_tool
from harness.nodes import Node
from harness.processes import free_port, wait_for_output, wait_until
from harness.workers import Workers


@pytest.fixture
def import_files(binary, node):
    """A function that imports a file or directory into `node` and returns the result of the tool."""
    return lambda path, *flags: run_tool(binary, "import", path, "--port", node.port, *flags)


@pytest.fixture
def redis_with_files(start_redis):
    """A running Redis with an RDB file, and an append-only file that also has later writes."""
    server = start_redis("--appendonly", "yes")
    fill(server)
    with connect(server) as client:
        client.save()
        client.bgrewriteaof()
        wait_until("Redis has rewritten the append-only file", lambda: client.info("persistence")["aof_rewrite_in_progress"] == 0)
        for _ in range(500):
            client.incr("counter")
        client.pipeline(transaction=True).incr("counter").select(3).set("moved", 1).execute()
    return server


def assert_succeeded(result):
    assert result.returncode == 0, result.stderr


def assert_failed(result, message):
    assert result.returncode != 0
    assert message in result.stderr


def terminate(server):
    server.process.terminate()
    assert server.process.wait() == 0


def test_import_of_an_rdb_file(redis_with_files, node, import_files):
    assert_succeeded(import_files(redis_with_files.directory / "dump.rdb"))
    assert connect(node).get("counter") is None
    # Without the keys that were written after SAVE, Redis holds the same data as the file.
    connect(redis_with_files).delete("counter")
    connect(redis_with_files, db=3).delete("moved")
    assert_same_data(redis_with_files, node)


def test_import_into_a_non_empty_node_needs_empty_first(redis_with_files, node, import_files):
    assert_succeeded(import_files(redis_with_files.directory / "dump.rdb"))
    assert_failed(import_files(redis_with_files.directory), "--empty-first")
    assert_succeeded(import_files(redis_with_files.directory, "--empty-first"))
    assert_same_data(redis_with_files, node)


@pytest.mark.full
def test_import_of_a_truncated_aof_drops_the_open_transaction_and_expired_keys(redis_with_files, node, import_files):
    source, ttl_seconds = redis_with_files, 2
    assert_succeeded(import_files(source.directory))
    expected_keys = read_all(source).keys()

    # Redis is killed before it can log the expiry. The INCR is replayed after the expiry time and must not recreate the key.
    client = connect(source)
    client.config_set("appendfsync", "always")
    client.pipeline(transaction=True).set("expired", 1, ex=ttl_seconds).incr("expired").execute()
    source.kill()
    time.sleep(ttl_seconds)
    [increments] = source.directory.glob("appendonlydir/*incr.aof")
    with open(increments, "ab") as file:
        file.write(b"*1\r\n$5\r\nMULTI\r\n*3\r\n$3\r\nSET\r\n$5\r\nnever\r\n$1\r\n1\r\n*3\r\n$3\r\nSET\r\n$5\r\nnever")

    result = import_files(source.directory, "--empty-first")
    assert_succeeded(result)
    assert "in the middle of a command" in result.stderr
    assert read_all(node).keys() == expected_keys
    assert connect(node).mget("never", "expired") == [None, None]


def test_import_of_a_corrupted_rdb_file_fails(redis_with_files, import_files):
    path = redis_with_files.directory / "dump.rdb"
    assert_succeeded(import_files(path))
    content = bytearray(path.read_bytes())
    content[3000] ^= 1
    path.write_bytes(content)
    assert_failed(import_files(path, "--empty-first"), "damaged at byte")


@pytest.fixture
def directory_with_unsupported_key(start_redis):
    """A Redis data directory with a key in database 18, which Steadfast lacks, and with a string, a stream and a function."""
    server = start_redis("--databases", "20")
    client = connect(server)
    client.set("beyond", 1)
    client.move("beyond", 18)
    client.xadd("events", {"a": 1})
    client.function_load("#!lua name=mylib\nredis.register_function('f', function() return 1 end)")
    client.set("kept", 1)
    client.save()
    server.kill()
    return server.directory


def test_import_names_unsupported_keys_and_skips_them_only_on_request(directory_with_unsupported_key, node, import_files):
    path = directory_with_unsupported_key / "dump.rdb"
    assert_failed(import_files(path, "--empty-first"), "needs 19 databases")
    rejected = import_files(path)
    assert_failed(rejected, "beyond")
    assert "mylib" not in rejected.stderr
    assert import_files(path, "--empty-first", "--skip-unsupported").returncode == 3
    assert connect(node).get("kept") == b"1"
    assert connect(node).xlen("events") == 1


def test_node_starts_without_unsupported_keys_only_on_request(directory_with_unsupported_key, processes, binary):
    node = Node(processes, binary, directory=directory_with_unsupported_key)
    assert node.start().process.wait(timeout=60) > 0
    node.start("--import-redis", "supported").wait()
    assert connect(node).get("kept") == b"1"
    assert connect(node).fcall("f", 0) == 1


def writers(server):
    """Returns four workers that each update two counters and a list. The workers with an even index use transactions."""

    def writer(index):
        client, sequence = connect(server), itertools.count()

        def step():
            pipeline = client.pipeline(transaction=index % 2 == 0)
            pipeline.incr(f"count:{index}").incr(f"twin:{index}").rpush(f"log:{index}", next(sequence)).execute()
            client.pipeline(transaction=True).set(f"short-lived:{index}", 1, px=2).incr(f"short-lived:{index}").execute()

        return step

    return Workers([writer(index) for index in range(4)])


def short_lived_keys(server):
    return list(connect(server).scan_iter("short-lived:*"))


@pytest.fixture
def live_source(start_redis):
    """A running Redis with sample data."""
    # On a slow machine the importer may be far behind when its connection breaks. The backlog must cover that distance.
    server = start_redis("--repl-diskless-sync-delay", "0", "--repl-backlog-size", "256mb")
    fill(server)
    return server


@pytest.fixture
def live_import(processes, binary, live_source):
    """A context manager that imports `live_source` through the node `target` while clients write to the source.

    It yields the importer process once that follows the replication stream. On exit it stops the clients and the importer, and asserts
    that the node `reader` has applied each command exactly once."""

    @contextlib.contextmanager
    def run(target, reader):
        argv = [binary, "import", "--from", f"127.0.0.1:{live_source.port}", "--port", target.port, "--empty-first"]
        rng = random.Random(1)
        with writers(live_source) as load:
            for _ in range(3):  # an importer that was killed at a random moment must not affect the next one
                importer = processes.start(argv)
                time.sleep(rng.random() / 2)
                importer.kill()
                assert importer.wait() == -signal.SIGKILL
            importer = processes.start(argv)
            wait_for_output(importer, "following what is written")
            yield importer
            load.wait_for_progress(1)
        importer.send_signal(signal.SIGINT)
        assert importer.wait(timeout=60) == 0

        assert [int(connect(reader).get(f"count:{index}")) for index in range(4)] == load.counts
        wait_until("the short-lived keys have expired in Redis", lambda: not short_lived_keys(live_source))
        assert_same_data(live_source, reader)
        assert not short_lived_keys(reader)

    return run


def test_live_import_resumes_after_broken_connections(live_source, live_import, node):
    rng = random.Random(1)
    with live_import(target=node, reader=node) as importer:
        for broken in range(1, 6):
            time.sleep(rng.random() / 5)  # breaks the connection at a random moment
            assert connect(live_source).execute_command("CLIENT", "KILL", "TYPE", "replica") == 1
            wait_for_output(importer, "nothing was missed", times=broken)


@pytest.mark.full
def test_live_import_survives_the_loss_of_the_leader(live_import, cluster):
    leader = cluster.leader()
    target, reader = (node for node in cluster.nodes if node is not leader)
    with live_import(target, reader):
        leader.kill()
        assert connect(target).set("after", 1)  # returns once there is a new leader
        assert connect(target).delete("after") == 1


def ping_state(node, password):
    """Returns "serving" or "loading", or None if the node does not accept connections yet."""
    try:
        with connect(node, password=password) as client:
            client.ping()
    except redis.BusyLoadingError:
        return "loading"
    except redis.RedisError:
        assert node.process.poll() is None, f"the node exited with status {node.process.returncode}"
        return None
    return "serving"


def modification_times(directory):
    return {path: path.stat().st_mtime_ns for path in directory.iterdir() if ".manifest" not in path.name}


@pytest.mark.full
@pytest.mark.timeout(600)
def test_initial_import_survives_kills_and_runs_once(start_redis, processes, binary, tmp_path):
    source = start_redis("--appendonly", "yes")
    fill(source)
    pipeline = connect(source).pipeline(transaction=False)
    for number in range(60_000):
        pipeline.incrby(f"many:{number % 20_000}", number)
    pipeline.execute()
    terminate(source)
    redis_files = modification_times(source.directory / "appendonlydir")
    reference = start_redis("--appendonly", "yes", directory=shutil.copytree(source.directory, tmp_path / "reference"))

    node = Node(processes, binary, directory=source.directory)
    flags = ("--appendonly", "yes", "--requirepass", "secret")
    node.start(*flags)
    assert wait_until("the node accepts connections", lambda: ping_state(node, "secret")) == "loading"
    node.kill()
    rng = random.Random(1)
    for _ in range(5):  # kills the node at a random moment, or as soon as it serves
        node.start(*flags)
        with contextlib.suppress(TimeoutError):
            wait_until("the node serves", lambda: ping_state(node, "secret") == "serving", timeout=rng.random() * 2)
        node.kill()

    node.start(*flags)
    wait_until("the node serves", lambda: ping_state(node, "secret") == "serving")
    connect(node, password="secret").config_set("requirepass", "")
    assert_same_data(reference, node)

    connect(node).set("after-import", 1)
    node.kill()
    node.start().wait()
    assert connect(node).get("after-import") == b"1", "the node imported the files again"
    assert modification_times(source.directory / "appendonlydir") == redis_files


def last_modified_second(paths):
    return max(int(path.stat().st_mtime) for path in paths)


@pytest.mark.full
def test_redis_and_steadfast_alternate_in_one_directory(start_redis, start_node, tmp_path):
    directory = tmp_path / "shared"
    aof_directory = directory / "appendonlydir"

    # Redis runs with an append-only file and then without one. The node must import the RDB file, which is newer.
    server = start_redis("--appendonly", "yes", directory=directory)
    connect(server).set("key", "from the AOF")
    terminate(server)
    server = start_redis(directory=directory)
    connect(server).set("key", "from the RDB file")

    def save_is_newer():
        connect(server).save()
        # LASTSAVE is the end of the save, which may have started in the previous second.
        return connect(server).lastsave().timestamp() - 1 > last_modified_second(aof_directory.iterdir())

    wait_until("the RDB file is newer than the append-only file", save_is_newer)
    terminate(server)
    node = start_node(directory=directory)
    assert connect(node).get("key") == b"from the RDB file"
    connect(node).set("key", "from Steadfast")
    node.kill()

    # Redis runs again. The node must not start until the operator has chosen which data to keep.
    (aof_directory / "appendonly.aof.manifest.replaced").replace(aof_directory / "appendonly.aof.manifest")
    server = start_redis("--appendonly", "yes", directory=directory)
    node_files = [path for path in directory.iterdir() if path.name.startswith(("end-of-log", "log-", "meta", "origin", "snapshot-"))]

    def write_is_newer():
        connect(server).set("key", "from Redis again")
        return last_modified_second(aof_directory.iterdir()) > last_modified_second(node_files)

    wait_until("the append-only file is newer than the node's files", write_is_newer)
    terminate(server)
    assert node.start().process.wait(timeout=60) > 0
    for flags in (("--import-redis", "newer"), ()):
        node.start(*flags).wait()
        assert connect(node).get("key") == b"from Redis again"
        node.kill()


@pytest.fixture
def export_to_redis(binary, start_redis, tmp_path):
    """A function that exports a data directory and returns a Redis that has loaded the file."""

    def export(directory):
        target = tmp_path / "exported"
        target.mkdir()
        assert_succeeded(run_tool(binary, "export", target / "dump.rdb", "--dir", directory))
        return start_redis(directory=target)

    return export


def test_export_of_a_running_node_is_rejected(binary, node, tmp_path):
    assert_failed(run_tool(binary, "export", tmp_path / "dump.rdb", "--dir", node.directory), "Stop it, or add `--to latest`")


@pytest.mark.full
def test_export_of_a_directory_copied_under_load_is_consistent(node, export_to_redis, tmp_path):
    fill(node)
    with writers(node) as load:
        load.wait_for_progress(4)
        acknowledged = list(load.counts)
        copy = shutil.copytree(node.directory, tmp_path / "copy")
    client = connect(export_to_redis(copy))
    for index in range(4):
        assert int(client.get(f"count:{index}")) >= acknowledged[index]
    for index in (0, 2):
        assert int(client.get(f"count:{index}")) == int(client.get(f"twin:{index}")) == client.llen(f"log:{index}")


def test_export_of_a_stopped_node_has_all_its_data(node, export_to_redis):
    connect(node).config_set("compression", "yes")
    fill(node)
    connect(node).set("rows", ",".join(f"row {number * 7919}" for number in range(20_000)))
    assert connect(node).info("memory")["compressed_keys"] > 2
    with writers(node) as load:
        load.wait_for_progress(4)
    terminate(node)
    exported = export_to_redis(node.directory)
    node.start().wait()
    wait_until("the short-lived keys have expired", lambda: not short_lived_keys(node) and not short_lived_keys(exported))
    assert_same_data(node, exported)


@pytest.mark.parametrize("append_only", ["yes", "no"])
def test_node_does_not_start_on_the_files_of_a_running_redis(binary, start_redis, append_only):
    server = start_redis("--appendonly", append_only)
    with connect(server) as client:
        client.save()
        directory = client.config_get("dir").popitem()[1]
    before = sorted(os.listdir(directory))
    assert_failed(run_tool(binary, "server", "--port", free_port(), "--dir", os.fsdecode(directory)), "a Redis server is still running")
    assert sorted(os.listdir(directory)) == before
