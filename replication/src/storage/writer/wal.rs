//! The write-ahead log: its segments, the spare segment that comes next, and how much is durable.
//!
//! A segment is preallocated before it is used (`preallocate.rs`). On a full disk, the rest of the
//! active segment is therefore still available for ticks and deletes.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::preallocate::{PreallocatedFile, Preallocation, SpareSegment};
use super::sync_policy::UnsyncedWrites;
use super::syncer::{PreallocationTask, SyncResult, SyncerTask};
use crate::histogram::LatencyHistogram;
use crate::ports::{Disk as _, File};
use crate::storage::backup::isolation::IsolatedDisk;
use crate::storage::config::Fsync;
use crate::storage::dir::files::{create_file, remove_if_exists};
use crate::storage::dir::log_end::EndFile;
use crate::storage::dir::reserve::{
    overwrite_with_reserve, rename_with_reserve, startup_bytes, write_with_reserve,
};
use crate::storage::error::{IoContext, StoreError, is_no_space, worker_exited_error};
use crate::storage::format::headers::{
    EndPosition, HEADER_BYTES, MARK_BYTES, MARK_OFFSET, SegmentHeader,
};
use crate::storage::format::names::{SPARE_NAME, segment_name};
use crate::storage::format::record::{
    Prologue, SECTOR_BYTES, SegmentId, encode_group, group_bytes,
};
use crate::storage::read::file::creation_time;
use crate::storage::read::span::SegmentInfo;
use crate::types::{DatabaseSet, HardState, LastFlush, LogEntry, RecordedDigest, RecordedDigests};

/// A write buffer that has grown beyond this size is freed after use.
const BUFFER_CAPACITY_MAX: usize = 1 << 20;
/// For groups of at least this size, zero-filling a segment costs more time than it saves in
/// metadata updates.
const LARGE_GROUP_BYTES: u64 = 128 << 10;
/// The minimum number of groups needed to estimate the typical group size.
const GROUP_SAMPLES_MIN: u64 = 8;
/// The chunk size for rewriting or zeroing the tail of the log.
const CHUNK_BYTES: usize = 256 << 10;
/// How often a busy log updates its high-water mark. Each update adds a page to the next sync.
const MARK_INTERVAL: Duration = Duration::from_secs(1);

/// What recovery has found out about a log. The default is a log that does not exist yet.
#[derive(Default)]
pub(crate) struct RecoveredLog {
    pub(crate) segments: VecDeque<SegmentInfo>,
    /// The number of the last group.
    pub(crate) group: u64,
    pub(crate) last_index: u64,
    pub(crate) hard_state: HardState,
    /// The index and term of a snapshot that the log has yet to record as its base.
    pub(crate) new_base: Option<(u64, u64)>,
    /// The latest digests in the log.
    pub(crate) digests: RecordedDigests,
}

/// An open write-ahead log.
pub(crate) struct Wal {
    disk: Arc<IsolatedDisk>,
    fsync: Fsync,
    hard_state: HardState,
    /// The hard state as last written. A newer commit index is written with the next record.
    written_hard_state: HardState,
    /// All segments, oldest first; the last one is being written.
    segments: VecDeque<SegmentInfo>,
    active: Option<ActiveSegment>,
    spare: SpareSegment,
    /// `None` until the first segment is created.
    end_file: Option<EndFile>,
    /// The number of the last group written. `synced` is the last group known to be durable.
    group: u64,
    synced: u64,
    unsynced: UnsyncedWrites,
    /// When the high-water mark was last written.
    marked_at: Instant,
    /// The last index of the log.
    written_index: u64,
    /// The index and term of an installed snapshot that the next group must record as the log's
    /// base.
    new_base: Option<(u64, u64)>,
    /// The state digest for the next record, and the latest flushes, which each segment repeats.
    digests: RecordedDigests,
    /// Whether the flushes in `digests` have changed since the last record.
    has_unwritten_flush: bool,
    buffer: Vec<u8>,
    sync_durations: Arc<LatencyHistogram>,
}

/// The segment being written.
struct ActiveSegment {
    file: Box<dyn File>,
    id: SegmentId,
    offset: u64,
    bytes: u64,
}

/// Why an append failed.
#[derive(Debug)]
pub(crate) enum AppendError {
    /// There is no space for a new segment. Nothing was written; retry later.
    NoSpace,
    /// The node must stop.
    Fatal(StoreError),
}

impl From<StoreError> for AppendError {
    fn from(error: StoreError) -> Self {
        if error.is_no_space() { Self::NoSpace } else { Self::Fatal(error) }
    }
}

impl Wal {
    pub(crate) fn new(disk: Arc<IsolatedDisk>, fsync: Fsync, log: RecoveredLog) -> Self {
        let RecoveredLog { segments, group, last_index, hard_state, new_base, digests } = log;
        for (info, next) in segments.iter().zip(segments.iter().skip(1)) {
            assert_eq!(info.segment + 1, next.segment, "segments are numbered consecutively");
            assert!(info.first_group <= next.first_group, "groups are numbered across segments");
        }
        assert!(segments.back().is_none_or(|last| last.first_group - 1 <= group));
        Self {
            disk,
            fsync,
            hard_state,
            written_hard_state: HardState::default(),
            segments,
            active: None,
            spare: SpareSegment::None,
            end_file: None,
            group,
            synced: 0,
            unsynced: UnsyncedWrites::new(fsync),
            marked_at: Instant::now(),
            written_index: last_index,
            new_base,
            digests: RecordedDigests { state: None, ..digests },
            has_unwritten_flush: false,
            buffer: Vec::new(),
            sync_durations: Arc::default(),
        }
    }

    /// Zeroes the last segment from offset `end` to the end of the file.
    pub(crate) async fn zero_tail(&self, end: u64) -> Result<(), StoreError> {
        let Some(info) = self.segments.back() else { return Ok(()) };
        let name = segment_name(info.segment);
        let operation = || format!("write {}", self.disk.describe(&name));
        let mut file = self.disk.open(&name).context(operation)?;
        let bytes = file.len().context(operation)?;
        // The mark may refer to the tail, so it must be gone first.
        overwrite_with_reserve(&*self.disk, &mut *file, &[0; MARK_BYTES], MARK_OFFSET, 0)
            .context(operation)?;
        file.sync().await.context(operation)?;
        for at in (end..bytes).step_by(CHUNK_BYTES) {
            let len = (bytes - at).min(CHUNK_BYTES as u64);
            write_with_reserve(&*self.disk, 0, || file.write_zeroes(len, at)).context(operation)?;
        }
        file.sync().await.context(operation)
    }

    /// Reopens the last segment for appending if only zeroes follow its records. Otherwise the next
    /// write starts a new segment, so the discarded bytes can never be mistaken for valid records.
    ///
    /// Records that are not known to be durable are rewritten and synced, because they may exist
    /// only in the page cache. If a sync failed in the previous process, the kernel considers those
    /// pages clean and would never write them.
    pub(crate) async fn reopen_last(
        &mut self,
        storage_id: u128,
        unconfirmed: Range<u64>,
        is_tail_zeroed: bool,
    ) -> Result<(), StoreError> {
        self.disk.sync_directory().await.context(|| "sync the data directory".to_owned())?;
        let Some(info) = self.segments.back() else { return Ok(()) };
        let name = segment_name(info.segment);
        let operation = || format!("open {}", self.disk.describe(&name));
        let mut file = self.disk.open(&name).context(operation)?;
        let mut chunk = vec![0; CHUNK_BYTES];
        if !unconfirmed.is_empty() {
            coverage::reached(Mark::UnsyncedTailRewritten);
        }
        let mut at = unconfirmed.start;
        while at < unconfirmed.end {
            let len = (unconfirmed.end - at).min(CHUNK_BYTES as u64) as usize;
            let read = file.read_at(&mut chunk[..len], at).context(operation)?;
            let Some(bytes) = chunk.get(..read).filter(|bytes| !bytes.is_empty()) else { break };
            overwrite_with_reserve(&*self.disk, &mut *file, bytes, at, 0).context(operation)?;
            at += read as u64;
        }
        file.sync().await.context(operation)?;
        self.synced = self.group;
        if is_tail_zeroed {
            let bytes = file.len().context(operation)?;
            let id = SegmentId { storage_id, segment: info.segment };
            self.active = Some(ActiveSegment { file, id, offset: unconfirmed.end, bytes });
        }
        Ok(())
    }

    /// Returns all segments, oldest first.
    pub(crate) const fn segments(&self) -> &VecDeque<SegmentInfo> {
        &self.segments
    }

    /// Returns the number of the last group written.
    pub(crate) const fn group(&self) -> u64 {
        self.group
    }

    /// Returns the number of the last group that is known to be durable.
    pub(crate) const fn synced(&self) -> u64 {
        self.synced
    }

    /// Returns the last index that the records on disk hold.
    pub(super) const fn written_index(&self) -> u64 {
        self.written_index
    }

    pub(crate) const fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// Sets a commit index that is written with the next group.
    pub(crate) const fn set_commit_hint(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
    }

    /// Makes the next group record that the snapshot with this index and term replaces the log.
    pub(crate) const fn set_base(&mut self, index: u64, term: u64) {
        self.new_base = Some((index, term));
    }

    pub(crate) fn last_flushes(&self) -> &[LastFlush] {
        self.digests.last_flushes.as_ref().map_or(&[], |last| &last.flushes)
    }

    pub(super) const fn has_unwritten_flush(&self) -> bool {
        self.has_unwritten_flush
    }

    pub(super) const fn unsynced(&self) -> &UnsyncedWrites {
        &self.unsynced
    }

    /// Requests an early background sync of all unsynced writes.
    pub(super) const fn request_sync(&mut self) {
        self.unsynced.request_sync();
    }

    /// Returns the histogram of log sync durations.
    pub(crate) fn sync_durations(&self) -> Arc<LatencyHistogram> {
        Arc::clone(&self.sync_durations)
    }

    /// Returns the last index of the log. If a snapshot was installed but is not yet recorded as
    /// the log's base, returns the snapshot's index.
    pub(crate) fn last_index(&self) -> u64 {
        self.new_base.map_or(self.written_index, |(index, _)| index)
    }

    /// Queues a state digest for the next record. It never causes a write of its own.
    pub(super) const fn record_state(&mut self, state: RecordedDigest) {
        self.digests.state = Some(state);
    }

    /// Queues a flush for the next record. It never causes a write of its own.
    pub(super) fn record_flush(&mut self, flush: RecordedDigest, databases: DatabaseSet) {
        // A flush is reported again when the log is replayed. The first report is the original.
        if self.digests.flush.is_none_or(|known| known.index < flush.index) {
            self.digests.flush = Some(flush);
            self.digests.last_flushes.get_or_insert_default().add(flush.index, databases);
            self.has_unwritten_flush = true;
        }
    }

    /// Removes and returns the oldest segment if it ends before `group` and has no entry above
    /// `index`.
    pub(super) fn pop_obsolete(&mut self, group: u64, index: u64) -> Option<SegmentInfo> {
        let is_obsolete =
            self.segments.get(1)?.first_group <= group && self.segments[0].last_index <= index;
        is_obsolete.then(|| self.segments.pop_front())?
    }

    /// Prepares for a group with these entries. Returns its size if it needs a new segment.
    pub(super) fn prepare_group(&mut self, entries: &[LogEntry]) -> Option<u64> {
        if let Some((index, _)) = self.new_base
            && let Some(last_flushes) = &mut self.digests.last_flushes
        {
            last_flushes.skipped_index = index;
            self.has_unwritten_flush = true;
        }
        let needed = group_bytes(entries, &self.digests) as u64;
        self.active.as_ref().is_none_or(|it| it.offset + needed > it.bytes).then_some(needed)
    }

    /// Writes the group that [`Self::prepare_group`] has made room for. It is durable only after
    /// [`Self::sync`].
    pub(super) fn write_group(
        &mut self,
        hard_state: Option<HardState>,
        entries: &[LogEntry],
    ) -> Result<(), StoreError> {
        let hard_state_now = hard_state.unwrap_or(self.hard_state);
        let info = self.segments.back_mut().expect("the open segment is listed");
        let active = self.active.as_mut().expect("a roll opens a segment");
        // Each segment begins with the hard state and the previous index, so that older segments
        // can be deleted. A seal has them too, so that earlier damage can be skipped.
        let is_seal = entries.is_empty() && hard_state.is_none();
        let is_complete = active.offset == HEADER_BYTES || is_seal;
        let prologue = Prologue {
            hard_state: (is_complete || hard_state_now != self.written_hard_state)
                .then_some(hard_state_now),
            base: self.new_base,
            prev_index: is_complete.then_some(self.written_index),
            digests: if is_complete || self.has_unwritten_flush {
                self.digests.clone()
            } else {
                RecordedDigests { state: self.digests.state, ..RecordedDigests::default() }
            },
        };
        self.buffer.clear();
        let numbers = (self.group + 1, self.synced);
        encode_group(&mut self.buffer, active.id, numbers, &prologue, entries);
        assert!(
            active.offset + self.buffer.len() as u64 <= active.bytes,
            "a record fits its segment"
        );
        let operation = || format!("write {}", self.disk.describe(&segment_name(info.segment)));
        let kept = startup_bytes(active.bytes);
        overwrite_with_reserve(&*self.disk, &mut *active.file, &self.buffer, active.offset, kept)
            .context(operation)?;
        active.offset += self.buffer.len() as u64;
        self.unsynced.record_write(self.buffer.len() as u64, active.bytes - active.offset);
        if self.buffer.capacity() > BUFFER_CAPACITY_MAX {
            self.buffer = Vec::new();
        }
        self.group += 1;
        (self.digests.state, self.has_unwritten_flush) = (None, false);
        (self.hard_state, self.written_hard_state) = (hard_state_now, hard_state_now);
        info.last_index = entries.iter().map(|entry| entry.index).fold(info.last_index, u64::max);
        let base = self.new_base.take().map(|(index, _)| index);
        self.written_index =
            entries.last().map(|last| last.index).or(base).unwrap_or(self.written_index);
        self.end_pacing_if_due();
        Ok(())
    }

    /// Makes the next record start a new sector.
    pub(super) fn skip_to_sector(&mut self) {
        if let Some(active) = self.active.as_mut().filter(|active| active.offset > HEADER_BYTES) {
            active.offset = active.offset.next_multiple_of(SECTOR_BYTES);
        }
    }

    /// Makes all groups written so far durable. An error is fatal.
    pub(super) async fn sync(&mut self) -> Result<(), StoreError> {
        // if two syncs ran concurrently, an error might be reported to only one of them
        self.wait_for_sync().await?;
        if self.synced < self.group
            && let Some(active) = self.active.as_mut()
        {
            let started = Instant::now();
            let synced = active.file.sync().await;
            self.unsynced = UnsyncedWrites::new(self.fsync);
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
    pub(super) fn begin_sync(&mut self) -> Option<SyncerTask> {
        let file = self.active.as_ref()?.file.try_clone().ok()?;
        Some(SyncerTask::Sync(file, self.unsynced.begin(self.group)))
    }

    /// Waits for the background sync, if one is in progress.
    pub(super) async fn wait_for_sync(&mut self) -> Result<(), StoreError> {
        let Some(pending) = self.unsynced.pending() else { return Ok(()) };
        let synced = (&mut pending.synced).await;
        self.complete_sync(synced.unwrap_or_else(|_| (Err(worker_exited_error()), Duration::ZERO)))
    }

    /// Collects the results of finished background tasks. Returns `true` if the spare segment has
    /// become ready.
    pub(super) fn poll_syncer(&mut self) -> Result<bool, AppendError> {
        let pending = self.unsynced.pending().as_mut();
        if let Some(Ok(synced)) = pending.map(|pending| pending.synced.try_recv()) {
            self.complete_sync(synced).map_err(AppendError::Fatal)?;
        }
        let SpareSegment::Preparing { result, .. } = &mut self.spare else { return Ok(false) };
        let Ok(filled) = result.try_recv() else { return Ok(false) };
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
        if self.marked_at.elapsed() >= MARK_INTERVAL {
            self.write_high_water_mark()
        } else {
            Ok(())
        }
    }

    /// Updates the high-water mark of the active segment. An older mark is still correct, so this
    /// needs neither a sync nor space.
    fn write_high_water_mark(&mut self) -> Result<(), StoreError> {
        self.marked_at = Instant::now();
        let Some(ActiveSegment { file, id, .. }) = &mut self.active else { return Ok(()) };
        match file.write_at(&id.encode_mark(self.synced), MARK_OFFSET) {
            Err(error) if is_no_space(&error) => Ok(()),
            written => written
                .context(|| format!("write {}", self.disk.describe(&segment_name(id.segment)))),
        }
    }

    /// Returns the end position of the log, which must be fully synced.
    fn end(&self, is_clean_stop: bool) -> EndPosition {
        assert_eq!(self.synced, self.group, "only a durable end is recorded");
        let segment = self.segments.back().map_or(0, |info| info.segment);
        EndPosition { segment, group: self.group, index: self.written_index, is_clean_stop }
    }

    /// Replaces `end-of-log` with a file that records the current end.
    pub(crate) async fn create_end_file(&mut self, storage_id: u128) -> Result<(), StoreError> {
        let created = EndFile::create(&*self.disk, storage_id, self.end(false)).await;
        self.end_file = Some(created?);
        Ok(())
    }

    pub(super) const fn has_end_file(&self) -> bool {
        self.end_file.is_some()
    }

    /// Records the end of the synced log, without syncing the record itself.
    pub(super) fn write_end(&mut self) -> Result<(), StoreError> {
        self.write_high_water_mark()?;
        let end = self.end(false);
        self.end_file.as_mut().map_or(Ok(()), |file| file.write(&*self.disk, end))
    }

    /// Durably records the end of the synced log. A clean stop is recorded in both slots, so that
    /// damage to one slot cannot hide the loss of the log's tail.
    pub(super) async fn save_end(&mut self, is_clean_stop: bool) -> Result<(), StoreError> {
        let end = self.end(is_clean_stop);
        let Some(file) = self.end_file.as_mut() else { return Ok(()) };
        if is_clean_stop {
            file.save(&*self.disk, end).await?;
        }
        file.save(&*self.disk, end).await
    }

    /// Turns the spare into the active segment. Returns `false` if a foreign file has replaced the
    /// spare; the caller then retries.
    pub(super) async fn begin_segment(
        &mut self,
        storage_id: u128,
        mut spare: PreallocatedFile,
    ) -> Result<bool, AppendError> {
        assert_eq!(
            self.synced, self.group,
            "a segment header proves that all earlier groups are durable"
        );
        self.write_high_water_mark()?;
        let segment = self.segments.back().map_or(1, |info| info.segment + 1);
        let header = SegmentHeader {
            storage_id,
            segment,
            first_group: self.group + 1,
            bytes: spare.bytes,
            created_at: creation_time(&*self.disk, SPARE_NAME)?,
        };
        let name = segment_name(segment);
        let operation = || format!("begin {}", self.disk.describe(&name));
        overwrite_with_reserve(&*self.disk, &mut *spare.file, &header.encode(), 0, 0)
            .context(operation)?;
        spare.file.sync().await.context(operation).map_err(AppendError::Fatal)?;
        // Writes have been accepted for this segment.
        match rename_with_reserve(&*self.disk, SPARE_NAME, &name).await {
            Err(error) if error.is_not_found() => return Ok(false),
            renamed => renamed?,
        }
        if !is_injected(Canary::SegmentNameUnsynced) {
            self.disk.sync_directory().await.context(operation).map_err(AppendError::Fatal)?;
        }
        let id = SegmentId { storage_id, segment };
        self.active =
            Some(ActiveSegment { file: spare.file, id, offset: HEADER_BYTES, bytes: spare.bytes });
        let first_group = self.group + 1;
        self.segments.push_back(SegmentInfo { segment, last_index: 0, first_group });
        Ok(true)
    }

    /// Takes the spare segment if it has at least `bytes`, and waits if it is being prepared.
    pub(super) async fn take_spare(
        &mut self,
        bytes: u64,
    ) -> Result<Option<PreallocatedFile>, AppendError> {
        let taken = match std::mem::replace(&mut self.spare, SpareSegment::None) {
            SpareSegment::None => None,
            SpareSegment::Ready(filled) => Some(filled),
            SpareSegment::Preparing { result, pacing } => {
                drop(pacing);
                let operation = || "prepare the next segment".to_owned();
                let filled = result.await.map_err(|_| worker_exited_error()).context(operation)?;
                Some(self.preallocated(filled)?)
            }
        };
        Ok(taken.filter(|filled| filled.bytes >= bytes))
    }

    /// Makes `file` the spare segment.
    pub(super) fn set_spare(&mut self, file: PreallocatedFile) {
        self.spare = SpareSegment::Ready(file);
    }

    /// Handles the result of a preallocation. If the disk is full, removes the partial file.
    pub(super) fn preallocated(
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
        !self.has_spare() && self.active.as_ref().is_some_and(is_half)
    }

    /// Returns the space that is left in the active segment.
    pub(super) fn unused_bytes(&self) -> u64 {
        self.active.as_ref().map_or(0, |active| active.bytes.saturating_sub(active.offset))
    }

    /// Returns whether the spare is ready or being prepared.
    pub(super) const fn has_spare(&self) -> bool {
        !matches!(self.spare, SpareSegment::None)
    }

    /// Returns a task that preallocates the spare in the background.
    pub(super) fn begin_spare(&mut self, preallocation: Preallocation) -> SyncerTask {
        let ((result_tx, result), (pacing, pacing_rx)) = (oneshot::channel(), oneshot::channel());
        self.spare = SpareSegment::Preparing { result, pacing: Some(pacing_rx) };
        self.end_pacing_if_due();
        SyncerTask::Preallocate(PreallocationTask { preallocation, result_tx, pacing })
    }

    /// Lets the preallocation run at full speed once the active segment is five eighths full.
    fn end_pacing_if_due(&mut self) {
        if let SpareSegment::Preparing { pacing, .. } = &mut self.spare
            && self.active.as_ref().is_none_or(|active| active.offset * 8 > active.bytes * 5)
        {
            *pacing = None;
        }
    }

    /// Returns whether the spare is being preallocated.
    pub(super) const fn is_preparing_spare(&self) -> bool {
        matches!(self.spare, SpareSegment::Preparing { .. })
    }

    /// Creates an empty spare file without checking the free space.
    pub(super) fn create_spare_file(&self, bytes: u64) -> Result<Preallocation, StoreError> {
        let path = self.disk.describe(SPARE_NAME);
        let file = create_file(&*self.disk, SPARE_NAME)?;
        Ok(Preallocation::new(file, bytes, !self.should_zero_fill(), path))
    }

    /// Returns whether zero-filling the next segment pays off: replies wait for syncs, and the
    /// groups in the active segment are small.
    fn should_zero_fill(&self) -> bool {
        let groups = self.segments.back().map_or(0, |info| self.group + 1 - info.first_group);
        let written = self.active.as_ref().map_or(0, |active| active.offset);
        let are_large = groups >= GROUP_SAMPLES_MIN && written / groups >= LARGE_GROUP_BYTES;
        self.fsync == Fsync::Always && !are_large
    }
}
