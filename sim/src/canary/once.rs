//! Injected bugs in `ONCE` and in the system tables.

use steadfast_core::base::canary::Canary;

use super::{CanarySpec, InjectedBug};

pub(super) const SNAPSHOT_LACKS_TABLES: CanarySpec = CanarySpec::new(
    "snapshot-lacks-tables",
    InjectedBug::Product(Canary::SnapshotLacksTables),
    "snapshots omit ONCE sessions, queue rules, pending jobs and feeds",
    &["equal-state", "once", "no-unexpected-exit", "progress"],
)
.found_in("once", 20);

/// A delayed attempt takes effect after the client was told that the request had none.
pub(super) const NO_OP_NOT_RECORDED: CanarySpec = CanarySpec::new(
    "once-no-op-not-recorded",
    InjectedBug::Product(Canary::OnceNoOpNotRecorded),
    "a ONCE request that changes nothing is not recorded",
    &["once"],
)
.found_in("once", 20);

pub(super) const LOWER_NUMBER_RUNS: CanarySpec = CanarySpec::new(
    "once-lower-number-runs",
    InjectedBug::Product(Canary::OnceLowerNumberRuns),
    "a delayed ONCE request runs again after a later request of its session",
    &["once"],
)
.found_in("once", 10);

/// The log then holds an ordinary transaction, so the model agrees with the replies.
pub(super) const IGNORED_BY_EXEC: CanarySpec = CanarySpec::new(
    "once-ignored-by-exec",
    InjectedBug::Product(Canary::OnceIgnoredByExec),
    "a transaction under ONCE runs once per attempt",
    &["once"],
)
.found_in("once", 10)
.alone();

pub(super) const ERASED_REQUEST_RUNS: CanarySpec = CanarySpec::new(
    "once-erased-request-runs",
    InjectedBug::Product(Canary::OnceErasedRequestRuns),
    "a ONCE request runs again after a purge has erased its reply",
    &["once", "replies"],
)
.found_in("once", 20);
