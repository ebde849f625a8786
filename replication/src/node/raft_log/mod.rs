//! The log as raft sees it: the newest entries in memory, those before them on the disk (`on_disk`), and what came before all.

mod cache;
mod on_disk;

use std::cell::Cell;
use std::collections::VecDeque;

use raft::eraftpb::{Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};
use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::coverage::{self, Mark};

use on_disk::OnDisk;

use super::Replayed;
use crate::membership::Membership;
use crate::types::{EntryRange, LogEntry, SnapshotMeta};
use crate::wire;

/// Entries above `base`, the facts of `base` itself, and what lies on the disk up to there.
#[derive(Debug)]
pub(crate) struct LogView {
    entries: VecDeque<Entry>,
    base_index: u64,
    base_term: u64,
    on_disk: OnDisk,
    /// The last entry that the disk holds no more.
    gone: u64,
    hard_state: HardState,
    /// Memberships by the index of the entry that made them, oldest first: that of the newest snapshot, or of the beginning, and the later
    /// ones.
    memberships: VecDeque<(u64, Membership)>,
    snapshot: Option<SnapshotMeta>,
    /// A peer needs a snapshot, and the newest one would not do for it.
    lacks_snapshot: Cell<bool>,
    /// Payload bytes held.
    bytes: u64,
}

impl LogView {
    pub(crate) fn new(
        hard_state: crate::types::HardState,
        membership: Membership,
        snapshot: Option<SnapshotMeta>,
        replayed: Option<Replayed>,
        entries: Vec<LogEntry>,
    ) -> Self {
        let raft_state = HardState {
            term: hard_state.term,
            vote: hard_state.vote,
            commit: hard_state.commit,
            ..Default::default()
        };
        let (snapshot_index, snapshot_term) =
            snapshot.as_ref().map_or((0, 0), |meta| (meta.index, meta.term));
        let floor = (snapshot_index, snapshot_term);
        let (base_index, base_term) = replayed.as_ref().map_or(floor, |replayed| replayed.last);
        let (terms, bytes) =
            replayed.map(|replayed| (replayed.terms, replayed.bytes)).unwrap_or_default();
        let on_disk = OnDisk::new(floor, &terms, bytes);
        let mut view = Self {
            entries: VecDeque::new(),
            base_index,
            base_term,
            on_disk,
            gone: 0,
            hard_state: raft_state,
            memberships: VecDeque::from([(snapshot_index, membership)]),
            snapshot,
            lacks_snapshot: Cell::new(false),
            bytes: 0,
        };
        let entries: Vec<Entry> = entries.into_iter().map(wire::raft_entry).collect();
        view.append(&entries);
        view
    }

    /// As it is now.
    pub(crate) fn membership(&self) -> &Membership {
        &self.memberships.back().expect("there is one from the beginning").1
    }

    /// As it was when the entry at `index` was the last one.
    pub(crate) fn membership_at(&self, index: u64) -> &Membership {
        let then = self.memberships.iter().rev().find(|(since, _)| *since <= index);
        let then = then.or_else(|| self.memberships.front());
        then.map_or_else(|| self.membership(), |(_, membership)| membership)
    }

    /// Whether it has changed since the newest snapshot.
    pub(crate) fn has_changed_members(&self) -> bool {
        self.memberships.len() > 1
    }

    /// A committed entry changed it.
    pub(crate) fn set_membership(&mut self, index: u64, membership: Membership) {
        self.memberships.push_back((index, membership));
    }

    /// Whether a peer was found, since this was last asked, that the newest snapshot is of no use to.
    pub(crate) fn take_lack(&self) -> bool {
        self.lacks_snapshot.take()
    }

    /// The index before the first entry that memory or the disk still holds.
    pub(crate) fn before_first(&self) -> u64 {
        self.on_disk.floor()
    }

    /// The last entry that is not in memory.
    pub(crate) fn base_index(&self) -> u64 {
        self.base_index
    }

    pub(crate) fn snapshot_bytes(&self) -> u64 {
        self.snapshot.as_ref().map_or(0, |meta| meta.bytes)
    }

    pub(crate) fn snapshot_index(&self) -> u64 {
        self.snapshot.as_ref().map_or(0, |meta| meta.index)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn last(&self) -> u64 {
        self.base_index + self.entries.len() as u64
    }

    /// Entries from an index on.
    pub(crate) fn from(&self, index: u64) -> impl Iterator<Item = &Entry> {
        self.entries.iter().skip(index.saturating_sub(self.base_index + 1) as usize)
    }

    /// The entries in memory from `first` to `last`, up to `bytes_max` but at least one.
    pub(crate) fn held_entries(&self, first: u64, last: u64, bytes_max: u64) -> Vec<Entry> {
        that_fit(self.from(first).take_while(|entry| entry.index <= last), bytes_max)
    }

    /// The entries from `first` on that only the disk holds; none if the disk no longer holds `first`.
    pub(crate) fn range_on_disk(&self, first: u64) -> Option<EntryRange> {
        (first > self.on_disk.floor()).then(|| self.on_disk.range(first, self.base_index))
    }

    /// Appends; an entry at an index that is there already replaces it and all behind it.
    pub(crate) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        assert!(first.index > self.base_index, "compacted entries are never written again");
        assert!(first.index <= self.last() + 1, "the log has no gaps");
        if self.last() > first.index {
            coverage::reached(Mark::ConflictTruncated);
        }
        let kept = is_planted(Canary::ConflictKeepsOne) && self.last() >= first.index;
        while self.last() >= first.index + u64::from(kept) {
            let gone = self.entries.pop_back().expect("the first new entry follows the base");
            self.bytes -= gone.data.len() as u64;
        }
        let entries = &entries[usize::from(kept)..];
        self.bytes += entries.iter().map(|entry| entry.data.len() as u64).sum::<u64>();
        self.entries.extend(entries.iter().cloned());
    }

    pub(crate) fn set_hard_state(&mut self, hard_state: &HardState) {
        self.hard_state = hard_state.clone();
    }

    /// Forgets entries up to an index.
    pub(crate) fn compact(&mut self, index: u64) {
        let index = index.min(self.last());
        while self.base_index < index {
            self.shed();
        }
        self.on_disk.forget(index, self.base_index);
    }

    /// Leaves the first entries to the disk alone, up to this one, until those in memory take no more than this, with what each costs
    /// besides.
    pub(crate) fn hold_at_most(&mut self, held_bytes: u64, index: u64) {
        let held = |view: &Self| view.bytes + (view.entries.len() * size_of::<Entry>()) as u64;
        while self.base_index < index && held(self) > held_bytes {
            self.shed();
        }
    }

    fn shed(&mut self) {
        let entry = self.entries.pop_front().expect("only entries in the log leave memory");
        assert_eq!(entry.index, self.base_index + 1, "the entries in memory follow the base");
        self.bytes -= entry.data.len() as u64;
        (self.base_index, self.base_term) = (entry.index, entry.term);
        self.on_disk.push(&entry);
        self.forget_gone();
    }

    /// The disk holds entries up to this one no more. Those that are in memory stay until they leave that.
    pub(crate) fn leaves_disk(&mut self, index: u64) {
        self.gone = self.gone.max(index);
        self.forget_gone();
    }

    fn forget_gone(&mut self) {
        self.on_disk.forget(self.gone.min(self.base_index), self.base_index);
    }

    /// Entries up to an index, the last ones first: where some begin and end, and their bytes.
    pub(crate) fn sizes(&self, index: u64) -> impl Iterator<Item = (u64, u64, u64)> {
        let held = self.entries.iter().rev().skip((self.last() - index) as usize);
        let held = held.map(|entry| (entry.index, entry.index, entry.data.len() as u64 + 16));
        let base = self.base_index;
        let on_disk = self
            .on_disk
            .sizes(base)
            .map(move |(first, last, bytes)| (first, last.min(index), bytes));
        held.chain(on_disk.filter(move |(first, ..)| *first <= index))
    }

    /// Whether anybody lacks what the disk alone holds, or did lately.
    pub(crate) fn is_read_for_others(&self) -> bool {
        self.on_disk.is_in_use()
    }

    /// What raft wants to send and the disk alone holds, since this was last asked. `next` are the entries that members need next.
    pub(crate) fn take_wanted(&mut self, next: &[u64]) -> Vec<EntryRange> {
        self.on_disk.keep_for(next);
        self.on_disk.take_wanted(self.base_index)
    }

    /// The first of what was wanted was read. Nothing, if it can't be: whoever lacks it gets a snapshot.
    pub(crate) fn has_read(&mut self, first: u64, entries: Vec<LogEntry>) {
        if entries.is_empty() && first > self.on_disk.floor() {
            self.on_disk.forget(self.base_index, self.base_index);
        }
        self.on_disk.has_read(first, entries.into_iter().map(wire::raft_entry).collect());
    }

    /// The own newest snapshot, for followers that are too far behind.
    pub(crate) fn set_snapshot(&mut self, meta: SnapshotMeta) {
        assert!(meta.index >= self.snapshot_index(), "a newer snapshot never has a lower index");
        while self.memberships.get(1).is_some_and(|(since, _)| *since <= meta.index) {
            self.memberships.pop_front();
        }
        self.snapshot = Some(meta);
    }

    /// A snapshot from the leader replaces everything.
    pub(crate) fn install(&mut self, meta: SnapshotMeta) {
        self.entries.clear();
        self.bytes = 0;
        (self.base_index, self.base_term) = (meta.index, meta.term);
        self.on_disk = OnDisk::new((meta.index, meta.term), &VecDeque::new(), 0);
        self.memberships = VecDeque::from([(meta.index, meta.membership.clone())]);
        self.snapshot = Some(meta);
    }
}

impl Storage for LogView {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), wire::raft_conf(self.membership())))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let bytes_max = max_size.into().unwrap_or(u64::MAX);
        if low > self.base_index {
            return Ok(that_fit(self.from(low).take((high - low) as usize), bytes_max));
        }
        if low <= self.on_disk.floor() || !context.can_async() {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        let read = self.on_disk.entries(low, high.min(self.base_index + 1), bytes_max);
        read.ok_or(raft::Error::Store(StorageError::LogTemporarilyUnavailable))
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.base_index {
            return Ok(self.base_term);
        }
        let Some(at) = index.checked_sub(self.base_index + 1) else {
            let term = self.on_disk.term(index);
            return term.ok_or(raft::Error::Store(StorageError::Compacted));
        };
        let entry = self.entries.get(at as usize);
        entry.map(|entry| entry.term).ok_or(raft::Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.on_disk.floor() + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    /// One is of use only to members that it knows (raft drops it elsewhere), and only if the log goes on behind it: a node that was
    /// alone has kept less.
    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let serves = |meta: &&SnapshotMeta| {
            is_planted(Canary::AnySnapshotSent)
                || meta.index >= request_index.max(self.on_disk.floor())
                    && meta.membership.ids().contains(&to)
        };
        let newest = self.snapshot.as_ref().filter(serves).map(wire::raft_snapshot);
        newest.ok_or_else(|| {
            self.lacks_snapshot.set(true);
            raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable)
        })
    }
}

/// The first of these entries, up to so many bytes, and one at the least.
fn that_fit<'a>(entries: impl Iterator<Item = &'a Entry>, bytes_max: u64) -> Vec<Entry> {
    let mut bytes = 0_u64;
    let fits = entries.enumerate().take_while(|(at, entry)| {
        bytes = bytes.saturating_add(entry.data.len() as u64 + 16);
        *at == 0 || bytes <= bytes_max
    });
    fits.map(|(_, entry)| entry.clone()).collect()
}
