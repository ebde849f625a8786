//! Reads the value types that Redis 8, Valkey 9 and the release candidates of Redis 7.4 have added, and converts them into encodings that
//! RESTORE accepts. RESTORE itself stays that of Redis 7.4.

use std::io::Read;
use std::ops::Range;

use steadfast_core::commands::FIELD_DEADLINE_MAX;
use steadfast_core::rdb::{FOOTER_BYTES, VERSION_READ_MAX, crc64, finish, put_length};

use super::input::{Input, ReadError};
use super::rdb::opcode;
use super::value::{Kind, Walk};
use super::version::Version;

/// The types that values are converted into.
const STREAM: u8 = 21;
const HASH_WITH_DEADLINES: u8 = 24;
const SMALL_HASH_WITH_DEADLINES: u8 = 25;

/// A value that has been read.
pub(super) struct ReadValue {
    pub(super) kind: Kind,
    /// The payload for RESTORE, if the kind is `Kind::Known`.
    pub(super) payload: Vec<u8>,
    /// Whether it is a stream whose record of idempotent producers (`XADD IDMP`) was left out.
    pub(super) has_lost_producers: bool,
}

/// Reads a value whose type byte has been taken. `None` if the type is unknown, so that its end can't be found.
pub(super) fn read_value<R: Read>(
    input: &mut Input<R>,
    (kind, version): (u8, Version),
) -> Result<Option<ReadValue>, ReadError> {
    let mut walk = Walk { input, kept: Some(Vec::new()) };
    let (mut found, mut has_lost_producers) = (Some(Kind::Known), false);
    match kind {
        22 if version.is_valkey() => walk.valkey_hash()?,
        23.. if version.is_valkey() => found = None,
        22 | 23 | 26.. if version.0 < 12 => found = None,
        22 => {
            // Its deadlines are absolute, which is the same as counting from 1.
            walk.begin_hash(HASH_WITH_DEADLINES, 1);
            walk.each(|walk| {
                walk.count().and_then(|_| walk.string()).and_then(|()| walk.string())
            })?;
        }
        23 => {
            walk.begin_hash(SMALL_HASH_WITH_DEADLINES, 0);
            walk.string()?;
        }
        26 | 27 => {
            walk.keep(&[STREAM]);
            walk.stream(kind)?;
            has_lost_producers = walk.skipping().producers()?;
        }
        28 => found = walk.skipping().sparse_array().map(|()| Some(Kind::Array))?,
        _ => {
            walk.keep(&[kind]);
            found = walk.value(kind)?;
        }
    }
    let mut payload = walk.kept.unwrap_or_default(); // a module value keeps no bytes
    finish(&mut payload, version.0.min(VERSION_READ_MAX));
    Ok(found.map(|kind| ReadValue { kind, payload, has_lost_producers }))
}

/// Converts a payload of DUMP or FUNCTION DUMP that is too new for RESTORE and FUNCTION RESTORE. `None` if it needs no conversion or can't
/// be converted; the command then decides about it.
pub(crate) fn convert_payload(payload: &[u8]) -> Option<Vec<u8>> {
    let (summed, sum) = payload.split_last_chunk::<8>()?;
    let version = Version(u16::from_le_bytes(*summed.last_chunk()?));
    if !version.is_newer_than_restore() || crc64(0, summed) != u64::from_le_bytes(*sum) {
        return None;
    }
    let body = payload.get(..payload.len() - FOOTER_BYTES)?;
    match body.split_first() {
        None | Some((&opcode::FUNCTION, _)) => {
            let mut converted = body.to_vec();
            finish(&mut converted, VERSION_READ_MAX);
            Some(converted)
        }
        Some((&kind, rest)) => {
            let value = read_value(&mut Input::new(rest, 0), (kind, version));
            value.ok()?.filter(|value| value.kind == Kind::Known).map(|value| value.payload)
        }
    }
}

impl<R: Read> Walk<'_, R> {
    fn keep(&mut self, bytes: &[u8]) {
        if let Some(kept) = &mut self.kept {
            kept.extend_from_slice(bytes);
        }
    }

    /// Replaces a range of the kept bytes with an encoded length.
    fn replace_with_length(&mut self, range: Range<usize>, length: u64) {
        let mut encoded = Vec::new();
        put_length(&mut encoded, length);
        if let Some(kept) = &mut self.kept {
            kept.splice(range, encoded);
        }
    }

    fn keep_length(&mut self, length: u64) {
        self.replace_with_length(self.kept_bytes()..self.kept_bytes(), length);
    }

    /// Begins a hash whose field deadlines count from `first_ms`.
    fn begin_hash(&mut self, kind: u8, first_ms: u64) {
        self.keep(&[kind]);
        self.keep(&first_ms.to_le_bytes());
    }

    /// Valkey writes a field's deadline after its value, and -1 for none. Redis writes it before the field, plus one, and 0 for none.
    fn valkey_hash(&mut self) -> Result<(), ReadError> {
        self.begin_hash(HASH_WITH_DEADLINES, 0);
        self.each(|walk| {
            let field_at = walk.kept_bytes();
            walk.string()?;
            walk.string()?;
            let deadline = u64::try_from(i64::from_le_bytes(walk.input.array()?));
            let encoded = deadline.map_or(0, |at| at.min(FIELD_DEADLINE_MAX) + 1);
            walk.replace_with_length(field_at..field_at, encoded);
            Ok(())
        })
    }

    /// Reads the entries that a group's consumers have released with XNACK. RESTORE expects them with a further consumer that has no name
    /// and was never seen. `count_range` is where the kept bytes hold the number of the other `consumers`.
    pub(super) fn released_entries(
        &mut self,
        consumers: u64,
        count_range: Range<usize>,
    ) -> Result<(), ReadError> {
        let released = self.skipping().count()?;
        if released == 0 {
            return Ok(());
        }
        self.replace_with_length(count_range, consumers + 1);
        self.keep(&[0; 1 + 8 + 8]); // the name, and when it was seen and active
        self.keep_length(released);
        (0..released).try_for_each(|_| self.skip(16))
    }

    /// Reads what a stream remembers of idempotent producers, and returns whether there are any.
    fn producers(&mut self) -> Result<bool, ReadError> {
        self.counts(2)?; // how long and how many IDs are remembered
        let mut has_any = false;
        self.each(|walk| {
            has_any = true;
            walk.string()?;
            walk.each(|walk| walk.string().and_then(|()| walk.counts(2)))
        })?;
        self.counts(2)?; // statistics
        Ok(has_any)
    }

    fn sparse_array(&mut self) -> Result<(), ReadError> {
        let elements = self.count()?;
        if self.count()? == 1 {
            self.count()?; // where ARINSERT goes on
        }
        (0..elements).try_for_each(|_| {
            self.count()?; // the index
            match self.count()? {
                0 | 3 => self.string(),
                1 | 2 => self.skip(8),
                tag => Err(ReadError::Unsupported(format!("array elements of type {tag}"))),
            }
        })
    }
}
