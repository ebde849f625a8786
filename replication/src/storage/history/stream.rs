//! Streams the committed entries of a sequence of segments, together with the recorded digests.
//!
//! A segment may hold entries that a later leader has replaced. An entry is therefore held back
//! until a record proves that it is committed. Held entries are discarded where the log has a gap
//! or a snapshot was installed, because the records that replaced them may be missing.

use std::collections::VecDeque;

use steadfast_base::canary::{Canary, is_injected};

use super::files::{find_segment, open_anywhere};
use crate::ports::Disk;
use crate::storage::error::StoreError;
use crate::storage::format::meta::NodeMeta;
use crate::storage::format::names::segment_name;
use crate::storage::format::record::Group;
use crate::storage::read::segment::SegmentCursor;
use crate::types::{EntryKind, LogEntry, RecordedDigests};

/// An item in the log of a data directory or an archive.
#[derive(Debug)]
pub enum LogRecord {
    /// A committed entry. Indexes increase, and skip the entries that are no longer available.
    Entry(LogEntry),
    /// Digests that the node recorded for entries that it had applied.
    Digests(RecordedDigests),
    /// A description of a file that is partly or completely unreadable.
    Damage(String),
    /// The last index of the log, if the entries up to it are not known to be committed. It is the
    /// last item.
    Uncommitted(u64),
}

/// An iterator over the records of some segments. It keeps one file open at a time.
pub(super) struct RecordStream<'a> {
    disk: &'a dyn Disk,
    storage_id: u128,
    /// The segments that have not been opened yet.
    segments: &'a [u64],
    cursor: Option<SegmentCursor>,
    /// The segment that was opened last, and the group that must follow the last one read.
    position: (u64, u64),
    /// In an archive, the length of the open segment, whose records must fill it.
    archived_bytes: Option<u64>,
    /// Whether the node commits entries by itself, so that it will never replace one.
    is_sole_voter: bool,
    /// The entries that are not yet known to be committed.
    held: VecDeque<LogEntry>,
    commit: u64,
    /// The index of the last entry that was added to `ready`.
    released: u64,
    ready: VecDeque<LogRecord>,
}

impl<'a> RecordStream<'a> {
    /// `meta` is `None` for an archive.
    pub(super) fn new(
        disk: &'a dyn Disk,
        storage_id: u128,
        segments: &'a [u64],
        meta: Option<&NodeMeta>,
    ) -> Self {
        let is_sole_voter = meta.is_some_and(|meta| {
            meta.voter_set.voters == [meta.node_id] && meta.voter_set.outgoing.is_empty()
        });
        Self {
            disk,
            storage_id,
            segments,
            cursor: None,
            position: (0, 0),
            archived_bytes: meta.is_none().then_some(0),
            is_sole_voter,
            held: VecDeque::new(),
            commit: 0,
            released: 0,
            ready: VecDeque::new(),
        }
    }

    /// Reads one group or opens one segment. Returns `false` at the end of the log.
    fn advance(&mut self) -> Result<bool, StoreError> {
        if let Some(cursor) = &mut self.cursor {
            match cursor.next_group() {
                Ok(Some((_, group))) => self.add_group(group),
                Ok(None) => {
                    if self.archived_bytes > Some(cursor.offset()) || cursor.is_at_damage()? {
                        self.report_damage();
                    }
                    self.cursor = None;
                }
                Err(error) => {
                    self.ready.push_back(LogRecord::Damage(error.without_advice()));
                    self.cursor = None;
                }
            }
            return Ok(true);
        }
        let Some((&segment, rest)) = self.segments.split_first() else { return Ok(false) };
        self.segments = rest;
        match find_segment(self.disk, self.storage_id, segment) {
            Ok((cursor, header)) => {
                let (previous, expected) = self.position;
                let is_next = previous > 0 && previous + 1 == segment;
                if is_next && header.first_group > expected {
                    self.report_damage();
                }
                if !is_next || header.first_group != expected {
                    self.discard_held();
                }
                self.archived_bytes = self.archived_bytes.and(Some(header.bytes));
                (self.cursor, self.position) = (Some(cursor), (segment, header.first_group));
            }
            Err(error) if error.is_not_found() => {
                self.discard_held(); // the node has trimmed its history since it was listed
            }
            Err(error @ StoreError::Damaged { .. }) => {
                self.discard_held();
                self.ready.push_back(LogRecord::Damage(error.to_string()));
            }
            Err(error) => return Err(error),
        }
        Ok(true)
    }

    /// Reports the segment that was opened last, once.
    fn report_damage(&mut self) {
        let name = segment_name(std::mem::take(&mut self.position).0);
        let path = open_anywhere(self.disk, &name).map_or(name, |file| file.path);
        self.ready.push_back(LogRecord::Damage(format!("{path} has damaged or missing records")));
    }

    fn discard_held(&mut self) {
        self.held.clear();
        self.commit = 0;
    }

    fn add_group(&mut self, group: Group) {
        self.position.1 = group.number + 1;
        if group.prologue.base.is_some() {
            self.discard_held();
        }
        if let Some(first) = group.entries.first() {
            self.held.truncate(self.held.partition_point(|held| held.index < first.index));
        }
        self.held.extend(group.entries);
        self.commit = group.prologue.hard_state.map_or(self.commit, |state| state.commit);
        let commit = self.commit;
        self.release(|entry| entry.index <= commit || is_injected(Canary::HistoryHasUncommitted));
        if group.prologue.digests != RecordedDigests::default() {
            self.ready.push_back(LogRecord::Digests(group.prologue.digests));
        }
    }

    /// Moves the leading held entries that are committed to `ready`.
    fn release(&mut self, is_committed: impl Fn(&LogEntry) -> bool) {
        let count = self.held.iter().take_while(|entry| is_committed(entry)).count();
        for entry in self.held.drain(..count) {
            if entry.index > self.released {
                self.released = entry.index;
                self.ready.push_back(LogRecord::Entry(entry));
            }
        }
    }

    fn finish(&mut self) {
        if self.is_sole_voter {
            // After a membership change, a commit may need other voters.
            self.release(|entry| entry.kind == EntryKind::Normal);
        }
        self.ready.extend(self.held.back().map(|last| LogRecord::Uncommitted(last.index)));
        self.held.clear();
    }
}

impl Iterator for RecordStream<'_> {
    type Item = Result<LogRecord, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.ready.is_empty() {
            match self.advance() {
                Ok(true) => {}
                Ok(false) => {
                    self.finish();
                    break;
                }
                Err(error) => return Some(Err(error)),
            }
        }
        self.ready.pop_front().map(Ok)
    }
}
