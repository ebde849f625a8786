"""The workloads of test_soak.py. They use the client in server/python-client, so each write is applied once and its result is known.

A feed records every eviction. No evictable key is created twice, so a missing key is lost unless it has expired or is in the feed."""

import collections
import contextlib
import itertools
import math
import random
import threading
import time

import redis
import steadfast

from harness.clients import RETRY_TIMEOUT_SECONDS
from harness.processes import wait_until
from harness.resp import Client

from .data import FAIR_LOCKS, LOCKS, QUEUE, for_each, text_of

STEP_SECONDS, STEPS_PER_CLIENT = 0.1, 200
CACHE_VALUE_BYTES = (200, 200, 2000, 6000, 6000, 60_000)
SESSION_TTL_SECONDS = 60
EXPIRY_MARGIN_SECONDS = 1  # a failover can shorten a TTL a little
LOCK_TTL_SECONDS = 7 * 86400  # no lock may expire
CHATS, MESSAGES_PER_CHAT, DOCUMENTS, TOPICS = 20, 10, 200, 10
FEED = "evictions"
TIMED_COMMANDS = ("GET", "SET", "FT.SEARCH")
# Appends to a ring of 100 receipts, and returns the count and the receipt that it has replaced.
ADD_RECEIPT = """
local count = redis.call('HINCRBY', KEYS[1], 'count', 1)
local replaced = redis.call('HGET', KEYS[1], count % 100)
redis.call('HSET', KEYS[1], count % 100, ARGV[1])
return {count, replaced}
"""


class _TimedClient(steadfast.Redis):
    def execute_command(self, *arguments, **options):
        start = time.monotonic()
        reply = super().execute_command(*arguments, **options)
        if arguments[0] in TIMED_COMMANDS:
            self.latencies.append((arguments[0], time.monotonic() - start))
        return reply


def _read_command(key):
    return {"chat": ("LRANGE", key, 0, -1), "document": ("HGET", key, "text")}.get(key.split(":")[0], ("GET", key))


def _digest(value):
    return hash(str(value))


class Workloads:
    """Prepares a cluster. `counts` has the outcomes of the checks, and `latencies` has the name and the seconds of each timed command."""

    def __init__(self, ports):
        self.counts, self.latencies = collections.Counter(), collections.deque()
        self._ports, self._numbers = ports, itertools.count()
        self._expected = {}  # the digest and the earliest expiry time of each evictable key
        self._cache_keys, self._session_keys = collections.deque(maxlen=20_000), collections.deque(maxlen=1000)
        self._chats, self._documents, self._receipts, self._unfinished_jobs = {}, collections.deque(), [], set()
        self._evicted, self._feed_position, self._feed_mutex = set(), "0", threading.Lock()
        self._holder_mutex, self._fencing_token = threading.Lock(), 0
        with self._connect(0) as client:
            client.config_set("evict-protect-keys", "receipts")
            client.feed_set(FEED, events="e", maxlen=10_000)
            client.queue_set(QUEUE, retries=1000)
            client.execute_command(*"FT.CREATE documents PREFIX 1 document: SCHEMA text TEXT".split())
            for key in LOCKS:
                assert client.set(key, text_of(key, 32), nx=True, ex=LOCK_TTL_SECONDS)
            for key in FAIR_LOCKS:
                assert client.lock(key, timeout=LOCK_TTL_SECONDS).acquire(token=text_of(key, 32))

    def _connect(self, first):
        nodes = [("127.0.0.1", port) for port in self._ports[first:] + self._ports[:first]]
        client = _TimedClient(nodes=nodes, protocol=2, decode_responses=True, socket_timeout=5, retry_timeout=RETRY_TIMEOUT_SECONDS)
        client.latencies = self.latencies
        return client

    def steps(self):
        """Returns the steps for `Workers`. Each replaces its client regularly, and thereby returns to its own node after a fault."""

        def repeat(workload, first):
            while True:
                with self._connect(first) as client:
                    for _ in range(STEPS_PER_CLIENT):
                        workload(client)
                        time.sleep(STEP_SECONDS)
                        yield

        workloads = [self._cache, self._chat, self._search, self._script, self._push_job, self._run_job, self._fair_lock, self._fair_lock,
                     self._plain_lock, self._session, self._abandon_connection, self._read_feed]
        return [repeat(workload, number % len(self._ports)).__next__ for number, workload in enumerate(workloads)]

    def _read_feed(self, client):
        with self._feed_mutex:
            for self._feed_position, fields in client.xrange(FEED, f"({self._feed_position}"):
                self._evicted.add(fields["key"])

    def evictions(self):
        """Returns how many keys the cluster has evicted."""
        return len(self._evicted)

    def _check(self, client, key, value):
        """Fails unless `value` is the last acknowledged value of an evictable key, or the key may be missing. Returns whether it exists."""
        digest, expiry = self._expected[key]
        if value:
            assert _digest(value) == digest, f"{key} does not have its last acknowledged value"
            outcome = "found"
        elif time.monotonic() > expiry:
            outcome = "expired"
        else:
            if key not in self._evicted:
                self._read_feed(client)
            assert key in self._evicted, f"{key} is lost: it has not expired, and was not evicted"
            outcome = "evicted"
        self.counts[f"{key.split(':')[0]} {outcome}"] += 1
        return bool(value)

    def _new_cache_entry(self):
        key = f"cache:{next(self._numbers)}"
        value = text_of(key, random.choice(CACHE_VALUE_BYTES))
        self._expected[key] = _digest(value), math.inf
        self._cache_keys.append(key)
        return key, value

    def fill(self):
        """Writes cache entries until the cache has turned over once."""
        with self._connect(0) as client:
            while self.evictions() < client.dbsize():
                client.mset(dict(self._new_cache_entry() for _ in range(50)))
                self._read_feed(client)
                assert len(self._expected) < 100_000, "the cluster does not evict"

    def _cache(self, client):
        for _ in range(2):
            client.set(*self._new_cache_entry())
        for key in random.choices(self._cache_keys, k=4):
            self._check(client, key, client.get(key))

    def _session(self, _):
        """Creates a session and updates an older one, on a new connection to any node."""
        with self._connect(random.randrange(len(self._ports))) as client:
            key, expiry = f"session:{next(self._numbers)}", time.monotonic() + SESSION_TTL_SECONDS - EXPIRY_MARGIN_SECONDS
            client.set(key, value := text_of(key, 400), ex=SESSION_TTL_SECONDS)
            self._expected[key] = _digest(value), expiry
            self._session_keys.append(key)
            key, value = random.choice(self._session_keys), text_of(next(self._numbers), 400)
            if self._check(client, key, client.set(key, value, xx=True, get=True, keepttl=True)):
                self._expected[key] = _digest(value), self._expected[key][1]

    def _chat(self, client):
        """Continues a history, or begins one. A finished history has no TTL, and stays until it is evicted."""
        user, message = random.randrange(CHATS), text_of(next(self._numbers), 3000)
        key, messages = self._chats.pop(user, (f"chat:{next(self._numbers)}", []))
        if not messages:
            client.rpush(key, message)
        elif not self._check(client, key, client.pipeline().lrange(key, 0, -1).rpushx(key, message).execute()[0]):
            return
        messages.append(message)
        self._expected[key] = _digest(messages), math.inf
        if len(messages) < MESSAGES_PER_CHAT:
            self._chats[user] = key, messages

    def _search(self, client):
        """Replaces the oldest document. A search must then find exactly the stored documents of the new one's topic."""
        key, topic = f"document:{next(self._numbers)}", f"topic{random.randrange(TOPICS)}"
        text = " ".join([topic, *(f"word{text_of((key, word), 6)}" for word in range(20))])
        client.hset(key, "text", text)
        self._expected[key] = _digest(text), math.inf
        self._documents.append((key, topic))
        if len(self._documents) > DOCUMENTS:
            oldest, _ = self._documents.popleft()
            self._check(client, oldest, client.pipeline().hget(oldest, "text").delete(oldest).execute()[0])
            del self._expected[oldest]
        _, *rows = client.execute_command("FT.SEARCH", "documents", topic, "LIMIT", 0, DOCUMENTS)
        found = {name: fields[1] for name, fields in zip(rows[::2], rows[1::2])}
        for name in (name for name, its_topic in self._documents if its_topic == topic):
            self._check(client, name, found.pop(name, None))
        assert not found, f"the search for {topic} also finds {list(found)}"

    def _script(self, client):
        receipts = self._receipts
        receipts.append(text_of(next(self._numbers), 32))
        reply = client.register_script(ADD_RECEIPT)(["receipts"], receipts[-1:])
        assert reply == [len(receipts), receipts[-101] if len(receipts) > 100 else None], f"receipt {len(receipts)} got the reply {reply}"
        self.counts["receipts"] += 1

    def _push_job(self, client):
        """Pushes more slowly than the worker pops, so that the queue does not grow."""
        self._unfinished_jobs.add(job := f"job-{next(self._numbers)}")
        client.lpush(QUEUE, job)
        time.sleep(STEP_SECONDS)

    def _run_job(self, client):
        with client.queue_job(QUEUE, timeout=1) as job:
            if job:
                self.counts["jobs" if job.value in self._unfinished_jobs else "repeated jobs"] += 1
                self._unfinished_jobs.discard(job.value)

    def _fair_lock(self, client):
        """Two workers compete for this lock. The release fails if the lock is lost."""
        with client.lock("lock:report", timeout=LOCK_TTL_SECONDS, blocking_timeout=2 * RETRY_TIMEOUT_SECONDS) as lock:
            assert self._holder_mutex.acquire(blocking=False), "the lock has two holders"
            assert lock.fencing_token > self._fencing_token, "the fencing token has not risen"
            self._fencing_token = lock.fencing_token
            self.counts["fair locks"] += 1
            time.sleep(STEP_SECONDS)
            self._holder_mutex.release()

    def _plain_lock(self, client):
        with client.lock("lock:import", timeout=LOCK_TTL_SECONDS, blocking=False, lock_class=redis.lock.Lock):
            self.counts["plain locks"] += 1
            time.sleep(STEP_SECONDS)

    def _abandon_connection(self, _):
        """Closes a connection that has state on its node."""
        command = random.choice([("SUBSCRIBE", f"channel:{next(self._numbers)}"), ("WATCH", "key"), ("BLPOP", "empty", "0"), ("MULTI",)])
        with contextlib.suppress(OSError), contextlib.closing(Client(random.choice(self._ports))) as client:  # the node may be down
            client.send(*command)
            time.sleep(STEP_SECONDS)
            self.counts["abandoned connections"] += 1

    def check_held_locks(self):
        """Reads the locks that are held for the whole run, on every node. They stay idle, so only their protection keeps them."""
        for first in range(len(self._ports)):
            with self._connect(first) as client:
                client.execute_command("CLIENT", "NO-TOUCH", "ON")
                for key in LOCKS + FAIR_LOCKS:
                    assert client.get(key) == text_of(key, 32), f"{key} is lost"

    def check_all(self):
        """Checks every job and every key that was written, and that each workload has done work. The steps must have stopped."""
        with self._connect(0) as client:

            def is_queue_empty():
                self._run_job(client)
                return not any(client.pipeline().llen(QUEUE).queue_pending(QUEUE).execute())

            wait_until("no job is queued or pending", is_queue_empty, RETRY_TIMEOUT_SECONDS)
            assert not self._unfinished_jobs, f"jobs are lost: {sorted(self._unfinished_jobs)[:5]}"
            outcomes = ["cache found", "cache evicted", "session found", "session expired", "chat found", "document found"]
            for name in [*outcomes, "receipts", "jobs", "fair locks", "plain locks", "abandoned connections"]:
                assert self.counts[name], f"the workloads have counted no {name!r}"
            self._script(client)
            keys = list(self._expected)
            for start in range(0, len(keys), 20):  # the replies must fit into the memory for clients
                for key, value in for_each(client, keys[start : start + 20], _read_command).items():
                    self._check(client, key, value)
        self.check_held_locks()
