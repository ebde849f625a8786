"""The procedures of a sharded deployment, while cluster clients work.

The Compose files have no shards, so the nodes and the tools run on loopback, in control groups with the limits of the containers."""

import contextlib
import itertools
import os
import re
import shlex
import subprocess
import threading
import time

import pytest
import steadfast

from harness.cgroups import CpuCgroup, MemoryCgroup, peak_resident_bytes
from harness.clients import background
from harness.cluster_clients import ACTIVITIES, DOCUMENTS, Applications, write_documents
from harness.nodes import Node
from harness.pages import commands
from harness.plain_client import connect
from harness.processes import free_port
from harness.shards import Shards, key_slot

from .data import ELEMENT_BYTES, ELEMENTS, MB, TTL_SECONDS, Data, check_entries, write_batch
from .deployment import CPUS, TIMEOUT_SECONDS
from .procedures import Procedure
from .run import Checks

FLAGS = ["--maxmemory", "256mb", "--maxmemory-policy", "allkeys-lru"]
# Their slots are far apart, so each of two shards gets one of them.
TAGS = ["left", "right"]
CACHE_BATCH_SECONDS = 1
TOOL_SECONDS_MAX = 400
PAGE = "disaster-recovery.md"


class _LimitedProcesses:
    """Starts each process in its own control group with 256 MB of memory."""

    def __init__(self, processes, groups):
        self.directory, self.memory_groups = processes.directory, []
        self._processes, self._groups = processes, groups

    def limit(self, argv):
        self.memory_groups.append(self._groups.enter_context(MemoryCgroup(256 * MB)))
        return self.memory_groups[-1].wrap(argv)

    def start(self, argv):
        return self._processes.start(self.limit(argv))


def _cluster_client(port):
    return steadfast.RedisCluster("127.0.0.1", port, protocol=2, decode_responses=True, socket_timeout=TIMEOUT_SECONDS)


class _ShardedRun(Checks):
    """Like `Run`. The control groups are removed with the ExitStack `groups`. A subclass starts `_shards` and `_applications`."""

    def __init__(self, procedure, processes, groups):
        super().__init__(procedure.name)
        self._procedure, self._groups, self._limited = procedure, groups, _LimitedProcesses(processes, groups)

    def _client(self):
        return _cluster_client(self._shards[0].leader().port)

    def _limit_cpu(self, nodes):
        for node in nodes:
            self._groups.enter_context(CpuCgroup(CPUS)).add(node.process.pid)

    def execute(self):
        """Returns the same as `Run.execute`."""
        start = time.monotonic()
        is_complete = self._check("", self._procedure.steps, self)
        seconds = time.monotonic() - start
        if is_complete:
            self._check("progress", self._applications.wait_for_progress)
        errors, pause = self._applications.errors(), self._applications.longest_pause(start)
        self._record("replies", errors)
        if is_complete:
            self._check("writes", self._applications.verify, self._shards)
            self._applications.stop()
            for aspect, check in self._data_checks().items():
                self._check(aspect, check, self._client())
        self._check("nodes" if is_complete else "", self._check_nodes)
        running = [node for node in self._shards.nodes if node.process.poll() is None]
        return {
            "seconds": round(seconds),
            "client errors": errors.total(),
            "exited workers": "-",
            "longest pause": f"{pause:.1f} s",
            "peak memory": f"{max(peak_resident_bytes(node.process.pid) for node in running) // MB} MB",
            "peak disk": "-",
            "slow stops": "-",
        }, self._results

    def _check_nodes(self):
        assert not any(group.oom_kills() for group in self._limited.memory_groups), "a node or a tool was out of memory"
        exits = [node.log()[-1000:] for node in self._shards.nodes if node.process.poll() is not None]
        assert not exits, f"nodes have exited: {exits}"


class ConversionRun(_ShardedRun):
    """A full cluster becomes the first shard, and gives half of its data to a second one."""

    def __init__(self, procedure, processes, binary, groups):
        super().__init__(procedure, processes, groups)
        self._shards = Shards.from_cluster(self._limited, binary, self._fill, FLAGS)
        with pytest.raises(AssertionError, match="database"):
            self._shards.create()
        self._shards.create("--force")  # the collection is in database 1
        self._data.hold_jobs(self._client())  # the restart has returned them
        self._limit_cpu(self._shards.nodes)
        self._applications = Applications(processes, self._shards.ports, TAGS)
        self._applications.wait_for_progress()

    def _fill(self, node):
        client = connect(node.port)
        self._data = Data(client, is_plain=False)
        write_documents(client)

    def _data_checks(self):
        return self._data.checks()

    @contextlib.contextmanager
    def _writing_cache_entries(self):
        """Keeps the first shard full until its keys leave."""
        client, has_ended = self._client(), threading.Event()

        def write():
            for batch in itertools.takewhile(lambda _: not has_ended.wait(CACHE_BATCH_SECONDS), itertools.count()):
                for number in range(10):
                    client.set(f"filler:{batch}:{number}", os.urandom(3000).hex())

        writing = background(write)
        try:
            yield
        finally:
            has_ended.set()
        writing.result()

    def add_shard(self):
        with self._writing_cache_entries():
            self._limit_cpu(self._shards.add().nodes)
            self._shards.rebalance()
        sizes = [connect(shard.leader().port).info("memory")["used_memory"] for shard in self._shards]
        sizes[0] -= ELEMENTS * ELEMENT_BYTES  # the slot of the collection is too large to move
        assert min(sizes) > 0.85 * max(sizes), f"without the collection, the shards have {sizes} bytes"
        assert len({self._shards.owner(tag) for tag in TAGS}) == 2, "no slot of the clients has moved"


class RecoveryRun(_ShardedRun):
    """Two full shards of three nodes, with the commands of disaster-recovery.md. Only the hosts and the ports in them change."""

    def __init__(self, procedure, processes, binary, groups):
        super().__init__(procedure, processes, groups)
        self._processes, self._binary = processes, binary
        self._shards = Shards(self._limited, binary, FLAGS, count=2)
        self._share, self._locks = 0.9, {shard.name: shard.key("lock:") for shard in self._shards}
        self._sample = self._fill(client := self._client())
        write_documents(client)
        for key in self._locks.values():
            client.set(key, "holder", nx=True, ex=TTL_SECONDS)
        self._limit_cpu(self._shards.nodes)
        self._hosts = {"redis-a1": self._shards[0].nodes[0]}
        (processes.directory / "shard-secret.txt").write_text(self._shards.secret_file.read_text())

    def _fill(self, client):
        """Writes cache entries until both shards evict. Returns a sample of those that are left."""
        leaders, sample = [connect(shard.leader().port) for shard in self._shards], []
        for batch in itertools.takewhile(lambda _: not all(it.info("stats")["evicted_keys"] for it in leaders), itertools.count()):
            sample += write_batch(client, f"{{{batch}}}")[::4]
        return [key for key in sample if client.exists(key)]

    def _start_applications(self, tags, activities=ACTIVITIES):
        self._applications = Applications(self._processes, self._shards.ports, tags, activities)
        self._applications.wait_for_progress()

    def _run(self, *argv):
        """Runs a program with the limits of a node."""
        cpu = self._groups.enter_context(CpuCgroup(CPUS))
        argv = [str(it) for it in cpu.wrap(self._limited.limit(argv))]
        result = subprocess.run(argv, cwd=self._limited.directory, capture_output=True, text=True, timeout=TOOL_SECONDS_MAX, check=False)
        print(result.stdout, result.stderr)
        assert result.returncode in ((0, 3) if "--evict" in argv else (0,)), result.stdout + result.stderr

    def _run_section(self, heading):
        for line in commands(PAGE, heading)[0].replace("/backup/", "").splitlines():
            if line.startswith("steadfast server"):
                self._start_node(line)
            else:
                line = re.sub(r"-h (\S+)", lambda it: f"-p {self._hosts[it[1]].port}", line)
                line = re.sub(r"=(\S+):6379", lambda it: f"=127.0.0.1:{self._hosts[it[1]].port}", line)
                self._run(self._binary, *shlex.split(line)[1:])

    def _start_node(self, line):
        directory, host = re.search(r"--dir (\S+) .*=(\S+):7000", line).groups()
        line = line.replace(f"{host}:7000", f"127.0.0.1:{free_port()}").replace("shard-secret.txt", str(self._limited.directory / "shard-secret.txt"))
        flags = [*shlex.split(line)[4:], "--cluster-port", free_port(), *FLAGS]
        self._hosts[host] = Node(self._limited, self._binary, flags, directory=self._limited.directory / directory).start()
        self._limit_cpu([self._hosts[host]])
        self._hosts[host].wait()

    def _data_checks(self):
        return {"cache": lambda client: check_entries(client, self._sample, self._share), "locks": self._check_locks, "index": _check_index}

    def _check_locks(self, client):
        assert all(client.get(key) == "holder" for key in self._locks.values()), "a lock is lost"

    def _lose_second_shard(self):
        """Kills it while clients use the first one. Returns the fencing token of its lock."""
        self._start_applications([self._shards[0].key("tag")], [it for it in ACTIVITIES if it not in ("batch", "search")])
        token = self._client().execute_command("FENCE", self._locks["b"], "holder")
        self._shards[1].kill()
        return token

    def _check_token(self, earlier):
        client, key = self._client(), f"lock:{{{self._locks['b']}}}"
        assert client.set(key, "next", nx=True, ex=TTL_SECONDS)
        assert client.execute_command("FENCE", key, "next") > earlier, "a fencing token has fallen"

    def drill(self):
        self._start_applications(TAGS)
        for shard in self._shards:
            self._run("cp", "-a", shard.followers()[0].directory, f"copy-{shard.name}")
        self._run_section("Try a recovery of all shards")
        drill = _cluster_client(self._hosts["drill-a"].port)
        for check in self._data_checks().values():
            check(drill)
        connect(self._hosts["drill-b"].port).acl_setuser("drill", enabled=True, nopass=True)
        assert all(drill.delete(key) for key in self._locks.values())
        self._applications.wait_for_progress()
        for node in self._shards.nodes:
            client = connect(node.port)
            ports = {it[1] for row in client.execute_command("CLUSTER", "SLOTS") for it in row[2:]}
            assert ports == set(self._shards.ports), f"production sends clients to the ports {ports}"
            assert client.acl_users() == ["default"], "a user of the drill has reached production"

    def replace_shard(self):
        token, lost = self._lose_second_shard(), self._shards[1]
        for number, node in enumerate(lost.nodes[:2], start=1):
            node.directory.rename(self._limited.directory / f"b{number}")
        self._run_section("Recover a shard")
        lost.replace_nodes([self._hosts["redis-b4"]])
        self._shards.wait()
        self._check_token(token)

    def give_up_shard(self):
        self._run(self._binary, "backup", "monday", "-p", self._shards.ports[0])
        token, lost = self._lose_second_shard(), self._shards[1]
        self._shards.forget(lost)
        self._run_section("Give up a lost shard")
        self._shards.wait()
        self._check_token(token)
        self._sample = [key for key in self._sample if key_slot(key) in lost.slots]
        self._share = 0.3  # the keys of two full shards compete for one


def _check_index(client):
    found = client.execute_command("FT.SEARCH", "documents", "*", "LIMIT", 0, 0)[0]
    stored = sum(client.exists(f"document:{number}") for number in range(DOCUMENTS))
    assert found == stored > 0, f"the search finds {found} of {stored} documents"


SHARD_RUNS = {
    Procedure("add-shard", ConversionRun.add_shard): ConversionRun,
    Procedure("shard-drill", RecoveryRun.drill): RecoveryRun,
    Procedure("replace-shard", RecoveryRun.replace_shard): RecoveryRun,
    Procedure("give-up-shard", RecoveryRun.give_up_shard): RecoveryRun,
}
