//! The list type. A small list is packed, and a large list is a tree in list order.
//!
//! The elements of a large list have consecutive *positions*, which can start at any number. An
//! element's digest term uses its position rather than its rank, so pushing to the front does not
//! change the terms of other elements.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::btree::free_queue::FreeQueue;
use super::btree::{Iter, IterBack, Tree};
use super::collection::{Collection, Encoding, Layout};
use super::packed::{Packed, PackedIter, size_of_entry};
use super::value::{Content, tag};
use crate::base::xxh3::xxh3_128_with_seed;

/// The maximum size of a small list in bytes. Beyond this size, a tree is faster to modify. The
/// limit is not visible to clients.
const SMALL_BYTES_MAX: usize = 1024;
/// The size in bytes up to which OBJECT ENCODING reports `listpack`, as with
/// `list-max-listpack-size -2`.
const LISTPACK_BYTES_MAX: usize = 8192;

/// A Redis list.
#[derive(Clone, Debug)]
pub(crate) enum List {
    Small(Packed),
    Large(Box<LargeList>),
}

/// A list stored in a tree.
#[derive(Clone, Debug, Default)]
pub(crate) struct LargeList {
    elements: Tree,
    /// The position of the first element.
    first: i64,
    sum: u128,
    /// Whether OBJECT ENCODING reports `quicklist`. Set when the list exceeds the listpack limit,
    /// and cleared when it shrinks to half of that limit.
    is_quicklist: bool,
}

/// One end of a list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ListEnd {
    Left,
    Right,
}

/// A forward or backward iterator over list elements.
#[derive(Clone, Debug)]
pub(crate) enum ListIter<'a> {
    Small(PackedIter<'a>),
    /// The remaining elements of a small list, which are popped from the end.
    SmallBack(Vec<&'a [u8]>),
    Large(Iter<'a>),
    LargeBack(IterBack<'a>),
}

impl<'a> Iterator for ListIter<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        match self {
            Self::Small(entries) => entries.next(),
            Self::SmallBack(entries) => entries.pop(),
            Self::Large(entries) => entries.next(),
            Self::LargeBack(entries) => entries.next(),
        }
    }
}

/// Returns the digest term of an element at a position.
fn element_term(position: i64, element: &[u8]) -> u128 {
    xxh3_128_with_seed(element, position as u64)
}

impl LargeList {
    /// Appends an element.
    pub(crate) fn push(&mut self, element: &[u8]) {
        self.insert(self.elements.len(), element);
    }

    /// Swaps two elements without updating the digest, for tests.
    #[cfg(test)]
    pub(crate) fn corrupt(&mut self) {
        let rank = self.elements.len() / 2;
        let (one, other) = (self.elements.remove(rank), self.elements.remove(rank));
        self.elements.insert(rank, &one);
        self.elements.insert(rank, if one == other { b"" } else { &other });
    }

    fn position(&self, rank: usize) -> i64 {
        self.first.wrapping_add(rank as i64)
    }

    /// Returns the sum of the digest terms of the elements `from..to` at their current positions.
    fn sum_terms(&self, from: usize, to: usize) -> u128 {
        if from == to {
            return 0; // a change at either end does not renumber any other element
        }
        let with_ranks = self.elements.iter_from(from).take(to - from).enumerate();
        with_ranks
            .map(|(at, element)| element_term(self.position(from + at), element))
            .fold(0, u128::wrapping_add)
    }

    /// Inserts an element at `rank`, and renumbers the elements on the shorter side.
    fn insert(&mut self, rank: usize, element: &[u8]) {
        let count = self.elements.len();
        let shifts_front = rank < count - rank;
        let (from, to) = if shifts_front { (0, rank) } else { (rank, count) };
        self.sum = self.sum.wrapping_sub(self.sum_terms(from, to));
        self.first = self.first.wrapping_sub(i64::from(shifts_front));
        self.elements.insert_and_seal(rank, element);
        let (from, to) = if shifts_front { (0, rank) } else { (rank + 1, count + 1) };
        let term = element_term(self.position(rank), element);
        self.sum = self.sum.wrapping_add(self.sum_terms(from, to)).wrapping_add(term);
    }

    fn remove(&mut self, rank: usize) -> Vec<u8> {
        let count = self.elements.len();
        let shifts_front = rank < count - rank - 1;
        let (from, to) = if shifts_front { (0, rank) } else { (rank + 1, count) };
        self.sum = self.sum.wrapping_sub(self.sum_terms(from, to));
        let position = self.position(rank);
        let element = self.elements.remove(rank);
        self.first = self.first.wrapping_add(i64::from(shifts_front));
        let (from, to) = if shifts_front { (0, rank) } else { (rank, count - 1) };
        let term = element_term(position, &element);
        self.sum = self.sum.wrapping_add(self.sum_terms(from, to)).wrapping_sub(term);
        element
    }

    fn replace(&mut self, rank: usize, element: &[u8]) {
        let position = self.position(rank);
        self.elements.replace(rank, element, &mut |old| {
            self.sum = self.sum.wrapping_sub(element_term(position, old));
        });
        self.sum = self.sum.wrapping_add(element_term(position, element));
    }

    /// Removes the elements `from..to`, without renumbering the others. Returns the position that
    /// follows the removed elements.
    fn remove_range(&mut self, from: usize, to: usize) -> i64 {
        let mut position = self.position(from);
        self.elements.remove_range(from, to, &mut |element| {
            self.sum = self.sum.wrapping_sub(element_term(position, element));
            position = position.wrapping_add(1);
        });
        position
    }
}

impl Default for List {
    fn default() -> Self {
        Self::Small(Packed::default())
    }
}

impl List {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Small(packed) => packed.len(),
            Self::Large(large) => large.elements.len(),
        }
    }

    pub(crate) fn get(&self, rank: usize) -> Option<&[u8]> {
        match self {
            Self::Small(packed) => packed.get(rank),
            Self::Large(large) => large.elements.get(rank),
        }
    }

    /// Returns an iterator that starts at `rank`.
    pub(crate) fn iter_from(&self, rank: usize) -> ListIter<'_> {
        match self {
            Self::Small(packed) => ListIter::Small(packed.iter_from(rank)),
            Self::Large(large) => ListIter::Large(large.elements.iter_from(rank)),
        }
    }

    /// Returns an iterator over the elements before `rank`, in reverse order.
    pub(crate) fn iter_back_from(&self, rank: usize) -> ListIter<'_> {
        match self {
            Self::Small(packed) => ListIter::SmallBack(packed.iter().take(rank).collect()),
            Self::Large(large) => ListIter::LargeBack(large.elements.iter_back_from(rank)),
        }
    }

    /// Adds an element at one end.
    pub(crate) fn push(&mut self, end: ListEnd, element: &[u8]) {
        self.insert(if end == ListEnd::Left { 0 } else { self.len() }, element);
    }

    /// Returns the total size of the elements. For a small list, this includes their length
    /// prefixes.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Small(packed) => packed.size(),
            Self::Large(large) => large.elements.bytes(),
        }
    }

    /// Removes and returns the element at one end.
    pub(crate) fn pop(&mut self, end: ListEnd) -> Option<Vec<u8>> {
        let last = self.len().checked_sub(1)?;
        Some(self.remove(if end == ListEnd::Left { 0 } else { last }))
    }

    /// Inserts an element at `rank`, or at the end if `rank` is out of range.
    pub(crate) fn insert(&mut self, rank: usize, element: &[u8]) {
        self.reserve(size_of_entry(element.len()));
        match self {
            Self::Small(packed) => packed.insert(rank, element),
            Self::Large(large) => large.insert(rank.min(large.elements.len()), element),
        }
        self.update_encoding();
    }

    /// Removes and returns the element at `rank`, which must be in bounds.
    pub(crate) fn remove(&mut self, rank: usize) -> Vec<u8> {
        let element = match self {
            Self::Small(packed) => {
                let element = packed.get(rank).expect("the element to remove exists").to_vec();
                packed.splice(rank, 1, []);
                element
            }
            Self::Large(large) => large.remove(rank),
        };
        self.update_encoding();
        element
    }

    /// Replaces the element at `rank`, which must be in bounds.
    pub(crate) fn replace(&mut self, rank: usize, element: &[u8]) {
        debug_assert!(rank < self.len(), "the element to replace exists");
        self.reserve(size_of_entry(element.len()));
        match self {
            Self::Small(packed) => packed.splice(rank, 1, [element]),
            Self::Large(large) => large.replace(rank, element),
        }
        self.update_encoding();
    }

    /// Keeps only the elements `from..to`.
    pub(crate) fn trim(&mut self, from: usize, to: usize) {
        match self {
            Self::Small(packed) => {
                packed.splice(to, usize::MAX, []);
                packed.splice(0, from, []);
            }
            Self::Large(large) => {
                large.remove_range(to, usize::MAX);
                large.first = large.remove_range(0, from);
            }
        }
        self.update_encoding();
    }

    /// Removes the elements at `ranks`, which must be increasing and in bounds.
    pub(crate) fn remove_all(&mut self, ranks: &[usize]) {
        debug_assert!(ranks.is_sorted_by(|one, next| one < next), "the ranks are increasing");
        if let [rank] = ranks {
            self.remove(*rank);
            return;
        }
        // Recompute the digest once, instead of renumbering after each removal.
        if let Self::Large(large) = self {
            for rank in ranks.iter().rev() {
                large.elements.remove(*rank);
            }
            large.sum = large.sum_terms(0, large.elements.len());
        } else {
            ranks.iter().rev().for_each(|rank| drop(self.remove(*rank)));
        }
        self.update_encoding();
    }

    fn reserve(&mut self, bytes: usize) {
        if let Self::Small(packed) = self
            && packed.size() + bytes > SMALL_BYTES_MAX
        {
            let mut large = LargeList::default();
            packed.iter().for_each(|element| large.push(element));
            *self = Self::Large(Box::new(large));
        }
    }

    /// Updates the reported encoding. As in Redis, a list converts back to a listpack at a lower
    /// threshold than it converts to a quicklist.
    fn update_encoding(&mut self) {
        if let Self::Large(large) = self {
            let limit = LISTPACK_BYTES_MAX / if large.is_quicklist { 2 } else { 1 };
            large.is_quicklist = large.elements.bytes() + 2 * large.elements.len() > limit;
        }
    }
}

impl Collection for List {
    const NAME: &'static str = "list";
    const ENCODINGS: &'static [Encoding] = &[
        Encoding::new(tag::LIST_SMALL, "listpack", Layout::Bytes),
        Encoding::new(tag::LIST_LARGE, "listpack", Layout::NumberedTree),
        Encoding::new(tag::LIST_QUICKLIST, "quicklist", Layout::NumberedTree),
    ];
    const IS_QUEUE: bool = true;
    const EDITS: usize = 0;

    fn view(&self) -> &Self {
        self
    }

    fn count(&self) -> usize {
        self.len()
    }

    #[inline]
    fn tag(&self) -> u8 {
        match self {
            Self::Small(_) => tag::LIST_SMALL,
            Self::Large(list) if list.is_quicklist => tag::LIST_QUICKLIST,
            Self::Large(_) => tag::LIST_LARGE,
        }
    }

    #[inline]
    fn content(&self) -> Content<'_> {
        match self {
            Self::Small(packed) => Content::Bytes(packed.bytes()),
            Self::Large(list) => {
                let (tree, first) = (&list.elements, Some(list.first));
                Content::Entries { tree, first, sum: list.sum, second_tree: None }
            }
        }
    }

    #[inline]
    fn all_trees(&self) -> [Option<&Tree>; 3] {
        let Self::Large(list) = self else { return [None; 3] };
        [Some(&list.elements), None, None]
    }

    #[inline]
    fn all_trees_mut(&mut self) -> [Option<&mut Tree>; 3] {
        let Self::Large(list) = self else { return [None, None, None] };
        [Some(&mut list.elements), None, None]
    }

    fn free_later(self, queue: &mut FreeQueue) {
        if let Self::Large(list) = self {
            queue.defer_free(list.elements);
        }
    }

    fn decode_bytes(_: u8, bytes: &[u8]) -> Option<Self> {
        Packed::parse(bytes).map(|(packed, _)| Self::Small(packed))
    }

    fn begin_decoding(tag: u8, first: i64) -> Self {
        let is_quicklist = tag == tag::LIST_QUICKLIST;
        Self::Large(Box::new(LargeList { first, is_quicklist, ..LargeList::default() }))
    }

    fn decode_entry(&mut self, entry: &[u8], _: bool) -> bool {
        let Self::Large(list) = self else { return false };
        list.push(entry);
        true
    }

    fn digest_term(&self, rank: usize, entry: &[u8]) -> u128 {
        let Self::Large(list) = self else {
            unreachable!("the content of a small list has no entries")
        };
        element_term(list.position(rank), entry)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::base::rng::Rng;

    #[test]
    fn changes_match_vec_model() {
        let mut rng = Rng::seeded(8);
        for bytes in [3, 40, 3000] {
            let (mut list, mut model) = (List::default(), Vec::<Vec<u8>>::new());
            for round in 0..3000_u32 {
                let element = vec![round as u8; rng.below(bytes) as usize];
                let rank = rng.below(model.len() as u64 + 1) as usize;
                match rng.below(9) {
                    0 => {
                        list.push(ListEnd::Left, &element);
                        model.insert(0, element);
                    }
                    1 | 2 => {
                        list.push(ListEnd::Right, &element);
                        model.push(element);
                    }
                    3 | 4 => {
                        list.insert(rank, &element);
                        model.insert(rank, element);
                    }
                    5 => assert_eq!(list.pop(ListEnd::Right), model.pop()),
                    6 => assert_eq!(
                        list.pop(ListEnd::Left),
                        (!model.is_empty()).then(|| model.remove(0))
                    ),
                    7 if rank < model.len() => {
                        list.replace(rank, &element);
                        model[rank] = element;
                    }
                    _ if round % 100 == 0 => {
                        let to = rank + rng.below((model.len() - rank) as u64 + 1) as usize;
                        let from = (rank / 10).min(to);
                        list.trim(from, to);
                        model = model[from..to].to_vec();
                    }
                    _ => {
                        let ranks: Vec<usize> = (rank..model.len()).step_by(7).take(3).collect();
                        list.remove_all(&ranks);
                        ranks.iter().rev().for_each(|rank| drop(model.remove(*rank)));
                    }
                }
                assert_eq!(list.len(), model.len());
                assert_eq!(list.get(rank), model.get(rank).map(Vec::as_slice));
                if let List::Large(large) = &list
                    && round % 16 == 0
                {
                    assert_eq!(large.sum, large.sum_terms(0, model.len()), "{round}");
                }
            }
            assert!(list.iter_from(0).eq(model.iter().map(Vec::as_slice)));
            assert!(list.iter_back_from(usize::MAX).eq(model.iter().rev().map(Vec::as_slice)));
        }
    }

    /// A list is reported as a quicklist above 8 KB, and as a listpack again below 4 KB.
    #[test]
    fn encodings_change_as_in_redis() {
        let mut list = List::default();
        while list.tag() != tag::LIST_QUICKLIST {
            list.push(ListEnd::Right, &[b'x'; 98]);
        }
        assert_eq!(list.len(), 82);
        while list.tag() == tag::LIST_QUICKLIST {
            list.pop(ListEnd::Left);
        }
        assert_eq!(list.len(), 40);
    }
}
