//! Reads RDB files key by key, as written by Redis up to 8.8 and Valkey up to 9.1. Only one value
//! is in memory at a time. Input after the end of the RDB data is not consumed, because an
//! append-only file or a replication stream may continue there.

use std::collections::BTreeMap;
use std::io::Read;

use steadfast_core::rdb::FOOTER_BYTES;

use super::convert::read_value;
use super::input::{InputReader, ReadError};
use super::value::{RdbValueKind, ValueWalker, module_name};
use super::version::RdbVersion;

/// The auxiliary field that holds the highest fencing token issued by the node that wrote the file.
pub(super) const FENCING_TOKEN: &str = "steadfast-fencing-token";
/// The auxiliary field that marks a file as saved by a node under `dbfilename`.
pub(super) const SAVE_MARKER: &str = "steadfast-save";

/// The maximum number of key bytes quoted in an error.
const KEY_BYTES_SHOWN: usize = 60;

/// The opcodes of the records between values.
pub(super) mod opcode {
    /// Opcodes count down from 255. No value type is this high.
    pub(in crate::redis_format) const FIRST: u8 = 200;
    /// Not used by Valkey.
    pub(in crate::redis_format) const KEY_METADATA: u8 = 243;
    pub(in crate::redis_format) const SLOT_INFO: u8 = 244;
    pub(in crate::redis_format) const FUNCTION: u8 = 245;
    pub(in crate::redis_format) const MODULE_AUX: u8 = 247;
    pub(in crate::redis_format) const IDLE: u8 = 248;
    pub(in crate::redis_format) const FREQ: u8 = 249;
    pub(in crate::redis_format) const AUX: u8 = 250;
    pub(in crate::redis_format) const RESIZE_DB: u8 = 251;
    pub(in crate::redis_format) const EXPIRES_MS: u8 = 252;
    pub(in crate::redis_format) const EXPIRES: u8 = 253;
    pub(in crate::redis_format) const SELECT_DB: u8 = 254;
    pub(in crate::redis_format) const END: u8 = 255;
}

/// The access statistics of a key, which depend on the server's eviction policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyUsage {
    /// Seconds since the last access (LRU).
    Idle(u64),
    /// Redis's logarithmic access counter (LFU).
    Frequency(u8),
}

/// A key and its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RdbEntry {
    /// The database number.
    pub db: u64,
    /// The key.
    pub key: Vec<u8>,
    /// The expiry time, in Unix milliseconds.
    pub expires_at: Option<u64>,
    /// The access statistics, if the file has them.
    pub usage: Option<KeyUsage>,
    /// The value, as a RESTORE payload.
    pub payload: Vec<u8>,
}

/// An item of an RDB file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RdbItem {
    /// A key with a supported value type.
    Key(RdbEntry),
    /// A key with an unsupported value type.
    Unsupported {
        /// The database number.
        db: u64,
        /// The key.
        key: Vec<u8>,
        /// The value type.
        kind: RdbValueKind,
    },
    /// The source code of a function library.
    Library(Vec<u8>),
    /// The database, in decimal, in which the replication stream after the file starts, unless it
    /// is 0. A replica cannot add a SELECT to the stream that it passes on.
    StreamDatabase(Vec<u8>),
    /// A description of metadata that was skipped. All keys and values can be loaded without it.
    Skipped(String),
    /// The highest fencing token issued by the node that wrote the file, in decimal.
    FencingToken(Vec<u8>),
    /// A replicated setting from a backup: its name, a space and its value.
    Setting(Vec<u8>),
    /// An ACL user from a backup, in the format of ACL LIST.
    User(Vec<u8>),
    /// A queue rule or a feed from a backup: a database number and the quoted arguments of the
    /// command that defines it, separated by spaces.
    Definition(Vec<u8>),
}

/// Returns the auxiliary fields at the start of an RDB file, by name.
pub(super) fn read_aux_fields<R: Read>(input: &mut InputReader<R>) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut fields = BTreeMap::new();
    let Ok(mut reader) = RdbReader::new(input) else { return fields };
    while let Ok(opcode::AUX) = reader.input.byte() {
        let (Ok(name), Ok(value)) = (reader.text(), reader.text()) else { break };
        fields.insert(name, value);
    }
    fields
}

/// Whether a node has written this file with SAVE, BGSAVE or a `save` rule.
pub(crate) fn is_from_save(file: impl Read) -> bool {
    read_aux_fields(&mut InputReader::new(file, 0)).contains_key(SAVE_MARKER.as_bytes())
}

/// A streaming reader for an RDB file.
pub struct RdbReader<'a, R> {
    input: &'a mut InputReader<R>,
    version: RdbVersion,
    db: u64,
    /// A description of the last key's skipped metadata. Cleared once it has been reported.
    skipped: Option<&'static str>,
}

impl<'a, R: Read> RdbReader<'a, R> {
    /// Reads the header.
    ///
    /// # Errors
    /// The input is not an RDB file.
    pub fn new(input: &'a mut InputReader<R>) -> Result<Self, ReadError> {
        input.reset_checksum();
        let version = RdbVersion::from_header(&input.array()?);
        let version = version.ok_or_else(|| input.damaged("not an RDB file"))?;
        Ok(Self { input, version, db: 0, skipped: None })
    }

    /// Returns the offset of the next byte.
    pub const fn offset(&self) -> u64 {
        self.input.offset()
    }

    /// Returns the next item, or `None` at the end of the file after verifying the checksum.
    ///
    /// # Errors
    /// See `ReadError`.
    pub fn next_item(&mut self) -> Result<Option<RdbItem>, ReadError> {
        if let Some(description) = self.skipped.take() {
            return Ok(Some(RdbItem::Skipped(description.to_owned())));
        }
        let (mut expires_at, mut usage) = (None, None);
        let is_redis_8 = self.version.is_newer_than_restore() && !self.version.is_valkey();
        loop {
            match self.input.byte()? {
                opcode::EXPIRES_MS => {
                    // As in Redis, -1 means no expiry, and any other negative value is in the past.
                    let at_ms = i64::from_le_bytes(self.input.array()?);
                    expires_at = (at_ms != -1).then(|| at_ms.max(0).unsigned_abs());
                }
                opcode::EXPIRES => {
                    let seconds = u32::from_le_bytes(self.input.array()?);
                    expires_at = Some(u64::from(seconds) * 1000);
                }
                opcode::FREQ => usage = Some(KeyUsage::Frequency(self.input.byte()?)),
                opcode::IDLE => usage = Some(KeyUsage::Idle(self.skipping().count()?)),
                opcode::SELECT_DB => self.db = self.skipping().count()?,
                opcode::RESIZE_DB => self.skipping().counts(2)?,
                opcode::SLOT_INFO => self.skipping().counts(3)?,
                opcode::AUX => match &*self.text()? {
                    b"steadfast-setting" => return self.text().map(RdbItem::Setting).map(Some),
                    b"steadfast-user" => return self.text().map(RdbItem::User).map(Some),
                    b"steadfast-definition" => {
                        return self.text().map(RdbItem::Definition).map(Some);
                    }
                    b"repl-stream-db" => match self.text()? {
                        db if db == b"0" => {}
                        db => return Ok(Some(RdbItem::StreamDatabase(db))),
                    },
                    name if name == FENCING_TOKEN.as_bytes() => {
                        return self.text().map(RdbItem::FencingToken).map(Some);
                    }
                    _ => self.skipping().string()?,
                },
                opcode::MODULE_AUX => {
                    let name = module_name(self.skipping().count()?);
                    self.skipping().counts(2)?;
                    self.skipping().module_parts()?;
                    return Ok(Some(RdbItem::Skipped(format!("data of the module {name}"))));
                }
                opcode::KEY_METADATA if is_redis_8 => {
                    self.skipping()
                        .each(|walker| walker.skip(4).and_then(|()| walker.module_parts()))?;
                    self.skipped = Some("metadata that modules have attached to keys");
                }
                opcode::FUNCTION => return self.text().map(RdbItem::Library).map(Some),
                opcode::END => return self.end().map(|()| None),
                kind @ opcode::FIRST.. => return Err(self.unknown(kind, None)),
                kind => match self.key(kind, expires_at.take(), usage.take())? {
                    RdbItem::Key(entry) if is_empty_collection(&entry.payload) => {}
                    item => return Ok(Some(item)),
                },
            }
        }
    }

    fn key(
        &mut self,
        kind: u8,
        expires_at: Option<u64>,
        usage: Option<KeyUsage>,
    ) -> Result<RdbItem, ReadError> {
        let (db, key) = (self.db, self.text()?);
        let value = read_value(&mut *self.input, (kind, self.version))?;
        let value = value.ok_or_else(|| self.unknown(kind, Some(&key)))?;
        if value.has_lost_producers {
            self.skipped = Some("the IDs that streams remember for XADD IDMP");
        }
        Ok(match value.kind {
            RdbValueKind::Supported => {
                RdbItem::Key(RdbEntry { db, key, expires_at, usage, payload: value.payload })
            }
            kind => RdbItem::Unsupported { db, key, kind },
        })
    }

    /// Returns the error for an unknown value type or opcode. The error reports corruption only if
    /// this release knows every type in the file's RDB version.
    fn unknown(&self, kind: u8, key: Option<&[u8]>) -> ReadError {
        let name = match (kind, self.version.is_valkey()) {
            (6, _) => "a value of a module from before Redis 4.0",
            (246, _) => "a function from a release candidate of Redis 7.0",
            (23, true) => "a path hash",
            (243, true) => "an unfinished slot migration",
            _ if !self.version.is_newer_than_restore() => {
                return self.input.damaged(format!("unknown value type {kind}"));
            }
            (29..=32 | 242, false) => "hash templates",
            _ if key.is_some() => "a value",
            _ => "a record",
        };
        let location = key.map_or_else(String::new, |key| {
            let shown = key.get(..KEY_BYTES_SHOWN).unwrap_or(key).escape_ascii();
            format!(", which is at key `{shown}` in database {}", self.db)
        });
        ReadError::Unsupported(format!("{name} (type {kind} of {}){location}", self.version))
    }

    fn end(&mut self) -> Result<(), ReadError> {
        if !self.version.has_checksum() {
            return Ok(());
        }
        let computed = self.input.checksum();
        let stored = u64::from_le_bytes(self.input.array()?);
        // Redis writes 0 if checksums are disabled.
        if stored == 0 || stored == computed {
            return Ok(());
        }
        Err(self.input.damaged("its checksum does not match"))
    }

    fn skipping(&mut self) -> ValueWalker<'_, R> {
        ValueWalker { input: &mut *self.input, kept: None }
    }

    /// Reads a string, decoding it if it is compressed or stored as an integer.
    fn text(&mut self) -> Result<Vec<u8>, ReadError> {
        self.skipping().text()
    }
}

/// Returns whether a payload is an empty collection. Old Redis releases wrote such values because
/// of bugs, and Redis skips them on load.
fn is_empty_collection(payload: &[u8]) -> bool {
    let value = &payload[..payload.len().saturating_sub(FOOTER_BYTES)];
    matches!(
        value,
        [1..=5 | 14 | 18, 0]
            | [10 | 12 | 13, 11, 11, 0, 0, 0, 10, 0, 0, 0, 0, 0, 0xFF] // a ziplist
            | [14, 1, 11, 11, 0, 0, 0, 10, 0, 0, 0, 0, 0, 0xFF]
            | [16 | 17 | 20, 7, 7, 0, 0, 0, 0, 0, 0xFF] // a listpack
            | [18, 1, 2, 7, 7, 0, 0, 0, 0, 0, 0xFF]
            | [24, _, _, _, _, _, _, _, _, 0]
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Written by Redis 7.0.15. It has a key of each type and encoding, functions, and a stream
    /// with a group.
    const FILE: &[u8] = include_bytes!("../../tests/redis-7.0/all.rdb");

    /// Returns all items, and the error that stopped reading, if any.
    fn read(file: &[u8]) -> (Vec<RdbItem>, Option<ReadError>) {
        let mut input = InputReader::new(file, 0);
        let mut items = Vec::new();
        let mut reader = match RdbReader::new(&mut input) {
            Ok(reader) => reader,
            Err(error) => return (items, Some(error)),
        };
        loop {
            match reader.next_item() {
                Ok(Some(item)) => items.push(item),
                Ok(None) => return (items, None),
                Err(error) => return (items, Some(error)),
            }
        }
    }

    /// Each key has its database, its expiry and a DUMP payload.
    #[test]
    fn reads_every_key() {
        let (items, error) = read(FILE);
        assert!(error.is_none(), "{error:?}");
        assert!(
            matches!(&items[0], RdbItem::Library(text) if text.starts_with(b"#!lua name=mylib\n"))
        );
        let mut keys = Vec::new();
        for item in &items[1..] {
            let RdbItem::Key(entry) = item else { panic!("{item:?}") };
            let key = str::from_utf8(&entry.key).expect("the key is UTF-8");
            keys.push((entry.db, key, entry.payload[0]));
            let expires_at = (entry.key == b"ends").then_some(4_102_444_800_000);
            assert_eq!(entry.expires_at, expires_at);
        }
        keys.sort_unstable();
        let expected = [
            (0, "ends", 0),
            (0, "hash", 16),
            (0, "int", 0),
            (0, "ints", 11),
            (0, "large", 4),
            (0, "list", 18),
            (0, "packed", 0),
            (0, "stream", 19),
            (0, "text", 0),
            (0, "words", 2),
            (0, "zlarge", 5),
            (0, "zset", 17),
            (3, "other", 0),
        ];
        assert_eq!(keys, expected);
    }

    #[test]
    fn detects_truncation_and_corruption() {
        for cut in 0..FILE.len() {
            assert!(matches!(read(&FILE[..cut]).1, Some(ReadError::Truncated { .. })), "{cut}");
            let mut changed = FILE.to_vec();
            changed[cut] ^= 1;
            assert!(read(&changed).1.is_some(), "{cut}");
        }
    }

    /// Covers slot info, LRU and LFU data, and module values.
    #[test]
    fn reads_redis_7_4_and_module_records() {
        let id = (1_u64 << 10 | 3).to_be_bytes();
        let mut file = b"REDIS0012\xf4\x01\x02\x00\xf7\x81".to_vec();
        file.extend(id);
        // module auxiliary data: a string and a float
        file.extend(b"\x02\x01\x05\x01x\x03abcd\x00");
        file.extend(
            b"\xf8\x09\x00\x01i\x01v\xf9\x07\x00\x01f\x01v\xfd\x05\x00\x00\x00\x07\x01m\x81",
        );
        file.extend(id);
        file.extend(b"\x04abcdefgh\x01\x05\x02\x06\x00\xff");
        file.extend([0; 8]); // no checksum
        let (items, error) = read(&file);
        assert!(error.is_none(), "{error:?}");
        let usages: Vec<_> = items
            .iter()
            .filter_map(|item| if let RdbItem::Key(entry) = item { entry.usage } else { None })
            .collect();
        assert_eq!(usages, [KeyUsage::Idle(9), KeyUsage::Frequency(7)]);
        assert_eq!(items[0], RdbItem::Skipped("data of the module AAAAAAAAB".to_owned()));
        let kind = RdbValueKind::Module("AAAAAAAAB".to_owned());
        assert_eq!(items[3], RdbItem::Unsupported { db: 0, key: b"m".to_vec(), kind });
    }
}
