"""Sample data, and the key-by-key comparison of two servers, for the import, export and backup tests."""

import os
import random
import subprocess

import redis

YEAR_2100_MILLIS = 4_102_444_800_000
_READERS = {
    b"string": lambda client, key: client.get(key),
    b"list": lambda client, key: client.lrange(key, 0, -1),
    b"set": lambda client, key: client.smembers(key),
    b"hash": lambda client, key: client.hgetall(key),
    b"zset": lambda client, key: client.zrange(key, 0, -1, withscores=True),
}


def connect(server, **options):
    """Returns a redis-py client of this server that returns bytes."""
    return redis.Redis("127.0.0.1", server.port, socket_timeout=60, **options)


def run_tool(*argv):
    """Runs a command to completion and returns the result, with its output as text. The caller checks the exit status."""
    return subprocess.run(list(map(str, argv)), capture_output=True, text=True, timeout=300, check=False)


def fill(server):
    """Writes strings of every RDB length class, and lists, sets, hashes and sorted sets in every Redis encoding."""
    client, rng = connect(server), random.Random(1)
    strings = [b"", b"0", b"-129", b"32768", b"-2147483649", b"9223372036854775807", b"012", bytes(range(256)), b"ab" * 5000]
    for index, string in enumerate(strings):
        client.set(f"string:{index}", string)
        client.set(b"binary:" + string[:300], index)
        client.set(f"expiring:{index}", string, pxat=YEAR_2100_MILLIS + index)
    client.set("huge", os.urandom(1 << 20) * 12)
    for size in (1, 100, 3000):
        items = [b"%d" % (index * 77_777 - 3) if index % 3 else rng.randbytes(rng.choice((1, 20, 80, 500))) for index in range(size)]
        client.rpush(f"list:{size}", *items)
        client.sadd(f"set:{size}", *items)
        client.sadd(f"ints:{size}", *range(0, size * 99_999, 99_999))
        client.hset(f"hash:{size}", mapping={item: index for index, item in enumerate(items)})
        client.zadd(f"zset:{size}", {item: rng.choice((index, index / 7, float("inf"))) for index, item in enumerate(items)})
        client.expireat(f"hash:{size}", YEAR_2100_MILLIS // 1000)
    connect(server, db=9).set("other-database", 1)


def read_all(server, databases=16):
    """Returns a dict that maps (database, key) to (type, value, expiry time) for every key of the server."""
    keys = {}
    for db in range(databases):
        with connect(server, db=db) as client:
            for key in client.scan_iter(count=1000):
                kind = client.type(key)
                if kind != b"none":  # the key may have expired since the scan
                    keys[db, key] = kind, _READERS[kind](client, key), client.execute_command("PEXPIRETIME", key)
    return keys


def assert_same_data(expected_server, actual_server):
    """Asserts that two servers hold the same keys, values and expiry times, and are not empty."""
    expected, actual = read_all(expected_server), read_all(actual_server)
    assert expected.keys() == actual.keys()
    assert expected, "both servers are empty"
    # Only keys are reported, because a diff of the largest values would take minutes.
    different = [key for key in expected if expected[key] != actual[key]]
    assert not different
