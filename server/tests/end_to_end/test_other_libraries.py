"""Dramatiq, limits, Django Channels and huey with the latest redis-py, used as in their documentation."""

import asyncio

import limits
import pytest
import redis
from channels_redis.core import RedisChannelLayer
from channels_redis.pubsub import RedisPubSubChannelLayer
from dramatiq.results.backends import RedisBackend
from huey import PriorityRedisHuey, RedisExpireHuey, RedisHuey
from limits.strategies import FixedWindowRateLimiter, MovingWindowRateLimiter, SlidingWindowCounterRateLimiter

from apps.dramatiq_actors import double_actor
from harness.job_workers import dramatiq_worker
from harness.nodes import Server

JOBS = 100
TIMEOUT_SECONDS = 60


@pytest.fixture
def url(processes, binary):
    """The URL of a single node that is started like redis-server, without the `server` subcommand."""
    return f"redis://127.0.0.1:{Server(processes, [binary]).start().wait().port}/0"


def test_dramatiq_returns_results_of_immediate_and_delayed_messages(url, processes):
    """https://dramatiq.io/guide.html"""
    double = double_actor(url)
    # The default socket timeout of redis-py is shorter than a worker may need to start, and would end the blocking read of a result.
    backend = RedisBackend(client=redis.Redis.from_url(url, socket_timeout=None))
    with dramatiq_worker(processes, "set_up_double", REDIS_URL=url):
        messages = [double.send(number) for number in range(JOBS)]
        messages.append(double.send_with_options(args=(JOBS,), delay=300))
        results = [message.get_result(backend=backend, block=True, timeout=TIMEOUT_SECONDS * 1000) for message in messages]
    assert results == [2 * number for number in range(JOBS + 1)]


@pytest.mark.parametrize("strategy", [FixedWindowRateLimiter, MovingWindowRateLimiter, SlidingWindowCounterRateLimiter])
def test_limits_rejects_requests_above_the_rate(url, strategy):
    """https://limits.readthedocs.io/"""
    limiter, rate = strategy(limits.storage.storage_from_string(url)), limits.parse("5/hour")
    assert [limiter.hit(rate, "user") for _ in range(7)] == [True] * 5 + [False] * 2
    assert limiter.get_window_stats(rate, "user").remaining == 0


@pytest.mark.parametrize("layer_class", [RedisChannelLayer, RedisPubSubChannelLayer])
def test_channels_delivers_a_group_message(url, layer_class):
    """https://channels.readthedocs.io/en/latest/topics/channel_layers.html"""
    message = {"type": "chat.message", "text": "hello"}

    async def send_and_receive():
        layer = layer_class(hosts=[url])
        channel = await layer.new_channel()
        await layer.group_add("chat", channel)
        await layer.group_send("chat", message)
        received = await asyncio.wait_for(layer.receive(channel), TIMEOUT_SECONDS)
        await layer.group_discard("chat", channel)
        await layer.flush()
        return received

    assert asyncio.run(send_and_receive()) == message


@pytest.mark.parametrize("huey_class", [RedisHuey, PriorityRedisHuey, RedisExpireHuey], ids=["list", "priority", "expiring"])
def test_huey_executes_a_task_and_stores_its_result(url, huey_class):
    """https://huey.readthedocs.io/"""
    huey = huey_class("tasks", url=url)

    @huey.task()
    def add(a, b):
        return a + b

    result = add(1, 2)
    huey.execute(huey.dequeue())
    assert result.get(blocking=True, timeout=TIMEOUT_SECONDS) == 3
