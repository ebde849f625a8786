//! Read-only queries about the replicated state. None of them counts as an access to a key.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::Replicated;
use super::gateways::Gateways;
use super::notify::check_matching_work;
use super::pubsub::{Subscriber, Subscriptions, push_message};
use super::tables::batches::used_databases;
use super::tables::feeds::{all_feeds, has_feeds, holds_data};
use super::tables::indexes::due_backfills;
use super::tables::jobs::{jobs_of, pending_jobs};
use super::tables::load::{LoadPhase, NameRow, current_load};
use crate::base::cost::Work;
use crate::base::error::Result;
use crate::base::glob;
use crate::base::key_hash::{SLOTS, slot_of};
use crate::base::reply::Reply;
use crate::base::stamp::UnixMillis;
use crate::keyspace::changed_keys::INDEXED_DB;
use crate::shard::SlotSet;

impl Replicated {
    /// Returns the gateways.
    pub const fn gateways(&self) -> &Gateways {
        &self.gateways
    }

    /// Returns the subscriptions of the whole cluster.
    pub const fn subscriptions(&self) -> &Subscriptions {
        &self.subscriptions
    }

    /// Index of the last entry applied.
    pub const fn applied_index(&self) -> u64 {
        self.applied
    }

    /// Returns the current semantics level, which determines how later entries are interpreted.
    pub const fn level(&self) -> u32 {
        self.level
    }

    /// Returns the revision of a key's last change, or `None` if the key is not stored. A key is
    /// stored after its deadline until an entry deletes it.
    pub fn stored_revision(&self, db: usize, key: &[u8]) -> Option<u64> {
        self.keyspace.find_item(db, key).map(|(_, item)| item.record.modified_revision)
    }

    /// Returns whether a key was created like a lock, by one command with both `NX` and a TTL.
    pub fn is_lock_like(&self, db: usize, key: &[u8]) -> bool {
        self.keyspace.find_item(db, key).is_some_and(|(_, it)| it.record.is_lock())
    }

    /// The cluster's identity; 0 before bootstrap.
    pub const fn cluster_id(&self) -> u128 {
        self.cluster_id
    }

    /// Returns up to `count` live keys in a hash slot, and the total number of live keys in the
    /// slot, as of the last stamp. Looks only at database 0, the only one that cluster clients use.
    pub fn keys_of_slot(&self, slot: usize, count: usize) -> (Vec<&[u8]>, usize) {
        let items =
            (slot < SLOTS).then(|| self.keyspace.items(0, slot as u16)).into_iter().flatten();
        let now = self.stamp.time.0;
        let live = items.filter(|item| item.record.is_live(now));
        (live.clone().take(count).map(|item| item.key).collect(), live.count())
    }

    /// Estimates the memory of each slot from `first` on, in bytes, with its share of the indexes.
    /// Returns as many slots as have about `keys_max` keys, and at least one. The size of a slot with
    /// more keys is extrapolated.
    pub fn slot_sizes(&self, first: u16, keys_max: usize) -> Vec<u64> {
        let (databases, mut sizes, mut visited) = (used_databases(self), Vec::new(), 0);
        let indexed = self.keyspace.db(INDEXED_DB).used_bytes().max(1);
        for slot in first..SLOTS as u16 {
            let size_in = |db: &usize| {
                let items = self.keyspace.items(*db, slot);
                let (count, sampled) = (items.len(), items.len().min(keys_max));
                let bytes: u64 = items.take(sampled).map(|item| item.used_bytes()).sum();
                let bytes = u128::from(bytes) * count as u128 / sampled.max(1) as u128;
                let indexes = if *db == INDEXED_DB { self.indexes.used_bytes() } else { 0 };
                visited += 1 + sampled;
                (bytes + bytes * u128::from(indexes) / u128::from(indexed)) as u64
            };
            sizes.push(databases.iter().map(size_in).sum());
            if visited >= keys_max {
                break;
            }
        }
        sizes
    }

    /// Returns the slots that hold the stream of a feed.
    pub fn feed_slots(&self) -> SlotSet {
        all_feeds(self).map(|feed| slot_of(feed.key)).collect()
    }

    /// Returns the earliest deadline of any key, hash field, blocked request, pending job or `ONCE`
    /// session, or the current log time if a backfill can continue. The leader proposes a tick at
    /// that time.
    pub fn next_deadline(&self) -> Option<UnixMillis> {
        let others = self.waiters.next_due().into_iter().chain(self.tables.next_deadline());
        let others = others.chain(due_backfills(self).next().map(|_| self.stamp.time.0));
        others.chain(self.keyspace.databases().next_deadline()).min().map(UnixMillis)
    }

    /// Returns the number of keys in a database, as reported by DBSIZE.
    pub fn key_count(&self, db: usize) -> usize {
        self.keyspace.db(db).key_count()
    }

    /// Returns the number of keys in all databases.
    pub fn total_key_count(&self) -> usize {
        self.keyspace.key_count()
    }

    /// Returns the indexes of the non-empty databases, in ascending order.
    pub fn databases_in_use(&self) -> impl Iterator<Item = usize> {
        self.keyspace.databases().in_use()
    }

    /// Returns the sequence number and batch position of each blocked request of a gateway
    /// incarnation.
    pub fn blocked_requests(&self, node: u64, incarnation: u64) -> Vec<(u64, u32)> {
        let all = self.waiters.iter().map(|(_, waiter)| waiter.source);
        let matching =
            all.filter(|source| (source.node, source.incarnation) == (node, incarnation));
        matching.map(|source| (source.sequence, source.position)).collect()
    }

    /// Returns the number of blocked requests across all gateways.
    pub fn waiter_count(&self) -> usize {
        self.waiters.len()
    }

    /// Returns whether a client holds a job that it has not acknowledged. When such a client
    /// disconnects, its gateway must propose an unblock request, which returns the job.
    pub fn holds_job(&self, client: Subscriber) -> bool {
        !jobs_of(self, client.node, Some(client.client)).is_empty()
    }

    /// Returns the capacity in bytes that a node needs in order to serve clients, in a cluster with
    /// these voters.
    pub fn required_capacity(&self, voters: &[u64]) -> u64 {
        self.gateways.required_capacity(self.stored_bytes(), voters)
    }

    /// Returns up to `count` keys that have blocked requests or pending jobs, in ascending order.
    /// Such a key need not exist.
    pub fn awaited_keys(&self, db: usize, count: usize) -> Vec<&[u8]> {
        let mut keys: BTreeSet<_> = self.waiters.keys_in(db).take(count).map(|it| &**it).collect();
        for job in pending_jobs(self).filter(|job| job.db == db) {
            keys.insert(job.key);
            if keys.len() > count {
                keys.pop_last();
            }
        }
        keys.into_iter().collect()
    }

    /// Returns whether a feed records the messages of `channel`.
    pub fn has_feed_for(&self, channel: &[u8]) -> bool {
        has_feeds(self)
            && all_feeds(self)
                .any(|feed| feed.classes.is_none() && glob::matches(feed.pattern, channel))
    }

    /// Returns the push messages that publishing `payload` causes, each with its receivers.
    ///
    /// # Errors
    /// Matching the channel against all pattern subscriptions would take too long.
    pub fn route_message<'a>(
        &'a self,
        is_shard: bool,
        channel: &'a [u8],
        payload: &'a [u8],
    ) -> Result<Vec<(Reply<'a>, &'a BTreeSet<Subscriber>)>> {
        if !is_shard {
            check_matching_work(&self.subscriptions, &Work::default(), 1, channel.len())?;
        }
        let routes = self.subscriptions.routes(is_shard, channel);
        Ok(routes
            .map(|(pattern, all)| {
                (push_message(is_shard, pattern.map(|it| &**it), channel, payload), all)
            })
            .collect())
    }

    /// Returns the digest of the keys of one database.
    pub fn database_digest(&self, db: usize) -> u128 {
        self.keyspace.db(db).digest()
    }

    /// Returns whether a database has any key besides feeds whose only entry records a flush.
    pub fn holds_data(&self, db: usize) -> bool {
        holds_data(self, db)
    }

    /// Returns whether a field of some hash has a deadline.
    pub fn has_field_ttls(&self) -> bool {
        self.databases_in_use().any(|db| self.keyspace.db(db).deadlines().field_count() > 0)
    }

    /// Returns the phase of the restore or import that is running or was interrupted, if any.
    pub fn load_phase(&self) -> Option<LoadPhase> {
        let earlier = || NameRow::Interrupted.get(self).map(|_| LoadPhase::Interrupted);
        current_load(self).map(|load| load.phase).or_else(earlier)
    }

    /// Returns whether data may be missing because of an interrupted load, even if another one is running.
    pub fn has_interrupted_load(&self) -> bool {
        self.load_phase() == Some(LoadPhase::Interrupted)
            || NameRow::Interrupted.get(self).is_some()
    }

    /// Returns whether a search index has yet to add some of the existing keys.
    pub fn has_unfinished_index(&self) -> bool {
        self.indexes.unfinished().next().is_some()
    }

    /// Returns whether a database has keys, or a record of their deletion.
    pub(crate) fn has_had_keys(&self) -> bool {
        self.keyspace.databases().iter().any(|db| db.digest() != 0 || db.flushed_at() > 0)
    }

    /// Returns whether a flush has ever removed data from a database.
    pub fn was_flushed(&self, db: usize) -> bool {
        self.keyspace.db(db).flushed_at() > 0
    }

    /// Returns the databases that a flush would change, because they have keys, pending jobs or
    /// search indexes.
    pub(crate) fn databases_with_data(&self) -> BTreeSet<usize> {
        let indexed = (self.indexes.used_bytes() > 0).then_some(INDEXED_DB);
        self.databases_in_use().chain(pending_jobs(self).map(|job| job.db)).chain(indexed).collect()
    }
}
