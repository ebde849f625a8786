//! Planted bugs of what is evicted, and of fencing tokens.

use steadfast_core::base::canary::Canary;

use super::{Entry, Planted};

/// What others rely on is forgotten.
pub(super) const LOCKS_EVICTED: Entry = Entry::new(
    "locks-evicted",
    Planted::Inside(Canary::LocksEvicted),
    "a lock is evicted when memory is full",
    &["lock-exclusion", "lock-kept"],
)
.found_in("full-cache", 60);

/// A key is lost that the operator has protected by name.
pub(super) const PROTECTED_KEYS_EVICTED: Entry = Entry::new(
    "protected-keys-evicted",
    Planted::Inside(Canary::ProtectedKeysEvicted),
    "a key is evicted although it matches evict-protect-keys",
    &["replies", "stale-read", "final-state"],
)
.found_in("full-cache", 20);

/// The cache fills with keys that it cannot evict, and refuses writes.
pub(super) const EXPIRING_LISTS_KEPT: Entry = Entry::new(
    "expiring-lists-kept",
    Planted::Inside(Canary::ExpiringListsKept),
    "lists with a TTL are protected from eviction like queues",
    &["replies", "durability", "honesty", "progress", "service"],
)
.found_in("full-cache", 20);

/// A holder who has slept is not told from the present one.
pub(super) const TOKENS_BEGIN_ANEW: Entry = Entry::new(
    "tokens-begin-anew",
    Planted::Inside(Canary::TokensBeginAnew),
    "a lock's fencing token is lower than that of a grant before it",
    &["fence"],
)
.found_in("fencing", 20)
.alone();

/// A token that a client has is that of another grant as well.
pub(super) const SNAPSHOT_LACKS_TOKENS: Entry = Entry::new(
    "snapshot-lacks-tokens",
    Planted::Inside(Canary::SnapshotLacksTokens),
    "snapshots lack how far fencing tokens have come",
    &["equal-state", "fence", "replies"],
)
.found_in("fencing", 20);

/// A value is gone that its client has just written.
pub(super) const CHANGED_EVICTED: Entry = Entry::new(
    "changed-evicted",
    Planted::Inside(Canary::ChangedEvicted),
    "a key is evicted that was written after it was chosen",
    &["replies", "final-state", "durability", "honesty"],
)
.found_in("full-memory", 60);

/// The request is rolled back, but only after every replica has allocated the memory.
pub(super) const GROWTH_UNCHARGED: Entry = Entry::new(
    "growth-uncharged",
    Planted::Inside(Canary::GrowthUncharged),
    "SETRANGE and SETBIT allocate a string before they reserve its memory",
    &["memory"],
)
.found_in("oversized", 10);

/// A node with more memory applies a request that a smaller one refuses.
pub(super) const BUDGET_OF_REPLICA: Entry = Entry::new(
    "budget-of-replica",
    Planted::Inside(Canary::BudgetOfReplica),
    "each replica decides by its own memory limit whether a request fits",
    &["equal-state", "replies"],
)
.found_in("oversized", 10);
