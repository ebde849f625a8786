//! Sets of integers, like Redis's intset: one byte for the width, followed by the sorted
//! little-endian integers. The width is 2, 4 or 8 bytes. It grows to fit the widest integer and
//! never shrinks.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::base::number::decode_signed_le;

/// A sorted array of distinct integers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IntSet(Box<[u8]>);

/// A read-only view of an intset. A small intset may be stored inline in its slot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IntSetRef<'a>(&'a [u8]);

impl Default for IntSet {
    fn default() -> Self {
        Self([2].into())
    }
}

/// Returns the width in bytes that `number` needs.
fn width_of(number: i64) -> usize {
    if i16::try_from(number).is_ok() {
        2
    } else if i32::try_from(number).is_ok() {
        4
    } else {
        8
    }
}

impl<'a> IntSetRef<'a> {
    /// Wraps bytes without validating them. Corrupted bytes are simply interpreted as a different
    /// set.
    pub(crate) const fn from_bytes(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub(crate) const fn bytes(self) -> &'a [u8] {
        self.0
    }

    fn width(self) -> usize {
        match self.0.first() {
            Some(4) => 4,
            Some(8) => 8,
            _ => 2,
        }
    }

    pub(crate) fn len(self) -> usize {
        self.0.len().saturating_sub(1) / self.width()
    }

    /// Returns the integer at `rank`, which must be in bounds.
    pub(crate) fn at(self, rank: usize) -> i64 {
        let width = self.width();
        decode_signed_le(&self.0[1 + rank * width..][..width])
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = i64> + Clone + 'a {
        (0..self.len()).map(move |rank| self.at(rank))
    }

    /// Returns the rank of `number`, or `Err` with the rank at which it would be inserted.
    pub(crate) fn find(self, number: i64) -> Result<usize, usize> {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = usize::midpoint(low, high);
            match self.at(middle).cmp(&number) {
                core::cmp::Ordering::Less => low = middle + 1,
                core::cmp::Ordering::Equal => return Ok(middle),
                core::cmp::Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }
}

impl IntSet {
    /// Validates and copies untrusted bytes. Returns `None` if they are not a valid intset.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let (ints, width) = (IntSetRef(bytes), usize::from(*bytes.first()?));
        let fits = [2, 4, 8].contains(&width) && (bytes.len() - 1).is_multiple_of(width);
        (fits && ints.iter().zip(ints.iter().skip(1)).all(|(one, other)| one < other))
            .then(|| Self::from_bytes(bytes))
    }

    /// Copies bytes that are known to be valid.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }

    pub(crate) fn as_ref(&self) -> IntSetRef<'_> {
        IntSetRef(&self.0)
    }

    /// Adds an integer. Returns true if it is new.
    pub(crate) fn add(&mut self, number: i64) -> bool {
        let current = self.as_ref();
        let Err(rank) = current.find(number) else { return false };
        let (old, width) = (current.width(), width_of(number).max(current.width()));
        let mut bytes = Vec::with_capacity(1 + (current.len() + 1) * width);
        bytes.push(width as u8);
        if width == old {
            let (below, above) = self.0[1..].split_at(rank * width);
            bytes.extend_from_slice(below);
            bytes.extend_from_slice(&number.to_le_bytes()[..width]);
            bytes.extend_from_slice(above);
        } else {
            // The integer is wider than all others, so it is either the smallest or the largest.
            let (first, last) =
                if number < 0 { (Some(number), None) } else { (None, Some(number)) };
            for number in first.into_iter().chain(current.iter()).chain(last) {
                bytes.extend_from_slice(&number.to_le_bytes()[..width]);
            }
        }
        self.0 = bytes.into_boxed_slice();
        debug_assert_eq!(self.as_ref().find(number), Ok(rank), "an intset stays sorted");
        true
    }

    pub(crate) fn remove_at(&mut self, rank: usize) {
        let width = self.as_ref().width();
        let mut bytes = core::mem::take(&mut self.0).into_vec();
        bytes.drain(1 + rank * width..=(rank + 1) * width);
        self.0 = bytes.into_boxed_slice();
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use super::*;
    use crate::base::rng::Rng;

    #[test]
    fn changes_match_set_model() {
        let (mut ints, mut model, mut rng) = (IntSet::default(), BTreeSet::new(), Rng::seeded(2));
        for round in 0..3000 {
            let bits = [9, 9, 20, 40, 64][(round / 600) as usize];
            let number = (rng.next() as i64) >> (64 - bits);
            match ints.as_ref().find(number) {
                Ok(rank) if rng.below(2) == 0 => {
                    ints.remove_at(rank);
                    assert!(model.remove(&number));
                }
                _ => assert_eq!(ints.add(number), model.insert(number)),
            }
            assert!(
                ints.as_ref().len() == model.len()
                    && ints.as_ref().iter().eq(model.iter().copied())
            );
            assert_eq!(IntSet::parse(ints.as_ref().bytes()), Some(ints.clone()));
        }
        for number in [i64::MIN, i64::MAX, -1, 0, i64::from(i32::MIN), i64::from(i16::MAX)] {
            ints.add(number);
            assert!(ints.as_ref().find(number).is_ok());
        }
        assert_eq!(IntSet::parse(&[3, 0, 0, 0]), None);
        assert_eq!(IntSet::parse(&[2, 1, 0, 1, 0]), None, "duplicate integer");
    }
}
