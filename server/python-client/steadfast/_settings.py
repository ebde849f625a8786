"""The commands that change the state of a connection, which a new connection must repeat."""

from __future__ import annotations

import threading
import weakref
from collections.abc import Collection, Mapping
from typing import Any

from ._redis_py import Arguments, disconnect, resolve, socket_of, upper

# The last command for each setting, by the name of the setting, oldest first.
Settings = Mapping[str, Arguments]

_CLIENT_SUBCOMMANDS = frozenset("CONSISTENCY NO-EVICT NO-TOUCH SETINFO SETNAME".split())

# The keys are sockets, because redis-py reconnects a connection object without notice.
_applied: weakref.WeakKeyDictionary[Any, Settings] = weakref.WeakKeyDictionary()


class ClientSettings:
    """Holds in `current` the settings with which each new request of a client starts."""

    def __init__(self, initial: Settings | None = None) -> None:
        self.current = initial or {}
        self._lock = threading.RLock()  # the garbage collector can reset a pipeline during `record`

    def record(self, command: Arguments) -> None:
        """Changes the settings that a command has changed, and keeps the others."""
        with self._lock:
            self.current = after(self.current, command)


def set_by(command: Arguments) -> Settings:
    """Returns the settings that a command sets. Most commands set none."""
    name = upper(command[0])
    if name in ("AUTH", "HELLO", "SELECT") and len(command) > 1:
        return _set_by_hello(command[1], command[2:]) if name == "HELLO" else {name: command}
    if name == "CLIENT" and len(command) > 2 and (subcommand := upper(command[1])) in _CLIENT_SUBCOMMANDS:
        return {upper(command[2]) if subcommand == "SETINFO" else subcommand: command}
    return {}


def _set_by_hello(protocol: Any, options: Arguments) -> Settings:
    settings = {}
    while options:
        if upper(options[0]) == "AUTH":
            settings["AUTH"], options = options[:3], options[3:]
        else:  # the user may lack the permission for CLIENT SETNAME
            settings["SETNAME"], options = ("HELLO", protocol, *options[:2]), options[2:]
    return {**settings, "HELLO": ("HELLO", protocol)}


def after(settings: Settings, command: Arguments) -> Settings:
    """Returns what `settings` become when a command has run."""
    changed = set_by(command)
    return {} if upper(command[0]) == "RESET" else {**_without(settings, changed), **changed}


def _without(settings: Settings, names: Collection[str]) -> Settings:
    return {name: command for name, command in settings.items() if name not in names}


def mark_changed(connection: Any, name: str) -> None:
    """Records that a setting of a connection may have any value."""
    if socket := socket_of(connection):
        _applied[socket] = {**_applied.get(socket, {}), name: ()}


async def apply(connection: Any, settings: Settings, ignored: Collection[str] = ()) -> None:
    """Gives an open connection exactly these settings, apart from those named in `ignored`.

    After an error, the caller must close the connection."""
    applied = _applied.get(socket_of(connection), {})
    if applied == settings:
        return
    if applied.keys() - settings.keys() - set(ignored):  # another client of the pool has left these
        await disconnect(connection)
        await resolve(connection.connect())
        applied = {}
    wanted = _without(settings, ignored)
    for name in sorted(wanted, key=lambda name: name != "AUTH"):
        if applied.get(name) != wanted[name]:
            await resolve(connection.send_command(*wanted[name], check_health=False))
            await resolve(connection.read_response())
            applied = _without(applied, set_by(wanted[name]))  # HELLO with SETNAME also sets the protocol
    _applied[socket_of(connection)] = {**applied, **wanted}


async def ask(pool: Any, settings: Settings, command: Arguments, timeout: float) -> Any:
    """Runs a command on a new connection to the node of `pool`."""
    options = {**pool.connection_kwargs, "socket_timeout": timeout, "retry": None}
    if "host" in options:
        options["socket_connect_timeout"] = timeout
    connection = pool.connection_class(**options)
    try:
        await resolve(connection.connect())
        await apply(connection, settings)
        await resolve(connection.send_command(*command))
        return await resolve(connection.read_response())
    finally:
        await disconnect(connection)
