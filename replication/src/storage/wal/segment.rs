//! The open log: the active segment, the spare segment that comes next, and the snapshots.
//!
//! A segment is preallocated before it is used (`preallocate.rs`). On a full disk, the rest of the
//! active segment is therefore still available for ticks and deletes.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::log_end::{EndFile, EndPosition};
use super::preallocate::{PreallocatedFile, Preallocation, SpareSegment};
use super::reader::{EntryBatches, LogSpan, SpanReader};
use super::record::{
    HEADER_BYTES, Prologue, SECTOR_BYTES, SegmentHeader, SegmentId, encode_group, group_bytes,
};
use super::sync_policy::UnsyncedWrites;
use super::syncer::{SyncResult, SyncerTask};
use crate::histogram::LatencyHistogram;
use crate::ports::{Disk, File};
use crate::storage::backup::isolation::IsolatedDisk;
use crate::storage::dir::{creation_time, remove_if_exists, reserve};
use crate::storage::history::RetainedFiles;
use crate::storage::scrub::{Scrub, ScrubTarget};
use crate::storage::snapshot;
use crate::storage::snapshot::worker::{
    self, CHUNKS_MAX, LoadJob, SnapshotStream, StateFile, StorageWorkers, WorkerHandle, WorkerJob,
};
use crate::storage::{Fsync, HistoryPolicy, IoContext, LogConfig, NodeMeta, StoreError};
use crate::types::{
    EntryRange, HardState, LogEntry, RecordedDigest, RecordedDigests, SnapshotMeta,
};

/// A write buffer that has grown beyond this size is freed after use.
const BUFFER_CAPACITY_MAX: usize = 1 << 20;
/// For groups of at least this size, zero-filling a segment costs more time than it saves in
/// metadata updates.
const LARGE_GROUP_BYTES: u64 = 128 << 10;
/// The minimum number of groups needed to estimate the typical group size.
const GROUP_SAMPLES_MIN: u64 = 8;
/// The size of the first segment on a full disk. It fits in the space that `reserve` holds.
const SMALL_SEGMENT_BYTES: u64 = 16 << 10;

/// An open write-ahead log, with the snapshots and metadata of its data directory.
pub struct LogStore {
    pub(in crate::storage) disk: Arc<IsolatedDisk>,
    pub(in crate::storage) config: LogConfig,
    pub(in crate::storage) meta: NodeMeta,
    pub(in crate::storage) hard_state: HardState,
    /// The hard state as last written. A newer commit index is written with the next record.
    written_hard_state: HardState,
    /// All segments, oldest first; the last one is being written.
    pub(in crate::storage) segments: VecDeque<SegmentInfo>,
    pub(in crate::storage) active: Option<ActiveSegment>,
    spare: SpareSegment,
    /// `None` until the first segment is created.
    end_file: Option<EndFile>,
    /// The number of the last group written. `synced` is the last group known to be durable.
    pub(in crate::storage) group: u64,
    pub(in crate::storage) synced: u64,
    pub(super) unsynced: UnsyncedWrites,
    /// The last index of the log.
    pub(in crate::storage) written_index: u64,
    /// The index and term of an installed snapshot that the next group must record as the log's
    /// base.
    pub(in crate::storage) new_base: Option<(u64, u64)>,
    /// Snapshots on disk, oldest first. The last intact one is kept until the next one is complete.
    pub(in crate::storage) snapshots: Vec<snapshot::SnapshotHeader>,
    pub(in crate::storage) history: RetainedFiles,
    /// The digests to store in the next record.
    pub(in crate::storage) unwritten_digests: RecordedDigests,
    /// The latest flush that has been recorded.
    pub(in crate::storage) last_flush: Option<RecordedDigest>,
    /// The index of the newest snapshot, if it was found to be unreadable.
    unreadable: Option<u64>,
    /// Segments in which the scrubber found corruption.
    corrupted: BTreeSet<u64>,
    /// The last group when the directory was opened.
    pub(in crate::storage) opened_at: u64,
    /// Whether the error about replaced files has been logged.
    has_logged_replacement: bool,
    buffer: Vec<u8>,
    /// The durations of log syncs.
    sync_durations: Arc<LatencyHistogram>,
}

/// In-memory metadata of a segment.
#[derive(Clone, Copy, Debug)]
pub(in crate::storage) struct SegmentInfo {
    pub(in crate::storage) segment: u64,
    /// The highest entry index in the segment, or 0 if it has no entries.
    pub(in crate::storage) last_index: u64,
    /// The number of the segment's first group.
    pub(in crate::storage) first_group: u64,
}

/// The segment being written.
pub(in crate::storage) struct ActiveSegment {
    pub(in crate::storage) file: Box<dyn File>,
    pub(in crate::storage) offset: u64,
    pub(in crate::storage) bytes: u64,
}

/// Why an append failed.
#[derive(Debug)]
pub(in crate::storage) enum AppendError {
    /// There is no space for a new segment. Nothing was written; retry later.
    NoSpace,
    /// The node must stop.
    Fatal(StoreError),
}

impl From<StoreError> for AppendError {
    fn from(error: StoreError) -> Self {
        match &error {
            StoreError::Io { source, .. } if crate::storage::is_no_space(source) => Self::NoSpace,
            _ => Self::Fatal(error),
        }
    }
}

pub(in crate::storage) fn segment_name(segment: u64) -> String {
    format!("log-{segment:016x}")
}

/// Parses the number from a segment's file name.
pub(in crate::storage) fn segment_of(name: &str) -> Option<u64> {
    let segment = u64::from_str_radix(name.strip_prefix("log-")?, 16).ok()?;
    (segment_name(segment) == name).then_some(segment)
}

pub(in crate::storage) const SPARE_NAME: &str = "spare";

impl LogStore {
    /// Creates the background workers for this log and the channels to them.
    pub fn create_workers(&self) -> (StorageWorkers, WorkerHandle) {
        worker::create_workers(Arc::clone(&self.disk))
    }

    /// Reads entries that were recovered when the log was opened. The span is valid until a
    /// snapshot is saved.
    ///
    /// # Errors
    /// Returns an error if a segment cannot be opened.
    pub fn entries(&self, span: &LogSpan) -> Result<EntryBatches, StoreError> {
        Ok(Box::new(SpanReader::new(&*self.disk, span)?))
    }

    /// Returns a reader for committed entries that are on disk. It is valid until a snapshot is
    /// saved.
    pub(super) fn reader(&self, range: EntryRange) -> Result<SpanReader, StoreError> {
        let span = LogSpan::from_segments(self.meta.storage_id, self.segments.iter(), range);
        SpanReader::new(&*self.disk, &span)
    }

    pub(in crate::storage) fn new(disk: IsolatedDisk, config: LogConfig, meta: NodeMeta) -> Self {
        let mut history = RetainedFiles::default();
        history.set_policy(HistoryPolicy { limits: config.history, ..HistoryPolicy::default() });
        Self {
            disk: Arc::new(disk),
            config,
            meta,
            hard_state: HardState::default(),
            written_hard_state: HardState::default(),
            segments: VecDeque::new(),
            active: None,
            spare: SpareSegment::None,
            end_file: None,
            unsynced: UnsyncedWrites::new(config.fsync),
            group: 0,
            synced: 0,
            written_index: 0,
            new_base: None,
            snapshots: Vec::new(),
            history,
            unwritten_digests: RecordedDigests::default(),
            last_flush: None,
            unreadable: None,
            corrupted: BTreeSet::new(),
            opened_at: 0,
            has_logged_replacement: false,
            buffer: Vec::new(),
            sync_durations: Arc::default(),
        }
    }

    /// Returns the histogram of log sync durations.
    pub fn sync_durations(&self) -> Arc<LatencyHistogram> {
        Arc::clone(&self.sync_durations)
    }

    /// Returns the most recently saved metadata.
    pub fn meta(&self) -> &NodeMeta {
        &self.meta
    }

    /// Durably replaces the node's metadata. The first segment is created before the first `meta`
    /// file, so if `meta` exists without a log, the log was lost.
    pub async fn save_meta(&mut self, meta: NodeMeta) -> Result<(), StoreError> {
        self.check_replaced_files()?;
        let new = self.segments.is_empty();
        if new {
            self.meta = meta.clone();
            self.begin_log().await?;
        }
        loop {
            let save = async || meta.save(&*self.disk, self.opened_at).await;
            let saved = if self.history.bytes() > 0 {
                save().await
            } else {
                reserve::retry_with_reserve(&*self.disk, save).await
            };
            match saved {
                Err(error) if error.is_no_space() && self.history.bytes() > 0 => {
                    self.clear_history().await?;
                }
                saved => break saved?,
            }
        }
        if new {
            let mark =
                async || crate::storage::backup::mark_original(&*self.disk, meta.storage_id).await;
            reserve::retry_with_reserve(&*self.disk, mark).await?;
        }
        self.meta = meta;
        Ok(())
    }

    /// Creates the first segment. If there is no space for a regular segment, creates a small one,
    /// so that the node can start and then wait for space like any node on a full disk. Otherwise,
    /// a member that has quarantined a damaged log would be unable to start at all.
    async fn begin_log(&mut self) -> Result<(), StoreError> {
        let mut result = self.roll(0).await;
        if matches!(result, Err(AppendError::NoSpace)) {
            tracing::warn!(
                "the disk of the data directory is nearly full: this node starts, but needs {} free bytes to store more than a few entries",
                self.config.segment_bytes + self.config.reserve_bytes
            );
            let bytes = self.config.segment_bytes.min(SMALL_SEGMENT_BYTES);
            let fill = async || self.create_spare_file(bytes)?.run().await;
            self.spare = SpareSegment::Ready(reserve::retry_with_reserve(&*self.disk, fill).await?);
            result = self.roll_to(bytes).await;
        }
        result.map_err(|error| match error {
            AppendError::Fatal(error) => error,
            AppendError::NoSpace => StoreError::Io {
                operation: format!("create the log in {}", self.disk.describe("")),
                source: io::ErrorKind::StorageFull.into(),
            },
        })
    }

    /// Returns the last index of the log. If a snapshot was installed but is not yet recorded as
    /// the log's base, returns the snapshot's index.
    pub(super) fn last_index(&self) -> u64 {
        self.new_base.map_or(self.written_index, |(index, _)| index)
    }

    /// Reserves disk space for the next startup, as far as free space allows.
    pub async fn refill_reserve(&self) -> Result<(), StoreError> {
        reserve::refill(&*self.disk).await
    }

    /// Writes one group, which is durable only after `sync`. If there is no space, nothing is
    /// written.
    pub(in crate::storage) async fn write_group(
        &mut self,
        hard_state: Option<HardState>,
        entries: &[LogEntry],
    ) -> Result<(), AppendError> {
        if let Some((index, _)) = self.new_base
            && self.last_flush.is_some_and(|flush| flush.index < index)
        {
            self.last_flush = Some(RecordedDigest::unknown_flush(index));
            self.unwritten_digests.flush = self.last_flush;
        }
        let digests = RecordedDigests { flush: self.last_flush, ..self.unwritten_digests };
        let needed = group_bytes(entries, &digests) as u64;
        if self.active.as_ref().is_none_or(|active| active.offset + needed > active.bytes) {
            self.roll(needed).await?;
        }
        let hard_state_now = hard_state.unwrap_or(self.hard_state);
        let info = self.segments.back_mut().expect("the open segment is listed");
        let active = self.active.as_mut().expect("a roll opens a segment");
        // Each segment begins with the hard state and the previous index, so that older segments
        // can be deleted.
        let first = active.offset == HEADER_BYTES;
        let prologue = Prologue {
            hard_state: (first || hard_state_now != self.written_hard_state)
                .then_some(hard_state_now),
            base: self.new_base,
            prev_index: first.then_some(self.written_index),
            digests: if first { digests } else { self.unwritten_digests },
        };
        self.buffer.clear();
        let numbers = (self.group + 1, self.synced);
        let segment_id = SegmentId { storage_id: self.meta.storage_id, segment: info.segment };
        encode_group(&mut self.buffer, segment_id, numbers, prologue, entries);
        let operation =
            || format!("write {}", self.disk.describe(&segment_name(segment_id.segment)));
        active.file.write_at(&self.buffer, active.offset).context(operation)?;
        active.offset += self.buffer.len() as u64;
        self.unsynced
            .record_write(self.buffer.len() as u64, active.bytes.saturating_sub(active.offset));
        if self.buffer.capacity() > BUFFER_CAPACITY_MAX {
            self.buffer = Vec::new();
        }
        self.group += 1;
        self.unwritten_digests = RecordedDigests::default();
        self.history.observe(entries);
        (self.hard_state, self.written_hard_state) = (hard_state_now, hard_state_now);
        info.last_index = entries.iter().map(|entry| entry.index).fold(info.last_index, u64::max);
        let base = self.new_base.take().map(|(index, _)| index);
        self.written_index =
            entries.last().map(|last| last.index).or(base).unwrap_or(self.written_index);
        Ok(())
    }

    /// Writes an empty group that records how much of the log is durable. The group starts a new
    /// sector, so that it does not share a sector with the records that it covers.
    pub(in crate::storage) async fn write_seal(&mut self) -> Result<(), AppendError> {
        if let Some(active) = self.active.as_mut().filter(|active| active.offset > HEADER_BYTES) {
            active.offset = active.offset.next_multiple_of(SECTOR_BYTES);
        }
        self.write_group(None, &[]).await
    }

    /// Makes all groups written so far durable. An error is fatal.
    pub(in crate::storage) async fn sync(&mut self) -> Result<(), StoreError> {
        // if two syncs ran concurrently, an error might be reported to only one of them
        self.wait_for_sync().await?;
        if self.synced < self.group
            && let Some(active) = self.active.as_mut()
        {
            let started = Instant::now();
            let synced = active.file.sync().await;
            self.unsynced = UnsyncedWrites::new(self.config.fsync);
            self.record_sync((synced, started.elapsed()), self.group)?;
        }
        Ok(())
    }

    /// Makes the groups up to `group` durable. Usually a background sync has already done so.
    pub(super) async fn sync_up_to(&mut self, group: u64) -> Result<(), StoreError> {
        if self.synced < group {
            self.wait_for_sync().await?;
        }
        if self.synced < group { self.sync().await } else { Ok(()) }
    }

    /// Returns a task that syncs the written groups in the background, or `None` if the file handle
    /// cannot be duplicated.
    pub(in crate::storage) fn begin_sync(&mut self) -> Option<SyncerTask> {
        let file = self.active.as_ref()?.file.try_clone().ok()?;
        Some(SyncerTask::Sync(file, self.unsynced.begin(self.group)))
    }

    /// Waits for the background sync, if one is in progress.
    pub(super) async fn wait_for_sync(&mut self) -> Result<(), StoreError> {
        let Some(pending) = self.unsynced.pending() else { return Ok(()) };
        let synced = (&mut pending.synced).await;
        self.complete_sync(
            synced.unwrap_or_else(|_| (Err(worker::worker_exited_error()), Duration::ZERO)),
        )
    }

    /// Collects the results of finished background tasks. Returns `true` if the spare segment has
    /// become ready.
    pub(super) fn poll_syncer(&mut self) -> Result<bool, AppendError> {
        let pending = self.unsynced.pending().as_mut();
        if let Some(Ok(synced)) = pending.map(|pending| pending.synced.try_recv()) {
            self.complete_sync(synced).map_err(AppendError::Fatal)?;
        }
        let SpareSegment::Preparing(receiver) = &mut self.spare else { return Ok(false) };
        let Ok(filled) = receiver.try_recv() else { return Ok(false) };
        self.spare = SpareSegment::None;
        self.spare = SpareSegment::Ready(self.preallocated(filled)?);
        Ok(true)
    }

    fn complete_sync(&mut self, synced: SyncResult) -> Result<(), StoreError> {
        let Some(pending) = self.unsynced.pending().take() else { return Ok(()) };
        self.record_sync(synced, pending.group)
    }

    fn record_sync(&mut self, (synced, elapsed): SyncResult, group: u64) -> Result<(), StoreError> {
        assert!(
            (self.synced..=self.group).contains(&group),
            "syncs end in order, and cover only written groups"
        );
        self.sync_durations.record(elapsed);
        let segment = self.segments.back().map_or(0, |info| info.segment);
        let synced =
            synced.context(|| format!("sync {}", self.disk.describe(&segment_name(segment))));
        if synced.is_err() {
            coverage::reached(Mark::SyncFailed);
        }
        match synced {
            Err(error) if is_injected(Canary::FsyncErrorIgnored) => tracing::warn!("{error}"),
            synced => synced?,
        }
        self.synced = group;
        Ok(())
    }

    /// Closes the active segment and starts the next one. Every segment but the last is fully
    /// durable.
    pub(super) async fn roll(&mut self, needed: u64) -> Result<(), AppendError> {
        self.roll_to(self.config.segment_bytes.max(HEADER_BYTES + needed + 64)).await
    }

    /// Closes the active segment and starts one of at least `bytes`.
    async fn roll_to(&mut self, bytes: u64) -> Result<(), AppendError> {
        self.check_replaced_files()?;
        self.sync().await.map_err(AppendError::Fatal)?;
        if self.end_file.is_none() {
            self.create_end_file().await?;
        }
        while !self.begin_segment(bytes).await? {}
        self.save_end(false).await.map_err(AppendError::Fatal)
    }

    /// Returns the end position of the log, which must be fully synced.
    fn end(&self, is_clean_stop: bool) -> EndPosition {
        assert_eq!(self.synced, self.group, "only a durable end is recorded");
        let segment = self.segments.back().map_or(0, |info| info.segment);
        EndPosition { segment, group: self.group, index: self.written_index, is_clean_stop }
    }

    /// Replaces `end-of-log` with a file that records the current end.
    pub(in crate::storage) async fn create_end_file(&mut self) -> Result<(), StoreError> {
        let created = EndFile::create(&*self.disk, self.meta.storage_id, self.end(false)).await;
        self.end_file = Some(created?);
        Ok(())
    }

    /// Records the end of the synced log, without syncing the record itself.
    pub(super) fn write_end(&mut self) -> Result<(), StoreError> {
        let end = self.end(false);
        self.end_file.as_mut().map_or(Ok(()), |file| file.write(end))
    }

    /// Durably records the end of the synced log. A clean stop is recorded in both slots, so that
    /// damage to one slot cannot hide the loss of the log's tail.
    pub(super) async fn save_end(&mut self, is_clean_stop: bool) -> Result<(), StoreError> {
        let end = self.end(is_clean_stop);
        let Some(file) = self.end_file.as_mut() else { return Ok(()) };
        if is_clean_stop {
            file.save(end).await?;
        }
        file.save(end).await
    }

    /// Turns the spare into the active segment. Returns `false` if a foreign file has replaced the
    /// spare; the caller then retries.
    async fn begin_segment(&mut self, bytes: u64) -> Result<bool, AppendError> {
        let mut spare = self.take_spare(bytes).await?;
        let segment = self.segments.back().map_or(1, |info| info.segment + 1);
        let header = SegmentHeader {
            storage_id: self.meta.storage_id,
            segment,
            first_group: self.group + 1,
            bytes: spare.bytes,
            created_at: creation_time(&*self.disk, SPARE_NAME)?,
        };
        let name = segment_name(segment);
        let operation = || format!("begin {}", self.disk.describe(&name));
        spare.file.write_at(&header.encode(), 0).context(operation)?;
        spare.file.sync().await.context(operation).map_err(AppendError::Fatal)?;
        match self.disk.rename(SPARE_NAME, &name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            renamed => renamed.context(operation)?,
        }
        if !is_injected(Canary::SegmentNameUnsynced) {
            self.disk.sync_directory().await.context(operation).map_err(AppendError::Fatal)?;
        }
        self.active =
            Some(ActiveSegment { file: spare.file, offset: HEADER_BYTES, bytes: spare.bytes });
        let first_group = self.group + 1;
        self.segments.push_back(SegmentInfo { segment, last_index: 0, first_group });
        Ok(true)
    }

    /// Returns a spare segment of at least `bytes`, waiting for it or creating it if necessary.
    async fn take_spare(&mut self, bytes: u64) -> Result<PreallocatedFile, AppendError> {
        let taken = match std::mem::replace(&mut self.spare, SpareSegment::None) {
            SpareSegment::None => None,
            SpareSegment::Ready(filled) => Some(filled),
            SpareSegment::Preparing(receiver) => {
                let operation = || "prepare the next segment".to_owned();
                let filled =
                    receiver.await.map_err(|_| worker::worker_exited_error()).context(operation)?;
                Some(self.preallocated(filled)?)
            }
        };
        if let Some(spare) = taken.filter(|filled| filled.bytes >= bytes) {
            return Ok(spare);
        }
        let filled = self.create_spare(bytes)?.run().await;
        self.preallocated(filled)
    }

    /// Handles the result of a preallocation. If the disk is full, removes the partial file.
    fn preallocated(
        &self,
        preallocated: Result<PreallocatedFile, StoreError>,
    ) -> Result<PreallocatedFile, AppendError> {
        preallocated.map_err(|error| match AppendError::from(error) {
            AppendError::NoSpace => remove_if_exists(&*self.disk, SPARE_NAME)
                .map_or_else(AppendError::Fatal, |()| AppendError::NoSpace),
            fatal @ AppendError::Fatal(_) => fatal,
        })
    }

    /// Returns whether the active segment is half full and no spare segment is being prepared yet.
    pub(super) fn needs_spare(&self) -> bool {
        let is_half = |active: &ActiveSegment| active.offset * 2 > active.bytes;
        matches!(self.spare, SpareSegment::None) && self.active.as_ref().is_some_and(is_half)
    }

    /// Returns a task that preallocates the spare in the background, or `None` if the spare is
    /// already ready or being prepared.
    pub(super) fn begin_spare(&mut self) -> Result<Option<SyncerTask>, AppendError> {
        if !matches!(self.spare, SpareSegment::None) {
            return Ok(None);
        }
        let fill = self.create_spare(self.config.segment_bytes)?;
        let (sender, receiver) = oneshot::channel();
        self.spare = SpareSegment::Preparing(receiver);
        Ok(Some(SyncerTask::Preallocate(fill, sender)))
    }

    /// Returns whether the spare is being preallocated.
    pub(super) const fn is_preparing_spare(&self) -> bool {
        matches!(self.spare, SpareSegment::Preparing(_))
    }

    /// Creates an empty spare file, if there is space for both the segment and the next snapshot.
    fn create_spare(&mut self, bytes: u64) -> Result<Preallocation, AppendError> {
        let path = self.disk.describe(SPARE_NAME);
        let operation = || format!("prepare the next segment {path}");
        remove_if_exists(&*self.disk, SPARE_NAME)?;
        self.make_space(bytes.saturating_sub(self.config.segment_bytes))?;
        let snapshot = self.snapshots.last().map_or(0, |snapshot| snapshot.meta.bytes);
        if self.disk.free_bytes().context(operation)? < bytes + snapshot + self.config.reserve_bytes
        {
            return Err(AppendError::NoSpace);
        }
        Ok(self.create_spare_file(bytes)?)
    }

    /// Creates an empty spare file without checking the free space.
    fn create_spare_file(&self, bytes: u64) -> Result<Preallocation, StoreError> {
        let path = self.disk.describe(SPARE_NAME);
        remove_if_exists(&*self.disk, SPARE_NAME)?;
        let file = self.disk.create(SPARE_NAME).context(|| format!("create {path}"))?;
        Ok(Preallocation::new(file, bytes, !self.should_zero_fill(), path))
    }

    /// Returns whether zero-filling the next segment pays off: replies wait for syncs, and the
    /// groups in the active segment are small.
    fn should_zero_fill(&self) -> bool {
        let groups = self.segments.back().map_or(0, |info| self.group + 1 - info.first_group);
        let written = self.active.as_ref().map_or(0, |active| active.offset);
        let are_large = groups >= GROUP_SAMPLES_MIN && written / groups >= LARGE_GROUP_BYTES;
        self.config.fsync == Fsync::Always && !are_large
    }

    /// Makes a received snapshot the newest one. Syncs the log first, because the snapshot header
    /// records the last durable group.
    pub(super) async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        received: &str,
    ) -> Result<(), StoreError> {
        self.sync().await.map_err(StoreError::into_fatal)?;
        let file = self.disk.open(received);
        let file = file.context(|| format!("open {}", self.disk.describe(received)))?;
        let header = self.snapshot_header(meta.clone(), self.group);
        snapshot::finish(&*self.disk, self.meta.storage_id, &header, file, received).await?;
        self.add_snapshot(header);
        Ok(())
    }

    /// Creates the temporary file for a local snapshot.
    pub(in crate::storage) fn begin_snapshot(
        &self,
        meta: &SnapshotMeta,
    ) -> Result<Box<dyn File>, StoreError> {
        snapshot::begin(&*self.disk, self.meta.storage_id, meta)
    }

    /// Returns the header for a snapshot that is saved now.
    pub(super) const fn snapshot_header(
        &self,
        meta: SnapshotMeta,
        group: u64,
    ) -> snapshot::SnapshotHeader {
        snapshot::SnapshotHeader::new(meta, group, self.history.policy().now_ms)
    }

    /// Registers a published snapshot as the newest one.
    pub(super) fn add_snapshot(&mut self, header: snapshot::SnapshotHeader) {
        let unreadable = self.unreadable.take();
        let is_replaced = |index| index == header.meta.index || Some(index) == unreadable;
        self.snapshots.retain(|kept| !is_replaced(kept.meta.index));
        self.snapshots.push(header);
    }

    /// Opens the newest snapshot. If it is unreadable, it no longer counts as retained, and the
    /// next saved snapshot replaces it.
    pub(super) fn open_snapshot(&mut self) -> Option<(SnapshotMeta, Box<dyn File>)> {
        let index = self.snapshots.last()?.meta.index;
        let name = snapshot::name(index);
        let header = snapshot::load_header(&*self.disk, self.meta.storage_id, index);
        let opened = header.and_then(|header| {
            let file =
                self.disk.open(&name).context(|| format!("open {}", self.disk.describe(&name)));
            file.map(|file| (header.meta, file))
        });
        match opened {
            Ok(opened) => Some(opened),
            Err(error) => {
                self.mark_snapshot_unreadable(index, &error);
                None
            }
        }
    }

    /// Returns a job that reads the newest snapshot, and the stream that receives its chunks.
    pub(super) fn load_snapshot(&mut self) -> Option<(LoadJob, SnapshotStream)> {
        let (meta, file) = self.open_snapshot()?;
        let (chunks, received) = mpsc::channel(CHUNKS_MAX);
        let (start_offset, offset_rx) = oneshot::channel();
        let (rejected, rejected_rx) = oneshot::channel();
        let state = StateFile {
            file,
            offset: snapshot::header_len(&meta),
            bytes: meta.bytes,
            checksum: meta.checksum,
            path: self.disk.describe(&snapshot::name(meta.index)),
        };
        let load = LoadJob {
            index: meta.index,
            state,
            start_offset: offset_rx,
            chunks,
            rejected: rejected_rx,
        };
        Some((load, SnapshotStream { meta, start_offset, chunks: received, rejected }))
    }

    /// Queues a job that reads the newest snapshot, and returns the channel for its chunks. The
    /// chunks arrive only once the worker is running. Returns `None` if there is no snapshot or it
    /// cannot be opened.
    pub fn restore(&mut self, worker: &WorkerHandle) -> Option<mpsc::Receiver<Bytes>> {
        let (load, SnapshotStream { start_offset, chunks, .. }) = self.load_snapshot()?;
        let _ = start_offset.send(0); // cannot fail: `load` holds the receiver
        worker.jobs.try_send(WorkerJob::Load(load)).ok()?;
        Some(chunks)
    }

    /// Records that a snapshot is unreadable or corrupted.
    pub(super) fn mark_snapshot_unreadable(&mut self, index: u64, error: &StoreError) {
        coverage::reached(Mark::SnapshotUnreadable);
        tracing::error!(
            "the newest snapshot cannot be read: {error}. If this node has loaded its state, it \
             will write a new snapshot"
        );
        self.unreadable = Some(index);
    }

    /// Clears the unreadable flag if the whole snapshot was read and verified.
    pub(super) fn on_snapshot_read(&mut self, index: u64, is_verified: bool) {
        if is_verified && self.unreadable == Some(index) {
            self.unreadable = None;
        }
    }

    /// Returns a scrub pass over the metadata, the closed segments and the snapshots.
    pub(super) fn scrub(&self) -> Scrub {
        let pairs = self.segments.iter().zip(self.segments.iter().skip(1));
        let closed = pairs.map(|(info, next)| {
            ScrubTarget::Segment(info.segment, info.first_group, next.first_group - 1)
        });
        let snapshots = self.snapshots.iter().map(|kept| ScrubTarget::Snapshot(kept.meta.index));
        let targets = [ScrubTarget::Meta].into_iter().chain(closed).chain(snapshots).collect();
        Scrub { storage_id: self.meta.storage_id, targets }
    }

    /// Records a corrupted file, so that the next snapshot makes it obsolete.
    pub(super) fn mark_corrupted(&mut self, target: ScrubTarget) {
        match target {
            ScrubTarget::Segment(segment, ..) => drop(self.corrupted.insert(segment)),
            ScrubTarget::Snapshot(index)
                if self.snapshots.last().is_some_and(|s| s.meta.index == index) =>
            {
                self.unreadable = Some(index);
            }
            ScrubTarget::Snapshot(index) => self.snapshots.retain(|kept| kept.meta.index != index),
            ScrubTarget::Meta => {}
        }
    }

    /// Returns whether a snapshot at `index` covers a corrupted segment and all segments before it.
    pub(super) fn covers_corrupted_segment(&mut self, index: u64) -> bool {
        let segments = &self.segments;
        self.corrupted.retain(|corrupted| segments.iter().any(|info| info.segment == *corrupted));
        let mut covered = self.segments.iter().take_while(|info| info.last_index <= index);
        covered.any(|info| self.corrupted.contains(&info.segment))
    }

    /// Checks whether a backup was unpacked into the directory while the node was running. A single
    /// node keeps running until it is restarted, because operators often unpack first and restart
    /// afterwards. A cluster member must stop, because its peers rely on its acknowledgements.
    pub(super) fn check_replaced_files(&mut self) -> Result<(), StoreError> {
        if !self.disk.has_replaced_files() {
            return Ok(());
        }
        if self.meta.has_peers() {
            return Err(StoreError::FilesReplaced { directory: self.disk.describe("") });
        }
        if !self.has_logged_replacement {
            self.has_logged_replacement = true;
            tracing::error!(
                "files in the data directory were replaced while this node was running, probably \
                 by unpacking a backup. The new files will not be modified. Restart this node to \
                 load them; all writes until then will be lost"
            );
        }
        Ok(())
    }
}
