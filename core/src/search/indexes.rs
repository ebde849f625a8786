//! All indexes. This module keeps their contents in step with the keys.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;

use super::index::{Backfill, Index};
use super::limits::UpdateLimits;
use super::source::Source;
use crate::base::budget::Budget;
use crate::base::cost::VISIT;
use crate::base::error::Result;
use crate::base::meter::Meter;
use crate::keyspace::changed_keys::{INDEXED_DB, KeyChange};
use crate::keyspace::{Keyspace, Location};
use crate::types::value::ItemRef;

/// The indexes, by name.
#[derive(Debug, Default)]
pub(crate) struct Indexes {
    all: BTreeMap<Box<[u8]>, Index>,
    used_bytes: u64,
}

impl Indexes {
    pub(crate) fn get(&self, name: &[u8]) -> Option<&Index> {
        self.all.get(name)
    }

    pub(crate) fn names(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.all.keys().map(|name| &**name)
    }

    /// Returns the total number of prefixes of all indexes.
    pub(crate) fn prefix_count(&self) -> usize {
        self.all.values().map(|index| index.schema().prefixes.len()).sum()
    }

    /// Returns the estimated memory of all indexes, in bytes. It is 0 only if there is no index.
    #[inline]
    pub(crate) const fn used_bytes(&self) -> u64 {
        self.used_bytes
    }

    /// Returns the estimated memory that all indexes use for a key of database 0, in bytes.
    pub(crate) fn bytes_of(&self, key: &[u8]) -> u64 {
        let covering = self.all.values().filter(|index| index.schema().has_prefix_of(key));
        covering.filter_map(|index| index.document(key)).map(|document| document.used_bytes).sum()
    }

    /// Adds or replaces an index, or removes it if `index` is `None`. Returns the previous index.
    pub(crate) fn put(&mut self, name: &[u8], index: Option<Index>) -> Option<Index> {
        self.used_bytes += index.as_ref().map_or(0, Index::used_bytes);
        let old = match index {
            Some(index) => self.all.insert(name.into(), index),
            None => self.all.remove(name),
        };
        self.used_bytes -= old.as_ref().map_or(0, Index::used_bytes);
        old
    }

    /// Removes all indexes.
    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = Index> + use<> {
        core::mem::take(self).all.into_values()
    }

    /// Makes every index agree with the current state of a key.
    ///
    /// # Errors
    /// A limit is exceeded. The key must then be updated again after the rollback.
    pub(crate) fn update(
        &mut self,
        keyspace: &Keyspace,
        (key, change): (&[u8], KeyChange),
        limits: &UpdateLimits<'_>,
    ) -> Result<()> {
        let work = limits.work;
        work.add_bytes(self.prefix_count() * (VISIT + key.len() / 8));
        let mut indexes =
            self.all.values_mut().filter(|it| it.schema().has_prefix_of(key)).peekable();
        if indexes.peek().is_none() {
            return Ok(());
        }
        work.search(1);
        let found = keyspace.find_item(INDEXED_DB, key);
        let source = found.and_then(|(_, item)| Source::of(item.record.value));
        indexes.try_for_each(|index| {
            let before = index.totals().used_bytes;
            let item = found.filter(|(at, item)| index.covers(item, *at));
            let outcome = match item.zip(source.as_ref()) {
                Some(((_, item), _))
                    if change == KeyChange::Metadata && index.set_deadline(&item) =>
                {
                    Ok(())
                }
                Some(((_, item), source)) => put(index, &item, source, limits),
                None => {
                    index.remove(key, limits);
                    Ok(())
                }
            };
            self.used_bytes = self.used_bytes + index.totals().used_bytes - before;
            outcome
        })
    }

    /// Indexes more of the keys that existed before the index `name`, until the backfill is complete
    /// or `is_done` returns true.
    ///
    /// # Errors
    /// The budget is exceeded. The backfill can continue with the same key later.
    pub(crate) fn backfill(
        &mut self,
        name: &[u8],
        keyspace: &Keyspace,
        limits: &UpdateLimits<'_>,
        is_done: &dyn Fn() -> bool,
    ) -> Result<()> {
        let Some(index) = self.all.get_mut(name) else { return Ok(()) };
        let (before, mut outcome) = (index.totals().used_bytes, Ok(()));
        let UpdateLimits { budget, work, .. } = limits;
        while let Some(progress) = index.backfill().filter(|_| outcome.is_ok() && !is_done()) {
            let Backfill { slot, keys_left } = progress;
            let keys_left = keys_left.min(keyspace.db(INDEXED_DB).slots().at(slot).len());
            let Some(position) = keys_left.checked_sub(1) else {
                work.scan_slots(1);
                index.set_backfill(Backfill::at_slot(slot + 1));
                continue;
            };
            work.visit(2);
            let location = Location { db: INDEXED_DB, slot, position };
            let item = keyspace.item(location);
            index.set_backfill(Some(Backfill { slot, keys_left: position }));
            if index.covers(&item, location)
                && let Some(source) = Source::of(item.record.value)
            {
                let added = index.totals().used_bytes;
                outcome = budget.temporarily(|| put(index, &item, &source, limits));
                match outcome {
                    Ok(()) => {
                        budget.try_reserve((index.totals().used_bytes - added) as usize);
                    }
                    Err(_) => index.set_backfill(Some(progress)),
                }
            }
        }
        self.used_bytes += index.totals().used_bytes - before;
        outcome
    }
}

fn put(
    index: &mut Index,
    item: &ItemRef<'_>,
    source: &Source<'_>,
    limits: &UpdateLimits<'_>,
) -> Result<()> {
    limits.check_work()?;
    let UpdateLimits { budget, work, .. } = limits;
    // Parse here, so that whether a document exceeds the work limit of one index does not depend on
    // whether another index has parsed it before.
    if source.root(&Meter::with_limit(budget, work, u64::MAX)).is_err() && budget.is_exceeded() {
        return Err(Budget::EXCEEDED);
    }
    index.put(item, source, limits)
}
