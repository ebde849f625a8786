"""Hides the differences between the releases of redis-py, and between its sync and asyncio classes."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Sequence
from typing import Any

import redis

Arguments = Sequence[Any]

# Old releases of redis-py require a command name in get_connection, and new ones warn about it.
_POOL_ARGUMENTS = ("ONCE",) if tuple(redis.VERSION) < (5, 3) else ()


async def resolve(result: Any) -> Any:
    """Returns the result of a call into redis-py, whether that call is synchronous or not."""
    return await result if inspect.isawaitable(result) else result


def upper(argument: Any) -> str:
    """Returns an argument of a command as upper-case text."""
    return (argument.decode(errors="replace") if isinstance(argument, bytes) else str(argument)).upper()


def split_name(arguments: Arguments) -> Arguments:
    """Splits a name such as "SCRIPT LOAD", which redis-py does only if no prefix comes before it."""
    return (*arguments[0].split(), *arguments[1:])


async def get_connection(pool: Any) -> Any:
    """Takes an open connection from a pool."""
    return await resolve(pool.get_connection(*_POOL_ARGUMENTS))


def copy_pool(pool: Any, host: str, port: int) -> Any:
    """Returns an empty pool for another node, with the options of `pool`."""
    # redis-py 8 adds options that refer to the pool itself and to its node.
    options = {name: value for name, value in pool.connection_kwargs.items() if not name.startswith(("orig_", "maint_notifications_pool"))}
    if hasattr(pool, "timeout"):  # a BlockingConnectionPool
        options["timeout"] = pool.timeout
    options.update(host=host, port=port)
    return type(pool)(connection_class=pool.connection_class, max_connections=pool.max_connections, **options)


def socket_of(connection: Any) -> Any:
    """Returns an object that changes whenever a connection is opened, or None while it is closed."""
    return getattr(connection, "_sock", None) or getattr(connection, "_writer", None)


async def disconnect(connection: Any) -> None:
    """Closes a connection without waiting for the node."""
    await resolve(connection.disconnect(True))


async def discard(pool: Any, connection: Any) -> None:
    """Closes a connection and returns it to its pool."""
    try:
        await disconnect(connection)
    finally:
        await resolve(pool.release(connection))


def attach(pubsub: Any, pool: Any, connection: Any, observe: Callable[[Any], None]) -> None:
    """Gives a connection from `pool` to a redis-py `PubSub` that has none. `observe` gets the messages of its push handler too."""
    handler = pubsub.push_handler_func

    def handle_push(response: Any) -> Any:
        observe(response)
        return handler(response)

    _method(connection, "register_connect_callback")(pubsub.on_connect)
    for setter in ("set_pubsub_push_handler", "set_push_handler"):
        if handler and hasattr(connection._parser, setter):
            getattr(connection._parser, setter)(handle_push)
    pubsub.connection_pool, pubsub.connection = pool, connection


async def detach(pubsub: Any) -> None:
    """Discards the connection of a redis-py `PubSub`, if it has one."""
    connection, pubsub.connection = pubsub.connection, None
    if connection is not None:
        _method(connection, "deregister_connect_callback")(pubsub.on_connect)
        await discard(pubsub.connection_pool, connection)


def _method(connection: Any, name: str) -> Any:
    return getattr(connection, name, None) or getattr(connection, f"_{name}")  # private in redis-py 5.0.1
