#!/usr/bin/env python3
"""Compares durable writes on three Steadfast nodes, three etcd members, and Redis and Valkey primaries with two replicas.

The systems alternate. Each round starts three new servers on one core and runs the load on another core. Values have 256 bytes.

Steadfast and etcd acknowledge a write when a majority has synced it, and so does Valkey with WAITAOF 1 1. Redis with WAIT 1 acknowledges it
when the primary has synced it and one replica has received it, so a failover can still lose it. etcd is measured with one and with ten
clients per connection, and the faster result counts.

Prints the median throughput, the CPU time of all three servers per million writes, and the CPU usage of the load generator. Asserts
nothing about the results. Needs etcd, etcdctl and redis-server, unless --systems leaves them out."""

import collections
import json
import os
import statistics
import subprocess
from types import SimpleNamespace

import common
from common import SET, Client, Cluster, Processes, RedisServer, cpu_seconds, free_port, wait_until

CLIENT_COUNTS = (50, 200)


def start_steadfast(processes, options):
    cluster = Cluster(processes, options.steadfast)
    return cluster.nodes, cluster.leader().port


def start_redis(processes, _options, program="redis-server"):
    flags = ["--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", 0]
    primary = RedisServer(processes, flags, program).start().wait()
    replicas = [RedisServer(processes, flags, program).start("--replicaof", "127.0.0.1", primary.port).wait() for _ in range(2)]
    client = Client(primary.port)
    wait_until("both replicas are online", lambda: client.call("INFO", "replication").count("state=online") == 2)
    return [primary, *replicas], primary.port


def start_valkey(processes, options):
    return start_redis(processes, options, options.valkey)


def start_etcd(processes, _options):
    client_urls, peer_urls = ([f"http://127.0.0.1:{free_port()}" for _ in range(3)] for _ in range(2))
    initial_cluster = ",".join(f"n{index}={url}" for index, url in enumerate(peer_urls))
    members = []
    for index, (client_url, peer_url) in enumerate(zip(client_urls, peer_urls)):
        argv = ["etcd", "--name", f"n{index}", "--data-dir", processes.directory / f"etcd-{index}", "--log-level", "error",
                "--listen-client-urls", client_url, "--advertise-client-urls", client_url,
                "--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url,
                "--initial-cluster", initial_cluster, "--initial-cluster-state", "new"]
        members.append(SimpleNamespace(process=processes.start(argv)))
    return members, wait_until("etcd has a leader", lambda: etcd_leader_port(client_urls))


def etcd_leader_port(urls):
    """Returns the client port of the etcd leader, or None if no member is the leader."""
    argv = ["etcdctl", "--endpoints", ",".join(urls), "endpoint", "status", "-w", "json"]
    output = subprocess.run(argv, check=False, capture_output=True, text=True, env={**os.environ, "ETCDCTL_API": "3"}).stdout
    try:
        members = json.loads(output) or []
    except ValueError:
        return None
    leaders = (member for member in members if member["Status"].get("leader") == member["Status"]["header"]["member_id"])
    return next((int(member["Endpoint"].rsplit(":", 1)[1]) for member in leaders), None)


# `start` returns the three servers and the port that accepts writes. `commands` and `flags` are for the load generator.
System = collections.namedtuple("System", "start commands flags clients_per_connection")
SYSTEMS = {
    "steadfast": System(start_steadfast, SET, [], [1]),
    "etcd": System(start_etcd, "", ["--etcd"], [1, 10]),
    "redis with WAIT 1": System(start_redis, f"{SET} ; WAIT 1 0", [], [1]),
    "valkey with WAITAOF 1 1": System(start_valkey, f"{SET} ; WAITAOF 1 1 0", [], [1]),
}


def children_cpu_seconds():
    times = os.times()
    return times.children_user + times.children_system


def measure(options, system, servers, port, clients, per_connection):
    """Returns the load's result, with the servers' CPU seconds per million writes (`cpu`) and the generator's CPU usage (`busy`)."""
    flags = [*system.flags, "--connections", clients // per_connection, "--pipeline", per_connection, "--seconds", options.seconds]
    servers_before, load_before = cpu_seconds(*servers), children_cpu_seconds()
    result = common.run_load(options.load, port, system.commands, *flags, "--bytes", 256, core=common.LOAD_CORE)
    result["cpu"] = 1e6 * (cpu_seconds(*servers) - servers_before) / result["units"]
    result["busy"] = (children_cpu_seconds() - load_before) / result["seconds"]
    return result


def describe(rate, cpu):
    return f"{rate:.0f} writes per second, {cpu:.0f} CPU seconds per million"


def main():
    parser = common.argument_parser(__doc__, "steadfast", "load", "valkey")
    peers = list(SYSTEMS)[1:]
    parser.add_argument("--systems", nargs="+", choices=peers, default=peers, help="the peers to measure (default: all)")
    common.add_count(parser, "--rounds", 5, "runs per system")
    common.add_count(parser, "--seconds", 4, "duration of each load")
    options = parser.parse_args()
    results, systems = collections.defaultdict(list), {name: SYSTEMS[name] for name in ("steadfast", *options.systems)}
    for number in range(1, options.rounds + 1):
        for name, system in systems.items():
            with Processes(common.SERVER_CORE) as processes:
                servers, port = system.start(processes, options)
                measure(options, system, servers, port, CLIENT_COUNTS[0], 1)  # warm-up
                for clients in CLIENT_COUNTS:
                    for per_connection in system.clients_per_connection:
                        result = measure(options, system, servers, port, clients, per_connection)
                        results[name, clients, per_connection].append((result["rate"], result["cpu"]))
                        print(f"round {number}, {name}, {clients} clients, {per_connection} per connection: "
                              f"{describe(result['rate'], result['cpu'])}; {common.format_latency(result)}; "
                              f"load generator {result['busy']:.0%} busy", flush=True)
    medians = {key: [statistics.median(column) for column in zip(*rows)] for key, rows in results.items()}
    for clients in CLIENT_COUNTS:
        best = {name: max(medians[name, clients, count] for count in system.clients_per_connection) for name, system in systems.items()}
        for name, (rate, cpu) in best.items():
            print(f"{clients} clients, {name}: {describe(rate, cpu)}; steadfast is {best['steadfast'][0] / rate:.2f} times as fast")


if __name__ == "__main__":
    main()
