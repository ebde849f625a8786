#!/usr/bin/env python3
"""Measures how long a failover interrupts writes.

Runs three nodes with default settings, and repeatedly kills the leader, terminates it or makes it step down. One client writes
continuously to each node that stays up. Prints medians. Asserts that no client gets an error, and that no acknowledged write is lost
or applied twice."""

import collections
import contextlib
import itertools
import statistics
import time

import common
from common import Client, Cluster, Processes, wait_until

Write = collections.namedtuple("Write", "sent completed reply")


class Writer(common.Repeater):
    """Increments one key on one node and records the timing of each request."""

    def __init__(self, port, key):
        super().__init__()
        self.client, self.key, self.acknowledged, self.failed = Client(port), key, [], []

    def step(self):
        sent = time.monotonic()
        reply = self.client.call("INCR", self.key)
        (self.acknowledged if reply.startswith(":") else self.failed).append(Write(sent, time.monotonic(), reply))


def kill(_cluster, leader):
    leader.kill()


def terminate(_cluster, leader):
    leader.process.terminate()
    leader.process.wait()


def step_down(cluster, leader):
    assert Client(leader.port).call("RAFT", "STEPDOWN") == "+OK"
    wait_until("another node is the leader", lambda: cluster.leader() is not leader)


def run_round(cluster, number, fault):
    """Returns the milliseconds from the fault to the next reply, and the longest gap between replies. Both are for the slowest writer."""
    leader = cluster.leader()
    nodes = [node for node in cluster.nodes if node is not leader or fault is step_down]
    with contextlib.ExitStack() as stack:
        writers = [stack.enter_context(Writer(node.port, f"{fault.__name__}:{number}:{node.port}")) for node in nodes]
        wait_until("all clients are writing", lambda: all(len(writer.acknowledged) > 20 for writer in writers))
        fault_time = time.monotonic()
        fault(cluster, leader)
        if fault is kill:
            fault_time = time.monotonic()  # the leader may have completed writes until its process exited
        wait_until("all clients are writing again", lambda: all(writer.acknowledged[-1].sent > fault_time + 0.2 for writer in writers))
    for writer in writers:
        assert not writer.failed, f"a client of a running node got an error: {writer.failed[0]}"
        assert writer.client.call("GET", writer.key) == str(len(writer.acknowledged)), "an acknowledged write was lost or applied twice"
    completions = [[write.completed for write in writer.acknowledged] for writer in writers]
    first_reply = max(min(completed for completed in times if completed > fault_time) for times in completions)
    longest_gap = max(later - earlier for times in completions for earlier, later in itertools.pairwise(times))
    if fault is not step_down:
        leader.start()
        cluster.wait()
    return (first_reply - fault_time) * 1000, longest_gap * 1000


def summary(milliseconds):
    return f"{statistics.median(milliseconds):.0f} ms (median, {min(milliseconds):.0f} to {max(milliseconds):.0f})"


def main():
    parser = common.argument_parser(__doc__, "steadfast")
    common.add_count(parser, "--rounds", 20, "failovers of each kind")
    options = parser.parse_args()
    with Processes() as processes:
        cluster = Cluster(processes, options.steadfast)
        for name, fault in {"SIGKILL": kill, "SIGTERM": terminate, "RAFT STEPDOWN": step_down}.items():
            first_replies, gaps = zip(*(run_round(cluster, number, fault) for number in range(options.rounds)))
            print(f"{name}: first reply after {summary(first_replies)}; longest gap {summary(gaps)}; no errors", flush=True)


if __name__ == "__main__":
    main()
