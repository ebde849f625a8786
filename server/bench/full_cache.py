#!/usr/bin/env python3
"""Measures a full cache with the flags of the Compose files. Each node has a control group with 256 MB of memory, which needs root.

Suites:

    turnover  fills the cache, and replaces all of its keys five times. Reports the keys, the CPU time per key in each turnover, the
              ratio of the last to the first, and the peaks of anonymous memory and of the data directory. Fails if a node has spilled.
    shift     fills the cache with each workload, and replaces its keys with values of 6 kB and then of 100 kB. Reports the peaks of
              anonymous and of spilled memory.
    disk      overwrites 70 MB of data while another process keeps reading the data directory, and reports its peak size
    restart   stops and kills a full node that has a quarter of a core, and compares the time until it serves again with the peer's"""

import contextlib
import itertools
import os
import re
import statistics
import time
from functools import partial
from pathlib import Path

import common
from common import Client, CpuCgroup, MemoryCgroup, Node, Processes, RedisServer, answers, cpu_seconds, free_port, wait_until

MEMORY_BYTES = 256 << 20
FLAGS = ["--appendonly", "yes", "--maxmemory", "256mb", "--maxmemory-policy", "allkeys-lru", "--save", 900, 1, "--save", 300, 10]
KEY = "__prefix__:__unit__"
FIELDS = " ".join(f"field{at} __data__" for at in range(5))
MEMBERS = " ".join(f"member:{at}:__data__" for at in range(10))
SCORES = " ".join(f"{at} member:{at}:__data__" for at in range(10))
# Sixty words that all keys have, and two of each key's own.
TEXT = ",".join([*(f"common{at}" for at in range(60)), "__prefix____unit__", "x__prefix____unit__"])
# The command that creates a key, and the size of `__data__`.
WORKLOADS = {
    **{f"{size}": (f"SET {KEY} __data__", size) for size in (20, 200, 300, 1000, 6000, 100_000, 1_000_000)},
    **{f"{size}-ttl": (f"SET {KEY} __data__ EX 86400", size) for size in (20, 200, 300, 1000, 6000, 100_000, 1_000_000)},
    "hash": (f"HSET {KEY} {FIELDS}", 20),
    "hash-ttl": (f"HSET {KEY} {FIELDS} ; EXPIRE {KEY} 86400", 20),
    "large-hash-ttl": (f"HSET {KEY} {FIELDS} ; EXPIRE {KEY} 86400", 200),
    "set": (f"SADD {KEY} {MEMBERS}", 5),
    "zset-ttl": (f"ZADD {KEY} {SCORES} ; EXPIRE {KEY} 86400", 5),
    "list-ttl": (f"RPUSH {KEY} {MEMBERS} ; EXPIRE {KEY} 86400", 5),
    "stream-ttl": (f"XADD {KEY} * {FIELDS} ; EXPIRE {KEY} 86400", 20),
    "growing-hash": (" ; ".join(f"HSET {KEY} field{at} __data__" for at in range(6)), 200),
    "wide-hash": (" ; ".join(f"HSET {KEY} field{at} __data__" for at in range(40)), 300),
    "wide-zset-ttl": (" ; ".join([*(f"ZADD {KEY} {at} {at}__data__" for at in range(200)), f"EXPIRE {KEY} 86400"]), 30),
    "integer-set": (f"SADD {KEY} {' '.join(str(100_000 * at) for at in range(200))}", 800),
    "json": (f'JSON.SET {KEY} $ {{"user":"__unit__","text":"{"x" * 200}"}}', 200),
    "indexed-text": (f"HSET {KEY} text {TEXT}", 600),
    "mixed": (" | ".join(f"SET {KEY} {'__data__' * copies}" for copies in (1, 3, 7, 20, 75)), 40),
}


def anonymous_bytes(server):
    return int(re.search(r"RssAnon:\s+(\d+) kB", Path(f"/proc/{server.process.pid}/status").read_text())[1]) * 1024


def spilled_bytes(servers):
    return max(int(Client(server.port).info("used_memory_spilled_peak")) for server in servers)


def directory_bytes(server, names):
    """Returns the size of the files that exist among `names`."""
    total = 0
    for name in names:
        with contextlib.suppress(FileNotFoundError):
            total += (server.directory / name).stat().st_size
    return total


class Peaks(common.Repeater):
    """Samples the servers' memory and data directories. Listing a directory makes a node keep its files, as it does for a backup."""

    def __init__(self, servers, reads_files=False):
        super().__init__()
        self._servers, self._reads_files, self.memory, self.disk = servers, reads_files, 0, 0

    def step(self):
        for server in self._servers:
            names = os.listdir(server.directory)
            self.memory, self.disk = max(self.memory, anonymous_bytes(server)), max(self.disk, directory_bytes(server, names))
            for name in names if self._reads_files else ():
                with contextlib.suppress(FileNotFoundError), open(server.directory / name, "rb") as file:
                    file.read(1)
        time.sleep(0.05)


@contextlib.contextmanager
def containers(options, count, peer=False):
    """Starts `count` nodes, each with its own memory limit, or the peer. The peer has no limit, because its forks would not fit."""
    with contextlib.ExitStack() as stack:
        groups = [stack.enter_context(MemoryCgroup(MEMORY_BYTES)) for _ in range(count)]
        processes = stack.enter_context(Processes())
        members = ",".join(f"{node_id}=127.0.0.1:{free_port()}" for node_id in range(1, count + 1))
        servers = []
        for node_id, memory in enumerate(groups, start=1):
            if peer:
                server = RedisServer(processes, FLAGS, options.peer)
            else:
                server = Node(processes, options.steadfast, FLAGS + (["--node-id", node_id, "--cluster", members] if count > 1 else []))
                server.argv = memory.wrap(server.argv)
            servers.append(server.start())
        yield [server.wait() for server in servers]


def write(options, servers, workload, prefix, count):
    """Creates `count` keys through all servers. Returns the CPU microseconds per key, summed over the servers."""
    command, size = WORKLOADS[workload]
    shape = ("--connections", 50, "--pipeline", 16) if size <= 6000 else ("--connections", 10 if size <= 100_000 else 2)
    flags = ["--fill", "--units", count, "--keys", count, "--digits", 8, "--bytes", size, *shape]
    flags += ["--weights", ",".join("1" for _ in command.split("|"))]
    before = cpu_seconds(*servers)
    common.run_load(options.load, ",".join(str(server.port) for server in servers), command.replace("__prefix__", prefix), *flags)
    return 1e6 * (cpu_seconds(*servers) - before) / count


def fill(options, servers, workload):
    """Writes until keys are evicted. Returns the number of keys."""
    command, size = WORKLOADS[workload]
    client, step = Client(servers[0].port), (32 << 20) // (size * max(command.count("__data__"), 1) + 200)
    if workload == "indexed-text":
        client.call("FT.CREATE", "i", "SCHEMA", "text", "TEXT")
    for number in itertools.count():
        write(options, servers, workload, f"f{number:03}", step)
        if client.info("evicted_keys") != "0":
            wait_until("eviction has caught up", lambda: int(client.info("used_memory")) <= int(client.info("maxmemory_effective")))
            return int(client.call("DBSIZE")[1:])


def turnover(options):
    print(f"{'':15} nodes {'keys':>8} {'microseconds per key':>{8 * options.turnovers - 1}} ratio  memory MiB  disk MB  spilled MiB")
    has_spilled = False
    for count, workload in itertools.product(options.nodes, options.workloads):
        with containers(options, count) as servers, Peaks(servers) as peaks:
            keys = fill(options, servers, workload)
            costs = [write(options, servers, workload, f"t{number:03}", keys) for number in range(options.turnovers)]
            spilled = spilled_bytes(servers)
        has_spilled |= spilled > (16 << 20 if (workload, count) == ("wide-hash", 3) else 0)  # known problem `spilling`
        print(f"{workload:15} {count:5} {keys:8} {' '.join(f'{cost:7.1f}' for cost in costs)} {costs[-1] / costs[0]:5.2f} "
              f"{peaks.memory / 2**20:11.0f} {peaks.disk / 1e6:8.0f} {spilled / 2**20:12.1f}", flush=True)
    assert not has_spilled, "a node has spilled to disk"


def shift(options):
    print(f"{'':15} nodes  memory MiB  spilled MiB")
    for count, workload in itertools.product(options.nodes, options.workloads):
        with containers(options, count) as servers, Peaks(servers) as peaks:
            fill(options, servers, workload)
            for size in (6000, 100_000):
                write(options, servers, str(size), f"s{size}", MEMORY_BYTES // size)
            print(f"{workload:15} {count:5} {peaks.memory / 2**20:11.0f} {spilled_bytes(servers) / 2**20:12.1f}", flush=True)


def disk(options):
    keys = 70_000_000 // 1000
    for count in options.nodes:
        with containers(options, count) as servers, Peaks(servers, reads_files=True) as peaks:
            for _ in range(options.overwrites):
                write(options, servers, "1000", "key", keys)
        print(f"{count} nodes, 70 MB written {options.overwrites} times: the largest directory had {peaks.disk / 1e6:.0f} MB", flush=True)


def seconds_of(action):
    began = time.monotonic()
    action()
    return time.monotonic() - began


def restart(options):
    def start(server):
        server.start()
        wait_until("the server replies to PING", lambda: answers(server.port), timeout=300)

    def stop(server):
        server.process.terminate()
        assert server.process.wait() == 0

    for workload in options.workloads:
        keys, starts = None, {}
        for label in ("steadfast", "peer"):
            with CpuCgroup(0.25) as cpu, containers(options, 1, peer=label == "peer") as (server,):
                if label == "steadfast":
                    keys = fill(options, [server], workload)
                else:  # the peer gets as many keys as the node has
                    write(options, [server], workload, "fill", keys)
                    client = Client(server.port)
                    server.argv += ["--maxmemory", int(client.info("used_memory")) - int(client.info("mem_not_counted_for_evict"))]
                    server.kill()
                    start(server)
                unlimited = server.argv
                times = {"start": [], "stop": []}
                for number in range(options.rounds):
                    # The rounds end at different distances from the last snapshot.
                    write(options, [server], workload, f"r{number:03}", keys * 2 // 5)
                    server.kill()
                    server.argv = cpu.wrap(unlimited)
                    times["start"].append(seconds_of(partial(start, server)))
                    times["stop"].append(seconds_of(partial(stop, server)))
                    server.argv = unlimited
                    start(server)
                starts[label] = statistics.mean(times["start"])
                formatted = {name: " ".join(f"{seconds:.1f}" for seconds in values) for name, values in times.items()}
                count = Client(server.port).call("DBSIZE")[1:]
                print(f"{workload:15} {label:9} {count:>8} keys, start {formatted['start']} s, stop {formatted['stop']} s", flush=True)
        print(f"{workload:15} mean start after a kill: {starts['steadfast'] / starts['peer']:.2f} of the peer's", flush=True)


SUITES = {"turnover": turnover, "shift": shift, "disk": disk, "restart": restart}


def main():
    parser = common.argument_parser(__doc__, "steadfast", "load", "peer")
    parser.add_argument("suites", nargs="*", metavar="suite", help="default: all")
    parser.add_argument("--nodes", nargs="+", type=int, choices=(1, 3), default=(1, 3), help="cluster sizes (default: 1 3)")
    parser.add_argument("--workloads", nargs="+", choices=list(WORKLOADS), default=list(WORKLOADS), metavar="NAME",
                        help="value sizes and types: %(choices)s")
    common.add_count(parser, "--turnovers", 5, "how often the suite `turnover` replaces all keys")
    common.add_count(parser, "--overwrites", 40, "how often the suite `disk` writes its data")
    common.add_count(parser, "--rounds", 5, "restarts per server")
    options = parser.parse_args()
    if unknown := set(options.suites) - set(SUITES):
        parser.error(f"unknown suite: {', '.join(sorted(unknown))}")
    for suite in options.suites or SUITES:
        print(f"\n{suite}")
        SUITES[suite](options)


if __name__ == "__main__":
    main()
