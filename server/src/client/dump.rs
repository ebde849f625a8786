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
/// The most bytes to add to the output at once. A client with much output can be disconnected.
const OUTPUT_BYTES_MAX: usize = 256 << 10;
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
    /// Converted bytes that the client has not been given yet.
    unsent: Bytes,
    has_disk: bool,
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
        Self {
            chunks,
            converter,
            unread: Bytes::new(),
            unsent: Bytes::new(),
            has_disk: dir.is_some(),
            end_mark,
        }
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
        if self.unsent.is_empty() && !self.converter.has_output() {
            if self.unread.is_empty() {
                let Some(chunk) = ready!(self.chunks.poll_recv(context)) else {
                    return Poll::Ready(self.end(out));
                };
                self.unread = chunk;
            }
            let chunk = self.unread.split_to(self.unread.len().min(STEP_BYTES));
            // A value is buffered whole and then copied into the output, so it counts twice.
            let buffered = self.converter.buffered_bytes() + chunk.len();
            // A backup must work for every stored value. As during SAVE, the node spills to its
            // disk if one value needs more memory than is free.
            let charged_max =
                if self.has_disk { account.budget().own_usable() / 4 } else { usize::MAX };
            if !account.set_dump(DUMP_BYTES + charged_max.min(2 * buffered)) {
                return Poll::Ready(Err(DumpError::NoMemory));
            }
            self.converter.decode(&chunk)?;
        }
        if self.unsent.is_empty() {
            let mut converted = Vec::new();
            self.converter.step(&mut converted)?;
            self.unsent = converted.into();
        }
        out.extend_from_slice(&self.unsent.split_to(self.unsent.len().min(OUTPUT_BYTES_MAX)));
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
