//! Packs keys into `LOAD KEYS` and `LOAD PART` commands.

use steadfast_core::rdb::ValuePart;
use steadfast_core::state::load::{LoadRoom, PartKind, RecordBatch};

use steadfast_server::redis_format::RdbEntry;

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
    pub(super) records: Vec<u8>,
    pub(super) db: u64,
    pub(super) room: LoadRoom,
    pub(super) keys: usize,
    /// The size of the keys and values after decompression.
    pub(super) decoded_bytes: usize,
    /// Whether more commands belong to the same key.
    pub(super) is_unfinished: bool,
}

impl LoadCommand {
    pub(super) fn argv(&self) -> Vec<&[u8]> {
        self.head.split(' ').map(str::as_bytes).chain([&self.records[..]]).collect()
    }
}

/// Builds the commands for the keys of one database at a time.
#[derive(Debug, Default)]
pub(super) struct KeyPacker {
    room: LoadRoom,
    batch: RecordBatch,
    db: u64,
    keys: usize,
    bytes: usize,
    next_part: u64,
}

impl KeyPacker {
    pub(super) fn new(room: LoadRoom) -> Self {
        Self { room, ..Self::default() }
    }

    pub(super) const fn room(&self) -> LoadRoom {
        self.room
    }

    /// Returns whether `entry` is sent with [`Self::parts`] instead of [`Self::push`].
    pub(super) fn is_large(entry: &RdbEntry) -> bool {
        entry.part != ValuePart::Whole || entry.payload.len() > COMMAND_BYTES_MAX
    }

    /// Adds a key to the batch. Returns the previous batch if it is full.
    pub(super) fn push(&mut self, entry: &RdbEntry) -> Option<LoadCommand> {
        let bytes = entry.key.len() + entry.decoded_bytes + entry.removed.len();
        let is_full = self.keys == COMMAND_KEYS_MAX || self.bytes + bytes > COMMAND_BYTES_MAX;
        let full = if is_full { self.take() } else { None };
        self.batch.push(&entry.header(), &entry.payload);
        (self.db, self.keys, self.bytes) = (entry.db, self.keys + 1, self.bytes + bytes);
        full
    }

    /// Takes the batch, unless it is empty.
    pub(super) fn take(&mut self) -> Option<LoadCommand> {
        Some(std::mem::take(&mut self.keys)).filter(|keys| *keys > 0).map(|keys| LoadCommand {
            head: format!("LOAD KEYS {}", self.room),
            records: self.batch.take(),
            db: self.db,
            keys,
            room: self.room,
            decoded_bytes: std::mem::take(&mut self.bytes),
            is_unfinished: false,
        })
    }

    /// Returns the commands for a large value, or for one part of it.
    pub(super) fn parts<'e>(
        &mut self,
        entry: &'e RdbEntry,
    ) -> impl Iterator<Item = LoadCommand> + use<'e> {
        let (chunks, room) = (entry.payload.chunks(COMMAND_BYTES_MAX), self.room);
        let decoded_bytes = entry.decoded_bytes / chunks.len().max(1);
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
                head: format!("LOAD PART {room} {number} {}", kind.name()),
                records: batch.take(),
                db: entry.db,
                keys: 1,
                room,
                decoded_bytes,
                is_unfinished: kind != PartKind::Last,
            }
        })
    }
}
