"""The procedure `add-shard`: a full cluster becomes the first shard, and gives half of its data to a second one while clients work.

The Compose files have no shards, so the six nodes run on loopback, in control groups with the limits of the containers."""

import contextlib
import itertools
import threading
import time

import steadfast

from harness.cgroups import CpuCgroup, MemoryCgroup, peak_resident_bytes
from harness.clients import background
from harness.cluster_clients import Applications, write_documents
from harness.plain_client import connect
from harness.shards import Shards

from .data import ELEMENT_BYTES, ELEMENTS, MB, Data
from .deployment import CPUS, TIMEOUT_SECONDS
from .procedures import Procedure
from .run import Checks

FLAGS = ["--maxmemory", "256mb", "--maxmemory-policy", "allkeys-lru"]
# Their slots are far apart, so that only one of them moves.
TAGS = ["left", "right"]
CACHE_BATCH_SECONDS = 1
ADD_SHARD = Procedure("add-shard", lambda run: run.add_shard())


class _LimitedProcesses:
    """Starts each process in its own control group with 256 MB of memory."""

    def __init__(self, processes, groups):
        self.directory, self.memory_groups = processes.directory, []
        self._processes, self._groups = processes, groups

    def start(self, argv):
        self.memory_groups.append(self._groups.enter_context(MemoryCgroup(256 * MB)))
        return self._processes.start(self.memory_groups[-1].wrap(argv))


class ShardedRun(Checks):
    """Like `Run`. The control groups are removed with the ExitStack `groups`."""

    def __init__(self, processes, binary, groups):
        super().__init__(ADD_SHARD.name)
        self._groups, self._limited = groups, _LimitedProcesses(processes, groups)
        self._shards = Shards.from_cluster(self._limited, binary, self._fill, FLAGS)
        self._shards.create("--force")  # the data has keys in database 1
        self._data.hold_jobs(self._client())  # the restart has returned them
        self._limit_cpu(self._shards[0])
        self._applications = Applications(processes, self._shards.ports, TAGS)
        self._applications.wait_for_progress()

    def _fill(self, node):
        client = connect(node.port)
        self._data = Data(client, is_plain=False)
        write_documents(client)

    def _client(self):
        options = {"protocol": 2, "decode_responses": True, "socket_timeout": TIMEOUT_SECONDS}
        return steadfast.RedisCluster("127.0.0.1", self._shards[0].leader().port, **options)

    def _limit_cpu(self, shard):
        for node in shard.nodes:
            self._groups.enter_context(CpuCgroup(CPUS)).add(node.process.pid)

    @contextlib.contextmanager
    def _writing_cache_entries(self):
        """Keeps the first shard full until its keys leave."""
        client, has_ended = self._client(), threading.Event()

        def write():
            for batch in itertools.takewhile(lambda _: not has_ended.wait(CACHE_BATCH_SECONDS), itertools.count()):
                for number in range(10):
                    client.set(f"filler:{batch}:{number}", "f" * 6000)

        writing = background(write)
        try:
            yield
        finally:
            has_ended.set()
        writing.result()

    def add_shard(self):
        with self._writing_cache_entries():
            self._limit_cpu(self._shards.add())
            self._shards.rebalance()
        sizes = [connect(shard.leader().port).info("memory")["used_memory"] for shard in self._shards]
        sizes[0] -= ELEMENTS * ELEMENT_BYTES  # the slot of the collection is too large to move
        assert min(sizes) > 0.85 * max(sizes), f"without the collection, the shards have {sizes} bytes"
        assert len({self._shards.owner(tag) for tag in TAGS}) == 2, "no slot of the clients has moved"

    def execute(self):
        """Returns the same as `Run.execute`."""
        start = time.monotonic()
        is_complete = self._check("", ADD_SHARD.steps, self)
        seconds = time.monotonic() - start
        if is_complete:
            self._check("progress", self._applications.wait_for_progress)
        errors, pause = self._applications.errors(), self._applications.longest_pause(start)
        self._record("replies", errors)
        if is_complete:
            self._check("writes", self._applications.verify, self._shards)
            self._applications.stop()
            for aspect, check in self._data.checks().items():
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
        assert not any(group.oom_kills() for group in self._limited.memory_groups), "a node was out of memory"
        exits = [node.log()[-1000:] for node in self._shards.nodes if node.process.poll() is not None]
        assert not exits, f"nodes have exited: {exits}"
