//! The log writer's side of the background jobs: saving local snapshots, receiving and installing
//! the leader's snapshots, and reading data for lagging peers.

use std::io;

use bytes::Bytes;
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};
use tokio::sync::mpsc;

use super::{Install, LogEvent, LogWriter, PendingSave};
use crate::ports::{Disk, File};
use crate::storage::dir::obsolete::Removal;
use crate::storage::dir::remove_if_exists;
use crate::storage::snapshot;
use crate::storage::snapshot::receive::{
    self, IncomingSnapshot, ReceiveJob, ReceiveOutcome, ReceiveResult,
};
use crate::storage::snapshot::worker::{
    LoadResult, PublishJob, PublishResult, SaveJob, SaveResult, SnapshotStream, StateChunk,
    StateFile, WorkerJob,
};
use crate::storage::{IoContext, StoreError};
use crate::types::{EntryRange, LogEntry, SnapshotMeta};

impl LogWriter {
    /// Starts saving a local snapshot. The worker writes the encoder's chunks to the file.
    pub(super) async fn begin_save(
        &mut self,
        meta: SnapshotMeta,
        chunks: mpsc::Receiver<StateChunk>,
        compact_to: u64,
    ) -> Result<(), StoreError> {
        assert!(compact_to <= meta.index, "compaction keeps the entries after the snapshot");
        self.abandon_save().await?;
        self.saves += 1;
        let number = self.saves;
        let created = self.store.begin_snapshot(&meta);
        let offset = snapshot::header_len(&meta);
        let path = self.store.disk.describe(&snapshot::local_temp_name(meta.index));
        self.saving = Some(PendingSave { number, meta, compact_to, group: self.store.group });
        self.store.unsynced.request_sync();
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
    pub(super) async fn saved(&mut self, saved: SaveResult) -> Result<(), StoreError> {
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
        self.store.sync_up_to(saving.group).await.map_err(StoreError::into_fatal)?;
        let header = self.store.snapshot_header(meta, self.store.synced);
        let storage_id = self.store.meta.storage_id;
        self.send_job(WorkerJob::Publish(PublishJob { file, number, storage_id, header })).await
    }

    /// Handles a finished publish job, and compacts the log.
    pub(super) async fn published(&mut self, published: PublishResult) -> Result<(), StoreError> {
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
        self.store.add_snapshot(header.clone());
        let mut compacted_to = self.compact(compact_to, false).await?;
        if self.store.covers_corrupted_segment(header.meta.index) {
            compacted_to = self.compact(header.meta.index, true).await?;
        }
        compacted_to = self.finish_purge(&header).await?.unwrap_or(compacted_to);
        // The history gives up its space on demand, so it must not shorten the snapshot interval.
        let history_bytes = self.store.history.bytes();
        let free_bytes =
            self.store.disk.free_bytes().map_or(0, |free| free.saturating_add(history_bytes));
        self.report(LogEvent::SnapshotSaved { meta: header.meta, compacted_to, free_bytes }).await;
        Ok(())
    }

    /// Handles a failed save. The log writer keeps running if the disk is full, or if the file is
    /// missing because it was replaced or abandoned. Other errors are fatal.
    pub(super) async fn on_save_failed(
        &mut self,
        number: u64,
        error: StoreError,
    ) -> Result<(), StoreError> {
        if !error.is_no_space() && !error.is_not_found() {
            return Err(error);
        }
        let Some(saving) = self.saving.take_if(|saving| saving.number == number) else {
            return Ok(());
        };
        remove_if_exists(&*self.store.disk, &snapshot::local_temp_name(saving.meta.index))?;
        if error.is_no_space() {
            self.store.clear_history().await?;
        }
        coverage::reached(Mark::SnapshotNotSaved);
        self.report(LogEvent::SnapshotFailed { error }).await;
        Ok(())
    }

    /// Starts receiving a snapshot from the leader, if there is space for both the snapshot and the
    /// log.
    pub(super) async fn begin_receiving(
        &mut self,
        incoming: IncomingSnapshot,
    ) -> Result<(), StoreError> {
        self.receives += 1;
        let (number, name) = (self.receives, receive::temp_name(self.receives));
        let path = self.store.disk.describe(&name);
        let SnapshotMeta { bytes, checksum, .. } = incoming.meta;
        self.store.make_space(bytes)?;
        match self.create_receive_file(&name, bytes) {
            Ok(file) => {
                let offset = snapshot::header_len(&incoming.meta);
                let state = StateFile { file, offset, bytes, checksum, path };
                self.send_job(WorkerJob::Receive(ReceiveJob { number, incoming, state })).await
            }
            Err(error) => {
                let IncomingSnapshot { outcome_tx, .. } = incoming;
                self.received(ReceiveResult { number, outcome_tx, outcome: Err(error) }).await
            }
        }
    }

    fn create_receive_file(&self, name: &str, bytes: u64) -> Result<Box<dyn File>, StoreError> {
        let (disk, config) = (&*self.store.disk, &self.store.config);
        let operation = || format!("receive {bytes} bytes into {}", disk.describe(name));
        if disk.free_bytes().context(operation)?
            < bytes + config.segment_bytes + config.reserve_bytes
        {
            return Err(io::ErrorKind::StorageFull.into()).context(operation);
        }
        snapshot::create(disk, name)
    }

    /// Handles a finished receive job. Discards the file if it is incomplete or corrupted, or if
    /// the requester is no longer waiting for it.
    pub(super) async fn received(&mut self, received: ReceiveResult) -> Result<(), StoreError> {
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

    pub(super) async fn discard(&mut self, received: u64) -> Result<(), StoreError> {
        let names = vec![receive::temp_name(received)];
        self.send_job(WorkerJob::Remove(Removal { names, ..Removal::default() })).await
    }

    /// Starts reading entries from disk, reusing a cached reader if possible.
    pub(super) async fn begin_read(&mut self, range: EntryRange) -> Result<(), StoreError> {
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
    pub(super) async fn read(&self, first: u64, batch: Result<Vec<LogEntry>, StoreError>) {
        let entries = batch.unwrap_or_else(|error| {
            tracing::warn!("failed to read log entry {first}, sending a snapshot instead: {error}");
            Vec::new()
        });
        self.report(LogEvent::EntriesRead { first, entries }).await;
    }

    /// Starts reading the newest snapshot.
    pub(super) async fn begin_load(&mut self) -> Result<Option<SnapshotStream>, StoreError> {
        let Some((load, reading)) = self.store.load_snapshot() else { return Ok(None) };
        self.send_job(WorkerJob::Load(load)).await?;
        Ok(Some(reading))
    }

    pub(super) async fn loaded(&mut self, loaded: LoadResult) {
        match loaded.outcome {
            Ok(is_verified) => self.store.on_snapshot_read(loaded.index, is_verified),
            Err(error) => {
                self.store.mark_snapshot_unreadable(loaded.index, &error);
                self.report(LogEvent::SnapshotUnreadable).await;
            }
        }
    }

    /// Abandons the local snapshot that is being written, if there is one.
    pub(super) async fn abandon_save(&mut self) -> Result<(), StoreError> {
        if let Some(PendingSave { meta, .. }) = self.saving.take() {
            remove_if_exists(&*self.store.disk, &snapshot::local_temp_name(meta.index))?;
            self.report(LogEvent::SnapshotAbandoned).await;
        }
        Ok(())
    }

    /// Executes the pending install, if any. Returns `false` if the disk is full.
    pub(super) async fn run_pending_install(&mut self) -> Result<bool, StoreError> {
        let Some(mut install) = self.install.take() else { return Ok(true) };
        let meta = &install.meta;
        if !install.saved {
            let received = receive::temp_name(install.received);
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
        let chunks = self.load_installed(meta.index).await?;
        if is_injected(Canary::InstallNotSaved) {
            remove_if_exists(&*self.store.disk, &snapshot::name(meta.index))?;
        }
        self.report(LogEvent::Installed { number, meta, chunks }).await;
        Ok(true)
    }

    /// Replaces all snapshots on disk with a received one. The old snapshots may hold a diverged
    /// state, and neither recovery nor a replay of the history may use them. They are therefore
    /// durably removed before completion is reported.
    pub(super) async fn replace_snapshots(
        &mut self,
        meta: SnapshotMeta,
        received: u64,
    ) -> Result<(), StoreError> {
        if !is_injected(Canary::HistoryKeepsDiverged) {
            self.store.clear_history().await?;
        }
        match self.store.install_snapshot(&meta, &receive::temp_name(received)).await {
            Err(error) if error.is_no_space() => {
                self.report(LogEvent::SnapshotsReplaced(None)).await;
                return self.discard(received).await;
            }
            installed => installed?,
        }
        self.store.snapshots.retain(|kept| kept.meta.index == meta.index);
        let disk = &*self.store.disk;
        for name in disk.list().context(|| format!("list {}", disk.describe("")))? {
            if snapshot::index_of(&name).is_some_and(|index| index != meta.index) {
                remove_if_exists(disk, &name)?;
            }
        }
        let synced = disk.sync_directory().await.context(|| "sync the data directory".to_owned());
        synced.map_err(StoreError::into_fatal)?;
        let chunks = self.load_installed(meta.index).await?;
        self.report(LogEvent::SnapshotsReplaced(Some((meta, chunks)))).await;
        Ok(())
    }

    /// Starts reading the state of the snapshot that was just stored.
    async fn load_installed(&mut self, index: u64) -> Result<mpsc::Receiver<Bytes>, StoreError> {
        let Some(SnapshotStream { start_offset, chunks, .. }) = self.begin_load().await? else {
            let path = self.store.disk.describe(&snapshot::name(index));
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
