//! Expires keys and hash fields. Expiry is driven by the stamp of a log entry, so it is identical
//! on all nodes.

use alloc::boxed::Box;

use super::State;
use super::notify::EventClass;
use crate::base::budget::{EDIT_BYTES, NAME_COPIES};
use crate::base::canary::{Canary, is_injected};
use crate::base::cost::DUE_WORK_MAX;
use crate::base::coverage::{self, Mark};
use crate::keyspace::{Database, Location};
use crate::types::HashRepr;
use crate::types::value::{Item, Value};

/// The maximum number of keys and hash fields that one entry deletes.
const EXPIRED_PER_ENTRY_MAX: usize = 1000;

impl State {
    /// Deletes as many expired keys and hash fields as one entry may, and returns both numbers. The
    /// rest are treated as absent until later entries delete them.
    #[inline]
    pub(crate) fn expire_due(&mut self, now: u64) -> (usize, usize) {
        let start = self.work().mark();
        let keys = self.expire_due_keys(now, EXPIRED_PER_ENTRY_MAX, start);
        (keys, self.expire_due_fields(self.stamp.time.0, EXPIRED_PER_ENTRY_MAX - keys, start))
    }

    /// Deletes up to `max` keys that have expired at `now`, and returns how many it deleted. This
    /// cannot be undone. The notifications are held until `commit`. Work counts from the mark `start`.
    fn expire_due_keys(&mut self, now: u64, max: usize, start: u64) -> usize {
        let (mut expired, mut next) = (0, 0);
        let is_due = |it: &Database| it.deadlines().first().is_some_and(|due| due.at <= now);
        while let Some(db) = self.keyspace.databases().find_from(next, is_due) {
            next = db + 1;
            while expired < max
                && let Some(due) =
                    self.keyspace.db(db).deadlines().first().filter(|due| due.at <= now)
                && self.work().is_below(start, DUE_WORK_MAX)
            {
                if due.at == now {
                    coverage::reached(Mark::ExpiredAtDeadline);
                }
                let key = self.expire_key(self.keyspace.find_deadline(db, due));
                if expired == 0 || !is_injected(Canary::ExpiryEventsDropped) {
                    self.notify(db, EventClass::Expired, "expired", &key);
                }
                self.commit_if_feed_buffer_fills();
                expired += 1;
            }
        }
        self.replicated.keyspace.shrink_scratch();
        expired
    }

    /// Removes an expired key and returns its name. The key was already logically absent, so the
    /// revision does not change. The revision of the key's last change is recorded as the slot's
    /// deletion revision. This aborts any transaction whose WATCH began before the key was created.
    fn expire_key(&mut self, location: Location) -> Box<[u8]> {
        let Item { key, record } = self.replicated.keyspace.remove(location);
        if !is_injected(Canary::IndexMissesExpiry) {
            self.remove_from_indexes(location, &key, false);
        }
        self.charge_due_item(NAME_COPIES * key.len());
        self.work().add_bytes(record.as_ref().value.flat_bytes().len()); // hashed for the digest
        if !is_injected(Canary::NoInvalidationOnExpiry) {
            self.track_change(&key);
        }
        let deleted_at = self.keyspace.db(location.db).slots().at(location.slot).deleted_at;
        self.replicated
            .keyspace
            .record_deletion(location, deleted_at.max(record.modified_revision));
        let hash = self.keyspace.hash(&key);
        self.replicated.tombstones.push(location.db, hash, record.modified_revision);
        self.local.lazy_free.add_unfreed_bytes(record.value.used_bytes() as u64);
        record.value.defer_free(self.local.lazy_free.queue());
        if !is_injected(Canary::LockExpiryWakesNobody) {
            self.signal_deleted(location.db, &key);
        }
        key
    }

    /// Deletes hash fields that have expired at `now`, and returns how many it deleted. At most
    /// `max` fields are deleted, except that a fully expired hash is removed as a whole. A hash
    /// that loses only some fields counts as changed. All expired keys must already be deleted.
    fn expire_due_fields(&mut self, now: u64, max: usize, start: u64) -> usize {
        let (mut expired, mut next) = (0, 0);
        let is_due = |it: &Database| it.deadlines().first_field().is_some_and(|(at, _)| at <= now);
        while let Some(db) = self.keyspace.databases().find_from(next, is_due) {
            next = db + 1;
            while expired < max
                && let Some((at, key)) = self.keyspace.db(db).deadlines().first_field()
                && at <= now
                && self.work().is_below(start, DUE_WORK_MAX)
            {
                let key = key.to_vec();
                // count at least one, so that the loop terminates
                expired += self.expire_fields(db, &key, now, max - expired).max(1);
                self.commit_if_feed_buffer_fills();
            }
        }
        if expired > 0 {
            self.commit();
        }
        expired
    }

    /// Deletes the expired fields of one hash, or the whole hash if all have expired. Returns the
    /// number of fields deleted.
    fn expire_fields(&mut self, db: usize, key: &[u8], now: u64, max: usize) -> usize {
        let location = self.keyspace.find(db, key).expect("every hash in the expiry index exists");
        let ttl_hash = self.keyspace.item(location).record.value.as_ttl_hash();
        if let Some(expiring_hash) = ttl_hash.filter(|ttl_hash| ttl_hash.is_fully_expired(now)) {
            let expired = expiring_hash.fields().entries().len();
            self.expire_key(location);
            self.notify(db, EventClass::Hash, "hexpired", key);
            self.notify(db, EventClass::Generic, "del", key);
            return expired;
        }
        let expired = self.change(location, |value| {
            let Value::Hash(hash) = value else { return (0, false) };
            let HashRepr::WithTtl(ttl_hash) = hash.repr_mut() else { return (0, false) };
            let removed = ttl_hash.remove_expired(now, max);
            (removed, removed > 0)
        });
        self.shrink_indexes();
        self.charge_due_item(NAME_COPIES * key.len() + expired * 2 * EDIT_BYTES);
        self.notify(db, EventClass::Hash, "hexpired", key);
        expired
    }
}
