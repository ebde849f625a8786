"""A redis-py client for Steadfast, with exactly-once retries across nodes and a fair lock.

The asyncio classes are in `steadfast.asyncio`."""

from ._commands import Job
from ._errors import OutcomeUnknownError, ReplyLostError
from ._sync import Lock, Pipeline, PubSub, Redis, RedisCluster

__all__ = ["Job", "Lock", "OutcomeUnknownError", "Pipeline", "PubSub", "Redis", "RedisCluster", "ReplyLostError"]
