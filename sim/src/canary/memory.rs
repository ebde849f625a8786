//! Injected bugs in eviction, memory limits and fencing tokens.

use steadfast_core::base::canary::Canary;

use super::{CanarySpec, InjectedBug};

/// A lock disappears while a client holds it.
pub(super) const LOCKS_EVICTED: CanarySpec = CanarySpec::new(
    "locks-evicted",
    InjectedBug::Product(Canary::LocksEvicted),
    "a lock is evicted when memory is full",
    &["lock-exclusion", "lock-retention"],
)
.found_in("full-cache", 60);

/// A key that the operator has protected is lost.
pub(super) const PROTECTED_KEYS_EVICTED: CanarySpec = CanarySpec::new(
    "protected-keys-evicted",
    InjectedBug::Product(Canary::ProtectedKeysEvicted),
    "a key is evicted although it matches evict-protect-keys",
    &["replies", "stale-read", "final-state"],
)
.found_in("full-cache", 20);

/// The cache fills up with keys that it cannot evict, and then rejects writes.
pub(super) const EXPIRING_LISTS_KEPT: CanarySpec = CanarySpec::new(
    "expiring-lists-kept",
    InjectedBug::Product(Canary::ExpiringListsKept),
    "lists with a TTL are protected from eviction like queues",
    &["replies", "durability", "not-applied", "progress", "availability"],
)
.found_in("full-cache", 20);

/// Balances disappear from a full cache.
pub(super) const PERSISTENT_KEYS_EVICTED: CanarySpec = CanarySpec::new(
    "persistent-keys-evicted",
    InjectedBug::Product(Canary::PersistentKeysEvicted),
    "a key without a TTL is evicted although such keys use less than a quarter of the limit",
    &["replies", "stale-read", "final-state"],
)
.found_in("full-cache", 20);

/// Balances disappear from a cache whose entries have no TTL.
pub(super) const GROUPS_IGNORED: CanarySpec = CanarySpec::new(
    "groups-ignored",
    InjectedBug::Product(Canary::GroupsIgnored),
    "a key without a TTL is evicted although another group fills the memory",
    &["eviction"],
)
.found_in("large-requests", 10)
.alone();

/// Sessions that are in use disappear.
pub(super) const EVICTION_IGNORES_READS: CanarySpec = CanarySpec::new(
    "eviction-ignores-reads",
    InjectedBug::Product(Canary::EvictionIgnoresReads),
    "the leader chooses the keys to evict without regard to reads",
    &["eviction"],
)
.found_in("large-requests", 10)
.alone();

/// The jobs of a queue whose workers have stopped are lost.
pub(super) const POPS_NOT_RECORDED: CanarySpec = CanarySpec::new(
    "pops-not-recorded",
    InjectedBug::Product(Canary::PopsNotRecorded),
    "a list that has been popped from is evicted like a chat history",
    &["eviction"],
)
.found_in("large-requests", 10)
.alone();

/// A large request evicts keys that are in use.
pub(super) const ROOM_IGNORED: CanarySpec = CanarySpec::new(
    "room-ignored",
    InjectedBug::Product(Canary::RoomIgnored),
    "a gateway sends a large request before the leader has made room for it",
    &["eviction"],
)
.found_in("large-requests", 10)
.alone();

/// A paused former lock holder cannot be distinguished from the current one.
pub(super) const TOKENS_WRAP_AROUND: CanarySpec = CanarySpec::new(
    "tokens-wrap-around",
    InjectedBug::Product(Canary::TokensWrapAround),
    "a lock's fencing token is lower than that of an earlier grant",
    &["fence"],
)
.found_in("fencing", 20)
.alone();

/// Two grants get the same fencing token.
pub(super) const SNAPSHOT_LACKS_TOKENS: CanarySpec = CanarySpec::new(
    "snapshot-lacks-tokens",
    InjectedBug::Product(Canary::SnapshotLacksTokens),
    "snapshots omit the fencing token counter",
    &["equal-state", "fence", "replies"],
)
.found_in("fencing", 20);

/// A value that a client has just written disappears.
pub(super) const MODIFIED_KEY_EVICTED: CanarySpec = CanarySpec::new(
    "modified-key-evicted",
    InjectedBug::Product(Canary::ModifiedKeyEvicted),
    "a key is evicted although it was written after being selected for eviction",
    &["replies", "final-state", "durability", "not-applied"],
)
.found_in("full-memory", 60);

/// The request is rolled back, but only after every replica has allocated the memory.
pub(super) const GROWTH_UNCHARGED: CanarySpec = CanarySpec::new(
    "growth-uncharged",
    InjectedBug::Product(Canary::GrowthUncharged),
    "SETRANGE and SETBIT allocate a string before they reserve its memory",
    &["memory"],
)
.found_in("oversized", 10);

/// A node with more memory applies a request that a node with less memory rejects.
pub(super) const REPLICA_DEPENDENT_BUDGET: CanarySpec = CanarySpec::new(
    "replica-dependent-budget",
    InjectedBug::Product(Canary::ReplicaDependentBudget),
    "each replica uses its own memory limit to decide whether a request fits",
    &["equal-state", "replies"],
)
.found_in("oversized", 10);

/// A wrong memory limit on one node evicts keys on all of them.
pub(super) const SMALL_NODE_SHRINKS_CLUSTER: CanarySpec = CanarySpec::new(
    "small-node-shrinks-cluster",
    InjectedBug::Product(Canary::SmallNodeShrinksCluster),
    "a node that is too small for the data lowers the limit of the whole cluster",
    &["capacity"],
)
.found_in("small-node", 10)
.alone();
