//! Injected bugs in the contents and the transfer of snapshots.

use steadfast_core::base::canary::Canary;

use super::{CanarySpec, InjectedBug};

/// Keys restored from a snapshot never expire.
pub(super) const LACKS_DEADLINES: CanarySpec = CanarySpec::new(
    "snapshot-lacks-deadlines",
    InjectedBug::Product(Canary::SnapshotLacksDeadlines),
    "snapshots lack deadlines",
    &["equal-state"],
)
.within(50);
/// Retransmitted proposals are applied again.
pub(super) const LACKS_GATEWAYS: CanarySpec = CanarySpec::new(
    "snapshot-lacks-gateways",
    InjectedBug::Product(Canary::SnapshotLacksGateways),
    "snapshots omit the state of the gateways",
    &["equal-state"],
)
.within(50);
/// The remaining parts of such a batch cannot be decoded.
pub(super) const LACKS_PARTS: CanarySpec = CanarySpec::new(
    "snapshot-lacks-parts",
    InjectedBug::Product(Canary::SnapshotLacksParts),
    "snapshots lack partially received batches",
    &["equal-state"],
)
.found_in("big-values", 10);
/// The result of EVALSHA differs between nodes.
pub(super) const LACKS_SCRIPTS: CanarySpec = CanarySpec::new(
    "snapshot-lacks-scripts",
    InjectedBug::Product(Canary::SnapshotLacksScripts),
    "snapshots lack the script cache",
    &["equal-state"],
)
.within(50);
/// The result of EXEC differs between nodes.
pub(super) const LACKS_DELETIONS: CanarySpec = CanarySpec::new(
    "snapshot-lacks-deletions",
    InjectedBug::Product(Canary::SnapshotLacksDeletions),
    "snapshots omit the deletions that WATCH must detect",
    &["equal-state"],
)
.within(50);
/// The snapshot mixes keys from different points in time.
pub(super) const UNFROZEN: CanarySpec = CanarySpec::new(
    "snapshot-unfrozen",
    InjectedBug::Product(Canary::SnapshotUnfrozen),
    "a snapshot includes changes made while it is being written",
    &["no-unexpected-exit"],
)
.within(50);
/// The snapshot matches no state that ever existed.
pub(super) const LOSES_FLUSHED: CanarySpec = CanarySpec::new(
    "snapshot-loses-flushed",
    InjectedBug::Product(Canary::SnapshotLosesFlushed),
    "a snapshot omits a database that is flushed while the snapshot is being written",
    &["no-unexpected-exit"],
)
.found_in("flush-during-snapshot", 20);
/// Lagging members need one snapshot after another.
pub(super) const COMPACTION_IGNORES_FOLLOWERS: CanarySpec = CanarySpec::new(
    "compaction-ignores-followers",
    InjectedBug::Product(Canary::CompactionIgnoresFollowers),
    "a leader compacts entries that connected followers still need",
    &["stability"],
)
.found_in("slow-follower", 20);
/// The command may in fact have been applied.
pub(super) const LOST_REPLY_REJECTED: CanarySpec = CanarySpec::new(
    "lost-reply-rejected",
    InjectedBug::Product(Canary::LostReplyRejected),
    "a command whose reply was lost in a snapshot install is reported as not applied",
    &["not-applied"],
)
.found_in("snapshot-churn", 100);
/// Subscribers miss messages without being notified.
pub(super) const SUBSCRIBERS_KEPT: CanarySpec = CanarySpec::new(
    "subscribers-kept",
    InjectedBug::Product(Canary::SubscribersKept),
    "subscribers stay connected after a snapshot install has skipped messages",
    &["messages"],
)
.found_in("pubsub", 100)
.alone();
/// Happens when a new snapshot arrives while the node holds part of an older one.
pub(super) const WRONG_PREFIX_RESUMED: CanarySpec = CanarySpec::new(
    "wrong-prefix-resumed",
    InjectedBug::Product(Canary::WrongPrefixResumed),
    "an interrupted transfer is resumed with a different snapshot, ignoring the checksum",
    &["equal-state", "no-unexpected-exit", "no-panic"],
)
.found_in("broken-transfers", 20);
/// The node serves the diverged state until a snapshot replaces it.
pub(super) const DIVERGED_NODE_SERVES: CanarySpec = CanarySpec::new(
    "diverged-node-serves",
    InjectedBug::Product(Canary::DivergedNodeServes),
    "a node keeps accepting commands after it has detected that its state has diverged",
    &["divergence"],
)
.found_in("divergence", 50)
.alone();
