#!/usr/bin/env python3
"""Compares the throughput of linearizable reads on a follower and on the leader.

Runs three nodes with default settings, and redis-benchmark against the two nodes alternately. Prints medians. Asserts only that the
leader does not change."""

import statistics

import common
from common import Client, Cluster, Processes

# Connections, pipeline depth, and the multiple of --requests to send.
LOADS = ((1, 1, 1), (50, 1, 5), (50, 16, 50))


def main():
    parser = common.argument_parser(__doc__, "steadfast")
    common.add_count(parser, "--rounds", 5, "runs per node and load")
    common.add_count(parser, "--requests", 20_000, "requests per run with one connection; the other loads send 5 and 50 times as many")
    options = parser.parse_args()
    with Processes() as processes:
        cluster = Cluster(processes, options.steadfast)
        leader, follower = cluster.leader(), cluster.followers()[0]
        assert Client(leader.port).call("SET", "measured", "x" * 256) == "+OK"
        for connections, pipeline, multiple in LOADS:
            flags = ["-c", connections, "-P", pipeline, "-n", multiple * options.requests, "GET", "measured"]
            rounds = [[common.redis_benchmark(node.port, *flags) for node in (leader, follower)] for _ in range(options.rounds)]
            leader_rate, follower_rate = map(statistics.median, zip(*rounds))
            assert cluster.leader() is leader, "the leader changed during the measurement: run it again"
            rates = f"leader {leader_rate:.0f}, follower {follower_rate:.0f} reads per second, ratio {follower_rate / leader_rate:.2f}"
            print(f"{connections} connections, pipeline {pipeline}: {rates}", flush=True)


if __name__ == "__main__":
    main()
