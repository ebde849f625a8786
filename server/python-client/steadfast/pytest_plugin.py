"""pytest fixtures that start fresh nodes with `steadfast dev`, and inject faults. docs/testing.md describes them."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sysconfig
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Literal

import pytest

Node = int | Literal["leader"]
_START_SECONDS = 60


class ClusterError(Exception):
    """The cluster did not start, or has refused a command."""


class Cluster:
    """Nodes on free loopback ports, with the IDs 1, 2 and so on. A method that takes a node returns its ID."""

    def __init__(self, binary: str, directory: Path, nodes: int = 3, flags: Sequence[str] = ()) -> None:
        self.directory = directory
        options = ["--nodes", str(nodes), "--dir", str(directory), "--port", "0", "--faults", "--json", "--stop-at-eof"]
        self._process = subprocess.Popen(
            [binary, "dev", *options, "--", *map(str, flags)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8"
        )
        self._lock = threading.Lock()
        watchdog = threading.Timer(_START_SECONDS, self._process.terminate)
        watchdog.start()
        try:
            self.urls: list[str] = [node["url"] for node in self._receive("ready")["nodes"]]
        except BaseException:
            self.close()
            raise
        finally:
            watchdog.cancel()

    @property
    def url(self) -> str:
        """The URL of node 1."""
        return self.urls[0]

    def url_of(self, node: Node) -> str:
        """Returns the URL of a node."""
        return self.urls[self._id(node) - 1]

    def leader(self) -> int:
        """Waits until a leader serves clients, and returns its ID."""
        return self.wait("leader")

    def wait(self, node: Node) -> int:
        """Waits until a node serves clients."""
        return self._act("wait", node)

    def kill(self, node: Node = "leader") -> int:
        """Ends a node with SIGKILL."""
        return self._act("kill", node)

    def restart(self, node: Node = "leader") -> int:
        """Kills a node if it runs, and starts it again. Waits until it serves clients, if it can reach a majority."""
        return self._repair("restart", node)

    def pause(self, node: Node = "leader") -> int:
        """Stops a node with SIGSTOP. Its connections stay open."""
        return self._act("pause", node)

    def resume(self, node: int) -> int:
        """Ends `pause`, and waits like `restart`."""
        return self._repair("resume", node)

    def cut_off(self, node: Node = "leader") -> int:
        """Separates a node from the other nodes. Its clients still reach it."""
        return self._act("cut-off", node)

    def reconnect(self, node: int) -> int:
        """Ends `cut_off`, and waits like `restart`."""
        return self._repair("reconnect", node)

    def drop_reply(self, argument: str = "") -> None:
        """Lets the next write run, and then closes its connection in place of the reply.

        With `argument`, such as a command name or a key, this applies to the next write that has it."""
        if "\n" in argument:
            raise ValueError("the argument must not contain a line break")
        self._send(f"drop-reply {argument}")

    def pending_drops(self) -> int:
        """Returns the number of calls of `drop_reply` that no write has met yet."""
        return int(self._send("status")["pending_drops"])

    def close(self) -> None:
        """Ends all processes."""
        self._process.terminate()
        self._process.communicate()

    def _id(self, node: Node) -> int:
        if node == "leader":
            return self.leader()
        if node not in range(1, len(self.urls) + 1):
            raise ClusterError(f"there is no node {node!r}")
        return node

    def _act(self, verb: str, node: Node) -> int:
        return int(self._send(f"{verb} {node if node == 'leader' else self._id(node)}")["node"])

    def _repair(self, verb: str, node: Node) -> int:
        repaired = self._act(verb, node)
        connected = [it["id"] for it in self._send("status")["nodes"] if it["state"] == "running" and not it["cut_off"]]
        return self.wait(repaired) if repaired in connected and 2 * len(connected) > len(self.urls) else repaired

    def _send(self, line: str) -> Any:
        assert self._process.stdin
        with self._lock:
            print(line, file=self._process.stdin, flush=True)
            return self._receive("done")

    def _receive(self, event: str) -> Any:
        assert self._process.stdout
        for message in map(json.loads, self._process.stdout):
            if message["event"] == "error":
                raise ClusterError(message["message"])
            if message["event"] == event:
                return message
        raise ClusterError(f"`steadfast dev` has ended. See its error output, and the logs in {self.directory}")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--steadfast-binary", help="the steadfast executable (default: that of this Python environment, or the one on PATH)")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "steadfast(*flags): server flags for the nodes of the steadfast fixtures")


def _run(request: pytest.FixtureRequest, directories: pytest.TempPathFactory, nodes: int, flags: list[str]) -> Iterator[Cluster]:
    # The environment's own directory is not on PATH unless the environment was activated.
    path = os.pathsep.join([sysconfig.get_path("scripts"), *os.get_exec_path()])
    name = request.config.getoption("steadfast_binary") or "steadfast"
    if not (binary := shutil.which(name, path=path)):
        pytest.fail(f"cannot find the executable {name}. Install it, or pass its path with --steadfast-binary", pytrace=False)
    markers = reversed(list(request.node.iter_markers("steadfast")))  # the closest one comes last, and wins
    flags = [*flags, *(flag for marker in markers for flag in marker.args)]
    cluster = Cluster(binary, directories.mktemp("steadfast"), nodes, flags)
    try:
        yield cluster
        pending = cluster.pending_drops()
    finally:
        cluster.close()
        # pytest keeps the directories of three runs, and each node reserves many megabytes. The logs stay.
        for node in range(1, nodes + 1):
            shutil.rmtree(cluster.directory / f"node{node}", ignore_errors=True)
    if pending:
        hint = "Its argument must be a whole argument of the write, as the client sends it: redis-py's incr() sends INCRBY"
        pytest.fail(f"no write has followed and matched drop_reply(), so the test has not seen that fault. {hint}", pytrace=False)


@pytest.fixture
def steadfast_flags() -> list[str]:
    """The server flags of all nodes. Override this fixture to choose them."""
    return []


@pytest.fixture
def steadfast_node(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, steadfast_flags: list[str]
) -> Iterator[Cluster]:
    """A fresh node, as a `Cluster` of one."""
    yield from _run(request, tmp_path_factory, 1, steadfast_flags)


@pytest.fixture
def steadfast_url(steadfast_node: Cluster) -> str:
    """The URL of `steadfast_node`."""
    return steadfast_node.url


@pytest.fixture
def steadfast_cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, steadfast_flags: list[str]
) -> Iterator[Cluster]:
    """A fresh `Cluster` of three nodes."""
    yield from _run(request, tmp_path_factory, 3, steadfast_flags)
