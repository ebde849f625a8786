#!/usr/bin/env python3
"""Compares the hit ratio of Steadfast and Redis at equal maxmemory, and checks that locks and a queue survive in Steadfast.

Each server first gets 100 locks and a queue without a TTL. A client then reads keys with a Zipf distribution, and writes each missing key
with a TTL. The workload "all types" mixes strings, strings set with NX, hashes, lists, sets, sorted sets and streams; "NX only" has only
strings set with NX. Three floods of SET NX EX entries follow the first workload. The exit status is 1 if Steadfast refuses a write, loses
a lock or a job, or has a hit ratio more than two points below that of Redis. The machine need not be idle.
"""

import itertools
import random
import sys
import uuid

import common
from common import Client, Cluster, Node, Processes, RedisServer

LOCKS, JOBS, BATCH_SIZE, POINTS_MAX = 100, 1000, 200, 2
WORKLOADS = {"all types": ["string", "nx", "hash", "list", "set", "zset", "stream"], "NX only": ["nx"]}
READS = {"string": "STRLEN", "nx": "STRLEN", "hash": "HLEN", "list": "LLEN", "set": "SCARD", "zset": "ZCARD", "stream": "XLEN"}
# Value bytes and TTL: entries that are larger than a lock, smaller and longer-lived, and smaller and shorter-lived.
FLOODS = [(1000, 3600), (1, 86400), (1, 300)]
LOCK_TTL = 1800


class Cache:
    """Sends pipelines to one server and counts the error replies."""

    def __init__(self, port):
        self.client, self.refused = Client(port), 0

    def run(self, commands):
        lines = "".join(f"{command}\r\n" for command in commands)
        self.client.socket.sendall(lines.encode())
        replies = [self.client.receive() for _ in commands]
        self.refused += sum(reply.startswith("-") for reply in replies)
        return replies

    def survivors(self):
        """Returns the numbers of locks and of jobs that are left."""
        replies = self.run([f"EXISTS lock:{number}" for number in range(LOCKS)] + ["LLEN queue"])
        return replies[:-1].count(":1"), int(replies[-1][1:])


def writes(kind, key, number):
    """Returns the commands that create a key. Its size and TTL depend only on its number."""
    rng = random.Random(number)
    size, ttl = int(20 * 100 ** rng.random()), rng.choice([900, 3600, 86400])
    if kind in ("string", "nx"):
        return [f"SET {key} {'x' * size} EX {ttl}{' NX' * (kind == 'nx')}"]
    members = [f"{index:040}" for index in range(1 + size // 40)]
    command = {
        "hash": f"HSET {key} " + " ".join(f"{member} 1" for member in members),
        "list": f"RPUSH {key} " + " ".join(members),
        "set": f"SADD {key} " + " ".join(f"m{member}" for member in members),
        "zset": f"ZADD {key} " + " ".join(f"1 {member}" for member in members),
        "stream": f"XADD {key} * field {'x' * size}",
    }[kind]
    return [command, f"EXPIRE {key} {ttl}"]


def hit_ratio(cache, kinds, trace):
    """Returns the percentage of hits. The first half of the trace warms the cache and is not counted."""
    hits = reads = 0
    for first in range(0, len(trace), BATCH_SIZE):
        keys = [(kinds[number % len(kinds)], f"key:{number}", number) for number in trace[first : first + BATCH_SIZE]]
        replies = cache.run([f"{READS[kind]} {key}" for kind, key, _ in keys])
        misses = [key for key, reply in zip(keys, replies, strict=True) if reply == ":0"]
        cache.run([command for key in dict.fromkeys(misses) for command in writes(*key)])
        if first >= len(trace) // 2:
            hits, reads = hits + len(keys) - len(misses), reads + len(keys)
    assert int(cache.client.info("evicted_keys")) > 0, "the cache never became full: use more keys and requests, or less memory"
    return 100 * hits / reads


def flood(cache, maxmemory):
    """Writes each kind of entry until it has filled the memory more than once."""
    for size, ttl in FLOODS:
        for first in range(0, maxmemory * 5 // 4 // (size + 70), BATCH_SIZE):
            cache.run([f"SET f{ttl}:{number} {'x' * size} NX EX {ttl}" for number in range(first, first + BATCH_SIZE)])


def measure(name, port, workload, trace, maxmemory):
    """Prints one row. Returns the hit ratio, and whether no write was refused and no lock or job lost."""
    cache = Cache(port)
    cache.run([f"SET lock:{number} {uuid.uuid4()} NX EX {LOCK_TTL}" for number in range(LOCKS)])
    cache.run([f"RPUSH queue job:{number}" for number in range(JOBS)])
    ratio = hit_ratio(cache, WORKLOADS[workload], trace)
    keys, left = cache.client.call("DBSIZE")[1:], [cache.survivors()]
    if workload == "all types":
        flood(cache, maxmemory)
        left.append(cache.survivors())
    survivors = ", after the floods ".join(f"{locks} locks and {jobs} jobs" for locks, jobs in left)
    print(f"{workload}, {name}: {ratio:.1f} % hits, {keys} keys, {cache.refused} refused writes, {survivors}", flush=True)
    return ratio, cache.refused == 0 and set(left) == {(LOCKS, JOBS)}


def main():
    parser = common.argument_parser(__doc__, "steadfast", "redis")
    common.add_count(parser, "--megabytes", 16, "maxmemory")
    common.add_count(parser, "--keys", 300_000, "distinct keys")
    common.add_count(parser, "--requests", 500_000, "reads in each workload")
    parser.add_argument("--policy", default="allkeys-lru", help="maxmemory-policy (default: allkeys-lru)")
    parser.add_argument("--cluster", action="store_true", help="use a follower of three nodes instead of a single node")
    options = parser.parse_args()
    maxmemory = options.megabytes << 20
    flags = ["--maxmemory", maxmemory, "--maxmemory-policy", options.policy]
    weights = list(itertools.accumulate(1 / rank for rank in range(1, options.keys + 1)))
    trace = random.Random(7).choices(range(options.keys), cum_weights=weights, k=options.requests)
    holds = True
    for workload in WORKLOADS:
        with Processes() as processes:
            if options.cluster:
                node = Cluster(processes, options.steadfast, flags).followers()[0]
            else:
                node = Node(processes, options.steadfast, [*flags, "--appendfsync", "no", "--compression", "no"]).start().wait()
            ours, is_intact = measure("Steadfast", node.port, workload, trace, maxmemory)
            redis = RedisServer(processes, flags, binary=options.redis).start().wait()
            theirs, _ = measure("Redis", redis.port, workload, trace, maxmemory)
        holds &= is_intact and ours >= theirs - POINTS_MAX
    sys.exit(0 if holds else 1)


if __name__ == "__main__":
    main()
