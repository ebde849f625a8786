"""The Sentinel and Cluster clients of redis-py find the leader, and find the new leader after a failover."""

import pytest
import redis
from redis.cluster import ClusterNode, RedisCluster
from redis.sentinel import MasterNotFoundError, Sentinel

from harness.processes import wait_until

HOST = "127.0.0.1"


@pytest.fixture
def redis_cluster(start_cluster):
    """Three nodes that answer the discovery commands of Redis Cluster."""
    return start_cluster("--cluster-enabled", "yes")


def sentinel_client(cluster):
    return Sentinel([(HOST, port) for port in cluster.ports], socket_timeout=5)


def cluster_client(cluster, **options):
    """Returns a Cluster client that has discovered all three nodes."""
    client = RedisCluster(startup_nodes=[ClusterNode(HOST, port) for port in cluster.ports], **options)

    def knows_all_nodes():
        client.nodes_manager.initialize()
        return len(client.get_nodes()) == 3

    wait_until("the client knows all nodes", knows_all_nodes)
    return client


def wait_for_write(client, key, value, *retried_errors):
    """Retries SET while the client still uses the address of a killed node."""

    def write():
        try:
            return client.set(key, value)
        except retried_errors:
            return False

    wait_until("the client writes to the new leader", write)


def test_sentinel_reports_the_leader_and_the_followers(cluster):
    sentinel, leader = sentinel_client(cluster), cluster.leader()
    assert sentinel.discover_master("mymaster") == (HOST, leader.port)
    followers = {(HOST, node.port) for node in cluster.followers()}
    wait_until("both followers are reported", lambda: set(sentinel.discover_slaves("mymaster")) == followers)
    assert sentinel.master_for("mymaster").set("sentinel", "1")
    assert sentinel.slave_for("mymaster").get("sentinel") == b"1", "a follower must return an acknowledged write immediately"


def test_sentinel_does_not_find_an_unknown_master_name(cluster):
    with pytest.raises(MasterNotFoundError):
        sentinel_client(cluster).discover_master("another")


@pytest.mark.parametrize("read_from_replicas", [False, True], ids=["primary_reads", "replica_reads"])
def test_cluster_client_sees_one_shard(redis_cluster, read_from_replicas):
    cluster = redis_cluster
    with cluster_client(cluster, read_from_replicas=read_from_replicas) as client:
        assert client.set("{a}1", "x")
        assert client.get("{a}1") == b"x"
        assert client.mset_nonatomic({"b": "1", "c": "2"}) == [True, True]
        assert client.mget_nonatomic("b", "c") == [b"1", b"2"]
        with client.pipeline() as pipe:
            assert pipe.set("d", "3").get("d").execute() == [True, b"3"]
        assert client.eval("return redis.call('GET', KEYS[1])", 1, "d") == b"3"
        assert client.cluster_keyslot("d") == client.keyslot("d")
        assert {node.port for node in client.get_nodes()} == set(cluster.ports)
        assert [node.port for node in client.get_primaries()] == [cluster.leader().port]


def test_cluster_client_routes_once_and_queue_ack(start_node):
    with RedisCluster(HOST, start_node("--cluster-enabled", "yes").port) as client:
        assert [client.execute_command("ONCE", "session", 1, "INCR", "counter") for _ in range(2)] == [1, 1]
        assert client.execute_command("ONCE", "session", 1, target_nodes=client.get_node_from_key("counter")) == 1
        client.execute_command("QUEUE SET", "jobs", target_nodes=RedisCluster.DEFAULT_NODE)
        client.lpush("jobs", "job")
        assert client.brpop("jobs") == (b"jobs", b"job")
        assert client.execute_command("QUEUE ACK", "jobs") == 1


def test_sentinel_client_follows_a_failover(cluster):
    leader = cluster.leader()
    master = sentinel_client(cluster).master_for("mymaster", retry_on_timeout=True)
    assert master.set("key", "before")
    leader.kill()
    wait_for_write(master, "key", "after", redis.ConnectionError)
    assert master.get("key") == b"after"
    assert cluster.leader() is not leader
    leader.start()
    cluster.wait()


def test_cluster_client_follows_a_failover(redis_cluster):
    cluster = redis_cluster
    with cluster_client(cluster) as client:
        leader = cluster.leader()
        assert client.incr("counter") == 1
        leader.kill()
        wait_for_write(client, "key", "after", redis.ConnectionError, redis.exceptions.RedisClusterException)
        assert client.get("key") == b"after"
        assert client.get("counter") == b"1"
    leader.start()
    cluster.wait()


def test_sentinel_reports_no_killed_node_without_a_quorum(cluster):
    survivor = cluster.followers()[0]
    others = [node for node in cluster.nodes if node is not survivor]
    for node in others:
        node.kill()
    with redis.Redis(port=survivor.port, decode_responses=True) as client:
        address = (HOST, survivor.port)
        wait_until("the last node reports its own address", lambda: client.sentinel_get_master_addr_by_name("mymaster") == address)
    for node in others:
        node.start()
    cluster.wait()
