//! Writes and reads snapshot files, and removes what they make needless, beside the log: neither the event loop nor an append waits for it.
//!
//! In production it has an OS thread, in the simulation it is a task. What is done, and in which order, the log's loop decides.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use steadfast_core::base::canary::{Canary, is_planted};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{JoinSet, yield_now};
use tokio::time::sleep;

use super::receive::{Receive, Received};
use super::{CHUNK_BYTES, Head};
use crate::ports::{Disk, File};
use crate::storage::backup::isolation::OwnFiles;
use crate::storage::dir::{gone_name, read_from, remove_if_there};
use crate::storage::scrub::{Part, Scrub};
use crate::storage::wal::reader::SpanReader;
use crate::storage::wal::syncer::{Syncer, Task};
use crate::storage::{Doing, StoreError, snapshot};
use crate::types::{LogEntry, SnapshotMeta};

/// Pieces of a state that may be on their way.
pub const PIECES_MAX: usize = 4;
/// Bytes after which a file is synced: a log on the same disk is held up by no more at a time.
const SYNCED_EVERY_BYTES: u64 = 512 << 10;
/// How much of a file is freed at once, and how often.
const FREED_AT_ONCE_BYTES: u64 = 2 << 20;
const FREED_EVERY: Duration = Duration::from_millis(10);
const JOBS_MAX: usize = 16;

/// A piece of the encoded state.
#[derive(Debug)]
pub struct Piece {
    /// What comes next.
    pub bytes: Bytes,
    /// Whether it ends here. A state whose pieces end without it was given up.
    pub is_last: bool,
}

/// A snapshot that is read to be sent.
#[derive(Debug)]
pub struct Reading {
    /// What it is.
    pub meta: SnapshotMeta,
    /// Is told how much of the state its receiver holds already. Nothing is read before.
    pub from: oneshot::Sender<u64>,
    /// The state from there on. The last piece is missing if it can't be read, or is not what was written; of a part of it nobody but the
    /// receiver can say that. The channel ends once the file is not read any more.
    pub pieces: mpsc::Receiver<Bytes>,
    /// Is told if the receiver, who went on with what it held, says that the whole is not what was written: then all of the file is read
    /// again, for it may be to blame, and `pieces` ends after that. Dropped when it is not needed any more.
    pub refused: oneshot::Sender<()>,
}

/// What the log's loop wants done.
pub(in crate::storage) enum Job<F> {
    Save(Save<F>),
    Load(Load<F>),
    Receive(Receive<F>),
    Publish(Publish<F>),
    /// Reads a piece of the log, from this entry on.
    Read(u64, SpanReader<F>),
    /// Removes files, in this order: the system may take long to free large ones.
    Remove(Vec<String>),
    Scrub(Scrub),
}

/// What was done.
pub(in crate::storage) enum Done<F> {
    Saved(Saved<F>),
    Loaded(Loaded),
    Received(Received),
    Published(Published),
    /// From where on, what, and who can go on with it.
    Read(u64, Result<Vec<LogEntry>, StoreError>, SpanReader<F>),
    Removed(Result<(), StoreError>),
    /// A round has found this.
    Scrubbed(Option<(Part, StoreError)>),
    /// The syncer has told of something.
    Told,
}

/// A file to be filled.
pub(in crate::storage) struct Save<F> {
    pub(in crate::storage) file: F,
    /// Which of all; reported back.
    pub(in crate::storage) number: u64,
    /// Where the state begins.
    pub(in crate::storage) offset: u64,
    /// For error messages.
    pub(in crate::storage) described: String,
    pub(in crate::storage) pieces: mpsc::Receiver<Piece>,
}

/// How a save ended.
pub(in crate::storage) struct Saved<F> {
    pub(in crate::storage) file: F,
    pub(in crate::storage) number: u64,
    /// Length and CRC-32 of the state, durable; none if it was given up.
    pub(in crate::storage) outcome: Result<Option<(u64, u32)>, StoreError>,
}

/// A file whose state is durable, to be given its head and its name.
pub(in crate::storage) struct Publish<F> {
    pub(in crate::storage) file: F,
    /// As at the save.
    pub(in crate::storage) number: u64,
    pub(in crate::storage) storage_id: u128,
    pub(in crate::storage) head: Head,
}

/// How that ended.
pub(in crate::storage) struct Published {
    pub(in crate::storage) number: u64,
    pub(in crate::storage) head: Head,
    pub(in crate::storage) outcome: Result<(), StoreError>,
}

/// A file to be read.
pub(in crate::storage) struct Load<F> {
    /// Of the snapshot; reported back.
    pub(in crate::storage) index: u64,
    pub(in crate::storage) state: StateFile<F>,
    /// How much of the state is not needed.
    pub(in crate::storage) from: oneshot::Receiver<u64>,
    pub(in crate::storage) pieces: mpsc::Sender<Bytes>,
    /// See `Reading`.
    pub(in crate::storage) refused: oneshot::Receiver<()>,
}

/// The state in the file of a snapshot.
pub(in crate::storage) struct StateFile<F> {
    pub(in crate::storage) file: F,
    /// Where the state begins.
    pub(in crate::storage) offset: u64,
    /// Length and CRC-32 that it must have. If it is read from its beginning, one that has not is never handed on to its end.
    pub(in crate::storage) bytes: u64,
    pub(in crate::storage) checksum: u32,
    /// For error messages.
    pub(in crate::storage) described: String,
}

/// How a load ended.
pub(in crate::storage) struct Loaded {
    pub(in crate::storage) index: u64,
    /// Whether all of it was read and is what was written; not if nobody wanted the rest.
    pub(in crate::storage) outcome: Result<bool, StoreError>,
}

/// See the file's head.
pub struct SnapshotWorker<D: Disk> {
    disk: Arc<OwnFiles<D>>,
    jobs: mpsc::Receiver<Job<D::File>>,
    done: mpsc::Sender<Done<D::File>>,
}

/// Who works beside the log.
pub struct Workers<D: Disk> {
    /// Is busy for long.
    pub snapshots: SnapshotWorker<D>,
    /// The log may have to wait for it.
    pub syncer: Syncer<D::File>,
}

impl<D: Disk> Workers<D> {
    /// Both of them, in turns.
    pub async fn run(self) {
        tokio::join!(self.snapshots.run(), self.syncer.run());
    }
}

/// The log's end of them.
pub struct WorkerLink<F> {
    pub(in crate::storage) jobs: mpsc::Sender<Job<F>>,
    pub(in crate::storage) tasks: mpsc::Sender<Task<F>>,
    pub(in crate::storage) done: mpsc::Receiver<Done<F>>,
}

/// It has panicked, or could not be started.
pub(in crate::storage) fn gone() -> io::Error {
    io::Error::other("its thread ended unexpectedly")
}

/// They and their link.
pub(in crate::storage) fn pair<D: Disk>(
    disk: Arc<OwnFiles<D>>,
) -> (Workers<D>, WorkerLink<D::File>) {
    let (jobs, jobs_received) = mpsc::channel(JOBS_MAX);
    let (done, done_received) = mpsc::channel(JOBS_MAX);
    let (tasks, tasks_received) = mpsc::channel(JOBS_MAX);
    let syncer = Syncer { tasks: tasks_received, done: done.clone() };
    let snapshots = SnapshotWorker { disk, jobs: jobs_received, done };
    (Workers { snapshots, syncer }, WorkerLink { jobs, tasks, done: done_received })
}

impl<D: Disk> SnapshotWorker<D> {
    /// Runs until the log's loop is gone. Must be called inside a `LocalSet`. Jobs go on side by side: one may wait for a slow peer.
    pub async fn run(mut self) {
        let mut running = JoinSet::new();
        let reading = watch::Sender::new(Vec::new());
        loop {
            let job = tokio::select! {
                biased; // one that panicked ends this thread, and the log's loop hears of it
                Some(ended) = running.join_next(), if !running.is_empty() => match ended {
                    Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                    _ => continue,
                },
                job = self.jobs.recv() => job,
            };
            let Some(job) = job else { return };
            let (disk, done, reading) =
                (Arc::clone(&self.disk), self.done.clone(), reading.clone());
            if let Job::Load(load) = &job {
                reading.send_modify(|reading| reading.push(load.index));
            }
            running.spawn_local(async move {
                let outcome = match job {
                    Job::Save(save) => Done::Saved(save.run().await),
                    Job::Load(load) => {
                        let loaded = load.run().await;
                        reading.send_modify(|reading| end_one(reading, loaded.index));
                        Done::Loaded(loaded)
                    }
                    Job::Receive(receive) => Done::Received(receive.run().await),
                    Job::Publish(publish) => Done::Published(publish.run(&*disk).await),
                    Job::Read(first, mut reader) => {
                        let piece = reader.next().unwrap_or_else(|| Ok(Vec::new()));
                        Done::Read(first, piece, reader)
                    }
                    Job::Scrub(scrub) => Done::Scrubbed(scrub.run(&*disk).await),
                    Job::Remove(names) => Done::Removed(remove(&*disk, &names, &reading).await),
                };
                let _ = done.send(outcome).await; // the log's loop is gone: nobody waits for it
            });
        }
    }
}

/// One of those who read this snapshot is done.
fn end_one(reading: &mut Vec<u64>, index: u64) {
    if let Some(at) = reading.iter().position(|read| *read == index) {
        reading.swap_remove(at);
    }
}

/// Takes the names first, then frees the files a piece at a time: a system that frees hundreds of megabytes at once lets the log wait. A
/// snapshot that is on its way to a peer is freed last, when nobody reads it any more.
async fn remove(
    disk: &impl Disk,
    names: &[String],
    reading: &watch::Sender<Vec<u64>>,
) -> Result<(), StoreError> {
    let mut gone = Vec::new();
    for name in names {
        let to = gone_name(name);
        match disk.rename(name, &to) {
            Ok(()) => gone.push((snapshot::index_of(name), to)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error).doing(|| format!("remove {}", disk.describe(name))),
        }
    }
    disk.sync_directory().await.doing(|| "sync the data directory".to_owned())?;
    let is_read =
        |index: &Option<u64>, reading: &[u64]| index.is_some_and(|at| reading.contains(&at));
    gone.sort_by_key(|(index, _)| is_read(index, &reading.borrow()));
    for (index, name) in &gone {
        let _ = reading.subscribe().wait_for(|reading| !is_read(index, reading)).await; // its sender is here
        let doing = || format!("remove {}", disk.describe(name));
        let mut file = match disk.open(name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue, // its name was taken meanwhile
            opened => opened.doing(doing)?,
        };
        let mut bytes = file.len().doing(doing)?;
        // Who reads it, as a backup may, must not find it cut: then it goes at once.
        while bytes > FREED_AT_ONCE_BYTES && disk.read_for().is_none() {
            bytes -= FREED_AT_ONCE_BYTES;
            file.set_len(bytes).doing(doing)?;
            sleep(FREED_EVERY).await;
        }
        remove_if_there(disk, name)?;
    }
    Ok(())
}

impl<F: File> Publish<F> {
    async fn run(self, disk: &impl Disk<File = F>) -> Published {
        let part = snapshot::own_part_name(self.head.meta.index);
        let outcome = snapshot::finish(disk, self.storage_id, &self.head, self.file, &part).await;
        Published { number: self.number, head: self.head, outcome }
    }
}

impl<F: File> Save<F> {
    async fn run(mut self) -> Saved<F> {
        let outcome = self.fill().await;
        Saved { file: self.file, number: self.number, outcome }
    }

    async fn fill(&mut self) -> Result<Option<(u64, u32)>, StoreError> {
        let doing = |what: &'static str| {
            let described = self.described.clone();
            move || format!("{what} {described}")
        };
        let mut hasher = crc32fast::Hasher::new();
        let (mut bytes, mut unsynced) = (0, 0);
        while let Some(piece) = self.pieces.recv().await {
            hasher.update(&piece.bytes);
            self.file.write_at(&piece.bytes, self.offset + bytes).doing(doing("write"))?;
            bytes += piece.bytes.len() as u64;
            unsynced += piece.bytes.len() as u64;
            if piece.is_last || unsynced >= SYNCED_EVERY_BYTES {
                if !is_planted(Canary::SnapshotUnsynced) {
                    let synced = self.file.sync().await.doing(doing("sync"));
                    synced.map_err(StoreError::made_final)?;
                }
                unsynced = 0;
                yield_now().await; // there is always a further piece, and others have work here, too
            }
            if piece.is_last {
                return Ok(Some((bytes, hasher.finalize())));
            }
        }
        Ok(None)
    }
}

impl<F: File> Load<F> {
    async fn run(self) -> Loaded {
        let Self { index, state, from, pieces, refused } = self;
        let read = match from.await {
            Ok(from) => state.read(from, &pieces).await,
            Err(_) => Ok(false), // its receiver can't be reached
        };
        let is_refused = matches!(read, Ok(false)) && refused.await.is_ok();
        let outcome = if is_refused { state.check().await.map(|()| true) } else { read };
        drop(pieces); // not before: nothing is sent anew from a file that is in doubt
        Loaded { index, outcome }
    }
}

impl<F: File> StateFile<F> {
    /// Hands it on from there; answers whether all of it was read, and is what was written.
    async fn read(&self, from: u64, pieces: &mpsc::Sender<Bytes>) -> Result<bool, StoreError> {
        let mut hasher = crc32fast::Hasher::new();
        let mut at = from;
        while at < self.bytes {
            let piece = self.piece(at)?;
            hasher.update(&piece);
            at += piece.len() as u64;
            if from == 0 && at == self.bytes {
                self.compare(hasher.clone())?;
            }
            if pieces.send(piece.into()).await.is_err() {
                return Ok(false);
            }
        }
        Ok(from == 0)
    }

    /// Reads all of it for nobody: a receiver that went on with what it held can't tell whether that is damaged or the file.
    pub(in crate::storage) async fn check(&self) -> Result<(), StoreError> {
        self.file.forget_cached();
        let (mut hasher, mut at) = (crc32fast::Hasher::new(), 0);
        while at < self.bytes {
            let piece = self.piece(at)?;
            hasher.update(&piece);
            at += piece.len() as u64;
            yield_now().await; // what else is read or written goes on
        }
        self.compare(hasher)
    }

    fn compare(&self, hasher: crc32fast::Hasher) -> Result<(), StoreError> {
        let why = "the state does not match its checksum";
        let damaged = || StoreError::damaged(self.described.clone(), self.offset, why);
        (hasher.finalize() == self.checksum).then_some(()).ok_or_else(damaged)
    }

    /// What stands there in the state.
    fn piece(&self, at: u64) -> Result<Vec<u8>, StoreError> {
        let (offset, length) = (self.offset + at, CHUNK_BYTES.min((self.bytes - at) as usize));
        let piece = read_from(&self.file, offset, length);
        let piece = piece.doing(|| format!("read {}", self.described))?;
        if piece.len() < length {
            let (at, why) = (offset + piece.len() as u64, "it ends too early");
            return Err(StoreError::damaged(self.described.clone(), at, why));
        }
        Ok(piece)
    }
}
