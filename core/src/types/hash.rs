//! Hashes. Small: field, value, field, value, in the order in which the fields came. Large: in the order of the fields' hashes. Timed: the
//! same, with deadlines of fields.

use alloc::boxed::Box;

use super::btree::free_queue::Grave;
use super::collection::{Collection, Encoding, Layout};

use super::btree::{Iter, Tree};
use super::hash_ttl::{Lasting, Timed};
use super::packed::{Entries, Packed};
use super::sorted::{Sorted, beginning_of, word_and_rest};
use super::value::{Content, tag};
use super::{FIELDS_MAX, is_small_word};
use crate::base::canary::{Canary, is_planted};
use crate::base::stamp::NEVER;

/// See the file's head.
#[derive(Clone, Debug)]
pub(crate) enum Hash {
    Small(Packed),
    Boxed(Box<Boxed>),
}

/// One that is not small.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant)] // little beside a tree, and a second box would be copied for each change
pub(crate) enum Boxed {
    Large(Sorted),
    Timed(Timed),
}

/// What it is made of: to be read, or to be changed.
pub(crate) enum Form<P, S, T> {
    Small(P),
    Large(S),
    Timed(T),
}

/// One to be read, wherever it is: a small one may stand among its slot's items.
#[derive(Clone, Copy, Debug)]
pub(crate) enum HashRef<'a> {
    /// The bytes of its entries.
    Small(&'a [u8]),
    Large(&'a Sorted),
    /// As it is at this time: fields whose deadlines have come are not there.
    Timed(&'a Timed, u64),
}

/// Fields with their values, in order.
#[derive(Clone, Debug)]
pub(crate) enum Fields<'a> {
    Small(Entries<'a>),
    Large(Iter<'a>),
    Timed(Lasting<'a>),
}

impl<'a> Iterator for Fields<'a> {
    type Item = (&'a [u8], &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Small(entries) => Some((entries.next()?, entries.next()?)),
            Self::Large(entries) => word_and_rest(entries.next()?),
            Self::Timed(entries) => entries.next(),
        }
    }
}

impl Default for Hash {
    fn default() -> Self {
        Self::Small(Packed::default())
    }
}

impl<'a> HashRef<'a> {
    pub(crate) fn len(self) -> usize {
        match self {
            Self::Small(bytes) => Entries::from_rank(bytes, 0).count() / 2,
            Self::Large(sorted) => sorted.len(),
            Self::Timed(timed, now) => timed.fields().len() - timed.ended(now),
        }
    }

    pub(crate) fn iter(self) -> Fields<'a> {
        match self {
            Self::Small(bytes) => Fields::Small(Entries::from_rank(bytes, 0)),
            Self::Large(sorted) => Fields::Large(sorted.iter()),
            Self::Timed(timed, now) => Fields::Timed(timed.iter(now)),
        }
    }

    /// A field's deadline, or [`NEVER`]; none if there is no such field.
    pub(crate) fn deadline(self, field: &[u8]) -> Option<u64> {
        match self {
            Self::Timed(timed, now) => {
                Some(timed.deadline(field)).filter(|at| timed.lasts(field, *at, now))
            }
            _ => self.get(field).map(|_| NEVER),
        }
    }

    pub(crate) fn get(self, field: &[u8]) -> Option<&'a [u8]> {
        match self {
            Self::Small(_) => self.iter().find(|(own, _)| *own == field).map(|(_, value)| value),
            Self::Large(sorted) => sorted.place(&beginning_of(field)).1,
            Self::Timed(timed, now) => {
                let value = HashRef::Large(timed.fields()).get(field);
                value.filter(|_| !timed.has_ended(now) || timed.deadline(field) > now)
            }
        }
    }

    /// Fields that have ended and are not taken out yet: who walks over the others meets them, and so does `nth`.
    pub(crate) fn ended(self) -> usize {
        if let Self::Timed(timed, now) = self { timed.ended(now) } else { 0 }
    }

    /// The field at a rank, which is below the length.
    pub(crate) fn nth(self, rank: usize) -> Option<(&'a [u8], &'a [u8])> {
        match self {
            Self::Small(bytes) => Fields::Small(Entries::from_rank(bytes, 2 * rank)).next(),
            Self::Large(sorted) => word_and_rest(sorted.entries().get(rank)?),
            Self::Timed(timed, now) if timed.has_ended(now) => timed.iter(now).nth(rank),
            Self::Timed(timed, _) => HashRef::Large(timed.fields()).nth(rank),
        }
    }

    /// HSCAN. A small hash is visited whole.
    pub(crate) fn scan(
        self,
        cursor: u64,
        count: usize,
        visit: &mut dyn FnMut(&'a [u8], &'a [u8]),
    ) -> u64 {
        match self {
            Self::Small(_) => {
                self.iter().for_each(|(field, value)| visit(field, value));
                0
            }
            Self::Large(sorted) => sorted.scan(cursor, count, visit),
            Self::Timed(timed, now) => timed.fields().scan(cursor, count, &mut |field, value| {
                if !timed.has_ended(now) || timed.deadline(field) > now {
                    visit(field, value);
                }
            }),
        }
    }
}

impl Hash {
    /// One whose fields may have deadlines.
    pub(crate) fn of_timed(timed: Timed) -> Self {
        Self::Boxed(Box::new(Boxed::Timed(timed)))
    }

    /// It is about to be changed as of this time.
    pub(crate) fn look_at(&mut self, now: u64) {
        if let Form::Timed(timed) = self.form_mut() {
            timed.look_at(now);
        }
    }

    /// One that is large.
    pub(crate) fn of_sorted(sorted: Sorted) -> Self {
        Self::Boxed(Box::new(Boxed::Large(sorted)))
    }

    pub(crate) fn form(&self) -> Form<&Packed, &Sorted, &Timed> {
        match self {
            Self::Small(packed) => Form::Small(packed),
            Self::Boxed(boxed) => match &**boxed {
                Boxed::Large(sorted) => Form::Large(sorted),
                Boxed::Timed(timed) => Form::Timed(timed),
            },
        }
    }

    pub(crate) fn form_mut(&mut self) -> Form<&mut Packed, &mut Sorted, &mut Timed> {
        match self {
            Self::Small(packed) => Form::Small(packed),
            Self::Boxed(boxed) => match &mut **boxed {
                Boxed::Large(sorted) => Form::Large(sorted),
                Boxed::Timed(timed) => Form::Timed(timed),
            },
        }
    }

    pub(crate) fn as_ref(&self) -> HashRef<'_> {
        match self.form() {
            Form::Small(packed) => HashRef::Small(packed.bytes()),
            Form::Large(sorted) => HashRef::Large(sorted),
            Form::Timed(timed) => HashRef::Timed(timed, timed.now()),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.as_ref().len()
    }

    pub(crate) const fn is_small(&self) -> bool {
        matches!(self, Self::Small(_))
    }

    pub(crate) fn iter(&self) -> Fields<'_> {
        self.as_ref().iter()
    }

    /// Gives a field another value, and leaves its deadline; whether it is new.
    pub(crate) fn revalue(&mut self, field: &[u8], value: &[u8]) -> bool {
        let at = self.as_ref().deadline(field).unwrap_or(NEVER);
        match self.form_mut() {
            Form::Timed(timed) => timed.set(field, value, at),
            _ => self.set(field, value),
        }
    }

    /// Moves the deadline of a field that is there, or takes it away ([`NEVER`]).
    pub(crate) fn set_deadline(&mut self, field: &[u8], at: u64) {
        self.set_deadline_if(field, at, |_| true);
    }

    /// The same if the one that it has `allows` that. Answers whether it does; none if the field is not there.
    pub(crate) fn set_deadline_if(
        &mut self,
        field: &[u8],
        at: u64,
        allows: impl FnOnce(u64) -> bool,
    ) -> Option<bool> {
        if let Form::Timed(timed) = self.form_mut() {
            return timed.set_deadline_if(field, at, allows);
        }
        self.as_ref().get(field)?;
        if !allows(NEVER) {
            return Some(false);
        }
        let is_small = self.is_small();
        if is_small {
            self.enlarge();
        }
        let Form::Large(sorted) = self.form_mut() else { return None };
        let mut timed = Timed::of(core::mem::take(sorted), is_small);
        timed.set_deadline_if(field, at, |_| true);
        *self = Self::of_timed(timed);
        Some(true)
    }

    /// Sets a field, which has no deadline then; whether it is new.
    pub(crate) fn set(&mut self, field: &[u8], value: &[u8]) -> bool {
        if self.is_small() && !(is_small_word(field) && is_small_word(value)) {
            self.enlarge();
        }
        match self.form_mut() {
            Form::Small(packed) => {
                let at = Fields::Small(packed.iter()).position(|(own, _)| own == field);
                match at {
                    Some(at) => packed.splice(2 * at + 1, 1, [value]),
                    None => packed.splice(usize::MAX, 0, [field, value]),
                }
                let entries = packed.len();
                assert!(entries.is_multiple_of(2), "every field has a value");
                if entries > 2 * FIELDS_MAX {
                    self.enlarge();
                }
                at.is_none()
            }
            Form::Large(sorted) => sorted.put(field, value),
            Form::Timed(timed) => {
                let keeps_end = is_planted(Canary::FieldKeepsEnd);
                let at = if keeps_end { timed.deadline(field) } else { NEVER };
                timed.set(field, value, at)
            }
        }
    }

    /// So many fields are about to be set: more than a small hash has room for make a large one at once, as in Redis.
    pub(crate) fn expect(&mut self, fields: usize) {
        match self.form_mut() {
            Form::Small(_) if fields > FIELDS_MAX => self.enlarge(),
            Form::Timed(timed) if fields > FIELDS_MAX => timed.outgrow(),
            _ => {}
        }
    }

    /// Removes a field; whether it was there.
    pub(crate) fn remove(&mut self, field: &[u8]) -> bool {
        match self.form_mut() {
            Form::Small(packed) => {
                let at = Fields::Small(packed.iter()).position(|(own, _)| own == field);
                at.inspect(|at| packed.splice(2 * at, 2, [])).is_some()
            }
            Form::Large(sorted) => sorted.take(field),
            Form::Timed(timed) => timed.remove(field),
        }
    }

    fn enlarge(&mut self) {
        let entries = self.iter().map(|(field, value)| [&*beginning_of(field), value].concat());
        *self = Self::of_sorted(Sorted::of(entries.collect()));
    }
}

impl Collection for Hash {
    const NAME: &'static str = "hash";
    const ENCODINGS: &'static [Encoding] = &[
        Encoding::new(tag::HASH_SMALL, "listpack", Layout::Bytes),
        Encoding::new(tag::HASH_LARGE, "hashtable", Layout::Tree),
        Encoding::new(tag::HASH_TIMED_SMALL, "listpackex", Layout::TwoTrees),
        Encoding::new(tag::HASH_TIMED_LARGE, "hashtable", Layout::TwoTrees),
    ];
    const IS_QUEUE: bool = false;
    const SECOND_TREES: usize = 2; // deadlines are ordered by field and by time
    const EDITS: usize = 1;

    fn view(&self) -> HashRef<'_> {
        self.as_ref()
    }

    fn count(&self) -> usize {
        self.len()
    }

    #[inline]
    fn tag(&self) -> u8 {
        match self.form() {
            Form::Small(_) => tag::HASH_SMALL,
            Form::Large(_) => tag::HASH_LARGE,
            Form::Timed(timed) if timed.is_small() => tag::HASH_TIMED_SMALL,
            Form::Timed(_) => tag::HASH_TIMED_LARGE,
        }
    }

    #[inline]
    fn content(&self) -> Content<'_> {
        match self.form() {
            Form::Small(packed) => Content::Bytes(packed.bytes()),
            Form::Large(sorted) => Content::of_sorted(sorted),
            Form::Timed(timed) => {
                let (fields, ends) = (timed.fields(), timed.ends());
                let sum = fields.sum().wrapping_add(ends.sum());
                Content::of_two_trees(fields.entries(), ends.entries(), sum)
            }
        }
    }

    #[inline]
    fn all_trees(&self) -> [Option<&Tree>; 3] {
        match self.form() {
            Form::Small(_) => [None; 3],
            Form::Large(sorted) => [Some(sorted.entries()), None, None],
            Form::Timed(timed) => timed.trees().map(Some),
        }
    }

    #[inline]
    fn all_trees_mut(&mut self) -> [Option<&mut Tree>; 3] {
        match self.form_mut() {
            Form::Small(_) => [None, None, None],
            Form::Large(sorted) => [Some(sorted.entries_mut()), None, None],
            Form::Timed(timed) => timed.trees_mut().map(Some),
        }
    }

    fn free_later(self, queue: &mut Grave) {
        let Self::Boxed(boxed) = self else { return };
        match *boxed {
            Boxed::Large(sorted) => queue.bury(sorted.into_entries()),
            Boxed::Timed(timed) => timed.into_trees().into_iter().for_each(|tree| queue.bury(tree)),
        }
    }

    fn decode_bytes(_: u8, bytes: &[u8]) -> Option<Self> {
        let (packed, count) = Packed::checked(bytes)?;
        count.is_multiple_of(2).then_some(Self::Small(packed))
    }

    fn begin_decoding(tag: u8, _: i64) -> Self {
        if tag == tag::HASH_LARGE {
            Self::of_sorted(Sorted::default())
        } else {
            Self::of_timed(Timed::of(Sorted::default(), tag == tag::HASH_TIMED_SMALL))
        }
    }

    fn decode_entry(&mut self, entry: &[u8], is_deadline: bool) -> bool {
        match self.form_mut() {
            Form::Small(_) => false,
            Form::Large(sorted) => Sorted::is_entry(entry, true) && sorted.push(entry),
            Form::Timed(_) if is_deadline && is_planted(Canary::SnapshotLacksFieldEnds) => true,
            Form::Timed(timed) => timed.push(entry, is_deadline),
        }
    }

    fn index_agrees(&self, entry: &[u8], is_deadline: bool) -> Option<bool> {
        let Form::Timed(timed) = self.form() else { return None };
        is_deadline.then(|| timed.agrees(entry))
    }

    fn drop_indexes(&mut self) {
        if let Form::Timed(timed) = self.form_mut() {
            timed.forget_due();
        }
    }

    fn drop_written(&mut self, count: usize, queue: &mut Grave) {
        match self.form_mut() {
            Form::Small(_) => {}
            Form::Large(sorted) => sorted.forget_front(count, queue),
            Form::Timed(timed) => timed.forget_front(count, queue),
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;
    use alloc::vec::Vec;

    use super::*;
    use crate::base::rng::Rng;

    #[test]
    fn changes_are_those_of_a_map() {
        let mut rng = Rng::seeded(8);
        for fields in [20, 512, 4000] {
            let (mut hash, mut model) = (Hash::default(), BTreeMap::new());
            for _ in 0..5000 {
                let field = rng.below(fields).to_le_bytes()[..3].to_vec();
                if rng.below(3) == 0 {
                    assert_eq!(hash.remove(&field), model.remove(&field).is_some());
                } else {
                    let value = alloc::vec![rng.next() as u8; rng.below(65) as usize];
                    assert_eq!(
                        hash.set(&field, &value),
                        model.insert(field.clone(), value).is_none()
                    );
                }
                assert_eq!(hash.as_ref().get(&field), model.get(&field).map(Vec::as_slice));
                assert_eq!(hash.len(), model.len());
            }
            let mut all: Vec<_> =
                hash.iter().map(|(field, value)| (field.to_vec(), value.to_vec())).collect();
            all.sort();
            assert!(all.into_iter().eq(model));
            assert!(
                hash.iter().enumerate().all(|(rank, pair)| hash.as_ref().nth(rank) == Some(pair))
            );
            assert_eq!(hash.is_small(), fields <= 512);
            if let Form::Large(sorted) = hash.form() {
                sorted.check();
            }
        }
    }

    /// Long words, and a 513th field, make a hash large; it stays so.
    #[test]
    fn thresholds_are_those_of_redis() {
        for (field, value, small) in [(64, 64, true), (65, 1, false), (1, 65, false)] {
            let mut hash = Hash::default();
            hash.set(&alloc::vec![b'f'; field], &alloc::vec![b'v'; value]);
            assert_eq!(hash.is_small(), small);
        }
        let mut hash = Hash::default();
        (0..512_u16).for_each(|field| assert!(hash.set(&field.to_be_bytes(), b"")));
        assert!(hash.is_small() && hash.as_ref().nth(511) == Some((&[1, 255][..], b"")));
        hash.set(&[2, 0], b"");
        (1..=512_u16).for_each(|field| assert!(hash.remove(&field.to_be_bytes())));
        assert!(!hash.is_small() && hash.len() == 1);
    }

    /// What is there from the first step to the last comes exactly once, whatever else comes and goes.
    #[test]
    fn scans_miss_nothing() {
        let mut rng = Rng::seeded(9);
        let mut hash = Hash::default();
        (0..3000_u16).for_each(|field| assert!(hash.set(&field.to_le_bytes(), b"stays")));
        let (mut cursor, mut seen) = (0, BTreeMap::<Vec<u8>, u32>::new());
        loop {
            let mut visited = 0;
            cursor = hash.as_ref().scan(cursor, 10, &mut |field, value| {
                visited += 1;
                if value == b"stays" {
                    *seen.entry(field.to_vec()).or_default() += 1;
                }
            });
            assert!(visited <= 12, "few hashes begin alike");
            if cursor == 0 {
                break;
            }
            for _ in 0..20 {
                let field = (3000 + rng.below(500) as u16).to_le_bytes();
                if rng.below(2) == 0 {
                    hash.set(&field, b"goes")
                } else {
                    hash.remove(&field)
                };
            }
        }
        assert!(seen.len() == 3000 && seen.values().all(|times| *times == 1));
    }
}
