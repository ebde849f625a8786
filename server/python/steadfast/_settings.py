"""The commands that change the state of a connection, which a new connection must repeat."""

from __future__ import annotations

import weakref
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from ._redis_py import Arguments, disconnect, resolve, socket_of, upper

# The last command for each setting, by the name that `setting_name` returns.
Settings = Mapping[str, Arguments]

_CLIENT_SUBCOMMANDS = frozenset("CONSISTENCY NO-EVICT NO-TOUCH SETINFO SETNAME".split())

# The keys are sockets, because redis-py reconnects a connection object without notice.
_applied: weakref.WeakKeyDictionary[Any, Settings] = weakref.WeakKeyDictionary()


@dataclass
class ClientSettings:
    """The settings with which each new request of a client starts. Replace `current` to change them."""

    current: Settings = field(default_factory=dict)


def setting_name(command: Arguments) -> str | None:
    """Returns the name of the setting that a command changes, if it changes one."""
    name = upper(command[0])
    if name in ("AUTH", "HELLO", "SELECT") and len(command) > 1:
        return name
    if name == "CLIENT" and len(command) > 2 and (subcommand := upper(command[1])) in _CLIENT_SUBCOMMANDS:
        return upper(command[2]) if subcommand == "SETINFO" else subcommand
    return None


def without(settings: Settings, name: str | None) -> Settings:
    """Returns all settings except the named one."""
    return {other: command for other, command in settings.items() if other != name}


def mark_changed(connection: Any, name: str) -> None:
    """Records that a setting of a connection may have any value."""
    if socket := socket_of(connection):
        _applied[socket] = {**_applied.get(socket, {}), name: ()}


async def apply(connection: Any, settings: Settings, ignored: str | None = None) -> None:
    """Gives an open connection exactly these settings, apart from the one named `ignored`.

    After an error, the caller must close the connection."""
    applied = _applied.get(socket_of(connection), {})
    if applied == settings:
        return
    if applied.keys() - settings.keys() - {ignored}:  # another client of the pool has left these
        await disconnect(connection)
        await resolve(connection.connect())
        applied = {}
    wanted = without(settings, ignored)
    for name in sorted(wanted, key=lambda name: name not in ("AUTH", "HELLO")):
        if applied.get(name) != wanted[name]:
            await resolve(connection.send_command(*wanted[name], check_health=False))
            await resolve(connection.read_response())
    _applied[socket_of(connection)] = {**applied, **wanted}
