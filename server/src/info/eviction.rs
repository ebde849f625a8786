//! What is said of `maxmemory` and of what it costs: everything that INFO and MEMORY know of it stands here.

use super::NodeView;
use crate::stats::Counter;

/// The limit, and what it has led to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Eviction {
    /// Bytes that the state may take; 0 for no limit.
    pub(super) maxmemory: u64,
    /// The same, or what the node with the least memory can hold, if that is less.
    pub(super) effective: u64,
    /// What happens there.
    pub(super) policy: String,
    /// Whether locks and queues are spared.
    pub(super) protects: bool,
    /// Keys that were deleted to stay below it.
    pub(super) evicted_keys: u64,
    /// Requests that were refused for it.
    pub(super) refused: u64,
    /// Requests among those that were refused because only protected keys were left.
    pub(super) refused_protected: u64,
    /// Whether writes are refused for that reason now.
    pub(super) is_full_of_protected_keys: bool,
    /// Bytes of all lock-like keys.
    pub(super) lock_like_bytes: u64,
    /// Whether lock-like keys take too much memory for all of them to be protected.
    pub(super) is_lock_protection_lifted: bool,
    /// Lock-like keys that were evicted in spite of `evict-protect`.
    pub(super) evicted_lock_like_keys: u64,
}

impl Eviction {
    pub(super) fn of(node: NodeView<'_>) -> Self {
        let (machine, statistics) = (node.machine(), node.machine().statistics());
        let setting = |wanted: &str| {
            let found = machine.settings().all().find(|(name, _)| *name == wanted);
            found.expect("the state has this setting").1
        };
        let lock_like_bytes = machine.lock_like_bytes();
        let protected_bytes = machine.lock_like_bytes_protected();
        Self {
            maxmemory: machine.settings().maxmemory(),
            effective: machine.memory_limit().unwrap_or(0),
            policy: setting("maxmemory-policy"),
            protects: setting("evict-protect") == "yes",
            evicted_keys: statistics.evicted_keys,
            refused: statistics.refused_full
                + node.front.stats.counters.get(Counter::RefusedOutOfMemory),
            refused_protected: statistics.refused_protected
                + node.front.stats.counters.get(Counter::RefusedByProtection),
            is_full_of_protected_keys: machine.is_full_of_protected_keys(),
            lock_like_bytes,
            is_lock_protection_lifted: protected_bytes.is_some_and(|bytes| lock_like_bytes > bytes),
            evicted_lock_like_keys: statistics.evicted_lock_like_keys,
        }
    }
}
