//! Streams a snapshot from the leader to disk, so that it does not have to fit in memory alongside
//! the state that it replaces.

use bytes::Bytes;
use steadfast_base::canary::{Canary, is_injected};
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;

use crate::storage::error::{IoContext, StoreError};
use crate::storage::format::headers::state_offset;
use crate::storage::read::file::OpenFile;
use crate::storage::read::snapshot::StateReader;
use crate::types::SnapshotMeta;

/// The file is synced after this many bytes, which limits how long a sync can stall a log on the
/// same disk.
pub(super) const SYNC_INTERVAL_BYTES: usize = 512 << 10;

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

/// A job that writes an incoming snapshot to disk.
pub(super) struct ReceiveJob {
    pub(super) number: u64,
    pub(super) incoming: IncomingSnapshot,
    pub(super) file: OpenFile,
}

/// The result of a receive job.
pub(super) struct ReceiveResult {
    pub(super) number: u64,
    pub(super) outcome_tx: oneshot::Sender<ReceiveOutcome>,
    /// Whether the checksum matched, or `None` if the transfer was cancelled.
    pub(super) outcome: Result<Option<bool>, StoreError>,
}

impl ReceiveJob {
    pub(super) async fn run(mut self) -> ReceiveResult {
        let outcome = match self.write_chunks().await {
            // Verify the data by reading it back from disk. The transfer may have taken a long
            // time, and it is the stored bytes that will be installed.
            Ok(true) => {
                let meta = &self.incoming.meta;
                let verified = StateReader::new(self.file, state_offset(meta), meta).verify().await;
                Ok(Some(verified.is_ok() || is_injected(Canary::WrongPrefixResumed)))
            }
            written => written.map(|_| None),
        };
        ReceiveResult { number: self.number, outcome_tx: self.incoming.outcome_tx, outcome }
    }

    /// Returns `false` if the transfer was cancelled.
    async fn write_chunks(&mut self) -> Result<bool, StoreError> {
        let (offset, mut unsynced) = (state_offset(&self.incoming.meta), 0);
        while let Some(chunk) = self.incoming.chunks.recv().await {
            let IncomingChunk::Bytes(at, bytes) = chunk else {
                return self.sync().await.map(|()| true);
            };
            let OpenFile { file, path } = &mut self.file;
            file.write_at(&bytes, offset + at).context(|| format!("write {path}"))?;
            unsynced += bytes.len();
            if unsynced >= SYNC_INTERVAL_BYTES {
                self.sync().await?;
                unsynced = 0;
                yield_now().await; // let other jobs run
            }
        }
        Ok(false)
    }

    async fn sync(&mut self) -> Result<(), StoreError> {
        let synced = self.file.file.sync().await;
        synced.context(|| format!("sync {}", self.file.path)).map_err(StoreError::into_fatal)
    }
}
