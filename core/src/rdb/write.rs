//! Encodes values in the RDB types that Redis 7.0 can read. Only the strings that are stored
//! compressed use LZF (`compressed.rs`).

use alloc::vec::Vec;

use super::compressed::put_frame;
use super::json::put_json;
use super::stream::put_stream;
use super::{FieldTtlFormat, NODE_PACKED, listpack, rdb_type};
use crate::base::compression::Frame;
use crate::base::number::parse_int;
use crate::base::stamp::{NEVER, Now, UnixMillis};
use crate::level_1::print_score_at;
use crate::types::value::Value;
use crate::types::{Hash, HashRef, HashRepr, List, Set, SetRef, Zset};

/// The maximum size of a list node, as with `list-max-listpack-size -2`. A node with a single
/// element may be larger.
const NODE_BYTES_MAX: usize = 8192;
/// The maximum overhead of a listpack entry.
const ENTRY_OVERHEAD_BYTES: usize = 10;

pub(super) fn put_value(out: &mut Vec<u8>, value: &Value, now: Now, level: u32) {
    match value {
        Value::List(list) => put_list(out, list),
        Value::Hash(hash) => put_hash(out, hash, now, FieldTtlFormat::Redis),
        Value::Set(set) => put_set(out, set),
        Value::Zset(zset) => put_zset(out, zset, level),
        Value::Stream(stream) => put_stream(out, stream, now.wall_offset, false),
        Value::Json(json) => put_json(out, json),
        Value::Compressed(frame) => put_frame(out, Frame(frame)),
        Value::Short { .. } | Value::Exact(_) | Value::Growing(_) => {
            out.push(rdb_type::STRING);
            put_string(out, value.as_string().expect("these variants are strings"));
        }
    }
}

fn put_list(out: &mut Vec<u8>, list: &List) {
    let (mut nodes, mut count, mut node) = (Vec::new(), 0, listpack::ListpackWriter::new());
    let mut put_node = |node: listpack::ListpackWriter| {
        put_length(&mut nodes, NODE_PACKED);
        put_bytes(&mut nodes, &node.finish());
        count += 1;
    };
    for element in list.iter_from(0) {
        let fits = node.size() + element.len() + ENTRY_OVERHEAD_BYTES <= NODE_BYTES_MAX;
        if !fits && !node.is_empty() {
            put_node(core::mem::replace(&mut node, listpack::ListpackWriter::new()));
        }
        node.put(element);
    }
    put_node(node);
    out.push(rdb_type::LIST_QUICKLIST_2);
    put_length(out, count);
    out.append(&mut nodes);
}

pub(super) fn put_hash(out: &mut Vec<u8>, hash: &Hash, now: Now, format: FieldTtlFormat) {
    if let HashRepr::WithTtl(timed) = hash.repr()
        && let Some(first) = timed.earliest_deadline()
    {
        let wall = |at| now.wall_offset.to_wall(UnixMillis(at));
        let first = wall(first);
        let unexpired = HashRef::WithTtl(timed, now.time.0);
        format.put_header(out, first, unexpired.len());
        for (field, value) in unexpired.iter() {
            let at = unexpired.deadline(field).filter(|at| *at != NEVER);
            format.put_field(out, first, (field, value), at.map(wall));
        }
    } else if hash.is_small() {
        let mut pairs = listpack::ListpackWriter::new();
        hash.iter()
            .flat_map(|(field, value)| [field, value])
            .for_each(|element| pairs.put(element));
        out.push(rdb_type::HASH_LISTPACK);
        put_bytes(out, &pairs.finish());
    } else {
        out.push(rdb_type::HASH);
        put_length(out, hash.len() as u64);
        for (field, value) in hash.iter() {
            put_string(out, field);
            put_string(out, value);
        }
    }
}

fn put_set(out: &mut Vec<u8>, set: &Set) {
    if let SetRef::Ints(ints) = set.as_ref() {
        let (width, numbers) = ints.bytes().split_first().expect("an intset begins with its width");
        let mut intset = u32::from(*width).to_le_bytes().to_vec();
        intset.extend_from_slice(&(ints.len() as u32).to_le_bytes());
        intset.extend_from_slice(numbers);
        out.push(rdb_type::SET_INTSET);
        put_bytes(out, &intset);
    } else {
        out.push(rdb_type::SET);
        put_length(out, set.len() as u64);
        set.iter().for_each(|member| put_string(out, &member));
    }
}

fn put_zset(out: &mut Vec<u8>, zset: &Zset, level: u32) {
    if let Zset::Small(_) = zset {
        let mut pairs = listpack::ListpackWriter::new();
        for (member, score) in zset.as_ref().iter_from(0) {
            pairs.put(member);
            pairs.put(print_score_at(level, score).as_bytes());
        }
        out.push(rdb_type::ZSET_LISTPACK);
        put_bytes(out, &pairs.finish());
    } else {
        out.push(rdb_type::ZSET_2);
        put_length(out, zset.len() as u64);
        // Write in descending order. Redis then inserts each member at the head of its skiplist,
        // which is the fastest case.
        for (member, score) in zset.as_ref().iter_back_from(zset.len()) {
            put_string(out, member);
            out.extend_from_slice(&score.to_le_bytes());
        }
    }
}

/// Appends a length in RDB encoding.
pub fn put_length(out: &mut Vec<u8>, length: u64) {
    match length {
        0..0x40 => out.push(length as u8),
        0x40..0x4000 => out.extend([0x40 | (length >> 8) as u8, length as u8]),
        0x4000..=0xFFFF_FFFF => {
            out.push(0x80);
            out.extend_from_slice(&(length as u32).to_be_bytes());
        }
        _ => {
            out.push(0x81);
            out.extend_from_slice(&length.to_be_bytes());
        }
    }
}

pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_length(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Appends a string, using the integer encoding if it is a 32-bit integer.
pub(super) fn put_string(out: &mut Vec<u8>, text: &[u8]) {
    let Some(number) = parse_int(text).and_then(|number| i32::try_from(number).ok()) else {
        put_bytes(out, text);
        return;
    };
    let le_bytes = number.to_le_bytes();
    let (prefix, bytes) = match number {
        -0x80..=0x7F => (0xC0, 1),
        -0x8000..=0x7FFF => (0xC1, 2),
        _ => (0xC2, 4),
    };
    out.push(prefix);
    out.extend_from_slice(&le_bytes[..bytes]);
}
