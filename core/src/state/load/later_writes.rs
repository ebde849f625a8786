//! Records the keys that clients write while an undo runs. The tool knows the earlier writes from
//! the log, but it cannot see one that arrives just before its own command. Without this record, it
//! would bring back a session that was revoked at that moment.
//!
//! The record is a hash in the staging database, so snapshots, digests and rollback cover it.

use alloc::vec::Vec;

use super::{LoadPhase, end, remove_staged};
use crate::base::budget::EDIT_BYTES;
use crate::base::canary::{Canary, is_injected};
use crate::base::error::Result;
use crate::base::stamp::NEVER;
use crate::base::xxh3::xxh3_128_with_seed;
use crate::keyspace::STAGING_DB;
use crate::state::State;
use crate::state::tables::TableId;
use crate::state::tables::load::current_load;
use crate::types::Hash;
use crate::types::value::{CollectionRef, CollectionVariant};

/// The name of the record in the staging database.
const RECORD: &[u8] = b"{}w";
/// The record may take `1 / HEADROOM_DIVISOR` of the headroom, so that a stalled tool cannot fill the
/// memory.
const HEADROOM_DIVISOR: u64 = 4;
/// The most memory that a key takes while it is added. It keeps about 18 bytes.
const KEY_BYTES: usize = 48;
/// The instructions to hash a short key, look it up and insert it.
const KEY_INSTRUCTIONS: u64 = 4000;

/// The effect on a key of a write that came after a flush. The strongest effect is the smallest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LaterWrite {
    /// A command has deleted the whole key.
    Deleted,
    /// A command has overwritten the key, or deleted it under a condition. Its arguments do not show
    /// whether it has failed, or has used the old value.
    MaybeDeleted,
    /// Any other write has named the key.
    Named,
}

impl LaterWrite {
    const ALL: [Self; 3] = [Self::Deleted, Self::MaybeDeleted, Self::Named];
}

fn field_of(db: usize, key: &[u8]) -> [u8; 8] {
    (xxh3_128_with_seed(key, db as u64) as u64).to_be_bytes()
}

/// Returns whether an undo is running, so that writes must call [`record`].
#[inline]
pub(crate) fn is_recording(state: &State) -> bool {
    !state.tables.get(TableId::Load).is_empty()
        && current_load(state)
            .is_some_and(|it| it.is_undo && matches!(it.phase, LoadPhase::Running(_)))
}

/// Returns the strongest effect on a key since the running undo began.
pub(super) fn of_key(state: &State, db: usize, key: &[u8]) -> Option<LaterWrite> {
    let (_, item) = state.keyspace.find_item(STAGING_DB, RECORD)?;
    let CollectionRef::Hash(hash) = item.record.value.as_collection()? else { return None };
    let write = hash.get(&field_of(db, key))?.first()?;
    LaterWrite::ALL.get(usize::from(*write)).copied()
}

/// Records the keys that one command has written in database `db`, as a change of its own after that
/// command. Interrupts the undo if there is no room for them, because the command must not fail.
///
/// # Errors
/// The request has exceeded its budget, or this replica must first free some of its own memory.
#[cold]
pub(crate) fn record(
    state: &mut State,
    db: usize,
    writes: &mut dyn Iterator<Item = (&[u8], LaterWrite)>,
) -> Result<()> {
    if is_injected(Canary::UndoMissesDeletion) {
        return Ok(());
    }
    let record = state.keyspace.find_item(STAGING_DB, RECORD);
    let bytes = record.map_or(0, |(_, item)| item.record.value.used_bytes());
    let keys_max = room(state, bytes as u64) / KEY_BYTES as u64;
    let (enclosing, mut added) = (state.budget().enter(), Vec::new());
    for (key, write) in writes {
        state.work().add_instructions(KEY_INSTRUCTIONS + key.len() as u64);
        if of_key(state, db, key).is_some_and(|known| known <= write) {
            continue;
        }
        if added.len() as u64 == keys_max {
            added.clear();
            end(state, LoadPhase::Interrupted);
            break;
        }
        state.budget().reserve(KEY_BYTES)?;
        added.push((write, field_of(db, key)));
    }
    if !added.is_empty() {
        let copied = (added.len() * EDIT_BYTES).min(bytes);
        state.budget().reserve(copied)?;
        add_fields(state, added);
        state.record_copied_bytes(copied);
    }
    // Otherwise the next command would share this revision, unless a read came between them, which
    // only one replica runs.
    state.end_command();
    state.budget().leave(enclosing, state.held_bytes())
}

/// Returns how many bytes a record of `bytes` may grow by.
fn room(state: &State, bytes: u64) -> u64 {
    let (limits, headroom) = (state.limits(), state.headroom());
    let share = if headroom == 0 { u64::MAX } else { headroom / HEADROOM_DIVISOR };
    let storable = limits.stored_max - limits.stored;
    let room = share.min(state.budget().available()).saturating_sub(bytes).min(storable);
    room.saturating_sub(2 * EDIT_BYTES as u64) // a key can add a leaf
}

fn add_fields(state: &mut State, mut added: Vec<(LaterWrite, [u8; 8])>) {
    added.sort_unstable_by(|one, other| other.cmp(one)); // the strongest effect is set last
    let add = |hash: &mut Hash| {
        for (write, field) in &added {
            hash.set(field, &[*write as u8]);
        }
    };
    if let Some(location) = state.keyspace.find(STAGING_DB, RECORD) {
        state.change_with_visibility(location, false, |value| {
            (add(Hash::of_mut(value).expect("the record is a hash")), true)
        });
    } else {
        let mut hash = Hash::default();
        hash.reserve(usize::MAX); // the small encoding would be scanned by every write
        add(&mut hash);
        state.set(STAGING_DB, RECORD, hash.into(), NEVER);
    }
}

/// Deletes the record.
pub(super) fn discard(state: &mut State) {
    remove_staged(state, &[RECORD]);
}
