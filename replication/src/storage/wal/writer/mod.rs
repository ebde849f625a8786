//! The log thread's loop: takes everything queued, writes it as one group (or several, if much has waited), syncs, reports.
//!
//! In production it has an OS thread, so that `fdatasync` blocks nobody; in the simulator it is a task. Requests are
//! carried out in order. When there is no room, appends wait here and are tried again; nothing is half-written.

mod snapshot_jobs;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::coverage::{self, Mark};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::reader::SpanReader;
use super::segment::{AppendError, LogStore};
use super::syncer::Task;
use crate::ports::Disk;
use crate::storage::dir::obsolete::Needless;
use crate::storage::scrub::Part;
use crate::storage::snapshot::receive::Arrival;
use crate::storage::snapshot::worker::{self, Done, Job, Piece, Reading, WorkerLink};
use crate::storage::{Fsync, NodeMeta, StoreError};
use crate::types::{EntryRange, HardState, LogEntry, SnapshotMeta, WriteOrder};

/// How long the log may lie still before a record is added that says how far it was durable: with it, damage to the last
/// data record is told from a torn write.
const SEAL_AFTER: Duration = Duration::from_millis(200);
/// Pause between tries when there is no room.
const SPACE_RETRY: Duration = Duration::from_millis(500);
/// Bytes written as one group at the most, if they are not one entry.
const GROUP_BYTES_MAX: usize = 8 << 20;
/// Peers for which the log is read at one time without searching anew for each piece.
const READERS_MAX: usize = 4;

/// What the driver asks of the log.
#[derive(Debug)]
pub enum LogRequest {
    /// Appends entries (one at an index that is there already replaces it and all behind it) and the hard state.
    Append {
        /// Reported back; numbers rise.
        number: u64,
        /// The entries, contiguous.
        entries: Vec<LogEntry>,
        /// The hard state, if it changed.
        hard_state: Option<HardState>,
        /// Whether all of it must be durable, the commit index too, which is otherwise a hint.
        vital: bool,
    },
    /// Saves the own state as a snapshot while the log goes on, then deletes what is not needed any more. One at a time.
    SaveSnapshot {
        /// Index, term and membership; size and checksum are filled in here.
        meta: SnapshotMeta,
        /// The state, as it is encoded.
        pieces: mpsc::Receiver<Piece>,
        /// Entries above this index are kept for followers.
        compact_to: u64,
    },
    /// Writes the state of a leader's snapshot to the disk as it comes.
    Receive(Arrival),
    /// Removes one that has come and is of no use.
    Discard {
        /// The number of its state.
        received: u64,
    },
    /// Makes a received, verified snapshot the newest one. Entries appended later follow it.
    Install {
        /// Reported back.
        number: u64,
        /// What it is.
        meta: SnapshotMeta,
        /// The number of its state (`Verdict::Whole`).
        received: u64,
        /// The hard state that goes with it.
        hard_state: Option<HardState>,
    },
    /// Makes a received, verified snapshot the only one, and keeps the log, which must already hold the snapshot's last entry.
    ReplaceSnapshots {
        /// The snapshot. No other one on disk may have a higher index.
        meta: SnapshotMeta,
        /// The number of its state (`Verdict::Whole`).
        received: u64,
    },
    /// Reads the newest snapshot, for a peer or for this node itself.
    LoadSnapshot {
        /// Who it is for; reported back.
        to: u64,
    },
    /// Reads committed entries again, a piece of them.
    ReadEntries {
        /// Which.
        range: EntryRange,
    },
    /// Replaces the node's identity.
    SaveMeta {
        /// The new one.
        meta: NodeMeta,
        /// Whether the node must stop if there is no room for it: otherwise the old one stays for now.
        vital: bool,
    },
    /// Syncs what has been written, in whatever mode.
    Sync {
        /// An entry that has been written. Reported back.
        index: u64,
    },
    /// Syncs and ends.
    Close,
}

/// What the log reports.
#[derive(Debug)]
pub enum LogDone {
    /// All appends up to `number` are durable by the chosen mode.
    Appended {
        /// The highest number.
        number: u64,
    },
    /// There is no room for a further segment: client writes must stop. What was handed over waits.
    NoSpace,
    /// There is room again.
    SpaceReturned,
    /// The own snapshot is durable.
    SnapshotSaved {
        /// What it is.
        meta: SnapshotMeta,
        /// Entries up to here may be forgotten.
        compacted_to: u64,
        /// What the disk has free now; 0 if it does not say.
        free_bytes: u64,
    },
    /// The own snapshot could not be saved; the log goes on without it.
    SnapshotFailed {
        /// The cause.
        why: StoreError,
    },
    /// The own snapshot was given up: its state did not come to its end, or one that was received took its place.
    SnapshotAbandoned,
    /// A received snapshot is durable.
    Installed {
        /// As asked.
        number: u64,
        /// What it is.
        meta: SnapshotMeta,
        /// Its state, as it is read. The last piece is missing if it can't be read any more.
        pieces: mpsc::Receiver<Bytes>,
    },
    /// The result of `ReplaceSnapshots`: the snapshot and its state as it is read, or none if the disk had no room.
    SnapshotsReplaced(Option<(SnapshotMeta, mpsc::Receiver<Bytes>)>),
    /// A snapshot to send; none if the newest can't be read, or not from its beginning: another is needed.
    SnapshotLoading {
        /// Who it is for.
        to: u64,
        /// What it is, and its state as it is read.
        snapshot: Option<Reading>,
    },
    /// The one that was being loaded is not what was written, or can't be read: another is needed.
    SnapshotUnreadable,
    /// The first of the entries that were wanted; none if they can't be read.
    EntriesRead {
        /// As asked.
        first: u64,
        /// The entries.
        entries: Vec<LogEntry>,
    },
    /// All that lies on the disk was read again.
    Scrubbed {
        /// Some of it has rotted: a snapshot makes it needless.
        wants_snapshot: bool,
    },
    /// It was asked to sync, and has.
    Synced {
        /// As asked.
        index: u64,
    },
    /// The identity is durable.
    MetaSaved,
    /// There was no room for it, and the one before is still there.
    MetaWithoutRoom,
    /// The log can't go on; the node must stop.
    Fatal(StoreError),
    /// Synced and closed.
    Closed,
}

/// A received snapshot that is to be made the newest.
struct Install {
    number: u64,
    meta: SnapshotMeta,
    received: u64,
    hard_state: Option<HardState>,
    saved: bool,
}

/// An own snapshot that is being written.
struct Saving {
    number: u64,
    meta: SnapshotMeta,
    compact_to: u64,
    /// The last group of the log when it began.
    group: u64,
}

struct Writer<D: Disk> {
    store: LogStore<D>,
    done: mpsc::Sender<LogDone>,
    worker: WorkerLink<D::File>,
    /// Checks the writes that the driver requests.
    accepted: WriteOrder,
    saving: Option<Saving>,
    /// Who may go on to read the log for a peer that lacks much of it.
    readers: VecDeque<SpanReader<D::File>>,
    /// Own snapshots begun so far.
    saves: u64,
    /// States of a leader's snapshots that have begun to come.
    arrivals: u64,
    /// Whether there was room for the last one.
    had_room: bool,
    /// Carried out before the appends below, which follow it.
    install: Option<Install>,
    /// Appends not yet written: gathered now, or waiting for room.
    entries: Vec<LogEntry>,
    hard_state: Option<HardState>,
    /// Whether the commit index in it is more than a hint.
    vital: bool,
    bytes: usize,
    /// What was asked and not yet reported: its number, and the last entry that must be durable for it (or for what took the
    /// place of its own entries).
    unreported: VecDeque<(u64, u64)>,
    no_space: bool,
    /// The last group behind which a seal was written or is not needed. One is needed again where the commit index has moved since.
    sealed: u64,
    last_write: Instant,
    last_try: Instant,
    /// When all is read again; none while it is.
    scrub_at: Option<Instant>,
    needless: Needless,
}

/// What the loop has waited for.
enum Next<F> {
    Request(Option<LogRequest>),
    Done(Option<Done<F>>),
}

/// Runs until `Close`, until the driver is gone, or until the log can't go on.
pub async fn write_loop<D: Disk>(
    store: LogStore<D>,
    worker: WorkerLink<D::File>,
    mut requests: mpsc::Receiver<LogRequest>,
    done: mpsc::Sender<LogDone>,
) {
    let now = Instant::now();
    let mut writer = Writer {
        sealed: store.group,
        accepted: WriteOrder::new(store.last_index(), store.hard_state),
        store,
        done,
        worker,
        saving: None,
        readers: VecDeque::new(),
        saves: 0,
        arrivals: 0,
        had_room: true,
        install: None,
        entries: Vec::new(),
        hard_state: None,
        vital: false,
        bytes: 0,
        unreported: VecDeque::new(),
        no_space: false,
        last_write: now,
        last_try: now,
        scrub_at: None,
        needless: Needless::new(),
    };
    writer.scrub_later();
    loop {
        match writer.step(&mut requests).await {
            Ok(true) => {}
            Ok(false) => return,
            Err(error) => {
                coverage::reached(Mark::LogStopped);
                writer.report(LogDone::Fatal(error)).await;
                return;
            }
        }
    }
}

impl<D: Disk> Writer<D> {
    /// One turn of the loop: requests first, then a piece of the work that is due, so that neither holds up the other.
    async fn step(
        &mut self,
        requests: &mut mpsc::Receiver<LogRequest>,
    ) -> Result<bool, StoreError> {
        let due = self.due();
        let WorkerLink { jobs, tasks, done } = &mut self.worker;
        let next = async {
            tokio::select! {
                biased; // a snapshot that is complete lets old log go
                done = done.recv() => Next::Done(done),
                () = jobs.closed() => Next::Done(None), // each may end without the other
                () = tasks.closed() => Next::Done(None),
                request = requests.recv() => Next::Request(request),
            }
        };
        let next = match due {
            Some(due) => timeout_at(due, next).await,
            None => Ok(next.await),
        };
        let goes_on = match next {
            Ok(Next::Request(Some(request))) => self.turn(request, requests).await?,
            Ok(Next::Request(None)) => self.close().await?,
            Ok(Next::Done(Some(done))) => {
                self.done(done).await?;
                self.heed_syncer().await?;
                true
            }
            Ok(Next::Done(None)) => return Err(worker_gone()),
            Err(_elapsed) => true,
        };
        if goes_on && self.due().is_some_and(|due| due <= Instant::now()) {
            self.work().await?;
            // On a node alone the event loop runs on the same thread, and one piece may follow on another without a pause.
            tokio::task::yield_now().await;
        }
        Ok(goes_on)
    }

    /// When there is something to do besides requests.
    fn due(&self) -> Option<Instant> {
        let room = if self.no_space {
            Some(self.last_try + SPACE_RETRY)
        } else if self.store.wants_spare() {
            Some(self.last_write)
        } else if self.wants_seal() {
            Some(self.last_write + SEAL_AFTER)
        } else {
            None
        };
        let sync = self.store.unsynced.due();
        let due = [sync, room, self.scrub_at, self.needless.due()];
        due.into_iter().flatten().min()
    }

    /// Whether everything is durable and no record says so yet.
    fn wants_seal(&self) -> bool {
        self.store.config.fsync != Fsync::No
            && self.store.synced == self.store.group
            && self.sealed < self.store.group
    }

    /// Everything that is queued now; false at the end.
    async fn turn(
        &mut self,
        first: LogRequest,
        requests: &mut mpsc::Receiver<LogRequest>,
    ) -> Result<bool, StoreError> {
        let mut next = Some(first);
        while let Some(request) = next {
            match request {
                LogRequest::Append { number, entries, hard_state, vital } => {
                    self.accepted.append(number, &entries, hard_state);
                    self.vital |= vital;
                    self.bytes += entries.iter().map(bytes_of).sum::<usize>();
                    self.gather(number, entries);
                    self.hard_state = hard_state.or(self.hard_state);
                    if self.bytes > GROUP_BYTES_MAX {
                        self.write().await?;
                    }
                }
                other => {
                    self.write().await?;
                    if !self.carry_out(other).await? {
                        return Ok(false);
                    }
                }
            }
            next = requests.try_recv().ok();
        }
        self.write().await?;
        Ok(true)
    }

    /// Entries that replace ones still waiting leave no trace of those: whoever asked for those hears of it with these.
    fn gather(&mut self, number: u64, entries: Vec<LogEntry>) {
        if let (Some(first), Some(last)) = (entries.first(), entries.last()) {
            let replaced = self.unreported.iter_mut().filter(|(_, reach)| *reach >= first.index);
            replaced.for_each(|(_, reach)| *reach = last.index);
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
        let reach = self.entries.last().map_or(0, |last| last.index);
        self.unreported.push_back((number, reach));
    }

    async fn carry_out(&mut self, request: LogRequest) -> Result<bool, StoreError> {
        match request {
            LogRequest::Append { .. } => {}
            LogRequest::SaveSnapshot { meta, pieces, compact_to } => {
                self.begin_save(meta, pieces, compact_to).await?;
            }
            LogRequest::Receive(arrival) => self.begin_receiving(arrival).await?,
            LogRequest::Discard { received } => self.discard(received).await?,
            LogRequest::Install { number, meta, received, hard_state } => {
                self.accepted.install(number, meta.index, hard_state);
                // What still waits was written to the log that the snapshot replaces.
                self.entries.clear();
                self.bytes = 0;
                self.unreported.clear();
                if self.saving.is_some() {
                    coverage::reached(Mark::SnapshotOvertaken);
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
                self.report(LogDone::SnapshotLoading { to, snapshot }).await;
            }
            LogRequest::ReadEntries { range } => self.begin_read(range).await?,
            LogRequest::SaveMeta { meta, vital } => {
                let done = match self.store.save_meta(meta).await {
                    Err(error) if !vital && error.is_no_space() => {
                        tracing::warn!(
                            "failed to update the file `meta` because the disk is full; retrying"
                        );
                        LogDone::MetaWithoutRoom
                    }
                    saved => saved.map(|()| LogDone::MetaSaved)?,
                };
                self.report(done).await;
            }
            LogRequest::Sync { index } => {
                self.store.sync().await?;
                self.report(LogDone::Synced { index }).await;
            }
            LogRequest::Close => return self.close().await,
        }
        Ok(true)
    }

    /// Writes what was gathered, in groups of a bounded size: each is synced as the mode says, and reported. What finds no room
    /// stays gathered.
    async fn write(&mut self) -> Result<(), StoreError> {
        if !self.install_waiting().await? || self.unreported.is_empty() {
            return Ok(());
        }
        let vital = self.hard_state.is_some_and(|new| {
            let old = self.store.hard_state;
            self.vital
                || new.term != old.term
                || new.vote != old.vote && !is_planted(Canary::VoteNotVital)
        });
        if self.entries.is_empty() && !vital {
            // Only the commit index moved: a hint that goes along with a later group, at the latest with a seal.
            if let Some(hint) = self.hard_state.take().filter(|new| *new != self.store.hard_state) {
                self.store.hard_state = hint;
                self.sealed = self.sealed.min(self.store.group.saturating_sub(1));
            }
            self.written(u64::MAX).await;
            return Ok(());
        }
        while self.store.unsynced.is_overdue() {
            if self.store.unsynced.flight().is_none() {
                self.sync_beside().await?;
            }
            self.store.end_flight().await?;
        }
        let mut rest = std::mem::take(&mut self.entries);
        loop {
            let behind = rest.split_off(group_end(&rest));
            let vital = vital && self.hard_state.is_some() || rest.iter().any(|e| e.kind != 0);
            if !self.write_group(self.hard_state, &rest).await? {
                rest.extend(behind);
                self.entries = rest;
                return Ok(());
            }
            if vital || self.store.config.fsync == Fsync::Always {
                self.store.sync().await?;
            }
            (self.hard_state, self.vital) = (None, false);
            self.bytes = self.bytes.saturating_sub(rest.iter().map(bytes_of).sum());
            let reach = rest.last().filter(|_| !behind.is_empty()).map(|last| last.index);
            self.written(reach.unwrap_or(u64::MAX)).await;
            if behind.is_empty() {
                self.bytes = 0; // entries that were replaced while they waited were counted, too
                return Ok(());
            }
            rest = behind;
        }
    }

    /// Reports what was asked for up to this entry.
    async fn written(&mut self, reach: u64) {
        let is_synced = self.store.synced == self.store.group;
        assert!(
            is_synced || self.store.config.fsync != Fsync::Always,
            "with `appendfsync always`, an append is synced before it is reported"
        );
        let mut number = None;
        while let Some((asked, _)) = self.unreported.front().filter(|(_, needed)| *needed <= reach)
        {
            number = Some(*asked);
            self.unreported.pop_front();
        }
        if let Some(number) = number {
            self.report(LogDone::Appended { number }).await;
        }
    }

    async fn sync_beside(&mut self) -> Result<(), StoreError> {
        match self.store.begin_sync() {
            Some(task) => self.ask_syncer(task).await,
            None => self.store.sync().await,
        }
    }

    /// Writes one group; false if there is no room for it now.
    async fn write_group(
        &mut self,
        hard_state: Option<HardState>,
        entries: &[LogEntry],
    ) -> Result<bool, StoreError> {
        let next = self.store.last_index() + 1;
        assert!(
            entries.first().is_none_or(|first| first.index <= next),
            "the log on disk has no gaps"
        );
        let written = self.store.write_group(hard_state, entries).await;
        self.found_room(written).await
    }

    async fn found_room(&mut self, written: Result<(), AppendError>) -> Result<bool, StoreError> {
        match written {
            Ok(()) => {
                self.last_write = Instant::now();
                Ok(true)
            }
            Err(AppendError::NoSpace) => {
                self.space(false).await;
                Ok(false)
            }
            Err(AppendError::Fatal(error)) => Err(error),
        }
    }

    /// One piece of what is due: syncs, tries again for room, fills the spare, seals.
    async fn work(&mut self) -> Result<(), StoreError> {
        if self.store.unsynced.due().is_some_and(|due| due <= Instant::now()) {
            return self.sync_beside().await;
        }
        if self.scrub_at.take_if(|at| *at <= Instant::now()).is_some() {
            return self.ask_worker(Job::Scrub(self.store.scrub())).await;
        }
        if self.needless.due().is_some_and(|due| due <= Instant::now()) {
            self.remove_needless().await?;
        }
        if self.no_space {
            self.last_try = Instant::now();
            self.write().await?;
            if !self.unreported.is_empty() || self.install.is_some() {
                return Ok(());
            }
        }
        if self.no_space || self.store.wants_spare() {
            return self.begin_spare().await;
        }
        if self.wants_seal() && self.last_write + SEAL_AFTER <= Instant::now() {
            self.seal().await?;
        }
        Ok(())
    }

    /// The next segment is to be filled. On a full disk its coming tells that there is room again.
    async fn begin_spare(&mut self) -> Result<(), StoreError> {
        match self.store.begin_spare() {
            Ok(Some(task)) => self.ask_syncer(task).await?,
            Ok(None) if self.store.awaits_spare() => self.last_try = Instant::now(),
            Ok(None) => self.space(true).await,
            Err(AppendError::NoSpace) => self.space(false).await,
            Err(AppendError::Fatal(error)) => return Err(error),
        }
        Ok(())
    }

    /// The syncer may have told of something.
    async fn heed_syncer(&mut self) -> Result<(), StoreError> {
        match self.store.heed_syncer() {
            Ok(true) if self.no_space => {
                self.write().await?;
                if self.unreported.is_empty() && self.install.is_none() {
                    self.space(true).await;
                }
            }
            Ok(_) => {}
            Err(AppendError::NoSpace) => self.space(false).await,
            Err(AppendError::Fatal(error)) => return Err(error),
        }
        Ok(())
    }

    fn scrub_later(&mut self) {
        self.scrub_at = Some(Instant::now() + self.store.config.scrub_pause);
    }

    /// All was read again. What has rotted is in memory as well: the identity is written again at once, the rest goes with the next
    /// snapshot.
    async fn scrubbed(&mut self, rotten: Option<(Part, StoreError)>) -> Result<(), StoreError> {
        self.scrub_later();
        let wants_snapshot = rotten.as_ref().is_some_and(|(part, _)| *part != Part::Identity);
        if let Some((part, error)) = rotten {
            coverage::reached(Mark::RotFound);
            tracing::error!(
                "{error}. This node has in memory what it held, and writes it down anew: nothing is lost. Look at the disk"
            );
            self.store.has_rotted(part);
            if part == Part::Identity {
                match self.store.save_meta(self.store.meta.clone()).await {
                    Err(error) if error.is_no_space() => {
                        tracing::error!("{error} It is tried again.");
                    }
                    saved => saved?,
                }
            }
        }
        self.report(LogDone::Scrubbed { wants_snapshot }).await;
        Ok(())
    }

    /// Adds a record that says how far the log was durable.
    async fn seal(&mut self) -> Result<(), StoreError> {
        self.store.heed_others()?;
        let written = self.store.write_seal().await;
        if self.found_room(written).await? {
            self.store.sync().await?;
            self.sealed = self.store.group;
            self.store.write_end()?;
        }
        Ok(())
    }

    async fn space(&mut self, there_is: bool) {
        self.last_try = Instant::now();
        if self.no_space == there_is {
            self.no_space = !there_is;
            coverage::reached(if there_is { Mark::RoomReturned } else { Mark::DiskFilled });
            let done = if there_is { LogDone::SpaceReturned } else { LogDone::NoSpace };
            self.report(done).await;
        }
    }

    /// The worker has done something.
    async fn done(&mut self, done: Done<D::File>) -> Result<(), StoreError> {
        match done {
            Done::Saved(saved) => self.saved(saved).await,
            Done::Received(received) => self.received(received).await,
            Done::Published(published) => self.published(published).await,
            Done::Removed(outcome) => outcome,
            Done::Told => Ok(()),
            Done::Scrubbed(rotten) => self.scrubbed(rotten).await,
            Done::Read(first, piece, reader) => {
                if self.readers.len() >= READERS_MAX {
                    self.readers.pop_front();
                }
                self.readers.push_back(reader);
                self.read(first, piece).await;
                Ok(())
            }
            Done::Loaded(loaded) => {
                self.loaded(loaded).await;
                Ok(())
            }
        }
    }

    async fn ask_worker(&self, job: Job<D::File>) -> Result<(), StoreError> {
        self.worker.jobs.send(job).await.map_err(|_| worker_gone())
    }

    async fn ask_syncer(&self, task: Task<D::File>) -> Result<(), StoreError> {
        self.worker.tasks.send(task).await.map_err(|_| worker_gone())
    }

    /// Deletes what the kept snapshots make needless, but for the newest if all has to go.
    async fn compact(&mut self, compact_to: u64, all: bool) -> Result<u64, StoreError> {
        self.readers.clear(); // a file that is open takes room
        let (compacted_to, names) = self.store.compact(compact_to, self.no_space || all)?;
        self.needless.add(names);
        self.remove_needless().await?;
        Ok(compacted_to)
    }

    /// On a full disk all of it goes, whoever reads it.
    async fn remove_needless(&mut self) -> Result<(), StoreError> {
        let read_for = self.store.disk.read_for().filter(|_| !self.no_space);
        let names = self.needless.take(read_for, |name| self.store.needs(name));
        if names.is_empty() { Ok(()) } else { self.ask_worker(Job::Remove(names)).await }
    }

    async fn close(&mut self) -> Result<bool, StoreError> {
        self.abandon_save().await?;
        self.write().await?;
        self.store.sync().await?;
        if self.sealed < self.store.group && !self.no_space {
            self.seal().await?; // so that damage to the last records is never taken for a torn write
        }
        self.store.save_end(true).await?;
        self.report(LogDone::Closed).await;
        Ok(false)
    }

    /// The driver takes these each turn and never waits for this loop; if it is gone there is nobody to tell.
    async fn report(&self, done: LogDone) {
        let _ = self.done.send(done).await;
    }
}

fn is_not_found(error: &StoreError) -> bool {
    matches!(error, StoreError::Io { source, .. } if source.kind() == std::io::ErrorKind::NotFound)
}

fn worker_gone() -> StoreError {
    StoreError::Io { doing: "work beside the log".to_owned(), source: worker::gone() }
}

fn bytes_of(entry: &LogEntry) -> usize {
    entry.payload.len() + 32
}

/// How many of the first entries make one group; at least one, if there is any.
fn group_end(entries: &[LogEntry]) -> usize {
    let mut bytes = 0;
    let fits = entries.iter().take_while(|entry| {
        let first = bytes == 0;
        bytes += bytes_of(entry);
        first || bytes <= GROUP_BYTES_MAX
    });
    fits.count()
}
