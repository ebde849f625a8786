#!/usr/bin/env python3
"""Runs random application mixes on a full cache, against Steadfast and Redis, and compares the refused writes and the hit ratios.

Each seed chooses the types of the keys, the share with a TTL, the sizes and the skew of the requests. A client reads keys, and writes the
missing ones in a pipeline, a transaction or a script. It also writes keys that are never read, large values and large transactions.
Steadfast has 256 MB, and Redis gets its data limit as maxmemory. Odd seeds use all three nodes of a cluster in turn.

The exit status is 1 if Steadfast refuses a write that Redis accepts, loses a lock or a job, or has a hit ratio more than two points below
that of Redis. The machine need not be idle.
"""

import itertools
import random
import sys

import common
from common import Client, Cluster, Node, Processes, RedisServer

MB, BATCH_SIZE, LOCKS, POINTS_MAX = 1 << 20, 200, 100, 2
READS = {"string": "STRLEN", "nx": "STRLEN", "hash": "HLEN", "list": "LLEN", "set": "SCARD", "zset": "ZCARD", "stream": "XLEN"}
# Runs the commands in ARGV, each of which follows the number of its arguments.
SCRIPT = "local at = 1 while ARGV[at] do redis.call(unpack(ARGV, at + 1, at + ARGV[at])) at = at + ARGV[at] + 1 end"


class Mix:
    """The requests of one seed. They do not depend on the server, except that only missing keys are written."""

    def __init__(self, seed, limit):
        self.seed, rng = seed, random.Random(seed)
        self.kinds = rng.choices(list(READS), k=12)
        self.ttl_share, self.bytes_max = rng.choice([0, 0.5, 1]), rng.choice([8_000, 30_000, 100_000])
        average = sum(self.size(number) for number in range(1000)) // 1000
        keys, skew = 6 * limit // average, rng.uniform(0.7, 1)
        weights = list(itertools.accumulate(rank**-skew for rank in range(1, keys + 1)))
        self.trace = rng.choices(range(keys), cum_weights=weights, k=keys * 3 // 2)

    def size(self, number):
        return int(self.bytes_max / 100 ** (number * 0.618034 % 1))

    def kind(self, number):
        return self.kinds[number % len(self.kinds)]

    def writes(self, key, number, size=None):
        """Returns the commands that create a key. A collection has elements of 1 kB, or one element of the given size."""
        kind, total = self.kind(number), size or self.size(number)
        if kind == "nx":
            return [["SET", key, "x" * total, "NX", "EX", "7200"]]
        elements = ["x" * total] if size else [f"{index:x>{min(total, 1000)}}" for index in range(max(1, total // 1000))]
        numbered = [part for index, element in enumerate(elements) for part in (str(index), element)]
        command = {
            "string": ["SET", key, "x" * total],
            "hash": ["HSET", key, *numbered],
            "list": ["RPUSH", key, *elements],
            "set": ["SADD", key, *elements],
            # A sorted set stores each member twice, so long members would give the servers unequal room.
            "zset": ["ZADD", key, *(part for index in range(1 + min(total, 20_000) // 100) for part in (str(index), f"member:{index}"))],
            "stream": ["XADD", key, "*", *numbered],
        }[kind]
        return [command, *[["EXPIRE", key, "3600"]] * (number * 0.414214 % 1 < self.ttl_share)]


def send(client, commands, style):
    """Sends writes in a pipeline, a transaction or a script, and returns the first error."""
    if style == "transaction":
        commands = [["MULTI"], *commands, ["EXEC"]]
    elif style == "script":
        commands = [["EVAL", SCRIPT, "0", *(part for command in commands for part in (str(len(command)), *command))]]
    replies = client.pipeline(commands)
    replies = [reply for nested in replies for reply in (nested if isinstance(nested, list) else [nested])]
    return next((reply or "the connection was closed" for reply in replies if not reply or reply.startswith("-")), None)


def run(mix, ports):
    """Returns the percentage of hits in the second half, the errors by request, and whether all locks and jobs are left."""
    clients, rng, errors, hits, reads = [Client(port) for port in ports], random.Random(mix.seed), {}, 0, 0
    locks = [f"lock:{number}" for number in range(LOCKS)]
    clients[0].pipeline([*(["SET", key, "token", "NX", "EX", "1800"] for key in locks), ["LPUSH", "jobs", "1", "2"], ["BRPOP", "jobs", "1"]])
    batches = range(0, len(mix.trace), BATCH_SIZE)
    large = dict(zip(rng.sample(batches[len(batches) // 4 :], 6), [20 * MB, 10 * MB, 5 * MB, 2 * MB, MB, None], strict=True))
    for first in batches:
        client, numbers = clients[first // BATCH_SIZE % len(clients)], mix.trace[first : first + BATCH_SIZE]
        replies = client.pipeline([[READS[mix.kind(number)], f"key:{number}"] for number in numbers])
        misses = [number for number, reply in zip(numbers, replies, strict=True) if reply == ":0"]
        if first >= len(mix.trace) // 2:
            hits, reads = hits + len(numbers) - len(misses), reads + len(numbers)
        keys = [(f"key:{number}", number) for number in dict.fromkeys(misses)] + [(f"idle:{first + it}", first + it) for it in range(5)]
        style, large_number = rng.choice(["pipeline", "pipeline", "transaction", "script"]), rng.randrange(1000)
        errors[first, "misses"] = send(client, [command for key in keys for command in mix.writes(*key)], style)
        if large.get(first):
            errors[first, "value"] = send(client, mix.writes(f"large:{first}", large_number, large[first]), style)
        elif first in large:
            errors[first, "transaction"] = send(client, [["SET", f"result:{it}", "v" * 100] for it in range(100_000)], "transaction")
    assert int(clients[0].info("evicted_keys")) > 0, "the cache never became full"
    is_intact = clients[0].pipeline([["EXISTS", *locks], ["LLEN", "jobs"]]) == [f":{LOCKS}", ":1"]
    return 100 * hits / reads, {request: error for request, error in errors.items() if error}, is_intact


def compare(options, seed):
    """Prints one row, and returns whether Steadfast has passed."""
    policy = ["--maxmemory-policy", options.policy]
    flags = ["--memory-limit", "256mb", "--maxmemory", "256mb", *policy]
    with Processes() as processes:
        own = [*flags, "--compression", "no"]  # the values are repeated letters
        nodes = Cluster(processes, options.steadfast, own).nodes if seed % 2 else [Node(processes, options.steadfast, own).start().wait()]
        limit = int(Client(nodes[0].port).info("maxmemory_effective"))
        mix = Mix(seed, limit)
        ours, errors, is_intact = run(mix, [node.port for node in nodes])
        evicted, fallback = map(Client(nodes[0].port).info, ["evicted_keys", "evicted_keys_fallback"])
    with Processes() as processes:
        redis = RedisServer(processes, ["--maxmemory", limit, *policy], binary=options.redis).start().wait()
        theirs, their_errors, _ = run(mix, [redis.port])
    refused = {request: error for request, error in errors.items() if request not in their_errors}
    print(
        f"seed {seed}, {len(nodes)} nodes: {ours:.1f} % hits (Redis {theirs:.1f} %), {len(errors)} refused (Redis {len(their_errors)}), "
        f"{evicted} keys evicted, {fallback} by the fallback, locks and jobs {'kept' if is_intact else 'LOST'}",
        *(f"\n  {request}: {error}" for request, error in list(refused.items())[:3]),
        flush=True,
    )
    return is_intact and not refused and ours >= theirs - POINTS_MAX


def main():
    parser = common.argument_parser(__doc__, "steadfast", "redis")
    parser.add_argument("--seeds", type=int, nargs="+", default=range(8), metavar="N", help="the mixes to run (default: 0 to 7)")
    parser.add_argument("--policy", default="allkeys-lru", help="maxmemory-policy (default: allkeys-lru)")
    options = parser.parse_args()
    passed = [compare(options, seed) for seed in options.seeds]
    sys.exit(0 if all(passed) else 1)


if __name__ == "__main__":
    main()
