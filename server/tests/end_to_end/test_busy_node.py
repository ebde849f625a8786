"""A slow command delays other commands but does not cause an election, because a standby thread takes over Raft."""

import contextlib
import math
import time

import pytest

from harness.resp import Client

KEYS_PER_MSET = 1000
# One script stays within the script budget. A transaction of many is a single log entry.
SCRIPT = "local n = 0 for i = 1, 10000000 do n = n + i % 7 end return n"
SCRIPT_REPLY = ":29999997"
TIMEOUT_SECONDS = 120


@pytest.fixture
def cluster(start_cluster):
    """Three nodes that neither time out a request nor answer BUSY, however much other tests slow it down.

    The instruction budget is raised because a fast machine would exhaust the default one before the transaction has run long enough.
    """
    timeouts = ["--request-timeout", f"{TIMEOUT_SECONDS}s", "--busy-reply-threshold", 1000 * TIMEOUT_SECONDS]
    return start_cluster(*timeouts, "--script-instructions-max", 10**10)


@pytest.fixture
def leader(cluster):
    """A client of the leader."""
    with contextlib.closing(Client(cluster.leader().port)) as client:
        client.socket.settimeout(TIMEOUT_SECONDS)
        yield client


@contextlib.contextmanager
def assert_no_election(cluster):
    """Asserts that the cluster accepts a write through a follower after the block, with the same leader and term as before."""
    with contextlib.closing(Client(cluster.leader().port)) as leader, contextlib.closing(Client(cluster.followers()[0].port)) as follower:
        term = leader.info("raft_term")
        yield
        assert follower.call("SET", "after", "1") == "+OK"
        assert (leader.info("raft_role"), leader.info("raft_term")) == ("leader", term)


def timed_call(client, *command, expected):
    """Runs a command, checks its reply and returns its duration in seconds."""
    start = time.monotonic()
    assert client.call(*command) == expected
    return time.monotonic() - start


@pytest.mark.parametrize("busy_seconds", [2, pytest.param(5, marks=pytest.mark.full)])
def test_long_transaction_causes_no_election(cluster, leader, busy_seconds):
    """All three nodes run the scripts. If other load inflated the estimate and the transaction was too short, the test repeats it."""
    duration = 0
    while duration <= busy_seconds:
        seconds_per_script = min(timed_call(leader, "EVAL", SCRIPT, "0", expected=SCRIPT_REPLY) for _ in range(3))
        scripts = math.ceil(busy_seconds * 1.3 / seconds_per_script)
        assert leader.call("MULTI") == "+OK"
        for _ in range(scripts):
            assert leader.call("EVAL", SCRIPT, "0") == "+QUEUED"
        with assert_no_election(cluster):
            duration = timed_call(leader, "EXEC", expected=[SCRIPT_REPLY] * scripts)


def test_keys_command_on_a_large_keyspace_causes_no_election(cluster, leader, pytestconfig):
    for first in range(0, pytestconfig.getoption("busy_keys"), KEYS_PER_MSET):
        pairs = [argument for number in range(first, first + KEYS_PER_MSET) for argument in (f"key:{number}", "x")]
        assert leader.call("MSET", *pairs) == "+OK"
    with assert_no_election(cluster):
        assert leader.call("KEYS", "*:none*") == []
