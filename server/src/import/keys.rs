//! Packs keys into `LOAD KEYS` and `LOAD PART` commands, and counts what the target replies.

use steadfast_core::base::error::Code;
use steadfast_core::base::reply::Reply;
use steadfast_core::rdb::ValuePart;
use steadfast_core::state::load::{LoadMode, LoadOutcome, PartKind, RecordBatch};

use super::ImportError;
use super::report::{ImportStats, describe_key};
use crate::redis_format::RdbEntry;

/// The most data in one command. A larger request would be split into several proposals, for which
/// a full node evicts keys.
const COMMAND_BYTES_MAX: usize = 192 << 10;
/// The most keys in one command, so that it delays other clients by about a millisecond.
const COMMAND_KEYS_MAX: usize = 1024;

/// A command that stores keys.
#[derive(Debug)]
pub(super) struct LoadCommand {
    /// The arguments before the records, separated by spaces.
    head: String,
    records: Vec<u8>,
    db: u64,
    keys: usize,
    has_queues: bool,
    /// Whether more commands belong to the same key.
    is_unfinished: bool,
}

impl LoadCommand {
    pub(super) fn argv(&self) -> Vec<&[u8]> {
        self.head.split(' ').map(str::as_bytes).chain([&self.records[..]]).collect()
    }
}

/// Builds the commands for the keys of one database at a time.
#[derive(Debug)]
pub(super) struct KeyPacker {
    mode: LoadMode,
    excess: i64,
    batch: RecordBatch,
    db: u64,
    keys: usize,
    bytes: usize,
    has_queues: bool,
    next_part: u64,
}

impl KeyPacker {
    /// `excess` is the number of bytes by which the target may exceed its limit.
    pub(super) fn new(mode: LoadMode, excess: i64) -> Self {
        let batch = RecordBatch::default();
        Self { mode, excess, batch, db: 0, keys: 0, bytes: 0, has_queues: true, next_part: 0 }
    }

    /// Returns whether `entry` is sent with [`Self::parts`] instead of [`Self::push`].
    pub(super) fn is_large(entry: &RdbEntry) -> bool {
        entry.part != ValuePart::Whole || entry.payload.len() > COMMAND_BYTES_MAX
    }

    /// Adds a key to the batch. Returns the previous batch if it is full.
    pub(super) fn push(&mut self, entry: &RdbEntry) -> Option<LoadCommand> {
        let bytes = entry.key.len() + entry.decoded_bytes;
        let is_full = self.keys == COMMAND_KEYS_MAX || self.bytes + bytes > COMMAND_BYTES_MAX;
        let full = if is_full { self.take() } else { None };
        self.batch.push(&entry.header(), &entry.payload);
        (self.db, self.keys, self.bytes) = (entry.db, self.keys + 1, self.bytes + bytes);
        self.has_queues &= entry.is_queue;
        full
    }

    /// Takes the batch, unless it is empty.
    pub(super) fn take(&mut self) -> Option<LoadCommand> {
        self.bytes = 0;
        Some(std::mem::take(&mut self.keys)).filter(|keys| *keys > 0).map(|keys| LoadCommand {
            head: format!("LOAD KEYS {} {}", self.mode.name(), self.excess),
            records: self.batch.take(),
            db: self.db,
            keys,
            has_queues: std::mem::replace(&mut self.has_queues, true),
            is_unfinished: false,
        })
    }

    /// Returns the commands for a large value, or for one part of it.
    pub(super) fn parts<'e>(
        &mut self,
        entry: &'e RdbEntry,
    ) -> impl Iterator<Item = LoadCommand> + use<'e> {
        let (chunks, mode, excess) =
            (entry.payload.chunks(COMMAND_BYTES_MAX), self.mode.name(), self.excess);
        let first = if entry.part.is_first() { 0 } else { self.next_part };
        let end = first + chunks.len() as u64;
        self.next_part = end;
        chunks.zip(first..).map(move |(chunk, number)| {
            let kind = match (number + 1 == end, entry.part.is_last()) {
                (false, _) => PartKind::Chunk,
                (true, false) => PartKind::More,
                (true, true) => PartKind::Last,
            };
            let mut batch = RecordBatch::default();
            batch.push(&entry.header(), chunk);
            LoadCommand {
                head: format!("LOAD PART {mode} {excess} {number} {}", kind.name()),
                records: batch.take(),
                db: entry.db,
                keys: 1,
                has_queues: entry.is_queue,
                is_unfinished: kind != PartKind::Last,
            }
        })
    }
}

/// Counts each key once, from the replies to the commands in order.
#[derive(Debug, Default)]
pub(super) struct OutcomeCounter {
    /// Whether the target has refused an earlier part of the current key.
    is_refused: bool,
}

impl OutcomeCounter {
    pub(super) fn count(
        &mut self,
        command: &LoadCommand,
        reply: &Reply<'_>,
        stats: &mut ImportStats,
    ) -> Result<(), ImportError> {
        let name = |position| {
            let key = RecordBatch::keys(&command.records).nth(position);
            describe_key(key.expect("there is one outcome per record"), command.db)
        };
        let outcomes = match reply {
            Reply::Bulk(outcomes) if outcomes.len() == command.keys => &outcomes[..],
            Reply::Error(error) if error.code() == Some(Code::OutOfMemory) => {
                &vec![LoadOutcome::NoRoom as u8; command.keys]
            }
            Reply::Error(error) => {
                return Err(ImportError::refused(format!("`{}`", name(0)), error));
            }
            _ => return Err(ImportError::Protocol),
        };
        let is_undo = stats.unrecorded_queues.is_some();
        let mut queues =
            RecordBatch::keys(if is_undo && command.has_queues { &command.records } else { &[] });
        for (position, byte) in outcomes.iter().enumerate() {
            let queue = queues.next();
            let outcome = LoadOutcome::from_byte(*byte).ok_or(ImportError::Protocol)?;
            let is_decided = !command.is_unfinished || outcome != LoadOutcome::Stored;
            if is_decided && !self.is_refused {
                stats.record_outcome(outcome, command.has_queues, || name(position));
                if let Some(key) = queue {
                    stats.record_queue(outcome, command.db, key);
                }
            }
            self.is_refused = command.is_unfinished && (self.is_refused || is_decided);
        }
        Ok(())
    }
}
