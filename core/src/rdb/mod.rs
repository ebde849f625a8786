//! Single values in Redis's RDB encoding, as DUMP returns and RESTORE accepts them: a type, the value, a format version and a checksum.
//! Whole RDB files are the server's job (`server/src/redis_format`).
//!
//! * `read` accepts what Redis up to 7.4 writes. Its input is untrusted: it must never panic, and it allocates nothing for a length that
//!   is only announced.
//! * `write` produces what Redis 7.0 reads, except for hashes with field deadlines, which need 7.4. `parts` and `deferred` write a large
//!   value in pieces.
//! * `stream`, `listpack`, `ziplist`, `lzf` and `crc64` implement the nested encodings, and `libraries` the payload of FUNCTION DUMP.

mod crc64;
mod deferred;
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

pub use crc64::crc64;
pub use deferred::DeferredValue;

use read::Reader;

use crate::base::budget::Budget;
use crate::base::error::ReplyError;
use crate::base::stamp::{NEVER, Now, WallOffset};
use crate::types::value::Value;
use crate::types::{Entry, Id};

/// The version that is written; of hashes whose fields have deadlines, which Redis 7.0 does not know.
const VERSION_WRITTEN: u16 = 10;
const VERSION_TIMED: u16 = 12;
/// The last one that is read.
pub const VERSION_READ_MAX: u16 = 12;
/// Bytes behind the value: version and checksum.
pub const FOOTER_BYTES: usize = 10;

/// Types of values.
mod kind {
    pub(super) const STRING: u8 = 0;
    pub(super) const LIST: u8 = 1;
    pub(super) const SET: u8 = 2;
    pub(super) const ZSET: u8 = 3;
    pub(super) const HASH: u8 = 4;
    pub(super) const ZSET_2: u8 = 5;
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
    /// With counts of what was ever added and read.
    pub(super) const STREAM_LISTPACKS_2: u8 = 19;
    pub(super) const SET_LISTPACK: u8 = 20;
    /// With the times at which consumers were served last.
    pub(super) const STREAM_LISTPACKS_3: u8 = 21;
    /// Hashes whose fields may have deadlines.
    pub(super) const HASH_METADATA: u8 = 24;
    pub(super) const HASH_LISTPACK_EX: u8 = 25;
}

/// Why a payload is not taken.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Refusal {
    /// Its version is too new, or the checksum another one.
    Footer,
    /// It is no value.
    Format,
}

impl Refusal {
    /// What Redis says of it.
    pub(crate) const fn error(self) -> ReplyError {
        ReplyError::fixed(match self {
            Self::Footer => "ERR DUMP payload version or checksum are wrong",
            Self::Format => "ERR Bad data format",
        })
    }
}

/// A value, as it is at a time, as a payload. All times in a payload are wall time.
pub(crate) fn dump(value: &Value, now: Now) -> Vec<u8> {
    let mut out = Vec::new();
    write::put_value(&mut out, value, now);
    let is_timed = out.first() == Some(&kind::HASH_METADATA);
    finish(&mut out, if is_timed { VERSION_TIMED } else { VERSION_WRITTEN });
    out
}

/// An upper bound of the memory that [`dump`] needs for a value.
pub(crate) fn dump_bytes_max(value: &Value) -> usize {
    /// Lists and streams are encoded node by node, and the nodes are copied twice.
    const NODE_COPIES: usize = 3;
    match value {
        Value::List(_) => NODE_COPIES * value.used_bytes(),
        Value::Stream(stream) => {
            // Entries share the names of their fields in memory, but not always in a payload.
            let fields = stream.range(Id::MIN, Id::MAX).flat_map(Entry::fields);
            NODE_COPIES
                * (value.used_bytes() + fields.map(|(name, _)| name.len() + 2).sum::<usize>())
        }
        Value::Short { .. }
        | Value::Exact(_)
        | Value::Growing(_)
        | Value::Hash(_)
        | Value::Set(_)
        | Value::Zset(_) => value.used_bytes(),
    }
}

/// The payload of the same hash with all deadlines of its fields so much later; none if it is no hash that has them.
pub fn with_later_fields(payload: &[u8], millis: u64) -> Option<Vec<u8>> {
    if !matches!(payload.first()?, &kind::HASH_METADATA | &kind::HASH_LISTPACK_EX) {
        return None;
    }
    let value = restore(payload, WallOffset(0), &Budget::default()).ok()?;
    let Value::Hash(mut hash) = value else { return None };
    let deadline =
        |(field, _): (&[u8], &[u8])| Some((field.to_vec(), hash.as_ref().deadline(field)?));
    let deadlines: Vec<_> =
        hash.iter().filter_map(deadline).filter(|(_, at)| *at != NEVER).collect();
    for (field, at) in deadlines {
        hash.set_deadline(&field, at.saturating_add(millis));
    }
    Some(dump(&Value::Hash(hash), Now::default()))
}

/// Makes a type and its value, as an RDB file has them, a payload for RESTORE.
pub fn finish(out: &mut Vec<u8>, version: u16) {
    out.extend_from_slice(&version.to_le_bytes());
    out.extend_from_slice(&crc64(0, out).to_le_bytes());
}

/// The value of a payload, with its times converted to log time.
///
/// # Errors
/// It is none.
///
/// Decoding stops with an error when the value exceeds `budget`.
pub(crate) fn restore(
    payload: &[u8],
    wall_offset: WallOffset,
    budget: &Budget,
) -> Result<Value, Refusal> {
    Reader::new(body(payload)?, budget).value(wall_offset).ok_or(Refusal::Format)
}

/// What stands in front of a payload's version and checksum, if these are right.
fn body(payload: &[u8]) -> Result<&[u8], Refusal> {
    let footer = payload.len().checked_sub(FOOTER_BYTES).ok_or(Refusal::Footer)?;
    let (body, footer) = payload.split_at(footer);
    let (version, sum) = footer.split_first_chunk().ok_or(Refusal::Footer)?;
    let summed = &payload[..body.len() + version.len()];
    if u16::from_le_bytes(*version) > VERSION_READ_MAX || crc64(0, summed).to_le_bytes() != *sum {
        return Err(Refusal::Footer);
    }
    Ok(body)
}

/// The string of an RDB file, which may stand there as a number or compressed; none if it is none.
pub fn unpack(packed: &[u8]) -> Option<Vec<u8>> {
    Reader::new(packed, &Budget::default()).string().map(Cow::into_owned)
}

/// Appends a length in the encoding of RDB files.
pub fn put_length(out: &mut Vec<u8>, length: u64) {
    write::put_length(out, length);
}

#[cfg(test)]
mod tests {
    use alloc::{format, vec};

    use super::*;
    use crate::base::rng::Rng;
    use crate::types::value::TypeName;
    use crate::types::{End, Hash, Id, List, Set, Stream, Zset};

    fn restore(payload: &[u8]) -> Result<Value, Refusal> {
        super::restore(payload, WallOffset(0), &Budget::default())
    }

    /// Every form of every type, with words of every length class.
    fn values() -> Vec<Value> {
        let mut rng = Rng::seeded(4);
        let mut values = Vec::new();
        let long = vec![7; 70_000];
        for text in [&b""[..], b"0", b"-129", b"32768", b"-2147483649", b"012", &long] {
            values.push(Value::string(text));
        }
        for count in [1, 5, 127, 200, 3000_u64] {
            for longest in [3, 70, 5000] {
                if count * longest > 1_000_000 {
                    continue;
                }
                let mut word = |at: u64| {
                    let mut word = format!("{}", at as i64 - 3).into_bytes();
                    if rng.below(3) == 0 {
                        word.resize(word.len() + rng.below(longest) as usize, b'x');
                    }
                    word
                };
                let (mut list, mut hash) = (List::default(), Hash::default());
                let (mut set, mut ints, mut zset) =
                    (Set::for_members(b"x", 1), Set::default(), Zset::default());
                for at in 0..count {
                    list.push(End::Right, &word(at));
                    hash.set(&word(at), &word(at * 77_777));
                    set.add(&word(at));
                    ints.add(format!("{}", at * 1_000_003).as_bytes());
                    zset.set(&word(at), at as f64 * if longest == 3 { 1.0 } else { 0.1 });
                }
                zset.set(b"inf", f64::INFINITY);
                values.push(stream(count, &mut |at| word(at)));
                let mut timed = hash.clone();
                (0..count)
                    .for_each(|at| timed.set_deadline(&word(at), 7_000_000_000_000 + at * at));
                values.push(Value::Hash(timed));
                let collections =
                    [Value::List(list), Value::Hash(hash), Value::Set(set), Value::Set(ints)];
                values.extend(collections.into_iter().chain([Value::Zset(zset)]));
            }
        }
        values
    }

    /// A stream with a group whose consumers have some of it.
    fn stream(count: u64, word: &mut dyn FnMut(u64) -> Vec<u8>) -> Value {
        let mut stream = Stream::default();
        for at in 1..=count {
            let (name, id) =
                (if at % 7 == 0 { &b"rare"[..] } else { b"name" }, Id { ms: at / 3, seq: at });
            stream.add(id, &[name, &word(at), b"n", b"-5"], crate::types::NodeLimits::DEFAULT);
        }
        stream.remove(Id { ms: 1, seq: 4 });
        let group = stream.ledger.add_group(b"group", Id { ms: 2, seq: 0 }, Some(5));
        for (name, first) in [(b"one", 1), (b"two", 2)] {
            let consumer = stream.ledger.add_consumer(&group, name, 77);
            for seq in (first..count.min(20)).step_by(2) {
                stream.ledger.deliver(&consumer, Id { ms: seq / 3, seq }, seq, first);
            }
        }
        for seq in [3, 9, 6].into_iter().filter(|seq| *seq <= count) {
            stream.ledger.give_back(&group, Id { ms: seq / 3, seq }, seq);
        }
        Value::from(stream)
    }

    /// What the value holds, whatever its form.
    fn content(value: &Value) -> Vec<(Vec<u8>, Vec<u8>)> {
        let one = |word: &[u8]| (word.to_vec(), Vec::new());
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
                let entries = stream.range(Id::MIN, Id::MAX).map(|entry| {
                    (
                        entry.id.show(),
                        format!("{:?}", entry.fields().collect::<Vec<_>>()).into_bytes(),
                    )
                });
                let groups = stream.ledger.groups().map(|(name, group)| {
                    let pending = stream.ledger.pending_from(&group, Id::MIN);
                    let consumers = stream.ledger.consumers(&group);
                    let all = (group.last, group.read, pending.collect::<Vec<_>>());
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
    fn what_was_dumped_is_restored() {
        for value in values() {
            let again = restore(&dump(&value, Now::default())).expect("it was just dumped");
            assert_eq!(again.type_name(), value.type_name());
            assert_eq!(content(&again), content(&value));
            // A set of integers is one, whatever it was before.
            if value.type_name() != TypeName::Set {
                assert_eq!(again.tag(), value.tag(), "a value keeps its form");
            }
        }
    }

    /// Payloads that Redis no longer writes, and some that it never did.
    #[test]
    fn old_encodings_are_read() {
        let restored = |body: &[u8]| {
            let mut payload = body.to_vec();
            finish(&mut payload, 1);
            restore(&payload).map(|value| content(&value))
        };
        let words = |words: &[&[u8]]| words.iter().map(|w| (w.to_vec(), vec![])).collect();
        let pair = |word: &[u8], other: &[u8]| Ok(vec![(word.to_vec(), other.to_vec())]);
        assert_eq!(restored(b"\x01\x02\x01a\xC0\xFF"), Ok(words(&[b"a", b"-1"])));
        let score = |score: f64| score.to_be_bytes();
        assert_eq!(restored(b"\x03\x01\x01a\x031.5"), pair(b"a", &score(1.5)));
        assert_eq!(restored(b"\x03\x01\x01a\xFE"), pair(b"a", &score(f64::INFINITY)));
        assert_eq!(restored(b"\x03\x01\x01a\xFF"), pair(b"a", &score(f64::NEG_INFINITY)));
        assert_eq!(restored(b"\x03\x01\x01a\xFD"), Err(Refusal::Format));
        assert_eq!(restored(b"\x09\x09\x01\x01f\x02\x01vwx\xFF"), pair(b"f", b"vw"));
        // Two words: "ab" and the number 1; then all kinds of numbers.
        let ziplist = b"\x12\0\0\0\x0E\0\0\0\x02\0\0\x02ab\x04\xF2\xFF";
        let zl = |kind: u8| [&[kind, ziplist.len() as u8], &ziplist[..]].concat();
        assert_eq!(restored(&zl(10)), Err(Refusal::Format), "its length is another one");
        let ziplist = b"\x11\0\0\0\x0E\0\0\0\x02\0\0\x02ab\x04\xF2\xFF";
        let zl = |kind: u8| [&[kind, ziplist.len() as u8], &ziplist[..]].concat();
        assert_eq!(restored(&zl(10)), Ok(words(&[b"ab", b"1"])));
        assert_eq!(restored(&zl(13)), pair(b"ab", b"1"));
        assert_eq!(restored(&zl(12)), pair(b"ab", &score(1.0)));
        let twice = b"\x04\x02\x01a\x01b\x01a\x01c";
        assert_eq!(restored(twice), Err(Refusal::Format), "a field twice, which Redis lets pass");
        let quick = [&b"\x0E\x01\x11"[..], &ziplist[..]].concat();
        assert_eq!(restored(&quick), Ok(words(&[b"ab", b"1"])));
        let numbers = b"\x1F\0\0\0\x1B\0\0\0\x05\0\0\xC0\xFF\xFF\x04\xD0\0\0\x01\0\x06\xF0\0\0\x80\x05\xFE\x80\x03\xF1\xFF";
        let zl = [&[10, numbers.len() as u8], &numbers[..]].concat();
        assert_eq!(restored(&zl), Ok(words(&[b"-1", b"65536", b"-8388608", b"-128", b"0"])));
    }

    #[test]
    fn a_negative_field_count_is_refused_even_in_a_deleted_entry() {
        let restores = |fields: &str| {
            let mut packed = listpack::Writer::new();
            // One deleted entry with fields of its own.
            for word in ["0", "1", "0", "0", "1", "0", "0", fields, "4"] {
                packed.put(word.as_bytes());
            }
            let mut body = Vec::from([kind::STREAM_LISTPACKS, 1]);
            write::put_bytes(&mut body, &[0; 16]);
            write::put_bytes(&mut body, &packed.finish());
            body.extend([0; 4]); // the length, the last ID and the number of groups
            finish(&mut body, VERSION_WRITTEN);
            restore(&body).is_ok()
        };
        assert!(restores("0") && !restores("-1"));
    }

    /// Names that stand once in a listpack do not come to be many, however many entries refer to them.
    #[test]
    fn names_of_streams_are_not_written_out_without_end() {
        let mut packed = listpack::Writer::new();
        [&b"1000"[..], b"0", b"1", &vec![b'n'; 100_000], b"0"]
            .iter()
            .for_each(|word| packed.put(word));
        for number in 0..1000 {
            let seq = format!("{number}");
            let words = [&b"2"[..], b"0", seq.as_bytes(), b"v", b"4"];
            words.iter().for_each(|word| packed.put(word));
        }
        let mut body = vec![kind::STREAM_LISTPACKS, 1, 16];
        body.extend([&1_u64.to_be_bytes()[..], &1_u64.to_be_bytes()].concat());
        write::put_bytes(&mut body, &packed.finish());
        body.extend([0x43, 0xE8, 5, 0, 0]); // a thousand entries, the last id, no group
        finish(&mut body, 9);
        let value = restore(&body).expect("it is a stream");
        assert!(value.entries() == 1000 && value.used_bytes() < 1_000_000);
    }

    /// A hash as Redis 7.4 has it while it is small: fields, values and deadlines.
    #[test]
    fn small_hashes_with_deadlines_are_read() {
        let restored = |words: &[&[u8]]| {
            let mut packed = listpack::Writer::new();
            words.iter().for_each(|word| packed.put(word));
            let packed = packed.finish();
            let mut payload = vec![kind::HASH_LISTPACK_EX];
            payload.extend(9_u64.to_le_bytes());
            payload.push(packed.len() as u8);
            payload.extend(packed);
            finish(&mut payload, VERSION_TIMED);
            restore(&payload)
        };
        let Ok(Value::Hash(hash)) = restored(&[b"a", b"1", b"9", b"b", b"2", b"0"]) else {
            panic!("it is one");
        };
        let deadlines = [b"a", b"b", b"c"].map(|field| hash.as_ref().deadline(field));
        assert_eq!(deadlines, [Some(9), Some(NEVER), None]);
        for wrong in [&[&b"a"[..], b"1", b"-9"][..], &[b"a", b"1", b"x"], &[b"a", b"1"], &[]] {
            assert_eq!(restored(wrong).err(), Some(Refusal::Format));
        }
    }

    #[test]
    fn deadlines_of_fields_are_put_off() {
        let mut hash = Hash::default();
        hash.set(b"a", b"1");
        hash.set(b"b", b"2");
        let payload = |hash: &Hash| dump(&Value::Hash(hash.clone()), Now::default());
        assert_eq!(with_later_fields(&payload(&hash), 7), None);
        hash.set_deadline(b"a", 5);
        let before = payload(&hash);
        hash.set_deadline(b"a", 12);
        assert_eq!(with_later_fields(&before, 7), Some(payload(&hash)));
    }

    #[test]
    fn compressed_strings_are_read() {
        let restored = |body: &[u8]| {
            let mut payload = body.to_vec();
            finish(&mut payload, 10);
            restore(&payload).map(|value| content(&value)[0].0.clone())
        };
        assert_eq!(restored(b"\0\xC3\x05\x0C\x01ab\xE0\x01"), Err(Refusal::Format));
        assert_eq!(restored(b"\0\xC3\x06\x0C\x01ab\xE0\x01\x01"), Ok(b"abababababab".to_vec()));
        assert_eq!(restored(b"\0\xC3\x06\x0D\x01ab\xE0\x01\x01"), Err(Refusal::Format));
        assert_eq!(restored(b"\0\xC3\x06\x0B\x01ab\xE0\x01\x01"), Err(Refusal::Format));
        assert_eq!(restored(b"\0\xC3\x06\x0C\x01ab\xE0\x01\x02"), Err(Refusal::Format));
    }

    /// Damage is found, or makes another value; it never makes a panic, nor a value out of nothing.
    #[test]
    fn damaged_payloads_are_refused_or_read_as_another_value() {
        let mut rng = Rng::seeded(5);
        let values = values();
        let (mut refused, mut taken) = (0, 0);
        for value in &values {
            let payload = dump(value, Now::default());
            let body = &payload[..payload.len() - FOOTER_BYTES];
            let rounds = if body.len() > 20_000 { 20 } else { 200 };
            for round in 0..rounds {
                let mut damaged = body.to_vec();
                match round % 4 {
                    0 => damaged.truncate(rng.below(body.len() as u64) as usize),
                    1 => damaged[0] = rng.below(24) as u8,
                    _ => {}
                }
                for _ in 0..=rng.below(3) {
                    if !damaged.is_empty() {
                        // Mostly in front, where lengths and types are.
                        let limit = damaged.len() as u64;
                        let limit = if rng.below(2) == 0 { limit } else { limit.min(16) };
                        damaged[rng.below(limit) as usize] ^= 1 << rng.below(8);
                    }
                }
                finish(&mut damaged, VERSION_WRITTEN);
                match restore(&damaged) {
                    Err(_) => refused += 1,
                    Ok(value) => {
                        taken += 1;
                        let bytes: usize = content(&value).iter().map(|(w, _)| w.len()).sum();
                        assert!(bytes <= 264 * damaged.len(), "out of nothing");
                    }
                }
            }
            let mut flipped = payload.clone();
            flipped[rng.below(payload.len() as u64) as usize] ^= 1 << rng.below(8);
            assert_eq!(restore(&flipped).err(), Some(Refusal::Footer));
        }
        assert!(refused > 1000 && taken > 1000, "{refused} {taken}");
    }
}
