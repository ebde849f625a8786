//! A model of a node's durable storage.

use bytes::Bytes;
use steadfast_replication::types::{EntryRange, HardState, LogEntry, SnapshotMeta};

/// The maximum number of entries that one read returns.
const READ_MAX: u64 = 5;

/// The durable state of one node.
#[derive(Default, Clone)]
pub(crate) struct ModelDisk {
    pub(crate) hard_state: HardState,
    pub(crate) snapshot: Option<(SnapshotMeta, Vec<Bytes>)>,
    pub(crate) entries: Vec<LogEntry>,
    /// Entries that the snapshot covers but that other nodes may still need. Startup skips them.
    tail: Vec<LogEntry>,
}

impl ModelDisk {
    pub(crate) fn append(&mut self, entries: Vec<LogEntry>, hard_state: Option<HardState>) {
        if let Some(first) = entries.first() {
            self.entries.retain(|entry| entry.index < first.index);
        }
        self.entries.extend(entries);
        self.hard_state = hard_state.unwrap_or(self.hard_state);
    }

    pub(crate) fn install(
        &mut self,
        snapshot: (SnapshotMeta, Vec<Bytes>),
        hard_state: Option<HardState>,
    ) {
        self.entries.clear();
        self.tail.clear();
        self.snapshot = Some(snapshot);
        self.hard_state = hard_state.unwrap_or(self.hard_state);
    }

    /// Saves a snapshot and keeps the log after the previous one. Returns the index up to which the
    /// log was compacted.
    pub(crate) fn save(&mut self, meta: SnapshotMeta, chunks: Vec<Bytes>, compact_to: u64) -> u64 {
        self.tail.extend(self.entries.extract_if(.., |entry| entry.index <= meta.index));
        let before = self.snapshot.replace((meta, chunks));
        let compacted_to = compact_to.min(before.map_or(0, |(before, _)| before.index));
        self.tail.retain(|entry| entry.index > compacted_to);
        compacted_to
    }

    /// Returns the first entries of the range, or none if they were compacted.
    pub(crate) fn read(&self, EntryRange { first, last, terms }: &EntryRange) -> Vec<LogEntry> {
        let requested = *first..=(*last).min(first + READ_MAX - 1);
        let log = self.tail.iter().chain(&self.entries);
        let read: Vec<LogEntry> = log.filter(|e| requested.contains(&e.index)).cloned().collect();
        let term = |index| terms.iter().rfind(|(from, _)| *from <= index).map(|(_, term)| *term);
        assert!(
            read.iter().all(|entry| term(entry.index) == Some(entry.term)),
            "the terms should match the log"
        );
        if read.first().is_some_and(|entry| entry.index == *first) { read } else { Vec::new() }
    }
}
