//! Finds every intact record of a log, including those after damage, and groups their entries into runs without gaps.
//! One segment is in memory at a time, and nothing is kept per entry.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use bytes::Bytes;
use steadfast_core::base::stamp::Stamp;

use super::Position;
use crate::ports::{Disk, File};
use crate::storage::dir::read_front;
use crate::storage::wal::record::{
    ALIGNMENT, Group, HEADER_BYTES, Place, SegmentHeader, decode_group, decode_head, next_group,
};
use crate::storage::wal::segment::segment_name;
use crate::storage::{Doing, Span, StoreError};
use crate::types::{EntryRange, LogEntry, stamp_of};

/// Where consecutive records begin: segment, group number and offset.
type Location = (u64, u64, u64);

/// Consecutive entries of one history. Never empty.
pub(super) struct Run {
    range: EntryRange,
    locations: Vec<Location>,
    /// The membership changes among the entries.
    pub(super) changes: Vec<LogEntry>,
}

impl Run {
    fn term_at(&self, index: u64) -> Option<u64> {
        let (_, term) = self.range.terms.iter().rfind(|(from, _)| *from <= index)?;
        (index <= self.range.last).then_some(*term)
    }

    /// The last entry.
    pub(super) fn end(&self) -> Position {
        let index = self.range.last;
        Position { term: self.term_at(index).expect("a run is never empty"), index }
    }

    /// Whether the entries can be applied to the state at this position.
    pub(super) fn follows(&self, state: Position) -> bool {
        match self.term_at(state.index) {
            Some(term) => term == state.term,
            None => self.term_at(state.index + 1).is_some_and(|term| term >= state.term),
        }
    }

    /// Where to read the entries with these indexes; none if the run has none of them.
    pub(super) fn span(&self, storage_id: u128, wanted: &RangeInclusive<u64>) -> Option<Span> {
        let first = self.range.first.max(*wanted.start());
        let last = self.range.last.min(*wanted.end());
        let range = EntryRange { first, last, terms: self.range.terms.clone() };
        (first <= last).then(|| Span::at(storage_id, self.locations.clone(), range))
    }

    fn push(&mut self, entry: &LogEntry) {
        self.range.last = entry.index;
        if self.range.terms.back().is_none_or(|(_, term)| *term != entry.term) {
            self.range.terms.push_back((entry.index, entry.term));
        }
        if entry.kind != 0 {
            // A copy, because the payload would keep its whole segment in memory.
            let payload = Bytes::copy_from_slice(&entry.payload);
            self.changes.push(LogEntry { payload, ..*entry });
        }
    }
}

/// What lies between the last entry found and the next record.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Link {
    /// Only intact records.
    #[default]
    Intact,
    /// Unreadable records, which may have held entries.
    Gap,
    /// A snapshot that replaced the log.
    Snapshot,
}

/// The result of reading all segments.
#[derive(Default)]
pub(super) struct LogScan {
    /// In ascending order, without overlap.
    pub(super) runs: Vec<Run>,
    /// Where the log ended according to its last intact record.
    pub(super) reached: Position,
    /// The highest commit index in a record.
    pub(super) commit: u64,
    /// The stamp with the latest log time.
    pub(super) newest_stamp: Stamp,
    /// One sentence for each damaged location.
    pub(super) damage: Vec<String>,
    /// The number of the last intact record.
    group: u64,
    /// The highest group that a record or a segment header proves to have been durable.
    durable_group: u64,
    link: Link,
    /// Whether the node never had a peer, so that no entry was ever replaced.
    is_append_only: bool,
}

impl LogScan {
    /// Reads these segments, given in ascending order.
    pub(super) fn of(
        disk: &impl Disk,
        storage_id: u128,
        segments: &[u64],
        is_append_only: bool,
    ) -> Result<Self, StoreError> {
        let mut scan = Self { is_append_only, ..Self::default() };
        if segments.is_empty() {
            scan.note_gap("all log segments are missing".to_owned());
        }
        for (at, segment) in segments.iter().enumerate() {
            let place = Place { storage_id, segment: *segment };
            let next = match segments.get(at + 1) {
                Some(next) => header(disk, Place { segment: *next, ..place })?,
                None => None,
            };
            scan.read_segment(disk, place, next.map(|next| next.first_group))?;
        }
        Ok(scan)
    }

    /// Whether records may be missing at the end, given that another file proves `durable_group` to have been durable.
    pub(super) fn may_lack_tail(&self, durable_group: u64) -> bool {
        self.link == Link::Gap || self.durable_group.max(durable_group) > self.group
    }

    fn note_gap(&mut self, damage: String) {
        self.link = Link::Gap;
        self.damage.push(damage);
    }

    /// `next_first` is the first group of the next segment. Records from that number on are left over from a torn write: the node
    /// discarded them at a restart and used their numbers again.
    fn read_segment(
        &mut self,
        disk: &impl Disk,
        place: Place,
        next_first: Option<u64>,
    ) -> Result<(), StoreError> {
        let name = segment_name(place.segment);
        let file = disk.describe(&name);
        let length = disk.open(&name).and_then(|file| file.len());
        let length = length.doing(|| format!("read {file}"))?;
        let header = header(disk, place)?;
        let bytes = read_front(disk, &name, header.map_or(length, |it| it.bytes.min(length)))?;
        let bytes = Bytes::from(bytes);
        match header {
            Some(header) => self.enter(&file, header.first_group),
            None => self.damage.push(format!("the header of {file} is damaged")),
        }
        let (mut end, mut location) = (HEADER_BYTES as usize, None);
        while let Some((at, group, is_adjacent)) = self.next_record(&bytes, end, place, next_first)
        {
            if group.number != self.group + 1 {
                self.note_gap(format!("{file} is damaged from byte {end} to byte {at}"));
            }
            let here = (place.segment, group.number, at as u64);
            let start = location.filter(|_| is_adjacent).unwrap_or(here);
            (end, location) = (at + group.bytes, Some(start));
            self.take(&group, start);
        }
        let is_clean = || bytes.iter().skip(end).all(|byte| *byte == 0);
        let is_whole = match (next_first, header) {
            (Some(next), _) => next <= self.group + 1,
            (None, Some(header)) => header.bytes <= length && is_clean(),
            (None, None) => location.is_some() && is_clean(),
        };
        if !is_whole {
            self.note_gap(format!("records are missing or damaged after byte {end} of {file}"));
        }
        Ok(())
    }

    /// A segment begins with this group, which proves that all earlier groups were durable.
    fn enter(&mut self, file: &str, first_group: u64) {
        self.durable_group = self.durable_group.max(first_group - 1);
        if self.group > 0 && self.group + 1 < first_group && self.link != Link::Gap {
            self.note_gap(format!("records are missing before {file}"));
        }
        self.group = self.group.max(first_group - 1);
    }

    /// The next intact record at or after `from`: its offset, its contents, and whether a sequential reader would find it.
    fn next_record(
        &mut self,
        bytes: &Bytes,
        from: usize,
        place: Place,
        next_first: Option<u64>,
    ) -> Option<(usize, Group, bool)> {
        let wanted = self.group + 1..next_first.unwrap_or(u64::MAX);
        let adjacent = next_group(bytes, from, place, wanted.start);
        if let Some((at, group)) = adjacent.filter(|_| !wanted.is_empty()) {
            return Some((at, group, true));
        }
        (from..bytes.len()).step_by(ALIGNMENT).find_map(|at| {
            let head = decode_head(bytes.get(at..)?, place)?;
            wanted.contains(&head.number).then_some(())?;
            self.durable_group = self.durable_group.max(head.synced);
            Some((at, decode_group(&bytes.slice(at..), place)?, false))
        })
    }

    fn take(&mut self, group: &Group, location: Location) {
        self.group = group.number;
        let prologue = group.prologue;
        self.commit = self.commit.max(prologue.hard_state.map_or(0, |state| state.commit));
        self.reached.index = prologue.reach.unwrap_or(self.reached.index);
        if let Some((index, term)) = prologue.base {
            self.truncate(index);
            (self.reached, self.link) = (Position { term, index }, Link::Snapshot);
        }
        for entry in group.entries.iter().filter(|entry| entry.index > 0) {
            self.append(entry, location);
        }
    }

    /// An entry replaces all entries from its index on.
    fn append(&mut self, entry: &LogEntry, location: Location) {
        let continues = self.runs.last().is_some_and(|run| match self.link {
            Link::Intact => (run.range.first + 1..=run.range.last + 1).contains(&entry.index),
            // The lost records may have replaced entries, unless one leader wrote both sides (Raft's log matching property).
            Link::Gap => {
                let end = run.end();
                end.index + 1 == entry.index && (end.term == entry.term || self.is_append_only)
            }
            Link::Snapshot => false,
        });
        self.truncate(entry.index - 1);
        if !continues {
            let (first, terms) = (entry.index, VecDeque::new());
            let range = EntryRange { first, last: first, terms };
            self.runs.push(Run { range, locations: Vec::new(), changes: Vec::new() });
        }
        if let Some(run) = self.runs.last_mut() {
            if run.locations.last() != Some(&location) {
                run.locations.push(location);
            }
            run.push(entry);
        }
        if entry.kind == 0
            && let Some(stamp) = stamp_of(&entry.payload)
            && stamp.time >= self.newest_stamp.time
        {
            self.newest_stamp = stamp;
        }
        self.reached = Position { term: entry.term, index: entry.index };
        self.link = Link::Intact;
    }

    /// Drops the entries after `last`.
    fn truncate(&mut self, last: u64) {
        while self.runs.pop_if(|run| run.range.first > last).is_some() {}
        if let Some(run) = self.runs.last_mut().filter(|run| run.range.last > last) {
            run.range.last = last;
            run.range.terms.retain(|(from, _)| *from <= last);
            run.changes.retain(|change| change.index <= last);
        }
    }
}

/// The header of a segment; none if it is damaged or belongs to another log.
fn header(disk: &impl Disk, place: Place) -> Result<Option<SegmentHeader>, StoreError> {
    let front = read_front(disk, &segment_name(place.segment), HEADER_BYTES)?;
    let is_own = |header: &SegmentHeader| {
        (header.storage_id, header.segment) == (place.storage_id, place.segment)
    };
    Ok(SegmentHeader::decode(&front).filter(|header| is_own(header) && header.first_group > 0))
}
