//! Committed entries that were evicted from memory but remain on disk for lagging members. When
//! Raft requests them, it gets a "temporarily unavailable" error and retries after they have been
//! read.

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};

use raft::eraftpb::Entry;

use super::limit_size;
use crate::types::EntryRange;

/// The payload size at which a span ends. Sizes are tracked per span, not per entry.
const SPAN_BYTES: u64 = 16 << 10;

/// The terms and sizes of the evicted entries, and a cache of those read back from disk.
#[derive(Debug, Default)]
pub(super) struct EvictedEntries {
    /// The index and term of the entry that precedes the first evicted entry.
    floor: (u64, u64),
    spans: VecDeque<EntrySpan>,
    /// Chunks of entries that were read back from disk.
    chunks: Vec<Vec<Entry>>,
    /// The start indexes of requested reads, and of reads in flight.
    requested: RefCell<BTreeSet<u64>>,
    in_flight: BTreeSet<u64>,
}

/// Consecutive entries of one term, ending where the next span starts.
#[derive(Debug)]
struct EntrySpan {
    first: u64,
    term: u64,
    bytes: u64,
}

impl EvictedEntries {
    /// Creates the metadata for the entries after `floor`. `terms` holds `(first index, term)` for
    /// each term, and `bytes` is the total size.
    pub(super) fn new(floor: (u64, u64), terms: &VecDeque<(u64, u64)>, bytes: u64) -> Self {
        let span = |(first, term): &(u64, u64)| EntrySpan { first: *first, term: *term, bytes: 0 };
        let mut spans: VecDeque<EntrySpan> = terms.iter().map(span).collect();
        spans.back_mut().into_iter().for_each(|last| last.bytes = bytes);
        Self { floor, spans, ..Self::default() }
    }

    pub(super) fn floor(&self) -> u64 {
        self.floor.0
    }

    /// Returns whether any reads are requested or cached.
    pub(super) fn is_in_use(&self) -> bool {
        !self.chunks.is_empty() || !self.requested.borrow().is_empty()
    }

    /// Records the next evicted entry.
    pub(super) fn push(&mut self, entry: &Entry) {
        let bytes = entry.data.len() as u64;
        match self.spans.back_mut() {
            Some(last) if last.term == entry.term && last.bytes < SPAN_BYTES => {
                last.bytes += bytes;
            }
            _ => self.spans.push_back(EntrySpan { first: entry.index, term: entry.term, bytes }),
        }
    }

    /// Returns the term of an evicted entry, or `None` below the floor.
    pub(super) fn term(&self, index: u64) -> Option<u64> {
        if index <= self.floor.0 {
            return (index == self.floor.0).then_some(self.floor.1);
        }
        let after = self.spans.partition_point(|span| span.first <= index);
        self.spans.get(after.checked_sub(1)?).map(|span| span.term)
    }

    /// Drops the entries up to `index`, which were deleted or are unreadable. `last` is the last
    /// evicted index.
    pub(super) fn forget(&mut self, index: u64, last: u64) {
        let Some(term) = self.term(index).filter(|_| index > self.floor.0) else { return };
        self.floor = (index, term);
        while self.spans.get(1).is_some_and(|next| next.first <= index + 1) {
            self.spans.pop_front();
        }
        if index >= last {
            self.spans.clear();
        } else if let Some(first) = self.spans.front_mut() {
            first.first = first.first.max(index + 1);
        }
    }

    /// Iterates over the spans up to `last`, newest first, as (first index, last index, bytes).
    pub(super) fn sizes(&self, last: u64) -> impl Iterator<Item = (u64, u64, u64)> {
        let ends = self.spans.iter().skip(1).map(|next| next.first - 1).chain([last]);
        let spans = self.spans.iter().zip(ends.collect::<Vec<_>>());
        spans.rev().map(|(span, last)| (span.first, last, span.bytes))
    }

    /// Returns cached entries in `low..high`, up to `bytes_max`. On a cache miss, requests a read
    /// and returns `None`.
    pub(super) fn entries(&self, low: u64, high: u64, bytes_max: u64) -> Option<Vec<Entry>> {
        let Some(chunk) = self.chunks.iter().find(|chunk| contains(chunk, low)) else {
            self.requested.borrow_mut().insert(low);
            return None;
        };
        let range = chunk.iter().skip((low - chunk[0].index) as usize).take((high - low) as usize);
        Some(limit_size(range, bytes_max))
    }

    /// Keeps only the chunks that contain a member's next index.
    pub(super) fn retain_needed(&mut self, next: &[u64]) {
        self.chunks.retain(|chunk| next.iter().any(|next| contains(chunk, *next)));
    }

    /// Returns the requested ranges that are not in flight yet. Each ends at `last`.
    pub(super) fn take_read_requests(&mut self, last: u64) -> Vec<EntryRange> {
        let requested = std::mem::take(self.requested.get_mut()).into_iter();
        // Earlier entries have since been deleted.
        let available = requested.filter(|first| *first > self.floor.0);
        let new: Vec<u64> = available.filter(|first| self.in_flight.insert(*first)).collect();
        new.into_iter().map(|first| self.range(first, last)).collect()
    }

    pub(super) fn range(&self, first: u64, last: u64) -> EntryRange {
        let first_term = self.term(first).map(|term| (first, term));
        let later = self.spans.iter().filter(|span| span.first > first);
        let mut terms: VecDeque<(u64, u64)> = VecDeque::new();
        for (first, term) in first_term.into_iter().chain(later.map(|next| (next.first, next.term)))
        {
            if terms.back().is_none_or(|(_, before)| *before != term) {
                terms.push_back((first, term));
            }
        }
        EntryRange { first, last, terms }
    }

    /// Stores the result of the read that starts at `first`. `entries` is empty if the read failed.
    pub(super) fn complete_read(&mut self, first: u64, entries: Vec<Entry>) {
        self.in_flight.remove(&first);
        if !entries.is_empty() {
            self.chunks.push(entries);
        }
    }
}

/// Returns whether a chunk of consecutive entries has the one at `index`.
fn contains(chunk: &[Entry], index: u64) -> bool {
    chunk.first().is_some_and(|it| (it.index..it.index + chunk.len() as u64).contains(&index))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64, bytes: usize) -> Entry {
        Entry { index, term, data: vec![0; bytes].into(), ..Entry::default() }
    }

    #[test]
    fn terms_and_spans_stay_consistent_after_truncation() {
        let term = |index: u64| 1 + index / 7;
        for forgotten in 0..=60 {
            let mut disk = EvictedEntries::default();
            (1..=60).for_each(|index| disk.push(&entry(index, term(index), 5000)));
            disk.forget(forgotten / 2, 60);
            disk.forget(forgotten, 60);
            assert_eq!(disk.floor(), forgotten);
            let known = (0..=60).map(|index| disk.term(index));
            let expected = (0..=60).map(|index| (index >= forgotten).then(|| term(index)));
            assert!(known.skip(1).eq(expected.skip(1)), "after {forgotten}");
            let mut next = 60;
            for (first, last, bytes) in disk.sizes(60) {
                assert!(first <= last && last == next && bytes > 0, "{first} to {last}");
                next = first - 1;
            }
            assert_eq!(next, forgotten);
            let range = disk.range(forgotten + 1, 60);
            let terms = range.terms.iter().map(|(_, term)| *term);
            assert!(terms.eq(term(forgotten + 1)..=term(60)) || forgotten == 60);
        }
    }

    #[test]
    fn requested_range_is_read_once_and_dropped_when_unneeded() {
        let mut disk = EvictedEntries::default();
        (1..=9).for_each(|index| disk.push(&entry(index, 1, 10)));
        assert!(disk.entries(4, 10, u64::MAX).is_none() && disk.entries(4, 10, u64::MAX).is_none());
        let requested = disk.take_read_requests(9);
        assert_eq!((requested.len(), requested[0].first, requested[0].last), (1, 4, 9));
        assert!(disk.entries(4, 10, u64::MAX).is_none() && disk.take_read_requests(9).is_empty());
        disk.complete_read(4, (4..=7).map(|index| entry(index, 1, 10)).collect());
        let indexes = |disk: &EvictedEntries, low, bytes| {
            let entries = disk.entries(low, 10, bytes)?;
            Some(entries.iter().map(|entry| entry.index).collect::<Vec<_>>())
        };
        assert_eq!(indexes(&disk, 5, u64::MAX), Some(vec![5, 6, 7]));
        assert_eq!(indexes(&disk, 5, 1), Some(vec![5]));
        assert_eq!(indexes(&disk, 8, 1), None);
        disk.retain_needed(&[7]);
        assert_eq!(indexes(&disk, 7, 1), Some(vec![7]));
        disk.retain_needed(&[8]);
        assert_eq!(indexes(&disk, 7, 1), None);
    }
}
