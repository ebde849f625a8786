#!/usr/bin/env python3
"""Compares the server CPU time of Lua scripts on Steadfast and on a redis-server or valkey-server (the peer).

Both servers sync their log every second and alternate on one core; the clients run on another. The load generator sends the short scripts
on 50 connections in pipelines of 16. BullMQ, Dramatiq and limits send their own scripts on 50 connections; of these, only BullMQ's addBulk
uses pipelines. Each row shows the CPU microseconds per request, job or hit: Steadfast's median, the peer's median, and the median ratio
with its range (see compare.py). A row is marked with `!` if the ratio is above its goal.

Run this script with the Python environment that `.ci/install benchmarks` creates in target/tools/python-bench."""

import asyncio
import contextlib
import math
import os
import statistics
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import bullmq
import dramatiq
import limits
import redis
from dramatiq.brokers.redis import RedisBroker

import common
import compare
from common import Client, Processes, cpu_seconds

CONNECTIONS, PIPELINE = 50, 16
GOAL, LOCK_RELEASE_GOAL = 1.2, 1.0
PAYLOAD = {"user": 12345, "template": "welcome", "to": "someone@example.com"}

SLIDING_WINDOW = """local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]
redis.call('ZREMRANGEBYSCORE', KEYS[1], 0, now - ARGV[1] * 1000000)
if redis.call('ZCARD', KEYS[1]) >= tonumber(ARGV[2]) then
    return 0
end
redis.call('ZADD', KEYS[1], now, string.format('%d-%s', now, ARGV[3]))
redis.call('EXPIRE', KEYS[1], ARGV[1])
return 1"""
MESSAGE_PACK = """local job = cmsgpack.unpack(cmsgpack.pack({id = ARGV[1], attempts = 3, tags = {'mail', 'urgent'}}))
return redis.call('HSET', KEYS[1], 'id', job.id, 'attempts', job.attempts)"""
COUNTERS = """for _, key in ipairs(KEYS) do
    redis.call('INCR', key)
    redis.call('EXPIRE', key, ARGV[1])
end
return #KEYS"""
# Each script, its arguments for the load generator, and the divisor of --units.
SCRIPTS = {
    "cjson.encode": ("return cjson.encode({n=1})", "0", 1),
    "cmsgpack and HSET": (MESSAGE_PACK, "1 job:__rand__ __rand__", 2),
    "sliding window": (SLIDING_WINDOW, "1 window:__rand__ 60 100 __rand__", 2),
    "INCR and EXPIRE": (COUNTERS, "3 second:__unit__ minute:__unit__ hour:__unit__ 60", 2),
    "sum of 2000 numbers": ("local sum = 0 for i = 1, 2000 do sum = sum + i end return sum", "0", 4),
    "lock release": (compare.RELEASE, "1 lock:__unit__ token", 1),
}


def short_script(name, options, server):
    script, arguments, divisor = SCRIPTS[name]
    units, keys, flags = max(options.units // divisor, 1), options.keys, ["--connections", CONNECTIONS, "--pipeline", PIPELINE]
    with contextlib.closing(Client(server.port)) as client:
        sha = client.call("SCRIPT", "LOAD", script)
    if name == "lock release":  # each lock is released exactly once
        compare.fill(options, server, units, "SET lock:__unit__ token")
        keys, flags = units, [*flags, "--fill"]
    return compare.load(options, server, f"EVALSHA {sha} {arguments}", units, *flags, keys=keys)


@contextlib.contextmanager
def measured(server, units):
    """Yields a dict, whose `cpu` is the server's CPU microseconds per unit once the block has ended."""
    result, before = {}, cpu_seconds(server)
    yield result
    result["cpu"] = 1e6 * (cpu_seconds(server) - before) / units


def url(server):
    return f"redis://127.0.0.1:{server.port}"


def in_threads(server, steps, repeats):
    """Calls each step `repeats` times in a thread of its own, and measures that. An earlier call connects and loads the scripts."""
    with ThreadPoolExecutor(len(steps)) as pool:
        list(pool.map(lambda step: step(), steps))
        with measured(server, len(steps) * repeats) as result:
            list(pool.map(lambda step: [step() for _ in range(repeats)], steps))
    return result


def limits_hit(strategy, options, server):
    rate = limits.parse("1000/minute")

    def hit(limiter, user):
        assert limiter.hit(rate, str(user))

    limiters = [strategy(limits.storage.storage_from_string(url(server))) for _ in range(CONNECTIONS)]
    return in_threads(server, [partial(hit, limiter, user) for user, limiter in enumerate(limiters)], min(options.jobs, 999))


def plain_incr(options, server):
    """Measures a request without a script, sent in the same way as the requests of the `limits` library."""
    clients = [redis.Redis.from_url(url(server)) for _ in range(CONNECTIONS)]
    return in_threads(server, [partial(client.incr, f"counter{user}") for user, client in enumerate(clients)], options.jobs)


def dramatiq_message(options, server):
    """Enqueues, fetches and acknowledges messages. Each connection has its own queue, so that no consumer sleeps."""

    def enqueue_and_consume(broker, consumer, queue):
        broker.enqueue(dramatiq.Message(queue_name=queue, actor_name="send", args=(), kwargs=PAYLOAD, options={}))
        consumer.ack(next(consumer))

    brokers = {f"queue{number}": RedisBroker(url=url(server), middleware=[]) for number in range(CONNECTIONS)}
    steps = [partial(enqueue_and_consume, broker, broker.consume(queue), queue) for queue, broker in brokers.items()]
    return in_threads(server, steps, max(options.jobs // 3, 1))


async def bullmq_add(batch, options, server):
    batches = max(options.jobs // batch, 1)

    async def add(queue, count):
        for _ in range(count):
            await (queue.add("send", PAYLOAD) if batch == 1 else queue.addBulk([{"name": "send", "data": PAYLOAD}] * batch))

    queues = [bullmq.Queue("mail", {"connection": url(server)}) for _ in range(CONNECTIONS)]
    await asyncio.gather(*(add(queue, 1) for queue in queues))
    with measured(server, CONNECTIONS * batches * batch) as result:
        await asyncio.gather(*(add(queue, batches) for queue in queues))
    assert await queues[0].getJobCountByTypes("waiting") == CONNECTIONS * (batches + 1) * batch
    await asyncio.gather(*(queue.close() for queue in queues))
    return result


async def bullmq_process(options, server):
    """Workers take jobs and complete them. The queue never becomes empty, so no worker waits."""
    jobs = max(options.jobs // 2, 1)

    async def process(job, token):
        return {"sent": True}

    async def work(worker, count):
        for _ in range(count):
            await worker.processJob(await worker.getNextJob(worker.id), worker.id)

    queue = bullmq.Queue("mail", {"connection": url(server)})
    await queue.addBulk([{"name": "send", "data": PAYLOAD}] * CONNECTIONS * (jobs + 2))
    workers = [bullmq.Worker("mail", process, {"connection": url(server), "autorun": False}) for _ in range(CONNECTIONS)]
    await asyncio.gather(*(work(worker, 1) for worker in workers))
    with measured(server, CONNECTIONS * jobs) as result:
        await asyncio.gather(*(work(worker, jobs) for worker in workers))
    assert await queue.getJobCountByTypes("completed") == CONNECTIONS * (jobs + 1)
    await asyncio.gather(queue.close(), *(worker.close() for worker in workers))
    return result


def blocking(workload):
    return lambda options, server: asyncio.run(workload(options, server))


WORKLOADS = {name: partial(short_script, name) for name in SCRIPTS} | {
    "BullMQ add": blocking(partial(bullmq_add, 1)),
    "BullMQ addBulk": blocking(partial(bullmq_add, PIPELINE)),
    "BullMQ process": blocking(bullmq_process),
    "Dramatiq message": dramatiq_message,
    "INCR without a script": plain_incr,
    "limits fixed window": partial(limits_hit, limits.strategies.FixedWindowRateLimiter),
    "limits moving window": partial(limits_hit, limits.strategies.MovingWindowRateLimiter),
    "limits sliding window": partial(limits_hit, limits.strategies.SlidingWindowCounterRateLimiter),
}


def measure(workload, options, server):
    with contextlib.closing(Client(server.port)) as client:
        assert client.call("FLUSHALL") == "+OK"
    return workload(options, server)


def main():
    parser = common.argument_parser(__doc__, "steadfast", "load", "peer")
    parser.add_argument("filters", nargs="*", metavar="filter", help="measure only the rows whose name contains one of these texts")
    common.add_count(parser, "--rounds", 5, "measurements per server")
    common.add_count(parser, "--units", 160_000, "requests per measurement of the fastest short scripts")
    common.add_count(parser, "--jobs", 48, "requests per connection and measurement of a library")
    common.add_count(parser, "--keys", 10_000, "size of the key space of the short scripts")
    parser.set_defaults(bytes=64)
    options = parser.parse_args()
    workloads = {name: workload for name, workload in WORKLOADS.items() if any(text in name for text in options.filters or [""])}
    if not workloads:
        parser.error("no row matches the filters")
    os.sched_setaffinity(0, {common.LOAD_CORE})
    print(f"CPU us: Steadfast to {os.path.basename(options.peer)}, ratio")
    with Processes(common.SERVER_CORE) as processes:
        pair = compare.start_pair(options, processes, "everysec")
        for name, workload in workloads.items():
            results = compare.alternate(options.rounds, pair, partial(measure, workload, options))
            ratio = statistics.median(ours["cpu"] / theirs["cpu"] for ours, theirs in results)
            goal = {"lock release": LOCK_RELEASE_GOAL, "INCR without a script": math.inf}.get(name, GOAL)
            print(f"{name:22} {compare.summary(results, 'cpu')}{' !' * (ratio > goal)}", flush=True)


if __name__ == "__main__":
    main()
