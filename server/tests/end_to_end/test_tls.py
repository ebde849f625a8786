"""redis-py, redis.asyncio and redis-cli on the TLS port and the Unix socket."""

import asyncio
import contextlib
import socket
import ssl
import subprocess
from types import SimpleNamespace

import pytest
import redis
import redis.asyncio
from redis.sentinel import Sentinel

from harness.authority import Authority
from harness.processes import free_port, wait_until

pytestmark = pytest.mark.usefixtures("no_system_certificates")


@pytest.fixture(scope="module")
def trusted(require, module_processes):
    """The certificate authority that the servers trust."""
    require("openssl")
    return Authority(module_processes.directory, "trusted")


@pytest.fixture(scope="module")
def untrusted(require, module_processes):
    """A certificate authority that the servers do not know."""
    require("openssl")
    return Authority(module_processes.directory, "untrusted")


def tls_options(authority, identity=None):
    """Returns the redis-py options for a client that trusts `authority` and presents `identity`."""
    options = {"ssl": True, "ssl_ca_certs": authority.ca.certificate}
    return {**options, "ssl_certfile": identity.certificate, "ssl_keyfile": identity.key} if identity else options


def start_tls_node(processes, binary, authority, port, *flags):
    """Starts a node that has no plaintext TCP port."""
    certificate, key = authority.server
    files = ["--tls-cert-file", certificate, "--tls-key-file", key, "--tls-ca-cert-file", authority.ca.certificate]
    processes.start([binary, "server", "--port", 0, "--tls-port", port, "--dir", processes.directory / f"data-{port}", *files, *flags])


def wait_for_ping(**options):
    def replies():
        with contextlib.suppress(redis.RedisError), redis.Redis(**options) as client:
            return client.ping()
        return False

    wait_until("the node replies to PING", replies)


@pytest.fixture(scope="module")
def server(module_processes, binary, trusted):
    """A node with a TLS port and a Unix socket."""
    port, path = free_port(), str(module_processes.directory / "redis.sock")
    start_tls_node(module_processes, binary, trusted, port, "--unixsocket", path)
    wait_for_ping(unix_socket_path=path)
    return SimpleNamespace(port=port, path=path)


@pytest.fixture(scope="module")
def cluster_ports(module_processes, binary, trusted):
    """The TLS ports of three nodes that also use TLS between each other."""
    ports = [free_port() for _ in range(3)]
    members = ",".join(f"{node_id}=127.0.0.1:{free_port()}" for node_id in (1, 2, 3))
    for node_id, port in enumerate(ports, start=1):
        flags = ["--node-id", node_id, "--cluster", members, "--tls-cluster", "yes", "--cluster-enabled", "yes"]
        start_tls_node(module_processes, binary, trusted, port, *flags)
    for port in ports:
        wait_for_ping(host="localhost", port=port, **tls_options(trusted, trusted.client))
    return ports


@pytest.fixture
def client(server, trusted):
    """A TLS client of an empty database."""
    with redis.Redis("localhost", server.port, decode_responses=True, **tls_options(trusted, trusted.client)) as connected:
        assert connected.flushall()
        yield connected


@pytest.fixture
def unix_client(server):
    pool = redis.ConnectionPool(redis.UnixDomainSocketConnection, path=server.path)
    yield redis.Redis(connection_pool=pool)
    pool.disconnect()


@pytest.fixture
def redis_cli(require):
    """A function that runs redis-cli and returns its output."""
    require("redis-cli")

    def run(*arguments):
        result = subprocess.run(["redis-cli", *map(str, arguments)], capture_output=True, text=True, timeout=60, check=False)
        return (result.stdout + result.stderr).strip()

    return run


@pytest.fixture
def redis_cli_tls(redis_cli, server, trusted):
    """A function that runs redis-cli against the TLS port and returns its output."""
    assert "--tls " in redis_cli("--help"), "this test needs a redis-cli that was built with TLS"
    return lambda *arguments: redis_cli("-h", "localhost", "-p", server.port, "--tls", "--cacert", trusted.ca.certificate, *arguments)


def ping(server, authority, identity=None):
    with redis.Redis("localhost", server.port, **tls_options(authority, identity)) as client:
        return client.ping()


def test_large_value_over_tls(client):
    value = "x" * 3_000_000
    assert client.set("large", value)
    assert client.get("large") == value


def test_pipeline_over_tls(client):
    pipeline = client.pipeline()
    for number in range(1000):
        pipeline.rpush("numbers", number)
    assert pipeline.execute() == list(range(1, 1001))


def test_rediss_url(server, trusted):
    query = f"ssl_ca_certs={trusted.ca.certificate}&ssl_certfile={trusted.client.certificate}&ssl_keyfile={trusted.client.key}"
    with redis.Redis.from_url(f"rediss://localhost:{server.port}?{query}") as client:
        assert client.ping()


@pytest.mark.parametrize("identity", ["version_1", "ca"])
def test_server_accepts_certificate_without_client_extension(server, trusted, identity):
    assert ping(server, trusted, getattr(trusted, identity))


@pytest.mark.parametrize("identity", ["client", "version_1"])
def test_server_accepts_tls_1_2(server, trusted, identity):
    context = ssl.create_default_context(cafile=trusted.ca.certificate)
    context.load_cert_chain(*getattr(trusted, identity))
    context.minimum_version = context.maximum_version = ssl.TLSVersion.TLSv1_2
    with context.wrap_socket(socket.create_connection(("localhost", server.port), timeout=30), server_hostname="localhost") as stream:
        stream.sendall(b"PING\r\n")
        assert stream.recv(100) == b"+PONG\r\n"


@pytest.mark.parametrize(("identity", "alert"), [("client", "unknown ca|decrypt error"), ("version_1", "unknown ca")], ids=["v3", "v1"])
def test_server_rejects_certificate_of_another_authority(server, trusted, untrusted, identity, alert):
    with pytest.raises(redis.ConnectionError, match=f"(?i){alert}"):
        ping(server, trusted, getattr(untrusted, identity))


def test_server_rejects_client_without_certificate(server, trusted):
    with pytest.raises(redis.ConnectionError, match="(?i)certificate required"):
        ping(server, trusted)


def test_client_that_trusts_another_authority_rejects_server(server, trusted, untrusted):
    with pytest.raises(redis.ConnectionError, match="CERTIFICATE_VERIFY_FAILED"):
        ping(server, untrusted, trusted.client)


def test_unix_socket_client_reads_data_written_over_tls(client, unix_client):
    client.rpush("numbers", *range(1000))
    assert unix_client.get("missing") is None
    assert unix_client.llen("numbers") == 1000


def test_client_list_shows_unix_socket_path(server, unix_client):
    assert {entry["addr"] for entry in unix_client.client_list() if entry["addr"].startswith("/")} == {f"{server.path}:0"}


def test_unix_socket_subscriber_receives_message_published_over_tls(server, client):
    with redis.Redis(unix_socket_path=server.path) as local, local.pubsub() as subscriber:
        subscriber.subscribe("news")
        assert subscriber.get_message(timeout=30)["type"] == "subscribe"
        assert client.publish("news", "hello") == 1
        assert subscriber.get_message(timeout=30)["data"] == b"hello"


@contextlib.asynccontextmanager
async def asyncio_clients(server, authority):
    """Yields a TLS client and a Unix socket client."""
    secure = redis.asyncio.Redis(host="localhost", port=server.port, **tls_options(authority, authority.client))
    async with secure, redis.asyncio.Redis(unix_socket_path=server.path) as local:
        yield secure, local


def test_concurrent_asyncio_commands_over_tls_and_unix_socket(server, trusted):
    async def scenario():
        async with asyncio_clients(server, trusted) as (secure, local):
            lengths = await asyncio.gather(*(secure.rpush("tasks", number) for number in range(100)))
            assert sorted(lengths) == list(range(1, 101))
            assert await local.llen("tasks") == 100

    asyncio.run(scenario())


def test_blocked_asyncio_client_is_served_over_tls(server, trusted):
    async def scenario():
        async with asyncio_clients(server, trusted) as (secure, local):
            popped = asyncio.create_task(secure.blpop("later"))
            while not popped.done() and (await local.info("clients"))["blocked_clients"] == 0:
                await asyncio.sleep(0.02)
            await local.rpush("later", "x")
            assert await popped == (b"later", b"x")

    asyncio.run(scenario())


def test_redis_cli_over_unix_socket(server, redis_cli):
    assert redis_cli("-s", server.path, "ping") == "PONG"


def test_redis_cli_over_tls(client, trusted, redis_cli_tls):
    client.rpush("numbers", *range(1000))
    assert redis_cli_tls("--cert", trusted.client.certificate, "--key", trusted.client.key, "llen", "numbers") == "1000"


def test_redis_cli_without_certificate_is_rejected(trusted, redis_cli_tls):
    assert redis_cli_tls("--cert", trusted.client.certificate, "--key", trusted.client.key, "ping") == "PONG"
    assert "PONG" not in redis_cli_tls("ping")


def test_cluster_client_discovers_tls_ports(cluster_ports, trusted):
    with redis.RedisCluster("localhost", cluster_ports[0], **tls_options(trusted, trusted.client)) as client:
        assert client.set("k", "v")
        assert client.get("k") == b"v"

        def knows_all_tls_ports():
            client.nodes_manager.initialize()
            return sorted(node.port for node in client.get_nodes()) == sorted(cluster_ports)

        wait_until("the client knows the TLS ports of all nodes", knows_all_tls_ports)


def test_sentinel_client_discovers_tls_port_of_leader(cluster_ports, trusted):
    options = tls_options(trusted, trusted.client)
    with redis.Redis("localhost", cluster_ports[0], **options) as client:
        assert client.set("sentinel", "v")
    sentinel = Sentinel([("localhost", port) for port in cluster_ports], sentinel_kwargs=options, **options)
    assert sentinel.master_for("mymaster").get("sentinel") == b"v"
