//! Expires keys and hash fields. Expiry is driven by the stamp of a log entry, so it is identical
//! on all nodes.

use super::State;
use super::notify::{EventClass, notify};
use super::tables::feeds::commit_if_feed_buffer_fills;
use crate::base::budget::{EDIT_BYTES, NAME_COPIES};
use crate::base::canary::{Canary, is_injected};
use crate::base::cost::DUE_WORK_MAX;
use crate::base::coverage::{self, Mark};
use crate::types::HashRepr;
use crate::types::value::Value;

/// The maximum number of keys and hash fields that one entry deletes.
const EXPIRED_PER_ENTRY_MAX: usize = 1000;

/// Deletes as many expired keys and hash fields as one entry may, and returns both numbers. The
/// rest are treated as absent until later entries delete them.
#[inline]
pub(crate) fn expire_due(state: &mut State, now: u64) -> (usize, usize) {
    let start = state.work().mark();
    let keys = expire_due_keys(state, now, EXPIRED_PER_ENTRY_MAX, start);
    (keys, expire_due_fields(state, state.stamp.time.0, EXPIRED_PER_ENTRY_MAX - keys, start))
}

/// Deletes up to `max` keys that have expired at `now`, and returns how many it deleted. This
/// cannot be undone. The notifications are held until `commit`. Work counts from the mark `start`.
fn expire_due_keys(state: &mut State, now: u64, max: usize, start: u64) -> usize {
    let mut expired = 0;
    for db in state.keyspace.databases().due(now) {
        while expired < max
            && let Some(due) = state.keyspace.db(db).deadlines().first().filter(|due| due.at <= now)
            && state.work().is_below(start, DUE_WORK_MAX)
        {
            if due.at == now {
                coverage::reached(Mark::ExpiredAtDeadline);
            }
            let key = state.expire_key(state.keyspace.find_deadline(db, due));
            if expired == 0 || !is_injected(Canary::ExpiryEventsDropped) {
                notify(state, db, EventClass::Expired, "expired", &key);
            }
            commit_if_feed_buffer_fills(state);
            expired += 1;
        }
    }
    expired
}

/// Deletes hash fields that have expired at `now`, and returns how many it deleted. At most
/// `max` fields are deleted, except that a fully expired hash is removed as a whole. A hash
/// that loses only some fields counts as changed. All expired keys must already be deleted.
fn expire_due_fields(state: &mut State, now: u64, max: usize, start: u64) -> usize {
    let mut expired = 0;
    for db in state.keyspace.databases().due(now) {
        while expired < max
            && let Some((at, key)) = state.keyspace.db(db).deadlines().first_field()
            && at <= now
            && state.work().is_below(start, DUE_WORK_MAX)
        {
            let key = key.to_vec();
            // count at least one, so that the loop terminates
            expired += expire_fields(state, db, &key, now, max - expired).max(1);
            commit_if_feed_buffer_fills(state);
        }
    }
    if expired > 0 {
        state.commit();
    }
    expired
}

/// Deletes the expired fields of one hash, or the whole hash if all have expired. Returns the
/// number of fields deleted.
fn expire_fields(state: &mut State, db: usize, key: &[u8], now: u64, max: usize) -> usize {
    let location = state.keyspace.find(db, key).expect("every hash in the expiry index exists");
    let ttl_hash = state.keyspace.item(location).record.value.as_ttl_hash();
    if let Some(expiring_hash) = ttl_hash.filter(|ttl_hash| ttl_hash.is_fully_expired(now)) {
        let expired = expiring_hash.fields().entries().len();
        state.expire_key(location);
        notify(state, db, EventClass::Hash, "hexpired", key);
        notify(state, db, EventClass::Generic, "del", key);
        return expired;
    }
    let expired = state.change(location, |value| {
        let Value::Hash(hash) = value else { return (0, false) };
        let HashRepr::WithTtl(ttl_hash) = hash.repr_mut() else { return (0, false) };
        let removed = ttl_hash.remove_expired(now, max);
        (removed, removed > 0)
    });
    state.shrink_indexes();
    state.charge_due_item(NAME_COPIES * key.len() + expired * 2 * EDIT_BYTES);
    notify(state, db, EventClass::Hash, "hexpired", key);
    expired
}
