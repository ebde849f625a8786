//! Writes a large value in parts, so that converting a snapshot to an RDB file never needs the
//! whole value in memory. Only RDB types that consist of a length followed by the elements are
//! used.

use alloc::vec::Vec;

use super::write::{put_hash, put_length, put_string, put_value};
use super::{FieldTtlFormat, rdb_type};
use crate::base::stamp::Now;
use crate::entry::SEMANTICS_LEVEL;
use crate::types::value::{Value, tag};

/// Returns the RDB header (type and length) for a value with the snapshot tag `tag`. `length` is
/// the byte length of a string or the element count of a collection. Returns `None` for small
/// collections and for the types that [`super::DeferredValue`] handles.
pub(crate) fn header(tag: u8, length: usize) -> Option<Vec<u8>> {
    let rdb_type = match tag {
        tag::STRING => rdb_type::STRING,
        tag::LIST_LARGE | tag::LIST_QUICKLIST => rdb_type::LIST,
        tag::HASH_LARGE => rdb_type::HASH,
        tag::SET_LARGE => rdb_type::SET,
        tag::ZSET_LARGE => rdb_type::ZSET_2,
        _ => return None,
    };
    let mut out = Vec::from([rdb_type]);
    put_length(&mut out, length as u64);
    Some(out)
}

/// Encodes the type and the contents of a value that is not split.
pub(crate) fn whole(value: &Value, now: Now, format: FieldTtlFormat) -> Vec<u8> {
    const HEADER_BYTES_MAX: usize = 10;
    let mut out = Vec::with_capacity(HEADER_BYTES_MAX + value.as_string().map_or(0, <[u8]>::len));
    if let Value::Hash(hash) = value {
        put_hash(&mut out, hash, now, format);
    } else {
        put_value(&mut out, value, now, SEMANTICS_LEVEL);
    }
    out
}

/// Encodes one element of a list.
pub(crate) fn element(bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    put_string(&mut out, bytes);
    out
}

/// Appends the elements of `part`, the next chunk of a value that was started with [`header`].
pub(crate) fn put_elements(out: &mut Vec<u8>, part: &Value) {
    match part {
        Value::List(list) => list.iter_from(0).for_each(|element| put_string(out, element)),
        Value::Hash(hash) => {
            for (field, value) in hash.iter() {
                put_string(out, field);
                put_string(out, value);
            }
        }
        Value::Set(set) => set.iter().for_each(|member| put_string(out, &member)),
        Value::Zset(zset) => {
            for (member, score) in zset.as_ref().iter_from(0) {
                put_string(out, member);
                out.extend_from_slice(&score.to_le_bytes());
            }
        }
        Value::Stream(_)
        | Value::Json(_)
        | Value::Short { .. }
        | Value::Exact(_)
        | Value::Growing(_)
        | Value::Compressed(_) => {}
    }
}
