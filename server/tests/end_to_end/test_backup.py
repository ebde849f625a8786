"""Backups over the network. A real Redis loads each backup and must hold the same data as the node."""

import pytest

from harness.datasets import assert_same_data, connect, fill, read_all, run_tool
from harness.processes import wait_until
from harness.workers import Workers


def download_rdb(cli, node, path):
    result = run_tool(*cli, "-p", node.port, "--rdb", path)
    assert result.returncode == 0, result.stderr
    assert "finished with success" in result.stderr


@pytest.mark.parametrize("tool", ["steadfast-backup", "steadfast-cli", "redis-cli"])
def test_redis_loads_a_backup(tool, binary, node, start_redis, require, tmp_path):
    """The sample data has no hash fields with expiry times, so Redis 7.0 can load the file."""
    require("redis-cli")
    fill(node)
    path = tmp_path / "backup" / "dump.rdb"
    path.parent.mkdir()
    if tool == "steadfast-backup":
        result = run_tool(binary, "backup", "--port", node.port, path)
        assert result.returncode == 0, result.stderr
    else:
        download_rdb([binary, "cli"] if tool == "steadfast-cli" else ["redis-cli"], node, path)
    assert_same_data(node, start_redis(directory=path.parent))


def test_backup_of_a_follower_under_load_is_consistent(cluster, start_redis, require, tmp_path):
    """Each transaction updates three keys, which would disagree in a backup that is not of a single point in time."""
    require("redis-cli")
    leader, follower = connect(cluster.leader()), cluster.followers()[0]

    def write():
        leader.pipeline(transaction=True).incr("count").incr("twin").rpush("log", "x" * 500).execute()

    with Workers([write] * 4) as load:
        for backup in range(3):
            load.wait_for_progress(51)
            acknowledged = int(leader.get("count"))
            directory = tmp_path / f"backup-{backup}"
            directory.mkdir()
            download_rdb(["redis-cli"], follower, directory / "dump.rdb")
            restored = connect(start_redis(directory=directory))
            count = int(restored.get("count"))
            assert count >= acknowledged
            assert count == int(restored.get("twin")) == restored.llen("log")


def test_redis_replica_is_rejected_and_gets_no_data(node, start_redis):
    connect(node).set("key", "value")
    replica = start_redis("--replicaof", "127.0.0.1", node.port)
    wait_until("the replica logs the reason for the rejection", lambda: "Redis replicas are not supported" in replica.log())
    assert connect(replica).info("replication")["master_link_status"] == "down"
    assert not read_all(replica)
