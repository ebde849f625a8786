"""The client in server/python-client: modules, connection state, subscriptions, URLs, Steadfast's commands and plain Redis."""

import contextlib
import os
import queue
import signal

import pytest
import redis
import steadfast
from redis.exceptions import DataError, ResponseError
from steadfast._commands import _IDEMPOTENT

from harness.clients import background, wait_for_blocked
from harness.processes import free_port, wait_until


@pytest.fixture
def proxy(start_proxy, node):
    return start_proxy(node.port)


@pytest.fixture
def client(clients, proxy):
    """A client that reaches the node through `proxy`."""
    return clients.connect(proxy, decode_responses=True)


def test_every_kind_of_pipeline_is_applied_once(client, proxy):
    client.json().set("account", "$", {"balance": 0})
    for transaction in (True, False):
        proxy.lose_reply(b"NUMINCRBY")
        replies = client.json().pipeline(transaction).numincrby("account", "$.balance", 100).get("account").execute()
    assert replies == [[200], {"balance": 200}]
    for count, source in enumerate([client.ft(), client.ts(), client.pipeline(), client.pipeline().json()], start=1):
        proxy.lose_reply(b"EXEC")
        assert source.pipeline().execute_command("INCR", "counter").execute() == [count]


def test_a_search_pipeline_uses_its_index(client, proxy):
    client.execute_command("FT.CREATE", "books", "SCHEMA", "title", "TAG")
    client.hset("book:1", "title", "emma")
    pipeline = client.ft("books").pipeline()
    pipeline.search("@title:{emma}")
    proxy.lose_reply(b"FT.SEARCH")
    assert "book:1" in str(pipeline.execute())


@pytest.mark.parametrize("single_connection_client", [False, True])
def test_a_retry_keeps_the_state_of_the_connection(clients, node, proxy, single_connection_client):
    client = clients.connect(proxy, single_connection_client=single_connection_client)
    client.execute_command("ACL SETUSER", "ada", "on", ">secret", "~*", "+@all")
    proxy.lose_reply(b"SETNAME")
    assert client.select(3) and client.auth("secret", "ada") and client.client_setname("billing")
    with pytest.raises(ResponseError):
        client.select(9999)
    proxy.lose_reply(b"INCRBY")
    assert client.incr("counter") == 1
    assert [client.client_info()[field] for field in ("db", "user", "name")] == [3, "ada", "billing"]
    client.quit()
    assert client.incr("counter") == 2
    assert list(clients.connect(node).info("keyspace")) == ["db3"]
    client.reset()
    assert client.get("counter") is None


@pytest.mark.parametrize("transaction", [False, True])
def test_select_in_a_pipeline_outlasts_lost_replies(client, proxy, transaction):
    pipeline = client.pipeline(transaction).select(3)
    for _ in range(120):
        pipeline.incr("counter")
    for _ in range(2):
        proxy.lose_reply(b"EXEC")
    assert pipeline.execute() == [True, *range(1, 121)]
    proxy.lose_reply(b"INCRBY")
    assert client.incr("counter") == 121


def test_the_state_of_a_client_does_not_reach_the_other_clients_of_its_pool(client):
    with client.client() as own:
        own.select(3)
        own.set("key", "value")
    assert client.get("key") is None


def test_hello_keeps_the_login_and_name_of_an_earlier_hello(clients, proxy):
    client = clients.connect(proxy, protocol=2)
    client.execute_command("ACL SETUSER", "ada", "on", ">secret", "+@all", "-client|setname")
    client.execute_command("HELLO", 2, "SETNAME", "auth", "AUTH", "ada", "secret")
    client.execute_command("HELLO", 2)
    proxy.lose_reply(b"PING")
    assert client.ping()
    assert [client.client_info()[field] for field in ("user", "name")] == ["ada", "auth"]


def test_concurrent_changes_of_different_settings_are_both_kept(client, proxy):
    proxy.delay_reply(b"SETNAME", then=lambda: client.select(3))
    client.client_setname("billing")
    assert [client.client_info()[field] for field in ("db", "name")] == [3, "billing"]


def receive(subscriber, count):
    """Returns the type and channel of the next messages, sorted."""
    return sorted((message["type"], message["channel"]) for message in (subscriber.get_message(timeout=None) for _ in range(count)))


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("fault", [signal.SIGKILL, pytest.param(signal.SIGSTOP, marks=pytest.mark.full)], ids=["killed", "frozen"])
def test_subscriptions_move_to_the_next_node(clients, start_node, protocol, fault):
    first, second = start_node(), start_node()
    hosts = ",".join(f"127.0.0.1:{port}" for port in (free_port(), first.port, second.port))
    with clients.from_url(f"redis://{hosts}", protocol=protocol).pubsub() as subscriber:
        subscriber.subscribe(b"\xff", "old")
        subscriber.psubscribe("news.*")
        receive(subscriber, 3)
        first.process.send_signal(fault)
        os.waitid(os.P_PID, first.process.pid, os.WEXITED | os.WSTOPPED | os.WNOWAIT)
        subscriber.unsubscribe("old")
        subscriber.subscribe("new")
        assert receive(subscriber, 4) == [("psubscribe", b"news.*"), ("subscribe", b"new"), ("subscribe", b"\xff"), ("unsubscribe", b"old")]
        assert [clients.connect(second).publish(channel, "text") for channel in ("old", b"\xff", "news.1")] == [0, 1, 1]
        assert receive(subscriber, 2) == [("message", b"\xff"), ("pmessage", b"news.1")]


@pytest.mark.parametrize(("protocol", "permission"), [(2, "+ping"), (3, "+ping"), (2, "-ping")])
def test_the_checks_of_an_idle_subscriber_are_not_messages(clients, node, monkeypatch, protocol, permission):
    monkeypatch.setattr("steadfast._subscriber.CHECK_SHARE", 0.0001)
    monkeypatch.setattr("steadfast._subscriber._LAST_READ_SECONDS", 120)
    client = clients.connect(node, protocol=protocol)
    client.execute_command("ACL SETUSER", "default", permission)
    with client.pubsub() as subscriber:
        subscriber.subscribe("news")
        receive(subscriber, 1)
        client.config_resetstat()
        received = background(receive, subscriber, 1)
        if permission == "+ping":
            wait_until("the node is checked", lambda: client.info("commandstats").get("cmdstat_ping", {}).get("calls", 0) > 2)
        else:
            wait_until("the checks are rejected", lambda: sum(entry["count"] for entry in client.acl_log()) > 2)
        client.publish("news", "text")
        assert received.result() == [("message", b"news")]


def test_a_subscriber_reports_a_long_outage_and_can_then_continue(clients, node, monkeypatch):
    monkeypatch.setattr("steadfast._subscriber._LAST_READ_SECONDS", 120)
    with clients.connect(node, retry_timeout=0.2).pubsub() as subscriber:
        subscriber.subscribe("news")
        receive(subscriber, 1)
        node.kill()
        with pytest.raises(redis.ConnectionError):
            receive(subscriber, 1)
        node.start().wait()
        assert receive(subscriber, 1) == [("subscribe", b"news")]


def test_a_handler_thread_outlives_a_restart(node):
    with steadfast.Redis(port=node.port) as client, contextlib.ExitStack() as cleanup:
        subscriber, messages = client.pubsub(), queue.Queue()
        subscriber.subscribe(news=messages.put)
        thread = subscriber.run_in_thread(sleep_time=0.05, daemon=True)
        cleanup.callback(thread.join)
        cleanup.callback(thread.stop)
        node.kill()
        subscriber.subscribe(sports=messages.put)
        node.start().wait()
        for channel in (b"news", b"sports"):
            wait_until("the thread has subscribed", lambda: client.pubsub_numsub(channel) == [(channel, 1)])
            assert client.publish(channel, "text") == 1
            assert messages.get()["channel"] == channel


def test_a_url_applies_its_login_database_and_options_to_every_node(clients, node):
    clients.connect(node).config_set("requirepass", "a,b@c")
    client = clients.from_url(f"redis://:a,b%40c@[::1]:{free_port()},127.0.0.1:{node.port}/2?client_name=web&retry_timeout=120")
    assert [client.client_info()[field] for field in ("db", "name")] == [2, "web"]


@pytest.mark.parametrize("url", ["a:1,b:1", "redis://a,,b", "redis://a?plain_redis=maybe", "redis://a?retry_timeout=0"])
def test_an_invalid_url_is_rejected(clients, url):
    with pytest.raises(ValueError, match="URL|retry_timeout"):
        clients.from_url(url)


@pytest.mark.parametrize("protocol", [2, 3])
def test_the_commands_of_steadfast_have_methods(clients, node, protocol):
    client = clients.connect(node, protocol=protocol)
    assert client.queue_set("jobs", timeout_ms=600_000, retries=0, dead_letter="failed", db=0) is True
    assert client.queue_list() == [{"pattern": b"jobs", "db": 0, "timeout": 600_000, "retries": 0, "deadletter": b"failed"}]
    client.lpush("jobs", "a")
    client.brpop("jobs")
    assert [job["element"] for job in client.queue_pending("jobs")] == [b"a"]
    assert client.queue_ack() and not client.queue_ack() and client.queue_delete("jobs") and not client.queue_list()

    assert client.feed_set("messages", channels="news.*", maxlen=5) and client.feed_set("changes", events="A", match="report")
    with client.lock("lock") as lock:
        pipeline = client.pipeline().fenced("lock", lock.fencing_token, "SET", "report", "text").publish("news.1", "text")
        assert pipeline.execute() == [True, 0]
    assert (client.xlen("messages"), client.xlen("changes"), client.feed_delete("changes")) == (1, 1, True)
    assert [(feed["key"], feed["maxlen"]) for feed in client.feed_list()] == [(b"messages", 5)]
    with pytest.raises(DataError, match="no fencing token"):
        client.fenced("lock", lock.fencing_token, "SET", "report", "late")


def test_workers_that_share_a_client_do_not_acknowledge_each_other_s_jobs(client):
    client.queue_set("jobs")
    client.lpush("jobs", "a", "b", "c")
    with pytest.raises(RuntimeError, match="crash"), client.queue_job("jobs") as slow:
        for left, value in [(True, "c"), (False, "b")]:
            with client.queue_job(["other", "jobs"], left=left) as job:
                assert len(client.queue_pending("jobs")) == 2
            assert job == steadfast.Job("jobs", value, acknowledged=True)
        raise RuntimeError("crash")
    with client.queue_job("jobs") as job:
        assert job.value == slow.value == "a"
    with client.queue_job("jobs", timeout=0.01) as job:
        assert job is None and not client.queue_pending("jobs")


def test_a_job_reports_whether_it_was_acknowledged(client, proxy):
    client.queue_set("jobs")
    client.lpush("jobs", "a")
    with client.queue_job("jobs") as returned:
        client.client_kill_filter(_type="normal", skipme=True)
        wait_until("the job has returned", lambda: client.llen("jobs"))
    proxy.lose_reply(b"BRPOP")
    proxy.lose_reply(b"ACK")
    with client.queue_job("jobs") as job:
        assert job.value == "a"
    assert (returned.acknowledged, job.acknowledged, client.llen("jobs"), client.queue_pending("jobs")) == (False, True, 0, [])


def test_closing_a_single_connection_client_returns_its_job(client):
    client.queue_set("jobs")
    client.lpush("jobs", "a")
    with client.client() as worker:
        worker.brpop("jobs")
    wait_until("the job has returned", lambda: client.llen("jobs"))


@pytest.mark.parametrize("error", [b"BUSY a script is running", b"TRYAGAIN the disk is full"])
def test_a_rejected_acknowledgement_is_repeated_on_the_connection_of_the_job(client, proxy, error):
    client.queue_set("jobs")
    client.lpush("jobs", "a")
    with client.queue_job("jobs") as job:
        proxy.reject(b"ACK", error)
    assert (job.acknowledged, client.llen("jobs"), client.queue_pending("jobs")) == (True, 0, [])


def test_a_lost_acknowledgement_is_settled_and_not_repeated_on_another_connection(client, proxy):
    client.queue_set("jobs")
    client.lpush("jobs", "a")
    with client.queue_job("jobs") as job:
        proxy.delay_request(b"ACK")
    assert not job.acknowledged and proxy.deliver_delayed().startswith(b"-CANCELLED")
    assert client.brpop("jobs")[1] == "a"


def test_no_command_that_is_repeated_without_once_can_write(node):
    with redis.Redis(port=node.port, protocol=2, decode_responses=True) as client:
        writes = {name.upper() for name, command in client.command().items() if {"write", "may_replicate"} & set(command["flags"])}
    assert "SET" in writes and not writes & _IDEMPOTENT


def test_georadius_with_store_is_not_repeated_as_a_read(clients, proxy):
    client = clients.connect(proxy, plain_redis=True)
    arguments = ("GEORADIUS", "places", 0, 0, 1, "km", "STORE", "near")
    for write in (lambda: client.execute_command(*arguments), client.pipeline().execute_command(*arguments).execute):
        proxy.lose_reply(b"GEORADIUS")
        with pytest.raises(steadfast.OutcomeUnknownError):
            write()


@pytest.mark.parametrize("start", ["start_redis", "start_node"])
def test_plain_redis_works_with_both_servers_and_never_repeats_a_write(clients, start_proxy, request, start):
    proxy = start_proxy(request.getfixturevalue(start)().port)
    client = clients.from_url(f"redis://{proxy.address}?plain_redis=true", socket_timeout=None)
    proxy.reject(b"INCRBY", b"LOADING Redis is loading the dataset in memory")
    assert client.incr("counter") == 1
    assert client.pipeline(False).incr("counter").get("counter").execute() == [2, b"2"]
    for write in (lambda: client.incr("counter"), client.pipeline().incr("counter").execute):
        proxy.lose_reply(b"INCRBY")
        with pytest.raises(steadfast.OutcomeUnknownError):
            write()
    with pytest.raises(ResponseError, match="BUSY"):
        client.eval("redis.call('INCR', KEYS[1]) return redis.error_reply('BUSY printer')", 1, "counter")
    proxy.lose_reply(b"GET")
    assert client.get("counter") == b"5"

    with client.lock("lock", timeout=600) as lock:
        assert lock.fencing_token is None and lock.extend(1) and not client.lock("lock").acquire(blocking=False)
    background(lambda: (wait_for_blocked(client, 1), client.lpush("jobs", "a")))
    with client.queue_job("jobs") as job:
        assert job.value == b"a"


def test_redis_without_the_option_gets_no_write(clients, start_redis):
    server = start_redis()
    client = clients.connect(server)
    for write in (client.pipeline().incr("counter").execute, client.pipeline().incr("counter").execute, client.lock("lock").acquire):
        with pytest.raises(ResponseError, match="plain_redis=True"):
            write()
    assert clients.connect(server, plain_redis=True).dbsize() == 0
