"""A redis-py client without retries, so that the test sees every error."""

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry


def connect(port, host="127.0.0.1"):
    return redis.Redis(host, port, socket_timeout=15, retry=Retry(NoBackoff(), 0), decode_responses=True)
