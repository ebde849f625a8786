//! Finds every intact record of a log, including records that follow a damaged region, and groups
//! their entries into contiguous runs. Only one segment is in memory at a time, and no per-entry
//! data is kept.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use bytes::Bytes;
use steadfast_base::stamp::Stamp;

use super::EntryId;
use crate::ports::Disk;
use crate::storage::dir::read_prefix;
use crate::storage::wal::record::{
    ALIGNMENT, Group, HEADER_BYTES, SegmentHeader, SegmentId, decode_group, decode_record_header,
    next_group,
};
use crate::storage::wal::segment::segment_name;
use crate::storage::{IoContext, LogSpan, StoreError};
use crate::types::{EntryRange, LogEntry, stamp_of};

/// The start of a sequence of consecutive records: `(segment, group number, offset)`.
type RecordLocation = (u64, u64, u64);

/// Consecutive entries that belong to the same log history. Never empty.
pub(super) struct EntryRun {
    range: EntryRange,
    locations: Vec<RecordLocation>,
    /// The membership changes among the entries.
    pub(super) changes: Vec<LogEntry>,
}

impl EntryRun {
    fn term_at(&self, index: u64) -> Option<u64> {
        let (_, term) = self.range.terms.iter().rfind(|(from, _)| *from <= index)?;
        (index <= self.range.last).then_some(*term)
    }

    /// Returns the id of the last entry.
    pub(super) fn end(&self) -> EntryId {
        let index = self.range.last;
        EntryId { term: self.term_at(index).expect("a run is never empty"), index }
    }

    /// Returns whether the entries can be applied on top of the state at the given position.
    pub(super) fn follows(&self, state: EntryId) -> bool {
        match self.term_at(state.index) {
            Some(term) => term == state.term,
            None => self.term_at(state.index + 1).is_some_and(|term| term >= state.term),
        }
    }

    /// Returns the on-disk location of the entries in the given range, or `None` if the run
    /// contains none of them.
    pub(super) fn span(&self, storage_id: u128, indexes: &RangeInclusive<u64>) -> Option<LogSpan> {
        let first = self.range.first.max(*indexes.start());
        let last = self.range.last.min(*indexes.end());
        let range = EntryRange { first, last, terms: self.range.terms.clone() };
        (first <= last).then(|| LogSpan::from_locations(storage_id, self.locations.clone(), range))
    }

    fn push(&mut self, entry: &LogEntry) {
        self.range.last = entry.index;
        if self.range.terms.back().is_none_or(|(_, term)| *term != entry.term) {
            self.range.terms.push_back((entry.index, entry.term));
        }
        if entry.kind != 0 {
            // Copy the payload, because a slice would keep the whole segment in memory.
            let payload = Bytes::copy_from_slice(&entry.payload);
            self.changes.push(LogEntry { payload, ..*entry });
        }
    }
}

/// What lies between the last entry found and the next record.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Continuity {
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
    /// The runs, in ascending order and without overlap.
    pub(super) runs: Vec<EntryRun>,
    /// Where the log ended according to its last intact record.
    pub(super) reached: EntryId,
    /// The highest commit index in a record.
    pub(super) commit: u64,
    /// The stamp with the latest log time.
    pub(super) newest_stamp: Stamp,
    /// A description of each damaged location.
    pub(super) damage: Vec<String>,
    /// The number of the last intact record.
    group: u64,
    /// The highest group that a record or a segment header proves to have been durable.
    durable_group: u64,
    continuity: Continuity,
    /// Set if the node never had a peer, in which case no entry was ever replaced.
    is_append_only: bool,
}

impl LogScan {
    /// Reads the given segments, which must be in ascending order.
    pub(super) fn read(
        disk: &dyn Disk,
        storage_id: u128,
        segments: &[u64],
        is_append_only: bool,
    ) -> Result<Self, StoreError> {
        let mut scan = Self { is_append_only, ..Self::default() };
        if segments.is_empty() {
            scan.note_gap("all log segments are missing".to_owned());
        }
        for (at, segment) in segments.iter().enumerate() {
            let segment_id = SegmentId { storage_id, segment: *segment };
            let next = match segments.get(at + 1) {
                Some(next) => header(disk, SegmentId { segment: *next, ..segment_id })?,
                None => None,
            };
            scan.read_segment(disk, segment_id, next.map(|next| next.first_group))?;
        }
        Ok(scan)
    }

    /// Returns whether records may be missing at the end of the log. `durable_group` is a group
    /// that was durable according to another file.
    pub(super) fn may_lack_tail(&self, durable_group: u64) -> bool {
        self.continuity == Continuity::Gap || self.durable_group.max(durable_group) > self.group
    }

    fn note_gap(&mut self, damage: String) {
        self.continuity = Continuity::Gap;
        self.damage.push(damage);
    }

    /// `next_first` is the first group of the next segment. Records with that number or higher are
    /// left over from a torn write. The node discarded them at a restart and reused their numbers.
    fn read_segment(
        &mut self,
        disk: &dyn Disk,
        segment_id: SegmentId,
        next_first: Option<u64>,
    ) -> Result<(), StoreError> {
        let name = segment_name(segment_id.segment);
        let file = disk.describe(&name);
        let length = disk.open(&name).and_then(|file| file.len());
        let length = length.context(|| format!("read {file}"))?;
        let header = header(disk, segment_id)?;
        let bytes = read_prefix(disk, &name, header.map_or(length, |it| it.bytes.min(length)))?;
        let bytes = Bytes::from(bytes);
        match header {
            Some(header) => self.enter_segment(&file, header.first_group),
            None => self.damage.push(format!("the header of {file} is damaged")),
        }
        let (mut end, mut location) = (HEADER_BYTES as usize, None);
        while let Some((at, group, is_adjacent)) =
            self.next_record(&bytes, end, segment_id, next_first)
        {
            if group.number != self.group + 1 {
                self.note_gap(format!("{file} is damaged from byte {end} to byte {at}"));
            }
            let here = (segment_id.segment, group.number, at as u64);
            let start = location.filter(|_| is_adjacent).unwrap_or(here);
            (end, location) = (at + group.bytes, Some(start));
            self.add_group(&group, start);
        }
        let is_clean = || bytes.iter().skip(end).all(|byte| *byte == 0);
        let is_complete = match (next_first, header) {
            (Some(next), _) => next <= self.group + 1,
            (None, Some(header)) => header.bytes <= length && is_clean(),
            (None, None) => location.is_some() && is_clean(),
        };
        if !is_complete {
            self.note_gap(format!("records are missing or damaged after byte {end} of {file}"));
        }
        Ok(())
    }

    /// Handles the start of a segment. Its first group number proves that all earlier groups were
    /// durable.
    fn enter_segment(&mut self, file: &str, first_group: u64) {
        self.durable_group = self.durable_group.max(first_group - 1);
        if self.group > 0 && self.group + 1 < first_group && self.continuity != Continuity::Gap {
            self.note_gap(format!("records are missing before {file}"));
        }
        self.group = self.group.max(first_group - 1);
    }

    /// Finds the next intact record at or after `from`. Returns `(offset, group, is_adjacent)`,
    /// where `is_adjacent` is set if a sequential reader would find the record.
    fn next_record(
        &mut self,
        bytes: &Bytes,
        from: usize,
        segment_id: SegmentId,
        next_first: Option<u64>,
    ) -> Option<(usize, Group, bool)> {
        let expected = self.group + 1..next_first.unwrap_or(u64::MAX);
        let adjacent = next_group(bytes, from, segment_id, expected.start);
        if let Some((at, group)) = adjacent.filter(|_| !expected.is_empty()) {
            return Some((at, group, true));
        }
        (from..bytes.len()).step_by(ALIGNMENT).find_map(|at| {
            let record_header = decode_record_header(bytes.get(at..)?, segment_id)?;
            expected.contains(&record_header.number).then_some(())?;
            self.durable_group = self.durable_group.max(record_header.synced);
            Some((at, decode_group(&bytes.slice(at..), segment_id)?, false))
        })
    }

    fn add_group(&mut self, group: &Group, location: RecordLocation) {
        self.group = group.number;
        let prologue = group.prologue;
        self.commit = self.commit.max(prologue.hard_state.map_or(0, |state| state.commit));
        self.reached.index = prologue.prev_index.unwrap_or(self.reached.index);
        if let Some((index, term)) = prologue.base {
            self.truncate(index);
            (self.reached, self.continuity) = (EntryId { term, index }, Continuity::Snapshot);
        }
        for entry in group.entries.iter().filter(|entry| entry.index > 0) {
            self.append(entry, location);
        }
    }

    /// Appends an entry, replacing any existing entries at or after its index.
    fn append(&mut self, entry: &LogEntry, location: RecordLocation) {
        let continues = self.runs.last().is_some_and(|run| match self.continuity {
            Continuity::Intact => (run.range.first + 1..=run.range.last + 1).contains(&entry.index),
            // The lost records may have replaced earlier entries, unless the same leader wrote the
            // entries on both sides of the gap (Raft's log matching property).
            Continuity::Gap => {
                let end = run.end();
                end.index + 1 == entry.index && (end.term == entry.term || self.is_append_only)
            }
            Continuity::Snapshot => false,
        });
        self.truncate(entry.index - 1);
        if !continues {
            let (first, terms) = (entry.index, VecDeque::new());
            let range = EntryRange { first, last: first, terms };
            self.runs.push(EntryRun { range, locations: Vec::new(), changes: Vec::new() });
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
        self.reached = EntryId { term: entry.term, index: entry.index };
        self.continuity = Continuity::Intact;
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

/// Reads the header of a segment. Returns `None` if it is damaged or belongs to another log.
fn header(disk: &dyn Disk, segment_id: SegmentId) -> Result<Option<SegmentHeader>, StoreError> {
    let prefix = read_prefix(disk, &segment_name(segment_id.segment), HEADER_BYTES)?;
    let belongs_to_log = |header: &SegmentHeader| {
        (header.storage_id, header.segment) == (segment_id.storage_id, segment_id.segment)
    };
    Ok(SegmentHeader::decode(&prefix)
        .filter(|header| belongs_to_log(header) && header.first_group > 0))
}
