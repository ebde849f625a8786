#!/usr/bin/env python3
"""Measures what it costs the leader when a follower catches up after missing many writes.

Runs three nodes under an open-loop load. Prints the leader's CPU time per request before and during the catch-up, and the follower's
longest PING latency. Asserts only that the follower catches up and that the leader does not change. Needs redis-benchmark."""

import contextlib
import statistics
import time
from concurrent.futures import ThreadPoolExecutor

import common
from common import Client, Cluster, Processes, cpu_seconds, wait_until

# The follower has caught up when it is fewer than this many entries behind the leader.
MAX_LAG = 2000


def log_index(node, field):
    """Returns an index from INFO, or 0 if the node cannot report it yet."""
    try:
        with contextlib.closing(Client(node.port)) as client:
            return int(client.info(field))
    except (OSError, ValueError):
        return 0


class Pinger(common.Repeater):
    """Sends PING every millisecond and records the longest latency."""

    def __init__(self, port):
        super().__init__()
        self.client, self.longest = Client(port), 0.0

    def step(self):
        sent = time.monotonic()
        self.client.call("PING")
        self.longest = max(self.longest, time.monotonic() - sent)
        time.sleep(0.001)


def leader_cost(options, leader, action):
    """Runs `action` under load. Returns the leader's CPU microseconds per request meanwhile, the duration, and the load's result."""
    with ThreadPoolExecutor(1) as pool:
        load = pool.submit(common.open_loop, options.load, leader.port, options.rate, options.seconds, options.keys)
        time.sleep(1)
        cpu_before, began = cpu_seconds(leader), time.monotonic()
        action()
        seconds, cpu = time.monotonic() - began, cpu_seconds(leader) - cpu_before
        return 1e6 * cpu / (options.rate * seconds), seconds, load.result()


def main():
    parser = common.argument_parser(__doc__, "steadfast", "load")
    common.add_count(parser, "--writes", 1_000_000, "writes that the follower misses")
    common.add_count(parser, "--keys", 1_000_000, "size of the key space")
    common.add_count(parser, "--rate", 5000, "requests per second")
    common.add_count(parser, "--seconds", 10, "duration of each load, at least 3")
    options = parser.parse_args()
    with Processes() as processes:
        cluster = Cluster(processes, options.steadfast)
        leader, follower = cluster.leader(), cluster.followers()[0]

        def write(count):
            common.redis_benchmark(leader.port, "-c", 50, "-P", 16, "-n", count, "-r", options.keys, "-d", 100, "-t", "set")

        def steady_cost():
            return statistics.median(leader_cost(options, leader, lambda: time.sleep(options.seconds - 2))[0] for _ in range(3))

        def has_caught_up():
            return log_index(follower, "raft_applied_index") + MAX_LAG > log_index(leader, "raft_commit_index") > 0

        def catch_up():
            follower.start().wait()
            with Pinger(follower.port) as pinger:
                wait_until("the follower has caught up", has_caught_up, 300)
            print(f"longest PING latency of the follower during the catch-up: {pinger.longest * 1000:.1f} ms")

        write(options.keys // 2)
        two_followers = steady_cost()
        follower.kill()
        write(options.writes)
        one_follower = steady_cost()
        catching_up, seconds, result = leader_cost(options, leader, catch_up)
        print(f"leader CPU per request: {two_followers:.1f} us with two followers, {one_follower:.1f} us with one")
        print(f"during the catch-up: {catching_up:.1f} us, {catching_up / two_followers:.2f} times the cost with two followers")
        print(f"catching up on {options.writes} writes took {seconds:.1f} s; client latency: {common.format_latency(result)}")
        assert cluster.leader() is leader, "the leader changed during the measurement: run it again"


if __name__ == "__main__":
    main()
