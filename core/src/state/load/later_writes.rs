//! Records what clients write while an undo runs. The tool knows the earlier writes from its replay,
//! but it cannot see one that arrives just before its own command. Without this record, it would bring
//! back a session that was revoked at that moment.
//!
//! The record is a hash in the staging database, so snapshots, digests and rollback cover it. It has a
//! field for each key, and for each element that was removed by name.

use alloc::vec::Vec;

use super::{
    ElementId, KeyId, KeyUses, KeyWrites, LaterWrite, LoadPhase, RecordedWrite, end, remove_staged,
};
use crate::base::budget::EDIT_BYTES;
use crate::base::canary::{Canary, is_injected};
use crate::base::error::Result;
use crate::base::stamp::NEVER;
use crate::keyspace::STAGING_DB;
use crate::state::State;
use crate::state::local::writes::COMMAND_EFFECTS_MAX;
use crate::state::tables::TableId;
use crate::state::tables::load::current_load;
use crate::types::Hash;
use crate::types::value::{CollectionRef, CollectionVariant};

/// The name of the record in the staging database.
const RECORD: &[u8] = b"{}w";
/// The record may take `1 / HEADROOM_DIVISOR` of the headroom, so that a stalled tool cannot fill the
/// memory.
const HEADROOM_DIVISOR: u64 = 4;
/// The most memory that a field takes while it is added. It keeps about 18 bytes.
const FIELD_BYTES: usize = 48;
/// The instructions to hash a short key, look it up and insert it.
const FIELD_INSTRUCTIONS: u64 = 4000;
const EFFECTS: [LaterWrite; 4] =
    [LaterWrite::Deleted, LaterWrite::MaybeDeleted, LaterWrite::Named, LaterWrite::Read];

/// A change to one field of the record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Addition {
    Key(KeyWrites),
    /// This many more copies of an element were removed.
    Removed(u8),
    /// This many were removed before the record began. Each part of a value can say so again.
    RemovedBefore(u8),
}

type Field = [u8; 8];

impl Addition {
    /// Returns the new value of a field that has `old`.
    fn value(self, old: Option<&[u8]>) -> Vec<u8> {
        let [copies, before] = old.and_then(<[u8]>::first_chunk).copied().unwrap_or([0; 2]);
        match self {
            Self::Key(new) => {
                let KeyWrites { effect, uses } = old.and_then(decode).map_or(new, |it| it.and(new));
                [effect as u8].into_iter().chain((!uses.is_empty()).then(|| uses.bits())).collect()
            }
            Self::Removed(more) => [copies.saturating_add(more), before].into(),
            Self::RemovedBefore(before) => [copies, before].into(),
        }
    }
}

fn decode(value: &[u8]) -> Option<KeyWrites> {
    let uses = KeyUses::from_bits_retain(value.get(1).copied().unwrap_or(0));
    Some(KeyWrites { effect: *EFFECTS.get(usize::from(*value.first()?))?, uses })
}

/// Returns whether an undo is running, so that writes must call [`record`].
#[inline]
pub(crate) fn is_recording(state: &State) -> bool {
    !state.tables.get(TableId::Load).is_empty()
        && current_load(state)
            .is_some_and(|it| it.is_undo && matches!(it.phase, LoadPhase::Running(_)))
}

fn value_of(state: &State, field: Field) -> Option<&[u8]> {
    let (_, item) = state.keyspace.find_item(STAGING_DB, RECORD)?;
    let CollectionRef::Hash(hash) = item.record.value.as_collection()? else { return None };
    hash.get(&field)
}

/// Returns what has happened to a key since the running undo began.
pub(super) fn of_key(state: &State, db: usize, key: &[u8]) -> Option<KeyWrites> {
    state.keyspace.find(STAGING_DB, RECORD)?;
    decode(value_of(state, KeyId::new(db as u64, key).hash)?)
}

/// Returns how many copies of an element were removed since the flush.
pub(super) fn removed_copies(state: &State, element: ElementId) -> u8 {
    value_of(state, element.0).unwrap_or_default().iter().copied().fold(0, u8::saturating_add)
}

/// Records the effects of one command, as a change of its own after that command. Interrupts the undo
/// if there is no room for them, because the command must not fail.
///
/// # Errors
/// The request has exceeded its budget, or this replica must first free some of its own memory.
pub(crate) fn record(state: &mut State, effects: &[RecordedWrite]) -> Result<()> {
    let additions = effects.iter().filter_map(|effect| match *effect {
        RecordedWrite::Key(key, writes) => Some((Addition::Key(writes), key.hash, 0)),
        RecordedWrite::Removal(_, element, copies) => {
            Some((Addition::Removed(copies), element.0, 0))
        }
        _ => None,
    });
    let is_complete = additions.clone().count() <= COMMAND_EFFECTS_MAX;
    record_command(state, is_complete.then_some(&mut additions.clone()))
}

/// Like [`record`], for the declared keys of a command in database `db`.
///
/// # Errors
/// See [`record`].
pub(crate) fn record_declared(
    state: &mut State,
    db: usize,
    writes: &mut dyn Iterator<Item = (&[u8], LaterWrite)>,
) -> Result<()> {
    let mut additions = writes.map(|(key, write)| {
        (Addition::Key(write.into()), KeyId::new(db as u64, key).hash, key.len())
    });
    record_command(state, Some(&mut additions))
}

/// Each addition comes with its field, and with a number of bytes whose work is charged.
type Additions<'a> = &'a mut dyn Iterator<Item = (Addition, Field, usize)>;

/// `additions` is `None` if the command has too many.
fn record_command(state: &mut State, additions: Option<Additions<'_>>) -> Result<()> {
    if is_injected(Canary::UndoMissesDeletion) {
        return Ok(());
    }
    let (fields_max, enclosing) = (room(state), state.budget().enter());
    if !additions.map_or(Ok(false), |additions| add(state, additions, fields_max))? {
        end(state, LoadPhase::Interrupted);
    }
    // Otherwise the next command would share this revision, unless a read came between them, which
    // only one replica runs.
    state.end_command();
    state.budget().leave(enclosing, state.held_bytes())
}

/// Records the elements of `key` that the tool has seen removed (see [`super::KeyHeader::removed`]).
/// Returns whether there was room for them.
pub(super) fn record_earlier_removals(state: &mut State, key: KeyId, removed: &[u8]) -> bool {
    let elements = removed.as_chunks::<9>().0.iter();
    let elements =
        elements.map(|&[field @ .., copies]| (Addition::RemovedBefore(copies), field, 0));
    let writes = KeyWrites { effect: LaterWrite::Read, uses: KeyUses::HAS_REMOVALS };
    let fields_max = room(state);
    add(state, &mut elements.chain([(Addition::Key(writes), key.hash, 0)]), fields_max) == Ok(true)
}

/// Changes nothing and returns false if more than `fields_max` fields would change.
fn add(state: &mut State, additions: Additions<'_>, fields_max: u64) -> Result<bool> {
    let mut added = Vec::new();
    for (addition, field, bytes) in additions {
        state.work().add_instructions(FIELD_INSTRUCTIONS + bytes as u64);
        if value_of(state, field).is_some_and(|old| addition.value(Some(old)) == old) {
            continue;
        }
        if added.len() as u64 == fields_max {
            return Ok(false);
        }
        state.budget().reserve(FIELD_BYTES)?;
        added.push((addition, field));
    }
    if !added.is_empty() {
        let copied = (added.len() * EDIT_BYTES).min(record_bytes(state));
        state.budget().reserve(copied)?;
        set_fields(state, added);
        state.record_copied_bytes(copied);
    }
    Ok(true)
}

fn record_bytes(state: &State) -> usize {
    let record = state.keyspace.find_item(STAGING_DB, RECORD);
    record.map_or(0, |(_, item)| item.record.value.used_bytes())
}

/// Returns how many fields the record may grow by.
fn room(state: &State) -> u64 {
    let (limits, headroom) = (state.limits(), state.headroom());
    let share = if headroom == 0 { u64::MAX } else { headroom / HEADROOM_DIVISOR };
    let storable = limits.stored_max - limits.stored;
    let room = share.min(state.budget().available()).saturating_sub(record_bytes(state) as u64);
    // A field can add a leaf.
    room.min(storable).saturating_sub(2 * EDIT_BYTES as u64) / FIELD_BYTES as u64
}

fn set_fields(state: &mut State, mut added: Vec<(Addition, Field)>) {
    added.sort_unstable_by(|one, other| other.cmp(one)); // the order decides the size of the tree
    let add = |hash: &mut Hash| {
        for (addition, field) in &added {
            let value = addition.value(hash.as_ref().get(field));
            hash.set(field, &value);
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
