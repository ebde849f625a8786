//! Creates, drops and updates search indexes.
//!
//! Each index has a row that holds its definition and the position of its backfill. While the
//! backfill can continue, the leader proposes ticks and every entry indexes a few
//! more keys. Aliases and the centers of vector fields have rows of their own. The contents of the
//! index are derived from the rows and the keys (`crate::search`).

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
use crate::search::index::Index;
use crate::search::index::backfill::{Backfill, MemoryConditions};
use crate::search::indexes::Center;
use crate::search::limits::{UpdateCause, UpdateLimits};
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
                needed_bytes: fields.number()?,
            }),
        };
        let has_failed = fields.number()? != 0;
        let backfill =
            Some(Backfill { slot: slot as u16, keys_left, unfinished, shortage, has_failed });
        Some(Self { backfill, arguments: fields })
    }

    fn arguments(mut self) -> impl Iterator<Item = &'a [u8]> {
        core::iter::from_fn(move || self.arguments.bytes())
    }

    fn encode(backfill: Option<&Backfill>, arguments: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
        let (slot, keys_left) = backfill.map_or((SLOTS as u16, 0), |it| (it.slot, it.keys_left));
        let mut fields = FieldWriter::default();
        fields.number(slot.into()).number(keys_left as u64);
        if let Some(Backfill { unfinished, shortage, has_failed, .. }) = backfill {
            match unfinished {
                Some((key, done)) => fields.number(*done as u64).bytes(key),
                None => fields.number(0),
            };
            match shortage {
                Some(it) => {
                    fields.number(it.key_bytes).number(it.free_bytes).number(it.needed_bytes)
                }
                None => fields.number(0),
            };
            fields.number((*has_failed).into());
        }
        arguments.fold(&mut fields, FieldWriter::bytes).finish()
    }
}

/// Returns the arguments of FT.CREATE for an index, starting with its name.
pub(crate) fn index_definition<'s>(
    state: &'s Replicated,
    name: &'s [u8],
) -> impl Iterator<Item = &'s [u8]> {
    let row = state.tables.get(TableId::Indexes).get(name).and_then(IndexRow::decode);
    [name].into_iter().chain(row.expect("every index has a valid row").arguments())
}

/// Returns the FT.CREATE command of each index.
pub(crate) fn index_definitions(state: &Replicated) -> impl Iterator<Item = Vec<Vec<u8>>> {
    state.tables.get(TableId::Indexes).keys().map(|name| {
        [&b"FT.CREATE"[..]]
            .into_iter()
            .chain(index_definition(state, name))
            .map(Vec::from)
            .collect()
    })
}

/// Returns the FT.ALIASADD command of each alias.
pub(crate) fn alias_definitions(state: &Replicated) -> impl Iterator<Item = Vec<Vec<u8>>> {
    let rows = state.tables.get(TableId::IndexAliases).rows.iter();
    rows.map(|(alias, row)| [&b"FT.ALIASADD"[..], alias, &row.value].map(Vec::from).into())
}

/// Returns the name of the index that has an alias.
pub(crate) fn index_of_alias<'s>(state: &'s Replicated, alias: &[u8]) -> Option<&'s [u8]> {
    state.tables.get(TableId::IndexAliases).get(alias).map(|row| &row.value[..])
}

/// Points an alias at an index, or removes it if `index` is `None`.
pub(crate) fn set_alias(state: &mut State, alias: &[u8], index: Option<&[u8]>) {
    match index {
        Some(index) => put_row(state, TableId::IndexAliases, alias, NEVER, index.into()),
        None => drop(delete_row(state, TableId::IndexAliases, alias)),
    }
}

fn center_key(name: &[u8], field: usize) -> Vec<u8> {
    [name, &[field as u8]].concat()
}

/// Writes a center to its row. The definition of the index has paid for the memory.
pub(crate) fn save_center(state: &mut State, Center { index, field, bytes }: Center) {
    state.work().add_bytes(16 * bytes.len());
    put_row(state, TableId::IndexCenters, &center_key(&index, field), NEVER, bytes);
}

/// Gives an empty index the center in a row of a snapshot. Returns `None` if the row is invalid.
pub(crate) fn restore_center(state: &mut Replicated, key: &[u8], row: &Row) -> Option<()> {
    let (field, name) = key.split_last()?;
    state.indexes.get(name)?;
    state.indexes.change(name, |_, index| index.restore_center((*field).into(), &row.value))
}

/// Replaces the contents of an index with empty ones for `schema`, or removes them.
pub(in crate::state) fn reset_index(state: &mut State, name: &[u8], schema: Option<Rc<Schema>>) {
    let old = state.indexes.get(name).map(|index| Rc::clone(index.schema()));
    for (field, _) in old.iter().flat_map(|old| old.quantized_fields()) {
        state.work().read(name);
        delete_row(state, TableId::IndexCenters, &center_key(name, field));
    }
    state.replace_index(name, schema.map(|schema| Index::new(schema, Backfill::at_slot(0))));
}

/// Returns the memory that a step of a backfill may use.
fn step_bytes_max(state: &Replicated) -> u64 {
    let limits = state.limits();
    limits.total_max - limits.stored
}

/// Returns the size of the key that a backfill indexes next.
fn backfill_key_bytes(state: &Replicated, index: &Index) -> Option<u64> {
    index.backfill_key(&state.keyspace).map(|location| state.keyspace.item(location).used_bytes())
}

/// Returns the free memory with which a backfill should repeat a step that did not fit, if eviction
/// can provide it. The full need of the step is unknown, so the memory grows by half each time.
fn room_for_backfill(state: &Replicated, index: &Index) -> Option<u64> {
    let (shortage, key_bytes) = (index.backfill()?.shortage?, backfill_key_bytes(state, index)?);
    let room =
        shortage.needed_bytes.max(shortage.free_bytes.saturating_add(shortage.free_bytes / 2));
    let room = room.min(state.free_bytes().saturating_add(state.evictable_bytes()));
    let helps = shortage.persist(0, key_bytes) && !shortage.persist(room, key_bytes);
    (helps && room >= shortage.needed_bytes && state.total_bytes_max().is_some()).then_some(room)
}

/// Returns the memory that the leader must keep free for the backfills, in bytes.
pub(in crate::state) fn room_for_backfills(state: &Replicated) -> u64 {
    state.indexes.unfinished().filter_map(|(_, it)| room_for_backfill(state, it)).max().unwrap_or(0)
}

/// Returns whether the backfill of an index has paused because memory is full.
pub(crate) fn is_backfill_paused(state: &Replicated, index: &Index) -> bool {
    backfill_key_bytes(state, index).is_some_and(|key_bytes| {
        let shortage = index.backfill().and_then(|it| it.shortage);
        let lacks_memory = shortage.is_some_and(|it| it.persist(step_bytes_max(state), key_bytes));
        lacks_memory && room_for_backfill(state, index).is_none() || state.is_full()
    })
}

/// Returns whether the data has used half of its slack above the limit. Backfills then wait for
/// the leader to evict keys, and leave the other half to the writes of clients.
fn is_eviction_behind(state: &Replicated) -> bool {
    let (used, limit) = (state.used_bytes(), state.memory_limit());
    state.settings().policy().evicts()
        && limit.is_some_and(|limit| used.saturating_sub(limit) > state.slack(limit) / 2)
}

pub(in crate::state) fn can_continue_backfill(state: &Replicated, index: &Index) -> bool {
    index.backfill().is_some_and(|it| !it.has_failed)
        && !is_backfill_paused(state, index)
        && room_for_backfill(state, index).is_none_or(|room| room <= step_bytes_max(state))
        && !(is_eviction_behind(state) && index.backfill_key(&state.keyspace).is_some())
}

/// Returns the names of the indexes whose backfill can continue.
pub(crate) fn due_backfills(state: &Replicated) -> impl Iterator<Item = &Rc<[u8]>> {
    state
        .indexes
        .unfinished()
        .filter(|(_, it)| can_continue_backfill(state, it))
        .map(|(name, _)| name)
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
        let work = Work::default();
        let limits = UpdateLimits::new(budget, &work, state.level, UpdateCause::Build);
        state.indexes.restore((location, &item), &limits);
    }
}

/// Creates or replaces an index, and starts its backfill. `definition` holds the arguments of FT.CREATE,
/// starting with the name, and `schema` is parsed from it. The backfill runs for `left` instructions now.
pub(crate) fn create_index(state: &mut State, definition: &[&[u8]], schema: Schema, mut left: u64) {
    let name = definition[0];
    reset_index(state, name, Some(Rc::new(schema)));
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

/// Drops an index and its aliases, if it exists. The keys stay.
pub(crate) fn drop_index(state: &mut State, name: &[u8]) {
    if delete_row(state, TableId::Indexes, name).is_some() {
        reset_index(state, name, None);
        let rows = state.tables.get(TableId::IndexAliases).rows.iter();
        state.work().add_bytes(rows.len() * (32 + name.len() / 8));
        let aliases: Vec<_> =
            rows.filter(|(_, row)| *row.value == name).map(|it| Arc::clone(it.0)).collect();
        aliases.iter().for_each(|alias| set_alias(state, alias, None));
    }
}

pub(super) fn index_names(state: &State) -> Vec<Arc<[u8]>> {
    state.tables.get(TableId::Indexes).keys().cloned().collect()
}

/// Drops all indexes, as RediSearch does when their database is flushed.
pub(in crate::state) fn drop_indexes(state: &mut State) {
    index_names(state).iter().for_each(|name| drop_index(state, name));
}

/// Empties all indexes and restarts their backfills. Call this before their database is swapped
/// or flushed.
pub(in crate::state) fn restart_indexes(state: &mut State) {
    for name in index_names(state) {
        let before = state.held_bytes();
        let schema = state.indexes.get(&name).map(|index| Rc::clone(index.schema()));
        reset_index(state, &name, schema);
        save_backfill(state, &name);
        if !state.budget().try_reserve(state.held_bytes().saturating_sub(before) as usize) {
            break;
        }
    }
}

/// Returns the progress to set if a backfill must pause until the current conditions have improved.
pub(crate) fn paused_backfill(state: &State, name: &[u8]) -> Option<Backfill> {
    let index = state.indexes.get(name)?;
    let shortage = Some(MemoryConditions {
        free_bytes: step_bytes_max(state),
        key_bytes: backfill_key_bytes(state, index)?,
        needed_bytes: state.budget().needed().unwrap_or(0).saturating_sub(state.stored_bytes()),
    });
    Some(Backfill { shortage, ..index.backfill()?.clone() })
}

/// Writes the progress of a backfill to its row.
pub(crate) fn save_backfill(state: &mut State, name: &[u8]) {
    let arguments = index_definition(state, name).skip(1);
    let value = IndexRow::encode(state.indexes.get(name).and_then(Index::backfill), arguments);
    state.work().add_bytes(16 * (name.len() + value.len()));
    put_row(state, TableId::Indexes, name, NEVER, value);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::search::index::backfill::BACKFILL_INSTRUCTIONS;
    use crate::types::json::{Json, Node};
    use crate::types::value::Value;

    #[test]
    fn panic_in_a_backfill_fails_only_its_index() {
        let (mut state, budget, work) = (State::default(), Budget::unlimited(), Work::default());
        let meter = &Meter::new(&budget, &work);
        let document = Json::new(&Node::parse(b"[1]", meter).unwrap(), meter).unwrap();
        state.budget().start(0, u64::MAX);
        state.set(0, b"key", Value::Json(document), NEVER);
        for (name, is_damaged) in [("damaged", true), ("intact", false)] {
            let definition = [name, "ON", "JSON", "SCHEMA", "$", "NUMERIC"].map(str::as_bytes);
            let mut schema = Schema::parse(&definition, meter).unwrap();
            schema.fields.retain(|_| !is_damaged); // a step divides by their number
            create_index(&mut state, &definition, schema, BACKFILL_INSTRUCTIONS);
            state.commit();
            let row = state.tables.get(TableId::Indexes).get(definition[0]).unwrap();
            let stored = IndexRow::decode(row).unwrap().backfill.map(|it| it.has_failed);
            assert_eq!(stored, is_damaged.then_some(true));
        }
        assert_eq!(due_backfills(&state).count(), 0);
    }
}
