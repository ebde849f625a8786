//! Encodes and decodes single values in Redis's RDB format, as used by DUMP and RESTORE. A payload
//! consists of a type, the value, a format version and a checksum. The server handles whole RDB
//! files (`server/src/redis_format`).
//!
//! * `read` accepts everything that Redis up to 7.4 writes. Its input is untrusted, so it must
//!   never panic or allocate memory based on a declared length alone.
//! * `write` produces output that Redis 7.0 can read, except for hashes with field deadlines, which
//!   need 7.4 (`field_ttl`), and JSON documents (`json`). `parts` and `deferred` write a large value
//!   in chunks.
//! * `compressed` converts the strings that are stored compressed.
//! * `stream`, `listpack`, `ziplist`, `lzf` and `crc64` implement the nested encodings, and
//!   `libraries` the payload of FUNCTION DUMP.

mod compressed;
mod crc64;
mod deferred;
mod field_ttl;
mod json;
pub(crate) mod libraries;
mod listpack;
mod lzf;
pub(crate) mod parts;
mod read;
mod stream;
mod write;
mod ziplist;

use alloc::borrow::Cow;
use alloc::vec::Vec;

pub use compressed::{compress_payload, expand_payload, frame_of_payload};
pub use crc64::crc64;
pub use deferred::DeferredValue;
pub use field_ttl::FieldTtlFormat;
pub use json::is_json_module_type;
pub use lzf::expand_lzf;
pub use rdb_type::FRAME as FRAME_TYPE;
pub use write::put_length;

pub(crate) use read::RdbDecoder;

use crate::base::budget::Budget;
use crate::base::cost::Work;
use crate::base::error::ReplyError;
use crate::base::stamp::{NEVER, Now, WallOffset};
use crate::entry::SEMANTICS_LEVEL;
use crate::types::value::{TypeName, Value};
use crate::types::{StreamEntry, StreamId};

/// The RDB version of written payloads. Hashes with field deadlines, which Redis 7.0 does not
/// support, use `VERSION_FIELD_TTL` instead.
const VERSION_WRITTEN: u16 = 10;
const VERSION_FIELD_TTL: u16 = 12;
/// The highest RDB version that can be read.
pub const VERSION_READ_MAX: u16 = 12;
/// The size of the version and checksum that follow the value.
pub const FOOTER_BYTES: usize = 10;

/// The RDB value types.
mod rdb_type {
    pub(super) const STRING: u8 = 0;
    pub(super) const LIST: u8 = 1;
    pub(super) const SET: u8 = 2;
    pub(super) const ZSET: u8 = 3;
    pub(super) const HASH: u8 = 4;
    pub(super) const ZSET_2: u8 = 5;
    pub(super) const MODULE: u8 = 7;
    pub(super) const HASH_ZIPMAP: u8 = 9;
    pub(super) const LIST_ZIPLIST: u8 = 10;
    pub(super) const SET_INTSET: u8 = 11;
    pub(super) const ZSET_ZIPLIST: u8 = 12;
    pub(super) const HASH_ZIPLIST: u8 = 13;
    pub(super) const LIST_QUICKLIST: u8 = 14;
    pub(super) const STREAM_LISTPACKS: u8 = 15;
    pub(super) const HASH_LISTPACK: u8 = 16;
    pub(super) const ZSET_LISTPACK: u8 = 17;
    pub(super) const LIST_QUICKLIST_2: u8 = 18;
    /// Adds the counts of entries added and entries read.
    pub(super) const STREAM_LISTPACKS_2: u8 = 19;
    pub(super) const SET_LISTPACK: u8 = 20;
    /// Adds each consumer's last active time.
    pub(super) const STREAM_LISTPACKS_3: u8 = 21;
    /// Hashes whose fields may have deadlines. The first type is valid only in a file of Valkey.
    pub(super) const VALKEY_HASH: u8 = 22;
    pub(super) const HASH_METADATA: u8 = 24;
    pub(super) const HASH_LISTPACK_EX: u8 = 25;
    /// Our own type, whose value is a string that holds a frame. It is never in a file for Redis.
    pub const FRAME: u8 = 190;
}

/// The node types of a quicklist: a single element, or a listpack.
const NODE_PLAIN: u64 = 1;
const NODE_PACKED: u64 = 2;

/// The version is too new or the checksum does not match.
const BAD_FOOTER: ReplyError =
    ReplyError::from_static("ERR DUMP payload version or checksum are wrong");
/// The value is malformed.
const BAD_FORMAT: ReplyError = ReplyError::from_static("ERR Bad data format");

/// How much of a value some bytes hold. `read.rs` describes the encoding of a part.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[allow(missing_docs)]
pub enum ValuePart {
    #[default]
    Whole,
    First,
    Middle,
    Last,
}

impl ValuePart {
    /// Returns whether no part precedes this one.
    pub const fn is_first(self) -> bool {
        matches!(self, Self::Whole | Self::First)
    }

    /// Returns whether no part follows this one.
    pub const fn is_last(self) -> bool {
        matches!(self, Self::Whole | Self::Last)
    }
}

/// A decoded string. It is owned if it was stored as an integer or compressed.
type Element<'a> = Cow<'a, [u8]>;

/// Returns the type of the values that have this RDB type byte, if Redis 7.4 has it.
pub fn value_type(kind: u8) -> Option<TypeName> {
    read::type_of(kind)
}

/// Encodes `value`, as of `now`, as a DUMP payload. All times in a payload are wall time. A
/// compressed string must be expanded first.
pub(crate) fn dump(value: &Value, now: Now, level: u32) -> Vec<u8> {
    let mut out = Vec::new();
    write::put_value(&mut out, value, now, level);
    let has_field_ttl = out.first() == Some(&rdb_type::HASH_METADATA);
    append_footer(&mut out, if has_field_ttl { VERSION_FIELD_TTL } else { VERSION_WRITTEN });
    out
}

/// Encodes the type and the value for another shard. Unlike [`dump`], this keeps frames, log times, hash
/// fields that have expired but were not deleted, and the times at which consumers were active.
pub(crate) fn encode_for_move(value: &Value, level: u32) -> Vec<u8> {
    let mut out = Vec::new();
    match value {
        Value::Stream(it) => stream::put_stream(&mut out, it, WallOffset(0), true),
        _ => write::put_value(&mut out, value, Now::default(), level),
    }
    out
}

/// Returns an upper bound on the bytes that [`dump`] allocates for a value.
pub(crate) fn dump_bytes_max(value: &Value) -> usize {
    /// Lists and streams are encoded node by node, and the nodes are copied twice.
    const NODE_COPIES: usize = 3;
    match value {
        Value::List(_) => NODE_COPIES * value.used_bytes(),
        Value::Stream(stream) => {
            // Entries share their field names in memory, but not always in a payload.
            let fields = stream.range(StreamId::MIN, StreamId::MAX).flat_map(StreamEntry::fields);
            NODE_COPIES
                * (value.used_bytes() + fields.map(|(name, _)| name.len() + 2).sum::<usize>())
        }
        Value::Short { .. }
        | Value::Exact(_)
        | Value::Growing(_)
        | Value::Compressed(_)
        | Value::Hash(_)
        | Value::Set(_)
        | Value::Zset(_)
        | Value::Json(_) => value.used_bytes(),
    }
}

/// Returns a copy of a hash payload with all field deadlines postponed by `millis`. Returns `None`
/// if the payload is not a valid hash with field deadlines.
pub fn shift_field_deadlines(payload: &[u8], millis: u64) -> Option<Vec<u8>> {
    if !matches!(payload.first()?, &rdb_type::HASH_METADATA | &rdb_type::HASH_LISTPACK_EX) {
        return None;
    }
    let value = restore(payload, WallOffset(0), &Budget::unlimited(), &Work::default()).ok()?;
    let Value::Hash(mut hash) = value else { return None };
    let deadline =
        |(field, _): (&[u8], &[u8])| Some((field.to_vec(), hash.as_ref().deadline(field)?));
    let deadlines: Vec<_> =
        hash.iter().filter_map(deadline).filter(|(_, at)| *at != NEVER).collect();
    for (field, at) in deadlines {
        hash.set_deadline(&field, at.saturating_add(millis));
    }
    Some(dump(&Value::Hash(hash), Now::default(), SEMANTICS_LEVEL))
}

/// Appends the version and checksum to an RDB-encoded value, turning it into a valid RESTORE
/// payload.
pub fn append_footer(out: &mut Vec<u8>, version: u16) {
    out.extend_from_slice(&version.to_le_bytes());
    out.extend_from_slice(&crc64(0, out).to_le_bytes());
}

/// Decodes a payload and converts its times to log time.
///
/// # Errors
/// Fails if the payload is invalid or the value exceeds `budget`.
pub(crate) fn restore(
    payload: &[u8],
    wall_offset: WallOffset,
    budget: &Budget,
    work: &Work,
) -> Result<Value, ReplyError> {
    RdbDecoder::new(body(payload)?, budget, work).value(wall_offset).ok_or(BAD_FORMAT)
}

/// Verifies a payload's version and checksum, and returns the bytes before them.
fn body(payload: &[u8]) -> Result<&[u8], ReplyError> {
    let (checksummed, sum) = payload.split_last_chunk().ok_or(BAD_FOOTER)?;
    let (body, version) = checksummed.split_last_chunk().ok_or(BAD_FOOTER)?;
    let is_valid = u16::from_le_bytes(*version) <= VERSION_READ_MAX
        && u64::from_le_bytes(*sum) == crc64(0, checksummed);
    if is_valid { Ok(body) } else { Err(BAD_FOOTER) }
}

/// Decodes an RDB string, which may be integer-encoded or compressed. Returns `None` if it is
/// malformed.
pub fn decode_string(packed: &[u8]) -> Option<Vec<u8>> {
    RdbDecoder::new(packed, &Budget::unlimited(), &Work::default()).string().map(Cow::into_owned)
}

#[cfg(test)]
mod tests {
    use alloc::{format, vec};

    use super::*;
    use crate::base::rng::Rng;
    use crate::types::value::TypeName;
    use crate::types::{Hash, List, ListEnd, Set, Stream, StreamId, Zset};

    fn restore(payload: &[u8]) -> Result<Value, ReplyError> {
        super::restore(payload, WallOffset(0), &Budget::unlimited(), &Work::default())
    }

    /// Returns sample values that cover every type, every encoding and every size class of element.
    fn samples() -> Vec<Value> {
        let mut rng = Rng::seeded(4);
        let mut samples = Vec::new();
        let long = vec![7; 70_000];
        for text in [&b""[..], b"0", b"-129", b"32768", b"-2147483649", b"012", &long] {
            samples.push(Value::string(text));
        }
        for count in [1, 5, 127, 200, 3000_u64] {
            for longest in [3, 70, 5000] {
                if count * longest > 1_000_000 {
                    continue;
                }
                let mut element = |at: u64| {
                    let mut bytes = format!("{}", at as i64 - 3).into_bytes();
                    if rng.below(3) == 0 {
                        bytes.resize(bytes.len() + rng.below(longest) as usize, b'x');
                    }
                    bytes
                };
                let (mut list, mut hash) = (List::default(), Hash::default());
                let (mut set, mut ints, mut zset) =
                    (Set::for_members(b"x", 1), Set::default(), Zset::default());
                for at in 0..count {
                    list.push(ListEnd::Right, &element(at));
                    hash.set(&element(at), &element(at * 77_777));
                    set.add(&element(at));
                    ints.add(format!("{}", at * 1_000_003).as_bytes());
                    zset.set(&element(at), at as f64 * if longest == 3 { 1.0 } else { 0.1 });
                }
                zset.set(b"inf", f64::INFINITY);
                samples.push(stream(count, &mut |at| element(at)));
                let mut timed = hash.clone();
                (0..count)
                    .for_each(|at| timed.set_deadline(&element(at), 7_000_000_000_000 + at * at));
                samples.push(Value::Hash(timed));
                let collections =
                    [Value::List(list), Value::Hash(hash), Value::Set(set), Value::Set(ints)];
                samples.extend(collections.into_iter().chain([Value::Zset(zset)]));
            }
        }
        samples
    }

    /// Returns a stream with a consumer group that has pending entries.
    fn stream(count: u64, element: &mut dyn FnMut(u64) -> Vec<u8>) -> Value {
        let mut stream = Stream::default();
        for at in 1..=count {
            let (name, id) = (
                if at % 7 == 0 { &b"rare"[..] } else { b"name" },
                StreamId { ms: at / 3, seq: at },
            );
            stream.add(id, &[name, &element(at), b"n", b"-5"], crate::types::NodeLimits::DEFAULT);
        }
        stream.remove(StreamId { ms: 1, seq: 4 });
        let group = stream.metadata.add_group(b"group", StreamId { ms: 2, seq: 0 }, Some(5));
        for (name, first) in [(b"one", 1), (b"two", 2)] {
            let consumer = stream.metadata.add_consumer(&group, name, 77);
            for seq in (first..count.min(20)).step_by(2) {
                stream.metadata.deliver(&consumer, StreamId { ms: seq / 3, seq }, seq, first);
            }
        }
        for seq in [3, 9, 6].into_iter().filter(|seq| *seq <= count) {
            stream.metadata.release(&group, StreamId { ms: seq / 3, seq }, seq);
        }
        Value::from(stream)
    }

    /// Returns the contents of a value, independent of its encoding.
    fn content(value: &Value) -> Vec<(Vec<u8>, Vec<u8>)> {
        let one = |element: &[u8]| (element.to_vec(), Vec::new());
        let mut content: Vec<_> = match value {
            Value::List(list) => return list.iter_from(0).map(one).collect(),
            Value::Hash(hash) => {
                let at = |field| hash.as_ref().deadline(field).unwrap_or(NEVER).to_le_bytes();
                let end = |field| if at(field) == [0xFF; 8] { vec![] } else { at(field).to_vec() };
                hash.iter().map(|(f, v)| (f.to_vec(), [v.to_vec(), end(f)].concat())).collect()
            }
            Value::Set(set) => set.iter().map(|member| one(&member)).collect(),
            Value::Zset(zset) => zset
                .as_ref()
                .iter_from(0)
                .map(|(member, score)| (member.to_vec(), score.to_be_bytes().to_vec()))
                .collect(),
            Value::Stream(stream) => {
                let entries = stream.range(StreamId::MIN, StreamId::MAX).map(|entry| {
                    (
                        entry.id.to_text(),
                        format!("{:?}", entry.fields().collect::<Vec<_>>()).into_bytes(),
                    )
                });
                let groups = stream.metadata.groups().map(|(name, group)| {
                    let pending = stream.metadata.pending_from(&group, StreamId::MIN);
                    let consumers = stream.metadata.consumers(&group);
                    let all =
                        (group.last_delivered, group.entries_read, pending.collect::<Vec<_>>());
                    (
                        name,
                        format!(
                            "{all:?} {:?}",
                            consumers.map(|(name, _)| name).collect::<Vec<_>>()
                        )
                        .into_bytes(),
                    )
                });
                entries.chain(groups).collect()
            }
            string => vec![one(string.as_string().unwrap_or_default())],
        };
        content.sort();
        content
    }

    #[test]
    fn dump_and_restore_round_trip() {
        for value in samples() {
            let restored = restore(&dump(&value, Now::default(), SEMANTICS_LEVEL))
                .expect("the payload is valid");
            assert_eq!(restored.type_name(), value.type_name());
            assert_eq!(content(&restored), content(&value));
            // A set of integers is always restored as an intset, so its encoding may change.
            if value.type_name() != TypeName::Set {
                assert_eq!(restored.tag(), value.tag(), "the encoding is preserved");
            }
        }
    }

    /// Covers encodings that Redis no longer writes, and some invalid payloads.
    #[test]
    fn old_encodings_are_read() {
        let restored = |body: &[u8]| {
            let mut payload = body.to_vec();
            append_footer(&mut payload, 1);
            restore(&payload).map(|value| content(&value))
        };
        let elements = |items: &[&[u8]]| items.iter().map(|w| (w.to_vec(), vec![])).collect();
        let pair = |element: &[u8], other: &[u8]| Ok(vec![(element.to_vec(), other.to_vec())]);
        assert_eq!(restored(b"\x01\x02\x01a\xC0\xFF"), Ok(elements(&[b"a", b"-1"])));
        let score = |score: f64| score.to_be_bytes();
        assert_eq!(restored(b"\x03\x01\x01a\x031.5"), pair(b"a", &score(1.5)));
        assert_eq!(restored(b"\x03\x01\x01a\xFE"), pair(b"a", &score(f64::INFINITY)));
        assert_eq!(restored(b"\x03\x01\x01a\xFF"), pair(b"a", &score(f64::NEG_INFINITY)));
        assert_eq!(restored(b"\x03\x01\x01a\xFD"), Err(BAD_FORMAT));
        assert_eq!(restored(b"\x09\x09\x01\x01f\x02\x01vwx\xFF"), pair(b"f", b"vw"));
        // A ziplist of "ab" and the number 1. The last case covers the other integer encodings.
        let ziplist = b"\x12\0\0\0\x0E\0\0\0\x02\0\0\x02ab\x04\xF2\xFF";
        let zl = |rdb_type: u8| [&[rdb_type, ziplist.len() as u8], &ziplist[..]].concat();
        assert_eq!(restored(&zl(10)), Err(BAD_FORMAT), "wrong size in the header");
        let ziplist = b"\x11\0\0\0\x0E\0\0\0\x02\0\0\x02ab\x04\xF2\xFF";
        let zl = |rdb_type: u8| [&[rdb_type, ziplist.len() as u8], &ziplist[..]].concat();
        assert_eq!(restored(&zl(10)), Ok(elements(&[b"ab", b"1"])));
        assert_eq!(restored(&zl(13)), pair(b"ab", b"1"));
        assert_eq!(restored(&zl(12)), pair(b"ab", &score(1.0)));
        let twice = b"\x04\x02\x01a\x01b\x01a\x01c";
        assert_eq!(restored(twice), Err(BAD_FORMAT), "duplicate field (Redis accepts this)");
        let quick = [&b"\x0E\x01\x11"[..], &ziplist[..]].concat();
        assert_eq!(restored(&quick), Ok(elements(&[b"ab", b"1"])));
        let numbers = b"\x1F\0\0\0\x1B\0\0\0\x05\0\0\xC0\xFF\xFF\x04\xD0\0\0\x01\0\x06\xF0\0\0\x80\x05\xFE\x80\x03\xF1\xFF";
        let zl = [&[10, numbers.len() as u8], &numbers[..]].concat();
        assert_eq!(restored(&zl), Ok(elements(&[b"-1", b"65536", b"-8388608", b"-128", b"0"])));
    }

    #[test]
    fn negative_field_count_is_rejected_in_deleted_entry() {
        let restores = |fields: &str| {
            let mut packed = listpack::ListpackWriter::new();
            // One deleted entry with its own field names.
            for element in ["0", "1", "0", "0", "1", "0", "0", fields, "4"] {
                packed.put(element.as_bytes());
            }
            let mut body = Vec::from([rdb_type::STREAM_LISTPACKS, 1]);
            write::put_bytes(&mut body, &[0; 16]);
            write::put_bytes(&mut body, &packed.finish());
            body.extend([0; 4]); // the length, the last ID and the number of groups
            append_footer(&mut body, VERSION_WRITTEN);
            restore(&body).is_ok()
        };
        assert!(restores("0") && !restores("-1"));
    }

    /// A listpack stores a shared field name only once. Decoding must not make a copy of it for
    /// every entry.
    #[test]
    fn shared_stream_field_names_are_not_duplicated() {
        let mut packed = listpack::ListpackWriter::new();
        [&b"1000"[..], b"0", b"1", &vec![b'n'; 100_000], b"0"]
            .iter()
            .for_each(|element| packed.put(element));
        for number in 0..1000 {
            let seq = format!("{number}");
            let elements = [&b"2"[..], b"0", seq.as_bytes(), b"v", b"4"];
            elements.iter().for_each(|element| packed.put(element));
        }
        let mut body = vec![rdb_type::STREAM_LISTPACKS, 1, 16];
        body.extend([&1_u64.to_be_bytes()[..], &1_u64.to_be_bytes()].concat());
        write::put_bytes(&mut body, &packed.finish());
        body.extend([0x43, 0xE8, 5, 0, 0]); // 1000 entries, the last ID, no groups
        append_footer(&mut body, 9);
        let value = restore(&body).expect("the stream is valid");
        assert!(value.entries() == 1000 && value.used_bytes() < 1_000_000);
    }

    /// Redis 7.4 encodes a small hash as triples of field, value and deadline.
    #[test]
    fn small_hashes_with_deadlines_are_read() {
        let restored = |elements: &[&[u8]]| {
            let mut packed = listpack::ListpackWriter::new();
            elements.iter().for_each(|element| packed.put(element));
            let packed = packed.finish();
            let mut payload = vec![rdb_type::HASH_LISTPACK_EX];
            payload.extend(9_u64.to_le_bytes());
            payload.push(packed.len() as u8);
            payload.extend(packed);
            append_footer(&mut payload, VERSION_FIELD_TTL);
            restore(&payload)
        };
        let Ok(Value::Hash(hash)) = restored(&[b"a", b"1", b"9", b"b", b"2", b"0"]) else {
            panic!("expected a hash");
        };
        let deadlines = [b"a", b"b", b"c"].map(|field| hash.as_ref().deadline(field));
        assert_eq!(deadlines, [Some(9), Some(NEVER), None]);
        for invalid in [&[&b"a"[..], b"1", b"-9"][..], &[b"a", b"1", b"x"], &[b"a", b"1"], &[]] {
            assert_eq!(restored(invalid).err(), Some(BAD_FORMAT));
        }
    }

    #[test]
    fn field_deadlines_are_shifted() {
        let mut hash = Hash::default();
        hash.set(b"a", b"1");
        hash.set(b"b", b"2");
        let payload =
            |hash: &Hash| dump(&Value::Hash(hash.clone()), Now::default(), SEMANTICS_LEVEL);
        assert_eq!(shift_field_deadlines(&payload(&hash), 7), None);
        hash.set_deadline(b"a", 5);
        let before = payload(&hash);
        hash.set_deadline(b"a", 12);
        assert_eq!(shift_field_deadlines(&before, 7), Some(payload(&hash)));
    }

    #[test]
    fn compressed_strings_are_read() {
        let restored = |body: &[u8]| {
            let mut payload = body.to_vec();
            append_footer(&mut payload, 10);
            restore(&payload).map(|value| content(&value)[0].0.clone())
        };
        assert_eq!(restored(b"\0\xC3\x05\x0C\x01ab\xE0\x01"), Err(BAD_FORMAT));
        assert_eq!(restored(b"\0\xC3\x06\x0C\x01ab\xE0\x01\x01"), Ok(b"abababababab".to_vec()));
        assert_eq!(restored(b"\0\xC3\x06\x0D\x01ab\xE0\x01\x01"), Err(BAD_FORMAT));
        assert_eq!(restored(b"\0\xC3\x06\x0B\x01ab\xE0\x01\x01"), Err(BAD_FORMAT));
        assert_eq!(restored(b"\0\xC3\x06\x0C\x01ab\xE0\x01\x02"), Err(BAD_FORMAT));
    }

    /// A corrupted payload is either rejected or decoded as some other value of bounded size.
    #[test]
    fn corrupted_payloads_never_panic_or_overallocate() {
        restore_corrupted_payloads(20);
    }

    #[test]
    #[ignore = "long"]
    fn long_corrupted_payloads_never_panic_or_overallocate() {
        restore_corrupted_payloads(200);
    }

    fn restore_corrupted_payloads(rounds: usize) {
        let mut rng = Rng::seeded(5);
        let values = samples();
        let (mut rejected, mut accepted) = (0, 0);
        for value in &values {
            let payload = dump(value, Now::default(), SEMANTICS_LEVEL);
            let body = &payload[..payload.len() - FOOTER_BYTES];
            let rounds = if body.len() > 20_000 { rounds / 10 } else { rounds };
            for round in 0..rounds {
                let mut corrupted = body.to_vec();
                match round % 4 {
                    0 => corrupted.truncate(rng.below(body.len() as u64) as usize),
                    1 => corrupted[0] = rng.below(24) as u8,
                    _ => {}
                }
                for _ in 0..=rng.below(3) {
                    if !corrupted.is_empty() {
                        // Favor the first bytes, which hold the type and lengths.
                        let limit = corrupted.len() as u64;
                        let limit = if rng.below(2) == 0 { limit } else { limit.min(16) };
                        corrupted[rng.below(limit) as usize] ^= 1 << rng.below(8);
                    }
                }
                append_footer(&mut corrupted, VERSION_WRITTEN);
                match restore(&corrupted) {
                    Err(_) => rejected += 1,
                    Ok(value) => {
                        accepted += 1;
                        let bytes: usize = content(&value).iter().map(|(w, _)| w.len()).sum();
                        assert!(bytes <= 264 * corrupted.len(), "the decoded value is too large");
                    }
                }
            }
            let mut flipped = payload.clone();
            flipped[rng.below(payload.len() as u64) as usize] ^= 1 << rng.below(8);
            assert_eq!(restore(&flipped).err(), Some(BAD_FOOTER));
        }
        assert!(rejected > 5 * rounds && accepted > 5 * rounds, "{rejected} {accepted}");
    }
}
