"""Common redis-py usage, redis-cli and redis-benchmark against a single node, a leader and a follower."""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
import redis

from harness.nodes import Cluster, Node
from harness.processes import wait_until


@pytest.fixture(scope="module", params=["one_node", "leader", "follower"])
def nodes(request, module_processes, binary):
    """The nodes of a deployment. The first node has the role that the parameter names."""
    if request.param == "one_node":
        nodes = [Node(module_processes, binary).start().wait()]
    else:
        cluster = Cluster(module_processes, binary)
        leader = cluster.leader()
        nodes = sorted(cluster.nodes, key=lambda node: node is leader, reverse=request.param == "leader")
    yield nodes
    for node in nodes:
        node.kill()


@pytest.fixture
def clients(nodes):
    """One client per node of an empty deployment. After the test, all nodes must reach the same applied index and state digest."""
    clients = [redis.Redis(port=node.port, decode_responses=True) for node in nodes]
    clients[0].flushall()
    yield clients

    def agree():
        try:
            reports = [client.info("raft") for client in clients]
        except redis.ResponseError as error:
            assert str(error).startswith("BUSY"), error  # another node is still running the test's script
            return False
        return len({(info["raft_applied_index"], info["raft_state_digest"]) for info in reports}) == 1

    wait_until("all nodes have the same applied index and state digest", agree)
    for client in clients:
        client.close()


@pytest.fixture
def client(clients):
    """A client of the first node."""
    return clients[0]


@pytest.fixture
def port(nodes, clients):
    """The port of the first node of an empty deployment."""
    return nodes[0].port


def output_of(*argv):
    return subprocess.run(list(map(str, argv)), capture_output=True, text=True, check=True).stdout


def test_caching(client):
    client.set("key", "value")
    assert client.get("key") == "value"
    client.setex("session:123", 30, "user_data")
    assert 0 < client.ttl("session:123") <= 30
    client.setex("user:7", timedelta(hours=1), json.dumps({"name": "n"}))
    assert json.loads(client.get("user:7")) == {"name": "n"}
    assert client.delete("user:7") == 1
    assert client.get("user:7") is None
    assert client.incr("page_views") == 1


def test_rate_limit(client):
    def allowed(limit=5):
        current = client.incr("rate_limit:u:minute")
        if current == 1:
            client.expire("rate_limit:u:minute", 60)
        return current <= limit

    assert [allowed() for _ in range(7)] == [True] * 5 + [False] * 2
    assert client.ttl("rate_limit:u:minute") > 0


def test_pipeline_with_transaction(client):
    with client.pipeline() as pipe:
        pipe.set("key1", "value1").set("key2", "value2").get("key1").incr("n")
        assert pipe.execute() == [True, True, "value1", 1]


def test_pipeline_without_transaction(client):
    with client.pipeline(transaction=False) as pipe:
        for number in range(500):
            pipe.set(f"p{number}", number).get(f"p{number}")
        assert pipe.execute() == [reply for number in range(500) for reply in (True, str(number))]


def test_optimistic_locking_loses_no_update(client):
    client.set("balance", 10)

    def increment(pipe):
        balance = int(pipe.get("balance"))
        pipe.multi()
        pipe.set("balance", balance + 1)

    with ThreadPoolExecutor(4) as pool:
        replies = list(pool.map(lambda _: client.transaction(increment, "balance"), range(100)))
    assert replies == [[True]] * 100
    assert client.get("balance") == "110"


def test_lock_is_acquired_extended_and_released(client):
    lock = client.lock("lock:r", timeout=10, blocking_timeout=5)
    assert lock.acquire(blocking=True)
    assert lock.owned() and lock.locked()
    assert not client.lock("lock:r", timeout=10).acquire(blocking=False)
    lock.extend(5)
    assert 10 < client.ttl("lock:r") <= 15
    lock.reacquire()
    assert 0 < client.ttl("lock:r") <= 10
    lock.release()
    assert client.get("lock:r") is None


def test_previous_owner_cannot_release_a_lock(client):
    previous, current = client.lock("lock:r", timeout=10), client.lock("lock:r", timeout=10)
    assert previous.acquire()
    client.delete("lock:r")
    assert current.acquire()
    with pytest.raises(redis.exceptions.LockError):
        previous.release()
    assert current.owned()
    current.release()


def test_registered_script_runs_after_script_flush(client):
    script = client.register_script("return redis.call('incrby', KEYS[1], ARGV[1])")
    assert script(keys=["s"], args=[5]) == 5
    client.script_flush()
    assert script(keys=["s"], args=[5]) == 10


@pytest.mark.full
def test_endless_script_is_aborted(client):
    with pytest.raises(redis.ResponseError, match="script"):
        client.eval("while true do end", 0)
    client.connection_pool.disconnect()  # the node closes the connection


def test_scan_and_keys(client):
    keys = {f"scan:{number}" for number in range(1000)}
    for key in keys:
        client.set(key, 1)
    assert set(client.scan_iter(match="scan:*", count=100)) == keys
    assert set(client.keys("scan:99*")) == {key for key in keys if key.startswith("scan:99")}


def test_introspection(client):
    info = client.info()
    assert info["redis_version"].startswith("7.4")
    assert (info["role"], info["loading"]) == ("master", 0)
    assert client.info("raft")["raft_role"] in ("leader", "follower")
    assert client.config_get("maxmemory-policy") == {"maxmemory-policy": "noeviction"}
    assert client.config_get("append*")["appendonly"] == "yes"
    client.client_setname("me")
    assert client.client_getname() == "me"
    assert "me" in [connection["name"] for connection in client.client_list()]
    assert client.command_count() > 60
    assert "get" in client.command()
    assert client.ping()
    assert client.echo("x") == "x"


def test_resp3(port):
    with redis.Redis(port=port, protocol=3, decode_responses=True) as client:
        assert client.set("r3", "v")
        assert client.get("r3") == "v"
        assert client.get("none") is None
        assert client.config_get("port") == {"port": str(port)}


def test_command_line_clients(port, binary, require):
    require("redis-cli")
    assert output_of("redis-cli", "-p", port, "ping") == "PONG\n"
    assert output_of("redis-cli", "-p", port, "set", "cli", "a b") == "OK\n"
    assert output_of("redis-cli", "-p", port, "get", "cli") == "a b\n"
    assert output_of("redis-cli", "-p", port, "command", "docs", "strlen").startswith("strlen\n")
    assert output_of(binary, "cli", "-p", port, "get", "cli") == "a b\n"


def test_redis_benchmark(port, client, require):
    require("redis-benchmark")
    output = output_of("redis-benchmark", "-p", port, "-q", "-n", 2000, "-c", 20, "-t", "ping,set,get,incr,mset")
    assert output.count("requests per second") == 6  # PING runs twice: inline and as an array
    assert int(client.get("counter:__rand_int__")) >= 2000


def test_every_node_reads_the_writes_of_every_node(clients):
    for iteration in range(50):
        for index, writer in enumerate(clients):
            value = f"{iteration}:{index}"
            writer.set("shared", value)
            assert [reader.get("shared") for reader in clients] == [value] * len(clients)
