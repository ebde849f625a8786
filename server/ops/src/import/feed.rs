//! The channel from the thread that reads Redis data to the task that writes it. Steps are sent in
//! batches. Only a few batches are in flight, so memory use is bounded regardless of the speed of
//! either side.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use steadfast_core::state::load::LoadRoom;
use steadfast_server::redis_format::RdbItem;
use tokio::sync::mpsc;

use super::ImportError;

/// Target size of a batch in bytes. The last step may exceed it.
const BATCH_BYTES: usize = 256 << 10;
/// Estimated memory overhead per argument, excluding its data.
const ARGUMENT_BYTES: usize = 64;
/// Maximum number of batches waiting to be written.
const BATCHES_WAITING_MAX: usize = 2;

/// One unit of work in an import.
#[derive(Debug, Clone)]
pub enum ImportStep {
    /// An item from an RDB file.
    Item(RdbItem),
    /// The memory that the following keys may use.
    Room(LoadRoom),
    /// A command, and the stream offset just after it.
    Command(Vec<Vec<u8>>, u64),
    /// The initial snapshot is complete. The commands that follow start at this stream offset.
    SnapshotEnd(u64),
    /// A message for the operator.
    Notice(String),
}

impl ImportStep {
    fn bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Item(RdbItem::Key(entry)) => entry.key.len() + entry.payload.capacity(),
                Self::Command(args, _) => args.iter().map(|arg| arg.len() + ARGUMENT_BYTES).sum(),
                _ => 0,
            }
    }
}

/// The reason why reading stopped early.
#[derive(Debug)]
pub enum FeedError {
    /// The receiver was dropped.
    Closed,
    /// The source cannot be read.
    Failed(ImportError),
}

/// The receiving end of a feed.
pub struct Batches {
    receiver: mpsc::Receiver<Result<Vec<ImportStep>, ImportError>>,
    bytes_read: Arc<AtomicU64>,
}

impl Batches {
    /// Returns the next batch of steps, the error that has ended the reading, or `None` at the end.
    pub async fn recv(&mut self) -> Option<Result<Vec<ImportStep>, ImportError>> {
        self.receiver.recv().await
    }

    /// Returns the number of bytes that have been read from files.
    pub(super) fn bytes_read(&self) -> u64 {
        self.bytes_read.load(Ordering::Relaxed)
    }
}

/// The sending end of a feed.
pub struct Feed {
    sender: mpsc::Sender<Result<Vec<ImportStep>, ImportError>>,
    batch: Vec<ImportStep>,
    bytes: usize,
    /// Number of file bytes read so far.
    bytes_read: Arc<AtomicU64>,
}

impl Feed {
    pub(crate) fn new() -> (Self, Batches) {
        let (sender, receiver) = mpsc::channel(BATCHES_WAITING_MAX);
        let feed = Self { sender, batch: Vec::new(), bytes: 0, bytes_read: Arc::default() };
        let batches = Batches { receiver, bytes_read: Arc::clone(&feed.bytes_read) };
        (feed, batches)
    }

    /// Returns a function that counts the bytes that are read from files.
    pub(crate) fn byte_counter(&self) -> impl Fn(u64) + use<> {
        let total = Arc::clone(&self.bytes_read);
        move |bytes| _ = total.fetch_add(bytes, Ordering::Relaxed)
    }

    /// Sends the remaining steps, followed by the error if reading has failed.
    pub(crate) fn finish(mut self, result: Result<(), FeedError>) {
        // If the receiver is gone, the steps and the error can be dropped.
        let _ = self.flush();
        if let Err(FeedError::Failed(error)) = result {
            let _ = self.sender.blocking_send(Err(error));
        }
    }

    /// Adds a step to the current batch, and sends the batch when it is full.
    ///
    /// # Errors
    /// The receiver was dropped.
    pub fn push(&mut self, step: ImportStep) -> Result<(), FeedError> {
        self.bytes += step.bytes();
        self.batch.push(step);
        if self.bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    /// Sends the current batch, if it is not empty.
    ///
    /// # Errors
    /// The receiver was dropped.
    pub fn flush(&mut self) -> Result<(), FeedError> {
        self.bytes = 0;
        if self.batch.is_empty() {
            return Ok(());
        }
        let batch = std::mem::take(&mut self.batch);
        self.sender.blocking_send(Ok(batch)).map_err(|_| FeedError::Closed)
    }
}
