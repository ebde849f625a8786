"""Dramatiq actors. A worker calls one of the `set_up_*` functions, which use the server in the environment variable REDIS_URL."""

import os

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend

from .journal import record


def double(number):
    return 2 * number


def double_actor(url):
    """Returns an actor that doubles a number and stores the result on the server at `url`."""
    broker = RedisBroker(url=url)
    broker.add_middleware(Results(backend=RedisBackend(url=url)))
    return dramatiq.actor(double, broker=broker, store_results=True)


def record_without_result(name):
    record(name)


def record_actor(url):
    """Returns an actor that writes its argument to the journal and is never retried."""
    return dramatiq.actor(record_without_result, broker=RedisBroker(url=url), max_retries=0)


def set_up_double():
    dramatiq.set_broker(double_actor(os.environ["REDIS_URL"]).broker)


def set_up_record():
    dramatiq.set_broker(record_actor(os.environ["REDIS_URL"]).broker)
