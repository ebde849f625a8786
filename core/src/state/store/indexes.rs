//! The changes to search indexes. `tables/indexes.rs` decides when they are made.

use alloc::boxed::Box;
use alloc::rc::Rc;
use core::panic::AssertUnwindSafe;

use steadfast_base::unwind::catch_panic;

use crate::base::canary::{Canary, is_injected};
use crate::keyspace::Location;
use crate::keyspace::changed_keys::INDEXED_DB;
use crate::search::index::Index;
use crate::search::index::backfill::Backfill;
use crate::search::indexes::Center;
use crate::search::limits::{UpdateCause, UpdateLimits};
use crate::spec::Categories;
use crate::state::tables::indexes::{IndexUndo, can_continue_backfill, put_index, reset_index};
use crate::state::undo::Undo;
use crate::state::{Replicated, State};

impl State {
    /// Updates the indexes after a command, within the budget of its request.
    #[inline]
    pub(crate) fn update_indexes_for_command(&mut self, categories: Categories, argv: &[&[u8]]) {
        if self.keyspace.has_changed_keys() {
            // A hash command sets only the fields that it names after its key.
            let written = argv.get(2..).filter(|_| categories.contains(Categories::HASH));
            let writes_fields = categories.intersects(Categories::HASH | Categories::JSON);
            let cause = if writes_fields { UpdateCause::Write } else { UpdateCause::Build };
            self.update_indexes(written, cause);
        }
    }

    #[inline(never)]
    fn update_indexes(&mut self, written: Option<&[&[u8]]>, cause: UpdateCause) {
        self.mutate(
            |Self { replicated: Replicated { keyspace, indexes, level, .. }, pending, .. }| {
                let (budget, undo, first) =
                    (&pending.budget, &mut pending.undo, pending.first_revision);
                let limits = UpdateLimits::new(budget, &pending.work, *level, cause);
                for (location, change) in keyspace.take_changed_keys() {
                    let (item, before) =
                        (keyspace.item(location), indexes.used_bytes() + undo.bytes());
                    let outcome = budget.temporarily(|| {
                        indexes.update(
                            (location, &item),
                            (change, written),
                            &limits,
                            first,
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
            let first = pending.first_revision;
            indexes.remove(keyspace, (location, key), &pending.work, first, &mut |name, undo| {
                if can_undo {
                    pending.undo.push_document(name, undo, first);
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
                let bytes = self.shrink_documents(location);
                self.charge_due_item(bytes);
            }
        }
    }

    /// Evaluates the filters again for the keys that they have failed on. A new level can have other
    /// limits, and the indexes must equal those that a replica builds from a snapshot.
    pub(super) fn filter_invalid_documents(&mut self) {
        for key in self.indexes.invalid_filtered_keys() {
            let location = self.keyspace.find(INDEXED_DB, &key).expect("a document has a key");
            self.shrink_documents(location);
            self.commit();
        }
    }

    fn shrink_documents(&mut self, location: Location) -> usize {
        let Replicated { keyspace, indexes, level, .. } = &mut self.replicated;
        indexes.shrink((location, &keyspace.item(location)), &self.pending.work, *level)
    }

    pub(in crate::state) fn replace_index(&mut self, name: &[u8], index: Option<Index>) {
        self.mutate(|Self { replicated, pending, .. }| {
            let old = put_index(replicated, name, index);
            pending.undo.push(Undo::Index(Box::new(IndexUndo { name: name.into(), old })));
        });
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
        has_key && self.indexes.get(name).is_some_and(|index| can_continue_backfill(self, index))
    }

    /// Indexes the current key of a backfill, or some of its fields. Returns the progress to pass
    /// to [`Self::set_backfill`], or `None` if there is no such key or the budget is exceeded.
    pub(crate) fn step_backfill(&mut self, name: &[u8]) -> Option<Backfill> {
        let before = self.held_bytes();
        let outcome = self.mutate(|Self { replicated, pending, .. }| {
            let (level, cause) = (replicated.level, UpdateCause::Build);
            let limits = UpdateLimits::new(&pending.budget, &pending.work, level, cause);
            replicated.indexes.change(name, |name, index| {
                let step = AssertUnwindSafe(|| index.step_backfill(&replicated.keyspace, &limits));
                let result = pending.budget.temporarily(|| catch_panic(step))?;
                Some(result.ok().flatten().map(|(undo, progress)| {
                    pending.undo.push_document(name, undo, pending.first_revision);
                    progress
                }))
            })
        });
        // No request could be cancelled for this panic, so it would stop every node at each start.
        let Some(progress) = outcome else {
            let schema = self.indexes.get(name).map(|index| Rc::clone(index.schema()));
            reset_index(self, name, schema);
            return Some(Backfill::FAILED);
        };
        let progress = progress?;
        // Writing the row copies the name of an unfinished key.
        let row_bytes = progress.unfinished.as_ref().map_or(0, |(key, _)| 3 * key.len());
        let growth = self.held_bytes().saturating_sub(before) as usize;
        self.budget().try_reserve(growth + row_bytes).then_some(progress)
    }

    /// Gives a center to one vector field that needs it. This cannot be undone.
    pub(crate) fn set_next_center(&mut self) -> Option<Center> {
        let Replicated { keyspace, indexes, .. } = &mut self.replicated;
        indexes.set_next_center(keyspace, &self.pending.work)
    }

    /// Sets the progress of a backfill. This cannot be undone, except by dropping a new index.
    pub(crate) fn set_backfill(&mut self, name: &[u8], progress: Backfill) {
        self.replicated.indexes.change(name, |_, index| index.set_backfill(Some(progress)));
    }
}
