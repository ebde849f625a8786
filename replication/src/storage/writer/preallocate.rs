//! Preallocates the next segment in the background while the current one is in use.
//!
//! A segment is filled with zeroes before use, so that an append is an overwrite that needs no free
//! space and no metadata update. If replies do not wait for syncs, or if each sync covers a lot of
//! data, the space is allocated but not zeroed. In those cases, writing every byte twice would cost
//! more than it saves.
//!
//! Filling a segment at once would use up a small CPU quota, and compete with appends for the disk.
//! The syncer therefore pauses between chunks, unless the log is about to need the segment.

use std::io::ErrorKind;

use tokio::sync::oneshot;

use crate::ports::File;
use crate::storage::error::{IoContext, StoreError};

/// Zeroes are written and synced in chunks that are small enough not to delay appends on the same
/// disk.
const CHUNK_BYTES: u64 = 256 << 10;

/// The state of the next segment.
pub(super) enum SpareSegment {
    None,
    /// The segment is being preallocated.
    Preparing {
        result: oneshot::Receiver<Result<PreallocatedFile, StoreError>>,
        /// The syncer pauses between chunks until this is dropped.
        pacing: Option<oneshot::Receiver<()>>,
    },
    Ready(PreallocatedFile),
}

/// A durable, zero-filled file.
pub(super) struct PreallocatedFile {
    pub(super) file: Box<dyn File>,
    pub(super) bytes: u64,
}

/// A file that is being preallocated.
pub(super) struct Preallocation {
    file: Box<dyn File>,
    /// A second handle to the file, for syncs that no reply waits for.
    background_handle: Option<Box<dyn File>>,
    zeroed: u64,
    bytes: u64,
    /// Whether to allocate the space without zeroing it, if the file system supports that.
    skip_zeroing: bool,
    /// The path, for error messages.
    path: String,
}

impl Preallocation {
    pub(super) fn new(file: Box<dyn File>, bytes: u64, skip_zeroing: bool, path: String) -> Self {
        Self {
            background_handle: file.try_clone().ok(),
            file,
            zeroed: 0,
            bytes,
            skip_zeroing,
            path,
        }
    }

    /// Only allocates the space, for a file that a request is waiting for.
    pub(super) fn without_zeroing(self) -> Self {
        Self { skip_zeroing: true, ..self }
    }

    /// Writes and syncs the next chunk. Returns whether the file is complete. A sync error is
    /// fatal.
    pub(super) async fn step(&mut self) -> Result<bool, StoreError> {
        let operation = || format!("prepare the next segment {}", self.path);
        let file = self.background_handle.as_mut().unwrap_or(&mut self.file);
        let allocated = self.skip_zeroing.then(|| file.allocate(self.bytes));
        self.skip_zeroing = false;
        let chunk_len = match allocated {
            Some(Ok(())) => self.bytes,
            Some(Err(error)) if error.kind() != ErrorKind::Unsupported => {
                return Err(error).context(operation);
            }
            _ => {
                let len = CHUNK_BYTES.min(self.bytes - self.zeroed);
                file.write_zeroes(len, self.zeroed).context(operation)?;
                len
            }
        };
        file.sync().await.context(operation).map_err(StoreError::into_fatal)?;
        self.zeroed += chunk_len;
        Ok(self.zeroed == self.bytes)
    }

    /// Preallocates the whole file.
    pub(super) async fn run(mut self) -> Result<PreallocatedFile, StoreError> {
        while !self.step().await? {}
        Ok(self.finish())
    }

    pub(super) fn finish(self) -> PreallocatedFile {
        PreallocatedFile { file: self.file, bytes: self.bytes }
    }
}
