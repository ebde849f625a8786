"""An application on a cluster client with default settings. Usage: python -m apps.shards NAME PORT,... TAG,... ACTIVITY,...

NAME "steadfast" selects steadfast.RedisCluster, and any other name the cluster client of redis-py. For each hash tag and activity, a
thread repeats the method of that name. It appends one line of JSON for each success and each error to the file that JOURNAL names.
harness/cluster_clients.py reads the lines."""

import contextlib
import itertools
import json
import os
import sys
import threading
import time

import redis
import steadfast
from redis.cluster import ClusterNode
from redis.exceptions import MovedError, ResponseError

from .journal import record

LOCK_TTL_MS = 3_600_000  # longer than a test, so that no lock may expire
INTERVAL_SECONDS = 0.2
ADD = "return redis.call('SADD', KEYS[1], ARGV[1])"


class Activity:
    """Each public method is an activity. It takes a new ID, and returns the fields of its event."""

    def __init__(self, client, name, tag, activity):
        self._client, self._name, self._tag, self._activity = client, name, tag, activity
        self._is_redis_py = isinstance(client, redis.RedisCluster)
        self._writes, self._own_key = f"{{{tag}}}:writes", f"{{{tag}}}:{name}:{activity}"

    def _record(self, **fields):
        record(json.dumps({"client": self._name, "tag": self._tag, "activity": self._activity, **fields}))

    def _retry(self, request):
        """Repeats an idempotent request until it succeeds."""
        while True:
            try:
                return request()
            except Exception as error:
                self._record(error=f"{type(error).__name__}: {error}")
                time.sleep(INTERVAL_SECONDS)

    def _repeat(self):
        for number in itertools.count():
            start = time.monotonic()
            fields = getattr(self, self._activity)(f"{self._name}:{self._activity}:{number}")
            end = time.monotonic()
            self._record(**fields, end=end, **{} if self._activity in ("pop", "subscribe") else {"seconds": end - start})
            time.sleep(INTERVAL_SECONDS)

    def write(self, member):
        """Tries to take the lock, writes, and releases the lock."""
        client, lock = self._client, f"{{{self._tag}}}:lock"

        def release():
            try:
                client.execute_command("FENCED", lock, token, "DEL", lock)
            except ResponseError as error:
                if not str(error).startswith("FENCED"):  # otherwise an earlier attempt has released the lock
                    raise

        self._retry(lambda: client.set(lock, self._name, nx=True, px=LOCK_TTL_MS))
        token = self._retry(lambda: client.execute_command("FENCE", lock, self._name))
        start = time.monotonic()
        self._retry(lambda: client.sadd(self._writes, member))
        fields = {"members": [member], "token": token, "held": [start, time.monotonic()]}
        if token:
            self._retry(release)
        return fields if self._is_redis_py else fields | {"count": self._retry(lambda: client.incr(self._own_key))}

    def batch(self, member):
        """Runs a pipeline in several slots, a script and a transaction."""
        client, keys, members = self._client, [f"{self._tag}:{member}:{number}" for number in range(2)], [member, f"{member}:script"]

        def pipeline():
            commands = client.pipeline(transaction=False)
            for key in keys:
                commands.rpush(key, "element")
            return commands.sadd(self._writes, member).sismember(self._writes, member).execute()

        is_wrong = not self._retry(pipeline)[-1]
        self._retry(lambda: client.eval(ADD, 1, self._writes, members[1]))
        if redis.VERSION[0] > 5:  # the cluster client of redis-py 5 has no transactions
            members += [f"{member}:first", f"{member}:second"]
            self._retry(lambda: client.pipeline(transaction=True).sadd(self._writes, members[2]).sadd(self._writes, members[3]).execute())
        return {"keys": keys, "members": members, "is_wrong": is_wrong}

    def _keep_sending(self, send):
        """At the first call, starts a thread that repeats `send`."""

        def repeat():
            while True:
                self._retry(send)
                time.sleep(2 * INTERVAL_SECONDS)

        if not hasattr(self, "_sender"):
            self._sender = threading.Thread(target=repeat)
            self._sender.start()

    def pop(self, _):
        """Blocks until another thread pushes an element."""
        self._keep_sending(lambda: self._client.rpush(self._own_key, "element"))
        return {"is_wrong": self._retry(lambda: self._client.blpop(self._own_key, 0))[1] != b"element"}

    def subscribe(self, _):
        """Waits for a message on a shard channel."""
        self._keep_sending(lambda: self._client.spublish(self._own_key, "text"))
        return {"is_wrong": self._retry(self._next_message) != b"text"}

    def _next_message(self):
        while True:
            subscriber, self._subscriber = getattr(self, "_subscriber", None), None  # an error drops the subscriber
            if subscriber is None:
                self._client.exists(self._own_key)  # SSUBSCRIBE of redis-py does not follow MOVED, so this finds the slot
                subscriber = self._client.pubsub()
                subscriber.ssubscribe(self._own_key)
            # As with a Redis Cluster, an application on redis-py must subscribe again after the slot has moved.
            with contextlib.suppress(*[MovedError] if self._is_redis_py else []):
                read = subscriber.get_sharded_message if self._is_redis_py else subscriber.get_message
                while (message := read(timeout=1)) is None or message["type"] == "ssubscribe":
                    time.sleep(0.05)  # redis-py 5 ignores the timeout
                    # After two quick moves, redis-py 8 can close its only connection without an error, and open no other.
                    if self._is_redis_py and not subscriber.node_pubsub_mapping:
                        return self._next_message()
                if message["type"] == "smessage" or not self._is_redis_py:
                    self._subscriber = subscriber
                if message["type"] == "smessage":
                    return message["data"]

    def search(self, _):
        """Counts the documents of all shards."""
        reply = self._retry(lambda: self._client.execute_command("FT.SEARCH", "documents", "@number:[0 +inf]", "LIMIT", 0, 0))
        total = reply[b"total_results"] if isinstance(reply, dict) else reply[0]
        return {"is_wrong": total != int(os.environ["DOCUMENTS"]), "total": total}


def main(name, ports, tags, activities):
    nodes = [("127.0.0.1", int(port)) for port in ports.split(",")]

    def connect():
        if name == "steadfast":
            return steadfast.RedisCluster(nodes=nodes)
        return redis.RedisCluster(startup_nodes=[ClusterNode(*node) for node in nodes])

    shared = connect()
    for tag, activity in itertools.product(tags.split(","), activities.split(",")):
        # redis-py looks up the node of each command of a pipeline separately, so no other thread may change its map meanwhile.
        client = connect() if activity == "batch" and name != "steadfast" else shared
        threading.Thread(target=Activity(client, name, tag, activity)._repeat).start()


if __name__ == "__main__":
    main(*sys.argv[1:])
