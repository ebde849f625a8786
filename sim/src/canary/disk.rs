//! Injected bugs in storage and recovery.

use steadfast_core::base::canary::Canary;

use super::{CanarySpec, InjectedBug};

/// Lost writes are treated as durable.
pub(super) const FSYNC_ERROR_IGNORED: CanarySpec = CanarySpec::new(
    "fsync-error-ignored",
    InjectedBug::Product(Canary::FsyncErrorIgnored),
    "a failed fsync is recorded, but the log keeps accepting writes",
    &["persistence", "durability", "one-log"],
)
.found_in("fsyncgate", 10);
/// A power cut loses the whole segment.
pub(super) const SEGMENT_NAME_UNSYNCED: CanarySpec = CanarySpec::new(
    "segment-name-unsynced",
    InjectedBug::Product(Canary::SegmentNameUnsynced),
    "the directory is not synced after a segment is created",
    &["persistence"],
);
/// The snapshot may be missing pages when it is loaded.
pub(super) const SNAPSHOT_UNSYNCED: CanarySpec = CanarySpec::new(
    "snapshot-unsynced",
    InjectedBug::Product(Canary::SnapshotUnsynced),
    "a snapshot is renamed before its contents are synced",
    &["persistence"],
);
/// Recovery treats an incomplete snapshot as complete.
pub(super) const PARTIAL_SNAPSHOT_LOADED: CanarySpec = CanarySpec::new(
    "partial-snapshot-loaded",
    InjectedBug::Product(Canary::PartialSnapshotLoaded),
    "a snapshot is written in place, and recovery loads a partial one",
    &["no-unexpected-exit", "equal-state"],
)
.found_in("torn-snapshot", 10);
/// A node may restart with incomplete metadata.
pub(super) const IDENTITY_UNSYNCED: CanarySpec = CanarySpec::new(
    "identity-unsynced",
    InjectedBug::Product(Canary::IdentityUnsynced),
    "the node metadata file is renamed before its contents are synced",
    &["persistence", "no-unexpected-exit"],
);
/// A torn record is applied.
pub(super) const TORN_TAIL_ACCEPTED: CanarySpec = CanarySpec::new(
    "torn-tail-accepted",
    InjectedBug::Product(Canary::TornTailAccepted),
    "a log record is accepted despite a wrong checksum",
    &["one-log", "equal-state", "persistence", "no-unexpected-exit"],
)
.found_in("torn-tail", 10);
/// Acknowledged entries after the corruption are lost.
pub(super) const CORRUPTION_TREATED_AS_END: CanarySpec = CanarySpec::new(
    "corruption-treated-as-end",
    InjectedBug::Product(Canary::CorruptionTreatedAsEnd),
    "corruption in the middle of the log is treated as the end of the log",
    &["persistence", "durability", "one-log"],
)
.found_in("bit-rot", 10);
/// A node votes although it is missing entries that it has acknowledged.
pub(super) const LOG_END_IGNORED: CanarySpec = CanarySpec::new(
    "log-end-ignored",
    InjectedBug::Product(Canary::LogEndIgnored),
    "a log that is missing its last segment is treated as complete",
    &["persistence", "durability", "one-log"],
)
.found_in("lost-tail", 20);
/// Recovery finds a gap between the snapshot and the log.
pub(super) const COMPACTS_TOO_MUCH: CanarySpec = CanarySpec::new(
    "compacts-too-much",
    InjectedBug::Product(Canary::CompactsTooMuch),
    "compaction removes entries that are newer than the snapshot",
    &["persistence", "no-unexpected-exit"],
);
/// The disk fills up.
pub(super) const LOG_KEPT: CanarySpec = CanarySpec::new(
    "log-kept",
    InjectedBug::Product(Canary::LogKept),
    "compaction removes no segments",
    &["disk-usage"],
)
.found_in("calm", 10);
/// The node restarts without the snapshot.
pub(super) const INSTALL_NOT_SAVED: CanarySpec = CanarySpec::new(
    "install-not-saved",
    InjectedBug::Product(Canary::InstallNotSaved),
    "a snapshot from the leader is installed but not saved",
    &["persistence", "no-unexpected-exit"],
);
/// The node loses the entries that it has acknowledged.
pub(super) const RECOVERY_SKIPPED: CanarySpec = CanarySpec::new(
    "recovery-skipped",
    InjectedBug::Product(Canary::RecoverySkipped),
    "a node starts with an empty log, ignoring its disk",
    &["one-log", "persistence", "durability", "no-unexpected-exit", "no-panic"],
)
.within(50);
/// New proposals are mistaken for duplicates of those from the previous run.
pub(super) const INCARNATION_REUSED: CanarySpec = CanarySpec::new(
    "incarnation-reused",
    InjectedBug::Product(Canary::IncarnationReused),
    "a restarted node reuses its previous incarnation",
    &["incarnations"],
)
.within(50);
/// The next run may reuse the incarnation.
pub(super) const INCARNATION_NOT_SAVED: CanarySpec = CanarySpec::new(
    "incarnation-not-saved",
    InjectedBug::Product(Canary::IncarnationNotSaved),
    "an incarnation is used but not persisted",
    &["incarnations"],
)
.within(50);
