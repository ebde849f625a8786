//! Sets. Integers alone: sorted. Small: in the order in which the members came. Large: in the order of their hashes.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ptr;

use super::btree::free_queue::Grave;
use super::btree::{Iter, Tree};
use super::collection::{Collection, Encoding, Layout};
use super::intset::{Ints, IntsRef};
use super::packed::{Entries, Packed};
use super::sorted::{Sorted, beginning_of, word_and_rest};
use super::value::{Content, tag};
use super::{INTS_MAX, SMALL_ENTRIES_MAX, is_small_word};
use crate::base::number::{int_bytes, parse_int};

/// See the file's head.
#[derive(Clone, Debug)]
pub(crate) enum Set {
    Small(Packed),
    /// Three forms side by side would make every record larger.
    Boxed(Box<Boxed>),
}

/// The forms that are not small.
#[derive(Clone, Debug)]
pub(crate) enum Boxed {
    Ints(Ints),
    Large(Sorted),
}

/// One to be read, wherever it is: a short one may stand among its slot's items.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SetRef<'a> {
    Ints(IntsRef<'a>),
    /// The bytes of its entries.
    Small(&'a [u8]),
    Large(&'a Sorted),
}

enum FormMut<'a> {
    Ints(&'a mut Ints),
    Small(&'a mut Packed),
    Large(&'a mut Sorted),
}

/// Members, in order.
#[derive(Clone, Debug)]
pub(crate) enum Members<'a> {
    /// A set of integers, and the rank of the next one.
    Ints(IntsRef<'a>, usize),
    Small(Entries<'a>),
    Large(Iter<'a>),
}

impl<'a> Iterator for Members<'a> {
    type Item = Cow<'a, [u8]>;

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Ints(ints, rank) => {
                *rank += 1;
                (*rank <= ints.len()).then(|| Cow::Owned(int_bytes(ints.at(*rank - 1))))
            }
            Self::Small(entries) => entries.next().map(Cow::Borrowed),
            Self::Large(entries) => Some(Cow::Borrowed(word_and_rest(entries.next()?)?.0)),
        }
    }
}

impl Default for Set {
    fn default() -> Self {
        Self::of_ints(Ints::default())
    }
}

impl<'a> SetRef<'a> {
    pub(crate) fn len(self) -> usize {
        match self {
            Self::Ints(ints) => ints.len(),
            Self::Small(bytes) => Entries::from_rank(bytes, 0).count(),
            Self::Large(sorted) => sorted.len(),
        }
    }

    pub(crate) fn iter(self) -> Members<'a> {
        match self {
            Self::Ints(ints) => Members::Ints(ints, 0),
            Self::Small(bytes) => Members::Small(Entries::from_rank(bytes, 0)),
            Self::Large(sorted) => Members::Large(sorted.iter()),
        }
    }

    /// Where a member is.
    fn find(self, member: &[u8]) -> Option<usize> {
        match self {
            Self::Ints(ints) => ints.find(parse_int(member)?).ok(),
            Self::Small(bytes) => Entries::from_rank(bytes, 0).position(|own| own == member),
            Self::Large(sorted) => sorted.find(&beginning_of(member)).map(|(rank, _)| rank),
        }
    }

    pub(crate) fn contains(self, member: &[u8]) -> bool {
        self.find(member).is_some()
    }

    /// The member at a rank, which is below the length.
    pub(crate) fn nth(self, rank: usize) -> Option<Cow<'a, [u8]>> {
        match self {
            Self::Ints(ints) => Members::Ints(ints, rank).next(),
            Self::Small(bytes) => Entries::from_rank(bytes, rank).next().map(Cow::Borrowed),
            Self::Large(sorted) => {
                Some(Cow::Borrowed(word_and_rest(sorted.entries().get(rank)?)?.0))
            }
        }
    }

    /// Whether both are one set, and not only equal.
    pub(super) fn is_same(self, other: Self) -> bool {
        match (self, other) {
            (Self::Ints(one), Self::Ints(other)) => ptr::eq(one.bytes(), other.bytes()),
            (Self::Small(one), Self::Small(other)) => ptr::eq(one, other),
            (Self::Large(one), Self::Large(other)) => ptr::eq(one, other),
            _ => false,
        }
    }

    /// SSCAN. A small set is visited whole.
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
    /// An empty one that is about to get so many members, of which this is the first: Redis chooses its form by that.
    pub(crate) fn for_members(first: &[u8], count: usize) -> Self {
        if parse_int(first).is_some() && count <= INTS_MAX {
            Self::default()
        } else if count <= SMALL_ENTRIES_MAX {
            Self::Small(Packed::default())
        } else {
            Self::of_sorted(Sorted::default())
        }
    }

    pub(crate) fn of_ints(ints: Ints) -> Self {
        Self::Boxed(Box::new(Boxed::Ints(ints)))
    }

    pub(crate) fn of_sorted(sorted: Sorted) -> Self {
        Self::Boxed(Box::new(Boxed::Large(sorted)))
    }

    pub(crate) fn as_ref(&self) -> SetRef<'_> {
        match self {
            Self::Small(packed) => SetRef::Small(packed.bytes()),
            Self::Boxed(boxed) => match &**boxed {
                Boxed::Ints(ints) => SetRef::Ints(ints.as_ref()),
                Boxed::Large(sorted) => SetRef::Large(sorted),
            },
        }
    }

    /// Lets a test corrupt a large set.
    #[cfg(test)]
    pub(crate) fn damage(&mut self) {
        let FormMut::Large(sorted) = self.form_mut() else { panic!("it is large") };
        sorted.damage();
    }

    fn form_mut(&mut self) -> FormMut<'_> {
        match self {
            Self::Small(packed) => FormMut::Small(packed),
            Self::Boxed(boxed) => match &mut **boxed {
                Boxed::Ints(ints) => FormMut::Ints(ints),
                Boxed::Large(sorted) => FormMut::Large(sorted),
            },
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.as_ref().len()
    }

    pub(crate) fn iter(&self) -> Members<'_> {
        self.as_ref().iter()
    }

    /// Adds a member; whether it is new.
    pub(crate) fn add(&mut self, member: &[u8]) -> bool {
        match self.form_mut() {
            FormMut::Ints(ints) => {
                let Some(number) = parse_int(member) else {
                    self.leave_ints(member);
                    return self.add(member);
                };
                let is_new = ints.add(number);
                if ints.as_ref().len() > INTS_MAX {
                    self.enlarge();
                }
                is_new
            }
            FormMut::Small(packed) => {
                if packed.iter().any(|own| own == member) {
                    return false;
                }
                if packed.len() >= SMALL_ENTRIES_MAX || !is_small_word(member) {
                    self.enlarge();
                    return self.add(member);
                }
                packed.splice(usize::MAX, 0, [member]);
                true
            }
            FormMut::Large(sorted) => {
                let entry = beginning_of(member);
                let (rank, there) = sorted.place(&entry);
                let is_new = there.is_none();
                if is_new {
                    sorted.insert_at(rank, &entry);
                }
                is_new
            }
        }
    }

    /// So many members are about to be added: more than its form has room for make it large at once, as in Redis.
    pub(crate) fn expect(&mut self, members: usize) {
        let room = match self.as_ref() {
            SetRef::Ints(_) => INTS_MAX,
            SetRef::Small(_) => SMALL_ENTRIES_MAX,
            SetRef::Large(_) => return,
        };
        if members > room {
            self.enlarge();
        }
    }

    /// Takes the member at a rank out, which is below the length.
    pub(crate) fn remove_at(&mut self, rank: usize) {
        debug_assert!(rank < self.len(), "the member to remove exists");
        match self.form_mut() {
            FormMut::Ints(ints) => ints.remove_at(rank),
            FormMut::Small(packed) => packed.splice(rank, 1, []),
            FormMut::Large(sorted) => sorted.remove(rank),
        }
    }

    /// Removes a member; whether it was there.
    pub(crate) fn remove(&mut self, member: &[u8]) -> bool {
        let rank = self.as_ref().find(member);
        rank.inspect(|rank| self.remove_at(*rank)).is_some()
    }

    /// A member comes that is no integer.
    fn leave_ints(&mut self, member: &[u8]) {
        if self.len() < SMALL_ENTRIES_MAX && is_small_word(member) {
            let members: Vec<_> = self.iter().collect();
            *self = Self::Small(Packed::of(members.iter().map(|member| &**member)));
        } else {
            self.enlarge();
        }
    }

    fn enlarge(&mut self) {
        let entries = self.iter().map(|member| beginning_of(&member)).collect();
        *self = Self::of_sorted(Sorted::of(entries));
    }
}

impl Collection for Set {
    const NAME: &'static str = "set";
    const ENCODINGS: &'static [Encoding] = &[
        Encoding::new(tag::SET_INTS, "intset", Layout::Bytes),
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
            SetRef::Ints(_) => tag::SET_INTS,
            SetRef::Small(_) => tag::SET_SMALL,
            SetRef::Large(_) => tag::SET_LARGE,
        }
    }

    #[inline]
    fn content(&self) -> Content<'_> {
        match self.as_ref() {
            SetRef::Ints(ints) => Content::Bytes(ints.bytes()),
            SetRef::Small(bytes) => Content::Bytes(bytes),
            SetRef::Large(sorted) => Content::of_sorted(sorted),
        }
    }

    #[inline]
    fn all_trees(&self) -> [Option<&Tree>; 3] {
        let SetRef::Large(sorted) = self.as_ref() else { return [None; 3] };
        [Some(sorted.entries()), None, None]
    }

    #[inline]
    fn all_trees_mut(&mut self) -> [Option<&mut Tree>; 3] {
        let FormMut::Large(sorted) = self.form_mut() else { return [None, None, None] };
        [Some(sorted.entries_mut()), None, None]
    }

    fn free_later(self, queue: &mut Grave) {
        if let Self::Boxed(boxed) = self
            && let Boxed::Large(sorted) = *boxed
        {
            queue.bury(sorted.into_entries());
        }
    }

    fn decode_bytes(tag: u8, bytes: &[u8]) -> Option<Self> {
        if tag == tag::SET_INTS {
            Ints::checked(bytes).map(Self::of_ints)
        } else {
            Packed::checked(bytes).map(|(packed, _)| Self::Small(packed))
        }
    }

    fn begin_decoding(_: u8, _: i64) -> Self {
        Self::of_sorted(Sorted::default())
    }

    fn decode_entry(&mut self, entry: &[u8], _: bool) -> bool {
        let FormMut::Large(sorted) = self.form_mut() else { return false };
        Sorted::is_entry(entry, false) && sorted.push(entry)
    }

    fn drop_written(&mut self, count: usize, queue: &mut Grave) {
        if let FormMut::Large(sorted) = self.form_mut() {
            sorted.forget_front(count, queue);
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use super::*;
    use crate::base::rng::Rng;

    fn form(set: &Set) -> &'static str {
        match set.as_ref() {
            SetRef::Ints(_) => "intset",
            SetRef::Small(_) => "listpack",
            SetRef::Large(_) => "hashtable",
        }
    }

    #[test]
    fn changes_are_those_of_a_set() {
        let mut rng = Rng::seeded(8);
        for (members, words, ends_as) in [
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
                if rng.below(100) < words {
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
            assert_eq!(form(&set), ends_as);
            if let SetRef::Large(sorted) = set.as_ref() {
                sorted.check();
            }
        }
    }

    #[test]
    fn what_is_expected_decides_the_form() {
        for (first, members, becomes) in [
            (&b"1"[..], 512, "intset"),
            (b"1", 513, "hashtable"),
            (b"x", 128, "listpack"),
            (b"x", 129, "hashtable"),
        ] {
            let mut set = Set::for_members(first, 1);
            set.add(first);
            set.expect(members);
            assert_eq!((form(&set), set.len()), (becomes, 1));
            assert!(set.as_ref().contains(first));
        }
    }

    #[test]
    fn thresholds_are_those_of_redis() {
        for (first, count, starts_as) in [
            (&b"1"[..], 512, "intset"),
            (b"1", 513, "hashtable"),
            (b"x", 128, "listpack"),
            (b"x", 129, "hashtable"),
            (b"01", 2, "listpack"),
        ] {
            assert_eq!(form(&Set::for_members(first, count)), starts_as);
        }
        let mut set = Set::for_members(b"1", 1);
        (0..512).for_each(|number| assert!(set.add(&int_bytes(number))));
        assert_eq!(form(&set), "intset");
        set.add(b"512");
        assert_eq!(form(&set), "hashtable");
        for (ints, word, becomes) in
            [(127, 64, "listpack"), (128, 1, "hashtable"), (1, 65, "hashtable")]
        {
            let mut set = Set::for_members(b"1", 1);
            (0..ints).for_each(|number| assert!(set.add(&int_bytes(number))));
            set.add(&alloc::vec![b'x'; word]);
            assert_eq!((form(&set), set.len()), (becomes, ints as usize + 1));
        }
    }
}
