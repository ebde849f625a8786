//! Memory that many small things share, written one behind the other into segments of one size: so there is no allocation for each of them,
//! and no hole that fits nothing, whatever comes and goes (Rumble and others, "Log-structured memory for DRAM-based storage", 2014).
//!
//! What dies leaves its bytes behind. A segment in which nothing lives is given back; when a quarter of all bytes is dead, the owner is
//! asked to move what still lives in one segment elsewhere. Knows nothing of what the bytes mean.

use alloc::vec::Vec;

/// Bytes of a segment.
const SEGMENT_BYTES: usize = 1 << SEGMENT_BITS;
const SEGMENT_BITS: u32 = 13;
/// What is longer has a segment of its own: at the end of one that is shared it would leave too much room.
const SHARING_BYTES_MAX: usize = SEGMENT_BYTES / 8;

/// See the file's head.
#[derive(Debug)]
pub(crate) struct Heap {
    segments: Vec<Segment>,
    /// Numbers of segments that have no bytes.
    free: Vec<u32>,
    /// The segment that is written to, if there is one of this number.
    head: usize,
    /// Bytes of all segments.
    used: usize,
    /// Those of them that belong to nothing.
    dead: usize,
    /// Where the search for a segment to be emptied goes on.
    next: usize,
    /// For the bytes that the owner puts here next: an allocation for each would cost more than they do.
    lent: Vec<u8>,
}

#[derive(Debug, Default)]
struct Segment {
    bytes: Vec<u8>,
    dead: usize,
}

/// A segment that is being emptied.
#[derive(Debug)]
pub(crate) struct Emptied {
    number: usize,
    dead: usize,
    pub(crate) bytes: Vec<u8>,
}

impl Emptied {
    /// Where a byte of it stood.
    pub(crate) fn place(&self, offset: usize) -> u64 {
        place(self.number, offset)
    }

    /// How many bytes of it are still needed.
    pub(crate) fn live(&self) -> usize {
        self.bytes.len() - self.dead
    }
}

const fn place(number: usize, offset: usize) -> u64 {
    ((number as u64) << SEGMENT_BITS) + offset as u64
}

const fn number_and_offset(place: u64) -> (usize, usize) {
    ((place >> SEGMENT_BITS) as usize, place as usize % SEGMENT_BYTES)
}

impl Default for Heap {
    fn default() -> Self {
        Self::EMPTY
    }
}

impl Heap {
    pub(crate) const EMPTY: Self = Self {
        segments: Vec::new(),
        free: Vec::new(),
        head: usize::MAX,
        used: 0,
        dead: 0,
        next: 0,
        lent: Vec::new(),
    };

    /// A buffer to put bytes together in, with anything in it.
    pub(crate) fn lend(&mut self) -> Vec<u8> {
        core::mem::take(&mut self.lent)
    }

    /// It is needed no more.
    pub(crate) fn take_back(&mut self, lent: Vec<u8>) {
        if lent.capacity() <= SHARING_BYTES_MAX {
            self.lent = lent;
        }
    }

    /// What stands at a place and behind it; nothing if there is no such place, which is where memory has failed.
    pub(crate) fn at(&self, place: u64) -> &[u8] {
        let (number, offset) = number_and_offset(place);
        let segment = self.segments.get(number);
        segment.and_then(|segment| segment.bytes.get(offset..)).unwrap_or_default()
    }

    /// Keeps these bytes; answers where.
    pub(crate) fn put(&mut self, bytes: &[u8]) -> u64 {
        self.used += bytes.len();
        if bytes.len() > SHARING_BYTES_MAX {
            let number = self.new_segment(bytes.len());
            self.segments[number].bytes.extend_from_slice(bytes);
            return place(number, 0);
        }
        let has_room = |head: &Segment| {
            head.bytes.len() + bytes.len() <= head.bytes.capacity().min(SEGMENT_BYTES)
        };
        if !self.segments.get(self.head).is_some_and(has_room) {
            self.head = self.new_segment(SEGMENT_BYTES);
        }
        let head = &mut self.segments[self.head].bytes;
        let offset = head.len();
        head.extend_from_slice(bytes);
        place(self.head, offset)
    }

    fn new_segment(&mut self, bytes: usize) -> usize {
        let segment = Segment { bytes: Vec::with_capacity(bytes), dead: 0 };
        if let Some(number) = self.free.pop() {
            self.segments[number as usize] = segment;
            return number as usize;
        }
        self.segments.push(segment);
        self.segments.len() - 1
    }

    /// What stands at a place that there is, and behind it, to be changed.
    pub(crate) fn at_mut(&mut self, place: u64) -> &mut [u8] {
        let (number, offset) = number_and_offset(place);
        &mut self.segments[number].bytes[offset..]
    }

    /// Puts other bytes in the place of as many.
    pub(crate) fn overwrite(&mut self, place: u64, bytes: &[u8]) {
        self.at_mut(place)[..bytes.len()].copy_from_slice(bytes);
    }

    /// Nobody needs the `length` bytes any more that stand here.
    pub(crate) fn forget(&mut self, place: u64, length: usize) {
        let (number, _) = number_and_offset(place);
        let segment = &mut self.segments[number];
        segment.dead += length;
        self.dead += length;
        if segment.dead < segment.bytes.len() {
            return;
        }
        assert!(segment.dead == segment.bytes.len(), "the bytes of an item are freed once");
        self.used -= segment.dead;
        self.dead -= segment.dead;
        segment.dead = 0;
        if number == self.head {
            segment.bytes.clear();
        } else {
            segment.bytes = Vec::new();
            self.free.push(number as u32);
        }
    }

    /// A segment to be emptied, if that is worth it. What lives in it is to be put elsewhere; then it is to be handed back.
    #[inline]
    pub(crate) fn begin_to_empty(&mut self) -> Option<Emptied> {
        if self.dead < SEGMENT_BYTES || self.dead * 4 < self.used {
            return None;
        }
        let count = self.segments.len();
        let is_worth_it = |number: &usize| {
            let segment = &self.segments[*number];
            *number != self.head && segment.dead > 0 && segment.dead * 4 >= segment.bytes.len()
        };
        let number =
            (0..count).map(|ahead| (self.next + ahead) % count).find(|it| is_worth_it(it))?;
        self.next = number + 1;
        let Segment { bytes, dead } = core::mem::take(&mut self.segments[number]);
        self.used -= bytes.len();
        self.dead -= dead;
        Some(Emptied { number, dead, bytes })
    }

    pub(crate) fn end_to_empty(&mut self, Emptied { number, .. }: Emptied) {
        self.free.push(number as u32);
    }

    /// What was to be emptied stays where it was: memory has failed, and what lives in it can't be told for certain. It is not tried again.
    pub(crate) fn put_back(&mut self, Emptied { number, bytes, .. }: Emptied) {
        self.used += bytes.len();
        self.segments[number] = Segment { bytes, dead: 0 };
    }

    /// Frees one segment of a heap that nobody needs any more; whether there was one.
    pub(crate) fn free_piece(&mut self) -> bool {
        self.segments.pop().is_some()
    }

    /// Of tests: bytes of all segments, and those of them that are dead.
    #[cfg(test)]
    pub(crate) fn figures(&self) -> (usize, usize) {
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

    /// What was put stays readable while its neighbours come and go, and never more than a third of what lives is wasted.
    #[test]
    fn bytes_stay_while_others_go() {
        let (mut heap, mut rng) = (Heap::default(), Rng::seeded(2));
        let mut model: Vec<(u64, Vec<u8>)> = Vec::new();
        let mut emptied_count = 0;
        for round in 0..60_000_u32 {
            let grows = rng.below(100) < if round / 10_000 % 2 == 0 { 60 } else { 45 };
            if grows || model.is_empty() {
                let length = [200, 5, 3000, 20_000][rng.below(30).saturating_sub(26) as usize];
                let mut bytes = vec![0; 4 + length + rng.below(9) as usize];
                let size = bytes.len() as u32;
                bytes[..4].copy_from_slice(&size.to_le_bytes());
                bytes[4] = round as u8;
                model.push((heap.put(&bytes), bytes));
            } else {
                let (place, bytes) = model.swap_remove(rng.below(model.len() as u64) as usize);
                assert!(heap.at(place).starts_with(&bytes));
                heap.forget(place, bytes.len());
            }
            if let Some(emptied) = heap.begin_to_empty() {
                emptied_count += 1;
                let mut offset = 0;
                while offset < emptied.bytes.len() {
                    let own = &emptied.bytes[offset..];
                    let size = own.first_chunk().map_or(0, |size| u32::from_le_bytes(*size));
                    let from = emptied.place(offset);
                    if let Some(live) = model.iter_mut().find(|live| live.0 == from) {
                        live.0 = heap.put(&own[..size as usize]);
                    }
                    offset += size as usize;
                }
                heap.end_to_empty(emptied);
            }
            if round % 1000 == 0 {
                assert!(model.iter().all(|(place, bytes)| heap.at(*place).starts_with(bytes)));
                let (used, dead) = heap.figures();
                assert_eq!(used - dead, model.iter().map(|(_, bytes)| bytes.len()).sum::<usize>());
                assert!(dead <= 2 * SEGMENT_BYTES + used / 4, "{dead} of {used}");
            }
        }
        assert!(emptied_count > 50);
        model.iter().for_each(|(place, bytes)| heap.forget(*place, bytes.len()));
        assert_eq!(heap.figures(), (0, 0));
    }
}
