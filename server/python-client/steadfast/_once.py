"""Sends a request until a node answers, with a ONCE prefix so that it is applied at most once.

The sync and the asyncio client share this code. It consists of coroutines, which never suspend
when the connections are synchronous."""

from __future__ import annotations

import contextlib
import os
import uuid
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import redis
from redis.exceptions import ExecAbortError, ResponseError, WatchError

from . import _errors, _settings
from ._nodes import BACKOFF_SECONDS_MAX, CHECK_SHARE, Nodes, backoffs, now
from ._redis_py import Arguments, discard, disconnect, get_connection, resolve, socket_of, upper

# After this share of retry_timeout, a request with an unknown outcome is settled, not repeated.
_REPEAT_SHARE = 0.75


class Session:
    """A ONCE session. Get one from `borrow_session`."""

    def __init__(self) -> None:
        self.process = os.getpid()
        self._name = uuid.uuid4().hex
        self._number = 0

    def next_prefix(self) -> Arguments:
        """Returns the prefix of a new request, which supersedes all earlier requests."""
        self._number += 1
        return ("ONCE", self._name, self._number)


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
        self._nodes = nodes
        self._client_settings = settings
        # A copy, so that another thread's SELECT cannot move a retry or the rest of a pipeline.
        self._copied_settings: _settings.Settings | None = None
        self._unshared_commands: list[Arguments] = []
        self._pool = nodes.current
        self._connection: Any = None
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
        """Returns the connection to its pool, without watches. The channel can be used again."""
        self.share_settings()
        try:
            if self._has_watches:
                with contextlib.suppress(*_errors.FAILURES):
                    await self._send([("UNWATCH",)])
                    await resolve(self._connection.read_response())
                    self._has_watches = False
        finally:
            await self._release_connection(disconnect or self._has_watches)
            self._has_lost_watches = False

    async def run(self, request: Request, session: Session) -> Any:
        """Returns the reply to a request that has been applied exactly once.

        Raises OutcomeUnknownError or ReplyLostError as they describe. Any other error is the
        request's own reply, or means that the request was not applied."""
        if socket_of(self._connection) is None:
            await self._release_connection(disconnect=False)  # redis-py would reconnect without the state
        replaced_settings = _settings.set_by(request.command)
        # With ONCE, a transaction that only reads would have to wait for the disk.
        is_read_transaction = request.queued is not None and request.is_idempotent
        uses_once = request.is_repeatable and not (replaced_settings or is_read_transaction or self.plain_redis)
        prefix = session.next_prefix() if uses_once else ()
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
                if is_unknown and self._share_used() > 1:
                    break
                settles = is_unknown and (must_settle or is_conflict or has_lost_pinned or self._share_used() > _REPEAT_SHARE)
                is_sent = True
                return await self._attempt(request, prefix, settles)
            except _errors.FAILURES as error:
                failure = error

            if is_sent and not prefix and not request.is_idempotent:
                if _errors.is_unreachable(failure):
                    await self._leave_node()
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
                prefix, is_unknown, must_settle = session.next_prefix(), False, False
                continue
            if is_sent and prefix and _errors.is_unreachable(failure):
                is_unknown = self.has_retried = True
            elif _errors.is_temporary(failure) or _errors.is_unreachable(failure):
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

            if not request.is_pinned or has_lost_pinned or self._connection is None:
                await self._leave_node()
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

    async def _leave_node(self) -> None:
        await self._release_connection(disconnect=True)
        self._nodes.fail_over(self._pool)

    def _share_used(self) -> float:
        return (now() - self._recorded_since) / self.retry_timeout

    async def _attempt(self, request: Request, prefix: Arguments, settles: bool) -> Any:
        connection, self._prefix, self._is_reply_due = self._connection, prefix, False
        commands = [prefix] if settles else [*(request.queued or ()), (*prefix, *request.command)]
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
        question = (*self._prefix, "BLOCKED") if request.is_recorded and self._prefix else ("PING",)
        try:
            is_blocked = await _ask(self._pool, self._own_settings(), question, timeout)
        except (ResponseError, redis.ConnectionError) as error:
            if _errors.is_unreachable(error) and not _errors.is_node_full(error):
                raise
            return  # the node is alive, but nothing is known about the request
        if is_blocked:
            self._recorded_since, self._is_reply_due = started, False
        elif self._is_reply_due:
            raise redis.TimeoutError("the request is not blocked, but its reply has not arrived")
        else:
            self._is_reply_due = True

    async def send_to_any_node(self, command: Arguments, session: Session, timeout: float) -> None:
        """Tries a command on one node after the other, for `timeout` seconds each. Ignores errors."""
        command, pools = (*session.next_prefix(), *command), self._nodes.pools
        start = pools.index(self._nodes.current)
        for pool in (*pools[start:], *pools[:start]):
            deadline = now() + timeout
            while (remaining := deadline - now()) > 0:
                try:
                    await _ask(pool, self._own_settings(), command, remaining)
                    return
                except _errors.FAILURES as error:
                    if not _errors.is_temporary(error):
                        break
                await self._sleep(min(remaining, BACKOFF_SECONDS_MAX) / 4)

    async def _connect(self, replaced_settings: Collection[str]) -> None:
        settings = self._own_settings()
        if self._connection is None:
            self._pool = self._nodes.current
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


async def _ask(pool: Any, settings: _settings.Settings, command: Arguments, timeout: float) -> Any:
    """Runs a command on a new connection to the node of `pool`."""
    options = {**pool.connection_kwargs, "socket_timeout": timeout, "retry": None}
    if "host" in options:
        options["socket_connect_timeout"] = timeout
    connection = pool.connection_class(**options)
    try:
        await resolve(connection.connect())
        await _settings.apply(connection, settings)
        await resolve(connection.send_command(*command))
        return await resolve(connection.read_response())
    finally:
        await disconnect(connection)
