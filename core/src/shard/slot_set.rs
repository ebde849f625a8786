//! A set of hash slots.

use alloc::boxed::Box;
use core::fmt;
use core::ops::Range;

use crate::base::key_hash::SLOTS;

const WORDS: usize = SLOTS / 64;

/// A set of hash slots. It is displayed as ranges, such as `0-99,200`.
#[derive(Clone, PartialEq, Eq)]
pub struct SlotSet(Box<[u64; WORDS]>);

impl SlotSet {
    /// Returns the set of all slots.
    pub fn all() -> Self {
        Self(Box::new([u64::MAX; WORDS]))
    }

    /// Parses the displayed form. Returns `None` if a range is empty or a slot does not exist.
    pub fn parse(text: &str) -> Option<Self> {
        let mut slots = Self::default();
        for range in text.split(',').filter(|_| !text.is_empty()) {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let (first, last): (u16, u16) = (first.parse().ok()?, last.parse().ok()?);
            (first <= last && usize::from(last) < SLOTS)
                .then(|| slots.set(first..last + 1, true))?;
        }
        Some(slots)
    }

    /// Returns whether the set has `slot`.
    #[inline]
    pub fn contains(&self, slot: u16) -> bool {
        self.0.get(usize::from(slot / 64)).is_some_and(|word| word >> (slot % 64) & 1 == 1)
    }

    /// Adds the slots of a range, or removes them. Numbers above the last slot are ignored.
    pub fn set(&mut self, slots: Range<u16>, is_member: bool) {
        let (mut start, end) = (usize::from(slots.start), usize::from(slots.end).min(SLOTS));
        while start < end {
            let count = (end - start).min(64 - start % 64);
            let (word, mask) = (&mut self.0[start / 64], u64::MAX >> (64 - count) << (start % 64));
            *word = if is_member { *word | mask } else { *word & !mask };
            start += count;
        }
    }

    /// Returns the number of slots.
    pub fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Returns whether the set has no slot.
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|word| *word == 0)
    }

    /// Returns the slots that are in both sets.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        Self(Box::new(core::array::from_fn(|at| self.0[at] & other.0[at])))
    }

    /// Returns the slots that are not in `other`.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        Self(Box::new(core::array::from_fn(|at| self.0[at] & !other.0[at])))
    }

    /// Returns the slots in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u16> {
        self.ranges().flatten()
    }

    /// Returns the longest ranges that make up the set, in ascending order.
    pub fn ranges(&self) -> impl Iterator<Item = Range<u16>> {
        let mut end = 0;
        core::iter::from_fn(move || {
            let start = self.find(end, true);
            end = self.find(start, false);
            (start < end).then_some(start as u16..end as u16)
        })
    }

    /// Returns the first slot from `start` on that is in the set, or that is not. Returns [`SLOTS`]
    /// if there is none.
    fn find(&self, mut start: usize, is_member: bool) -> usize {
        while let Some(word) = self.0.get(start / 64) {
            let rest = if is_member { *word } else { !word } >> (start % 64);
            if rest != 0 {
                return start + rest.trailing_zeros() as usize;
            }
            start += 64 - start % 64;
        }
        SLOTS
    }
}

impl Default for SlotSet {
    fn default() -> Self {
        Self(Box::new([0; WORDS]))
    }
}

impl FromIterator<Range<u16>> for SlotSet {
    fn from_iter<T: IntoIterator<Item = Range<u16>>>(ranges: T) -> Self {
        let mut slots = Self::default();
        ranges.into_iter().for_each(|range| slots.set(range, true));
        slots
    }
}

impl FromIterator<u16> for SlotSet {
    fn from_iter<T: IntoIterator<Item = u16>>(slots: T) -> Self {
        slots.into_iter().map(|slot| slot..slot.saturating_add(1)).collect()
    }
}

impl fmt::Display for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, slots) in self.ranges().enumerate() {
            write!(f, "{}{}", if at > 0 { "," } else { "" }, slots.start)?;
            if slots.len() > 1 {
                write!(f, "-{}", slots.end - 1)?;
            }
        }
        Ok(())
    }
}

impl fmt::Debug for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    #[test]
    fn displayed_form_is_parsed() {
        for (text, count) in [("", 0), ("0", 1), ("0-16383", 16384), ("1-64,66,127-128,16383", 68)]
        {
            let slots = SlotSet::parse(text).expect("the text is valid");
            assert_eq!((&*slots.to_string(), slots.len()), (text, count));
            assert_eq!(slots.iter().collect::<SlotSet>(), slots);
        }
        for text in ["16384", "2-1", "1,", "-1", "a", "0-65535"] {
            assert_eq!(SlotSet::parse(text), None, "{text}");
        }
    }
}
