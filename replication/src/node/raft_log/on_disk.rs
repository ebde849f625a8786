//! Committed entries that memory holds no more: they lie on the disk, for members that lack them. Raft asks for them, is told that they are
//! not there yet, and asks again once they have been read.

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};

use raft::eraftpb::Entry;

use super::that_fit;
use crate::types::EntryRange;

/// Payload after which a stretch of entries ends whose bytes are counted together.
const STRETCH_BYTES: u64 = 16 << 10;

/// See the file's head.
#[derive(Debug, Default)]
pub(super) struct OnDisk {
    /// Index and term of the entry before the first.
    floor: (u64, u64),
    stretches: VecDeque<Stretch>,
    /// What was read again, piece by piece.
    read: Vec<Vec<Entry>>,
    /// From where on entries are wanted that were not read, and what is being read already.
    wanted: RefCell<BTreeSet<u64>>,
    underway: BTreeSet<u64>,
}

/// Entries of one term that follow one on the other, up to the next stretch.
#[derive(Debug)]
struct Stretch {
    first: u64,
    term: u64,
    bytes: u64,
}

impl OnDisk {
    /// What lies behind `floor`: where each term begins, and how much it is.
    pub(super) fn new(floor: (u64, u64), terms: &VecDeque<(u64, u64)>, bytes: u64) -> Self {
        let stretch = |(first, term): &(u64, u64)| Stretch { first: *first, term: *term, bytes: 0 };
        let mut stretches: VecDeque<Stretch> = terms.iter().map(stretch).collect();
        stretches.back_mut().into_iter().for_each(|last| last.bytes = bytes);
        Self { floor, stretches, ..Self::default() }
    }

    pub(super) fn floor(&self) -> u64 {
        self.floor.0
    }

    /// Whether entries are wanted, or held that were.
    pub(super) fn is_in_use(&self) -> bool {
        !self.read.is_empty() || !self.wanted.borrow().is_empty()
    }

    /// Memory holds this one no more, which follows on the last.
    pub(super) fn push(&mut self, entry: &Entry) {
        let bytes = entry.data.len() as u64;
        match self.stretches.back_mut() {
            Some(last) if last.term == entry.term && last.bytes < STRETCH_BYTES => {
                last.bytes += bytes;
            }
            _ => self.stretches.push_back(Stretch { first: entry.index, term: entry.term, bytes }),
        }
    }

    /// The term of an entry up to the last one; none below the floor.
    pub(super) fn term(&self, index: u64) -> Option<u64> {
        if index <= self.floor.0 {
            return (index == self.floor.0).then_some(self.floor.1);
        }
        let behind = self.stretches.partition_point(|stretch| stretch.first <= index);
        self.stretches.get(behind.checked_sub(1)?).map(|stretch| stretch.term)
    }

    /// Entries up to `index`, of all up to `last`, are on the disk no more, or can't be read.
    pub(super) fn forget(&mut self, index: u64, last: u64) {
        let Some(term) = self.term(index).filter(|_| index > self.floor.0) else { return };
        self.floor = (index, term);
        while self.stretches.get(1).is_some_and(|next| next.first <= index + 1) {
            self.stretches.pop_front();
        }
        if index >= last {
            self.stretches.clear();
        } else if let Some(first) = self.stretches.front_mut() {
            first.first = first.first.max(index + 1);
        }
    }

    /// Stretches up to `last`, the last one first: where each begins and ends, and its bytes.
    pub(super) fn sizes(&self, last: u64) -> impl Iterator<Item = (u64, u64, u64)> {
        let behind = self.stretches.iter().skip(1).map(|next| next.first - 1).chain([last]);
        let stretches = self.stretches.iter().zip(behind.collect::<Vec<_>>());
        stretches.rev().map(|(stretch, last)| (stretch.first, last, stretch.bytes))
    }

    /// What was read from `low` on and before `high`, up to so many bytes; none if it has to be read first.
    pub(super) fn entries(&self, low: u64, high: u64, bytes_max: u64) -> Option<Vec<Entry>> {
        let Some((piece, first)) = self.piece(low) else {
            self.wanted.borrow_mut().insert(low);
            return None;
        };
        let range = piece.iter().skip((low - first) as usize).take((high - low) as usize);
        Some(that_fit(range, bytes_max))
    }

    /// The piece that holds an entry, and its first one.
    fn piece(&self, index: u64) -> Option<(&Vec<Entry>, u64)> {
        let mut pieces = self.read.iter().filter_map(|piece| Some((piece, piece.first()?.index)));
        pieces.find(|(piece, first)| (*first..first + piece.len() as u64).contains(&index))
    }

    /// Keeps what holds one of these entries, which are those that members need next, and forgets the rest.
    pub(super) fn keep_for(&mut self, next: &[u64]) {
        let is_needed = |piece: &Vec<Entry>| {
            let first = piece.first().map_or(0, |first| first.index);
            next.iter().any(|next| (first..first + piece.len() as u64).contains(next))
        };
        self.read.retain(is_needed);
    }

    /// What is to be read, up to `last`.
    pub(super) fn take_wanted(&mut self, last: u64) -> Vec<EntryRange> {
        let wanted = std::mem::take(self.wanted.get_mut()).into_iter();
        let wanted = wanted.filter(|first| *first > self.floor.0); // others have gone since
        let new: Vec<u64> = wanted.filter(|first| self.underway.insert(*first)).collect();
        new.into_iter().map(|first| self.range(first, last)).collect()
    }

    pub(super) fn range(&self, first: u64, last: u64) -> EntryRange {
        let begun = self.term(first).map(|term| (first, term));
        let later = self.stretches.iter().filter(|stretch| stretch.first > first);
        let mut terms: VecDeque<(u64, u64)> = VecDeque::new();
        for (first, term) in begun.into_iter().chain(later.map(|next| (next.first, next.term))) {
            if terms.back().is_none_or(|(_, before)| *before != term) {
                terms.push_back((first, term));
            }
        }
        EntryRange { first, last, terms }
    }

    /// What was wanted from `first` on was read; nothing, if it can't be.
    pub(super) fn has_read(&mut self, first: u64, entries: Vec<Entry>) {
        self.underway.remove(&first);
        if !entries.is_empty() {
            self.read.push(entries);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64, bytes: usize) -> Entry {
        Entry { index, term, data: vec![0; bytes].into(), ..Entry::default() }
    }

    /// Whatever was forgotten, what is left is the log: each entry has its term, and stretches follow one on the other up to the last.
    #[test]
    fn what_is_left_is_the_log() {
        let term = |index: u64| 1 + index / 7;
        for forgotten in 0..=60 {
            let mut disk = OnDisk::default();
            (1..=60).for_each(|index| disk.push(&entry(index, term(index), 5000)));
            disk.forget(forgotten / 2, 60);
            disk.forget(forgotten, 60);
            assert_eq!(disk.floor(), forgotten);
            let known = (0..=60).map(|index| disk.term(index));
            let expected = (0..=60).map(|index| (index >= forgotten).then(|| term(index)));
            assert!(known.skip(1).eq(expected.skip(1)), "behind {forgotten}");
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

    /// What is wanted is asked for once, handed out when it was read, and forgotten when nobody needs it next.
    #[test]
    fn what_is_wanted_is_read_once() {
        let mut disk = OnDisk::default();
        (1..=9).for_each(|index| disk.push(&entry(index, 1, 10)));
        assert!(disk.entries(4, 10, u64::MAX).is_none() && disk.entries(4, 10, u64::MAX).is_none());
        let wanted = disk.take_wanted(9);
        assert_eq!((wanted.len(), wanted[0].first, wanted[0].last), (1, 4, 9));
        assert!(disk.entries(4, 10, u64::MAX).is_none() && disk.take_wanted(9).is_empty());
        disk.has_read(4, (4..=7).map(|index| entry(index, 1, 10)).collect());
        let read = |disk: &OnDisk, low, bytes| {
            let entries = disk.entries(low, 10, bytes)?;
            Some(entries.iter().map(|entry| entry.index).collect::<Vec<_>>())
        };
        assert_eq!(read(&disk, 5, u64::MAX), Some(vec![5, 6, 7]));
        assert_eq!(read(&disk, 5, 1), Some(vec![5]));
        assert_eq!(read(&disk, 8, 1), None);
        disk.keep_for(&[7]);
        assert_eq!(read(&disk, 7, 1), Some(vec![7]));
        disk.keep_for(&[8]);
        assert_eq!(read(&disk, 7, 1), None);
    }
}
