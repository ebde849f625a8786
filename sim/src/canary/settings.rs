//! Injected bugs in startup settings and in databases above 15.

use steadfast_core::base::canary::Canary;

use super::{CanarySpec, InjectedBug};

pub(super) const STARTUP_SETTINGS_NOT_REPLICATED: CanarySpec = CanarySpec::new(
    "startup-settings-not-replicated",
    InjectedBug::Product(Canary::StartupSettingsNotReplicated),
    "a node's changed flags take effect only on that node",
    &["equal-state"],
)
.found_in("changing-settings", 20);
pub(super) const SNAPSHOT_LACKS_START_RECORDS: CanarySpec = CanarySpec::new(
    "snapshot-lacks-start-records",
    InjectedBug::Product(Canary::SnapshotLacksStartRecords),
    "snapshots omit the values that each node was last started with",
    &["equal-state"],
)
.found_in("changing-settings", 50);
pub(super) const SNAPSHOT_LACKS_HIGH_DATABASES: CanarySpec = CanarySpec::new(
    "snapshot-lacks-high-databases",
    InjectedBug::Product(Canary::SnapshotLacksHighDatabases),
    "snapshots omit the keys of databases above 15",
    &["equal-state"],
)
.found_in("changing-settings", 50);
pub(super) const MISSING_FLAG_RESETS: CanarySpec = CanarySpec::new(
    "missing-flag-resets",
    InjectedBug::Product(Canary::MissingFlagResets),
    "a member that restarts without a flag resets that password or setting on all nodes",
    &["start-values"],
)
.found_in("forgotten-flags", 10);
pub(super) const OUTDATED_FLAG_APPLIED: CanarySpec = CanarySpec::new(
    "outdated-flag-applied",
    InjectedBug::Product(Canary::OutdatedFlagApplied),
    "a member that has missed several changes brings back an earlier password or setting",
    &["start-values"],
)
.found_in("forgotten-flags", 30);
