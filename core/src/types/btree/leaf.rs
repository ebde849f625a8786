//! A leaf: entries as in `types/packed.rs`, in one allocation with its count of owners, and some room behind them.

use alloc::rc::Rc;
use core::iter::repeat_n;
use core::ops::Range;

use super::super::packed::{Entries, size_of_entry, write_entry};
use super::LEAF_BYTES_MAX;

/// See the file's head.
#[derive(Clone, Debug)]
pub(in crate::types) struct Leaf {
    buffer: Rc<[u8]>,
    /// Bytes of it that are entries.
    size: usize,
}

/// What a leaf may grow into.
#[derive(Clone, Copy)]
pub(super) struct Room {
    /// Behind its entries, if they have as many.
    pub(super) bytes: usize,
    /// Together with them.
    pub(super) size_max: usize,
}

impl Room {
    pub(super) const USUAL: Self = Self { bytes: 0, size_max: LEAF_BYTES_MAX };
}

impl Leaf {
    /// One of so many bytes, which `write` fills in.
    fn made(size: usize, capacity: usize, write: impl FnOnce(&mut [u8])) -> Self {
        let mut buffer: Rc<[u8]> = repeat_n(0, capacity).collect();
        write(&mut Rc::make_mut(&mut buffer)[..size]);
        Self { buffer, size }
    }

    /// Bytes that are known to be entries, without room.
    pub(super) fn of(bytes: &[u8]) -> Self {
        Self { buffer: bytes.into(), size: bytes.len() }
    }

    pub(super) fn of_entry(entry: &[u8]) -> Self {
        let size = size_of_entry(entry.len());
        Self::made(size, size, |bytes| write_entry(bytes, entry))
    }

    /// The entries of all of these.
    pub(super) fn joined<'a>(leaves: impl Iterator<Item = &'a Self> + Clone) -> Self {
        let size = leaves.clone().map(Self::size).sum();
        Self::made(size, size, |bytes| {
            let mut at = 0;
            for leaf in leaves {
                bytes[at..at + leaf.size].copy_from_slice(leaf.bytes());
                at += leaf.size;
            }
        })
    }

    /// The same without room: nothing more comes to it.
    pub(super) fn trimmed(&self) -> Self {
        if self.size == self.capacity() { self.clone() } else { Self::of(self.bytes()) }
    }

    /// Two of about as many bytes, of one that has two entries at least.
    pub(super) fn halves(&self) -> [Self; 2] {
        let (mut entries, mut middle) = (self.iter(), 0);
        while middle < self.size / 2 && entries.next().is_some() && entries.bytes_left() > 0 {
            middle = self.size - entries.bytes_left();
        }
        self.split_at(middle)
    }

    /// What stands in front of a byte with which an entry begins, and the rest.
    pub(super) fn split_at(&self, start: usize) -> [Self; 2] {
        <[_; 2]>::from(self.bytes().split_at(start)).map(Self::of)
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

    pub(super) fn iter(&self) -> Entries<'_> {
        self.iter_from(0)
    }

    pub(super) fn iter_from(&self, rank: usize) -> Entries<'_> {
        Entries::from_rank(self.bytes(), rank)
    }

    /// The entry that begins with this byte.
    pub(super) fn entry_at(&self, start: usize) -> Option<&[u8]> {
        Entries::from_rank(self.bytes().get(start..)?, 0).next()
    }

    /// Where an entry begins; the end if there are not so many.
    pub(super) fn start_of(&self, rank: usize) -> usize {
        self.size - self.iter_from(rank).bytes_left()
    }

    /// Puts an entry, or nothing, in the place of these bytes, which are whole entries. Where that takes a new allocation it leaves an
    /// eighth as room, or `more`.
    pub(super) fn splice(&mut self, old: Range<usize>, new: Option<&[u8]>, more: Room) {
        let behind = old.start + new.map_or(0, |entry| size_of_entry(entry.len()));
        let size = behind + self.size - old.end;
        let room = more.bytes.clamp(size / 8, size);
        let write = |bytes: &mut [u8]| {
            if let Some(entry) = new {
                write_entry(&mut bytes[old.start..behind], entry);
            }
        };
        if (size..=size + 2 * room).contains(&self.capacity())
            && let Some(bytes) = Rc::get_mut(&mut self.buffer)
        {
            if old.end != behind {
                bytes.copy_within(old.end..self.size, behind);
            }
            write(bytes);
            self.size = size;
            return;
        }
        let capacity = (size + room).min(more.size_max).max(size);
        *self = Self::made(size, capacity, |bytes| {
            bytes[..old.start].copy_from_slice(&self.bytes()[..old.start]);
            bytes[behind..].copy_from_slice(&self.bytes()[old.end..]);
            write(bytes);
        });
    }
}
