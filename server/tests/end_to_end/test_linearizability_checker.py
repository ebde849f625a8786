"""The linearizability checker accepts valid histories and rejects invalid ones."""

import pytest

from harness.linearizable import NEVER, violation

ACKNOWLEDGED = [("set", "a", 0, 1), ("set", "b", 2, 3)]
UNKNOWN_OUTCOME = [("set", "a", 0, 1), ("set", "u", 2, NEVER)]

VALID = {
    "latest_value": [*ACKNOWLEDGED, ("get", "b", 4, 5)],
    "old_value_during_write": [*ACKNOWLEDGED, ("get", "a", 2.5, 5)],
    "old_then_new_during_write": [*ACKNOWLEDGED, ("get", "a", 2.4, 2.6), ("get", "b", 2.7, 2.8)],
    "initial_then_first_value": [*ACKNOWLEDGED, ("get", None, 0.5, 0.6), ("get", "a", 0.7, 0.8)],
    "unknown_write_applied_late": [*UNKNOWN_OUTCOME, ("get", "a", 5, 6), ("get", "u", 7, 8), ("get", "u", 9, 10)],
}
INVALID = {
    "stale_read": [*ACKNOWLEDGED, ("get", "a", 4, 5)],
    "new_then_old_during_write": [*ACKNOWLEDGED, ("get", "b", 2.4, 2.6), ("get", "a", 2.7, 2.8)],
    "first_then_initial_value": [*ACKNOWLEDGED, ("get", "a", 0.5, 0.6), ("get", None, 0.7, 0.8)],
    "read_before_write": [*ACKNOWLEDGED, ("get", "b", 1.1, 1.2)],
    "value_never_written": [*ACKNOWLEDGED, ("get", "c", 4, 5)],
    "unknown_write_undone": [*UNKNOWN_OUTCOME, ("get", "u", 7, 8), ("get", "a", 9, 10)],
}


@pytest.mark.parametrize("name", VALID)
def test_checker_accepts_linearizable_history(name):
    assert violation(VALID[name]) is None


@pytest.mark.parametrize("name", INVALID)
def test_checker_rejects_history_that_is_not_linearizable(name):
    assert violation(INVALID[name]) is not None
