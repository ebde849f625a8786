"""A sharded deployment on loopback."""

import binascii
import contextlib
import itertools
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
        self.slots = range(0)
        self.cluster_ports = [free_port() for _ in range(size)]
        members = ",".join(f"{node_id}=127.0.0.1:{free_port()}" for node_id in range(1, size + 1))
        self.nodes = [
            Node(processes, binary, ["--shard", name, "--node-id", node_id, "--cluster", members, "--cluster-port", port, *flags]).start()
            for node_id, port in enumerate(self.cluster_ports, start=1)
        ]
        self.ports = [node.port for node in self.nodes]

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
        self.binary = binary
        self.secret_file = processes.directory / f"shard-secret-{free_port()}"
        self.secret_file.write_text(f"the secret that is stored in {self.secret_file.name}")
        flags = ["--shard-secret-file", self.secret_file, *flags]
        self._shards = [Shard(processes, binary, name, size, flags) for name in string.ascii_lowercase[:count]]
        self.nodes = [node for shard in self for node in shard.nodes]
        self.ports = [node.port for node in self.nodes]
        for shard in self:
            shard.wait()
        if create:
            self.create()

    def __getitem__(self, index):
        return self._shards[index]

    def __len__(self):
        return len(self._shards)

    def create(self):
        """Assigns the slots, and waits until every node has links to all others."""
        create(self.binary, {shard.name: shard.ports[0] for shard in self})
        for shard, row in zip(self, inspect(self.ports[0])["shards"], strict=True):
            first, last = row["slots"]
            shard.slots = range(first, last + 1)
        self.wait()

    def wait(self):
        """Waits until every node has links to all others, and knows the leader of every shard."""

        def knows_all_nodes(port):
            rows = inspect(port)["shards"]
            nodes = [node for row in rows for node in row["nodes"]]
            linked = [node for node in nodes if node["up"] and node["linked"]]
            return len(linked) == len(self.nodes) and sum(node["leader"] for node in linked) == len(self)

        for node in self.nodes:
            node.wait()
            wait_until(f"the node on port {node.port} knows all nodes", lambda: knows_all_nodes(node.port))

    def owner(self, key):
        """Returns the shard that owns a key."""
        return next(shard for shard in self if key_slot(key) in shard.slots)


def create(binary, ports, *options):
    """Runs `steadfast shard create`. `ports` maps the name of each shard to a client port."""
    argv = [binary, "shard", "create", *(f"{name}=127.0.0.1:{port}" for name, port in ports.items()), *options]
    result = subprocess.run(argv, capture_output=True, text=True, timeout=120, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


def inspect(port):
    """Returns the reply to INSPECT SHARDS as nested dictionaries."""

    def fields(reply):
        assert isinstance(reply, list), reply
        return {name: value(name, item) for name, item in zip(reply[::2], reply[1::2], strict=True)}

    def value(name, item):
        if isinstance(item, list):
            return [value(name, element) if name == "slots" else fields(element) for element in item]
        return int(item[1:]) if item.startswith(":") else None if item == "$-1" else item

    with contextlib.closing(Client(port)) as client:
        return fields(client.call("INSPECT", "SHARDS"))
