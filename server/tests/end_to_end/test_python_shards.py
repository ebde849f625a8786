"""`RedisCluster` in server/python-client gives on a sharded deployment what `Redis` gives on one group."""

import collections
import contextlib
import itertools
import math
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
import steadfast
import steadfast._shards
from redis.exceptions import DataError, ResponseError, WatchError
from steadfast._keys import first_key

from harness.clients import background, wait_for_blocked
from harness.moves import Move
from harness.processes import free_port, wait_until
from harness.shards import Shards, key_slot

INCREMENT = "return redis.call('INCR', KEYS[1])"
LIBRARY = "#!lua name=library\nredis.register_function('name', function(keys) return keys[1] end)"


def in_default_tier_only_with(kind, major_version):
    """Marks a long test as `full`, except with one kind of client and one version of redis-py."""
    marks = {name: [] if (name, redis.VERSION[0]) == (kind, major_version) else [pytest.mark.full] for name in ("threads", "asyncio")}
    return pytest.mark.parametrize("clients", [pytest.param(name, marks=marks[name]) for name in marks], indirect=True)


@pytest.fixture(scope="module")
def shared_shards(module_processes, binary):
    return Shards(module_processes, binary, size=1)


@pytest.fixture
def plain(shared_shards):
    """A redis-py client for the node of each shard, connected directly."""
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(redis.Redis(port=port, socket_timeout=None, decode_responses=True)) for port in shared_shards.ports]


@pytest.fixture
def shards(shared_shards, plain):
    """Three empty shards of one node each."""
    for node in plain:
        node.flushall()
        node.script_flush()
    return shared_shards


@pytest.fixture
def start_proxies(start_proxy, monkeypatch):
    """A function that starts a proxy for each node. The clients use the proxies in place of the announced addresses."""

    def start(shards):
        proxies, copy_pool = {port: start_proxy(port) for port in shards.ports}, steadfast._shards.copy_pool
        monkeypatch.setattr("steadfast._shards.copy_pool", lambda pool, host, port: copy_pool(pool, host, proxies[port].port))
        return list(proxies.values())

    return start


@pytest.fixture
def proxies(start_proxies, shards):
    return start_proxies(shards)


@pytest.fixture
def client(clients, proxies, monkeypatch):
    """A client that reaches the shards through `proxies`, and that corrects its layout only after MOVED."""
    monkeypatch.setattr("steadfast._shards._REFRESH_INTERVAL_SECONDS", math.inf)
    return clients.connect(proxies[0], sharded=True, decode_responses=True)


def make_layout_stale(client):
    """Makes a client believe that each slot belongs to the next shard, as if all slots had moved since."""
    nodes = client._nodes
    owners = nodes.layout.shards
    ranges = [(first, last, owners[(owners.index(owner) + 1) % 3]) for first, last, owner in nodes.layout._ranges]
    nodes.layout = steadfast._shards.Layout(ranges)


def redirects(plain):
    return [node.info("errorstats").get("errorstat_MOVED") for node in plain]


@contextlib.contextmanager
def expect_redirect(plain):
    before = redirects(plain)
    yield
    assert redirects(plain) != before


@in_default_tier_only_with("threads", 5)
def test_counts_and_locks_are_exact_while_replies_are_lost_and_each_leader_is_killed(clients, processes, binary, start_proxies):
    shards = Shards(processes, binary)
    proxies = start_proxies(shards)
    for proxy in proxies:
        proxy.lose_every_reply(b"INCRBY", period=40)
    client = clients.connect(shards[0].leader(), sharded=True)
    counters, locks = ([shard.key(prefix) for shard in shards] for prefix in ("counter", "lock"))
    counts, tokens, holders = collections.defaultdict(list), collections.defaultdict(list), {name: threading.Lock() for name in locks}

    def work(number, victim):
        if number == 100 and victim:
            victim.kill()  # the other threads have requests in flight
        counter, name = counters[number % 3], locks[number % 3]
        counts[counter].append(client.incr(counter) if number % 2 else client.pipeline().incr(counter).execute()[0])
        if number % 4 == 0:
            with client.lock(name, timeout=600) as lock:
                assert holders[name].acquire(blocking=False), "the lock has two holders"
                tokens[name].append(lock.fencing_token)
                assert client.fenced(name, lock.fencing_token, "INCR", f"{{{name}}}:holders") == len(tokens[name])
                holders[name].release()

    with ThreadPoolExecutor(12) as threads:
        for shard in shards:
            victim = shard.leader()
            list(threads.map(work, range(240), [victim] * 240))
            victim.start().wait()
    assert all(any(proxy.lost_replies for proxy in proxies[index : index + 3]) for index in (0, 3, 6))
    for counter, name in zip(counters, locks):
        assert (sorted(counts[counter]), client.get(counter)) == (list(range(1, 241)), b"240")
        assert len(tokens[name]) == 60 and tokens[name] == sorted(set(tokens[name]))


def test_the_first_key_of_every_command_is_the_one_that_the_server_finds(plain):
    def walk(entries):
        for name, arity, flags, first, *_, subcommands in entries:
            yield from walk(subcommands) if subcommands else [(name.upper().split("|"), arity, first or "movablekeys" in flags)]

    connection = plain[0].connection_pool.make_connection()

    def call(*command):
        connection.send_command(*command)
        return connection.read_response()

    commands = list(walk(call("COMMAND")))
    assert len(commands) > 300
    special = {"FENCED": ["a", "1", "GET", "b"], "ONCE": ["a", "1", "GET", "b"], "XREAD": ["COUNT", "1", "STREAMS", "a", "0"]}
    special["XREADGROUP"] = ["GROUP", "STREAMS", "STREAMS", "STREAMS", "a", "0"]
    wrong = []
    for name, arity, has_keys in commands:
        # Each argument is distinct, and is also a valid count of keys.
        command = [*name, *special.get(name[0], map(str, range(1, 1 + (arity - len(name) if arity > 0 else 12))))]
        if name[0] in ("SPUBLISH", "SSUBSCRIBE", "SUNSUBSCRIBE"):
            expected = command[1]
        else:
            expected = call("COMMAND", "GETKEYS", *command)[0] if has_keys else None
        if first_key(command) != expected:
            wrong.append(command)
    connection.disconnect()
    assert wrong == []


@pytest.mark.parametrize("is_stale", [False, True], ids=["current", "stale"])
def test_a_request_with_an_unknown_outcome_is_repeated_or_settled_on_its_shard(client, shards, proxies, plain, is_stale):
    key, proxy = shards[1].key("counter"), proxies[1]
    move = (lambda: make_layout_stale(client)) if is_stale else (lambda: None)
    check = (lambda: expect_redirect(plain)) if is_stale else contextlib.nullcontext
    for count, write in enumerate([lambda: client.incr(key), lambda: client.pipeline().incr(key).execute()[0]], start=1):
        with check():
            proxy.lose_reply(b"INCRBY", then=move)
            assert write() == count
    # A transaction with WATCH is settled, not repeated. Another shard would report it as cancelled.
    with check(), client.pipeline() as pipeline:
        pipeline.watch(key)
        pipeline.multi()
        proxy.lose_reply(b"EXEC", then=move)
        assert pipeline.incr(key).execute() == [3]
    for error in (b"TRYAGAIN later", b"CLUSTERDOWN no slots", b"MOVED %d 127.0.0.1:1" % key_slot(key)):
        proxy.delay_request(b"INCRBY")
        proxy.reject(b"INCRBY", b"OOM no memory")
        proxy.reject(b"KEY", error)
        client.incr(key)
        assert proxy.deliver_delayed().startswith(b"-ERR")
    assert plain[1].get(key) == "6"


def test_every_kind_of_request_follows_a_redirect(client, shards, plain):
    key = shards[2].key("key")
    client.set(key, 0)
    requests = [
        (lambda: client.incr(key), 1),
        (lambda: client.get(key), "1"),
        (client.pipeline().incr(key).incr(key).execute, [2, 3]),
        (client.pipeline().get(key).execute, ["3"]),
        (client.pipeline(False).incr(key).get(key).execute, [4, "4"]),
        (lambda: client.execute_command("ONCE", f"own-{id(client)}", 1, "INCR", key), 5),
        (lambda: client.publish(key, "text"), 0),
        (lambda: client.lock(f"{{{key}}}:lock").acquire(blocking=False), True),
    ]
    for request, reply in requests:
        make_layout_stale(client)
        with expect_redirect(plain):
            assert request() == reply


def test_a_write_without_keys_is_applied_once(client, shards, proxies, plain):
    channel, feed = shards[1].key("channel"), shards[1].key("feed")
    with pytest.raises(ResponseError, match="LOCAL"):
        client.feed_set(feed, channels="*")
    assert client.feed_set(feed, channels="*", local=True) and [row["key"] for row in client.feed_list()] == [feed]
    proxies[1].lose_reply(b"PUBLISH")
    proxies[1].reject(b"PUBLISH", b"OOM no memory")
    client.publish(channel, "first")
    proxies[1].lose_reply(b"EXEC")
    client.pipeline(False).publish(channel, "second").publish(channel, "third").execute()
    assert [entry["message"] for _, entry in client.xrange(feed)] == ["first", "second", "third"]
    assert client.feed_delete(feed) and client.eval("return 7", 0) == 7


def test_a_transaction_stays_in_one_slot(client, shards, plain):
    key, neighbor, other = shards[1].key("key"), shards[1].key("neighbor"), shards[2].key("key")
    for second in (neighbor, other):
        with pytest.raises(ResponseError, match="CROSSSLOT"):
            client.pipeline().incr(key).incr(second).execute()
        with pytest.raises(ResponseError, match="same slot"):
            client.mset({key: 1, second: 1})
        with pytest.raises(ResponseError, match="CROSSSLOT"), client.pipeline() as pipeline:
            pipeline.watch(key)
            pipeline.multi()
            pipeline.incr(second).execute()
    with pytest.raises(DataError, match="FLUSHALL concerns all shards"):
        client.pipeline().incr(key).flushall().execute()
    with pytest.raises(ResponseError, match="Command # 2 .*wrong number of arguments"):
        client.pipeline().incr(key).execute_command("GET").execute()
    assert client.dbsize() == 0

    with pytest.raises(WatchError), client.pipeline() as pipeline:
        pipeline.watch(key)
        assert pipeline.ping() and pipeline.get(key) is None and pipeline.publish(other, "text") == 0
        plain[1].set(key, 10)
        pipeline.multi()
        pipeline.publish(other, "text").execute()
    for watched in (key, other):  # at least one is not in the shard of the session
        with client.pipeline() as pipeline:
            pipeline.watch(watched)
            pipeline.multi()
            assert pipeline.publish("news", "text").execute() == [0]


def test_a_pipeline_spans_shards_and_keeps_its_order(client, shards, proxies):
    keys = [shard.key("counter") for shard in shards]
    pipeline, script = client.pipeline(transaction=False), client.register_script(INCREMENT)
    for key in keys * 2:
        pipeline.incr(key).get(key)
        script(keys=[key], client=pipeline)
    for proxy in proxies:
        proxy.lose_reply(b"EXEC")
    *replies, error, size = pipeline.mget(keys).dbsize().execute(raise_on_error=False)
    assert replies == [1, "1", 2] * 3 + [3, "3", 4] * 3
    assert "same slot" in str(error) and size == 3


@pytest.mark.parametrize("protocol", [2, 3])
def test_commands_for_all_shards_give_complete_results(clients, shards, plain, protocol):
    client = clients.connect(shards.nodes[2], sharded=True, decode_responses=True, protocol=protocol, db=2)
    keys = sorted(f"{{{shard.key('tag')}}}{number}" for shard in (shards[0], shards[2]) for number in range(20))
    for _, group in itertools.groupby(keys, key_slot):
        client.mset(dict.fromkeys(group, 1))
    cursor, scanned = client.scan(count=7)
    while cursor:
        cursor, batch = client.scan(cursor, count=7)
        scanned += batch
    assert (sorted(client.keys()), sorted(scanned), client.dbsize()) == (keys, keys, 40)

    sha = client.script_load(INCREMENT)
    assert [node.script_exists(sha) for node in plain] == [[True]] * 3 and client.script_exists(sha) == [True]
    plain[1].script_flush()
    assert client.script_exists(sha) == [False]
    assert client.function_load(LIBRARY) == "library" and [client.fcall("name", 1, key) for key in keys[::39]] == keys[::39]
    plain[0].function_delete("library")
    with pytest.raises(steadfast.OutcomeUnknownError, match="succeeded on 2 of 3 shards"):
        client.function_delete("library")
    with pytest.raises(ResponseError, match="not found"):
        client.function_delete("library")
    for call in (client.randomkey, client.pubsub_channels, lambda: client.fenced("lock", 1, "FLUSHALL")):
        with pytest.raises(DataError, match="only one shard"):
            call()
    assert client.flushdb() and [node.info("keyspace") for node in plain] == [{}] * 3


def test_commands_for_all_shards_fail_if_slots_move_meanwhile(client, monkeypatch):
    cursor, _ = client.scan()
    update, moves = steadfast._shards.Shards.update, itertools.count(1)

    def update_with_moved_slots(self, reply):
        first, second, third = sorted(reply)
        count = next(moves)
        return update(self, [first, [second[0], second[1] + count, *second[2:]], [third[0] + count, *third[1:]]])

    monkeypatch.setattr("steadfast._shards.Shards.update", update_with_moved_slots)
    for read in (lambda: client.scan(cursor), client.keys):
        with pytest.raises(ResponseError, match="slots have moved"):
            read()
    with pytest.raises(steadfast.OutcomeUnknownError, match="slots have moved"):
        client.flushall()
    assert client.script_load(INCREMENT)  # it has reached every shard, whatever their slots are


def test_a_waiting_lock_checks_its_shard_and_recovers_a_lost_grant(clients, client, shards, proxies, plain, monkeypatch):
    monkeypatch.setattr("steadfast._once.CHECK_SHARE", 0.002)
    name = shards[1].key("lock")
    holder, waiter = client.lock(name, timeout=600, thread_local=False), client.lock(name, timeout=600, thread_local=False)
    assert holder.acquire()
    stale_token = holder.fencing_token
    acquired = background(waiter.acquire)
    wait_for_blocked(plain[1], 1)
    checked = threading.Event()
    proxies[1].delay_reply(b"BLOCKED\r\n$3\r\nKEY", then=checked.set)
    wait_until("the waiter has checked its request", checked.is_set)
    holder.release()
    assert acquired.result() and waiter.fencing_token > stale_token
    with pytest.raises(ResponseError, match="^FENCED"):
        client.fenced(name, stale_token, "SET", f"{{{name}}}:report", "late")
    waiter.release()
    proxies[1].withhold_reply(b"BSETNX")
    assert holder.acquire() and client.fence(name, holder.local.token) == holder.fencing_token


def test_a_grant_whose_reply_is_lost_is_released_after_a_redirect(client, shards, proxies, plain):
    name = shards[1].key("lock")
    client.set(name, "holder")
    make_layout_stale(client)
    proxies[2].reject(b"BSETNX", b"NOREPLY the ONCE request has run")
    with expect_redirect(plain), pytest.raises(steadfast.ReplyLostError):
        client.lock(name).acquire(token="holder")
    assert plain[1].get(name) is None


def test_a_job_is_acknowledged_on_the_connection_that_popped_it(client, shards, proxies, plain):
    queues = [shard.key("jobs") for shard in shards]
    assert client.queue_set("jobs*") and all(node.execute_command("QUEUE", "LIST") for node in plain)
    for queue, proxy in zip(queues, proxies):
        client.lpush(queue, "a", "b")
        proxy.lose_reply(b"BRPOP")
        proxy.lose_reply(b"ACK")
        with client.queue_job(queue) as job:
            assert len(client.queue_pending(queue)) == 1
            make_layout_stale(client)
        assert job == steadfast.Job(queue, "a", acknowledged=True)

    with client.client() as worker:
        assert [worker.brpop(queue)[1] for queue in queues] == ["b"] * 3
        assert [len(client.queue_pending(queue)) for queue in queues] == [1] * 3
        with pytest.raises(DataError, match="name of its queue"):
            worker.queue_ack()
        assert worker.queue_ack(queues[1])
    wait_until("the other jobs have returned", lambda: [client.llen(queue) for queue in queues] == [1, 0, 1])
    assert client.queue_delete("jobs*") and not any(node.execute_command("QUEUE", "LIST") for node in plain)


def receive(subscriber):
    message = subscriber.get_message(timeout=None)
    return message["type"], message["channel"]


@pytest.mark.parametrize("clients", ["threads"], indirect=True)  # the asyncio PubSub of redis-py 5 has no shard channels
def test_a_subscriber_moves_to_the_shard_of_its_shard_channel(client, shards, plain):
    with client.pubsub() as subscriber:
        subscriber.subscribe("news")
        assert receive(subscriber) == ("subscribe", "news")
        other = next(shard for shard, node in zip(shards, plain) if node.pubsub_numsub("news") == [("news", 0)])
        subscriber.ssubscribe(channel := other.key("channel"))
        assert [receive(subscriber), receive(subscriber)] == [("subscribe", "news"), ("ssubscribe", channel)]
        with pytest.raises(DataError, match="one slot"):
            subscriber.ssubscribe("another slot")
        assert client.spublish(channel, "text") == 1 and receive(subscriber) == ("smessage", channel)


@pytest.fixture
def move(shards):
    """A function that moves the slot of a key from the second shard to the third. The slot returns after the test."""
    moved = set()

    def run(slot, source, target):
        started = Move(slot, source, target)
        started.start()
        started.wait()

    def move_key(key):
        moved.add(key_slot(key))
        run(key_slot(key), shards[1], shards[2])

    yield move_key
    for slot in moved:
        run(slot, shards[2], shards[1])
    shards.wait()


def test_a_request_whose_reply_is_lost_is_not_applied_again_after_its_slot_has_moved(client, shards, proxies, plain, move):
    repeated, settled, delayed = (shards[1].key(prefix) for prefix in ("repeated", "settled", "delayed"))
    proxies[1].lose_reply(b"INCRBY", then=lambda: move(repeated))
    assert client.incr(repeated) == 1
    with client.pipeline() as pipeline:
        pipeline.watch(settled)
        pipeline.multi()
        proxies[1].lose_reply(b"EXEC", then=lambda: move(settled))
        assert pipeline.incr(settled).execute() == [1]
    proxies[1].delay_request(b"INCRBY")
    assert client.incr(delayed) == 1
    move(delayed)
    assert proxies[1].deliver_delayed().startswith(b"-MOVED")
    assert [plain[2].get(key) for key in (repeated, settled, delayed)] == ["1"] * 3


def test_a_lock_keeps_its_holder_and_its_waiter_when_its_slot_moves(client, shards, plain, move):
    name = shards[1].key("lock")
    holder, waiter = client.lock(name, timeout=600, thread_local=False), client.lock(name, timeout=600, thread_local=False)
    assert holder.acquire()
    token, acquired = holder.fencing_token, background(waiter.acquire)
    wait_for_blocked(plain[1], 1)
    move(name)
    wait_for_blocked(plain[2], 1)
    assert client.fenced(name, token, "INCR", f"{{{name}}}:holders") == 1 and holder.extend(1)
    holder.release()
    assert acquired.result() and waiter.fencing_token > token


def test_a_job_is_delivered_again_only_if_its_own_queue_moves(client, shards, plain, move):
    queue, staying, other = shards[1].key("jobs"), shards[1].key("jobs-staying"), shards[1].key("other")
    assert client.queue_set("jobs*") and client.lpush(queue, "a") and client.lpush(staying, "b")
    with client.queue_job(queue) as job:
        move(queue)
    assert job == steadfast.Job(queue, "a", acknowledged=False)
    with client.queue_job(queue) as job:
        assert [row["deliveries"] for row in client.queue_pending(queue)] == [1]
    assert job == steadfast.Job(queue, "a", acknowledged=True)

    with client.client() as worker:
        assert worker.brpop(staying)[1] == "b"
        move(other)
        with expect_redirect(plain):
            assert worker.incr(other) == 1
        assert worker.queue_ack(staying)
    assert client.queue_delete("jobs*")


def test_blocked_pops_and_stream_readers_follow_their_slot(client, shards, plain, move):
    tag = shards[1].key("tag")
    queue, stream = f"{{{tag}}}:queue", f"{{{tag}}}:stream"
    client.xgroup_create(stream, "group", mkstream=True)
    popped = background(client.blpop, queue)
    reads = [background(lambda: client.xread({stream: 0}, block=0))]
    reads.append(background(lambda: client.xreadgroup("group", "reader", {stream: ">"}, block=0)))
    wait_for_blocked(plain[1], 3)
    move(tag)
    wait_for_blocked(plain[2], 3)
    client.pipeline().rpush(queue, "element").xadd(stream, {"field": "value"}, "1-1").execute()
    assert popped.result()[1] == "element"
    assert [read.result() for read in reads] == [[[stream, [("1-1", {"field": "value"})]]]] * 2


@pytest.mark.parametrize("clients", ["threads"], indirect=True)
@pytest.mark.parametrize("has_push_handler", [False, True], ids=["resp2", "push_handler"])
def test_a_subscriber_follows_the_slot_of_its_shard_channel(clients, shards, move, has_push_handler):
    client = clients.connect(shards.nodes[0], sharded=True, decode_responses=True, protocol=3 if has_push_handler else 2)
    channel, pushed = shards[1].key("channel"), []
    with client.pubsub(push_handler_func=pushed.append if has_push_handler else None) as subscriber:

        def next_type():
            if not has_push_handler:
                return wait_until("a message arrives", lambda: subscriber.get_message(timeout=1))["type"]
            wait_until("the handler gets a message", lambda: subscriber.get_message(timeout=1) or pushed)
            return pushed.pop(0)[0]

        subscriber.ssubscribe(channel)
        assert next_type() == "ssubscribe"
        move(channel)
        assert [next_type(), next_type()] == ["sunsubscribe", "ssubscribe"]
        assert client.spublish(channel, "text") == 1 and next_type() == "smessage"
        subscriber.sunsubscribe(channel)
        assert next_type() == "sunsubscribe" and client.spublish(channel, "text") == 0


@in_default_tier_only_with("threads", 8)
def test_a_client_of_a_removed_shard_finds_all_keys_and_all_events(clients, processes, binary):
    shards = Shards(processes, binary, count=2, size=1)
    removed = shards[1]
    feed, key, other = removed.key("feed"), removed.key("key"), shards[0].key("other")
    client = clients.connect(removed.nodes[0], sharded=True, decode_responses=True)
    assert client.feed_set(feed, events="$", local=True) and client.set(key, "before")
    shards.remove(removed)
    shards.move(key_slot(other), shards.add())  # the removed shard does not hear of this
    assert client.set(key, "after") and client.set(other, "value")
    assert sorted(client.keys("[ko]*")) == [key, other]
    # The stream of the removed shard has moved, and each other shard has its own feed.
    streams = {feed, *(row["key"] for row in client.feed_list())}
    assert sorted(entry["key"] for name in streams for _, entry in client.xrange(name)) == [key, key, other]


@in_default_tier_only_with("asyncio", 8)
def test_a_dead_shard_affects_only_the_requests_that_need_it(clients, processes, binary):
    shards = Shards(processes, binary, size=1, create=False)
    with pytest.raises(ResponseError, match="CLUSTERDOWN"):
        clients.connect(shards.nodes[0], sharded=True, retry_timeout=0.1).incr("counter")
    shards.create()
    client, impatient = (clients.connect(shards.nodes[0], sharded=True, retry_timeout=seconds) for seconds in (120, 0.5))
    key, channel = shards[1].key("key"), shards[2].key("channel").encode()
    assert client.incr(key) == 1 and impatient.dbsize() == 1
    with clients.connect(shards.nodes[0], sharded=True).pubsub() as subscriber:
        subscriber.subscribe(channel)
        assert receive(subscriber) == ("subscribe", channel)
        shards[0].kill()
        assert receive(subscriber) == ("subscribe", channel)
        client.publish(channel, "text")
        assert receive(subscriber) == ("message", channel)
    with client.lock(f"{{{key}}}:lock"):
        assert client.register_script(INCREMENT)(keys=[key]) == 2 and client.ping()
    with pytest.raises(redis.ConnectionError):
        impatient.keys()
    with pytest.raises(steadfast.OutcomeUnknownError, match="FLUSHALL has succeeded on . of 3 shards"):
        impatient.flushall()
    waiting = background(client.incr, shards[0].key("key"))
    shards[0].start()
    assert waiting.result() == 1


def test_the_client_for_one_group_refuses_a_shard(clients, shards, plain):
    client, key = clients.connect(shards.nodes[0]), shards[0].key("key")
    for request in (lambda: client.incr(key), client.keys, client.pipeline().get(key).execute, client.lock(key).acquire):
        with pytest.raises(ResponseError, match="Use steadfast.RedisCluster"):
            request()
    assert plain[0].dbsize() == 0


def test_the_login_and_the_connection_state_apply_to_every_shard(shards, plain):
    keys = [shard.key("app:") for shard in shards]
    with steadfast.RedisCluster(port=shards.ports[1]) as admin:
        admin.execute_command("ACL SETUSER", "ada", "on", ">secret", "~app:*", "&*", "+@all")
    with steadfast.RedisCluster.from_url(f"redis://ada:secret@127.0.0.1:{free_port()},127.0.0.1:{shards.ports[2]}/3") as client:
        assert [client.incr(key) for key in keys] == [1] * 3 and client.select(4) and [client.incr(key) for key in keys] == [1] * 3
        for shard in shards:
            with pytest.raises(redis.exceptions.NoPermissionError):
                client.get(shard.key("other"))
    assert [list(node.info("keyspace")) for node in plain] == [["db3", "db4"]] * 3
    with pytest.raises(ValueError, match="plain_redis"):
        steadfast.RedisCluster(plain_redis=True)
