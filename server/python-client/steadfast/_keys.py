"""Finds the key by which a command is routed. One key is enough, because all must share a slot.

A test compares these tables with the command table of the server."""

from __future__ import annotations

from typing import Any

from ._redis_py import Arguments, upper

SCRIPT_CALLS = frozenset("EVAL EVAL_RO EVALSHA EVALSHA_RO FCALL FCALL_RO".split())

_WITHOUT_KEYS = frozenset(
    """ACL ASKING AUTH BGREWRITEAOF BGSAVE CLIENT CLUSTER COMMAND CONFIG DBSIZE DEBUG DISCARD ECHO EXEC FAILOVER FENCEFLOOR FLUSHALL
    FLUSHDB FUNCTION HELLO HOTKEYS INFO KEYS LASTSAVE LATENCY LOAD LOLWUT MODULE MONITOR MULTI PFSELFTEST PING PSUBSCRIBE PSYNC PUBLISH
    PUBSUB PUNSUBSCRIBE QUIT RAFT RANDOMKEY READONLY READWRITE REPLCONF REPLICAOF RESET ROLE SAVE SCAN SCRIPT SELECT SENTINEL SHUTDOWN
    SLAVEOF SLOWLOG SUBSCRIBE SWAPDB SYNC TIME UNSUBSCRIBE UNWATCH WAIT WAITAOF""".split()
)
# The subcommands that have a key, for the commands that also have other subcommands with arguments.
_SUBCOMMANDS = {"INSPECT": ("KEY",), "MEMORY": ("USAGE",), "QUEUE": ("ACK", "PENDING")}
# The position of the first key, if it is not 1.
_POSITIONS = {
    **dict.fromkeys("BITOP FEED JSON.DEBUG OBJECT PFDEBUG XGROUP XINFO".split(), 2),
    **dict.fromkeys("LMPOP MSETEX SDIFFCARD SINTERCARD SUNIONCARD ZDIFF ZINTER ZINTERCARD ZMPOP ZUNION".split(), 2),
    **dict.fromkeys(_SUBCOMMANDS, 2),
    **dict.fromkeys(["BLMPOP", "BZMPOP", *SCRIPT_CALLS], 3),
}


def first_key(command: Arguments) -> Any:
    """Returns the first key or shard channel of a command, or None."""
    name = upper(command[0])
    if name in _WITHOUT_KEYS or name.startswith("FT.") or len(command) < 2:
        return None
    if name in _SUBCOMMANDS and upper(command[1]) not in _SUBCOMMANDS[name]:
        return None
    if name in SCRIPT_CALLS and len(command) > 2 and upper(command[2]) == "0":
        return None
    if name == "ONCE":
        return _key_of_once(command)
    position = _first_stream(command) if name in ("XREAD", "XREADGROUP") else _POSITIONS.get(name, 1)
    return command[position] if position < len(command) else None


def published_channel(command: Arguments) -> Any:
    """Returns the channel of a PUBLISH command, or None for any other command."""
    return command[1] if len(command) > 1 and upper(command[0]) == "PUBLISH" else None


def _key_of_once(command: Arguments) -> Any:
    if len(command) < 4:
        return None
    key = command[-1] if upper(command[3]) in ("KEY", "BLOCKED") else first_key(command[3:])
    return command[1] if key is None else key


def _first_stream(command: Arguments) -> int:
    position = 1
    while position < len(command) and (option := upper(command[position])) != "STREAMS":
        position += 3 if option == "GROUP" else 1  # a group or a consumer may be named STREAMS
    return position + 1
