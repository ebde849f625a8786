//! The open log: the segment being written, the spare that comes next, and what may be deleted.
//!
//! A segment has its room, and zeroes in it, before it is used (`preallocate.rs`). What is left of the segment in use is therefore the
//! reserve that a full disk leaves to ticks and deletes.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::coverage::{self, Mark};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::log_end::{EndFile, Position};
use super::preallocate::{Fill, Filled, Spare};
use super::reader::{Entries, Span, SpanReader};
use super::record::{
    HEADER_BYTES, Place, Prologue, SECTOR_BYTES, SegmentHeader, encode_group, group_bytes,
};
use super::sync_policy::Unsynced;
use super::syncer::{Synced, Task};
use crate::histogram::Durations;
use crate::ports::{Disk, File};
use crate::storage::backup::isolation::OwnFiles;
use crate::storage::dir::{birth_of, remove_if_there, reserve};
use crate::storage::scrub::{Part, Scrub};
use crate::storage::snapshot;
use crate::storage::snapshot::worker::{
    self, Job, Load, PIECES_MAX, Reading, StateFile, WorkerLink, Workers,
};
use crate::storage::{Doing, Fsync, LogConfig, NodeMeta, StoreError};
use crate::types::{EntryRange, HardState, LogEntry, SnapshotMeta};

/// A larger buffer than this is given back after use.
const BUFFER_BYTES_KEPT: usize = 1 << 20;
/// To write so many zeroes takes the disk longer than to note that room is used.
const LARGE_GROUP_BYTES: u64 = 128 << 10;
/// Fewer say nothing of those to come.
const GROUPS_JUDGED_MIN: u64 = 8;
/// The first segment on a full disk. It fits into the room that `reserve` keeps.
const SMALL_SEGMENT_BYTES: u64 = 16 << 10;

/// See the file's head.
pub struct LogStore<D: Disk> {
    pub(in crate::storage) disk: Arc<OwnFiles<D>>,
    pub(in crate::storage) config: LogConfig,
    pub(in crate::storage) meta: NodeMeta,
    pub(in crate::storage) hard_state: HardState,
    /// As the last record says it; the commit index moves on and goes along with the next one.
    written_hard_state: HardState,
    /// All segments, oldest first; the last one is being written.
    pub(in crate::storage) segments: VecDeque<SegmentFacts>,
    pub(in crate::storage) active: Option<Active<D::File>>,
    spare: Spare<D::File>,
    /// `None` until the log has begun.
    end_file: Option<EndFile<D::File>>,
    /// Number of the last group written, and of the last one known to be durable.
    pub(in crate::storage) group: u64,
    pub(in crate::storage) synced: u64,
    pub(super) unsynced: Unsynced,
    /// The last index of the log.
    pub(in crate::storage) reach: u64,
    /// An installed snapshot (index, term) that the next group has to name as the log's base.
    pub(in crate::storage) new_base: Option<(u64, u64)>,
    /// Snapshots on disk, oldest first: the last good one is kept until the next is complete.
    pub(in crate::storage) snapshots: Vec<snapshot::Head>,
    /// The newest, if it could not be read when it was to be sent.
    unreadable: Option<u64>,
    /// Segments that have rotted since they were written.
    rotten: BTreeSet<u64>,
    /// The last group when the directory was opened.
    pub(in crate::storage) opened_at: u64,
    /// Whether it was told that others have put files in the place of its own.
    is_displaced: bool,
    buffer: Vec<u8>,
    /// How long it took each time to sync it.
    syncs: Arc<Durations>,
}

/// What is known of a segment without reading it.
#[derive(Clone, Copy, Debug)]
pub(in crate::storage) struct SegmentFacts {
    pub(in crate::storage) segment: u64,
    /// Highest index of an entry in it; 0 if it holds none.
    pub(in crate::storage) last_index: u64,
    /// The first group that was written into it.
    pub(in crate::storage) first_group: u64,
}

/// The segment being written.
pub(in crate::storage) struct Active<F> {
    pub(in crate::storage) file: F,
    pub(in crate::storage) offset: u64,
    pub(in crate::storage) bytes: u64,
}

/// Why an append failed.
#[derive(Debug)]
pub(in crate::storage) enum AppendError {
    /// No room for a further segment. Nothing was written; try again later.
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

/// The number in a segment's name.
pub(in crate::storage) fn segment_of(name: &str) -> Option<u64> {
    let segment = u64::from_str_radix(name.strip_prefix("log-")?, 16).ok()?;
    (segment_name(segment) == name).then_some(segment)
}

pub(in crate::storage) const SPARE: &str = "spare";

impl<D: Disk> LogStore<D> {
    /// Who works beside this log.
    pub fn worker(&self) -> (Workers<D>, WorkerLink<D::File>) {
        worker::pair(Arc::clone(&self.disk))
    }

    /// Reads entries that were found when the log was opened, for as long as no snapshot is saved.
    ///
    /// # Errors
    /// A file of them can't be opened.
    pub fn entries(&self, span: &Span) -> Result<Entries, StoreError> {
        Ok(Box::new(SpanReader::new(&*self.disk, span)?))
    }

    /// Reads entries that have been committed and written since, for as long as no snapshot is saved.
    pub(super) fn reader(&self, range: EntryRange) -> Result<SpanReader<D::File>, StoreError> {
        let span = Span::of(self.meta.storage_id, self.segments.iter(), range);
        SpanReader::new(&*self.disk, &span)
    }

    pub(in crate::storage) fn new(disk: OwnFiles<D>, config: LogConfig, meta: NodeMeta) -> Self {
        Self {
            disk: Arc::new(disk),
            config,
            meta,
            hard_state: HardState::default(),
            written_hard_state: HardState::default(),
            segments: VecDeque::new(),
            active: None,
            spare: Spare::None,
            end_file: None,
            unsynced: Unsynced::new(config.fsync),
            group: 0,
            synced: 0,
            reach: 0,
            new_base: None,
            snapshots: Vec::new(),
            unreadable: None,
            rotten: BTreeSet::new(),
            opened_at: 0,
            is_displaced: false,
            buffer: Vec::new(),
            syncs: Arc::default(),
        }
    }

    /// Where it counts how long it takes each time to sync the log.
    pub fn syncs(&self) -> Arc<Durations> {
        Arc::clone(&self.syncs)
    }

    /// The identity as it was saved last.
    pub fn meta(&self) -> &NodeMeta {
        &self.meta
    }

    /// Replaces the identity; durable when this returns. The first segment is made before the first identity, so that an
    /// identity without a log is known to have lost it.
    pub async fn save_meta(&mut self, meta: NodeMeta) -> Result<(), StoreError> {
        self.heed_others()?;
        let new = self.segments.is_empty();
        if new {
            self.meta = meta.clone();
            self.begin_log().await?;
        }
        reserve::spend(&*self.disk, async || meta.save(&*self.disk, self.opened_at).await).await?;
        if new {
            let mark = async || crate::storage::backup::mark(&*self.disk, meta.storage_id).await;
            reserve::spend(&*self.disk, mark).await?;
        }
        self.meta = meta;
        Ok(())
    }

    /// Creates the first segment. Without room for a regular one it creates a small one, so that the node starts and waits for room like
    /// any node on a full disk. A member that has set a damaged log aside has no other way to start.
    async fn begin_log(&mut self) -> Result<(), StoreError> {
        let mut begun = self.roll(0).await;
        if matches!(begun, Err(AppendError::NoSpace)) {
            tracing::warn!(
                "the disk of the data directory is nearly full: this node starts, but needs {} free bytes to store more than a few entries",
                self.config.segment_bytes + self.config.reserve_bytes
            );
            let bytes = self.config.segment_bytes.min(SMALL_SEGMENT_BYTES);
            let fill = async || self.create_spare_file(bytes)?.run().await;
            self.spare = Spare::Ready(reserve::spend(&*self.disk, fill).await?);
            begun = self.roll_to(bytes).await;
        }
        begun.map_err(|error| match error {
            AppendError::Fatal(error) => error,
            AppendError::NoSpace => StoreError::Io {
                doing: format!("begin the log in {}", self.disk.describe("")),
                source: io::ErrorKind::StorageFull.into(),
            },
        })
    }

    /// The last index of the log, or that of an installed snapshot which no record names yet.
    pub(super) fn last_index(&self) -> u64 {
        self.new_base.map_or(self.reach, |(index, _)| index)
    }

    /// Keeps room for the next start, if there is any.
    pub async fn keep_reserve(&self) -> Result<(), StoreError> {
        reserve::take(&*self.disk).await
    }

    /// Writes one group; durable only after `sync`. Nothing counts as written if there is no room.
    pub(in crate::storage) async fn write_group(
        &mut self,
        hard_state: Option<HardState>,
        entries: &[LogEntry],
    ) -> Result<(), AppendError> {
        let needed = group_bytes(entries) as u64;
        if self.active.as_ref().is_none_or(|active| active.offset + needed > active.bytes) {
            self.roll(needed).await?;
        }
        let hard_state_now = hard_state.unwrap_or(self.hard_state);
        let facts = self.segments.back_mut().expect("the open segment is listed");
        let active = self.active.as_mut().expect("a roll opens a segment");
        // Each segment begins with the hard state and the reach, so that older ones can be deleted.
        let first = active.offset == HEADER_BYTES;
        let prologue = Prologue {
            hard_state: (first || hard_state_now != self.written_hard_state)
                .then_some(hard_state_now),
            base: self.new_base,
            reach: first.then_some(self.reach),
        };
        self.buffer.clear();
        let numbers = (self.group + 1, self.synced);
        let place = Place { storage_id: self.meta.storage_id, segment: facts.segment };
        encode_group(&mut self.buffer, place, numbers, prologue, entries);
        let doing = || format!("write {}", self.disk.describe(&segment_name(place.segment)));
        active.file.write_at(&self.buffer, active.offset).doing(doing)?;
        active.offset += self.buffer.len() as u64;
        self.unsynced.wrote(self.buffer.len() as u64, active.bytes.saturating_sub(active.offset));
        if self.buffer.capacity() > BUFFER_BYTES_KEPT {
            self.buffer = Vec::new();
        }
        self.group += 1;
        (self.hard_state, self.written_hard_state) = (hard_state_now, hard_state_now);
        facts.last_index = entries.iter().map(|entry| entry.index).fold(facts.last_index, u64::max);
        let base = self.new_base.take().map(|(index, _)| index);
        self.reach = entries.last().map(|last| last.index).or(base).unwrap_or(self.reach);
        Ok(())
    }

    /// Writes an empty group that says how far the log was durable, in another sector than what it says it of.
    pub(in crate::storage) async fn write_seal(&mut self) -> Result<(), AppendError> {
        if let Some(active) = self.active.as_mut().filter(|active| active.offset > HEADER_BYTES) {
            active.offset = active.offset.next_multiple_of(SECTOR_BYTES);
        }
        self.write_group(None, &[]).await
    }

    /// Makes all groups written so far durable. An error is final.
    pub(in crate::storage) async fn sync(&mut self) -> Result<(), StoreError> {
        self.end_flight().await?; // of an error only one of two might hear
        if self.synced < self.group
            && let Some(active) = self.active.as_mut()
        {
            let began = Instant::now();
            let synced = active.file.sync().await;
            self.unsynced = Unsynced::new(self.config.fsync);
            self.note_sync((synced, began.elapsed()), self.group)?;
        }
        Ok(())
    }

    /// The same for those up to this one, which a sync beside the log has mostly seen to.
    pub(super) async fn sync_up_to(&mut self, group: u64) -> Result<(), StoreError> {
        if self.synced < group {
            self.end_flight().await?;
        }
        if self.synced < group { self.sync().await } else { Ok(()) }
    }

    /// What makes them durable while the log goes on; none if there can't be another handle of the file.
    pub(in crate::storage) fn begin_sync(&mut self) -> Option<Task<D::File>> {
        let file = self.active.as_ref()?.file.again().ok()?;
        Some(Task::Sync(file, self.unsynced.begin(self.group)))
    }

    /// Waits for a sync that goes on beside the log.
    pub(super) async fn end_flight(&mut self) -> Result<(), StoreError> {
        let Some(flight) = self.unsynced.flight() else { return Ok(()) };
        let synced = (&mut flight.synced).await;
        self.has_landed(synced.unwrap_or_else(|_| (Err(worker::gone()), Duration::ZERO)))
    }

    /// Something may have ended that goes on beside the log. True if it is the next segment that has come.
    pub(super) fn heed_syncer(&mut self) -> Result<bool, AppendError> {
        let flight = self.unsynced.flight().as_mut();
        if let Some(Ok(synced)) = flight.map(|flight| flight.synced.try_recv()) {
            self.has_landed(synced).map_err(AppendError::Fatal)?;
        }
        let Spare::Coming(filled) = &mut self.spare else { return Ok(false) };
        let Ok(filled) = filled.try_recv() else { return Ok(false) };
        self.spare = Spare::None;
        self.spare = Spare::Ready(self.filled(filled)?);
        Ok(true)
    }

    fn has_landed(&mut self, synced: Synced) -> Result<(), StoreError> {
        let Some(flight) = self.unsynced.flight().take() else { return Ok(()) };
        self.note_sync(synced, flight.group)
    }

    fn note_sync(&mut self, (synced, took): Synced, group: u64) -> Result<(), StoreError> {
        assert!(
            (self.synced..=self.group).contains(&group),
            "syncs end in order, and cover only written groups"
        );
        self.syncs.record(took);
        let segment = self.segments.back().map_or(0, |facts| facts.segment);
        let synced =
            synced.doing(|| format!("sync {}", self.disk.describe(&segment_name(segment))));
        if synced.is_err() {
            coverage::reached(Mark::SyncFailed);
        }
        match synced {
            Err(error) if is_planted(Canary::FsyncErrorIgnored) => tracing::warn!("{error}"),
            synced => synced?,
        }
        self.synced = group;
        Ok(())
    }

    /// Closes the segment in use and begins the next one. A segment that is not the last is durable in whole.
    async fn roll(&mut self, needed: u64) -> Result<(), AppendError> {
        self.roll_to(self.config.segment_bytes.max(HEADER_BYTES + needed + 64)).await
    }

    /// Closes the segment in use and begins one of at least `bytes`.
    async fn roll_to(&mut self, bytes: u64) -> Result<(), AppendError> {
        self.heed_others()?;
        self.sync().await.map_err(AppendError::Fatal)?;
        if self.end_file.is_none() {
            self.create_end_file().await?;
        }
        while !self.begin_segment(bytes).await? {}
        self.save_end(false).await.map_err(AppendError::Fatal)
    }

    /// The end of the log, all of which must be durable.
    fn end(&self, is_clean_stop: bool) -> Position {
        assert_eq!(self.synced, self.group, "only a durable end is recorded");
        let segment = self.segments.back().map_or(0, |facts| facts.segment);
        Position { segment, group: self.group, index: self.reach, is_clean_stop }
    }

    /// Replaces `end-of-log` with a file that records the present end.
    pub(in crate::storage) async fn create_end_file(&mut self) -> Result<(), StoreError> {
        let created = EndFile::create(&*self.disk, self.meta.storage_id, self.end(false)).await;
        self.end_file = Some(created?);
        Ok(())
    }

    /// Records the end of the synced log, without a further sync.
    pub(super) fn write_end(&mut self) -> Result<(), StoreError> {
        let end = self.end(false);
        self.end_file.as_mut().map_or(Ok(()), |file| file.write(end))
    }

    /// Records the end of the synced log durably.
    pub(super) async fn save_end(&mut self, is_clean_stop: bool) -> Result<(), StoreError> {
        let end = self.end(is_clean_stop);
        let Some(file) = self.end_file.as_mut() else { return Ok(()) };
        file.save(end).await
    }

    /// False if somebody else's file has taken the name of the spare one: then another is made.
    async fn begin_segment(&mut self, bytes: u64) -> Result<bool, AppendError> {
        let mut spare = self.take_spare(bytes).await?;
        let segment = self.segments.back().map_or(1, |facts| facts.segment + 1);
        let header = SegmentHeader {
            storage_id: self.meta.storage_id,
            segment,
            first_group: self.group + 1,
            bytes: spare.bytes,
            birth: birth_of(&*self.disk, SPARE)?,
        };
        let name = segment_name(segment);
        let doing = || format!("begin {}", self.disk.describe(&name));
        spare.file.write_at(&header.encode(), 0).doing(doing)?;
        spare.file.sync().await.doing(doing).map_err(AppendError::Fatal)?;
        match self.disk.rename(SPARE, &name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            renamed => renamed.doing(doing)?,
        }
        if !is_planted(Canary::SegmentNameUnsynced) {
            self.disk.sync_directory().await.doing(doing).map_err(AppendError::Fatal)?;
        }
        self.active = Some(Active { file: spare.file, offset: HEADER_BYTES, bytes: spare.bytes });
        let first_group = self.group + 1;
        self.segments.push_back(SegmentFacts { segment, last_index: 0, first_group });
        Ok(true)
    }

    /// A segment of at least so many bytes. If there is none yet, it is waited for.
    async fn take_spare(&mut self, bytes: u64) -> Result<Filled<D::File>, AppendError> {
        let taken = match std::mem::replace(&mut self.spare, Spare::None) {
            Spare::None => None,
            Spare::Ready(filled) => Some(filled),
            Spare::Coming(coming) => {
                let doing = || "prepare the next segment".to_owned();
                let filled = coming.await.map_err(|_| worker::gone()).doing(doing)?;
                Some(self.filled(filled)?)
            }
        };
        if let Some(filled) = taken.filter(|filled| filled.bytes >= bytes) {
            return Ok(filled);
        }
        let filled = self.create_spare(bytes)?.run().await;
        self.filled(filled)
    }

    /// Where there was not room enough for all of it, what there is of it goes at once.
    fn filled(
        &self,
        filled: Result<Filled<D::File>, StoreError>,
    ) -> Result<Filled<D::File>, AppendError> {
        filled.map_err(|error| match AppendError::from(error) {
            AppendError::NoSpace => remove_if_there(&*self.disk, SPARE)
                .map_or_else(AppendError::Fatal, |()| AppendError::NoSpace),
            fatal @ AppendError::Fatal(_) => fatal,
        })
    }

    /// Whether half of the segment in use is written and nobody has begun the next one.
    pub(super) fn wants_spare(&self) -> bool {
        let is_half = |active: &Active<_>| active.offset * 2 > active.bytes;
        matches!(self.spare, Spare::None) && self.active.as_ref().is_some_and(is_half)
    }

    /// What fills the next segment while the log goes on; none if there is one, or it is coming.
    pub(super) fn begin_spare(&mut self) -> Result<Option<Task<D::File>>, AppendError> {
        if !matches!(self.spare, Spare::None) {
            return Ok(None);
        }
        let fill = self.create_spare(self.config.segment_bytes)?;
        let (told, coming) = oneshot::channel();
        self.spare = Spare::Coming(coming);
        Ok(Some(Task::Fill(fill, told)))
    }

    /// Whether it is being filled.
    pub(super) const fn awaits_spare(&self) -> bool {
        matches!(self.spare, Spare::Coming(_))
    }

    /// An empty file for the next segment, if there is room for it, and for the next snapshot.
    fn create_spare(&self, bytes: u64) -> Result<Fill<D::File>, AppendError> {
        let described = self.disk.describe(SPARE);
        let doing = || format!("prepare the next segment {described}");
        remove_if_there(&*self.disk, SPARE)?;
        let snapshot = self.snapshots.last().map_or(0, |snapshot| snapshot.meta.bytes);
        if self.disk.free_bytes().doing(doing)? < bytes + snapshot + self.config.reserve_bytes {
            return Err(AppendError::NoSpace);
        }
        Ok(self.create_spare_file(bytes)?)
    }

    /// An empty file for the next segment, however little room is left.
    fn create_spare_file(&self, bytes: u64) -> Result<Fill<D::File>, StoreError> {
        let described = self.disk.describe(SPARE);
        remove_if_there(&*self.disk, SPARE)?;
        let file = self.disk.create(SPARE).doing(|| format!("create {described}"))?;
        Ok(Fill::new(file, bytes, !self.wants_zeroes(), described))
    }

    /// Whether the next segment is worth writing twice: answers wait for syncs, and those of the segment in use were of little each.
    fn wants_zeroes(&self) -> bool {
        let groups = self.segments.back().map_or(0, |facts| self.group + 1 - facts.first_group);
        let written = self.active.as_ref().map_or(0, |active| active.offset);
        let are_large = groups >= GROUPS_JUDGED_MIN && written / groups >= LARGE_GROUP_BYTES;
        self.config.fsync == Fsync::Always && !are_large
    }

    /// Makes a snapshot whose state has come the newest. The log is synced before: the file says how far it reached.
    pub(super) async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        received: &str,
    ) -> Result<(), StoreError> {
        self.sync().await.map_err(StoreError::made_final)?;
        let file = self.disk.open(received);
        let file = file.doing(|| format!("open {}", self.disk.describe(received)))?;
        let head = snapshot::Head { meta: meta.clone(), group: self.group, birth: 0 };
        snapshot::finish(&*self.disk, self.meta.storage_id, &head, file, received).await?;
        self.has_saved(meta, self.group);
        Ok(())
    }

    /// The file for a snapshot that is to be written piece by piece.
    pub(in crate::storage) fn begin_snapshot(
        &self,
        meta: &SnapshotMeta,
    ) -> Result<D::File, StoreError> {
        snapshot::begin(&*self.disk, self.meta.storage_id, meta)
    }

    /// One of a state that is written down has its name: it is the newest.
    pub(super) fn has_saved(&mut self, meta: &SnapshotMeta, group: u64) {
        let unreadable = self.unreadable.take();
        let is_replaced = |index| index == meta.index || Some(index) == unreadable;
        self.snapshots.retain(|kept| !is_replaced(kept.meta.index));
        self.snapshots.push(snapshot::Head { meta: meta.clone(), group, birth: 0 });
    }

    /// The newest snapshot, opened. One that can't be read is replaced by the next that is saved: it does not count among those that
    /// are kept.
    pub(super) fn open_snapshot(&mut self) -> Option<(SnapshotMeta, D::File)> {
        let index = self.snapshots.last()?.meta.index;
        let name = snapshot::name(index);
        let head = snapshot::load_head(&*self.disk, self.meta.storage_id, index);
        let opened = head.and_then(|head| {
            let file =
                self.disk.open(&name).doing(|| format!("open {}", self.disk.describe(&name)));
            file.map(|file| (head.meta, file))
        });
        match opened {
            Ok(opened) => Some(opened),
            Err(error) => {
                self.snapshot_unreadable(index, &error);
                None
            }
        }
    }

    /// What reads it, and what is read.
    pub(super) fn load_snapshot(&mut self) -> Option<(Load<D::File>, Reading)> {
        let (meta, file) = self.open_snapshot()?;
        let (pieces, received) = mpsc::channel(PIECES_MAX);
        let (from, told) = oneshot::channel();
        let (refused, is_refused) = oneshot::channel();
        let state = StateFile {
            file,
            offset: snapshot::head_bytes(&meta),
            bytes: meta.bytes,
            checksum: meta.checksum,
            described: self.disk.describe(&snapshot::name(meta.index)),
        };
        let load = Load { index: meta.index, state, from: told, pieces, refused: is_refused };
        Some((load, Reading { meta, from, pieces: received, refused }))
    }

    /// The state of the newest snapshot, as the worker will read it once it runs; none if there is none, or it can't be opened any more.
    pub fn restore(&mut self, worker: &WorkerLink<D::File>) -> Option<mpsc::Receiver<Bytes>> {
        let (load, Reading { from, pieces, .. }) = self.load_snapshot()?;
        let _ = from.send(0); // `load` has the other end
        worker.jobs.try_send(Job::Load(load)).ok()?;
        Some(pieces)
    }

    /// It can't be read, or is not what was written.
    pub(super) fn snapshot_unreadable(&mut self, index: u64, error: &StoreError) {
        coverage::reached(Mark::SnapshotUnreadable);
        tracing::error!(
            "the newest snapshot cannot be read: {error}. If this node has loaded its state, it writes a new snapshot"
        );
        self.unreadable = Some(index);
    }

    /// It was read, all of it or a part.
    pub(super) fn snapshot_read(&mut self, index: u64, whole: bool) {
        if whole && self.unreadable == Some(index) {
            self.unreadable = None;
        }
    }

    /// All that can be read again now.
    pub(super) fn scrub(&self) -> Scrub {
        let pairs = self.segments.iter().zip(self.segments.iter().skip(1));
        let closed = pairs.map(|(facts, next)| {
            Part::Segment(facts.segment, facts.first_group, next.first_group - 1)
        });
        let snapshots = self.snapshots.iter().map(|kept| Part::Snapshot(kept.meta.index));
        let parts = [Part::Identity].into_iter().chain(closed).chain(snapshots).collect();
        Scrub { storage_id: self.meta.storage_id, parts }
    }

    /// It is not what was written. The next snapshot makes it needless.
    pub(super) fn has_rotted(&mut self, part: Part) {
        match part {
            Part::Segment(segment, ..) => drop(self.rotten.insert(segment)),
            Part::Snapshot(index)
                if self.snapshots.last().is_some_and(|s| s.meta.index == index) =>
            {
                self.unreadable = Some(index);
            }
            Part::Snapshot(index) => self.snapshots.retain(|kept| kept.meta.index != index),
            Part::Identity => {}
        }
    }

    /// Whether a snapshot of this index makes a segment needless that has rotted, and all before it.
    pub(super) fn outlives_rot(&mut self, index: u64) -> bool {
        let segments = &self.segments;
        self.rotten.retain(|rotten| segments.iter().any(|facts| facts.segment == *rotten));
        let mut past = self.segments.iter().take_while(|facts| facts.last_index <= index);
        past.any(|facts| self.rotten.contains(&facts.segment))
    }

    /// Looks whether a backup was unpacked here since. A node alone goes on beside those files until it is restarted, as people expect it
    /// who unpack first and restart then. One of several has to end: others count on what it confirms.
    pub(super) fn heed_others(&mut self) -> Result<(), StoreError> {
        if !self.disk.are_replaced() {
            return Ok(());
        }
        if self.meta.is_one_of_several() {
            return Err(StoreError::Displaced { directory: self.disk.describe("") });
        }
        if !self.is_displaced {
            self.is_displaced = true;
            tracing::error!(
                "other files were put into the data directory while this node runs on it, as by unpacking a backup. Nothing of them is \
                 touched. Restart this node to go on from them; what is written here until then is lost"
            );
        }
        Ok(())
    }

    /// Whether this is a segment or a snapshot that belongs to the log: its name may have been used before.
    pub(super) fn needs(&self, name: &str) -> bool {
        self.segments.iter().any(|facts| segment_name(facts.segment) == name)
            || self.snapshots.iter().any(|kept| snapshot::name(kept.meta.index) == name)
    }

    /// Tells what the kept snapshots make needless: older snapshots, and segments that hold nothing above `compact_to`. The snapshot
    /// before the newest is kept until the next call, with all of the log from the group on that was the last when it was saved: so a
    /// damaged newest snapshot can be done without, and the hard state stays in what is kept. On a full disk only the newest is kept: the
    /// log may be what fills it.
    ///
    /// Answers the index up to which entries will be gone, and the names of files to remove, in that order.
    pub(super) fn compact(
        &mut self,
        compact_to: u64,
        full: bool,
    ) -> Result<(u64, Vec<String>), StoreError> {
        let (mut removed, mut needless) = (Vec::new(), Vec::new());
        let kept_max = if full { 1 } else { 2 };
        while self.snapshots.len() > kept_max {
            self.snapshots.remove(0);
        }
        let names = self.disk.list().doing(|| format!("list {}", self.disk.describe("")))?;
        for name in names {
            let index = snapshot::index_of(&name);
            if index.is_some_and(|at| self.snapshots.iter().all(|kept| kept.meta.index != at)) {
                removed.push(name);
            }
        }
        let before = self.snapshots.first().filter(|_| self.snapshots.len() == kept_max);
        let (mut below, mut group) =
            before.map_or((0, 0), |kept| (kept.meta.index.min(compact_to), kept.group));
        if is_planted(Canary::CompactsTooMuch) {
            (below, group) = (u64::MAX, self.snapshots.last().map_or(0, |newest| newest.group));
        }
        while !is_planted(Canary::LogKept)
            && self.segments.get(1).is_some_and(|next| next.first_group <= group)
            && self.segments.front().is_some_and(|facts| facts.last_index <= below)
        {
            let Some(facts) = self.segments.pop_front() else { break };
            needless.push(segment_name(facts.segment));
        }
        // From behind: if the process ends meanwhile, those in front of a gap are known to be of no use.
        removed.extend(needless.into_iter().rev());
        Ok((below, removed))
    }
}
