//! Sorted sets: members by score, those of one score by their bytes. Small: packed. Large: a tree in that order, and one from
//! members to scores.
//!
//! An entry is the score, as bytes whose order is that of the scores, and the member. So the order of members is that of bytes, and a
//! range of scores or members is one of ranks. Minus zero is zero, as in Redis's small sorted sets.
//!
//! ```text
//! score = the bits of its amount behind a one, 7 a byte, the highest first; the lowest bit of each byte says whether others follow that
//!         are not all zero, and a ninth byte has the last 8. All bits are the other way round if it is negative.
//! ```
//! So a small whole number takes two or three bytes, any other up to nine, and no score begins with another one.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::btree::free_queue::Grave;
use super::btree::{Iter, IterBack, Tree, head_of};
use super::collection::{Collection, Encoding, Layout};
use super::packed::{Entries, Packed};
use super::sorted::{Sorted, beginning_of, beginning_with_room};
use super::value::{Content, tag};
use super::{SMALL_ENTRIES_MAX, is_small_word};

/// Bytes of a score that have 7 bits of it.
const SEVENS_MAX: usize = 8;
const SIGN: u64 = 1 << 63;
/// Of each of those bytes, the bit that says that another one follows.
const FOLLOWED: u64 = 0x0101_0101_0101_0101;

/// See the file's head.
#[derive(Clone, Debug)]
pub(crate) enum Zset {
    Small(Packed),
    Large(Box<Large>),
}

/// One to be read, wherever it is: a small one may stand among its slot's items.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ZsetRef<'a> {
    /// The bytes of its entries.
    Small(&'a [u8]),
    Large(&'a Large),
}

/// A large one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Large {
    order: Sorted,
    /// For each member, its score. Not written down: `order` says the same.
    scores: Sorted,
}

/// Members with their scores.
#[derive(Clone, Debug)]
pub(crate) enum Ranked<'a> {
    Small(Entries<'a>),
    /// What is left of a small one, to be taken from the end.
    SmallBack(Vec<&'a [u8]>),
    Large(Iter<'a>),
    LargeBack(IterBack<'a>),
}

impl<'a> Iterator for Ranked<'a> {
    type Item = (&'a [u8], f64);

    fn next(&mut self) -> Option<Self::Item> {
        parts(match self {
            Self::Small(entries) => entries.next()?,
            Self::SmallBack(entries) => entries.pop()?,
            Self::Large(entries) => entries.next()?,
            Self::LargeBack(entries) => entries.next()?,
        })
    }
}

/// The entry of a member.
fn entry_of(member: &[u8], score: f64) -> Vec<u8> {
    let mut entry = Vec::with_capacity(SEVENS_MAX + 1 + member.len());
    put_score(&mut entry, score);
    entry.extend_from_slice(member);
    entry
}

#[inline]
fn parts(entry: &[u8]) -> Option<(&[u8], f64)> {
    let (code, member) = code_and_member(entry)?;
    Some((member, score_at(entry, code.len())))
}

/// A score as it begins an entry.
fn code_of_score(score: f64) -> Vec<u8> {
    entry_of(&[], score)
}

fn put_score(code: &mut Vec<u8>, score: f64) {
    let score = score + 0.0; // minus zero becomes zero
    let flip = if score.is_sign_negative() { 0xFF } else { 0 };
    let mut left = score.abs().to_bits() | SIGN;
    for _ in 0..SEVENS_MAX {
        let byte = (left >> 56) as u8 & 0xFE;
        left <<= 7;
        code.push((byte | u8::from(left != 0)) ^ flip);
        if left == 0 {
            return;
        }
    }
    code.push((left >> 56) as u8 ^ flip);
}

/// The score that an entry begins with, as it stands there, and the member.
#[inline]
fn code_and_member(entry: &[u8]) -> Option<(&[u8], &[u8])> {
    let (sevens, _) = sevens_and_flip(entry);
    entry.split_at_checked((!sevens & FOLLOWED).leading_zeros() as usize / 8 + 1)
}

/// The first eight bytes of an entry as those of a positive score, and the bits that were flipped for that. They are read as one number:
/// no processor guesses how long a score is.
#[inline]
fn sevens_and_flip(entry: &[u8]) -> (u64, u64) {
    let head = head_of(entry);
    let flip = if head & SIGN == 0 { u64::MAX } else { 0 };
    (head ^ flip, flip)
}

fn score_of(code: &[u8]) -> f64 {
    score_at(code, code.len())
}

/// The score of so many bytes that an entry begins with.
#[inline]
fn score_at(entry: &[u8], length: usize) -> f64 {
    let (sevens, flip) = sevens_and_flip(entry);
    let mut bits = (sevens & !FOLLOWED & !u64::MAX.unbounded_shr(8 * length as u32)) >> 1;
    // Neighbours close up: two bytes, then four, then all.
    for (lower, gap) in [(0x00FF_00FF_00FF_00FF, 1), (0x0000_FFFF_0000_FFFF, 2), (0xFFFF_FFFF, 4)] {
        bits = bits & lower | (bits & !lower) >> gap;
    }
    let ninth = entry[..length].get(SEVENS_MAX).map_or(0, |byte| byte ^ flip as u8);
    f64::from_bits((bits << 8 | u64::from(ninth)) & !SIGN | flip & SIGN)
}

/// Whether an entry that came from elsewhere begins with a score as it is written here.
fn has_score(entry: &[u8]) -> bool {
    code_and_member(entry).is_some_and(|(code, _)| {
        let score = score_of(code);
        !score.is_nan() && code_of_score(score) == code
    })
}

impl Large {
    pub(crate) const fn order(&self) -> &Sorted {
        &self.order
    }

    pub(crate) const fn trees(&self) -> [&Tree; 2] {
        [self.order.entries(), self.scores.entries()]
    }

    pub(crate) const fn trees_mut(&mut self) -> [&mut Tree; 2] {
        [self.order.entries_mut(), self.scores.entries_mut()]
    }

    pub(crate) fn into_trees(self) -> [Tree; 2] {
        [self.order.into_entries(), self.scores.into_entries()]
    }

    /// See [`Tree::forget_front`].
    pub(crate) fn forget_front(&mut self, rank: usize, grave: &mut Grave) {
        self.order.forget_front(rank, grave);
    }

    /// Keeps only what is written down.
    pub(crate) fn forget_scores(&mut self) {
        self.scores = Sorted::default();
    }

    /// Whether the other tree has the member of this entry of `order` as well, with its score.
    pub(crate) fn agrees(&self, entry: &[u8]) -> bool {
        let Some((code, member)) = code_and_member(entry) else { return false };
        self.scores.len() == self.order.len() && self.code_of(member) == Some(code)
    }

    fn code_of(&self, member: &[u8]) -> Option<&[u8]> {
        self.scores.place(&beginning_of(member)).1
    }

    fn insert(&mut self, entry: &[u8]) {
        let (code, member) = code_and_member(entry).expect("an entry begins with a score");
        self.order.insert(entry);
        let mut by_member = beginning_of(member);
        by_member.extend_from_slice(code);
        self.scores.insert(&by_member);
    }

    fn update(
        &mut self,
        member: &[u8],
        decide: impl FnOnce(Option<f64>) -> Option<f64>,
    ) -> Option<f64> {
        let mut by_member = beginning_with_room(member, SEVENS_MAX + 1);
        let (rank, code) = self.scores.place(&by_member);
        let (old, before) = (code.map(|code| [code, member].concat()), code.map(score_of));
        let Some(score) = decide(before) else { return before };
        let new = entry_of(member, score);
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
        before
    }

    /// Puts an entry behind all others, as a snapshot has it; whether it belongs there.
    pub(crate) fn push(&mut self, entry: &[u8]) -> bool {
        let Some((code, member)) = code_and_member(entry) else { return false };
        let mut by_member = beginning_of(member);
        let is_new = self.scores.find(&by_member).is_none();
        by_member.extend_from_slice(code);
        if is_new {
            self.scores.insert(&by_member);
        }
        is_new && has_score(entry) && self.order.push(entry)
    }

    /// Of tests: a score changes by itself, in one place.
    #[cfg(test)]
    pub(crate) fn damage(&mut self) {
        self.scores.damage();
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
            Self::Small(bytes) => Entries::from_rank(bytes, 0).count(),
            Self::Large(large) => large.order.len(),
        }
    }

    pub(crate) fn score(self, member: &[u8]) -> Option<f64> {
        match self {
            Self::Small(bytes) => Entries::from_rank(bytes, 0)
                .filter(|entry| entry.ends_with(member)) // most are done with here
                .filter_map(parts)
                .find(|(own, _)| *own == member)
                .map(|(_, score)| score),
            Self::Large(large) => large.code_of(member).map(score_of),
        }
    }

    /// The rank of an entry, or that which it would have: how many are below it.
    fn seek(self, entry: &[u8]) -> usize {
        match self {
            Self::Small(bytes) => {
                Entries::from_rank(bytes, 0).take_while(|own| *own < entry).count()
            }
            Self::Large(large) => large.order.entries().seek(entry).0,
        }
    }

    /// How many members have a lower score; with `or_equal`, those of this score as well.
    pub(crate) fn count_below(self, score: f64, or_equal: bool) -> usize {
        let mut code = code_of_score(score);
        if or_equal {
            // What begins with these bytes is below what begins with the next ones.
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

    /// Where members stand in their own order, as they do if all have one score: how many are below `member`; with `or_equal`, counting
    /// itself. Otherwise a rank between one that is below and one that is not.
    pub(crate) fn count_lex_below(self, member: &[u8], or_equal: bool) -> usize {
        let Some((_, score)) = self.nth(0) else { return 0 };
        let mut entry = entry_of(member, score);
        if or_equal {
            entry.push(0); // the next string there is
        }
        let is_below =
            |rank| self.nth(rank).is_some_and(|(own, _)| own < member || or_equal && own == member);
        // Of those that have the lowest score the order is known. Mostly that is all of them.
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

    /// The rank of a member, with its score.
    pub(crate) fn rank(self, member: &[u8]) -> Option<(usize, f64)> {
        let score = self.score(member)?;
        Some((self.seek(&entry_of(member, score)), score))
    }

    /// The member at a rank, with its score.
    pub(crate) fn nth(self, rank: usize) -> Option<(&'a [u8], f64)> {
        parts(match self {
            Self::Small(bytes) => Entries::from_rank(bytes, rank).next()?,
            Self::Large(large) => large.order.entries().get(rank)?,
        })
    }

    /// From a rank on, upwards.
    pub(crate) fn iter_from(self, rank: usize) -> Ranked<'a> {
        match self {
            Self::Small(bytes) => Ranked::Small(Entries::from_rank(bytes, rank)),
            Self::Large(large) => Ranked::Large(large.order.entries().iter_from(rank)),
        }
    }

    /// The members in front of a rank, downwards.
    pub(crate) fn iter_back_from(self, rank: usize) -> Ranked<'a> {
        match self {
            Self::Small(bytes) => {
                Ranked::SmallBack(Entries::from_rank(bytes, 0).take(rank).collect())
            }
            Self::Large(large) => Ranked::LargeBack(large.order.entries().iter_back_from(rank)),
        }
    }

    /// ZSCAN. A small one is visited whole.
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
            Self::Large(large) => {
                large.scores.scan(cursor, count, &mut |member, code| visit(member, score_of(code)))
            }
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

    /// An empty one that is about to get so many members, of which this is the first: Redis chooses its form by that.
    pub(crate) fn for_members(count: usize, first: &[u8]) -> Self {
        if count <= SMALL_ENTRIES_MAX && is_small_word(first) {
            Self::default()
        } else {
            Self::Large(Box::default())
        }
    }

    /// So many members are about to be set, new or not: Redis chooses the form by that as well.
    pub(crate) fn expect(&mut self, count: usize) {
        if count > SMALL_ENTRIES_MAX && matches!(self, Self::Small(_)) {
            self.enlarge();
        }
    }

    /// Bytes that came from elsewhere; none if they are no small sorted set.
    pub(crate) fn checked(bytes: &[u8]) -> Option<Self> {
        let (packed, _) = Packed::checked(bytes)?;
        let in_order = packed.iter().zip(packed.iter().skip(1)).all(|(one, other)| one < other);
        (in_order && packed.iter().all(has_score)).then_some(Self::Small(packed))
    }

    /// Sets the score of a member; answers the one it had. The score is not NaN.
    pub(crate) fn set(&mut self, member: &[u8], score: f64) -> Option<f64> {
        self.update(member, |_| Some(score))
    }

    /// The same with the score that `decide` makes of the one it has; none leaves everything as it is.
    pub(crate) fn update(
        &mut self,
        member: &[u8],
        decide: impl FnOnce(Option<f64>) -> Option<f64>,
    ) -> Option<f64> {
        // A snapshot with a NaN score could not be loaded.
        let decide =
            |old| decide(old).inspect(|score| assert!(!score.is_nan(), "a score is never NaN"));
        if let Self::Large(large) = self {
            return large.update(member, decide);
        }
        let found = self.as_ref().rank(member);
        let old = found.map(|(_, score)| score);
        let Some(score) = decide(old) else { return old };
        if let Some((rank, _)) = found {
            self.remove_range(rank, rank + 1);
        }
        let entry = entry_of(member, score);
        if let Self::Small(packed) = self
            && (packed.len() >= SMALL_ENTRIES_MAX || !is_small_word(member))
        {
            self.enlarge();
        }
        match self {
            Self::Small(packed) => {
                let rank = packed.iter().take_while(|own| *own < &entry[..]).count();
                packed.insert(rank, &entry);
            }
            Self::Large(large) => large.insert(&entry),
        }
        old
    }

    /// Removes a member; answers its score.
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
                let Large { order, scores } = &mut **large;
                order.remove_range(from, to, &mut |entry| {
                    let (_, member) = code_and_member(entry).expect("an entry begins with a score");
                    let was_there = scores.take(member);
                    assert!(was_there, "both trees hold the same members");
                });
            }
        }
    }

    fn enlarge(&mut self) {
        let mut large = Large::default();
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
            Self::Large(zset) => Content::of_sorted(zset.order()),
        }
    }

    #[inline]
    fn all_trees(&self) -> [Option<&Tree>; 3] {
        let Self::Large(zset) = self else { return [None; 3] };
        let [order, scores] = zset.trees();
        [Some(order), Some(scores), None]
    }

    #[inline]
    fn all_trees_mut(&mut self) -> [Option<&mut Tree>; 3] {
        let Self::Large(zset) = self else { return [None, None, None] };
        let [order, scores] = zset.trees_mut();
        [Some(order), Some(scores), None]
    }

    fn free_later(self, queue: &mut Grave) {
        if let Self::Large(zset) = self {
            zset.into_trees().into_iter().for_each(|tree| queue.bury(tree));
        }
    }

    fn decode_bytes(_: u8, bytes: &[u8]) -> Option<Self> {
        Self::checked(bytes)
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
        Some(zset.agrees(entry))
    }

    fn drop_indexes(&mut self) {
        if let Self::Large(zset) = self {
            zset.forget_scores();
        }
    }

    fn drop_written(&mut self, count: usize, queue: &mut Grave) {
        if let Self::Large(zset) = self {
            zset.forget_front(count, queue);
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
            assert!(large.order.iter().all(|entry| large.agrees(entry)));
        }
    }

    #[test]
    fn changes_are_those_of_a_sorted_vector() {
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
                        let gone: Vec<Vec<u8>> = zset
                            .as_ref()
                            .iter_from(from)
                            .take(5)
                            .map(|(member, _)| member.to_vec())
                            .collect();
                        zset.remove_range(from, from + gone.len());
                        gone.iter().for_each(|member| assert!(model.remove(member).is_some()));
                    }
                    _ => assert_eq!(zset.set(&member, score), model.insert(member.clone(), score)),
                }
                assert_eq!(zset.as_ref().score(&member), model.get(&member).copied());
                assert_eq!(zset.len(), model.len());
            }
            let mut order: Vec<(f64, Vec<u8>)> = model.into_iter().map(|(m, s)| (s, m)).collect();
            order.sort_by(|one, other| one.partial_cmp(other).expect("no NaN"));
            let pairs = |iter: Ranked<'_>| iter.map(|(m, s)| (s, m.to_vec())).collect::<Vec<_>>();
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

    /// The order of codes is that of scores, each says its score and where it ends, and whole numbers are short.
    #[test]
    fn scores_are_written_in_their_order() {
        let mut rng = Rng::seeded(4);
        let mut scores =
            alloc::vec![0.0, f64::INFINITY, f64::NEG_INFINITY, f64::MIN_POSITIVE, 5e-324];
        for _ in 0..3000 {
            let any = f64::from_bits(rng.next());
            let near = f64::from_bits(1.5_f64.to_bits() + rng.below(300));
            let bits = rng.below(50);
            let whole = rng.below(1 << bits) as f64;
            scores.extend([any, near, whole].iter().filter(|score| !score.is_nan()));
        }
        scores.extend(scores.clone().iter().map(|score| -score));
        scores.sort_by(|one, other| one.partial_cmp(other).expect("no NaN"));
        for pair in scores.windows(2) {
            let (one, other) = (entry_of(b"", pair[0]), entry_of(b"", pair[1]));
            assert_eq!(one.cmp(&other), pair[0].partial_cmp(&pair[1]).expect("no NaN"), "{pair:?}");
            assert!(one == other || !other.starts_with(&one));
            assert_eq!(parts(&entry_of(b"\xFF\0", pair[0])), Some((&b"\xFF\0"[..], pair[0])));
            assert!(has_score(&one) && one.len() <= 9);
        }
        for (score, length) in [(0.0, 1), (-1.0, 2), (17.0, 3), (999_999.0, 5), (0.1, 9)] {
            assert_eq!(code_of_score(score).len(), length, "{score}");
        }
    }

    #[test]
    fn members_of_one_score_are_in_the_order_of_their_bytes() {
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
    fn what_is_to_come_decides_the_form() {
        for (count, first, is_small) in [(128, 64, true), (129, 64, false), (1, 65, false)] {
            let zset = Zset::for_members(count, &alloc::vec![b'x'; first]);
            assert_eq!(matches!(zset, Zset::Small(_)), is_small);
        }
        let mut zset = Zset::default();
        zset.set(b"a", 1.0);
        zset.expect(128);
        assert!(matches!(zset, Zset::Small(_)));
        zset.expect(129);
        assert!(matches!(zset, Zset::Large(_)));
        assert_eq!(zset.as_ref().nth(0), Some((&b"a"[..], 1.0)));
        check(&zset);
    }

    /// Bytes that are damaged are no sorted set.
    #[test]
    fn what_is_out_of_order_is_not_taken() {
        let (one, other) = (entry_of(b"a", 1.0), entry_of(b"a", 2.0));
        let packed = |entries: [&[u8]; 2]| Packed::of(entries);
        assert!(Zset::checked(packed([&one, &other]).bytes()).is_some());
        assert!(Zset::checked(packed([&other, &one]).bytes()).is_none());
        assert!(Zset::checked(packed([&one, &one]).bytes()).is_none());
        assert!(Zset::checked(packed([&one[..1], &other]).bytes()).is_none());
        let (longer, not_a_number) = ([one[0], one[1] | 1, 0, b'a'], [0xFF, 0xFC, b'a']);
        assert!(Zset::checked(packed([&longer, &other]).bytes()).is_none());
        assert!(Zset::checked(packed([&one, &not_a_number]).bytes()).is_none());
        let mut large = Large::default();
        assert!(large.push(&one) && !large.push(&other) && !large.push(&one) && !large.push(b"x"));
    }
}
