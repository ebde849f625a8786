//! The data types: values, their encodings and algorithms, and their digests. Nothing here depends
//! on commands.
//!
//! A *collection* is any value other than a string. Each collection type except streams has a small
//! encoding, which packs its entries into one allocation, and a large encoding, which is a tree.
//! Conversions follow Redis's thresholds, and the encoding is part of the replicated state.
//!
//! Large hashes and sets are ordered by the hashes of their entries. That order depends only on the
//! contents, so it is the same on every replica, even after loading a snapshot. A scan cursor is a
//! hash, so an element that exists for the whole duration of a scan is returned exactly once.

pub(crate) mod bitmap;
mod btree;
pub(crate) mod collection;
pub(crate) mod digest;
pub(crate) mod geo;
mod hash;
mod hash_ttl;
pub(crate) mod hyperloglog;
mod intset;
pub(crate) mod json;
pub(crate) mod lcs;
mod list;
pub(crate) mod listpack_size;
pub(crate) mod packed;
mod set;
mod set_ops;
mod sorted;
mod stream;
pub(crate) mod value;
pub(crate) mod value_reader;
mod zset;

pub(crate) use btree::free_queue::FreeQueue;
pub(crate) use btree::{Journal, Tree};
pub(crate) use hash::{Hash, HashRef, HashRepr};
pub(crate) use hash_ttl::TtlHash;
pub(crate) use intset::{IntSet, IntSetRef};
pub(crate) use list::{List, ListEnd};
pub(crate) use packed::{Packed, put_length, split_length};
pub(crate) use set::{Set, SetRef};
pub(crate) use sorted::{SortedTree, split_entry, term as entry_term};
pub(crate) use stream::{
    Consumer, ConsumerGroup, DELIVERIES_MAX, NodeLimits, PendingEntry, Stream, StreamEntry,
    StreamId, StreamMetadata,
};
pub(crate) use zset::{Zset, ZsetRef};

/// The maximum number of members in a small set or sorted set (`set-max-listpack-entries` and
/// `zset-max-listpack-entries`).
const SMALL_ENTRIES_MAX: usize = 128;
/// The maximum number of fields in a small hash (`hash-max-listpack-entries`).
pub(crate) const SMALL_HASH_FIELDS_MAX: usize = 512;
/// The maximum length of a field, value or member in a small collection (`hash-max-listpack-value`
/// and its set and sorted set equivalents).
const SMALL_ELEMENT_BYTES_MAX: usize = 64;
/// The maximum number of members in an intset (`set-max-intset-entries`).
const INTSET_ENTRIES_MAX: usize = 512;

/// Returns whether an element is short enough for a small hash, set or sorted set.
pub(crate) const fn is_small_element(element: &[u8]) -> bool {
    element.len() <= SMALL_ELEMENT_BYTES_MAX
}
