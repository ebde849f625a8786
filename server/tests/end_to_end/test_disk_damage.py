"""Corrupted files in a data directory. A cluster member recovers from its peers. A single node refuses to start and loses nothing."""

import itertools

import pytest

from harness.plain_client import connect
from harness.processes import wait_until
from harness.workers import Workers


def newest_file(node, prefix):
    """Returns the newest log segment or complete snapshot, or None. Their names end with 16 hexadecimal digits."""
    return max(node.directory.glob(prefix + "[0-9a-f]" * 16), default=None)


def corrupt(path):
    """Overwrites 64 bytes in the middle of the used part of a file."""
    with open(path, "r+b") as file:
        file.seek(len(file.read().rstrip(b"\0")) // 2)
        file.write(b"\xa5" * 64)


def incrementer(node, key):
    """Returns a function that increments `key` and writes 500 bytes, so that the log grows."""
    client, sequence = connect(node.port), itertools.count()

    def step():
        client.incr(key)
        client.set(f"{key}:{next(sequence) % 1000}", "x" * 500)

    return step


@pytest.mark.parametrize("snapshot_log_bytes", ["128kb", pytest.param("1mb", marks=pytest.mark.full)])
def test_member_recovers_from_corrupted_logs_and_snapshots_under_load(start_cluster, snapshot_log_bytes):
    cluster = start_cluster("--snapshot-log-bytes", snapshot_log_bytes)  # small enough to cause snapshots during the test
    first, second, damaged = cluster.nodes
    clients = [connect(port) for port in cluster.ports]

    def raft_info(field):
        return [client.info("raft")[field] for client in clients]

    # The clients of the other two nodes must get no error.
    with Workers([incrementer(first, "count:1"), incrementer(second, "count:2")]) as load:
        for prefix in ("log-", "snapshot-", "log-"):
            load.wait_until("node 3 has a snapshot", lambda: newest_file(damaged, "snapshot-"), timeout=120)
            # Corruption of the last few entries would look like an interrupted write, so the log must be longer than that.
            for number in range(20):
                clients[2].set("padding", number)
            damaged.kill()
            path = newest_file(damaged, prefix)
            corrupt(path)
            damaged.start()
            cluster.wait()
            load.wait_until("node 3 has rejoined", lambda: clients[2].info("raft")["raft_rejoining"] == 0)
            assert f"{path.name} is damaged at byte" in damaged.log()

    # Node 3 votes again: it forms a quorum with node 2.
    first.kill()
    assert [int(clients[2].get(key)) for key in ("count:1", "count:2")] == load.counts
    assert clients[2].set("after", "1")

    first.start()
    cluster.wait()
    for number in range(400):
        clients[0].set("more", number)
    wait_until("every node has compared its state with its peers", lambda: min(raft_info("raft_checked_index")) > 0)
    wait_until("all nodes have the same state digest", lambda: len(set(raft_info("raft_state_digest"))) == 1)


def test_single_node_refuses_a_corrupted_log_and_starts_once_it_is_restored(node):
    with connect(node.port) as client:
        for number in range(200):
            client.set(f"key:{number}", "x" * 100)
    node.kill()
    log_file = newest_file(node, "log-")
    original = log_file.read_bytes()

    corrupt(log_file)
    assert node.start().process.wait(timeout=60) > 0
    assert log_file.name in node.log()
    assert "damaged at byte" in node.log()

    log_file.write_bytes(original)
    node.start().wait()
    with connect(node.port) as client:
        assert client.dbsize() == 200
