//! The log writer's loop. It drains the request queue, writes the appends as one group (or several,
//! if they are large), syncs, and reports completion.
//!
//! If replies wait for syncs, the writer is an OS thread, so that `fdatasync` blocks nothing else.
//! Otherwise, and in the simulator, it is a task. Requests are executed in order. On a full disk,
//! appends are buffered and retried; nothing is partly written.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::messages::{LogEvent, LogRequest};
use super::receive::{IncomingSnapshot, ReceiveJob, ReceiveOutcome, ReceiveResult};
use super::scrub::ScrubTarget;
use super::seal_policy::SealPolicy;
use super::store::LogStore;
use super::syncer::SyncerTask;
use super::wal::AppendError;
use super::worker::{
    LoadResult, PublishJob, PublishResult, SaveJob, SaveResult, SnapshotStream, StateChunk,
    WorkerEvent, WorkerJob,
};
use super::workers::WorkerHandle;
use crate::ports::{File, LocalBoxFuture};
use crate::storage::config::Fsync;
use crate::storage::dir::files::{create_file, remove_if_exists};
use crate::storage::dir::obsolete::{ObsoleteFiles, Removal};
use crate::storage::dir::snapshot::begin_snapshot;
use crate::storage::error::{IoContext, StoreError, worker_exited_error};
use crate::storage::format::headers::{SnapshotHeader, state_offset};
use crate::storage::format::names::{received_name, snapshot_name, snapshot_temp_name};
use crate::storage::format::record::GROUP_BYTES_MAX;
use crate::storage::history::retention::{HistoryPolicy, HistorySummary};
use crate::storage::read::file::OpenFile;
use crate::storage::read::span::SpanReader;
use crate::types::{EntryKind, EntryRange, HardState, LogEntry, SnapshotMeta, WriteOrder};

/// The pause between retries on a full disk.
const SPACE_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum size of the groups that are synced and reported together.
const BATCH_BYTES_MAX: usize = 8 << 20;
/// The number of log readers cached for lagging peers, so that each batch can continue without
/// another seek.
const READERS_MAX: usize = 4;
/// The newest snapshot, and one to fall back to.
const SNAPSHOTS_KEPT: usize = 2;

/// A purge that is waiting for a snapshot.
struct PendingPurge {
    ticket: u64,
    /// The highest entry index in the segments that must be removed.
    index: u64,
    /// The first group after those segments.
    group: u64,
}

/// A received snapshot that is waiting to be installed.
struct Install {
    number: u64,
    meta: SnapshotMeta,
    received: u64,
    hard_state: Option<HardState>,
    saved: bool,
}

/// A local snapshot that is being written.
struct PendingSave {
    number: u64,
    meta: SnapshotMeta,
    compact_to: u64,
    /// The last group of the log when the save began.
    group: u64,
}

#[allow(clippy::struct_excessive_bools)] // the flags are independent
struct LogWriter {
    store: LogStore,
    done: mpsc::Sender<LogEvent>,
    worker: WorkerHandle,
    /// Checks the writes that the driver requests.
    accepted: WriteOrder,
    saving: Option<PendingSave>,
    /// Cached readers for peers that are far behind.
    readers: VecDeque<SpanReader>,
    /// The number of local snapshots started.
    saves: u64,
    /// The number of incoming snapshots started.
    receives: u64,
    /// Whether there was space for the last incoming snapshot.
    had_space: bool,
    /// A pending install. It is executed before the buffered appends, which follow the snapshot.
    install: Option<Install>,
    /// Buffered appends: the current batch, or appends that are waiting for space.
    entries: Vec<LogEntry>,
    hard_state: Option<HardState>,
    /// Whether the commit index in the buffered hard state must be synced.
    must_sync: bool,
    bytes: usize,
    /// `(request number, index)` for each append that has not been reported yet. The append can be
    /// reported once the log is written up to that index. If the append's entries were overwritten
    /// while they were buffered, the index refers to the last entry that replaced them.
    unreported: VecDeque<(u64, u64)>,
    no_space: bool,
    /// Whether the disk was nearly full at the last trim, so that the reserve may have been used.
    was_space_low: bool,
    /// The last group that is sealed or does not need a seal. A change to the commit index requires
    /// a new seal.
    sealed: u64,
    seal_policy: SealPolicy,
    last_write: Instant,
    last_space_check: Instant,
    /// When the next scrub pass starts; `None` while one is running.
    scrub_at: Option<Instant>,
    obsolete: ObsoleteFiles,
    reported_history: HistorySummary,
    purge: Option<PendingPurge>,
}

/// The event that woke the loop.
enum Wakeup {
    Request(Option<LogRequest>),
    Done(Option<WorkerEvent>),
}

/// Runs the log writer until it receives `Close`, the driver exits, or the log fails.
pub fn write_loop(
    store: LogStore,
    worker: WorkerHandle,
    mut requests: mpsc::Receiver<LogRequest>,
    done: mpsc::Sender<LogEvent>,
) -> LocalBoxFuture<'static, ()> {
    Box::pin(async move {
        let now = Instant::now();
        let mut writer = LogWriter {
            sealed: store.wal().group(),
            seal_policy: SealPolicy::default(),
            obsolete: ObsoleteFiles::new(store.disk()),
            accepted: WriteOrder::new(store.wal().last_index(), store.wal().hard_state()),
            store,
            done,
            worker,
            saving: None,
            readers: VecDeque::new(),
            saves: 0,
            receives: 0,
            had_space: true,
            install: None,
            entries: Vec::new(),
            hard_state: None,
            must_sync: false,
            bytes: 0,
            unreported: VecDeque::new(),
            no_space: false,
            was_space_low: false,
            last_write: now,
            last_space_check: now,
            scrub_at: None,
            reported_history: HistorySummary::default(),
            purge: None,
        };
        writer.schedule_scrub();
        if writer.store.has_corrupted_segment() {
            writer.report(LogEvent::Scrubbed { needs_snapshot: true }).await;
        }
        loop {
            match writer.step(&mut requests).await {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => {
                    coverage::reached(Mark::LogStopped);
                    writer.report(LogEvent::Fatal(error)).await;
                    return;
                }
            }
        }
    })
}

impl LogWriter {
    /// Runs one iteration: handles requests, then one step of background work, so that neither
    /// starves the other. Returns `false` to stop.
    async fn step(
        &mut self,
        requests: &mut mpsc::Receiver<LogRequest>,
    ) -> Result<bool, StoreError> {
        let due = self.due();
        let WorkerHandle { jobs, tasks, done: worker_events } = &mut self.worker;
        let next = async {
            tokio::select! {
                biased; // a finished snapshot allows compaction
                done = worker_events.recv() => Wakeup::Done(done),
                () = jobs.closed() => Wakeup::Done(None), // either worker may exit on its own
                () = tasks.closed() => Wakeup::Done(None),
                request = requests.recv() => Wakeup::Request(request),
            }
        };
        let next = match due {
            Some(due) => timeout_at(due, next).await,
            None => Ok(next.await),
        };
        let keep_running = match next {
            Ok(Wakeup::Request(Some(request))) => self.handle_requests(request, requests).await?,
            Ok(Wakeup::Request(None)) => self.close().await?,
            Ok(Wakeup::Done(Some(done))) => {
                self.done(done).await?;
                self.poll_syncer().await?;
                true
            }
            Ok(Wakeup::Done(None)) => return Err(worker_exited()),
            Err(_elapsed) => true,
        };
        if keep_running && self.due().is_some_and(|due| due <= Instant::now()) {
            self.run_due_work().await?;
            // The event loop may share this thread. Yield, because background steps
            // may otherwise run back to back.
            tokio::task::yield_now().await;
        }
        Ok(keep_running)
    }

    /// Returns when the next background work is due.
    fn due(&self) -> Option<Instant> {
        let segment_work = if self.no_space {
            Some(self.last_space_check + SPACE_RETRY_INTERVAL)
        } else if self.store.wal().needs_spare() {
            Some(self.last_write)
        } else if self.needs_seal() {
            Some(self.last_write + self.seal_policy.delay())
        } else {
            None
        };
        let sync = self.store.wal().unsynced().due();
        let due = [sync, segment_work, self.scrub_at, self.obsolete.next_check()];
        due.into_iter().flatten().min()
    }

    /// Returns whether all groups are durable but no record proves it yet.
    fn needs_seal(&self) -> bool {
        self.store.config().fsync != Fsync::No
            && self.store.wal().synced() == self.store.wal().group()
            && self.sealed < self.store.wal().group()
    }

    /// Handles all queued requests. Returns `false` after `Close`.
    async fn handle_requests(
        &mut self,
        first: LogRequest,
        requests: &mut mpsc::Receiver<LogRequest>,
    ) -> Result<bool, StoreError> {
        let mut next = Some(first);
        while let Some(request) = next {
            match request {
                LogRequest::Append { number, entries, hard_state, must_sync } => {
                    self.accepted.append(number, &entries, hard_state);
                    self.must_sync |= must_sync;
                    self.bytes += entries.iter().map(entry_size).sum::<usize>();
                    self.buffer_append(number, entries);
                    self.hard_state = hard_state.or(self.hard_state);
                    if self.bytes > BATCH_BYTES_MAX {
                        self.write().await?;
                    }
                }
                LogRequest::RecordState(state) => self.store.wal_mut().record_state(state.into()),
                LogRequest::RecordFlush(flush, databases) => {
                    self.store.record_flush(flush.into(), databases);
                }
                other => {
                    // A trim arrives every second. If each one ended the batch, a disk with slower
                    // syncs would fall further and further behind.
                    if !matches!(other, LogRequest::TrimHistory(_)) {
                        self.write().await?;
                    }
                    if !self.handle_request(other).await? {
                        return Ok(false);
                    }
                }
            }
            next = requests.try_recv().ok();
        }
        self.write().await?;
        Ok(true)
    }

    /// Buffers an append. If it overwrites buffered entries, those are dropped, and their requests
    /// complete together with this one.
    fn buffer_append(&mut self, number: u64, entries: Vec<LogEntry>) {
        if let (Some(first), Some(last)) = (entries.first(), entries.last()) {
            let replaced =
                self.unreported.iter_mut().filter(|(_, last_index)| *last_index >= first.index);
            replaced.for_each(|(_, last_index)| *last_index = last.index);
        }
        if self.entries.is_empty() {
            self.entries = entries;
        } else if let Some(first) = entries.first() {
            if self.entries.last().is_some_and(|last| last.index >= first.index) {
                coverage::reached(Mark::EntriesReplaced);
            }
            self.entries.retain(|waiting| waiting.index < first.index);
            self.entries.extend(entries);
        }
        let last_index = self.entries.last().map_or(0, |last| last.index);
        self.unreported.push_back((number, last_index));
    }

    async fn handle_request(&mut self, request: LogRequest) -> Result<bool, StoreError> {
        match request {
            LogRequest::Append { .. }
            | LogRequest::RecordState(_)
            | LogRequest::RecordFlush(..) => {}
            LogRequest::TrimHistory(policy) => self.trim_history(policy).await?,
            LogRequest::ReserveSpace { ticket, bytes } => {
                let fits = self.reserve_space(bytes).await?;
                self.report(LogEvent::SpaceReserved { ticket, fits }).await;
            }
            LogRequest::PurgeHistory { ticket } => self.begin_purge(ticket).await?,
            LogRequest::SaveSnapshot { meta, chunks, compact_to } => {
                self.begin_save(meta, chunks, compact_to).await?;
            }
            LogRequest::Receive(arrival) => self.begin_receiving(arrival).await?,
            LogRequest::Discard { received } => self.discard(received).await?,
            LogRequest::Install { number, meta, received, hard_state } => {
                self.accepted.install(number, meta.index, hard_state);
                // The buffered appends belong to the log that the snapshot replaces.
                self.entries.clear();
                self.bytes = 0;
                self.unreported.clear();
                if self.saving.is_some() {
                    coverage::reached(Mark::SnapshotSuperseded);
                }
                self.abandon_save().await?;
                let waiting = self.hard_state.take();
                let hard_state = hard_state.or(waiting);
                self.install = Some(Install { number, meta, received, hard_state, saved: false });
                self.write().await?;
            }
            LogRequest::ReplaceSnapshots { meta, received } => {
                self.replace_snapshots(meta, received).await?;
            }
            LogRequest::LoadSnapshot { to } => {
                let snapshot = self.begin_load().await?;
                self.report(LogEvent::SnapshotLoading { to, snapshot }).await;
            }
            LogRequest::ReadEntries { range } => self.begin_read(range).await?,
            LogRequest::SaveMeta { meta, must_sync } => {
                let done = match self.store.save_meta(meta).await {
                    Err(error) if !must_sync && error.is_no_space() => {
                        tracing::warn!(
                            "failed to update the file `meta` because the disk is full; retrying"
                        );
                        LogEvent::MetaNoSpace
                    }
                    saved => saved.map(|()| LogEvent::MetaSaved)?,
                };
                self.report(done).await;
            }
            LogRequest::Sync { index } => {
                self.store.sync().await?;
                self.report(LogEvent::Synced { index }).await;
            }
            LogRequest::Close => return self.close().await,
        }
        Ok(true)
    }

    /// Writes the buffered appends in batches of bounded size. Each batch is synced according to
    /// the mode and then reported. Entries that do not fit on the disk stay buffered.
    async fn write(&mut self) -> Result<(), StoreError> {
        if !self.run_pending_install().await? || self.unreported.is_empty() {
            return Ok(());
        }
        let mut must_sync = self.hard_state.is_some_and(|new| {
            let old = self.store.wal().hard_state();
            self.must_sync
                || new.term != old.term
                || new.vote != old.vote && !is_injected(Canary::VoteNotPersisted)
        });
        if self.entries.is_empty() && !must_sync {
            // Only the commit index changed. It is just a hint, so it is written with the next
            // group or seal.
            if let Some(hint) =
                self.hard_state.take().filter(|new| *new != self.store.wal().hard_state())
            {
                self.store.wal_mut().set_commit_hint(hint);
                self.sealed = self.sealed.min(self.store.wal().group().saturating_sub(1));
            }
            self.report_appended(u64::MAX).await;
            return Ok(());
        }
        while self.store.wal().unsynced().is_overdue() {
            if !self.store.wal().unsynced().is_pending() {
                self.sync_in_background().await?;
            }
            self.store.wal_mut().wait_for_sync().await?;
        }
        let mut rest = std::mem::take(&mut self.entries);
        loop {
            let Some(count) = self.write_groups(leading(&rest, BATCH_BYTES_MAX)).await? else {
                self.entries = rest;
                return Ok(());
            };
            let remaining = rest.split_off(count);
            let needs_sync = must_sync || rest.iter().any(|e| e.kind == EntryKind::ConfChange);
            if needs_sync || self.store.config().fsync == Fsync::Always {
                self.store.sync().await?;
                // A seal right after a slow sync would delay the client's next write.
                self.last_write = Instant::now();
            }
            (must_sync, self.must_sync) = (false, false);
            self.hard_state.take_if(|_| remaining.is_empty());
            self.bytes = self.bytes.saturating_sub(rest.iter().map(entry_size).sum());
            let last_index = rest.last().filter(|_| !remaining.is_empty()).map(|last| last.index);
            self.report_appended(last_index.unwrap_or(u64::MAX)).await;
            if remaining.is_empty() {
                // the count also included entries that were overwritten while buffered
                self.bytes = 0;
                return Ok(());
            }
            rest = remaining;
        }
    }

    /// Writes the buffered hard state and `entries`, until the disk is full. Returns the number of
    /// entries that were written, or `None` if no group fits.
    async fn write_groups(&mut self, entries: &[LogEntry]) -> Result<Option<usize>, StoreError> {
        let mut written = None;
        while written != Some(entries.len()) {
            let start = written.unwrap_or(0);
            let group = leading(&entries[start..], GROUP_BYTES_MAX);
            // A commit index beyond the end of the log would mean that entries are missing.
            let last_index = group.last().map_or(u64::MAX, |last| last.index);
            let hard_state =
                self.hard_state.map(|it| HardState { commit: it.commit.min(last_index), ..it });
            if !self.write_group(hard_state, group).await? {
                break;
            }
            written = Some(start + group.len());
        }
        Ok(written)
    }

    /// Reports the appends that end at or before the given index.
    async fn report_appended(&mut self, last_index: u64) {
        let is_synced = self.store.wal().synced() == self.store.wal().group();
        assert!(
            is_synced || self.store.config().fsync != Fsync::Always,
            "with `appendfsync always`, an append is synced before it is reported"
        );
        let mut number = None;
        while let Some((request, _)) =
            self.unreported.front().filter(|(_, needed)| *needed <= last_index)
        {
            number = Some(*request);
            self.unreported.pop_front();
        }
        if let Some(number) = number {
            self.report(LogEvent::Appended { number }).await;
        }
    }

    async fn sync_in_background(&mut self) -> Result<(), StoreError> {
        match self.store.wal_mut().begin_sync() {
            Some(task) => self.send_task(task).await,
            None => self.store.sync().await,
        }
    }

    /// Writes one group. Returns `false` if the disk is full.
    async fn write_group(
        &mut self,
        hard_state: Option<HardState>,
        entries: &[LogEntry],
    ) -> Result<bool, StoreError> {
        let next = self.store.wal().last_index() + 1;
        assert!(
            entries.first().is_none_or(|first| first.index <= next),
            "the log on disk has no gaps"
        );
        let mut written = self.store.write_group(hard_state, entries).await;
        while self.can_retry(&written)? {
            written = self.store.write_group(hard_state, entries).await;
        }
        self.handle_append_result(written).await
    }

    /// Returns whether a write has failed for lack of space, and some history has been removed for
    /// it. The free space that a file system reports does not reflect quotas.
    fn can_retry<T>(&mut self, written: &Result<T, AppendError>) -> Result<bool, StoreError> {
        Ok(matches!(written, Err(AppendError::NoSpace)) && self.store.release_history()?)
    }

    async fn handle_append_result(
        &mut self,
        written: Result<(), AppendError>,
    ) -> Result<bool, StoreError> {
        match written {
            Ok(()) => {
                self.last_write = Instant::now();
                Ok(true)
            }
            Err(AppendError::NoSpace) => {
                self.set_space_available(false).await;
                Ok(false)
            }
            Err(AppendError::Fatal(error)) => Err(error),
        }
    }

    /// Runs one step of the background work that is due: syncing, scrubbing, retrying on a full
    /// disk, preallocating or sealing.
    async fn run_due_work(&mut self) -> Result<(), StoreError> {
        if self.store.wal().unsynced().due().is_some_and(|due| due <= Instant::now()) {
            return self.sync_in_background().await;
        }
        if self.scrub_at.take_if(|at| *at <= Instant::now()).is_some() {
            return self.send_job(WorkerJob::Scrub(self.store.scrub())).await;
        }
        if self.obsolete.next_check().is_some_and(|due| due <= Instant::now()) {
            self.remove_obsolete().await?;
        }
        if self.no_space {
            self.last_space_check = Instant::now();
            self.write().await?;
            if !self.unreported.is_empty() || self.install.is_some() {
                return Ok(());
            }
        }
        if self.no_space || self.store.wal().needs_spare() {
            return self.begin_spare().await;
        }
        if self.needs_seal() && self.last_write + self.seal_policy.delay() <= Instant::now() {
            self.report(LogEvent::Sealing(true)).await;
            self.seal().await?;
            self.report(LogEvent::Sealing(false)).await;
        }
        Ok(())
    }

    /// Allocates space for `bytes` of payload, and returns whether that has succeeded.
    async fn reserve_space(&mut self, bytes: u64) -> Result<bool, StoreError> {
        match self.store.reserve_space(bytes).await {
            Ok(()) => Ok(true),
            Err(AppendError::NoSpace) if self.no_space || !self.store.meta().has_peers() => {
                Ok(false)
            }
            // If an ordinary segment does not fit either, the clients should use another member.
            Err(AppendError::NoSpace) => self.begin_spare().await.map(|()| false),
            Err(AppendError::Fatal(error)) => Err(error),
        }
    }

    /// Starts preallocating the next segment. On a full disk, success shows that space is available
    /// again.
    async fn begin_spare(&mut self) -> Result<(), StoreError> {
        match self.store.begin_spare() {
            result if self.can_retry(&result)? => {} // the spare is still needed at the next step
            Ok(Some(task)) => self.send_task(task).await?,
            Ok(None) if self.store.wal().is_preparing_spare() => {
                self.last_space_check = Instant::now();
            }
            Ok(None) => self.set_space_available(true).await,
            Err(AppendError::NoSpace) => self.set_space_available(false).await,
            Err(AppendError::Fatal(error)) => return Err(error),
        }
        Ok(())
    }

    /// Handles the results of finished syncer tasks.
    async fn poll_syncer(&mut self) -> Result<(), StoreError> {
        match self.store.wal_mut().poll_syncer() {
            result if self.can_retry(&result)? => {}
            Ok(true) if self.no_space => {
                self.write().await?;
                if self.unreported.is_empty() && self.install.is_none() {
                    self.set_space_available(true).await;
                }
            }
            Ok(_) => {}
            Err(AppendError::NoSpace) => self.set_space_available(false).await,
            Err(AppendError::Fatal(error)) => return Err(error),
        }
        Ok(())
    }

    fn schedule_scrub(&mut self) {
        self.scrub_at = Some(Instant::now() + self.store.config().scrub_interval);
    }

    /// Handles the result of a scrub pass. Corrupted data is repaired from memory: `meta` is
    /// rewritten immediately, and other files become obsolete with the next snapshot.
    async fn on_scrubbed(
        &mut self,
        corrupted: Option<(ScrubTarget, StoreError)>,
    ) -> Result<(), StoreError> {
        self.schedule_scrub();
        let needs_snapshot =
            corrupted.as_ref().is_some_and(|(target, _)| *target != ScrubTarget::Meta);
        if let Some((target, error)) = corrupted {
            coverage::reached(Mark::ScrubFoundCorruption);
            tracing::error!(
                "{error}. No data was lost: this node has the data in memory and will write it \
                 again. Check the disk"
            );
            self.store.mark_corrupted(target);
            if target == ScrubTarget::Meta {
                match self.store.save_meta(self.store.meta().clone()).await {
                    Err(error) if error.is_no_space() => {
                        tracing::error!("{error} The operation will be retried.");
                    }
                    saved => saved?,
                }
            }
        }
        self.report(LogEvent::Scrubbed { needs_snapshot }).await;
        Ok(())
    }

    /// Writes and syncs a seal, which records how much of the log is durable.
    async fn seal(&mut self) -> Result<(), StoreError> {
        self.store.check_replaced_files()?;
        let mut written = self.store.write_seal().await;
        while self.can_retry(&written)? {
            written = self.store.write_seal().await;
        }
        if self.handle_append_result(written).await? {
            self.store.sync().await?;
            self.sealed = self.store.wal().group();
            self.seal_policy.record_seal(Instant::now());
            self.store.wal_mut().write_end()?;
        }
        Ok(())
    }

    async fn set_space_available(&mut self, available: bool) {
        self.last_space_check = Instant::now();
        if self.no_space == available {
            self.no_space = !available;
            coverage::reached(if available { Mark::DiskSpaceRecovered } else { Mark::DiskFilled });
            let done = if available { LogEvent::SpaceAvailable } else { LogEvent::NoSpace };
            self.report(done).await;
        }
    }

    /// Handles an event from a worker.
    async fn done(&mut self, done: WorkerEvent) -> Result<(), StoreError> {
        match done {
            WorkerEvent::Saved(saved) => self.saved(saved).await,
            WorkerEvent::Received(received) => self.received(received).await,
            WorkerEvent::Published(published) => self.published(published).await,
            WorkerEvent::Removed(outcome) => outcome,
            WorkerEvent::SyncerWakeup => Ok(()),
            WorkerEvent::Scrubbed(corrupted) => self.on_scrubbed(corrupted).await,
            WorkerEvent::Read(first, batch, reader) => {
                if self.readers.len() >= READERS_MAX {
                    self.readers.pop_front();
                }
                self.readers.push_back(reader);
                self.read(first, batch).await;
                Ok(())
            }
            WorkerEvent::Loaded(loaded) => {
                self.loaded(loaded).await;
                Ok(())
            }
        }
    }

    async fn send_job(&self, job: WorkerJob) -> Result<(), StoreError> {
        self.worker.jobs.send(job).await.map_err(|_| worker_exited())
    }

    async fn send_task(&self, task: SyncerTask) -> Result<(), StoreError> {
        self.worker.tasks.send(task).await.map_err(|_| worker_exited())
    }

    async fn close(&mut self) -> Result<bool, StoreError> {
        self.abandon_save().await?;
        self.write().await?;
        self.store.sync().await?;
        if self.sealed < self.store.wal().group() && !self.no_space {
            // so that damage to the last records is never mistaken for a torn write
            self.seal().await?;
        }
        self.store.wal_mut().save_end(true).await?;
        self.report(LogEvent::Closed).await;
        Ok(false)
    }

    /// Sends an event to the driver. This cannot deadlock, because the driver drains the channel in
    /// each iteration and never waits for this loop. The event is dropped if the driver has exited.
    async fn report(&self, done: LogEvent) {
        let _ = self.done.send(done).await;
    }
}

/// Saves, receives, installs and reads snapshots, and reads entries for lagging peers.
impl LogWriter {
    /// Starts saving a local snapshot. The worker writes the encoder's chunks to the file.
    async fn begin_save(
        &mut self,
        meta: SnapshotMeta,
        chunks: mpsc::Receiver<StateChunk>,
        compact_to: u64,
    ) -> Result<(), StoreError> {
        assert!(compact_to <= meta.index, "compaction keeps the entries after the snapshot");
        self.abandon_save().await?;
        // A restart from this snapshot will not replay a flush that it covers.
        if self.store.wal().has_unwritten_flush() && !self.no_space && self.install.is_none() {
            self.store.sync().await?;
            self.seal().await?;
        }
        self.saves += 1;
        let number = self.saves;
        let created = begin_snapshot(self.store.disk(), self.store.meta().storage_id, &meta);
        let offset = state_offset(&meta);
        let path = self.store.disk().describe(&snapshot_temp_name(meta.index));
        self.saving =
            Some(PendingSave { number, meta, compact_to, group: self.store.wal().group() });
        self.store.wal_mut().request_sync();
        match created {
            Ok(file) => {
                let save = SaveJob { file, number, offset, path, chunks };
                self.send_job(WorkerJob::Save(save)).await
            }
            Err(error) => self.on_save_failed(number, error).await,
        }
    }

    /// Handles a finished save job. The log up to the snapshot is synced before the header is
    /// written, because the header records the last durable group.
    async fn saved(&mut self, saved: SaveResult) -> Result<(), StoreError> {
        let SaveResult { file, number, outcome } = saved;
        let size_and_checksum = match outcome {
            Ok(measured) => measured,
            Err(error) => return self.on_save_failed(number, error).await,
        };
        let Some(saving) = self.saving.as_mut().filter(|saving| saving.number == number) else {
            return Ok(()); // abandoned in the meantime
        };
        let Some(measured) = size_and_checksum else { return self.abandon_save().await };
        (saving.meta.bytes, saving.meta.checksum) = measured;
        let meta = saving.meta.clone();
        self.store.wal_mut().sync_up_to(saving.group).await.map_err(StoreError::into_fatal)?;
        let header = self.store.snapshot_header(meta, self.store.wal().synced());
        self.send_job(WorkerJob::Publish(PublishJob { file, number, header })).await
    }

    /// Handles a finished publish job, and compacts the log.
    async fn published(&mut self, published: PublishResult) -> Result<(), StoreError> {
        let PublishResult { number, header, outcome } = published;
        if let Err(error) = outcome {
            return self.on_save_failed(number, error).await;
        }
        let Some(PendingSave { compact_to, .. }) =
            self.saving.take_if(|saving| saving.number == number)
        else {
            // Another snapshot superseded this one during publishing. The next compaction removes
            // the file.
            return Ok(());
        };
        self.store.snapshots_mut().add(header.clone());
        let mut compacted_to = self.compact(compact_to, false).await?;
        if self.store.covers_corrupted_segment(header.meta.index) {
            compacted_to = self.compact(header.meta.index, true).await?;
        }
        compacted_to = self.finish_purge(&header).await?.unwrap_or(compacted_to);
        // The history gives up its space on demand, so it must not shorten the snapshot interval.
        let history_bytes = self.store.history().bytes();
        let free_bytes =
            self.store.disk().free_bytes().map_or(0, |free| free.saturating_add(history_bytes));
        self.report(LogEvent::SnapshotSaved { meta: header.meta, compacted_to, free_bytes }).await;
        Ok(())
    }

    /// Handles a failed save. The log writer keeps running if the disk is full, or if the file is
    /// missing because it was replaced or abandoned. Other errors are fatal.
    async fn on_save_failed(&mut self, number: u64, error: StoreError) -> Result<(), StoreError> {
        if !error.is_no_space() && !error.is_not_found() {
            return Err(error);
        }
        let Some(saving) = self.saving.take_if(|saving| saving.number == number) else {
            return Ok(());
        };
        remove_if_exists(self.store.disk(), &snapshot_temp_name(saving.meta.index))?;
        if error.is_no_space() {
            self.store.clear_history().await?;
        }
        coverage::reached(Mark::SnapshotNotSaved);
        self.report(LogEvent::SnapshotFailed { error }).await;
        Ok(())
    }

    /// Starts receiving a snapshot from the leader, if there is space for both the snapshot and the
    /// log.
    async fn begin_receiving(&mut self, incoming: IncomingSnapshot) -> Result<(), StoreError> {
        self.receives += 1;
        let (number, name) = (self.receives, received_name(self.receives));
        let path = self.store.disk().describe(&name);
        let bytes = incoming.meta.bytes;
        self.store.make_space(bytes)?;
        match self.create_receive_file(&name, bytes) {
            Ok(file) => {
                let file = OpenFile { file, path };
                self.send_job(WorkerJob::Receive(ReceiveJob { number, incoming, file })).await
            }
            Err(error) => {
                let IncomingSnapshot { outcome_tx, .. } = incoming;
                self.received(ReceiveResult { number, outcome_tx, outcome: Err(error) }).await
            }
        }
    }

    fn create_receive_file(&self, name: &str, bytes: u64) -> Result<Box<dyn File>, StoreError> {
        let (disk, config) = (self.store.disk(), self.store.config());
        let operation = || format!("receive {bytes} bytes into {}", disk.describe(name));
        if disk.free_bytes().context(operation)?
            < bytes + config.segment_bytes + config.reserve_bytes
        {
            return Err(io::ErrorKind::StorageFull.into()).context(operation);
        }
        create_file(disk, name)
    }

    /// Handles a finished receive job. Discards the file if it is incomplete or corrupted, or if
    /// the requester is no longer waiting for it.
    async fn received(&mut self, received: ReceiveResult) -> Result<(), StoreError> {
        let ReceiveResult { number, outcome_tx, outcome } = received;
        let reply = match outcome {
            Ok(Some(true)) => Some(ReceiveOutcome::Stored(number)),
            Ok(Some(false)) => Some(ReceiveOutcome::Damaged),
            Ok(None) => None,
            Err(error) if error.is_no_space() => {
                self.store.clear_history().await?;
                coverage::reached(Mark::InstallAwaitedSpace);
                if self.had_space {
                    tracing::error!(
                        "not enough disk space for the leader's snapshot: {error} The transfer \
                         will be retried."
                    );
                }
                Some(ReceiveOutcome::NoSpace)
            }
            Err(error) => return Err(error),
        };
        self.had_space = reply != Some(ReceiveOutcome::NoSpace);
        let is_awaited = reply.is_some_and(|result| outcome_tx.send(result).is_ok());
        if is_awaited && reply == Some(ReceiveOutcome::Stored(number)) {
            return Ok(()); // the node will request an install or a discard
        }
        self.discard(number).await
    }

    async fn discard(&mut self, received: u64) -> Result<(), StoreError> {
        let names = vec![received_name(received)];
        self.send_job(WorkerJob::Remove(Removal { names, ..Removal::default() })).await
    }

    /// Starts reading entries from disk, reusing a cached reader if possible.
    async fn begin_read(&mut self, range: EntryRange) -> Result<(), StoreError> {
        let first = range.first;
        let at = self.readers.iter().position(|reader| reader.is_at(first));
        let reader = at.and_then(|at| self.readers.remove(at));
        match reader.map_or_else(|| self.store.reader(range), Ok) {
            Ok(reader) => self.send_job(WorkerJob::Read(first, reader)).await,
            Err(error) => {
                self.read(first, Err(error)).await;
                Ok(())
            }
        }
    }

    /// Reports the result of a read. It may have failed because the entries were compacted in the
    /// meantime.
    async fn read(&self, first: u64, batch: Result<Vec<LogEntry>, StoreError>) {
        let entries = batch.unwrap_or_else(|error| {
            tracing::warn!("failed to read log entry {first}, sending a snapshot instead: {error}");
            Vec::new()
        });
        self.report(LogEvent::EntriesRead { first, entries }).await;
    }

    /// Starts reading the newest snapshot.
    async fn begin_load(&mut self) -> Result<Option<SnapshotStream>, StoreError> {
        let Some((load, reading)) = self.store.load_snapshot() else { return Ok(None) };
        self.send_job(WorkerJob::Load(load)).await?;
        Ok(Some(reading))
    }

    async fn loaded(&mut self, loaded: LoadResult) {
        match loaded.outcome {
            Ok(is_verified) => self.store.snapshots_mut().on_read(loaded.index, is_verified),
            Err(error) => {
                self.store.snapshots_mut().mark_unreadable(loaded.index, &error);
                self.report(LogEvent::SnapshotUnreadable).await;
            }
        }
    }

    /// Abandons the local snapshot that is being written, if there is one.
    async fn abandon_save(&mut self) -> Result<(), StoreError> {
        if let Some(PendingSave { meta, .. }) = self.saving.take() {
            remove_if_exists(self.store.disk(), &snapshot_temp_name(meta.index))?;
            self.report(LogEvent::SnapshotAbandoned).await;
        }
        Ok(())
    }

    /// Executes the pending install, if any. Returns `false` if the disk is full.
    async fn run_pending_install(&mut self) -> Result<bool, StoreError> {
        let Some(mut install) = self.install.take() else { return Ok(true) };
        let meta = &install.meta;
        if !install.saved {
            let received = received_name(install.received);
            match self.store.install_snapshot(meta, &received).await {
                Ok(()) => {}
                Err(error) if error.is_no_space() => {
                    self.store.clear_history().await?;
                    self.install = Some(install);
                    coverage::reached(Mark::InstallAwaitedSpace);
                    self.set_space_available(false).await;
                    return Ok(false);
                }
                Err(error) => return Err(error),
            }
            self.store.wal_mut().set_base(meta.index, meta.term);
            install.saved = true;
        }
        if !self.write_group(install.hard_state, &[]).await? {
            self.install = Some(install);
            return Ok(false);
        }
        self.store.sync().await?;
        let Install { number, meta, .. } = install;
        self.compact(meta.index, false).await?;
        let chunks = self.load_installed(meta.index).await?;
        if is_injected(Canary::InstallNotSaved) {
            remove_if_exists(self.store.disk(), &snapshot_name(meta.index))?;
        }
        self.report(LogEvent::Installed { number, meta, chunks }).await;
        Ok(true)
    }

    /// Replaces all snapshots on disk with a received one. The old snapshots may hold a diverged
    /// state, and neither recovery nor a replay of the history may use them. They are therefore
    /// durably removed before completion is reported.
    async fn replace_snapshots(
        &mut self,
        meta: SnapshotMeta,
        received: u64,
    ) -> Result<(), StoreError> {
        if !is_injected(Canary::HistoryKeepsDiverged) {
            self.store.clear_history().await?;
        }
        match self.store.install_snapshot(&meta, &received_name(received)).await {
            Err(error) if error.is_no_space() => {
                self.report(LogEvent::SnapshotsReplaced(None)).await;
                return self.discard(received).await;
            }
            installed => installed?,
        }
        self.store.remove_older_snapshots().await?;
        let chunks = self.load_installed(meta.index).await?;
        self.report(LogEvent::SnapshotsReplaced(Some((meta, chunks)))).await;
        Ok(())
    }

    /// Starts reading the state of the snapshot that was just stored.
    async fn load_installed(&mut self, index: u64) -> Result<mpsc::Receiver<Bytes>, StoreError> {
        let Some(SnapshotStream { start_offset, chunks, .. }) = self.begin_load().await? else {
            let path = self.store.disk().describe(&snapshot_name(index));
            return Err(StoreError::damaged(
                path,
                0,
                "the snapshot was just written but is unreadable",
            ));
        };
        let _ = start_offset.send(0); // fails only if the worker has exited
        Ok(chunks)
    }
}

/// Compacts the log, and trims and purges the history.
impl LogWriter {
    /// Removes the files that the retained snapshots make obsolete, or adds them to the history. If
    /// `newest_only` is set, retains only the newest snapshot.
    async fn compact(&mut self, compact_to: u64, newest_only: bool) -> Result<u64, StoreError> {
        self.readers.clear(); // an open file's disk space is not freed
        if self.store.snapshot_count() > SNAPSHOTS_KEPT + 1 {
            // An earlier process has left these files. They must not count as the latest ones, which
            // are kept for a backup at any size.
            let (_, names) = self.store.compact(compact_to, SNAPSHOTS_KEPT + 1)?;
            self.obsolete.add(self.store.disk(), names, false);
        }
        // The log may be what is filling the disk.
        let kept = if self.no_space || newest_only { 1 } else { SNAPSHOTS_KEPT };
        let (compacted_to, names) = self.store.compact(compact_to, kept)?;
        // Trim first, so that the files of this compaction are the last to be removed.
        let trimmed = self.store.trim_history();
        self.obsolete.add(self.store.disk(), trimmed, false);
        self.obsolete.add(self.store.disk(), names, true);
        self.remove_obsolete().await?;
        self.report_history().await;
        Ok(compacted_to)
    }

    /// Removes obsolete files or renames them. Files that a backup may still read share a limit
    /// with the history. A full disk keeps none of them.
    async fn remove_obsolete(&mut self) -> Result<(), StoreError> {
        let Self { store, obsolete, .. } = self;
        let read_for = store.disk().external_read_duration();
        if self.no_space && read_for.is_some() {
            store.history_mut().drop_unrenamed(); // a renamed segment would leave no placeholder
        }
        let limit = store.history().policy().limits.bytes_max.max(store.config().backup_bytes);
        let bytes_max = (!self.no_space).then(|| limit.saturating_sub(store.old_bytes()));
        obsolete.forget(|name| store.is_in_use(name));
        let mut removal =
            obsolete.take_removable(read_for, bytes_max, |name| store.history().contains(name));
        removal.names.retain(|name| !store.rename_to_history(name));
        store.make_space(0)?;
        if removal.names.is_empty() {
            Ok(())
        } else {
            self.send_job(WorkerJob::Remove(removal)).await
        }
    }

    /// Trims the history to the limits and to the free disk space.
    async fn trim_history(&mut self, policy: HistoryPolicy) -> Result<(), StoreError> {
        self.store.history_mut().set_policy(policy);
        let trimmed = self.store.trim_history();
        self.obsolete.add(self.store.disk(), trimmed, false);
        self.remove_obsolete().await?;
        self.report_history().await;
        // On a nearly full disk, the next snapshot needs the space more urgently.
        let is_low = self.no_space || self.reported_history.is_space_low;
        if std::mem::replace(&mut self.was_space_low, is_low) && !is_low {
            self.store.refill_reserve().await?;
        }
        Ok(())
    }

    async fn report_history(&mut self) {
        let summary = self.store.history_summary();
        if self.reported_history != summary {
            self.reported_history.clone_from(&summary);
            self.report(LogEvent::History(summary)).await;
        }
    }

    /// Removes the history and closes the active segment, so that the next snapshot can make every
    /// entry written so far obsolete.
    async fn begin_purge(&mut self, ticket: u64) -> Result<(), StoreError> {
        self.store.clear_history().await?;
        self.report_history().await;
        // An install is pending only on a full disk.
        let rolled = if self.install.is_some() {
            Err(AppendError::NoSpace)
        } else {
            self.store.roll(0).await
        };
        if !self.handle_append_result(rolled).await? || !self.write_group(None, &[]).await? {
            tracing::error!(
                "cannot purge the log, because the disk is full. Free some space and retry"
            );
            return Ok(());
        }
        self.store.sync().await?;
        let index =
            self.store.wal().segments().iter().map(|info| info.last_index).fold(0, u64::max);
        self.purge = Some(PendingPurge { ticket, index, group: self.store.wal().group() });
        self.report(LogEvent::PurgeStarted { index }).await;
        Ok(())
    }

    /// Completes the pending purge if the new snapshot covers it. Returns the index up to which the
    /// log was compacted in that case.
    async fn finish_purge(&mut self, header: &SnapshotHeader) -> Result<Option<u64>, StoreError> {
        let is_covered = |purge: &mut PendingPurge| {
            purge.index <= header.meta.index && purge.group <= header.group
        };
        let Some(PendingPurge { ticket, .. }) = self.purge.take_if(is_covered) else {
            return Ok(None);
        };
        self.readers.clear();
        let (compacted_to, names) = self.store.compact(header.meta.index, 1)?;
        self.store.remove_old_files().await?;
        self.obsolete.add(self.store.disk(), names, false); // removes their placeholders later
        self.report_history().await;
        self.report(LogEvent::Purged { ticket }).await;
        Ok(Some(compacted_to))
    }
}

fn worker_exited() -> StoreError {
    StoreError::Io {
        operation: "run a background storage job".to_owned(),
        source: worker_exited_error(),
    }
}

fn entry_size(entry: &LogEntry) -> usize {
    entry.payload.len() + 32
}

/// Returns the leading entries that fit in `bytes_max`. The first entry is always included, even if
/// it exceeds the limit.
fn leading(entries: &[LogEntry], bytes_max: usize) -> &[LogEntry] {
    let mut bytes = 0;
    let fits = entries.iter().take_while(|entry| {
        let first = bytes == 0;
        bytes += entry_size(entry);
        first || bytes <= bytes_max
    });
    &entries[..fits.count()]
}
