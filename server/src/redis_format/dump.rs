//! Reads a `DUMP` payload as it arrives. The payload is presented to [`RdbReader`] as a file with
//! one key, so it yields the same items, and needs no more memory, than that key in any other file.

use std::io::{self, Read};

use steadfast_core::rdb::{FOOTER_BYTES, crc64, put_length};
use steadfast_core::state::load::KeyUsage;

use super::input::{InputReader, ReadError};
use super::rdb::{RdbItem, RdbReader, opcode};

/// The end of an RDB file that has no checksum.
const FILE_END: [u8; 9] = [opcode::END, 0, 0, 0, 0, 0, 0, 0, 0];

/// The properties of a key that its `DUMP` payload does not contain.
#[derive(Debug, Clone, Copy)]
pub struct DumpedKey<'a> {
    /// The database number.
    pub db: u64,
    /// The name of the key.
    pub key: &'a [u8],
    /// The expiry time, in Unix milliseconds.
    pub expires_at: Option<u64>,
    /// How recently or how often the key was used, if that is known.
    pub usage: Option<KeyUsage>,
}

/// Reads a `DUMP` payload of `bytes` bytes from `input`, and passes its items to `push`.
///
/// # Errors
/// The payload is damaged, has an unknown type or cannot be read, or `push` fails. The checksum is
/// verified after the last item.
pub fn read_dump<E: From<ReadError>>(
    key: DumpedKey<'_>,
    input: &mut dyn Read,
    bytes: u64,
    mut push: impl FnMut(RdbItem) -> Result<(), E>,
) -> Result<(), E> {
    let damaged =
        |reason: &'static str| ReadError::Damaged { offset: bytes, reason: reason.into() };
    let value_bytes = bytes.checked_sub(1 + FOOTER_BYTES as u64);
    let value_bytes = value_bytes.ok_or_else(|| damaged("a DUMP payload is too short"))?;
    let mut payload = Checksummed { input, checksum: 0 };
    let [kind] = payload.array()?;
    let start = file_start(key, kind)?;
    let file = start.as_slice().chain((&mut payload).take(value_bytes)).chain(&FILE_END[..]);
    let mut file = InputReader::new(file, 0);
    RdbReader::new(&mut file)?.read_all(&mut push)?;
    let _version: [u8; 2] = payload.array()?;
    let computed = payload.checksum;
    if u64::from_le_bytes(payload.array()?) != computed {
        return Err(damaged("the checksum of a DUMP payload does not match").into());
    }
    Ok(())
}

/// Returns the bytes that precede a value of type `kind` in an RDB file with one key.
fn file_start(key: DumpedKey<'_>, kind: u8) -> Result<Vec<u8>, ReadError> {
    // A payload has its version at the end, so the version is derived from the type.
    let mut start = match kind {
        22 | 23 => b"VALKEY080", // Redis used these numbers only in release candidates
        ..26 => b"REDIS0012",
        26..opcode::FIRST => b"REDIS0013",
        opcode::FIRST.. => {
            let name = key.key.escape_ascii();
            return Err(ReadError::Unsupported(format!("the metadata in the DUMP of `{name}`")));
        }
    }
    .to_vec();
    start.push(opcode::SELECT_DB);
    put_length(&mut start, key.db);
    if let Some(at) = key.expires_at {
        start.push(opcode::EXPIRES_MS);
        start.extend(at.to_le_bytes());
    }
    match key.usage {
        Some(KeyUsage::Idle(seconds) | KeyUsage::Unused(seconds)) => {
            start.push(opcode::IDLE);
            put_length(&mut start, seconds);
        }
        Some(KeyUsage::Frequency(counter)) => start.extend([opcode::FREQ, counter]),
        None => {}
    }
    start.push(kind);
    put_length(&mut start, key.key.len() as u64);
    start.extend(key.key);
    Ok(start)
}

/// Computes the CRC-64 of a payload while it is read.
struct Checksummed<'a> {
    input: &'a mut dyn Read,
    checksum: u64,
}

impl Checksummed<'_> {
    fn array<const N: usize>(&mut self) -> Result<[u8; N], ReadError> {
        let mut array = [0; N];
        self.read_exact(&mut array).map(|()| array).map_err(ReadError::Io)
    }
}

impl Read for Checksummed<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.input.read(buffer)?;
        if read == 0 && !buffer.is_empty() {
            // Otherwise the end of the file would be taken for the rest of the value.
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.checksum = crc64(self.checksum, &buffer[..read]);
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use steadfast_core::rdb::append_footer;

    use super::*;

    #[test]
    fn truncated_and_damaged_payloads_are_rejected() {
        let mut payload = b"\0\x05value".to_vec();
        append_footer(&mut payload, 11);
        let read = |mut input: &[u8]| {
            let (key, mut items) =
                (DumpedKey { db: 3, key: b"k", expires_at: Some(7), usage: None }, 0);
            let count = |_| {
                items += 1;
                Ok::<_, ReadError>(())
            };
            (read_dump(key, &mut input, payload.len() as u64, count).is_ok(), items)
        };
        assert_eq!(read(&payload), (true, 1));
        for at in 0..payload.len() {
            let is_value_whole = at >= payload.len() - FOOTER_BYTES;
            assert_eq!(read(&payload[..at]), (false, i32::from(is_value_whole)), "{at}");
            let mut changed = payload.clone();
            changed[at] ^= 1;
            assert!(!read(&changed).0, "{at}");
        }
    }
}
