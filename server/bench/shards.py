#!/usr/bin/env python3
"""Measures what shards gain and cost.

Suites:

    capacity  writes keys until the first OOM, to one unsharded node and to three shards of one node. Each node has a control group
              with 256 MB of memory, which needs root. Fails unless the shards hold at least 2.8 times as many keys.
    idle      reports the CPU usage, the connections to other shards, and the bytes that an idle node sends on them, for shards of
              three nodes. Needs `ss` from iproute2.
    instructions
              counts the instructions of a whole node for each pipelined request: without shards, as a shard, and with the binary
              `--baseline`, which must be built in the same way. Needs Valgrind and strace.
    move      moves slots under load in Steadfast and in each of `--peers`: without a fault, with the source's master killed, and with
              the target's master killed. README.md describes the columns."""

import contextlib
import itertools
import os
import re
import signal
import statistics
import subprocess
import time
from pathlib import Path

import common
from common import Client, Cluster, MemoryCgroup, Node, Processes, Shards, cpu_seconds
from shard_move import move

MEMORY_BYTES = 256 << 20
FLAGS = ["--maxmemory", "256mb", "--maxmemory-policy", "noeviction"]
MIN_CAPACITY_RATIO = 2.8
BATCH_KEYS = 300
PIPELINE = 250
ROUNDS = 12
COMMANDS = [["SET", "x" * 64], ["GET"]]
TOOLS = Path(os.environ.get("STEADFAST_TOOLS", Path(__file__).resolve().parents[2] / "target/tools"))
PEERS = [TOOLS / "redis-8.8/bin/redis-server", TOOLS / "valkey-9.1/bin/valkey-server"]


class LimitedProcesses(Processes):
    """Starts each process in its own control group."""

    def __init__(self, stack):
        super().__init__()
        self._stack = stack

    def start(self, argv, **popen_arguments):
        return super().start(self._stack.enter_context(MemoryCgroup(MEMORY_BYTES)).wrap(argv), **popen_arguments)


def fill(port_of, ports, value):
    """Writes keys until a node is full. Returns the number of keys on each port."""
    clients = {port: Client(port) for port in ports}
    for first in itertools.count(step=BATCH_KEYS):
        targets = [(clients[port_of(key := f"key:{number:08}")], key) for number in range(first, first + BATCH_KEYS)]
        for client, key in targets:
            client.send("SET", key, value)
        if errors := {client.receive() for client, _ in targets} - {"+OK"}:
            assert all(error.startswith("-OOM") for error in errors), errors
            return [int(client.call("DBSIZE")[1:]) for client in clients.values()]


def capacity(options):
    value = "x" * options.bytes
    with contextlib.ExitStack() as stack, LimitedProcesses(stack) as processes:
        node = Node(processes, options.steadfast, FLAGS).start().wait()
        (single,) = fill(lambda _: node.port, [node.port], value)
        node.kill()
        shards = Shards(processes, options.steadfast, FLAGS, size=1)
        counts = fill(lambda key: shards.owner(key).ports[0], shards.ports, value)
    ratio = sum(counts) / single
    print(f"values of {options.bytes} bytes: one node holds {single} keys, three shards {sum(counts)} {counts}, ratio {ratio:.2f}")
    assert ratio >= MIN_CAPACITY_RATIO, f"the ratio is below {MIN_CAPACITY_RATIO}"


def links(nodes, cluster_ports):
    """Returns, for each node, the bytes that it has sent on each of its connections to and from `cluster_ports`."""
    listing = subprocess.run(["ss", "-tinpHO", "state", "established"], check=True, capture_output=True, text=True).stdout
    found = {node.process.pid: {} for node in nodes}
    for line in listing.splitlines():
        ports = tuple(int(address.rsplit(":", 1)[1]) for address in line.split()[2:4])
        if cluster_ports.intersection(ports):
            sent = re.search(r"bytes_sent:(\d+)", line)
            found[int(re.search(r"pid=(\d+)", line)[1])][ports] = int(sent[1]) if sent else 0
    return list(found.values())


def measure_idle(label, nodes, cluster_ports, seconds):
    time.sleep(5)  # let the nodes finish their startup work
    links_before, cpu_before = links(nodes, cluster_ports), [cpu_seconds(node) for node in nodes]
    time.sleep(seconds)
    cpu = [(cpu_seconds(node) - before) / seconds for node, before in zip(nodes, cpu_before)]
    links_after = links(nodes, cluster_ports)
    assert list(map(set, links_before)) == list(map(set, links_after)), "a link was opened or closed during the measurement"
    rates = [(sum(after.values()) - sum(before.values())) / seconds for before, after in zip(links_before, links_after)]
    memory = max(common.resident_bytes(node.process.pid) for node in nodes) / 2**20
    print(f"{label:10} {statistics.mean(cpu):8.2%} {max(cpu):8.2%} {max(map(len, links_after)):11} "
          f"{statistics.mean(rates):9.0f} {max(rates):9.0f} {memory:7.0f}", flush=True)


def idle(options):
    print(f"{'per node':10} mean CPU  max CPU connections  mean B/s   max B/s max MiB")
    with Processes() as processes:
        measure_idle("unsharded", Cluster(processes, options.steadfast).nodes, set(), options.seconds)
    for count in options.shards:
        with Processes() as processes:
            shards = Shards(processes, options.steadfast, count=count)
            measure_idle(f"{count} shards", shards.nodes, {port for shard in shards for port in shard.cluster_ports}, options.seconds)


class CountedProcesses(Processes):
    """Starts each process under Callgrind."""

    def start(self, argv, **popen_arguments):
        return super().start([*common.CALLGRIND, "--callgrind-out-file=/dev/null", *argv], **popen_arguments)


def instructions_so_far(pid):
    """Returns the instructions that all threads of a process under Callgrind have run."""
    argv = ["vgdb", f"--pid={pid}", "--max-invoke-ms=0", "status", "internal"]
    status = subprocess.run(argv, check=True, capture_output=True, text=True, timeout=60).stdout
    return sum(map(int, re.findall(r"events-\d+: (\d+)", status)))


def count_instructions(binary, is_shard, requests):
    """Returns, for each command, the instructions per request of each round. They include the node's timers and background work."""
    with CountedProcesses() as processes:
        if is_shard:
            (node,) = Shards(processes, binary, count=1, size=1).nodes
        else:
            node = Node(processes, binary, ["--node-id", 1, "--cluster", f"1=127.0.0.1:{common.free_port()}"]).start().wait()
        client, counts = Client(node.port), {name: [] for name, *_ in COMMANDS}
        pid, firsts = int(client.info("process_id")), range(0, requests, PIPELINE)
        try:
            for (name, *arguments), _ in itertools.product(COMMANDS, range(ROUNDS)):
                before = instructions_so_far(pid)
                for first in firsts:
                    commands = [[name, f"key:{number % 1000:012}", *arguments] for number in range(first, first + PIPELINE)]
                    assert not (reply := client.pipeline(commands)[0]).startswith("-"), reply
                counts[name].append((instructions_so_far(pid) - before) / (len(firsts) * PIPELINE))
        finally:
            os.kill(pid, signal.SIGKILL)  # the end of strace would not end the node
        return counts


def instructions(options):
    """Timers can only add instructions to a round, so the lowest count is the steadiest. The next lowest ones show the noise."""
    servers = {"baseline": (options.baseline, False), "unsharded": (options.steadfast, False), "shard": (options.steadfast, True)}
    counts = {label: count_instructions(*server, options.requests) for label, server in servers.items() if server[0]}
    for name, *_ in COMMANDS:
        first = min(next(iter(counts.values()))[name])
        for label, rounds in counts.items():
            lowest, _, third, *_ = sorted(rounds[name])
            print(f"{name} {label:10} {lowest:6.0f} {lowest / first - 1:+6.1%}, the third lowest round has {third / lowest - 1:.1%} more")


SUITES = {"capacity": capacity, "idle": idle, "instructions": instructions, "move": move}


def main():
    parser = common.argument_parser(__doc__, "steadfast")
    parser.add_argument("suites", nargs="*", metavar="suite", help="default: all")
    parser.add_argument("--shards", nargs="+", type=int, default=(3, 16), help="numbers of shards in the suite `idle` (default: 3 16)")
    common.add_count(parser, "--bytes", 1000, "size of a value in the suites `capacity` and `move`")
    common.add_count(parser, "--megabytes", 50, "size of all values in the suite `move`")
    parser.add_argument("--peers", nargs="*", default=PEERS, help="servers for the suite `move` (default: Redis 8.8 and Valkey 9.1)")
    common.add_count(parser, "--seconds", 30, "duration of each measurement in the suite `idle`")
    common.add_count(parser, "--requests", 5000, "requests of each round in the suite `instructions`")
    parser.add_argument("--baseline", help="an earlier steadfast binary, for the suite `instructions`")
    options = parser.parse_args()
    if unknown := set(options.suites) - set(SUITES):
        parser.error(f"unknown suite: {', '.join(sorted(unknown))}")
    for suite in options.suites or SUITES:
        print(f"\n{suite}")
        SUITES[suite](options)


if __name__ == "__main__":
    main()
