//! Planted bugs of the disk: what a node writes down, and what it makes of it when it starts.

use steadfast_core::base::canary::Canary;

use super::{Entry, Planted};

/// What was not written counts as written.
pub(super) const FSYNC_ERROR_IGNORED: Entry = Entry::new(
    "fsync-error-ignored",
    Planted::Inside(Canary::FsyncErrorIgnored),
    "a failed sync is noted down, and the log goes on",
    &["promise", "durability", "one-log"],
)
.found_in("fsyncgate", 10);
/// A loss of power takes the whole segment.
pub(super) const SEGMENT_NAME_UNSYNCED: Entry = Entry::new(
    "segment-name-unsynced",
    Planted::Inside(Canary::SegmentNameUnsynced),
    "the name of a new segment is not made durable",
    &["promise"],
);
/// It may lack pages by the time it is needed.
pub(super) const SNAPSHOT_UNSYNCED: Entry = Entry::new(
    "snapshot-unsynced",
    Planted::Inside(Canary::SnapshotUnsynced),
    "a snapshot gets its name before its bytes are durable",
    &["promise"],
);
/// It is taken for whole.
pub(super) const HALF_SNAPSHOT_CHOSEN: Entry = Entry::new(
    "half-snapshot-chosen",
    Planted::Inside(Canary::HalfSnapshotChosen),
    "a snapshot is written in place, and half of one is chosen",
    &["no-node-ends", "equal-state"],
)
.found_in("torn-snapshot", 10);
/// A node may find half of it.
pub(super) const IDENTITY_UNSYNCED: Entry = Entry::new(
    "identity-unsynced",
    Planted::Inside(Canary::IdentityUnsynced),
    "the identity gets its name before its bytes are durable",
    &["promise", "no-node-ends"],
);
/// What was cut short is executed.
pub(super) const TORN_TAIL_ACCEPTED: Entry = Entry::new(
    "torn-tail-accepted",
    Planted::Inside(Canary::TornTailAccepted),
    "a record of the log counts whatever its checksum says",
    &["one-log", "equal-state", "promise", "no-node-ends"],
)
.found_in("torn-tail", 10);
/// What stands behind it, and was confirmed, is forgotten.
pub(super) const DAMAGE_TAKEN_FOR_END: Entry = Entry::new(
    "damage-taken-for-end",
    Planted::Inside(Canary::DamageTakenForEnd),
    "what can't be read in the middle of the log counts as its end",
    &["promise", "durability", "one-log"],
)
.found_in("bit-rot", 10);
/// A node votes without entries that it had confirmed.
pub(super) const LOG_END_IGNORED: Entry = Entry::new(
    "log-end-ignored",
    Planted::Inside(Canary::LogEndIgnored),
    "a log without its last segment counts as complete",
    &["promise", "durability", "one-log"],
)
.found_in("lost-tail", 20);
/// A start finds a gap.
pub(super) const COMPACTS_TOO_MUCH: Entry = Entry::new(
    "compacts-too-much",
    Planted::Inside(Canary::CompactsTooMuch),
    "compaction removes entries behind the snapshot",
    &["promise", "no-node-ends"],
);
/// The disk fills up.
pub(super) const LOG_KEPT: Entry = Entry::new(
    "log-kept",
    Planted::Inside(Canary::LogKept),
    "compaction removes no segments",
    &["room"],
)
.found_in("calm", 10);
/// The next start begins without it.
pub(super) const INSTALL_NOT_SAVED: Entry = Entry::new(
    "install-not-saved",
    Planted::Inside(Canary::InstallNotSaved),
    "a snapshot of the leader is used and not written down",
    &["promise", "no-node-ends"],
);
/// What the node has confirmed is forgotten.
pub(super) const RECOVERY_SKIPPED: Entry = Entry::new(
    "recovery-skipped",
    Planted::Inside(Canary::RecoverySkipped),
    "a node begins with an empty log, whatever its disk holds",
    &["one-log", "promise", "durability", "no-node-ends", "no-panic"],
)
.within(50);
/// What it sends is taken for what it sent before.
pub(super) const INCARNATION_KEPT: Entry = Entry::new(
    "incarnation-kept",
    Planted::Inside(Canary::IncarnationKept),
    "a start takes up the incarnation of the last one",
    &["incarnations"],
)
.within(50);
/// The next start may take the same one.
pub(super) const INCARNATION_NOT_SAVED: Entry = Entry::new(
    "incarnation-not-saved",
    Planted::Inside(Canary::IncarnationNotSaved),
    "an incarnation is used and not written down",
    &["incarnations"],
)
.within(50);
