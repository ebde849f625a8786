//! Decodes RDB values. Every function here returns `None` if its input is malformed.
//!
//! A large value can be decoded in parts. Each part is the encoding of the elements that have not
//! been decoded yet, cut off before one of them.

use alloc::borrow::Cow;
use alloc::vec::Vec;

use super::json::read_json;
use super::stream::read_stream;
use super::{Element, NODE_PACKED, NODE_PLAIN, listpack, lzf, rdb_type, ziplist};
use crate::base::budget::Budget;
use crate::base::bytes::read_array;
use crate::base::compression::Frame;
use crate::base::cost::Work;
use crate::base::number::{decode_signed_le, int_bytes, parse_double, parse_int};
use crate::base::stamp::WallOffset;
use crate::level_1;
use crate::types::value::{STRING_BYTES_MAX, TypeName, Value};
use crate::types::{Hash, List, ListEnd, Set, Stream, Zset};

/// The latest field deadline that Redis accepts, in Unix milliseconds.
const DEADLINE_MAX: u64 = (1 << 48) - 1;

/// A callback for one element. Returns `None` to reject the element.
type ElementVisitor<'v, W> = &'v mut dyn FnMut(W) -> Option<()>;
/// A callback for a field and its value, or a member and its score.
type PairVisitor<'v> = &'v mut dyn FnMut(&[u8], &[u8]) -> Option<()>;

/// A cursor over RDB-encoded bytes.
pub(crate) struct RdbDecoder<'a, 'b> {
    rest: &'a [u8],
    /// Whether the bytes are one part of a value.
    is_part: bool,
    /// Added to the deadline of each hash field.
    delay_ms: u64,
    accepts_frames: bool,
    pub(super) charges: DecodeCharges<'b>,
}

/// Charges decoding to a request. The work counts even if the value is never stored.
#[derive(Clone, Copy)]
pub(super) struct DecodeCharges<'b> {
    /// Decoding fails if the decoded value exceeds this budget.
    pub(super) budget: &'b Budget,
    pub(super) work: &'b Work,
}

impl DecodeCharges<'_> {
    /// Charges `copies` copies of a collection element of `length` bytes, and returns whether they
    /// fit in the budget.
    pub(super) fn try_add_element(self, length: usize, copies: usize) -> bool {
        self.work.insert(1);
        self.work.write(length);
        self.budget.try_reserve_element(length, copies)
    }
}

/// A decoded length prefix.
enum Length {
    Plain(u64),
    /// Marks an integer-encoded or compressed string.
    Special(u8),
}

/// Returns the type of the values that have this RDB type.
pub(super) const fn type_of(kind: u8) -> Option<TypeName> {
    Some(match kind {
        rdb_type::STRING | rdb_type::FRAME => TypeName::String,
        rdb_type::LIST
        | rdb_type::LIST_ZIPLIST
        | rdb_type::LIST_QUICKLIST
        | rdb_type::LIST_QUICKLIST_2 => TypeName::List,
        rdb_type::SET | rdb_type::SET_INTSET | rdb_type::SET_LISTPACK => TypeName::Set,
        rdb_type::HASH
        | rdb_type::HASH_ZIPMAP
        | rdb_type::HASH_ZIPLIST
        | rdb_type::HASH_LISTPACK
        | rdb_type::HASH_METADATA
        | rdb_type::HASH_LISTPACK_EX => TypeName::Hash,
        rdb_type::ZSET | rdb_type::ZSET_2 | rdb_type::ZSET_ZIPLIST | rdb_type::ZSET_LISTPACK => {
            TypeName::Zset
        }
        rdb_type::STREAM_LISTPACKS
        | rdb_type::STREAM_LISTPACKS_2
        | rdb_type::STREAM_LISTPACKS_3 => TypeName::Stream,
        rdb_type::MODULE => TypeName::Json,
        _ => return None,
    })
}

impl<'a, 'b> RdbDecoder<'a, 'b> {
    pub(crate) const fn new(bytes: &'a [u8], budget: &'b Budget, work: &'b Work) -> Self {
        Self {
            rest: bytes,
            is_part: false,
            delay_ms: 0,
            accepts_frames: false,
            charges: DecodeCharges { budget, work },
        }
    }

    /// Sets whether the bytes are one part of a value, and how far field deadlines are postponed.
    pub(crate) const fn for_load(self, is_part: bool, delay_ms: u64) -> Self {
        Self { is_part, delay_ms, ..self }
    }

    /// Accepts compressed strings if a state at this semantics level can have them.
    pub(crate) const fn with_frames(self, level: u32) -> Self {
        Self { accepts_frames: !level_1::lacks_compression(level), ..self }
    }

    /// Reads a compressed string. It is expanded once, so that no damaged frame is stored.
    fn frame(&mut self) -> Option<Value> {
        let bytes = self.byte().filter(|_| self.accepts_frames).and_then(|_| self.string())?;
        let (frame, DecodeCharges { budget, work }) = (Frame(&bytes), self.charges);
        work.expand(frame.length());
        let is_valid = budget.try_reserve_temporary(frame.length())
            && frame.expand().is_some()
            && self.charges.try_add_element(bytes.len(), 1);
        is_valid.then(|| Value::Compressed(bytes.into()))
    }

    /// Reads a type byte and the value that follows it. Like Redis, ignores trailing bytes.
    pub(crate) fn value(&mut self, wall_offset: WallOffset) -> Option<Value> {
        let mut value = match type_of(*self.rest.first()?)? {
            TypeName::String if self.rest[0] == rdb_type::FRAME => return self.frame(),
            TypeName::String => {
                let text = self.byte().and_then(|_| self.string())?;
                return self.charges.try_add_element(text.len(), 1).then(|| Value::string(&text));
            }
            TypeName::Json => return self.byte().and_then(|_| read_json(self)).map(Value::from),
            TypeName::List => List::default().into(),
            TypeName::Set => Set::default().into(),
            TypeName::Hash => Hash::default().into(),
            TypeName::Zset => Zset::default().into(),
            TypeName::Stream => Stream::default().into(),
        };
        self.extend(&mut value, wall_offset)?;
        (value.entries() > 0 || value.type_name() == TypeName::Stream).then_some(value)
    }

    /// Reads a type byte and a collection, and adds the elements to `value`, which must have the
    /// same type. After a failure, `value` must be discarded.
    pub(crate) fn extend(&mut self, value: &mut Value, wall_offset: WallOffset) -> Option<()> {
        let kind = self.byte().filter(|kind| type_of(*kind) == Some(value.type_name()))?;
        match value {
            Value::List(list) => self.list(list, kind),
            Value::Set(set) => self.set(set, kind),
            Value::Hash(hash) if kind >= rdb_type::HASH_METADATA => {
                self.hash_with_ttl(hash, kind, wall_offset)
            }
            Value::Hash(hash) => self.hash(hash, kind),
            Value::Zset(zset) => self.zset(zset, kind),
            Value::Stream(stream) => read_stream(self, stream, kind, wall_offset),
            Value::Json(_)
            | Value::Short { .. }
            | Value::Exact(_)
            | Value::Growing(_)
            | Value::Compressed(_) => None,
        }
    }

    pub(super) const fn is_part(&self) -> bool {
        self.is_part
    }

    /// Returns whether the rest of the value is in later parts.
    pub(super) const fn is_at_end_of_part(&self) -> bool {
        self.is_part && self.rest.is_empty()
    }

    /// Reads a count, and calls `read` for each of that many elements that the input has.
    pub(super) fn each(&mut self, read: impl FnMut(&mut Self) -> Option<()>) -> Option<()> {
        let count = self.count()?;
        self.repeat(count, read)
    }

    fn repeat(&mut self, count: u64, mut read: impl FnMut(&mut Self) -> Option<()>) -> Option<()> {
        for _ in 0..count {
            if self.is_at_end_of_part() {
                break;
            }
            read(self)?;
        }
        Some(())
    }

    fn list(&mut self, list: &mut List, kind: u8) -> Option<()> {
        let charges = self.charges;
        let mut push = |element: Element<'_>| {
            charges.try_add_element(element.len(), 1).then(|| list.push(ListEnd::Right, &element))
        };
        match kind {
            rdb_type::LIST => self.for_each_string(&mut push)?,
            rdb_type::LIST_ZIPLIST => ziplist::for_each_entry(&self.string()?, &mut push)?,
            rdb_type::LIST_QUICKLIST => {
                self.for_each_string(&mut |node| ziplist::for_each_entry(&node, &mut push))?;
            }
            _ => self.each(|it| match it.count()? {
                NODE_PLAIN => push(it.string()?),
                NODE_PACKED => for_each_listpack_entry(&it.string()?, &mut push),
                _ => None,
            })?,
        }
        Some(())
    }

    fn set(&mut self, set: &mut Set, kind: u8) -> Option<()> {
        let charges = self.charges;
        let mut add = |element: &[u8], count: u64| {
            charges.try_add_element(element.len(), 1).then_some(())?;
            let count = usize::try_from(count).unwrap_or(usize::MAX);
            if set.len() == 0 {
                *set = Set::for_members(element, count);
            }
            set.add(element).then_some(())
        };
        match kind {
            rdb_type::SET => {
                let count = self.count()?;
                self.repeat(count, |it| add(&it.string()?, count))?;
            }
            rdb_type::SET_INTSET => {
                let bytes = self.string()?;
                let (width, numbers) = bytes.split_first_chunk()?;
                let (count, numbers) = numbers.split_first_chunk()?;
                let (width, count) = (u32::from_le_bytes(*width), u32::from_le_bytes(*count));
                let bytes = u64::from(width) * u64::from(count);
                if ![2, 4, 8].contains(&width) || bytes != numbers.len() as u64 {
                    return None;
                }
                for number in numbers.chunks(width as usize) {
                    add(&int_bytes(decode_signed_le(number)), count.into())?;
                }
            }
            _ => {
                let bytes = self.string()?;
                let mut count = 0;
                for_each_listpack_entry(&bytes, &mut |_| {
                    count += 1;
                    Some(())
                })?;
                for_each_listpack_entry(&bytes, &mut |element| add(&element, count))?;
            }
        }
        Some(())
    }

    fn hash(&mut self, hash: &mut Hash, kind: u8) -> Option<()> {
        let charges = self.charges;
        let count = if kind == rdb_type::HASH { self.count()? } else { 0 };
        // Trust the count only if the input is long enough for that many pairs. Each pair takes at
        // least two bytes.
        if self.is_part || count <= self.rest.len() as u64 / 2 {
            hash.reserve(count as usize);
        }
        let mut set = |field: &[u8], value: &[u8]| {
            (charges.try_add_element(field.len() + value.len(), 1) && hash.set(field, value))
                .then_some(())
        };
        match kind {
            rdb_type::HASH => self.repeat(count, |it| set(&it.string()?, &it.string()?))?,
            rdb_type::HASH_ZIPMAP => ziplist::for_each_zipmap_pair(&self.string()?, &mut set)?,
            _ => self.for_each_pair(kind == rdb_type::HASH_LISTPACK, &mut set)?,
        }
        Some(())
    }

    /// Reads a hash with field deadlines. Deadlines are in milliseconds, and 0 means no deadline.
    /// `HASH_METADATA` stores each deadline as `deadline - earliest + 1`.
    fn hash_with_ttl(&mut self, hash: &mut Hash, kind: u8, wall_offset: WallOffset) -> Option<()> {
        let (delay_ms, first) = (self.delay_ms, u64::from_le_bytes(self.array()?));
        let charges = self.charges;
        let mut set = |field: &[u8], value: &[u8], at: Option<u64>| {
            // A field with a deadline is stored in three trees.
            (charges.try_add_element(field.len(), 3) && charges.try_add_element(value.len(), 1))
                .then_some(())?;
            hash.set(field, value).then_some(())?;
            if let Some(at) = at {
                (at <= DEADLINE_MAX)
                    .then(|| hash.set_deadline(field, wall_offset.to_log(at + delay_ms).0))?;
            }
            Some(())
        };
        if kind == rdb_type::HASH_METADATA {
            self.each(|it| {
                let delta = it.count()?;
                let at = if delta == 0 { None } else { Some(first.checked_add(delta - 1)?) };
                set(&it.string()?, &it.string()?, at)
            })?;
        } else {
            let mut elements = Vec::new();
            for_each_listpack_entry(&self.string()?, &mut |element| {
                elements.push(element.into_owned());
                if let [field, value, at] = &elements[..] {
                    let at = u64::try_from(parse_int(at)?).ok()?;
                    set(field, value, (at > 0).then_some(at))?;
                    elements.clear();
                }
                Some(())
            })?;
            elements.is_empty().then_some(())?;
        }
        Some(())
    }

    fn zset(&mut self, zset: &mut Zset, kind: u8) -> Option<()> {
        let charges = self.charges;
        let mut set = |member: &[u8], score: f64| {
            charges.try_add_element(member.len(), 2).then_some(())?;
            (!score.is_nan() && zset.set(member, score).is_none()).then_some(())
        };
        match kind {
            rdb_type::ZSET => self.each(|it| set(&it.string()?, it.text_score()?))?,
            rdb_type::ZSET_2 => self.each(|it| set(&it.string()?, it.double()?))?,
            _ => self.for_each_pair(kind == rdb_type::ZSET_LISTPACK, &mut |member, score| {
                set(member, parse_double(score)?)
            })?,
        }
        Some(())
    }

    /// Reads a count followed by that many strings, and calls `visit` on each string.
    fn for_each_string(&mut self, visit: ElementVisitor<'_, Element<'a>>) -> Option<()> {
        self.each(|it| visit(it.string()?))
    }

    /// Reads a listpack or ziplist, and calls `visit` for each pair of entries.
    fn for_each_pair(&mut self, is_listpack: bool, visit: PairVisitor<'_>) -> Option<()> {
        let bytes = self.string()?;
        let mut first: Option<Element<'_>> = None;
        let mut pair = |element: Element<'_>| match first.take() {
            None => {
                first = Some(Cow::Owned(element.into_owned()));
                Some(())
            }
            Some(first) => visit(&first, &element),
        };
        if is_listpack {
            for_each_listpack_entry(&bytes, &mut pair)?;
        } else {
            ziplist::for_each_entry(&bytes, &mut pair)?;
        }
        first.is_none().then_some(())
    }

    pub(super) fn byte(&mut self) -> Option<u8> {
        self.rest.split_off_first().copied()
    }

    fn read_bytes(&mut self, length: u64) -> Option<&'a [u8]> {
        self.rest.split_off(..usize::try_from(length).ok()?)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        read_array(&mut self.rest)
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

    pub(super) fn string(&mut self) -> Option<Element<'a>> {
        match self.length()? {
            Length::Plain(length) => self.read_bytes(length).map(Cow::Borrowed),
            Length::Special(kind @ 0..=2) => read_int(&mut self.rest, 1 << kind),
            Length::Special(3) => {
                let (packed, length) = (self.count()?, self.count()?);
                let packed = self.read_bytes(packed)?;
                let length = usize::try_from(length).ok()?;
                (length as u64 <= STRING_BYTES_MAX as u64).then_some(())?;
                // Reserve twice the length, because a decompressed field and its value may both be
                // in memory.
                self.charges.budget.try_reserve_temporary(2 * length).then_some(())?;
                self.charges.work.add_bytes(length.saturating_mul(lzf::WORK_PER_BYTE));
                lzf::decompress(packed, length).map(Cow::Owned)
            }
            Length::Special(_) => None,
        }
    }

    fn double(&mut self) -> Option<f64> {
        self.array().map(f64::from_le_bytes)
    }

    /// Reads a score stored as length-prefixed text. The lengths 253 to 255 encode NaN and the
    /// infinities.
    fn text_score(&mut self) -> Option<f64> {
        match self.byte()? {
            255 => Some(f64::NEG_INFINITY),
            254 => Some(f64::INFINITY),
            253 => None,
            length => parse_double(self.read_bytes(length.into())?),
        }
    }
}

/// Reads a signed little-endian integer of `width` bytes, and returns its decimal text.
pub(super) fn read_int(bytes: &mut &[u8], width: usize) -> Option<Element<'static>> {
    Some(Cow::Owned(int_bytes(decode_signed_le(bytes.split_off(..width)?))))
}

/// Calls `visit` for every entry of a listpack.
fn for_each_listpack_entry<'a>(
    bytes: &'a [u8],
    visit: ElementVisitor<'_, Element<'a>>,
) -> Option<()> {
    let mut entries = listpack::ListpackReader::new(bytes)?;
    while let Some(element) = entries.next_entry()? {
        visit(element)?;
    }
    Some(())
}
