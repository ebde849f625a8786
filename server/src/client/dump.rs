//! An RDB file that a connection sends instead of replies (SYNC). It is converted from a snapshot as fast as the client reads it.

use std::io;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;

use super::budget::Account;
use crate::redis_format::{Converter, FileKind, Reads};

/// Bytes of a snapshot that are rewritten before other clients have their turn.
const STEP_BYTES: usize = 32 << 10;
/// The memory of a dump without the value that it is converting: mostly chunks of the snapshot that were read ahead.
pub(crate) const DUMP_BYTES: usize = 2 << 20;
/// How long a client may read nothing of a dump. While it reads, the snapshot stays on the disk.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(60);

/// Why a dump ends early. Its client sees that the end mark is missing.
#[derive(Debug, thiserror::Error)]
pub(super) enum DumpError {
    #[error("this node does not have enough free memory to convert a large value")]
    NoMemory,
    #[error(transparent)]
    Convert(#[from] io::Error),
    #[error("the snapshot could not be read to its end")]
    Incomplete,
}

/// A dump that is being sent.
#[derive(Debug)]
pub(crate) struct Dump {
    pieces: mpsc::Receiver<Bytes>,
    converter: Converter,
    /// What has come of the snapshot and was not read.
    rest: Bytes,
    /// The bytes of the snapshot that were read since the last complete key.
    pending_bytes: usize,
    /// Stands at the end: the length is not known before.
    end_mark: String,
}

impl Dump {
    pub(crate) fn new(pieces: mpsc::Receiver<Bytes>, reads: Reads, end_mark: String) -> Self {
        let converter = Converter::new(FileKind::Backup, reads, None);
        Self { pieces, converter, rest: Bytes::new(), pending_bytes: 0, end_mark }
    }

    /// The line that precedes the file.
    pub(super) fn header(&self) -> String {
        format!("$EOF:{}\r\n", self.end_mark)
    }

    /// Writes the next part of the dump into `out`. Returns false at its end.
    pub(super) fn poll_more(
        &mut self,
        context: &mut Context<'_>,
        out: &mut Vec<u8>,
        account: &Account,
    ) -> Poll<Result<bool, DumpError>> {
        if self.rest.is_empty() {
            let Some(piece) = ready!(self.pieces.poll_recv(context)) else {
                return Poll::Ready(self.end(out));
            };
            self.rest = piece;
        }
        let piece = self.rest.split_to(self.rest.len().min(STEP_BYTES));
        self.pending_bytes += piece.len();
        // A value that has no output yet is held as a whole, and then copied into the output.
        if !account.set_session(DUMP_BYTES + 2 * self.pending_bytes) {
            return Poll::Ready(Err(DumpError::NoMemory));
        }
        let written = out.len();
        self.converter.feed(&piece, out)?;
        if out.len() > written {
            self.pending_bytes = STEP_BYTES; // the next value may have begun
        }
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
