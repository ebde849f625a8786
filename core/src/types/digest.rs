//! The state digest: the sum, modulo 2^128, of one XXH3 hash (a *term*) per item of the state. A
//! sum is independent of order, and is updated incrementally by subtracting the old term and adding
//! the new one. Replicas at the same applied index have the same digest. The digest detects bugs
//! and memory corruption, but not deliberate tampering.

use alloc::vec::Vec;

use super::value::{Content, ItemRef, KeyRole};
use crate::base::xxh3::{xxh3_64, xxh3_128, xxh3_128_with_seed};

/// Values up to this length are hashed together with their key and metadata.
const INLINE_BYTES_MAX: usize = 1024;
/// Longer values are hashed in chunks of this length, so that an in-place edit rehashes only the
/// chunks that it touches.
const CHUNK_BYTES: usize = 4096;

/// Returns the term for a key and its metadata. The term also covers the value itself if the value
/// is short, or the sum of its entry terms if the value is a tree.
///
/// The database number is excluded, so that swapping databases needs no rehashing. `machine` hashes
/// each database's sum together with its number.
#[inline(always)]
// lets the compiler merge this match with the caller's match on the same value
#[allow(clippy::inline_always)]
pub(crate) fn key_term(scratch: &mut Vec<u8>, item: ItemRef<'_>) -> u128 {
    let (record, content) = (item.record, item.record.value.content());
    let mut tree_summary = [0; 24];
    let (length, tail) = match content {
        Content::Bytes(bytes) if bytes.len() <= INLINE_BYTES_MAX => (bytes.len(), bytes),
        Content::Bytes(bytes) => (bytes.len(), &[][..]),
        Content::Entries { first, sum, .. } => {
            tree_summary[..8].copy_from_slice(&first.unwrap_or_default().to_le_bytes());
            tree_summary[8..].copy_from_slice(&sum.to_le_bytes());
            (content.tree_size().0, &tree_summary[..])
        }
    };
    // The top byte is free for the role, because no key is long enough to use it.
    let key_and_class =
        item.key.len() as u64 | u64::from(record.role.map_or(0, KeyRole::byte)) << 56;
    let numbers = [
        key_and_class,
        length as u64,
        record.expires_at,
        record.modified_revision,
        record.fencing_token,
    ];
    let size = 1 + size_of_val(&numbers) + item.key.len() + tail.len();
    if scratch.len() < size {
        scratch.resize(size, 0);
    }
    let (head, rest) = scratch[..size].split_at_mut(1 + size_of_val(&numbers));
    head[0] = record.tag();
    for (field, number) in head[1..].as_chunks_mut().0.iter_mut().zip(numbers) {
        *field = number.to_le_bytes();
    }
    let (key, rest) = rest.split_at_mut(item.key.len());
    key.copy_from_slice(item.key);
    rest.copy_from_slice(tail);
    xxh3_128(&scratch[..size])
}

/// Returns the sum of the terms of the chunks that overlap the bytes `from..to`, or 0 for a short
/// value.
#[inline]
pub(crate) fn chunk_terms(key: &[u8], value: &[u8], from: usize, to: usize) -> u128 {
    if value.len() <= INLINE_BYTES_MAX { 0 } else { sum_chunk_terms(key, value, from, to) }
}

#[inline(never)]
fn sum_chunk_terms(key: &[u8], value: &[u8], from: usize, to: usize) -> u128 {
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

/// Returns the sum of the terms of the chunks that begin in `from..to`. Calling this on consecutive
/// ranges counts each chunk exactly once.
pub(crate) fn chunk_terms_starting_in(key: &[u8], value: &[u8], from: usize, to: usize) -> u128 {
    chunk_terms(key, value, from.next_multiple_of(CHUNK_BYTES), to)
}

/// Returns the byte range that must be rehashed when the range `edited` is overwritten and the
/// string grows from `shorter` to `longer` bytes. Undoing the edit rehashes the same range.
pub(crate) fn rehashed_range(
    (shorter, longer): (usize, usize),
    edited: core::ops::Range<usize>,
) -> (usize, usize) {
    if (shorter <= INLINE_BYTES_MAX) != (longer <= INLINE_BYTES_MAX) {
        (0, usize::MAX)
    } else if shorter == longer {
        (edited.start, edited.end)
    } else {
        (edited.start.min(shorter).saturating_sub(1), usize::MAX)
    }
}

/// Returns the term of a slot's last deletion, or 0 if there was none.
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
