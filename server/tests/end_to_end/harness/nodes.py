"""Steadfast nodes, Steadfast clusters and Redis servers on loopback."""

import contextlib

from .processes import answers, free_port, wait_until
from .resp import Client


class Server:
    """A server process that keeps its port and data directory across restarts."""

    def __init__(self, processes, program, flags=(), port=None, directory=None):
        self.port = port or free_port()
        self.directory = directory or processes.directory / f"data-{self.port}"
        self.argv = [*program, "--port", self.port, "--dir", self.directory, *flags]
        self.process = None
        self._processes = processes

    def start(self, *flags):
        """Starts the process with these additional flags. Does not wait for it. Returns self."""
        self.process = self._processes.start([*self.argv, *flags])
        return self

    def wait(self):
        """Waits until the server replies to PING. Fails at once if the process exits. Returns self."""

        def is_ready():
            assert self.process.poll() is None, f"the server exited with status {self.process.returncode}:\n{self.log()}"
            return answers(self.port)

        wait_until(f"the server on port {self.port} replies to PING", is_ready)
        return self

    def kill(self):
        """Sends SIGKILL and waits for the process to exit."""
        self.process.kill()
        self.process.wait()

    def log(self):
        """Returns the output of the process since its last start."""
        return self.process.log.read_text(errors="replace")


class Node(Server):
    """A Steadfast node. Call `start` to run it."""

    def __init__(self, processes, binary, flags=(), **location):
        super().__init__(processes, [binary, "server"], flags, **location)


class RedisServer(Server):
    """A redis-server without periodic saves. Call `start` to run it."""

    def __init__(self, processes, flags=(), binary="redis-server", **location):
        super().__init__(processes, [binary], ["--bind", "127.0.0.1", "--save", "", *flags], **location)
        self.directory.mkdir(parents=True, exist_ok=True)


class Cluster:
    """Three running nodes. `nodes[i]` has the node ID `i + 1`. With Sentinel ports, followers report the role of a replica."""

    def __init__(self, processes, binary, flags=(), with_sentinel_ports=False):
        members = ",".join(f"{node_id}=127.0.0.1:{free_port()}" for node_id in (1, 2, 3))
        self.sentinel_ports = [free_port() if with_sentinel_ports else 0 for _ in range(3)]  # 0 is the default: no port
        self.nodes = [
            Node(processes, binary, ["--node-id", node_id, "--cluster", members, "--sentinel-port", sentinel_port, *flags]).start()
            for node_id, sentinel_port in enumerate(self.sentinel_ports, start=1)
        ]
        self.ports = [node.port for node in self.nodes]
        self.wait()

    def wait(self):
        """Waits until every node replies to PING."""
        for node in self.nodes:
            node.wait()

    def leader(self):
        """Waits until a node is the leader, and returns that node."""
        return wait_until("a node is the leader", lambda: next((node for node in self.nodes if is_leader(node.port)), None))

    def followers(self):
        """Returns the two nodes that are not the leader."""
        leader = self.leader()
        return [node for node in self.nodes if node is not leader]


def is_leader(port):
    """Returns whether the node on this loopback port is reachable and reports the leader role."""
    try:
        with contextlib.closing(Client(port)) as client:
            return client.info("raft_role") == "leader"
    except OSError:
        return False
