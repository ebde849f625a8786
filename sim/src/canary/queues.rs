//! Planted bugs of those who wait for elements of queues.

use steadfast_core::base::canary::Canary;

use super::{Entry, Planted};

/// The one that came last is served first.
pub(super) const LAST_IN_FIRST_OUT: Entry = Entry::new(
    "waiters-last-in-first-out",
    Planted::Inside(Canary::WaitersLastInFirstOut),
    "of several clients that wait for a key, the last one is served first",
    &["replies", "durability", "final-state"],
)
.alone();

/// One client gets two elements, and the second is lost.
pub(super) const SERVED_TWICE: Entry = Entry::new(
    "served-twice",
    Planted::Inside(Canary::ServedTwice),
    "a client that was served goes on waiting, and is served again",
    &["replies", "durability", "final-state", "protocol"],
)
.found_in("blocked-pop-failover", 20);

/// An element and somebody who waits for it are there, and do not meet.
pub(super) const WAKE_UP_LOST: Entry = Entry::new(
    "wake-up-lost",
    Planted::Inside(Canary::WakeUpLost),
    "an element that a served client moves on wakes nobody who waits for it",
    &["replies", "durability", "final-state"],
)
.found_in("blocked-pop-failover", 100);

/// Clients of a node that begins anew go on waiting.
pub(super) const GHOSTS: Entry = Entry::new(
    "ghost-waiters",
    Planted::Inside(Canary::GhostWaiters),
    "what a client waited for goes on being waited for when its node begins anew",
    &["replies", "durability", "final-state"],
)
.found_in("blocked-pop-failover", 60);

/// Clients of a node that is gone for good go on waiting.
pub(super) const SILENT_KEPT: Entry = Entry::new(
    "silent-kept",
    Planted::Inside(Canary::SilentKept),
    "what clients wait for and listen to is kept for a node that is gone for good",
    &["silence"],
)
.found_in("silent-gateway", 50)
.alone();

/// They are not in snapshots.
pub(super) const LEFT_OUT_OF_SNAPSHOTS: Entry = Entry::new(
    "snapshot-lacks-waiters",
    Planted::Inside(Canary::SnapshotLacksWaiters),
    "a snapshot leaves out who waits for a key",
    &["equal-state", "replies", "final-state", "progress"],
)
.found_in("snapshot-churn", 60);

/// Those that came with one are served in another order.
pub(super) const TURNED_BY_SNAPSHOTS: Entry = Entry::new(
    "waiters-turned",
    Planted::Inside(Canary::WaitersTurned),
    "who waits for a key is taken from a snapshot in the opposite order",
    &["equal-state", "replies", "final-state", "no-node-ends"],
)
.found_in("snapshot-churn", 60);

/// Nobody gets what those are served with who waited on a node that is gone.
pub(super) const AWAY_SERVED: Entry = Entry::new(
    "away-served",
    Planted::Inside(Canary::AwayServed),
    "who waits on a node that the leader does not hear is served like all others",
    &["replies", "durability", "final-state"],
)
.found_in("blocked-pop-failover", 20);

/// As if nobody knew that the node is gone.
pub(super) const AWAY_UNTOLD: Entry = Entry::new(
    "away-untold",
    Planted::Inside(Canary::AwayUntold),
    "a leader that does not hear a node does not say so in the log",
    &["silence", "replies", "durability", "final-state"],
)
.found_in("silent-gateway", 20);

/// Who waits there waits in vain.
pub(super) const BACK_UNTOLD: Entry = Entry::new(
    "back-untold",
    Planted::Inside(Canary::BackUntold),
    "a leader that hears a node again does not say so in the log",
    &["silence", "replies", "progress", "final-state"],
)
.found_in("blocked-pop-failover", 20);
