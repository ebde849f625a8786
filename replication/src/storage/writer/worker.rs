//! Writes and reads snapshot files and removes obsolete files in the background, so that neither
//! the event loop nor appends wait for this work.
//!
//! The worker is an OS thread in production and a task in the simulator. The log writer decides
//! which jobs run and in what order.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use steadfast_base::canary::{Canary, is_injected};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{JoinSet, yield_now};
use tokio::time::sleep;

use super::receive::{ReceiveJob, ReceiveResult, SYNC_INTERVAL_BYTES};
use super::scrub::{Scrub, ScrubTarget};
use crate::ports::{Disk, File, LocalBoxFuture};
use crate::storage::backup::isolation::IsolatedDisk;
use crate::storage::dir::files::remove_if_exists;
use crate::storage::dir::obsolete::{Removal, create_placeholder};
use crate::storage::dir::snapshot::finish_snapshot;
use crate::storage::error::{IoContext, StoreError, is_no_space};
use crate::storage::format::headers::SnapshotHeader;
use crate::storage::format::names::{deletion_name, snapshot_of, snapshot_temp_name};
use crate::storage::read::snapshot::StateReader;
use crate::storage::read::span::SpanReader;
use crate::types::{LogEntry, SnapshotMeta};

/// The maximum number of state chunks in flight.
pub const CHUNKS_MAX: usize = 4;
/// The step size and interval for truncating a file that is being deleted.
const TRUNCATE_STEP_BYTES: u64 = 2 << 20;
const TRUNCATE_INTERVAL: Duration = Duration::from_millis(10);

/// A chunk of the encoded state.
#[derive(Debug)]
pub struct StateChunk {
    /// The next bytes of the state.
    pub bytes: Bytes,
    /// Whether this is the final chunk. If the channel closes before the final chunk, the snapshot
    /// is abandoned.
    pub is_last: bool,
}

/// A snapshot that is being read from disk, to be sent or restored.
#[derive(Debug)]
pub struct SnapshotStream {
    /// The snapshot's metadata.
    pub meta: SnapshotMeta,
    /// The channel for the start offset, which is the number of bytes that the receiver already
    /// has. Reading starts only after the offset is sent.
    pub start_offset: oneshot::Sender<u64>,
    /// The state, beginning at the start offset. The last chunk is withheld after a read error or a
    /// checksum mismatch. If the transfer was resumed, only the receiver can verify the checksum.
    /// The channel closes when the file is no longer being read.
    pub chunks: mpsc::Receiver<Bytes>,
    /// Signals that the receiver of a resumed transfer found a checksum mismatch. The local file
    /// may be the cause, so the worker verifies all of it before closing `chunks`. Drop the sender
    /// if no verification is needed.
    pub rejected: oneshot::Sender<()>,
}

/// A job that the log writer sends to the worker.
pub(super) enum WorkerJob {
    Save(SaveJob),
    Load(LoadJob),
    Receive(ReceiveJob),
    Publish(PublishJob),
    /// Reads a batch of log entries, starting at this index.
    Read(u64, SpanReader),
    /// Removes files in the given order. Freeing large files can be slow.
    Remove(Removal),
    Scrub(Scrub),
}

/// A completion that a worker reports to the log writer.
pub(super) enum WorkerEvent {
    Saved(SaveResult),
    Loaded(LoadResult),
    Received(ReceiveResult),
    Published(PublishResult),
    /// A read has finished: `(first index, entries, reader)`. The reader can be reused for the next
    /// batch.
    Read(u64, Result<Vec<LogEntry>, StoreError>, SpanReader),
    Removed(Result<(), StoreError>),
    /// A scrub pass has finished, with the first corrupted file if there is one.
    Scrubbed(Option<(ScrubTarget, StoreError)>),
    /// The syncer has finished a task and sent the result on that task's channel.
    SyncerWakeup,
}

/// A job that writes the state of a local snapshot to a file.
pub(super) struct SaveJob {
    pub(super) file: Box<dyn File>,
    /// Identifies the save; echoed in the result.
    pub(super) number: u64,
    /// The offset of the state in the file.
    pub(super) offset: u64,
    /// The path, for error messages.
    pub(super) path: String,
    pub(super) chunks: mpsc::Receiver<StateChunk>,
}

/// The result of a save job.
pub(super) struct SaveResult {
    pub(super) file: Box<dyn File>,
    pub(super) number: u64,
    /// The length and CRC-32 of the durable state, or `None` if the save was abandoned.
    pub(super) outcome: Result<Option<(u64, u32)>, StoreError>,
}

/// A job that writes the header of a saved snapshot and renames the file to its final name.
pub(super) struct PublishJob {
    pub(super) file: Box<dyn File>,
    /// The number of the save job.
    pub(super) number: u64,
    pub(super) header: SnapshotHeader,
}

/// The result of a publish job.
pub(super) struct PublishResult {
    pub(super) number: u64,
    pub(super) header: SnapshotHeader,
    pub(super) outcome: Result<(), StoreError>,
}

/// A job that reads a snapshot file.
pub(super) struct LoadJob {
    /// The snapshot's index; echoed in the result.
    pub(super) index: u64,
    pub(super) state: StateReader,
    /// The number of bytes of the state to skip.
    pub(super) start_offset: oneshot::Receiver<u64>,
    pub(super) chunks: mpsc::Sender<Bytes>,
    /// See `SnapshotStream`.
    pub(super) rejected: oneshot::Receiver<()>,
}

/// The result of a load job.
pub(super) struct LoadResult {
    pub(super) index: u64,
    /// `true` if the whole state was read and verified, and `false` if only part of it was read.
    pub(super) outcome: Result<bool, StoreError>,
}

/// The background worker for snapshot I/O, log reads, scrubbing and file removal.
pub struct SnapshotWorker {
    disk: Arc<IsolatedDisk>,
    jobs: mpsc::Receiver<WorkerJob>,
    done: mpsc::Sender<WorkerEvent>,
}

impl SnapshotWorker {
    pub(super) const fn new(
        disk: Arc<IsolatedDisk>,
        jobs: mpsc::Receiver<WorkerJob>,
        done: mpsc::Sender<WorkerEvent>,
    ) -> Self {
        Self { disk, jobs, done }
    }

    /// Runs until the log writer exits. Must be called inside a `LocalSet`. Jobs run concurrently,
    /// because one of them may wait for a slow peer.
    pub fn run(mut self) -> LocalBoxFuture<'static, ()> {
        Box::pin(async move {
            let mut running = JoinSet::new();
            let active_loads = watch::Sender::new(Vec::new());
            loop {
                let job = tokio::select! {
                    biased; // a panic in a job ends this thread, which the log writer detects
                    Some(ended) = running.join_next(), if !running.is_empty() => match ended {
                        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                        _ => continue,
                    },
                    job = self.jobs.recv() => job,
                };
                let Some(job) = job else { return };
                let (disk, done, reading) =
                    (Arc::clone(&self.disk), self.done.clone(), active_loads.clone());
                if let WorkerJob::Load(load) = &job {
                    reading.send_modify(|active_loads| active_loads.push(load.index));
                }
                running.spawn_local(async move {
                    let outcome = match job {
                        WorkerJob::Save(save) => WorkerEvent::Saved(save.run().await),
                        WorkerJob::Load(load) => {
                            let loaded = load.run().await;
                            reading.send_modify(|active_loads| {
                                remove_reader(active_loads, loaded.index);
                            });
                            WorkerEvent::Loaded(loaded)
                        }
                        WorkerJob::Receive(receive) => WorkerEvent::Received(receive.run().await),
                        WorkerJob::Publish(publish) => {
                            WorkerEvent::Published(publish.run(&*disk).await)
                        }
                        WorkerJob::Read(first, mut reader) => {
                            let chunk = reader.next().unwrap_or_else(|| Ok(Vec::new()));
                            WorkerEvent::Read(first, chunk, reader)
                        }
                        WorkerJob::Scrub(scrub) => WorkerEvent::Scrubbed(scrub.run(&*disk).await),
                        WorkerJob::Remove(removal) => {
                            WorkerEvent::Removed(remove(&*disk, &removal, &reading).await)
                        }
                    };
                    let _ = done.send(outcome).await; // fails only if the log writer has exited
                });
            }
        })
    }
}

/// Unregisters one reader of the snapshot at `index`.
fn remove_reader(active_loads: &mut Vec<u64>, index: u64) {
    if let Some(at) = active_loads.iter().position(|read| *read == index) {
        active_loads.swap_remove(at);
    }
}

/// Renames all files first, then truncates them in steps, because freeing hundreds of megabytes at
/// once can stall the log. A snapshot that is being sent to a peer is freed last, after its readers
/// have finished.
async fn remove(
    disk: &dyn Disk,
    Removal { names, placeholders }: &Removal,
    active_loads: &watch::Sender<Vec<u64>>,
) -> Result<(), StoreError> {
    let mut renamed = Vec::new();
    for name in names {
        let to = deletion_name(name);
        match disk.rename(name, &to) {
            Ok(()) => renamed.push((snapshot_of(name), to)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            // The directory has no room for the new name.
            Err(error) if is_no_space(&error) => remove_if_exists(disk, name)?,
            Err(error) => return Err(error).context(|| format!("remove {}", disk.describe(name))),
        }
        if placeholders.contains(name) {
            create_placeholder(disk, name);
        }
    }
    disk.sync_directory().await.context(|| "sync the data directory".to_owned())?;
    let is_read =
        |index: &Option<u64>, reading: &[u64]| index.is_some_and(|at| reading.contains(&at));
    renamed.sort_by_key(|(index, _)| is_read(index, &active_loads.borrow()));
    for (index, name) in &renamed {
        // cannot fail: the sender is still alive
        let _ =
            active_loads.subscribe().wait_for(|active_loads| !is_read(index, active_loads)).await;
        let operation = || format!("remove {}", disk.describe(name));
        let mut file = match disk.open(name) {
            // replaced by a foreign file
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            opened => opened.context(operation)?,
        };
        let mut bytes = file.len().context(operation)?;
        // Do not truncate while a backup may be reading the file. Unlink it in one step instead.
        while bytes > TRUNCATE_STEP_BYTES && disk.external_read_duration().is_none() {
            bytes -= TRUNCATE_STEP_BYTES;
            match file.set_len(bytes) {
                Err(error) if is_no_space(&error) => break,
                truncated => truncated.context(operation)?,
            }
            sleep(TRUNCATE_INTERVAL).await;
        }
        remove_if_exists(disk, name)?;
    }
    Ok(())
}

impl PublishJob {
    async fn run(self, disk: &dyn Disk) -> PublishResult {
        let temp_name = snapshot_temp_name(self.header.meta.index);
        let outcome = finish_snapshot(disk, &self.header, self.file, &temp_name).await;
        PublishResult { number: self.number, header: self.header, outcome }
    }
}

impl SaveJob {
    async fn run(mut self) -> SaveResult {
        let outcome = self.write_chunks().await;
        SaveResult { file: self.file, number: self.number, outcome }
    }

    async fn write_chunks(&mut self) -> Result<Option<(u64, u32)>, StoreError> {
        let path = &self.path;
        let operation = |action: &'static str| move || format!("{action} {path}");
        let mut hasher = crc32fast::Hasher::new();
        let (mut bytes, mut unsynced) = (0, 0);
        while let Some(chunk) = self.chunks.recv().await {
            hasher.update(&chunk.bytes);
            self.file.write_at(&chunk.bytes, self.offset + bytes).context(operation("write"))?;
            bytes += chunk.bytes.len() as u64;
            unsynced += chunk.bytes.len();
            if chunk.is_last || unsynced >= SYNC_INTERVAL_BYTES {
                if !is_injected(Canary::SnapshotUnsynced) {
                    let synced = self.file.sync().await.context(operation("sync"));
                    synced.map_err(StoreError::into_fatal)?;
                }
                unsynced = 0;
                yield_now().await; // the next chunk is always ready, so let other jobs run
            }
            if chunk.is_last {
                return Ok(Some((bytes, hasher.finalize())));
            }
        }
        Ok(None)
    }
}

impl LoadJob {
    async fn run(self) -> LoadResult {
        let Self { index, mut state, start_offset, chunks, rejected } = self;
        let read = match start_offset.await {
            Ok(start_offset) => send_state(&mut state, start_offset, &chunks).await,
            Err(_) => Ok(false), // the receiver is unreachable
        };
        let is_rejected = matches!(read, Ok(false)) && rejected.await.is_ok();
        let outcome = if is_rejected { state.verify().await.map(|()| true) } else { read };
        // close the channel last, so that a suspect file is not sent again before it is verified
        drop(chunks);
        LoadResult { index, outcome }
    }
}

/// Sends the state, starting at offset `from`. Returns whether the whole state was read and
/// verified.
async fn send_state(
    state: &mut StateReader,
    from: u64,
    chunks: &mpsc::Sender<Bytes>,
) -> Result<bool, StoreError> {
    state.seek(from);
    for chunk in state {
        if chunks.send(chunk?.into()).await.is_err() {
            return Ok(false);
        }
    }
    Ok(from == 0)
}
