//! Planted bugs of hashes whose fields end.

use steadfast_core::base::canary::Canary;

use super::{Entry, Planted};

/// A value is gone that its client has just written.
pub(super) const KEEPS_END: Entry = Entry::new(
    "field-keeps-end",
    Planted::Inside(Canary::FieldKeepsEnd),
    "a field that is set anew keeps its deadline",
    &["replies", "final-state", "stale-read", "expiry"],
)
.found_in("fields", 10);
/// Fields that came with one never end.
pub(super) const SNAPSHOT_LACKS_ENDS: Entry = Entry::new(
    "snapshot-lacks-field-ends",
    Planted::Inside(Canary::SnapshotLacksFieldEnds),
    "snapshots lack deadlines of fields",
    &["equal-state", "replies", "final-state"],
)
.found_in("fields", 10);
