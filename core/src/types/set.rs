//! The set type, which has three representations. An intset is sorted by value, a small set is in
//! insertion order, and a large set is ordered by the hashes of its members.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ptr;

use super::btree::free_queue::FreeQueue;
use super::btree::{Iter, Tree};
use super::collection::{Collection, Encoding, Layout};
use super::intset::{IntSet, IntSetRef};
use super::packed::{Packed, PackedIter};
use super::sorted::{SortedTree, key_prefix, split_entry};
use super::value::{Content, tag};
use super::{INTSET_ENTRIES_MAX, SMALL_ENTRIES_MAX, is_small_element};
use crate::base::number::{int_bytes, parse_int};

/// A Redis set.
#[derive(Clone, Debug)]
pub(crate) enum Set {
    Small(Packed),
    /// Boxed because a third inline variant would make every record larger.
    Boxed(Box<BoxedSet>),
}

/// The representations that are stored behind a `Box`.
#[derive(Clone, Debug)]
pub(crate) enum BoxedSet {
    Ints(IntSet),
    /// Boxed again, so that an intset does not take the space of a tree.
    Large(Box<SortedTree>),
}

/// A read-only view of a set. A small set may be stored inline in its slot.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SetRef<'a> {
    Ints(IntSetRef<'a>),
    /// The packed entries.
    Small(&'a [u8]),
    Large(&'a SortedTree),
}

enum SetReprMut<'a> {
    Ints(&'a mut IntSet),
    Small(&'a mut Packed),
    Large(&'a mut SortedTree),
}

/// An iterator over the members of a set.
#[derive(Clone, Debug)]
pub(crate) enum SetIter<'a> {
    /// An intset and the rank of the next member.
    Ints(IntSetRef<'a>, usize),
    Small(PackedIter<'a>),
    Large(Iter<'a>),
}

impl<'a> Iterator for SetIter<'a> {
    type Item = Cow<'a, [u8]>;

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Ints(ints, rank) => {
                *rank += 1;
                (*rank <= ints.len()).then(|| Cow::Owned(int_bytes(ints.at(*rank - 1))))
            }
            Self::Small(entries) => entries.next().map(Cow::Borrowed),
            Self::Large(entries) => Some(Cow::Borrowed(split_entry(entries.next()?)?.0)),
        }
    }
}

impl Default for Set {
    fn default() -> Self {
        Self::from_intset(IntSet::default())
    }
}

impl<'a> SetRef<'a> {
    pub(crate) fn len(self) -> usize {
        match self {
            Self::Ints(ints) => ints.len(),
            Self::Small(bytes) => PackedIter::from_rank(bytes, 0).count(),
            Self::Large(sorted) => sorted.len(),
        }
    }

    pub(crate) fn iter(self) -> SetIter<'a> {
        match self {
            Self::Ints(ints) => SetIter::Ints(ints, 0),
            Self::Small(bytes) => SetIter::Small(PackedIter::from_rank(bytes, 0)),
            Self::Large(sorted) => SetIter::Large(sorted.iter()),
        }
    }

    /// Returns the rank of a member.
    fn find(self, member: &[u8]) -> Option<usize> {
        match self {
            Self::Ints(ints) => ints.find(parse_int(member)?).ok(),
            Self::Small(bytes) => {
                PackedIter::from_rank(bytes, 0).position(|existing| existing == member)
            }
            Self::Large(sorted) => sorted.find(&key_prefix(member)).map(|(rank, _)| rank),
        }
    }

    pub(crate) fn contains(self, member: &[u8]) -> bool {
        self.find(member).is_some()
    }

    /// Returns the member at `rank`, which must be in bounds.
    pub(crate) fn nth(self, rank: usize) -> Option<Cow<'a, [u8]>> {
        match self {
            Self::Ints(ints) => SetIter::Ints(ints, rank).next(),
            Self::Small(bytes) => PackedIter::from_rank(bytes, rank).next().map(Cow::Borrowed),
            Self::Large(sorted) => Some(Cow::Borrowed(split_entry(sorted.entries().get(rank)?)?.0)),
        }
    }

    /// Returns whether both views refer to the same set in memory.
    pub(super) fn ptr_eq(self, other: Self) -> bool {
        match (self, other) {
            (Self::Ints(one), Self::Ints(other)) => ptr::eq(one.bytes(), other.bytes()),
            (Self::Small(one), Self::Small(other)) => ptr::eq(one, other),
            (Self::Large(one), Self::Large(other)) => ptr::eq(one, other),
            _ => false,
        }
    }

    /// Performs one step of SSCAN and returns the next cursor. An intset or small set is visited in
    /// a single step.
    pub(crate) fn scan(
        self,
        cursor: u64,
        count: usize,
        visit: &mut dyn FnMut(Cow<'a, [u8]>),
    ) -> u64 {
        match self {
            Self::Ints(_) | Self::Small(_) => {
                self.iter().for_each(visit);
                0
            }
            Self::Large(sorted) => {
                sorted.scan(cursor, count, &mut |member, _| visit(Cow::Borrowed(member)))
            }
        }
    }
}

impl Set {
    /// Creates an empty set that will hold `count` members. As in Redis, the encoding is chosen
    /// based on `count` and the first member, `first`.
    pub(crate) fn for_members(first: &[u8], count: usize) -> Self {
        if parse_int(first).is_some() && count <= INTSET_ENTRIES_MAX {
            Self::default()
        } else if count <= SMALL_ENTRIES_MAX {
            Self::Small(Packed::default())
        } else {
            Self::from_sorted(SortedTree::default())
        }
    }

    pub(crate) fn from_intset(ints: IntSet) -> Self {
        Self::Boxed(Box::new(BoxedSet::Ints(ints)))
    }

    pub(crate) fn from_sorted(sorted: SortedTree) -> Self {
        Self::Boxed(Box::new(BoxedSet::Large(Box::new(sorted))))
    }

    pub(crate) fn as_ref(&self) -> SetRef<'_> {
        match self {
            Self::Small(packed) => SetRef::Small(packed.bytes()),
            Self::Boxed(boxed) => match &**boxed {
                BoxedSet::Ints(ints) => SetRef::Ints(ints.as_ref()),
                BoxedSet::Large(sorted) => SetRef::Large(sorted),
            },
        }
    }

    /// Returns the name that OBJECT ENCODING reports, for tests.
    #[cfg(test)]
    pub(super) fn encoding(&self) -> &'static str {
        super::value::ValueRef::External(&self.clone().into()).encoding()
    }

    /// Corrupts a large set, for tests.
    #[cfg(test)]
    pub(crate) fn corrupt(&mut self) {
        let SetReprMut::Large(sorted) = self.repr_mut() else { panic!("expected a large set") };
        sorted.corrupt();
    }

    fn repr_mut(&mut self) -> SetReprMut<'_> {
        match self {
            Self::Small(packed) => SetReprMut::Small(packed),
            Self::Boxed(boxed) => match &mut **boxed {
                BoxedSet::Ints(ints) => SetReprMut::Ints(ints),
                BoxedSet::Large(sorted) => SetReprMut::Large(sorted),
            },
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.as_ref().len()
    }

    pub(crate) fn iter(&self) -> SetIter<'_> {
        self.as_ref().iter()
    }

    /// Adds a member. Returns true if it is new.
    pub(crate) fn add(&mut self, member: &[u8]) -> bool {
        match self.repr_mut() {
            SetReprMut::Ints(ints) => {
                let Some(number) = parse_int(member) else {
                    self.convert_from_intset(member);
                    return self.add(member);
                };
                let is_new = ints.add(number);
                if ints.as_ref().len() > INTSET_ENTRIES_MAX {
                    self.convert_to_large();
                }
                is_new
            }
            SetReprMut::Small(packed) => {
                if packed.iter().any(|existing| existing == member) {
                    return false;
                }
                if packed.len() >= SMALL_ENTRIES_MAX || !is_small_element(member) {
                    self.convert_to_large();
                    return self.add(member);
                }
                packed.splice(usize::MAX, 0, [member]);
                true
            }
            SetReprMut::Large(sorted) => {
                let entry = key_prefix(member);
                let (rank, existing) = sorted.search(&entry);
                let is_new = existing.is_none();
                if is_new {
                    sorted.insert_at(rank, &entry);
                }
                is_new
            }
        }
    }

    /// Prepares for adding `members` members. As in Redis, converts to the large encoding up front
    /// if that number exceeds the limit of the current encoding.
    pub(crate) fn reserve(&mut self, members: usize) {
        let capacity = match self.as_ref() {
            SetRef::Ints(_) => INTSET_ENTRIES_MAX,
            SetRef::Small(_) => SMALL_ENTRIES_MAX,
            SetRef::Large(_) => return,
        };
        if members > capacity {
            self.convert_to_large();
        }
    }

    /// Removes the member at `rank`, which must be in bounds.
    pub(crate) fn remove_at(&mut self, rank: usize) {
        debug_assert!(rank < self.len(), "the member to remove exists");
        match self.repr_mut() {
            SetReprMut::Ints(ints) => ints.remove_at(rank),
            SetReprMut::Small(packed) => packed.splice(rank, 1, []),
            SetReprMut::Large(sorted) => sorted.remove(rank),
        }
    }

    /// Removes a member. Returns true if it existed.
    pub(crate) fn remove(&mut self, member: &[u8]) -> bool {
        let rank = self.as_ref().find(member);
        rank.inspect(|rank| self.remove_at(*rank)).is_some()
    }

    /// Converts an intset to an encoding that can hold the non-integer `member`.
    fn convert_from_intset(&mut self, member: &[u8]) {
        if self.len() < SMALL_ENTRIES_MAX && is_small_element(member) {
            let members: Vec<_> = self.iter().collect();
            *self = Self::Small(Packed::from_entries(members.iter().map(|member| &**member)));
        } else {
            self.convert_to_large();
        }
    }

    fn convert_to_large(&mut self) {
        let entries = self.iter().map(|member| key_prefix(&member)).collect();
        *self = Self::from_sorted(SortedTree::from_entries(entries));
    }
}

impl Collection for Set {
    const NAME: &'static str = "set";
    const ENCODINGS: &'static [Encoding] = &[
        Encoding::new(tag::SET_INTSET, "intset", Layout::Bytes),
        Encoding::new(tag::SET_SMALL, "listpack", Layout::Bytes),
        Encoding::new(tag::SET_LARGE, "hashtable", Layout::Tree),
    ];
    const IS_QUEUE: bool = false;
    const EDITS: usize = 1;

    fn view(&self) -> SetRef<'_> {
        self.as_ref()
    }

    fn count(&self) -> usize {
        self.len()
    }

    #[inline]
    fn tag(&self) -> u8 {
        match self.as_ref() {
            SetRef::Ints(_) => tag::SET_INTSET,
            SetRef::Small(_) => tag::SET_SMALL,
            SetRef::Large(_) => tag::SET_LARGE,
        }
    }

    #[inline]
    fn content(&self) -> Content<'_> {
        match self.as_ref() {
            SetRef::Ints(ints) => Content::Bytes(ints.bytes()),
            SetRef::Small(bytes) => Content::Bytes(bytes),
            SetRef::Large(sorted) => Content::from_sorted(sorted),
        }
    }

    #[inline]
    fn all_trees(&self) -> [Option<&Tree>; 3] {
        let SetRef::Large(sorted) = self.as_ref() else { return [None; 3] };
        [Some(sorted.entries()), None, None]
    }

    #[inline]
    fn all_trees_mut(&mut self) -> [Option<&mut Tree>; 3] {
        let SetReprMut::Large(sorted) = self.repr_mut() else { return [None, None, None] };
        [Some(sorted.entries_mut()), None, None]
    }

    fn free_later(self, queue: &mut FreeQueue) {
        if let Self::Boxed(boxed) = self
            && let BoxedSet::Large(sorted) = *boxed
        {
            queue.defer_free(sorted.into_entries());
        }
    }

    fn decode_bytes(tag: u8, bytes: &[u8]) -> Option<Self> {
        if tag == tag::SET_INTSET {
            IntSet::parse(bytes).map(Self::from_intset)
        } else {
            Packed::parse(bytes).map(|(packed, _)| Self::Small(packed))
        }
    }

    fn begin_decoding(_: u8, _: i64) -> Self {
        Self::from_sorted(SortedTree::default())
    }

    fn decode_entry(&mut self, entry: &[u8], _: bool) -> bool {
        let SetReprMut::Large(sorted) = self.repr_mut() else { return false };
        SortedTree::is_entry(entry, false) && sorted.push(entry)
    }

    fn drop_written(&mut self, count: usize, queue: &mut FreeQueue) {
        if let SetReprMut::Large(sorted) = self.repr_mut() {
            sorted.release_front(count, queue);
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use super::*;
    use crate::base::rng::Rng;

    #[test]
    fn changes_match_set_model() {
        let mut rng = Rng::seeded(8);
        for (members, text_percent, expected) in [
            (30, 0, "intset"),
            (30, 10, "listpack"),
            (400, 0, "intset"),
            (400, 10, "hashtable"),
            (3000, 0, "hashtable"),
        ] {
            let (mut set, mut model) = (Set::for_members(b"1", 1), BTreeSet::new());
            for _ in 0..5000 {
                let number = rng.below(members);
                let mut member = int_bytes(number as i64 - 9);
                if rng.below(100) < text_percent {
                    member.extend_from_slice(b"th");
                }
                if rng.below(4) == 0 {
                    assert_eq!(set.remove(&member), model.remove(&member));
                } else {
                    assert_eq!(set.add(&member), model.insert(member.clone()));
                }
                assert_eq!(set.as_ref().contains(&member), model.contains(&member));
                assert_eq!(set.len(), model.len());
            }
            let mut all: Vec<_> = set.iter().map(Cow::into_owned).collect();
            all.sort();
            assert!(all.into_iter().eq(model));
            let members: Vec<_> = set.iter().collect();
            assert!(
                (0..set.len()).all(|rank| set.as_ref().nth(rank).as_ref() == members.get(rank))
            );
            assert_eq!(set.encoding(), expected);
            if let SetRef::Large(sorted) = set.as_ref() {
                sorted.check();
            }
        }
    }

    #[test]
    fn reserve_selects_the_encoding() {
        for (first, members, expected) in [
            (&b"1"[..], 512, "intset"),
            (b"1", 513, "hashtable"),
            (b"x", 128, "listpack"),
            (b"x", 129, "hashtable"),
        ] {
            let mut set = Set::for_members(first, 1);
            set.add(first);
            set.reserve(members);
            assert_eq!((set.encoding(), set.len()), (expected, 1));
            assert!(set.as_ref().contains(first));
        }
    }

    #[test]
    fn encoding_thresholds_match_redis() {
        for (first, count, expected) in [
            (&b"1"[..], 512, "intset"),
            (b"1", 513, "hashtable"),
            (b"x", 128, "listpack"),
            (b"x", 129, "hashtable"),
            (b"01", 2, "listpack"),
        ] {
            assert_eq!(Set::for_members(first, count).encoding(), expected);
        }
        let mut set = Set::for_members(b"1", 1);
        (0..512).for_each(|number| assert!(set.add(&int_bytes(number))));
        assert_eq!(set.encoding(), "intset");
        set.add(b"512");
        assert_eq!(set.encoding(), "hashtable");
        for (ints, length, expected) in
            [(127, 64, "listpack"), (128, 1, "hashtable"), (1, 65, "hashtable")]
        {
            let mut set = Set::for_members(b"1", 1);
            (0..ints).for_each(|number| assert!(set.add(&int_bytes(number))));
            set.add(&alloc::vec![b'x'; length]);
            assert_eq!((set.encoding(), set.len()), (expected, ints as usize + 1));
        }
    }
}
