"""The suite `move` of shards.py: moves slots under load in Steadfast, Redis and Valkey, with the same data and the same client."""

import collections
import contextlib
import itertools
import random
import re
import subprocess
import time

import common
from common import SLOTS, Client, Processes, RedisServer, Shards, key_slot, wait_until

# A quarter of all slots, which the first of three shards owns. All keys are in them.
MOVED_SLOTS = 4096
CONNECTIONS = 8
PAUSE_SECONDS = 0.004
NODE_TIMEOUT_MS = 1000
BASELINE_SECONDS = 2
TIMEOUT_SECONDS = 600


def call(port, *arguments):
    with contextlib.closing(Client(port)) as client:
        return client.call(*map(str, arguments))


def info(port, section, field):
    return re.search(rf"(?m)^{field}:(.*?)\r", call(port, "INFO", section))[1]


def keys_in_moved_slots(prefix):
    return (key for number in itertools.count() if key_slot(key := f"{prefix}:{number}") < MOVED_SLOTS)


def owners(port):
    """Returns the port of the master of each slot, as the node on `port` knows it."""
    ports = [None] * SLOTS
    for first, last, (_, owner, *_), *_ in call(port, "CLUSTER", "SLOTS"):
        first, last = int(first[1:]), int(last[1:])
        ports[first : last + 1] = [int(owner[1:])] * (last + 1 - first)
    return ports


class SteadfastCluster:
    """Three shards of three nodes. `groups` has the nodes of each shard."""

    def __init__(self, processes, binary):
        self._shards = Shards(processes, binary)
        self.groups = [shard.nodes for shard in self._shards]

    def master(self, group):
        return self._shards[group].leader()

    def start_move(self):
        return call(self.master(0).port, "CLUSTER", "MOVESLOTS", "b", f"0-{MOVED_SLOTS - 1}")

    def resume_move(self):
        """Returns whether the move had to be started again after a failover. A new leader continues it."""
        return False


class RedisCluster:
    """Three masters with two replicas each. Like a Steadfast cluster, they sync each write. The third is needed for a failover."""

    def __init__(self, processes, binary):
        self._is_valkey = "Valkey" in subprocess.run([binary, "--version"], check=True, capture_output=True, text=True).stdout
        flags = ["--cluster-enabled", "yes", "--cluster-node-timeout", NODE_TIMEOUT_MS, "--cluster-allow-replica-migration", "no"]
        flags += ["--cluster-require-full-coverage", "no", "--repl-diskless-sync-delay", 0]
        flags += ["--appendonly", "yes", "--appendfsync", "always"]
        bus_ports = [common.free_port() for _ in range(9)]
        nodes = [RedisServer(processes, [*flags, "--cluster-port", port], binary).start().wait() for port in bus_ports]
        self.groups = [nodes[first : first + 3] for first in (0, 3, 6)]
        for index, (master, *_) in enumerate(self.groups):
            call(master.port, "CLUSTER", "SET-CONFIG-EPOCH", index + 1)
            call(master.port, "CLUSTER", "ADDSLOTSRANGE", index * SLOTS // 3, (index + 1) * SLOTS // 3 - 1)
        for node, (other, bus_port) in itertools.product(nodes, zip(nodes, bus_ports)):
            if node.port < other.port:
                call(node.port, "CLUSTER", "MEET", "127.0.0.1", other.port, bus_port)
        for master, *replicas in self.groups:
            name = call(master.port, "CLUSTER", "MYID")
            for replica in replicas:
                wait_until("the replica knows its master", lambda: call(replica.port, "CLUSTER", "REPLICATE", name) == "+OK")
        for node in nodes:
            wait_until("all replicas are known", lambda: call(node.port, "CLUSTER", "NODES").count("slave") == 6)
            wait_until("the cluster is ready", lambda: "cluster_state:ok" in call(node.port, "CLUSTER", "INFO"))
            wait_until("the replica is in sync", lambda: "master_link_status:down" not in call(node.port, "INFO", "replication"))

    def master(self, group):
        running = [node for node in self.groups[group] if node.process.poll() is None]
        return wait_until("a node is the master", lambda: next((it for it in running if call(it.port, "ROLE")[0] == "master"), None))

    def start_move(self):
        source, target = self.master(0).port, self.master(1).port
        if self._is_valkey:
            return call(source, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 0, MOVED_SLOTS - 1, "NODE", call(target, "CLUSTER", "MYID"))
        return call(target, "CLUSTER", "MIGRATION", "IMPORT", 0, MOVED_SLOTS - 1)

    def resume_move(self):
        """A server may give up the move after a failover. It rejects a new one while the old one runs."""
        return not self.start_move().startswith("-")


class Load(common.Repeater):
    """One cluster client that writes a new key and reads an old one in turn. It follows redirects, and retries after any error."""

    def __init__(self, number, ports, old_keys):
        super().__init__()
        self._ports, self._old_keys, self._random = ports, old_keys, random.Random(number)
        self._new_keys, self._owners, self._clients = keys_in_moved_slots(f"new:{number}"), owners(ports[0]), {}
        self.acknowledged, self.errors, self.missing_reads = [], collections.Counter(), 0
        # The end and the duration of each request, with its retries.
        self.requests = []

    def step(self):
        key = next(self._new_keys)
        self._request("SET", key, "value")
        self.acknowledged.append(key)
        self.missing_reads += self._request("GET", self._random.choice(self._old_keys)) == "$-1"
        time.sleep(PAUSE_SECONDS)

    def _request(self, *command):
        start, slot = time.monotonic(), key_slot(command[1])
        while (reply := self._send(self._owners[slot], command)).startswith("-"):
            assert time.monotonic() - start < 60, reply
            if reply.startswith("-MOVED "):
                self._owners[slot] = int(reply.rpartition(":")[2])
                continue
            self.errors[reply.split()[0][1:]] += 1
            time.sleep(0.01)
            with contextlib.suppress(OSError, ValueError):
                self._owners = owners(self._random.choice(self._ports))
        self.requests.append((end := time.monotonic(), end - start))
        return reply

    def _send(self, port, command):
        with contextlib.suppress(OSError, TypeError):  # a slot without a master has no port
            if port not in self._clients:
                self._clients[port] = Client(port)
            if reply := self._clients[port].call(*command):
                return reply
        self._clients.pop(port, None)
        return "-connection"


def fill(port, options):
    """Writes values that cannot be compressed. Returns their keys."""
    keys = list(itertools.islice(keys_in_moved_slots("old"), options.megabytes * 10**6 // options.bytes))
    values = random.Random(0)
    with contextlib.closing(Client(port)) as client:
        for first in range(0, len(keys), 500):
            commands = [["SET", key, values.randbytes(options.bytes).hex()[: options.bytes]] for key in keys[first : first + 500]]
            assert set(replies := client.pipeline(commands)) == {"+OK"}, set(replies)
    return keys


def count_missing(port, keys):
    with contextlib.closing(Client(port)) as client:
        chunks = (client.pipeline([["EXISTS", key] for key in keys[first : first + 1000]]) for first in range(0, len(keys), 1000))
        replies = collections.Counter(itertools.chain.from_iterable(chunks))
    assert replies.keys() <= {":0", ":1"}, replies
    return replies[":0"]


def run_move(cluster, killed_group, data_bytes):
    """Moves the slots, and kills the master of a group when half of the data has arrived. Returns how often the move was restarted."""
    target, restarts = cluster.master(1).port, 0
    target_ports = {node.port for node in cluster.groups[1]}

    def has_moved():
        return all(set(owners(cluster.master(group).port)[:MOVED_SLOTS]) <= target_ports for group in (1, 0))

    victim = None if killed_group is None else cluster.master(killed_group)
    half_full = int(info(target, "memory", "used_memory")) + data_bytes // 2
    assert not (reply := cluster.start_move()).startswith("-"), reply
    if victim:
        wait_until("half has moved", lambda: int(info(target, "memory", "used_memory")) > half_full, TIMEOUT_SECONDS, interval=0.005)
        assert not set(owners(target)[:MOVED_SLOTS]) <= target_ports, "the move has ended before the kill. Raise --megabytes"
        victim.kill()
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not has_moved():
        assert time.monotonic() < deadline, "the move does not end"
        restarts += bool(victim) and cluster.resume_move()
        time.sleep(0.5 if victim else 0.02)
    return restarts


def measure(cluster, killed_group, options):
    """Returns the cells of one row."""
    keys = fill(cluster.master(0).port, options)
    ports = [node.port for group in cluster.groups for node in group]
    with contextlib.ExitStack() as stack:
        loads = [stack.enter_context(Load(number, ports, keys)) for number in range(CONNECTIONS)]
        time.sleep(BASELINE_SECONDS)
        start = time.monotonic()
        restarts = run_move(cluster, killed_group, len(keys) * options.bytes)
        seconds = time.monotonic() - start
        time.sleep(1)  # the clients have yet to follow the last redirects
    requests = [request for load in loads for request in load.requests]
    before, during = ([1000 * duration for end, duration in requests if (end > start) == is_during] for is_during in (False, True))
    errors = sum((load.errors for load in loads), collections.Counter())
    lost = count_missing(cluster.master(1).port, keys + [key for load in loads for key in load.acknowledged])
    return [
        f"{len(keys) * options.bytes / 10**6 / seconds:.1f}",
        f"{len(during) / (seconds + 1):.0f}",
        f"{max(before):.0f}",
        f"{max(during):.0f}",
        restarts,
        lost,
        sum(load.missing_reads for load in loads),
        ", ".join(f"{count} {name}" for name, count in errors.most_common()) or 0,
    ]


def move(options):
    servers = [("Steadfast", SteadfastCluster, options.steadfast)]
    for binary in options.peers:
        version = subprocess.run([binary, "--version"], check=True, capture_output=True, text=True).stdout
        servers.append((" ".join(re.match(r"(\w+) server v=(\S+)", version).groups()), RedisCluster, binary))
    print(f"{options.megabytes} MB in {MOVED_SLOTS} slots, in values of {options.bytes} bytes")
    row = "{:14} {:7} {:>6} {:>10} {:>16} {:>16} {:>8} {:>11} {:>12}  {}".format
    pauses = ["pause before, ms", "pause during, ms"]
    print(row("", "killed", "MB/s", "requests/s", *pauses, "restarts", "lost writes", "missed reads", "errors"))
    for (killed, group), (name, cluster_class, binary) in itertools.product({"none": None, "source": 0, "target": 1}.items(), servers):
        with Processes() as processes:
            print(row(name, killed, *measure(cluster_class(processes, binary), group, options)), flush=True)
