#!/usr/bin/env python3
"""Measures failovers, and compares one node with a redis-server or valkey-server (the peer) in the same way as compare.py.

Stores all rounds in results.json. From that file, charts.py draws the charts and tables of the README and of docs/performance.md."""

import collections
import contextlib
import itertools
import json
import subprocess
import time
from functools import partial

import common
import compare
from common import Client, Cluster, Node, Processes, RedisServer
from failover import Writer
from results import BUCKET_SECONDS, RESULTS_FILE, SECONDS_AFTER_KILL, SECONDS_BEFORE_KILL

COMPOSE_FLAGS = ["--appendonly", "yes", "--maxmemory", compare.DATA_LIMIT, "--maxmemory-policy", "allkeys-lru", "--save", "900 1 300 10"]
CACHE_KEYS, CACHE_VALUE_BYTES = 200_000, 3000  # more than three times what fits


def measure_failover(options):
    """Kills the leader while two clients write. Returns the longest pause in seconds, and the number of writes in each bucket of time."""
    with Processes() as processes:
        cluster = Cluster(processes, options.steadfast)
        leader = cluster.leader()
        with contextlib.ExitStack() as stack:
            writers = [stack.enter_context(Writer(node.port, f"counter:{node.port}")) for node in cluster.followers()]
            time.sleep(SECONDS_BEFORE_KILL + 1)  # the first second is a warm-up
            leader.kill()
            start = time.monotonic() - SECONDS_BEFORE_KILL
            time.sleep(SECONDS_AFTER_KILL)
        for writer in writers:
            assert not writer.failed, f"a client got an error: {writer.failed[0]}"
            assert writer.client.call("GET", writer.key) == str(len(writer.acknowledged)), "a write was lost or applied twice"
    times = sorted(write.completed - start for writer in writers for write in writer.acknowledged)
    counts = collections.Counter(seconds // BUCKET_SECONDS for seconds in times)
    return {
        "pause": round(max(later - earlier for earlier, later in itertools.pairwise(times)), 3),
        "writes": [counts[bucket] for bucket in range(round((SECONDS_BEFORE_KILL + SECONDS_AFTER_KILL) / BUCKET_SECONDS))],
    }


def start_full_caches(options, processes):
    pair = compare.Pair(Node(processes, options.steadfast, COMPOSE_FLAGS), RedisServer(processes, COMPOSE_FLAGS, options.peer))
    for server in pair:
        compare.fill(options, server.start().wait(), CACHE_KEYS // 2, value_bytes=CACHE_VALUE_BYTES)
        compare.wait_for_snapshot(server)
        assert Client(server.port).info("evicted_keys") != "0", "the cache is not full"
    return pair


def sessions(write_percent, connections, options, pair):
    """Reads and writes entries with a TTL. A few keys get most of the requests."""
    command, units = f"{common.GET} | {common.SET} EX 3600", options.units // (20 if connections == 1 else 2)
    flags = ["--connections", connections, "--zipf", "--weights", f"{100 - write_percent},{write_percent}"]

    def measure(server):
        result = compare.load(options, server, command, units, *flags, keys=CACHE_KEYS, value_bytes=CACHE_VALUE_BYTES)
        compare.wait_for_snapshot(server)  # it would slow down the other server
        return result

    return compare.alternate(options.rounds, pair, measure)


def small_values(name, pipeline, options, pair):
    return compare.alternate(options.rounds, pair, lambda server: compare.workload(options, server, name, (50, pipeline))())


# For each group of rows, a function that starts the servers, and the workloads. The README shows the first group.
GROUPS = {
    "Full cache, same Compose flags": (start_full_caches, {
        "85% reads, 50 clients": partial(sessions, 15, 50),
        "85% reads, one client": partial(sessions, 15, 1),
        "Only writes, 50 clients": partial(sessions, 100, 50),
        "Only writes, one client": partial(sessions, 100, 1),
    }),
    "Both sync before each reply": (partial(compare.start_pair, fsync="always"), {
        "GET": partial(small_values, "GET", 1),
        "GET, pipelines of 16": partial(small_values, "GET", 16),
        "SET": partial(small_values, "SET", 1),
        "SET, pipelines of 16": partial(small_values, "SET", 16),
    }),
    "Both sync once a second": (partial(compare.start_pair, fsync="everysec"), {
        "SET": partial(small_values, "SET", 1),
        "Evicting SET of 200 bytes, pipelines of 16": partial(compare.measure_cache, title="evicting"),
        "MULTI, INCR, EXPIRE, EXEC": partial(compare.measure_cache, title="transaction"),
        "GET of 100 kB, 10 clients": partial(compare.measure_cache, title="GET-100kB"),
        "SET of 100 kB, 10 clients": partial(compare.measure_cache, title="SET-100kB"),
    }),
}


def version(program):
    """Returns a text such as "Valkey 9.1.0"."""
    output = subprocess.run([program, "--version"], check=True, capture_output=True, text=True).stdout
    return " ".join(output.replace("server v=", "").split()[:2]).capitalize()


def main():
    parser = common.argument_parser(__doc__, "steadfast", "load", "peer")
    common.add_count(parser, "--rounds", 6, "failovers, and rounds per workload")
    parser.set_defaults(units=100_000, keys=100_000, bytes=64)
    options = parser.parse_args()
    results = {"steadfast": version(options.steadfast), "peer": version(options.peer), "ratios": collections.defaultdict(dict)}
    with Processes() as processes:
        results["sync_ms"] = round(compare.sync_milliseconds(processes.directory), 2)
    for group, (start, workloads) in GROUPS.items():
        with Processes(common.SERVER_CORE) as processes:
            pair = start(options, processes)
            for label, measure in workloads.items():
                rounds = measure(options, pair)
                print(f"{group}: {label}: {compare.summary(rounds, 'rate', 0)}", flush=True)
                results["ratios"][group][label] = {key: [round(ours[key] / peer[key], 3) for ours, peer in rounds] for key in ("rate", "cpu")}
    results["failovers"] = [measure_failover(options) for _ in range(options.rounds)]
    RESULTS_FILE.write_text(json.dumps(results) + "\n")


if __name__ == "__main__":
    main()
