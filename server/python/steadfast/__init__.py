"""A redis-py client for Steadfast, with exactly-once retries across nodes and a fair lock.

The asyncio classes are in `steadfast.asyncio`."""

from ._errors import OutcomeUnknownError, ReplyLostError
from ._sync import Lock, Pipeline, Redis

__all__ = ["Lock", "OutcomeUnknownError", "Pipeline", "Redis", "ReplyLostError"]
