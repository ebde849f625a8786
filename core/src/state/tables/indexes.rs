//! Creates, drops and updates search indexes.
//!
//! Each index has a row that holds its definition and the position of its backfill. While the
//! backfill can continue, the leader proposes ticks and every entry indexes a few
//! more keys. The contents of the index are derived from the row and the keys (`crate::search`).

use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::codec::{FieldReader, FieldWriter};
use super::{Row, TableId, delete_row, put_row};
use crate::base::budget::Budget;
use crate::base::canary::{Canary, is_injected};
use crate::base::cost::Work;
use crate::base::key_hash::SLOTS;
use crate::base::meter::Meter;
use crate::base::stamp::NEVER;
use crate::keyspace::Location;
use crate::search::backfill::{BACKFILL_INSTRUCTIONS, Backfill, MemoryConditions};
use crate::search::index::Index;
use crate::search::limits::UpdateLimits;
use crate::search::schema::Schema;
use crate::state::{Replicated, State};

/// The inverse of creating, dropping or replacing an index.
#[derive(Debug)]
pub(in crate::state) struct IndexUndo {
    pub(in crate::state) name: Box<[u8]>,
    pub(in crate::state) old: Option<Index>,
}

/// The row of an index.
struct IndexRow<'a> {
    backfill: Option<Backfill>,
    /// The arguments of FT.CREATE after the name.
    arguments: FieldReader<'a>,
}

impl<'a> IndexRow<'a> {
    fn decode(row: &'a Row) -> Option<Self> {
        let mut fields = FieldReader::new(&row.value);
        let (slot, keys_left) = (fields.number()? as usize, fields.number()? as usize);
        if slot >= SLOTS {
            return Some(Self { backfill: None, arguments: fields });
        }
        let unfinished = match fields.number()? {
            0 => None,
            done => Some((fields.bytes()?.into(), done as usize)),
        };
        let shortage = match fields.number()? {
            0 => None,
            key_bytes => Some(MemoryConditions {
                key_bytes,
                free_bytes: fields.number()?,
                eviction_scope: fields.number()?,
            }),
        };
        let backfill = Some(Backfill { slot: slot as u16, keys_left, unfinished, shortage });
        Some(Self { backfill, arguments: fields })
    }

    fn arguments(mut self) -> impl Iterator<Item = &'a [u8]> {
        core::iter::from_fn(move || self.arguments.bytes())
    }

    fn encode(backfill: Option<&Backfill>, arguments: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
        let (slot, keys_left) = backfill.map_or((SLOTS as u16, 0), |it| (it.slot, it.keys_left));
        let mut fields = FieldWriter::default();
        fields.number(slot.into()).number(keys_left as u64);
        if let Some(Backfill { unfinished, shortage, .. }) = backfill {
            match unfinished {
                Some((key, done)) => fields.number(*done as u64).bytes(key),
                None => fields.number(0),
            };
            match shortage {
                Some(it) => {
                    fields.number(it.key_bytes).number(it.free_bytes).number(it.eviction_scope)
                }
                None => fields.number(0),
            };
        }
        arguments.fold(&mut fields, FieldWriter::bytes).finish()
    }
}

/// Returns the FT.CREATE command of each index.
pub(crate) fn index_definitions(state: &Replicated) -> impl Iterator<Item = Vec<Vec<u8>>> {
    let rows = state.tables.get(TableId::Indexes).rows.iter();
    rows.filter_map(|(name, row)| {
        let command =
            [&b"FT.CREATE"[..], name].into_iter().chain(IndexRow::decode(row)?.arguments());
        Some(command.map(<[u8]>::to_vec).collect())
    })
}

/// Returns the current conditions for indexing the key at `location`.
fn memory_conditions(state: &Replicated, location: Location) -> MemoryConditions {
    let (limits, policy) = (state.limits(), state.settings().policy());
    MemoryConditions {
        free_bytes: limits.total_max - limits.stored,
        key_bytes: state.keyspace.item(location).used_bytes(),
        eviction_scope: match (policy.evicts(), policy.is_volatile()) {
            (false, _) => 0,
            (true, true) => 1,
            (true, false) => 2,
        },
    }
}

/// Returns whether the backfill of an index has paused because memory is full.
pub(crate) fn is_backfill_paused(state: &Replicated, index: &Index) -> bool {
    index.backfill_key(&state.keyspace).is_some_and(|location| {
        let shortage = index.backfill().and_then(|it| it.shortage);
        shortage.is_some_and(|it| it.persist(memory_conditions(state, location)))
            || state.is_full() && !is_eviction_behind(state)
    })
}

/// Returns whether the data has used half of its slack above the limit. Backfills then wait for
/// the leader to evict keys, and leave the other half to the writes of clients.
fn is_eviction_behind(state: &Replicated) -> bool {
    let (used, limit) = (state.used_bytes(), state.memory_limit());
    state.settings().policy().evicts()
        && used < state.exhausted_at
        && limit.is_some_and(|limit| used.saturating_sub(limit) > state.slack(limit) / 2)
}

pub(in crate::state) fn can_continue_backfill(state: &Replicated, index: &Index) -> bool {
    index.backfill().is_some()
        && !is_backfill_paused(state, index)
        && !(is_eviction_behind(state) && index.backfill_key(&state.keyspace).is_some())
}

/// Returns the names of the indexes whose backfill can continue.
pub(crate) fn due_backfills(state: &Replicated) -> impl Iterator<Item = &Rc<[u8]>> {
    state.indexes.iter().filter(|(_, it)| can_continue_backfill(state, it)).map(|(name, _)| name)
}

/// Creates the empty index for a row of a snapshot. Returns `None` if the row is invalid.
pub(crate) fn restore_index(
    state: &mut Replicated,
    name: &[u8],
    row: &Row,
    budget: &Budget,
) -> Option<()> {
    let mut row = IndexRow::decode(row)?;
    let mut backfill = row.backfill.take();
    if is_injected(Canary::BackfillForgetsUnfinishedKey) {
        backfill = backfill.map(|it| Backfill { unfinished: None, ..it });
    }
    let definition: Vec<_> = core::iter::once(name).chain(row.arguments()).collect();
    let schema = Schema::parse(&definition, &Meter::new(budget, &Work::default())).ok()?;
    put_index(state, name, Some(Index::new(Rc::new(schema), backfill)));
    Some(())
}

pub(in crate::state) fn put_index(
    state: &mut Replicated,
    name: &[u8],
    index: Option<Index>,
) -> Option<Index> {
    let old = state.indexes.put(name, index);
    state.keyspace.record_changed_keys(state.indexes.used_bytes() > 0);
    old
}

/// Indexes the keys that were just loaded from a snapshot.
pub(crate) fn index_restored_keys(state: &mut Replicated, budget: &Budget) {
    for location in state.keyspace.take_changed_keys().into_keys() {
        let item = state.keyspace.item(location);
        state.indexes.restore((location, &item), &UpdateLimits::new(budget, &Work::default()));
    }
}

/// Creates an index, and starts its backfill. `definition` holds the arguments of FT.CREATE,
/// starting with the name, and `schema` is parsed from it.
pub(crate) fn create_index(state: &mut State, definition: &[&[u8]], schema: Schema) {
    let (name, mut left) = (definition[0], BACKFILL_INSTRUCTIONS);
    state.replace_index(name, Some(Index::new(Rc::new(schema), Backfill::at_slot(0))));
    while state.seek_backfill(name, &mut left) {
        let start = state.work().mark();
        let Some(progress) = state.step_backfill(name) else { break };
        state.set_backfill(name, progress);
        left = left.saturating_sub(state.work().instructions_since(start));
    }
    let backfill = state.indexes.get(name).and_then(Index::backfill);
    let row = IndexRow::encode(backfill, definition[1..].iter().copied());
    put_row(state, TableId::Indexes, name, NEVER, row);
}

/// Drops an index, if it exists. The keys stay.
pub(crate) fn drop_index(state: &mut State, name: &[u8]) {
    if delete_row(state, TableId::Indexes, name).is_some() {
        state.replace_index(name, None);
    }
}

fn index_names(state: &State) -> Vec<Arc<[u8]>> {
    state.tables.get(TableId::Indexes).keys().cloned().collect()
}

/// Drops all indexes, as RediSearch does when their database is flushed.
pub(in crate::state) fn drop_indexes(state: &mut State) {
    index_names(state).iter().for_each(|name| drop_index(state, name));
}

/// Empties all indexes and restarts their backfills. Call this before their database is swapped.
pub(in crate::state) fn restart_indexes(state: &mut State) {
    for name in index_names(state) {
        let before = state.held_bytes();
        let schema = state.indexes.get(&name).map(|index| Rc::clone(index.schema()));
        state.replace_index(&name, schema.map(|schema| Index::new(schema, Backfill::at_slot(0))));
        save_backfill(state, &name);
        if !state.budget().try_reserve(state.held_bytes().saturating_sub(before) as usize) {
            break;
        }
    }
}

/// Returns the progress to set if a backfill must pause until the current conditions have improved.
pub(crate) fn paused_backfill(state: &State, name: &[u8]) -> Option<Backfill> {
    let index = state.indexes.get(name)?;
    let shortage = Some(memory_conditions(state, index.backfill_key(&state.keyspace)?));
    Some(Backfill { shortage, ..index.backfill()?.clone() })
}

/// Writes the progress of a backfill to its row.
pub(crate) fn save_backfill(state: &mut State, name: &[u8]) {
    let row = state.tables.get(TableId::Indexes).get(name).and_then(IndexRow::decode);
    let arguments = row.expect("every index has a valid row").arguments();
    let value = IndexRow::encode(state.indexes.get(name).and_then(Index::backfill), arguments);
    state.work().add_bytes(16 * (name.len() + value.len()));
    put_row(state, TableId::Indexes, name, NEVER, value);
}
