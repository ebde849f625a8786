//! Flushes and swaps databases, with the indexes, jobs and feeds that depend on them.

use alloc::vec::Vec;

use super::State;
use super::ready::signal_all;
use super::tables::feeds::{feed_marker, holds_data};
use super::tables::indexes::{drop_indexes, restart_indexes};
use super::tables::jobs::drop_jobs;
use crate::keyspace::changed_keys::INDEXED_DB;

/// Empties a database, and drops its pending jobs and its search indexes.
pub(crate) fn flush_database(state: &mut State, db: usize) {
    if db == INDEXED_DB {
        drop_indexes(state);
    }
    state.flush_keys(db, holds_data(state, db));
    drop_jobs(state, Some(db));
    feed_marker(state, Some(db), "flush");
}

/// Empties all databases, and drops all pending jobs and search indexes.
pub(crate) fn flush_all(state: &mut State) {
    drop_indexes(state);
    state.local.stats.count_flush();
    let mark = state.mark();
    state.local.tracking.change_all(mark);
    let in_use: Vec<usize> = state.keyspace.databases().in_use().collect();
    in_use.into_iter().for_each(|db| state.flush_keys(db, holds_data(state, db)));
    drop_jobs(state, None);
    feed_marker(state, None, "flush");
}

/// Swaps two databases.
pub(crate) fn swap_databases(state: &mut State, one: usize, other: usize) {
    if (one == INDEXED_DB) != (other == INDEXED_DB) {
        restart_indexes(state);
    }
    state.swap_keys(one, other);
    for db in [one, other] {
        let awaited: Vec<_> = state.waiters.keys_in(db).cloned().collect();
        signal_all(state, db, &awaited);
        feed_marker(state, Some(db), "swapdb");
    }
}
