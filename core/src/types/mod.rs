//! The data types: values, their encodings and algorithms, and their digests. Nothing here depends on commands.
//!
//! Collections: what a key holds beside strings. Each but a stream has a small form, entries packed into one allocation in the order in
//! which they came (or were sorted), and a large one, a tree. When one becomes the other is decided by Redis's thresholds, and is part of
//! the state.
//!
//! In large hashes and sets the order is that of their entries' hashes: a function of the content alone, so that every replica agrees on
//! it, also one that was restored, and a cursor is a hash: nothing that stays is missed, nothing comes twice.
//! See docs/decisions/2026-11-28-collections.md.

pub(crate) mod bitmap;
mod btree;
pub(crate) mod collection;
pub(crate) mod digest;
pub(crate) mod geo;
mod hash;
mod hash_ttl;
pub(crate) mod hyperloglog;
mod intset;
pub(crate) mod lcs;
mod list;
pub(crate) mod listpack_size;
mod packed;
mod set;
mod set_ops;
mod sorted;
mod stream;
pub(crate) mod value;
pub(crate) mod value_reader;
mod zset;

pub(crate) use btree::free_queue::Grave;
pub(crate) use btree::{Journal, Tree};
pub(crate) use hash::{Form as HashForm, Hash, HashRef};
pub(crate) use hash_ttl::Timed;
pub(crate) use intset::{Ints, IntsRef};
pub(crate) use list::{End, List};
pub(crate) use packed::{Packed, length_and_rest, put_length};
pub(crate) use set::{Set, SetRef};
pub(crate) use sorted::{Sorted, term as entry_term};
pub(crate) use stream::{
    Consumer, DELIVERIES_MAX, Entry, Group, Id, Ledger, NodeLimits, Pending, Stream,
};
pub(crate) use zset::{Zset, ZsetRef};

/// Members of a small set or sorted set: `set-max-listpack-entries` and `zset-max-listpack-entries`. Of hashes there may be more.
const SMALL_ENTRIES_MAX: usize = 128;
/// Fields of a small hash: `hash-max-listpack-entries`.
const FIELDS_MAX: usize = 512;
/// Bytes of any word in a small hash, set or sorted set: `hash-max-listpack-value` and its kin.
const SMALL_WORD_BYTES_MAX: usize = 64;
/// Members of a set of integers: `set-max-intset-entries`.
const INTS_MAX: usize = 512;

/// Whether a word may stand in a small hash, set or sorted set.
pub(crate) const fn is_small_word(word: &[u8]) -> bool {
    word.len() <= SMALL_WORD_BYTES_MAX
}
