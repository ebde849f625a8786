#!/usr/bin/env python3
"""Measures how snapshots affect client latency and peak memory, on one node, on three nodes, and on Redis with BGSAVE.

The load is an open loop at 30 % of the maximum throughput. Runs without snapshots alternate with runs with back-to-back snapshots. Also
prints the longest snapshot step on the event loop. Asserts nothing about the results. Needs redis-server and redis-benchmark."""

import re
import statistics
import time
from pathlib import Path

import common
from common import Client, Cluster, Node, Processes, RedisServer, resident_bytes

KEYS_PER_MSET, MEGABYTE = 1000, 1 << 20


def process_tree(pid):
    """Returns a process and its descendants. Redis saves in a child process."""
    try:
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    except (ProcessLookupError, FileNotFoundError):
        return []  # the process has exited
    return [pid, *(descendant for child in children for descendant in process_tree(int(child)))]


def memory_bytes(pid):
    """Returns the memory of a process and its descendants, counting shared pages once."""
    total, pids = 0, process_tree(pid)
    if len(pids) <= 1:
        return resident_bytes(pid)  # reading smaps_rollup stalls the process, so avoid it when possible
    for member in pids:
        try:
            total += int(re.search(r"Pss:\s+(\d+) kB", Path(f"/proc/{member}/smaps_rollup").read_text())[1]) * 1024
        except (ProcessLookupError, FileNotFoundError, TypeError):
            pass  # the process has exited
    return total


class MemorySampler(common.Repeater):
    """Records the peak memory of the largest server."""

    def __init__(self, servers):
        super().__init__()
        self.servers, self.peak = servers, 0

    def step(self):
        self.peak = max(self.peak, *(memory_bytes(server.process.pid) for server in self.servers))
        time.sleep(0.05)


class Snapshotter(MemorySampler):
    """Also takes snapshots back to back, on one server at a time, as a cluster does with its automatic snapshots."""

    def __init__(self, servers):
        super().__init__(servers)
        self.clients, self.count = [Client(server.port) for server in servers], 0
        # On a node, BGSAVE would also convert the snapshot into an RDB file.
        is_redis = isinstance(servers[0], RedisServer)
        self.command, self.field = ("BGSAVE", "rdb_bgsave_in_progress") if is_redis else ("BGREWRITEAOF", "aof_rewrite_in_progress")

    def step(self):
        client = self.clients[self.count % len(self.clients)]
        client.call(self.command)
        self.count += 1
        while f"{self.field}:1" in client.call("INFO", "persistence"):
            super().step()


def fill(client, keys):
    for first in range(0, keys, KEYS_PER_MSET):
        pairs = [argument for key in range(first, min(first + KEYS_PER_MSET, keys)) for argument in (f"key:{key:012}", f"{key:0100}")]
        assert client.call("MSET", *pairs) == "+OK"


def max_throughput(options, port):
    """Returns the requests per second for equal numbers of SET and GET."""
    flags = ["-c", 50, "-n", options.requests, "-r", options.keys, "-d", 100, "-t"]
    return statistics.harmonic_mean([common.redis_benchmark(port, *flags, command) for command in ("set", "get")])


def measure(options, name, target, servers):
    """Sends the load to `target`, and takes snapshots on all `servers`."""
    client = Client(target.port)
    fill(client, options.keys)
    rate = 0.3 * max_throughput(options, target.port)
    initial = max(resident_bytes(server.process.pid) for server in servers)
    latencies, peaks, snapshots = [], [], 0
    for _ in range(options.rounds):
        with MemorySampler(servers) as sampler:
            baseline = common.open_loop(options.load, target.port, rate, options.seconds, options.keys)
        print(f"  {name}, without snapshots: {common.format_latency(baseline)}", flush=True)
        with Snapshotter(servers) as snapshotter:
            result = common.open_loop(options.load, target.port, rate, options.seconds, options.keys)
        print(f"  {name}, with {snapshotter.count} snapshots: {common.format_latency(result)}", flush=True)
        latencies.append((baseline["p999"], result["p999"]))
        peaks.append((sampler.peak, snapshotter.peak))
        snapshots += snapshotter.count
    without, during = map(statistics.median, zip(*latencies))
    print(f"{name} at {rate:.0f} requests per second: p99.9 {without:.2f} ms without, {during:.2f} ms with snapshots, "
          f"ratio {during / without:.2f}")
    peak = max(during for _, during in peaks)
    ratio = statistics.median(during / without for without, during in peaks)
    print(f"{name}: {snapshots} snapshots; peak memory is {ratio:.2f} times the peak without snapshots (median of rounds); "
          f"{initial / MEGABYTE:.0f} MB before the first round, at most {peak / MEGABYTE:.0f} MB with snapshots ({peak / initial:.2f})")
    if longest_step := re.search(r"snapshot_step_usec_max:(\d+)", client.call("INFO", "persistence")):
        print(f"{name}: longest snapshot step {longest_step[1]} us", flush=True)


def main():
    parser = common.argument_parser(__doc__, "steadfast", "load")
    common.add_count(parser, "--rounds", 5, "pairs of runs")
    common.add_count(parser, "--keys", 1_000_000, "number of keys")
    common.add_count(parser, "--seconds", 8, "duration of each run")
    common.add_count(parser, "--requests", 200_000, "requests that determine the maximum throughput")
    options = parser.parse_args()
    no_automatic_snapshots = ["--snapshot-log-bytes", 512 << 20]
    with Processes() as processes:
        node = Node(processes, options.steadfast, no_automatic_snapshots).start().wait()
        measure(options, "one node", node, [node])
    with Processes() as processes:
        flags = ["--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", 0]
        redis = RedisServer(processes, flags).start().wait()
        measure(options, "Redis", redis, [redis])
    with Processes() as processes:
        cluster = Cluster(processes, options.steadfast, no_automatic_snapshots)
        measure(options, "three nodes", cluster.leader(), cluster.nodes)


if __name__ == "__main__":
    main()
