//! Reads the value types that were added by Redis 8, Valkey 9 and the Redis 7.4 release candidates,
//! and converts them into encodings that RESTORE accepts. RESTORE itself accepts only the formats
//! of Redis 7.4.

use std::io::Read;
use std::ops::Range;

use steadfast_core::base::compression::Frame;
use steadfast_core::commands::FIELD_DEADLINE_MAX;
use steadfast_core::rdb::{
    FOOTER_BYTES, FRAME_TYPE, VERSION_READ_MAX, append_footer, crc64, frame_of_payload, put_length,
};

use super::input::{InputReader, ReadError};
use super::rdb::opcode;
use super::value::{RdbValueKind, ValueWalker};
use super::version::RdbVersion;

/// The RDB types that values are converted into.
const STREAM: u8 = 21;
const HASH_WITH_DEADLINES: u8 = 24;
const SMALL_HASH_WITH_DEADLINES: u8 = 25;

/// A value that has been read and, if necessary, converted.
pub(super) struct ConvertedValue {
    pub(super) kind: RdbValueKind,
    /// The type and the value, or its last part, if the kind is `RdbValueKind::Supported`.
    pub(super) payload: Vec<u8>,
    /// About the size of `payload` after decompression.
    pub(super) decoded_bytes: usize,
    /// Set if the value is a stream whose idempotent producer records (`XADD IDMP`) were dropped.
    pub(super) has_lost_producers: bool,
}

/// Reads a value whose type byte was already consumed. Returns `None` if the type is unknown,
/// because the end of the value cannot be found.
pub(super) fn read_value<R: Read>(
    mut walker: ValueWalker<'_, R>,
    (kind, version): (u8, RdbVersion),
) -> Result<Option<ConvertedValue>, ReadError> {
    let (mut value_kind, mut has_lost_producers) = (Some(RdbValueKind::Supported), false);
    match kind {
        FRAME_TYPE => {
            walker.keep(&[kind]);
            walker.string()?;
        }
        22 if version.is_valkey() => walker.valkey_hash()?,
        23.. if version.is_valkey() => value_kind = None,
        22 | 23 | 26.. if version.0 < 12 => value_kind = None,
        22 => {
            // This type stores absolute deadlines, which is equivalent to a base of 1.
            walker.begin_hash(HASH_WITH_DEADLINES, 1);
            walker.each(ValueWalker::field_with_deadline)?;
        }
        23 => {
            walker.begin_hash(SMALL_HASH_WITH_DEADLINES, 0);
            walker.string()?;
        }
        26 | 27 => {
            walker.keep(&[STREAM]);
            walker.stream(kind)?;
            has_lost_producers = walker.skipping().producers()?;
        }
        28 => value_kind = walker.skipping().sparse_array().map(|()| Some(RdbValueKind::Array))?,
        _ => {
            walker.keep(&[kind]);
            value_kind = walker.value(kind)?;
        }
    }
    let payload = walker.kept.unwrap_or_default(); // a module value keeps no bytes
    let decoded_bytes = walker.splitter.map_or(payload.len(), |it| it.decoded_bytes(&payload));
    let decoded_bytes = frame_of_payload(&payload).map_or(decoded_bytes, Frame::length);
    Ok(value_kind.map(|kind| ConvertedValue { kind, payload, decoded_bytes, has_lost_producers }))
}

/// Converts a DUMP or FUNCTION DUMP payload that is too new for RESTORE and FUNCTION RESTORE.
/// Returns `None` if it needs no conversion or cannot be converted. The command then validates the
/// original payload.
pub fn convert_payload(payload: &[u8]) -> Option<Vec<u8>> {
    let (checksummed, checksum) = payload.split_last_chunk::<8>()?;
    let version = RdbVersion(u16::from_le_bytes(*checksummed.last_chunk()?));
    if !version.is_newer_than_restore() || crc64(0, checksummed) != u64::from_le_bytes(*checksum) {
        return None;
    }
    let body = payload.get(..payload.len() - FOOTER_BYTES)?;
    match body.split_first() {
        None | Some((&opcode::FUNCTION, _)) => {
            let mut converted = body.to_vec();
            append_footer(&mut converted, VERSION_READ_MAX);
            Some(converted)
        }
        Some((&kind, rest)) => {
            let mut input = InputReader::new(rest, 0);
            let value = read_value(ValueWalker::new(&mut input, Some(Vec::new())), (kind, version));
            let mut value = value.ok()?.filter(|value| value.kind == RdbValueKind::Supported)?;
            append_footer(&mut value.payload, VERSION_READ_MAX);
            Some(value.payload)
        }
    }
}

impl<R: Read> ValueWalker<'_, R> {
    pub(super) fn keep(&mut self, bytes: &[u8]) {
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

    /// Begins a hash whose field deadlines are relative to `first_ms`.
    fn begin_hash(&mut self, kind: u8, first_ms: u64) {
        self.keep(&[kind]);
        self.keep(&first_ms.to_le_bytes());
    }

    /// Converts a Valkey hash. Valkey writes a field's deadline after its value, with -1 for none.
    /// Redis writes the deadline plus one before the field, with 0 for none.
    fn valkey_hash(&mut self) -> Result<(), ReadError> {
        self.begin_hash(HASH_WITH_DEADLINES, 0);
        self.each(|walker| {
            let field_at = walker.kept_bytes();
            walker.string()?;
            walker.string()?;
            let deadline = u64::try_from(i64::from_le_bytes(walker.input.array()?));
            let encoded = deadline.map_or(0, |at| at.min(FIELD_DEADLINE_MAX) + 1);
            walker.replace_with_length(field_at..field_at, encoded);
            Ok(())
        })
    }

    /// Reads the entries that a group's consumers have released with XNACK. For RESTORE, they are
    /// assigned to an extra consumer that has no name and was never seen. `count_range` is the
    /// location of the consumer count in the kept bytes.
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
        self.keep(&[0; 1 + 8 + 8]); // the name, seen time and active time
        self.keep_length(released);
        (0..released).try_for_each(|_| self.skip(16))
    }

    /// Reads a stream's idempotent producer records, and returns whether there are any.
    fn producers(&mut self) -> Result<bool, ReadError> {
        self.counts(2)?; // how long IDs are retained, and how many
        let mut has_any = false;
        self.each(|walker| {
            has_any = true;
            walker.string()?;
            walker.each(|walker| walker.string().and_then(|()| walker.counts(2)))
        })?;
        self.counts(2)?; // statistics
        Ok(has_any)
    }

    fn sparse_array(&mut self) -> Result<(), ReadError> {
        let elements = self.count()?;
        if self.count()? == 1 {
            self.count()?; // the next ARINSERT index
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
