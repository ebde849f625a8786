//! The INFO section `memory`. `used_memory` is the memory that the state machine attributes to keys
//! and values. It is the same on every node, and the memory limit applies to it. `used_memory_rss`
//! is the memory of the whole process.

use super::NodeView;
use super::{InfoValue, SectionContext, SectionFields, human_bytes};
use crate::ports::ProcessUsage;

/// Memory statistics, in bytes unless noted otherwise.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MemoryInfo {
    /// The memory that the state accounts for.
    pub(crate) used: u64,
    /// The peak of `used` since this node started.
    pub(crate) peak: u64,
    /// The part of `used` that is neither key names nor values.
    pub(crate) overhead: u64,
    /// Number of keys.
    pub(crate) keys: u64,
    /// Cached scripts.
    pub(crate) scripts: u64,
    /// Function libraries.
    pub(crate) libraries: u64,
    /// The Lua engine, between scripts.
    lua: u64,
    /// Client connections.
    pub(crate) clients: u64,
    /// The resident memory of the process; 0 if unknown.
    pub(crate) resident: u64,
    /// The resident memory at startup.
    startup: u64,
    /// The total memory of the machine.
    total: u64,
}

impl MemoryInfo {
    pub(crate) fn of(node: NodeView<'_>, usage: &ProcessUsage) -> Self {
        let machine = node.machine();
        let (counted, stats) = (machine.used_bytes(), machine.memory_stats());
        // Monitoring tools divide by `used_memory` and compare other values with it, so report at
        // least the size of an empty state.
        let used = counted.max(size_of_val(machine) as u64);
        Self {
            used,
            peak: node.front.stats.samples().peak_bytes.max(used),
            overhead: stats.overhead_bytes + (used - counted),
            keys: stats.keys,
            scripts: stats.script_bytes,
            libraries: stats.library_bytes,
            lua: node.sandbox.memory_bytes() as u64,
            clients: node.front.clients.budget().held_by_connections() as u64,
            resident: usage.resident_bytes,
            startup: node.front.stats.samples().startup_bytes,
            total: usage.total_bytes,
        }
    }

    /// Returns the size of keys and values without their overhead.
    pub(crate) const fn dataset(&self) -> u64 {
        self.used.saturating_sub(self.overhead)
    }

    /// Returns the estimated overhead of `keys` keys.
    pub(crate) const fn overhead_of(&self, keys: u64) -> u64 {
        match self.keys {
            0 => 0,
            all => self.overhead / all * keys,
        }
    }

    /// Returns the memory that the process is expected to need. This includes the program itself,
    /// which dominates on a small node.
    const fn expected_bytes(&self) -> u64 {
        self.startup + self.used + self.scripts + self.libraries + self.clients
    }

    /// Returns the ratio of resident memory to expected memory.
    pub(crate) fn fragmentation(&self) -> f64 {
        if self.resident == 0 {
            1.0
        } else {
            self.resident as f64 / self.expected_bytes().max(1) as f64
        }
    }

    /// Returns resident memory minus expected memory, which can be negative.
    pub(crate) const fn fragmented_bytes(&self) -> i64 {
        if self.resident == 0 { 0 } else { self.resident as i64 - self.expected_bytes() as i64 }
    }
}

fn percent(part: u64, whole: u64) -> InfoValue {
    InfoValue::Text(format!("{:.2}%", part as f64 * 100.0 / whole.max(1) as f64))
}

pub(super) fn memory(context: SectionContext<'_>, out: &mut SectionFields) {
    let (node, memory) = (context.node, MemoryInfo::of(context.node, context.usage()));
    out.put_bytes("used_memory", memory.used);
    out.put_bytes("used_memory_rss", memory.resident);
    out.put_bytes("used_memory_peak", memory.peak);
    out.put("used_memory_peak_perc", percent(memory.used, memory.peak));
    out.put("used_memory_overhead", memory.overhead);
    out.put("used_memory_startup", 0);
    out.put("used_memory_dataset", memory.dataset());
    out.put("used_memory_dataset_perc", percent(memory.dataset(), memory.used));
    // The libc allocator has no statistics. Redis reports the same values when it is built with
    // libc.
    out.put("allocator_allocated", memory.used);
    out.put("allocator_active", memory.resident);
    out.put("allocator_resident", memory.resident);
    out.put("allocator_muzzy", 0);
    out.put_bytes("total_system_memory", memory.total);
    // Scripts and functions share one engine, which is reported as the script engine.
    out.put("used_memory_lua", memory.lua);
    out.put("used_memory_vm_eval", memory.lua);
    out.put("used_memory_lua_human", human_bytes(memory.lua));
    out.put("used_memory_scripts_eval", memory.scripts);
    let stats = node.machine().memory_stats();
    out.put("number_of_cached_scripts", stats.scripts);
    out.put("number_of_functions", stats.functions);
    out.put("number_of_libraries", stats.libraries);
    out.put("used_memory_vm_functions", 0);
    out.put_bytes("used_memory_vm_total", memory.lua);
    out.put("used_memory_functions", memory.libraries);
    out.put_bytes("used_memory_scripts", memory.scripts + memory.libraries);
    out.put("compressed_keys", stats.compressed_keys);
    out.put_bytes("compression_saved_memory", stats.saved_bytes);
    limit(node, out);
    out.put("process_memory_limit", node.config().memory_bytes());
    let ratio = InfoValue::Float(memory.fragmentation(), 2);
    out.put("allocator_frag_ratio", ratio.clone());
    out.put("allocator_frag_bytes", memory.fragmented_bytes());
    out.put("allocator_rss_ratio", InfoValue::Float(1.0, 2));
    out.put("allocator_rss_bytes", 0);
    out.put("rss_overhead_ratio", InfoValue::Float(1.0, 2));
    out.put("rss_overhead_bytes", 0);
    out.put("mem_fragmentation_ratio", ratio);
    out.put("mem_fragmentation_bytes", memory.fragmented_bytes());
    out.put("mem_not_counted_for_evict", 0);
    out.put("mem_replication_backlog", 0);
    out.put("mem_total_replication_buffers", 0);
    out.put("mem_clients_slaves", 0);
    out.put("mem_clients_normal", memory.clients);
    out.put("mem_cluster_links", node.front.links.as_ref().map_or(0, |links| links.memory_bytes()));
    out.put("mem_aof_buffer", 0);
    out.put("mem_allocator", "libc");
    out.put("mem_overhead_db_hashtable_rehashing", 0);
    out.put("active_defrag_running", 0);
    out.put("lazyfree_pending_objects", node.machine().unfreed() as u64);
    out.put("lazyfreed_objects", 0);
}

/// Adds the memory limit and its effects.
fn limit(node: NodeView<'_>, out: &mut SectionFields) {
    let machine = node.machine();
    let setting = |wanted: &str| {
        let found = machine.settings().all().find(|(name, _)| *name == wanted);
        found.expect("the state has this setting").1
    };
    out.put_bytes("maxmemory", machine.settings().maxmemory());
    out.put("maxmemory_policy", setting("maxmemory-policy"));
    out.put("maxmemory_effective", machine.memory_limit().unwrap_or(0));
    out.put("maxmemory_protected", setting("evict-protect") == "yes");
    out.put(
        "evict_protection_lifted",
        machine.lock_like_protection_limit().is_some_and(|bytes| machine.lock_like_bytes() > bytes),
    );
    out.put("evict_protection_refusing", machine.is_full_of_protected_keys());
    let (spilled, spilled_peak) = node.front.env.process().spilled_bytes();
    out.put("used_memory_spilled", spilled);
    out.put("used_memory_spilled_peak", spilled_peak);
    out.put("used_memory_lock_like", machine.lock_like_bytes());
    out.put("used_memory_without_ttl", machine.persistent_bytes());
}
