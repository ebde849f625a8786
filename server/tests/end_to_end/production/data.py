"""The data of a full cache, and the checks that the data is still there. Every value is derived from its key."""

import hashlib
import itertools
import json
import time

import redis

MB = 1 << 20
COLLECTION, ELEMENTS, ELEMENT_BYTES = "events", 21_000, 2000  # 40 MB
# An RDB file has its databases in order, but their keys in any order. So a tool always loads this database into a nearly full node.
COLLECTION_DB = 1
QUEUE, JOBS, PENDING_JOBS = "jobs:render", [f"job-{number}" for number in range(100)], 8
LOCKS = [f"lock:plain:{number}" for number in range(10)]
FAIR_LOCKS = [f"lock:fair:{number}" for number in range(10)]
DOCUMENTS = [f"product:{number}" for number in range(2000)]
SESSIONS = [f"session:{number}" for number in range(100)]
TTL_SECONDS = 3600
# The number of values of each size in one batch of cache entries, which has about 1 MB.
BATCH = {200: 1000, 6_000: 50, 400_000: 1}
# Returns the next cursor of SCAN, and the expiry time and a hash of each key. Two clusters order a large hash or set differently.
HASH_KEYS = """
local scan, rows = redis.call('SCAN', ARGV[1], 'COUNT', 100), {}
for _, key in ipairs(scan[2]) do
  local kind = redis.call('TYPE', key).ok
  local parts = redis.call(({hash = 'HKEYS', set = 'SMEMBERS', string = 'GET'})[kind] or 'DUMP', key)
  if type(parts) == 'table' then table.sort(parts) else parts = {parts} end
  for at, part in ipairs(parts) do
    parts[at] = redis.sha1hex(part) .. (kind == 'hash' and redis.sha1hex(redis.call('HGET', key, part)) or '')
  end
  rows[#rows + 1] = {key, redis.call('PEXPIRETIME', key), kind .. redis.sha1hex(table.concat(parts))}
end
return {scan[1], rows}
"""


def text_of(seed, size):
    return hashlib.shake_128(str(seed).encode()).hexdigest(size // 2)


def _value(key):
    return text_of(key, int(key.split(":")[2]))


def _document(key):
    return {"name": key, "price": int(key.split(":")[1]), "description": " ".join(text_of((key, word), 4) for word in range(20))}


def _chunks(items, size):
    return (items[start : start + size] for start in range(0, len(items), size))


def for_each(client, keys, command):
    """Returns the reply to `command(key)` for each key."""
    replies = []
    for chunk in _chunks(keys, 200):
        pipeline = client.pipeline(transaction=False)
        for key in chunk:
            pipeline.execute_command(*command(key))
        replies += pipeline.execute()
    return dict(zip(keys, replies))


def write_batch(client, name):
    """Writes one batch of cache entries, the larger ones with a TTL. Returns a sample of the keys that has every size."""
    small, medium, large = ([f"cache:{name}:{size}:{number}" for number in range(count)] for size, count in BATCH.items())
    client.mset({key: _value(key) for key in small})
    for_each(client, medium + large, lambda key: ("SET", key, _value(key), "EX", TTL_SECONDS))
    return small[::20] + medium[::10] + large


def write_sessions(client, count):
    """Writes sessions that `check_entries` can check, and returns their keys."""
    keys = [f"session:user:400:{number}" for number in range(count)]
    for_each(client, keys, lambda key: ("SET", key, _value(key), "EX", TTL_SECONDS))
    return keys


def refill(client):
    """Writes cache entries until the server evicts."""
    evicted = client.info("stats")["evicted_keys"]
    for batch in itertools.takewhile(lambda _: client.info("stats")["evicted_keys"] == evicted, itertools.count()):
        write_batch(client, f"refill-{batch}")


def check_entries(client, keys, share):
    """Fails if a cache entry has a wrong value or TTL, or if less than `share` of the entries exists."""
    values = {key: value for key, value in for_each(client, keys, lambda key: ("GET", key)).items() if value is not None}
    ttls = for_each(client, list(values), lambda key: ("TTL", key))
    for key, value in values.items():
        assert value == _value(key), f"{key} has a wrong value"
        has_right_ttl = ttls[key] == -1 if len(value) == min(BATCH) else 0 < ttls[key] <= TTL_SECONDS
        assert has_right_ttl or ttls[key] == -2, f"{key} has the TTL {ttls[key]}"
    assert len(values) >= share * len(keys) > 0, f"only {len(values)} of {len(keys)} sampled entries are left"


def check_orders(client, request_ids):
    """Fails unless the list that each request has written exists. A library's retry may have added the element twice."""
    orders = for_each(client, request_ids, lambda request_id: ("LRANGE", f"order:{request_id}", 0, -1))
    lost = [request_id for request_id, elements in orders.items() if set(elements) != {request_id}]
    assert orders and not lost, f"{len(lost)} of {len(orders)} acknowledged writes are lost: {lost[:5]}"


def read_contents(client):
    """Returns the expiry time in Unix milliseconds, or -1, and a hash of the value for each key of database 0."""
    contents, cursor = {}, None
    while cursor != "0":
        cursor, rows = client.eval_ro(HASH_KEYS, 0, cursor or 0)
        contents |= {key: (expiry_ms, digest) for key, expiry_ms, digest in rows}
    return contents


def check_restored(client, expected):
    """Fails unless a node has exactly the contents `expected` of `read_contents`. No client may have written to it since the restore."""
    actual, now_ms = read_contents(client), time.time() * 1000
    wrong = [key for key, value in actual.items() if expected.get(key) != value]
    assert not wrong, f"{len(wrong)} keys differ from the backup: {wrong[:5]}"
    missing = [key for key, (expiry_ms, _) in expected.items() if key not in actual and not 0 < expiry_ms <= now_ms]
    assert expected and not missing, f"{len(missing)} of the backup's {len(expected)} keys are missing: {missing[:5]}"


def _turn_over_twice(client):
    """Writes cache entries until twice as many keys have been evicted as are left. Returns a sample of the written keys."""
    sample = []
    for batch in itertools.count():
        sample += write_batch(client, batch)
        evicted, kept = client.info("stats")["evicted_keys"], client.dbsize()
        if evicted >= 2 * kept:
            print(f"{evicted} keys were evicted, and {kept} keys use {client.info('memory')['used_memory'] // MB} MB")
            return sample
        assert batch < 2000, "the server does not evict"


def _collection_client(client):
    settings = client.get_connection_kwargs()
    shared = {name: settings.get(name) for name in ("host", "port", "password", "socket_timeout")}
    return type(client)(db=COLLECTION_DB, decode_responses=True, **shared)


def _write_collection(client):
    client = _collection_client(client)
    for numbers in _chunks(range(ELEMENTS), 256):
        client.rpush(COLLECTION, *(text_of(number, ELEMENT_BYTES) for number in numbers))


def _send_large_requests(client):
    """Sends a large value and a large transaction to a full cache during a snapshot. The sessions are its oldest keys, but in use."""
    try:
        client.bgsave()
    except redis.ResponseError as error:
        assert "already in progress" in str(error)
    client.set("upload", "u" * 20 * MB)
    results, transaction = [f"result:{number}" for number in range(50_000)], client.pipeline()
    for key in results:
        transaction.set(key, "r" * 100)
    transaction.execute()
    assert client.delete(*SESSIONS) == len(SESSIONS), "sessions were evicted although they are in use"
    assert client.delete("upload", *results) == 1 + len(results), "new keys were evicted"


def _fill(client):
    _write_collection(client)
    client.mset(dict.fromkeys(SESSIONS, "s" * 300))
    for batch in itertools.count():
        write_batch(client, f"first-{batch}")
        client.touch(*SESSIONS)
        if client.info("stats")["evicted_keys"] > 0:
            break
    _send_large_requests(client)
    return _turn_over_twice(client)


def _fill_redis(client):
    """Redis would evict the collection, the jobs and the locks, so this function reserves their memory while the cache turns over."""
    limit = client.info("memory")["maxmemory"]
    client.config_set("maxmemory", limit - 50 * MB)
    sample = _turn_over_twice(client)
    client.config_set("maxmemory", limit)
    _write_collection(client)
    return sample


class Data:
    """Fills a server. With `is_plain`, leaves out what Redis 7 lacks: JSON, the index, fair locks and pending jobs."""

    def __init__(self, client, is_plain):
        self._is_plain, self._job_holders = is_plain, []
        self._locks = LOCKS if is_plain else LOCKS + FAIR_LOCKS
        self._has_cache, self._share = True, 0.9  # the application's writes evict a few entries
        sample = _fill_redis(client) if is_plain else _fill(client)
        client.lpush(QUEUE, *JOBS)
        for_each(client, LOCKS, lambda key: ("SET", key, text_of(key, 32), "NX", "EX", TTL_SECONDS))
        if not is_plain:
            self._add_extensions(client)
        self._sample = [key for key, ttl in for_each(client, sample, lambda key: ("TTL", key)).items() if ttl != -2]
        assert {len(_value(key)) for key in self._sample} == set(BATCH), "the cache lacks a size of values"

    def _add_extensions(self, client):
        schema = "$.price AS price NUMERIC $.description AS description TEXT"
        client.execute_command(*f"FT.CREATE products ON JSON PREFIX 1 product: SCHEMA {schema}".split())
        for_each(client, DOCUMENTS, lambda key: ("JSON.SET", key, "$", json.dumps(_document(key))))
        for_each(client, FAIR_LOCKS, lambda key: ("BSETNX", key, text_of(key, 32), TTL_SECONDS * 1000, 1))
        client.execute_command("QUEUE", "SET", QUEUE)
        self.hold_jobs(client)

    def hold_jobs(self, client):
        """Pops some jobs, and keeps them pending."""
        self._job_holders = [client.client() for _ in range(PENDING_JOBS)]
        for holder in self._job_holders:
            holder.brpop(QUEUE)
        assert len(client.execute_command("QUEUE", "PENDING", QUEUE)) == PENDING_JOBS, "the jobs are not pending"

    def expect_no_cache(self):
        self._has_cache = False

    def expect_eviction(self, share):
        """Accepts that only this share of the evictable keys is left, because the procedure leaves less memory for them."""
        self._share = share

    def expect_plain_redis(self):
        self._is_plain = True

    def checks(self):
        """Returns the checks by name. Each takes a client."""
        checks = {"locks": self._check_locks, "jobs": self._check_jobs, "collection": _check_collection}
        if self._has_cache:
            checks["cache"] = lambda client: check_entries(client, self._sample, self._share)
        return checks if self._is_plain else checks | {"index": self._check_index}

    def _check_locks(self, client):
        for key in self._locks:
            owner = client.get(key)
            assert owner == text_of(key, 32), f"{key} has the owner {owner}"
            assert not owner or 0 < client.ttl(key) <= TTL_SECONDS, f"{key} has a wrong TTL"

    def _check_jobs(self, client):
        transaction = client.pipeline().lrange(QUEUE, 0, -1)
        if not self._is_plain:
            assert QUEUE in str(client.execute_command("QUEUE", "LIST")), "the queue's rule is lost"
            transaction.execute_command("QUEUE", "PENDING", QUEUE)
        queued, *pending = transaction.execute()
        jobs = queued + [job[1] for job in itertools.chain(*pending)]
        assert sorted(jobs) == sorted(JOBS), f"{len(jobs)} of {len(JOBS)} jobs are queued or pending"

    def _check_index(self, client):
        stored = {key: text for key, text in for_each(client, DOCUMENTS, lambda key: ("JSON.GET", key)).items() if text}
        assert len(stored) >= self._share * len(DOCUMENTS), f"only {len(stored)} of {len(DOCUMENTS)} documents are left"
        assert all(json.loads(text) == _document(key) for key, text in stored.items()), "a document has changed"
        _, *found = client.execute_command("FT.SEARCH", "products", "@price:[500 +inf]", "NOCONTENT", "LIMIT", 0, len(DOCUMENTS))
        expected = stored.keys() & DOCUMENTS[500:]
        assert sorted(found) == sorted(expected), f"the search finds {len(found)} documents instead of {len(expected)}"


def _check_collection(client):
    client = _collection_client(client)
    assert (length := client.llen(COLLECTION)) == ELEMENTS, f"the list has {length} of {ELEMENTS} elements"
    for numbers in _chunks(range(ELEMENTS), 256):
        expected = [text_of(number, ELEMENT_BYTES) for number in numbers]
        assert client.lrange(COLLECTION, numbers[0], numbers[-1]) == expected, f"the list differs after element {numbers[0]}"
