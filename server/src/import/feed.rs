//! From the thread that reads a Redis's data to the task that writes them: steps in batches. Few are under way at once, so that memory
//! holds no more than some values, however fast one side is.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::mpsc;

use super::ImportError;
use crate::redis_format::{Files, Input, Item, RdbReader, ReadError, next_command};

/// Bytes of a batch; the last step may go beyond.
const BATCH_BYTES: usize = 256 << 10;
/// What a step takes besides its bytes.
const STEP_OVERHEAD_BYTES: usize = 64;
/// Batches that wait to be written.
const BATCHES_WAITING_MAX: usize = 2;

/// One thing to do.
#[derive(Debug)]
pub enum Step {
    /// Something of an RDB file.
    Item(Item),
    /// A command, and the place in the stream behind it.
    Command(Vec<Vec<u8>>, u64),
    /// The state as it was at the beginning has come whole; the commands that follow begin at this place of the stream.
    Copied(u64),
    /// Something that a person should know.
    Note(String),
}

impl Step {
    fn bytes(&self) -> usize {
        STEP_OVERHEAD_BYTES
            + match self {
                Self::Item(Item::Key(entry)) => entry.key.len() + entry.payload.len(),
                Self::Command(words, _) => {
                    words.iter().map(|word| word.len() + STEP_OVERHEAD_BYTES).sum()
                }
                _ => 0,
            }
    }
}

/// Why reading ends before its end.
#[derive(Debug)]
pub enum Stop {
    /// Nobody wants more.
    Gone,
    /// The source cannot be read.
    Failed(ImportError),
}

/// What comes out: batches of steps, and in the end why there are no more, unless all is well.
pub type Batches = mpsc::Receiver<Result<Vec<Step>, ImportError>>;

/// Where steps go in.
pub struct Feed {
    sender: mpsc::Sender<Result<Vec<Step>, ImportError>>,
    batch: Vec<Step>,
    bytes: usize,
    /// Bytes of the files that have been read.
    read: Arc<AtomicU64>,
}

impl Feed {
    /// Adds a step to the current batch, and sends the batch when it is full.
    pub fn push(&mut self, step: Step) -> Result<(), Stop> {
        self.bytes += step.bytes();
        self.batch.push(step);
        if self.bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    /// Hands over what there is.
    pub fn flush(&mut self) -> Result<(), Stop> {
        self.bytes = 0;
        if self.batch.is_empty() {
            return Ok(());
        }
        let batch = std::mem::take(&mut self.batch);
        self.sender.blocking_send(Ok(batch)).map_err(|_| Stop::Gone)
    }
}

/// Starts a thread that reads.
pub fn start(
    read: Arc<AtomicU64>,
    work: impl FnOnce(&mut Feed) -> Result<(), Stop> + Send + 'static,
) -> Result<Batches, ImportError> {
    let (sender, batches) = mpsc::channel(BATCHES_WAITING_MAX);
    let thread = move || {
        let mut feed = Feed { sender, batch: Vec::new(), bytes: 0, read };
        let ended = work(&mut feed).and_then(|()| feed.flush());
        if let Err(Stop::Failed(why)) = ended {
            // What came before it is written all the same; if nobody takes this either, nobody asks.
            let _ = feed.flush();
            let _ = feed.sender.blocking_send(Err(why));
        }
    };
    let started = std::thread::Builder::new().name("steadfast-read".to_owned()).spawn(thread);
    started.map_err(ImportError::Thread)?;
    Ok(batches)
}

/// Reads files to their end.
pub(super) fn read_files(files: &Files, feed: &mut Feed) -> Result<(), Stop> {
    let mut before = 0;
    for (at, path) in files.paths.iter().enumerate() {
        let is_last = at + 1 == files.paths.len();
        let failed = |source| Stop::Failed(ImportError::Read { path: path.clone(), source });
        let file = File::open(path).map_err(|error| failed(ReadError::Io(error)))?;
        let mut input = Input::new(file, 0);
        if !files.has_commands || matches!(input.peek().map_err(failed)?, Some(b'R' | b'V')) {
            let mut rdb = RdbReader::new(&mut input).map_err(failed)?;
            while let Some(item) = rdb.next_item().map_err(failed)? {
                feed.push(Step::Item(item))?;
                feed.read.store(before + rdb.at(), Ordering::Relaxed);
            }
        }
        if !files.has_commands
            && let Some(next) = input.peek().map_err(failed)?
        {
            let (shown, at) = (path.display(), input.at());
            if next != b'*' {
                let note = format!(
                    "{shown} has bytes after its end, from byte {at} on. Like Redis, this import ignores them"
                );
                return feed.push(Step::Note(note));
            }
            return Err(Stop::Failed(ImportError::CommandsAfterRdb { path: path.clone(), at }));
        }
        read_commands(&mut input, path, is_last, before, feed)?;
        before += input.at();
    }
    Ok(())
}

/// Reads the commands of an append-only file. A server that was killed leaves a part of one at the end of the last file: it was never
/// acknowledged as durable, and is passed over as Redis does it (`aof-load-truncated`).
fn read_commands(
    input: &mut Input<File>,
    path: &Path,
    is_last: bool,
    before: u64,
    feed: &mut Feed,
) -> Result<(), Stop> {
    loop {
        match next_command(input) {
            Ok(Some(words)) => feed.push(Step::Command(words, 0))?,
            Ok(None) => return Ok(()),
            Err(ReadError::Ended { at }) if is_last => {
                let cut = input.at() - at;
                return feed.push(Step::Note(format!(
                    "{} ends in the middle of a command, as it does when Redis was killed: its last {cut} bytes, from byte {at} on, are \
                     passed over",
                    path.display()
                )));
            }
            Err(source) => {
                return Err(Stop::Failed(ImportError::Read { path: path.into(), source }));
            }
        }
        feed.read.store(before + input.at(), Ordering::Relaxed);
    }
}
