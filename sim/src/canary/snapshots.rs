//! Planted bugs of snapshots: what is in them, and how they travel.

use steadfast_core::base::canary::Canary;

use super::{Entry, Planted};

/// Keys that came with one never end.
pub(super) const LACKS_DEADLINES: Entry = Entry::new(
    "snapshot-lacks-deadlines",
    Planted::Inside(Canary::SnapshotLacksDeadlines),
    "snapshots lack deadlines",
    &["equal-state"],
)
.within(50);
/// What gateways send again is executed again.
pub(super) const LACKS_GATEWAYS: Entry = Entry::new(
    "snapshot-lacks-gateways",
    Planted::Inside(Canary::SnapshotLacksGateways),
    "snapshots lack what is known of gateways",
    &["equal-state"],
)
.within(50);
/// The rest of such a batch is no request.
pub(super) const LACKS_PARTS: Entry = Entry::new(
    "snapshot-lacks-parts",
    Planted::Inside(Canary::SnapshotLacksParts),
    "snapshots lack batches that have come in part",
    &["equal-state"],
)
.found_in("big-values", 10);
/// EVALSHA answers by node.
pub(super) const LACKS_SCRIPTS: Entry = Entry::new(
    "snapshot-lacks-scripts",
    Planted::Inside(Canary::SnapshotLacksScripts),
    "snapshots lack the script cache",
    &["equal-state"],
)
.within(50);
/// EXEC runs by node.
pub(super) const LACKS_DELETIONS: Entry = Entry::new(
    "snapshot-lacks-deletions",
    Planted::Inside(Canary::SnapshotLacksDeletions),
    "snapshots lack the deletions that WATCH has to see",
    &["equal-state"],
)
.within(50);
/// Its keys are of several moments.
pub(super) const UNFROZEN: Entry = Entry::new(
    "snapshot-unfrozen",
    Planted::Inside(Canary::SnapshotUnfrozen),
    "what changes while a snapshot is written is written as it is then",
    &["no-node-ends"],
)
.within(50);
/// It is of no moment at all.
pub(super) const LOSES_FLUSHED: Entry = Entry::new(
    "snapshot-loses-flushed",
    Planted::Inside(Canary::SnapshotLosesFlushed),
    "a database that is flushed while a snapshot is written is missing in it",
    &["no-node-ends"],
)
.found_in("flushed-state", 20);
/// Members that are behind need one after the other.
pub(super) const LAGGARDS_FORGOTTEN: Entry = Entry::new(
    "laggards-forgotten",
    Planted::Inside(Canary::LaggardsForgotten),
    "a leader keeps no log for connected members that are behind",
    &["quiet"],
)
.found_in("slow-follower", 20);
/// What it took the place of was applied.
pub(super) const LOST_REPLY_REFUSED: Entry = Entry::new(
    "lost-reply-refused",
    Planted::Inside(Canary::LostReplyRefused),
    "a command whose reply a snapshot took the place of is answered as not applied",
    &["honesty"],
)
.found_in("snapshot-churn", 100);
/// They miss messages, and nobody tells them.
pub(super) const SUBSCRIBERS_KEPT: Entry = Entry::new(
    "subscribers-kept",
    Planted::Inside(Canary::SubscribersKept),
    "subscribers go on listening after a snapshot took the place of messages",
    &["messages"],
)
.found_in("listeners", 100)
.alone();
/// A new snapshot comes while a part of an older one is held.
pub(super) const ANY_BEGINNING_TAKEN: Entry = Entry::new(
    "any-beginning-taken",
    Planted::Inside(Canary::AnyBeginningTaken),
    "what a broken stream has left is taken for the beginning of any snapshot, whatever the checksum says",
    &["equal-state", "no-node-ends", "no-panic"],
)
.found_in("broken-transfers", 20);
/// It answers from the diverged state until the snapshot has replaced it.
pub(super) const DIVERGED_NODE_SERVES: Entry = Entry::new(
    "diverged-node-serves",
    Planted::Inside(Canary::DivergedNodeServes),
    "a node that knows that its state has diverged still accepts commands",
    &["divergence"],
)
.found_in("divergence", 50)
.alone();
