"""Runs the commands that concern every shard, and combines the replies."""

from __future__ import annotations

import itertools
from collections.abc import Awaitable, Callable
from typing import Any

from redis.exceptions import DataError, RedisError, ResponseError

from ._errors import FAILURES, OutcomeUnknownError, is_temporary
from ._redis_py import Arguments, upper
from ._shards import Layout

# Asks the shard that owns a hash tag for the layout, or any node if the tag is None.
LoadLayout = Callable[[str | None], Awaitable[Layout]]
# Runs a command on the shard that owns a hash tag.
RunOnShard = Callable[[Arguments, str], Awaitable[Any]]


def _concatenate(replies: list[Any]) -> list[Any]:
    return list(itertools.chain.from_iterable(replies))


_READS: dict[str, Callable[[list[Any]], Any]] = {
    "DBSIZE": sum,
    "FEED LIST": _concatenate,
    "KEYS": _concatenate,
    "SCRIPT EXISTS": lambda replies: [all(answers) for answers in zip(*replies)],
}
_WRITES = frozenset(
    "FENCEFLOOR,FLUSHALL,FLUSHDB,FUNCTION DELETE,FUNCTION FLUSH,FUNCTION LOAD,FUNCTION RESTORE,SCRIPT FLUSH,SCRIPT LOAD".split(",")
)
# The reply of one shard would look complete.
_UNSUPPORTED = frozenset(["CLIENT KILL", "CLUSTER COUNTKEYSINSLOT", "CLUSTER GETKEYSINSLOT", "LOAD", "PUBSUB", "RANDOMKEY"])
_SUPPORTED = frozenset(["SCAN", *_READS, *_WRITES])
_NAMES = _SUPPORTED | _UNSUPPORTED
_CONTAINERS = frozenset(name.split()[0] for name in _NAMES if " " in name)
_SHARDS_MAX = 64


def name_of(command: Arguments) -> str | None:
    """Returns the name of a command that concerns every shard, and None for any other command."""
    name = upper(command[0])
    if name in ("FENCED", "ONCE") and len(command) > 3:
        return f"{name} with {inner}" if (inner := name_of(command[3:])) else None
    if name in _CONTAINERS:
        name = " ".join(map(upper, command[:2]))
    return name if name in _NAMES else None


async def run(name: str, command: Arguments, load_layout: LoadLayout, run_on_shard: RunOnShard) -> Any:
    """Returns the combined reply of all shards, or raises an error."""
    if name not in _SUPPORTED:
        raise DataError(f"{name} was not sent, because it would reach only one shard. Send it to each shard with redis.Redis")
    layout = await load_layout(None)
    if name == "SCAN":
        return await _scan(command, layout, load_layout, run_on_shard)
    if name in _WRITES:
        return await _write(name, command, layout, load_layout, run_on_shard)
    replies = [await run_on_shard(command, layout.tag(shard)) for shard in layout.shards]
    await _check_unchanged(name, layout, load_layout)
    return _READS[name](replies)


def _slots_have_moved(name: str) -> ResponseError:
    return ResponseError(f"{name} may have missed some keys or shards, because slots have moved between shards. Start again")


async def _check_unchanged(name: str, layout: Layout, load_layout: LoadLayout) -> None:
    """Asks every shard, because only the source and the target know of a move at once."""
    for shard in layout.shards:
        present = await load_layout(layout.tag(shard))
        if not (present.has_shards_of(layout) if name.startswith(("FUNCTION", "SCRIPT")) else present.checksum == layout.checksum):
            raise _slots_have_moved(name)


async def _write(name: str, command: Arguments, layout: Layout, load_layout: LoadLayout, run_on_shard: RunOnShard) -> Any:
    replies: list[Any] = []
    errors: list[RedisError] = []
    # An error does not end the loop, so that repeating FUNCTION DELETE reaches the remaining shards.
    for shard in layout.shards:
        try:
            replies.append(await run_on_shard(command, layout.tag(shard)))
        except FAILURES as error:
            errors.append(error)
    if not replies and all(isinstance(error, ResponseError) and not is_temporary(error) for error in errors):
        raise errors[0]
    try:
        if not errors:
            await _check_unchanged(name, layout, load_layout)
            return replies[0]
    except FAILURES as error:
        errors.append(error)
    progress = f"{name} has succeeded on {len(replies)} of {len(layout.shards)} shards"
    raise OutcomeUnknownError(f"{progress}; check the result, or repeat it. The first error was: {errors[0]}") from errors[0]


async def _scan(command: Arguments, layout: Layout, load_layout: LoadLayout, run_on_shard: RunOnShard) -> tuple[int, Any]:
    """Scans one shard after the other.

    The cursor combines the shard's own cursor, the index of the shard and the layout's checksum."""
    if len(command) < 2 or not upper(command[1]).isdecimal():
        raise DataError("SCAN was not sent, because its cursor is invalid. Start with the cursor 0")
    position, checksum = divmod(int(command[1]), 1 << 32)
    cursor, index = divmod(position, _SHARDS_MAX)
    if (position or checksum) and checksum != layout.checksum:
        raise _slots_have_moved("SCAN")
    cursor, keys = await run_on_shard((command[0], cursor, *command[2:]), layout.tag(layout.shards[index]))
    index += cursor == 0
    if index < len(layout.shards):
        return (cursor * _SHARDS_MAX + index) << 32 | layout.checksum, keys
    await _check_unchanged("SCAN", layout, load_layout)
    return 0, keys
