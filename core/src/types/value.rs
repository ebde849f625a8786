//! Values, and the records that store them with their metadata. There is one record per key, so it is kept small.
//!
//! `value_types!` below is the one list of value types (CONTRIBUTING.md, "Adding a value type").

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::num::NonZeroU8;

use super::collection::{Collection, Encoding, Layout};
use super::{
    Grave, Hash, HashForm, HashRef, Ints, IntsRef, List, Packed, Set, SetRef, Sorted, Stream,
    Timed, Tree, Zset, ZsetRef,
};
use crate::base::number::parse_int;
use crate::base::stamp::NEVER;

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

/// Declares the value types besides strings. Each entry is `Type: how a value stores it, how commands read it`. Dispatch is by `match`.
macro_rules! value_types {
    ($($type:ident: $stored:ty, $view:ty;)*) => {
        /// A value. Which variant holds a string is not part of the state: only the bytes are.
        #[derive(Clone, Debug)]
        pub(crate) enum Value {
            /// A string that needs no allocation. Integers always fit.
            Short { length: u8, bytes: [u8; SHORT_BYTES_MAX] },
            /// A string that was set whole.
            Exact(Box<[u8]>),
            /// A string that was appended to or partly overwritten, with spare capacity. The second box keeps the enum small.
            #[allow(clippy::box_collection)]
            Growing(Box<Vec<u8>>),
            $($type($stored),)*
        }

        /// The type of a value.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum TypeName {
            /// A string, which may be used as a number, a bitmap or a HyperLogLog.
            String,
            $(#[doc = concat!("A `", stringify!($type), "`.")] $type,)*
        }

        /// A collection of any type, as commands read it.
        #[derive(Clone, Copy, Debug)]
        pub(crate) enum CollectionRef<'a> {
            $($type($view),)*
        }

        $(
            impl From<$type> for Value {
                fn from(value: $type) -> Self {
                    Self::$type(<$stored>::from(value))
                }
            }

            impl Variant for $type {
                const TYPE: TypeName = TypeName::$type;
                type Ref<'a> = $view;

                fn of(collection: CollectionRef<'_>) -> Option<Self::Ref<'_>> {
                    if let CollectionRef::$type(own) = collection { Some(own) } else { None }
                }

                fn of_mut(value: &mut Value) -> Option<&mut Self> {
                    if let Value::$type(own) = value { Some(own) } else { None }
                }
            }
        )*

        impl TypeName {
            /// All types.
            pub(crate) const ALL: &[Self] = &[Self::String, $(Self::$type),*];

            /// The reply of TYPE.
            pub const fn name(self) -> &'static str {
                match self { Self::String => "string", $(Self::$type => $type::NAME,)* }
            }

            /// Whether clients can block on a key of this type.
            pub(crate) const fn is_queue(self) -> bool {
                match self { Self::String => false, $(Self::$type => $type::IS_QUEUE,)* }
            }

            const fn encodings(self) -> &'static [Encoding] {
                match self { Self::String => &[STRING_ENCODING], $(Self::$type => $type::ENCODINGS,)* }
            }

            /// The number of trees that store each entry of the content's first tree, and of its second one.
            const fn tree_copies(self) -> (usize, usize) {
                match self { Self::String => (0, 0), $(Self::$type => ($type::TREES, $type::SECOND_TREES),)* }
            }

            /// Calls [`Collection::decode_bytes`].
            pub(crate) fn decode_bytes(self, tag: u8, bytes: &[u8]) -> Option<Value> {
                match self {
                    Self::String => Some(Value::string(bytes)),
                    $(Self::$type => $type::decode_bytes(tag, bytes).map(Value::from),)*
                }
            }

            /// Calls [`Collection::begin_decoding`].
            pub(crate) fn begin_decoding(self, tag: u8, first: i64) -> Value {
                match self {
                    Self::String => unreachable!("a string has no entries"),
                    $(Self::$type => $type::begin_decoding(tag, first).into(),)*
                }
            }
        }

        /// Each method calls the method of [`Collection`] that has the same or a similar name.
        impl Value {
            pub(crate) const fn type_name(&self) -> TypeName {
                match self { string!() => TypeName::String, $(Self::$type(_) => TypeName::$type,)* }
            }

            fn view(&self) -> Option<CollectionRef<'_>> {
                match self { string!() => None, $(Self::$type(own) => Some(CollectionRef::$type($type::view(own))),)* }
            }

            /// The number of elements of a collection; 1 for a string.
            pub(crate) fn entries(&self) -> usize {
                match self { string!() => 1, $(Self::$type(own) => <$type as Collection>::count(own),)* }
            }

            #[inline]
            pub(crate) fn tag(&self) -> u8 {
                match self { string!() => tag::STRING, $(Self::$type(own) => <$type as Collection>::tag(own),)* }
            }

            #[inline(always)]
            #[allow(clippy::inline_always)] // few callers need all of the result
            pub(crate) fn content(&self) -> Content<'_> {
                match self {
                    Self::Short { length, bytes } => Content::Bytes(&bytes[..usize::from(*length)]),
                    Self::Exact(bytes) => Content::Bytes(bytes),
                    Self::Growing(bytes) => Content::Bytes(bytes),
                    $(Self::$type(own) => <$type as Collection>::content(own),)*
                }
            }

            #[inline]
            pub(crate) fn trees(&self) -> [Option<&Tree>; 3] {
                match self { string!() => [None; 3], $(Self::$type(own) => own.all_trees(),)* }
            }

            #[inline]
            pub(crate) fn trees_mut(&mut self) -> [Option<&mut Tree>; 3] {
                match self { string!() => [None, None, None], $(Self::$type(own) => own.all_trees_mut(),)* }
            }

            /// Drops the value. Its trees go to `queue`, which frees them in steps.
            #[inline]
            pub(crate) fn bury(self, queue: &mut Grave) {
                match self { string!() => {} $(Self::$type(own) => own.free_later(queue),)* }
            }

            pub(crate) fn decode_entry(&mut self, entry: &[u8], is_of_second_tree: bool) -> bool {
                match self { string!() => false, $(Self::$type(own) => own.decode_entry(entry, is_of_second_tree),)* }
            }

            pub(crate) fn digest_term(&self, rank: usize, entry: &[u8]) -> u128 {
                match self {
                    string!() => unreachable!("a string has no entries"),
                    $(Self::$type(own) => own.digest_term(rank, entry),)*
                }
            }

            pub(crate) fn index_agrees(&self, entry: &[u8], is_of_second_tree: bool) -> Option<bool> {
                match self { string!() => None, $(Self::$type(own) => own.index_agrees(entry, is_of_second_tree),)* }
            }

            pub(crate) fn drop_indexes(&mut self) {
                match self { string!() => {} $(Self::$type(own) => own.drop_indexes(),)* }
            }

            pub(crate) fn drop_written(&mut self, count: usize, queue: &mut Grave) {
                match self { string!() => {} $(Self::$type(own) => own.drop_written(count, queue),)* }
            }
        }
    };
}

/// The pattern that matches a string in any of its variants.
macro_rules! string {
    () => {
        Self::Short { .. } | Self::Exact(_) | Self::Growing(_)
    };
}

value_types! {
    List: List, &'a List;
    Hash: Hash, HashRef<'a>;
    Set: Set, SetRef<'a>;
    Zset: Zset, ZsetRef<'a>;
    Stream: Box<Stream>, &'a Stream;
}

/// The numbers of the encodings in digests and snapshots. A number never changes once it is released.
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
    /// Added to any tag if the key is lock-like.
    pub(crate) const LOCK: u8 = 0x80;
}

/// The name in OBJECT ENCODING depends on the bytes of the string: see [`ValueRef::encoding`].
const STRING_ENCODING: Encoding = Encoding::new(tag::STRING, "raw", Layout::Bytes);

/// Connects a collection type to its variants of [`Value`], [`TypeName`] and [`CollectionRef`]. `value_types!` implements it.
pub(crate) trait Variant: Into<Value> {
    const TYPE: TypeName;
    /// The type as commands read it.
    type Ref<'a>: Copy;
    /// The collection as this type, if it has this type.
    fn of(collection: CollectionRef<'_>) -> Option<Self::Ref<'_>>;
    /// The value as this type, if it has this type.
    fn of_mut(value: &mut Value) -> Option<&mut Self>;
}

impl TypeName {
    /// The type and the encoding that a tag identifies.
    pub(crate) fn of_tag(tag: u8) -> Option<(Self, Encoding)> {
        let encoding = |name: Self| name.encodings().iter().find(|encoding| encoding.tag == tag);
        Self::ALL.iter().find_map(|name| Some((*name, *encoding(*name)?)))
    }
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

impl<'a> Content<'a> {
    /// The content of an encoding with [`Layout::Tree`].
    pub(super) const fn of_sorted(sorted: &'a Sorted) -> Self {
        Self::Entries { tree: sorted.entries(), first: None, sum: sorted.sum(), ends: None }
    }

    /// The content of an encoding with [`Layout::TwoTrees`].
    pub(super) fn of_two_trees(tree: &'a Tree, second: &'a Tree, sum: u128) -> Self {
        Self::Entries { tree, first: Some(second.len() as i64), sum, ends: Some(second) }
    }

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
            _ => None,
        }
    }

    /// The bytes as something that can grow.
    pub(crate) fn growing(&mut self) -> &mut Vec<u8> {
        let bytes = match self {
            Self::Growing(_) => None,
            Self::Exact(bytes) => Some(core::mem::take(bytes).into_vec()),
            _ => Some(self.as_string().expect("only a string can grow").to_vec()),
        };
        if let Some(bytes) = bytes {
            *self = Self::Growing(Box::new(bytes));
        }
        match self {
            Self::Growing(bytes) => bytes,
            _ => unreachable!("it was made growing above"),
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
                let (indexed, beside) = self.type_name().tree_copies();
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
            Self::Inline(Inline::String(_)) => return None,
            Self::Held(value) => value.view()?,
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
        match self.as_string() {
            Some(bytes) if parse_int(bytes).is_some() => "int",
            Some(bytes) if bytes.len() <= EMBEDDED_BYTES_MAX => "embstr",
            _ => TypeName::of_tag(self.tag()).expect("a type lists all of its encodings").1.name,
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

/// A logarithmic scale. The numbers of one class differ by less than a quarter.
pub(crate) const fn class_of(number: u64) -> u8 {
    if number < 4 {
        return number as u8;
    }
    let power = number.ilog2();
    (4 * (power - 1)) as u8 + ((number >> (power - 2)) & 3) as u8
}

/// The class of the TTL that a lock-like key was created with. The remaining time would not do: every cache entry ends up short-lived.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct TtlClass(NonZeroU8);

impl TtlClass {
    /// The class of a TTL in milliseconds; `None` for 0.
    pub(crate) fn of(ttl_ms: u64) -> Option<Self> {
        Self::from_byte(class_of(ttl_ms))
    }

    /// The inverse of [`Self::byte`]; `None` for 0, which is no class.
    #[inline]
    pub(crate) fn from_byte(byte: u8) -> Option<Self> {
        NonZeroU8::new(byte).map(Self)
    }

    /// The class as the heap, snapshots and the digest store it.
    pub(crate) const fn byte(self) -> u8 {
        self.0.get()
    }
}

/// A key's value and metadata.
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

    /// A snapshot finds a value's type by its tag alone.
    #[test]
    fn every_encoding_has_its_own_tag() {
        for name in TypeName::ALL {
            for encoding in name.encodings() {
                let (found, own) = TypeName::of_tag(encoding.tag).expect("it is listed");
                assert_eq!((found, own.name, own.layout), (*name, encoding.name, encoding.layout));
                assert_eq!(encoding.tag & tag::LOCK, 0);
                if encoding.layout != Layout::Bytes {
                    assert_eq!(name.begin_decoding(encoding.tag, 0).tag(), encoding.tag);
                }
            }
        }
    }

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
