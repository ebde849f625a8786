"""Membership changes with `steadfast cluster`.

In the tests with `load`, clients of the members that stay must get no error, every acknowledged increment must count exactly once, and
every register must be linearizable."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.membership import ChangingCluster, Load
from harness.plain_client import connect
from harness.processes import free_port, wait_until


@pytest.fixture
def cluster(processes, binary):
    """A cluster whose only member is node 1."""
    return ChangingCluster(processes, binary)


@pytest.fixture
def three_voters(cluster):
    """The cluster after nodes 2 and 3 were added."""
    cluster.add(2)
    cluster.add(3)
    cluster.assert_converges()
    return cluster


@pytest.fixture
def load(cluster):
    with Load(cluster) as running:
        yield running


def test_cluster_grows_replaces_members_and_shrinks_under_load(cluster, load):
    load.verify()
    cluster.add(2)
    load.add_clients(2)
    load.verify()
    cluster.add(3, learner=True)
    load.add_clients(3)
    load.verify()
    cluster.promote(3)
    load.verify()

    follower = load.set_leaving(cluster.followers()[0])
    cluster.replace(follower, 4)
    load.add_clients(4)
    load.verify()
    follower.start().assert_exits_as_removed()

    killed_leader = load.set_leaving(cluster.leader())
    killed_leader.kill()
    cluster.replace(killed_leader, 5, running=False)
    load.add_clients(5)
    load.verify()
    # This node was down when it was removed, so it must learn of its removal from the members.
    killed_leader.start().assert_exits_as_removed()

    for _ in range(2):
        leader = load.set_leaving(cluster.leader())
        cluster.remove(leader)
        load.verify()
        leader.start().assert_exits_as_removed()
    load.verify()
    load.stop()
    cluster.assert_converges()
    load.assert_consistent()
    assert len(cluster.members()) == 1


@pytest.mark.full
def test_members_restart_with_their_original_flags(cluster, load):
    """After the member list has changed, the members restart one at a time under load, and then all at once after SIGKILL."""
    for node_id in (2, 3):
        cluster.add(node_id)
        load.add_clients(node_id)
    load.verify()
    replaced = load.set_leaving(cluster.followers()[0])
    cluster.replace(replaced, 4)
    load.add_clients(4)
    load.verify()

    for node in cluster.members():
        load.set_leaving(node)
        node.process.terminate()
        assert node.process.wait() == 0
        load.wait_for_clients(f"no client uses node {node.id}", lambda client, node=node: client.node is not node)
        node.start().wait_for_static_data()
        load.set_leaving(node, False)
        load.verify()
    load.stop()

    for node in cluster.members():
        node.process.kill()
    for node in cluster.members():
        node.process.wait()
    for node in cluster.members():
        node.start()
    for node in cluster.members():
        node.wait_for_static_data()
    cluster.assert_converges()
    load.assert_consistent()
    wait_until("the cluster is healthy", lambda: cluster.run_tool("status")[0] == 0)
    replaced.start().assert_exits_as_removed()
    cluster.assert_converges()


@pytest.mark.full
def test_adding_an_unreachable_node_is_rejected_and_leaves_its_id_unused(cluster):
    cluster.assert_rejected("add", f"2=127.0.0.1:{free_port()}")
    cluster.add(2)
    cluster.assert_converges()


def test_leadership_transfer_to_a_learner_is_rejected(cluster):
    cluster.add(2)
    cluster.add(3, learner=True)
    cluster.assert_converges()
    cluster.assert_rejected("transfer", 3)
    cluster.promote(3)
    cluster.assert_converges()


def test_adding_an_existing_voter_changes_nothing(three_voters):
    for node in three_voters.members():
        assert three_voters.assert_accepted("add", node.spec) == f"node {node.id} is a voter"
        three_voters.assert_converges()


@pytest.mark.parametrize("command", ["remove", "promote"])
def test_unknown_node_id_is_rejected(three_voters, command):
    three_voters.assert_rejected(command, 9)


def test_id_of_a_removed_node_cannot_be_reused(three_voters):
    cluster = three_voters
    cluster.add(4)
    cluster.assert_converges()
    cluster.remove(cluster.nodes[4])
    cluster.assert_converges()
    same_id = cluster.start_node(4)
    cluster.assert_rejected("add", same_id.spec)
    same_id.kill()
    cluster.assert_rejected("replace", 3, f"4={cluster.start_node(5).peer_address}")


def test_removal_that_would_lose_the_quorum_is_rejected(three_voters):
    cluster = three_voters
    killed, running = cluster.followers()
    killed.leaving = True
    killed.kill()
    cluster.assert_rejected("remove", running.id)
    cluster.assert_rejected("remove", cluster.leader().id, leader_may_change=True)
    cluster.remove(killed, running=False)
    cluster.assert_converges()
    for node in cluster.members():
        with connect(node.port) as client:
            client.incr("count")
    with connect(cluster.members()[0].port) as client:
        assert client.get("count") == "2"
    killed.start().assert_exits_as_removed()


@pytest.mark.full
def test_tool_does_not_report_the_rejection_of_an_earlier_request(three_voters):
    cluster = three_voters
    cluster.remove(cluster.nodes[2])
    cluster.assert_converges()
    same_id = cluster.start_node(2)
    for node_id in range(4, 8):
        learner = cluster.start_node(node_id)
        assert "is a former member" in cluster.assert_rejected("add", same_id.spec)
        # `assert_rejected` waits for convergence. This second rejection comes immediately before the valid request.
        status, output = cluster.run_tool("add", same_id.spec)
        assert status == 1, output
        cluster.assert_accepted("add", learner.spec, "--learner")
        cluster.is_voter[node_id] = False
        cluster.assert_converges()


@pytest.mark.full
def test_concurrent_removals_report_their_own_outcomes(cluster):
    cluster.add(2)
    for node_id in range(4, 8):
        cluster.add(node_id, learner=True)
    cluster.assert_converges()
    first = cluster.nodes[1]
    for pair in ((4, 5), (6, 7)):
        with ThreadPoolExecutor() as pool:
            results = list(pool.map(lambda node_id: cluster.run_tool("remove", node_id, via=first), pair))
        time.sleep(0.5)  # gives a removal that was reported as failed the time to take effect, which would be a bug
        info = cluster.leader().raft_info()
        for node_id, (status, output) in zip(pair, results):
            is_member = f"raft_member_{node_id}" in info
            assert is_member == (status != 0), f"remove {node_id} exited with status {status}: {output}"
            if is_member:
                cluster.assert_accepted("remove", node_id, via=first)
            del cluster.is_voter[node_id]
            cluster.nodes[node_id].assert_exits_as_removed()
        cluster.assert_converges()


def test_removed_node_remembers_its_removal_after_all_its_peers_are_gone(cluster):
    cluster.add(2)
    cluster.remove(cluster.nodes[1])
    cluster.add(3)
    cluster.remove(cluster.nodes[2])
    cluster.assert_converges()
    cluster.nodes[1].start().assert_exits_as_removed()
