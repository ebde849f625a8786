//! The part of a log that is not kept in memory at a start, because it is known to be committed: it is read again when its turn has come
//! to be applied. A log may be longer than what is left of memory beside the state.

use std::collections::VecDeque;
use std::io;

use bytes::Bytes;

use super::record::{
    Group, HEADER_BYTES, Place, RECORD_HEAD_BYTES, SECTOR_BYTES, decode_head, next_group,
};
use super::segment::{SegmentFacts, segment_name};
use crate::ports::{Disk, File};
use crate::storage::dir::read_from;
use crate::storage::{Doing, StoreError};
use crate::types::{EntryRange, LogEntry};

/// Read of a segment at once, if no record is longer.
const WINDOW_BYTES: usize = 256 << 10;
/// Payload after which entries are handed on.
const PIECE_BYTES: usize = 1 << 20;

/// Entries as they lie on the disk, piece by piece and in order. What can't be read again is an error, and the end.
pub type Entries = Box<dyn Iterator<Item = Result<Vec<LogEntry>, StoreError>> + Send>;

/// What is known of an entry whose payload was not kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::storage) struct EntryFacts {
    pub(in crate::storage) index: u64,
    pub(in crate::storage) term: u64,
    /// Of its payload.
    pub(in crate::storage) bytes: u32,
    /// Whether it changes who is a member.
    pub(in crate::storage) is_change: bool,
}

impl EntryFacts {
    pub(in crate::storage) fn of(entry: &LogEntry) -> Self {
        let LogEntry { index, term, kind, ref payload } = *entry;
        Self { index, term, bytes: payload.len() as u32, is_change: kind != 0 }
    }
}

/// Where a group of the log stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::storage) struct Waymark {
    pub(in crate::storage) segment: u64,
    pub(in crate::storage) group: u64,
    pub(in crate::storage) offset: u64,
    /// The first entry in it.
    pub(in crate::storage) index: u64,
}

/// Entries of a log that follow one on the other, and where to look for them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Span {
    storage_id: u128,
    /// The segments that may hold them: each with the group from which on it may, and where that stands.
    segments: Vec<(u64, u64, u64)>,
    /// The next one that is wanted.
    next: u64,
    last: u64,
    /// Where each term begins.
    terms: VecDeque<(u64, u64)>,
    bytes: u64,
}

impl Span {
    /// Of the marks the last one counts that is not behind the first entry: what replaced entries before it was written later.
    pub(in crate::storage) fn new(
        storage_id: u128,
        segments: &[SegmentFacts],
        marks: &[Waymark],
        entries: &[EntryFacts],
    ) -> Self {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
            return Self::default();
        };
        let mut terms = VecDeque::new();
        for entry in entries {
            if terms.back().is_none_or(|(_, term)| *term != entry.term) {
                terms.push_back((entry.index, entry.term));
            }
        }
        let mark = marks.iter().rfind(|mark| mark.index <= first.index);
        let (from, begun) = mark.map_or((0, None), |mark| {
            (mark.segment, Some((mark.segment, mark.group, mark.offset)))
        });
        let later = segments.iter().filter(|facts| facts.segment > from);
        let later = later.map(|facts| (facts.segment, facts.first_group, HEADER_BYTES));
        Self {
            storage_id,
            segments: begun.into_iter().chain(later).collect(),
            next: first.index,
            last: last.index,
            terms,
            bytes: entries.iter().map(|entry| u64::from(entry.bytes)).sum(),
        }
    }

    /// The same for entries that were committed since: the first segment that may hold them does.
    pub(in crate::storage) fn of<'a>(
        storage_id: u128,
        segments: impl Iterator<Item = &'a SegmentFacts>,
        range: EntryRange,
    ) -> Self {
        let segments = segments.skip_while(|facts| facts.last_index < range.first);
        let segments = segments.map(|facts| (facts.segment, facts.first_group, HEADER_BYTES));
        Self::at(storage_id, segments.collect(), range)
    }

    /// Entries in the records that begin at these locations: segment, group number and offset.
    pub(in crate::storage) fn at(
        storage_id: u128,
        segments: Vec<(u64, u64, u64)>,
        range: EntryRange,
    ) -> Self {
        let EntryRange { first, last, terms } = range;
        Self { storage_id, segments, next: first, last, terms, bytes: 0 }
    }

    /// The first entry of each term.
    pub fn terms(&self) -> &VecDeque<(u64, u64)> {
        &self.terms
    }

    /// Index and term of its last entry; none if it holds none.
    pub fn last(&self) -> Option<(u64, u64)> {
        self.terms.back().map(|(_, term)| (self.last, *term))
    }

    /// Payload bytes of all of them.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether this is the one that is wanted next: the log may hold others at its index, which it has replaced.
    fn takes(&mut self, entry: &LogEntry) -> bool {
        while self.terms.get(1).is_some_and(|(from, _)| *from <= self.next) {
            self.terms.pop_front();
        }
        let term = self.terms.front().map(|(_, term)| *term);
        let takes = entry.index == self.next && Some(entry.term) == term && !self.is_read();
        self.next += u64::from(takes);
        takes
    }

    fn is_read(&self) -> bool {
        self.next > self.last || self.terms.is_empty()
    }
}

/// Reads a span. Its files are open from the beginning: others may take their names meanwhile (`own_files`).
pub(in crate::storage) struct SpanReader<F> {
    span: Span,
    /// The last one is read first.
    segments: Vec<Segment<F>>,
    has_failed: bool,
}

/// A segment that is being read.
struct Segment<F> {
    file: F,
    /// For error messages.
    described: String,
    place: Place,
    /// The number of the next group, and where it is looked for.
    group: u64,
    offset: u64,
    /// What was read last, and where it stands. It begins with a sector.
    window: Bytes,
    window_at: u64,
}

impl<F: File> SpanReader<F> {
    pub(in crate::storage) fn new(
        disk: &impl Disk<File = F>,
        span: &Span,
    ) -> Result<Self, StoreError> {
        let open = |(segment, group, offset): &(u64, u64, u64)| {
            let name = segment_name(*segment);
            let described = disk.describe(&name);
            let file = disk.open(&name).doing(|| format!("read {described}"))?;
            let place = Place { storage_id: span.storage_id, segment: *segment };
            let (group, offset, window) = (*group, *offset, Bytes::new());
            Ok(Segment { file, described, place, group, offset, window, window_at: 0 })
        };
        let segments: Result<_, _> = span.segments.iter().rev().map(open).collect();
        Ok(Self { span: span.clone(), segments: segments?, has_failed: false })
    }

    /// Whether it goes on with this entry.
    pub(super) fn is_at(&self, first: u64) -> bool {
        self.span.next == first && !self.span.is_read()
    }

    /// The next group of the log; none if it ends too early.
    fn group(&mut self) -> Result<Option<Group>, StoreError> {
        while let Some(segment) = self.segments.last_mut() {
            let read = segment.next().or_else(|_| segment.next());
            let group = read.doing(|| format!("read {}", segment.described))?;
            if group.is_some() {
                return Ok(group);
            }
            if self.segments.len() == 1 {
                break;
            }
            self.segments.pop();
        }
        Ok(None)
    }

    fn is_missing(&self) -> StoreError {
        let (name, offset) = self
            .segments
            .last()
            .map_or((String::new(), 0), |segment| (segment.described.clone(), segment.offset));
        let why = format!("entry {} was there, and can't be read again", self.span.next);
        StoreError::damaged(name, offset, why)
    }

    fn piece(&mut self) -> Result<Vec<LogEntry>, StoreError> {
        let (mut piece, mut bytes) = (Vec::new(), 0);
        while !self.span.is_read() && bytes < PIECE_BYTES {
            let group = self.group()?.ok_or_else(|| self.is_missing())?;
            for entry in group.entries {
                if self.span.takes(&entry) {
                    bytes += entry.payload.len();
                    piece.push(entry);
                }
            }
        }
        Ok(piece)
    }
}

impl<F: File> Iterator for SpanReader<F> {
    type Item = Result<Vec<LogEntry>, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.span.is_read() || self.has_failed {
            return None;
        }
        let piece = self.piece();
        self.has_failed = piece.is_err();
        Some(piece)
    }
}

impl<F: File> Segment<F> {
    /// The next group; none at the end.
    fn next(&mut self) -> io::Result<Option<Group>> {
        let mut read = 0;
        loop {
            let from = (self.offset - self.window_at) as usize;
            if let Some((at, group)) = next_group(&self.window, from, self.place, self.group) {
                self.offset = self.window_at + (at + group.bytes) as u64;
                self.group += 1;
                return Ok(Some(group));
            }
            // It may go on behind what was read.
            let places = [from, from.next_multiple_of(SECTOR_BYTES as usize)].into_iter();
            let mut heads = places.filter_map(|at| decode_head(self.window.get(at..)?, self.place));
            let record = heads.next().map_or(0, |head| RECORD_HEAD_BYTES + head.body);
            let wanted = WINDOW_BYTES.max(record + SECTOR_BYTES as usize);
            if wanted <= read {
                return Ok(None);
            }
            read = wanted;
            self.window_at = self.offset / SECTOR_BYTES * SECTOR_BYTES;
            let from = (self.offset - self.window_at) as usize;
            self.window = read_from(&self.file, self.window_at, from + wanted)?.into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::memory::{MemoryDisk, at_once};
    use crate::storage::{LogConfig, NodeMeta, open};
    use crate::types::HardState;

    /// Whatever the size of records, and whatever was replaced: what is read again is the log.
    #[test]
    fn what_is_read_again_is_the_log() {
        let entry = |index, term, bytes| {
            let payload = vec![(index * 7 + term) as u8; bytes].into();
            LogEntry { index, term, kind: 0, payload }
        };
        let sizes =
            [10, WINDOW_BYTES + 5, 700, WINDOW_BYTES - 90, 3 * WINDOW_BYTES, 0, PIECE_BYTES];
        let first = (1..).zip(sizes).map(|(index, bytes)| entry(index, 1, bytes));
        let second = (5..).zip(sizes).map(|(index, bytes)| entry(index, 2, bytes));
        let written: Vec<LogEntry> = first.chain(second).collect();
        let log: Vec<&LogEntry> = written.iter().filter(|e| e.index < 5 || e.term == 2).collect();
        let disk = MemoryDisk::default();
        let config = LogConfig { segment_bytes: 1 << 20, held_bytes: 0, ..LogConfig::default() };
        let read = at_once(async {
            let (mut store, _) = open(disk.clone(), config).await?;
            store.save_meta(NodeMeta { node_id: 1, storage_id: 5, ..NodeMeta::default() }).await?;
            for entry in &written {
                let commit = if entry.term == 1 { 4 } else { entry.index - 1 };
                let hard_state = HardState { term: entry.term, vote: 1, commit };
                let group = store.write_group(Some(hard_state), std::slice::from_ref(entry)).await;
                group.map_err(|_| StoreError::damaged(String::new(), 0, "no room"))?;
                store.sync().await?;
                store.write_seal().await.map_err(|_| StoreError::damaged(String::new(), 0, ""))?;
            }
            let (store, recovered) = open(disk, config).await?;
            assert_eq!(recovered.entries.iter().collect::<Vec<_>>(), log[log.len() - 1..]);
            let pieces: Vec<_> = store.entries(&recovered.span)?.collect::<Result<_, _>>()?;
            assert!(pieces.len() > 1, "it is read in pieces");
            Ok::<_, StoreError>(pieces.concat())
        });
        assert_eq!(read.expect("it is whole").iter().collect::<Vec<_>>(), log[..log.len() - 1]);
    }

    /// A segment that is cut while it is read is an error, not an end.
    #[test]
    fn what_is_gone_is_missed() {
        let entries = (1..30).map(|index| LogEntry {
            index,
            term: 1,
            kind: 0,
            payload: Bytes::from_static(b"x"),
        });
        let config = LogConfig { segment_bytes: 512, held_bytes: 0, ..LogConfig::default() };
        let meta = NodeMeta { node_id: 1, storage_id: 5, ..NodeMeta::default() };
        let disk = MemoryDisk::with_files(crate::storage::example(meta, config, entries));
        let (store, recovered) = at_once(open(disk.clone(), config)).expect("it is whole");
        let (needed, ..) = *recovered.span.segments.get(3).expect("there are several");
        let mut entries = store.entries(&recovered.span).expect("its files are there");
        let mut file = disk.open(&segment_name(needed)).expect("it is there");
        file.set_len(HEADER_BYTES).expect("it is a disk in memory");
        assert!(matches!(entries.next(), Some(Err(_))));
        assert!(entries.next().is_none());
    }
}
