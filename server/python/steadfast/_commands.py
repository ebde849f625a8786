"""Turns the commands, pipelines and lock calls of redis-py into requests, for both clients."""

from __future__ import annotations

import itertools
import math
import uuid
from collections.abc import Sequence
from typing import Any

import redis
from redis.client import EMPTY_RESPONSE, NEVER_DECODE
from redis.commands import READ_COMMANDS
from redis.exceptions import DataError, RedisError, ResponseError, WatchError

from ._errors import OutcomeUnknownError, ReplyLostError, is_temporary
from ._once import Arguments, Channel, QueueError, Request, borrow_session, resolve

# The arguments and the parsing options of a command, as in `Pipeline.command_stack`.
Command = tuple[Arguments, dict[str, Any]]

_BLOCKING = frozenset("BLMOVE BLMOVEM BLMPOP BLPOP BRPOP BRPOPLPUSH BSETNX BZMPOP BZPOPMAX BZPOPMIN WAIT WAITAOF".split())
# These act on one node or connection, or bring their own session, so ONCE does not cover them.
_NOT_REPEATABLE = frozenset("ACL BGREWRITEAOF BGSAVE CLIENT CONFIG DEBUG FAILOVER ONCE QUIT RAFT RESET SAVE SHUTDOWN".split())
# These would start or end a transaction, or drop the watches, without the channel knowing.
_TRANSACTION_CONTROL = frozenset("DISCARD EXEC MULTI QUIT RESET WATCH".split())
_BATCH_COMMANDS_MAX = 100
# BSETNX requires a TTL, so a lock without a timeout gets one of 100 years.
_NO_TIMEOUT_SECONDS = 100 * 365 * 86400
# How long each node gets to release a lock that an interrupted `acquire` may have been granted.
_RELEASE_SECONDS = 2.0


def _text(argument: Any) -> str:
    return (argument.decode(errors="replace") if isinstance(argument, bytes) else str(argument)).upper()


def _name(arguments: Arguments) -> str:
    return _text(arguments[0]).partition(" ")[0]


def _may_block(arguments: Arguments) -> bool:
    name = _name(arguments)
    return name in _BLOCKING or name in ("XREAD", "XREADGROUP") and "BLOCK" in map(_text, arguments)


def _command_request(client: Any, arguments: Arguments, options: dict[str, Any]) -> Request:
    # redis-py splits a name such as "SCRIPT LOAD" only if it comes first.
    command = (*arguments[0].split(), *arguments[1:])
    return Request(
        command,
        read=lambda connection: client.parse_response(connection, arguments[0], **options),
        may_block=_may_block(command),
        is_repeatable=_name(command) not in _NOT_REPEATABLE,
        is_recorded=_name(command) not in ("WAIT", "WAITAOF", "XREAD"),
    )


def _transaction_request(queued: Sequence[Arguments]) -> Request:
    return Request(("EXEC",), read=lambda connection: connection.read_response(), queued=queued)


async def run_command(channel: Channel, client: Any, arguments: Arguments, options: dict[str, Any]) -> Any:
    """Runs a command, and returns its reply as the redis-py object `client` parses it."""
    if _name(arguments) == "MULTI":
        raise DataError("MULTI was not sent, because its commands could not be retried. Use pipeline()")
    with borrow_session() as session:
        return await channel.run(_command_request(client, arguments, options), session)


async def run_immediately(channel: Channel, pipeline: Any, arguments: Arguments, options: dict[str, Any]) -> Any:
    """Runs WATCH, or a command between WATCH and MULTI."""
    reply = await run_command(channel, pipeline, arguments, options)
    channel.set_watching(pipeline.watching)
    return reply


async def run_pipeline(channel: Channel, pipeline: Any, is_transaction: bool, raise_on_error: bool) -> list[Any]:
    """Runs the queued commands of a redis-py pipeline, returns their replies, and resets it."""
    commands: list[Command] = pipeline.command_stack
    try:
        if not commands and not pipeline.watching:
            return []
        if controls := _TRANSACTION_CONTROL.intersection(_name(arguments) for arguments, _ in commands):
            raise DataError(f"the pipeline was not sent, because {min(controls)} cannot be queued. Use watch(), multi() and reset()")
        if pipeline.scripts:
            await resolve(pipeline.load_scripts())
        if is_transaction or pipeline.explicit_transaction:
            replies = await _run_transaction(channel, pipeline, commands)
        else:
            if pipeline.watching:
                await channel.release()  # as in Redis, watches affect only a transaction
            replies = await _run_batches(channel, pipeline, commands)
        if raise_on_error:
            pipeline.raise_first_error(commands, replies)
        return replies
    finally:
        await resolve(pipeline.reset())


async def _run_transaction(channel: Channel, pipeline: Any, commands: Sequence[Command]) -> list[Any]:
    return await _parse_replies(pipeline, commands, await _send_transaction(channel, pipeline, commands))


async def _send_transaction(channel: Channel, pipeline: Any, commands: Sequence[Command]) -> list[Any]:
    """Returns the unparsed replies of the commands that need to be sent."""
    positions = [position for position, (_, options) in enumerate(commands) if EMPTY_RESPONSE not in options]
    request = _transaction_request([commands[position][0] for position in positions])
    try:
        with borrow_session() as session:
            try:
                replies: list[Any] | None = await channel.run(request, session)
            except ReplyLostError:
                if pipeline.watching or not all(_name(arguments) in READ_COMMANDS for arguments, _ in commands):
                    raise
                replies = await channel.run(request, session)
    except QueueError as rejected:
        position = positions[rejected.position]
        pipeline.annotate_exception(rejected.error, position + 1, commands[position][0])
        raise rejected.error from None
    if replies is None:
        raise WatchError("Watched variable changed.")
    return replies


async def _parse_replies(pipeline: Any, commands: Sequence[Command], replies: list[Any]) -> list[Any]:
    remaining, parsed = iter(replies), []
    for arguments, options in commands:
        reply = options[EMPTY_RESPONSE] if EMPTY_RESPONSE in options else next(remaining)
        callback = pipeline.response_callbacks.get(arguments[0])
        if callback and not isinstance(reply, Exception):
            parsing_options = {name: value for name, value in options.items() if name not in ("keys", EMPTY_RESPONSE, NEVER_DECODE)}
            reply = await resolve(callback(reply, **parsing_options))
        parsed.append(reply)
    return parsed


async def _run_batches(channel: Channel, pipeline: Any, commands: Sequence[Command]) -> list[Any]:
    """Runs a pipeline that is not a transaction as a series of transactions.

    A session for each command would not do: ONCE does not record reads, so a repeated read would
    see the writes that follow it in the pipeline."""
    encoder = pipeline.get_encoder()
    for arguments, _ in commands:
        for argument in arguments:
            encoder.encode(argument)  # an invalid argument must be found before the first batch runs

    def runs_alone(command: Command) -> bool:
        arguments, options = command
        return _may_block(arguments) or _name(arguments) in _NOT_REPEATABLE or encoder.decode_responses and NEVER_DECODE in options

    replies: list[Any] = []
    try:
        for is_alone, group in itertools.groupby(commands, runs_alone):
            while batch := list(itertools.islice(group, 1 if is_alone else _BATCH_COMMANDS_MAX)):
                await _run_batch(channel, pipeline, batch, replies)
    except (ResponseError, redis.ConnectionError, redis.TimeoutError) as error:
        if not replies:
            raise
        raise OutcomeUnknownError(f"the first {len(replies)} commands of the pipeline have run, and then it failed: {error}") from error
    return replies


async def _run_batch(channel: Channel, pipeline: Any, batch: Sequence[Command], replies: list[Any]) -> None:
    """Appends the reply or the error of each command to `replies`."""
    if len(batch) > 1:
        try:
            unparsed = await _send_transaction(channel, pipeline, batch)
        except ReplyLostError as error:
            replies += [ReplyLostError(*error.args) for _ in batch]
            return
        except ResponseError as error:
            # Nothing was applied. One invalid command must not keep the others from running.
            if is_temporary(error):
                raise
        else:
            replies += await _parse_replies(pipeline, batch, unparsed)
            return
    for arguments, options in batch:
        try:
            replies.append(await run_command(channel, pipeline, arguments, options))
        except ResponseError as error:
            if is_temporary(error):
                raise
            replies.append(error)


async def acquire(channel: Channel, lock: Any, blocking: bool | None, blocking_timeout: float | None, token: str | bytes | None) -> bool:
    """Implements `acquire` of a redis-py lock with BSETNX, and releases the channel."""
    value = lock.redis.get_encoder().encode(uuid.uuid4().hex if token is None else token)
    timeout = lock.blocking_timeout if blocking_timeout is None else blocking_timeout
    waits = (lock.blocking if blocking is None else blocking) and (timeout is None or timeout > 0)
    ttl_ms = math.ceil(1000 * (lock.timeout or _NO_TIMEOUT_SECONDS))
    command = ("BSETNX", lock.name, value, ttl_ms, max(timeout, 0.001) if waits and timeout not in (None, math.inf) else 0)
    # BSETNX does not wait inside a transaction.
    request = _command_request(lock.redis, command, {}) if waits else _transaction_request([command])
    renew = _command_request(lock.redis, ("EVAL", lock.LUA_REACQUIRE_SCRIPT, 1, lock.name, value, ttl_ms), {})
    fencing_token = None
    with borrow_session() as session:
        try:
            try:
                while True:
                    reply = await channel.run(request, session)
                    fencing_token = reply if waits else reply[0]
                    # A recorded grant may have expired while the client was looking for a node.
                    if not (isinstance(fencing_token, int) and channel.has_retried) or await channel.run(renew, session):
                        break
            finally:
                await channel.release()
        except QueueError as rejected:
            raise rejected.error from None
        except BaseException as error:
            is_settled = isinstance(error, RedisError) and not isinstance(error, (OutcomeUnknownError, ReplyLostError))
            if (not is_settled or isinstance(fencing_token, int)) and not isinstance(error, GeneratorExit):
                # The lock may have been granted, and nobody would release it. A later request of
                # the same session also keeps the abandoned one from being granted afterwards.
                await channel.send_to_any_node(("EVAL", lock.LUA_RELEASE_SCRIPT, 1, lock.name, value), session, _RELEASE_SECONDS)
            raise
    if isinstance(fencing_token, Exception):
        raise fencing_token
    if fencing_token is not None:
        lock.local.fencing_token, lock.local.token = fencing_token, value
    return fencing_token is not None


def fencing_token(lock: Any) -> int | None:
    """Returns the fencing token that `acquire` stored in a lock, unless it has been released."""
    return None if getattr(lock.local, "token", None) is None else getattr(lock.local, "fencing_token", None)
