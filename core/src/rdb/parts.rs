//! Writes a large value in parts, so that converting a snapshot into an RDB file never holds the whole value. It uses the RDB types that
//! consist of a length followed by the elements.

use alloc::vec::Vec;

use super::kind;
use super::write::{put_length, put_string};
use crate::types::value::{Value, tag};

/// The RDB type and the length that begin a value with this snapshot tag. `length` counts the bytes of a string or the elements of a
/// collection. `None` for small collections, and for the types of [`super::DeferredValue`].
pub(crate) fn head(tag: u8, length: usize) -> Option<Vec<u8>> {
    let kind = match tag {
        tag::STRING => kind::STRING,
        tag::LIST_LARGE | tag::LIST_QUICK => kind::LIST,
        tag::HASH_LARGE => kind::HASH,
        tag::SET_LARGE => kind::SET,
        tag::ZSET_LARGE => kind::ZSET_2,
        _ => return None,
    };
    let mut out = Vec::from([kind]);
    put_length(&mut out, length as u64);
    Some(out)
}

/// Appends the elements of `part`, a collection that holds the next elements of a value that has a [`head`].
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
        Value::Stream(_) | Value::Short { .. } | Value::Exact(_) | Value::Growing(_) => {}
    }
}
