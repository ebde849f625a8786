//! The state of a leader's snapshot goes to the disk as it comes: memory need not hold it beside the state that it replaces.

use bytes::Bytes;
use steadfast_core::base::canary::{Canary, is_planted};
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;

use super::worker::StateFile;
use crate::ports::File;
use crate::storage::{Doing, StoreError};
use crate::types::SnapshotMeta;

/// Bytes after which the file is synced: a log on the same disk is held up by no more at a time.
const SYNCED_EVERY_BYTES: usize = 512 << 10;

/// A state that comes, in the order in which it does.
#[derive(Debug)]
pub struct Arrival {
    /// What it is.
    pub meta: SnapshotMeta,
    /// Its bytes. Who drops the other end before the last of them gives it up.
    pub parts: mpsc::Receiver<Part>,
    /// Hears what became of it.
    pub verdict: oneshot::Sender<Verdict>,
}

/// Some bytes of a state.
#[derive(Debug)]
pub enum Part {
    /// These, from there on. Some may come twice.
    Bytes(u64, Bytes),
    /// All are there.
    End,
}

/// What became of a state that has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// It is on the disk, under this number, as it was sent.
    Whole(u64),
    /// It is not what was sent.
    Damaged,
    /// There is no room for it.
    NoRoom,
}

/// The name of a state that has no snapshot's name yet. The next start removes it.
pub(in crate::storage) fn name(number: u64) -> String {
    format!("received-{number}.part")
}

/// Writes it.
pub(in crate::storage) struct Receive<F> {
    pub(in crate::storage) number: u64,
    pub(in crate::storage) arrival: Arrival,
    pub(in crate::storage) state: StateFile<F>,
}

/// How that ended.
pub(in crate::storage) struct Received {
    pub(in crate::storage) number: u64,
    pub(in crate::storage) verdict: oneshot::Sender<Verdict>,
    /// Whether it is what was sent; none if it was given up.
    pub(in crate::storage) outcome: Result<Option<bool>, StoreError>,
}

impl<F: File> Receive<F> {
    pub(in crate::storage) async fn run(mut self) -> Received {
        let outcome = self.fill().await;
        Received { number: self.number, verdict: self.arrival.verdict, outcome }
    }

    async fn fill(&mut self) -> Result<Option<bool>, StoreError> {
        let mut unsynced = 0;
        while let Some(part) = self.arrival.parts.recv().await {
            let Part::Bytes(at, bytes) = part else {
                self.sync().await?;
                // From the disk: it may have lain there for long, and there it has to be right.
                let is_whole = self.state.check().await.is_ok();
                return Ok(Some(is_whole || is_planted(Canary::AnyBeginningTaken)));
            };
            let StateFile { file, offset, described, .. } = &mut self.state;
            file.write_at(&bytes, *offset + at).doing(|| format!("write {described}"))?;
            unsynced += bytes.len();
            if unsynced >= SYNCED_EVERY_BYTES {
                self.sync().await?;
                unsynced = 0;
                yield_now().await; // others have work here, too
            }
        }
        Ok(None)
    }

    async fn sync(&mut self) -> Result<(), StoreError> {
        let synced = self.state.file.sync().await;
        synced.doing(|| format!("sync {}", self.state.described)).map_err(StoreError::made_final)
    }
}
