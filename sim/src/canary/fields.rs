//! Injected bugs in hash field expiry.

use steadfast_core::base::canary::Canary;

use super::{CanarySpec, InjectedBug};

/// A value that a client has just written disappears.
pub(super) const KEEPS_DEADLINE: CanarySpec = CanarySpec::new(
    "field-keeps-deadline",
    InjectedBug::Product(Canary::FieldKeepsDeadline),
    "an overwritten field keeps its deadline",
    &["replies", "final-state", "stale-read", "expiry"],
)
.found_in("fields", 10);
/// Fields restored from a snapshot never expire.
pub(super) const SNAPSHOT_LACKS_DEADLINES: CanarySpec = CanarySpec::new(
    "snapshot-lacks-field-deadlines",
    InjectedBug::Product(Canary::SnapshotLacksFieldDeadlines),
    "snapshots omit field deadlines",
    &["equal-state", "replies", "final-state"],
)
.found_in("fields", 10);
