"""A sharded deployment on loopback."""

import binascii
import contextlib
import itertools
import json
import string
import subprocess

from .nodes import Node, is_leader
from .processes import free_port, wait_until
from .resp import Client

SLOTS = 16384


def key_slot(key):
    """Returns the hash slot of a key, as the Redis Cluster specification defines it."""
    tag, closing_brace, _ = key.partition("{")[2].partition("}")
    return binascii.crc_hqx((tag if tag and closing_brace else key).encode(), 0) % SLOTS


class Shard:
    """The running nodes of one shard. `nodes[i]` has the node ID `i + 1`, and `cluster_ports[i]` is its port for links."""

    def __init__(self, processes, binary, name, size, flags):
        self.name = name
        self.slots = set()
        self.cluster_ports = [free_port() for _ in range(size)]
        members = ",".join(f"{node_id}=127.0.0.1:{free_port()}" for node_id in range(1, size + 1))
        self.nodes = [
            Node(processes, binary, ["--node-id", node_id, "--cluster", members, "--cluster-port", port, *flags]).start()
            for node_id, port in enumerate(self.cluster_ports, start=1)
        ]
        self.ports = [node.port for node in self.nodes]

    def replace_nodes(self, nodes):
        """Records that these running nodes are the shard now."""
        self.nodes, self.ports = nodes, [node.port for node in nodes]

    def wait(self):
        """Waits until every node replies to PING."""
        for node in self.nodes:
            node.wait()

    def leader(self):
        """Waits until a node is the leader, and returns that node."""
        return wait_until(f"shard {self.name} has a leader", lambda: next((node for node in self.nodes if is_leader(node.port)), None))

    def followers(self):
        """Returns the nodes that are not the leader."""
        leader = self.leader()
        return [node for node in self.nodes if node is not leader]

    def kill(self):
        """Kills every node."""
        for node in self.nodes:
            node.kill()

    def start(self):
        """Starts the nodes that are not running, and waits until every node replies to PING."""
        for node in self.nodes:
            if node.process.poll() is not None:
                node.start()
        self.wait()

    def key(self, prefix):
        """Returns `prefix` followed by a number, such that this shard owns the key. The result also serves as a hash tag."""
        assert self.slots and "{" not in prefix
        return next(key for number in itertools.count() if key_slot(key := f"{prefix}{number}") in self.slots)


class Shards:
    """`count` running shards of `size` nodes, named a, b, c and so on. Iterate over it or index it to get a `Shard`.

    The first shard is the configuration shard. With `create=False`, the shards own no slots until `create` is called."""

    def __init__(self, processes, binary, flags=(), count=3, size=3, create=True):
        self.binary, self._processes, self._flags, self._size = binary, processes, flags, size
        self.secret_file = processes.directory / f"shard-secret-{free_port()}"
        self.secret_file.write_text(f"the secret that is stored in {self.secret_file.name}")
        self._names = iter(string.ascii_lowercase)
        self._shards = [self._start_shard() for _ in range(count)]
        for shard in self:
            shard.wait()
        if create:
            self.create()

    @classmethod
    def from_cluster(cls, processes, binary, fill, flags=(), size=3):
        """Starts a cluster without shards, passes its leader to `fill`, and restarts it as the shard a. `create` must follow."""
        shards = cls(processes, binary, flags, count=0, size=size, create=False)
        shard = Shard(processes, binary, next(shards._names), size, flags)
        shard.wait()
        fill(shard.leader())
        shard.kill()
        for node in shard.nodes:
            node.argv += shards._shard_flags(shard.name)
        shard.start()
        shards._shards.append(shard)
        return shards

    def _shard_flags(self, name):
        return ["--shard", name, "--shard-secret-file", self.secret_file]

    def _start_shard(self):
        name = next(self._names)
        return Shard(self._processes, self.binary, name, self._size, [*self._shard_flags(name), *self._flags])

    def __getitem__(self, index):
        return self._shards[index]

    def __len__(self):
        return len(self._shards)

    @property
    def nodes(self):
        return [node for shard in self for node in shard.nodes]

    @property
    def ports(self):
        return [node.port for node in self.nodes]

    def create(self, *options):
        """Assigns the slots, and waits until every node has links to all others."""
        create(self.binary, {shard.name: shard.ports[0] for shard in self}, *options)
        self.wait()

    def add(self):
        """Starts another shard, adds it without slots, and returns it."""
        shard = self._start_shard()
        shard.wait()
        self.run_tool("add", f"{shard.name}=127.0.0.1:{shard.ports[0]}")
        self._shards.append(shard)
        self.wait()
        return shard

    def rebalance(self, *options):
        self.run_tool("rebalance", *options)
        self.wait()

    def move(self, slot, target):
        self.run_tool("move", slot, "--to", target.name)
        self.wait()

    def remove(self, shard):
        """Moves the slots of a shard to the others, and removes it. Its nodes keep running."""
        self.run_tool("remove", shard.name)
        self.forget(shard)
        self.wait()

    def forget(self, shard):
        """Records that a shard has been removed."""
        self._shards.remove(shard)

    def run_tool(self, *arguments):
        """Runs `steadfast shard` on this deployment, and returns its output."""
        return run_tool(self.binary, *arguments, "--port", self[0].leader().port)

    def wait(self):
        """Waits until every node has links to all others, and knows the leader and the slots of every shard. Updates `Shard.slots`."""

        def agreed_slots():
            try:
                views = [inspect(port)["shards"] for port in self.ports]
            except ConnectionError:
                return None
            for rows in views:
                linked = [node for row in rows for node in row["nodes"] if node["is_up"] and node["is_linked"]]
                if len(linked) != len(self.nodes) or sum(node["is_leader"] for node in linked) != len(self):
                    return None
            first, *others = ([row["slots"] for row in rows] for rows in views)
            return all(other == first for other in others) and first

        for shard in self:
            shard.wait()
        for shard, bounds in zip(self, wait_until("all nodes know all nodes and slots", agreed_slots, interval=0.05), strict=True):
            shard.slots = slots_between(bounds)

    def owner(self, key):
        """Returns the shard that owned a key at the last call of `wait`."""
        return next(shard for shard in self if key_slot(key) in shard.slots)


def slots_between(bounds):
    """Returns the slots of a list that has the first and the last slot of each range."""
    return {slot for first, last in bounds for slot in range(first, last + 1)}


def run_tool(binary, *arguments):
    """Runs `steadfast shard`, which must succeed, and returns its output."""
    argv = [binary, "shard", *map(str, arguments)]
    result = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=600, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def create(binary, ports, *options):
    """Runs `steadfast shard create`. `ports` maps the name of each shard to a client port."""
    run_tool(binary, "create", *(f"{name}=127.0.0.1:{port}" for name, port in ports.items()), *options)


def inspect(port):
    """Returns the reply to INSPECT SHARDS as nested dictionaries. Raises ConnectionError if the node is unavailable."""
    with contextlib.closing(Client(port)) as client:
        if not (reply := client.call("INSPECT", "SHARDS")):
            raise ConnectionError("the node has closed the connection")
        return json.loads(reply)
