//! Injected bugs in the retained history and in restores.

use steadfast_core::base::canary::Canary;

use super::{CanarySpec, InjectedBug};

/// The disk fills up with history.
pub(super) const NOT_TRIMMED: CanarySpec = CanarySpec::new(
    "history-not-trimmed",
    InjectedBug::Product(Canary::HistoryNotTrimmed),
    "the history ignores its limits",
    &["disk-usage"],
)
.found_in("calm", 30);
/// A power cut during compaction leaves a gap in the history.
pub(super) const LOSES_SEGMENTS: CanarySpec = CanarySpec::new(
    "history-loses-segments",
    InjectedBug::Product(Canary::HistoryLosesSegments),
    "at startup, a segment whose rename to the history was lost is deleted",
    &["history"],
)
.found_in("history", 100)
.alone();
/// A restore brings back writes that never took effect.
pub(super) const HAS_UNCOMMITTED: CanarySpec = CanarySpec::new(
    "history-has-uncommitted",
    InjectedBug::Product(Canary::HistoryHasUncommitted),
    "a replay of the history applies entries that a later leader has replaced",
    &["history"],
)
.found_in("history", 30)
.alone();
/// A restore brings back a state that the cluster never had.
pub(super) const KEEPS_DIVERGED: CanarySpec = CanarySpec::new(
    "history-keeps-diverged",
    InjectedBug::Product(Canary::HistoryKeepsDiverged),
    "the repair of a diverged state leaves the diverged snapshots in the history",
    &["history"],
)
.found_in("divergence", 1000);
/// Restored cache entries never expire.
pub(super) const RESTORE_DROPS_EXPIRY: CanarySpec = CanarySpec::new(
    "restore-drops-expiry",
    InjectedBug::Product(Canary::RestoreDropsExpiry),
    "the keys of a backup are restored without their expiry times",
    &["backup", "undo"],
)
.found_in("full-restore", 10);
/// An undo loses acknowledged writes.
pub(super) const UNDO_OVERWRITES: CanarySpec = CanarySpec::new(
    "undo-overwrites",
    InjectedBug::Product(Canary::UndoOverwrites),
    "undoing a flush overwrites the keys that were written after the flush",
    &["undo"],
)
.found_in("full-restore", 10)
.alone();
/// An undo brings back a revoked session.
pub(super) const UNDO_MISSES_DELETION: CanarySpec = CanarySpec::new(
    "undo-misses-deletion",
    InjectedBug::Product(Canary::UndoMissesDeletion),
    "undoing a flush brings back a key that was deleted while the undo ran",
    &["undo"],
)
.found_in("full-restore", 10)
.alone();
/// An undo brings back a revoked token.
pub(super) const UNDO_MISSES_REMOVAL: CanarySpec = CanarySpec::new(
    "undo-misses-removal",
    InjectedBug::Product(Canary::UndoMissesRemoval),
    "undoing a flush brings back an element that was removed by name after the flush",
    &["undo"],
)
.found_in("full-restore", 10)
.alone();
/// An undo on a full cache loses acknowledged writes.
pub(super) const LOAD_IGNORES_LIMIT: CanarySpec = CanarySpec::new(
    "load-ignores-limit",
    InjectedBug::Product(Canary::LoadIgnoresLimit),
    "undoing a flush stores keys that do not fit, so that the node evicts others",
    &["undo"],
)
.found_in("full-restore", 10)
.alone();
/// A restore reports success although keys are missing.
pub(super) const LOAD_MISSES_EVICTIONS: CanarySpec = CanarySpec::new(
    "load-misses-evictions",
    InjectedBug::Product(Canary::LoadMissesEvictions),
    "a restore counts the keys that were evicted meanwhile as loaded",
    &["backup"],
)
.found_in("full-restore", 20);
/// The backup of a full cache does not fit into an equal node.
pub(super) const BACKUP_EXCESS_EVICTED: CanarySpec = CanarySpec::new(
    "backup-excess-evicted",
    InjectedBug::Product(Canary::BackupExcessEvicted),
    "an idle node evicts keys of a backup that was taken while eviction was catching up",
    &["backup"],
)
.found_in("full-restore", 20)
.alone();
/// A long queue comes back without its last jobs.
pub(super) const LOAD_DROPS_LAST_PART: CanarySpec = CanarySpec::new(
    "load-drops-last-part",
    InjectedBug::Product(Canary::LoadDropsLastPart),
    "a large value is loaded without its last part",
    &["undo"],
)
.found_in("full-restore", 10)
.alone();
