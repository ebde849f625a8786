//! Loads keys in bulk, for a restore, an undo or an import. The `LOAD` commands call this module.
//!
//! One connection at a time runs a load, which is recorded in a row (`tables/load.rs`). It sends
//! `record`s, and `keys` stores those that fit. A large value arrives in parts and grows in a
//! database that no client can select, so its key appears only when the value is whole. `compare`
//! finds the keys that need no change, and `merge` combines a collection with one that was created
//! after a flush. During an undo, `later_writes` records what clients write, and `removals` leaves out
//! the elements that they have removed. The connection is told of every eviction (`machine/eviction.rs`).
//!
//! When the connection ends the load or is lost, the partial value is deleted, and `deadlines` gives
//! the keys their true expiry times. `estimate` tells a tool in advance how much memory it needs.

mod compare;
pub(crate) mod deadlines;
mod estimate;
mod key_id;
pub(crate) mod keys;
pub(crate) mod later_writes;
mod merge;
mod record;
mod removals;

pub use compare::large_value_digests;
pub use deadlines::POSTPONE_MS;
pub use estimate::SizeEstimator;
pub use key_id::{ElementId, KeyId};
pub use record::{KeyHeader, LoadMode, LoadOutcome, LoadRoom, PartKind, RecordBatch};
pub use removals::elements_of;

pub(crate) use record::decode_records;

pub use super::local::lru::KeyUsage;
pub use super::local::writes::{KeyUses, KeyWrites, LaterWrite, RecordedWrite};
pub use super::tables::load::LoadPhase;

use super::State;
use super::pubsub::Subscriber;
use super::tables::feeds::{feed_load_marker, has_feeds};
use super::tables::load::{Load, NameRow, current_load, put_load, retain_excess};
use crate::keyspace::STAGING_DB;
use crate::level_1;

/// Stands for an interrupted load without a name, or for several. No named load completes those.
pub(crate) const NO_NAME: u64 = 0;

/// The option of `LOAD BEGIN`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LoadOption {
    /// No loaded key expires before the load has ended.
    Postpone,
    /// The keys that clients write during the load are not brought back.
    Undo,
}

/// Starts a load. One with a `name` can complete only an interrupted load of that name. One without
/// replaces all data.
pub(crate) fn begin(
    state: &mut State,
    owner: Subscriber,
    option: Option<LoadOption>,
    name: Option<u64>,
) {
    if !level_1::forgets_interrupted_loads(state.level) {
        remember_interruption(state);
        NameRow::Current.set(state, name);
    }
    state.local.writes.push_for_replay(|| RecordedWrite::LoadBegun);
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

/// Keeps the warning about an interrupted load whose row is about to be replaced.
fn remember_interruption(state: &mut State) {
    let Some(load) = current_load(state) else { return };
    let name = NameRow::Current.get(state).unwrap_or(NO_NAME);
    match NameRow::Interrupted.get(state) {
        None => NameRow::Interrupted.set(state, Some(name)),
        Some(other) if other != name && load.databases != 0 => {
            NameRow::Interrupted.set(state, Some(NO_NAME));
        }
        Some(_) => {}
    }
}

/// Ends the running load, whose data is complete.
pub(crate) fn finish(state: &mut State) {
    let (name, interrupted) = (NameRow::Current.get(state), NameRow::Interrupted.get(state));
    abort(state);
    if name.is_some() && name != interrupted {
        NameRow::Interrupted.set(state, interrupted);
    }
}

/// Ends any load, and forgets that one was interrupted.
pub(crate) fn abort(state: &mut State) {
    end(state, LoadPhase::Ending);
    NameRow::Current.set(state, None);
    NameRow::Interrupted.set(state, None);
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
