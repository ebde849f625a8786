"""Moves the subscriptions of a redis-py `PubSub` to another node when its node fails or its slot moves.

One thread or task may read while others subscribe. Only the reader replaces a connection, so that
it never reads from one that has gone back to its pool."""

from __future__ import annotations

import contextlib
import math
from collections.abc import AsyncIterator, Callable
from typing import Any

import redis
from redis.exceptions import DataError, NoPermissionError

from . import _errors, _settings
from ._nodes import CHECK_SHARE, Nodes, backoffs, now
from ._redis_py import Arguments, attach, detach, discard, get_connection, resolve, socket_of
from ._shards import Shards

# The first letter of each kind of SUBSCRIBE command, and the name of that kind in redis-py.
_KINDS = {"": "channels", "P": "patterns", "S": "shard_channels"}
_CHECK_TEXT = "steadfast-check"
_CHECK_REPLIES = (_CHECK_TEXT, _CHECK_TEXT.encode(), ["pong", _CHECK_TEXT], [b"pong", _CHECK_TEXT.encode()])
# A poll without a timeout can miss a reply that has arrived, so a node is left only after this wait.
_LAST_READ_SECONDS = 0.1


class WithoutReconnects:
    """Keeps a redis-py `PubSub` from reconnecting by itself, which would keep it on its node."""

    def on_connect(self, connection: Any) -> Any:
        """Fails the read or write for which redis-py has opened the connection again."""
        raise redis.ConnectionError("the subscriber's connection was closed")

    def _execute(self, conn: Any, command: Any, *args: Any, **kwargs: Any) -> Any:
        return command(*args, **kwargs)


class Subscriber:
    """The subscriptions of one `PubSub`. `lock` and `sleep` are those of threads or of asyncio.

    The methods take the `PubSub`, because a reference cycle would keep a dropped one subscribed."""

    def __init__(self, nodes: Nodes, settings: _settings.ClientSettings, lock: Any, sleep: Callable[[float], Any]) -> None:
        self._nodes, self._settings, self._lock, self._sleep = nodes, settings, lock, sleep
        # redis-py records a subscription only after it has sent the command, and without a lock.
        self._names: dict[str, set[bytes]] = {kind: set() for kind in _KINDS}
        self._socket: Any = None
        # The shard channels for which the node has sent sunsubscribe since the last read.
        self._ended: list[Any] = []
        self._is_open, self._closings = False, 0
        self._backoffs = backoffs()
        self._restart_check(is_reply_due=False)

    def close(self) -> None:
        """Forgets the subscriptions, and keeps a read that is in progress from reconnecting."""
        self._is_open, self._closings = False, self._closings + 1
        self._names = {kind: set() for kind in _KINDS}

    async def connect(self, pubsub: Any, shard_channel: bytes | None = None) -> None:
        """Opens the first connection, to the shard of a channel, unless it is already open."""
        deadline = now() + self._nodes.retry_timeout
        async with self._locked():
            while not self._is_open:
                pool = self._nodes.serving(shard_channel).current
                try:
                    if isinstance(self._nodes, Shards) and self._nodes.layout is None:
                        await self._nodes.refresh(pool, self._settings.current)
                        pool = self._nodes.serving(shard_channel).current
                    await self._reconnect(pubsub, pool)
                except _errors.FAILURES as error:
                    await self._fail_over(pool, error, deadline)

    async def send(self, pubsub: Any, command: Arguments) -> None:
        """Sends a command. If the connection is broken, the next read updates the subscriptions."""
        names = {bytes(pubsub.encoder.encode(name)) for name in command[1:]}
        new_shard_channels = names if command[0] == "SSUBSCRIBE" else set()
        await self.connect(pubsub, min(new_shard_channels, default=None))
        async with self._locked():
            if isinstance(self._nodes, Shards) and len(set(map(self._nodes.slot, new_shard_channels | self._names["S"]))) > 1:
                raise DataError("SSUBSCRIBE was not sent, because a PubSub has shard channels in only one slot. Use another PubSub")
            for kind, subscribed in self._names.items():
                if command[0] == f"{kind}SUBSCRIBE":
                    subscribed |= names
                elif command[0] == f"{kind}UNSUBSCRIBE":
                    subscribed -= names or subscribed
            if self._is_connected(pubsub):
                with contextlib.suppress(redis.ConnectionError, redis.TimeoutError):
                    await resolve(pubsub.connection.send_command(*command, check_health=False))

    async def read(self, pubsub: Any, parse_response: Callable[..., Any], timeout: float | None) -> Any:
        """Returns the next result of redis-py's `parse_response`, or None after `timeout` seconds."""
        if not self._is_open:
            return await resolve(parse_response())  # raises the usual error
        end, deadline, closings = math.inf if timeout is None else now() + timeout, math.inf, self._closings
        while closings == self._closings:
            pool = pubsub.connection_pool
            try:
                if not self._is_connected(pubsub):
                    pool = self._nodes.serving(self._shard_channel()).current
                    async with self._locked():
                        await self._reconnect(pubsub, pool)
                response = await self._poll(pubsub, parse_response, end)
                self._observe(response)
                await self._subscribe_again(pubsub)
            except _errors.FAILURES as error:
                if closings != self._closings:
                    raise
                deadline = min(deadline, now() + self._nodes.retry_timeout)
                await self._fail_over(pool, error, deadline)
                continue
            if response in _CHECK_REPLIES:
                deadline = math.inf
            elif response is not None or now() >= end or pubsub.push_handler_func:
                return response
        raise redis.ConnectionError("the PubSub was closed during the read")

    async def _poll(self, pubsub: Any, parse_response: Callable[..., Any], end: float) -> Any:
        """Reads until `end` or the next check. Raises TimeoutError if the node ignores a PING."""
        is_overdue = self._is_reply_due and now() >= self._check_at
        seconds = _LAST_READ_SECONDS if is_overdue else max(0, min(end, self._check_at) - now())
        try:
            response = await resolve(parse_response(block=False, timeout=seconds))
        except NoPermissionError as error:
            if "'ping'" not in str(error):
                raise
            response = _CHECK_TEXT
        except (AttributeError, ValueError) as error:
            if self._is_connected(pubsub):
                raise
            raise redis.ConnectionError("another thread has closed the connection during the read") from error
        # A push handler can consume a message, which then looks like silence.
        if response is not None or pubsub.push_handler_func:
            self._backoffs = backoffs()
            self._restart_check(is_reply_due=False)
        elif is_overdue:
            raise redis.TimeoutError("the subscriber's node has not replied to PING")
        elif now() >= self._check_at and not self._is_reply_due:
            await self.send(pubsub, ("PING", _CHECK_TEXT))
            self._restart_check(is_reply_due=True)
        return response

    def _observe(self, response: Any) -> None:
        if isinstance(response, list) and response[0] in ("sunsubscribe", b"sunsubscribe") and response[1] is not None:
            self._ended.append(response[1])

    async def _subscribe_again(self, pubsub: Any) -> None:
        """Repeats the subscriptions that the node has ended because their slot has moved. It replies MOVED."""
        if not self._ended:
            return
        async with self._locked():
            ended, self._ended = {bytes(pubsub.encoder.encode(name)) for name in self._ended}, []
            if (names := ended & self._names["S"]) and self._is_connected(pubsub):
                await resolve(pubsub.connection.send_command("SSUBSCRIBE", *sorted(names), check_health=False))

    def _restart_check(self, is_reply_due: bool) -> None:
        self._check_at, self._is_reply_due = now() + self._nodes.retry_timeout * CHECK_SHARE, is_reply_due

    def _shard_channel(self) -> bytes | None:
        """Returns a channel that selects the shard. If the node is in another, it replies MOVED."""
        return min(self._names["S"].copy(), default=None)

    def _is_connected(self, pubsub: Any) -> bool:
        return self._socket is not None and self._socket is socket_of(pubsub.connection)

    async def _fail_over(self, pool: Any, error: Exception, deadline: float) -> None:
        if not _errors.is_temporary(error) and not _errors.is_unreachable(error):
            raise error
        if _errors.moved_slot(error) is not None and not isinstance(self._nodes, Shards):
            raise error
        self._socket = None
        await self._nodes.recover(pool, error, self._settings.current)
        if now() > deadline:
            raise error
        await resolve(self._sleep(next(self._backoffs)))

    async def _reconnect(self, pubsub: Any, pool: Any) -> None:
        """Gives `pubsub` a new connection from `pool`, with all subscriptions. Needs the lock."""
        closings = self._closings
        await detach(pubsub)  # first, because the pool may be full
        connection = await get_connection(pool)
        try:
            await _settings.apply(connection, self._settings.current)
            for kind, attribute in _KINDS.items():
                # One command for each name, so that a forbidden name does not affect the others.
                commands = [(f"{kind}SUBSCRIBE", name) for name in sorted(self._names[kind])]
                # redis-py counts a subscription until a node confirms its end.
                ended = {pubsub.encoder.encode(name) for name in list(getattr(pubsub, attribute, ()))} - self._names[kind]
                for command in commands + [(f"{kind}UNSUBSCRIBE", name) for name in ended]:
                    await resolve(connection.send_command(*command, check_health=False))
            if closings != self._closings:
                raise redis.ConnectionError("the PubSub was closed while it connected")
        except BaseException:
            await discard(pool, connection)
            raise
        attach(pubsub, pool, connection, self._observe)
        self._socket, self._is_open = socket_of(connection), True
        self._restart_check(is_reply_due=False)

    @contextlib.asynccontextmanager
    async def _locked(self) -> AsyncIterator[None]:
        await resolve(self._lock.acquire())
        try:
            yield
        finally:
            self._lock.release()
