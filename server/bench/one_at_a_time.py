#!/usr/bin/env python3
"""Measures a client that sends one command at a time, and the pipelined workloads in which Steadfast has the smallest lead.

All servers run on one core, and the load runs on another. Suites:

    single        SET on one connection to one node, compared with Valkey; both sync their log every second
    publish       PUBLISH on one connection to one node, compared with Valkey; both sync their log before each reply
    cluster       SET on three nodes, compared with one node that syncs before each reply; GET on a follower, compared with the leader
    large         pipelined SET with ten million keys, compared with a hundred thousand, over whole snapshot cycles
    pipelined     INCR and LPUSH from redis-benchmark, compared with Redis; both sync their log every second
    steps         system calls and context switches per request, for each thread (needs perf; runs only if named)
    instructions  user-space instructions per request on one node, in total and for each step (needs Valgrind and strace; runs only if named)

The first five suites print results in the format of compare.py. The counts of the last two do not depend on other load."""

import collections
import os
import re
import signal
import statistics
import subprocess
import tempfile
from pathlib import Path

import common
import compare
from common import GET, LOAD_CORE, SET, Client, Cluster, Node, Processes, cpu_seconds
from compare import alternate, summary

PIPELINED = {"INCR": ["INCR", "counter:__rand_int__"], "LPUSH": ["LPUSH", "list", "x" * 64]}
# `write` wakes another thread of the process, and `sendto` sends a message to a peer or a reply to the client.
SYSTEM_CALLS = ("epoll_wait", "recvfrom", "sendto", "write", "pwrite64", "fdatasync")
EVENTS = {"switches": "context-switches", "calls": "raw_syscalls:sys_enter"} | {name: f"syscalls:sys_enter_{name}" for name in SYSTEM_CALLS}


def send(options, target, command, servers, requests=None):
    """Sends a command repeatedly on one connection. The result has the CPU microseconds of all `servers` per request in `cpu`."""
    requests, before = requests or options.requests, cpu_seconds(*servers)
    flags = ["--units", requests, "--keys", options.keys, "--bytes", options.bytes, "--connections", 1]
    result = common.run_load(options.load, target.port, command, *flags, core=LOAD_CORE)
    return result | {"cpu": 1e6 * (cpu_seconds(*servers) - before) / requests}


def report(label, results, metric):
    """Prints one comparison."""
    unit, digits = {"cpu": ("CPU us", 2), "rate": ("per second", 0)}[metric]
    print(f"{f'{label}, {unit}:':46} {summary(results, metric, digits)}", flush=True)


def start_node(options, processes, fsync):
    return Node(processes, options.steadfast, ["--appendfsync", fsync]).start().wait()


def single(options, processes):
    pair = compare.start_pair(options, processes, "everysec", options.valkey)
    for server in pair:
        compare.fill(options, server, options.keys)
    results = alternate(options.rounds, pair, lambda server: send(options, server, SET, [server]))
    report("SET, Steadfast to Valkey", results, "cpu")
    report("SET, Steadfast to Valkey", results, "rate")


def publish(options, processes):
    pair = compare.start_pair(options, processes, "always", options.valkey)
    results = alternate(options.rounds, pair, lambda server: send(options, server, "PUBLISH channel __data__", [server]))
    report("PUBLISH, Steadfast to Valkey", results, "rate")


def cluster(options, processes):
    three, one = Cluster(processes, options.steadfast), start_node(options, processes, "always")
    leader, follower = three.leader(), three.followers()[0]
    for server in (leader, one):
        compare.fill(options, server, options.keys)
    groups = ((leader, three.nodes), (one, [one]))
    results = alternate(options.rounds, groups, lambda group: send(options, group[0], SET, group[1], options.requests // 4))
    report("SET, three nodes to one", results, "cpu")
    results = alternate(options.rounds, (follower, leader), lambda node: send(options, node, GET, three.nodes))
    report("GET, follower to leader", results, "rate")
    assert three.leader() is leader, "the leader changed during the measurement: run it again"


def snapshot_cycle(options, node, keys):
    """Sends pipelined SETs until the next snapshot is complete. Returns the result of each load, and in `saving` whether a snapshot ran."""
    client, results = Client(node.port), []
    index, is_complete = client.info("snapshot_index"), False
    while not is_complete:
        result = compare.load(options, node, SET, options.units, "--pipeline", 16, keys=keys, value_bytes=32)
        is_saving = compare.is_saving(client)
        is_complete = client.info("snapshot_index") != index
        results.append(result | {"saving": is_saving or is_complete})
    return results


def large(options, processes):
    nodes = {keys: start_node(options, processes, "no") for keys in (100 * options.keys, options.keys)}
    for keys, node in nodes.items():
        compare.fill(options, node, keys, value_bytes=32)
        snapshot_cycle(options, node, keys)

    def measure(keys):
        loads = []
        while len(loads) < 50:
            loads += snapshot_cycle(options, nodes[keys], keys)
        return {"cpu": statistics.mean(load["cpu"] for load in loads), "loads": loads}

    results = alternate(options.cycles, nodes, measure)
    report("Pipelined SET, many keys to few", results, "cpu")
    for keys, column in zip(nodes, zip(*results)):
        loads = [load for result in column for load in result["loads"]]
        for phase, is_saving in (("between", False), ("during", True)):
            if costs := [load["cpu"] for load in loads if load["saving"] == is_saving]:
                share = len(costs) / len(loads)
                print(f"  {keys} keys, {phase} snapshots: {share:.0%} of the requests, {statistics.mean(costs):.2f} CPU us", flush=True)


def pipelined(options, processes):
    pair, requests = compare.start_pair(options, processes, "everysec", options.redis), 5 * options.units

    def measure(server, command):
        Client(server.port).call("FLUSHALL")
        before = cpu_seconds(server)
        common.redis_benchmark(server.port, "-c", 50, "-P", 16, "-n", requests, "-r", options.keys, *command, core=LOAD_CORE)
        return {"cpu": 1e6 * (cpu_seconds(server) - before) / requests}

    for name, command in PIPELINED.items():
        results = alternate(options.rounds, pair, lambda server: measure(server, command))
        report(f"Pipelined {name}, Steadfast to Redis", results, "cpu")


def count_events(options, target, command, servers):
    """Prints the events per request for each busy thread of `servers`, which maps a label to a server."""
    labels = {task.name: label for label, server in servers.items() for task in Path(f"/proc/{server.process.pid}/task").iterdir()}
    argv = ["perf", "stat", "--per-thread", "--field-separator", ";", "--event", ",".join(EVENTS.values()), "--tid", ",".join(labels)]
    argv += ["--", *common.pinned([options.load, "--port", target.port, "--units", options.requests, "--keys", options.keys], LOAD_CORE)]
    report = subprocess.run([*argv, "--connections", "1", "--", *command.split()], check=True, capture_output=True, text=True).stderr
    threads = collections.defaultdict(collections.Counter)
    for name, thread_id, count, event in re.findall(r"^(.*)-(\d+);(\d+);;([^;]+);", report, re.MULTILINE):
        for row in (f"{labels[thread_id]}: {name}", "total"):
            threads[row][event] += int(count) / options.requests
    for row, counts in sorted(threads.items()):
        if counts[EVENTS["calls"]] >= 0.1:
            print(f"  {row:30}" + "".join(f"{counts[event]:11.1f}" for event in EVENTS.values()))


def steps(options, processes):
    one, three = start_node(options, processes, "everysec"), Cluster(processes, options.steadfast)
    nodes = dict(zip(("leader", "follower 1", "follower 2"), (three.leader(), *three.followers())))
    print(" " * 32 + "".join(f"{name:>11}" for name in EVENTS))
    for title, *measurement in (
        ("SET on one node", one, SET, {"node": one}),
        ("SET on the leader", nodes["leader"], SET, nodes),
        ("GET on follower 1", nodes["follower 1"], GET, nodes),
    ):
        print(title)
        count_events(options, *measurement)


def instructions(options, processes):
    def count(command, requests):
        node = Node(processes, options.steadfast, ["--appendfsync", "everysec"])
        with tempfile.NamedTemporaryFile() as profile:
            node.argv[:0] = [*common.CALLGRIND, f"--callgrind-out-file={profile.name}"]
            send(options, node.start().wait(), command, [], requests)
            os.kill(int(Client(node.port).info("process_id")), signal.SIGTERM)
            node.process.wait()
            argv = ["callgrind_annotate", "--inclusive=yes", "--threshold=100", "--auto=no", profile.name]
            listing = subprocess.run(argv, check=True, capture_output=True, text=True).stdout
        rows = re.findall(r"^ *([\d,]+) \([ \d.]+%\) +(?:\?\?\?:)?(.+?)(?: \[/.*\])?$", listing, re.MULTILINE)
        return collections.Counter({function: int(number.replace(",", "")) for number, function in reversed(rows)})

    for command in (GET, SET):
        functions = count(command, options.requests + 1) - count(command, 1)
        print(f"{command.split()[0]}: {functions['PROGRAM TOTALS'] // options.requests} instructions. With the functions that they call:")
        own = [(function, number) for function, number in functions.most_common() if re.match("<?steadfast_", function)]
        for function, number in own[:20]:
            print(f"  {number // options.requests:6} {function[:130]}")


DEFAULT_SUITES = {"single": single, "publish": publish, "cluster": cluster, "large": large, "pipelined": pipelined}
SUITES = DEFAULT_SUITES | {"steps": steps, "instructions": instructions}


def main():
    parser = common.argument_parser(__doc__, "steadfast", "load", "valkey", "redis")
    parser.add_argument("suites", nargs="*", metavar="suite", help=f"default: {' '.join(DEFAULT_SUITES)}")
    common.add_count(parser, "--rounds", 11, "measurements per server")
    common.add_count(parser, "--cycles", 3, "measurements per server in the suite `large`")
    common.add_count(parser, "--requests", 10_000, "requests per measurement on one connection; a quarter as many if each one is synced")
    common.add_count(parser, "--units", 100_000, "pipelined requests per measurement; five times as many from redis-benchmark")
    common.add_count(parser, "--keys", 100_000, "size of the key space")
    common.add_count(parser, "--bytes", 64, "value size")
    options = parser.parse_args()
    if unknown := set(options.suites) - set(SUITES):
        parser.error(f"unknown suite: {', '.join(sorted(unknown))}")
    for suite in options.suites or DEFAULT_SUITES:
        with Processes(common.SERVER_CORE) as processes:
            SUITES[suite](options, processes)


if __name__ == "__main__":
    main()
