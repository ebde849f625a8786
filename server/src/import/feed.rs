//! The channel from the thread that reads Redis data to the task that writes it. Steps are sent in
//! batches. Only a few batches are in flight, so memory use is bounded regardless of the speed of
//! either side.

use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::mpsc;

use super::ImportError;
use crate::redis_format::{InputReader, RdbItem, RdbReader, ReadError, RedisFiles, next_command};

/// Target size of a batch in bytes. The last step may exceed it.
const BATCH_BYTES: usize = 256 << 10;
/// Estimated memory overhead per step, excluding its data.
const STEP_OVERHEAD_BYTES: usize = 64;
/// Maximum number of batches waiting to be written.
const BATCHES_WAITING_MAX: usize = 2;

/// One unit of work in an import.
#[derive(Debug)]
pub enum ImportStep {
    /// An item from an RDB file.
    Item(RdbItem),
    /// A command, and the stream offset just after it.
    Command(Vec<Vec<u8>>, u64),
    /// The initial snapshot is complete. The commands that follow start at this stream offset.
    SnapshotEnd(u64),
    /// A message for the operator.
    Notice(String),
}

impl ImportStep {
    fn bytes(&self) -> usize {
        STEP_OVERHEAD_BYTES
            + match self {
                Self::Item(RdbItem::Key(entry)) => entry.key.len() + entry.payload.len(),
                Self::Command(args, _) => {
                    args.iter().map(|arg| arg.len() + STEP_OVERHEAD_BYTES).sum()
                }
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
    bytes_total: u64,
}

impl Batches {
    /// Returns the next batch of steps, the error that has ended the reading, or `None` at the end.
    pub async fn recv(&mut self) -> Option<Result<Vec<ImportStep>, ImportError>> {
        self.receiver.recv().await
    }

    /// Returns how much of the source has been read, if its size is known.
    pub(super) fn percent_read(&self) -> Option<u64> {
        (self.bytes_read.load(Ordering::Relaxed) * 100).checked_div(self.bytes_total)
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
    /// Creates a feed for a source of `bytes_total` bytes. 0 means that the size is unknown.
    pub(crate) fn new(bytes_total: u64) -> (Self, Batches) {
        let (sender, receiver) = mpsc::channel(BATCHES_WAITING_MAX);
        let feed = Self { sender, batch: Vec::new(), bytes: 0, bytes_read: Arc::default() };
        let batches = Batches { receiver, bytes_read: Arc::clone(&feed.bytes_read), bytes_total };
        (feed, batches)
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

/// Reads all files into the feed.
pub(crate) fn read_files<R: Read>(
    files: &RedisFiles,
    open: impl Fn(&Path) -> io::Result<R>,
    feed: &mut Feed,
) -> Result<(), FeedError> {
    let mut base_offset = 0;
    for (at, path) in files.paths.iter().enumerate() {
        let is_last = at + 1 == files.paths.len();
        let failed = |source| FeedError::Failed(ImportError::Read { path: path.clone(), source });
        let file = open(path).map_err(|error| failed(ReadError::Io(error)))?;
        let mut input = InputReader::new(file, 0);
        if !files.has_commands || matches!(input.peek().map_err(failed)?, Some(b'R' | b'V')) {
            let mut rdb = RdbReader::new(&mut input).map_err(failed)?;
            while let Some(item) = rdb.next_item().map_err(failed)? {
                feed.push(ImportStep::Item(item))?;
                feed.bytes_read.store(base_offset + rdb.offset(), Ordering::Relaxed);
            }
        }
        if !files.has_commands
            && let Some(next) = input.peek().map_err(failed)?
        {
            let (shown, at) = (path.display(), input.offset());
            if next != b'*' {
                let note = format!(
                    "{shown} has trailing bytes, starting at byte {at}. Like Redis, this import \
                     ignores them"
                );
                return feed.push(ImportStep::Notice(note));
            }
            return Err(FeedError::Failed(ImportError::CommandsAfterRdb {
                path: path.clone(),
                at,
            }));
        }
        read_commands(&mut input, path, is_last, base_offset, feed)?;
        base_offset += input.offset();
    }
    Ok(())
}

/// Reads the commands of an append-only file. If Redis was killed, the last file may end with a
/// partial command. That command was never acknowledged as durable, so it is skipped, as Redis does
/// with `aof-load-truncated`.
fn read_commands(
    input: &mut InputReader<impl Read>,
    path: &Path,
    is_last: bool,
    base_offset: u64,
    feed: &mut Feed,
) -> Result<(), FeedError> {
    loop {
        match next_command(input) {
            Ok(Some(args)) => feed.push(ImportStep::Command(args, 0))?,
            Ok(None) => return Ok(()),
            Err(ReadError::Truncated { offset }) if is_last => {
                let skipped_bytes = input.offset() - offset;
                return feed.push(ImportStep::Notice(format!(
                    "{} ends in the middle of a command, probably because Redis was killed. \
                     Skipping its last {skipped_bytes} bytes, starting at byte {offset}",
                    path.display()
                )));
            }
            Err(source) => {
                return Err(FeedError::Failed(ImportError::Read { path: path.into(), source }));
            }
        }
        feed.bytes_read.store(base_offset + input.offset(), Ordering::Relaxed);
    }
}
