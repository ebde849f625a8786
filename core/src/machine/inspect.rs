//! Read-only accessors of the state machine: statistics, log position, gateway states and the state
//! digest.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{StateMachine, Statistics};
use crate::acl::Users;
use crate::base::key_hash::SLOTS;
use crate::base::stamp::{Stamp, UnixMillis};
use crate::state::Replicated;
use crate::state::gateways::GatewayState;
use crate::state::local::stats::{FlushedKeys, LookupCounts};
use crate::state::pubsub::{Subscriber, SubscriptionCounts, SubscriptionKind};
use crate::state::settings::Settings;
use crate::state::tables::TableId;
use crate::txn::DatabaseStats;
use crate::types::value::KEY_OVERHEAD_BYTES;

/// Counts and sizes for INFO and MEMORY. See [`StateMachine::memory_stats`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MemoryStats {
    /// Keys in all databases.
    pub keys: u64,
    /// The part of [`StateMachine::used_bytes`] that is neither key names nor values.
    pub overhead_bytes: u64,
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
}

impl StateMachine {
    /// The replicated state.
    pub const fn state(&self) -> &Replicated {
        self.state.replicated()
    }

    /// `keyspace_hits` and `keyspace_misses` since this replica was created or restored.
    pub const fn lookups(&self) -> LookupCounts {
        self.state.local.stats.lookups()
    }

    /// Forgets the lookups since [`Self::lookups`] returned `before`, because they will be
    /// repeated.
    pub fn reset_lookups(&self, before: LookupCounts) {
        self.state.local.stats.reset_lookups(before);
    }

    /// Index of the last entry applied.
    pub const fn applied_index(&self) -> u64 {
        self.state().applied
    }

    /// Stamp of the last entry applied.
    pub const fn last_stamp(&self) -> Stamp {
        self.state().stamp
    }

    /// Returns the current semantics level, which determines how later entries are interpreted.
    pub const fn level(&self) -> u32 {
        self.state().level
    }

    /// Returns whether `keymiss` notifications are enabled (`m` in `notify-keyspace-events`). Only
    /// reads that go through the log produce them.
    pub const fn notifies_misses(&self) -> bool {
        self.state().settings().notifies_misses()
    }

    /// The revision counter.
    pub const fn revision(&self) -> u64 {
        self.state().revision
    }

    /// Returns the number of changes to keys and function libraries since this replica was created
    /// or restored. The count differs between replicas.
    pub const fn changes(&self) -> u64 {
        self.state.local.stats.changes()
    }

    /// Returns how many times FLUSHALL has run since this replica was created or restored,
    /// including runs that were rolled back. The count differs between replicas.
    pub const fn flushes(&self) -> u64 {
        self.state.local.stats.flushes()
    }

    /// Returns the keys that flushes have removed since this replica was created or restored.
    pub const fn flushed_keys(&self) -> FlushedKeys {
        self.state.local.stats.flushed()
    }

    /// Returns the revision of a key's last change, or `None` if the key is not stored. A key is
    /// stored after its deadline until an entry deletes it.
    pub fn stored_revision(&self, db: usize, key: &[u8]) -> Option<u64> {
        self.state.keyspace.find_item(db, key).map(|(_, item)| item.record.modified_revision)
    }

    /// Returns whether a key was created like a lock, by one command with both `NX` and a TTL.
    pub fn is_lock_like(&self, db: usize, key: &[u8]) -> bool {
        self.state.keyspace.find_item(db, key).is_some_and(|(_, it)| it.record.lock_ttl.is_some())
    }

    /// The cluster's identity; 0 before bootstrap.
    pub const fn cluster_id(&self) -> u128 {
        self.state().cluster_id
    }

    /// Returns the replicated state of a gateway.
    pub fn gateway(&self, node: u64) -> Option<GatewayState> {
        self.state.gateways.get(node).map(|gateway| gateway.state)
    }

    /// All gateways, by node id.
    pub fn gateways(&self) -> impl Iterator<Item = (u64, GatewayState)> {
        self.state.gateways.iter().map(|(node, gateway)| (node, gateway.state))
    }

    /// Returns the client address (`host:port`) that a node last announced, if any.
    pub fn announced(&self, node: u64) -> Option<&str> {
        let gateway = self.state.gateways.get(node)?;
        Some(&*gateway.announced).filter(|address| !address.is_empty())
    }

    /// Returns up to `count` live keys in a hash slot, and the total number of live keys in the
    /// slot, as of the last stamp. Looks only at database 0, the only one that cluster clients use.
    pub fn keys_of_slot(&self, slot: usize, count: usize) -> (Vec<&[u8]>, usize) {
        let items =
            (slot < SLOTS).then(|| self.state.keyspace.items(0, slot as u16)).into_iter().flatten();
        let now = self.state.stamp.time.0;
        let live = items.filter(|item| item.record.is_live(now));
        (live.clone().take(count).map(|item| item.key).collect(), live.count())
    }

    /// Returns the replicated settings.
    pub const fn settings(&self) -> &Settings {
        self.state().settings()
    }

    /// Returns the replicated ACL users.
    pub const fn users(&self) -> &Users {
        &self.state().users
    }

    /// Returns a client's subscription counts.
    pub fn subscriptions_of(&self, subscriber: Subscriber) -> SubscriptionCounts {
        self.state.subscriptions.counts_of(subscriber)
    }

    /// Returns a client's subscriptions of one kind, sorted by name.
    pub fn subscription_names(
        &self,
        kind: SubscriptionKind,
        subscriber: Subscriber,
    ) -> Vec<Arc<[u8]>> {
        self.state.subscriptions.names_of(kind, subscriber)
    }

    /// Returns the number of distinct channels or patterns of one kind that have subscribers
    /// anywhere in the cluster.
    pub fn subscribed_name_count(&self, kind: SubscriptionKind) -> usize {
        self.state.subscriptions.count(kind)
    }

    /// Returns the earliest deadline of any key, hash field, blocked request, pending job or `ONCE`
    /// session, or the current log time if a backfill can continue. The leader proposes a tick at
    /// that time.
    pub fn next_deadline(&self) -> Option<UnixMillis> {
        let key_deadlines =
            self.state.keyspace.databases().iter().filter_map(|db| db.deadlines().first());
        let others =
            self.state.waiters.next_due().into_iter().chain(self.state.tables.next_deadline());
        let others =
            others.chain(self.state.due_backfills().next().map(|_| self.state.stamp.time.0));
        let fields =
            self.state.keyspace.databases().iter().filter_map(|db| db.deadlines().first_field());
        let fields = fields.map(|(deadline, _)| deadline);
        key_deadlines.map(|deadline| deadline.at).chain(fields).chain(others).min().map(UnixMillis)
    }

    /// Returns an order-independent digest of the whole state. Replicas at the same applied index
    /// have the same digest.
    pub fn digest(&self) -> u128 {
        self.state.digest()
    }

    /// Returns the number of keys in a database, as reported by DBSIZE.
    pub fn key_count(&self, db: usize) -> usize {
        self.state.keyspace.db(db).key_count()
    }

    /// Returns the statistics of one database, for INFO.
    pub fn database_stats(&self, db: usize) -> DatabaseStats {
        DatabaseStats::of(self.state.keyspace.db(db), self.state.stamp.time)
    }

    /// Returns the indexes of the non-empty databases, in ascending order.
    pub fn databases_in_use(&self) -> impl Iterator<Item = usize> {
        self.state.keyspace.databases().in_use()
    }

    /// Returns the counters since this replica was created or restored.
    pub const fn statistics(&self) -> Statistics {
        self.statistics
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
        }
    }

    /// Returns the number of keys and hash fields that have expired.
    pub const fn expired(&self) -> u64 {
        self.statistics.expired_keys + self.statistics.expired_fields
    }

    /// Resets this replica's counters. Other replicas are unaffected.
    pub fn reset_statistics(&mut self) {
        self.statistics = Statistics::default();
        self.state.local.stats.reset_lookups(LookupCounts::default());
    }

    /// Estimates the memory, in bytes, that is retained only because a snapshot in progress has not
    /// written the data yet.
    pub fn frozen_bytes(&self) -> u64 {
        let rows =
            self.snapshot_encoder.as_ref().map_or(0, |it| it.retained_row_bytes(&self.state));
        self.state.keyspace.frozen_bytes() + rows
    }

    /// A deterministic estimate of the memory used by keys, values and search indexes, in bytes.
    pub fn used_bytes(&self) -> u64 {
        self.state.used_bytes()
    }
}
