//! Loads keys in bulk, for a restore, an undo or an import. The `LOAD` commands call this module.
//!
//! One connection at a time runs a load, which is recorded in a row (`tables/load.rs`). It sends
//! `record`s, and `keys` stores those that fit. A large value arrives in parts and grows in a
//! database that no client can select, so its key appears only when the value is whole. `compare`
//! finds the keys that need no change, and `merge` combines a collection with one that was created
//! after a flush. During an undo, `later_writes` records what clients write. The connection is told
//! of every eviction (`machine/eviction.rs`).
//!
//! When the connection ends the load or is lost, the partial value is deleted, and `deadlines` gives
//! the keys their true expiry times. `estimate` tells a tool in advance how much memory it needs.

mod compare;
pub(crate) mod deadlines;
mod estimate;
pub(crate) mod keys;
pub(crate) mod later_writes;
mod merge;
mod record;

pub use compare::large_value_digests;
pub use deadlines::POSTPONE_MS;
pub use estimate::SizeEstimator;
pub use later_writes::LaterWrite;
pub use record::{KeyHeader, LoadMode, LoadOutcome, LoadRoom, PartKind, RecordBatch};

pub(crate) use record::decode_records;

pub use super::local::lru::KeyUsage;
pub use super::tables::load::LoadPhase;

use super::State;
use super::pubsub::Subscriber;
use super::tables::feeds::{feed_load_marker, has_feeds};
use super::tables::load::{Load, current_load, put_load, retain_excess};
use crate::keyspace::STAGING_DB;

/// The option of `LOAD BEGIN`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LoadOption {
    /// No loaded key expires before the load has ended.
    Postpone,
    /// The keys that clients write during the load are not brought back.
    Undo,
}

/// Starts a load.
pub(crate) fn begin(state: &mut State, owner: Subscriber, option: Option<LoadOption>) {
    let postpones_expiry = option == Some(LoadOption::Postpone);
    let load = Load {
        phase: LoadPhase::Running(owner),
        had_feeds: has_feeds(state),
        is_undo: option == Some(LoadOption::Undo),
        next_part: 0,
        started_at: state.stamp.time.0,
        databases: if postpones_expiry { u64::MAX } else { 0 }, // commands can write anywhere
        postponed_from: postpones_expiry.then_some(0),
        unfinished_hash: None,
    };
    put_load(state, &load);
}

/// Deletes these keys of [`STAGING_DB`], if they exist.
fn remove_staged(state: &mut State, names: &[&[u8]]) {
    for name in names {
        if let Some(location) = state.keyspace.find(STAGING_DB, name) {
            state.remove(location);
        }
    }
}

/// Moves the load, if there is one, into the phase `Ending` or `Interrupted`.
pub(crate) fn end(state: &mut State, phase: LoadPhase) {
    let Some(load) = current_load(state) else { return };
    if matches!(load.phase, LoadPhase::Running(_)) {
        keys::discard_parts(state);
        later_writes::discard(state);
        // Just below the limit, the leader would evict for the entry in the feeds, or ahead of the
        // tool's last requests. The tool could no longer report that.
        let free = state.memory_limit().and_then(|limit| limit.checked_sub(state.used_bytes()));
        if free.is_some_and(|free| free < state.memory_slack()) {
            retain_excess(state);
        }
        if load.had_feeds {
            feed_load_marker(state);
        }
    }
    put_load(state, &Load { phase, ..load });
}

/// Interrupts the load if one of a node's clients, or the given `client`, is running it. Must be
/// called between requests.
pub(crate) fn interrupt(state: &mut State, node: u64, client: Option<u64>) {
    if let Some(LoadPhase::Running(owner)) = state.load_phase()
        && owner.node == node
        && client.is_none_or(|client| client == owner.client)
    {
        end(state, LoadPhase::Interrupted);
        state.commit();
    }
}
