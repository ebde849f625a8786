"""A node that loses packets in one or both directions never gives a wrong reply, and catches up after the partition heals."""

import contextlib

import pytest

from harness.namespaces import HOSTS, Client, NamespaceCluster, inbound, info, outbound
from harness.processes import wait_until

BLOCKED_LINKS = {"both_directions": lambda host: outbound(host) + inbound(host), "outbound": outbound, "inbound": inbound}


@pytest.fixture(scope="module")
def namespace_cluster(network, module_processes, binary):
    return NamespaceCluster(module_processes, binary, ["--request-timeout", "2s"])


@pytest.fixture
def connect():
    """A function that connects to the node on a host. The connections are closed when the test ends."""
    with contextlib.ExitStack() as clients:
        yield lambda host: clients.enter_context(contextlib.closing(Client(host)))


def is_rejected(reply):
    """Returns whether the reply guarantees that the command was not applied."""
    return reply.startswith(("-CLUSTERDOWN ", "-TRYAGAIN "))


def write(client, *command):
    """Repeats an idempotent write until it succeeds. The request timeout is short, so a slow machine can cause a rejection."""

    def attempt():
        reply = client.call(*command)
        return None if is_rejected(reply) or reply.startswith("-UNKNOWN ") else reply

    return wait_until(f"{command} succeeds", attempt)


@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("blocked", BLOCKED_LINKS)
def test_partitioned_node_rejects_commands_and_catches_up(network, namespace_cluster, connect, blocked, role):
    host = wait_until(f"a node is a {role}", lambda: next((host for host in HOSTS if info(host, "raft_role") == (role,)), None))
    minority, majority = connect(host), connect(next(other for other in HOSTS if other != host))
    assert write(minority, "SET", "k", "before") == "+OK"

    with network.blocking(BLOCKED_LINKS[blocked](host)):
        minority.send("SET", "minority", "0")
        assert write(majority, "SET", "k", "during") == "+OK"
        replies = [minority.receive()]  # replies[i] is the reply to the write of the value i
        assert is_rejected(minority.call("GET", "k")), "the node served a read without a quorum"

        def write_is_rejected():
            replies.append(minority.call("SET", "minority", str(len(replies))))
            return is_rejected(replies[-1])

        wait_until("the partitioned node rejects writes", write_is_rejected)
        assert all(is_rejected(reply) or reply.startswith("-UNKNOWN ") for reply in replies), replies
        assert write(majority, "SET", "k", "after") == "+OK"

    def has_caught_up():
        reply = minority.call("GET", "k")
        assert reply == "after" or is_rejected(reply), "the node served a stale read after the partition healed"
        return reply == "after"

    wait_until("the node has caught up", has_caught_up)
    possibly_applied = [str(value) for value, reply in enumerate(replies) if not is_rejected(reply)]
    assert minority.call("GET", "minority") in ["$-1", *possibly_applied], f"a rejected write was applied: {replies}"
    assert write(majority, "DEL", "minority") in (":0", ":1")
    namespace_cluster.wait_until_converged()
