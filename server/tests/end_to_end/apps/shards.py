"""An application on redis-py's cluster client with default settings. Usage: python -m apps.shards NAME PORT,PORT... TAG...

For each hash tag, a thread repeatedly tries to take a lock, writes, and releases the lock. It appends one line of JSON for each
acknowledged write to the file that JOURNAL names. test_shards.py reads the lines."""

import itertools
import json
import sys
import threading
import time

from redis.cluster import ClusterNode, RedisCluster
from redis.exceptions import RedisClusterException, RedisError, ResponseError

from .journal import record

LOCK_TTL_MS = 600_000  # longer than a test, so that no lock may expire
INTERVAL_SECONDS = 0.1


def retry(request):
    """Repeats an idempotent request until it succeeds."""
    while True:
        try:
            return request()
        except (RedisError, RedisClusterException) as error:
            print(f"{type(error).__name__}: {error}", flush=True)
            time.sleep(INTERVAL_SECONDS)


def release(client, lock, token):
    try:
        client.execute_command("FENCED", lock, token, "DEL", lock)
    except ResponseError as error:
        if not str(error).startswith("FENCED"):  # otherwise an earlier attempt has released the lock
            raise


def write(client, name, tag, member):
    lock = f"{{{tag}}}:lock"
    retry(lambda: client.set(lock, name, nx=True, px=LOCK_TTL_MS))
    token = retry(lambda: client.execute_command("FENCE", lock, name))
    start = time.monotonic()
    retry(lambda: client.sadd(f"{{{tag}}}:writes", member))
    record(json.dumps({"client": name, "tag": tag, "id": member, "token": token, "start": start, "end": time.monotonic()}))
    if token:
        retry(lambda: release(client, lock, token))


def work(client, name, tag):
    for number in itertools.count():
        write(client, name, tag, f"{name}:{number}")
        time.sleep(INTERVAL_SECONDS)


def main(name, ports, *tags):
    client = retry(lambda: RedisCluster(startup_nodes=[ClusterNode("127.0.0.1", int(port)) for port in ports.split(",")]))
    for tag in tags:
        threading.Thread(target=work, args=[client, name, tag]).start()


if __name__ == "__main__":
    main(*sys.argv[1:])
