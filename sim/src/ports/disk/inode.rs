//! A file on the simulated disk: its cached contents, its durable contents, and the sectors in
//! which they may differ.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::base::rng::SimRng;

/// The size of a sector, the unit in which unsynced data is kept or lost.
pub(super) const SECTOR_BYTES: usize = 512;

#[derive(Debug, Clone, Default)]
pub(super) struct Inode {
    pub(super) cached: Vec<u8>,
    pub(super) durable: Vec<u8>,
    /// The sectors of `cached` that may differ from `durable`, each with the sequence number of its
    /// last write.
    dirty: BTreeMap<usize, u64>,
    /// The sequence number of the last write that changed the length, or `None` if the length is
    /// durable.
    length_dirty: Option<u64>,
    writes: u64,
    /// Sectors that are unreadable until they are rewritten.
    bad: BTreeSet<usize>,
    /// The number of open handles. An open file stays alive even if it has no name.
    pub(super) handles: u32,
}

/// A copy of the data that was dirty when a sync began.
pub(super) struct InFlightSync {
    length: usize,
    length_dirty: Option<u64>,
    sectors: Vec<(usize, u64, Vec<u8>)>,
}

fn sectors(bytes: Range<usize>) -> Range<usize> {
    bytes.start / SECTOR_BYTES..bytes.end.div_ceil(SECTOR_BYTES)
}

impl Inode {
    /// Creates a file whose contents are already durable.
    pub(super) fn new_durable(bytes: Vec<u8>) -> Self {
        Self { durable: bytes.clone(), cached: bytes, ..Self::default() }
    }

    /// Keeps, tears or loses each dirty sector at random. Returns the number of lost sectors.
    pub(super) fn power_cut(&mut self, rng: &mut SimRng, keep_percent: u64, torn: bool) -> u64 {
        let mut lost = 0;
        if self.length_dirty.is_some() && rng.chance(keep_percent) {
            self.durable.resize(self.cached.len(), 0);
        }
        for sector in std::mem::take(&mut self.dirty).into_keys() {
            let (start, end) = (sector * SECTOR_BYTES, (sector + 1) * SECTOR_BYTES);
            if rng.chance(keep_percent) {
                let keep =
                    if torn && rng.chance(30) { start + rng.below(512) as usize } else { end };
                let keep = keep.min(self.cached.len()).min(self.durable.len());
                if let (Some(to), Some(from)) =
                    (self.durable.get_mut(start..keep), self.cached.get(start..keep))
                {
                    to.copy_from_slice(from);
                }
            } else {
                lost += 1;
            }
        }
        self.lose_unsynced();
        lost
    }

    pub(super) fn lose_unsynced(&mut self) {
        self.cached.clone_from(&self.durable);
        self.dirty.clear();
        self.length_dirty = None;
        self.handles = 0;
    }

    pub(super) fn begin_sync(&self) -> InFlightSync {
        let bytes = |sector: usize| {
            let end = ((sector + 1) * SECTOR_BYTES).min(self.cached.len());
            self.cached.get(sector * SECTOR_BYTES..end).unwrap_or_default().to_vec()
        };
        InFlightSync {
            length: self.cached.len(),
            length_dirty: self.length_dirty,
            sectors: self.dirty.iter().map(|(at, write)| (*at, *write, bytes(*at))).collect(),
        }
    }

    pub(super) fn end_sync(&mut self, pending: InFlightSync) {
        self.durable.resize(pending.length, 0);
        for (sector, write, bytes) in pending.sectors {
            let start = sector * SECTOR_BYTES;
            if let Some(to) = self.durable.get_mut(start..start + bytes.len()) {
                to.copy_from_slice(&bytes);
            }
            self.mark_clean(sector, write);
        }
        if self.length_dirty == pending.length_dirty {
            self.length_dirty = None;
        }
    }

    /// Handles a failed sync: its pages are marked clean without being durable. The length stays
    /// dirty, because the file system journal retries metadata updates.
    pub(super) fn fail_sync(&mut self, pending: &InFlightSync) {
        for (sector, write, _) in &pending.sectors {
            self.mark_clean(*sector, *write);
        }
    }

    fn mark_clean(&mut self, sector: usize, write: u64) {
        if self.dirty.get(&sector) == Some(&write) {
            self.dirty.remove(&sector);
        }
    }

    fn mark_dirty(&mut self, bytes: Range<usize>) {
        self.writes += 1;
        let number = self.writes;
        self.dirty.extend(sectors(bytes).map(|sector| (sector, number)));
    }

    pub(super) fn set_len(&mut self, new: usize) {
        let old = self.cached.len();
        self.cached.resize(new, 0);
        self.mark_dirty(old.min(new)..old.max(new));
        self.length_dirty = Some(self.writes);
    }

    /// Reads up to `buffer.len()` bytes at `offset`. Returns the number of bytes read, or `None` if
    /// the range has a bad sector.
    pub(super) fn read(&self, buffer: &mut [u8], offset: usize) -> Option<usize> {
        let bytes = self.cached.get(offset..).unwrap_or_default();
        let count = bytes.len().min(buffer.len());
        if !self.bad.is_empty() && self.bad.range(sectors(offset..offset + count)).next().is_some()
        {
            return None;
        }
        let (head, _) = buffer.split_at_mut(count);
        head.copy_from_slice(bytes.get(..count).unwrap_or_default());
        Some(count)
    }

    pub(super) fn write(&mut self, bytes: &[u8], offset: usize) {
        let end = offset + bytes.len();
        if end > self.cached.len() {
            self.set_len(end);
        }
        if let Some(target) = self.cached.get_mut(offset..end) {
            target.copy_from_slice(bytes);
        }
        self.mark_dirty(offset..end);
        if !self.bad.is_empty() {
            let rewritten = offset.div_ceil(SECTOR_BYTES)..end / SECTOR_BYTES;
            self.bad.retain(|sector| !rewritten.contains(sector));
        }
    }

    /// Overwrites both the cached and the durable contents, without extending the file. Returns the
    /// number of bytes overwritten.
    pub(super) fn overwrite_in_place(&mut self, bytes: &[u8], offset: usize) -> usize {
        let mut overwritten = 0;
        for contents in [&mut self.cached, &mut self.durable] {
            let end = (offset + bytes.len()).min(contents.len());
            if let (Some(to), Some(from)) =
                (contents.get_mut(offset..end), bytes.get(..end.saturating_sub(offset)))
            {
                to.copy_from_slice(from);
                overwritten = from.len();
            }
        }
        overwritten
    }

    /// Returns the end of the durable data, ignoring trailing zeros from preallocation.
    pub(super) fn data_end(&self) -> usize {
        let both = self.durable.len().min(self.cached.len());
        let durable = self.durable.get(..both).unwrap_or_default();
        durable.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
    }

    /// Returns whether the sector at `offset` is clean.
    pub(super) fn is_at_rest(&self, offset: usize) -> bool {
        !self.dirty.contains_key(&(offset / SECTOR_BYTES))
    }

    /// Returns whether the durable sector at `offset` is all zeros.
    pub(super) fn is_zero(&self, offset: usize) -> bool {
        let start = offset / SECTOR_BYTES * SECTOR_BYTES;
        let end = (start + SECTOR_BYTES).min(self.durable.len());
        self.durable.get(start..end).unwrap_or_default().iter().all(|byte| *byte == 0)
    }

    pub(super) fn flip(&mut self, offset: usize, bit: u32) {
        for contents in [&mut self.cached, &mut self.durable] {
            if let Some(byte) = contents.get_mut(offset) {
                *byte ^= 1 << bit;
            }
        }
    }

    pub(super) fn mark_bad(&mut self, sector: usize) {
        self.bad.insert(sector);
    }
}
