//! The statistics of this replica, and the switches for its optional reports.

use super::StateMachine;
use crate::state::eviction::EvictedNames;
use crate::state::local::stats::{LookupCounts, Statistics};
use crate::state::tables::TableId;
use crate::txn::DatabaseStats;
use crate::types::value::KEY_OVERHEAD_BYTES;

/// Counts and sizes for INFO and MEMORY. See [`StateMachine::memory_stats`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MemoryStats {
    /// Keys in all databases.
    pub keys: u64,
    /// The part of [`crate::state::Replicated::used_bytes`] that is neither key names nor values.
    pub overhead_bytes: u64,
    /// Strings that are stored compressed.
    pub compressed_keys: u64,
    /// How many more bytes those strings would take otherwise.
    pub saved_bytes: u64,
    /// Cached scripts, including those in the node-local cache.
    pub scripts: u64,
    /// The size of the cached scripts.
    pub script_bytes: u64,
    /// Loaded function libraries.
    pub libraries: u64,
    /// Functions in all libraries.
    pub functions: u64,
    /// The size of all libraries.
    pub library_bytes: u64,
    /// The number of keys with at least one blocked client, across all nodes.
    pub blocking_keys: u64,
    /// Keys whose deletion would unblock a client.
    pub wake_on_delete_keys: u64,
    /// Blocked requests that have a timeout.
    pub timed_requests: u64,
    /// `ONCE` sessions that have not expired.
    pub once_sessions: u64,
    /// Jobs that were popped from a queue and not acknowledged yet, across all nodes.
    pub pending_jobs: u64,
    /// Blocking pops whose replies are not known to have been sent.
    pub unconfirmed_pops: u64,
}

impl StateMachine {
    /// Returns the statistics of one database, for INFO.
    pub fn database_stats(&self, db: usize) -> DatabaseStats {
        DatabaseStats::of(self.state.keyspace.db(db), self.state.stamp.time)
    }

    /// A running estimate of the work that commands have done on this replica, in script
    /// instructions. Subtract two readings to get the work done between them. The counter is not
    /// part of the replicated state.
    pub fn work_instructions(&self) -> u64 {
        self.state.work().total_instructions()
    }

    /// The part of [`Self::work_instructions`] that rollbacks have done. A budget cannot stop a
    /// rollback, so this work is not part of a request's charge.
    pub fn rollback_instructions(&self) -> u64 {
        self.state.work().rollback_instructions()
    }

    /// Returns the counts and sizes of keys, scripts, libraries and waiters.
    pub fn memory_stats(&self) -> MemoryStats {
        let keys = self.state.keyspace.key_count();
        let (scripts, script_bytes) = self.state.scripts.size();
        let (local_scripts, local_script_bytes) = self.state.local.scripts.size();
        let (libraries, functions, library_bytes) = self.state.libraries.size();
        let (blocking_keys, timed_requests) = self.state.waiters.size();
        MemoryStats {
            keys: keys as u64,
            overhead_bytes: keys as u64 * KEY_OVERHEAD_BYTES,
            compressed_keys: self.state.keyspace.compression().keys,
            saved_bytes: self.state.keyspace.compression().bytes,
            scripts: (scripts + local_scripts) as u64,
            script_bytes: (script_bytes + local_script_bytes) as u64,
            libraries: libraries as u64,
            functions: functions as u64,
            library_bytes: library_bytes as u64,
            blocking_keys: blocking_keys as u64,
            wake_on_delete_keys: self.state.waiters.wake_on_delete_key_count() as u64,
            timed_requests: timed_requests as u64,
            once_sessions: self.state.tables.get(TableId::Sessions).len() as u64,
            pending_jobs: self.state.tables.get(TableId::PendingJobs).len() as u64,
            unconfirmed_pops: self.state.tables.get(TableId::Pops).len() as u64,
        }
    }

    /// Returns the number of keys and hash fields that have expired.
    pub const fn expired(&self) -> u64 {
        self.state.local.counters.expired_keys + self.state.local.counters.expired_fields
    }

    /// Resets this replica's counters. Other replicas are unaffected.
    pub fn reset_statistics(&mut self) {
        self.state.local.counters = Statistics::default();
        self.state.local.stats.reset_lookups(LookupCounts::default());
        self.restart_key_activity();
    }

    /// Resets the counters after the replay at startup, which repeats events that an earlier process
    /// has counted. Only a replay cancels requests, so their count stays.
    pub fn reset_replayed_statistics(&mut self) {
        let cancelled_requests = self.state.local.counters.cancelled_requests;
        self.reset_statistics();
        self.state.local.counters.cancelled_requests = cancelled_requests;
        self.state.local.evicted_names = EvictedNames::default();
    }

    /// Sets whether script reports include each call, for MONITOR. Restoring a snapshot resets this
    /// flag.
    pub const fn set_script_monitoring(&mut self, enabled: bool) {
        self.state.local.monitor_scripts(enabled);
    }

    /// Sets whether [`super::Sink::keys_touched`] reports the keys that requests read and change.
    /// Restoring a snapshot resets this flag.
    pub const fn set_key_tracking(&mut self, enabled: bool) {
        self.state.local.tracking.set_enabled(enabled);
    }

    /// Sets whether [`super::Sink::message_published`] is called. Restoring a snapshot resets this
    /// flag.
    pub const fn set_message_observation(&mut self, enabled: bool) {
        self.state.local.messages.set_enabled(enabled);
    }
}
