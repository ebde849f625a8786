//! The names of the keys from which workers take jobs.
//!
//! Popping the last job deletes a queue, and its role with it. The jobs that arrive while the workers
//! are busy create a new key, which gets the role back because of its name. A row is only the hash
//! of a name, so a purge has nothing to erase. Backups leave the table out, because workers refill it.

use alloc::vec::Vec;
use core::ops::Bound;

use super::{TableId, delete_row, put_row};
use crate::base::stamp::NEVER;
use crate::base::xxh3::xxh3_64;
use crate::state::State;

/// Some applications wait for each reply on a new key, so the table needs a limit.
pub(crate) const NAMES_MAX: usize = 1024;

fn row_key(state: &State, key: &[u8]) -> [u8; 8] {
    state.work().search(1);
    state.work().add_bytes(key.len());
    xxh3_64(key).to_be_bytes()
}

/// Returns whether [`add_queue_name`] has recorded this name, in any database.
pub(crate) fn is_queue_name(state: &State, key: &[u8]) -> bool {
    let table = state.tables.get(TableId::QueueNames);
    !table.is_empty() && table.get(&row_key(state, key)).is_some()
}

/// Returns whether [`add_queue_name`] would record this name.
pub(crate) fn is_new_queue_name(state: &State, key: &[u8]) -> bool {
    // A pop must succeed on a full node.
    state.evicts() && !is_queue_name(state, key) && !state.is_full()
}

/// Records that a worker uses the key with this name. In a full table, it replaces an arbitrary name.
pub(crate) fn add_queue_name(state: &mut State, key: &[u8]) {
    if !is_new_queue_name(state, key) {
        return;
    }
    let (rows, new) = (&state.tables.get(TableId::QueueNames).rows, row_key(state, key));
    let later = rows.range::<[u8], _>((Bound::Included(&new[..]), Bound::Unbounded));
    if let Some((old, _)) = later.chain(rows).next().filter(|_| rows.len() >= NAMES_MAX) {
        let old = old.to_vec();
        delete_row(state, TableId::QueueNames, &old);
    }
    put_row(state, TableId::QueueNames, &new, NEVER, Vec::new());
}
