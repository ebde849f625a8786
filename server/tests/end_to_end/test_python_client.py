"""The client in server/python-client applies each request exactly once, whichever replies are lost and whichever nodes die."""

import asyncio
import contextlib
import multiprocessing
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
import steadfast
import steadfast.asyncio
from redis.backoff import NoBackoff
from redis.exceptions import AuthenticationError, DataError, NoPermissionError, ResponseError, WatchError
from redis.retry import Retry

from harness.authority import Authority
from harness.clients import background, wait_for_blocked
from harness.nodes import Node
from harness.processes import free_port, wait_until

INCREMENT = "return redis.call('INCR', KEYS[1])"


@pytest.fixture(scope="module")
def shared_node(module_processes, binary):
    return Node(module_processes, binary).start().wait()


@pytest.fixture
def plain(shared_node):
    """A redis-py client that is connected directly to the empty shared node."""
    with redis.Redis(port=shared_node.port, socket_timeout=None) as client:
        client.flushall()
        client.script_flush()
        yield client


@pytest.fixture
def proxy(start_proxy, shared_node, plain):
    return start_proxy(shared_node.port)


@pytest.fixture
def client(clients, proxy):
    """A client that reaches the shared node through `proxy`."""
    return clients.connect(proxy)


@pytest.mark.timeout(400)
@pytest.mark.parametrize(
    "clients",
    [
        pytest.param("threads", marks=[] if redis.__version__ == "5.0.1" else [pytest.mark.full]),
        pytest.param("asyncio", marks=pytest.mark.full),
    ],
    indirect=True,
)
def test_10000_increments_are_exact_while_replies_are_lost_and_each_node_is_killed(clients, cluster, start_proxy):
    proxies = [start_proxy(port) for port in cluster.ports]
    for proxy in proxies:
        proxy.lose_every_reply(b"INCRBY", period=25)
    client, results = clients.connect(*proxies), []

    def increment(number, victim):
        if number == 1000 and victim:
            victim.kill()  # the other threads have requests in flight
        return client.incr("counter")

    with ThreadPoolExecutor(16) as threads:
        for victim in [cluster.leader(), *cluster.followers(), None]:
            lost_before = [proxy.lost_replies for proxy in proxies]
            results += threads.map(increment, range(2500), [victim] * 2500)
            assert all(proxy.lost_replies > before for proxy, before in zip(proxies, lost_before)), "the client has used every node"
            if victim:
                victim.start().wait()
    assert sorted(results) == list(range(1, 10_001))
    assert client.get("counter") == b"10000"


def test_the_retries_of_plain_redis_py_count_too_much(proxy, plain):
    proxy.lose_every_reply(b"INCRBY", period=3)
    with redis.Redis(port=proxy.port, socket_timeout=None, retry=Retry(NoBackoff(), 3), retry_on_error=[redis.ConnectionError]) as client:
        for _ in range(100):
            client.incr("counter")
    assert plain.get("counter") == b"149"


def test_another_node_has_the_reply_when_its_own_node_dies(clients, cluster, start_proxy):
    leader = cluster.leader()
    follower = next(node for node in cluster.nodes if node is not leader)
    proxy = start_proxy(leader.port)
    client = clients.connect(proxy, follower)
    script = client.register_script(INCREMENT)
    assert script(keys=["counter"]) == 1
    proxy.lose_reply(b"EVALSHA", then=leader.kill)
    assert script(keys=["counter"]) == 2
    assert client.get("counter") == b"2"
    assert client.connection_pool.connection_kwargs["port"] == follower.port


@pytest.mark.full
def test_a_blocked_command_leaves_a_node_that_hangs(clients, cluster):
    hanging, healthy = cluster.followers()
    popped = background(clients.connect(hanging, healthy, retry_timeout=30).brpop, "jobs", 0)
    with redis.Redis(port=hanging.port) as observer:
        wait_for_blocked(observer, 1)
    hanging.process.send_signal(signal.SIGSTOP)
    observer = clients.connect(healthy)
    wait_for_blocked(observer, 1)
    observer.lpush("jobs", "a", "b")
    assert list(popped.result()) == [b"jobs", b"a"]
    assert observer.lrange("jobs", 0, -1) == [b"b"]


def test_a_single_node_may_restart(clients, node, start_proxy):
    proxy = start_proxy(node.port)
    client = clients.connect(host="127.0.0.1", port=proxy.port)
    proxy.lose_reply(b"INCRBY", then=node.kill)
    result = background(client.incr, "counter")
    wait_until("the reply is lost", lambda: proxy.lost_replies)
    node.start()
    assert (result.result(), client.get("counter")) == (1, b"1")


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("decode_responses", [False, True])
def test_recorded_replies_are_parsed_as_redis_py_parses_them(clients, proxy, shared_node, protocol, decode_responses):
    def commands(target):
        return [
            target.flushdb(),
            target.hset("hash", mapping={"a": 1}),
            target.hgetall("hash"),
            target.zadd("scores", {"a": 1.5, "b": 2}),
            target.zpopmin("scores"),
            target.zrange("scores", 0, -1, withscores=True),
            target.incrbyfloat("float", 0.5),
            target.set("float", 1, nx=True),
            target.mget([]),
            target.script_load(INCREMENT),
        ]

    options = {"db": 3, "protocol": protocol, "decode_responses": decode_responses}
    client = clients.connect(proxy, **options)
    with redis.Redis(port=shared_node.port, socket_timeout=None, **options) as reference:
        for name in (b"HSET", b"HGETALL", b"ZPOPMIN", b"INCRBYFLOAT", b"SCRIPT"):
            proxy.lose_reply(name)
        assert commands(client) == commands(reference)
        for transaction in (True, False):
            proxy.lose_reply(b"EXEC")
            ours, theirs = client.pipeline(transaction), reference.pipeline(transaction)
            commands(ours), commands(theirs)
            assert ours.execute() == theirs.execute()
        assert client.pipeline(False).dump("hash").dump("float").execute() == [reference.dump("hash"), reference.dump("float")]


def test_the_retry_arguments_of_redis_py_repeat_nothing(clients, proxy):
    retry = (redis.asyncio.retry.Retry if clients.is_async else Retry)(NoBackoff(), 5)
    client = clients.connect(proxy, retry=retry, retry_on_error=[redis.ConnectionError], health_check_interval=1)
    proxy.lose_reply(b"INCRBY")
    proxy.lose_reply(b"EXEC")
    assert client.incr("counter") == 1
    assert client.pipeline().incr("counter").execute() == [2]


def test_a_delayed_attempt_is_not_applied(client, proxy):
    proxy.delay_request(b"INCRBY")
    assert client.incr("counter") == 1
    assert proxy.deliver_delayed().startswith(b":1\r\n")
    assert client.get("counter") == b"1"


@pytest.mark.parametrize("error", [b"TRYAGAIN later", b"LOADING data", b"BUSY script", b"OOM no memory"])
def test_an_error_after_a_lost_reply_is_not_taken_for_the_result(client, proxy, error):
    proxy.lose_reply(b"INCRBY")
    proxy.reject(b"INCRBY", error)
    assert client.incr("counter") == 1
    assert client.get("counter") == b"1"


def test_a_request_that_was_cancelled_by_settling_runs_again(client, proxy):
    proxy.delay_request(b"INCRBY")
    proxy.reject(b"INCRBY", b"OOM no memory")
    assert client.incr("counter") == 1
    assert proxy.deliver_delayed().startswith(b"-ERR")
    assert client.get("counter") == b"1"


@pytest.mark.parametrize("code", ["ERR", "CANCELLED", "NOREPLY"])
def test_the_error_of_a_script_is_its_result(client, proxy, code):
    proxy.lose_reply(b"EVAL")
    with pytest.raises(ResponseError, match="the order") as raised:
        client.eval(f"redis.call('INCR', KEYS[1]) return redis.error_reply('{code} the order')", 1, "counter")
    assert type(raised.value) is ResponseError
    assert client.get("counter") == b"1"


def test_a_read_reports_its_error_after_a_lost_reply(client, proxy):
    client.lpush("list", "a")
    proxy.lose_reply(b"GET")
    with pytest.raises(ResponseError, match="WRONGTYPE"):
        client.get("list")


def test_a_missing_script_is_loaded_and_runs_once(client, proxy, plain):
    script = client.register_script(INCREMENT)
    for text in (b"EVALSHA", b"LOAD", b"EVALSHA"):
        proxy.lose_reply(text)
    assert script(keys=["counter"]) == 1
    plain.script_flush()
    pipeline = client.pipeline()
    script(keys=["counter"], client=pipeline)
    proxy.lose_reply(b"EXEC")
    assert pipeline.execute() == [2]


def test_a_reply_that_is_too_large_to_keep_has_its_own_error(client, proxy, plain):
    large = b"x" * 100_000
    plain.rpush("list", large, large, large)
    proxy.lose_reply(b"LPOP")
    with pytest.raises(steadfast.ReplyLostError):
        client.lpop("list")
    proxy.lose_reply(b"EXEC")
    replies = client.pipeline(False).lpop("list").incr("counter").execute(raise_on_error=False)
    assert [type(reply) for reply in replies] == [steadfast.ReplyLostError] * 2
    proxy.lose_reply(b"EXEC")
    assert client.pipeline(False).lrange("list", 0, -1).get("counter").execute() == [[large], b"1"], "reads can be repeated"


def test_an_unknown_outcome_has_its_own_error(clients, node, start_proxy):
    proxy = start_proxy(node.port)
    client = clients.connect(proxy, retry_timeout=0.2)
    proxy.lose_reply(b"INCRBY", then=node.kill)
    with pytest.raises(steadfast.OutcomeUnknownError):
        client.incr("counter")
    with pytest.raises(redis.ConnectionError) as raised:
        client.incr("counter")
    assert not isinstance(raised.value, steadfast.OutcomeUnknownError), "the second command was never sent"


def test_a_read_has_no_unknown_outcome(clients, node, start_proxy):
    proxy = start_proxy(node.port)
    proxy.lose_reply(b"STRLEN", then=node.kill)
    with pytest.raises(redis.ConnectionError) as raised:
        clients.connect(proxy, retry_timeout=0.2).strlen("key")
    assert not isinstance(raised.value, steadfast.OutcomeUnknownError)


def test_redis_py_does_not_retry_beyond_the_retry_timeout(clients):
    assert clients.connect(port=free_port()).connection_pool.make_connection().retry._retries == 0


def test_the_outcome_stays_unknown_if_settling_is_rejected(client, proxy):
    proxy.lose_reply(b"INCRBY")
    for _ in range(2):
        proxy.reject(b"ONCE", b"NOPERM User default has no permissions to run the 'once' command")
    with pytest.raises(steadfast.OutcomeUnknownError):
        client.incr("counter")


def test_a_command_for_one_node_is_not_repeated(client, proxy):
    proxy.lose_reply(b"RESETSTAT")
    with pytest.raises(redis.ConnectionError):
        client.config_resetstat()


@contextlib.contextmanager
def watched_increment(client):
    """Yields a pipeline that has watched and read the counter, and has queued the write."""
    with client.pipeline() as pipeline:
        pipeline.watch("counter")
        value = int(pipeline.get("counter") or 0)
        pipeline.multi()
        yield pipeline.set("counter", value + 1)


def test_a_watched_transaction_returns_its_lost_reply(client, proxy):
    with watched_increment(client) as pipeline:
        proxy.lose_reply(b"EXEC")
        assert pipeline.execute() == [True]
    assert client.get("counter") == b"1"


def test_a_watched_transaction_that_raises_watch_error_is_never_applied(client, proxy):
    with watched_increment(client) as pipeline, pytest.raises(WatchError):
        proxy.delay_request(b"EXEC")
        pipeline.execute()
    assert b"-CANCELLED" in proxy.deliver_delayed()
    assert client.get("counter") is None


@pytest.mark.parametrize("lost", [None, b"GET", b"MULTI", b"EXEC"])
def test_a_conflict_is_noticed_wherever_the_connection_breaks(client, proxy, plain, lost):
    if lost:
        proxy.lose_reply(lost)
    with watched_increment(client) as pipeline, pytest.raises(WatchError):
        plain.set("counter", 10)
        pipeline.execute()
    with watched_increment(client) as pipeline:
        pipeline.execute()
    assert client.get("counter") == b"11"


def test_an_abandoned_watch_does_not_affect_the_next_transaction(client, plain):
    with watched_increment(client):
        plain.set("counter", 10)
    assert client.pipeline().incr("counter").execute() == [11]


def test_a_pipeline_keeps_its_order_when_replies_are_lost(client, proxy):
    pipeline = client.pipeline(transaction=False)
    for _ in range(125):
        pipeline.get("counter").incr("counter")
    for _ in range(3):
        proxy.lose_reply(b"EXEC")
    replies = pipeline.execute()
    assert [int(reply or 0) for reply in replies] == [value + step for value in range(125) for step in (0, 1)]


def test_an_invalid_command_stops_a_transaction_but_not_a_pipeline(client, proxy):
    with pytest.raises(ResponseError, match="Command # 2 .*wrong number of arguments"):
        client.pipeline().incr("counter").execute_command("GET").execute()
    for text in (b"EXEC", b"INCRBY"):
        proxy.lose_reply(text)
    first, error, last = client.pipeline(False).incr("counter").execute_command("GET").incr("counter").execute(raise_on_error=False)
    assert (first, type(error), last) == (1, ResponseError, 2)


def test_a_pipeline_with_an_argument_that_cannot_be_encoded_runs_nothing(client):
    pipeline = client.pipeline(transaction=False)
    for _ in range(150):
        pipeline.incr("counter")
    with pytest.raises(DataError):
        pipeline.set("key", None).execute()
    assert client.get("counter") is None


def test_a_pipeline_that_stops_partway_says_so(client, proxy):
    pipeline = client.pipeline(transaction=False)
    proxy.lose_reply(b"RESETSTAT")
    with pytest.raises(steadfast.OutcomeUnknownError, match="first 2 commands"):
        pipeline.incr("counter").incr("counter").config_resetstat().execute()


def test_a_pipeline_waits_for_a_blocking_command(client, plain):
    replies = background(client.pipeline(False).incr("counter").brpoplpush("jobs", "taken").llen("taken").execute)
    wait_for_blocked(plain, 1)
    plain.lpush("jobs", "a")
    assert replies.result() == [1, b"a", 1]


def test_a_user_without_multi_gets_no_unprotected_writes(clients, proxy, plain):
    plain.execute_command("ACL", "SETUSER", "writer", "on", ">secret", "~*", "+@all", "-multi")
    client = clients.connect(proxy, username="writer", password="secret")
    with pytest.raises(NoPermissionError):
        client.pipeline().incr("counter").execute()
    proxy.lose_reply(b"INCRBY")
    assert client.pipeline(False).incr("counter").incr("counter").execute() == [1, 2]


def test_commands_that_would_escape_once_are_rejected(client):
    with pytest.raises(DataError, match="pipeline"):
        client.execute_command("MULTI")
    with pytest.raises(DataError, match="EXEC"):
        client.pipeline().execute_command("EXEC").incr("counter").execute()
    assert client.get("counter") is None


def test_a_blocking_command_outlasts_the_socket_timeout(clients, shared_node, plain):
    # The server's timeout is longer than the client's. Another attempt would count as a second call.
    client = clients.connect(shared_node, socket_timeout=0.2)
    client.ping()
    plain.config_resetstat()
    assert client.brpop("jobs", timeout=0.6) is None
    assert plain.info("commandstats")["cmdstat_brpop"]["calls"] == 1


@pytest.mark.full
def test_a_blocking_command_outlasts_the_retry_timeout(clients, proxy, plain):
    popped = background(clients.connect(proxy, retry_timeout=18).brpoplpush, "jobs", "taken")
    wait_for_blocked(plain, 1)
    assert plain.brpop("nothing", timeout=19) is None
    (blocked,) = [entry for entry in plain.client_list() if "b" in entry["flags"]]
    plain.client_kill_filter(_id=blocked["id"])
    wait_until("the client is blocked again", lambda: any("b" in entry["flags"] for entry in plain.client_list()))
    plain.lpush("jobs", "a")
    assert popped.result() == b"a"


def test_a_blocking_pop_leaves_a_connection_that_has_died_without_notice(clients, proxy, plain):
    plain.lpush("jobs", "a", "b")
    proxy.withhold_reply(b"BRPOP")
    assert list(clients.connect(proxy, retry_timeout=24).brpop("jobs", 0)) == [b"jobs", b"a"]
    assert plain.lrange("jobs", 0, -1) == [b"b"]


def test_a_blocking_pop_gets_its_lost_element(client, proxy, plain):
    plain.lpush("jobs", "a", "b")
    proxy.lose_reply(b"BRPOP")
    assert [client.brpop("jobs")[1], client.brpop("jobs")[1]] == [b"a", b"b"]


@pytest.mark.parametrize("single_connection_client", [False, True])
def test_a_queue_worker_acknowledges_each_job_with_its_next_pop(clients, shared_node, plain, single_connection_client):
    client = clients.connect(shared_node, single_connection_client=single_connection_client)
    client.execute_command("QUEUE SET", "reliable")
    client.lpush("reliable", *range(5))
    for number in range(5):
        assert client.brpop("reliable", timeout=0)[1] == b"%d" % number
        with client.lock("lock"):
            client.pipeline().incr("done").execute()
        assert len(plain.execute_command("QUEUE PENDING", "reliable")) == 1
    assert client.execute_command("QUEUE ACK") == 1


def test_a_client_of_its_own_keeps_one_connection(client, proxy):
    with client.client() as own:
        assert own.client_id() != client.client_id() != own.client_id()
        proxy.lose_reply(b"INCRBY")
        assert own.incr("counter") == 1


def test_short_lived_clients_share_a_session(clients, shared_node, plain):
    clients.connect(shared_node).incr("counter")
    sessions = plain.info("everything")["once_sessions"]
    for _ in range(10):
        clients.from_url(f"redis://127.0.0.1:{shared_node.port}").incr("counter")
    assert plain.info("everything")["once_sessions"] <= sessions


def test_forked_processes_do_not_share_a_session(shared_node, plain):
    with steadfast.Redis(port=shared_node.port) as client:
        client.incr("counter")
        child = multiprocessing.get_context("fork").Process(target=client.incr, args=["counter"])
        child.start()
        child.join()
        assert (child.exitcode, client.incr("counter")) == (0, 3)


def test_a_cancelled_task_leaves_the_client_usable(shared_node, plain):
    async def cancel_pop(client):
        pop = asyncio.create_task(client.brpop("jobs"))
        await asyncio.to_thread(wait_for_blocked, plain, 1)
        pop.cancel()
        with pytest.raises(asyncio.CancelledError):
            await pop
        assert await client.lpush("jobs", "a") == 1
        assert await client.rpop("jobs") == b"a"
        await client.aclose()

    for single_connection_client in (False, True):
        asyncio.run(cancel_pop(steadfast.asyncio.Redis(port=shared_node.port, single_connection_client=single_connection_client)))


def test_tls_and_a_password_work_after_a_failover(clients, start_node, require, tmp_path, no_system_certificates):
    require("openssl")
    authority, port = Authority(tmp_path, "trusted"), free_port()
    files = ["--tls-cert-file", authority.server.certificate, "--tls-key-file", authority.server.key]
    node = start_node("--tls-port", port, "--tls-auth-clients", "no", *files)
    clients.connect(node).config_set("requirepass", "secret")
    trust = {"ssl_ca_certs": authority.ca.certificate}
    by_url = clients.connect(nodes=[f"rediss://:secret@localhost:{each}/2" for each in (free_port(), port)], **trust)
    by_address = clients.connect(nodes=[f"localhost:{free_port()}", f"localhost:{port}"], ssl=True, password="secret", db=2, **trust)
    assert (by_url.incr("counter"), by_address.incr("counter"), by_url.brpop("jobs", 0.01)) == (1, 2, None)
    with pytest.raises(AuthenticationError):
        clients.connect(node, password="wrong", retry_timeout=1000).incr("counter")


@pytest.mark.parametrize(
    "options",
    [
        {"nodes": []},
        {"nodes": "a:1"},
        {"nodes": ["a"]},
        {"nodes": ["a:1"], "port": 2},
        {"nodes": ["redis://a/0", "redis://b/1"]},
        {"retry_timeout": 0},
    ],
    ids=str,
)
def test_invalid_arguments_are_rejected(clients, options):
    with pytest.raises(ValueError, match="node|retry_timeout"):
        clients.connect(**options)
