//! A log-structured allocator for small items (Rumble et al., "Log-structured memory for DRAM-based
//! storage", 2014). Items are appended to fixed-size segments, which avoids both per-item
//! allocations and fragmentation.
//!
//! A released item leaves dead bytes behind, which the next item of the same length reuses. A
//! segment without live items is freed. When too many bytes are dead, the owner compacts one
//! segment by moving its live items. The arena does not interpret the bytes.

use alloc::vec::Vec;
use core::cell::OnceCell;

/// The size of a segment in bytes.
const SEGMENT_BYTES: usize = 1 << SEGMENT_BITS;
const SEGMENT_BITS: u32 = 13;
/// Larger items get their own segment, because they would waste too much space at the end of a
/// shared one.
const SHARED_ITEM_BYTES_MAX: usize = SEGMENT_BYTES / 8;
/// At most `1 / GARBAGE_DIVISOR` of the bytes in an arena are dead, apart from about one segment.
pub const GARBAGE_DIVISOR: usize = 16;
/// The maximum number of released items whose space is remembered for reuse.
const GAPS_MAX: usize = 1024;

/// Stores byte strings in shared segments, and addresses them by segment number and offset.
#[derive(Debug)]
pub(crate) struct Arena {
    segments: Vec<Segment>,
    /// Numbers of unallocated segments.
    free: Vec<u32>,
    /// The segment that receives new items. Out of range if there is none.
    head: usize,
    /// Bytes written to all segments, including dead bytes.
    used: usize,
    /// Bytes of released items.
    dead: usize,
    /// Released items in shared segments, sorted by length. Without them, a cache that evicts one
    /// key for each new one would have to move several live items per write.
    gaps: Vec<Gap>,
    /// The segment at which the next search for a compaction candidate starts.
    compaction_cursor: usize,
    /// A reusable buffer for encoding items, which saves an allocation per write.
    buffer: Vec<u8>,
}

#[derive(Debug, Default)]
struct Segment {
    bytes: Vec<u8>,
    dead: usize,
    /// The hash of the key, if the segment holds one large item.
    key_hash: OnceCell<u64>,
}

/// The space of a released item.
#[derive(Clone, Copy, Debug)]
struct Gap {
    length: u16,
    offset: u16,
    number: u32,
}

/// A segment that was taken out of the arena for compaction.
#[derive(Debug)]
pub(crate) struct DetachedSegment {
    number: usize,
    dead: usize,
    pub(crate) bytes: Vec<u8>,
}

impl DetachedSegment {
    /// Returns the arena address of the byte at `offset`.
    pub(crate) fn address(&self, offset: usize) -> u64 {
        address(self.number, offset)
    }

    /// Returns the number of bytes that belong to live items.
    pub(crate) fn live_bytes(&self) -> usize {
        self.bytes.len() - self.dead
    }
}

const fn address(number: usize, offset: usize) -> u64 {
    ((number as u64) << SEGMENT_BITS) + offset as u64
}

const fn number_and_offset(address: u64) -> (usize, usize) {
    ((address >> SEGMENT_BITS) as usize, address as usize % SEGMENT_BYTES)
}

/// Moves the elements to a new vector of the same capacity. `vector` keeps its allocation.
pub(super) fn moved<T>(vector: &mut Vec<T>) -> Vec<T> {
    let mut moved = Vec::with_capacity(vector.capacity());
    moved.append(vector);
    moved
}

impl Default for Arena {
    fn default() -> Self {
        Self::EMPTY
    }
}

impl Arena {
    pub(crate) const EMPTY: Self = Self {
        segments: Vec::new(),
        free: Vec::new(),
        head: usize::MAX,
        used: 0,
        dead: 0,
        gaps: Vec::new(),
        compaction_cursor: 0,
        buffer: Vec::new(),
    };

    /// Takes the reusable encoding buffer. Its contents are unspecified.
    pub(crate) fn take_buffer(&mut self) -> Vec<u8> {
        core::mem::take(&mut self.buffer)
    }

    /// Keeps the encoding buffer for reuse, unless it has grown large.
    pub(crate) fn return_buffer(&mut self, buffer: Vec<u8>) {
        if buffer.capacity() <= SHARED_ITEM_BYTES_MAX {
            self.buffer = buffer;
        }
    }

    /// Returns the bytes from `address` to the end of its segment. Returns an empty slice for an
    /// invalid address, which indicates memory corruption.
    pub(crate) fn at(&self, address: u64) -> &[u8] {
        let (number, offset) = number_and_offset(address);
        let segment = self.segments.get(number);
        segment.and_then(|segment| segment.bytes.get(offset..)).unwrap_or_default()
    }

    /// Returns `hash(key)` for the key of the item at `address`. A long key is hashed only once,
    /// because changes to other keys of its slot need its hash and are not charged for its length.
    #[inline]
    pub(crate) fn key_hash(&self, address: u64, key: &[u8], hash: impl Fn(&[u8]) -> u64) -> u64 {
        if key.len() <= SHARED_ITEM_BYTES_MAX {
            return hash(key);
        }
        *self.segments[number_and_offset(address).0].key_hash.get_or_init(|| hash(key))
    }

    /// Discards the results of [`Self::key_hash`]. Call this when the hash function changes.
    pub(crate) fn clear_key_hashes(&mut self) {
        self.segments.iter_mut().for_each(|segment| segment.key_hash = OnceCell::new());
    }

    /// Stores `bytes` and returns their address.
    pub(crate) fn put(&mut self, bytes: &[u8]) -> u64 {
        if let Some(address) = self.take_gap(bytes.len()) {
            self.overwrite(address, bytes);
            return address;
        }
        self.used += bytes.len();
        if bytes.len() > SHARED_ITEM_BYTES_MAX {
            let number = self.new_segment(bytes.len());
            self.segments[number].bytes.extend_from_slice(bytes);
            return address(number, 0);
        }
        let has_space = |head: &Segment| {
            head.bytes.len() + bytes.len() <= head.bytes.capacity().min(SEGMENT_BYTES)
        };
        if !self.segments.get(self.head).is_some_and(has_space) {
            self.head = self.new_segment(SEGMENT_BYTES);
        }
        let head = &mut self.segments[self.head].bytes;
        let offset = head.len();
        head.extend_from_slice(bytes);
        address(self.head, offset)
    }

    /// Returns the position in `gaps` after the last gap of at most `length` bytes.
    fn gaps_up_to(&self, length: usize) -> usize {
        self.gaps.partition_point(|gap| usize::from(gap.length) <= length)
    }

    /// Returns the address of a gap of exactly `length` bytes, and counts the bytes as live. A
    /// longer gap would not do, because compaction finds each item from the length of the previous
    /// one.
    fn take_gap(&mut self, length: usize) -> Option<u64> {
        let last = self.gaps_up_to(length).checked_sub(1)?;
        if usize::from(self.gaps[last].length) != length {
            return None;
        }
        let Gap { number, offset, .. } = self.gaps.remove(last);
        self.segments[number as usize].dead -= length;
        self.dead -= length;
        Some(address(number as usize, usize::from(offset)))
    }

    fn forget_gaps(&mut self, number: usize) {
        self.gaps.retain(|gap| gap.number as usize != number);
    }

    fn new_segment(&mut self, bytes: usize) -> usize {
        let segment = Segment { bytes: Vec::with_capacity(bytes), ..Segment::default() };
        if let Some(number) = self.free.pop() {
            self.segments[number as usize] = segment;
            return number as usize;
        }
        self.segments.push(segment);
        self.segments.len() - 1
    }

    /// Returns the bytes from `address` to the end of its segment. Panics if the address is
    /// invalid.
    pub(crate) fn at_mut(&mut self, address: u64) -> &mut [u8] {
        let (number, offset) = number_and_offset(address);
        &mut self.segments[number].bytes[offset..]
    }

    /// Overwrites an item with data of the same length.
    pub(crate) fn overwrite(&mut self, address: u64, bytes: &[u8]) {
        self.at_mut(address)[..bytes.len()].copy_from_slice(bytes);
    }

    /// Marks `length` bytes at `address` as dead, and frees the segment if it has no live bytes
    /// left.
    pub(crate) fn release(&mut self, address: u64, length: usize) {
        let (number, offset) = number_and_offset(address);
        let segment = &mut self.segments[number];
        segment.dead += length;
        self.dead += length;
        if segment.dead < segment.bytes.len() {
            if self.gaps.len() < GAPS_MAX {
                let gap =
                    Gap { length: length as u16, offset: offset as u16, number: number as u32 };
                self.gaps.insert(self.gaps_up_to(length), gap);
            }
            return;
        }
        assert!(segment.dead == segment.bytes.len(), "an item must not be freed twice");
        self.used -= segment.dead;
        self.dead -= segment.dead;
        segment.dead = 0;
        if number == self.head {
            segment.bytes.clear();
        } else {
            segment.bytes = Vec::new();
            self.free.push(number as u32);
        }
        if length <= SHARED_ITEM_BYTES_MAX {
            self.forget_gaps(number);
        }
    }

    /// Detaches a segment for compaction if enough bytes are dead. The caller must move the live
    /// items and then finish or abort the compaction.
    #[inline]
    pub(crate) fn begin_compaction(&mut self) -> Option<DetachedSegment> {
        if self.dead < SEGMENT_BYTES || self.dead * GARBAGE_DIVISOR < self.used {
            return None;
        }
        let count = self.segments.len();
        let should_compact = |number: &usize| {
            let segment = &self.segments[*number];
            *number != self.head
                && segment.dead > 0
                && segment.dead * GARBAGE_DIVISOR >= segment.bytes.len()
        };
        let number = (0..count)
            .map(|ahead| (self.compaction_cursor + ahead) % count)
            .find(|it| should_compact(it))?;
        self.compaction_cursor = number + 1;
        let Segment { bytes, dead, .. } = core::mem::take(&mut self.segments[number]);
        self.used -= bytes.len();
        self.dead -= dead;
        self.forget_gaps(number);
        Some(DetachedSegment { number, dead, bytes })
    }

    pub(crate) fn finish_compaction(&mut self, DetachedSegment { number, .. }: DetachedSegment) {
        self.free.push(number as u32);
    }

    /// Reattaches a segment whose live items cannot be identified because of memory corruption. Its
    /// dead bytes are counted as live from now on, so that compaction is not retried.
    pub(crate) fn abort_compaction(
        &mut self,
        DetachedSegment { number, bytes, .. }: DetachedSegment,
    ) {
        self.used += bytes.len();
        self.segments[number] = Segment { bytes, ..Segment::default() };
    }

    /// Moves every `step`th shared segment, starting at `first`, to a new allocation. Appends the
    /// old buffers to `old`, and returns their size.
    pub(crate) fn reallocate(
        &mut self,
        first: usize,
        step: usize,
        old: &mut Vec<Vec<u8>>,
    ) -> usize {
        let segments = self.segments.iter_mut().skip(first).step_by(step);
        let mut moved_bytes = 0;
        for segment in segments.filter(|segment| segment.bytes.capacity() == SEGMENT_BYTES) {
            let copy = moved(&mut segment.bytes);
            old.push(core::mem::replace(&mut segment.bytes, copy));
            moved_bytes += SEGMENT_BYTES;
        }
        moved_bytes
    }

    /// Frees one segment of a discarded arena. Returns false if there are no segments left.
    pub(crate) fn free_step(&mut self) -> bool {
        self.segments.pop().is_some()
    }

    /// Verifies the counters and returns `(total_bytes, dead_bytes)`.
    #[cfg(test)]
    pub(crate) fn byte_counts(&self) -> (usize, usize) {
        let sum = |of: fn(&Segment) -> usize| self.segments.iter().map(of).sum::<usize>();
        assert_eq!(sum(|segment| segment.bytes.len()), self.used);
        assert_eq!(sum(|segment| segment.dead), self.dead);
        (self.used, self.dead)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::base::rng::Rng;

    #[test]
    fn replacing_items_with_equal_lengths_needs_no_compaction() {
        let (mut arena, mut rng) = (Arena::default(), Rng::seeded(3));
        let item = |round: usize| vec![round as u8; 200 + round % 3];
        let mut live: Vec<_> = (0..3000).map(|round| (arena.put(&item(round)), round)).collect();
        for round in 3000..30_000 {
            let (address, old) = live.swap_remove(rng.below(live.len() as u64) as usize);
            assert!(arena.at(address).starts_with(&item(old)));
            arena.release(address, item(old).len());
            live.push((arena.put(&item(round)), round));
            assert!(arena.begin_compaction().is_none(), "{:?}", arena.byte_counts());
        }
    }

    #[test]
    fn compaction_preserves_live_data_and_bounds_waste() {
        let (mut arena, mut rng) = (Arena::default(), Rng::seeded(2));
        let mut model: Vec<(u64, Vec<u8>)> = Vec::new();
        let mut compactions = 0;
        for round in 0..60_000_u32 {
            let grows = rng.below(100) < if round / 10_000 % 2 == 0 { 60 } else { 45 };
            if grows || model.is_empty() {
                let length = [200, 5, 3000, 20_000][rng.below(30).saturating_sub(26) as usize];
                let mut bytes = vec![0; 4 + length + rng.below(9) as usize];
                let size = bytes.len() as u32;
                bytes[..4].copy_from_slice(&size.to_le_bytes());
                bytes[4] = round as u8;
                model.push((arena.put(&bytes), bytes));
            } else {
                let (address, bytes) = model.swap_remove(rng.below(model.len() as u64) as usize);
                assert!(arena.at(address).starts_with(&bytes));
                arena.release(address, bytes.len());
            }
            if let Some(detached) = arena.begin_compaction() {
                compactions += 1;
                let mut offset = 0;
                while offset < detached.bytes.len() {
                    let rest = &detached.bytes[offset..];
                    let size = rest.first_chunk().map_or(0, |size| u32::from_le_bytes(*size));
                    let from = detached.address(offset);
                    if let Some(live) = model.iter_mut().find(|live| live.0 == from) {
                        live.0 = arena.put(&rest[..size as usize]);
                    }
                    offset += size as usize;
                }
                arena.finish_compaction(detached);
            }
            if round % 1000 == 0 {
                assert!(model.iter().all(|(address, bytes)| arena.at(*address).starts_with(bytes)));
                let (used, dead) = arena.byte_counts();
                assert_eq!(used - dead, model.iter().map(|(_, bytes)| bytes.len()).sum::<usize>());
                assert!(dead <= 2 * SEGMENT_BYTES + used / GARBAGE_DIVISOR, "{dead} of {used}");
            }
        }
        assert!(compactions > 10, "{compactions}");
        model.iter().for_each(|(address, bytes)| arena.release(*address, bytes.len()));
        assert_eq!(arena.byte_counts(), (0, 0));
    }
}
