//! The leaves of the B+ tree.

use alloc::rc::Rc;
use core::iter::repeat_n;
use core::ops::Range;

use super::super::packed::{PackedIter, size_of_entry, write_entry};
use super::LEAF_BYTES_MAX;

/// Entries in the format of `types/packed.rs`, followed by spare capacity, in one reference-counted
/// allocation.
#[derive(Clone, Debug)]
pub(in crate::types) struct Leaf {
    buffer: Rc<[u8]>,
    /// The number of bytes in use.
    size: usize,
}

/// How much spare capacity a leaf gets when it is reallocated.
#[derive(Clone, Copy)]
pub(super) struct SpareCapacity {
    /// The requested spare bytes, capped at the size of the entries.
    pub(super) bytes: usize,
    /// The limit on the total capacity.
    pub(super) size_max: usize,
}

impl SpareCapacity {
    pub(super) const DEFAULT: Self = Self { bytes: 0, size_max: LEAF_BYTES_MAX };
}

impl Leaf {
    /// Allocates a leaf and calls `write` to fill its first `size` bytes.
    fn build(size: usize, capacity: usize, write: impl FnOnce(&mut [u8])) -> Self {
        let mut buffer: Rc<[u8]> = repeat_n(0, capacity).collect();
        write(&mut Rc::make_mut(&mut buffer)[..size]);
        Self { buffer, size }
    }

    /// Creates a leaf from valid encoded entries, without spare capacity.
    pub(super) fn from_bytes(bytes: &[u8]) -> Self {
        Self { buffer: bytes.into(), size: bytes.len() }
    }

    pub(super) fn from_entry(entry: &[u8]) -> Self {
        let size = size_of_entry(entry.len());
        Self::build(size, size, |bytes| write_entry(bytes, entry))
    }

    /// Creates a leaf with the entries of all `leaves`.
    pub(super) fn concat<'a>(leaves: impl Iterator<Item = &'a Self> + Clone) -> Self {
        let size = leaves.clone().map(Self::size).sum();
        Self::build(size, size, |bytes| {
            let mut at = 0;
            for leaf in leaves {
                bytes[at..at + leaf.size].copy_from_slice(leaf.bytes());
                at += leaf.size;
            }
        })
    }

    /// Returns a copy in a new allocation, unless the leaf is already shared.
    pub(super) fn deep_copy(&self) -> Self {
        if self.is_shared() {
            self.clone()
        } else {
            Self { buffer: Rc::from(&*self.buffer), ..*self }
        }
    }

    /// Returns a copy of the leaf that has no spare capacity.
    pub(super) fn trimmed(&self) -> Self {
        if self.size == self.capacity() { self.clone() } else { Self::from_bytes(self.bytes()) }
    }

    /// Splits the leaf into two roughly equal halves. The leaf must have at least two entries.
    pub(super) fn split_in_half(&self) -> [Self; 2] {
        let (mut entries, mut middle) = (self.iter(), 0);
        while middle < self.size / 2 && entries.next().is_some() && entries.bytes_left() > 0 {
            middle = self.size - entries.bytes_left();
        }
        self.split_at(middle)
    }

    /// Splits the leaf at byte offset `start`, which must be an entry boundary.
    pub(super) fn split_at(&self, start: usize) -> [Self; 2] {
        <[_; 2]>::from(self.bytes().split_at(start)).map(Self::from_bytes)
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.buffer[..self.size]
    }

    pub(super) const fn size(&self) -> usize {
        self.size
    }

    pub(super) fn capacity(&self) -> usize {
        self.buffer.len()
    }

    pub(super) fn is_shared(&self) -> bool {
        Rc::strong_count(&self.buffer) > 1
    }

    pub(super) fn iter(&self) -> PackedIter<'_> {
        self.iter_from(0)
    }

    pub(super) fn iter_from(&self, rank: usize) -> PackedIter<'_> {
        PackedIter::from_rank(self.bytes(), rank)
    }

    /// Returns the entry that begins at byte offset `start`.
    pub(super) fn entry_at(&self, start: usize) -> Option<&[u8]> {
        PackedIter::from_rank(self.bytes().get(start..)?, 0).next()
    }

    /// Returns the byte offset of the entry at `rank`, or the leaf's size if `rank` is out of
    /// range.
    pub(super) fn offset_of(&self, rank: usize) -> usize {
        self.size - self.iter_from(rank).bytes_left()
    }

    /// Replaces the byte range `old`, which must cover whole entries, with `new`. A reallocation
    /// reserves up to a sixteenth of the size as spare capacity, or more if `spare` requests it.
    pub(super) fn splice(&mut self, old: Range<usize>, new: Option<&[u8]>, spare: SpareCapacity) {
        let new_end = old.start + new.map_or(0, |entry| size_of_entry(entry.len()));
        let size = new_end + self.size - old.end;
        let spare_bytes = spare.bytes.clamp(size / 16, size);
        let write = |bytes: &mut [u8]| {
            if let Some(entry) = new {
                write_entry(&mut bytes[old.start..new_end], entry);
            }
        };
        if (size..=size + 2 * spare_bytes).contains(&self.capacity())
            && let Some(bytes) = Rc::get_mut(&mut self.buffer)
        {
            if old.end != new_end {
                bytes.copy_within(old.end..self.size, new_end);
            }
            write(bytes);
            self.size = size;
            return;
        }
        // Round down to a multiple of this change's size. The rest would probably stay unused.
        let step = size.saturating_sub(self.size).max(1);
        let capacity = size + spare_bytes.min(spare.size_max.saturating_sub(size)) / step * step;
        *self = Self::build(size, capacity, |bytes| {
            bytes[..old.start].copy_from_slice(&self.bytes()[..old.start]);
            bytes[new_end..].copy_from_slice(&self.bytes()[old.end..]);
            write(bytes);
        });
    }
}
