#!/usr/bin/env python3
"""Steadfast beside another server, in one run: they take turns on one core, and the load is on the other.

    compare.py STEADFAST LOAD PEER [SUITE ..] [--rounds N] [--units N] [--bytes N] [--commands NAME ..] [--shapes CLIENTSxPIPELINE ..]

LOAD is `cargo build --release --example load`, PEER the path of a redis-server or valkey-server. Suites:

    memory      nobody syncs: Steadfast still logs (appendfsync no), the peer does not
    types       the same with what else there is for each type of value
    everysec    both log, and sync each second
    always      both sync before each answer
    footprint   resident bytes for each key, item or member of a dozen data sets
    recovery    from the start to the first right DBSIZE, with a million keys: out of the log, and out of a snapshot
    equal       milliseconds at the same load of both, reads and writes that come when they are due (`--example open_loop` beside LOAD)
    flat        what a GET and a SET cost with ten million keys, against a hundred thousand; also with the snapshots that SETs cause
    connections ten thousand of them: resident bytes of each that is idle, and what a GET costs
    profile     where the time of both goes with a sync a second: the kernel's part, and the dearest functions (needs perf; only if named)

Prints medians, and the ratio of Steadfast's figure to the peer's: the median of the rounds' ratios, with its 95 % confidence interval (of
fewer than six rounds there is none: the lowest and the highest stand there). CPU time for a request, of all threads, is what to trust; rates
and times are this machine's at this moment. `null` is Steadfast's GET against a server that says OK to whatever comes, and `limit` is that server
against the peer: what a store that cost nothing would reach. Where both sync before each answer these are SETs, which that server syncs as well, and
what a sync of the disk takes stands above."""

import argparse
import collections
import itertools
import json
import math
import os
import re
import resource
import socket
import statistics
import subprocess
import sys
import tempfile
import time

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "../tests/real"))
from processes import answers, free_port, wait_until
from resp import Client

KEYS = 100_000
# As redis-py releases a lock.
RELEASE = """local token = redis.call('get', KEYS[1])
if not token or token ~= ARGV[1] then
    return 0
end
redis.call('del', KEYS[1])
return 1
"""
FILL = "SET key:__unit__ __data__"
COMMANDS = {
    "GET": "GET key:__rand__",
    "SET": "SET key:__rand__ __data__",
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
# What is there before: a command, and how often it runs.
PREPARATIONS = {
    **dict.fromkeys(("GET", "EVAL", "mixed"), (FILL, KEYS)),
    "LRANGE": ("RPUSH short __data__", 100),
    **dict.fromkeys(("HGET", "HEXPIRE"), ("HSET hash element:__unit__ __data__", KEYS)),
    "HGETALL": ("HSET hash element:__unit__ __data__", 20),
    "SISMEMBER": ("SADD set element:__unit__", KEYS),
    "SREM": ("SADD set staying:__unit__", KEYS),
    "SMEMBERS": ("SADD set element:__unit__", 100),
    **dict.fromkeys(("ZSCORE", "ZRANK", "ZRANGE"), ("ZADD zset __rand__ element:__unit__", KEYS)),
    **dict.fromkeys(("XRANGE", "XREAD"), ("XADD stream * field __data__", KEYS)),
    "BITCOUNT": ("SETBIT bits 1__unit__ 1", KEYS),
    "PFCOUNT": ("PFADD visitors visitor:__unit__", KEYS),
    "GEOSEARCH": ("GEOADD places __rand__e-4 __rand__e-4 place:__unit__", KEYS),
}
# Most SADDs, SETBITs and PFADDs change nothing after a while, and then Redis does not log them. All of `SREM` and `flip` change something.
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
SHAPES = ((50, 1), (200, 1), (50, 16))
DATA_SETS = {
    "string of 16 + 32 bytes": ("SET key:__unit__ __data__", 1_000_000),
    "hash of 10 fields": ("HSET hash:__unit__ " + " ".join(f"field{at} value:{at}{at}{at}{at}" for at in range(10)), 100_000),
    "sorted set of 10 members": ("ZADD zset:__unit__ " + " ".join(f"{at * 17} member:{at}" for at in range(10)), 100_000),
    "set of 10 members": ("SADD set:__unit__ " + " ".join(f"member:{at}" for at in range(10)), 100_000),
    "list item": ("RPUSH list item:__unit__", 1_000_000),
    "field of a hash of a million": ("HSET hash field:__unit__ value:__unit__", 1_000_000),
    "member of a set of a million": ("SADD set member:__unit__", 1_000_000),
    "member of a sorted set of a million": ("ZADD zset __rand__ member:__unit__", 1_000_000),
    "entry of a stream of a million": ("XADD stream * field __unit__ other value", 1_000_000),
    "stream of one entry": ("XADD stream:__unit__ * field __unit__ other value", 100_000),
    "HyperLogLog of 10": ("PFADD visitors:__unit__ " + " ".join(f"visitor:{at}" for at in range(10)), 100_000),
}


class Server:
    """On the first core, in a directory of its own."""

    def __init__(self, words, directory, is_ready=answers):
        self.port, self.directory = free_port(), directory
        os.makedirs(directory, exist_ok=True)
        self.words = [word.format(port=self.port, directory=directory) for word in words]
        self.begin()
        wait_until("it answers", lambda: is_ready(self.port))

    def begin(self):
        words = ["taskset", "-c", "0", *self.words]
        self.process = subprocess.Popen(words, cwd=self.directory, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def cpu(self):
        """Seconds that all its threads have run, ended ones too: the kernel's clock of that process."""
        return time.clock_gettime(((~self.process.pid) << 3) | 2)

    def resident(self):
        with open(f"/proc/{self.process.pid}/status", encoding="ascii") as file:
            return next(int(line.split()[1]) * 1024 for line in file if line.startswith("VmRSS:"))

    def end(self):
        self.process.kill()
        self.process.wait()


def load(arguments, server, command, units, *more, keys=KEYS):
    """Figures of one load: microseconds of the server's CPU for a unit, units a second, milliseconds."""
    before = server.cpu()
    size = [] if "--bytes" in more else ["--bytes", arguments.bytes]
    if " 1__" in command:  # a place in a bitmap has no zeros in front
        size += ["--digits", 5]
    words = ["taskset", "-c", "1", arguments.load, "--port", server.port, "--keys", keys, "--units", units, *size, *more, "--", *command.split(" ")]
    told = json.loads(subprocess.run(list(map(str, words)), check=True, capture_output=True, text=True).stdout)
    assert not told["errors"], f"{command} is answered with errors"
    return {"cpu": 1e6 * (server.cpu() - before) / units, "rate": units / told["seconds"], "p50": told["p50"], "p99": told["p99"], "p999": told["p999"]}


def servers(arguments, top, fsync):
    """Both, as a suite wants them: `fsync` is none where nobody syncs."""
    ours = [arguments.steadfast, "server", "--port", "{port}", "--dir", "{directory}", "--appendfsync", fsync or "no"]
    log = ["--appendonly", "yes", "--appendfsync", fsync, "--auto-aof-rewrite-percentage", "0"] if fsync else ["--appendonly", "no"]
    peer = [arguments.peer, "--port", "{port}", "--dir", "{directory}", "--save", "", *log]
    place = tempfile.mkdtemp(dir=top)
    return {"steadfast": Server(ours, f"{place}/steadfast"), "peer": Server(peer, f"{place}/peer")}


def in_turns(arguments, both, measure, times=1):
    """The figures of all rounds, by server."""
    found = {name: [] for name in both}
    for _ in range(times * arguments.rounds):
        for name, server in both.items():
            found[name].append(measure(server))
    return found


def confidence_interval(figures):
    """Where their median lies with 95 %, whatever their distribution: by the sign test, which ranks alone decide."""
    figures, count, outside = sorted(figures), len(figures), 0
    while 2 * sum(math.comb(count, below) for below in range(outside + 2)) <= 0.05 * 2**count:
        outside += 1
    return figures[outside], figures[-1 - outside]


def told(found, figure, digits=2):
    """Both medians, and the ratio with its confidence interval."""
    medians = {name: statistics.median(row[figure] for row in rows) for name, rows in found.items()}
    ratios = [one[figure] / other[figure] for one, other in zip(found["steadfast"], found["peer"]) if other[figure]]
    whole = f"{medians['steadfast']:.{digits}f} to {medians['peer']:.{digits}f}"
    return "{}, {:.2f} ({:.2f}-{:.2f})".format(whole, statistics.median(ratios), *confidence_interval(ratios)) if ratios else whole


def prepare(server, name, arguments, units):
    client = Client(server.port)
    client.call("FLUSHALL")
    sha = client.call("SCRIPT", "LOAD", RELEASE)
    if name in PREPARATIONS:
        command, times = PREPARATIONS[name]
        load(arguments, server, command, times, "--fill", "--pipeline", 16)
    elif name == "RPOP":
        load(arguments, server, "LPUSH list __data__", units, "--pipeline", 16)
    elif name == "release":
        load(arguments, server, "SET lock:__unit__ token", units, "--fill", "--pipeline", 16, keys=units)
    return (COMMANDS | TYPE_COMMANDS)[name].replace("__sha__", sha)


def sync_time(top):
    """Milliseconds that it takes to write 4 KB behind what a file holds, and to sync that."""
    took = []
    with open(f"{top}/synced", "wb", buffering=0) as file:
        for _ in range(500):
            began = time.monotonic()
            file.write(bytes(4096))
            os.fdatasync(file.fileno())
            took.append(1000 * (time.monotonic() - began))
    return statistics.median(took)


def listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def workload(arguments, server, name, shape, is_prepared=False):
    """Prepares a server for it; answers what then runs it, and answers its figures."""
    units = arguments.units * (4 if shape[1] > 1 else 1)
    command = COMMANDS[name] if is_prepared else prepare(server, name, arguments, units)
    more = {"release": ["--fill"], "mixed": ["--zipf"]}.get(name, [])
    keys = units if name == "release" else KEYS  # each lock is there once
    return lambda: load(arguments, server, command, units, "--connections", shape[0], "--pipeline", shape[1], *more, keys=keys)


def commands(arguments, top, fsync, names=None):
    is_synced = fsync == "always"
    if is_synced:
        print(f"a sync of the disk: {sync_time(top):.3f} ms (median)")
    both = servers(arguments, top, fsync)
    null = Server([arguments.load, "--null", "{port}", *(["--log", "null.log"] if is_synced else [])], top, listens)
    print(f"{'':9} {'clients':>7}  {'CPU us':34} {'a second':40} {'p50 ms':34} {'p99 ms':34} p99.9 ms")

    def row(title, pair, name, shape):
        found = in_turns(arguments, pair, lambda server: workload(arguments, server, name, shape, server is null)())
        times = " ".join(f"{told(found, figure, 3):34}" for figure in ("p50", "p99", "p999"))
        print(f"{title:9} {shape[0]:4}x{shape[1]:<2}  {told(found, 'cpu'):34} {told(found, 'rate', 0):40} {times}", flush=True)

    try:
        for shape in arguments.shapes:
            for name in names or arguments.commands:
                if name not in ("queue", "mixed") or shape[1] == 1:
                    row(name, both, name, shape)
            name = "SET" if is_synced else "GET"
            row("null", both | {"peer": null}, name, shape)
            row("limit", both | {"steadfast": null}, name, shape)
    finally:
        for server in (null, *both.values()):
            server.end()


def shares(recorded, by):
    """Percent of all samples by `dso` or by `symbol`, the largest first."""
    report = subprocess.run(["perf", "report", "--input", recorded, "--stdio", "--sort", by], check=True, capture_output=True, text=True).stdout
    found = collections.Counter()
    for share, name in re.findall(r"^ *([\d.]+)% +(\S.*?)(?:  .*)?$", report, re.MULTILINE):
        found[name] += float(share)  # copies of a generic function have one name
    return dict(found.most_common())


def profile(arguments, top):
    both, recorded = servers(arguments, top, "everysec"), f"{top}/perf.data"
    try:
        for shape, name, (which, server) in itertools.product(arguments.shapes, arguments.commands, both.items()):
            run = workload(arguments, server, name, shape)
            # `cat` runs once perf records, and perf ends with it.
            words = ["perf", "record", "--quiet", "--no-buildid", "--output", recorded, "--pid", str(server.process.pid), "--", "cat"]
            with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as perf:
                perf.stdin.write(b"\n")
                perf.stdout.readline()
                cpu = run()["cpu"]
            kernel = shares(recorded, "dso").get("[kernel.kallsyms]", 0)
            print(f"{name} {shape[0]}x{shape[1]}, {which}: {cpu:.2f} us, {kernel:.0f} % of it in the kernel", flush=True)
            for symbol, share in itertools.islice(shares(recorded, "symbol").items(), 8):
                print(f"    {share:4.1f} % {symbol}")
    finally:
        for server in both.values():
            server.end()


def settled(server):
    """What it saves by itself is saved."""
    client = Client(server.port)
    wait_until("it is saved", lambda: not any(client.info(one) == "1" for one in ("aof_rewrite_in_progress", "rdb_bgsave_in_progress")))


def footprint(arguments, top):
    for name, (command, units) in DATA_SETS.items():
        grown = {}
        for which, server in servers(arguments, top, None).items():
            before = server.resident()
            load(arguments, server, command, units, "--fill", "--pipeline", 16, "--bytes", 32, keys=units)
            time.sleep(2)  # what was deleted on the way is freed
            grown[which] = (server.resident() - before) / units
            server.end()
        print(f"{name:38} {grown['steadfast']:6.1f} to {grown['peer']:6.1f} bytes, {grown['steadfast'] / grown['peer']:.2f}", flush=True)


def recovery(arguments, top):
    both = servers(arguments, top, "everysec")
    for out_of in ("the log", "a snapshot"):
        for server in both.values():
            if out_of == "the log":
                load(arguments, server, FILL, 1_000_000, "--fill", "--pipeline", 16, "--bytes", 32, keys=1_000_000)
            else:
                Client(server.port).call("BGREWRITEAOF")
                time.sleep(1)
                settled(server)
            time.sleep(2)  # the last second is synced

        def measure(server):
            server.end()
            began = time.monotonic()
            server.begin()
            wait_until("all is there", lambda: answers(server.port) and Client(server.port).call("DBSIZE") == ":1000000")
            return {"seconds": time.monotonic() - began}

        print(f"a million keys out of {out_of:10} {told(in_turns(arguments, both, measure), 'seconds')} s", flush=True)
    for server in both.values():
        server.end()


def equal(arguments, top):
    """Half of what the peer can take at the most, with a write among ten requests, and with none; and writes that each come alone."""
    both = servers(arguments, top, "everysec")
    for server in both.values():
        load(arguments, server, FILL, KEYS, "--fill", "--pipeline", 16)
    rate = int(load(arguments, both["peer"], COMMANDS["GET"], arguments.units)["rate"] / 2)
    program = os.path.join(os.path.dirname(arguments.load), "open_loop")

    def measure(server, rate, write_percent):
        before = server.cpu()
        words = ["taskset", "-c", "1", program, server.port, rate, 1, KEYS, 50, write_percent]
        line = subprocess.run(list(map(str, words)), check=True, capture_output=True, text=True).stdout
        times = {f"{name} ms": float(figure) for name, figure in re.findall(r"(p\S+) ([\d.]+)", line)}
        return times | {"CPU us": 1e6 * (server.cpu() - before) / rate}

    for shape in ((rate, 10), (rate, 0), (rate // 5, 100)):
        # Many short rounds: a single stall of the machine decides the p99 of one.
        found = in_turns(arguments, both, lambda server: measure(server, *shape), 4)
        for figure in found["steadfast"][0]:
            print("{} requests a second, {} % writes:".format(*shape), f"{figure:8} {told(found, figure)}", flush=True)
    for server in both.values():
        server.end()


def flat(arguments, top):
    """Snapshots of many keys are rare, and fall into few rounds: so the last figure is a mean from the end of one to the end of another."""
    servers_of = {keys: servers(arguments, top, None) for keys in (KEYS, 100 * KEYS)}
    for keys, both in servers_of.items():
        for server in both.values():
            load(arguments, server, FILL, keys, "--fill", "--pipeline", 16, "--bytes", 32, keys=keys)
            settled(server)
    for name, pipeline, units in (("GET", 1, arguments.units), ("SET", 1, arguments.units), ("SET", 16, 10 * arguments.units)):
        for which in ("steadfast", "peer"):
            def measure(keys):
                return load(arguments, servers_of[keys][which], COMMANDS[name], units, "--pipeline", pipeline, "--bytes", 32, keys=keys)

            found = in_turns(arguments, {"steadfast": 100 * KEYS, "peer": KEYS}, measure)
            print(f"{which:9} {name} 50x{pipeline:<2} CPU us with {100 * KEYS} keys to those with {KEYS}: {told(found, 'cpu')}", flush=True)
    means = {keys: cycle_mean(arguments, both["steadfast"], keys) for keys, both in servers_of.items()}
    print("steadfast SET 50x16 the same with their snapshots: {:.2f} to {:.2f}, {:.2f}".format(means[100 * KEYS], means[KEYS], means[100 * KEYS] / means[KEYS]))
    for both in servers_of.values():
        for server in both.values():
            server.end()


def cycle_mean(arguments, server, keys):
    """Microseconds of CPU for a SET in pipelines over whole cycles of snapshots, of ten million SETs at least."""
    client, units = Client(server.port), 100_000

    def until_saved():
        saved, costs = client.info("snapshot_index"), []
        while client.info("snapshot_index") == saved:
            costs.append(load(arguments, server, COMMANDS["SET"], units, "--pipeline", 16, "--bytes", 32, keys=keys)["cpu"])
        return costs

    until_saved()
    costs = []
    while len(costs) * units < 10_000_000:
        costs += until_saved()
    return statistics.mean(costs)


def connections(arguments, top):
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    for name, server in servers(arguments, top, None).items():
        load(arguments, server, FILL, KEYS, "--fill", "--pipeline", 16)
        before = server.resident()
        clients = [Client(server.port) for _ in range(10_000)]
        for client in clients:
            assert client.call("SET", "key", "value" * 20) == "+OK"
        time.sleep(3)  # buffers that nobody uses are given back
        each = (server.resident() - before) / len(clients)
        for client in clients:
            client.close()
        cost = load(arguments, server, COMMANDS["GET"], 3 * arguments.units, "--connections", len(clients))["cpu"]
        print(f"{name}: {each:.0f} bytes for each of {len(clients)} connections; a GET takes {cost:.2f} us with as many", flush=True)
        server.end()


SUITES = {
    "memory": lambda *how: commands(*how, None),
    "types": lambda *how: commands(*how, None, TYPE_COMMANDS),
    "everysec": lambda *how: commands(*how, "everysec"),
    "always": lambda *how: commands(*how, "always"),
    "footprint": footprint,
    "recovery": recovery,
    "equal": equal,
    "flat": flat,
    "connections": connections,
    "profile": profile,
}


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name in ("steadfast", "load", "peer"):
        parser.add_argument(name, type=os.path.abspath)
    parser.add_argument("suites", nargs="*", metavar="SUITE", default=[suite for suite in SUITES if suite != "profile"])
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--units", type=int, default=100_000)
    parser.add_argument("--bytes", type=int, default=64, help="of a value")
    parser.add_argument("--commands", nargs="+", choices=list(COMMANDS | TYPE_COMMANDS), default=list(COMMANDS))
    parser.add_argument("--shapes", nargs="+", type=lambda shape: tuple(map(int, shape.split("x"))), default=SHAPES)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="steadfast-compare-") as top:
        for suite in arguments.suites:
            print(f"\n{suite}: Steadfast to {os.path.basename(arguments.peer)}")
            SUITES[suite](arguments, top)


main()
