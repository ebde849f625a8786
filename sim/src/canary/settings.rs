//! Injected bugs of start values and of databases above 15.

use steadfast_core::base::canary::Canary;

use super::{Entry, Planted};

pub(super) const START_VALUES_OF_ONE_NODE: Entry = Entry::new(
    "start-values-of-one-node",
    Planted::Inside(Canary::StartValuesOfOneNode),
    "a node's changed flags take effect only on that node",
    &["equal-state"],
)
.found_in("changing-settings", 20);
pub(super) const SNAPSHOT_LACKS_START_RECORDS: Entry = Entry::new(
    "snapshot-lacks-start-records",
    Planted::Inside(Canary::SnapshotLacksStartRecords),
    "snapshots lack the values that each node was last started with",
    &["equal-state"],
)
.found_in("changing-settings", 50);
pub(super) const SNAPSHOT_LACKS_HIGH_DATABASES: Entry = Entry::new(
    "snapshot-lacks-high-databases",
    Planted::Inside(Canary::SnapshotLacksHighDatabases),
    "snapshots lack the keys of databases above 15",
    &["equal-state"],
)
.found_in("changing-settings", 50);
