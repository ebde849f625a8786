//! Finds every intact record of a log, including records that follow a damaged region, and groups
//! their entries into contiguous runs. No per-entry data is kept.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use bytes::Bytes;
use steadfast_base::entry::cancel::Cancellations;
use steadfast_base::stamp::Stamp;

use crate::ports::Disk;
use crate::storage::error::StoreError;
use crate::storage::format::headers::{HEADER_BYTES, SegmentHeader};
use crate::storage::format::names::segment_name;
use crate::storage::format::record::{Group, SegmentId};
use crate::storage::read::file::OpenFile;
use crate::storage::read::segment::{Content, Region, SegmentCursor, is_adjacent};
use crate::storage::read::span::LogSpan;
use crate::types::{EntryKind, EntryRange, LogDigests, LogEntry, stamp_of};

/// The term and index of a log entry. Ids are ordered as in Raft: the log with the greater last
/// entry is more up to date.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct EntryId {
    /// The entry's term.
    pub term: u64,
    /// The entry's index. 0 denotes the empty state before the first entry.
    pub index: u64,
}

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
        if entry.kind == EntryKind::ConfChange {
            // Copy the payload, because a slice would keep the whole window in memory.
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
    pub(super) cancellations: Cancellations,
    pub(super) digests: LogDigests,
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
                Some(&segment) => own_header(
                    &OpenFile::open(disk, &segment_name(segment))?,
                    SegmentId { segment, ..segment_id },
                )?,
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
        let opened = OpenFile::open(disk, &segment_name(segment_id.segment))?;
        let (file, length) = (opened.path.clone(), opened.length()?);
        let header = own_header(&opened, segment_id)?;
        match header {
            Some(header) => self.enter_segment(&file, header.first_group),
            None => self.damage.push(format!("the header of {file} is damaged")),
        }
        let mut cursor = SegmentCursor::new(opened, segment_id, 0, HEADER_BYTES);
        self.durable_group = self.durable_group.max(cursor.high_water_mark());
        let is_inside = |region: &Region| header.is_none_or(|it| region.range.start < it.bytes);
        // `is_clean` is set while only zeroes have followed the last record.
        let (mut end, mut location, mut is_clean) = (HEADER_BYTES, None, true);
        while let Some(Region { range, content }) = cursor.next_region()?.filter(is_inside) {
            let expected = self.group + 1..next_first.unwrap_or(u64::MAX);
            match content {
                Content::Zeroes => {}
                Content::Group(group) if expected.contains(&group.number) => {
                    let (at, is_next) = (range.start, group.number == expected.start);
                    if !is_next {
                        self.note_gap(format!("{file} is damaged from byte {end} to byte {at}"));
                    }
                    // A sequential reader must be able to get from `start` to this record.
                    let start = location.filter(|_| is_next && is_clean && is_adjacent(end, at));
                    let start = start.unwrap_or((segment_id.segment, group.number, at));
                    (end, location, is_clean) = (range.end, Some(start), true);
                    self.add_group(&group, start);
                }
                Content::BrokenRecord { header: Some(it), .. } if expected.contains(&it.number) => {
                    (self.durable_group, is_clean) = (self.durable_group.max(it.synced), false);
                }
                _ => is_clean = false,
            }
        }
        let is_complete = match (next_first, header) {
            (Some(next), _) => next <= self.group + 1,
            (None, Some(header)) => header.bytes <= length && is_clean,
            (None, None) => location.is_some() && is_clean,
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

    fn add_group(&mut self, group: &Group, location: RecordLocation) {
        self.group = group.number;
        let prologue = &group.prologue;
        self.digests.add(&prologue.digests);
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
        self.cancellations.append(entry.index, entry.state_machine_payload());
        if let Some(stamp) = stamp_of(entry.state_machine_payload())
            && stamp.time >= self.newest_stamp.time
        {
            self.newest_stamp = stamp;
        }
        self.reached = EntryId { term: entry.term, index: entry.index };
        self.continuity = Continuity::Intact;
    }

    /// Drops the entries after `last`.
    fn truncate(&mut self, last: u64) {
        self.cancellations.truncate(last);
        while self.runs.pop_if(|run| run.range.first > last).is_some() {}
        if let Some(run) = self.runs.last_mut().filter(|run| run.range.last > last) {
            run.range.last = last;
            run.range.terms.retain(|(from, _)| *from <= last);
            run.changes.retain(|change| change.index <= last);
        }
    }
}

/// Reads the header of a segment. Returns `None` if it is damaged or belongs to another log.
fn own_header(file: &OpenFile, id: SegmentId) -> Result<Option<SegmentHeader>, StoreError> {
    let header = file.segment_header()?;
    Ok(header.filter(|it| (it.storage_id, it.segment) == (id.storage_id, id.segment)))
}
