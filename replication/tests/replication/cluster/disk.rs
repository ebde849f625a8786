//! What a node's disk does with what it is asked for, and what it holds for good.

use bytes::Bytes;
use steadfast_replication::types::{EntryRange, HardState, LogEntry, SnapshotMeta};

/// Entries that are read at once.
const READ_MAX: u64 = 5;

/// See the file's head.
#[derive(Default, Clone)]
pub(crate) struct Disk {
    pub(crate) hard_state: HardState,
    pub(crate) snapshot: Option<(SnapshotMeta, Vec<Bytes>)>,
    pub(crate) entries: Vec<LogEntry>,
    /// Entries that the snapshot holds, and that others may lack. A start skips them.
    tail: Vec<LogEntry>,
}

impl Disk {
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

    /// Keeps the snapshot before it, too, with the log behind that; answers up to where the log is gone.
    pub(crate) fn save(&mut self, meta: SnapshotMeta, chunks: Vec<Bytes>, compact_to: u64) -> u64 {
        self.tail.extend(self.entries.extract_if(.., |entry| entry.index <= meta.index));
        let before = self.snapshot.replace((meta, chunks));
        let compacted_to = compact_to.min(before.map_or(0, |(before, _)| before.index));
        self.tail.retain(|entry| entry.index > compacted_to);
        compacted_to
    }

    /// The first of these entries; none if a snapshot has made them needless.
    pub(crate) fn read(&self, EntryRange { first, last, terms }: &EntryRange) -> Vec<LogEntry> {
        let wanted = *first..=(*last).min(first + READ_MAX - 1);
        let log = self.tail.iter().chain(&self.entries);
        let read: Vec<LogEntry> = log.filter(|e| wanted.contains(&e.index)).cloned().collect();
        let term = |index| terms.iter().rfind(|(from, _)| *from <= index).map(|(_, term)| *term);
        assert!(read.iter().all(|entry| term(entry.index) == Some(entry.term)), "it is the log");
        if read.first().is_some_and(|entry| entry.index == *first) { read } else { Vec::new() }
    }
}
