//! Changes that log entries make between requests: the applied index, log time, the cluster's
//! identity, gateways and blocked clients. They are never undone.

use alloc::vec::Vec;

use super::State;
use crate::base::canary::{Canary, is_injected};
use crate::base::cost::Work;
use crate::base::stamp::{NEVER, Stamp, UnixMillis};
use crate::level_1;
use crate::shard::revision_at;
use crate::state::eviction::class_rules;
use crate::state::gateways::Gateways;
use crate::state::pubsub::Subscriber;
use crate::state::tables::shards::change_layout;
use crate::state::waiters::Waiters;

impl State {
    /// Adopts the stamp of the next entry. Log time never decreases, and never reaches the value
    /// that means "no deadline".
    pub(crate) fn begin_entry(&mut self, stamp: Stamp) {
        self.keyspace.assert_readable();
        let time = stamp.time.max(self.stamp.time).min(UnixMillis(NEVER - 1));
        self.replicated.stamp = Stamp { time, ..stamp };
        self.local.lru.set_time(time.0);
        self.local.stats.begin_entry();
        self.request.time.begin_entry();
    }

    /// Records that the entry at `index` is applied.
    pub(crate) fn end_entry(&mut self, index: u64) {
        assert_eq!(index, self.applied + 1, "entries are applied in order");
        self.replicated.applied = index;
        self.replicated.keyspace.shrink_scratch();
    }

    /// Uses up the value of `TIME` that a committed request has read.
    #[cold]
    pub(crate) fn advance_time(&mut self) {
        if !level_1::shares_time(self.level) && !is_injected(Canary::RequestsShareTime) {
            self.replicated.last_time_us = self.next_time_us();
        }
    }

    pub(crate) fn raise_level(&mut self, level: u32) {
        if level > self.level {
            self.replicated.level = level;
            self.replicated.keyspace.set_class_rules(class_rules(self), &Work::default());
            self.filter_invalid_documents();
        }
    }

    /// Sets the id and the hash key of a new cluster.
    pub(crate) fn bootstrap(&mut self, cluster_id: u128, hash_key: [u64; 2]) {
        assert_eq!(self.cluster_id, 0, "a cluster is bootstrapped once");
        self.replicated.cluster_id = cluster_id;
        self.raise_revision_to_log_time();
        self.replicated.keyspace.set_hash_key(hash_key);
        self.replicated.tombstones.reset(self.replicated.revision);
    }

    /// Assigns a new cluster id to a recovered state. Log time and revisions continue after
    /// `newest_stamp`.
    pub(crate) fn move_to_cluster(&mut self, cluster_id: u128, newest_stamp: Stamp) {
        let replicated = &mut self.replicated;
        replicated.cluster_id = cluster_id;
        if newest_stamp.time >= replicated.stamp.time {
            replicated.stamp = Stamp { seed: replicated.stamp.seed, ..newest_stamp };
        }
        replicated.stamp.time = replicated.stamp.time.plus(1);
        self.raise_revision_to_log_time();
    }

    /// Must be called after a node has started. Revisions are fencing tokens, so they must never be
    /// reused, even if the log lost unsynced entries or a backup was restored. A revision derived
    /// from the current log time is higher than any revision used before.
    pub(crate) fn raise_revision_to_log_time(&mut self) {
        self.replicated.revision = self.revision_max();
    }

    /// Returns a revision that no fencing token has exceeded so far, even in lost entries.
    pub fn revision_max(&self) -> u64 {
        self.revision.max(revision_at(self.stamp.time).saturating_add(self.revision_lead()))
    }

    /// Makes all later fencing tokens higher than `floor`. They then keep their distance from log
    /// time, so that a node which has lost its last entries does not reuse one.
    pub(crate) fn raise_token_floor(&mut self, floor: u64) {
        self.raise_revision(floor.min(i64::MAX as u64));
        let lead = self.revision.saturating_sub(revision_at(self.stamp.time));
        if level_1::has_lead_only_for_moves(self.level) {
            change_layout(self, |layout| layout.revision_lead = layout.revision_lead.max(lead));
        } else {
            self.replicated.revision_lead = self.revision_lead.max(lead);
        }
    }

    /// Advances the revision past the writes that offline recovery skips.
    pub(crate) const fn skip_revisions(&mut self, count: u64) {
        self.replicated.revision += count;
    }

    /// Returns the gateways for modification. A rollback does not undo these changes.
    pub(crate) const fn gateways_mut(&mut self) -> &mut Gateways {
        &mut self.replicated.gateways
    }

    /// Returns the blocked requests for modification. Must be called between requests.
    pub(crate) fn waiters_mut(&mut self) -> &mut Waiters {
        self.assert_committed();
        &mut self.replicated.waiters
    }

    /// Ends all subscriptions of a node between requests, and returns the clients that had any.
    pub(crate) fn unsubscribe_node(&mut self, node: u64) -> Vec<Subscriber> {
        self.assert_committed();
        self.replicated.subscriptions.remove_node(node)
    }

    /// Expires the session of a gateway incarnation. Returns false if it is not the registered one.
    pub(crate) fn expire_session(&mut self, node: u64, incarnation: u64) -> bool {
        // A gateway that is still running can block new requests in the same entry.
        self.request.departures.forget_session_end(node, incarnation);
        self.replicated.gateways.expire_session(node, incarnation)
    }
}
