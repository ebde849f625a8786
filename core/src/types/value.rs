//! Values, and the records that store them with their metadata. There is one record per key, so
//! records are kept small.
//!
//! `value_types!` below is the only list of value types (see "Adding a value type" in
//! CONTRIBUTING.md).

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::num::NonZeroU8;

use super::collection::{Collection, Encoding, Layout};
use super::json::Json;
use super::sorted::KEY_PREFIX_BYTES;
use super::{
    FreeQueue, Hash, HashRef, HashRepr, IntSet, IntSetRef, List, Packed, Set, SetRef, SortedTree,
    Stream, Tree, TtlHash, Zset, ZsetRef,
};
use crate::base::budget::{NAME_COPIES, reserved_in_advance};
use crate::base::compression::Frame;
use crate::base::cost::Work;
use crate::base::number::parse_int;
use crate::base::stamp::NEVER;

/// The maximum length of a string, as in Redis (`proto-max-bulk-len`).
pub(crate) const STRING_BYTES_MAX: usize = 512 << 20;
/// Strings up to this length need no allocation.
const SHORT_BYTES_MAX: usize = 22;
/// Strings up to this length are stored inline in their slot.
pub(crate) const INLINE_STRING_MAX: usize = 256;
/// Hashes, sets and sorted sets up to this size are also stored inline, which saves an allocation
/// and 40 bytes. The trade-off is that every change rewrites the whole value.
const INLINE_PACKED_MAX: usize = 512;
/// Redis reports strings up to this length as `embstr`.
const EMBEDDED_BYTES_MAX: usize = 44;
/// Estimated bytes per key for its metadata, location and hash table bucket.
pub(crate) const KEY_OVERHEAD_BYTES: u64 = 32;
/// Estimated bytes per tree entry for its length prefix and its share of the nodes.
const ENTRY_OVERHEAD_BYTES: usize = 4;
/// Estimated bytes for the handle and allocation of a value that is not stored inline.
const EXTERNAL_OVERHEAD_BYTES: usize = 48;
/// Estimated bytes for the roots and counters of a tree-based collection.
const TREES_OVERHEAD_BYTES: usize = 384;
/// Estimated bytes for the root of each additional tree, such as a hash's field deadlines.
const INDEX_OVERHEAD_BYTES: usize = 80;
/// Estimated bytes for a key's entry in the index of deadlines.
const DEADLINE_OVERHEAD_BYTES: u64 = 32;

/// Declares the value types other than strings. Each entry has the form
/// `Type: stored type, view type`. Dispatch uses `match`.
macro_rules! value_types {
    ($($type:ident: $stored:ty, $view:ty;)*) => {
        /// A key's value. For a string that is not compressed, only the bytes are part of the
        /// replicated state, not the variant.
        #[derive(Clone, Debug)]
        pub(crate) enum Value {
            /// A string that needs no allocation. Integers always fit.
            Short { length: u8, bytes: [u8; SHORT_BYTES_MAX] },
            /// A string that was set in one operation and has no spare capacity.
            Exact(Box<[u8]>),
            /// A string that was appended to or partly overwritten, and may have spare capacity.
            /// The `Vec` is boxed to keep the enum small.
            #[allow(clippy::box_collection)]
            Growing(Box<Vec<u8>>),
            /// The frame of a string, as it was logged.
            Compressed(Box<[u8]>),
            $($type($stored),)*
        }

        /// The type of a value.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum TypeName {
            /// A string, which may be used as a number, a bitmap or a HyperLogLog.
            String,
            $(#[doc = concat!("A `", stringify!($type), "`.")] $type,)*
        }

        /// A read-only view of a collection of any type.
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

            impl CollectionVariant for $type {
                const TYPE: TypeName = TypeName::$type;
                type Ref<'a> = $view;

                fn of(collection: CollectionRef<'_>) -> Option<Self::Ref<'_>> {
                    if let CollectionRef::$type(inner) = collection { Some(inner) } else { None }
                }

                fn of_mut(value: &mut Value) -> Option<&mut Self> {
                    if let Value::$type(inner) = value { Some(inner) } else { None }
                }
            }
        )*

        impl TypeName {
            /// All types.
            pub(crate) const ALL: &[Self] = &[Self::String, $(Self::$type),*];

            /// Returns the name that TYPE reports.
            pub const fn name(self) -> &'static str {
                match self { Self::String => "string", $(Self::$type => $type::NAME,)* }
            }

            /// Returns whether clients can block on a key of this type.
            pub const fn is_queue(self) -> bool {
                match self { Self::String => false, $(Self::$type => $type::IS_QUEUE,)* }
            }

            const fn encodings(self) -> &'static [Encoding] {
                match self { Self::String => STRING_ENCODINGS, $(Self::$type => $type::ENCODINGS,)* }
            }

            /// Returns `(Collection::TREES, Collection::SECOND_TREES)` for this type. They give the
            /// number of stored copies of each entry of the first and the second tree,
            /// respectively.
            const fn tree_copies(self) -> (usize, usize) {
                match self { Self::String => (0, 0), $(Self::$type => ($type::TREES, $type::SECOND_TREES),)* }
            }

            /// Calls [`Collection::decode_bytes`].
            pub(crate) fn decode_bytes(self, tag: u8, bytes: &[u8]) -> Option<Value> {
                match self {
                    Self::String if tag == tag::STRING => Some(Value::string(bytes)),
                    Self::String => (Frame(bytes).length() > 0).then(|| Value::Compressed(bytes.into())),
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

        /// These methods dispatch to the corresponding methods of [`Collection`].
        impl Value {
            pub(crate) const fn type_name(&self) -> TypeName {
                match self { string!() => TypeName::String, $(Self::$type(_) => TypeName::$type,)* }
            }

            fn view(&self) -> Option<CollectionRef<'_>> {
                match self { string!() => None, $(Self::$type(inner) => Some(CollectionRef::$type($type::view(inner))),)* }
            }

            /// Returns the number of elements in a collection, or 1 for a string.
            pub(crate) fn entries(&self) -> usize {
                match self { string!() => 1, $(Self::$type(inner) => <$type as Collection>::count(inner),)* }
            }

            #[inline]
            pub(crate) fn tag(&self) -> u8 {
                match self {
                    Self::Short { .. } | Self::Exact(_) | Self::Growing(_) => tag::STRING,
                    Self::Compressed(_) => tag::STRING_COMPRESSED,
                    $(Self::$type(inner) => <$type as Collection>::tag(inner),)*
                }
            }

            #[inline(always)]
            #[allow(clippy::inline_always)] // most callers use only part of the result
            pub(crate) fn content(&self) -> Content<'_> {
                match self {
                    Self::Short { length, bytes } => Content::Bytes(&bytes[..usize::from(*length)]),
                    Self::Exact(bytes) | Self::Compressed(bytes) => Content::Bytes(bytes),
                    Self::Growing(bytes) => Content::Bytes(bytes),
                    $(Self::$type(inner) => <$type as Collection>::content(inner),)*
                }
            }

            #[inline]
            pub(crate) fn trees(&self) -> [Option<&Tree>; 3] {
                match self { string!() => [None; 3], $(Self::$type(inner) => inner.all_trees(),)* }
            }

            #[inline]
            pub(crate) fn trees_mut(&mut self) -> [Option<&mut Tree>; 3] {
                match self { string!() => [None, None, None], $(Self::$type(inner) => inner.all_trees_mut(),)* }
            }

            /// Drops the value and moves its trees to `queue`, which frees them incrementally.
            #[inline]
            pub(crate) fn defer_free(self, queue: &mut FreeQueue) {
                match self { string!() => {} $(Self::$type(inner) => inner.free_later(queue),)* }
            }

            pub(crate) fn decode_entry(&mut self, entry: &[u8], in_second_tree: bool) -> bool {
                match self { string!() => false, $(Self::$type(inner) => inner.decode_entry(entry, in_second_tree),)* }
            }

            pub(crate) fn digest_term(&self, rank: usize, entry: &[u8]) -> u128 {
                match self {
                    string!() => unreachable!("a string has no entries"),
                    $(Self::$type(inner) => inner.digest_term(rank, entry),)*
                }
            }

            pub(crate) fn index_agrees(&self, entry: &[u8], in_second_tree: bool) -> Option<bool> {
                match self { string!() => None, $(Self::$type(inner) => inner.index_agrees(entry, in_second_tree),)* }
            }

            pub(crate) fn drop_indexes(&mut self) {
                match self { string!() => {} $(Self::$type(inner) => inner.drop_indexes(),)* }
            }

            pub(crate) fn drop_written(&mut self, count: usize, queue: &mut FreeQueue) {
                match self { string!() => {} $(Self::$type(inner) => inner.drop_written(count, queue),)* }
            }
        }
    };
}

/// The pattern that matches a string in any of its variants.
macro_rules! string {
    () => {
        Self::Short { .. } | Self::Exact(_) | Self::Growing(_) | Self::Compressed(_)
    };
}

value_types! {
    List: List, &'a List;
    Hash: Hash, HashRef<'a>;
    Set: Set, SetRef<'a>;
    Zset: Zset, ZsetRef<'a>;
    Stream: Box<Stream>, &'a Stream;
    Json: Json, &'a Json;
}

/// The tags that identify encodings in digests and snapshots. A tag must never change once it has
/// shipped in a release.
pub(crate) mod tag {
    pub(crate) const STRING: u8 = 1;
    pub(crate) const LIST_SMALL: u8 = 2;
    pub(crate) const LIST_LARGE: u8 = 3;
    /// A large list that is reported as a quicklist.
    pub(crate) const LIST_QUICKLIST: u8 = 4;
    pub(crate) const HASH_SMALL: u8 = 5;
    pub(crate) const HASH_LARGE: u8 = 6;
    pub(crate) const SET_INTSET: u8 = 7;
    pub(crate) const SET_SMALL: u8 = 8;
    pub(crate) const SET_LARGE: u8 = 9;
    pub(crate) const ZSET_SMALL: u8 = 10;
    pub(crate) const ZSET_LARGE: u8 = 11;
    pub(crate) const HASH_TTL_SMALL: u8 = 12;
    pub(crate) const HASH_TTL_LARGE: u8 = 13;
    pub(crate) const STREAM: u8 = 14;
    pub(crate) const JSON: u8 = 15;
    pub(crate) const STRING_COMPRESSED: u8 = 16;
    /// A flag that is ORed into the tag if the key has a role.
    pub(crate) const HAS_ROLE: u8 = 0x80;
}

/// For a string, the name that OBJECT ENCODING reports depends on its contents. See
/// [`ValueRef::encoding`].
const STRING_ENCODINGS: &[Encoding] = &[
    Encoding::new(tag::STRING, "raw", Layout::Bytes),
    Encoding::new(tag::STRING_COMPRESSED, "raw", Layout::Bytes),
];

/// Connects a collection type to its variants of [`Value`], [`TypeName`] and [`CollectionRef`].
/// `value_types!` implements it.
pub(crate) trait CollectionVariant: Into<Value> {
    const TYPE: TypeName;
    /// The read-only view that commands use.
    type Ref<'a>: Copy;
    /// Downcasts a view, or returns `None` if it has a different type.
    fn of(collection: CollectionRef<'_>) -> Option<Self::Ref<'_>>;
    /// Downcasts a value, or returns `None` if it has a different type.
    fn of_mut(value: &mut Value) -> Option<&mut Self>;
}

impl TypeName {
    /// Returns the type and encoding that a tag identifies.
    pub(crate) fn from_tag(tag: u8) -> Option<(Self, Encoding)> {
        let encoding = |name: Self| name.encodings().iter().find(|encoding| encoding.tag == tag);
        Self::ALL.iter().find_map(|name| Some((*name, *encoding(*name)?)))
    }
}

/// A value's data in a type-independent form, for snapshots and the digest.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Content<'a> {
    /// A byte string.
    Bytes(&'a [u8]),
    /// The entries of a tree.
    Entries {
        tree: &'a Tree,
        /// The position of a list's first element, or the length of the second tree.
        first: Option<i64>,
        /// The incrementally maintained sum of the entries' digest terms.
        sum: u128,
        /// A hash's field deadlines or a stream's metadata. These entries follow those of `tree`.
        second_tree: Option<&'a Tree>,
    },
}

impl<'a> Content<'a> {
    /// Returns the content of an encoding with [`Layout::Tree`].
    pub(super) const fn from_sorted(sorted: &'a SortedTree) -> Self {
        Self::Entries { tree: sorted.entries(), first: None, sum: sorted.sum(), second_tree: None }
    }

    /// Returns the content of an encoding with [`Layout::TwoTrees`].
    pub(super) fn from_two_trees(tree: &'a Tree, second: &'a Tree, sum: u128) -> Self {
        Self::Entries { tree, first: Some(second.len() as i64), sum, second_tree: Some(second) }
    }

    /// Returns the number of tree entries and their total size. These are used to estimate the cost
    /// of building or freeing the value.
    pub(crate) fn tree_size(&self) -> (usize, usize) {
        match self {
            Content::Entries { tree, second_tree, .. } => {
                let second_size = second_tree
                    .map_or((0, 0), |second_tree| (second_tree.len(), second_tree.bytes()));
                (tree.len() + second_size.0, tree.bytes() + second_size.1)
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
    /// Returns a copy in new allocations. Parts that are already shared with another value, such as
    /// one that a snapshot needs, stay shared.
    pub(crate) fn deep_copy(&self) -> Self {
        if let Self::Json(json) = self {
            return Self::Json(json.deep_copy());
        }
        let trees = self.trees().map(|tree| tree.map(Tree::deep_copy));
        let mut copy = self.clone();
        for (to, from) in copy.trees_mut().into_iter().flatten().zip(trees.into_iter().flatten()) {
            *to = from;
        }
        copy
    }

    pub(crate) fn string(bytes: &[u8]) -> Self {
        if bytes.len() <= SHORT_BYTES_MAX {
            let mut short = [0; SHORT_BYTES_MAX];
            short[..bytes.len()].copy_from_slice(bytes);
            Self::Short { length: bytes.len() as u8, bytes: short }
        } else {
            Self::Exact(bytes.into())
        }
    }

    /// Returns the bytes if the value is a string that is not compressed.
    pub(crate) fn as_string(&self) -> Option<&[u8]> {
        match self {
            Self::Short { length, bytes } => Some(&bytes[..usize::from(*length)]),
            Self::Exact(bytes) => Some(bytes),
            Self::Growing(bytes) => Some(bytes),
            _ => None,
        }
    }

    /// Converts a string to the growable variant and returns its buffer.
    pub(crate) fn make_growable(&mut self) -> &mut Vec<u8> {
        let bytes = match self {
            Self::Growing(bytes) => return bytes,
            Self::Exact(bytes) => core::mem::take(bytes).into_vec(),
            _ => self.as_string().expect("only a string can grow").to_vec(),
        };
        *self = Self::Growing(Box::new(bytes));
        self.make_growable()
    }

    /// Sets the current time, which later changes use to decide whether a hash field has expired.
    pub(crate) fn set_now(&mut self, now: u64) {
        if let Self::Hash(hash) = self {
            hash.set_now(now);
        }
    }

    /// Returns about how much [`Self::used_bytes`] of a large value grows with these elements.
    pub(crate) fn element_bytes(&self) -> usize {
        match self.content() {
            Content::Bytes(bytes) => bytes.len(),
            Content::Entries { .. } => self.used_bytes() - TREES_OVERHEAD_BYTES,
        }
    }

    /// Returns a deterministic estimate of the bytes that the value uses outside its record.
    #[inline]
    pub(crate) fn used_bytes(&self) -> usize {
        match self.content() {
            Content::Bytes(bytes) if InlineValue::of(self).is_some() => bytes.len(),
            Content::Bytes(bytes) => EXTERNAL_OVERHEAD_BYTES + bytes.len(),
            Content::Entries { tree, second_tree, .. } => {
                // Lists and streams grow at their ends, so their leaves are large and full.
                let has_full_leaves = matches!(self, Self::List(_) | Self::Stream(_));
                let size = |tree: &Tree| {
                    let split_bytes = if has_full_leaves { 0 } else { tree.split_overhead_bytes() };
                    tree.bytes() + split_bytes.max(ENTRY_OVERHEAD_BYTES * tree.len())
                };
                let (first_copies, second_copies) = self.type_name().tree_copies();
                TREES_OVERHEAD_BYTES
                    + first_copies * size(tree)
                    + first_copies.saturating_sub(1) * KEY_PREFIX_BYTES * tree.len()
                    + second_tree.map_or(0, |second_tree| {
                        second_copies * (INDEX_OVERHEAD_BYTES + size(second_tree))
                    })
            }
        }
    }
}

/// A reference to a value that is stored either inline in its slot or in a separate allocation.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ValueRef<'a> {
    Inline(InlineValue<'a>),
    External(&'a Value),
}

/// A value that is small enough to be stored inline as a flat byte string.
#[derive(Clone, Copy, Debug)]
pub(crate) enum InlineValue<'a> {
    String(&'a [u8]),
    Hash(&'a [u8]),
    Zset(&'a [u8]),
    Set(&'a [u8]),
    /// An intset.
    Ints(&'a [u8]),
}

impl CollectionRef<'_> {
    /// Returns the view as of `now`, which hides expired hash fields.
    pub(crate) const fn at(self, now: u64) -> Self {
        match self {
            Self::Hash(HashRef::WithTtl(timed, _)) => Self::Hash(HashRef::WithTtl(timed, now)),
            _ => self,
        }
    }
}

impl<'a> InlineValue<'a> {
    pub(crate) const EMPTY: Self = Self::String(&[]);

    /// Returns the inline form of a value, if it is short enough.
    pub(crate) fn of(value: &'a Value) -> Option<Self> {
        let (inline, size_max) = match value {
            Value::Hash(Hash::Small(packed)) => (Self::Hash(packed.bytes()), INLINE_PACKED_MAX),
            Value::Zset(Zset::Small(packed)) => (Self::Zset(packed.bytes()), INLINE_PACKED_MAX),
            Value::Set(set) => match set.as_ref() {
                SetRef::Small(bytes) => (Self::Set(bytes), INLINE_PACKED_MAX),
                SetRef::Ints(ints) => (Self::Ints(ints.bytes()), INLINE_PACKED_MAX),
                SetRef::Large(_) => return None,
            },
            _ => (Self::String(value.as_string()?), INLINE_STRING_MAX),
        };
        (inline.bytes().len() <= size_max).then_some(inline)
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
            Self::Hash(bytes) => Value::Hash(Hash::Small(Packed::from_bytes(bytes))),
            Self::Zset(bytes) => Value::Zset(Zset::Small(Packed::from_bytes(bytes))),
            Self::Set(bytes) => Value::Set(Set::Small(Packed::from_bytes(bytes))),
            Self::Ints(bytes) => Value::Set(Set::from_intset(IntSet::from_bytes(bytes))),
        }
    }
}

impl<'a> ValueRef<'a> {
    /// Returns the frame if the value is a compressed string.
    #[inline]
    pub(crate) fn as_frame(self) -> Option<Frame<'a>> {
        if let Self::External(Value::Compressed(frame)) = self { Some(Frame(frame)) } else { None }
    }

    /// Returns the length if the value is a string, compressed or not.
    #[inline]
    pub(crate) fn string_length(self) -> Option<usize> {
        self.as_string().map(<[u8]>::len).or_else(|| self.as_frame().map(Frame::length))
    }

    /// Returns whether the value is the string `text`. Takes at most as much memory as `text` has.
    #[inline]
    pub(crate) fn is_string(self, text: &[u8], work: &Work) -> bool {
        let Some(frame) = self.as_frame().filter(|it| it.length() == text.len()) else {
            return self.as_string() == Some(text);
        };
        work.expand(text.len());
        frame.expand().is_some_and(|it| it == text)
    }

    /// Returns the bytes if the value is a string that is not compressed. Commands use `View::string`.
    pub(crate) fn as_string(self) -> Option<&'a [u8]> {
        match self {
            Self::Inline(InlineValue::String(bytes)) => Some(bytes),
            Self::Inline(_) => None,
            Self::External(value) => value.as_string(),
        }
    }

    /// Returns a view of the value if it is a collection.
    pub(crate) fn as_collection(self) -> Option<CollectionRef<'a>> {
        Some(match self {
            Self::Inline(InlineValue::Hash(bytes)) => CollectionRef::Hash(HashRef::Small(bytes)),
            Self::Inline(InlineValue::Zset(bytes)) => CollectionRef::Zset(ZsetRef::Small(bytes)),
            Self::Inline(InlineValue::Set(bytes)) => CollectionRef::Set(SetRef::Small(bytes)),
            Self::Inline(InlineValue::Ints(bytes)) => {
                CollectionRef::Set(SetRef::Ints(IntSetRef::from_bytes(bytes)))
            }
            Self::Inline(InlineValue::String(_)) => return None,
            Self::External(value) => value.view()?,
        })
    }

    /// Returns whether the value is a hash whose fields have all expired by `now`.
    pub(crate) fn is_fully_expired(self, now: u64) -> bool {
        self.as_ttl_hash().is_some_and(|timed| timed.is_fully_expired(now))
    }

    /// Returns the value if it is a hash with field deadlines.
    pub(crate) fn as_ttl_hash(self) -> Option<&'a TtlHash> {
        let Self::External(Value::Hash(hash)) = self else { return None };
        if let HashRepr::WithTtl(timed) = hash.repr() { Some(timed) } else { None }
    }

    pub(crate) fn tag(self) -> u8 {
        match self {
            Self::Inline(InlineValue::String(_)) => tag::STRING,
            Self::Inline(InlineValue::Hash(_)) => tag::HASH_SMALL,
            Self::Inline(InlineValue::Zset(_)) => tag::ZSET_SMALL,
            Self::Inline(InlineValue::Set(_)) => tag::SET_SMALL,
            Self::Inline(InlineValue::Ints(_)) => tag::SET_INTSET,
            Self::External(value) => value.tag(),
        }
    }

    /// Returns the name that OBJECT ENCODING reports. For a string, it depends only on the bytes.
    pub(crate) fn encoding(self) -> &'static str {
        match self.as_string() {
            Some(bytes) if parse_int(bytes).is_some() => "int",
            Some(bytes) if bytes.len() <= EMBEDDED_BYTES_MAX => "embstr",
            _ => TypeName::from_tag(self.tag()).expect("a type lists all of its encodings").1.name,
        }
    }

    #[inline(always)]
    #[allow(clippy::inline_always)] // see `Value::content`
    pub(crate) fn content(self) -> Content<'a> {
        match self {
            Self::Inline(inline) => Content::Bytes(inline.bytes()),
            Self::External(value) => value.content(),
        }
    }

    /// Returns the content's bytes, or an empty slice if the value is a tree.
    #[inline(always)]
    #[allow(clippy::inline_always)] // see `Value::content`
    pub(crate) fn flat_bytes(self) -> &'a [u8] {
        match self.content() {
            Content::Bytes(bytes) => bytes,
            Content::Entries { .. } => &[],
        }
    }

    pub(crate) const fn type_name(self) -> TypeName {
        match self {
            Self::Inline(InlineValue::String(_)) => TypeName::String,
            Self::Inline(InlineValue::Hash(_)) => TypeName::Hash,
            Self::Inline(InlineValue::Zset(_)) => TypeName::Zset,
            Self::Inline(InlineValue::Set(_) | InlineValue::Ints(_)) => TypeName::Set,
            Self::External(value) => value.type_name(),
        }
    }

    /// Calls `f` with the value, which is copied first if it is inline.
    pub(crate) fn with_value<T>(self, f: impl FnOnce(&Value) -> T) -> T {
        match self {
            Self::Inline(inline) => f(&inline.to_value()),
            Self::External(value) => f(value),
        }
    }

    pub(crate) fn to_value(self) -> Value {
        match self {
            Self::Inline(inline) => inline.to_value(),
            Self::External(value) => value.clone(),
        }
    }

    /// Returns a deterministic estimate of the value's size in bytes.
    #[inline]
    pub(crate) fn used_bytes(self) -> usize {
        match self {
            Self::Inline(inline) => inline.bytes().len(),
            Self::External(value) => value.used_bytes(),
        }
    }
}

/// Maps a number to a class on a logarithmic scale. Numbers in the same class differ by less than
/// 25%.
pub(crate) const fn log_class(number: u64) -> u8 {
    if number < 4 {
        return number as u8;
    }
    let power = number.ilog2();
    (4 * (power - 1)) as u8 + ((number >> (power - 2)) & 3) as u8
}

/// What commands have revealed about the purpose of a key: that it may be a lock, or a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct KeyRole(NonZeroU8);

impl KeyRole {
    /// A list or sorted set that has been popped from.
    pub(crate) const POPPED: Self = Self(NonZeroU8::MIN.saturating_add(log_class(u64::MAX)));
    /// A list or sorted set that a worker has used, with a blocking pop or a move between lists.
    pub(crate) const QUEUE: Self = Self(Self::POPPED.0.saturating_add(1));
    /// A string that was created with `NX`, and becomes lock-like when it gets a TTL.
    pub(crate) const UNTIMED: Self = Self(Self::QUEUE.0.saturating_add(1));
    /// A lock that BSETNX has granted.
    pub(crate) const FAIR_LOCK: Self = Self(NonZeroU8::MAX);

    /// Returns the role of a string that was created with `NX`, and got a TTL of `ttl_ms`, or
    /// `None` for 0. It records the class of that TTL. The remaining TTL would not tell locks from
    /// cache entries, because it eventually becomes short for every key.
    pub(crate) fn lock(ttl_ms: u64) -> Option<Self> {
        Self::from_byte(log_class(ttl_ms))
    }

    /// Returns whether this is the role of a collection.
    pub(crate) const fn is_queue(self) -> bool {
        matches!(self, Self::POPPED | Self::QUEUE)
    }

    /// Returns whether this is the role of a lock-like key or a BSETNX lock.
    pub(crate) const fn is_lock(self) -> bool {
        !self.is_queue() && !matches!(self, Self::UNTIMED)
    }

    /// Like [`Self::is_lock`], but also for a lock without a TTL.
    pub(crate) const fn may_be_lock(self) -> bool {
        !self.is_queue()
    }

    /// Returns whether a key of this type can have the role.
    pub(crate) fn suits(self, type_name: TypeName) -> bool {
        if self.is_queue() { type_name.is_queue() } else { type_name == TypeName::String }
    }

    /// The inverse of [`Self::byte`]. Returns `None` for 0.
    #[inline]
    pub(crate) fn from_byte(byte: u8) -> Option<Self> {
        NonZeroU8::new(byte).map(Self)
    }

    /// Returns the byte that represents the role in the keyspace, snapshots and the digest.
    pub(crate) const fn byte(self) -> u8 {
        self.0.get()
    }
}

/// A key's value and metadata.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    pub(crate) value: Value,
    /// The expiry time in milliseconds of log time, or [`NEVER`].
    pub(crate) expires_at: u64,
    pub(crate) modified_revision: u64,
    pub(crate) fencing_token: u64,
    pub(crate) role: Option<KeyRole>,
}

/// A borrowed [`Record`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordRef<'a> {
    pub(crate) value: ValueRef<'a>,
    pub(crate) expires_at: u64,
    pub(crate) modified_revision: u64,
    pub(crate) fencing_token: u64,
    pub(crate) role: Option<KeyRole>,
}

/// A key and its record.
#[derive(Clone, Debug)]
pub(crate) struct Item {
    pub(crate) key: Box<[u8]>,
    pub(crate) record: Record,
}

/// A borrowed [`Item`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct ItemRef<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) record: RecordRef<'a>,
}

impl Record {
    /// Creates the record of a key that is written at `revision`.
    pub(crate) const fn new(value: Value, expires_at: u64, revision: u64) -> Self {
        Self { value, expires_at, modified_revision: revision, fencing_token: revision, role: None }
    }

    pub(crate) const fn as_ref(&self) -> RecordRef<'_> {
        let Self { expires_at, modified_revision, fencing_token, role, .. } = *self;
        RecordRef {
            value: ValueRef::External(&self.value),
            expires_at,
            modified_revision,
            fencing_token,
            role,
        }
    }
}

impl RecordRef<'_> {
    /// Returns the value's tag combined with the flag for a role, as the digest and snapshots store it.
    pub(crate) fn tag(self) -> u8 {
        self.value.tag() | if self.role.is_some() { tag::HAS_ROLE } else { 0 }
    }

    /// Returns whether the key was created like a lock.
    pub(crate) fn is_lock(self) -> bool {
        self.role.is_some_and(KeyRole::is_lock)
    }

    /// Returns whether the key is visible at `now`. A key that has expired, or whose hash fields
    /// have all expired, may still be stored.
    pub(crate) fn is_live(self, now: u64) -> bool {
        self.expires_at > now && !self.value.is_fully_expired(now)
    }
}

impl Item {
    pub(crate) fn as_ref(&self) -> ItemRef<'_> {
        ItemRef { key: &self.key, record: self.record.as_ref() }
    }
}

impl ItemRef<'_> {
    /// Returns a deterministic estimate of the item's size in bytes.
    #[inline]
    pub(crate) fn used_bytes(&self) -> u64 {
        let deadline = if self.record.expires_at == NEVER { 0 } else { DEADLINE_OVERHEAD_BYTES };
        let name = self.key.len() + reserved_in_advance(NAME_COPIES * self.key.len());
        KEY_OVERHEAD_BYTES + deadline + (name + self.record.value.used_bytes()) as u64
    }

    pub(crate) fn to_item(self) -> Item {
        let RecordRef { value, expires_at, modified_revision, fencing_token, role } = self.record;
        let record =
            Record { value: value.to_value(), expires_at, modified_revision, fencing_token, role };
        Item { key: self.key.into(), record }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A snapshot identifies a value's type by its tag alone.
    #[test]
    fn every_encoding_has_its_own_tag() {
        for name in TypeName::ALL {
            for encoding in name.encodings() {
                let (found, inner) = TypeName::from_tag(encoding.tag).expect("the tag is listed");
                assert_eq!(
                    (found, inner.name, inner.layout),
                    (*name, encoding.name, encoding.layout)
                );
                assert_eq!(encoding.tag & tag::HAS_ROLE, 0);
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
    fn every_string_variant_keeps_its_bytes() {
        for length in [0, 1, 22, 23, 5000] {
            let bytes = alloc::vec![7; length];
            let mut value = Value::string(&bytes);
            assert_eq!(value.as_string(), Some(&*bytes));
            value.make_growable().push(9);
            let grown = value.as_string().expect("the value is a string");
            assert_eq!((grown.len(), grown[length]), (length + 1, 9));
        }
    }
}
