"""Sends a request until a node answers, with a ONCE prefix so that it is applied at most once.

The sync and the asyncio client share this code. It consists of coroutines, which never suspend
when the connections are synchronous."""

from __future__ import annotations

import contextlib
import os
import uuid
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

import redis
from redis.exceptions import ExecAbortError, ResponseError, WatchError

from . import _errors, _keys, _settings
from ._nodes import BACKOFF_SECONDS_MAX, CHECK_SHARE, Nodes, backoffs, now
from ._redis_py import Arguments, discard, get_connection, resolve, socket_of, upper
from ._shards import Layout, Shards

# After this share of retry_timeout, a request with an unknown outcome is settled, not repeated.
_REPEAT_SHARE = 0.75
# These can write without having a key.
_SHARD_COMMANDS = _keys.SCRIPT_CALLS | {"PUBLISH"}


class Session:
    """A ONCE session. Get one from `borrow_session`."""

    def __init__(self) -> None:
        self.process = os.getpid()
        self.name = uuid.uuid4().hex
        self._number = 0

    def next_prefix(self, name: str | None = None) -> Arguments:
        """Returns the prefix of a new request, which supersedes the earlier requests to its shard.

        `name` replaces the name of the session, and must contain it."""
        self._number += 1
        return ("ONCE", name or self.name, self._number)


# All clients of a process share these, because each session takes memory on the nodes.
_idle_sessions: list[Session] = []


@contextlib.contextmanager
def borrow_session() -> Iterator[Session]:
    """Provides a session that no other thread, task or process uses until the block ends."""
    try:
        while (session := _idle_sessions.pop()).process != os.getpid():
            pass  # the parent process still uses this session
    except IndexError:
        session = Session()
    try:
        yield session
    finally:
        _idle_sessions.append(session)


@dataclass
class Request:
    """A command, or a transaction if `queued` is set and `command` is EXEC."""

    command: Arguments
    # Reads the reply to `command` from a connection.
    read: Callable[[Any], Any]
    queued: Sequence[Arguments] | None = None
    may_block: bool = False
    # False for a command that ONCE does not cover. Such a command is sent at most once.
    is_repeatable: bool = True
    # False for a blocking command that changes nothing, which the nodes therefore do not record.
    is_recorded: bool = True
    # True for a request that can be repeated without ONCE.
    is_idempotent: bool = False
    # True for a command that must run on the channel's present connection. If that connection is
    # lost and the command was not applied, the reply is None.
    is_pinned: bool = False
    # For a command without keys that must run on a certain shard, a key of that shard.
    shard_key: Any = None


class QueueError(ResponseError):
    """A node rejected the command at `position` in a transaction, so nothing was applied."""

    def __init__(self, position: int, error: ResponseError) -> None:
        super().__init__(*error.args)
        self.position, self.error = position, error


class Channel(ABC):
    """Runs one request at a time on a pooled connection, which it replaces after a failure."""

    def __init__(self, nodes: Nodes, settings: _settings.ClientSettings) -> None:
        self.plain_redis = nodes.plain_redis
        self.retry_timeout = nodes.retry_timeout
        self.shards = nodes if isinstance(nodes, Shards) else None
        self._nodes = nodes
        self._client_settings = settings
        # A copy, so that another thread's SELECT cannot move a retry or the rest of a pipeline.
        self._copied_settings: _settings.Settings | None = None
        self._unshared_commands: list[Arguments] = []
        self._pool = nodes.current
        self._connection: Any = None
        # The connections to other shards, by pool. A pending job belongs to its connection.
        self._idle_connections: dict[Any, Any] = {}
        # With shards, the key by which the current request is routed, and the one for the watches.
        self._key: Any = None
        self._watched_key: Any = None
        self._has_watches = False
        self._has_lost_watches = False
        # The nodes keep the record of the current request for once-window after this time, or longer.
        self._recorded_since = 0.0
        self._prefix: Arguments = ()
        self._is_reply_due = False
        # Whether the last reply may have been produced by an earlier attempt, some time ago.
        self.has_retried = False

    @abstractmethod
    async def _sleep(self, seconds: float) -> None:
        """Pauses the calling thread or task."""

    @abstractmethod
    async def _read_blocked(self, connection: Any, request: Request, interval: float) -> Any:
        """Reads a reply without a timeout, and calls `_check_blocked` every `interval` seconds."""

    def set_watching(self, is_watching: bool) -> None:
        """Records whether the next transaction depends on keys that this channel has watched."""
        self._has_watches = is_watching
        self._has_lost_watches &= is_watching
        self._watched_key = (self._key if self._watched_key is None else self._watched_key) if is_watching else None

    def sibling(self) -> Channel:
        """Returns a channel with the same settings that has its own connections and no watches."""
        return type(self)(self._nodes, _settings.ClientSettings(self._own_settings()))

    def keep_setting(self, command: Arguments) -> None:
        """If a command that has run changes the state of a connection, repeats it on later ones."""
        # No client wants the setting RESET, so the next request reconnects with the pool's arguments.
        names = ["RESET"] if upper(command[0]) == "RESET" else list(_settings.set_by(command))
        if names:
            self._copied_settings = _settings.after(self._own_settings(), command)
            self._unshared_commands.append(command)
        for name in names:
            _settings.mark_changed(self._connection, name)

    def share_settings(self) -> None:
        """Passes changed settings on to the client. The next request starts with the client's."""
        for command in self._unshared_commands:
            self._client_settings.record(command)
        self._copied_settings, self._unshared_commands = None, []

    def _own_settings(self) -> _settings.Settings:
        if self._copied_settings is None:
            self._copied_settings = self._client_settings.current
        return self._copied_settings

    async def release(self, disconnect: bool = False) -> None:
        """Returns the connections to their pools, without watches. The channel can be used again."""
        self.share_settings()
        try:
            if self._has_watches:
                with contextlib.suppress(*_errors.FAILURES):
                    await self._send([("UNWATCH",)])
                    await resolve(self._connection.read_response())
                    self._has_watches = False
        finally:
            await self._release_connection(disconnect or self._has_watches)
            self._has_lost_watches, self._watched_key = False, None
            while self._idle_connections:
                self._pool, self._connection = self._idle_connections.popitem()
                await self._release_connection(disconnect)

    async def load_layout(self, key: Any = None) -> Layout:
        """Asks the shard of a key, or any node, which shards own the slots. Has the retries of a request."""

        async def read(connection: Any) -> Layout:
            if self.shards and (layout := self.shards.update(await resolve(connection.read_response()))):
                return layout
            raise ResponseError("CLUSTERDOWN not all slots have a shard; the request was not applied. Run `steadfast shard create`")

        channel = self.sibling()
        try:
            layout: Layout = await channel.run(Request(("CLUSTER", "SLOTS"), read, is_idempotent=True, shard_key=key), Session())
            return layout
        finally:
            await channel.release()

    async def run(self, request: Request, session: Session) -> Any:
        """Returns the reply to a request that has been applied exactly once.

        Raises OutcomeUnknownError or ReplyLostError as they describe. Any other error is the
        request's own reply, or means that the request was not applied."""
        self._key, session_name = await self._route(self.shards, request, session) if self.shards else (None, None)
        if not (request.is_pinned or self._has_watches):
            self._switch_connection()
        if socket_of(self._connection) is None:
            await self._release_connection(disconnect=False)  # redis-py would reconnect without the state
        replaced_settings = _settings.set_by(request.command)
        # With ONCE, a transaction that only reads would have to wait for the disk.
        is_read_transaction = request.queued is not None and request.is_idempotent
        uses_once = request.is_repeatable and not (replaced_settings or is_read_transaction or self.plain_redis)
        must_be_unsharded = request.is_repeatable and not (replaced_settings or self.plain_redis or self.shards)
        if uses_once and self.shards and self._key is None:
            # The command concerns only its node, which would ignore ONCE.
            uses_once, request = False, replace(request, is_idempotent=True)
        prefix = session.next_prefix(session_name) if uses_once else ()
        self._recorded_since, self.has_retried = now(), False
        is_unknown = must_settle = has_lost_pinned = False
        failure: Exception | None = None
        pauses = backoffs()
        while True:
            has_lost_pinned |= request.is_pinned and self._connection is None
            if has_lost_pinned and not is_unknown:
                return None
            is_conflict = request.queued is not None and self._has_lost_watches
            if is_conflict and not is_unknown:
                raise WatchError("the connection broke after WATCH; the transaction was not applied. Start again") from failure
            is_sent = settles = False
            try:
                await self._connect(replaced_settings)
                if must_be_unsharded and not self._nodes.is_unsharded:
                    await self._check_unsharded(session)
                if is_unknown and self._share_used() > 1:
                    break
                settles = is_unknown and (must_settle or is_conflict or has_lost_pinned or self._share_used() > _REPEAT_SHARE)
                is_sent = True
                return await self._attempt(request, prefix, settles)
            except _errors.FAILURES as error:
                failure = error

            is_redirect = self._nodes.is_redirect(failure, self._key)
            # Any other MOVED is the reply of a script, or means that this client cannot use shards.
            is_temporary = is_redirect or _errors.is_temporary(failure) and _errors.moved_slot(failure) is None
            if is_sent and not prefix and not request.is_idempotent and not is_redirect:
                if _errors.is_unreachable(failure):
                    await self._leave_node(failure)
                    if request.is_repeatable:
                        break
                # A script can write and then return an error that looks temporary.
                if not request.is_repeatable or isinstance(failure, ResponseError):
                    raise failure
            if _errors.lacks_once(failure) and not is_unknown:
                await self._release_connection(disconnect=True)  # a transaction would stay open
                raise ResponseError("the server does not know ONCE; the request was not applied. For Redis, pass plain_redis=True")
            if _errors.is_reply_discarded(failure):
                raise _errors.ReplyLostError(*failure.args)
            if settles and _errors.is_cancelled(failure):
                prefix, is_unknown, must_settle = session.next_prefix(session_name), False, False
                continue
            if is_sent and prefix and _errors.is_unreachable(failure):
                is_unknown = self.has_retried = True
            elif is_temporary or _errors.is_unreachable(failure):
                # A caller repeats after WatchError, and would do so for ever while a disk is full.
                if not is_unknown and request.queued is not None and self._has_watches and _errors.is_try_again(failure):
                    raise failure
            elif not is_unknown or settles and not _errors.rejects_settling(failure):
                raise failure
            elif settles:
                break
            elif is_sent:
                must_settle = True  # the error may concern only this attempt
                continue

            if is_redirect and not (request.is_pinned or self._has_watches):
                # The connection stays open, because it may have a pending job of a slot that has not moved.
                await self._nodes.recover(self._pool, failure, self._own_settings())
                self._switch_connection()
            elif not request.is_pinned or has_lost_pinned or self._connection is None or is_redirect:
                await self._leave_node(failure)
            if self._share_used() > 1:
                if is_unknown:
                    break
                raise failure
            await self._sleep(next(pauses))
        if request.is_idempotent and failure:
            raise failure  # the caller can repeat it without a check
        raise _errors.OutcomeUnknownError(
            f"the request may or may not have been applied; check before you repeat it. The last error was: {failure}"
        ) from failure

    async def _route(self, shards: Shards, request: Request, session: Session) -> tuple[Any, str | None]:
        """Returns the key that selects the shard of a request, or None if any node will do.

        A write without keys belongs to the slot of its session, so it also gets a session name."""
        commands = [request.command] if request.queued is None else request.queued
        keys = [key for key in map(_keys.first_key, commands) if key is not None]
        if self._watched_key is not None and (keys or request.queued is not None):
            keys.append(self._watched_key)
        if len(keys) > 1 and len(set(map(shards.slot, keys))) > 1:
            raise ResponseError(
                "CROSSSLOT the keys of the transaction are in different slots; nothing was sent. "
                "Give them the same hash tag, or use pipeline(transaction=False)"
            )
        # All messages of a channel pass through one shard, which keeps them in order.
        nearby = (self._watched_key, request.shard_key, *map(_keys.published_channel, commands))
        near = next((key for key in nearby if key is not None), None)
        is_for_node = request.queued is None and request.shard_key is None and upper(request.command[0]) not in _SHARD_COMMANDS
        if not keys and is_for_node:
            return None, None
        layout = shards.layout or await self.load_layout()
        if keys:
            return keys[0], None
        name = session.name if near is None else f"{{{layout.tag(layout.owner(shards.slot(near)))}}}{session.name}"
        return name, name

    def _switch_connection(self) -> None:
        """Changes to the connection that this channel has to the shard of the request, if any."""
        pools = self._nodes.serving(self._key).pools
        if self._connection is not None and self._pool not in pools:
            self._idle_connections[self._pool], self._connection = self._connection, None
        if self._connection is None and (pool := next((pool for pool in self._idle_connections if pool in pools), None)):
            self._pool, self._connection = pool, self._idle_connections.pop(pool)

    async def _check_unsharded(self, session: Session) -> None:
        """Raises an error if the node is part of a shard, where KEYS or FLUSHALL would miss keys."""
        try:
            # Unlike the CLUSTER commands, this needs no additional permission.
            await self._send([("ONCE", session.name, 0, "BLOCKED")])
            await resolve(self._connection.read_response())
        except ResponseError as error:
            if _errors.needs_key(error):
                raise ResponseError("the node is part of a shard; the request was not sent. Use steadfast.RedisCluster") from None
            if _errors.is_temporary(error):
                raise
        except BaseException:
            await self._release_connection(disconnect=True)
            raise
        self._nodes.is_unsharded = True

    async def _leave_node(self, failure: Exception) -> None:
        await self._release_connection(disconnect=True)
        await self._nodes.recover(self._pool, failure, self._own_settings())

    def _key_option(self) -> Arguments:
        """Returns the arguments that route a ONCE without a command."""
        return () if self._key is None else ("KEY", self._key)

    def _share_used(self) -> float:
        return (now() - self._recorded_since) / self.retry_timeout

    async def _attempt(self, request: Request, prefix: Arguments, settles: bool) -> Any:
        connection, self._prefix, self._is_reply_due = self._connection, prefix, False
        commands = [(*prefix, *self._key_option())] if settles else [*(request.queued or ()), (*prefix, *request.command)]
        packed = connection.pack_commands(commands)  # an invalid argument must not cost the connection
        try:
            if request.queued is not None and not settles:
                return await self._attempt_transaction(request, packed, len(request.queued))
            await self._send_packed(packed)
            if request.may_block and not settles:
                return await self._read_blocked(connection, request, self.retry_timeout * CHECK_SHARE)
            return await resolve(request.read(connection))
        except ResponseError:
            raise
        except BaseException:
            # Replies may be outstanding, for example after a cancellation or KeyboardInterrupt.
            await self._release_connection(disconnect=True)
            raise

    async def _attempt_transaction(self, request: Request, packed: Any, count: int) -> Any:
        # If the node rejected MULTI, it would run the commands one by one and outside ONCE.
        await self._send([("MULTI",)])
        await resolve(self._connection.read_response())
        await self._send_packed(packed)
        rejected = None
        for position in range(count):
            try:
                await resolve(self._connection.read_response())
            except ResponseError as error:
                rejected = rejected or (error if _errors.is_temporary(error) else QueueError(position, error))
        try:
            reply = await resolve(request.read(self._connection))
        except ExecAbortError as error:
            raise rejected or error from None
        self._has_watches = False
        return reply

    async def _check_blocked(self, request: Request, timeout: float) -> None:
        """Asks on a second connection whether the request is still blocked, and raises an error if
        the node does not answer or the request's reply is overdue."""
        started = now()
        question = (*self._prefix, "BLOCKED", *self._key_option()) if request.is_recorded and self._prefix else ("PING",)
        try:
            is_blocked = await _settings.ask(self._pool, self._own_settings(), question, timeout)
        except (ResponseError, redis.ConnectionError) as error:
            if _errors.is_unreachable(error) and not _errors.is_node_full(error):
                raise
            if not self._nodes.is_redirect(error, self._key):
                return  # the node is alive, but nothing is known about the request
            is_blocked = False  # a request does not stay blocked on a shard that has lost its slot
        if is_blocked:
            self._recorded_since, self._is_reply_due = started, False
        elif self._is_reply_due:
            raise redis.TimeoutError("the request is not blocked, but its reply has not arrived")
        else:
            self._is_reply_due = True

    async def send_to_any_node(self, command: Arguments, session: Session, timeout: float) -> None:
        """Tries a command on one node after the other, for `timeout` seconds each. Ignores errors."""
        key = _keys.first_key(command)
        command, tried = (*session.next_prefix(), *command), set[Any]()
        while pool := next((pool for pool in self._nodes.serving(key).from_current() if pool not in tried), None):
            tried.add(pool)
            deadline = now() + timeout
            while (remaining := deadline - now()) > 0:
                try:
                    await _settings.ask(pool, self._own_settings(), command, remaining)
                    return
                except _errors.FAILURES as error:
                    if is_redirect := self._nodes.is_redirect(error, key):
                        await self._nodes.recover(pool, error, self._own_settings())
                    if is_redirect or not _errors.is_temporary(error):
                        break
                await self._sleep(min(remaining, BACKOFF_SECONDS_MAX) / 4)

    async def _connect(self, replaced_settings: Collection[str]) -> None:
        settings = self._own_settings()
        if self._connection is None:
            self._pool = self._nodes.serving(self._key).current
            # After a redirect, the channel may already have a connection to this node.
            if (idle := self._idle_connections.pop(self._pool, None)) is not None:
                await discard(self._pool, idle)
            self._connection = await get_connection(self._pool)
        try:
            # A password that is no longer valid must not prevent the AUTH that replaces it.
            await _settings.apply(self._connection, settings, ignored=replaced_settings)
        except BaseException:
            await self._release_connection(disconnect=True)
            raise

    async def _send(self, commands: Sequence[Arguments]) -> None:
        await self._send_packed(self._connection.pack_commands(commands))

    async def _send_packed(self, packed: Any) -> None:
        # A failed health check would reconnect unnoticed, without the watches or the open MULTI.
        await resolve(self._connection.send_packed_command(packed, check_health=False))

    async def _release_connection(self, disconnect: bool) -> None:
        connection, self._connection = self._connection, None
        self._has_lost_watches |= self._has_watches
        self._has_watches = False
        if connection is not None:
            await (discard(self._pool, connection) if disconnect else resolve(self._pool.release(connection)))
