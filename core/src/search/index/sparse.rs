//! Small ids, and arrays that are indexed by them.

use alloc::vec::Vec;
use core::ops::Range;

use roaring::RoaringBitmap;

use crate::keyspace::IndexPart;
use crate::search::quantizer::GROUP_CODES;

const CHUNK_IDS: u32 = u64::BITS;
const _: () =
    assert!(CHUNK_IDS as usize <= GROUP_CODES, "a scan takes the codes of a chunk at once");
/// The capacity of a chunk is a multiple of this many entries.
const CAPACITY_STEP: usize = 8;

/// Hands out the lowest unused id, starting with 1. Low ids keep postings and bitmaps small.
#[derive(Debug, Default)]
pub(super) struct IdPool {
    highest: u32,
    free: RoaringBitmap,
}

impl IdPool {
    pub(super) fn take(&mut self) -> u32 {
        if let Some(id) = self.free.min() {
            self.free.remove(id);
            return id;
        }
        self.highest += 1;
        self.highest
    }

    pub(super) fn release(&mut self, id: u32) {
        self.free.insert(id);
    }
}

/// Maps an id to an entry of `width` items. The entries of neighboring ids are adjacent in memory,
/// and an id without an entry costs half a byte.
#[derive(Debug)]
pub(super) struct SparseArray<T> {
    width: usize,
    chunks: Vec<Chunk<T>>,
}

#[derive(Debug)]
struct Chunk<T> {
    /// Has one bit for each id that has an entry.
    present: u64,
    items: Vec<T>,
}

impl<T> Chunk<T> {
    /// Returns the bit of an id, and the number of entries before it.
    #[inline]
    const fn locate(&self, id: u32) -> (u64, usize) {
        let bit = 1 << (id % CHUNK_IDS);
        if self.present == u64::MAX {
            return (bit, (id % CHUNK_IDS) as usize); // most chunks are full, and counting bits is slow
        }
        (bit, (self.present & (bit - 1)).count_ones() as usize)
    }
}

impl<T: Clone> SparseArray<T> {
    pub(super) const fn new(width: usize) -> Self {
        Self { width, chunks: Vec::new() }
    }

    #[inline]
    pub(super) fn get(&self, id: u32) -> Option<&[T]> {
        let chunk = self.chunks.get((id / CHUNK_IDS) as usize)?;
        let (bit, rank) = chunk.locate(id);
        (chunk.present & bit != 0).then(|| &chunk.items[rank * self.width..][..self.width])
    }

    #[inline]
    pub(super) fn get_mut(&mut self, id: u32) -> Option<&mut [T]> {
        let chunk = self.chunks.get_mut((id / CHUNK_IDS) as usize)?;
        let (bit, rank) = chunk.locate(id);
        (chunk.present & bit != 0).then(|| &mut chunk.items[rank * self.width..][..self.width])
    }

    /// Appends the entries of some ids to `out`, in groups of at most 64 consecutive ids. Each group
    /// comes with its first id.
    pub(super) fn groups<'a>(&'a self, mut ids: Range<u32>, out: &mut Vec<(u32, &'a [T])>) {
        while !ids.is_empty()
            && let Some(chunk) = self.chunks.get((ids.start / CHUNK_IDS) as usize)
        {
            let present = (chunk.present >> (ids.start % CHUNK_IDS)).trailing_ones() as usize;
            let count = present.min(ids.len());
            if count > 0 {
                let (_, rank) = chunk.locate(ids.start);
                out.push((ids.start, &chunk.items[rank * self.width..][..count * self.width]));
            }
            ids.start += count.max(1) as u32;
        }
    }

    /// Sets the entry of an id, or removes it if `entry` is empty.
    pub(super) fn set(&mut self, id: u32, entry: &[T]) {
        debug_assert!([0, self.width].contains(&entry.len()), "all entries have the same width");
        let number = (id / CHUNK_IDS) as usize;
        if number >= self.chunks.len() {
            self.chunks.resize_with(number + 1, || Chunk { present: 0, items: Vec::new() });
        }
        let chunk = &mut self.chunks[number];
        let (bit, rank) = chunk.locate(id);
        let old = rank * self.width..(rank + usize::from(chunk.present & bit != 0)) * self.width;
        chunk.present = if entry.is_empty() { chunk.present & !bit } else { chunk.present | bit };
        let entries = chunk.present.count_ones() as usize;
        let capacity = entries.next_multiple_of(CAPACITY_STEP).min(2 * entries) * self.width;
        chunk.items.reserve_exact(capacity.saturating_sub(chunk.items.len()));
        chunk.items.splice(old, entry.iter().cloned());
        chunk.items.shrink_to(capacity);
    }

    /// Moves a part of the entries to new allocations. `copy` does the same for one item.
    pub(super) fn reallocate(&mut self, part: &mut IndexPart, copy: impl Fn(&T) -> T)
    where
        T: 'static,
    {
        let range = part.range(self.chunks.len());
        for chunk in &mut self.chunks[range] {
            let mut items = Vec::with_capacity(chunk.items.capacity());
            items.extend(chunk.items.iter().map(&copy));
            part.replace(&mut chunk.items, items);
        }
    }

    /// Frees about `entries` entries, and subtracts them. Returns true when nothing is left.
    pub(super) fn free_step(&mut self, entries: &mut usize) -> bool {
        while *entries > 0
            && let Some(chunk) = self.chunks.pop()
        {
            *entries = entries.saturating_sub(1 + chunk.present.count_ones() as usize);
        }
        self.chunks.is_empty()
    }
}
