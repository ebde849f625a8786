#!/usr/bin/env python3
"""Measures how long a failover interrupts writes, and whether load alone causes elections.

Fills three nodes with default settings, and repeatedly kills the leader, freezes it, terminates it or makes it step down. One client
writes continuously to each node that stays up. The pause is the longest gap between two replies to a client. Asserts that no client gets
an error, and that no acknowledged write is lost or applied twice.

Then limits each node to a quarter of a core, which needs root, and counts the elections under full load."""

import collections
import contextlib
import itertools
import signal
import statistics
import time

import common
from common import Client, Cluster, CpuCgroup, Processes, wait_until

VALUE_BYTES = 1000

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


def freeze(_cluster, leader):
    leader.process.send_signal(signal.SIGSTOP)


def terminate(_cluster, leader):
    leader.process.terminate()
    leader.process.wait()


def step_down(cluster, leader):
    assert Client(leader.port).call("RAFT", "STEPDOWN") == "+OK"
    wait_until("another node is the leader", lambda: cluster.leader() is not leader)


def run_round(cluster, number, fault):
    """Returns the pause of the slowest writer, in milliseconds."""
    time.sleep(1)  # a node does not vote for 0.7 s after its restart
    leader = cluster.leader()
    nodes = [node for node in cluster.nodes if node is not leader or fault is step_down]
    with contextlib.ExitStack() as stack:
        writers = [stack.enter_context(Writer(node.port, f"{fault.__name__}:{number}:{node.port}")) for node in nodes]
        wait_until("all clients are writing", lambda: all(len(writer.acknowledged) > 20 for writer in writers))
        fault(cluster, leader)
        fault_time = time.monotonic()
        wait_until("all clients are writing again", lambda: all(writer.acknowledged[-1].sent > fault_time + 0.2 for writer in writers))
    for writer in writers:
        assert not writer.failed, f"a client of a running node got an error: {writer.failed[0]}"
        assert writer.client.call("GET", writer.key) == str(len(writer.acknowledged)), "an acknowledged write was lost or applied twice"
    completions = [[write.completed for write in writer.acknowledged] for writer in writers]
    longest_gap = max(later - earlier for times in completions for earlier, later in itertools.pairwise(times))
    if fault is freeze:
        leader.process.send_signal(signal.SIGCONT)
    elif fault is not step_down:
        leader.start().wait()
    wait_until("the former leader has caught up", lambda: completes_write(leader))
    return longest_gap * 1000


def completes_write(node):
    with contextlib.suppress(OSError), contextlib.closing(Client(node.port)) as client:
        return client.call("INCR", "probe").startswith(":")
    return False


def term(cluster):
    return max(int(Client(port).info("raft_term")) for port in cluster.ports)


def count_elections(cluster, options, data_flags):
    """Saturates all nodes with pipelined writes, on a quarter of a core each. Ends the nodes."""
    with contextlib.ExitStack() as stack:
        groups = [stack.enter_context(CpuCgroup(0.25)) for _ in cluster.nodes]
        for group, node in zip(groups, cluster.nodes):
            group.add(node.process.pid)
        before, ports = term(cluster), ",".join(map(str, cluster.ports))
        common.run_load(options.load, ports, common.SET, *data_flags, "--seconds", options.load_seconds)
        throttled = ", ".join(f"{group.throttled_share():.0%}" for group in groups)
        print(f"Full load for {options.load_seconds} s: {term(cluster) - before} elections; throttled periods per node: {throttled}")


def summary(milliseconds):
    return f"{statistics.median(milliseconds):.0f} ms (median, {min(milliseconds):.0f} to {max(milliseconds):.0f})"


def main():
    parser = common.argument_parser(__doc__, "steadfast", "load")
    common.add_count(parser, "--rounds", 20, "failovers of each kind, or 0 for none")
    common.add_count(parser, "--megabytes", 130, "size of the values")
    common.add_count(parser, "--load-seconds", 600, "duration of the full load, or 0 for none")
    options = parser.parse_args()
    keys = max(1, options.megabytes * 1_000_000 // VALUE_BYTES)
    data_flags = ["--keys", keys, "--bytes", VALUE_BYTES, "--pipeline", 16]
    faults = {"SIGKILL": kill, "SIGSTOP": freeze, "SIGTERM": terminate, "RAFT STEPDOWN": step_down} if options.rounds else {}
    with Processes() as processes:
        cluster = Cluster(processes, options.steadfast)
        common.run_load(options.load, cluster.leader().port, "SET key:__unit__ __data__", *data_flags, "--fill", "--units", keys)
        for name, fault in faults.items():
            pauses = [run_round(cluster, number, fault) for number in range(options.rounds)]
            print(f"{name}: a pause of {summary(pauses)}; no errors", flush=True)
        if options.load_seconds:
            count_elections(cluster, options, data_flags)


if __name__ == "__main__":
    main()
