//! Creates, drops and updates search indexes.
//!
//! Each index has a row that holds its definition and the position of its backfill. While the
//! backfill is incomplete, the row is due, so the leader proposes ticks and every entry indexes a few
//! more keys. The contents of the index are derived from the row and the keys (`crate::search`).

use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::codec::{FieldReader, FieldWriter};
use super::{Row, TableId};
use crate::base::budget::Budget;
use crate::base::cost::{BYTES_PER_INSTRUCTION, EXCESS_MAX, INSTRUCTIONS_PER_SECOND, Work};
use crate::base::key_hash::SLOTS;
use crate::base::meter::Meter;
use crate::base::stamp::NEVER;
use crate::search::index::{Backfill, Index};
use crate::search::limits::UpdateLimits;
use crate::search::schema::Schema;
use crate::state::undo::Undo;
use crate::state::{Replicated, State};

/// The work that one entry spends on backfills, about two milliseconds.
const BACKFILL_INSTRUCTIONS: u64 = INSTRUCTIONS_PER_SECOND / 500;
/// How long a backfill pauses when memory is full, in milliseconds.
const PAUSE_MS: u64 = 1000;

const _: () = assert!(
    BACKFILL_INSTRUCTIONS * BYTES_PER_INSTRUCTION > 16 * 16 * SLOTS as u64,
    "one entry can finish the backfills of several indexes over few keys"
);

/// The inverse of creating, dropping or replacing an index.
#[derive(Debug)]
pub(in crate::state) struct IndexUndo {
    name: Box<[u8]>,
    pub(in crate::state) old: Option<Index>,
}

/// The row of an index.
struct IndexRow<'a> {
    backfill: Option<Backfill>,
    /// The arguments of FT.CREATE, starting with the name.
    definition: Vec<&'a [u8]>,
}

impl<'a> IndexRow<'a> {
    fn decode(name: &'a [u8], row: &'a Row) -> Option<Self> {
        let mut fields = FieldReader::new(&row.value);
        let (slot, keys_left) = (fields.number()? as usize, fields.number()? as usize);
        let definition =
            core::iter::once(name).chain(core::iter::from_fn(|| fields.bytes())).collect();
        let backfill = (slot < SLOTS).then_some(Backfill { slot: slot as u16, keys_left });
        Some(Self { backfill, definition })
    }

    fn encode(&self) -> Vec<u8> {
        let (slot, keys_left) =
            self.backfill.map_or((SLOTS as u16, 0), |it| (it.slot, it.keys_left));
        let mut fields = FieldWriter::default();
        fields.number(slot.into()).number(keys_left as u64);
        self.definition[1..].iter().fold(&mut fields, |fields, arg| fields.bytes(arg)).finish()
    }
}

impl Replicated {
    /// Returns the FT.CREATE command of each index.
    pub fn index_definitions(&self) -> impl Iterator<Item = Vec<Vec<u8>>> {
        let rows = self.tables.get(TableId::Indexes).rows.iter();
        rows.filter_map(|(name, row)| IndexRow::decode(name, row)).map(|row| {
            core::iter::once(&b"FT.CREATE"[..]).chain(row.definition).map(<[u8]>::to_vec).collect()
        })
    }

    /// Returns whether the backfill of an index has paused because memory is full.
    pub(crate) fn is_backfill_paused(&self, name: &[u8]) -> bool {
        let row = self.tables.get(TableId::Indexes).get(name);
        row.is_some_and(|row| row.deadline != NEVER && row.deadline > self.stamp.time.0)
    }

    /// Creates the empty index for a row of a snapshot. Returns `None` if the row is invalid.
    pub(crate) fn restore_index(&mut self, name: &[u8], row: &Row) -> Option<()> {
        let (row, budget, work) =
            (IndexRow::decode(name, row)?, Budget::default(), Work::default());
        let schema = Schema::parse(&row.definition, &Meter::new(&budget, &work)).ok()?;
        self.put_index(name, Some(Index::new(Rc::new(schema), row.backfill)));
        Some(())
    }

    fn put_index(&mut self, name: &[u8], index: Option<Index>) -> Option<Index> {
        let old = self.indexes.put(name, index);
        self.keyspace.record_changed_keys(self.indexes.used_bytes() > 0);
        old
    }

    /// Makes the indexes agree with the keys that have changed. If the budget or the limit on
    /// work is exceeded, some stay outdated until the rollback of the request updates them.
    #[inline(never)]
    pub(crate) fn update_indexes(&mut self, budget: &Budget, work: &Work, work_max: u64) {
        let keys = self.keyspace.take_changed_keys();
        let limits = UpdateLimits::new(budget, work, work_max);
        budget.try_reserve_temporary(keys.iter().map(|(key, _)| key.len()).sum());
        for (key, change) in keys {
            let before = self.indexes.used_bytes();
            let update = || self.indexes.update(&self.keyspace, (&key, change), &limits);
            if budget.temporarily(update).is_err() {
                break;
            }
            budget.try_reserve(self.indexes.used_bytes().saturating_sub(before) as usize);
        }
    }
}

impl State {
    /// Updates the indexes after a command, within the budget of its request.
    #[inline]
    pub(crate) fn update_indexes_for_command(&mut self) {
        if self.keyspace.has_changed_keys() {
            self.mutate(|state| {
                state.replicated.update_indexes(
                    &state.pending.budget,
                    &state.pending.work,
                    EXCESS_MAX,
                );
            });
        }
    }

    /// Updates the indexes after changes that cannot fail: expiry, eviction and rollback.
    #[inline]
    pub(crate) fn update_indexes_without_limit(&mut self) {
        if self.keyspace.has_changed_keys() {
            self.mutate(|state| {
                state.replicated.update_indexes(&Budget::default(), &state.pending.work, u64::MAX);
            });
        }
    }

    /// Creates an index, and runs the first step of its backfill. `definition` holds the arguments of
    /// FT.CREATE, starting with the name, and `schema` is parsed from it.
    pub(crate) fn create_index(&mut self, definition: &[&[u8]], schema: Schema) {
        let (name, budget) = (definition[0], Rc::clone(self.budget()));
        let row = IndexRow { backfill: Backfill::at_slot(0), definition: definition.to_vec() };
        self.put_row(TableId::Indexes, name, self.stamp.time.0, row.encode());
        self.replace_index(name, Some(Index::new(Rc::new(schema), Backfill::at_slot(0))));
        self.step_backfill(name, &budget, self.work().mark());
    }

    /// Drops an index, if it exists. The keys stay.
    pub(crate) fn drop_index(&mut self, name: &[u8]) {
        if self.delete_row(TableId::Indexes, name).is_some() {
            self.replace_index(name, None);
        }
    }

    fn index_names(&self) -> Vec<Arc<[u8]>> {
        self.tables.get(TableId::Indexes).rows.keys().cloned().collect()
    }

    /// Drops all indexes, as RediSearch does when their database is flushed.
    pub(in crate::state) fn drop_indexes(&mut self) {
        self.index_names().iter().for_each(|name| self.drop_index(name));
    }

    /// Empties all indexes and restarts their backfills. Call this before their database is swapped.
    pub(in crate::state) fn restart_indexes(&mut self) {
        for name in self.index_names() {
            let schema = self.indexes.get(&name).map(|index| Rc::clone(index.schema()));
            self.replace_index(
                &name,
                schema.map(|schema| Index::new(schema, Backfill::at_slot(0))),
            );
            self.save_backfill(&name, 0);
        }
    }

    fn replace_index(&mut self, name: &[u8], index: Option<Index>) {
        self.mutate(|Self { replicated, pending, .. }| {
            let old = replicated.put_index(name, index);
            pending.undo.push(Undo::Index(Box::new(IndexUndo { name: name.into(), old })));
        });
    }

    pub(in crate::state) fn undo_index(&mut self, IndexUndo { name, old }: IndexUndo) {
        let created = self.replicated.put_index(&name, old);
        self.local.lazy_free.add_indexes(created);
    }

    /// Continues the backfills that are due. Must be called between requests.
    pub(crate) fn continue_backfills(&mut self) {
        let due: Vec<_> =
            self.tables.get(TableId::Indexes).due(self.stamp.time.0).cloned().collect();
        let start = self.work().mark();
        for name in due {
            if self.work().instructions_since(start) >= BACKFILL_INSTRUCTIONS {
                break;
            }
            let (limits, budget) = (self.limits(), Budget::default());
            budget.start(limits.stored, if self.is_full() { 0 } else { limits.stored_max });
            self.step_backfill(&name, &budget, start);
        }
        self.commit();
    }

    /// Indexes keys until the work since the mark `start` reaches the limit of an entry.
    fn step_backfill(&mut self, name: &[u8], budget: &Budget, start: u64) {
        let outcome = self.mutate(|Self { replicated, pending, .. }| {
            let is_done = || pending.work.instructions_since(start) >= BACKFILL_INSTRUCTIONS;
            replicated.indexes.backfill(
                name,
                &replicated.keyspace,
                &UpdateLimits::new(budget, &pending.work, u64::MAX),
                &is_done,
            )
        });
        self.save_backfill(name, if outcome.is_ok() { 0 } else { PAUSE_MS });
    }

    /// Writes the position of a backfill to its row. An incomplete one is due after `pause_ms`.
    fn save_backfill(&mut self, name: &[u8], pause_ms: u64) {
        let backfill = self.indexes.get(name).and_then(Index::backfill);
        let row =
            self.tables.get(TableId::Indexes).get(name).and_then(|row| IndexRow::decode(name, row));
        let value = IndexRow { backfill, ..row.expect("every index has a valid row") }.encode();
        let deadline = if backfill.is_some() { self.deadline_after(pause_ms) } else { NEVER };
        self.put_row(TableId::Indexes, name, deadline, value);
    }
}
