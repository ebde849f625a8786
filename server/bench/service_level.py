#!/usr/bin/env python3
"""Measures what an application notices at a fixed rate of requests: latency, CPU time, disk writes and the outage of a restart.

Each server is a full cache of JSON values of 1 to 6 kB, with 256 MB, a quarter of a core and the flags of the Compose files. That needs root.
Suites:

    cache         one node, compared with Valkey with `appendfsync everysec` and `always`: a steady load, two saves, a kill and a stop
    slow-sync     the steady load with syncs that take 1, 3 and 6 ms longer, as on a network disk (needs strace)
    three         the steady load on three nodes, with all clients on the leader and then on a follower, and the thread switches
                  of all three for a lone write
    large         one node with 2 GB and no limits: two saves, a kill and a stop (needs 10 GB of disk; runs only if named)
    idle-workers  the disk writes that 18 idle BullMQ workers cause (needs the libraries in requirements.txt; runs only if named)

Requests arrive at random times on a pool of 50 connections, and their latency counts from the planned time. 85 % are a GET with a Zipf
distribution, which is followed by SETEX after a miss. The rest are INCR. `late` is the generator's own p99 delay: above 1 ms, the machine
was not idle. The servers run in turn on one core. The summary has the median of the rounds, and their range. A steady load also shows its
ratio to that of Valkey with `always`, if the suite `cache` has run."""

import asyncio
import collections
import contextlib
import functools
import gc
import os
import random
import select
import signal
import statistics
import subprocess
import sys
import time
from pathlib import Path
from pydoc_data.topics import topics
from time import monotonic

import common
from common import LOAD_CORE, SERVER_CORE, Client, CpuCgroup, DiskCgroup, MemoryCgroup, Node, Processes, RedisServer, wait_until

MEMORY_BYTES, CORES, CONNECTIONS, IDLE_WORKERS = 256 << 20, 0.25, 50, 18
FLAGS = ["--appendonly", "yes", "--maxmemory-policy", "allkeys-lru", "--save", 900, 1, "--save", 300, 10]
# The kernel kills Valkey if its data may use the whole container.
SERVERS = {"steadfast": ["--maxmemory", "256mb"]} | {
    f"valkey {mode}": ["--maxmemory", "192mb", "--appendfsync", mode] for mode in ("everysec", "always")
}
SYNC_DELAYS_MS = (1, 3, 6)
COMPRESSED_FILL_MB = 500
# English prose, so that the values compress as real ones do.
TEXT = " ".join(" ".join(topics.values()).split()).encode("ascii", "ignore").decode().replace("\\", "").replace('"', "'")
SYNC_PROBE = """
import os, statistics, tempfile, time
def sync(file):
    os.pwrite(file.fileno(), b"x", 0)
    start = time.monotonic()
    os.fdatasync(file)
    return time.monotonic() - start
with tempfile.TemporaryFile() as file:
    print(1000 * statistics.median(sync(file) for _ in range(200)))"""


def with_slow_syncs(argv, delay_ms):
    """Returns a command line whose syncs take longer. The process keeps its ID, and the tracer stays outside its control groups."""
    inject = f"--inject=fsync,fdatasync:delay_exit={delay_ms * 1000}"
    tracer = ["strace", "--daemonize", "--follow-forks", "--seccomp-bpf", "--output", os.devnull, "--trace=fsync,fdatasync", inject]
    return [*tracer, *argv] if delay_ms else argv


@functools.cache
def sync_ms(delay_ms):
    return float(subprocess.check_output(with_slow_syncs([sys.executable, "-c", SYNC_PROBE], delay_ms)))


def info(server, field):
    with contextlib.closing(Client(server.port)) as client:
        return client.info(field)


class Container:
    """A server in control groups of its own. Its CPU time is not limited until `limit_cpu`, so that it fills quickly."""

    def __init__(self, stack, server, memory_bytes=MEMORY_BYTES, sync_delay_ms=0):
        self.server, self.port = server, server.port
        self._cpu, self._disk = map(stack.enter_context, (CpuCgroup(os.cpu_count()), DiskCgroup(server.directory.parent)))
        server.argv = self._cpu.wrap(self._disk.wrap(server.argv))
        if memory_bytes:
            server.argv = stack.enter_context(MemoryCgroup(memory_bytes)).wrap(server.argv)
        server.argv = with_slow_syncs(server.argv, sync_delay_ms)
        server.start()

    def limit_cpu(self):
        self._cpu.set_cores(CORES)

    def counters(self):
        """Returns totals since the process began. They include the child processes that have ended."""
        child_ticks = sum(map(int, Path(f"/proc/{self.server.process.pid}/stat").read_text().rsplit(")", 1)[1].split()[13:15]))
        cpu, written = common.cpu_seconds(self.server) + child_ticks / os.sysconf("SC_CLK_TCK"), self._disk.written_bytes()
        periods, throttled = self._cpu.periods()
        return collections.Counter(seconds=monotonic(), cpu=cpu, written=written, periods=periods, throttled=throttled)

    def wait_until_quiet(self):
        def is_quiet():
            before = self.counters()
            time.sleep(0.5)
            return (self.counters() - before)["written"] < 100_000 and info(self, "aof_rewrite_in_progress") == "0"

        wait_until("the background work has ended", is_quiet, timeout=300)

    def restart(self, signal_number):
        """Returns the seconds to stop and to start. Like `docker stop`, it kills the server after ten seconds."""
        began = monotonic()
        self.server.process.send_signal(signal_number)
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.server.process.wait(10)
        self.server.kill()
        stopped = monotonic()
        self.server.start().wait()
        return {"stop s": stopped - began, "start s": monotonic() - stopped, "outage s": monotonic() - began}


class Values:
    """The keys of the application, and their values. Key 1 is the most popular."""

    def __init__(self, keys, smallest, largest):
        self.random = random.Random(1)
        self._keys, self._sizes = keys, range(smallest, largest + 1)

    def pick(self):
        """Returns a key from a Zipf distribution with the exponent 0.9."""
        return int((1 + self.random.random() * (self._keys**0.1 - 1)) ** 10)

    def store(self, key):
        size, start = self._sizes[key * 2654435761 % len(self._sizes)], key * 7919 % (len(TEXT) - self._sizes.stop)
        return ["SETEX", f"cache:{key:010}", "3600", '{"text":"' + TEXT[start : start + size - 11] + '"}']

    def fill(self, port, megabytes):
        """Writes the most popular keys, and the hottest last."""
        keys = range((megabytes << 21) // (self._sizes.start + self._sizes.stop), 0, -1)
        with contextlib.closing(Client(port)) as client:
            for first in range(0, len(keys), 200):
                assert set(client.pipeline([self.store(key) for key in keys[first : first + 200]])) == {"+OK"}


def percentile_ms(seconds, share):
    return 1000 * sorted(seconds)[min(len(seconds) - 1, int(len(seconds) * share))]


class Load:
    """Offers requests at a fixed rate, whether or not the earlier ones have been answered."""

    def __init__(self, container, values, rate):
        self._container, self._values, self._rate = container, values, rate
        self._idle, self._busy = [Client(container.port) for _ in range(CONNECTIONS)], {}
        self._queued = collections.deque()
        self._seconds, self._hits, self._is_saving = collections.defaultdict(list), 0, False

    def steady(self, seconds):
        end = monotonic() + seconds
        return self._run(lambda: monotonic() < end)

    def save(self):
        """Runs for the duration of one BGSAVE."""
        self._is_saving = True
        self._queued.append(("save", monotonic(), None, ["BGSAVE", "SCHEDULE"]))
        return self._run(lambda: self._is_saving)

    def _run(self, is_running):
        before, due, next_poll = self._container.counters(), monotonic(), monotonic() + 0.25
        while is_running() or self._busy or self._queued:
            while is_running() and due <= monotonic():
                self._arrive(due)
                due += self._values.random.expovariate(self._rate)
            if self._is_saving and next_poll <= monotonic():
                next_poll += 0.25
                self._queued.append(("poll", monotonic(), None, ["INFO", "persistence"]))
            while self._queued and self._idle:
                client, request = self._idle.pop(), self._queued.popleft()
                client.send(*request[3])
                self._busy[client.socket] = client, request
            for socket in select.select(list(self._busy), [], [], max(0, due - monotonic()) if is_running() else 0.01)[0]:
                self._receive(*self._busy.pop(socket))
        used = self._container.counters() - before
        for client in self._idle:
            client.close()
        return self._metrics(used)

    def _arrive(self, due):
        self._seconds["late"].append(monotonic() - due)
        key, is_read = self._values.pick(), self._values.random.random() < 0.85
        self._queued.append(("read", due, key, ["GET", f"cache:{key:010}"]) if is_read else ("write", due, key, ["INCR", f"rate:{key % 1000}"]))

    def _receive(self, client, request):
        kind, since, key, command = request
        reply = client.receive()
        self._seconds[kind].append(monotonic() - since)
        assert reply and not reply.startswith("-"), f"{command[0]} failed: {reply or 'the connection was closed'}"
        self._idle.append(client)
        if kind == "read" and reply == "$-1":
            self._queued.append(("write", monotonic(), key, self._values.store(key)))
        elif kind == "read":
            self._hits += 1
        elif kind == "poll" and "rdb_bgsave_in_progress:0" in reply and "aof_rewrite_in_progress:0" in reply:
            assert "rdb_last_bgsave_status:ok" in reply, "the save has failed"
            self._is_saving = False

    def _metrics(self, used):
        shares = {"p50": 0.5, "p99": 0.99, "p99.9": 0.999}
        return {f"{kind} {name} ms": percentile_ms(self._seconds[kind], at) for kind in ("read", "write") for name, at in shares.items()} | {
            "hits %": 100 * self._hits / len(self._seconds["read"]),
            "CPU %": 100 * used["cpu"] / used["seconds"],
            "throttled %": 100 * used["throttled"] / max(1, used["periods"]),
            "written MB": used["written"] / 1e6,
            "seconds": used["seconds"],
            "late ms": percentile_ms(self._seconds["late"], 0.99),
        }


def new_server(options, stack, name, flags=()):
    processes, flags = stack.enter_context(Processes(SERVER_CORE)), [*FLAGS, *SERVERS[name], *flags]
    return Node(processes, options.steadfast, flags) if name == "steadfast" else RedisServer(processes, flags, options.valkey)


def full_cache(options, stack, name, sync_delay_ms=0):
    """Returns a full server that has finished its background work, and its values."""
    # A rewrite or a backlog of unsynced writes during the fill would get Valkey killed.
    is_valkey, values = name != "steadfast", Values(400_000, 1000, 6000)
    server = new_server(options, stack, name, ["--auto-aof-rewrite-percentage", 0] if is_valkey else [])
    container = Container(stack, server, sync_delay_ms=sync_delay_ms)
    with contextlib.closing(Client(server.wait().port)) as client:
        assert not is_valkey or client.call("CONFIG", "SET", "appendfsync", "always") == "+OK"
        values.fill(server.port, 200 if is_valkey else COMPRESSED_FILL_MB)
        assert not is_valkey or client.call("CONFIG", "SET", "appendfsync", name.split()[1]) == "+OK"
        assert client.call("BGREWRITEAOF").startswith("+")  # all servers begin with a short log
    container.wait_until_quiet()
    container.limit_cpu()
    return container, values


def saves_and_restarts(options, container, values):
    # The second save follows a short log.
    for label in ("first save", "second save"):
        yield label, Load(container, values, options.rate).save()
    yield "kill", container.restart(signal.SIGKILL)
    yield "stop", container.restart(signal.SIGTERM)


def cache(options):
    for name in options.servers:
        with contextlib.ExitStack() as stack:
            container, values = full_cache(options, stack, name)
            yield "steady", name, Load(container, values, options.rate).steady(options.seconds) | {"sync ms": sync_ms(0)}
            if name != "valkey always":
                yield from ((label, name, metrics) for label, metrics in saves_and_restarts(options, container, values))


def slow_sync(options):
    for delay_ms in SYNC_DELAYS_MS:
        for name in options.servers:
            with contextlib.ExitStack() as stack:
                metrics = Load(*full_cache(options, stack, name, delay_ms), options.rate).steady(options.seconds)
                yield f"syncs +{delay_ms} ms", name, metrics | {"sync ms": sync_ms(delay_ms)}


def thread_switches(nodes):
    statuses = (path for node in nodes for path in Path(f"/proc/{node.server.process.pid}/task").glob("*/status"))
    return sum(int(line.split()[1]) for path in statuses for line in path.read_text().splitlines() if "ctxt_switches" in line)


def lone_writes(nodes, leader, count=2000, rate=400):
    with contextlib.closing(Client(leader.port)) as client:
        before, began = thread_switches(nodes), monotonic()
        for number in range(1, count + 1):
            assert client.call("INCR", "lone").startswith(":")
            time.sleep(max(0, began + number / rate - monotonic()))
        return {"thread switches": (thread_switches(nodes) - before) / count}


def three(options):
    members, values = ",".join(f"{node_id}=127.0.0.1:{common.free_port()}" for node_id in (1, 2, 3)), Values(400_000, 1000, 6000)
    with contextlib.ExitStack() as stack:
        nodes = [Container(stack, new_server(options, stack, "steadfast", ["--node-id", at, "--cluster", members])) for at in (1, 2, 3)]
        follower, _, leader = sorted(nodes, key=lambda node: info(node.server.wait(), "raft_role") == "leader")
        values.fill(leader.port, COMPRESSED_FILL_MB)
        for node in nodes:
            node.wait_until_quiet()
            node.limit_cpu()
        for role, node in (("leader", leader), ("follower", follower)):
            yield f"on the {role}", "steadfast", Load(node, values, options.rate).steady(options.seconds)
            assert info(leader, "raft_role") == "leader", "the leader changed during the measurement: run it again"
        time.sleep(3)  # until the follower has noticed that its clients are gone
        yield "lone write", "steadfast", lone_writes(nodes, leader)


def large(options):
    for name in set(options.servers) - {"valkey always"}:
        with contextlib.ExitStack() as stack:
            container = Container(stack, new_server(options, stack, name, ["--maxmemory", 0]), memory_bytes=None)
            values = Values(2 << 20, 200, 1800)
            values.fill(container.server.wait().port, 2048)
            container.wait_until_quiet()
            yield from ((f"2 GB, {label}", name, metrics) for label, metrics in saves_and_restarts(options, container, values))


def idle_workers(options):
    import bullmq

    async def process(job, token):
        raise AssertionError("there are no jobs")

    async def measure(container):
        workers = []
        for number in range(IDLE_WORKERS):
            url = f"redis://127.0.0.1:{container.port}?socket_timeout=60"  # redis-py 8 would give up just as a poll ends
            workers.append(bullmq.Worker(f"queue{number}", process, {"connection": url}))
            await asyncio.sleep(5 / IDLE_WORKERS)  # each polls every five seconds, and independent processes are not in step
        before = container.counters()
        await asyncio.sleep(options.seconds)
        used = container.counters() - before
        assert int(info(container, "blocked_clients")) > IDLE_WORKERS / 2, "the workers are not waiting for jobs"
        await asyncio.gather(*(worker.close(force=True) for worker in workers))
        return {"MB a day": used["written"] / used["seconds"] * 86400 / 1e6}

    for name in options.servers:
        with contextlib.ExitStack() as stack:
            container = Container(stack, new_server(options, stack, name))
            container.server.wait()
            yield "idle workers", name, asyncio.run(measure(container))


SUITES = {"cache": cache, "slow-sync": slow_sync, "three": three, "large": large, "idle-workers": idle_workers}


def main():
    parser = common.argument_parser(__doc__, "steadfast", "valkey")
    parser.add_argument("suites", nargs="*", metavar="suite", help="the suites to run (default: the first three)")
    parser.add_argument("--servers", nargs="+", choices=SERVERS, default=list(SERVERS), help="the servers to measure (default: all)")
    common.add_count(parser, "--rounds", 3, "runs of each suite")
    common.add_count(parser, "--seconds", 60, "duration of a steady load")
    common.add_count(parser, "--rate", 1000, "arrivals per second")
    options = parser.parse_args()
    if unknown := set(options.suites) - set(SUITES):
        parser.error(f"unknown suites: {', '.join(sorted(unknown))}")
    os.sched_setaffinity(0, {LOAD_CORE})
    gc.disable()  # a collection would count as latency
    rounds = collections.defaultdict(list)
    for suite in options.suites or list(SUITES)[:3]:
        for _ in range(options.rounds):
            for label, server, metrics in SUITES[suite](options):
                print(f"{label}, {server}: " + ", ".join(f"{name} {value:.2f}" for name, value in metrics.items()), flush=True)
                rounds[label, server].append(metrics)
    for (label, server), results in sorted(rounds.items()):
        print(f"\n{label}, {server}")
        for name in results[0]:
            values = [metrics[name] for metrics in results]
            is_compared = label.startswith(("steady", "on the")) and name.startswith(("CPU", "read", "write "))
            peer = [metrics[name] for metrics in rounds.get(("steady", "valkey always"), []) if is_compared]
            ratio = f"  {statistics.median(values) / statistics.median(peer):.2f} times Valkey's" if peer else ""
            print(f"  {name:15} {statistics.median(values):9.2f}  ({min(values):.2f} to {max(values):.2f}){ratio}")


if __name__ == "__main__":
    main()
