"""Unchanged cluster clients and redis-cli on a sharded deployment."""

import contextlib
import os
import subprocess

import pytest
import redis
from redis.cluster import ClusterNode, RedisCluster

from harness.authority import Authority
from harness.cluster_clients import CLIENTS, Applications
from harness.plain_client import connect
from harness.processes import free_port, wait_until
from harness.shards import Shards, create, inspect


@pytest.fixture(scope="module")
def shards(module_processes, binary):
    """Three shards of three nodes, for the tests that inject no faults."""
    started = Shards(module_processes, binary)
    yield started
    for shard in started:
        shard.kill()


@pytest.fixture
def redis_cli(require):
    """A function that runs redis-cli and returns its exit status and output."""
    require("redis-cli")

    def run(*arguments):
        argv = ["redis-cli", *map(str, arguments)]
        result = subprocess.run(argv, input="yes\n", stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=60, check=False)
        return result.returncode, result.stdout

    return run


def cluster_client(ports, **options):
    return RedisCluster(startup_nodes=[ClusterNode("127.0.0.1", port) for port in ports], decode_responses=True, **options)


def next_message(pubsub):
    message = wait_until("a message arrives", lambda: pubsub.get_message(timeout=1))
    return message["type"], message["channel"], message["data"]


@pytest.mark.parametrize("lost", [0, pytest.param(1, marks=pytest.mark.full)], ids=["configuration_shard", "other_shard"])
def test_clients_keep_using_the_other_shards_while_one_is_down(processes, binary, lost):
    shards = Shards(processes, binary, size=1)
    tags, later_tags = ([shard.key(prefix) for shard in shards] for prefix in ("first", "later"))
    running = Applications(processes, shards.ports, tags, ["write"])
    running.wait_for_progress()
    shards[lost].kill()
    del later_tags[lost]
    # node-redis does not start until it has connected to every master, in a Redis Cluster too.
    started_later = Applications(processes, shards.ports, later_tags, ["write"], CLIENTS - {"node-redis"})
    running.wait_for_progress(tags[:lost] + tags[lost + 1 :])
    started_later.wait_for_progress()
    started_later.verify(shards)
    shards[lost].start()
    running.wait_for_progress()
    running.verify(shards)


def test_redis_cli_checks_the_cluster_and_follows_redirects(shards, redis_cli):
    for shard in shards:
        assert redis_cli("-c", "-p", shards.ports[0], "SET", shard.key("redirected"), shard.name) == (0, "OK\n")
        assert connect(shard.ports[-1]).get(shard.key("redirected")) == shard.name
    for shard in shards:
        status, output = redis_cli("--cluster", "check", f"127.0.0.1:{shard.followers()[0].port}")
        assert status == 0, output
        assert "All nodes agree about slots configuration" in output and "All 16384 slots covered" in output
        assert output.count("2 additional replica(s)") == 3 and "WARNING" not in output


def test_redis_cli_cannot_change_the_layout(shards, redis_cli):
    def layouts():
        return [[(row["name"], row["slots"], len(row["nodes"])) for row in inspect(port)["shards"]] for port in shards.ports]

    source, target = (connect(shard.leader().port) for shard in shards[:2])
    keys = [shards[0].key(f"kept:{number}:") for number in range(20)]
    for key in keys:
        source.set(key, "value")
    before, address = layouts(), f"127.0.0.1:{shards.ports[0]}"
    move = ["--cluster-from", source.cluster("MYID"), "--cluster-to", target.cluster("MYID"), "--cluster-slots", len(shards[0].slots)]
    status, output = redis_cli("--cluster", "reshard", address, *move, "--cluster-yes")
    assert status != 0 and "unknown subcommand 'SETSLOT'" in output, output[-1000:]
    status, output = redis_cli("--cluster", "create", *(f"127.0.0.1:{shard.leader().port}" for shard in shards), "--cluster-yes")
    assert status != 0 and "is not empty" in output, output
    status, output = redis_cli("--cluster", "fix", address)
    assert status == 0 and "All 16384 slots covered" in output, output
    assert layouts() == before
    assert [source.get(key) for key in keys] == ["value"] * len(keys)


@pytest.mark.full
def test_redis_cli_cannot_assign_slots_to_new_shards(processes, binary, redis_cli):
    shards = Shards(processes, binary, size=1, create=False)
    addresses = [f"127.0.0.1:{port}" for port in shards.ports]
    status, output = redis_cli("--cluster", "create", *addresses, "--cluster-yes")
    assert status != 0 and "unknown subcommand 'meet'" in output, output
    status, output = redis_cli("--cluster", "fix", addresses[0])
    assert status != 0 and "Fixing slots coverage" in output, output
    assert [inspect(port)["shards"] for port in shards.ports] == [[], [], []]
    shards.create()
    assert redis_cli("--cluster", "check", addresses[0])[0] == 0


def test_publish_reaches_every_node_once_and_in_order(shards):
    with contextlib.ExitStack() as stack:
        subscribers = [stack.enter_context(connect(port).pubsub()) for port in shards.ports]
        for subscriber in subscribers:
            subscriber.subscribe("news")
            assert next_message(subscriber) == ("subscribe", "news", 1)
        for port in shards.ports:
            publisher, texts = connect(port), [f"{port}:{number}" for number in range(3)]
            publisher.publish("news", texts[0])
            publisher.pipeline().publish("news", texts[1]).execute()
            publisher.eval("redis.call('PUBLISH', 'news', ARGV[1])", 0, texts[2])
            for subscriber in subscribers:
                assert [next_message(subscriber) for _ in texts] == [("message", "news", text) for text in texts]


def test_spublish_is_routed_by_its_channel(shards):
    with cluster_client(shards.ports) as client:
        for shard, other in zip(shards, [*shards[1:], shards[0]]):
            channel = shard.key("channel")
            with contextlib.closing(client.pubsub()) as subscriber:
                subscriber.ssubscribe(channel)
                assert wait_until("the subscription is confirmed", subscriber.get_sharded_message)["type"] == "ssubscribe"
                with pytest.raises(redis.ResponseError, match=f"127.0.0.1:{shard.leader().port}"):
                    connect(other.ports[0]).spublish(channel, "sent to the wrong shard")
                assert client.spublish(channel, "text") == 1
                assert wait_until("the message arrives", subscriber.get_sharded_message)["data"] == "text"


@pytest.mark.full
def test_shards_with_a_password_and_tls_only(processes, binary, redis_cli, no_system_certificates):
    authority, password = Authority(processes.directory, "shards"), "first password"
    files = ["--tls-cert-file", authority.server.certificate, "--tls-key-file", authority.server.key]
    flags = [*files, "--tls-ca-cert-file", authority.ca.certificate, "--tls-auth-clients", "no", "--tls-cluster", "yes"]
    ports = {name: [free_port() for _ in range(3)] for name in "ab"}
    all_ports = ports["a"] + ports["b"]
    for name in ports:
        members = ",".join(f"{node_id}=127.0.0.1:{free_port()}" for node_id in (1, 2, 3))
        for node_id, port in enumerate(ports[name], start=1):
            location = ["--port", 0, "--tls-port", port, "--cluster-port", free_port(), "--dir", processes.directory / f"data-{port}"]
            argv = [binary, "server", "--shard", name, "--node-id", node_id, "--cluster", members, *location, *flags]
            processes.start([*argv, "--requirepass", password], env=os.environ | {"STEADFAST_SHARD_SECRET": "the secret of this test"})
    tls = {"ssl": True, "ssl_ca_certs": authority.ca.certificate}
    tool_options = ["--tls", "--cacert", authority.ca.certificate, "-a", password]

    def accepts(port, password):
        with contextlib.suppress(redis.ConnectionError), redis.Redis("127.0.0.1", port, password=password, **tls) as client:
            return client.ping()
        return False

    wait_until("all nodes serve", lambda: all(accepts(port, password) for port in all_ports))
    create(binary, {name: ports[name][0] for name in ports}, *tool_options)
    wait_until("redis-cli's check passes", lambda: redis_cli(*tool_options, "--cluster", "check", f"127.0.0.1:{all_ports[0]}")[0] == 0)
    assert redis_cli(*tool_options, "--no-auth-warning", "-c", "-p", ports["a"][0], "SET", "foo", "in b") == (0, "OK\n")
    with cluster_client(ports["b"], password=password, **tls) as client:
        assert {node.port for node in client.get_nodes()} <= set(all_ports)
        assert client.set("bar", "in a")
        assert client.mget_nonatomic("bar", "foo") == ["in a", "in b"]
        assert client.config_set("requirepass", "second password", target_nodes=client.get_node_from_key("foo"))
    assert [(accepts(port, password), accepts(port, "second password")) for port in all_ports] == [(False, True)] * len(all_ports)
