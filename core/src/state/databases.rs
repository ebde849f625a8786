//! Flushes and swaps databases, with the indexes, jobs and feeds that depend on them.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::State;
use super::ready::signal_all;
use super::tables::feeds::{feed_marker, holds_data};
use super::tables::indexes::{drop_indexes, restart_indexes};
use super::tables::jobs::{drop_jobs, pending_jobs};
use super::tables::pops::drop_pops;
use super::tables::set_aside::{forget_deleted_lists, swap_names};
use super::tables::shards::raise_version;
use crate::base::key_hash::SLOTS;
use crate::keyspace::Location;
use crate::keyspace::changed_keys::INDEXED_DB;
use crate::shard::{CONFIGURATION_SHARD, Layout};

/// Empties a database, and drops its pending jobs and its search indexes.
pub(crate) fn flush_database(state: &mut State, db: usize) {
    if db == INDEXED_DB {
        flush_indexes(state);
    }
    state.flush_keys(db, holds_data(state, db));
    drop_jobs(state, Some(db));
    drop_pops(state, Some(db));
    forget_deleted_lists(state);
    feed_marker(state, Some(db), "flush");
}

/// Empties all databases, and drops all pending jobs and search indexes.
pub(crate) fn flush_all(state: &mut State) {
    flush_indexes(state);
    state.local.stats.count_flush();
    let mark = state.mark();
    state.local.tracking.change_all(mark);
    let with_jobs = pending_jobs(state).map(|job| job.db);
    let in_use: BTreeSet<usize> = state.keyspace.databases().in_use().chain(with_jobs).collect();
    in_use.into_iter().for_each(|db| state.flush_keys(db, holds_data(state, db)));
    drop_jobs(state, None);
    drop_pops(state, None);
    forget_deleted_lists(state);
    feed_marker(state, None, "flush");
}

/// Drops all indexes before their keys are flushed. Only the configuration shard can change their
/// definitions, so any other shard keeps them, and empties the indexes.
fn flush_indexes(state: &mut State) {
    match state.shard().and_then(Layout::local_index) {
        Some(CONFIGURATION_SHARD) if state.indexes.used_bytes() > 0 => {
            drop_indexes(state);
            raise_version(state);
        }
        Some(_) => restart_indexes(state),
        None => drop_indexes(state),
    }
}

/// Swaps two databases.
pub(crate) fn swap_databases(state: &mut State, one: usize, other: usize) {
    if (one == INDEXED_DB) != (other == INDEXED_DB) {
        restart_indexes(state);
    }
    state.swap_keys(one, other);
    swap_names(state, one, other);
    for db in [one, other] {
        let awaited: Vec<_> = state.waiters.keys_in(db).cloned().collect();
        signal_all(state, db, &awaited);
        feed_marker(state, Some(db), "swapdb");
    }
}

/// Calls `visit` for each key of all databases, between two requests. It must not add or remove keys.
pub(crate) fn visit_keys(state: &mut State, mut visit: impl FnMut(&mut State, Location)) {
    let databases = state.keyspace.databases().replicated().filter(|(_, it)| it.key_count() > 0);
    for db in databases.map(|(db, _)| db).collect::<Vec<_>>() {
        for slot in 0..SLOTS as u16 {
            for position in 0..state.keyspace.db(db).slots().at(slot).len() {
                visit(state, Location { db, slot, position });
            }
        }
    }
}
