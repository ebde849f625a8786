//! The sorted set type, ordered by score and then by member. A small sorted set is packed. A large
//! one uses two trees. The first holds the entries in order, and the second maps members to scores.
//!
//! An entry is the score in an order-preserving encoding, followed by the member. Entries therefore
//! sort by their bytes, and a range of scores or members maps to a range of ranks. Negative zero is
//! stored as zero, as in Redis's small sorted sets.
//!
//! A score is encoded as a one bit followed by the bits of its absolute value, most significant
//! first, in groups of 7 bits per byte. The low bit of a byte is set if any nonzero bits follow. A
//! ninth byte holds the last 8 bits. For a negative score, all bits are inverted. A small integer
//! takes two or three bytes, any other score takes up to nine, and no encoded score is a prefix of
//! another.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::btree::free_queue::FreeQueue;
use super::btree::{Iter, IterBack, Tree, prefix_of};
use super::collection::{Collection, Encoding, Layout};
use super::packed::{Packed, PackedIter};
use super::sorted::{SortedTree, key_prefix, key_prefix_with_capacity};
use super::value::{Content, tag};
use super::{SMALL_ENTRIES_MAX, is_small_element};

/// The maximum number of 7-bit groups in an encoded score.
const GROUPS_MAX: usize = 8;
const SIGN: u64 = 1 << 63;
/// The bit in each group's byte that signals that another byte follows.
const CONTINUATION_BITS: u64 = 0x0101_0101_0101_0101;

/// A Redis sorted set.
#[derive(Clone, Debug)]
pub(crate) enum Zset {
    Small(Packed),
    Large(Box<LargeZset>),
}

/// A read-only view of a sorted set. A small one may be stored inline in its slot.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ZsetRef<'a> {
    /// The packed entries.
    Small(&'a [u8]),
    Large(&'a LargeZset),
}

/// A sorted set stored in two trees.
#[derive(Clone, Debug, Default)]
pub(crate) struct LargeZset {
    order: SortedTree,
    /// Maps each member to its score. Snapshots omit this index, because it can be rebuilt from
    /// `order`.
    scores: SortedTree,
}

/// A forward or backward iterator over members and their scores.
#[derive(Clone, Debug)]
pub(crate) enum ZsetIter<'a> {
    Small(PackedIter<'a>),
    /// The remaining entries of a small sorted set, which are popped from the end.
    SmallBack(Vec<&'a [u8]>),
    Large(Iter<'a>),
    LargeBack(IterBack<'a>),
}

impl<'a> Iterator for ZsetIter<'a> {
    type Item = (&'a [u8], f64);

    fn next(&mut self) -> Option<Self::Item> {
        decode_entry_parts(match self {
            Self::Small(entries) => entries.next()?,
            Self::SmallBack(entries) => entries.pop()?,
            Self::Large(entries) => entries.next()?,
            Self::LargeBack(entries) => entries.next()?,
        })
    }
}

/// Encodes a member and its score as an entry.
fn encode_entry(member: &[u8], score: f64) -> Vec<u8> {
    let mut entry = Vec::with_capacity(GROUPS_MAX + 1 + member.len());
    put_score(&mut entry, score);
    entry.extend_from_slice(member);
    entry
}

#[inline]
fn decode_entry_parts(entry: &[u8]) -> Option<(&[u8], f64)> {
    let (code, member) = split_score(entry)?;
    Some((member, decode_score_prefix(entry, code.len())))
}

/// Returns the order-preserving encoding of a score.
fn encode_score(score: f64) -> Vec<u8> {
    encode_entry(&[], score)
}

fn put_score(code: &mut Vec<u8>, score: f64) {
    let score = score + 0.0; // turns negative zero into zero
    let flip = if score.is_sign_negative() { 0xFF } else { 0 };
    let mut left = score.abs().to_bits() | SIGN;
    for _ in 0..GROUPS_MAX {
        let byte = (left >> 56) as u8 & 0xFE;
        left <<= 7;
        code.push((byte | u8::from(left != 0)) ^ flip);
        if left == 0 {
            return;
        }
    }
    code.push((left >> 56) as u8 ^ flip);
}

/// Splits an entry into its encoded score and its member.
#[inline]
fn split_score(entry: &[u8]) -> Option<(&[u8], &[u8])> {
    let (groups, _) = normalized_prefix(entry);
    entry.split_at_checked((!groups & CONTINUATION_BITS).leading_zeros() as usize / 8 + 1)
}

/// Returns the first eight bytes of an entry as one integer, along with an inversion mask. The
/// bytes are inverted if the score is negative. Working on one integer avoids unpredictable
/// branches on the length of the score.
#[inline]
fn normalized_prefix(entry: &[u8]) -> (u64, u64) {
    let prefix = prefix_of(entry);
    let flip = if prefix & SIGN == 0 { u64::MAX } else { 0 };
    (prefix ^ flip, flip)
}

fn decode_score(code: &[u8]) -> f64 {
    decode_score_prefix(code, code.len())
}

/// Decodes the score in the first `length` bytes of an entry.
#[inline]
fn decode_score_prefix(entry: &[u8], length: usize) -> f64 {
    let (groups, flip) = normalized_prefix(entry);
    let mut bits = (groups & !CONTINUATION_BITS & !u64::MAX.unbounded_shr(8 * length as u32)) >> 1;
    // Close the gaps between the groups: first in pairs, then in fours, then all eight.
    for (lower, gap) in [(0x00FF_00FF_00FF_00FF, 1), (0x0000_FFFF_0000_FFFF, 2), (0xFFFF_FFFF, 4)] {
        bits = bits & lower | (bits & !lower) >> gap;
    }
    let ninth = entry[..length].get(GROUPS_MAX).map_or(0, |byte| byte ^ flip as u8);
    f64::from_bits((bits << 8 | u64::from(ninth)) & !SIGN | flip & SIGN)
}

/// Returns whether an untrusted entry starts with a canonically encoded score.
fn has_valid_score(entry: &[u8]) -> bool {
    split_score(entry).is_some_and(|(code, _)| {
        let score = decode_score(code);
        !score.is_nan() && encode_score(score) == code
    })
}

impl LargeZset {
    /// Returns whether the member index has the same length as `order` and holds the same score as
    /// `entry`.
    fn index_agrees(&self, entry: &[u8]) -> bool {
        let Some((code, member)) = split_score(entry) else { return false };
        self.scores.len() == self.order.len() && self.scores.value_of(member) == Some(code)
    }

    fn insert(&mut self, entry: &[u8]) {
        let (code, member) = split_score(entry).expect("an entry begins with a score");
        self.order.insert(entry);
        let mut by_member = key_prefix(member);
        by_member.extend_from_slice(code);
        self.scores.insert(&by_member);
    }

    fn update(
        &mut self,
        member: &[u8],
        new_score: impl FnOnce(Option<f64>) -> Option<f64>,
    ) -> Option<f64> {
        let mut by_member = key_prefix_with_capacity(member, GROUPS_MAX + 1);
        let (rank, code) = self.scores.search(&by_member);
        let (old, old_score) = (code.map(|code| [code, member].concat()), code.map(decode_score));
        let Some(score) = new_score(old_score) else { return old_score };
        let new = encode_entry(member, score);
        by_member.extend_from_slice(&new[..new.len() - member.len()]);
        if let Some(old) = old {
            let (at, found) = self.order.entries().seek(&old);
            assert!(found == Some(&old[..]), "both trees hold the same score");
            self.order.remove(at);
            self.scores.replace(rank, &by_member);
        } else {
            self.scores.insert_at(rank, &by_member);
        }
        self.order.insert(&new);
        assert_eq!(self.order.len(), self.scores.len(), "both trees hold the same members");
        old_score
    }

    /// Appends an entry from a snapshot. Returns false if it is invalid, a duplicate or out of
    /// order.
    pub(crate) fn push(&mut self, entry: &[u8]) -> bool {
        let Some((code, member)) = split_score(entry) else { return false };
        let mut by_member = key_prefix(member);
        let is_new = self.scores.find(&by_member).is_none();
        by_member.extend_from_slice(code);
        if is_new {
            self.scores.insert(&by_member);
        }
        is_new && has_valid_score(entry) && self.order.push(entry)
    }

    /// Corrupts a score in the member index only, for tests.
    #[cfg(test)]
    pub(crate) fn corrupt_index(&mut self) {
        self.scores.corrupt();
    }
}

impl Default for Zset {
    fn default() -> Self {
        Self::Small(Packed::default())
    }
}

impl<'a> ZsetRef<'a> {
    pub(crate) fn len(self) -> usize {
        match self {
            Self::Small(bytes) => PackedIter::from_rank(bytes, 0).count(),
            Self::Large(large) => large.order.len(),
        }
    }

    pub(crate) fn score(self, member: &[u8]) -> Option<f64> {
        match self {
            Self::Small(bytes) => PackedIter::from_rank(bytes, 0)
                .filter(|entry| entry.ends_with(member)) // cheaply rejects most entries
                .filter_map(decode_entry_parts)
                .find(|(existing, _)| *existing == member)
                .map(|(_, score)| score),
            Self::Large(large) => large.scores.value_of(member).map(decode_score),
        }
    }

    /// Returns the number of entries that sort before `entry`.
    fn seek(self, entry: &[u8]) -> usize {
        match self {
            Self::Small(bytes) => {
                PackedIter::from_rank(bytes, 0).take_while(|existing| *existing < entry).count()
            }
            Self::Large(large) => large.order.entries().seek(entry).0,
        }
    }

    /// Returns the number of members with a score below `score`, or equal to it if `or_equal` is
    /// set.
    pub(crate) fn count_below(self, score: f64, or_equal: bool) -> usize {
        let mut code = encode_score(score);
        if or_equal {
            // Seek to the smallest byte string that sorts after every entry with this score.
            while code.last() == Some(&0xFF) {
                code.pop();
            }
            match code.last_mut() {
                Some(last) => *last += 1,
                None => return self.len(),
            }
        }
        self.seek(&code)
    }

    /// Returns the number of members that sort before `member`, including `member` itself if
    /// `or_equal` is set. The result is exact if the members are in lexicographic order, as they
    /// are when all scores are equal. Otherwise, the result is one of the ranks where the
    /// comparison with `member` flips, as with a binary search on unsorted data.
    pub(crate) fn count_lex_below(self, member: &[u8], or_equal: bool) -> usize {
        let Some((_, score)) = self.nth(0) else { return 0 };
        let mut entry = encode_entry(member, score);
        if or_equal {
            entry.push(0); // the next higher string
        }
        let is_below = |rank| {
            self.nth(rank)
                .is_some_and(|(existing, _)| existing < member || or_equal && existing == member)
        };
        // Members that share the lowest score are in lexicographic order. Usually, all members have
        // the same score.
        let (mut below, mut end) = (self.seek(&entry), self.len());
        if !is_below(below) {
            return below;
        }
        while below < end {
            let middle = below.midpoint(end);
            (below, end) = if is_below(middle) { (middle + 1, end) } else { (below, middle) };
        }
        below
    }

    /// Returns a member's rank and score.
    pub(crate) fn rank(self, member: &[u8]) -> Option<(usize, f64)> {
        let score = self.score(member)?;
        Some((self.seek(&encode_entry(member, score)), score))
    }

    /// Returns the member and score at `rank`.
    pub(crate) fn nth(self, rank: usize) -> Option<(&'a [u8], f64)> {
        decode_entry_parts(match self {
            Self::Small(bytes) => PackedIter::from_rank(bytes, rank).next()?,
            Self::Large(large) => large.order.entries().get(rank)?,
        })
    }

    /// Returns an ascending iterator that starts at `rank`.
    pub(crate) fn iter_from(self, rank: usize) -> ZsetIter<'a> {
        match self {
            Self::Small(bytes) => ZsetIter::Small(PackedIter::from_rank(bytes, rank)),
            Self::Large(large) => ZsetIter::Large(large.order.entries().iter_from(rank)),
        }
    }

    /// Returns a descending iterator over the members before `rank`.
    pub(crate) fn iter_back_from(self, rank: usize) -> ZsetIter<'a> {
        match self {
            Self::Small(bytes) => {
                ZsetIter::SmallBack(PackedIter::from_rank(bytes, 0).take(rank).collect())
            }
            Self::Large(large) => ZsetIter::LargeBack(large.order.entries().iter_back_from(rank)),
        }
    }

    /// Performs one step of ZSCAN and returns the next cursor. A small sorted set is visited in a
    /// single step.
    pub(crate) fn scan(
        self,
        cursor: u64,
        count: usize,
        visit: &mut dyn FnMut(&'a [u8], f64),
    ) -> u64 {
        match self {
            Self::Small(_) => {
                self.iter_from(0).for_each(|(member, score)| visit(member, score));
                0
            }
            Self::Large(large) => large
                .scores
                .scan(cursor, count, &mut |member, code| visit(member, decode_score(code))),
        }
    }
}

impl Zset {
    pub(crate) fn as_ref(&self) -> ZsetRef<'_> {
        match self {
            Self::Small(packed) => ZsetRef::Small(packed.bytes()),
            Self::Large(large) => ZsetRef::Large(large),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.as_ref().len()
    }

    /// Creates an empty sorted set that will hold `count` members. As in Redis, the encoding is
    /// chosen based on `count` and the first member, `first`.
    pub(crate) fn for_members(count: usize, first: &[u8]) -> Self {
        if count <= SMALL_ENTRIES_MAX && is_small_element(first) {
            Self::default()
        } else {
            Self::Large(Box::default())
        }
    }

    /// Prepares for setting `count` members, new or existing. As in Redis, converts to the large
    /// encoding up front if `count` exceeds the limit of the small encoding.
    pub(crate) fn reserve(&mut self, count: usize) {
        if count > SMALL_ENTRIES_MAX && matches!(self, Self::Small(_)) {
            self.convert_to_large();
        }
    }

    /// Validates and copies untrusted bytes. Returns `None` if they are not a valid small sorted
    /// set.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let (packed, _) = Packed::parse(bytes)?;
        let in_order = packed.iter().zip(packed.iter().skip(1)).all(|(one, other)| one < other);
        (in_order && packed.iter().all(has_valid_score)).then_some(Self::Small(packed))
    }

    /// Sets a member's score, which must not be NaN. Returns the old score.
    pub(crate) fn set(&mut self, member: &[u8], score: f64) -> Option<f64> {
        self.update(member, |_| Some(score))
    }

    /// Calls `new_score` with the member's current score and stores the result. Does nothing if the
    /// result is `None`. Returns the old score.
    pub(crate) fn update(
        &mut self,
        member: &[u8],
        new_score: impl FnOnce(Option<f64>) -> Option<f64>,
    ) -> Option<f64> {
        // A NaN score would make the snapshot impossible to load.
        let decide =
            |old| new_score(old).inspect(|score| assert!(!score.is_nan(), "a score is never NaN"));
        if let Self::Large(large) = self {
            return large.update(member, decide);
        }
        let found = self.as_ref().rank(member);
        let old = found.map(|(_, score)| score);
        let Some(score) = decide(old) else { return old };
        if let Some((rank, _)) = found {
            self.remove_range(rank, rank + 1);
        }
        let entry = encode_entry(member, score);
        if let Self::Small(packed) = self
            && (packed.len() >= SMALL_ENTRIES_MAX || !is_small_element(member))
        {
            self.convert_to_large();
        }
        match self {
            Self::Small(packed) => {
                let rank = packed.iter().take_while(|existing| *existing < &entry[..]).count();
                packed.insert(rank, &entry);
            }
            Self::Large(large) => large.insert(&entry),
        }
        old
    }

    /// Removes a member and returns its score.
    pub(crate) fn remove(&mut self, member: &[u8]) -> Option<f64> {
        let (rank, score) = self.as_ref().rank(member)?;
        self.remove_range(rank, rank + 1);
        Some(score)
    }

    /// Removes the members at the ranks `from..to`.
    pub(crate) fn remove_range(&mut self, from: usize, to: usize) {
        match self {
            Self::Small(packed) => packed.splice(from, to.saturating_sub(from), []),
            Self::Large(large) => {
                let LargeZset { order, scores } = &mut **large;
                order.remove_range(from, to, &mut |entry| {
                    let (_, member) = split_score(entry).expect("an entry begins with a score");
                    let existed = scores.remove_member(member);
                    assert!(existed, "both trees hold the same members");
                });
            }
        }
    }

    fn convert_to_large(&mut self) {
        let mut large = LargeZset::default();
        if let Self::Small(packed) = self {
            packed.iter().for_each(|entry| large.insert(entry));
        }
        *self = Self::Large(Box::new(large));
    }
}

impl Collection for Zset {
    const NAME: &'static str = "zset";
    const ENCODINGS: &'static [Encoding] = &[
        Encoding::new(tag::ZSET_SMALL, "listpack", Layout::Bytes),
        Encoding::new(tag::ZSET_LARGE, "skiplist", Layout::Tree),
    ];
    const IS_QUEUE: bool = true;
    const TREES: usize = 2;
    const EDITS: usize = 2;

    fn view(&self) -> ZsetRef<'_> {
        self.as_ref()
    }

    fn count(&self) -> usize {
        self.len()
    }

    #[inline]
    fn tag(&self) -> u8 {
        match self {
            Self::Small(_) => tag::ZSET_SMALL,
            Self::Large(_) => tag::ZSET_LARGE,
        }
    }

    #[inline]
    fn content(&self) -> Content<'_> {
        match self {
            Self::Small(packed) => Content::Bytes(packed.bytes()),
            Self::Large(zset) => Content::from_sorted(&zset.order),
        }
    }

    #[inline]
    fn all_trees(&self) -> [Option<&Tree>; 3] {
        let Self::Large(zset) = self else { return [None; 3] };
        [Some(zset.order.entries()), Some(zset.scores.entries()), None]
    }

    #[inline]
    fn all_trees_mut(&mut self) -> [Option<&mut Tree>; 3] {
        let Self::Large(zset) = self else { return [None, None, None] };
        [Some(zset.order.entries_mut()), Some(zset.scores.entries_mut()), None]
    }

    fn free_later(self, queue: &mut FreeQueue) {
        if let Self::Large(zset) = self {
            queue.defer_free(zset.order.into_entries());
            queue.defer_free(zset.scores.into_entries());
        }
    }

    fn decode_bytes(_: u8, bytes: &[u8]) -> Option<Self> {
        Self::parse(bytes)
    }

    fn begin_decoding(_: u8, _: i64) -> Self {
        Self::Large(Box::default())
    }

    fn decode_entry(&mut self, entry: &[u8], _: bool) -> bool {
        let Self::Large(zset) = self else { return false };
        zset.push(entry)
    }

    fn index_agrees(&self, entry: &[u8], _: bool) -> Option<bool> {
        let Self::Large(zset) = self else { return None };
        Some(zset.index_agrees(entry))
    }

    fn drop_indexes(&mut self) {
        if let Self::Large(zset) = self {
            zset.scores = SortedTree::default();
        }
    }

    fn drop_written(&mut self, count: usize, queue: &mut FreeQueue) {
        if let Self::Large(zset) = self {
            zset.order.release_front(count, queue);
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use super::*;
    use crate::base::rng::Rng;

    fn check(zset: &Zset) {
        if let Zset::Large(large) = zset {
            large.order.check();
            large.scores.check();
            assert!(large.order.iter().all(|entry| large.index_agrees(entry)));
        }
    }

    #[test]
    fn changes_match_sorted_vec_model() {
        let mut rng = Rng::seeded(8);
        for members in [25, 128, 900] {
            let (mut zset, mut model) = (Zset::default(), BTreeMap::<Vec<u8>, f64>::new());
            for round in 0..4000_i32 {
                let member = rng.below(members).to_le_bytes()[..2].to_vec();
                let score =
                    [0.0, -0.0, 1.5, -1.5, f64::INFINITY, f64::NEG_INFINITY, f64::from(round)]
                        [rng.below(7) as usize];
                match rng.below(4) {
                    0 => assert_eq!(zset.remove(&member), model.remove(&member)),
                    1 if rng.below(50) == 0 => {
                        let from = rng.below(zset.len() as u64 + 1) as usize;
                        let removed: Vec<Vec<u8>> = zset
                            .as_ref()
                            .iter_from(from)
                            .take(5)
                            .map(|(member, _)| member.to_vec())
                            .collect();
                        zset.remove_range(from, from + removed.len());
                        removed.iter().for_each(|member| assert!(model.remove(member).is_some()));
                    }
                    _ => assert_eq!(zset.set(&member, score), model.insert(member.clone(), score)),
                }
                assert_eq!(zset.as_ref().score(&member), model.get(&member).copied());
                assert_eq!(zset.len(), model.len());
            }
            let mut order: Vec<(f64, Vec<u8>)> = model.into_iter().map(|(m, s)| (s, m)).collect();
            order.sort_by(|one, other| one.partial_cmp(other).expect("no NaN"));
            let pairs = |iter: ZsetIter<'_>| iter.map(|(m, s)| (s, m.to_vec())).collect::<Vec<_>>();
            assert_eq!(pairs(zset.as_ref().iter_from(0)), order);
            assert_eq!(zset.as_ref().nth(order.len()), None);
            for (rank, (score, member)) in order.iter().enumerate() {
                assert_eq!(zset.as_ref().rank(member), Some((rank, *score)));
                assert_eq!(zset.as_ref().nth(rank), Some((&member[..], *score)));
                let below = order.iter().filter(|other| other.0 < *score).count();
                let or_equal = order.iter().filter(|other| other.0 <= *score).count();
                assert_eq!(zset.as_ref().count_below(*score, false), below);
                assert_eq!(zset.as_ref().count_below(*score, true), or_equal);
            }
            let mut back = pairs(zset.as_ref().iter_back_from(usize::MAX));
            back.reverse();
            assert_eq!(back, order);
            check(&zset);
        }
    }

    /// Also checks that the encoding round-trips, is prefix-free, and is short for integers.
    #[test]
    fn score_encoding_preserves_order() {
        let mut rng = Rng::seeded(4);
        let mut scores =
            alloc::vec![0.0, f64::INFINITY, f64::NEG_INFINITY, f64::MIN_POSITIVE, 5e-324];
        for _ in 0..3000 {
            let any = f64::from_bits(rng.next());
            let near = f64::from_bits(1.5_f64.to_bits() + rng.below(300));
            let bits = rng.below(50);
            let integer = rng.below(1 << bits) as f64;
            scores.extend([any, near, integer].iter().filter(|score| !score.is_nan()));
        }
        scores.extend(scores.clone().iter().map(|score| -score));
        scores.sort_by(|one, other| one.partial_cmp(other).expect("no NaN"));
        for pair in scores.windows(2) {
            let (one, other) = (encode_entry(b"", pair[0]), encode_entry(b"", pair[1]));
            assert_eq!(one.cmp(&other), pair[0].partial_cmp(&pair[1]).expect("no NaN"), "{pair:?}");
            assert!(one == other || !other.starts_with(&one));
            assert_eq!(
                decode_entry_parts(&encode_entry(b"\xFF\0", pair[0])),
                Some((&b"\xFF\0"[..], pair[0]))
            );
            assert!(has_valid_score(&one) && one.len() <= 9);
        }
        for (score, length) in [(0.0, 1), (-1.0, 2), (17.0, 3), (999_999.0, 5), (0.1, 9)] {
            assert_eq!(encode_score(score).len(), length, "{score}");
        }
    }

    #[test]
    fn equal_scores_sort_by_member() {
        for count in [50, 500_u16] {
            let mut zset = Zset::default();
            for number in (0..count).rev() {
                zset.set(&number.to_be_bytes(), 7.0);
            }
            for number in 0..count {
                let member = number.to_be_bytes();
                assert_eq!(zset.as_ref().count_lex_below(&member, false), usize::from(number));
                assert_eq!(zset.as_ref().count_lex_below(&member, true), usize::from(number) + 1);
            }
            check(&zset);
        }
    }

    #[test]
    fn size_hint_selects_the_encoding() {
        for (count, first, is_small) in [(128, 64, true), (129, 64, false), (1, 65, false)] {
            let zset = Zset::for_members(count, &alloc::vec![b'x'; first]);
            assert_eq!(matches!(zset, Zset::Small(_)), is_small);
        }
        let mut zset = Zset::default();
        zset.set(b"a", 1.0);
        zset.reserve(128);
        assert!(matches!(zset, Zset::Small(_)));
        zset.reserve(129);
        assert!(matches!(zset, Zset::Large(_)));
        assert_eq!(zset.as_ref().nth(0), Some((&b"a"[..], 1.0)));
        check(&zset);
    }

    #[test]
    fn invalid_or_unordered_entries_are_rejected() {
        let (one, other) = (encode_entry(b"a", 1.0), encode_entry(b"a", 2.0));
        let packed = |entries: [&[u8]; 2]| Packed::from_entries(entries);
        assert!(Zset::parse(packed([&one, &other]).bytes()).is_some());
        assert!(Zset::parse(packed([&other, &one]).bytes()).is_none());
        assert!(Zset::parse(packed([&one, &one]).bytes()).is_none());
        assert!(Zset::parse(packed([&one[..1], &other]).bytes()).is_none());
        let (longer, not_a_number) = ([one[0], one[1] | 1, 0, b'a'], [0xFF, 0xFC, b'a']);
        assert!(Zset::parse(packed([&longer, &other]).bytes()).is_none());
        assert!(Zset::parse(packed([&one, &not_a_number]).bytes()).is_none());
        let mut large = LargeZset::default();
        assert!(large.push(&one) && !large.push(&other) && !large.push(&one) && !large.push(b"x"));
    }
}
