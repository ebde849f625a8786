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
use super::{Row, TableId};
use crate::base::budget::Budget;
use crate::base::canary::{Canary, is_injected};
use crate::base::cost::Work;
use crate::base::key_hash::SLOTS;
use crate::base::meter::Meter;
use crate::base::stamp::NEVER;
use crate::keyspace::Location;
use crate::keyspace::changed_keys::INDEXED_DB;
use crate::search::backfill::{BACKFILL_INSTRUCTIONS, Backfill, MemoryConditions};
use crate::search::index::{DocumentUndo, Index};
use crate::search::limits::UpdateLimits;
use crate::search::schema::Schema;
use crate::spec::Categories;
use crate::state::undo::Undo;
use crate::state::{Replicated, State};

/// The inverse of creating, dropping or replacing an index.
#[derive(Debug)]
pub(in crate::state) struct IndexUndo {
    name: Box<[u8]>,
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

impl Replicated {
    /// Returns the FT.CREATE command of each index.
    pub fn index_definitions(&self) -> impl Iterator<Item = Vec<Vec<u8>>> {
        let rows = self.tables.get(TableId::Indexes).rows.iter();
        rows.filter_map(|(name, row)| {
            let command =
                [&b"FT.CREATE"[..], name].into_iter().chain(IndexRow::decode(row)?.arguments());
            Some(command.map(<[u8]>::to_vec).collect())
        })
    }

    /// Returns the current conditions for indexing the key at `location`.
    fn memory_conditions(&self, location: Location) -> MemoryConditions {
        let (limits, policy) = (self.limits(), self.settings().policy());
        MemoryConditions {
            free_bytes: limits.total_max - limits.stored,
            key_bytes: self.keyspace.item(location).used_bytes(),
            eviction_scope: match (policy.evicts(), policy.is_volatile()) {
                (false, _) => 0,
                (true, true) => 1,
                (true, false) => 2,
            },
        }
    }

    /// Returns whether the backfill of an index has paused because memory is full.
    pub(crate) fn is_backfill_paused(&self, index: &Index) -> bool {
        index.backfill_key(&self.keyspace).is_some_and(|location| {
            let shortage = index.backfill().and_then(|it| it.shortage);
            shortage.is_some_and(|it| it.persist(self.memory_conditions(location)))
                || self.is_full() && !self.is_eviction_behind()
        })
    }

    /// Returns whether the data has used half of its slack above the limit. Backfills then wait for
    /// the leader to evict keys, and leave the other half to the writes of clients.
    fn is_eviction_behind(&self) -> bool {
        let (used, limit) = (self.used_bytes(), self.memory_limit());
        self.settings().policy().evicts()
            && used < self.exhausted_at
            && limit.is_some_and(|limit| used.saturating_sub(limit) > self.slack(limit) / 2)
    }

    fn can_continue_backfill(&self, index: &Index) -> bool {
        index.backfill().is_some()
            && !self.is_backfill_paused(index)
            && !(self.is_eviction_behind() && index.backfill_key(&self.keyspace).is_some())
    }

    /// Returns the names of the indexes whose backfill can continue.
    pub(crate) fn due_backfills(&self) -> impl Iterator<Item = &Rc<[u8]>> {
        self.indexes.iter().filter(|(_, it)| self.can_continue_backfill(it)).map(|(name, _)| name)
    }

    /// Creates the empty index for a row of a snapshot. Returns `None` if the row is invalid.
    pub(crate) fn restore_index(&mut self, name: &[u8], row: &Row, budget: &Budget) -> Option<()> {
        let mut row = IndexRow::decode(row)?;
        let mut backfill = row.backfill.take();
        if is_injected(Canary::BackfillForgetsUnfinishedKey) {
            backfill = backfill.map(|it| Backfill { unfinished: None, ..it });
        }
        let definition: Vec<_> = core::iter::once(name).chain(row.arguments()).collect();
        let schema = Schema::parse(&definition, &Meter::new(budget, &Work::default())).ok()?;
        self.put_index(name, Some(Index::new(Rc::new(schema), backfill)));
        Some(())
    }

    fn put_index(&mut self, name: &[u8], index: Option<Index>) -> Option<Index> {
        let old = self.indexes.put(name, index);
        self.keyspace.record_changed_keys(self.indexes.used_bytes() > 0);
        old
    }

    /// Indexes the keys that were just loaded from a snapshot.
    pub(crate) fn index_restored_keys(&mut self, budget: &Budget) {
        for location in self.keyspace.take_changed_keys().into_keys() {
            let item = self.keyspace.item(location);
            self.indexes.restore((location, &item), &UpdateLimits::new(budget, &Work::default()));
        }
    }
}

impl State {
    /// Updates the indexes after a command, within the budget of its request.
    #[inline]
    pub(crate) fn update_indexes_for_command(&mut self, categories: Categories, argv: &[&[u8]]) {
        if self.keyspace.has_changed_keys() {
            // A hash command sets only the fields that it names after its key.
            self.update_indexes(argv.get(2..).filter(|_| categories.contains(Categories::HASH)));
        }
    }

    #[inline(never)]
    fn update_indexes(&mut self, written: Option<&[&[u8]]>) {
        self.mutate(
            |Self { replicated: Replicated { keyspace, indexes, .. }, pending, .. }| {
                let (budget, undo, first) =
                    (&pending.budget, &mut pending.undo, pending.first_revision);
                let limits = UpdateLimits::new(budget, &pending.work);
                for (location, change) in keyspace.take_changed_keys() {
                    let (item, before) =
                        (keyspace.item(location), indexes.used_bytes() + undo.bytes());
                    let outcome = budget.temporarily(|| {
                        indexes.update(
                            (location, &item),
                            (change, written),
                            &limits,
                            &mut |name, it| {
                                undo.push_document(name, it, first);
                            },
                        )
                    });
                    let growth = (indexes.used_bytes() + undo.bytes()).saturating_sub(before);
                    if outcome.is_err() || !budget.try_reserve(growth as usize) {
                        break;
                    }
                }
            },
        );
    }

    /// Removes a key that was just deleted at `location` from the indexes.
    #[inline]
    pub(in crate::state) fn remove_from_indexes(
        &mut self,
        location: Location,
        key: &[u8],
        can_undo: bool,
    ) {
        let Self { replicated: Replicated { keyspace, indexes, .. }, pending, .. } = self;
        if indexes.used_bytes() > 0 && location.db == INDEXED_DB {
            indexes.remove(keyspace, (location, key), &pending.work, &mut |name, undo| {
                if can_undo {
                    pending.undo.push_document(name, undo, pending.first_revision);
                }
            });
        }
    }

    /// Updates the indexes after changes that no command has made. Such a change can only remove
    /// indexed data: hash fields expire, or a feed or a queue replaces an expired key.
    #[inline(never)]
    pub(in crate::state) fn shrink_indexes(&mut self) {
        for location in self.replicated.keyspace.take_changed_keys().into_keys() {
            if !is_injected(Canary::IndexMissesExpiry) {
                let Replicated { keyspace, indexes, .. } = &mut self.replicated;
                let bytes =
                    indexes.shrink((location, &keyspace.item(location)), &self.pending.work);
                self.charge_due_item(bytes);
            }
        }
    }

    /// Creates an index, and starts its backfill. `definition` holds the arguments of FT.CREATE,
    /// starting with the name, and `schema` is parsed from it.
    pub(crate) fn create_index(&mut self, definition: &[&[u8]], schema: Schema) {
        let (name, mut left) = (definition[0], BACKFILL_INSTRUCTIONS);
        self.replace_index(name, Some(Index::new(Rc::new(schema), Backfill::at_slot(0))));
        while self.seek_backfill(name, &mut left) {
            let start = self.work().mark();
            let Some(progress) = self.step_backfill(name) else { break };
            self.set_backfill(name, progress);
            left = left.saturating_sub(self.work().instructions_since(start));
        }
        let backfill = self.indexes.get(name).and_then(Index::backfill);
        let row = IndexRow::encode(backfill, definition[1..].iter().copied());
        self.put_row(TableId::Indexes, name, NEVER, row);
    }

    /// Drops an index, if it exists. The keys stay.
    pub(crate) fn drop_index(&mut self, name: &[u8]) {
        if self.delete_row(TableId::Indexes, name).is_some() {
            self.replace_index(name, None);
        }
    }

    fn index_names(&self) -> Vec<Arc<[u8]>> {
        self.tables.get(TableId::Indexes).keys().cloned().collect()
    }

    /// Drops all indexes, as RediSearch does when their database is flushed.
    pub(in crate::state) fn drop_indexes(&mut self) {
        self.index_names().iter().for_each(|name| self.drop_index(name));
    }

    /// Empties all indexes and restarts their backfills. Call this before their database is swapped.
    pub(in crate::state) fn restart_indexes(&mut self) {
        for name in self.index_names() {
            let before = self.held_bytes();
            let schema = self.indexes.get(&name).map(|index| Rc::clone(index.schema()));
            self.replace_index(
                &name,
                schema.map(|schema| Index::new(schema, Backfill::at_slot(0))),
            );
            self.save_backfill(&name);
            if !self.budget().try_reserve(self.held_bytes().saturating_sub(before) as usize) {
                break;
            }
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

    pub(in crate::state) fn undo_document(&mut self, name: &[u8], undo: DocumentUndo) {
        if !is_injected(Canary::IndexMissesRollback) {
            self.replicated.indexes.change(name, |_, index| index.undo(undo, &self.pending.work));
        }
    }

    /// Advances a backfill to the next key that it has to index, and subtracts the work from
    /// `instructions_left`. Returns whether [`Self::step_backfill`] should run.
    pub(crate) fn seek_backfill(&mut self, name: &[u8], instructions_left: &mut u64) -> bool {
        let Self { replicated: Replicated { keyspace, indexes, .. }, pending, .. } = self;
        let (work, start) = (&pending.work, pending.work.mark());
        let has_key =
            indexes.change(name, |_, it| it.seek_backfill(keyspace, work, *instructions_left));
        work.write(name.len());
        *instructions_left = instructions_left.saturating_sub(work.instructions_since(start));
        has_key && self.indexes.get(name).is_some_and(|index| self.can_continue_backfill(index))
    }

    /// Indexes the current key of a backfill, or some of its fields. Returns the progress to pass
    /// to [`Self::set_backfill`], or `None` if there is no such key or the budget is exceeded.
    pub(crate) fn step_backfill(&mut self, name: &[u8]) -> Option<Backfill> {
        let before = self.held_bytes();
        let progress = self.mutate(|Self { replicated, pending, .. }| {
            let limits = UpdateLimits::new(&pending.budget, &pending.work);
            replicated.indexes.change(name, |name, index| {
                let step = || index.step_backfill(&replicated.keyspace, &limits);
                let (undo, progress) = pending.budget.temporarily(step).ok()??;
                pending.undo.push_document(name, undo, pending.first_revision);
                Some(progress)
            })
        })?;
        // Writing the row copies the name of an unfinished key.
        let row_bytes = progress.unfinished.as_ref().map_or(0, |(key, _)| 3 * key.len());
        let growth = self.held_bytes().saturating_sub(before) as usize;
        self.budget().try_reserve(growth + row_bytes).then_some(progress)
    }

    /// Sets the progress of a backfill. This cannot be undone, except by dropping a new index.
    pub(crate) fn set_backfill(&mut self, name: &[u8], progress: Backfill) {
        self.replicated.indexes.change(name, |_, index| index.set_backfill(Some(progress)));
    }

    /// Returns the progress to set if a backfill must pause until the current conditions have improved.
    pub(crate) fn paused_backfill(&self, name: &[u8]) -> Option<Backfill> {
        let index = self.indexes.get(name)?;
        let shortage = Some(self.memory_conditions(index.backfill_key(&self.keyspace)?));
        Some(Backfill { shortage, ..index.backfill()?.clone() })
    }

    /// Writes the progress of a backfill to its row.
    pub(crate) fn save_backfill(&mut self, name: &[u8]) {
        let row = self.tables.get(TableId::Indexes).get(name).and_then(IndexRow::decode);
        let arguments = row.expect("every index has a valid row").arguments();
        let value = IndexRow::encode(self.indexes.get(name).and_then(Index::backfill), arguments);
        self.work().add_bytes(16 * (name.len() + value.len()));
        self.put_row(TableId::Indexes, name, NEVER, value);
    }
}
