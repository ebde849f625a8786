"""The client, pipeline, subscriber and lock for threads."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Coroutine, Iterator, Sequence
from typing import Any, TypeVar, cast

import redis
import redis.client
import redis.lock
from redis.commands.core import Script

from . import _commands, _once
from ._methods import CALLBACKS, Methods
from ._nodes import RETRY_TIMEOUT_SECONDS, Address, Nodes, create_pools, parse_url, without_retries
from ._settings import ClientSettings
from ._shards import Shards
from ._subscriber import Subscriber, WithoutReconnects

_T = TypeVar("_T")
_Client = TypeVar("_Client", bound="Redis")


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


class Redis(Methods, redis.Redis):
    """A `redis.Redis` that retries commands, scripts and pipelines, and applies each exactly once.

    It takes the arguments of `redis.Redis`, and three more:

    * `nodes`: "host:port" strings, (host, port) tuples or URLs, in place of `host` and `port`. The
      client uses the first node, and moves on to the next whenever its node fails.
    * `retry_timeout`: how many seconds a request is retried. It must be well below the cluster's
      `once-window`. The time that a blocking command waits on a healthy node does not count.
    * `plain_redis`: uses only commands that Redis has. A write whose reply is lost is then not
      repeated, and raises `OutcomeUnknownError`."""

    _nodes_class = Nodes

    def __init__(
        self,
        *args: Any,
        nodes: Sequence[Address] | None = None,
        retry_timeout: float = RETRY_TIMEOUT_SECONDS,
        plain_redis: bool = False,
        single_connection_client: bool = False,
        **kwargs: Any,
    ) -> None:
        self._retry_timeout, self._plain_redis, self._settings = retry_timeout, plain_redis, ClientSettings()
        self._single_channel: _Channel | None = None
        self._single_channel_lock = threading.Lock()
        if nodes is None:
            super().__init__(*args, **without_retries(kwargs))
        elif args:
            raise ValueError("nodes cannot be combined with positional arguments")
        else:
            pools = create_pools(redis.Redis, nodes, kwargs)
            super().__init__(connection_pool=pools[0])
            self._nodes = self._nodes_class(pools, retry_timeout, plain_redis)
            self.auto_close_connection_pool = True
        self.response_callbacks.update(CALLBACKS)  # type: ignore[no-untyped-call]
        if single_connection_client:
            self._single_channel = _Channel(self._nodes, self._settings)

    @classmethod
    def from_url(cls: type[_Client], url: str, **kwargs: Any) -> _Client:
        """Returns a client for a URL with one or more nodes, such as `redis://a:6379,b:6379/0`."""
        return cls(**kwargs | parse_url(url))

    @property
    def connection_pool(self) -> redis.ConnectionPool:
        """The pool of the node that the client currently uses."""
        pool: redis.ConnectionPool = self._nodes.current
        return pool

    @connection_pool.setter
    def connection_pool(self, pool: redis.ConnectionPool) -> None:
        self._nodes = self._nodes_class([pool], self._retry_timeout, self._plain_redis)

    def execute_command(self, *args: Any, **options: Any) -> Any:
        """Runs a command exactly once and returns its reply."""
        if self._single_channel:
            with self._single_channel_lock:
                try:
                    return _run(_commands.run_command(self._single_channel, self, args, options))
                finally:
                    self._single_channel.share_settings()
        channel = _Channel(self._nodes, self._settings)
        try:
            return _run(_commands.run_command(channel, self, args, options))
        finally:
            _run(channel.release())

    def pipeline(self, transaction: bool = True, shard_hint: Any = None) -> Pipeline:
        """Returns a pipeline whose commands are applied exactly once and in order."""
        return Pipeline(self, transaction, shard_hint)

    def pubsub(self, **kwargs: Any) -> PubSub:
        """Returns a `PubSub` that subscribes again on another node when its node fails."""
        return PubSub(self, **kwargs)

    @contextlib.contextmanager
    def queue_job(self, keys: Any, timeout: float = 0, left: bool = False) -> Iterator[_commands.Job | None]:
        """Pops a job with BRPOP, or BLPOP if `left` is set. Provides None after `timeout` seconds.

        The job has its own connection, so threads can share the client. Under a QUEUE rule, the
        end of the block acknowledges the job, and an exception returns it to its queue."""
        channel = _Channel(self._nodes, self._settings)
        try:
            job = _run(_commands.take_job(channel, self, keys, timeout, left))
            yield job
            _run(_commands.finish_job(channel, job))
        except BaseException:
            _run(channel.release(disconnect=True))
            raise

    def lock(self, name: str, *args: Any, **kwargs: Any) -> Lock:
        """Returns a fair lock. The arguments are those of `redis.Redis.lock`."""
        kwargs["lock_class"] = kwargs.get("lock_class") or Lock
        lock: Lock = super().lock(name, *args, **kwargs)
        return lock

    def client(self: _Client) -> _Client:
        """Returns a client for the same nodes that keeps one connection to itself."""
        client = type(self)(connection_pool=self.connection_pool)
        client._nodes, client._settings = self._nodes, ClientSettings(self._settings.current)
        client._single_channel = _Channel(client._nodes, client._settings)
        return client

    def close(self) -> None:
        """Closes the connections to all nodes, unless the caller provided the pool."""
        if not hasattr(self, "_nodes"):
            return  # the constructor has failed
        if self._single_channel:
            _run(self._single_channel.release(disconnect=True))  # the next user would acknowledge a pending job
        if self.auto_close_connection_pool:
            for pool in self._nodes.pools:
                pool.close()


class RedisCluster(Redis):
    """The client for a sharded deployment, which sends each request to the shard of its keys.

    It takes the arguments of `steadfast.Redis`, apart from `plain_redis`. `nodes` can name nodes of
    any shard, and the client learns the others from them."""

    _nodes_class = Shards

    def register_script(self, script: Any) -> Script:
        """Returns a script that needs only the shard of its keys."""
        return _Script(self, script)


class _Script(Script):
    def __call__(self, keys: Any = None, args: Any = None, client: Any = None) -> Any:
        return _run(_commands.run_script(self, keys, args, client))


class Pipeline(Methods, redis.client.Pipeline):
    """The pipeline that `Redis.pipeline` returns."""

    def __init__(self, client: Redis | Pipeline, transaction: bool, shard_hint: Any) -> None:
        self._nodes: Nodes = client._nodes
        self._settings: ClientSettings = client._settings
        self._channel = _Channel(self._nodes, self._settings)
        self._is_transaction = transaction
        super().__init__(client.connection_pool, client.response_callbacks, transaction, shard_hint)

    def pipeline(self, transaction: bool = True, shard_hint: Any = None) -> Pipeline:
        """Returns a new, empty pipeline of the same client."""
        return Pipeline(self, transaction, shard_hint)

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


class PubSub(WithoutReconnects, redis.client.PubSub):
    """The subscriber that `Redis.pubsub` returns. It misses the messages during a failover."""

    def __init__(self, client: Redis, **kwargs: Any) -> None:
        self._subscriber = Subscriber(client._nodes, client._settings, threading.Lock(), time.sleep)
        super().__init__(client.connection_pool, **kwargs)

    def execute_command(self, *args: Any) -> None:
        """Sends a command without waiting for its reply."""
        _run(self._subscriber.send(self, args))

    def parse_response(self, block: bool = True, timeout: float = 0) -> Any:
        """Returns the next message or reply, and moves to another node if necessary."""
        return _run(self._subscriber.read(self, super().parse_response, None if block else timeout))

    def reset(self) -> None:
        """Ends all subscriptions and closes the connection."""
        self._subscriber.close()
        super().reset()


class Lock(redis.lock.Lock):
    """A redis-py lock that is granted in order of arrival. Get one from `Redis.lock`."""

    def __init__(self, redis: Redis, name: str, *args: Any, **kwargs: Any) -> None:
        if not isinstance(redis, Redis):
            raise TypeError("steadfast.Lock needs a steadfast.Redis client")
        super().__init__(redis, name, *args, **kwargs)
        if isinstance(redis, RedisCluster):
            _commands.register_lock_scripts(self)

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
        """Waits in line for the lock, and returns whether it was granted. `sleep` is ignored.

        With `plain_redis`, polls like the lock of redis-py, and gets no fencing token."""
        if self.redis._nodes.plain_redis:
            return bool(super().acquire(sleep, blocking, blocking_timeout, cast(Any, token)))
        return _run(_commands.acquire(_Channel(self.redis._nodes, self.redis._settings), self, blocking, blocking_timeout, token))
