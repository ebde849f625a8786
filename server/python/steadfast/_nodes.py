"""The nodes of a cluster, with one redis-py connection pool for each."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

Address = str | tuple[str, int]
RETRY_TIMEOUT_SECONDS = 30.0


class Nodes:
    """The pools that a client may use, and the one from which it takes new connections."""

    def __init__(self, pools: Sequence[Any], retry_timeout: float) -> None:
        if not 0 < retry_timeout < float("inf"):
            raise ValueError(f"retry_timeout must be a positive number of seconds, not {retry_timeout}")
        if len({int(pool.connection_kwargs.get("db", 0)) for pool in pools}) > 1:
            raise ValueError("all nodes must use the same database")
        if any(getattr(pool, "cache", None) is not None for pool in pools):
            raise ValueError("this client does not support client-side caching; use redis.Redis for cached reads")
        self.pools = tuple(pools)
        self.retry_timeout = retry_timeout
        self.current = self.pools[0]

    def fail_over(self, failed: Any) -> None:
        """Moves on to the next node, unless another request has already left the pool `failed`."""
        if self.current is failed:
            self.current = self.pools[(self.pools.index(failed) + 1) % len(self.pools)]


def create_pools(client_class: Any, addresses: Sequence[Address], options: dict[str, Any]) -> list[Any]:
    """Returns the pool that the redis-py class `client_class` would create for each address."""
    if isinstance(addresses, str) or not addresses:
        raise ValueError("nodes must be a list with at least one address")
    if conflicts := options.keys() & {"host", "port", "unix_socket_path", "connection_pool"}:
        raise ValueError(f"nodes cannot be combined with {', '.join(sorted(conflicts))}")
    # By default, redis-py would try to connect to a dead node for seconds.
    options = {"retry": None, **options}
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
