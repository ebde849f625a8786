"""The nodes of a cluster, with one redis-py connection pool for each, and the timing of retries."""

from __future__ import annotations

import random
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Any
from urllib.parse import parse_qsl, urlencode

Address = str | tuple[str, int]
RETRY_TIMEOUT_SECONDS = 30.0
BACKOFF_SECONDS_MAX = 0.5
# A blocked client or an idle subscriber checks its node at this share of retry_timeout.
CHECK_SHARE = 1 / 6
_BOOLEANS = {"true": True, "yes": True, "1": True, "false": False, "no": False, "0": False}


def now() -> float:
    """Returns the seconds of a monotonic clock."""
    # Records and locks expire on the nodes while this machine is suspended, so that time must count too.
    if sys.platform == "darwin":
        return time.clock_gettime(time.CLOCK_MONOTONIC_RAW)
    return time.clock_gettime(time.CLOCK_BOOTTIME) if sys.platform == "linux" else time.monotonic()


def backoffs() -> Iterator[float]:
    """Yields the seconds to wait after each of a series of failures."""
    limit = 0.002
    while True:
        yield random.uniform(0, limit)
        limit = min(2 * limit, BACKOFF_SECONDS_MAX)


class Nodes:
    """The pools that a client may use, and the one from which it takes new connections."""

    def __init__(self, pools: Sequence[Any], retry_timeout: float, plain_redis: bool) -> None:
        if not 0 < retry_timeout < float("inf"):
            raise ValueError(f"retry_timeout must be a positive number of seconds, not {retry_timeout}")
        if len({int(pool.connection_kwargs.get("db", 0)) for pool in pools}) > 1:
            raise ValueError("all nodes must use the same database")
        if any(getattr(pool, "cache", None) is not None for pool in pools):
            raise ValueError("this client does not support client-side caching; use redis.Redis for cached reads")
        self.pools = tuple(pools)
        self.retry_timeout = retry_timeout
        self.plain_redis = plain_redis
        self.current = self.pools[0]
        # Whether a node has confirmed that it is not part of a shard.
        self.is_unsharded = False

    def from_current(self) -> Sequence[Any]:
        """Returns all pools in the order of failover, starting with the current one."""
        start = self.pools.index(self.current)
        return (*self.pools[start:], *self.pools[:start])

    def serving(self, key: Any) -> Nodes:
        """Returns the nodes that serve a key, or a request without keys if `key` is None."""
        return self

    def is_redirect(self, error: Exception, key: Any) -> bool:
        """Returns whether an error says that other nodes serve a key."""
        return False

    async def recover(self, pool: Any, error: Exception, settings: Mapping[str, Sequence[Any]]) -> None:
        """Chooses the node for the next attempt, after one on the node of `pool` has failed."""
        self.fail_over(pool)

    def fail_over(self, failed: Any) -> None:
        """Moves on to the next node, unless another request has already left the pool `failed`."""
        if self.current is failed:
            self.current = self.pools[(self.pools.index(failed) + 1) % len(self.pools)]


def parse_url(url: str) -> dict[str, Any]:
    """Returns the arguments of a client for a URL whose hosts are separated by commas."""
    base, _, query = url.partition("?")
    scheme, separator, location = base.partition("://")
    authority, slash, path = location.partition("/")
    login, at, hosts = authority.rpartition("@")
    if not separator or "," in hosts and "" in hosts.split(","):
        raise ValueError("the URL must have the form redis://node1:6379,node2:6379/0")
    options: dict[str, Any] = {}
    others = []
    for name, value in parse_qsl(query):
        if name == "retry_timeout":
            options[name] = float(value)
        elif name != "plain_redis":
            others.append((name, value))
        elif value.lower() in _BOOLEANS:
            options[name] = _BOOLEANS[value.lower()]
        else:
            raise ValueError(f"plain_redis in the URL must be true or false, not {value!r}")
    return {"nodes": [f"{scheme}://{login}{at}{host}{slash}{path}?{urlencode(others)}" for host in hosts.split(",")], **options}


def without_retries(options: dict[str, Any]) -> dict[str, Any]:
    """Turns off redis-py's default retries, which would try to connect for longer than retry_timeout."""
    return {"retry": None, **options}


def create_pools(client_class: Any, addresses: Sequence[Address], options: dict[str, Any]) -> list[Any]:
    """Returns the pool that the redis-py class `client_class` would create for each address."""
    if isinstance(addresses, str) or not addresses:
        raise ValueError("nodes must be a list with at least one address, such as ['node1:6379', 'node2:6379']")
    if conflicts := options.keys() & {"host", "port", "unix_socket_path", "connection_pool"}:
        raise ValueError(f"nodes cannot be combined with {', '.join(sorted(conflicts))}")
    options = without_retries(options)
    pools = []
    for address in addresses:
        if isinstance(address, str) and "://" in address:
            client = client_class.from_url(address, **options)
        else:
            host, port = _split(address) if isinstance(address, str) else address
            client = client_class(host=host, port=port, **options)
        client.auto_close_connection_pool = False  # the pool outlives this client
        pools.append(client.connection_pool)
    return pools


def _split(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    if not host or not port.isdigit():
        raise ValueError(f"the node {address!r} must be 'host:port', a (host, port) tuple or a URL")
    return host.strip("[]"), int(port)
