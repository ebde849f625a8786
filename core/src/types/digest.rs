//! The state digest: a sum, modulo 2^128, of one XXH3 hash per fact of the state. A sum has no order and can be
//! kept up to date by subtracting what was and adding what is. Equal applied index means equal digest on every
//! replica. It guards against bugs and decay, not against forgery.

use alloc::vec::Vec;

use super::value::{Content, ItemRef, TtlClass};
use crate::base::xxh3::{xxh3_64, xxh3_128, xxh3_128_with_seed};

/// Values up to this length are hashed together with their facts.
const WHOLE_BYTES_MAX: usize = 1024;
/// Longer ones are hashed by chunks of this length, so that a change in place costs what it touches.
const CHUNK_BYTES: usize = 4096;

/// The term of a key's facts, with its value if that is short, or with the sum of its entries' terms. The database is not in it: whole
/// databases are swapped at no cost; `machine` hashes each database's sum together with its number.
#[inline(always)]
#[allow(clippy::inline_always)] // its callers look at the same value for other ends
pub(crate) fn facts_term(scratch: &mut Vec<u8>, item: ItemRef<'_>) -> u128 {
    let (record, content) = (item.record, item.record.value.content());
    let mut of_tree = [0; 24];
    let (length, tail) = match content {
        Content::Bytes(bytes) if bytes.len() <= WHOLE_BYTES_MAX => (bytes.len(), bytes),
        Content::Bytes(bytes) => (bytes.len(), &[][..]),
        Content::Entries { first, sum, .. } => {
            of_tree[..8].copy_from_slice(&first.unwrap_or_default().to_le_bytes());
            of_tree[8..].copy_from_slice(&sum.to_le_bytes());
            (content.tree_size().0, &of_tree[..])
        }
    };
    // No key is so long that its length reaches the highest byte.
    let key_and_class =
        item.key.len() as u64 | u64::from(record.lock_ttl.map_or(0, TtlClass::byte)) << 56;
    let numbers = [key_and_class, length as u64, record.expires_at, record.changed, record.granted];
    let size = 1 + size_of_val(&numbers) + item.key.len() + tail.len();
    if scratch.len() < size {
        scratch.resize(size, 0);
    }
    let (head, rest) = scratch[..size].split_at_mut(1 + size_of_val(&numbers));
    head[0] = record.tag();
    for (place, number) in head[1..].as_chunks_mut().0.iter_mut().zip(numbers) {
        *place = number.to_le_bytes();
    }
    let (key, rest) = rest.split_at_mut(item.key.len());
    key.copy_from_slice(item.key);
    rest.copy_from_slice(tail);
    xxh3_128(&scratch[..size])
}

/// The terms of the chunks of a long value that hold the bytes `from..to`; none for a short one.
#[inline]
pub(crate) fn chunk_terms(key: &[u8], value: &[u8], from: usize, to: usize) -> u128 {
    if value.len() <= WHOLE_BYTES_MAX { 0 } else { long_terms(key, value, from, to) }
}

#[inline(never)]
fn long_terms(key: &[u8], value: &[u8], from: usize, to: usize) -> u128 {
    let to = to.min(value.len());
    if from >= to {
        return 0;
    }
    let base = xxh3_64(key);
    let term = |index: usize| {
        let chunk = &value[index * CHUNK_BYTES..value.len().min((index + 1) * CHUNK_BYTES)];
        let seed = base.wrapping_add((index as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        xxh3_128_with_seed(chunk, seed)
    };
    (from / CHUNK_BYTES..to.div_ceil(CHUNK_BYTES)).map(term).fold(0, u128::wrapping_add)
}

/// The terms of those chunks of a long value that begin in `from..to`: read in pieces, a value adds each of its chunks once.
pub(crate) fn chunk_terms_begun(key: &[u8], value: &[u8], from: usize, to: usize) -> u128 {
    chunk_terms(key, value, from.next_multiple_of(CHUNK_BYTES), to)
}

/// The bytes whose chunk terms change when `edited` is overwritten in a string, which grows from the first of `lengths` to the second.
/// The same bytes change when that edit is undone.
pub(crate) fn rehashed_range(
    (shorter, longer): (usize, usize),
    edited: core::ops::Range<usize>,
) -> (usize, usize) {
    if (shorter <= WHOLE_BYTES_MAX) != (longer <= WHOLE_BYTES_MAX) {
        (0, usize::MAX)
    } else if shorter == longer {
        (edited.start, edited.end)
    } else {
        (edited.start.min(shorter).saturating_sub(1), usize::MAX)
    }
}

/// The term of a slot's last deletion; none if it never saw one.
pub(crate) fn deletion_term(slot: u16, revision: u64) -> u128 {
    if revision == 0 {
        return 0;
    }
    let mut bytes = [0; 11];
    bytes[0] = 2;
    bytes[1..3].copy_from_slice(&slot.to_le_bytes());
    bytes[3..].copy_from_slice(&revision.to_le_bytes());
    xxh3_128(&bytes)
}
