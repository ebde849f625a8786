"""Three full nodes with 256 MB and a quarter of a core each serve the workloads of production/soak.py, with backups and faults.

The test checks that:

* no lock is lost, and no acknowledged write except by expiry or permitted eviction;
* in the second half, the memory and the file descriptors of node 1 do not grow. It is never restarted, which would hide a leak;
* no node exits by itself, and none exceeds the disk size in docs/deployment.md.

The option --soak-minutes sets the duration. The samples go to target/soak.jsonl."""

import contextlib
import itertools
import json
import mmap
import random
import re
import signal
import statistics
import subprocess
import time
from pathlib import Path

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from harness.cgroups import CpuCgroup, MemoryCgroup
from harness.nodes import Node, is_leader
from harness.pages import ROOT
from harness.plain_client import connect
from harness.processes import free_port, wait_until
from harness.workers import Workers
from production.data import MB
from production.deployment import CPUS
from production.monitor import disk_usage
from production.soak import Workloads

FLAGS = "--maxmemory 256mb --maxmemory-policy allkeys-lru --save 900 1 --save 300 10".split()
SAMPLES_FILE = ROOT / "target/soak.jsonl"
SAMPLE_SECONDS, MINUTES_BETWEEN_FAULTS = 1, 3
FAULT_SHARE_OF_ROUND, STEPS_DURING_FAULT, STOP_SECONDS_MAX = 1 / 6, 5, 60
# How much the last quarter of a run may exceed the third.
GROWTH_MAX = {"memory_bytes": 3 * MB, "descriptors": 3}


def pytest_generate_tests(metafunc):
    """Derives the timeout of the test from its duration."""
    if "minutes" in metafunc.fixturenames:
        minutes = metafunc.config.getoption("soak_minutes")
        metafunc.parametrize("minutes", [pytest.param(minutes, marks=pytest.mark.timeout(minutes * 60 + 1200), id=f"{minutes:g}_minutes")])


def growth(values):
    """Returns how far the first decile rises from the third quarter to the last. A leak raises it, but the peaks of snapshots do not."""
    quarter = len(values) // 4
    earlier, later = (statistics.quantiles(part, n=10)[0] for part in (values[-2 * quarter : -quarter], values[-quarter:]))
    return later - earlier


@pytest.mark.parametrize(
    ("name", "value", "grows"),
    [
        pytest.param("memory_bytes", lambda second: 200 * MB + second % 700 * 40_000, False, id="sawtooth"),
        pytest.param("memory_bytes", lambda second: min(second, 3000) * 70_000, False, id="growth_in_first_half"),
        pytest.param("memory_bytes", lambda second: 200 * MB + second % 700 * 40_000 + second * 3000, True, id="sawtooth_and_leak"),
        pytest.param("descriptors", lambda second: 40 + second % 7 + 50 * (second > 5900), False, id="late_peak"),
        pytest.param("descriptors", lambda second: 40 + second % 7 + second // 180, True, id="one_descriptor_per_fault"),
    ],
)
def test_growth_check_finds_only_leaks(name, value, grows):
    assert (growth([value(second) for second in range(6000)]) > GROWTH_MAX[name]) == grows


class LimitedCluster:
    """Three running nodes in control groups. Each fault is a context manager, which fails unless the fault has its effect."""

    def __init__(self, processes, binary, groups):
        self._binary, self._peer_ports = binary, [free_port() for _ in range(3)]
        members = ",".join(f"{node_id}=127.0.0.1:{port}" for node_id, port in enumerate(self._peer_ports, start=1))
        self.nodes = [Node(processes, binary, ["--node-id", node_id, "--cluster", members, *FLAGS]) for node_id in (1, 2, 3)]
        for node in self.nodes:
            node.cpu = groups.enter_context(CpuCgroup(1))
            node.argv = node.cpu.wrap(groups.enter_context(MemoryCgroup(256 * MB)).wrap(node.argv))
            node.start()
        self.wait()

    def wait(self):
        for node in self.nodes:
            node.wait()

    def set_cores(self, cores):
        for node in self.nodes:
            node.cpu.set_cores(cores)

    def _run_tool(self, *arguments):
        result = subprocess.run([self._binary, *map(str, arguments)], capture_output=True, text=True, check=False)
        assert result.returncode == 0, f"steadfast {arguments} failed: {result.stdout}{result.stderr}"

    def back_up(self, node, path):
        """The backup must be intact, and contain a value that was written just before."""
        with connect(node.port) as client:
            client.set("before-backup", value := random.randbytes(16).hex())
        self._run_tool("backup", "--port", node.port, path)
        self._run_tool("check", path)
        with open(path, "rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as contents:
            assert contents.find(value.encode()) >= 0, "the backup lacks an acknowledged write"
        path.unlink()

    def _make_leader(self, node):
        if not is_leader(node.port):
            self._run_tool("cluster", "--port", node.port, "transfer", self.nodes.index(node) + 1)
        wait_until("the node is the leader", lambda: is_leader(node.port))

    @contextlib.contextmanager
    def _restart(self, is_of_leader, signal_number, status):
        node = random.choice(self.nodes[1:])
        self._make_leader(node if is_of_leader else self.nodes[0])
        node.process.send_signal(signal_number)
        assert node.process.wait(STOP_SECONDS_MAX) == status
        yield
        node.start()

    def kill_leader(self):
        return self._restart(True, signal.SIGKILL, -signal.SIGKILL)

    def stop_leader(self):
        return self._restart(True, signal.SIGTERM, 0)

    def kill_follower(self):
        return self._restart(False, signal.SIGKILL, -signal.SIGKILL)

    @contextlib.contextmanager
    def pause_leader(self):
        self._make_leader(node := random.choice(self.nodes))
        node.process.send_signal(signal.SIGSTOP)
        try:
            wait_until("another node is the leader", lambda: any(is_leader(other.port) for other in self.nodes if other is not node))
            yield
        finally:
            node.process.send_signal(signal.SIGCONT)

    @contextlib.contextmanager
    def partition(self):
        """Drops all packets between the nodes until none is ready. No node serves, so the partition ends before the block begins."""
        rule = ["INPUT", "-p", "tcp", "-m", "multiport", "--ports", ",".join(map(str, self._peer_ports)), "-j", "DROP"]
        subprocess.run(["iptables", "--append", *rule], check=True)
        try:
            wait_until("no node is ready", lambda: all(read_info(node).get("health_ready") == 0 for node in self.nodes), interval=0.2)
        finally:
            subprocess.run(["iptables", "--delete", *rule], check=True)
        yield


def read_info(node):
    """Returns the fields of INFO, or none if the node does not reply."""
    with contextlib.suppress(redis.ConnectionError, redis.TimeoutError):
        with redis.Redis("127.0.0.1", node.port, socket_timeout=1, retry=Retry(NoBackoff(), 0)) as client:
            return client.info("everything")
    return {}


def measure(node):
    """Returns the disk space of a node and, if it replies, its memory and descriptors. A leak could make it spill, so that counts too."""
    sample, process, info = {"disk_bytes": disk_usage(node.directory)}, Path(f"/proc/{node.process.pid}"), read_info(node)
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # the test has just ended the process
        descriptors = list((process / "fd").iterdir())
        for descriptor in descriptors:
            with contextlib.suppress(FileNotFoundError):
                if (status := descriptor.stat()).st_nlink == 0:  # a file without a name
                    sample["disk_bytes"] += 512 * status.st_blocks
        if info.get("health_ready") and (anonymous := re.search(r"RssAnon:\s*(\d+)", (process / "status").read_text())):
            memory_bytes = int(anonymous[1]) * 1024 + info["used_memory_spilled"]
            sample |= {"memory_bytes": memory_bytes, "data_bytes": info["used_memory"], "descriptors": len(descriptors)}
    return sample


@pytest.mark.full
@pytest.mark.soak
def test_full_cluster_loses_nothing_and_does_not_grow(private_host, require, processes, binary, tmp_path, minutes):
    require("iptables", group="containers")
    SAMPLES_FILE.parent.mkdir(exist_ok=True)
    with contextlib.ExitStack() as groups, open(SAMPLES_FILE, "w", buffering=1) as file:
        cluster = LimitedCluster(processes, binary, groups)
        workloads = Workloads([node.port for node in cluster.nodes])
        workloads.fill()
        cluster.set_cores(CPUS)
        data_limit_bytes = read_info(cluster.nodes[0])["maxmemory_effective"]
        disk_bytes_max = 20 * data_limit_bytes + 100 * MB
        samples, start = [], time.monotonic()

        def record(**fields):
            file.write(json.dumps({"minute": (time.monotonic() - start) / 60, **fields}) + "\n")

        def take_sample():
            samples.append([measure(node) for node in cluster.nodes])
            latencies = [workloads.latencies.popleft() for _ in range(len(workloads.latencies))]
            record(nodes=samples[-1], latencies_ms=[(command, round(1000 * seconds, 2)) for command, seconds in latencies])
            assert max(node["disk_bytes"] for node in samples[-1]) <= disk_bytes_max, f"a node uses too much disk space: {samples[-1]}"
            time.sleep(SAMPLE_SECONDS)

        record(disk_bytes_max=disk_bytes_max)
        faults = [cluster.kill_leader, cluster.pause_leader, cluster.stop_leader, cluster.partition, cluster.kill_follower]
        rounds = max(len(faults), round(minutes / MINUTES_BETWEEN_FAULTS))
        round_seconds = 60 * minutes / rounds
        with Workers([take_sample]) as sampler, Workers(workloads.steps()) as workers:

            def work_until(deadline):
                workers.wait_until("the time has passed", lambda: time.monotonic() > deadline, timeout=2 * round_seconds)

            for number, fault, node in zip(range(1, rounds + 1), itertools.cycle(faults), itertools.cycle(cluster.nodes)):
                evictions = workloads.evictions()
                cluster.back_up(node, tmp_path / "backup.rdb")
                print(f"minute {(time.monotonic() - start) / 60:.1f}: {fault.__name__}", flush=True)
                record(fault=fault.__name__)
                with fault():
                    work_until(time.monotonic() + FAULT_SHARE_OF_ROUND * round_seconds)
                    workers.wait_for_progress(STEPS_DURING_FAULT)
                cluster.wait()
                workloads.check_held_locks()
                work_until(start + number * round_seconds)
                workers.wait_until("the cluster has evicted keys in this round", lambda: workloads.evictions() > evictions)
                sampler.wait_for_progress()
                cluster.wait()

        cluster.set_cores(1)
        workloads.check_all()

        def has_converged():
            return len({(info["raft_applied_index"], info["raft_state_digest"]) for info in map(read_info, cluster.nodes)}) == 1

        wait_until("all nodes have the same state", has_converged)
        for info in map(read_info, cluster.nodes):
            assert info["raft_divergences"] == info["contained_panics"] == info["evicted_lock_like_keys"] == 0

    measured = [nodes[0] for nodes in samples if "memory_bytes" in nodes[0]]
    growths = {name: growth([sample[name] for sample in measured]) for name in GROWTH_MAX}
    print(f"{rounds} faults and backups, {workloads.evictions()} evictions, growth: {growths}, checks: {dict(workloads.counts)}")
    assert len(measured) > len(samples) / 2, "node 1 was not ready in most samples"
    assert min(sample["data_bytes"] for sample in measured) > 0.9 * data_limit_bytes, "the cache was not always full"
    for name, limit in GROWTH_MAX.items():
        assert growths[name] <= limit, f"node 1 has grown in the second half: {growths}"
