//! Streams an RDB file to a client for SYNC. The file is generated from a snapshot, only as fast as
//! the client reads it.

use std::io;
use std::path::Path;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;

use super::budget::Account;
use crate::redis_format::{RdbCompatibility, RdbFileKind, SnapshotConverter};

/// Bytes of the snapshot to convert before yielding to other clients.
const STEP_BYTES: usize = 32 << 10;
/// The memory used by a dump, excluding the value being converted. Most of it is snapshot
/// read-ahead.
pub(crate) const DUMP_BYTES: usize = 2 << 20;
/// Idle timeout for a client that is receiving a dump. The snapshot stays on disk until the
/// transfer ends.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(60);

/// An error that aborts a dump. The client can tell that the dump failed because the end mark is
/// missing.
#[derive(Debug, thiserror::Error)]
pub(super) enum DumpError {
    #[error("this node does not have enough free memory to convert a large value")]
    NoMemory,
    #[error(transparent)]
    Convert(#[from] io::Error),
    #[error("the snapshot ended unexpectedly")]
    Incomplete,
}

/// A dump that is being sent.
#[derive(Debug)]
pub(crate) struct Dump {
    chunks: mpsc::Receiver<Bytes>,
    converter: SnapshotConverter,
    /// Snapshot bytes that were received but not yet converted.
    unread: Bytes,
    /// Marks the end of the file, because its length is not known in advance.
    end_mark: String,
}

impl Dump {
    /// Temporary files are created in `dir`. Without it, their contents are charged to the client.
    pub(crate) fn new(
        chunks: mpsc::Receiver<Bytes>,
        reads: RdbCompatibility,
        end_mark: String,
        dir: Option<&Path>,
    ) -> Self {
        let converter = SnapshotConverter::new(RdbFileKind::Backup, reads, dir);
        Self { chunks, converter, unread: Bytes::new(), end_mark }
    }

    /// Returns the line that precedes the file.
    pub(super) fn header(&self) -> String {
        format!("$EOF:{}\r\n", self.end_mark)
    }

    /// Writes the next part of the dump into `out`. Returns false when the dump is complete.
    pub(super) fn poll_more(
        &mut self,
        context: &mut Context<'_>,
        out: &mut Vec<u8>,
        account: &Account,
    ) -> Poll<Result<bool, DumpError>> {
        if !self.converter.has_output() {
            if self.unread.is_empty() {
                let Some(chunk) = ready!(self.chunks.poll_recv(context)) else {
                    return Poll::Ready(self.end(out));
                };
                self.unread = chunk;
            }
            let chunk = self.unread.split_to(self.unread.len().min(STEP_BYTES));
            // A value is buffered whole and then copied into the output, so it counts twice.
            let buffered = self.converter.buffered_bytes() + chunk.len();
            if !account.set_session(DUMP_BYTES + 2 * buffered) {
                return Poll::Ready(Err(DumpError::NoMemory));
            }
            self.converter.decode(&chunk)?;
        }
        self.converter.step(out)?;
        Poll::Ready(Ok(true))
    }

    fn end(&mut self, out: &mut Vec<u8>) -> Result<bool, DumpError> {
        if !self.converter.finish(out) {
            return Err(DumpError::Incomplete);
        }
        out.extend_from_slice(self.end_mark.as_bytes());
        Ok(false)
    }
}
