"""A cluster whose members change, and clients that verify their results during the changes."""

import contextlib
import itertools
import random
import re
import subprocess
import threading
import time
from collections import Counter, defaultdict

import redis

from .linearizable import NEVER, violation
from .nodes import Node
from .plain_client import connect
from .processes import free_port, wait_until

CLIENTS_PER_NODE, COUNTERS, REGISTERS = 2, 3, 4
STATIC_DATA = {f"data:{number}": f"{number}" * 20 for number in range(5_000)}
# Clients of a leaving node increment this counter, because their writes may have an unknown outcome. The other counters are exact.
INEXACT_COUNTER = "count:leaving"


class Member(Node):
    """A node that knows only its own peer address. It joins if it has a secret file. Every restart uses the flags of the first start."""

    def __init__(self, processes, binary, node_id, secret_file):
        self.id = node_id
        self.peer_address = f"127.0.0.1:{free_port()}"
        self.spec = f"{node_id}={self.peer_address}"
        self.leaving = False  # true while the test stops, kills or removes this node
        # The log is so short that a new member needs a snapshot.
        flags = ["--node-id", node_id, "--cluster", self.spec, "--snapshot-log-bytes", "256kb"]
        flags += ["--join", "--cluster-secret-file", secret_file] if secret_file else []
        super().__init__(processes, binary, flags)

    def raft_info(self):
        with connect(self.port) as client:
            return client.info("raft")

    def wait_for_static_data(self):
        """Waits until the node serves the data that `Load` wrote at its start."""

        def serves():
            with contextlib.suppress(redis.RedisError), connect(self.port) as client:
                return client.get("data:1") == STATIC_DATA["data:1"]
            return False

        wait_until(f"node {self.id} serves its data", serves)

    def assert_exits_as_removed(self):
        """Waits until the process exits by itself, and asserts that it reports its removal as the reason."""
        wait_until(f"removed node {self.id} exits", lambda: self.process.poll() is not None, timeout=20)
        assert self.process.returncode == 3
        assert "was removed from its cluster" in self.log().splitlines()[-1]


class ChangingCluster:
    """A cluster that starts with node 1 and is changed with `steadfast cluster`.

    `nodes` maps each ID to the latest node with that ID. `is_voter` has an entry for each expected member."""

    def __init__(self, processes, binary):
        self._processes, self._binary = processes, binary
        self.nodes, self.is_voter = {}, {1: True}
        self.start_node(1, join=False).wait()

    def start_node(self, node_id, join=True):
        """Starts a node with an empty directory. With `join`, the node waits to be added."""
        assert node_id not in self.is_voter or not join, f"node {node_id} is a member"
        secret_file = self._processes.directory / "cluster-secret"
        if join and not secret_file.exists():
            secret_file.write_text(self.assert_accepted("secret", self.nodes[1].directory))
        node = self.nodes[node_id] = Member(self._processes, self._binary, node_id, secret_file if join else None).start()
        wait_until(f"node {node_id} listens", node.log)
        return node

    def members(self):
        return [self.nodes[node_id] for node_id in sorted(self.is_voter)]

    def staying(self):
        return [node for node in self.members() if not node.leaving]

    def leader(self):
        """Waits until a member that is not leaving is the leader, and returns that member."""

        def find():
            for node in self.staying():
                with contextlib.suppress(redis.RedisError):
                    if node.raft_info()["raft_role"] == "leader":
                        return node
            return None

        return wait_until("a member is the leader", find)

    def followers(self):
        leader = self.leader()
        return [node for node in self.staying() if node is not leader]

    def run_tool(self, *arguments, via=None):
        """Runs `steadfast cluster` against the node `via` or a member that stays. Returns the exit status and the output."""
        argv = [self._binary, "cluster", "-p", (via or self.staying()[-1]).port, *arguments]
        result = subprocess.run(list(map(str, argv)), capture_output=True, text=True, timeout=60, check=False)
        errors = re.sub(r"(?m)^.*node \d+ is (a member\. Waiting until|catching up).*\n", "", result.stderr)  # without the progress
        return result.returncode, (result.stdout + errors).strip()

    def assert_accepted(self, *arguments, via=None):
        """Asserts that the tool succeeds. Returns its output."""
        status, output = self.run_tool(*arguments, via=via)
        assert status == 0, f"{arguments} failed: {output}"
        return output

    def assert_rejected(self, *arguments, leader_may_change=False):
        """Asserts that the tool fails with a message, and that the members and the leader are unchanged. Returns the message."""
        leader_id = self.leader().id
        status, output = self.run_tool(*arguments)
        assert status == 1 and output.startswith("steadfast: "), f"{arguments} exited with status {status}: {output}"
        self.assert_converges()
        assert leader_may_change or self.leader().id == leader_id, f"{arguments} was rejected, but the leader changed"
        return output

    def add(self, node_id, learner=False):
        output = self.assert_accepted("add", self.start_node(node_id).spec, *(["--learner"] if learner else []))
        self.is_voter[node_id] = not learner
        assert (output == f"node {node_id} is a voter") == (not learner), output
        assert learner or self.nodes[node_id].raft_info()["raft_last_index"] > 0, "a node with an empty log became a voter"

    def promote(self, node_id):
        self.assert_accepted("promote", node_id)
        self.is_voter[node_id] = True

    def remove(self, node, running=True):
        # The tool connects to the removed node, as it would in that node's container. The node may exit before the tool has a reply.
        self.assert_accepted("remove", node.id, via=node if running else None)
        del self.is_voter[node.id]
        if running:
            node.assert_exits_as_removed()

    def replace(self, old, new_id, running=True):
        self.assert_accepted("replace", old.id, self.start_node(new_id).spec)
        del self.is_voter[old.id]
        self.is_voter[new_id] = True
        if running:
            old.assert_exits_as_removed()

    def assert_converges(self):
        """Waits until the members report the expected member list and the same leader, applied index and state digest.

        Only members that the test has stopped are left out."""
        nodes = [node for node in self.members() if not node.leaving or node.process.poll() is None]
        expected = {f"raft_member_{node.id}": (node.peer_address, "yes" if self.is_voter[node.id] else "no") for node in self.members()}
        views = {}

        def has_converged():
            views.clear()
            digests = {}
            for node in nodes:
                try:
                    info = node.raft_info()
                except redis.RedisError:
                    continue
                members = {name: (member["peer"], member["votes"]) for name, member in info.items() if name.startswith("raft_member_")}
                index, digest = info["raft_applied_index"], info["raft_state_digest"]
                views[node.id] = {"members": members, "leader": info["raft_leader_id"], "index": index, "digest": digest}
                assert digests.setdefault(index, digest) == digest, f"nodes with the same applied index have different states: {views}"
            first = views.get(nodes[0].id)
            all_agree = len(views) == len(nodes) and all(view == first for view in views.values())
            return all_agree and first["members"] == expected and first["leader"] in self.is_voter

        try:
            wait_until("the members converge", has_converged, timeout=20)
        except TimeoutError as error:
            raise AssertionError(f"the members did not converge on {expected}: {views}") from error


class _Client(threading.Thread):
    """A client of the node `home`. It may get errors only while its node is leaving, and then it uses another node."""

    def __init__(self, load, home, name):
        super().__init__(name=name, daemon=True)
        self.load, self.home = load, home
        self.paused, self.completed = False, 0
        self._rng, self._sequence = random.Random(name), itertools.count()
        self._connect(home)

    def _connect(self, node):
        self.node, self._client = node, connect(node.port)

    def run(self):
        try:
            while not self.load.stopping:
                if not self.load.running.is_set():
                    self.paused = True
                    self.load.running.wait()
                    self.paused = False
                if self.node is not self.home and not self.home.leaving:
                    self._connect(self.home)
                self._send_one_command()
                time.sleep(0.005)  # limits the request rate
        except Exception as error:
            self.load.errors.append(f"client {self.name} of node {self.node.id} failed: {error!r}")

    def _send_one_command(self):
        kind, leaving = self._rng.choices(("get", "set", "incr"), (2, 2, 3))[0], self.node.leaving
        if kind == "incr":
            key = INEXACT_COUNTER if leaving else f"count:{self._rng.randrange(COUNTERS)}"
        else:
            key = f"register:{self._rng.randrange(REGISTERS)}"
        value, start = f"{self.name}:{next(self._sequence)}", time.monotonic()
        try:
            if kind == "incr":
                self._client.incr(key)
            elif kind == "set":
                assert self._client.set(key, value)
            else:
                value = self._client.get(key)
        except (redis.ConnectionError, redis.TimeoutError) as error:
            if not leaving:
                raise
            if kind != "get" and not isinstance(error, redis.BusyLoadingError):
                self.load.record(kind, key, value, start, NEVER)
            self._connect(self._rng.choice(self.load.cluster.staying()))
        else:
            self.load.record(kind, key, value, start, time.monotonic())
            self.completed += 1


class Load:
    """A context manager for clients that increment counters and read and write registers. It starts with clients on node 1."""

    def __init__(self, cluster):
        self.cluster, self.clients, self.errors = cluster, [], []
        self.running, self.stopping = threading.Event(), False
        self._lock = threading.Lock()
        self._acknowledged, self._unknown, self._histories = Counter(), Counter(), defaultdict(list)

    def __enter__(self):
        with connect(self.cluster.nodes[1].port) as client, client.pipeline(transaction=False) as pipeline:
            for key, value in STATIC_DATA.items():
                pipeline.set(key, value)
            assert all(pipeline.execute())
        self.running.set()
        self.add_clients(1)
        return self

    def __exit__(self, *_):
        self.stop()

    def stop(self):
        """Stops the clients and asserts that none of them has failed."""
        self.stopping = True
        self.running.set()
        for client in self.clients:
            client.join()
        assert not self.errors

    def add_clients(self, node_id):
        # A new member votes as soon as its log has caught up, but replies LOADING until it has also applied the log and registered.
        self.cluster.nodes[node_id].wait_for_static_data()
        for _ in range(CLIENTS_PER_NODE):
            self.clients.append(_Client(self, self.cluster.nodes[node_id], f"{node_id}.{len(self.clients)}"))
            self.clients[-1].start()

    def record(self, kind, key, value, start, end):
        """Records an operation. `end` is NEVER if the outcome is unknown."""
        with self._lock:
            if kind == "incr":
                (self._unknown if end == NEVER else self._acknowledged)[key] += 1
            else:
                self._histories[key].append((kind, value, start, end))

    def wait_for_clients(self, description, condition):
        """Waits until `condition` is true for every client. Fails at once if a client has failed."""
        wait_until(description, lambda: self.errors or all(map(condition, self.clients)))
        assert not self.errors

    def _wait_for_progress(self):
        targets = {client: client.completed + 20 for client in self.clients}
        self.wait_for_clients("every client makes progress", lambda client: client.completed >= targets[client])

    @contextlib.contextmanager
    def _paused(self):
        self.running.clear()
        self.wait_for_clients("every client pauses", lambda client: client.paused)
        yield
        self.running.set()
        self.wait_for_clients("every client resumes", lambda client: not client.paused)

    def set_leaving(self, node, leaving=True):
        """Sets whether the clients of this node may get errors. Returns the node."""
        with self._paused():
            node.leaving = leaving
        return node

    def verify(self):
        """Lets every client work, then pauses the clients and asserts that the members converge and have lost nothing."""
        self._wait_for_progress()
        with self._paused():
            self.cluster.assert_converges()
            self.assert_consistent()
        self._wait_for_progress()

    def assert_consistent(self):
        """Asserts that every member has each acknowledged write exactly once, and that the registers are linearizable."""
        assert not self.errors
        assert self._acknowledged and self._histories, "the clients have done nothing"
        for node in self.cluster.members():
            with connect(node.port) as client:
                for key, count in self._acknowledged.items():
                    assert count <= int(client.get(key)) <= count + self._unknown[key], f"{key} on node {node.id}"
                values = client.mget(list(STATIC_DATA))
                lost = [key for key, value in zip(STATIC_DATA, values, strict=True) if value != STATIC_DATA[key]]
                assert not lost, f"node {node.id} has lost data"
        assert self._unknown.keys() <= {INEXACT_COUNTER}
        for key, history in self._histories.items():
            assert violation(history) is None, f"{key} is not linearizable"
