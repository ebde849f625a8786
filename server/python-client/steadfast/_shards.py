"""The nodes of a sharded deployment, and the slots of each shard."""

from __future__ import annotations

import bisect
import itertools
import random
import threading
import zlib
from collections.abc import Sequence
from typing import Any

from redis.crc import REDIS_CLUSTER_HASH_SLOTS, key_slot

from . import _errors, _settings
from ._nodes import CHECK_SHARE, Nodes, now
from ._redis_py import copy_pool

# After a node has failed, a client asks for the present nodes at most this often.
_REFRESH_INTERVAL_SECONDS = 1.0
_REFRESH_TIMEOUT_SECONDS_MAX = 2.0


class Layout:
    """The owners of the slots, as one reply to CLUSTER SLOTS has listed them."""

    def __init__(self, ranges: Sequence[tuple[int, int, Nodes]]) -> None:
        self._ranges = ranges
        self.shards = list(dict.fromkeys(shard for _, _, shard in ranges))
        # Changes if a slot moves, but not if the nodes of a shard change.
        self.checksum = zlib.crc32(repr([(first, self.shards.index(shard)) for first, _, shard in ranges]).encode())
        self._tags: dict[Nodes, str] = {}

    def owner(self, slot: int) -> Nodes:
        """Returns the nodes of the shard that owns a slot."""
        return self._ranges[bisect.bisect_left(self._ranges, slot, key=lambda row: row[1])][2]

    def has_shards_of(self, earlier: Layout) -> bool:
        """Returns whether the hash tags of an earlier layout still select each shard once."""
        owners = {self.owner(key_slot(earlier.tag(shard).encode())) for shard in earlier.shards}
        return len(owners) == len(earlier.shards) == len(self.shards)

    def tag(self, shard: Nodes) -> str:
        """Returns a hash tag, without braces, for one of the slots of a shard."""
        if shard not in self._tags:
            self._tags[shard] = next(str(number) for number in itertools.count() if self.owner(key_slot(b"%d" % number)) is shard)
        return self._tags[shard]


class Shards(Nodes):
    """The nodes of all shards. `current` serves the requests that concern no slot.

    `pools` starts with the nodes that the caller has named, and gains those of each new layout."""

    def __init__(self, pools: Sequence[Any], retry_timeout: float, plain_redis: bool) -> None:
        if plain_redis:
            raise ValueError("RedisCluster does not support plain_redis; use redis.RedisCluster for a Redis Cluster")
        if not all("host" in pool.connection_kwargs for pool in pools):
            raise ValueError("RedisCluster needs the host and port of a node, not a Unix socket")
        super().__init__(pools, retry_timeout, plain_redis)
        self.layout: Layout | None = None
        self._encoder = pools[0].get_encoder()
        self._by_address = {(pool.connection_kwargs["host"], int(pool.connection_kwargs.get("port", 6379))): pool for pool in pools}
        self._lock = threading.Lock()
        self._refreshed_at = now()

    def slot(self, key: Any) -> int:
        """Returns the slot of a key."""
        return key_slot(bytes(self._encoder.encode(key)))

    def serving(self, key: Any) -> Nodes:
        return self if key is None or self.layout is None else self.layout.owner(self.slot(key))

    def fail_over(self, failed: Any) -> None:
        super().fail_over(failed)
        for shard in self.layout.shards if self.layout else ():
            shard.fail_over(failed)

    def is_redirect(self, error: Exception, key: Any) -> bool:
        return key is not None and _errors.moved_slot(error) == self.slot(key)

    async def recover(self, pool: Any, error: Exception, settings: _settings.Settings) -> None:
        # The node that has sent MOVED knows the new owner. After any other error, the shard may
        # have nodes that the layout lacks, because CLUSTER SLOTS omits the nodes that are down.
        if _errors.moved_slot(error) is None:
            self.fail_over(pool)
            if now() - self._refreshed_at < _REFRESH_INTERVAL_SECONDS:
                return
            pool = self.current
        try:
            await self.refresh(pool, settings)
        except _errors.FAILURES:
            self.fail_over(pool)

    async def refresh(self, pool: Any, settings: _settings.Settings) -> None:
        """Asks the node of `pool` for the layout, once and on a new connection."""
        self._refreshed_at = now()
        timeout = min(self.retry_timeout * CHECK_SHARE, _REFRESH_TIMEOUT_SECONDS_MAX)
        self.update(await _settings.ask(pool, settings, ("CLUSTER", "SLOTS"), timeout))

    def update(self, reply: Sequence[Any]) -> Layout | None:
        """Takes the layout from a reply to CLUSTER SLOTS. Returns None if a slot has no nodes."""
        rows = sorted(reply, key=lambda row: row[0])
        if sum(last - first + 1 for first, last, *nodes in rows if nodes) != REDIS_CLUSTER_HASH_SLOTS:
            return None
        # A shard with the same nodes keeps its current node, whose connections may have pending jobs.
        shards = {frozenset(shard.pools): shard for shard in self.layout.shards} if self.layout else {}
        ranges = []
        for first, last, *nodes in rows:
            pools = [self._pool(host.decode() if isinstance(host, bytes) else host, port) for host, port, *_ in nodes]
            ranges.append((first, last, shards.setdefault(frozenset(pools), Nodes(pools, self.retry_timeout, False))))
        self.layout = layout = Layout(ranges)
        # A node without slots may belong to a removed shard, which no longer hears from the others.
        if not any(self.current in shard.pools for shard in layout.shards):
            self.current = random.choice(layout.shards).current
        return layout

    def _pool(self, host: str, port: int) -> Any:
        with self._lock:
            if (host, port) not in self._by_address:
                self._by_address[host, port] = copy_pool(self.pools[0], host, port)
                self.pools = (*self.pools, self._by_address[host, port])
            return self._by_address[host, port]
