//! The section on memory. `used_memory` is what the state counts for keys and values: the same on every node, and what a limit of memory
//! goes by. What the process takes in all is `used_memory_rss`.

use super::NodeView;
use super::eviction::Eviction;
use super::{Asked, Fields, Value, human};
use crate::client::session::Session;
use crate::ports::Usage;

/// Figures of memory, in bytes where nothing else is said.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Memory {
    /// What the state counts.
    pub(crate) used: u64,
    /// The most that it has counted since this node began.
    pub(crate) peak: u64,
    /// What of it is neither names of keys nor values.
    pub(crate) overhead: u64,
    /// Number of keys.
    pub(crate) keys: u64,
    /// Cached scripts.
    pub(crate) scripts: u64,
    /// Libraries of functions.
    pub(crate) libraries: u64,
    /// The Lua engine, between scripts.
    lua: u64,
    /// Clients' connections.
    pub(crate) clients: u64,
    /// What the process has; 0 if nobody knows.
    pub(crate) resident: u64,
    /// What it had when it began.
    startup: u64,
    /// What the machine has.
    total: u64,
}

impl Memory {
    pub(crate) fn of(node: NodeView<'_>, session: Option<&Session>, usage: &Usage) -> Self {
        let machine = node.machine();
        let (counted, holdings) = (machine.used_bytes(), machine.holdings());
        // Tools compare with `used_memory` and divide by it, so it is at least the size of an empty state.
        let used = counted.max(size_of_val(machine) as u64);
        Self {
            used,
            peak: node.front.stats.samples().peak_bytes.max(used),
            overhead: holdings.overhead_bytes + (used - counted),
            keys: holdings.keys,
            scripts: holdings.script_bytes,
            libraries: holdings.library_bytes,
            lua: node.sandbox.memory_bytes() as u64,
            clients: node.connections(session).bytes as u64,
            resident: usage.resident_bytes,
            startup: node.front.stats.samples().startup_bytes,
            total: usage.total_bytes,
        }
    }

    /// Keys and values without what comes with each.
    pub(crate) const fn dataset(&self) -> u64 {
        self.used.saturating_sub(self.overhead)
    }

    /// What comes with so many keys.
    pub(crate) const fn overhead_of(&self, keys: u64) -> u64 {
        match self.keys {
            0 => 0,
            all => self.overhead / all * keys,
        }
    }

    /// What the process needs by this count: there is the program itself as well, which is most of a small one.
    const fn needed(&self) -> u64 {
        self.startup + self.used + self.scripts + self.libraries + self.clients
    }

    /// By what factor it has more.
    pub(crate) fn fragmentation(&self) -> f64 {
        if self.resident == 0 { 1.0 } else { self.resident as f64 / self.needed().max(1) as f64 }
    }

    /// How much more that is; below 0 where it has less.
    pub(crate) const fn fragmented_bytes(&self) -> i64 {
        if self.resident == 0 { 0 } else { self.resident as i64 - self.needed() as i64 }
    }
}

fn percent(part: u64, whole: u64) -> Value {
    Value::Text(format!("{:.2}%", part as f64 * 100.0 / whole.max(1) as f64))
}

pub(super) fn memory(asked: Asked<'_>, out: &mut Fields) {
    let Asked { node, session, .. } = asked;
    let (memory, eviction) = (Memory::of(node, session, asked.usage()), Eviction::of(node));
    out.put_bytes("used_memory", memory.used);
    out.put_bytes("used_memory_rss", memory.resident);
    out.put_bytes("used_memory_peak", memory.peak);
    out.put("used_memory_peak_perc", percent(memory.used, memory.peak));
    out.put("used_memory_overhead", memory.overhead);
    out.put("used_memory_startup", 0);
    out.put("used_memory_dataset", memory.dataset());
    out.put("used_memory_dataset_perc", percent(memory.dataset(), memory.used));
    // The C library's allocator says nothing of itself: as in Redis with it.
    out.put("allocator_allocated", memory.used);
    out.put("allocator_active", memory.resident);
    out.put("allocator_resident", memory.resident);
    out.put("allocator_muzzy", 0);
    out.put_bytes("total_system_memory", memory.total);
    // Scripts and functions share one engine, which is reported as that of scripts.
    out.put("used_memory_lua", memory.lua);
    out.put("used_memory_vm_eval", memory.lua);
    out.put("used_memory_lua_human", human(memory.lua));
    out.put("used_memory_scripts_eval", memory.scripts);
    let holdings = node.machine().holdings();
    out.put("number_of_cached_scripts", holdings.scripts);
    out.put("number_of_functions", holdings.functions);
    out.put("number_of_libraries", holdings.libraries);
    out.put("used_memory_vm_functions", 0);
    out.put_bytes("used_memory_vm_total", memory.lua);
    out.put("used_memory_functions", memory.libraries);
    out.put_bytes("used_memory_scripts", memory.scripts + memory.libraries);
    out.put_bytes("maxmemory", eviction.maxmemory);
    out.put("maxmemory_policy", eviction.policy);
    out.put("maxmemory_effective", eviction.effective);
    out.put("maxmemory_protected", eviction.protects);
    out.put("evict_protection_lifted", eviction.is_lock_protection_lifted);
    out.put("evict_protection_refusing", eviction.is_full_of_protected_keys);
    out.put("used_memory_lock_like", eviction.lock_like_bytes);
    let ratio = Value::Float(memory.fragmentation(), 2);
    out.put("allocator_frag_ratio", ratio.clone());
    out.put("allocator_frag_bytes", memory.fragmented_bytes());
    out.put("allocator_rss_ratio", Value::Float(1.0, 2));
    out.put("allocator_rss_bytes", 0);
    out.put("rss_overhead_ratio", Value::Float(1.0, 2));
    out.put("rss_overhead_bytes", 0);
    out.put("mem_fragmentation_ratio", ratio);
    out.put("mem_fragmentation_bytes", memory.fragmented_bytes());
    out.put("mem_not_counted_for_evict", 0);
    out.put("mem_replication_backlog", 0);
    out.put("mem_total_replication_buffers", 0);
    out.put("mem_clients_slaves", 0);
    out.put("mem_clients_normal", memory.clients);
    out.put("mem_cluster_links", 0);
    out.put("mem_aof_buffer", 0);
    out.put("mem_allocator", "libc");
    out.put("mem_overhead_db_hashtable_rehashing", 0);
    out.put("active_defrag_running", 0);
    out.put("lazyfree_pending_objects", node.machine().unfreed() as u64);
    out.put("lazyfreed_objects", 0);
}
