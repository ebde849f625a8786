//! Loads keys in bulk, for a restore, an undo or an import. The `LOAD` commands call this module.
//!
//! One connection at a time runs a load, which is recorded in a row (`tables/load.rs`). It sends
//! `record`s, and `keys` stores those that fit. A large value arrives in parts and grows in a
//! database that no client can select, so its key appears only when the value is whole. `merge`
//! combines a queue with one that was created after a flush.
//!
//! When the connection ends the load or is lost, the partial value is deleted, and `deadlines` gives
//! the keys their true expiry times. `estimate` tells a tool in advance how much memory it needs.

pub(crate) mod deadlines;
mod estimate;
pub(crate) mod keys;
mod merge;
mod record;

pub use deadlines::POSTPONE_MS;
pub use estimate::SizeEstimator;
pub use record::{KeyHeader, LoadMode, LoadOutcome, PartKind, RecordBatch};

pub(crate) use record::decode_records;

pub use super::local::lru::KeyUsage;
pub use super::tables::load::LoadPhase;

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use self::deadlines::PostponedDeadlines;
use super::eviction::{Chooser, VictimSearch, evict_key};
use super::pubsub::Subscriber;
use super::tables::feeds::{feed_load_marker, has_feeds};
use super::tables::load::{Load, current_load, put_load};
use super::{Replicated, State};
use crate::base::rng::Rng;
use crate::base::stamp::{NEVER, UnixMillis};
use crate::keyspace::Location;
use crate::keyspace::locks::TOKEN_BYTES_MAX;

/// The maximum number of keys that one call of [`evict`] removes.
const EVICTED_KEYS_MAX: usize = 2048;
/// The number of keys among which one is evicted.
const CANDIDATES: usize = 8;

/// Starts a load. If `postpones_expiry` is set, no loaded key expires before the load has ended.
pub(crate) fn begin(state: &mut State, owner: Subscriber, postpones_expiry: bool) {
    let load = Load {
        phase: LoadPhase::Running(owner),
        had_feeds: has_feeds(state),
        next_part: 0,
        later_rank: 0,
        databases: if postpones_expiry { u64::MAX } else { 0 }, // commands can write anywhere
        postponed_from: postpones_expiry.then_some(0),
        unfinished_hash: None,
    };
    put_load(state, &load);
}

/// Moves the load, if there is one, into the phase `Ending` or `Interrupted`.
pub(crate) fn end(state: &mut State, phase: LoadPhase) {
    let Some(load) = current_load(state) else { return };
    if matches!(load.phase, LoadPhase::Running(_)) {
        keys::discard_parts(state);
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

/// Evicts keys until the data is within its limit and a request can use `needed` bytes. Returns the
/// database, the name and the size in bytes of each key. Call it again if there is any.
pub(crate) fn evict(state: &mut State, needed: u64, seed: u64) -> Vec<(usize, Vec<u8>, u64)> {
    let (mut rng, mut evicted) = (Rng::seeded(seed), Vec::new());
    let lacks_room = |state: &State| {
        state.total_bytes_max().is_some_and(|max| state.stored_bytes().saturating_add(needed) > max)
    };
    while evicted.len() < EVICTED_KEYS_MAX
        && state.evicts()
        && (state.exceeds_limit() || lacks_room(state))
        && let Some(location) = choose_victim(state, &mut rng)
        && state.budget().try_reserve_element(state.keyspace.item(location).key.len(), 8)
    {
        let (key, before) = (state.keyspace.item(location).key.to_vec(), state.used_bytes());
        evict_key(state, location, &key);
        evicted.push((location.db, key, before - state.used_bytes()));
    }
    evicted
}

fn choose_victim(state: &State, rng: &mut Rng) -> Option<Location> {
    let chooser = Chooser::AllReplicas { spared: &BTreeSet::new() };
    let victims = VictimSearch::run(state, chooser, u64::MAX, CANDIDATES, rng.next());
    // A key whose true deadline has passed is needed only if a later command extends it.
    let postponed = PostponedDeadlines::of(state);
    let is_live = |location: Location| {
        let at = state.keyspace.item(location).record.expires_at;
        postponed.now_for(at).wall_offset.to_wall(UnixMillis(at)) > state.stamp.wall_ms()
    };
    let candidates = victims.iter().filter_map(|victim| victim.confirm(state));
    candidates.min_by_key(|location| (may_be_lock(state, *location), is_live(*location)))
}

/// Redis's files do not record that a key was set with `NX`, so their locks have no protection.
fn may_be_lock(state: &Replicated, location: Location) -> bool {
    let item = state.keyspace.item(location);
    let is_token = |value: &[u8]| item.key.len() + value.len() <= TOKEN_BYTES_MAX;
    item.record.expires_at != NEVER && item.record.value.as_string().is_some_and(is_token)
}
