"""Clients of the package in server/python-client, wrapped so that one test covers both threads and asyncio."""

import asyncio
import inspect
import threading
from concurrent.futures import Future

import steadfast
import steadfast.asyncio

from .processes import wait_until

# Much longer than any failover, so that the speed of the machine does not decide a test.
RETRY_TIMEOUT_SECONDS = 120


def background(function, *arguments):
    """Starts a call and returns its future. A call that never returns does not keep pytest from exiting."""
    future = Future()

    def run():
        try:
            future.set_result(function(*arguments))
        except Exception as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


def wait_for_blocked(client, count):
    """Waits until exactly `count` clients are blocked on the node of `client`."""
    wait_until(f"{count} clients are blocked", lambda: client.info("clients")["blocked_clients"] == count)


class Clients:
    """A context manager that creates clients and closes them on exit. The methods of an asyncio client block until they are done."""

    def __init__(self, is_async):
        self.is_async = is_async
        self._module = steadfast.asyncio if is_async else steadfast
        self._created = []

    def __enter__(self):
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()
        return self

    def __exit__(self, *_):
        for client in self._created:
            client.aclose() if self.is_async else client.close()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def connect(self, *servers, sharded=False, **options):
        """Returns a client whose nodes are the given nodes or proxies. Without any, `options` must have the address."""
        nodes = {"nodes": [("127.0.0.1", server.port) for server in servers]} if servers else {}
        client_class = self._module.RedisCluster if sharded else self._module.Redis
        return self._add(client_class(**{"retry_timeout": RETRY_TIMEOUT_SECONDS, "socket_timeout": None, **nodes, **options}))

    def from_url(self, url, **options):
        return self._add(self._module.Redis.from_url(url, **options))

    def _add(self, client):
        self._created.append(_Blocking(client, self._loop) if self.is_async else client)
        return self._created[-1]


class _Blocking:
    """Runs the methods of an asyncio client, pipeline, lock or script on an event loop, and waits for their results."""

    def __init__(self, target, loop):
        self._target, self._loop = target, loop

    def __getattr__(self, name):
        value = self._on_loop(lambda: getattr(self._target, name))  # a lock keeps its tokens per thread
        return _Blocking(value, self._loop) if callable(value) else value

    def __call__(self, *arguments, **options):
        result = self._on_loop(lambda: self._target(*arguments, **{name: _unwrap(value) for name, value in options.items()}))
        has_coroutines = callable(result) or hasattr(result, "execute_command") or hasattr(result, "__aenter__")
        return _Blocking(result, self._loop) if has_coroutines else result

    def __enter__(self):
        return self.__getattr__("__aenter__")()

    def __exit__(self, *details):
        return self.__getattr__("__aexit__")(*details)

    def _on_loop(self, function):
        async def call():
            result = function()
            return await result if inspect.iscoroutine(result) else result

        return asyncio.run_coroutine_threadsafe(call(), self._loop).result()


def _unwrap(value):
    return value._target if isinstance(value, _Blocking) else value
