//! An open data directory. It coordinates the log, the snapshots and the history, which share the
//! disk's space.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use steadfast_base::canary::{Canary, is_injected};
use tokio::sync::mpsc;

use super::preallocate::Preallocation;
use super::scrub::{Scrub, ScrubTarget};
use super::snapshots::Snapshots;
use super::syncer::SyncerTask;
use super::wal::{AppendError, RecoveredLog, Wal};
use super::worker::{LoadJob, SnapshotStream, WorkerJob};
use super::workers::{StorageWorkers, WorkerHandle, create_workers};
use crate::histogram::LatencyHistogram;
use crate::ports::Disk;
use crate::storage::backup::isolation::IsolatedDisk;
use crate::storage::config::LogConfig;
use crate::storage::dir::files::{remove_if_exists, sync_directory};
use crate::storage::dir::meta::write_meta;
use crate::storage::dir::obsolete::create_placeholder;
use crate::storage::dir::origin::mark_original;
use crate::storage::dir::reserve::{refill_reserve, retry_with_reserve};
use crate::storage::dir::snapshot::finish_snapshot;
use crate::storage::error::{IoContext, StoreError};
use crate::storage::format::headers::{HEADER_BYTES, SnapshotHeader};
use crate::storage::format::meta::{NodeMeta, RejoinState};
use crate::storage::format::names::{
    SPARE_NAME, from_history_name, history_name, is_log_file, is_quarantined, is_replaced,
    segment_name, segment_of, snapshot_of,
};
use crate::storage::format::record::{GROUP_BYTES_MAX, SECTOR_BYTES};
use crate::storage::history::files::remove_history_files;
use crate::storage::history::load::load_history;
use crate::storage::history::retention::{HistoryPolicy, HistorySummary, RetainedFiles};
use crate::storage::read::file::list;
use crate::storage::read::span::{EntryBatches, LogSpan, SegmentInfo, SpanReader};
use crate::types::{DatabaseSet, EntryRange, HardState, LogEntry, RecordedDigest, SnapshotMeta};

/// The size of the first segment on a full disk. It fits in the space that `reserve` holds.
const SMALL_SEGMENT_BYTES: u64 = 16 << 10;
/// The headers of large entries and their records add less than this fraction to the payload.
const RECORD_OVERHEAD_DIVISOR: u64 = 128;

/// An open write-ahead log, with the snapshots and metadata of its data directory.
pub struct LogStore {
    disk: Arc<IsolatedDisk>,
    config: LogConfig,
    meta: NodeMeta,
    wal: Wal,
    snapshots: Snapshots,
    history: RetainedFiles,
    /// Segments in which the scrubber found corruption.
    corrupted: BTreeSet<u64>,
    /// The last group when the directory was opened.
    opened_at: u64,
    /// Whether the error about replaced files has been logged.
    has_logged_replacement: bool,
}

impl LogStore {
    pub(in crate::storage) fn new(
        disk: IsolatedDisk,
        config: LogConfig,
        meta: NodeMeta,
        log: RecoveredLog,
        snapshots: Vec<SnapshotHeader>,
    ) -> Self {
        let mut history = RetainedFiles::default();
        history.set_policy(HistoryPolicy { limits: config.history, ..HistoryPolicy::default() });
        let disk = Arc::new(disk);
        Self {
            opened_at: log.group,
            wal: Wal::new(Arc::clone(&disk), config.fsync, log),
            disk,
            config,
            meta,
            snapshots: Snapshots::new(snapshots),
            history,
            corrupted: BTreeSet::new(),
            has_logged_replacement: false,
        }
    }

    /// Opens a directory that has neither a log nor snapshots.
    pub(in crate::storage) fn empty(disk: IsolatedDisk, config: LogConfig, meta: NodeMeta) -> Self {
        Self::new(disk, config, meta, RecoveredLog::default(), Vec::new())
    }

    /// Sets the metadata of an empty directory, without saving it.
    pub(in crate::storage) fn with_meta(self, meta: NodeMeta) -> Self {
        assert!(self.wal.segments().is_empty(), "the segments record the storage id");
        Self { meta, ..self }
    }

    pub(in crate::storage) fn disk(&self) -> &dyn Disk {
        &*self.disk
    }

    pub(super) const fn config(&self) -> &LogConfig {
        &self.config
    }

    pub(in crate::storage) const fn wal(&self) -> &Wal {
        &self.wal
    }

    pub(in crate::storage) const fn wal_mut(&mut self) -> &mut Wal {
        &mut self.wal
    }

    pub(super) const fn snapshots_mut(&mut self) -> &mut Snapshots {
        &mut self.snapshots
    }

    pub(super) const fn history(&self) -> &RetainedFiles {
        &self.history
    }

    pub(super) const fn history_mut(&mut self) -> &mut RetainedFiles {
        &mut self.history
    }

    /// Returns the most recently saved metadata.
    pub fn meta(&self) -> &NodeMeta {
        &self.meta
    }

    /// Returns the histogram of log sync durations.
    pub fn sync_durations(&self) -> Arc<LatencyHistogram> {
        self.wal.sync_durations()
    }

    /// Creates the background workers for this log and the channels to them.
    pub fn create_workers(&self) -> (StorageWorkers, WorkerHandle) {
        create_workers(Arc::clone(&self.disk))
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
        let span = LogSpan::from_segments(self.meta.storage_id, self.wal.segments().iter(), range);
        SpanReader::new(&*self.disk, &span)
    }

    /// Durably replaces the node's metadata. The first segment is created before the first `meta`
    /// file, so if `meta` exists without a log, the log was lost.
    ///
    /// # Errors
    /// The file cannot be written, or another process has replaced the files of a cluster member.
    pub async fn save_meta(&mut self, meta: NodeMeta) -> Result<(), StoreError> {
        self.check_replaced_files()?;
        let new = self.wal.segments().is_empty();
        if new {
            self.meta = meta.clone();
            self.begin_log().await?;
        }
        loop {
            let save = async || write_meta(&*self.disk, &meta, self.opened_at).await;
            let saved = if self.history.bytes() > 0 {
                save().await
            } else {
                retry_with_reserve(&*self.disk, save).await
            };
            match saved {
                Err(error) if error.is_no_space() && self.history.bytes() > 0 => {
                    self.clear_history().await?;
                }
                saved => break saved?,
            }
        }
        if new {
            let mark = async || mark_original(&*self.disk, meta.storage_id).await;
            retry_with_reserve(&*self.disk, mark).await?;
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
            let fill = async || self.wal.create_spare_file(bytes)?.run().await;
            let spare = retry_with_reserve(&*self.disk, fill).await?;
            self.wal.set_spare(spare);
            result = self.roll_to(bytes).await;
        }
        result.map_err(|error| self.creation_error(error))
    }

    /// Converts an error from starting a new log, which cannot wait for space.
    pub(in crate::storage) fn creation_error(&self, error: AppendError) -> StoreError {
        match error {
            AppendError::Fatal(error) => error,
            AppendError::NoSpace => StoreError::Io {
                operation: format!("create the log in {}", self.disk.describe("")),
                source: io::ErrorKind::StorageFull.into(),
            },
        }
    }

    /// Reserves disk space for the next startup, as far as free space allows.
    ///
    /// # Errors
    /// The file's size cannot be read, or the directory cannot be synced.
    pub async fn refill_reserve(&self) -> Result<(), StoreError> {
        refill_reserve(&*self.disk, self.config.segment_bytes).await
    }

    /// Writes one group, which is durable only after `sync`. If there is no space, nothing is
    /// written.
    pub(in crate::storage) async fn write_group(
        &mut self,
        hard_state: Option<HardState>,
        entries: &[LogEntry],
    ) -> Result<(), AppendError> {
        if let Some(needed) = self.wal.prepare_group(entries) {
            self.roll(needed).await?;
        }
        self.wal.write_group(hard_state, entries)?;
        self.history.observe(entries);
        Ok(())
    }

    /// Writes an empty group that records how much of the log is durable. The group starts a new
    /// sector, so that it does not share a sector with the records that it covers.
    pub(in crate::storage) async fn write_seal(&mut self) -> Result<(), AppendError> {
        self.wal.skip_to_sector();
        self.write_group(None, &[]).await
    }

    /// Makes all groups written so far durable. An error is fatal.
    pub(in crate::storage) async fn sync(&mut self) -> Result<(), StoreError> {
        self.wal.sync().await
    }

    /// Queues a flush for the next record, and protects the state before it.
    pub(super) fn record_flush(&mut self, flush: RecordedDigest, databases: DatabaseSet) {
        self.wal.record_flush(flush, databases);
        self.history.set_flushes(self.wal.last_flushes());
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
        if !self.wal.has_end_file() {
            self.wal.create_end_file(self.meta.storage_id).await?;
        }
        loop {
            let spare = if let Some(spare) = self.wal.take_spare(bytes).await? {
                spare
            } else {
                let filled = self.create_spare(bytes)?.run().await;
                self.wal.preallocated(filled)?
            };
            if self.wal.begin_segment(self.meta.storage_id, spare).await? {
                return self.wal.save_end(false).await.map_err(AppendError::Fatal);
            }
        }
    }

    /// Makes the spare so large that the log can take `bytes` of payload, and still has a quarter of a
    /// segment for deletes.
    pub(super) async fn reserve_space(&mut self, bytes: u64) -> Result<(), AppendError> {
        let (segment, unused) = (self.config.segment_bytes, self.wal.unused_bytes());
        let needed = bytes + bytes / RECORD_OVERHEAD_DIVISOR + segment / 4;
        if needed <= unused {
            return Ok(());
        }
        // The end of the active segment may be too short for the next group.
        let missing = needed - unused.saturating_sub(GROUP_BYTES_MAX as u64);
        let spare = match self.wal.take_spare(0).await? {
            Some(spare) if spare.bytes >= missing => spare,
            smaller => {
                let bytes = missing.max(segment).next_multiple_of(SECTOR_BYTES);
                let reused = smaller.as_ref().map_or(0, |spare| spare.bytes);
                if let Err(error) = self.check_space_for_request(bytes - reused) {
                    smaller.into_iter().for_each(|spare| self.wal.set_spare(spare));
                    return Err(error);
                }
                drop(smaller);
                let filled = self.wal.create_spare_file(bytes)?.without_zeroing().run().await;
                self.wal.preallocated(filled)?
            }
        };
        self.wal.set_spare(spare);
        Ok(())
    }

    /// Like [`Self::check_space`], but keeps the history if removing it would not be enough.
    fn check_space_for_request(&mut self, bytes: u64) -> Result<(), AppendError> {
        let free = self.disk.free_bytes().unwrap_or(u64::MAX).saturating_add(self.history.bytes());
        if free < bytes + self.free_bytes_min() {
            return Err(AppendError::NoSpace);
        }
        self.check_space(bytes)
    }

    /// Returns the space that the log leaves free for the next snapshot.
    fn free_bytes_min(&self) -> u64 {
        self.snapshots.newest_bytes() + self.config.reserve_bytes
    }

    /// Returns a task that preallocates the spare in the background, or `None` if the spare is
    /// already ready or being prepared.
    pub(super) fn begin_spare(&mut self) -> Result<Option<SyncerTask>, AppendError> {
        if self.wal.has_spare() {
            return Ok(None);
        }
        let preallocation = self.create_spare(self.config.segment_bytes)?;
        Ok(Some(self.wal.begin_spare(preallocation)))
    }

    /// Creates an empty spare file, if there is space for both the segment and the next snapshot.
    fn create_spare(&mut self, bytes: u64) -> Result<Preallocation, AppendError> {
        remove_if_exists(&*self.disk, SPARE_NAME)?;
        self.check_space(bytes)?;
        Ok(self.wal.create_spare_file(bytes)?)
    }

    /// Fails unless the log can grow by `bytes`, and leaves space for the next snapshot.
    fn check_space(&mut self, bytes: u64) -> Result<(), AppendError> {
        let path = self.disk.describe(SPARE_NAME);
        let operation = || format!("prepare the next segment {path}");
        self.make_space(bytes.saturating_sub(self.config.segment_bytes))?;
        if self.disk.free_bytes().context(operation)? < bytes + self.free_bytes_min() {
            return Err(AppendError::NoSpace);
        }
        Ok(())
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
        let header = self.snapshot_header(meta.clone(), self.wal.group());
        let header = SnapshotHeader { is_received: true, ..header };
        finish_snapshot(&*self.disk, &header, file, received).await?;
        self.snapshots.add(header);
        Ok(())
    }

    /// Returns the header for a snapshot that is saved now.
    pub(super) fn snapshot_header(&self, meta: SnapshotMeta, group: u64) -> SnapshotHeader {
        SnapshotHeader::new(meta, self.meta.storage_id, group, self.history.policy().now_ms)
    }

    /// Returns a job that reads the newest snapshot, and the stream that receives its chunks.
    pub(super) fn load_snapshot(&mut self) -> Option<(LoadJob, SnapshotStream)> {
        self.snapshots.load_newest(&*self.disk)
    }

    /// Durably removes all snapshots but the newest.
    pub(super) async fn remove_older_snapshots(&mut self) -> Result<(), StoreError> {
        self.snapshots.remove_oldest(1).for_each(drop);
        for name in list(&*self.disk)? {
            if snapshot_of(&name).is_some_and(|index| !self.snapshots.contains(index)) {
                remove_if_exists(&*self.disk, &name)?;
            }
        }
        sync_directory(&*self.disk).await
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

    /// Returns a scrub pass over the metadata, the closed segments and the snapshots.
    pub(super) fn scrub(&self) -> Scrub {
        let pairs = self.wal.segments().iter().zip(self.wal.segments().iter().skip(1));
        let closed =
            pairs.map(|(info, next)| ScrubTarget::Segment(info.segment, next.first_group - 1));
        let snapshots =
            self.snapshots.headers().iter().map(|kept| ScrubTarget::Snapshot(kept.meta.index));
        let targets = [ScrubTarget::Meta].into_iter().chain(closed).chain(snapshots).collect();
        Scrub { storage_id: self.meta.storage_id, targets }
    }

    /// Records a corrupted file, so that the next snapshot makes it obsolete.
    pub(super) fn mark_corrupted(&mut self, target: ScrubTarget) {
        match target {
            ScrubTarget::Segment(segment, ..) => drop(self.corrupted.insert(segment)),
            ScrubTarget::Snapshot(index) => self.snapshots.mark_corrupted(index),
            ScrubTarget::Meta => {}
        }
    }

    /// Records that recovery has skipped damage in the oldest segment.
    pub(in crate::storage) fn mark_first_segment_corrupted(&mut self) {
        self.corrupted.extend(self.wal.segments().front().map(|info| info.segment));
    }

    pub(super) fn has_corrupted_segment(&self) -> bool {
        !self.corrupted.is_empty()
    }

    /// Returns whether a snapshot at `index` covers a corrupted segment and all segments before it.
    pub(super) fn covers_corrupted_segment(&mut self, index: u64) -> bool {
        let segments = self.wal.segments();
        self.corrupted.retain(|corrupted| segments.iter().any(|info| info.segment == *corrupted));
        let mut covered = self.wal.segments().iter().take_while(|info| info.last_index <= index);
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

    /// Returns whether `name` is a current segment or snapshot. The name of an obsolete file may
    /// have been reused.
    pub(super) fn is_in_use(&self, name: &str) -> bool {
        self.wal.segments().iter().any(|info| segment_name(info.segment) == name)
            || snapshot_of(name).is_some_and(|index| self.snapshots.contains(index))
    }

    /// Returns the number of snapshots that are in use.
    pub(super) fn snapshot_count(&self) -> usize {
        self.snapshots.headers().len()
    }

    /// Selects the files that the retained snapshots make obsolete: older snapshots, and segments
    /// with no entry above `compact_to`.
    ///
    /// The newest `kept_max` snapshots are kept. The log is also kept, starting at the last group
    /// that was written before the oldest of them was saved. This lets recovery fall back to an
    /// older snapshot if the newest is damaged, and ensures that the retained log still contains
    /// the hard state.
    ///
    /// Returns the index up to which entries are compacted, and the names of the obsolete files, in
    /// removal order. The history may keep some of them.
    pub(super) fn compact(
        &mut self,
        compact_to: u64,
        kept_max: usize,
    ) -> Result<(u64, Vec<String>), StoreError> {
        let mut obsolete = Vec::new();
        self.snapshots
            .remove_oldest(kept_max)
            .for_each(|header| self.history.add_snapshot(&header));
        let mut removed = list(&*self.disk)?;
        removed.retain(|name| snapshot_of(name).is_some_and(|at| !self.snapshots.contains(at)));
        let kept = self.snapshots.headers();
        let before = kept.first().filter(|_| kept.len() == kept_max);
        let (mut below, mut group) =
            before.map_or((0, 0), |kept| (kept.meta.index.min(compact_to), kept.group));
        if is_injected(Canary::CompactsTooMuch) {
            (below, group) = (u64::MAX, kept.last().map_or(0, |newest| newest.group));
        }
        while !is_injected(Canary::LogKept)
            && let Some(info) = self.wal.pop_obsolete(group, below)
        {
            self.retain_segment(info);
            obsolete.push(segment_name(info.segment));
        }
        // Remove the newest first. After a crash, recovery treats the segments before a gap as
        // obsolete.
        removed.extend(obsolete.into_iter().rev());
        Ok((below, removed))
    }

    /// Finds the history at startup. `stale` are the segments that an interrupted compaction has
    /// left behind. Files that are unreadable or belong to another log are removed.
    pub(in crate::storage) fn load_history(&mut self, stale: &[u64]) -> Result<(), StoreError> {
        let keeps_stale =
            self.config.history.is_enabled() && !is_injected(Canary::HistoryLosesSegments);
        for name in stale.iter().map(|segment| segment_name(*segment)) {
            if !keeps_stale || self.disk.rename(&name, &history_name(&name)).is_err() {
                remove_if_exists(&*self.disk, &name)?;
            }
            if self.disk.external_read_duration().is_some() {
                create_placeholder(&*self.disk, &name);
            }
        }
        let (log, current) =
            ((self.first_segment(), self.wal.written_index()), self.snapshots.headers());
        load_history(&*self.disk, self.meta.storage_id, &mut self.history, log, current)?;
        self.history.set_flushes(self.wal.last_flushes());
        self.make_space(0)
    }

    /// Adds a segment that compaction has made obsolete to the history.
    fn retain_segment(&mut self, info: SegmentInfo) {
        let name = segment_name(info.segment);
        let is_enabled = self.history.policy().limits.is_enabled();
        match is_enabled.then(|| self.disk.open(&name).and_then(|file| file.len())) {
            Some(Ok(bytes)) => self.history.add_segment(info.segment, info.last_index, bytes),
            _ => drop(self.history.forget(&name)),
        }
    }

    /// Renames an obsolete file if it is part of the history. Returns `false` if the file must be
    /// removed instead. The rename needs no sync: if it is lost, the file becomes obsolete again.
    pub(super) fn rename_to_history(&mut self, name: &str) -> bool {
        if !self.history.mark_renamed(name) {
            return false;
        }
        let is_renamed = self.disk.rename(name, &history_name(name)).is_ok();
        if !is_renamed {
            self.history.forget(name);
        }
        is_renamed
    }

    /// Applies the limits. Returns the files to remove, which can wait until a backup has finished.
    pub(super) fn trim_history(&mut self) -> Vec<String> {
        self.history.trim(self.snapshots.headers(), self.first_segment(), self.tail_bytes())
    }

    fn first_segment(&self) -> u64 {
        self.wal.segments().front().map_or(0, |info| info.segment)
    }

    /// Returns the size of the segments that only lagging peers need.
    fn tail_bytes(&self) -> u64 {
        let [older, _] = self.snapshots.headers() else { return 0 };
        let needed =
            self.wal.segments().iter().skip(1).take_while(|next| next.first_group <= older.group);
        needed.count() as u64 * self.config.segment_bytes
    }

    /// Returns the size of the files that recovery does not need, other than the obsolete ones.
    pub(super) fn old_bytes(&self) -> u64 {
        self.history.bytes() + self.tail_bytes()
    }

    pub(super) fn history_summary(&self) -> HistorySummary {
        let (free, headers) = (self.disk.free_bytes().ok(), self.snapshots.headers());
        let history = self.history.summary(headers);
        let snapshots: u64 = headers.iter().map(|header| header.meta.bytes).sum();
        let log = (self.wal.segments().len() as u64).saturating_mul(self.config.segment_bytes);
        HistorySummary {
            is_space_low: free
                .is_some_and(|free| free.saturating_add(history.bytes) < self.needed_bytes()),
            used_bytes: log.saturating_add(snapshots + history.bytes),
            free_bytes: free.unwrap_or(0),
            ..history
        }
    }

    /// Returns the free space that the next segments, a snapshot and an RDB file need.
    fn needed_bytes(&self) -> u64 {
        let last = self.snapshots.newest_bytes();
        let next = last.max(self.history.policy().state_bytes);
        let log = self.config.segment_bytes.saturating_mul(2);
        [self.config.reserve_bytes, log, last, next, next].into_iter().fold(0, u64::saturating_add)
    }

    /// Removes history until the disk has space for `extra_bytes`, the next segments, a snapshot
    /// and an RDB file. The history also leaves at least as much space free as it uses.
    pub(super) fn make_space(&mut self, extra_bytes: u64) -> Result<(), StoreError> {
        let needed = self.needed_bytes().saturating_add(extra_bytes);
        // Some file systems report freed space only later.
        let mut expected = 0;
        loop {
            let before = self.history.bytes();
            let free = self.disk.free_bytes().unwrap_or(u64::MAX).max(expected);
            if free >= needed.max(before) || !self.release_history()? {
                return Ok(());
            }
            expected = free + (before - self.history.bytes());
        }
    }

    /// Immediately removes the least valuable part of the history, even during a backup. Returns
    /// `false` if there was nothing to remove.
    pub(super) fn release_history(&mut self) -> Result<bool, StoreError> {
        let mut names = list(&*self.disk)?;
        names.retain(|name| {
            from_history_name(name).is_some_and(|name| !self.history.contains(name))
        });
        while names.is_empty() && self.history.has_renamed_files() {
            names = self.history.shrink(self.snapshots.headers());
        }
        names.iter().try_for_each(|name| remove_if_exists(&*self.disk, name))?;
        Ok(!names.is_empty())
    }

    /// Durably removes the history.
    pub(super) async fn clear_history(&mut self) -> Result<(), StoreError> {
        self.history.clear();
        remove_history_files(&*self.disk).await.map(drop)
    }

    /// Durably removes the history and every other old snapshot and segment. During a backup, the
    /// segments are replaced by placeholders.
    pub(super) async fn remove_old_files(&mut self) -> Result<(), StoreError> {
        self.history.clear();
        for name in list(&*self.disk)? {
            if segment_of(&name).is_some()
                && !self.is_in_use(&name)
                && self.disk.external_read_duration().is_some()
            {
                remove_if_exists(&*self.disk, &name)?;
                create_placeholder(&*self.disk, &name);
            } else if is_log_file(&name) && !self.is_in_use(&name)
                || from_history_name(&name).is_some()
                || is_replaced(&name)
                || is_quarantined(&name) && self.meta.rejoin == RejoinState::NotNeeded
            {
                remove_if_exists(&*self.disk, &name)?;
            }
        }
        sync_directory(&*self.disk).await
    }
}
