"""Pub/Sub with redis-py (synchronous and asyncio) and with the command-line clients, on one node and on three."""

import asyncio
import subprocess

import pytest
import redis
import redis.asyncio

from harness.processes import wait_until

both_protocols = pytest.mark.parametrize("protocol", [2, 3], ids=["resp2", "resp3"])


@pytest.fixture
def ports(module_ports):
    """The ports of a shared deployment, after the subscriptions of earlier tests have ended."""
    for port in module_ports:
        with connect(port) as client:
            wait_until("no client is subscribed", lambda: has_no_subscribers(client))
    return module_ports


def connect(port, protocol=2):
    return redis.Redis(port=port, protocol=protocol, decode_responses=True)


def has_no_subscribers(client):
    return client.pubsub_channels() == [] and client.pubsub_numpat() == 0 and client.execute_command("PUBSUB", "SHARDCHANNELS") == []


def message(kind, channel, data, pattern=None):
    return {"type": kind, "pattern": pattern, "channel": channel, "data": data}


@both_protocols
def test_subscribe_receive_and_unsubscribe(ports, protocol):
    with connect(ports[0], protocol) as publisher, connect(ports[-1], protocol).pubsub() as pubsub:
        pubsub.subscribe("a", "b")
        pubsub.psubscribe("a*")
        confirmations = [pubsub.get_message(timeout=5) for _ in range(3)]
        assert confirmations == [message("subscribe", "a", 1), message("subscribe", "b", 2), message("psubscribe", "a*", 3)]

        assert publisher.publish("a", "hello") == 2
        assert pubsub.get_message(timeout=5) == message("message", "a", "hello")
        assert pubsub.get_message(timeout=5) == message("pmessage", "a", "hello", "a*")
        assert pubsub.get_message() is None
        assert publisher.pubsub_channels("a*") == ["a"]
        assert publisher.pubsub_numpat() == 1
        assert publisher.pubsub_numsub("a", "b", "c") == [("a", 1), ("b", 1), ("c", 0)]

        pubsub.unsubscribe()
        pubsub.punsubscribe()
        confirmations = {tuple(pubsub.get_message(timeout=5).values())[:3] for _ in range(3)}
        assert confirmations == {("unsubscribe", None, "a"), ("unsubscribe", None, "b"), ("punsubscribe", None, "a*")}
        assert not pubsub.subscribed


def test_ping_while_subscribed(ports):
    """RESP2 only: redis-py 5.0.1 cannot parse the RESP3 reply, even from Redis."""
    with connect(ports[-1]).pubsub() as pubsub:
        pubsub.subscribe("a")
        assert pubsub.get_message(timeout=5) == message("subscribe", "a", 1)
        pubsub.ping("x")
        assert pubsub.get_message(timeout=5) == message("pong", None, "x")


@both_protocols
def test_handlers_in_a_thread_receive_messages_in_order(ports, protocol):
    received = []

    def handle(event):
        received.append((event["channel"], event["data"]))

    with connect(ports[0], protocol) as client, connect(ports[-1], protocol).pubsub() as pubsub:
        pubsub.subscribe(jobs=handle)
        pubsub.psubscribe(**{"other:*": handle})
        thread = pubsub.run_in_thread(sleep_time=0.01)
        try:
            wait_until("both subscriptions exist", lambda: (client.pubsub_numsub("jobs"), client.pubsub_numpat()) == ([("jobs", 1)], 1))
            with client.pipeline() as pipe:
                for number in range(50):
                    pipe.publish("jobs", number).publish("other:x", number)
                assert pipe.execute() == [1] * 100
            wait_until("the handler has received 100 messages", lambda: len(received) >= 100, timeout=30)
        finally:
            thread.stop()
            thread.join()
        assert received == [(channel, str(number)) for number in range(50) for channel in ("jobs", "other:x")]
        wait_until("both subscriptions have ended", lambda: has_no_subscribers(client))


@both_protocols
def test_shard_channels_are_separate_from_channels(ports, protocol):
    with connect(ports[0], protocol) as client, client.pubsub() as pubsub:
        pubsub.ssubscribe("s")
        assert pubsub.get_message(timeout=5) == message("ssubscribe", "s", 1)
        assert client.execute_command("SPUBLISH", "s", "x") == 1
        assert client.publish("s", "x") == 0
        assert client.execute_command("PUBSUB", "SHARDNUMSUB", "s") == ["s", 1]
        assert pubsub.get_message(timeout=5) == message("smessage", "s", "x")


@both_protocols
def test_asyncio_subscribers_receive_concurrent_messages_in_the_same_order(ports, protocol):
    payloads = [str(number) for number in range(100)]

    async def receive_all(pubsub):
        received = []
        async for event in pubsub.listen():
            if event["type"] in ("message", "pmessage"):
                received.append(event["data"])
            if len(received) == len(payloads):
                break
        return received

    async def publish_and_receive():
        clients = [redis.asyncio.Redis(port=port, protocol=protocol, decode_responses=True) for port in ports]
        try:
            async with clients[-1].pubsub() as by_name, clients[0].pubsub() as by_pattern:
                await by_name.subscribe("chat")
                await by_pattern.psubscribe("ch?t")
                assert (await by_name.get_message(timeout=5))["type"] == "subscribe"
                assert (await by_pattern.get_message(timeout=5))["type"] == "psubscribe"
                readers = asyncio.gather(receive_all(by_name), receive_all(by_pattern))
                publishes = [clients[index % len(clients)].publish("chat", payload) for index, payload in enumerate(payloads)]
                assert await asyncio.gather(*publishes) == [2] * len(payloads)
                return await asyncio.wait_for(readers, 30)
        finally:
            for client in clients:
                await client.aclose()

    first, second = asyncio.run(publish_and_receive())
    assert first == second
    assert sorted(first, key=int) == payloads


@pytest.mark.parametrize("tool", ["redis-cli", "steadfast-cli"])
def test_command_line_subscriber(ports, tool, binary, processes, require):
    require("redis-cli")
    program = ["redis-cli"] if tool == "redis-cli" else [binary, "cli"]
    subscriber = processes.start([*program, "-p", ports[-1], "subscribe", "cli"], stdout=subprocess.PIPE, text=True)
    with connect(ports[0]) as client, subscriber.stdout as output:
        wait_until("the tool has subscribed", lambda: client.publish("cli", "hello") == 1)
        assert [output.readline().strip() for _ in range(6)] == ["subscribe", "cli", "1", "message", "cli", "hello"]
        subscriber.kill()
        wait_until("the subscription has ended", lambda: client.pubsub_numsub("cli") == [("cli", 0)])
