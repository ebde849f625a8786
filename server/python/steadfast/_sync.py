"""The client, pipeline and lock for threads."""

from __future__ import annotations

import threading
import time
from collections.abc import Coroutine, Sequence
from typing import Any, TypeVar

import redis
import redis.client
import redis.lock

from . import _commands, _once
from ._nodes import RETRY_TIMEOUT_SECONDS, Address, Nodes, create_pools

_T = TypeVar("_T")


def _run(coroutine: Coroutine[Any, Any, _T]) -> _T:
    """Runs a coroutine that never suspends."""
    try:
        coroutine.send(None)
    except StopIteration as finished:
        result: _T = finished.value
        return result
    raise TypeError("steadfast.Redis needs synchronous connections and callbacks; use steadfast.asyncio.Redis")


class _Channel(_once.Channel):
    async def _sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    async def _read_blocked(self, connection: Any, request: _once.Request, interval: float) -> Any:
        while not connection.can_read(interval):
            await self._check_blocked(request, interval)
        return request.read(connection)


class Redis(redis.Redis):
    """A `redis.Redis` that retries commands, scripts and pipelines, and applies each exactly once.

    It takes the arguments of `redis.Redis`, and two more:

    * `nodes`: "host:port" strings, (host, port) tuples or URLs, in place of `host` and `port`. The
      client uses the first node, and moves on to the next whenever its node fails.
    * `retry_timeout`: how many seconds a request is retried. It must be well below the cluster's
      `once-window`. The time that a blocking command waits on a healthy node does not count."""

    def __init__(
        self,
        *args: Any,
        nodes: Sequence[Address] | None = None,
        retry_timeout: float = RETRY_TIMEOUT_SECONDS,
        single_connection_client: bool = False,
        **kwargs: Any,
    ) -> None:
        self._retry_timeout = retry_timeout
        self._single_channel: _Channel | None = None
        self._single_channel_lock = threading.Lock()
        if nodes is None:
            super().__init__(*args, **kwargs)
        elif args:
            raise ValueError("nodes cannot be combined with positional arguments")
        else:
            pools = create_pools(redis.Redis, nodes, kwargs)
            super().__init__(connection_pool=pools[0])
            self._nodes = Nodes(pools, retry_timeout)
            self.auto_close_connection_pool = True
        if single_connection_client:
            self._single_channel = _Channel(self._nodes)

    @classmethod
    def from_url(cls, url: str, **kwargs: Any) -> Redis:
        """Returns a client for one node. For several URLs, pass `nodes` to the constructor."""
        return cls(nodes=[url], **kwargs)

    @property
    def connection_pool(self) -> redis.ConnectionPool:
        """The pool of the node that the client currently uses."""
        pool: redis.ConnectionPool = self._nodes.current
        return pool

    @connection_pool.setter
    def connection_pool(self, pool: redis.ConnectionPool) -> None:
        self._nodes = Nodes([pool], self._retry_timeout)

    def execute_command(self, *args: Any, **options: Any) -> Any:
        """Runs a command exactly once and returns its reply."""
        if self._single_channel:
            with self._single_channel_lock:
                return _run(_commands.run_command(self._single_channel, self, args, options))
        channel = _Channel(self._nodes)
        try:
            return _run(_commands.run_command(channel, self, args, options))
        finally:
            _run(channel.release())

    def pipeline(self, transaction: bool = True, shard_hint: Any = None) -> Pipeline:
        """Returns a pipeline whose commands are applied exactly once and in order."""
        return Pipeline(self, transaction, shard_hint)

    def lock(self, name: str, *args: Any, **kwargs: Any) -> Lock:
        """Returns a fair lock. The arguments are those of `redis.Redis.lock`."""
        kwargs["lock_class"] = kwargs.get("lock_class") or Lock
        lock: Lock = super().lock(name, *args, **kwargs)
        return lock

    def client(self) -> Redis:
        """Returns a client for the same nodes that keeps one connection to itself."""
        client = type(self)(connection_pool=self.connection_pool)
        client._nodes, client._single_channel = self._nodes, _Channel(self._nodes)
        return client

    def close(self) -> None:
        """Closes the connections to all nodes, unless the caller provided the pool."""
        if not hasattr(self, "_nodes"):
            return  # the constructor has failed
        if self._single_channel:
            _run(self._single_channel.release())
        if self.auto_close_connection_pool:
            for pool in self._nodes.pools:
                pool.close()


class Pipeline(redis.client.Pipeline):
    """The pipeline that `Redis.pipeline` returns."""

    def __init__(self, client: Redis, transaction: bool, shard_hint: Any) -> None:
        self._channel = _Channel(client._nodes)
        self._is_transaction = transaction
        super().__init__(client.connection_pool, client.response_callbacks, transaction, shard_hint)

    def immediate_execute_command(self, *args: Any, **options: Any) -> Any:
        """Runs WATCH, or a command between WATCH and MULTI, exactly once."""
        return _run(_commands.run_immediately(self._channel, self, args, options))

    def execute(self, raise_on_error: bool = True) -> list[Any]:
        """Runs the queued commands exactly once. WatchError means that none was applied."""
        return _run(_commands.run_pipeline(self._channel, self, self._is_transaction, raise_on_error))

    def reset(self) -> None:  # type: ignore[override]
        """Drops the queued commands and the watches, and returns the connection to its pool."""
        super().reset()
        _run(self._channel.release())


class Lock(redis.lock.Lock):
    """A redis-py lock that is granted in order of arrival. Get one from `Redis.lock`."""

    def __init__(self, redis: Redis, name: str, *args: Any, **kwargs: Any) -> None:
        if not isinstance(redis, Redis):
            raise TypeError("steadfast.Lock needs a steadfast.Redis client")
        super().__init__(redis, name, *args, **kwargs)

    def __enter__(self) -> Lock:
        super().__enter__()
        return self

    @property
    def fencing_token(self) -> int | None:
        """A number that is higher for each later holder, or None if the lock is not acquired."""
        return _commands.fencing_token(self)

    def acquire(
        self,
        sleep: float | None = None,
        blocking: bool | None = None,
        blocking_timeout: float | None = None,
        token: str | bytes | None = None,
    ) -> bool:
        """Waits in line for the lock, and returns whether it was granted. `sleep` is ignored."""
        return _run(_commands.acquire(_Channel(self.redis._nodes), self, blocking, blocking_timeout, token))
