//! Keeps the documents with the best values of a number, such as a score or a distance.

use alloc::collections::BinaryHeap;
use alloc::vec::Vec;
use core::cmp::Ordering;

use super::Searcher;
use crate::base::cost::VISIT;
use crate::base::error::Result;
use crate::search::index::{Document, DocumentId};
use crate::search::scalar::sortable_bits;

/// The estimated memory of a document in the heap and in the result.
const ENTRY_BYTES: usize = 112;

/// A document with its score, its distance or the number that it was sorted by.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ranked {
    pub(crate) id: DocumentId,
    pub(crate) value: f64,
}

/// Which documents come first. NaN stands for a missing value, and always comes last.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    /// The lowest value, and among equal ones the oldest key.
    Ascending,
    /// The highest value, and then the newest key, as with `SORTBY ... DESC` in RediSearch.
    Descending,
    /// The highest value, and then the oldest key.
    BestScore,
}

struct Entry {
    key: (u64, u32),
    order: Order,
    document: Document,
    ranked: Ranked,
}

impl Entry {
    fn compare(&self, key: (u64, u32), document: &Document) -> Ordering {
        self.key.cmp(&key).then_with(|| {
            let age = self.document.order().cmp(&document.order());
            if self.order == Order::Descending { age.reverse() } else { age }
        })
    }
}

impl Ord for Entry {
    fn cmp(&self, other: &Self) -> Ordering {
        self.compare(other.key, &other.document)
    }
}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Entry {}

/// The first documents in some order. Neither they nor the charged work depend on the order in
/// which documents are added.
pub(crate) struct Ranking<'r> {
    searcher: &'r Searcher<'r>,
    order: Order,
    count: usize,
    /// The last of the kept documents is on top.
    heap: BinaryHeap<Entry>,
}

impl<'r> Ranking<'r> {
    /// Reserves memory for the first `count` of at most `total` documents.
    pub(crate) fn new(
        searcher: &'r Searcher<'r>,
        order: Order,
        count: usize,
        total: u64,
    ) -> Result<Self> {
        let count = count.min(total as usize);
        searcher.meter.allocate(ENTRY_BYTES * count)?;
        Ok(Self { searcher, order, count, heap: BinaryHeap::with_capacity(count) })
    }

    /// Adds a document. Among equal values, a lower `position` comes first.
    pub(crate) async fn add(&mut self, ranked: Ranked, position: u32) -> Result<()> {
        let bits = match self.order {
            _ if ranked.value.is_nan() => u64::MAX,
            Order::Ascending => sortable_bits(ranked.value),
            Order::Descending | Order::BestScore => !sortable_bits(ranked.value),
        };
        let (key, order) = ((bits, position), self.order);
        let key_length = self.searcher.reader.with_document(ranked.id, |document| {
            let entry = || Entry { key, order, document: document.clone(), ranked };
            if self.heap.len() < self.count {
                self.heap.push(entry());
            } else if let Some(mut last) = self.heap.peek_mut()
                && last.compare(key, document).is_gt()
            {
                *last = entry();
            }
            document.key().len()
        });
        self.searcher.spend(self.heap_work() + 2 * key_length).await
    }

    const fn heap_work(&self) -> usize {
        VISIT / 2 + 32 * (self.count + 1).ilog2() as usize
    }

    /// Returns the value that a further document must reach, once enough have been added.
    pub(super) fn threshold(&self) -> Option<f64> {
        self.heap.peek().filter(|_| self.heap.len() == self.count).map(|last| last.ranked.value)
    }

    /// Returns the kept documents in their order.
    pub(crate) async fn finish(mut self) -> Result<Vec<Ranked>> {
        let mut sorted = Vec::with_capacity(self.heap.len());
        while let Some(entry) = self.heap.pop() {
            sorted.push(entry.ranked);
            self.searcher.spend(4 * self.heap_work()).await?;
        }
        sorted.reverse();
        Ok(sorted)
    }
}
