//! The hash type, which has three representations. A small hash packs alternating fields and values
//! in insertion order. A large hash is a tree ordered by the hashes of its fields. A hash with
//! field TTLs adds deadlines to the large representation (`hash_ttl.rs`).

use alloc::boxed::Box;

use super::btree::free_queue::FreeQueue;
use super::collection::{Collection, Encoding, Layout};

use super::btree::{Iter, Tree};
use super::hash_ttl::{TtlHash, UnexpiredFields};
use super::packed::{Packed, PackedIter};
use super::sorted::{SortedTree, key_prefix, split_entry};
use super::value::{Content, tag};
use super::{SMALL_HASH_FIELDS_MAX, is_small_element};
use crate::base::canary::{Canary, is_injected};
use crate::base::stamp::NEVER;

/// A Redis hash.
#[derive(Clone, Debug)]
pub(crate) enum Hash {
    Small(Packed),
    Boxed(Box<BoxedHash>),
}

/// The representations that are stored behind a `Box`.
#[derive(Clone, Debug)]
// the wasted space is small compared to a tree, and a second box would be cloned on each change
#[allow(clippy::large_enum_variant)]
pub(crate) enum BoxedHash {
    Large(SortedTree),
    WithTtl(TtlHash),
}

/// A shared or mutable reference to a hash's representation.
pub(crate) enum HashRepr<P, S, T> {
    Small(P),
    Large(S),
    WithTtl(T),
}

/// A read-only view of a hash. A small hash may be stored inline in its slot.
#[derive(Clone, Copy, Debug)]
pub(crate) enum HashRef<'a> {
    /// The packed entries.
    Small(&'a [u8]),
    Large(&'a SortedTree),
    /// A hash with field deadlines, paired with the current time. Expired fields are hidden.
    WithTtl(&'a TtlHash, u64),
}

/// An iterator over fields and their values.
#[derive(Clone, Debug)]
pub(crate) enum HashIter<'a> {
    Small(PackedIter<'a>),
    Large(Iter<'a>),
    WithTtl(UnexpiredFields<'a>),
}

impl<'a> Iterator for HashIter<'a> {
    type Item = (&'a [u8], &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Small(entries) => Some((entries.next()?, entries.next()?)),
            Self::Large(entries) => split_entry(entries.next()?),
            Self::WithTtl(entries) => entries.next(),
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
            Self::Small(bytes) => PackedIter::from_rank(bytes, 0).count() / 2,
            Self::Large(sorted) => sorted.len(),
            Self::WithTtl(ttl_hash, now) => ttl_hash.fields().len() - ttl_hash.expired_count(now),
        }
    }

    pub(crate) fn iter(self) -> HashIter<'a> {
        match self {
            Self::Small(bytes) => HashIter::Small(PackedIter::from_rank(bytes, 0)),
            Self::Large(sorted) => HashIter::Large(sorted.iter()),
            Self::WithTtl(ttl_hash, now) => HashIter::WithTtl(ttl_hash.iter(now)),
        }
    }

    /// Returns a field's deadline, [`NEVER`] if it has no deadline, or `None` if the field does not
    /// exist.
    pub(crate) fn deadline(self, field: &[u8]) -> Option<u64> {
        match self {
            Self::WithTtl(ttl_hash, now) => {
                Some(ttl_hash.deadline(field)).filter(|at| ttl_hash.is_live(field, *at, now))
            }
            _ => self.get(field).map(|_| NEVER),
        }
    }

    pub(crate) fn get(self, field: &[u8]) -> Option<&'a [u8]> {
        match self {
            Self::Small(_) => {
                self.iter().find(|(existing, _)| *existing == field).map(|(_, value)| value)
            }
            Self::Large(sorted) => sorted.value_of(field),
            Self::WithTtl(ttl_hash, now) => {
                ttl_hash.fields().value_of(field).filter(|_| !ttl_hash.has_expired(field, now))
            }
        }
    }

    /// Returns the number of fields that have expired but have not been removed yet. Iteration and
    /// `nth` must skip over them.
    pub(crate) fn expired_count(self) -> usize {
        if let Self::WithTtl(ttl_hash, now) = self { ttl_hash.expired_count(now) } else { 0 }
    }

    /// Returns the field and value at `rank`, which must be in bounds.
    pub(crate) fn nth(self, rank: usize) -> Option<(&'a [u8], &'a [u8])> {
        match self {
            Self::Small(bytes) => HashIter::Small(PackedIter::from_rank(bytes, 2 * rank)).next(),
            Self::Large(sorted) => split_entry(sorted.entries().get(rank)?),
            Self::WithTtl(ttl_hash, now) if ttl_hash.has_expired_fields(now) => {
                ttl_hash.iter(now).nth(rank)
            }
            Self::WithTtl(with_ttl, _) => HashRef::Large(with_ttl.fields()).nth(rank),
        }
    }

    /// Performs one step of HSCAN and returns the next cursor. A small hash is visited in a single
    /// step.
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
            Self::WithTtl(ttl_hash, now) => {
                ttl_hash.fields().scan(cursor, count, &mut |field, value| {
                    if !ttl_hash.has_expired(field, now) {
                        visit(field, value);
                    }
                })
            }
        }
    }
}

impl Hash {
    pub(crate) fn from_ttl_hash(ttl_hash: TtlHash) -> Self {
        Self::Boxed(Box::new(BoxedHash::WithTtl(ttl_hash)))
    }

    /// Sets the current time, which later changes use to decide whether a field has expired.
    pub(crate) fn set_now(&mut self, now: u64) {
        if let HashRepr::WithTtl(ttl_hash) = self.repr_mut() {
            ttl_hash.set_now(now);
        }
    }

    pub(crate) fn from_sorted(sorted: SortedTree) -> Self {
        Self::Boxed(Box::new(BoxedHash::Large(sorted)))
    }

    pub(crate) fn repr(&self) -> HashRepr<&Packed, &SortedTree, &TtlHash> {
        match self {
            Self::Small(packed) => HashRepr::Small(packed),
            Self::Boxed(boxed) => match &**boxed {
                BoxedHash::Large(sorted) => HashRepr::Large(sorted),
                BoxedHash::WithTtl(ttl_hash) => HashRepr::WithTtl(ttl_hash),
            },
        }
    }

    pub(crate) fn repr_mut(&mut self) -> HashRepr<&mut Packed, &mut SortedTree, &mut TtlHash> {
        match self {
            Self::Small(packed) => HashRepr::Small(packed),
            Self::Boxed(boxed) => match &mut **boxed {
                BoxedHash::Large(sorted) => HashRepr::Large(sorted),
                BoxedHash::WithTtl(ttl_hash) => HashRepr::WithTtl(ttl_hash),
            },
        }
    }

    pub(crate) fn as_ref(&self) -> HashRef<'_> {
        match self.repr() {
            HashRepr::Small(packed) => HashRef::Small(packed.bytes()),
            HashRepr::Large(sorted) => HashRef::Large(sorted),
            HashRepr::WithTtl(ttl_hash) => HashRef::WithTtl(ttl_hash, ttl_hash.now()),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.as_ref().len()
    }

    pub(crate) const fn is_small(&self) -> bool {
        matches!(self, Self::Small(_))
    }

    pub(crate) fn iter(&self) -> HashIter<'_> {
        self.as_ref().iter()
    }

    /// Sets a field's value and keeps its deadline. Returns true if the field is new.
    pub(crate) fn set_keep_ttl(&mut self, field: &[u8], value: &[u8]) -> bool {
        let at = self.as_ref().deadline(field).unwrap_or(NEVER);
        match self.repr_mut() {
            HashRepr::WithTtl(ttl_hash) => ttl_hash.set(field, value, at),
            _ => self.set(field, value),
        }
    }

    /// Sets the deadline of an existing field. [`NEVER`] removes the deadline.
    pub(crate) fn set_deadline(&mut self, field: &[u8], at: u64) {
        self.set_deadline_if(field, at, |_| true);
    }

    /// Sets a field's deadline if `condition` returns true for the current deadline. Returns the
    /// result of `condition`, or `None` if the field does not exist.
    pub(crate) fn set_deadline_if(
        &mut self,
        field: &[u8],
        at: u64,
        condition: impl FnOnce(u64) -> bool,
    ) -> Option<bool> {
        if let HashRepr::WithTtl(ttl_hash) = self.repr_mut() {
            return ttl_hash.set_deadline_if(field, at, condition);
        }
        self.as_ref().get(field)?;
        if !condition(NEVER) {
            return Some(false);
        }
        let is_small = self.is_small();
        if is_small {
            self.convert_to_large();
        }
        let HashRepr::Large(sorted) = self.repr_mut() else { return None };
        let mut ttl_hash = TtlHash::new(core::mem::take(sorted), is_small);
        ttl_hash.set_deadline_if(field, at, |_| true);
        *self = Self::from_ttl_hash(ttl_hash);
        Some(true)
    }

    /// Sets a field's value and clears its deadline. Returns true if the field is new.
    pub(crate) fn set(&mut self, field: &[u8], value: &[u8]) -> bool {
        if self.is_small() && !(is_small_element(field) && is_small_element(value)) {
            self.convert_to_large();
        }
        match self.repr_mut() {
            HashRepr::Small(packed) => {
                let at = HashIter::Small(packed.iter()).position(|(existing, _)| existing == field);
                match at {
                    Some(at) => packed.splice(2 * at + 1, 1, [value]),
                    None => packed.splice(usize::MAX, 0, [field, value]),
                }
                let entries = packed.len();
                assert!(entries.is_multiple_of(2), "every field has a value");
                if entries > 2 * SMALL_HASH_FIELDS_MAX {
                    self.convert_to_large();
                }
                at.is_none()
            }
            HashRepr::Large(sorted) => sorted.put(field, value),
            HashRepr::WithTtl(ttl_hash) => {
                let keeps_ttl = is_injected(Canary::FieldKeepsDeadline);
                let at = if keeps_ttl { ttl_hash.deadline(field) } else { NEVER };
                ttl_hash.set(field, value, at)
            }
        }
    }

    /// Prepares for setting `fields` fields. As in Redis, converts to the large encoding up front
    /// if that number exceeds the limit of the small encoding.
    pub(crate) fn reserve(&mut self, fields: usize) {
        match self.repr_mut() {
            HashRepr::Small(_) if fields > SMALL_HASH_FIELDS_MAX => self.convert_to_large(),
            HashRepr::WithTtl(ttl_hash) if fields > SMALL_HASH_FIELDS_MAX => ttl_hash.mark_large(),
            _ => {}
        }
    }

    /// Removes a field. Returns true if it existed.
    pub(crate) fn remove(&mut self, field: &[u8]) -> bool {
        match self.repr_mut() {
            HashRepr::Small(packed) => {
                let at = HashIter::Small(packed.iter()).position(|(existing, _)| existing == field);
                at.inspect(|at| packed.splice(2 * at, 2, [])).is_some()
            }
            HashRepr::Large(sorted) => sorted.remove_member(field),
            HashRepr::WithTtl(ttl_hash) => ttl_hash.remove(field),
        }
    }

    fn convert_to_large(&mut self) {
        let entries = self.iter().map(|(field, value)| [&*key_prefix(field), value].concat());
        *self = Self::from_sorted(SortedTree::from_entries(entries.collect()));
    }
}

impl Collection for Hash {
    const NAME: &'static str = "hash";
    const ENCODINGS: &'static [Encoding] = &[
        Encoding::new(tag::HASH_SMALL, "listpack", Layout::Bytes),
        Encoding::new(tag::HASH_LARGE, "hashtable", Layout::Tree),
        Encoding::new(tag::HASH_TTL_SMALL, "listpackex", Layout::TwoTrees),
        Encoding::new(tag::HASH_TTL_LARGE, "hashtable", Layout::TwoTrees),
    ];
    const IS_QUEUE: bool = false;
    const SECOND_TREES: usize = 2; // deadlines are indexed twice: by field and by time
    const EDITS: usize = 1;

    fn view(&self) -> HashRef<'_> {
        self.as_ref()
    }

    fn count(&self) -> usize {
        self.len()
    }

    #[inline]
    fn tag(&self) -> u8 {
        match self.repr() {
            HashRepr::Small(_) => tag::HASH_SMALL,
            HashRepr::Large(_) => tag::HASH_LARGE,
            HashRepr::WithTtl(ttl_hash) if ttl_hash.is_small() => tag::HASH_TTL_SMALL,
            HashRepr::WithTtl(_) => tag::HASH_TTL_LARGE,
        }
    }

    #[inline]
    fn content(&self) -> Content<'_> {
        match self.repr() {
            HashRepr::Small(packed) => Content::Bytes(packed.bytes()),
            HashRepr::Large(sorted) => Content::from_sorted(sorted),
            HashRepr::WithTtl(ttl_hash) => {
                let (fields, deadlines) = (ttl_hash.fields(), ttl_hash.deadlines());
                let sum = fields.sum().wrapping_add(deadlines.sum());
                Content::from_two_trees(fields.entries(), deadlines.entries(), sum)
            }
        }
    }

    #[inline]
    fn all_trees(&self) -> [Option<&Tree>; 3] {
        match self.repr() {
            HashRepr::Small(_) => [None; 3],
            HashRepr::Large(sorted) => [Some(sorted.entries()), None, None],
            HashRepr::WithTtl(ttl_hash) => ttl_hash.trees().map(Some),
        }
    }

    #[inline]
    fn all_trees_mut(&mut self) -> [Option<&mut Tree>; 3] {
        match self.repr_mut() {
            HashRepr::Small(_) => [None, None, None],
            HashRepr::Large(sorted) => [Some(sorted.entries_mut()), None, None],
            HashRepr::WithTtl(ttl_hash) => ttl_hash.trees_mut().map(Some),
        }
    }

    fn free_later(self, queue: &mut FreeQueue) {
        let Self::Boxed(boxed) = self else { return };
        match *boxed {
            BoxedHash::Large(sorted) => queue.defer_free(sorted.into_entries()),
            BoxedHash::WithTtl(ttl_hash) => {
                ttl_hash.into_trees().into_iter().for_each(|tree| queue.defer_free(tree));
            }
        }
    }

    fn decode_bytes(_: u8, bytes: &[u8]) -> Option<Self> {
        let (packed, count) = Packed::parse(bytes)?;
        count.is_multiple_of(2).then_some(Self::Small(packed))
    }

    fn begin_decoding(tag: u8, _: i64) -> Self {
        if tag == tag::HASH_LARGE {
            Self::from_sorted(SortedTree::default())
        } else {
            Self::from_ttl_hash(TtlHash::new(SortedTree::default(), tag == tag::HASH_TTL_SMALL))
        }
    }

    fn decode_entry(&mut self, entry: &[u8], is_deadline: bool) -> bool {
        match self.repr_mut() {
            HashRepr::Small(_) => false,
            HashRepr::Large(sorted) => SortedTree::is_entry(entry, true) && sorted.push(entry),
            HashRepr::WithTtl(_)
                if is_deadline && is_injected(Canary::SnapshotLacksFieldDeadlines) =>
            {
                true
            }
            HashRepr::WithTtl(ttl_hash) => ttl_hash.push(entry, is_deadline),
        }
    }

    fn index_agrees(&self, entry: &[u8], is_deadline: bool) -> Option<bool> {
        let HashRepr::WithTtl(ttl_hash) = self.repr() else { return None };
        is_deadline.then(|| ttl_hash.index_agrees(entry))
    }

    fn drop_indexes(&mut self) {
        if let HashRepr::WithTtl(ttl_hash) = self.repr_mut() {
            ttl_hash.drop_index();
        }
    }

    fn drop_written(&mut self, count: usize, queue: &mut FreeQueue) {
        match self.repr_mut() {
            HashRepr::Small(_) => {}
            HashRepr::Large(sorted) => sorted.release_front(count, queue),
            HashRepr::WithTtl(ttl_hash) => ttl_hash.release_front(count, queue),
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
    fn changes_match_map_model() {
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
            if let HashRepr::Large(sorted) = hash.repr() {
                sorted.check();
            }
        }
    }

    /// A hash is permanently converted to the large encoding when it gets a long field, a long
    /// value, or more than 512 fields.
    #[test]
    fn encoding_thresholds_match_redis() {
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

    /// Other fields are added and removed during the scan.
    #[test]
    fn scan_returns_each_stable_field_once() {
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
            assert!(visited <= 12, "few hashes share a prefix");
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
