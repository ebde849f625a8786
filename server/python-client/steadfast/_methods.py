"""The methods that the clients and the pipelines of this package add to those of redis-py."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from redis.exceptions import DataError
from redis.typing import EncodableT, KeyT

from ._redis_py import split_name, upper
from ._shards import Shards


def _parse(reply: Any, parse: Callable[[Any], Any] | None = None, **_: Any) -> Any:
    return parse(reply) if parse else reply


# Only the methods below pass `parse`, so `execute_command` returns the same replies as in redis-py.
CALLBACKS: dict[str, Any] = dict.fromkeys(["FEED", "FENCED", "QUEUE"], _parse)


def _records(reply: Any) -> list[dict[str, Any]]:
    records = (record.items() if isinstance(record, dict) else zip(record[::2], record[1::2]) for record in reply)
    return [{name.decode() if isinstance(name, bytes) else name: value for name, value in record} for record in records]


def _options(**values: Any) -> list[Any]:
    return [argument for name, value in values.items() if value is not None for argument in (name, value)]


class Methods:
    """Steadfast's commands. An asyncio client returns awaitables, and a pipeline returns itself."""

    def fence(self: Any, name: KeyT, value: EncodableT) -> Any:
        """Returns the fencing token of the lock `name` if it holds `value`, and otherwise None."""
        return self.execute_command("FENCE", name, value)

    def fenced(self: Any, name: KeyT, token: int | None, command: str, *args: EncodableT) -> Any:
        """Runs a command as `execute_command` does, if the lock `name` still has the fencing token.

        Otherwise raises a ResponseError that starts with FENCED."""
        if token is None:
            raise DataError("FENCED was not sent, because there is no fencing token. Acquire the lock, without plain_redis")
        parse = self.response_callbacks.get(upper(command))
        return self.execute_command("FENCED", name, token, *split_name((command, *args)), parse=parse)

    def queue_set(
        self: Any,
        pattern: KeyT,
        *,
        timeout_ms: int | None = None,
        retries: int | None = None,
        dead_letter: KeyT | None = None,
        db: int | None = None,
    ) -> Any:
        """Sets the redelivery rule for the lists that match a pattern."""
        options = _options(DB=db, TIMEOUT=timeout_ms, RETRIES=retries, DEADLETTER=dead_letter)
        return self.execute_command("QUEUE", "SET", pattern, *options, parse=bool)

    def queue_delete(self: Any, pattern: KeyT, *, db: int | None = None) -> Any:
        """Deletes a redelivery rule, and returns whether it existed."""
        return self.execute_command("QUEUE", "DEL", pattern, *_options(DB=db), parse=bool)

    def queue_list(self: Any) -> Any:
        """Returns a dictionary for each redelivery rule."""
        return self.execute_command("QUEUE", "LIST", parse=_records)

    def queue_pending(self: Any, name: KeyT) -> Any:
        """Returns a dictionary for each pending job of a queue."""
        return self.execute_command("QUEUE", "PENDING", name, parse=_records)

    def queue_ack(self: Any, name: KeyT | None = None) -> Any:
        """Acknowledges the pending job of the connection, and returns whether there was one.

        With shards, `name` must be the job's queue. Threads or tasks that share a client must use
        `queue_job` instead."""
        if name is None and isinstance(self._nodes, Shards):
            raise DataError("QUEUE ACK was not sent, because the shard of the job is unknown. Pass the name of its queue")
        return self.execute_command("QUEUE", "ACK", *(() if name is None else (name,)), parse=bool)

    def feed_set(
        self: Any,
        name: KeyT,
        *,
        channels: KeyT | None = None,
        events: str | None = None,
        match: KeyT | None = None,
        maxlen: int | None = None,
        local: bool = False,
    ) -> Any:
        """Appends to the stream `name` either the messages of `channels`, or keyspace `events`.

        With shards, `local` must be set, because a feed records only the shard of its stream."""
        options = _options(MAXLEN=maxlen, CHANNELS=channels, EVENTS=events, MATCH=match)
        return self.execute_command("FEED", "SET", name, *options, *(("LOCAL",) if local else ()), parse=bool)

    def feed_delete(self: Any, name: KeyT) -> Any:
        """Stops a feed, keeps its stream, and returns whether the feed existed."""
        return self.execute_command("FEED", "DEL", name, parse=bool)

    def feed_list(self: Any) -> Any:
        """Returns a dictionary for each feed."""
        return self.execute_command("FEED", "LIST", parse=_records)

    if not TYPE_CHECKING:  # these keep the signatures of redis-py

        def json(self, *args, **kwargs):
            """Returns the JSON commands."""
            return _with_safe_pipeline(super().json(*args, **kwargs))

        def ft(self, *args, **kwargs):
            """Returns the search commands."""
            return _with_safe_pipeline(super().ft(*args, **kwargs))

        def ts(self, *args, **kwargs):
            """Returns the time series commands."""
            return _with_safe_pipeline(super().ts(*args, **kwargs))


def _with_safe_pipeline(module: Any) -> Any:
    """Replaces `pipeline` of a redis-py module, which would use the client's pool directly."""

    def pipeline(transaction: bool = True, shard_hint: Any = None) -> Any:
        original = type(module).pipeline(module, transaction, shard_hint)
        combined = _combine(module.client.pipeline().__class__, original.__class__)(module.client, transaction, shard_hint)
        combined.response_callbacks = original.response_callbacks
        for name in vars(original).keys() - vars(combined).keys():  # such as the JSON encoder
            setattr(combined, name, getattr(original, name))
        return combined

    module.pipeline = pipeline
    return module


@functools.cache
def _combine(ours: type, original: type) -> Any:
    # redis-py 5 gives an asyncio client a sync JSON pipeline, of which only the commands are usable.
    is_same_kind = issubclass(original, ours.__bases__[-1])
    return type(original.__name__, (ours, original) if is_same_kind else (original.__bases__[0], ours), {"__module__": ours.__module__})
