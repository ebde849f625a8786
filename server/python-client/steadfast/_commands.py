"""Turns the commands, pipelines, jobs and lock calls into requests, for both clients."""

from __future__ import annotations

import contextlib
import itertools
import math
import uuid
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

import redis
from redis.client import EMPTY_RESPONSE, NEVER_DECODE
from redis.commands import READ_COMMANDS, list_or_args
from redis.exceptions import DataError, LockError, NoScriptError, RedisError, ResponseError, WatchError

from . import _all_shards, _keys
from ._errors import OutcomeUnknownError, ReplyLostError, is_temporary
from ._nodes import now
from ._once import Channel, QueueError, Request, Session, borrow_session
from ._redis_py import Arguments, resolve, split_name, upper
from ._settings import set_by

# The arguments and the parsing options of a command, as in `Pipeline.command_stack`.
Command = tuple[Arguments, dict[str, Any]]

_BLOCKING = frozenset("BLMOVE BLMOVEM BLMPOP BLPOP BRPOP BRPOPLPUSH BSETNX BZMPOP BZPOPMAX BZPOPMIN WAIT WAITAOF".split())
# These act on one node or connection, or bring their own session, so ONCE does not cover them.
_NOT_REPEATABLE = frozenset("ACL BGREWRITEAOF BGSAVE CLIENT CONFIG DEBUG FAILOVER ONCE QUIT RAFT RESET SAVE SHUTDOWN".split())
# These would start or end a transaction, or drop the watches, without the channel knowing.
_TRANSACTION_CONTROL = frozenset("DISCARD EXEC MULTI QUIT RESET WATCH".split())
# redis-py lists these two as reads, but they write with STORE or STOREDIST.
_READS = READ_COMMANDS - {"GEORADIUS", "GEORADIUSBYMEMBER"}
_IDEMPOTENT = frozenset("ECHO HSCAN INFO PING SCAN SSCAN TIME TYPE UNWATCH WATCH XREAD ZSCAN".split()).union(_READS)
_BATCH_COMMANDS_MAX = 100
# BSETNX requires a TTL, so a lock without a timeout gets one of 100 years.
_NO_TIMEOUT_SECONDS = 100 * 365 * 86400
# How long each node gets to release a lock that an interrupted `acquire` may have been granted.
_RELEASE_SECONDS = 2.0
# `acquire` renews a grant that may have used more than this share of its TTL.
_GRANT_AGE_SHARE = 0.1
# A renewal counts if its reply arrives within this share of the TTL. The rest allows for clock drift.
_RENEWAL_AGE_SHARE = 0.8
_RENEWALS_MAX = 10


def _name(arguments: Arguments) -> str:
    return upper(arguments[0]).partition(" ")[0]


def _may_block(arguments: Arguments) -> bool:
    name = _name(arguments)
    if name == "FENCED" and len(arguments) > 3:
        return _may_block(arguments[3:])
    return name in _BLOCKING or name in ("XREAD", "XREADGROUP") and "BLOCK" in map(upper, arguments)


def _changes_queue_rule(command: Arguments) -> bool:
    return len(command) > 1 and upper(command[0]) == "QUEUE" and upper(command[1]) in ("SET", "DEL")


def _command_request(client: Any, arguments: Arguments, options: dict[str, Any]) -> Request:
    command = split_name(arguments)
    return Request(
        command,
        read=lambda connection: client.parse_response(connection, arguments[0], **options),
        may_block=_may_block(command),
        is_repeatable=_name(command) not in _NOT_REPEATABLE,
        is_recorded=_name(command) not in ("WAIT", "WAITAOF", "XREAD"),
        is_idempotent=_name(command) in _IDEMPOTENT or bool(set_by(command)),
    )


def _transaction_request(queued: Sequence[Arguments]) -> Request:
    only_reads = all(_name(arguments) in _READS for arguments in queued)
    return Request(("EXEC",), read=lambda connection: connection.read_response(), queued=queued, is_idempotent=only_reads)


async def run_command(channel: Channel, client: Any, arguments: Arguments, options: dict[str, Any]) -> Any:
    """Runs a command, and returns its reply as the redis-py object `client` parses it."""
    if _name(arguments) == "MULTI":
        raise DataError("MULTI was not sent, because its commands could not be retried. Use pipeline()")
    request = _command_request(client, arguments, options)
    if channel.shards and (name := _all_shards.name_of(request.command)):
        return await _run_on_all_shards(channel.sibling(), name, request)
    if channel.shards and _changes_queue_rule(request.command):
        request.is_repeatable = False  # ONCE does not cover a change that goes to all shards
    with borrow_session() as session:
        reply = await channel.run(request, session)
    channel.keep_setting(request.command)
    return reply


async def _run_on_all_shards(channel: Channel, name: str, request: Request) -> Any:
    async def run_on_shard(command: Arguments, key: str) -> Any:
        with borrow_session() as session:
            return await channel.run(replace(request, command=command, shard_key=key), session)

    try:
        return await _all_shards.run(name, request.command, channel.load_layout, run_on_shard)
    finally:
        await channel.release()


async def run_script(script: Any, keys: Any, args: Any, client: Any) -> Any:
    """Calls a redis-py script without SCRIPT LOAD, which would need all shards."""
    client = script.registered_client if client is None else client
    keys = tuple(keys or ())
    arguments = (len(keys), *keys, *(args or ()))
    if not hasattr(client, "command_stack"):  # a pipeline would report a missing script too late
        with contextlib.suppress(NoScriptError):
            return await resolve(client.evalsha(script.sha, *arguments))
    return await resolve(client.eval(script.script, *arguments))


def register_lock_scripts(lock: Any) -> None:
    """Gives a lock the scripts of its own client. redis-py shares those of the first client."""
    lock.lua_release = lock.redis.register_script(lock.LUA_RELEASE_SCRIPT)
    lock.lua_extend = lock.redis.register_script(lock.LUA_EXTEND_SCRIPT)
    lock.lua_reacquire = lock.redis.register_script(lock.LUA_REACQUIRE_SCRIPT)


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
    queued = [split_name(commands[position][0]) for position in positions]
    if channel.shards and (name := next(filter(None, map(_all_shards.name_of, queued)), None)):
        raise DataError(f"the transaction was not sent, because {name} concerns all shards. Send that command by itself")
    request = _transaction_request(queued)
    try:
        with borrow_session() as session:
            try:
                replies: list[Any] | None = await channel.run(request, session)
                if replies is not None and len(replies) < len(queued):
                    raise ReplyLostError("the transaction has run, but the replies of its node and connection commands were lost")
            except ReplyLostError:
                for command in queued:
                    channel.keep_setting(command)
                raise
    except QueueError as rejected:
        position = positions[rejected.position]
        pipeline.annotate_exception(rejected.error, position + 1, commands[position][0])
        raise rejected.error from None
    if replies is None:
        raise WatchError("Watched variable changed.")
    for command, reply in zip(queued, replies):
        if not isinstance(reply, Exception):
            channel.keep_setting(command)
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
    see the writes that follow it in the pipeline. With shards, each transaction has one slot."""
    encoder = pipeline.get_encoder()
    for arguments, _ in commands:
        for argument in arguments:
            encoder.encode(argument)  # an invalid argument must be found before the first batch runs

    def runs_alone(command: Command) -> bool:
        arguments, options = command
        return _may_block(arguments) or _name(arguments) in _NOT_REPEATABLE or encoder.decode_responses and NEVER_DECODE in options

    def batch_of(command: Command) -> object:
        """Returns equal values for commands that can share a transaction, and otherwise None."""
        if runs_alone(command):
            return None
        if not channel.shards:
            return True
        arguments = split_name(command[0])
        if (key := _keys.first_key(arguments)) is not None:
            return channel.shards.slot(key)
        published = _keys.published_channel(arguments)
        return None if published is None else ("PUBLISH", channel.shards.slot(published))

    replies: list[Any] = []
    try:
        for kind, group in itertools.groupby(commands, batch_of):
            while batch := list(itertools.islice(group, 1 if kind is None else _BATCH_COMMANDS_MAX)):
                await _run_batch(channel, pipeline, batch, replies)
    except (ResponseError, DataError, redis.ConnectionError, redis.TimeoutError) as error:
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


@dataclass
class Job:
    """An element that `queue_job` has popped from the list `key`."""

    key: Any
    value: Any
    # Set when the block ends. False means that the job will be delivered again, or that `key` has no rule.
    acknowledged: bool = False


async def take_job(channel: Channel, client: Any, keys: Any, timeout: float, left: bool) -> Job | None:
    """Pops a job, which stays pending on the connection of `channel`."""
    popped = await run_command(channel, client, ("BLPOP" if left else "BRPOP", *list_or_args(keys, ()), timeout), {})
    return Job(*popped) if popped else None


async def finish_job(channel: Channel, job: Job | None) -> None:
    """Acknowledges the result of `take_job`, and releases the channel."""
    if job and not channel.plain_redis:
        command = ("QUEUE", "ACK", job.key) if channel.shards else ("QUEUE", "ACK")
        request = Request(command, read=lambda connection: connection.read_response(), is_pinned=True)
        with borrow_session() as session:
            job.acknowledged = bool(await channel.run(request, session))
    await channel.release()


async def acquire(channel: Channel, lock: Any, blocking: bool | None, blocking_timeout: float | None, token: str | bytes | None) -> bool:
    """Implements `acquire` of a redis-py lock with BSETNX, and releases the channel."""
    value = lock.redis.get_encoder().encode(uuid.uuid4().hex if token is None else token)
    timeout = lock.blocking_timeout if blocking_timeout is None else blocking_timeout
    waits = lock.blocking if blocking is None else blocking
    deadline = now() + ((math.inf if timeout is None else timeout) if waits else 0)
    ttl = lock.timeout or _NO_TIMEOUT_SECONDS
    ttl_ms = math.ceil(1000 * ttl)
    renew = _command_request(lock.redis, ("EVAL", lock.LUA_REACQUIRE_SCRIPT, 1, lock.name, value, ttl_ms), {})
    fencing_token = None
    with borrow_session() as session:
        try:
            try:
                for _ in range(_RENEWALS_MAX):
                    # The TTL starts at some time after the request is sent. The reply can be any
                    # amount later, and a lock that already held the caller's token keeps its TTL.
                    if fencing_token is None:
                        sent = now()
                        fencing_token = await _request_grant(channel, session, ("BSETNX", lock.name, value, ttl_ms), deadline - sent)
                        is_recent = now() - sent < ttl * _GRANT_AGE_SHARE and not channel.has_retried and token is None
                        if fencing_token is None or is_recent:
                            break
                    sent = now()
                    if not await channel.run(renew, session):
                        fencing_token = None
                    elif now() - sent < ttl * _RENEWAL_AGE_SHARE:
                        break
                else:
                    message = f"the lock was not acquired, because replies take longer than its timeout of {ttl} s. Raise the timeout"
                    raise LockError(message)
            finally:
                await channel.release()
        except QueueError as rejected:
            raise rejected.error from None
        except BaseException as error:
            is_settled = isinstance(error, RedisError) and not isinstance(error, (OutcomeUnknownError, ReplyLostError))
            if (not is_settled or fencing_token is not None) and not isinstance(error, GeneratorExit):
                # The lock may have been granted, and nobody would release it. A later request of
                # the same session also keeps the abandoned one from being granted afterwards.
                await channel.send_to_any_node(("EVAL", lock.LUA_RELEASE_SCRIPT, 1, lock.name, value), session, _RELEASE_SECONDS)
            raise
    if fencing_token is not None:
        lock.local.fencing_token, lock.local.token = fencing_token, value
    return fencing_token is not None


async def _request_grant(channel: Channel, session: Session, command: Arguments, seconds: float) -> Any:
    """Runs BSETNX with a timeout of `seconds`. Returns the fencing token or None."""
    if seconds > 0:
        command = (*command, 0 if seconds == math.inf else max(seconds, 0.001))
        return await channel.run(Request(command, read=lambda connection: connection.read_response(), may_block=True), session)
    (reply,) = await channel.run(_transaction_request([(*command, 0)]), session)  # BSETNX does not wait inside a transaction
    if isinstance(reply, Exception):
        raise reply
    return reply


def fencing_token(lock: Any) -> int | None:
    """Returns the fencing token that `acquire` stored in a lock, unless it has been released."""
    return None if getattr(lock.local, "token", None) is None else getattr(lock.local, "fencing_token", None)
