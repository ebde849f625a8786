//! Runs a query against an [`IndexReader`].
//!
//! `select.rs` finds the set of matches, with the words that `terms.rs` finds in the dictionary.
//! `score.rs` and `nearest.rs` rank the matches, and `fields.rs` reads what a client gets.
//!
//! The functions are `async` only so that they can pause. They never wait for I/O and use no waker:
//! a search stops when its step has done enough work, or when it needs the value of a key, and its
//! caller polls it again. In the log, a search has no limit on its step, and so runs to its end.

pub(crate) mod fields;
pub(crate) mod highlight;
mod nearest;
mod positions;
pub(crate) mod ranking;
pub(crate) mod score;
pub(crate) mod select;
mod terms;

use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::{Cell, OnceCell};
use core::cmp::Ordering;
use core::ops::RangeInclusive;
use core::task::Poll;

use roaring::RoaringBitmap;

use super::index::{Document, DocumentId, IndexReader, Totals};
use super::schema::Schema;
use crate::acl::KeyPermissions;
use crate::base::canary::{Canary, is_injected};
use crate::base::cost::{SEARCH, VISIT};
use crate::base::error::{ReplyError, Result};
use crate::base::meter::Meter;
use crate::types::value::Value;

/// Ends a search that has to wait for an expiry. No client sees this error.
const OVERDUE: ReplyError = ReplyError::from_static("TRYAGAIN a key is about to expire");
/// The number of cheap items that a loop handles between two chances to pause.
const BATCH: usize = 1024;

/// A set of documents. Many clauses match all of their candidates, and then share their set.
pub(crate) type DocumentSet = Rc<RoaringBitmap>;

/// Why a search reads a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// The client gets the value, so this counts as a use of the key for eviction.
    Returned,
    Examined,
}

/// What a search shares with the code that polls it.
pub(crate) struct SearchContext {
    reader: IndexReader,
    /// From log time to the node's clock, or `None` if no key has a deadline up to that clock.
    expiry_times: Option<RangeInclusive<u64>>,
    /// The work after which the search pauses.
    step_work: Cell<u64>,
    /// The key whose value the search waits for, and that value.
    wanted: Cell<Option<(Document, Access)>>,
    value: Cell<Option<Value>>,
    /// The log time that the search has to wait for before it starts again, or 0.
    overdue: Cell<u64>,
}

impl SearchContext {
    /// Creates the context of a search that does not pause.
    pub(crate) fn new(reader: IndexReader, expiry_times: Option<RangeInclusive<u64>>) -> Self {
        let (wanted, value, overdue) = Default::default();
        Self { reader, expiry_times, step_work: Cell::new(u64::MAX), wanted, value, overdue }
    }

    pub(crate) const fn reader(&self) -> &IndexReader {
        &self.reader
    }

    /// Makes the search pause whenever it has done this much work (see [`crate::base::cost`]).
    pub(crate) fn pause_after(&self, work: u64) {
        self.step_work.set(work);
    }

    /// If the search waits for the current value of a key, gets it from `read` and returns true.
    pub(crate) fn provide_value(&self, read: impl FnOnce(&[u8], Access) -> Option<Value>) -> bool {
        let wanted = self.wanted.take();
        wanted.map(|(document, access)| self.value.set(read(document.key(), access))).is_some()
    }

    /// Returns the deadline of a match that has expired by the node's clock but not in log time, or 0.
    pub(crate) const fn overdue(&self) -> u64 {
        self.overdue.get()
    }
}

/// Returns to the caller of `poll` once.
fn yield_now() -> impl Future<Output = ()> {
    let mut has_yielded = false;
    core::future::poll_fn(move |_| {
        if core::mem::replace(&mut has_yielded, true) { Poll::Ready(()) } else { Poll::Pending }
    })
}

/// The view of one index that a client has.
pub(crate) struct Searcher<'s> {
    context: &'s SearchContext,
    reader: &'s IndexReader,
    meter: &'s Meter<'s>,
    /// The work that the meter had left at the last pause.
    step_start: Cell<u64>,
    /// The searchable documents that the client may read, and their totals.
    visible: DocumentSet,
    totals: Totals,
    /// Whether the client may read only some keys. Its searches then use no postings, because it
    /// could measure their cost, and so learn about the other keys.
    is_restricted: bool,
    /// For such a client, the words and tags of `visible`.
    visible_words: OnceCell<RoaringBitmap>,
}

impl<'s> Searcher<'s> {
    /// `permissions` is `None` if the client may read all keys of the index.
    pub(crate) async fn new(
        context: &'s SearchContext,
        permissions: Option<&KeyPermissions<'_>>,
        meter: &'s Meter<'s>,
    ) -> Result<Self> {
        let reader = &context.reader;
        let mut searcher = Self {
            context,
            reader,
            meter,
            step_start: Cell::new(meter.work_left()),
            visible: Rc::clone(reader.searchable()),
            totals: reader.totals(),
            is_restricted: permissions.is_some(),
            visible_words: OnceCell::new(),
        };
        let Some(permissions) = permissions else { return Ok(searcher) };
        let mut totals = Totals::default();
        let mut is_readable = |document: &Document| {
            let is_allowed = permissions.allows(document.key(), meter)?;
            if is_allowed {
                meter.spend(VISIT * reader.schema().fields.len())?;
                totals.count(reader.schema(), document, true);
            }
            Ok(is_allowed)
        };
        searcher.filter(reader.unsearchable(), &mut is_readable).await?;
        let visible = searcher.filter(reader.searchable(), &mut is_readable).await?;
        (searcher.visible, searcher.totals) = (searcher.charge_set(visible).await?, totals);
        Ok(searcher)
    }

    pub(crate) fn schema(&self) -> &'s Schema {
        self.reader.schema()
    }

    pub(crate) const fn meter(&self) -> &'s Meter<'s> {
        self.meter
    }

    /// Returns the totals over the documents that the client may read.
    pub(crate) const fn totals(&self) -> Totals {
        self.totals
    }

    /// Returns the searchable documents that the client may read.
    pub(crate) fn visible(&self) -> &RoaringBitmap {
        &self.visible
    }

    pub(crate) fn document(&self, id: DocumentId) -> Document {
        self.reader.document(id)
    }

    /// Counts work, and pauses if the step is over. The index may change during any call.
    pub(crate) async fn spend(&self, work: usize) -> Result<()> {
        self.meter.spend(work)?;
        if self.step_start.get() - self.meter.work_left() >= self.context.step_work.get() {
            self.step_start.set(self.meter.work_left());
            yield_now().await;
        }
        Ok(())
    }

    /// Brings the next pause closer after a batch that may have skipped entries. They cannot count as
    /// work, because each replica has others.
    fn count_skipped_entries(&self) {
        if self.reader.skips_entries() {
            self.step_start.set(self.step_start.get().saturating_add(32 * SEARCH as u64));
        }
    }

    /// Returns the value that the key of a document had when the search began.
    async fn value(&self, document: &Document, access: Access) -> Result<Value> {
        self.spend(2 * SEARCH + 8 * document.key().len()).await?;
        self.context.wanted.set(Some((document.clone(), access)));
        yield_now().await;
        let (old, current) = (self.reader.old_value(document.key()), self.context.value.take());
        let value = if is_injected(Canary::SearchReturnsLaterValue) {
            current.or(old)
        } else {
            old.or(current)
        };
        let value = value.expect("every document has its key");
        self.meter.spend(value.used_bytes() / 16).map(|()| value)
    }

    /// Returns the estimated memory of a set of documents, in bytes. Its real size depends on the ids.
    fn set_bytes(&self, set: &RoaringBitmap) -> usize {
        VISIT + (2 * set.len()).min(self.reader.totals().documents / 2) as usize
    }

    /// Charges for a set that was just computed, and that stays until the search ends.
    async fn charge_set(&self, set: RoaringBitmap) -> Result<DocumentSet> {
        self.meter.allocate(self.set_bytes(&set))?;
        self.spend(SEARCH).await.map(|()| Rc::new(set))
    }

    /// Returns the documents that pass a test. The test counts its own work.
    async fn filter(
        &self,
        candidates: &RoaringBitmap,
        test: &mut dyn FnMut(&Document) -> Result<bool>,
    ) -> Result<RoaringBitmap> {
        let mut passed = RoaringBitmap::new();
        for id in candidates {
            self.spend(VISIT).await?;
            if self.reader.with_document(id, &mut *test)? {
                passed.insert(id);
            }
        }
        Ok(passed)
    }

    /// Returns the sum of a number over some documents.
    async fn sum(
        &self,
        documents: &RoaringBitmap,
        of: &dyn Fn(&Document) -> usize,
    ) -> Result<usize> {
        let mut total = 0;
        for id in documents {
            self.spend(VISIT).await?;
            total += self.reader.with_document(id, of);
        }
        Ok(total)
    }

    /// Removes the keys that have expired, but are not deleted yet.
    async fn unexpired(&self, documents: DocumentSet) -> Result<DocumentSet> {
        let Some(times) = &self.context.expiry_times else { return Ok(documents) };
        let mut has_expired = |document: &Document| {
            let deadline = document.expires_at();
            if deadline > *times.start() && deadline <= *times.end() {
                self.context.overdue.update(|latest| latest.max(deadline));
            }
            Ok(deadline <= *times.start())
        };
        let expired = self.filter(&documents, &mut has_expired).await?;
        if self.context.overdue() > 0 {
            Err(OVERDUE)
        } else {
            self.charge_set(&*documents - expired).await
        }
    }

    /// Returns documents in the order in which their keys were written, which all replicas share.
    pub(crate) async fn in_order(&self, documents: &RoaringBitmap) -> Result<Vec<DocumentId>> {
        self.meter.allocate(size_of::<DocumentId>() * documents.len() as usize)?;
        let mut ids = Vec::with_capacity(documents.len() as usize);
        for id in documents {
            self.spend(VISIT + 4 * self.reader.with_document(id, |it| it.key().len())).await?;
            ids.push(id);
        }
        let order = |one: &DocumentId, other: &DocumentId| {
            self.reader.with_document(*one, |one| {
                self.reader.with_document(*other, |other| one.order().cmp(&other.order()))
            })
        };
        self.sort(&mut ids, VISIT, order).await.map(|()| ids)
    }

    /// A merge sort that can pause. `work` is the work of one comparison.
    pub(crate) async fn sort<T: Copy>(
        &self,
        items: &mut Vec<T>,
        work: usize,
        order: impl Fn(&T, &T) -> Ordering,
    ) -> Result<()> {
        self.meter.reserve(size_of_val(&items[..]))?;
        for run in items.chunks_mut(BATCH) {
            run.sort_unstable_by(&order);
            self.spend(work * run.len() * run.len().ilog2() as usize).await?;
        }
        let (mut width, mut merged) = (BATCH, Vec::new());
        while width < items.len() {
            merged.reserve_exact(items.len());
            for pair in items.chunks(2 * width) {
                let (mut left, mut right) = pair.split_at(width.min(pair.len()));
                let is_sorted = right.first().is_none_or(|it| order(&left[width - 1], it).is_le());
                for batch in pair.chunks(BATCH) {
                    if is_sorted {
                        merged.extend_from_slice(batch);
                    } else {
                        merged.extend(batch.iter().filter_map(|_| match (left, right) {
                            ([a, ..], [b, ..]) if order(a, b).is_gt() => right.split_off_first(),
                            _ => left.split_off_first().or_else(|| right.split_off_first()),
                        }));
                    }
                    self.spend(work * batch.len()).await?;
                }
            }
            core::mem::swap(items, &mut merged);
            merged.clear();
            width *= 2;
        }
        self.meter.release(size_of_val(&items[..]));
        Ok(())
    }
}
