//! From bytes to a value. Everything here answers none where the bytes are no such thing.

use alloc::borrow::Cow;
use alloc::vec::Vec;

use super::stream::read_stream;
use super::{kind, listpack, lzf, ziplist};
use crate::base::budget::Budget;
use crate::base::number::{int_bytes, parse_double, parse_int, signed};
use crate::base::stamp::WallOffset;
use crate::types::value::{STRING_BYTES_MAX, Value};
use crate::types::{End, Hash, List, Set, Zset};

/// The last deadline that Redis takes for a field, in milliseconds.
const DEADLINE_MAX: u64 = (1 << 48) - 1;
/// Kinds of nodes in a list: one element, or a listpack of them.
const NODE_PLAIN: u64 = 1;
const NODE_PACKED: u64 = 2;

type Word<'a> = Cow<'a, [u8]>;
/// Takes a word; none if it can't be one here.
type Visit<'v, W> = &'v mut dyn FnMut(W) -> Option<()>;
/// Takes a field and its value, or a member and its score.
type VisitPair<'v> = &'v mut dyn FnMut(&[u8], &[u8]) -> Option<()>;

/// What is left to be read.
pub(super) struct Reader<'a, 'b> {
    rest: &'a [u8],
    /// Decoding fails when what is decoded exceeds it.
    pub(super) budget: &'b Budget,
}

/// What stands where a length is expected.
enum Length {
    Plain(u64),
    /// A string of another form.
    Special(u8),
}

impl<'a, 'b> Reader<'a, 'b> {
    pub(super) const fn new(bytes: &'a [u8], budget: &'b Budget) -> Self {
        Self { rest: bytes, budget }
    }

    /// A type and what follows of it. Bytes behind it are left, as Redis does.
    pub(super) fn value(&mut self, wall_offset: WallOffset) -> Option<Value> {
        let kind = self.byte()?;
        match kind {
            kind::STRING => self
                .string()
                .filter(|text| self.budget.admits_element(text.len(), 1))
                .map(|text| Value::string(&text)),
            kind::LIST | kind::LIST_ZIPLIST | kind::LIST_QUICKLIST | kind::LIST_QUICKLIST_2 => {
                self.list(kind).map(Value::List)
            }
            kind::SET | kind::SET_INTSET | kind::SET_LISTPACK => self.set(kind).map(Value::Set),
            kind::HASH | kind::HASH_ZIPMAP | kind::HASH_ZIPLIST | kind::HASH_LISTPACK => {
                self.hash(kind).map(Value::Hash)
            }
            kind::HASH_METADATA | kind::HASH_LISTPACK_EX => {
                self.timed(kind, wall_offset).map(Value::Hash)
            }
            kind::ZSET | kind::ZSET_2 | kind::ZSET_ZIPLIST | kind::ZSET_LISTPACK => {
                self.zset(kind).map(Value::Zset)
            }
            kind::STREAM_LISTPACKS | kind::STREAM_LISTPACKS_2 | kind::STREAM_LISTPACKS_3 => {
                read_stream(self, kind, wall_offset).map(Value::from)
            }
            _ => None,
        }
    }

    fn list(&mut self, kind: u8) -> Option<List> {
        let mut list = List::default();
        let budget = self.budget;
        let mut push = |word: Word<'_>| {
            budget.admits_element(word.len(), 1).then(|| list.push(End::Right, &word))
        };
        match kind {
            kind::LIST => self.each_string(&mut push)?,
            kind::LIST_ZIPLIST => ziplist::each_entry(&self.string()?, &mut push)?,
            kind::LIST_QUICKLIST => {
                self.each_string(&mut |node| ziplist::each_entry(&node, &mut push))?;
            }
            _ => {
                for _ in 0..self.count()? {
                    match self.count()? {
                        NODE_PLAIN => push(self.string()?)?,
                        NODE_PACKED => each_entry(&self.string()?, &mut push)?,
                        _ => return None,
                    }
                }
            }
        }
        (list.len() > 0).then_some(list)
    }

    fn set(&mut self, kind: u8) -> Option<Set> {
        let mut set = None;
        let budget = self.budget;
        let mut add = |word: &[u8], count: u64| {
            budget.admits_element(word.len(), 1).then_some(())?;
            let count = usize::try_from(count).unwrap_or(usize::MAX);
            set.get_or_insert_with(|| Set::for_members(word, count)).add(word).then_some(())
        };
        match kind {
            kind::SET => {
                let count = self.count()?;
                for _ in 0..count {
                    add(&self.string()?, count)?;
                }
            }
            kind::SET_INTSET => {
                let text = self.string()?;
                let (width, numbers) = text.split_first_chunk()?;
                let (count, numbers) = numbers.split_first_chunk()?;
                let (width, count) = (u32::from_le_bytes(*width), u32::from_le_bytes(*count));
                let bytes = u64::from(width) * u64::from(count);
                if ![2, 4, 8].contains(&width) || bytes != numbers.len() as u64 {
                    return None;
                }
                for number in numbers.chunks(width as usize) {
                    add(&int_bytes(signed(number)), count.into())?;
                }
            }
            _ => {
                let text = self.string()?;
                let mut count = 0;
                each_entry(&text, &mut |_| {
                    count += 1;
                    Some(())
                })?;
                each_entry(&text, &mut |word| add(&word, count))?;
            }
        }
        set
    }

    fn hash(&mut self, kind: u8) -> Option<Hash> {
        let (mut hash, budget) = (Hash::default(), self.budget);
        let set = |hash: &mut Hash, field: &[u8], value: &[u8]| {
            (budget.admits_element(field.len() + value.len(), 1) && hash.set(field, value))
                .then_some(())
        };
        match kind {
            kind::HASH => {
                let count = self.count()?;
                // More than a small one holds are at least two bytes each.
                if count <= self.rest.len() as u64 / 2 {
                    hash.expect(count as usize);
                }
                for _ in 0..count {
                    let (field, value) = (self.string()?, self.string()?);
                    set(&mut hash, &field, &value)?;
                }
            }
            kind::HASH_ZIPMAP => ziplist::each_of_zipmap(&self.string()?, &mut |field, value| {
                set(&mut hash, field, value)
            })?,
            _ => self.each_pair(kind == kind::HASH_LISTPACK, &mut |field, value| {
                set(&mut hash, field, value)
            })?,
        }
        (hash.len() > 0).then_some(hash)
    }

    /// A hash with deadlines of fields: numbers of milliseconds, in one form from just before the first one on. 0 stands for none.
    fn timed(&mut self, kind: u8, wall_offset: WallOffset) -> Option<Hash> {
        let (mut hash, first) = (Hash::default(), u64::from_le_bytes(self.array()?));
        let budget = self.budget;
        let mut set = |field: &[u8], value: &[u8], at: Option<u64>| {
            // A field with a deadline is in three trees.
            (budget.admits_element(field.len(), 3) && budget.admits_element(value.len(), 1))
                .then_some(())?;
            hash.set(field, value).then_some(())?;
            if let Some(at) = at {
                (at <= DEADLINE_MAX).then(|| hash.set_deadline(field, wall_offset.to_log(at).0))?;
            }
            Some(())
        };
        if kind == kind::HASH_METADATA {
            for _ in 0..self.count()? {
                let after = self.count()?;
                let at = if after == 0 { None } else { Some(first.checked_add(after - 1)?) };
                set(&self.string()?, &self.string()?, at)?;
            }
        } else {
            let mut words = Vec::new();
            each_entry(&self.string()?, &mut |word| {
                words.push(word.into_owned());
                if let [field, value, at] = &words[..] {
                    let at = u64::try_from(parse_int(at)?).ok()?;
                    set(field, value, (at > 0).then_some(at))?;
                    words.clear();
                }
                Some(())
            })?;
            words.is_empty().then_some(())?;
        }
        (hash.len() > 0).then_some(hash)
    }

    fn zset(&mut self, kind: u8) -> Option<Zset> {
        let mut zset = Zset::default();
        let budget = self.budget;
        let mut set = |member: &[u8], score: f64| {
            budget.admits_element(member.len(), 2).then_some(())?;
            (!score.is_nan() && zset.set(member, score).is_none()).then_some(())
        };
        match kind {
            kind::ZSET | kind::ZSET_2 => {
                for _ in 0..self.count()? {
                    let member = self.string()?;
                    let score = if kind == kind::ZSET { self.score() } else { self.double() };
                    set(&member, score?)?;
                }
            }
            _ => self.each_pair(kind == kind::ZSET_LISTPACK, &mut |member, score| {
                set(member, parse_double(score)?)
            })?,
        }
        (zset.len() > 0).then_some(zset)
    }

    /// A count of strings, and they.
    fn each_string(&mut self, visit: Visit<'_, Word<'a>>) -> Option<()> {
        (0..self.count()?).try_for_each(|_| visit(self.string()?))
    }

    /// A listpack or ziplist of pairs.
    fn each_pair(&mut self, is_listpack: bool, visit: VisitPair<'_>) -> Option<()> {
        let text = self.string()?;
        let mut first: Option<Word<'_>> = None;
        let mut pair = |word: Word<'_>| match first.take() {
            None => {
                first = Some(Cow::Owned(word.into_owned()));
                Some(())
            }
            Some(first) => visit(&first, &word),
        };
        if is_listpack {
            each_entry(&text, &mut pair)?;
        } else {
            ziplist::each_entry(&text, &mut pair)?;
        }
        first.is_none().then_some(())
    }

    pub(super) fn byte(&mut self) -> Option<u8> {
        let (&byte, rest) = self.rest.split_first()?;
        self.rest = rest;
        Some(byte)
    }

    fn take(&mut self, length: u64) -> Option<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(usize::try_from(length).ok()?)?;
        self.rest = rest;
        Some(taken)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.rest.split_first_chunk()?;
        self.rest = rest;
        Some(*taken)
    }

    fn length(&mut self) -> Option<Length> {
        let first = self.byte()?;
        Some(match first {
            0..0x40 => Length::Plain(first.into()),
            0x40..0x80 => Length::Plain(u64::from(first & 0x3F) << 8 | u64::from(self.byte()?)),
            0x80 => Length::Plain(u32::from_be_bytes(self.array()?).into()),
            0x81 => Length::Plain(u64::from_be_bytes(self.array()?)),
            0x82..0xC0 => return None,
            0xC0.. => Length::Special(first & 0x3F),
        })
    }

    pub(super) fn count(&mut self) -> Option<u64> {
        match self.length()? {
            Length::Plain(count) => Some(count),
            Length::Special(_) => None,
        }
    }

    pub(super) fn string(&mut self) -> Option<Word<'a>> {
        let number = |number: i64| Some(Cow::Owned(int_bytes(number)));
        match self.length()? {
            Length::Plain(length) => self.take(length).map(Cow::Borrowed),
            Length::Special(0) => number(i8::from_le_bytes(self.array()?).into()),
            Length::Special(1) => number(i16::from_le_bytes(self.array()?).into()),
            Length::Special(2) => number(i32::from_le_bytes(self.array()?).into()),
            Length::Special(3) => {
                let (packed, length) = (self.count()?, self.count()?);
                let packed = self.take(packed)?;
                let length = usize::try_from(length).ok()?;
                (length as u64 <= STRING_BYTES_MAX as u64).then_some(())?;
                // A field and its value may be decompressed at the same time.
                self.budget.admits_briefly(2 * length).then_some(())?;
                lzf::decompress(packed, length).map(Cow::Owned)
            }
            Length::Special(_) => None,
        }
    }

    fn double(&mut self) -> Option<f64> {
        self.array().map(f64::from_le_bytes)
    }

    /// A score as text, with its length in front; three lengths stand for what is no number.
    fn score(&mut self) -> Option<f64> {
        match self.byte()? {
            255 => Some(f64::NEG_INFINITY),
            254 => Some(f64::INFINITY),
            253 => None,
            length => parse_double(self.take(length.into())?),
        }
    }
}

/// Calls `visit` for every entry of a listpack.
fn each_entry<'a>(bytes: &'a [u8], visit: Visit<'_, Word<'a>>) -> Option<()> {
    let mut entries = listpack::Entries::new(bytes)?;
    while let Some(word) = entries.next()? {
        visit(word)?;
    }
    Some(())
}
