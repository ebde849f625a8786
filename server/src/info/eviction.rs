//! The `maxmemory` and eviction statistics that INFO and MEMORY report.

use super::NodeView;
use crate::stats::Counter;

/// The memory limit and its effects.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct EvictionInfo {
    /// The configured limit in bytes; 0 for no limit.
    pub(super) maxmemory: u64,
    /// The smaller of `maxmemory` and the capacity of the node with the least memory.
    pub(super) effective: u64,
    /// The `maxmemory-policy`.
    pub(super) policy: String,
    /// Whether locks and queues are protected from eviction.
    pub(super) protects: bool,
    /// Keys evicted to stay below the limit.
    pub(super) evicted_keys: u64,
    /// Requests rejected because of the limit.
    pub(super) refused: u64,
    /// How many of the writes in `refused` were rejected because only protected keys were left.
    pub(super) refused_protected: u64,
    /// Whether writes are currently rejected because only protected keys are left.
    pub(super) is_full_of_protected_keys: bool,
    /// Bytes of all lock-like keys.
    pub(super) lock_like_bytes: u64,
    /// Set if lock-like keys use too much memory for all of them to be protected.
    pub(super) is_lock_protection_lifted: bool,
    /// Lock-like keys that were evicted despite `evict-protect`.
    pub(super) evicted_lock_like_keys: u64,
}

impl EvictionInfo {
    pub(super) fn of(node: NodeView<'_>) -> Self {
        let (machine, statistics) = (node.machine(), node.machine().statistics());
        let setting = |setting_name: &str| {
            let found = machine.settings().all().find(|(name, _)| *name == setting_name);
            found.expect("the state has this setting").1
        };
        let lock_like_bytes = machine.lock_like_bytes();
        let protected_bytes = machine.lock_like_protection_limit();
        Self {
            maxmemory: machine.settings().maxmemory(),
            effective: machine.memory_limit().unwrap_or(0),
            policy: setting("maxmemory-policy"),
            protects: setting("evict-protect") == "yes",
            evicted_keys: statistics.evicted_keys,
            refused: statistics.rejected_oom
                + node.front.stats.counters.get(Counter::RefusedOutOfMemory),
            refused_protected: statistics.rejected_protected
                + node.front.stats.counters.get(Counter::RefusedByProtection),
            is_full_of_protected_keys: machine.is_full_of_protected_keys(),
            lock_like_bytes,
            is_lock_protection_lifted: protected_bytes.is_some_and(|bytes| lock_like_bytes > bytes),
            evicted_lock_like_keys: statistics.evicted_lock_like_keys,
        }
    }
}
