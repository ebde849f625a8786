//! The lists of jobs that may have been delivered. They are ordinary keys with a reserved suffix, so
//! that backups have them, and an operator can retry a job with `LMOVE`.
//!
//! A table has the names of some of these lists, so that a node can report them without a scan.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::codec::{key_in_db, split_db};
use super::pops::Pop;
use super::queue_rules::key_in_slot_of;
use super::{TableId, add_to, can_hold, delete_row, put_row};
use crate::base::key_hash::{slot_of, tag_for_slot};
use crate::base::stamp::NEVER;
use crate::keyspace::classes::SET_ASIDE_SUFFIX;
use crate::level_1;
use crate::state::notify::{EventClass, notify, notify_new};
use crate::state::{Replicated, State};
use crate::types::value::CollectionVariant;
use crate::types::{List, ListEnd};

/// A list keeps at most this many jobs, and this fraction of the memory limit. It always takes the jobs of
/// the latest pop.
const JOBS_MAX: usize = 10_000;
const LIMIT_DIVISOR: u64 = 4;
const NAMES_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 1024;

/// Returns the name of the list for `queue`. If its slot has left this shard, the list is in the first
/// slot that the shard serves.
fn list_key(state: &Replicated, queue: &[u8]) -> Option<Vec<u8>> {
    match state.shard().filter(|layout| !layout.serves(slot_of(queue))) {
        None => Some(key_in_slot_of(state, queue, SET_ASIDE_SUFFIX)),
        Some(layout) => {
            let tag = tag_for_slot(layout.served_slots().iter().next()?);
            Some([b"{", tag.as_bytes(), b"}", queue, SET_ASIDE_SUFFIX].concat())
        }
    }
}

/// Adds the jobs of a pop to the list of its queue. Returns false if there can be no such list now.
pub(crate) fn set_aside(state: &mut State, pop: &Pop<'_>, jobs: &[&[u8]]) -> bool {
    let key = list_key(state, pop.key).filter(|key| can_hold::<List>(state, pop.db, key));
    let Some(key) = key else { return false };
    let list = state.keyspace.live(pop.db, &key, state.stamp.time.0);
    let deadline = list.map(|(_, item)| item.record.expires_at);
    if deadline.is_none() {
        notify_new(state, pop.db, &key, state.stamp.time.0, false);
    }
    let bytes_max = state.configured_limit().map_or(u64::MAX, |limit| limit / LIMIT_DIVISOR);
    // The command that reads the queue then reads this list in order, too.
    let (end, event) = match pop.end {
        ListEnd::Left => (ListEnd::Right, "rpush"),
        ListEnd::Right => (ListEnd::Left, "lpush"),
    };
    let mut dropped = 0;
    add_to(state, pop.db, &key, |list: &mut List| {
        jobs.iter().for_each(|job| list.push(end, job));
        while list.len() > jobs.len() && (list.len() > JOBS_MAX || list.bytes() as u64 > bytes_max)
        {
            dropped += u64::from(list.pop(pop.end).is_some());
        }
    });
    // The list lasts as long as its jobs would have in their queue.
    if let Some(location) = state.keyspace.find(pop.db, &key)
        && deadline.map_or(pop.expires_at != NEVER, |deadline| deadline < pop.expires_at)
    {
        state.set_deadline(location, pop.expires_at);
    }
    state.local.counters.dropped_jobs += dropped;
    notify(state, pop.db, EventClass::List, event, &key);
    true
}

/// Records the name of a key that has just been stored, if it is reserved for such a list.
#[inline]
pub(in crate::state) fn record_name(state: &mut State, db: usize, key: &[u8]) {
    if key.ends_with(SET_ASIDE_SUFFIX)
        && key.len() <= NAME_BYTES_MAX
        && !level_1::pops_at_once(state.level)
    {
        forget_deleted_lists(state);
        if state.tables.get(TableId::SetAsideLists).len() < NAMES_MAX {
            put_row(state, TableId::SetAsideLists, &key_in_db(db, key), NEVER, Vec::new());
        }
    }
}

/// Follows the lists of two databases that have been swapped.
pub(in crate::state) fn swap_names(state: &mut State, one: usize, other: usize) {
    let names: Vec<_> = state.tables.get(TableId::SetAsideLists).keys().cloned().collect();
    for (db, key) in names.iter().filter_map(|name| split_db(name)) {
        if db == one || db == other {
            record_name(state, one + other - db, key);
        }
    }
}

pub(in crate::state) fn forget_deleted_lists(state: &mut State) {
    let names = state.tables.get(TableId::SetAsideLists).keys();
    let is_deleted = |name: &&Arc<[u8]>| {
        state.work().search(1);
        split_db(name).is_none_or(|(db, key)| state.keyspace.find(db, key).is_none())
    };
    for name in names.filter(is_deleted).cloned().collect::<Vec<_>>() {
        delete_row(state, TableId::SetAsideLists, &name);
    }
}

impl Replicated {
    /// Returns the number of jobs that were set aside, and that nobody has retried or deleted yet.
    pub fn set_aside_jobs(&self) -> usize {
        let lists = self.tables.get(TableId::SetAsideLists).keys().filter_map(|name| {
            let (db, key) = split_db(name)?;
            let (_, item) = self.keyspace.live(db, key, self.stamp.time.0)?;
            item.record.value.as_collection().and_then(List::of)
        });
        lists.map(List::len).sum()
    }
}
