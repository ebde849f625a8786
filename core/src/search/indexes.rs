//! All indexes. This module keeps their contents in step with the keys.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::ops::Bound::Included;

use super::index::backfill::Backfill;
use super::index::{DocumentUndo, Index, IndexCleanup};
use super::limits::{UpdateCause, UpdateLimits};
use super::prefixes::Prefixes;
use super::source::Source;
use crate::base::budget::{Budget, reserved_in_advance};
use crate::base::cost::{SEARCH, VISIT, Work};
use crate::base::error::Result;
use crate::keyspace::changed_keys::{INDEXED_DB, KeyChange};
use crate::keyspace::{IndexPart, Keyspace, Location};
use crate::types::value::ItemRef;

/// Receives the inverse of each change, with the name of its index.
pub(crate) type UndoRecorder<'r> = &'r mut dyn FnMut(&Rc<[u8]>, DocumentUndo);

/// The encoded center of a vector field.
pub(crate) struct Center {
    pub(crate) index: Rc<[u8]>,
    pub(crate) field: usize,
    pub(crate) bytes: Vec<u8>,
}

/// The indexes, by name.
#[derive(Debug, Default)]
pub(crate) struct Indexes {
    all: BTreeMap<Rc<[u8]>, Index>,
    summary: Summary,
}

/// What the state machine needs to know without visiting every index.
#[derive(Debug, Default)]
struct Summary {
    used_bytes: u64,
    /// The indexes that may have unused words or documents, and those that may need a center.
    with_unused: BTreeSet<Rc<[u8]>>,
    without_center: BTreeSet<Rc<[u8]>>,
    /// The indexes that have a backfill.
    unfinished: BTreeSet<Rc<[u8]>>,
    prefixes: Prefixes,
}

impl Summary {
    /// Runs `change`, and records its effects.
    fn track<T>(
        &mut self,
        name: &Rc<[u8]>,
        index: &mut Index,
        change: impl FnOnce(&Rc<[u8]>, &mut Index) -> T,
    ) -> T {
        let (before, outcome) = (index.used_bytes(), change(name, index));
        self.used_bytes = self.used_bytes + index.used_bytes() - before;
        if index.has_unused() {
            self.with_unused.insert(Rc::clone(name));
        }
        if index.field_without_center().is_some() {
            self.without_center.insert(Rc::clone(name));
        }
        if index.backfill().is_some() {
            self.unfinished.insert(Rc::clone(name));
        } else {
            self.unfinished.remove(name);
        }
        outcome
    }
}

impl Indexes {
    pub(crate) fn get(&self, name: &[u8]) -> Option<&Index> {
        self.all.get(name)
    }

    pub(crate) fn names(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.all.keys().map(|name| &**name)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Rc<[u8]>, &Index)> {
        self.all.iter()
    }

    /// Returns the total number of prefixes of all indexes.
    pub(crate) const fn prefix_count(&self) -> usize {
        self.summary.prefixes.count()
    }

    /// Returns the indexes that have a prefix of `key`.
    pub(crate) fn with_prefix_of(&self, key: &[u8]) -> impl Iterator<Item = &Index> {
        self.summary.prefixes.matching(key).into_iter().map(|name| &self.all[&name])
    }

    /// Returns the indexes that have a backfill.
    pub(crate) fn unfinished(&self) -> impl Iterator<Item = (&Rc<[u8]>, &Index)> {
        self.summary.unfinished.iter().map(|name| (name, &self.all[name]))
    }

    /// Returns the estimated memory of all indexes, in bytes. It is 0 only if there is no index.
    #[inline]
    pub(crate) const fn used_bytes(&self) -> u64 {
        self.summary.used_bytes
    }

    /// Returns the estimated memory that all indexes use for a key of database 0, in bytes.
    pub(crate) fn bytes_of(&self, key: &[u8]) -> u64 {
        self.with_prefix_of(key).map(|index| index.bytes_of(key)).sum()
    }

    /// Returns the keys that an index with a `FILTER` leaves out as invalid.
    pub(crate) fn invalid_filtered_keys(&self) -> BTreeSet<Vec<u8>> {
        let filtered = self.all.values().filter(|index| index.schema().filter.is_some());
        filtered.flat_map(Index::invalid_keys).collect()
    }

    /// Adds or replaces an index, or removes it if `index` is `None`. Returns the previous index.
    pub(crate) fn put(&mut self, name: &[u8], index: Option<Index>) -> Option<Index> {
        let (summary, old) = (&mut self.summary, self.all.remove(name));
        if let Some(old) = &old {
            old.invalidate_readers();
            summary.used_bytes -= old.used_bytes();
            summary.unfinished.remove(name);
            summary.prefixes.remove(name, &old.schema().prefixes);
        }
        if let Some(index) = index {
            let name = Rc::from(name);
            summary.used_bytes += index.used_bytes();
            summary.unfinished.extend(index.backfill().map(|_| Rc::clone(&name)));
            summary.prefixes.add(&name, &index.schema().prefixes);
            self.all.insert(name, index);
        }
        old
    }

    /// Removes all indexes.
    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = Index> + use<> {
        core::mem::take(self).all.into_values().inspect(Index::invalidate_readers)
    }

    /// Changes an index, which must exist. `change` also receives the shared name of the index.
    pub(crate) fn change<T>(
        &mut self,
        name: &[u8],
        change: impl FnOnce(&Rc<[u8]>, &mut Index) -> T,
    ) -> T {
        let only = (Included(name), Included(name));
        let (name, index) = self.all.range_mut::<[u8], _>(only).next().expect("the index exists");
        self.summary.track(name, index, change)
    }

    /// Removes the words that neither a document nor the undo list needs. Call this after each
    /// rollback, and with `is_commit` when the undo list is emptied.
    /// `defer` receives the work that is left.
    #[inline]
    pub(crate) fn remove_unused(&mut self, is_commit: bool, mut defer: impl FnMut(IndexCleanup)) {
        if !self.summary.with_unused.is_empty() {
            self.remove_unused_of_each(is_commit, &mut defer);
        }
    }

    #[inline(never)]
    fn remove_unused_of_each(&mut self, is_commit: bool, defer: &mut dyn FnMut(IndexCleanup)) {
        self.summary.with_unused.retain(|name| {
            self.all.get_mut(name).into_iter().for_each(|it| defer(it.remove_unused(is_commit)));
            !is_commit
        });
    }

    /// Moves a part of each index to new allocations. No result or charge changes.
    pub(crate) fn reallocate(&mut self, part: &mut IndexPart) {
        self.all.values_mut().for_each(|index| index.reallocate(part));
    }

    /// Gives a center to the largest vector field that needs one. This cannot be undone.
    pub(crate) fn set_next_center(&mut self, keyspace: &Keyspace, work: &Work) -> Option<Center> {
        let mut largest = None;
        self.summary.without_center.retain(|name| {
            let field = self.all.get(name).and_then(Index::field_without_center);
            largest = largest.take().max(field.map(|field| (field, Rc::clone(name))));
            field.is_some()
        });
        let ((_, field), name) = largest?;
        let bytes = self.change(&name, |_, index| index.set_center(field, keyspace, work));
        Some(Center { index: name, field, bytes })
    }

    /// Changes each index that has a prefix of `key`.
    fn change_each(
        &mut self,
        key: &[u8],
        work: &Work,
        mut change: impl FnMut(&Rc<[u8]>, &mut Index),
    ) {
        work.add_bytes(self.prefix_count() * (VISIT + key.len() / 8));
        for name in self.summary.prefixes.matching(key) {
            work.add_bytes(2 * SEARCH + name.len() + 4 * key.len());
            self.change(&name, &mut change);
        }
    }

    /// Makes every index agree with an item that a command has changed. If `written` is set, the
    /// command has not set any hash field with another name.
    ///
    /// # Errors
    /// A limit is exceeded, and the request must be rolled back.
    pub(crate) fn update(
        &mut self,
        (location, item): (Location, &ItemRef<'_>),
        (change, written): (KeyChange, Option<&[&[u8]]>),
        limits: &UpdateLimits<'_>,
        first_revision: u64,
        record: UndoRecorder<'_>,
    ) -> Result<()> {
        let (source, mut outcome) = (Source::of(item.record.value), Ok(()));
        self.change_each(item.key, limits.work, |name, index| {
            let undo = match source.as_ref().filter(|_| index.covers(item, location)) {
                _ if outcome.is_err() => None,
                None => limits.exempt(|| index.remove(item.key, first_revision, limits.work)),
                Some(_) if change == KeyChange::Deadline => {
                    let metadata = (item.record.fencing_token, item.record.expires_at);
                    index.set_metadata(item.key, metadata, limits.work)
                }
                Some(source) => {
                    let undo = update(index, (item, source), written, limits);
                    outcome = undo.as_ref().map_err(Clone::clone).and_then(|_| limits.check_work());
                    undo.ok()
                }
            };
            undo.into_iter().for_each(|undo| record(name, undo));
        });
        outcome
    }

    /// Removes a key that was just deleted at `location` from every index. This needs no memory.
    pub(crate) fn remove(
        &mut self,
        keyspace: &Keyspace,
        (location, key): (Location, &[u8]),
        work: &Work,
        first_revision: u64,
        record: UndoRecorder<'_>,
    ) {
        let mut remove = |name: &Rc<[u8]>, index: &mut Index, key: &[u8]| {
            index.remove(key, first_revision, work).into_iter().for_each(|undo| record(name, undo));
        };
        self.change_each(key, work, |name, index| remove(name, index, key));
        // The last key of the slot has filled the gap, and may have left the part that is indexed.
        let position = keyspace.db(INDEXED_DB).slots().at(location.slot).len();
        let last = Location { position, ..location };
        let has_left = |it: &Backfill| it.has_passed(last) && !it.has_passed(location);
        let affected =
            self.unfinished().filter(|(_, index)| index.backfill().is_some_and(has_left));
        for name in affected.map(|(name, _)| Rc::clone(name)).collect::<Vec<_>>() {
            self.change(&name, |name, index| remove(name, index, keyspace.item(location).key));
        }
    }

    /// Makes every index agree with an item that has lost hash fields, or has become a type that no
    /// index covers. This cannot fail or be undone. Returns the bytes that it has needed temporarily,
    /// which the charge of the document includes.
    pub(crate) fn shrink(
        &mut self,
        (location, item): (Location, &ItemRef<'_>),
        work: &Work,
        level: u32,
    ) -> usize {
        let (source, mut peak) = (Source::of(item.record.value), 0);
        self.change_each(item.key, work, |_, index| {
            let Some(source) = source.as_ref().filter(|_| index.covers(item, location)) else {
                return drop(index.remove(item.key, u64::MAX, work));
            };
            let (budget, charged) = (Budget::unlimited(), index.bytes_of(item.key) as usize);
            let schema = Rc::clone(index.schema());
            let limits = UpdateLimits::new(&budget, work, level, UpdateCause::Upkeep);
            let mut is_lost = |field: usize, was_present: bool| {
                Ok(was_present && source.lacks_field(&schema.fields[field].identifier, work))
            };
            index.put(item, source, &limits, &mut is_lost).expect("removing fields has no limits");
            let can_expire = matches!(source, Source::Hash(_));
            debug_assert!(!can_expire || reserved_in_advance(budget.peak() as usize) <= charged);
            peak = peak.max(budget.peak() as usize);
        });
        peak
    }

    /// Adds an item of a snapshot. It may have taken many entries to index, so only the limits of
    /// each field apply.
    pub(crate) fn restore(
        &mut self,
        (location, item): (Location, &ItemRef<'_>),
        limits: &UpdateLimits<'_>,
    ) {
        let Some(source) = Source::of(item.record.value) else { return };
        self.change_each(item.key, limits.work, |_, index| {
            if index.covers(item, location) {
                let count = index.indexed_fields(item.key);
                let added = index.put(item, &source, limits, &mut |field, _| Ok(field < count));
                added.expect("loading a snapshot has no memory budget");
            }
        });
    }
}

/// Reads the fields of an item that a command may have changed. See [`Indexes::update`].
fn update(
    index: &mut Index,
    (item, source): (&ItemRef<'_>, &Source<'_>),
    written: Option<&[&[u8]]>,
    limits: &UpdateLimits<'_>,
) -> Result<DocumentUndo> {
    let (schema, count) = (Rc::clone(index.schema()), index.indexed_fields(item.key));
    let written = written.filter(|_| index.has_fields_of(item.key));
    index.put(item, source, limits, &mut |field, was_present| {
        limits.check_work()?;
        let name = &schema.fields[field].identifier[..];
        let may_have_changed = |written: &[&[u8]]| {
            limits.work.add_bytes(written.len() * (4 + name.len() / 8));
            // A command also deletes expired fields that it does not name.
            written.contains(&name) || was_present && source.lacks_field(name, limits.work)
        };
        Ok(field < count && written.is_none_or(may_have_changed))
    })
}
