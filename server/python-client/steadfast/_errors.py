"""The exceptions of this package, and what the errors of a node say about a request."""

import re

from redis import exceptions

# The errors that a node or the network can cause.
FAILURES = (exceptions.ResponseError, exceptions.ConnectionError, exceptions.TimeoutError)

# redis-py removes the code from the message of an error for which it has a class.
_TEMPORARY_CLASSES = (exceptions.TryAgainError, exceptions.BusyLoadingError, exceptions.ClusterDownError, exceptions.MovedError)
_TEMPORARY_CODES = re.compile(r"(Transaction discarded because of: )?(TRYAGAIN|LOADING|BUSY|CLUSTERDOWN|MOVED) ")
_MOVED = re.compile(r"(?:Transaction discarded because of: )?MOVED (\d+) ")


class OutcomeUnknownError(exceptions.ConnectionError):
    """The request was applied once or not at all, and no node told the client which in time.

    A pipeline without a transaction also raises this error if it had to stop partway."""


class ReplyLostError(exceptions.ResponseError):
    """The request has run once, but its reply or error was lost and the cluster has not kept it."""


def is_temporary(error: Exception) -> bool:
    """Returns whether a node rejected an attempt that may succeed later or on another node."""
    return isinstance(error, _TEMPORARY_CLASSES) or bool(_TEMPORARY_CODES.match(str(error)))


def is_try_again(error: Exception) -> bool:
    """Returns whether an error has the code TRYAGAIN."""
    return isinstance(error, exceptions.TryAgainError) or str(error).startswith("TRYAGAIN ")


def moved_slot(error: Exception) -> int | None:
    """Returns the slot that a MOVED error names, and None for any other error."""
    if isinstance(error, exceptions.MovedError):
        return int(error.slot_id)
    return int(match[1]) if (match := _MOVED.match(str(error))) else None


def is_unreachable(error: Exception) -> bool:
    """Returns whether a connection failed for a reason that another attempt can cure."""
    is_pool_full = str(error).startswith(("Too many connections", "No connection available"))
    is_permanent = is_pool_full or isinstance(error, (exceptions.AuthenticationError, exceptions.ResponseError))
    return not is_permanent and not isinstance(error, exceptions.BusyLoadingError)


def is_node_full(error: Exception) -> bool:
    """Returns whether a node rejected a connection because it has too many clients."""
    return "max number of clients reached" in str(error)


def lacks_once(error: Exception) -> bool:
    """Returns whether the server does not know the command ONCE."""
    return bool(re.match("unknown command .ONCE", str(error)))


def needs_key(error: Exception) -> bool:
    """Returns whether a shard has rejected a ONCE that has neither a command nor a key."""
    return str(error).startswith("with shards, ONCE without a command")


# A script can return an error with any code, so the next two functions compare more than the code.


def is_cancelled(error: Exception) -> bool:
    """Returns whether the request was not applied and never will be."""
    return str(error).startswith("CANCELLED the ONCE request")


def is_reply_discarded(error: Exception) -> bool:
    """Returns whether the request has run and the cluster did not keep its reply."""
    return str(error).startswith("NOREPLY the ONCE request")


def rejects_settling(error: Exception) -> bool:
    """Returns whether the error of a bare ONCE concerns that call and is not a recorded reply."""
    if isinstance(error, exceptions.NoPermissionError):
        return "'once'" in str(error)
    if isinstance(error, exceptions.OutOfMemoryError):
        return str(error).startswith("this node")
    return not isinstance(error, exceptions.ResponseError) or needs_key(error)
