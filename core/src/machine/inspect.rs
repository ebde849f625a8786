//! What can be asked of the state machine beside reads: figures, its own and the gateways' whereabouts, and the digest of all of it.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{StateMachine, Statistics};
use crate::acl::Users;
use crate::base::key_hash::SLOTS;
use crate::base::stamp::{Stamp, UnixMillis};
use crate::state::Replicated;
use crate::state::gateways::GatewayState;
use crate::state::local::stats::Lookups;
use crate::state::pubsub::{Counts, Kind, Subscriber};
use crate::state::settings::Settings;
use crate::txn::DatabaseStats;
use crate::types::value::KEY_OVERHEAD_BYTES;

/// See [`StateMachine::holdings`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Holdings {
    /// Keys of all databases.
    pub keys: u64,
    /// What of [`StateMachine::used_bytes`] is neither keys' names nor values.
    pub overhead_bytes: u64,
    /// Cached scripts, including those in this node's own cache.
    pub scripts: u64,
    /// What they take.
    pub script_bytes: u64,
    /// Libraries of functions.
    pub libraries: u64,
    /// Their functions.
    pub functions: u64,
    /// What they take.
    pub library_bytes: u64,
    /// Keys that somebody waits for, on any node.
    pub awaited_keys: u64,
    /// Those of them whose deletion would end somebody's wait.
    pub ending_keys: u64,
    /// Requests that wait for a key, and not for ever.
    pub timed_requests: u64,
}

impl StateMachine {
    /// The replicated state.
    pub const fn state(&self) -> &Replicated {
        self.state.replicated()
    }

    /// `keyspace_hits` and `keyspace_misses` since this replica was created or restored.
    pub const fn lookups(&self) -> Lookups {
        self.state.local.stats.lookups()
    }

    /// Index of the last entry applied.
    pub const fn applied_index(&self) -> u64 {
        self.state().applied
    }

    /// Stamp of the last entry applied.
    pub const fn last_stamp(&self) -> Stamp {
        self.state().stamp
    }

    /// What entries mean from here on.
    pub const fn level(&self) -> u32 {
        self.state().level
    }

    /// Whether somebody may want to hear that a read found nothing (`notify-keyspace-events` with `m`): only what is in the log is told.
    pub const fn hears_misses(&self) -> bool {
        self.state().settings().hears_misses()
    }

    /// The revision counter.
    pub const fn revision(&self) -> u64 {
        self.state().revision
    }

    /// The number of changes of keys and function libraries since this replica was created or restored. Replicas do not agree on it.
    pub const fn changes(&self) -> u64 {
        self.state.local.stats.changes()
    }

    /// How often FLUSHALL has run since this replica was created or restored, even if it was rolled back. Replicas do not agree on it.
    pub const fn flushes(&self) -> u64 {
        self.state.local.stats.flushes()
    }

    /// The cluster's identity; 0 before bootstrap.
    pub const fn cluster_id(&self) -> u128 {
        self.state().cluster_id
    }

    /// What the state knows of a gateway.
    pub fn gateway(&self, node: u64) -> Option<GatewayState> {
        self.state.gateways.get(node).map(|gateway| gateway.state)
    }

    /// All gateways, by node id.
    pub fn gateways(&self) -> impl Iterator<Item = (u64, GatewayState)> {
        self.state.gateways.iter().map(|(node, gateway)| (node, gateway.state))
    }

    /// Where clients find a node, `host:port`, as it said last; none if it never said.
    pub fn announced(&self, node: u64) -> Option<&str> {
        let gateway = self.state.gateways.get(node)?;
        Some(&*gateway.announced).filter(|address| !address.is_empty())
    }

    /// The keys of a slot that live by the last stamp, `count` at the most, with the number of all of them. A cluster client
    /// means database 0.
    pub fn keys_of_slot(&self, slot: usize, count: usize) -> (Vec<&[u8]>, usize) {
        let items =
            (slot < SLOTS).then(|| self.state.keyspace.items(0, slot as u16)).into_iter().flatten();
        let now = self.state.stamp.time.0;
        let live = items.filter(|item| item.record.is_live(now));
        (live.clone().take(count).map(|item| item.key).collect(), live.count())
    }

    /// What all nodes are set to.
    pub const fn settings(&self) -> &Settings {
        self.state().settings()
    }

    /// Who may do what, on all nodes.
    pub const fn users(&self) -> &Users {
        &self.state().users
    }

    /// How much a client is subscribed to.
    pub fn subscriptions_of(&self, who: Subscriber) -> Counts {
        self.state.subscriptions.counts_of(who)
    }

    /// What a client is subscribed to, in order.
    pub fn subscriptions_named(&self, kind: Kind, who: Subscriber) -> Vec<Arc<[u8]>> {
        self.state.subscriptions.names_of(kind, who)
    }

    /// How many names of a kind clients of the cluster are subscribed to.
    pub fn subscribed_names(&self, kind: Kind) -> usize {
        self.state.subscriptions.count(kind)
    }

    /// The earliest deadline of any key, field or request that waits, for the tick that the leader proposes.
    pub fn next_deadline(&self) -> Option<UnixMillis> {
        let firsts = self.state.keyspace.databases().iter().filter_map(|db| db.deadlines().first());
        let waiter = self.state.waiters.next_due();
        let fields =
            self.state.keyspace.databases().iter().filter_map(|db| db.deadlines().first_field());
        let fields = fields.map(|(deadline, _)| deadline);
        firsts.map(|deadline| deadline.at).chain(fields).chain(waiter).min().map(UnixMillis)
    }

    /// Order-free digest of the whole state: equal applied index means equal digest.
    pub fn digest(&self) -> u128 {
        self.state.digest()
    }

    /// Keys of a database, as DBSIZE counts them.
    pub fn key_count(&self, db: usize) -> usize {
        self.state.keyspace.db(db).key_count()
    }

    /// Figures of one database, for INFO.
    pub fn database_stats(&self, db: usize) -> DatabaseStats {
        DatabaseStats::of(self.state.keyspace.db(db), self.state.stamp.time)
    }

    /// The numbers of the databases that contain keys, in order.
    pub fn databases_in_use(&self) -> impl Iterator<Item = usize> {
        self.state.keyspace.databases().in_use()
    }

    /// Counters since this replica was made or restored.
    pub const fn statistics(&self) -> Statistics {
        self.statistics
    }

    /// A running estimate of the work that commands have done on this replica, in script instructions. The difference between two
    /// values is the work in between. It is not part of the replicated state.
    pub fn work_instructions(&self) -> u64 {
        self.state.work().total_instructions()
    }

    /// What the state holds beside keys and values.
    pub fn holdings(&self) -> Holdings {
        let keys = self.state.keyspace.key_count();
        let (scripts, script_bytes) = self.state.scripts.size();
        let (local_scripts, local_script_bytes) = self.state.local.scripts.size();
        let (libraries, functions, library_bytes) = self.state.libraries.size();
        let (awaited_keys, timed_requests) = self.state.waiters.size();
        Holdings {
            keys: keys as u64,
            overhead_bytes: keys as u64 * KEY_OVERHEAD_BYTES,
            scripts: (scripts + local_scripts) as u64,
            script_bytes: (script_bytes + local_script_bytes) as u64,
            libraries: libraries as u64,
            functions: functions as u64,
            library_bytes: library_bytes as u64,
            awaited_keys: awaited_keys as u64,
            ending_keys: self.state.waiters.ending_keys() as u64,
            timed_requests: timed_requests as u64,
        }
    }

    /// How many keys and fields have ended at their deadlines.
    pub const fn expired(&self) -> u64 {
        self.statistics.expired_keys + self.statistics.expired_fields
    }

    /// Counts anew. Replicas may do so one by one.
    pub fn reset_statistics(&mut self) {
        self.statistics = Statistics::default();
        self.state.local.stats.forget_lookups(Lookups::default());
    }

    /// Estimate of the bytes that are kept only because a snapshot under way has yet to write them.
    pub fn frozen_bytes(&self) -> u64 {
        self.state.keyspace.frozen_bytes()
    }

    /// Deterministic estimate of the bytes that keys and values take.
    pub fn used_bytes(&self) -> u64 {
        self.state.keyspace.used_bytes()
    }
}
