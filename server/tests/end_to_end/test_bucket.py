"""Backups and archives in S3-compatible storage, with the commands of docs/backup.md."""

import contextlib
import itertools
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from harness.bucket import Bucket, http
from harness.pages import commands
from harness.processes import free_port, wait_until
from harness.shards import Shards

LOSS_SECONDS_MAX = 10
LIBRARY = "#!lua name=library\nredis.register_function('answer', function() return 42 end)"


@pytest.fixture(scope="module")
def bucket(module_processes, require):
    require("openssl")
    started = Bucket(module_processes)
    with pytest.MonkeyPatch.context() as environment:
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            environment.delenv(name)
        for name, value in started.variables.items():
            environment.setenv(name, value)
        yield started


@pytest.fixture
def tool(binary, bucket, tmp_path):
    """A function that runs a tool with additional variables, checks its exit code and returns its output."""

    def run(*arguments, status=0, **variables):
        argv = [binary, *map(str, arguments)]
        result = subprocess.run(argv, cwd=tmp_path, env=os.environ | variables, capture_output=True, text=True, timeout=120)
        assert result.returncode == status, result.stderr + result.stdout
        return result.stderr + result.stdout

    return run


def documented(heading, node):
    """Returns the arguments of each command in the first code block of a section, adapted to a node."""
    code = commands("backup.md", heading)[0].replace("/data", str(node.directory)).replace("-h redis", f"-p {node.port}")
    return [shlex.split(line)[1:] for line in code.splitlines()]


def metric(port, name):
    def scrape():
        with contextlib.suppress(OSError):
            return http(f"http://127.0.0.1:{port}/metrics").decode()

    return float(re.search(rf"(?m)^steadfast_backup_{name}{{.*}} (.+)$", wait_until("the tool serves metrics", scrape))[1])


def wait_for_update(port):
    started = time.time()
    wait_until("a later backup has succeeded", lambda: time.time() - metric(port, "age_seconds") > started, interval=0.1)


def stop(process):
    process.terminate()
    assert process.wait(30) == 0, process.log.read_text()


def test_cluster_comes_back_after_the_loss_of_all_volumes(tool, bucket, binary, processes, start_cluster):
    cluster = start_cluster("--segment-bytes", "256kb", "--snapshot-log-bytes", "1mb")
    client = redis.Redis(port=cluster.ports[0])
    for command in ("QUEUE SET jobs", "FEED SET feed CHANNELS news", "FT.CREATE index SCHEMA color TAG", "ACL SETUSER app on >word +get"):
        client.execute_command(*command.split())
    client.function_load(LIBRARY)
    client.hset("item", "color", "red")
    queries = ("QUEUE LIST", "FEED LIST", "FT.SEARCH index @color:{red}", "ACL LIST", "FCALL answer 0")
    before = [client.execute_command(*query.split()) for query in queries]

    def start_archivers():
        return [processes.start([binary, *documented("Archive continuously", node)[0]]) for node in cluster.nodes]

    def write_until_failure(port):
        """Returns the time at which each write was acknowledged."""
        times = []
        with contextlib.suppress(redis.ConnectionError), redis.Redis(port=port) as writer:
            for number in itertools.count():
                writer.pipeline().rpush(f"list:{port}", number).set(f"cache:{number % 500}", os.urandom(1000)).execute()
                times.append(time.monotonic())
        return times

    archivers = start_archivers()
    with ThreadPoolExecutor() as pool:
        writers = pool.map(write_until_failure, cluster.ports)
        time.sleep(LOSS_SECONDS_MAX + 4)  # the load must last longer than the allowed loss
        destroyed_at = time.monotonic()
        for process in archivers + [node.process for node in cluster.nodes]:
            process.kill()
    for node in cluster.nodes:
        node.kill()
        shutil.rmtree(node.directory)
        node.start()
    cluster.wait()
    start_archivers()
    wait_until("the empty cluster is archived too", lambda: sum(bool(bucket.names(f"cache/{it}")) for it in bucket.names("cache")) == 6)

    print(tool(*documented("Bring a cluster back", cluster.nodes[1])[0]))
    client = redis.Redis(port=cluster.ports[2])
    for port, times in zip(cluster.ports, writers):
        restored = [int(number) for number in client.lrange(f"list:{port}", 0, -1)]
        assert restored and restored == list(range(len(restored)))
        lost_seconds = destroyed_at - min(times[len(restored) :], default=destroyed_at)
        print(f"restored {len(restored)} of {len(times)} writes, and lost {lost_seconds:.1f} s")
        assert lost_seconds <= LOSS_SECONDS_MAX
    assert tool("check", "s3://my-bucket/cache").count("an intact archive") == 6
    assert [client.execute_command(*query.split()) for query in queries] == before


def test_clients_are_served_while_the_bucket_hangs(tool, bucket, binary, processes, start_node, tmp_path):
    node, url, port = start_node("--segment-bytes", "64kb", "--snapshot-log-bytes", "256kb"), "s3://my-bucket/outage", free_port()
    client = redis.Redis(port=node.port, socket_timeout=15)
    archiver = processes.start([binary, "archive", "--dir", node.directory, "--to", url, "--every", 1, "--metrics-port", port])
    wait_for_update(port)
    bucket.process.send_signal(signal.SIGSTOP)
    try:
        backup = processes.start([binary, "backup", f"{url}.rdb", "-p", node.port])
        wait_until("the archive is late", lambda: client.incr("count") and metric(port, "age_seconds") > 3)
        for number in range(200):
            client.set(number, os.urandom(5000))
        assert client.save() and backup.poll() is None and metric(port, "age_seconds") > 3
    finally:
        bucket.process.send_signal(signal.SIGCONT)
    wait_for_update(port)
    client.set("last", "write")
    stop(archiver)
    assert backup.wait(60) == 0

    recover = ["recover", "--dir", url, "--output", "recovered"]
    assert "--accept-loss" in tool(*recover, status=1)
    tool(*recover, "--accept-loss")
    assert redis.Redis(port=start_node(directory=tmp_path / "recovered").port).dbsize() == 202


def test_archiver_outlives_a_missing_bucket_and_its_volume(tool, bucket, binary, processes, node):
    port, url = free_port(), "s3://later/cache"
    archiver = processes.start([binary, "archive", "--dir", node.directory, "--to", url, "--every", 1, "--metrics-port", port])
    wait_until("an update has failed", lambda: metric(port, "failures_total") > 0)
    assert metric(port, "age_seconds") > 1e9
    bucket.create("later")
    wait_for_update(port)
    node.kill()
    shutil.rmtree(node.directory)
    node.start().wait()
    wait_for_update(port)
    stop(archiver)
    assert tool("check", url).count("an intact archive") == 2
    recover = ["recover", "--output", "recovered", "--accept-loss", "--dir"]
    _, older = re.findall(r"s3://\S+-disk-\w+", tool(*recover, url, status=1))
    tool(*recover, older)


def test_backup_file_in_several_parts(tool, bucket, node):
    client, values = redis.Redis(port=node.port), [os.urandom(1 << 20) for _ in range(20)]
    for number, value in enumerate(values):
        client.set(number, value)
    backup, check, restore = documented("Store RDB files", node)
    assert "wrote 20 keys" in tool(*backup) and "20 keys" in tool(*check)
    client.flushall()
    tool(*restore)
    assert [client.get(number) for number in range(20)] == values

    bucket.write("backups/monday.rdb", bucket.read("backups/monday.rdb")[:2_000_000])
    assert "truncated" in tool(*check, status=1) and "truncated" in tool(*restore, status=1)
    assert client.dbsize() == 20


def test_shards_come_back_with_another_layout(tool, bucket, binary, processes):
    old, new = (Shards(processes, binary, count=count, size=1) for count in (2, 3))
    values, url = {f"key:{number}": b"%d" % number for number in range(100)}, "s3://my-bucket/shards"
    redis.RedisCluster("127.0.0.1", old.ports[0]).mset_nonatomic(values)
    older, kept = (f"{url}/backup-2020010{day}T000000.000Z.rdb" for day in (1, 2))
    for folder in (older, kept):
        assert "100 keys of 2 shards" in tool("backup", folder, "-p", old.ports[0])
    assert f"deleted {older}" in tool("backup", url, "--keep", "7d", "-p", old.ports[0])
    assert tool("check", url).count("a complete backup of all shards") == 2
    for shard in old:
        tool("archive", "--once", "--dir", shard.nodes[0].directory, "--to", f"{url}-{shard.name}")
    for source in ([kept], ["--to", "latest", "--other-cluster", "--dir", f"{url}-a", "--dir", f"{url}-b"]):
        redis.RedisCluster("127.0.0.1", new.ports[0]).mset_nonatomic(dict.fromkeys(values, "later"))
        assert "restored 100 keys" in tool("restore", *source, "--empty-first", "-p", new.ports[2])
        assert redis.RedisCluster("127.0.0.1", new.ports[0]).mget_nonatomic(list(values)) == list(values.values())


def test_scheduled_backups_replace_old_ones(tool, bucket, binary, processes, node):
    old, port = [f"backup-2020010{day}T000000.000Z.rdb" for day in (1, 2)], free_port()
    # The other files fill the first page of the listing.
    others = [f"another-{number:04}" for number in range(1001)]
    for name in others:
        bucket.write(f"scheduled/{name}", b"")
    for name in old:
        tool("backup", f"s3://my-bucket/scheduled/{name}", "-p", node.port)
    command = [binary, "backup", "s3://my-bucket/scheduled", "-p", node.port, "--keep", "7d", "--metrics-port", port, "--every"]
    process = processes.start([*command, "1s"])
    wait_until("two backups are done", lambda: process.log.read_text().count("wrote") >= 2)
    process.kill()
    process.wait()
    names = bucket.names("scheduled")
    assert names[:1002] == [*others, old[1]] and len(names) >= 1004
    tool("check", f"s3://my-bucket/scheduled/{names[-1]}")

    process = processes.start([*command, "1h"])
    wait_until("the tool has found the last backup", lambda: metric(port, "age_seconds") < 3600)
    stop(process)
    assert "stopped after 0 backups" in process.log.read_text()


def test_archive_restores_earlier_points_and_is_trimmed(tool, bucket, node, start_node):
    client, url, counts = redis.Redis(port=node.port), "s3://my-bucket/trimmed", {}
    archive = ["archive", "--once", "--dir", node.directory, "--to", url]

    def files(kind):
        (folder,) = bucket.names("trimmed")
        return [f"trimmed/{folder}/{name}" for name in bucket.names(f"trimmed/{folder}") if kind in name]

    def update(*flags):
        count = [client.incr("count") for _ in range(100)][-1]
        counts[client.info("everything")["raft_applied_index"]] = count
        tool(*archive, *flags)
        return files("snapshot")

    def restore(point):
        target = start_node()
        tool("restore", "--dir", url, "--to", point, "-p", target.port)
        return int(redis.Redis(port=target.port).get("count"))

    update(), update(), client.save()
    (first_snapshot,) = wait_until("a snapshot is archived", lambda: update("--keep", "1d"))
    assert all(restore(index) == counts[index] for index in (min(counts), max(counts)))
    first_segment = files("log")[0]
    time.sleep(1)  # the next snapshot is due only after the time of --keep
    client.save()
    wait_until("the first snapshot is deleted", lambda: first_snapshot not in update("--keep", "1s"))
    update(), update()
    assert first_segment not in files("log") and restore("latest") == max(counts.values())
    tool("check", url)

    bucket.delete(files("log")[-2])
    assert "INCOMPLETE" in tool("check", url, status=1)
    assert "latest state cannot be rebuilt" in tool("restore", "--dir", url, "--to", "latest", "-p", node.port, status=1)


def test_errors_name_the_remedy(tool, bucket, node, tmp_path):
    url = "s3://my-bucket/errors/a b+ü.rdb"
    backup = ["backup", url, "-p", node.port]
    assert "Check AWS_ACCESS_KEY_ID" in tool(*backup, status=1, AWS_SECRET_ACCESS_KEY="wrong")
    assert "Set AWS_ACCESS_KEY_ID" in tool(*backup, status=1, AWS_ACCESS_KEY_ID="")
    assert "AWS_CA_BUNDLE" in tool(*backup, status=1, AWS_CA_BUNDLE="")
    closed = f"http://127.0.0.1:{free_port()}"
    assert closed in tool("archive", "--once", "--dir", node.directory, "--to", url, status=1, AWS_ENDPOINT_URL=closed)
    assert "neither a backup nor an archive" in tool("check", url, status=1)
    assert "there is no file" in tool("restore", url, "-p", node.port, status=1)
    assert "holds no archive" in tool("restore", "--dir", url, "--to", "latest", "-p", node.port, status=1)
    assert not bucket.names("errors") and not (tmp_path / "s3:").exists()
    tool(*backup, AWS_ENDPOINT_URL_S3=f"http://127.0.0.1:{bucket.port}", AWS_ENDPOINT_URL=closed)
    tool("check", url)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGUSR1, signal.SIGKILL])
def test_interrupted_backup_keeps_the_previous_file(binary, processes, tmp_path, number):
    file, partial = tmp_path / "backup.rdb", tmp_path / "backup.rdb.part"
    file.write_text("previous")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(60)
        process = processes.start([binary, "backup", file, "-p", listener.getsockname()[1]])
        with listener.accept()[0] as connection:
            connection.sendall(b"+OK\r\n" * 4 + b"$1000\r\nREDIS0011" + b"\x00\x01k\x01v" * 10)
            wait_until("a part is written", lambda: partial.exists() and partial.stat().st_size)
            process.send_signal(number)
            assert process.wait(30) != 0
    assert file.read_text() == "previous" and partial.exists() == (number == signal.SIGKILL)
