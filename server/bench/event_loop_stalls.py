#!/usr/bin/env python3
"""Measures the longest event loop iteration during UNLINK, expiry, FLUSHALL and a snapshot (BGREWRITEAOF) of very large data, and while a
large value makes a full cache defragment.

A second connection sends PING continuously. The CPU time of the event loop thread across two PINGs is an upper bound for the longest
iteration, even on a busy machine. Prints the maximum of each round in milliseconds, starting with an idle node, and the median
step of a defragmentation. With --gate, fails if the median of a row exceeds its limit."""

import itertools
import random
import statistics
import sys
import time

import common
from common import Client, Node, Processes, wait_until

BATCH = 1000
PASSAGES, PASSAGE_WORDS = 5000, 100
DELAYED_PING_MS = 0.2
STALL_MS_MAX = 20
EVICTION_STALL_MS_MAX = 50  # known problem `large-request-pause`
INDEXED_STALL_MS_MAX = 2000  # known problem `slow-index`
# The command that adds elements to each type, and the arguments for one element.
COLLECTIONS = {
    "hash": ("HSET large", "field:{0} value"),
    "list": ("RPUSH large", "element:{0}"),
    "set": ("SADD large", "member:{0}"),
    "sorted set": ("ZADD large", "{0} member:{0}"),
}


def fill(client, count, command, element):
    for first in range(0, count, BATCH):
        elements = " ".join(map(element.format, range(first, min(first + BATCH, count))))
        reply = client.call(*command.split(), *elements.split())
        assert not reply.startswith("-"), reply


class Prober(common.Repeater):
    """Sends PING continuously, and before each PING reads the CPU time of the event loop, which is the node's main thread."""

    def __init__(self, port, schedstat):
        super().__init__()
        self.client, self.schedstat, self.nanoseconds = Client(port), schedstat, []

    def step(self):
        self.schedstat.seek(0)
        self.nanoseconds.append(int(self.schedstat.read().split()[0]))
        self.client.call("PING")


def longest_iteration_ms(node, client, *command):
    """Runs the command, if one is given, and returns an upper bound for the longest iteration until one second after its reply."""
    pid = node.process.pid
    with open(f"/proc/{pid}/task/{pid}/schedstat", "rb", buffering=0) as schedstat, Prober(node.port, schedstat) as prober:
        if command:
            reply = client.call(*command)
            assert not reply.startswith("-"), reply
        time.sleep(1)  # incremental work continues after the reply
    # The kernel updates the CPU time when the thread sleeps, so a reading can lag by one PING. Compare readings that are two apart.
    return max(later - earlier for earlier, later in zip(prober.nanoseconds, prober.nanoseconds[2:])) / 1e6


def median_step_ms(client, *command):
    """Runs the command, and returns the median of the delayed PINGs in the next second. Each has waited for one step of the work that
    follows the command. This is elapsed time, because the kernel does not update the CPU time of a thread that never sleeps."""
    assert not client.call(*command).startswith("-")
    times = [time.perf_counter()]
    while times[-1] < times[0] + 1:
        client.call("PING")
        times.append(time.perf_counter())
    milliseconds = ((later - earlier) * 1e3 for earlier, later in zip(times, times[1:]))
    return statistics.median(value for value in milliseconds if value > DELAYED_PING_MS)


def write_passages(client):
    """Writes hashes with random words, and returns their keys."""
    keys, rng = [f"passage:{number}" for number in range(PASSAGES)], random.Random(1)
    for key in keys:
        assert client.call("HSET", key, "text", " ".join(f"w{rng.randrange(30_000)}" for _ in range(PASSAGE_WORDS))) == ":1"
    return keys


def main():
    parser = common.argument_parser(__doc__, "steadfast")
    common.add_count(parser, "--rounds", 3, "measurements per operation")
    common.add_count(parser, "--elements", 1_000_000, "number of elements or keys")
    parser.add_argument("--gate", action="store_true", help="fail if a row exceeds its limit")
    options, too_long = parser.parse_args(), []

    def report(title, milliseconds, limit=STALL_MS_MAX):
        print(f"{title:34} {'  '.join(f'{value:6.2f}' for value in sorted(milliseconds))} ms", flush=True)
        if statistics.median(milliseconds) > limit:
            too_long.append(f"{title} takes more than {limit} ms")

    with Processes() as processes:
        # An automatic snapshot would add its own cost to the measurements.
        node = Node(processes, options.steadfast, ["--appendfsync", "no", "--snapshot-log-bytes", 8 << 30]).start().wait()
        client = Client(node.port)
        report("idle", [longest_iteration_ms(node, client) for _ in range(options.rounds)])
        for kind, template in COLLECTIONS.items():
            for name, command in {"UNLINK": ["UNLINK", "large"], "expiry": ["PEXPIRE", "large", "1"]}.items():
                results = []
                for _ in range(options.rounds):
                    fill(client, options.elements, *template)
                    results.append(longest_iteration_ms(node, client, *command))
                    wait_until("the key is deleted", lambda: client.call("EXISTS", "large") == ":0")
                report(f"{name} of a {kind}", results)
        by_command = {"BGREWRITEAOF": [], "FLUSHALL": []}
        for _ in range(options.rounds):
            fill(client, options.elements, "MSET", "key:{0} value")
            for command, results in by_command.items():
                results.append(longest_iteration_ms(node, client, command))
                wait_until("the snapshot is complete", lambda: client.info("aof_rewrite_in_progress") == "0")
        for command, results in by_command.items():
            report(f"{command} of keys", results)
        assert client.call("FT.CREATE", "passages", "SCHEMA", "text", "TEXT") == "+OK"
        results = [longest_iteration_ms(node, client, "UNLINK", *write_passages(client)) for _ in range(options.rounds)]
        report(f"UNLINK of {PASSAGES} indexed texts", results, INDEXED_STALL_MS_MAX)
        for value_bytes, count, limit in ((3500, 50_000, STALL_MS_MAX), (100, 1_500_000, EVICTION_STALL_MS_MAX)):
            flags = ["--appendfsync", "no", "--maxmemory", "160mb", "--maxmemory-policy", "allkeys-lru", "--compression", "no"]
            node = Node(processes, options.steadfast, flags)
            client = Client(node.start().wait().port)
            fill(client, count, "MSET", "key:{0} " + "v" * value_bytes)
            wait_until("the snapshot is complete", lambda: client.info("aof_rewrite_in_progress") == "0")
            writes = (("SET", f"large:{number}", "v" * (2 << 20)) for number in itertools.count())
            results = [longest_iteration_ms(node, client, *next(writes)) for _ in range(options.rounds)]
            report(f"SET of 2 MB among values of {value_bytes} B", results, limit)
            report("  a step of its defragmentation", [median_step_ms(client, *next(writes)) for _ in range(options.rounds)])
    if options.gate and too_long:
        sys.exit("\n".join(too_long))


if __name__ == "__main__":
    main()
