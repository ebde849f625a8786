//! Injected bugs in blocking list commands.

use steadfast_core::base::canary::Canary;

use super::{CanarySpec, InjectedBug};

pub(super) const LAST_IN_FIRST_OUT: CanarySpec = CanarySpec::new(
    "waiters-last-in-first-out",
    InjectedBug::Product(Canary::WaitersLastInFirstOut),
    "clients that are blocked on the same key are served in reverse order",
    &["replies", "durability", "final-state"],
)
.alone();

/// One client gets two elements, and the second is lost.
pub(super) const SERVED_TWICE: CanarySpec = CanarySpec::new(
    "served-twice",
    InjectedBug::Product(Canary::ServedTwice),
    "a client that was served stays blocked and is served again",
    &["replies", "durability", "final-state", "protocol"],
)
.found_in("blocked-pop-failover", 20);

/// A client stays blocked although its list has an element.
pub(super) const WAKE_UP_LOST: CanarySpec = CanarySpec::new(
    "wake-up-lost",
    InjectedBug::Product(Canary::WakeUpLost),
    "an element moved by an unblocked client does not wake the destination's waiters",
    &["replies", "durability", "final-state"],
)
.found_in("blocked-pop-failover", 100);

pub(super) const GHOSTS: CanarySpec = CanarySpec::new(
    "ghost-waiters",
    InjectedBug::Product(Canary::GhostWaiters),
    "a node's waiters remain after it restarts",
    &["replies", "durability", "final-state"],
)
.found_in("blocked-pop-failover", 60);

pub(super) const SESSION_NEVER_EXPIRES: CanarySpec = CanarySpec::new(
    "session-never-expires",
    InjectedBug::Product(Canary::SessionNeverExpires),
    "the waiters and subscriptions of a permanently lost node are never removed",
    &["sessions"],
)
.found_in("silent-gateway", 50)
.alone();

pub(super) const LEFT_OUT_OF_SNAPSHOTS: CanarySpec = CanarySpec::new(
    "snapshot-lacks-waiters",
    InjectedBug::Product(Canary::SnapshotLacksWaiters),
    "snapshots omit waiters",
    &["equal-state", "replies", "final-state", "progress"],
)
.found_in("snapshot-churn", 60);

pub(super) const REVERSED_BY_SNAPSHOTS: CanarySpec = CanarySpec::new(
    "waiters-reversed",
    InjectedBug::Product(Canary::WaitersReversed),
    "waiters are restored from a snapshot in reverse order",
    &["equal-state", "replies", "final-state", "no-unexpected-exit"],
)
.found_in("snapshot-churn", 60);

/// Elements that are given to waiters on an unreachable node are lost.
pub(super) const UNREACHABLE_WAITER_SERVED: CanarySpec = CanarySpec::new(
    "unreachable-waiter-served",
    InjectedBug::Product(Canary::UnreachableWaiterServed),
    "waiters on an unreachable node are still served",
    &["replies", "durability", "final-state"],
)
.found_in("blocked-pop-failover", 20);

/// The state machine treats the node as reachable.
pub(super) const UNREACHABLE_NOT_LOGGED: CanarySpec = CanarySpec::new(
    "unreachable-not-logged",
    InjectedBug::Product(Canary::UnreachableNotLogged),
    "the leader does not log that a node is unreachable",
    &["sessions", "replies", "durability", "final-state"],
)
.found_in("silent-gateway", 20);

/// Waiters on that node are never served.
pub(super) const REACHABLE_NOT_LOGGED: CanarySpec = CanarySpec::new(
    "reachable-not-logged",
    InjectedBug::Product(Canary::ReachableNotLogged),
    "the leader does not log that a node is reachable again",
    &["sessions", "replies", "progress", "final-state"],
)
.found_in("blocked-pop-failover", 20);
