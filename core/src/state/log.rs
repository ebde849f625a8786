//! The changes that the log makes between requests: its index and time, the cluster's identity, gateways and blocked clients. None of
//! them is undone.

use super::State;
use super::gateways::Gateways;
use super::waiters::Waiters;
use crate::base::stamp::{NEVER, Stamp, UnixMillis};

/// Revisions count from this time on, the beginning of 2025.
const REVISION_EPOCH_MS: u64 = 1_735_689_600_000;
/// Each millisecond has 2^10 revisions, which is more than a cluster can use.
const REVISION_BITS: u32 = 10;

impl State {
    /// Adopts the stamp of the next entry. Log time never runs back, and never reaches the number that stands for "no deadline".
    pub(crate) fn begin_entry(&mut self, stamp: Stamp) {
        self.assert_readable();
        let time = stamp.time.max(self.stamp.time).min(UnixMillis(NEVER - 1));
        self.replicated.stamp = Stamp { time, ..stamp };
        self.local.lru.tell_time(time.0);
        self.forget_exhaustion();
    }

    /// Records that the entry at `index` is applied.
    pub(crate) fn end_entry(&mut self, index: u64) {
        assert_eq!(index, self.applied + 1, "entries are applied in order");
        self.replicated.applied = index;
    }

    pub(crate) fn raise_level(&mut self, level: u32) {
        self.replicated.level = self.level.max(level);
    }

    /// Gives a new cluster its identity and the key of its hash function.
    pub(crate) fn bootstrap(&mut self, cluster_id: u128, hash_key: [u64; 2]) {
        assert_eq!(self.cluster_id, 0, "a cluster is bootstrapped once");
        self.replicated.cluster_id = cluster_id;
        self.raise_revision_to_log_time();
        self.replicated.keyspace.set_hash_key(hash_key);
        self.replicated.tombstones.forget(self.replicated.revision);
    }

    /// Gives a recovered state another identity. Log time and revisions continue after `newest_stamp`.
    pub(crate) fn move_to_cluster(&mut self, cluster_id: u128, newest_stamp: Stamp) {
        let replicated = &mut self.replicated;
        replicated.cluster_id = cluster_id;
        if newest_stamp.time >= replicated.stamp.time {
            replicated.stamp = Stamp { seed: replicated.stamp.seed, ..newest_stamp };
        }
        replicated.stamp.time = replicated.stamp.time.plus(1);
        self.raise_revision_to_log_time();
    }

    /// Must be called when a node has started. Revisions are fencing tokens, so none may be used twice, even if a log has lost entries
    /// that were not synced, or a backup is restored. Log time is ahead of all revisions that were ever used.
    pub(crate) fn raise_revision_to_log_time(&mut self) {
        let floor = self.stamp.time.0.saturating_sub(REVISION_EPOCH_MS) << REVISION_BITS;
        self.replicated.revision = self.revision.max(floor);
    }

    /// Uses up the revisions of writes that offline recovery skips.
    pub(crate) const fn skip_revisions(&mut self, count: u64) {
        self.replicated.revision += count;
    }

    /// The gateways, for a change that a rollback does not undo.
    pub(crate) const fn gateways_mut(&mut self) -> &mut Gateways {
        &mut self.replicated.gateways
    }

    /// The blocked requests, for a change between requests.
    pub(crate) fn waiters_mut(&mut self) -> &mut Waiters {
        self.assert_committed();
        &mut self.replicated.waiters
    }
}
