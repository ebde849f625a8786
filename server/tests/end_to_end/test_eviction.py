"""The hit rate of Steadfast as a cache, compared with Redis on the same requests and with the same `maxmemory`."""

import itertools
import random

import pytest
import redis

KEYS, REQUESTS, BATCH_SIZE = 120_000, 400_000, 100
VALUE = b"x" * 200
MIN_HITS_RELATIVE_TO_REDIS = 0.98


@pytest.fixture(scope="module")
def trace():
    """Key numbers with a Zipf distribution: the key of rank n is requested 1/n times as often as the first."""
    weights = list(itertools.accumulate(1 / rank for rank in range(1, KEYS + 1)))
    return random.Random(7).choices(range(KEYS), cum_weights=weights, k=REQUESTS)


def count_hits(server, trace):
    """Reads each key and writes it after a miss. The first quarter of the trace warms the cache and is not counted."""
    hits = 0
    with redis.Redis(port=server.port) as client:
        for first in range(0, len(trace), BATCH_SIZE):
            keys = [f"key:{number}" for number in trace[first : first + BATCH_SIZE]]
            misses = [key for key, value in zip(keys, client.mget(keys), strict=True) if value is None]
            if misses:
                client.mset(dict.fromkeys(misses, VALUE))
            if first >= len(trace) // 4:
                hits += len(keys) - len(misses)
        assert client.info("stats")["evicted_keys"] > 0
    return hits


@pytest.mark.full
@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-lfu"])
@pytest.mark.timeout(600)
def test_hit_rate_matches_redis(policy, trace, start_node, start_redis):
    flags = ("--maxmemory", "8mb", "--maxmemory-policy", policy)
    steadfast_hits = count_hits(start_node(*flags, "--appendfsync", "no"), trace)
    redis_hits = count_hits(start_redis(*flags), trace)
    assert steadfast_hits >= redis_hits * MIN_HITS_RELATIVE_TO_REDIS > 0
