#!/usr/bin/env python3
"""Compares Steadfast with a redis-server or valkey-server (the peer). The servers alternate on one core; the load runs on another.

Suites, with the sizes that result from the default --keys:

    memory       common commands without syncs: Steadfast writes its log (appendfsync no), the peer has no log
    types        more commands for each data type, configured like `memory` (the peer must support HEXPIRE)
    everysec     common commands; both servers sync their log every second
    always       common commands; both servers sync their log before each reply
    cache        a full cache that evicts, a rate limiter's transaction and large values; both servers sync every second
    footprint    resident bytes per key or element, for data sets of up to a million
    recovery     time from the start until DBSIZE reports a million keys, from the log and from a snapshot
    equal        latency of both servers under the same open-loop load
    flat         cost of GET and SET with ten million keys relative to a hundred thousand
    connections  resident bytes per idle connection and the cost of a GET, with ten thousand connections
    profile      the kernel's share of CPU time and the most expensive functions (needs perf; runs only if named)

Each result shows Steadfast's median, the peer's median, and the median of the per-round ratios with its 95 % confidence interval (with
fewer than six rounds, the minimum and the maximum). CPU time per request, summed over all threads, is the most reliable metric.
Throughput and latency depend on the state of the machine.

The null server replies OK to every command. The row `null` compares Steadfast with the null server. The row `limit` compares the null
server with the peer, which is the best ratio that any server could reach. Both rows use GET, except in the suite `always`, where they
use SET and the null server syncs too."""

import collections
import contextlib
import itertools
import math
import os
import re
import resource
import socket
import statistics
import subprocess
import time
from functools import partial
from types import SimpleNamespace

import common
from common import GET, SET, Client, Node, Processes, RedisServer, answers, cpu_seconds, free_port, resident_bytes, wait_until

# The script with which redis-py releases a lock.
RELEASE = """local token = redis.call('get', KEYS[1])
if not token or token ~= ARGV[1] then
    return 0
end
redis.call('del', KEYS[1])
return 1
"""
FILL = "SET key:__unit__ __data__"
COMMANDS = {
    "GET": GET,
    "SET": SET,
    "INCR": "INCR counter:__rand__",
    "LPUSH": "LPUSH list __data__",
    "RPOP": "RPOP list",
    "SADD": "SADD set element:__rand__",
    "HSET": "HSET hash element:__rand__ __data__",
    "ZADD": "ZADD zset __rand__ element:__rand__",
    "LRANGE": "LRANGE short 0 99",
    "MSET": "MSET" + " key:__rand__ __data__" * 10,
    "EVAL": "EVAL return(redis.call('get',KEYS[1])) 1 key:__rand__",
    "mixed": "GET key:__rand__ ; " * 9 + "SET key:__rand__ __data__",
    "queue": "LPUSH queue __data__ ; BRPOP queue 1",
    "lock": "SET lock:__unit__ token NX PX 10000 ; EVALSHA __sha__ 1 lock:__unit__ token",
    "release": "EVALSHA __sha__ 1 lock:__unit__ token",
}
# The data that a workload needs: the command that creates it, and how often to run it. None means once per key.
PREPARATIONS = {
    **dict.fromkeys(("GET", "EVAL", "mixed"), (FILL, None)),
    "LRANGE": ("RPUSH short __data__", 100),
    **dict.fromkeys(("HGET", "HEXPIRE"), ("HSET hash element:__unit__ __data__", None)),
    "HGETALL": ("HSET hash element:__unit__ __data__", 20),
    "SISMEMBER": ("SADD set element:__unit__", None),
    "SREM": ("SADD set permanent:__unit__", None),
    "SMEMBERS": ("SADD set element:__unit__", 100),
    **dict.fromkeys(("ZSCORE", "ZRANK", "ZRANGE"), ("ZADD zset __rand__ element:__unit__", None)),
    **dict.fromkeys(("XRANGE", "XREAD"), ("XADD stream * field __data__", None)),
    "BITCOUNT": ("SETBIT bits 1__unit__ 1", None),
    "PFCOUNT": ("PFADD visitors visitor:__unit__", None),
    "GEOSEARCH": ("GEOADD places __rand__e-4 __rand__e-4 place:__unit__", None),
}
# After a while most SADDs, SETBITs and PFADDs change nothing, and Redis does not log those. Every command of `SREM` and `flip` is logged.
TYPE_COMMANDS = {
    "HGET": "HGET hash element:__rand__",
    "HGETALL": "HGETALL hash",
    "hashes": "HSET hash:__rand__ name __rand__ state __rand__ visits __rand__",
    "HEXPIRE": "HEXPIRE hash 1000 FIELDS 1 element:__rand__",
    "SISMEMBER": "SISMEMBER set element:__rand__",
    "SMEMBERS": "SMEMBERS set",
    "SREM": "SADD set element:__unit__ ; SREM set element:__unit__",
    "ZSCORE": "ZSCORE zset element:__rand__",
    "ZRANK": "ZRANK zset element:__rand__",
    "ZRANGE": "ZRANGE zset 1000 1009 WITHSCORES",
    "XADD": "XADD stream MAXLEN ~ 100000 * field __data__",
    "XRANGE": "XRANGE stream - + COUNT 10",
    "XREAD": "XREAD COUNT 10 STREAMS stream 0",
    "SETBIT": "SETBIT bits 1__rand__ 1",
    "flip": "SETBIT bits 1__unit__ 1 ; SETBIT bits 1__unit__ 0",
    "GETBIT": "GETBIT bits 1__rand__",
    "BITCOUNT": "BITCOUNT bits",
    "PFADD": "PFADD visitors visitor:__rand__",
    "PFCOUNT": "PFCOUNT visitors",
    "GEOADD": "GEOADD places __rand__e-4 __rand__e-4 place:__rand__",
    "GEOSEARCH": "GEOSEARCH places FROMLONLAT 5 5 BYRADIUS 10 km ASC COUNT 10",
}
DATA_LIMIT = "168mb"  # what a node with 256 MB of memory holds
SHAPES = ((50, 1), (200, 1), (50, 16))
# The command, the value size, the number of keys, the shape, and the units per round as a multiple of --units. Without a number of
# keys, every key is new, and a round replaces the whole cache, so that it includes a snapshot.
CACHE_WORKLOADS = {
    "evicting": (FILL, 200, None, (50, 16), 8),
    "transaction": ("MULTI ; INCR limit:__unit__ ; EXPIRE limit:__unit__ 60 ; EXEC", 64, 100_000, (50, 1), 1),
    "GET-6kB": (GET, 6000, 10_000, (50, 1), 1),
    "GET-100kB": (GET, 100_000, 1000, (10, 1), 0.2),
    "SET-100kB": (SET, 100_000, 1000, (10, 1), 0.03),
}
# The command that creates one key or element, and how often to run it, as a multiple of --keys.
DATA_SETS = {
    "string of 16 + 32 bytes": ("SET key:__unit__ __data__", 10),
    "hash of 10 fields": ("HSET hash:__unit__ " + " ".join(f"field{at} value:{at}{at}{at}{at}" for at in range(10)), 1),
    "sorted set of 10 members": ("ZADD zset:__unit__ " + " ".join(f"{at * 17} member:{at}" for at in range(10)), 1),
    "set of 10 members": ("SADD set:__unit__ " + " ".join(f"member:{at}" for at in range(10)), 1),
    "list element": ("RPUSH list item:__unit__", 10),
    "field of a large hash": ("HSET hash field:__unit__ value:__unit__", 10),
    "member of a large set": ("SADD set member:__unit__", 10),
    "member of a large sorted set": ("ZADD zset __rand__ member:__unit__", 10),
    "entry of a large stream": ("XADD stream * field __unit__ other value", 10),
    "stream of one entry": ("XADD stream:__unit__ * field __unit__ other value", 1),
    "HyperLogLog of 10": ("PFADD visitors:__unit__ " + " ".join(f"visitor:{at}" for at in range(10)), 1),
}

Pair = collections.namedtuple("Pair", "steadfast peer")


def start_pair(options, processes, fsync=None, peer=None):
    """Starts both servers with this appendfsync policy. Without a policy, neither server syncs and the peer has no log.

    `peer` is the path of the other server, and defaults to `options.peer`."""
    log = ["--appendonly", "yes", "--appendfsync", fsync, "--auto-aof-rewrite-percentage", 0] if fsync else ["--appendonly", "no"]
    steadfast = Node(processes, options.steadfast, ["--appendfsync", fsync or "no"])
    return Pair(steadfast.start().wait(), RedisServer(processes, log, peer or options.peer).start().wait())


def start_null_server(options, processes, syncs):
    port = free_port()
    process = processes.start([options.load, "--null", port, *(["--log", processes.directory / "null.log"] if syncs else [])])

    def is_listening():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    wait_until("the null server listens", is_listening)
    return SimpleNamespace(port=port, process=process)


def load(options, server, command, units, *flags, keys=None, value_bytes=None):
    """Runs a closed-loop load. Returns its result, with the server's CPU microseconds per unit in `cpu`."""
    flags = ["--units", units, "--keys", keys or options.keys, "--bytes", value_bytes or options.bytes, *flags]
    if " 1__" in command:  # a bit offset must not have leading zeros, so it is a 1 followed by a short number
        flags += ["--digits", len(str(options.keys - 1))]
    before = cpu_seconds(server)
    result = common.run_load(options.load, server.port, command, *flags, core=common.LOAD_CORE)
    return result | {"cpu": 1e6 * (cpu_seconds(server) - before) / units}


def fill(options, server, count, command=FILL, value_bytes=None):
    """Runs the command once for each number below `count`."""
    load(options, server, command, count, "--fill", "--pipeline", 16, keys=count, value_bytes=value_bytes)


def alternate(rounds, subjects, measure):
    """Measures two subjects alternately. Returns one pair of results per round."""
    return [[measure(subject) for subject in subjects] for _ in range(rounds)]


def confidence_interval(samples):
    """Returns the 95 % confidence interval of the median. It uses the sign test, which assumes no distribution."""
    samples, count, outside = sorted(samples), len(samples), 0
    while 2 * sum(math.comb(count, below) for below in range(outside + 2)) <= 0.05 * 2**count:
        outside += 1
    return samples[outside], samples[-1 - outside]


def summary(results, metric, digits=2):
    """Formats both medians of a metric, and their ratio with its confidence interval."""
    pairs = [(first[metric], second[metric]) for first, second in results]
    medians = " to ".join(f"{statistics.median(column):.{digits}f}" for column in zip(*pairs))
    ratios = [first / second for first, second in pairs if second]
    return "{}, {:.2f} ({:.2f}-{:.2f})".format(medians, statistics.median(ratios), *confidence_interval(ratios)) if ratios else medians


def prepare(options, server, name, units):
    """Replaces the server's data with the data that the workload needs. Returns the workload's command."""
    client = Client(server.port)
    client.call("FLUSHALL")
    sha = client.call("SCRIPT", "LOAD", RELEASE)
    if name in PREPARATIONS:
        command, count = PREPARATIONS[name]
        fill(options, server, count or options.keys, command)
    elif name == "RPOP":
        fill(options, server, units, "LPUSH list __data__")
    elif name == "release":
        fill(options, server, units, "SET lock:__unit__ token")
    return (COMMANDS | TYPE_COMMANDS)[name].replace("__sha__", sha)


def workload(options, server, name, shape, is_null_server=False):
    """Prepares the server for a workload. Returns a function that runs the workload and returns its result."""
    connections, pipeline = shape
    units = options.units * (4 if pipeline > 1 else 1)
    command = COMMANDS[name] if is_null_server else prepare(options, server, name, units)
    flags = {"release": ["--fill"], "mixed": ["--zipf"]}.get(name, [])
    keys = units if name == "release" else None  # each lock is released exactly once
    return partial(load, options, server, command, units, "--connections", connections, "--pipeline", pipeline, *flags, keys=keys)


def sync_milliseconds(directory):
    """Returns the median time to append 4 KB to a file and sync it."""
    samples = []
    with open(directory / "sync-probe", "wb", buffering=0) as file:
        for _ in range(500):
            began = time.monotonic()
            file.write(bytes(4096))
            os.fdatasync(file.fileno())
            samples.append(1000 * (time.monotonic() - began))
    return statistics.median(samples)


def commands(options, processes, fsync=None, names=None):
    syncs = fsync == "always"
    if syncs:
        print(f"disk sync: {sync_milliseconds(processes.directory):.3f} ms (median)")
    pair, null = start_pair(options, processes, fsync), start_null_server(options, processes, syncs)
    print(f"{'':9} {'clients':>7}  {'CPU us':34} {'per second':40} {'p50 ms':34} {'p99 ms':34} p99.9 ms")

    def row(title, servers, name, shape):
        results = alternate(options.rounds, servers, lambda server: workload(options, server, name, shape, server is null)())
        latencies = " ".join(f"{summary(results, metric, 3):34}" for metric in ("p50", "p99", "p999"))
        cpu, rate = summary(results, "cpu"), summary(results, "rate", 0)
        print(f"{title:9} {shape[0]:4}x{shape[1]:<2}  {cpu:34} {rate:40} {latencies}", flush=True)

    for shape in options.shapes:
        for name in names or options.commands:
            if name not in ("queue", "mixed") or shape[1] == 1:
                row(name, pair, name, shape)
        name = "SET" if syncs else "GET"
        row("null", (pair.steadfast, null), name, shape)
        row("limit", (null, pair.peer), name, shape)


def measure_cache(options, pair, title):
    """Runs one of CACHE_WORKLOADS, and returns one pair of results per round."""
    command, value_bytes, keys, (connections, pipeline), share = CACHE_WORKLOADS[title]
    flags, units, runs = ["--connections", connections, "--pipeline", pipeline], int(share * options.units), itertools.count()
    for server in pair:
        client = Client(server.port)
        client.call("FLUSHALL")
        client.call("CONFIG", "SET", "maxmemory", "0" if keys else DATA_LIMIT, "maxmemory-policy", "allkeys-lru")
        fill(options, server, keys or 1_000_000, value_bytes=value_bytes)
        wait_for_snapshot(server)

    def measure(server):
        if keys:
            return load(options, server, command, units, *flags, keys=keys, value_bytes=value_bytes)
        new_keys = command.replace("key:", f"{next(runs):03}:")
        return load(options, server, new_keys, units, "--fill", *flags, keys=units, value_bytes=value_bytes)

    return alternate(options.rounds, pair, measure)


def cache(options, processes):
    pair = start_pair(options, processes, "everysec")
    print(f"{'':14} {'clients':>7}  {'CPU us':34} per second")
    for title in options.workloads or CACHE_WORKLOADS:
        results, (connections, pipeline) = measure_cache(options, pair, title), CACHE_WORKLOADS[title][3]
        print(f"{title:14} {connections:4}x{pipeline:<2}  {summary(results, 'cpu'):34} {summary(results, 'rate', 0)}", flush=True)


def sample_shares(recording, sort_key):
    """Returns the percentage of perf samples per `dso` or per `symbol`."""
    argv = ["perf", "report", "--input", recording, "--stdio", "--sort", sort_key]
    report = subprocess.run(argv, check=True, capture_output=True, text=True).stdout
    shares = collections.Counter()
    for share, name in re.findall(r"^ *([\d.]+)% +(\S.*?)(?:  .*)?$", report, re.MULTILINE):
        shares[name] += float(share)  # instances of a generic function have the same name
    return shares


def profile(options, processes):
    pair, recording = start_pair(options, processes, "everysec"), processes.directory / "perf.data"
    for shape, name, (label, server) in itertools.product(options.shapes, options.commands, pair._asdict().items()):
        run = workload(options, server, name, shape)
        # perf starts `cat` when it is recording, and stops when `cat` exits.
        argv = ["perf", "record", "--quiet", "--no-buildid", "--output", recording, "--pid", str(server.process.pid), "--", "cat"]
        with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as perf:
            perf.stdin.write(b"\n")
            perf.stdout.readline()
            cpu = run()["cpu"]
        kernel = sample_shares(recording, "dso")["[kernel.kallsyms]"]
        print(f"{name} {shape[0]}x{shape[1]}, {label}: {cpu:.2f} us, {kernel:.0f} % in the kernel", flush=True)
        for symbol, share in sample_shares(recording, "symbol").most_common(8):
            print(f"    {share:4.1f} % {symbol}")


def is_saving(client):
    return any(client.info(field) == "1" for field in ("aof_rewrite_in_progress", "rdb_bgsave_in_progress"))


def wait_for_snapshot(server):
    client = Client(server.port)
    wait_until("no snapshot is in progress", lambda: not is_saving(client), timeout=600)


def footprint(options, processes):
    for name, (command, multiple) in DATA_SETS.items():
        count, growth = multiple * options.keys, []
        for server in start_pair(options, processes):
            before = resident_bytes(server.process.pid)
            fill(options, server, count, command, value_bytes=32)
            time.sleep(2)  # let the server free temporary memory
            growth.append((resident_bytes(server.process.pid) - before) / count)
            server.kill()
        print(f"{name:38} {growth[0]:6.1f} to {growth[1]:6.1f} bytes, {growth[0] / growth[1]:.2f}", flush=True)


def recovery(options, processes):
    pair, keys = start_pair(options, processes, "everysec"), 10 * options.keys

    def restart(server):
        server.kill()
        began = time.monotonic()
        server.start()
        wait_until("all keys are loaded", lambda: answers(server.port) and Client(server.port).call("DBSIZE") == f":{keys}")
        return {"seconds": time.monotonic() - began}

    for source in ("the log", "a snapshot"):
        for server in pair:
            if source == "the log":
                fill(options, server, keys, value_bytes=32)
            else:
                Client(server.port).call("BGREWRITEAOF")
                time.sleep(1)
                wait_for_snapshot(server)
            time.sleep(2)  # let the server sync the last second of writes
        print(f"{keys} keys from {source:10} {summary(alternate(options.rounds, pair, restart), 'seconds')} s", flush=True)


def equal(options, processes):
    """Runs at half of the peer's maximum throughput with 10 % writes and with none, then only writes, too slowly to be batched."""
    pair = start_pair(options, processes, "everysec")
    for server in pair:
        fill(options, server, options.keys)
    half = int(load(options, pair.peer, GET, options.units)["rate"] / 2)

    def measure(rate, write_percent, server):
        before = cpu_seconds(server)
        result = common.open_loop(options.load, server.port, rate, 1, options.keys, write_percent, common.LOAD_CORE)
        return result | {"cpu": 1e6 * (cpu_seconds(server) - before) / result["units"]}

    for rate, write_percent in ((half, 10), (half, 0), (half // 5, 100)):
        # Use many short rounds, because one stall of the machine determines the p99 of a round.
        results = alternate(4 * options.rounds, pair, partial(measure, rate, write_percent))
        for metric, title in {"p50": "p50 ms", "p99": "p99 ms", "p999": "p99.9 ms", "cpu": "CPU us"}.items():
            print(f"{rate} requests per second, {write_percent} % writes: {title:8} {summary(results, metric)}", flush=True)


def flat(options, processes):
    """Snapshots of many keys are rare, so medians exclude their cost. The suite `large` of one_at_a_time.py includes it."""
    large, small = sizes = 100 * options.keys, options.keys
    pairs = {keys: start_pair(options, processes) for keys in sizes}
    for keys, pair in pairs.items():
        for server in pair:
            fill(options, server, keys, value_bytes=32)
            wait_for_snapshot(server)

    def measure(label, name, pipeline, units, keys):
        return load(options, getattr(pairs[keys], label), COMMANDS[name], units, "--pipeline", pipeline, keys=keys, value_bytes=32)

    for name, pipeline, units in (("GET", 1, options.units), ("SET", 1, options.units), ("SET", 16, 10 * options.units)):
        for label in Pair._fields:
            results = alternate(options.rounds, sizes, partial(measure, label, name, pipeline, units))
            print(f"{label:9} {name} 50x{pipeline:<2} CPU us with {large} keys and with {small}: {summary(results, 'cpu')}", flush=True)


def connections(options, processes):
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    count = options.connections
    for label, server in start_pair(options, processes)._asdict().items():
        fill(options, server, options.keys)
        before = resident_bytes(server.process.pid)
        with contextlib.ExitStack() as stack:
            for client in [stack.enter_context(contextlib.closing(Client(server.port))) for _ in range(count)]:
                assert client.call("SET", "key", "value" * 20) == "+OK"
            time.sleep(3)  # let the server release the buffers of idle connections
            growth = (resident_bytes(server.process.pid) - before) / count
        cpu = load(options, server, GET, 3 * options.units, "--connections", count)["cpu"]
        print(f"{label}, {count} connections: {growth:.0f} bytes per idle connection, {cpu:.2f} us per GET", flush=True)
        server.kill()


SUITES = {
    "memory": commands,
    "types": partial(commands, names=TYPE_COMMANDS),
    "everysec": partial(commands, fsync="everysec"),
    "always": partial(commands, fsync="always"),
    "cache": cache,
    "footprint": footprint,
    "recovery": recovery,
    "equal": equal,
    "flat": flat,
    "connections": connections,
    "profile": profile,
}


def main():
    parser = common.argument_parser(__doc__, "steadfast", "load", "peer")
    parser.add_argument("suites", nargs="*", metavar="suite", help="default: all except profile")
    common.add_count(parser, "--rounds", 9, "measurements per server")
    common.add_count(parser, "--units", 100_000, "commands or command groups per measurement")
    common.add_count(parser, "--keys", 100_000, "size of the key space; some suites use 10 or 100 times as many")
    common.add_count(parser, "--bytes", 64, "value size")
    common.add_count(parser, "--connections", 10_000, "connections in the suite of that name")
    parser.add_argument("--commands", nargs="+", choices=list(COMMANDS | TYPE_COMMANDS), default=list(COMMANDS), metavar="NAME",
                        help="workloads for memory, everysec, always and profile: %(choices)s")
    parser.add_argument("--workloads", nargs="+", choices=list(CACHE_WORKLOADS), metavar="NAME", help="rows of cache: %(choices)s")
    parser.add_argument("--shapes", nargs="+", type=lambda shape: tuple(map(int, shape.split("x"))), default=SHAPES,
                        metavar="CLIENTSxPIPELINE", help="default: 50x1 200x1 50x16")
    options = parser.parse_args()
    if unknown := set(options.suites) - set(SUITES):
        parser.error(f"unknown suite: {', '.join(sorted(unknown))}")
    for suite in options.suites or [suite for suite in SUITES if suite != "profile"]:
        print(f"\n{suite}: Steadfast to {os.path.basename(options.peer)}")
        with Processes(common.SERVER_CORE) as processes:
            SUITES[suite](options, processes)


if __name__ == "__main__":
    main()
