//! Reads committed entries back from the log. They are not all loaded at startup, because the log
//! and the state may not both fit in memory. Instead they are read just before they are applied.

use std::collections::VecDeque;

use super::file::OpenFile;
use super::segment::SegmentCursor;
use crate::ports::Disk;
use crate::storage::error::StoreError;
use crate::storage::format::headers::HEADER_BYTES;
use crate::storage::format::names::segment_name;
use crate::storage::format::record::{GROUP_BYTES_MAX, Group, SegmentId};
use crate::types::{EntryKind, EntryRange, LogEntry};

/// A batch of entries is returned once its payload reaches this size, which one full group does.
const BATCH_BYTES: usize = GROUP_BYTES_MAX / 2;

/// An iterator over batches of log entries on disk, in order. It ends after the first error.
pub type EntryBatches = Box<dyn Iterator<Item = Result<Vec<LogEntry>, StoreError>> + Send>;

/// In-memory metadata of a segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SegmentInfo {
    pub(crate) segment: u64,
    /// The highest entry index in the segment, or 0 if it has no entries.
    pub(crate) last_index: u64,
    /// The number of the segment's first group.
    pub(crate) first_group: u64,
}

/// The metadata of an entry, without its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryInfo {
    pub(crate) index: u64,
    pub(crate) term: u64,
    /// The length of the payload.
    pub(crate) bytes: u32,
    /// Whether the entry is a membership change.
    pub(crate) is_conf_change: bool,
}

impl EntryInfo {
    pub(crate) fn of(entry: &LogEntry) -> Self {
        let LogEntry { index, term, kind, ref payload } = *entry;
        Self {
            index,
            term,
            bytes: payload.len() as u32,
            is_conf_change: kind == EntryKind::ConfChange,
        }
    }
}

/// The position of a group in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SeekPoint {
    pub(crate) segment: u64,
    pub(crate) group: u64,
    pub(crate) offset: u64,
    /// The index of the group's first entry.
    pub(crate) index: u64,
}

/// A range of consecutive log entries and the locations to read them from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogSpan {
    storage_id: u128,
    /// `(segment, group number, offset)` at which to start reading, for each segment that may hold
    /// the entries.
    segments: Vec<(u64, u64, u64)>,
    /// The index of the next entry to return.
    next: u64,
    last: u64,
    /// `(first index, term)` for each term.
    terms: VecDeque<(u64, u64)>,
    bytes: u64,
}

impl LogSpan {
    /// Creates a span that covers `entries`. Reading starts at the last seek point at or before the
    /// first entry's index. It must be the last such point, because replacement entries come later
    /// in the log than the entries that they overwrite.
    pub(crate) fn new(
        storage_id: u128,
        segments: &[SegmentInfo],
        seek_points: &[SeekPoint],
        entries: &[EntryInfo],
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
        let point = seek_points.iter().rfind(|seek_point| seek_point.index <= first.index);
        let (from, start) = point.map_or((0, None), |point| {
            (point.segment, Some((point.segment, point.group, point.offset)))
        });
        let later = segments.iter().filter(|info| info.segment > from);
        let later = later.map(|info| (info.segment, info.first_group, HEADER_BYTES));
        Self {
            storage_id,
            segments: start.into_iter().chain(later).collect(),
            next: first.index,
            last: last.index,
            terms,
            bytes: entries.iter().map(|entry| u64::from(entry.bytes)).sum(),
        }
    }

    /// Creates a span of entries that were committed after startup. Reading starts at the first
    /// segment that may hold them.
    pub(crate) fn from_segments<'a>(
        storage_id: u128,
        segments: impl Iterator<Item = &'a SegmentInfo>,
        range: EntryRange,
    ) -> Self {
        let segments = segments.skip_while(|info| info.last_index < range.first);
        let segments = segments.map(|info| (info.segment, info.first_group, HEADER_BYTES));
        Self::from_locations(storage_id, segments.collect(), range)
    }

    /// Creates a span of the entries in the records that begin at the given
    /// `(segment, group number, offset)` locations.
    pub(crate) fn from_locations(
        storage_id: u128,
        segments: Vec<(u64, u64, u64)>,
        range: EntryRange,
    ) -> Self {
        let EntryRange { first, last, terms } = range;
        Self { storage_id, segments, next: first, last, terms, bytes: 0 }
    }

    /// Returns `(first index, term)` for each term.
    pub fn terms(&self) -> &VecDeque<(u64, u64)> {
        &self.terms
    }

    /// Returns the index and term of the last entry, or `None` if the span is empty.
    pub fn last(&self) -> Option<(u64, u64)> {
        self.terms.back().map(|(_, term)| (self.last, *term))
    }

    /// Returns the total payload size in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Advances and returns `true` if `entry` is the next entry of the span. The log may also hold
    /// overwritten entries with the same index.
    fn accept(&mut self, entry: &LogEntry) -> bool {
        while self.terms.get(1).is_some_and(|(from, _)| *from <= self.next) {
            self.terms.pop_front();
        }
        let term = self.terms.front().map(|(_, term)| *term);
        let accept = entry.index == self.next && Some(entry.term) == term && !self.is_exhausted();
        self.next += u64::from(accept);
        accept
    }

    fn is_exhausted(&self) -> bool {
        self.next > self.last || self.terms.is_empty()
    }
}

/// Reads a span. All files are opened up front, because they may later be replaced by foreign files
/// (see `isolation`).
pub(crate) struct SpanReader {
    span: LogSpan,
    /// The remaining segments, in reverse reading order.
    segments: Vec<SegmentCursor>,
    has_failed: bool,
}

impl SpanReader {
    pub(crate) fn new(disk: &dyn Disk, span: &LogSpan) -> Result<Self, StoreError> {
        let open = |(segment, group, offset): &(u64, u64, u64)| {
            let file = OpenFile::open(disk, &segment_name(*segment))?;
            let segment_id = SegmentId { storage_id: span.storage_id, segment: *segment };
            Ok(SegmentCursor::new(file, segment_id, *group, *offset))
        };
        let segments: Result<_, StoreError> = span.segments.iter().rev().map(open).collect();
        Ok(Self { span: span.clone(), segments: segments?, has_failed: false })
    }

    /// Returns whether the next entry has index `first`.
    pub(crate) fn is_at(&self, first: u64) -> bool {
        self.span.next == first && !self.span.is_exhausted()
    }

    /// Reads the next group. Returns `None` at the end of the last segment.
    fn read_group(&mut self) -> Result<Option<Group>, StoreError> {
        while let Some(segment) = self.segments.last_mut() {
            if let Some((_, group)) = segment.next_group()? {
                return Ok(Some(group));
            }
            if self.segments.len() == 1 {
                break;
            }
            self.segments.pop();
        }
        Ok(None)
    }

    fn missing_entry_error(&self) -> StoreError {
        let (name, offset) = self
            .segments
            .last()
            .map_or((String::new(), 0), |segment| (segment.file().path.clone(), segment.offset()));
        let reason = format!("entry {} was written but is no longer readable", self.span.next);
        StoreError::damaged(name, offset, reason)
    }

    fn batch(&mut self) -> Result<Vec<LogEntry>, StoreError> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while !self.span.is_exhausted() && bytes < BATCH_BYTES {
            let group = self.read_group()?.ok_or_else(|| self.missing_entry_error())?;
            for entry in group.entries {
                if self.span.accept(&entry) {
                    bytes += entry.payload.len();
                    batch.push(entry);
                }
            }
        }
        Ok(batch)
    }
}

impl Iterator for SpanReader {
    type Item = Result<Vec<LogEntry>, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.span.is_exhausted() || self.has_failed {
            return None;
        }
        let batch = self.batch();
        self.has_failed = batch.is_err();
        Some(batch)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;

    use super::*;
    use crate::storage::memory::{MemoryDisk, block_on};
    use crate::storage::read::segment::WINDOW_BYTES;
    use crate::storage::{LogConfig, NodeMeta, open};
    use crate::types::HardState;

    #[test]
    fn reader_skips_overwritten_entries_for_any_record_size() {
        let entry = |index, term, bytes| {
            let payload = vec![(index * 7 + term) as u8; bytes].into();
            LogEntry { index, term, kind: EntryKind::Normal, payload }
        };
        let sizes =
            [10, WINDOW_BYTES + 5, 700, WINDOW_BYTES - 90, 3 * WINDOW_BYTES, 0, BATCH_BYTES];
        let first = (1..).zip(sizes).map(|(index, bytes)| entry(index, 1, bytes));
        let second = (5..).zip(sizes).map(|(index, bytes)| entry(index, 2, bytes));
        let written: Vec<LogEntry> = first.chain(second).collect();
        let log: Vec<&LogEntry> = written.iter().filter(|e| e.index < 5 || e.term == 2).collect();
        let disk = MemoryDisk::default();
        let config =
            LogConfig { segment_bytes: 1 << 20, cached_entry_bytes: 0, ..LogConfig::default() };
        let read = block_on(async {
            let (mut store, _) = open(Arc::new(disk.clone()), config).await?;
            store.save_meta(NodeMeta { node_id: 1, storage_id: 5, ..NodeMeta::default() }).await?;
            for entry in &written {
                let commit = if entry.term == 1 { 4 } else { entry.index - 1 };
                let hard_state = HardState { term: entry.term, vote: 1, commit };
                let group = store.write_group(Some(hard_state), std::slice::from_ref(entry)).await;
                group.map_err(|_| StoreError::damaged(String::new(), 0, "disk full"))?;
                store.sync().await?;
                store.write_seal().await.map_err(|_| StoreError::damaged(String::new(), 0, ""))?;
            }
            let (store, recovered) = open(Arc::new(disk), config).await?;
            assert_eq!(recovered.entries.iter().collect::<Vec<_>>(), log[log.len() - 1..]);
            let batches: Vec<_> = store.entries(&recovered.span)?.collect::<Result<_, _>>()?;
            assert!(batches.len() > 1, "expected several batches");
            Ok::<_, StoreError>(batches.concat())
        });
        assert_eq!(
            read.expect("log should be intact").iter().collect::<Vec<_>>(),
            log[..log.len() - 1]
        );
    }

    #[test]
    fn truncated_segment_is_an_error() {
        let entries = (1..30).map(|index| LogEntry {
            index,
            term: 1,
            kind: EntryKind::Normal,
            payload: Bytes::from_static(b"x"),
        });
        let config =
            LogConfig { segment_bytes: 512, cached_entry_bytes: 0, ..LogConfig::default() };
        let meta = NodeMeta { node_id: 1, storage_id: 5, ..NodeMeta::default() };
        let disk = MemoryDisk::with_files(crate::storage::memory::example_log_files(
            meta, config, entries,
        ));
        let (store, recovered) = block_on(open(Arc::new(disk.clone()), config)).expect("open log");
        let (needed, ..) = *recovered.span.segments.get(3).expect("expected several segments");
        let mut entries = store.entries(&recovered.span).expect("open segments");
        let mut file = disk.open(&segment_name(needed)).expect("open segment");
        file.set_len(HEADER_BYTES).expect("truncate segment");
        assert!(matches!(entries.next(), Some(Err(_))));
        assert!(entries.next().is_none());
    }
}
