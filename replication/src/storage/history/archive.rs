//! Copies the committed log and some snapshots of a data directory to an archive.
//!
//! An archive holds segments and snapshots in the formats of the data directory, under the names
//! `archive-log-…` and `archive-snapshot-…`, so `reader` reads both. Each file is written under a
//! temporary name, synced and renamed, and never changes afterwards. Each segment stands alone: its
//! group numbers start at 1, and each of its records marks its own entries as committed.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::files::find_snapshot;
use super::reader::{HistoryReader, HistorySnapshot};
use super::stream::LogRecord;
use crate::ports::{Disk, File, LocalBoxFuture};
use crate::storage::dir::files::create_file;
use crate::storage::error::{IoContext, StoreError};
use crate::storage::format::headers::{HEADER_BYTES, SegmentHeader, SnapshotHeader};
use crate::storage::format::names::{archive_name, segment_name, snapshot_name};
use crate::storage::format::record::{Prologue, SegmentId, encode_group};
use crate::storage::read::snapshot::{CHUNK_BYTES, StateReader};
use crate::types::{DatabaseSet, HardState, LastFlushes, LogEntry, RecordedDigests};

const SEGMENT_TEMP_NAME: &str = "archive-log.part";
const SNAPSHOT_TEMP_NAME: &str = "archive-snapshot.part";
/// For [`archive_snapshot`], which may run during an update.
const EXTRA_SNAPSHOT_TEMP_NAME: &str = "archive-snapshot.extra.part";
/// A record and a segment are closed once they have reached these sizes.
const RECORD_BYTES: usize = 256 << 10;
const SEGMENT_BYTES: u64 = 64 << 20;
/// Limits unsynced data, because dirty pages count against a container's memory limit.
const UNSYNCED_BYTES_MAX: u64 = 4 << 20;
/// A snapshot is due early once the log after the previous one is this many times as large, and
/// fills this many segments. That limits the replay for a busy node.
const LOG_TO_SNAPSHOT_RATIO: u64 = 4;

/// An error from updating an archive. The files that the archive already holds stay valid.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// A file cannot be read or written.
    #[error("{}", .0.without_advice())]
    Store(#[from] StoreError),
    /// The archive was written from another data directory.
    #[error("the archive belongs to another node or data directory. Use a new, empty directory")]
    OtherNode,
    /// The data directory does not contain the last archived entry.
    #[error(
        "the node's log does not match the archive at entry {0}. If the node was restored from a \
         backup, use a new, empty directory or another URL. If the node is catching up with its peers, wait"
    )]
    OtherLog(u64),
    /// The log has a gap, and the data directory has no snapshot after it.
    #[error(
        "the node's log is damaged or missing after entry {0}, and there is no later snapshot yet. \
         Try again, or archive another node"
    )]
    Unreachable(u64),
    /// The node's snapshots may hold a wrong state.
    #[error("the node's state has diverged. Wait until it is repaired, or archive another node")]
    Diverged,
}

/// What one update has added to an archive.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ArchiveReport {
    /// The number of entries.
    pub entries: u64,
    /// The indexes of the snapshots.
    pub snapshots: Vec<u64>,
    /// The entries that the node no longer had. The archive continues with a snapshot after each
    /// gap.
    pub gaps: Vec<RangeInclusive<u64>>,
    /// A description of each damaged file in the data directory.
    pub damage: Vec<String>,
}

/// A segment of the archive that is being written.
struct OpenSegment {
    file: Box<dyn File>,
    bytes: u64,
    groups: u64,
    synced_bytes: u64,
}

/// An archive that is open for writing.
pub struct Archive<'a> {
    disk: &'a dyn Disk,
    /// The id of the archived data directory; `None` while the archive is empty.
    storage_id: Option<u128>,
    last_segment: u64,
    newest_snapshot: Option<HistorySnapshot>,
    /// The size of the segments since that snapshot, or since the archive was opened.
    log_bytes: u64,
    /// The index of the latest state that the archive can provide.
    end: u64,
    /// The index and the payload's checksum of the last archived entry.
    last_entry: Option<(u64, u32)>,
    /// The highest indexes of the archived state digests and flush digests.
    digest_indexes: (u64, u64),
    /// The highest index in the archived [`LastFlushes`].
    last_flushes_index: u64,
    segment: Option<OpenSegment>,
    /// The entries for the next record, and their size.
    entries: Vec<LogEntry>,
    entry_bytes: usize,
}

impl<'a> Archive<'a> {
    /// Opens an archive, which may be empty, and finds its end.
    ///
    /// # Errors
    /// Returns an error if the directory cannot be read.
    pub fn open(disk: &'a dyn Disk) -> Result<Self, ArchiveError> {
        let mut archive = Self {
            disk,
            storage_id: None,
            last_segment: 0,
            newest_snapshot: None,
            log_bytes: 0,
            end: 0,
            last_entry: None,
            digest_indexes: (0, 0),
            last_flushes_index: 0,
            segment: None,
            entries: Vec::new(),
            entry_bytes: 0,
        };
        let Some(reader) = HistoryReader::open(disk)? else { return Ok(archive) };
        archive.storage_id = Some(reader.storage_id);
        archive.last_segment = reader.segments.last().copied().unwrap_or(0);
        archive.newest_snapshot = reader.snapshots().last().copied();
        for record in reader.records_after(u64::MAX) {
            match record? {
                LogRecord::Entry(entry) => archive.last_entry = Some(fingerprint(&entry)),
                LogRecord::Digests(digests) => drop(archive.take_new(digests)),
                LogRecord::Damage(_) | LogRecord::Uncommitted(_) => {}
            }
        }
        let last_entry = archive.last_entry.map_or(0, |(index, _)| index);
        archive.end = last_entry.max(archive.newest_snapshot.map_or(0, |it| it.index));
        Ok(archive)
    }

    /// Returns the index of the latest state that the archive can provide.
    pub const fn end(&self) -> u64 {
        self.end
    }

    /// Adds everything that `source` has committed since the last update. Calls `on_progress` with
    /// the index of each archived entry, and with that of a snapshot for each of its chunks.
    ///
    /// # Errors
    /// See `ArchiveError`. After an error, the archive must be opened again.
    pub fn update<'b>(
        mut self,
        source: &'b HistoryReader<'_>,
        on_progress: &'b dyn Fn(u64),
    ) -> LocalBoxFuture<'b, Result<(Self, ArchiveReport), ArchiveError>>
    where
        'a: 'b,
    {
        Box::pin(async move {
            if *self.storage_id.get_or_insert(source.storage_id) != source.storage_id {
                return Err(ArchiveError::OtherNode);
            }
            if source.is_diverged() {
                return Err(ArchiveError::Diverged);
            }
            let mut report =
                ArchiveReport { damage: source.damage().to_vec(), ..Default::default() };
            let newest = source.snapshots().last().copied();
            let mut reached = newest.map_or(0, |snapshot| snapshot.index);
            let mut uncommitted = 0;
            for record in source.records_after(self.end.saturating_sub(1)) {
                match record? {
                    LogRecord::Entry(entry) => {
                        reached = reached.max(entry.index);
                        if entry.index > self.end + 1 {
                            let all = source.snapshots();
                            let Some(base) = all.iter().find(|it| it.index + 1 >= entry.index)
                            else {
                                // The node is saving that snapshot, or has just replaced it.
                                self.finish_segment(source).await?;
                                return Err(ArchiveError::Unreachable(self.end));
                            };
                            self.skip_to(source, *base, on_progress, &mut report).await?;
                        }
                        on_progress(entry.index);
                        report.entries += u64::from(self.add_entry(source, entry).await?);
                    }
                    LogRecord::Digests(digests) => self.add_digests(source.storage_id, digests)?,
                    LogRecord::Damage(damage) => report.damage.push(damage),
                    LogRecord::Uncommitted(last) => uncommitted = last,
                }
            }
            if reached < self.end {
                return Err(ArchiveError::OtherLog(self.end));
            }
            self.finish_segment(source).await?;
            if let Some(newest) = newest.filter(|newest| newest.index > self.end) {
                self.skip_to(source, newest, on_progress, &mut report).await?;
            }
            if reached.max(uncommitted) < source.recorded_end() {
                let recorded = source.recorded_end();
                report.damage.push(format!("the log entries up to {recorded} are missing"));
            }
            Ok((self, report))
        })
    }

    /// Returns the index of a snapshot that the caller should add with [`archive_snapshot`], and
    /// counts it as archived. A snapshot is due once per `interval`, and after much log.
    pub fn take_due_snapshot(
        &mut self,
        source: &HistoryReader<'_>,
        interval: Duration,
    ) -> Option<u64> {
        let newest = *source.snapshots().last()?;
        // A snapshot is known to be right once the voters have confirmed a later state.
        let is_confirmed = self.digest_indexes.0 >= newest.index;
        let is_log_long = self.log_bytes / LOG_TO_SNAPSHOT_RATIO >= newest.bytes.max(SEGMENT_BYTES);
        let is_due = self.newest_snapshot.is_none_or(|archived| {
            let elapsed = Duration::from_millis(newest.saved_ms.saturating_sub(archived.saved_ms));
            archived.index < newest.index && (elapsed >= interval || is_log_long)
        });
        (is_due && is_confirmed).then(|| {
            (self.newest_snapshot, self.log_bytes) = (Some(newest), 0);
            newest.index
        })
    }

    /// Continues the archive at a snapshot, because the entries before it are not available.
    async fn skip_to(
        &mut self,
        source: &HistoryReader<'_>,
        base: HistorySnapshot,
        on_progress: &dyn Fn(u64),
        report: &mut ArchiveReport,
    ) -> Result<(), StoreError> {
        self.finish_segment(source).await?;
        let from = find_snapshot(source.disk, source.storage_id, base.index)?;
        copy_snapshot(from, self.disk, SNAPSHOT_TEMP_NAME, on_progress).await?;
        (self.newest_snapshot, self.log_bytes) = (Some(base), 0);
        report.snapshots.push(base.index);
        if self.end > 0 {
            report.gaps.push(self.end + 1..=base.index);
        }
        self.end = base.index;
        Ok(())
    }

    /// Returns whether the entry is new.
    async fn add_entry(
        &mut self,
        source: &HistoryReader<'_>,
        entry: LogEntry,
    ) -> Result<bool, ArchiveError> {
        if entry.index <= self.end {
            let last = self.last_entry.filter(|(index, _)| *index == entry.index);
            if last.is_some_and(|last| last != fingerprint(&entry)) {
                return Err(ArchiveError::OtherLog(entry.index));
            }
            return Ok(false);
        }
        if self.entry_bytes >= RECORD_BYTES {
            self.write_record(source.storage_id, RecordedDigests::default())?;
        }
        if let Some(segment) = &mut self.segment {
            if segment.bytes >= SEGMENT_BYTES {
                self.finish_segment(source).await?;
            } else if segment.bytes - segment.synced_bytes >= UNSYNCED_BYTES_MAX {
                segment.synced_bytes = segment.bytes;
                let synced = segment.file.sync().await;
                synced.context(|| format!("sync {}", self.disk.describe(SEGMENT_TEMP_NAME)))?;
            }
        }
        (self.end, self.last_entry) = (entry.index, Some(fingerprint(&entry)));
        self.entry_bytes += entry.payload.len() + size_of::<LogEntry>();
        self.entries.push(entry);
        Ok(true)
    }

    /// Digests wait for an entry, so that an idle node adds no files.
    fn add_digests(
        &mut self,
        storage_id: u128,
        digests: RecordedDigests,
    ) -> Result<(), StoreError> {
        if self.segment.is_none() && self.entries.is_empty() {
            return Ok(());
        }
        let digests = self.take_new(digests);
        self.write_record(storage_id, digests)
    }

    /// Returns those of the digests that are not archived yet, and counts them as archived.
    fn take_new(&mut self, digests: RecordedDigests) -> RecordedDigests {
        let (state_index, flush_index) = self.digest_indexes;
        let state = digests.state.filter(|digest| digest.index > state_index);
        let flush = digests.flush.filter(|digest| digest.index > flush_index);
        self.digest_indexes =
            (state.map_or(state_index, |it| it.index), flush.map_or(flush_index, |it| it.index));
        let latest = |flushes: &LastFlushes| flushes.latest_possible(DatabaseSet::ALL);
        let last_flushes = digests.last_flushes.filter(|it| latest(it) > self.last_flushes_index);
        self.last_flushes_index = last_flushes.as_ref().map_or(self.last_flushes_index, latest);
        RecordedDigests { state, flush, last_flushes }
    }

    /// Writes the buffered entries and `digests` as one record, unless both are empty.
    fn write_record(
        &mut self,
        storage_id: u128,
        digests: RecordedDigests,
    ) -> Result<(), StoreError> {
        let entries = std::mem::take(&mut self.entries);
        if entries.is_empty() && digests == RecordedDigests::default() {
            return Ok(());
        }
        self.entry_bytes = 0;
        let segment = match &mut self.segment {
            Some(segment) => segment,
            none => {
                let file = create_file(self.disk, SEGMENT_TEMP_NAME)?;
                none.insert(OpenSegment { file, bytes: HEADER_BYTES, groups: 0, synced_bytes: 0 })
            }
        };
        let hard_state =
            |last: &LogEntry| HardState { term: last.term, vote: 0, commit: last.index };
        let prologue = Prologue {
            hard_state: entries.last().map(hard_state),
            base: None,
            prev_index: entries.first().filter(|_| segment.groups == 0).map(|it| it.index - 1),
            digests,
        };
        segment.groups += 1;
        let (segment_id, mut bytes) =
            (SegmentId { storage_id, segment: self.last_segment + 1 }, Vec::new());
        encode_group(&mut bytes, segment_id, (segment.groups, 0), &prologue, &entries);
        let written = segment.file.write_at(&bytes, segment.bytes);
        segment.bytes += bytes.len() as u64;
        written.context(|| format!("write {}", self.disk.describe(SEGMENT_TEMP_NAME)))
    }

    async fn finish_segment(&mut self, source: &HistoryReader<'_>) -> Result<(), StoreError> {
        let storage_id = source.storage_id;
        self.write_record(storage_id, RecordedDigests::default())?;
        let Some(OpenSegment { mut file, bytes, .. }) = self.segment.take() else { return Ok(()) };
        source.sync_log().await?;
        self.last_segment += 1;
        self.log_bytes += bytes;
        let segment = self.last_segment;
        let header = SegmentHeader { storage_id, segment, first_group: 1, bytes, created_at: 0 };
        let written = file.write_at(&header.encode(), 0);
        written.context(|| format!("write {}", self.disk.describe(SEGMENT_TEMP_NAME)))?;
        publish(self.disk, file, SEGMENT_TEMP_NAME, &segment_name(segment)).await
    }
}

/// Adds the snapshot at `index` of the data directory `source` to its archive. Another thread may
/// update the archive meanwhile.
///
/// # Errors
/// The snapshot is damaged or has been removed, or the archive cannot be written.
pub fn archive_snapshot<'a>(
    source: &'a dyn Disk,
    storage_id: u128,
    index: u64,
    archive: &'a dyn Disk,
) -> LocalBoxFuture<'a, Result<(), ArchiveError>> {
    Box::pin(async move {
        let from = find_snapshot(source, storage_id, index)?;
        Ok(copy_snapshot(from, archive, EXTRA_SNAPSHOT_TEMP_NAME, &|_| ()).await?)
    })
}

/// Copies a snapshot file, and verifies its checksum before it gets its final name.
async fn copy_snapshot(
    (header, state): (SnapshotHeader, StateReader),
    disk: &dyn Disk,
    temp: &str,
    on_progress: &dyn Fn(u64),
) -> Result<(), StoreError> {
    let write = || format!("write {}", disk.describe(temp));
    let mut to = create_file(disk, temp)?;
    to.write_at(&state.file().read(0, header.state_offset as usize)?, 0).context(write)?;
    for (at, chunk) in (0_u64..).step_by(CHUNK_BYTES).zip(state) {
        to.write_at(&chunk?, header.state_offset + at).context(write)?;
        if at > 0 && at.is_multiple_of(UNSYNCED_BYTES_MAX) {
            to.sync().await.context(write)?;
        }
        on_progress(header.meta.index);
    }
    publish(disk, to, temp, &snapshot_name(header.meta.index)).await
}

async fn publish(
    disk: &dyn Disk,
    mut file: Box<dyn File>,
    temp: &str,
    name: &str,
) -> Result<(), StoreError> {
    let name = archive_name(name);
    let operation = || format!("write {}", disk.describe(&name));
    file.sync().await.context(operation)?;
    disk.rename_new(temp, &name).context(operation)?;
    disk.sync_directory().await.context(operation)
}

/// Identifies an entry. Its payload contains a random seed, so the checksum differs between logs.
fn fingerprint(entry: &LogEntry) -> (u64, u32) {
    (entry.index, crc32fast::hash(&entry.payload) ^ entry.term as u32)
}
