"""Point-in-time recovery with redis-py: a FLUSHALL under load is undone with one command."""

import bisect
import itertools
import os
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from harness.cgroups import MemoryCgroup
from harness.nodes import Node
from harness.processes import answers, wait_until

OLD_KEYS, PASSWORD = 2000, "correct-horse"


def restore_argv(binary, node):
    return [binary, "undo", "-p", str(node.port)]


def test_a_flush_under_load_is_undone_and_later_writes_are_kept(start_cluster, binary):
    cluster = start_cluster("--segment-bytes", 65536)
    redis.Redis(port=cluster.ports[0]).config_set("requirepass", PASSWORD)
    clients = [redis.Redis(port=port, password=PASSWORD, decode_responses=True) for port in cluster.ports]
    wait_until("every node requires the password", lambda: not any(answers(port) for port in cluster.ports))
    admin = clients[0]
    expected = {f"old:{number}": "old" for number in range(OLD_KEYS)}
    admin.mset(expected)
    assert admin.lock("lock", timeout=3600).acquire()
    is_flushed, is_done, written = threading.Event(), threading.Event(), [{}, {}, {}]

    def write(writer):
        """Creates keys. After the flush, also overwrites old keys, which races with the restore."""
        for number in itertools.takewhile(lambda _: not is_done.is_set(), itertools.count()):
            keys = [f"new:{writer}:{number}"]
            if is_flushed.is_set():
                keys.append(f"old:{(number * 3 + writer) % (OLD_KEYS // 2)}")
            clients[writer].mset(dict.fromkeys(keys, "new"))
            written[writer].update(dict.fromkeys(keys, "new"))

    def wait_for_more_writes():
        counts = [len(keys) for keys in written]
        wait_until("every writer has made progress", lambda: all(len(keys) > count + 20 for keys, count in zip(written, counts)))

    with ThreadPoolExecutor(3) as pool:
        writers = [pool.submit(write, writer) for writer in range(3)]
        try:
            wait_for_more_writes()
            admin.save()
            admin.flushall()
            is_flushed.set()
            for _ in range(2):
                wait_for_more_writes()
                admin.save()
            # As with `docker exec`: the data directory is the working directory, and the password is in the environment.
            node, environment = cluster.nodes[0], {**os.environ, "REDIS_PASSWORD": PASSWORD}
            tool = subprocess.run(restore_argv(binary, node), cwd=node.directory, env=environment, capture_output=True, text=True)
            assert tool.returncode == 0, tool.stderr
            wait_for_more_writes()
        finally:
            is_done.set()
        for writer in writers:
            writer.result()

    assert "matches the node's digests" in tool.stderr
    expected.update({key: value for keys in written for key, value in keys.items()})
    for client in clients:
        assert dict(zip(expected, client.mget(list(expected)))) == expected
        assert client.exists("lock")


@pytest.mark.full
@pytest.mark.memory
def test_the_tool_does_not_take_the_memory_of_the_node(processes, binary, require):
    require(root=True)
    with MemoryCgroup(128 << 20) as cgroup:
        node = Node(processes, binary)
        node.argv = cgroup.wrap(node.argv)
        client = redis.Redis(port=node.start().wait().port)

        def run(argv):
            done = subprocess.run(cgroup.wrap(argv), cwd=node.directory, capture_output=True, text=True)
            assert done.returncode == 0, done
            return done.stdout

        def fill(prefix):
            for number in range(600):
                client.set(f"{prefix}:{number}", b"x" * 100_000)

        fill("old")
        client.flushall()
        fill("new")
        assert "600 keys removed" in run([binary, "history", "list"])
        client.delete(*client.keys())
        assert run(restore_argv(binary, node)).startswith("restored 600 keys")
        assert cgroup.oom_kills() == 0


@pytest.mark.full
@pytest.mark.timeout(900)
def test_the_history_of_a_full_node_keeps_an_hour(processes, binary):
    """Stands for a 256 MB node with 35 kB of writes a second, `--save 300 10` and hourly backups. Sizes and time are scaled."""
    flags = ["--maxmemory-policy", "allkeys-lru", "--appendfsync", "no", "--segment-bytes", 2 << 20]
    node, users_node = (Node(processes, binary, ["--memory-limit", size, *flags]).start().wait() for size in ("64mb", "256mb"))
    client = redis.Redis(port=node.port)
    limit, users_limit = (redis.Redis(port=it.port).info()["history_max_bytes"] for it in (node, users_node))
    keys, writes_per_period = itertools.count(), 35 * 300 * limit // users_limit
    while not client.info()["evicted_keys"]:
        client.mset({f"key:{next(keys)}": os.urandom(1000) for _ in range(200)})
    starts, minutes, oldest_times, disk_bytes = [], [], set(), 0
    while len(oldest_times) < 5:
        starts.append(time.time())
        for _ in range(writes_per_period):
            client.set(f"key:{next(keys)}", os.urandom(1000), ex=3600)
        client.save()
        if len(starts) % 12 == 0:
            subprocess.run([binary, "backup", "-", "-p", str(node.port)], check=True, stdout=subprocess.DEVNULL)
        info = client.info()
        oldest_times.add(info["history_oldest_time"])
        minutes.append(5 * (len(starts) - bisect.bisect(starts, info["history_oldest_time"])))
        disk_bytes = max(disk_bytes, info["history_bytes"])
        assert len(starts) < 500, "the history is not trimmed"
    after_trims = [now for before, now in itertools.pairwise(minutes) if now < before]
    print(f"after each trim, the history had {after_trims} minutes, and at most {3 * disk_bytes / limit:.1f} times the data limit")
    assert len(after_trims) >= 3 and min(after_trims) >= 60
    assert disk_bytes <= limit / 3 * 8  # "Size the disk" in deployment.md
