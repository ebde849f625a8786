//! Streams a snapshot from the leader to disk, so that it does not have to fit in memory alongside
//! the state that it replaces.

use bytes::Bytes;
use steadfast_base::canary::{Canary, is_injected};
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;

use super::worker::StateFile;
use crate::storage::{IoContext, StoreError};
use crate::types::SnapshotMeta;

/// The file is synced after this many bytes, which limits how long a sync can stall a log on the
/// same disk.
const SYNC_INTERVAL_BYTES: usize = 512 << 10;

/// A snapshot that is being received from the leader.
#[derive(Debug)]
pub struct IncomingSnapshot {
    /// The snapshot's metadata.
    pub meta: SnapshotMeta,
    /// The chunks of the state, in order. Dropping the sender before the end cancels the transfer.
    pub chunks: mpsc::Receiver<IncomingChunk>,
    /// Reports the outcome of the transfer.
    pub outcome_tx: oneshot::Sender<ReceiveOutcome>,
}

/// A message in the stream of an incoming snapshot.
#[derive(Debug)]
pub enum IncomingChunk {
    /// An offset in the state and the bytes at that offset. A range may be sent twice.
    Bytes(u64, Bytes),
    /// The end of the stream.
    End,
}

/// The outcome of receiving a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReceiveOutcome {
    /// The snapshot is verified and stored on disk under this number.
    Stored(u64),
    /// The snapshot failed checksum verification.
    Damaged,
    /// There is not enough disk space for the snapshot.
    NoSpace,
}

/// Returns the temporary name of a received snapshot that is not installed yet. The next startup
/// removes such files.
pub(in crate::storage) fn temp_name(number: u64) -> String {
    format!("received-{number}.part")
}

/// A job that writes an incoming snapshot to disk.
pub(in crate::storage) struct ReceiveJob {
    pub(in crate::storage) number: u64,
    pub(in crate::storage) incoming: IncomingSnapshot,
    pub(in crate::storage) state: StateFile,
}

/// The result of a receive job.
pub(in crate::storage) struct ReceiveResult {
    pub(in crate::storage) number: u64,
    pub(in crate::storage) outcome_tx: oneshot::Sender<ReceiveOutcome>,
    /// Whether the checksum matched, or `None` if the transfer was cancelled.
    pub(in crate::storage) outcome: Result<Option<bool>, StoreError>,
}

impl ReceiveJob {
    pub(in crate::storage) async fn run(mut self) -> ReceiveResult {
        let outcome = self.write_chunks().await;
        ReceiveResult { number: self.number, outcome_tx: self.incoming.outcome_tx, outcome }
    }

    async fn write_chunks(&mut self) -> Result<Option<bool>, StoreError> {
        let mut unsynced = 0;
        while let Some(chunk) = self.incoming.chunks.recv().await {
            let IncomingChunk::Bytes(at, bytes) = chunk else {
                self.sync().await?;
                // Verify the data by reading it back from disk. The transfer may have taken a long
                // time, and it is the stored bytes that will be installed.
                let is_valid = self.state.check().await.is_ok();
                return Ok(Some(is_valid || is_injected(Canary::WrongPrefixResumed)));
            };
            let StateFile { file, offset, path, .. } = &mut self.state;
            file.write_at(&bytes, *offset + at).context(|| format!("write {path}"))?;
            unsynced += bytes.len();
            if unsynced >= SYNC_INTERVAL_BYTES {
                self.sync().await?;
                unsynced = 0;
                yield_now().await; // let other jobs run
            }
        }
        Ok(None)
    }

    async fn sync(&mut self) -> Result<(), StoreError> {
        let synced = self.state.file.sync().await;
        synced.context(|| format!("sync {}", self.state.path)).map_err(StoreError::into_fatal)
    }
}
