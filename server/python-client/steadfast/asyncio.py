"""The client, pipeline, subscriber and lock for asyncio."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Sequence
from typing import Any, TypeVar, cast

import redis.asyncio
import redis.asyncio.client
import redis.asyncio.lock
from redis.commands.core import AsyncScript

from . import _commands, _once
from ._methods import CALLBACKS, Methods
from ._nodes import RETRY_TIMEOUT_SECONDS, Address, Nodes, create_pools, parse_url, without_retries
from ._settings import ClientSettings
from ._shards import Shards
from ._subscriber import Subscriber, WithoutReconnects

__all__ = ["Lock", "Pipeline", "PubSub", "Redis", "RedisCluster"]

_Client = TypeVar("_Client", bound="Redis")


class _Channel(_once.Channel):
    async def _sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def _read_blocked(self, connection: Any, request: _once.Request, interval: float) -> Any:
        socket_timeout, connection.socket_timeout = connection.socket_timeout, None
        reading = asyncio.ensure_future(request.read(connection))
        try:
            while not (await asyncio.wait([reading], timeout=interval))[0]:
                await self._check_blocked(request, interval)
            return reading.result()
        finally:
            connection.socket_timeout = socket_timeout
            # The read must have ended before another request can get the connection.
            if reading.cancel():
                await asyncio.gather(reading, return_exceptions=True)


class Redis(Methods, redis.asyncio.Redis):  # type: ignore[misc]
    """A `redis.asyncio.Redis` that retries requests, and applies each exactly once.

    `nodes`, `retry_timeout` and `plain_redis` have the same meaning as in `steadfast.Redis`."""

    _nodes_class = Nodes

    def __init__(
        self,
        *,
        nodes: Sequence[Address] | None = None,
        retry_timeout: float = RETRY_TIMEOUT_SECONDS,
        plain_redis: bool = False,
        single_connection_client: bool = False,
        **kwargs: Any,
    ) -> None:
        self._retry_timeout, self._plain_redis, self._settings = retry_timeout, plain_redis, ClientSettings()
        if nodes is None:
            super().__init__(**without_retries(kwargs))
        else:
            pools = create_pools(redis.asyncio.Redis, nodes, kwargs)
            super().__init__(connection_pool=pools[0])
            self._nodes = self._nodes_class(pools, retry_timeout, plain_redis)
            self.auto_close_connection_pool = True
        self.response_callbacks.update(CALLBACKS)
        self._single_channel = _Channel(self._nodes, self._settings) if single_connection_client else None
        self._single_channel_lock = asyncio.Lock()

    @classmethod
    def from_url(
        cls: type[_Client], url: str, single_connection_client: bool = False, auto_close_connection_pool: bool | None = None, **kwargs: Any
    ) -> _Client:
        """Returns a client for a URL with one or more nodes, such as `redis://a:6379,b:6379/0`."""
        client = cls(single_connection_client=single_connection_client, **kwargs | parse_url(url))
        client.auto_close_connection_pool = auto_close_connection_pool is not False
        return client

    @property
    def connection_pool(self) -> redis.asyncio.ConnectionPool:
        """The pool of the node that the client currently uses."""
        pool: redis.asyncio.ConnectionPool = self._nodes.current
        return pool

    @connection_pool.setter
    def connection_pool(self, pool: redis.asyncio.ConnectionPool) -> None:
        self._nodes = self._nodes_class([pool], self._retry_timeout, self._plain_redis)

    async def execute_command(self, *args: Any, **options: Any) -> Any:
        """Runs a command exactly once and returns its reply."""
        if self._single_channel:
            async with self._single_channel_lock:
                try:
                    return await _commands.run_command(self._single_channel, self, args, options)
                finally:
                    self._single_channel.share_settings()
        channel = _Channel(self._nodes, self._settings)
        try:
            return await _commands.run_command(channel, self, args, options)
        finally:
            await channel.release()

    def pipeline(self, transaction: bool = True, shard_hint: str | None = None) -> Pipeline:
        """Returns a pipeline whose commands are applied exactly once and in order."""
        return Pipeline(self, transaction, shard_hint)

    def pubsub(self, **kwargs: Any) -> PubSub:
        """Returns a `PubSub` that subscribes again on another node when its node fails."""
        return PubSub(self, **kwargs)

    @contextlib.asynccontextmanager
    async def queue_job(self, keys: Any, timeout: float = 0, left: bool = False) -> AsyncIterator[_commands.Job | None]:
        """Pops a job with BRPOP, or BLPOP if `left` is set. Provides None after `timeout` seconds.

        The job has its own connection, so tasks can share the client. Under a QUEUE rule, the
        end of the block acknowledges the job, and an exception returns it to its queue."""
        channel = _Channel(self._nodes, self._settings)
        try:
            job = await _commands.take_job(channel, self, keys, timeout, left)
            yield job
            await _commands.finish_job(channel, job)
        except BaseException:
            await channel.release(disconnect=True)
            raise

    def lock(self, name: str | bytes | memoryview, *args: Any, **kwargs: Any) -> Lock:
        """Returns a fair lock. The arguments are those of `redis.asyncio.Redis.lock`."""
        kwargs["lock_class"] = kwargs.get("lock_class") or Lock
        return cast(Lock, super().lock(name, *args, **kwargs))

    def client(self: _Client) -> _Client:
        """Returns a client for the same nodes that keeps one connection to itself."""
        client = type(self)(connection_pool=self.connection_pool)
        client._nodes, client._settings = self._nodes, ClientSettings(self._settings.current)
        client._single_channel = _Channel(client._nodes, client._settings)
        return client

    async def aclose(self, close_connection_pool: bool | None = None) -> None:
        """Closes the connections to all nodes, unless the caller provided the pool."""
        if self._single_channel:
            await self._single_channel.release(disconnect=True)  # the next user would acknowledge a pending job
        if self.auto_close_connection_pool if close_connection_pool is None else close_connection_pool:
            for pool in self._nodes.pools:
                await pool.aclose()


class RedisCluster(Redis):
    """The client for a sharded deployment. `steadfast.RedisCluster` describes it."""

    _nodes_class = Shards

    def register_script(self, script: Any) -> AsyncScript:  # type: ignore[override]
        """Returns a script that needs only the shard of its keys."""
        return _Script(self, script)


class _Script(AsyncScript):
    async def __call__(self, keys: Any = None, args: Any = None, client: Any = None) -> Any:
        return await _commands.run_script(self, keys, args, client)


class Pipeline(Methods, redis.asyncio.client.Pipeline):  # type: ignore[misc]
    """The pipeline that `Redis.pipeline` returns."""

    def __init__(self, client: Redis | Pipeline, transaction: bool, shard_hint: str | None) -> None:
        self._nodes: Nodes = client._nodes
        self._settings: ClientSettings = client._settings
        self._channel = _Channel(self._nodes, self._settings)
        super().__init__(client.connection_pool, client.response_callbacks, transaction, shard_hint)

    def pipeline(self, transaction: bool = True, shard_hint: Any = None) -> Pipeline:
        """Returns a new, empty pipeline of the same client."""
        return Pipeline(self, transaction, shard_hint)

    async def immediate_execute_command(self, *args: Any, **options: Any) -> Any:
        """Runs WATCH, or a command between WATCH and MULTI, exactly once."""
        return await _commands.run_immediately(self._channel, self, args, options)

    async def execute(self, raise_on_error: bool = True) -> list[Any]:
        """Runs the queued commands exactly once. WatchError means that none was applied."""
        return await _commands.run_pipeline(self._channel, self, self.is_transaction, raise_on_error)

    async def reset(self) -> None:  # type: ignore[override]
        """Drops the queued commands and the watches, and returns the connection to its pool."""
        await super().reset()  # type: ignore[no-untyped-call]
        await self._channel.release()


class PubSub(WithoutReconnects, redis.asyncio.client.PubSub):
    """The subscriber that `Redis.pubsub` returns. It misses the messages during a failover."""

    def __init__(self, client: Redis, **kwargs: Any) -> None:
        self._subscriber = Subscriber(client._nodes, client._settings, asyncio.Lock(), asyncio.sleep)
        super().__init__(client.connection_pool, **kwargs)

    async def connect(self) -> None:
        """Connects to a node, unless that has already been done."""
        await self._subscriber.connect(self)

    async def execute_command(self, *args: Any) -> None:
        """Sends a command without waiting for its reply."""
        await self._subscriber.send(self, args)

    async def parse_response(self, block: bool = True, timeout: float = 0) -> Any:
        """Returns the next message or reply, and moves to another node if necessary."""
        return await self._subscriber.read(self, super().parse_response, None if block else timeout)

    async def aclose(self) -> None:
        """Ends all subscriptions and closes the connection."""
        self._subscriber.close()
        await super().aclose()


class Lock(redis.asyncio.lock.Lock):
    """A redis-py lock that is granted in order of arrival. Get one from `Redis.lock`."""

    redis: Redis

    def __init__(self, redis: Redis, name: str | bytes | memoryview, *args: Any, **kwargs: Any) -> None:
        if not isinstance(redis, Redis):
            raise TypeError("steadfast.asyncio.Lock needs a steadfast.asyncio.Redis client")
        super().__init__(redis, name, *args, **kwargs)
        if isinstance(redis, RedisCluster):
            _commands.register_lock_scripts(self)

    async def __aenter__(self) -> Lock:
        await super().__aenter__()  # type: ignore[no-untyped-call]
        return self

    @property
    def fencing_token(self) -> int | None:
        """A number that is higher for each later holder, or None if the lock is not acquired."""
        return _commands.fencing_token(self)

    async def acquire(
        self,
        blocking: bool | None = None,
        blocking_timeout: float | None = None,
        token: str | bytes | None = None,
        *,
        sleep: float | None = None,
    ) -> bool:
        """Waits in line for the lock, and returns whether it was granted. `sleep` is ignored.

        With `plain_redis`, polls like the lock of redis-py, and gets no fencing token."""
        if self.redis._nodes.plain_redis:
            return bool(await super().acquire(blocking=blocking, blocking_timeout=blocking_timeout, token=token))
        return await _commands.acquire(_Channel(self.redis._nodes, self.redis._settings), self, blocking, blocking_timeout, token)
