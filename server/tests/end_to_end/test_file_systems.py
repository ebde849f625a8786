"""One node and three on real file systems that another process fills."""

import contextlib
import itertools
import os
import subprocess

import pytest
import redis
from rq import Queue

from apps.journal import record
from harness.job_workers import Journal, start_worker
from harness.nodes import Node, is_leader
from harness.plain_client import connect
from harness.processes import Processes, answers, free_port, wait_until

pytestmark = [pytest.mark.full, pytest.mark.disks, pytest.mark.timeout(300)]

FLAGS = ["--memory-limit", "256mb", "--compression", "no", "--maxmemory-policy", "allkeys-lru"]
PAGE = "p" * 200_000


@pytest.fixture(params=["ext4", "xfs", "btrfs"])
def volumes(request, tmp_path, require):
    require(f"mkfs.{request.param}", root=True, group="disks")
    paths = [tmp_path / f"volume-{number}" for number in (1, 2, 3)]
    with contextlib.ExitStack() as stack:
        for path in paths:
            script = 'mkdir "$0" && truncate --size 500M "$0.img" && mkfs.$1 -q "$0.img" && mount -o loop "$0.img" "$0" && rm "$0.img"'
            subprocess.run(["sh", "-c", script, path, request.param], check=True)
            stack.callback(subprocess.run, ["umount", path], check=True)
        yield paths


@pytest.fixture
def processes(volumes, tmp_path):
    """Ends the processes before the volumes are unmounted."""
    with Processes(tmp_path) as started:
        yield started


def fill(node):
    with open(node.directory.parent / "other-file", "ab") as file:
        for size in (1 << 24, 1 << 20, 1 << 16, 1 << 12) * 2:
            with contextlib.suppress(OSError):
                while True:
                    os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, size)


def free(node):
    (node.directory.parent / "other-file").unlink(missing_ok=True)


def write(node, value):
    """Returns `stored`, `refused` or `closed`."""
    assert node.process.poll() is None, "the node has exited"
    try:
        connect(node.port).set("page", value)
    except redis.exceptions.TryAgainError:
        return "refused"
    except redis.ConnectionError:
        return "closed"
    return "stored"


def restart(nodes):
    for node in nodes:
        assert node.process.poll() is None
        node.kill()
        fill(node)
        node.start()


class Jobs:
    """An RQ worker and its producer."""

    def __init__(self, processes, node):
        self._processes, self._url = processes, f"redis://127.0.0.1:{node.port}"
        self._journal, self._names = Journal(processes.directory), map(str, itertools.count())
        self.start_worker()

    def start_worker(self):
        arguments = ["worker", "--url", self._url, "--worker-class", "rq.SimpleWorker"]
        self.worker = start_worker(self._processes, "rq.cli", *arguments, JOURNAL=self._journal.path)

    def run_some(self):
        names, queue = set(itertools.islice(self._names, 5)), Queue(connection=redis.Redis.from_url(self._url))
        for name in names:
            queue.enqueue(record, name)
        wait_until("the jobs have run", lambda: names <= self._journal.runs().keys())


def check_with_all_disks_full(nodes, jobs):
    """Fills all disks, restarts the nodes, and then frees the space."""
    client = connect(nodes[0].port)
    client.mset({"kept": "value", "first": "1", "second": "2"})
    client.set("session", "user", px=3000)
    for node in nodes:
        fill(node)
    assert write(nodes[0], "x" * 20_000_000) != "stored"
    wait_until("all nodes refuse writes", lambda: {write(node, PAGE) for node in nodes} == {"refused"})
    assert connect(nodes[0].port).delete("first") == 1
    restart(nodes)
    wait_until("all nodes refuse writes again", lambda: {write(node, PAGE) for node in nodes} == {"refused"})
    client = connect(nodes[0].port)
    assert client.get("kept") == "value" and client.delete("second") == 1
    wait_until("the session has expired", lambda: not client.exists("session"))
    for node in nodes:
        free(node)
    wait_until("all nodes accept writes", lambda: {write(node, PAGE) for node in nodes} == {"stored"})
    assert write(nodes[0], "x" * 20_000_000) == "stored"
    jobs.worker.kill()  # RQ exits if its writes are refused, as it does with Redis
    jobs.worker.wait()
    jobs.start_worker()
    jobs.run_some()


def test_one_node(processes, binary, volumes):
    node = Node(processes, binary, FLAGS, directory=volumes[0] / "data").start().wait()
    jobs = Jobs(processes, node)
    jobs.run_some()
    check_with_all_disks_full([node], jobs)


def start_cluster(processes, binary, volumes):
    members = ",".join(f"{number}=127.0.0.1:{free_port()}" for number in (1, 2, 3))
    nodes = [
        Node(processes, binary, [*FLAGS, "--node-id", number, "--cluster", members], directory=volume / f"data-{number}").start()
        for number, volume in enumerate(volumes, start=1)
    ]
    wait_until("all nodes serve", lambda: all(answers(node.port) for node in nodes))
    return nodes


def test_three_nodes(processes, binary, volumes):
    nodes = start_cluster(processes, binary, volumes)
    other, _, leader = sorted(nodes, key=lambda node: is_leader(node.port))
    jobs = Jobs(processes, other)
    fill(leader)
    for _ in range(150):
        assert write(other, PAGE) == "stored" and write(leader, "small") != "refused"
    wait_until("the node is unavailable", lambda: not answers(leader.port))
    assert "disk-full" in str(connect(leader.port).info("health"))
    jobs.run_some()
    restart([leader])
    wait_until("the node has started", lambda: "the disk is full" in leader.log())
    jobs.run_some()
    free(leader)
    wait_until("the node has noticed the space", lambda: "free space again" in leader.log())
    wait_until("the node accepts writes", lambda: write(leader, PAGE) == "stored")
    assert jobs.worker.poll() is None
    check_with_all_disks_full(nodes, jobs)


def test_three_nodes_on_one_volume(processes, binary, volumes):
    nodes = start_cluster(processes, binary, [volumes[0]] * 3)
    check_with_all_disks_full(nodes, Jobs(processes, nodes[0]))


def test_large_write_needs_space_on_a_majority(processes, binary, volumes):
    first, *others = start_cluster(processes, binary, volumes)
    assert write(first, PAGE) == "stored"
    for node in others:
        fill(node)
    assert write(first, "x" * 20_000_000) == "refused"
    assert connect(first.port).delete("page") == 1
