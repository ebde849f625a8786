#!/usr/bin/env python3
"""Measures a client that sends one command at a time, and the pipelined workloads in which Steadfast has the smallest lead.

All servers run on one core, and the load runs on another. Suites:

    single        SET on one connection to one node, compared with Valkey; both sync their log every second
    cluster       SET on three nodes, compared with one node that syncs before each reply; GET on a follower, compared with the leader
    large         pipelined SET with ten million keys, compared with a hundred thousand, over whole snapshot cycles
    pipelined     INCR and LPUSH from redis-benchmark, compared with Redis; both sync their log every second
    steps         system calls and context switches per request, for each thread (needs perf; runs only if named)
    instructions  user-space instructions per request on one node (needs Valgrind and strace; runs only if named)

The first four suites print results in the format of compare.py. The counts of the last two do not depend on other load."""

import collections
import os
import re
import signal
import subprocess
from pathlib import Path

import common
import compare
from common import GET, LOAD_CORE, SET, Client, Cluster, Node, Processes, cpu_seconds
from compare import alternate, summary

PIPELINED = {"INCR": ["INCR", "counter:__rand_int__"], "LPUSH": ["LPUSH", "list", "x" * 64]}
# `write` wakes another thread of the process, and `sendto` sends a message to a peer or a reply to the client.
SYSTEM_CALLS = ("epoll_wait", "recvfrom", "sendto", "write", "pwrite64", "fdatasync")
EVENTS = {"switches": "context-switches", "calls": "raw_syscalls:sys_enter"} | {name: f"syscalls:sys_enter_{name}" for name in SYSTEM_CALLS}
# With `prctl`, the server would find the kernel's vDSO, which Valgrind has unmapped.
WITHOUT_PRCTL = ["strace", "--output", os.devnull, "--follow-forks", "--seccomp-bpf", "--trace=prctl", "--inject=prctl:error=EINVAL"]


def send(options, target, command, servers, requests=None):
    """Sends a command repeatedly on one connection. The result has the CPU microseconds of all `servers` per request in `cpu`."""
    requests, before = requests or options.requests, cpu_seconds(*servers)
    flags = ["--units", requests, "--keys", options.keys, "--bytes", options.bytes, "--connections", 1]
    result = common.run_load(options.load, target.port, command, *flags, core=LOAD_CORE)
    return result | {"cpu": 1e6 * (cpu_seconds(*servers) - before) / requests}


def start_node(options, processes, fsync):
    return Node(processes, options.steadfast, ["--appendfsync", fsync]).start().wait()


def single(options, processes):
    pair = compare.start_pair(options, processes, "everysec", options.valkey)
    for server in pair:
        compare.fill(options, server, options.keys)
    results = alternate(options.rounds, pair, lambda server: send(options, server, SET, [server]))
    print(f"SET, Steadfast to Valkey, CPU us:      {summary(results, 'cpu')}")
    print(f"SET, Steadfast to Valkey, per second:  {summary(results, 'rate', 0)}")


def cluster(options, processes):
    three, one = Cluster(processes, options.steadfast), start_node(options, processes, "always")
    leader, follower = three.leader(), three.followers()[0]
    for server in (leader, one):
        compare.fill(options, server, options.keys)
    groups = ((leader, three.nodes), (one, [one]))
    results = alternate(options.rounds, groups, lambda group: send(options, group[0], SET, group[1], options.requests // 4))
    print(f"SET, three nodes to one, CPU us:       {summary(results, 'cpu')}")
    results = alternate(options.rounds, (follower, leader), lambda node: send(options, node, GET, three.nodes))
    print(f"GET, follower to leader, per second:   {summary(results, 'rate', 0)}")
    assert three.leader() is leader, "the leader changed during the measurement: run it again"


def large(options, processes):
    means = []
    for keys in (100 * options.keys, options.keys):
        node = start_node(options, processes, "no")
        compare.fill(options, node, keys, value_bytes=32)
        compare.wait_for_snapshot(node)
        means.append(compare.snapshot_cycle_mean(options, node, keys))
        node.kill()
    print(f"SET 50x16, many keys to few, CPU us:   {means[0]:.2f} to {means[1]:.2f}, {means[0] / means[1]:.2f}")


def pipelined(options, processes):
    pair, requests = compare.start_pair(options, processes, "everysec", options.redis), 5 * options.units

    def measure(server, command):
        Client(server.port).call("FLUSHALL")
        before = cpu_seconds(server)
        common.redis_benchmark(server.port, "-c", 50, "-P", 16, "-n", requests, "-r", options.keys, *command, core=LOAD_CORE)
        return {"cpu": 1e6 * (cpu_seconds(server) - before) / requests}

    for name, command in PIPELINED.items():
        results = alternate(options.rounds, pair, lambda server: measure(server, command))
        print(f"{name + ', Steadfast to Redis, CPU us:':38} {summary(results, 'cpu')}")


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
        node.argv[:0] = [*WITHOUT_PRCTL, "valgrind", "--tool=callgrind", f"--callgrind-out-file={os.devnull}"]
        send(options, node.start().wait(), command, [], requests)
        os.kill(int(Client(node.port).info("process_id")), signal.SIGTERM)
        node.process.wait()
        return int(re.search(r"Collected : (\d+)", node.log())[1])

    for command in (GET, SET):
        print(f"{command.split()[0]}: {(count(command, options.requests + 1) - count(command, 1)) // options.requests} instructions")


DEFAULT_SUITES = {"single": single, "cluster": cluster, "large": large, "pipelined": pipelined}
SUITES = DEFAULT_SUITES | {"steps": steps, "instructions": instructions}


def main():
    parser = common.argument_parser(__doc__, "steadfast", "load", "valkey", "redis")
    parser.add_argument("suites", nargs="*", metavar="suite", help=f"default: {' '.join(DEFAULT_SUITES)}")
    common.add_count(parser, "--rounds", 11, "measurements per server")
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
