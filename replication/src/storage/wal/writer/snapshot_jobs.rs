//! What the log has done beside it, by its worker: own snapshots and those of a leader come to the disk, and what peers lack is read again.

use std::io;

use bytes::Bytes;
use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::coverage::{self, Mark};
use tokio::sync::mpsc;

use super::{Install, LogDone, Saving, Writer, is_not_found};
use crate::ports::Disk;
use crate::storage::dir::remove_if_there;
use crate::storage::snapshot;
use crate::storage::snapshot::receive::{self, Arrival, Receive, Received, Verdict};
use crate::storage::snapshot::worker::{
    Job, Loaded, Piece, Publish, Published, Reading, Save, Saved, StateFile,
};
use crate::storage::{Doing, StoreError};
use crate::types::{EntryRange, LogEntry, SnapshotMeta};

impl<D: Disk> Writer<D> {
    /// An own snapshot begins to be written. What the encoder hands over goes into the file beside this loop.
    pub(super) async fn begin_save(
        &mut self,
        meta: SnapshotMeta,
        pieces: mpsc::Receiver<Piece>,
        compact_to: u64,
    ) -> Result<(), StoreError> {
        assert!(compact_to <= meta.index, "compaction keeps the entries after the snapshot");
        self.abandon_save().await?;
        self.saves += 1;
        let number = self.saves;
        let begun = self.store.begin_snapshot(&meta);
        let offset = snapshot::head_bytes(&meta);
        let described = self.store.disk.describe(&snapshot::own_part_name(meta.index));
        self.saving = Some(Saving { number, meta, compact_to, group: self.store.group });
        self.store.unsynced.hurry();
        match begun {
            Ok(file) => {
                let save = Save { file, number, offset, described, pieces };
                self.ask_worker(Job::Save(save)).await
            }
            Err(error) => self.not_saved(number, error).await,
        }
    }

    /// All of the state is durable, or it came to nothing. The log that led to it is synced before the file gets its head, which says how
    /// far that was durable.
    pub(super) async fn saved(&mut self, saved: Saved<D::File>) -> Result<(), StoreError> {
        let Saved { file, number, outcome } = saved;
        let measured = match outcome {
            Ok(measured) => measured,
            Err(error) => return self.not_saved(number, error).await,
        };
        let Some(saving) = self.saving.as_mut().filter(|saving| saving.number == number) else {
            return Ok(()); // given up meanwhile
        };
        let Some(measured) = measured else { return self.abandon_save().await };
        (saving.meta.bytes, saving.meta.checksum) = measured;
        let meta = saving.meta.clone();
        self.store.sync_up_to(saving.group).await.map_err(StoreError::made_final)?;
        let head = snapshot::Head { meta, group: self.store.synced, birth: 0 };
        let storage_id = self.store.meta.storage_id;
        self.ask_worker(Job::Publish(Publish { file, number, storage_id, head })).await
    }

    /// The own snapshot has its name.
    pub(super) async fn published(&mut self, published: Published) -> Result<(), StoreError> {
        let Published { number, head, outcome } = published;
        if let Err(error) = outcome {
            return self.not_saved(number, error).await;
        }
        let Some(Saving { compact_to, .. }) = self.saving.take_if(|saving| saving.number == number)
        else {
            // Another took its place while it got its name: with that one's next compaction it goes.
            return Ok(());
        };
        self.store.has_saved(&head.meta, head.group);
        let mut compacted_to = self.compact(compact_to, false).await?;
        if self.store.outlives_rot(head.meta.index) {
            compacted_to = self.compact(head.meta.index, true).await?;
        }
        let free_bytes = self.store.disk.free_bytes().unwrap_or(0);
        self.report(LogDone::SnapshotSaved { meta: head.meta, compacted_to, free_bytes }).await;
        Ok(())
    }

    /// Without room the log goes on without it, and where its file has lost its name: to somebody else's, or because it was given up.
    pub(super) async fn not_saved(
        &mut self,
        number: u64,
        error: StoreError,
    ) -> Result<(), StoreError> {
        if !error.is_no_space() && !is_not_found(&error) {
            return Err(error);
        }
        let Some(saving) = self.saving.take_if(|saving| saving.number == number) else {
            return Ok(());
        };
        remove_if_there(&*self.store.disk, &snapshot::own_part_name(saving.meta.index))?;
        coverage::reached(Mark::SnapshotNotSaved);
        self.report(LogDone::SnapshotFailed { why: error }).await;
        Ok(())
    }

    /// A leader's snapshot begins to come, if there is room for all of it, and for the log.
    pub(super) async fn begin_receiving(&mut self, arrival: Arrival) -> Result<(), StoreError> {
        self.arrivals += 1;
        let (number, name) = (self.arrivals, receive::name(self.arrivals));
        let described = self.store.disk.describe(&name);
        let SnapshotMeta { bytes, checksum, .. } = arrival.meta;
        match self.make_room_for(&name, bytes) {
            Ok(file) => {
                let offset = snapshot::head_bytes(&arrival.meta);
                let state = StateFile { file, offset, bytes, checksum, described };
                self.ask_worker(Job::Receive(Receive { number, arrival, state })).await
            }
            Err(error) => {
                let Arrival { verdict, .. } = arrival;
                self.received(Received { number, verdict, outcome: Err(error) }).await
            }
        }
    }

    fn make_room_for(&self, name: &str, bytes: u64) -> Result<D::File, StoreError> {
        let (disk, config) = (&*self.store.disk, &self.store.config);
        let doing = || format!("receive {bytes} bytes into {}", disk.describe(name));
        if disk.free_bytes().doing(doing)? < bytes + config.segment_bytes + config.reserve_bytes {
            return Err(io::ErrorKind::StorageFull.into()).doing(doing);
        }
        snapshot::create(disk, name)
    }

    /// Its state has come, or not. What is not whole, or not waited for any more, goes.
    pub(super) async fn received(&mut self, received: Received) -> Result<(), StoreError> {
        let Received { number, verdict, outcome } = received;
        let told = match outcome {
            Ok(Some(true)) => Some(Verdict::Whole(number)),
            Ok(Some(false)) => Some(Verdict::Damaged),
            Ok(None) => None,
            Err(error) if error.is_no_space() => {
                coverage::reached(Mark::InstallAwaitedRoom);
                if self.had_room {
                    tracing::error!(
                        "a snapshot of the leader's state finds no room: {error} It is tried again."
                    );
                }
                Some(Verdict::NoRoom)
            }
            Err(error) => return Err(error),
        };
        self.had_room = told != Some(Verdict::NoRoom);
        let is_awaited = told.is_some_and(|told| verdict.send(told).is_ok());
        if is_awaited && told == Some(Verdict::Whole(number)) {
            return Ok(()); // the node has it installed, or discarded
        }
        self.discard(number).await
    }

    pub(super) async fn discard(&mut self, received: u64) -> Result<(), StoreError> {
        self.ask_worker(Job::Remove(vec![receive::name(received)])).await
    }

    /// Entries begin to be read again.
    pub(super) async fn begin_read(&mut self, range: EntryRange) -> Result<(), StoreError> {
        let first = range.first;
        let at = self.readers.iter().position(|reader| reader.is_at(first));
        let reader = at.and_then(|at| self.readers.remove(at));
        match reader.map_or_else(|| self.store.reader(range), Ok) {
            Ok(reader) => self.ask_worker(Job::Read(first, reader)).await,
            Err(error) => {
                self.read(first, Err(error)).await;
                Ok(())
            }
        }
    }

    /// They were read, or not: a snapshot may have made them needless meanwhile.
    pub(super) async fn read(&self, first: u64, piece: Result<Vec<LogEntry>, StoreError>) {
        let entries = piece.unwrap_or_else(|error| {
            tracing::warn!(
                "who lacks entry {first} gets a snapshot, for the log can't be read again: {error}"
            );
            Vec::new()
        });
        self.report(LogDone::EntriesRead { first, entries }).await;
    }

    /// The newest snapshot begins to be read.
    pub(super) async fn begin_load(&mut self) -> Result<Option<Reading>, StoreError> {
        let Some((load, reading)) = self.store.load_snapshot() else { return Ok(None) };
        self.ask_worker(Job::Load(load)).await?;
        Ok(Some(reading))
    }

    pub(super) async fn loaded(&mut self, loaded: Loaded) {
        match loaded.outcome {
            Ok(whole) => self.store.snapshot_read(loaded.index, whole),
            Err(error) => {
                self.store.snapshot_unreadable(loaded.index, &error);
                self.report(LogDone::SnapshotUnreadable).await;
            }
        }
    }

    /// Gives up the own snapshot that is being written, if there is one.
    pub(super) async fn abandon_save(&mut self) -> Result<(), StoreError> {
        if let Some(Saving { meta, .. }) = self.saving.take() {
            remove_if_there(&*self.store.disk, &snapshot::own_part_name(meta.index))?;
            self.report(LogDone::SnapshotAbandoned).await;
        }
        Ok(())
    }

    /// Carries out an install that waits; false if there is no room for it now.
    pub(super) async fn install_waiting(&mut self) -> Result<bool, StoreError> {
        let Some(mut install) = self.install.take() else { return Ok(true) };
        let meta = &install.meta;
        if !install.saved {
            let received = receive::name(install.received);
            match self.store.install_snapshot(meta, &received).await {
                Ok(()) => {}
                Err(error) if error.is_no_space() => {
                    self.install = Some(install);
                    coverage::reached(Mark::InstallAwaitedRoom);
                    self.space(false).await;
                    return Ok(false);
                }
                Err(error) => return Err(error),
            }
            self.store.new_base = Some((meta.index, meta.term));
            install.saved = true;
        }
        if !self.write_group(install.hard_state, &[]).await? {
            self.install = Some(install);
            return Ok(false);
        }
        self.store.sync().await?;
        let Install { number, meta, .. } = install;
        self.compact(meta.index, false).await?;
        let pieces = self.load_installed(meta.index).await?;
        if is_planted(Canary::InstallNotSaved) {
            remove_if_there(&*self.store.disk, &snapshot::name(meta.index))?;
        }
        self.report(LogDone::Installed { number, meta, pieces }).await;
        Ok(true)
    }

    /// Makes a received snapshot the only one. The others may hold a diverged state, so they are durably gone before this is reported: a
    /// start must not fall back to one of them.
    pub(super) async fn replace_snapshots(
        &mut self,
        meta: SnapshotMeta,
        received: u64,
    ) -> Result<(), StoreError> {
        match self.store.install_snapshot(&meta, &receive::name(received)).await {
            Err(error) if error.is_no_space() => {
                self.report(LogDone::SnapshotsReplaced(None)).await;
                return self.discard(received).await;
            }
            installed => installed?,
        }
        self.store.snapshots.retain(|kept| kept.meta.index == meta.index);
        let disk = &*self.store.disk;
        for name in disk.list().doing(|| format!("list {}", disk.describe("")))? {
            if snapshot::index_of(&name).is_some_and(|index| index != meta.index) {
                remove_if_there(disk, &name)?;
            }
        }
        let synced = disk.sync_directory().await.doing(|| "sync the data directory".to_owned());
        synced.map_err(StoreError::made_final)?;
        let pieces = self.load_installed(meta.index).await?;
        self.report(LogDone::SnapshotsReplaced(Some((meta, pieces)))).await;
        Ok(())
    }

    /// Starts to read the state of the snapshot that was just stored.
    async fn load_installed(&mut self, index: u64) -> Result<mpsc::Receiver<Bytes>, StoreError> {
        let Some(Reading { from, pieces, .. }) = self.begin_load().await? else {
            let described = self.store.disk.describe(&snapshot::name(index));
            return Err(StoreError::damaged(
                described,
                0,
                "it was just written, and can't be read",
            ));
        };
        let _ = from.send(0); // a worker that is gone reads nothing
        Ok(pieces)
    }
}
