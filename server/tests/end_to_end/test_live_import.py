"""`steadfast import --from` with a Redis Cluster, with sources that cannot be replicated, and with signals."""

import functools
import re
import signal
import subprocess

import pytest
import redis

from harness.datasets import YEAR_2100_MILLIS, assert_same_data, connect, fill, read_all, run_tool
from harness.processes import free_port, wait_for_output, wait_until
from harness.shards import Shards
from harness.workers import Workers

NO_DELAY = ("--repl-diskless-sync-delay", "0")
LIBRARY = "#!lua name={0}\nredis.register_function('{0}', function() return {1} end)"
SLOT_RANGES = [(0, 5000), (5001, 10000), (10001, 16383)]
TAGS = ["{b}", "{c}", "{a}"]  # one for each range
LOGIN = ("--from-user", "reader", "--from-pass", "secret")


def disabled(*commands):
    return [word for command in commands for word in ("--rename-command", command, "")]


def call(server, *command):
    return connect(server).execute_command(*command)


def add_reader(server, rules):
    call(server, "ACL", "SETUSER", "reader", "on", ">secret", "~*", *rules.split())


@pytest.fixture
def import_argv(binary, node):
    return lambda source: [binary, "import", "--from", f"127.0.0.1:{source.port}", "--port", str(node.port)]


@pytest.fixture
def copy(import_argv):
    """A function that imports a server into `node`, checks the exit status, and returns the last line of the output."""

    def run(source, *flags, status=0):
        result = run_tool(*import_argv(source), "--until-synced", *flags)
        assert result.returncode == status, result.stdout + result.stderr
        return (result.stderr + result.stdout).splitlines()[-1]

    return run


@pytest.fixture
def follow(processes, import_argv):
    """A function that starts an import into `node`, and returns its process once that follows the writes."""

    def start(source, prefix=()):
        importer = processes.start([*prefix, *import_argv(source), "--empty-first"])
        wait_for_output(importer, "following what is written")
        return importer

    return start


@pytest.fixture
def redis_cluster(start_redis):
    """Three primaries with keys and a function library, followed by a node without slots."""
    bus_ports = [free_port() for _ in range(4)]
    servers = [start_redis("--cluster-enabled", "yes", "--cluster-port", port, *NO_DELAY) for port in bus_ports]
    for epoch, (server, slots) in enumerate(zip(servers[:3], SLOT_RANGES, strict=True), start=1):
        call(server, "CLUSTER", "SET-CONFIG-EPOCH", epoch)
        call(server, "CLUSTER", "ADDSLOTSRANGE", *slots)
        connect(server).function_load(LIBRARY.format("first", 1))
    for index, server in enumerate(servers):
        for earlier in servers[:index]:
            call(earlier, "CLUSTER", "MEET", "127.0.0.1", server.port, bus_ports[index])
    wait_until("the cluster has formed", lambda: all(b"cluster_state:ok" in call(server, "CLUSTER", "INFO") for server in servers))
    with redis.RedisCluster("127.0.0.1", servers[0].port) as client:
        for number in range(100):
            client.set(f"key:{number}", number, pxat=YEAR_2100_MILLIS if number % 2 else None)
    return servers


def assert_has_all_shards(node, servers):
    assert read_all(node) == {key: value for server in servers[:3] for key, value in read_all(server, databases=1).items()}
    assert connect(node).fcall("first", 0) == 1


def test_cluster_is_followed_through_broken_connections(redis_cluster, follow, node):
    clients = [connect(server) for server in redis_cluster[:3]]

    def write(index):
        transaction = clients[index].pipeline().incr(f"{TAGS[index]}count").set(f"{TAGS[index]}padding", "x" * 20_000)
        count, *_ = transaction.rpush(f"{TAGS[index]}list", index).execute()
        # Redis can write faster than the importer, and drops a replica that is 256 MB behind. This keeps the distance at about 40 MB.
        if count % 2000 == 0:
            clients[index].wait(1, 60_000)

    for client in clients:
        client.config_set("repl-backlog-size", "256mb")
    with Workers(functools.partial(write, index) for index in range(3)) as load:
        importer = follow(redis_cluster[3])
        for broken, client in enumerate(clients, start=1):
            client.function_load(LIBRARY.format("second", 2))
            assert client.wait(1, 60_000) == 1
            assert client.client_kill_filter(_type="slave") == 1
            wait_for_output(importer, "nothing was missed", times=broken)
        load.wait_for_progress(1)
    importer.terminate()
    assert importer.wait(timeout=60) == 0
    assert "all 3 primaries" in importer.log.read_text()
    assert_has_all_shards(node, redis_cluster)
    assert connect(node).fcall("second", 0) == 2


def test_cluster_is_followed_into_shards_that_move_no_slot_meanwhile(redis_cluster, binary, processes):
    shards, clients = Shards(processes, binary, count=2, size=1), [connect(server) for server in redis_cluster[:3]]

    def write(index):
        clients[index].pipeline().incr(f"{TAGS[index]}count").rpush(f"{TAGS[index]}list", index).execute()

    with Workers(functools.partial(write, index) for index in range(3)) as load:
        importer = processes.start([binary, "import", "--from", f"127.0.0.1:{redis_cluster[0].port}", "--port", shards.ports[1]])
        wait_for_output(importer, "following what is written")
        move = run_tool(binary, "shard", "move", "0", "--to", "b", "--port", str(shards.ports[0]))
        assert move.returncode != 0 and "during a restore or an import" in move.stdout + move.stderr
        load.wait_for_progress(1)
    importer.terminate()
    assert importer.wait(timeout=60) == 0
    copied, source = ({k: v for it in group for k, v in read_all(it, databases=1).items()} for group in (shards.nodes, redis_cluster[:3]))
    assert copied == source
    assert [connect(node).fcall("first", 0) for node in shards.nodes] == [1, 1]


def test_cluster_with_restricted_user(redis_cluster, copy, node):
    for server in redis_cluster:
        add_reader(server, "+@all")
    add_reader(redis_cluster[1], "-@dangerous")
    assert "not a point-in-time copy" in copy(redis_cluster[0], *LOGIN)
    add_reader(redis_cluster[1], "-cluster")
    assert "does not list the other nodes" in copy(redis_cluster[1], *LOGIN, "--empty-first", status=1)
    assert_has_all_shards(node, redis_cluster)
    connect(redis_cluster[2]).function_load(LIBRARY.format("first", 2), replace=True)
    assert "`first` differs" in copy(redis_cluster[0], "--empty-first", status=1)


def test_changes_to_the_cluster_end_the_import(redis_cluster, follow, copy):
    first, second, _, replica = redis_cluster

    def assert_ends_import(message, server, *command):
        importer = follow(second)
        call(server, *command)
        assert importer.wait(timeout=60) == 1
        assert message in importer.log.read_text()

    call(replica, "CLUSTER", "REPLICATE", call(first, "CLUSTER", "MYID"))
    assert_ends_import("a client ran FLUSHALL", first, "FLUSHALL")
    assert_ends_import("slots are moving", first, "CLUSTER", "SETSLOT", 7, "MIGRATING", call(second, "CLUSTER", "MYID"))
    assert "Finish the resharding first. Nothing was written" in copy(second, "--empty-first", status=1)
    call(first, "CLUSTER", "SETSLOT", 7, "STABLE")
    assert_ends_import("the primary of slots 0-5000 has changed", replica, "CLUSTER", "FAILOVER", "TAKEOVER")


@pytest.mark.parametrize(
    ("kind", "flags", "rules", "method"),
    [
        ("redis", disabled("PSYNC", "SYNC"), "+@all", "SCAN and DUMP"),
        ("redis", disabled("REPLCONF", "CONFIG", "MEMORY", "CLUSTER"), "+@all -@dangerous", "SCAN and DUMP"),
        ("redis", NO_DELAY, "+@all -psync", "a snapshot"),
        ("node", (), "+@all", "a snapshot"),
        ("node", (), "+@all -@admin", "SCAN and DUMP"),
    ],
)
def test_source_without_replication_is_copied_once(request, copy, node, kind, flags, rules, method):
    source = request.getfixturevalue(f"start_{kind}")(*flags)
    fill(source)
    connect(source).function_load(LIBRARY.format("first", 1))
    add_reader(source, rules)
    report = copy(source, *LOGIN)
    assert method in report
    assert "Writes were not followed" in report
    assert_same_data(source, node)
    assert connect(node).fcall("first", 0) == 1


def test_scan_reports_what_the_user_cannot_read(start_redis, copy, node):
    source = start_redis()
    connect(source).mset({f"key:{number}": number for number in range(2500)})
    connect(source).expire("key:0", 100_000)
    add_reader(source, "+scan +dump +pttl")
    report = copy(source, *LOGIN, status=3)
    assert "any other databases" in report
    assert "any function libraries" in report
    add_reader(source, "-dump")
    assert "Nothing was written" in copy(source, *LOGIN, "--empty-first", status=1)
    assert connect(node).dbsize() == 2500
    assert 90_000 < connect(node).ttl("key:0") <= 100_000


def test_writes_through_a_replica_keep_their_database(start_redis, follow, node):
    """A replica passes on the stream of its primary, which does not repeat its last SELECT."""
    primary = start_redis(*NO_DELAY)
    replica = start_redis("--replicaof", "127.0.0.1", primary.port, *NO_DELAY)
    client = connect(primary, db=5)

    def write():
        client.incr("counter")
        assert client.wait(1, 60_000) == 1

    write()
    write()  # the first write may have been part of the replica's snapshot
    importer = follow(replica)
    write()
    importer.terminate()
    assert importer.wait(timeout=60) == 0
    assert_same_data(primary, node)


def test_node_is_not_emptied_to_import_itself(copy, node):
    connect(node).set("key", 1)
    assert "same cluster" in copy(node, "--empty-first", "-h", "localhost", status=1)
    assert connect(node).get("key") == b"1"


@pytest.mark.parametrize("name", ["SIGTERM", "SIGHUP", "SIGQUIT", "SIGUSR1", "SIGALRM", "SIGRTMIN"])
def test_signal_completes_the_import_even_if_output_is_closed(start_redis, processes, import_argv, node, name):
    source = start_redis(*NO_DELAY)
    argv = ["env", "--default-signal=HUP", *import_argv(source)]  # the tests may run under nohup
    importer = processes.start(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    with importer.stdout as output:
        assert any(b"following what is written" in line for line in output)
    connect(source).set("session", "alice", ex=600)
    importer.send_signal(getattr(signal, name))
    assert importer.wait(timeout=60) == 0
    assert_same_data(source, node)


def test_hangup_is_ignored_under_nohup(start_redis, follow, node):
    source = start_redis(*NO_DELAY)
    importer = follow(source, prefix=["nohup"])
    importer.send_signal(signal.SIGHUP)
    with connect(source) as client:
        client.set("key", 1)
        assert client.wait(1, 60_000) == 1
    assert "stopping" not in importer.log.read_text()


def test_second_signal_ends_an_import_whose_target_hangs(start_redis, follow, node):
    importer = follow(start_redis(*NO_DELAY))
    node.process.send_signal(signal.SIGSTOP)
    importer.terminate()
    wait_for_output(importer, "stopping")
    importer.send_signal(signal.SIGINT)
    assert importer.wait(timeout=60) == 1


def test_progress_counts_no_evicted_key_as_copied(start_redis, processes, import_argv, node):
    source = start_redis(*NO_DELAY)
    connect(source).mset({f"key:{number}": "v" * 2000 for number in range(3000)})
    connect(node).config_set("maxmemory", "2mb", "maxmemory-policy", "allkeys-lru", "compression", "no")
    importer = processes.start([*import_argv(source), "--evict"])
    wait_for_output(importer, "following what is written")
    assert int(re.search(r"copied (\d+) keys", importer.log.read_text())[1]) < 2000


def test_a_redis_that_is_too_full_is_copied_with_its_hot_keys(start_redis, copy, node):
    source = start_redis("--maxmemory-policy", "allkeys-lru", *NO_DELAY)
    client, target = connect(source), connect(node)
    client.set("key:0", "v" * 2000)
    for number in range(1, 3000):
        client.restore(f"key:{number}", 0, client.dump("key:0"), idletime=0 if number < 200 else 9999)
    target.config_set("maxmemory", "2mb", "maxmemory-policy", "allkeys-lru", "compression", "no")
    assert "add --evict" in copy(source, status=1)
    assert target.info("stats")["evicted_keys"] == 0
    report = copy(source, "--empty-first", "--evict", status=3)
    assert f"left out {3000 - target.dbsize()} keys" in report
    assert target.exists(*(f"key:{number}" for number in range(200))) == 200


@pytest.mark.parametrize(
    ("kind", "flags", "rules", "imports"),
    [
        ("redis", NO_DELAY, "+@all", 1),
        ("redis", (), "+@all -psync -sync", 1),
        ("node", (), "+@all -psync -sync", 2),  # with CLIENT NO-TOUCH, a scan does not disturb the source
    ],
)
@pytest.mark.parametrize(("policy", "measure"), [("allkeys-lru", "idletime"), ("allkeys-lfu", "freq")])
def test_import_keeps_the_order_of_use(request, copy, node, kind, flags, rules, imports, policy, measure):
    source = request.getfixturevalue(f"start_{kind}")(*flags)
    client, target = connect(source), connect(node)
    for server in (client, target):
        server.config_set("maxmemory-policy", policy, "lfu-decay-time", "0")
    add_reader(source, rules)
    client.set("original", "v")
    for number, ttl in enumerate([0, 9_999_000] * 3, start=1):
        call(source, "RESTORE", number, ttl, client.dump("original"), measure, 40 * number)
    for _ in range(imports):
        copy(source, *LOGIN, "--empty-first")
        found = [target.object(measure, number) for number in range(1, 7)]
        assert found == sorted(set(found))
