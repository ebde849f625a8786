//! What a key holds: its value and the facts beside it. Kept small, since there is one per key.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::{
    BoxedSet, Grave, Hash, HashForm, HashRef, Ints, IntsRef, List, Packed, Set, SetRef, Stream,
    Timed, Tree, Zset, ZsetRef,
};
use crate::base::number::parse_int;
use crate::state::eviction::TtlClass;
use crate::txn::TypeName;

/// Stands for "no deadline" in [`Record::expires_at`].
pub(crate) const NEVER: u64 = u64::MAX;
/// Largest string, as in Redis (`proto-max-bulk-len`).
pub(crate) const STRING_BYTES_MAX: usize = 512 << 20;
/// Strings up to this length need no allocation.
const SHORT_BYTES_MAX: usize = 22;
/// Strings up to this length stand among their slot's items.
pub(crate) const INLINE_STRING_MAX: usize = 256;
/// So do hashes, sets and sorted sets up to this one, which cost an allocation and 40 bytes more elsewhere. A change writes all of it anew.
const INLINE_PACKED_MAX: usize = 512;
/// Redis keeps strings up to this length in one piece with their header.
const EMBEDDED_BYTES_MAX: usize = 44;
/// What a key costs beside its bytes, for the memory estimate: facts, place, table bucket.
pub(crate) const KEY_OVERHEAD_BYTES: u64 = 32;
/// The same for an entry of a tree: its length, and its share of the nodes.
const ENTRY_OVERHEAD_BYTES: usize = 4;
/// Estimated bytes for a value that is stored outside the heap: its handle and its allocation.
const HELD_OVERHEAD_BYTES: usize = 48;
/// Estimated bytes for a collection that consists of trees: their roots and counters.
const TREES_OVERHEAD_BYTES: usize = 384;
/// The root of each further tree of a value, such as the deadlines of a hash's fields.
const INDEX_OVERHEAD_BYTES: usize = 80;
/// Estimated bytes for a key's entry in the index of deadlines.
const DEADLINE_OVERHEAD_BYTES: u64 = 32;

/// A value. Which form a string has is not part of the state: only its bytes are.
#[derive(Clone, Debug)]
pub(crate) enum Value {
    /// A string that fits in here; integers always do.
    Short {
        length: u8,
        bytes: [u8; SHORT_BYTES_MAX],
    },
    /// A string that was set whole.
    Exact(Box<[u8]>),
    /// A string that was appended to or partly overwritten, with room to grow. The second box keeps every
    /// other record small.
    #[allow(clippy::box_collection)]
    Growing(Box<Vec<u8>>),
    List(List),
    Hash(Hash),
    Set(Set),
    Zset(Zset),
    Stream(Box<Stream>),
}

/// What there is to write down of a value, whatever its type.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Content<'a> {
    /// These bytes.
    Bytes(&'a [u8]),
    /// The entries of a tree.
    Entries {
        tree: &'a Tree,
        /// Number of the first one, in a list.
        first: Option<i64>,
        /// Sum of their digest terms, as it was kept while they changed.
        sum: u128,
        /// Deadlines of fields of a hash, or a stream's ledger, behind the entries; `first` says how many.
        ends: Option<&'a Tree>,
    },
}

impl Content<'_> {
    /// Its entries, and their bytes, if they stand in a tree: what it takes to make that, and to free it.
    pub(crate) fn tree_size(&self) -> (usize, usize) {
        match self {
            Content::Entries { tree, ends, .. } => {
                let ends = ends.map_or((0, 0), |ends| (ends.len(), ends.bytes()));
                (tree.len() + ends.0, tree.bytes() + ends.1)
            }
            Content::Bytes(_) => (0, 0),
        }
    }
}

/// Types and forms of values, as digest and snapshots number them (frozen once shipped).
pub(crate) mod tag {
    pub(crate) const STRING: u8 = 1;
    pub(crate) const LIST_SMALL: u8 = 2;
    pub(crate) const LIST_LARGE: u8 = 3;
    /// A large one that calls itself a quicklist.
    pub(crate) const LIST_QUICK: u8 = 4;
    pub(crate) const HASH_SMALL: u8 = 5;
    pub(crate) const HASH_LARGE: u8 = 6;
    pub(crate) const SET_INTS: u8 = 7;
    pub(crate) const SET_SMALL: u8 = 8;
    pub(crate) const SET_LARGE: u8 = 9;
    pub(crate) const ZSET_SMALL: u8 = 10;
    pub(crate) const ZSET_LARGE: u8 = 11;
    pub(crate) const HASH_TIMED_SMALL: u8 = 12;
    pub(crate) const HASH_TIMED_LARGE: u8 = 13;
    pub(crate) const STREAM: u8 = 14;
    /// Of these a snapshot has one number more.
    pub(crate) const NUMBERED: [u8; 5] =
        [LIST_LARGE, LIST_QUICK, HASH_TIMED_SMALL, HASH_TIMED_LARGE, STREAM];
    /// Above any of them: the key is a lock.
    pub(crate) const LOCK: u8 = 0x80;
}

impl Default for Value {
    fn default() -> Self {
        Self::string(b"")
    }
}

impl Value {
    pub(crate) fn string(bytes: &[u8]) -> Self {
        if bytes.len() <= SHORT_BYTES_MAX {
            let mut short = [0; SHORT_BYTES_MAX];
            short[..bytes.len()].copy_from_slice(bytes);
            Self::Short { length: bytes.len() as u8, bytes: short }
        } else {
            Self::Exact(bytes.into())
        }
    }

    /// A string's bytes.
    pub(crate) fn as_string(&self) -> Option<&[u8]> {
        match self {
            Self::Short { length, bytes } => Some(&bytes[..usize::from(*length)]),
            Self::Exact(bytes) => Some(bytes),
            Self::Growing(bytes) => Some(bytes),
            Self::List(_) | Self::Hash(_) | Self::Set(_) | Self::Zset(_) | Self::Stream(_) => None,
        }
    }

    #[inline]
    pub(crate) fn tag(&self) -> u8 {
        match self {
            Self::Short { .. } | Self::Exact(_) | Self::Growing(_) => tag::STRING,
            Self::List(List::Small(_)) => tag::LIST_SMALL,
            Self::List(List::Large(large)) if large.is_quick() => tag::LIST_QUICK,
            Self::List(List::Large(_)) => tag::LIST_LARGE,
            Self::Hash(hash) => match hash.form() {
                HashForm::Small(_) => tag::HASH_SMALL,
                HashForm::Large(_) => tag::HASH_LARGE,
                HashForm::Timed(timed) if timed.is_small() => tag::HASH_TIMED_SMALL,
                HashForm::Timed(_) => tag::HASH_TIMED_LARGE,
            },
            Self::Set(set) => match set.as_ref() {
                SetRef::Ints(_) => tag::SET_INTS,
                SetRef::Small(_) => tag::SET_SMALL,
                SetRef::Large(_) => tag::SET_LARGE,
            },
            Self::Zset(Zset::Small(_)) => tag::ZSET_SMALL,
            Self::Zset(Zset::Large(_)) => tag::ZSET_LARGE,
            Self::Stream(_) => tag::STREAM,
        }
    }

    #[inline(always)]
    #[allow(clippy::inline_always)] // few callers need all of it
    pub(crate) fn content(&self) -> Content<'_> {
        let entries = |tree, first, sum| Content::Entries { tree, first, sum, ends: None };
        match self {
            Self::Short { .. } | Self::Exact(_) | Self::Growing(_) => {
                Content::Bytes(self.as_string().unwrap_or_default())
            }
            Self::List(List::Small(packed)) | Self::Zset(Zset::Small(packed)) => {
                Content::Bytes(packed.bytes())
            }
            Self::List(List::Large(list)) => {
                entries(list.elements(), Some(list.first()), list.sum())
            }
            Self::Hash(hash) => match hash.form() {
                HashForm::Small(packed) => Content::Bytes(packed.bytes()),
                HashForm::Large(sorted) => entries(sorted.entries(), None, sorted.sum()),
                HashForm::Timed(timed) => {
                    let (fields, ends) = (timed.fields(), timed.ends());
                    let sum = fields.sum().wrapping_add(ends.sum());
                    let (first, ends) = (Some(ends.entries().len() as i64), ends.entries());
                    Content::Entries { tree: fields.entries(), first, sum, ends: Some(ends) }
                }
            },
            Self::Set(set) => match set.as_ref() {
                SetRef::Ints(ints) => Content::Bytes(ints.bytes()),
                SetRef::Small(bytes) => Content::Bytes(bytes),
                SetRef::Large(sorted) => entries(sorted.entries(), None, sorted.sum()),
            },
            Self::Zset(Zset::Large(zset)) => {
                entries(zset.order().entries(), None, zset.order().sum())
            }
            Self::Stream(stream) => {
                let records = stream.ledger.records();
                let (first, ends) = (Some(records.len() as i64), Some(records));
                Content::Entries { tree: stream.entries(), first, sum: stream.sum(), ends }
            }
        }
    }

    /// Entries of a collection; 1 for a string.
    pub(crate) fn entries(&self) -> usize {
        match self {
            Self::List(list) => list.len(),
            Self::Hash(hash) => hash.len(),
            Self::Zset(zset) => zset.len(),
            Self::Set(set) => set.len(),
            Self::Stream(stream) => stream.len(),
            _ => 1,
        }
    }

    /// The trees that it is made of.
    #[inline]
    pub(crate) fn trees(&self) -> [Option<&Tree>; 3] {
        match self {
            Self::List(List::Large(list)) => [Some(list.elements()), None, None],
            Self::Hash(hash) => hash.trees(),
            Self::Set(set) => match set.as_ref() {
                SetRef::Large(sorted) => [Some(sorted.entries()), None, None],
                _ => [None; 3],
            },
            Self::Zset(Zset::Large(zset)) => {
                let [order, scores] = zset.trees();
                [Some(order), Some(scores), None]
            }
            Self::Stream(stream) => [Some(stream.entries()), Some(stream.ledger.records()), None],
            _ => [None; 3],
        }
    }

    /// The same, to be lent and restored.
    #[inline]
    pub(crate) fn trees_mut(&mut self) -> [Option<&mut Tree>; 3] {
        let one = |tree| [Some(tree), None, None];
        let two = |[one, other]: [_; 2]| [Some(one), Some(other), None];
        match self {
            Self::List(List::Large(list)) => one(list.elements_mut()),
            Self::Hash(hash) => match hash.form_mut() {
                HashForm::Small(_) => Default::default(),
                HashForm::Large(sorted) => one(sorted.entries_mut()),
                HashForm::Timed(timed) => timed.trees_mut().map(Some),
            },
            Self::Set(Set::Boxed(boxed)) => match &mut **boxed {
                BoxedSet::Ints(_) => Default::default(),
                BoxedSet::Large(sorted) => one(sorted.entries_mut()),
            },
            Self::Zset(Zset::Large(zset)) => two(zset.trees_mut()),
            Self::Stream(stream) => two(stream.trees_mut()),
            _ => Default::default(),
        }
    }

    /// Nobody needs it any more: what takes long to free is freed later.
    #[inline]
    pub(crate) fn bury(self, grave: &mut Grave) {
        match self {
            Self::List(List::Large(list)) => grave.bury(list.into_elements()),
            Self::Hash(hash) => hash.into_trees().for_each(|tree| grave.bury(tree)),
            Self::Set(Set::Boxed(boxed)) => {
                if let BoxedSet::Large(sorted) = *boxed {
                    grave.bury(sorted.into_entries());
                }
            }
            Self::Zset(Zset::Large(zset)) => {
                zset.into_trees().into_iter().for_each(|tree| grave.bury(tree));
            }
            Self::Stream(stream) => {
                stream.into_trees().into_iter().for_each(|tree| grave.bury(tree));
            }
            _ => {}
        }
    }

    /// The bytes as something that can grow.
    pub(crate) fn growing(&mut self) -> &mut Vec<u8> {
        let bytes = match self {
            Self::Growing(_) => None,
            Self::Exact(bytes) => Some(core::mem::take(bytes).into_vec()),
            _ => Some(self.as_string().unwrap_or_default().to_vec()),
        };
        if let Some(bytes) = bytes {
            *self = Self::Growing(Box::new(bytes));
        }
        match self {
            Self::Growing(bytes) => bytes,
            _ => unreachable!("it was made growing above"),
        }
    }

    pub(crate) const fn type_name(&self) -> TypeName {
        match self {
            Self::Short { .. } | Self::Exact(_) | Self::Growing(_) => TypeName::String,
            Self::List(_) => TypeName::List,
            Self::Hash(_) => TypeName::Hash,
            Self::Set(_) => TypeName::Set,
            Self::Zset(_) => TypeName::Zset,
            Self::Stream(_) => TypeName::Stream,
        }
    }

    /// It is about to be changed as of this time: fields of a hash that have ended by then are not there.
    pub(crate) fn look_at(&mut self, now: u64) {
        if let Self::Hash(hash) = self {
            hash.look_at(now);
        }
    }

    /// Deterministic estimate of what it takes in memory outside of its record.
    #[inline]
    pub(crate) fn used_bytes(&self) -> usize {
        match self.content() {
            Content::Bytes(bytes) if Inline::of(self).is_some() => bytes.len(),
            Content::Bytes(bytes) => HELD_OVERHEAD_BYTES + bytes.len(),
            Content::Entries { tree, ends, .. } => {
                let size = |tree: &Tree| tree.bytes() + ENTRY_OVERHEAD_BYTES * tree.len();
                let indexed = if matches!(self, Self::Zset(_)) { 2 } else { 1 };
                let beside = if matches!(self, Self::Hash(_)) { 2 } else { 1 }; // deadlines stand in order of time as well
                TREES_OVERHEAD_BYTES
                    + indexed * size(tree)
                    + ends.map_or(0, |ends| beside * (INDEX_OVERHEAD_BYTES + size(ends)))
            }
        }
    }
}

/// A value where it is: among its slot's items, or held beside them.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ValueRef<'a> {
    Inline(Inline<'a>),
    Held(&'a Value),
}

/// A value that is nothing but bytes, and short.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Inline<'a> {
    String(&'a [u8]),
    Hash(&'a [u8]),
    Zset(&'a [u8]),
    Set(&'a [u8]),
    /// A set of integers.
    Ints(&'a [u8]),
}

/// A collection to be read.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CollectionRef<'a> {
    List(&'a List),
    Hash(HashRef<'a>),
    Set(SetRef<'a>),
    Zset(ZsetRef<'a>),
    Stream(&'a Stream),
}

impl CollectionRef<'_> {
    /// The same as it is at this time.
    pub(crate) const fn at(self, now: u64) -> Self {
        match self {
            Self::Hash(HashRef::Timed(timed, _)) => Self::Hash(HashRef::Timed(timed, now)),
            _ => self,
        }
    }
}

impl<'a> Inline<'a> {
    pub(crate) const NOTHING: Self = Self::String(&[]);

    /// The value as one that stands among its slot's items, if it is short enough.
    pub(crate) fn of(value: &'a Value) -> Option<Self> {
        let (inline, longest) = match value {
            Value::Hash(Hash::Small(packed)) => (Self::Hash(packed.bytes()), INLINE_PACKED_MAX),
            Value::Zset(Zset::Small(packed)) => (Self::Zset(packed.bytes()), INLINE_PACKED_MAX),
            Value::Set(set) => match set.as_ref() {
                SetRef::Small(bytes) => (Self::Set(bytes), INLINE_PACKED_MAX),
                SetRef::Ints(ints) => (Self::Ints(ints.bytes()), INLINE_PACKED_MAX),
                SetRef::Large(_) => return None,
            },
            _ => (Self::String(value.as_string()?), INLINE_STRING_MAX),
        };
        (inline.bytes().len() <= longest).then_some(inline)
    }

    pub(crate) const fn bytes(self) -> &'a [u8] {
        match self {
            Self::String(bytes)
            | Self::Hash(bytes)
            | Self::Zset(bytes)
            | Self::Set(bytes)
            | Self::Ints(bytes) => bytes,
        }
    }

    pub(crate) fn to_value(self) -> Value {
        match self {
            Self::String(bytes) => Value::string(bytes),
            Self::Hash(bytes) => Value::Hash(Hash::Small(Packed::of_bytes(bytes))),
            Self::Zset(bytes) => Value::Zset(Zset::Small(Packed::of_bytes(bytes))),
            Self::Set(bytes) => Value::Set(Set::Small(Packed::of_bytes(bytes))),
            Self::Ints(bytes) => Value::Set(Set::of_ints(Ints::of_bytes(bytes))),
        }
    }
}

impl<'a> ValueRef<'a> {
    pub(crate) fn as_string(self) -> Option<&'a [u8]> {
        match self {
            Self::Inline(Inline::String(bytes)) => Some(bytes),
            Self::Inline(_) => None,
            Self::Held(value) => value.as_string(),
        }
    }

    /// The value as a collection, if it is one.
    pub(crate) fn as_collection(self) -> Option<CollectionRef<'a>> {
        Some(match self {
            Self::Inline(Inline::Hash(bytes)) => CollectionRef::Hash(HashRef::Small(bytes)),
            Self::Inline(Inline::Zset(bytes)) => CollectionRef::Zset(ZsetRef::Small(bytes)),
            Self::Inline(Inline::Set(bytes)) => CollectionRef::Set(SetRef::Small(bytes)),
            Self::Inline(Inline::Ints(bytes)) => {
                CollectionRef::Set(SetRef::Ints(IntsRef::of_bytes(bytes)))
            }
            Self::Held(Value::List(list)) => CollectionRef::List(list),
            Self::Held(Value::Hash(hash)) => CollectionRef::Hash(hash.as_ref()),
            Self::Held(Value::Set(set)) => CollectionRef::Set(set.as_ref()),
            Self::Held(Value::Zset(zset)) => CollectionRef::Zset(zset.as_ref()),
            Self::Held(Value::Stream(stream)) => CollectionRef::Stream(stream),
            Self::Inline(Inline::String(_)) | Self::Held(_) => return None,
        })
    }

    /// Whether it is a hash whose fields have all ended by then, and are not taken out yet.
    pub(crate) fn is_over(self, now: u64) -> bool {
        self.as_timed().is_some_and(|timed| timed.is_over(now))
    }

    /// The value as a hash some of whose fields have deadlines, if it is one.
    pub(crate) fn as_timed(self) -> Option<&'a Timed> {
        let Self::Held(Value::Hash(hash)) = self else { return None };
        if let HashForm::Timed(timed) = hash.form() { Some(timed) } else { None }
    }

    pub(crate) fn tag(self) -> u8 {
        match self {
            Self::Inline(Inline::String(_)) => tag::STRING,
            Self::Inline(Inline::Hash(_)) => tag::HASH_SMALL,
            Self::Inline(Inline::Zset(_)) => tag::ZSET_SMALL,
            Self::Inline(Inline::Set(_)) => tag::SET_SMALL,
            Self::Inline(Inline::Ints(_)) => tag::SET_INTS,
            Self::Held(value) => value.tag(),
        }
    }

    /// The form, as Redis calls it. Of a string this says no more than its bytes do.
    pub(crate) fn encoding(self) -> &'static str {
        match self.tag() {
            tag::LIST_SMALL
            | tag::LIST_LARGE
            | tag::HASH_SMALL
            | tag::SET_SMALL
            | tag::ZSET_SMALL => "listpack",
            tag::LIST_QUICK => "quicklist",
            tag::HASH_TIMED_SMALL => "listpackex",
            tag::HASH_LARGE | tag::HASH_TIMED_LARGE | tag::SET_LARGE => "hashtable",
            tag::SET_INTS => "intset",
            tag::ZSET_LARGE => "skiplist",
            tag::STREAM => "stream",
            _ => match self.as_string().unwrap_or_default() {
                bytes if parse_int(bytes).is_some() => "int",
                bytes if bytes.len() <= EMBEDDED_BYTES_MAX => "embstr",
                _ => "raw",
            },
        }
    }

    #[inline(always)]
    #[allow(clippy::inline_always)] // as `Value::content`
    pub(crate) fn content(self) -> Content<'a> {
        match self {
            Self::Inline(inline) => Content::Bytes(inline.bytes()),
            Self::Held(value) => value.content(),
        }
    }

    /// Its bytes, or none where there are entries.
    #[inline(always)]
    #[allow(clippy::inline_always)] // as `Value::content`
    pub(crate) fn flat(self) -> &'a [u8] {
        match self.content() {
            Content::Bytes(bytes) => bytes,
            Content::Entries { .. } => &[],
        }
    }

    pub(crate) const fn type_name(self) -> TypeName {
        match self {
            Self::Inline(Inline::String(_)) => TypeName::String,
            Self::Inline(Inline::Hash(_)) => TypeName::Hash,
            Self::Inline(Inline::Zset(_)) => TypeName::Zset,
            Self::Inline(Inline::Set(_) | Inline::Ints(_)) => TypeName::Set,
            Self::Held(value) => value.type_name(),
        }
    }

    /// What `work` makes of the value, wherever it is.
    pub(crate) fn with<T>(self, work: impl FnOnce(&Value) -> T) -> T {
        match self {
            Self::Inline(inline) => work(&inline.to_value()),
            Self::Held(value) => work(value),
        }
    }

    pub(crate) fn to_value(self) -> Value {
        match self {
            Self::Inline(inline) => inline.to_value(),
            Self::Held(value) => value.clone(),
        }
    }

    /// Deterministic estimate of the bytes that the value takes.
    #[inline]
    pub(crate) fn used_bytes(self) -> usize {
        match self {
            Self::Inline(inline) => inline.bytes().len(),
            Self::Held(value) => value.used_bytes(),
        }
    }
}

/// A key's value and facts.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    pub(crate) value: Value,
    /// Milliseconds of log time, or [`NEVER`].
    pub(crate) expires_at: u64,
    pub(crate) changed: u64,
    pub(crate) granted: u64,
    /// Set for a lock-like key, which one command created with `NX` and a TTL.
    pub(crate) lock_ttl: Option<TtlClass>,
}

/// The same, where it is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordRef<'a> {
    pub(crate) value: ValueRef<'a>,
    pub(crate) expires_at: u64,
    pub(crate) changed: u64,
    pub(crate) granted: u64,
    pub(crate) lock_ttl: Option<TtlClass>,
}

/// A key with what it holds.
#[derive(Clone, Debug)]
pub(crate) struct Item {
    pub(crate) key: Box<[u8]>,
    pub(crate) record: Record,
}

/// The same, where it is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ItemRef<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) record: RecordRef<'a>,
}

impl Record {
    /// What a command of this revision makes of a key.
    pub(crate) const fn new(value: Value, expires_at: u64, revision: u64) -> Self {
        Self { value, expires_at, changed: revision, granted: revision, lock_ttl: None }
    }

    pub(crate) const fn as_ref(&self) -> RecordRef<'_> {
        let Self { expires_at, changed, granted, lock_ttl, .. } = *self;
        RecordRef { value: ValueRef::Held(&self.value), expires_at, changed, granted, lock_ttl }
    }
}

impl RecordRef<'_> {
    /// Type and form of the value, and above them whether it is a lock: as digest and snapshots have it.
    pub(crate) fn tag(self) -> u8 {
        self.value.tag() | if self.lock_ttl.is_some() { tag::LOCK } else { 0 }
    }

    /// Whether the key is there at this time. It may have ended, or all there is of it, and not be deleted yet.
    pub(crate) fn is_live(self, now: u64) -> bool {
        self.expires_at > now && !self.value.is_over(now)
    }
}

impl Item {
    pub(crate) fn as_ref(&self) -> ItemRef<'_> {
        ItemRef { key: &self.key, record: self.record.as_ref() }
    }
}

impl ItemRef<'_> {
    /// Deterministic estimate of what it takes in memory.
    #[inline]
    pub(crate) fn used_bytes(&self) -> u64 {
        let deadline = if self.record.expires_at == NEVER { 0 } else { DEADLINE_OVERHEAD_BYTES };
        KEY_OVERHEAD_BYTES + deadline + (self.key.len() + self.record.value.used_bytes()) as u64
    }

    pub(crate) fn to_item(self) -> Item {
        let RecordRef { value, expires_at, changed, granted, lock_ttl } = self.record;
        let record = Record { value: value.to_value(), expires_at, changed, granted, lock_ttl };
        Item { key: self.key.into(), record }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_stay_small() {
        assert_eq!(size_of::<Value>(), 24);
    }

    #[test]
    fn every_form_of_a_string_holds_its_bytes() {
        for length in [0, 1, 22, 23, 5000] {
            let bytes = alloc::vec![7; length];
            let mut value = Value::string(&bytes);
            assert_eq!(value.as_string(), Some(&*bytes));
            value.growing().push(9);
            let grown = value.as_string().expect("it is a string");
            assert_eq!((grown.len(), grown[length]), (length + 1, 9));
        }
    }
}
