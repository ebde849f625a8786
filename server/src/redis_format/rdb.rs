//! Reads RDB files key by key, as written by Redis up to 8.8 and Valkey up to 9.1. Only one part of
//! a value is in memory at a time. Input after the end of the RDB data is not consumed, because an
//! append-only file or a replication stream may continue there.

use std::collections::BTreeMap;
use std::io::Read;

use steadfast_core::base::number::parse_int;
use steadfast_core::machine::TypeName;
use steadfast_core::rdb::{ValuePart, value_type};
use steadfast_core::state::load::{KeyHeader, KeyUsage, KeyUses, LoadMode};

use super::convert::{ConvertedValue, read_value};
use super::input::{InputReader, ReadError};
use super::shard::ShardSlots;
use super::split::Splitter;
use super::value::{RdbValueKind, ValueWalker, module_name};
use super::version::RdbVersion;

/// The auxiliary field that holds the highest fencing token issued by the node that wrote the file.
pub(super) const FENCING_TOKEN: &str = "steadfast-fencing-token";
/// The auxiliary field that says how far that node's tokens were ahead of its clock, if they were.
pub(super) const FENCING_LEAD: &str = "steadfast-fencing-lead";
/// The auxiliary field that marks a file as saved by a node under `dbfilename`.
pub(super) const SAVE_MARKER: &str = "steadfast-save";
/// The auxiliary field with the ID of the cluster that wrote the file, in hexadecimal.
pub(super) const CLUSTER: &str = "steadfast-cluster";
/// The auxiliary field that holds the limit on the data of the node that wrote the file, in bytes.
pub(super) const DATA_LIMIT: &str = "steadfast-data-limit";
/// The auxiliary field that is present if a search index had yet to add some of the keys.
pub(super) const UNFINISHED_INDEX: &str = "steadfast-unfinished-index";
/// The auxiliary field that is present if a backup leaves out the password of the `default` user.
pub(super) const OMITTED_PASSWORD: &str = "steadfast-omitted-password";
/// The auxiliary field with the name and the slots of the shard that wrote the file.
pub(super) const SHARD: &str = "steadfast-shard";
/// The auxiliary field that precedes a lock-like key or a queue. Its value is one byte, the role of
/// the key.
pub(super) const ROLE: &str = "steadfast-lock";
/// The empty auxiliary field that precedes a string which its node has stored compressed.
pub(super) const COMPRESSED: &str = "steadfast-compressed";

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

/// A key and its value, or one part of a large value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RdbEntry {
    /// The database number.
    pub db: u64,
    /// The key.
    pub key: Vec<u8>,
    /// The expiry time, in Unix milliseconds.
    pub expires_at: Option<u64>,
    /// The access statistics, if the file has them.
    pub usage: Option<KeyUsage>,
    /// The byte that marks a lock-like key or a queue, or 0 for any other key.
    pub role: u8,
    /// The type of the value, if it is known.
    pub value_type: Option<TypeName>,
    /// What a load does if the key exists.
    pub mode: LoadMode,
    /// See [`KeyHeader::digest`].
    pub digest: u64,
    /// See [`KeyHeader::uses`].
    pub uses: KeyUses,
    /// See [`KeyHeader::is_forced`].
    pub is_forced: bool,
    /// See [`KeyHeader::removed`].
    pub removed: Vec<u8>,
    /// Whether a load compresses a string. `None` leaves that to the target's setting.
    pub compresses: Option<bool>,
    /// The offset of the value in the input.
    pub offset: u64,
    /// The RDB type and the value, in an encoding of Redis 7.4.
    pub payload: Vec<u8>,
    /// About the size of `payload` after decompression.
    pub decoded_bytes: usize,
    /// How much of the value `payload` holds. The parts of a value are consecutive items.
    pub part: ValuePart,
}

impl RdbEntry {
    /// Returns whether the value is a list, a sorted set or a stream.
    pub fn is_queue(&self) -> bool {
        self.value_type.is_some_and(TypeName::is_queue)
    }

    /// Returns what a node needs to know about the key.
    pub fn header(&self) -> KeyHeader<'_> {
        let Self { expires_at, usage, role, mode, digest, uses, is_forced, .. } = *self;
        KeyHeader {
            key: &self.key,
            expires_at,
            usage,
            role,
            mode,
            digest,
            uses,
            is_forced,
            removed: &self.removed,
        }
    }
}

/// What an import skips of a stream of Redis 8.6.
pub const LOST_PRODUCERS: &str = "the IDs that streams remember for XADD IDMP";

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
    /// By how much that node's tokens, also the later ones, exceed those that the clock gives.
    FencingLead(u64),
    /// The limit on the data of the node that wrote the file, in bytes.
    DataLimit(u64),
    /// A search index was being built, so the data can need more memory than it had.
    UnfinishedIndex,
    /// The node had a password, which is not in its backup.
    OmittedPassword,
    /// The shard that wrote the file. The file has only the keys of its slots.
    Shard(Box<ShardSlots>),
    /// A replicated setting from a backup: its name, a space and its value.
    Setting(Vec<u8>),
    /// An ACL user from a backup, in the format of ACL LIST.
    User(Vec<u8>),
    /// A queue rule, a feed or a search index: a database number and the quoted arguments of the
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
pub fn is_from_save(file: impl Read) -> bool {
    read_aux_fields(&mut InputReader::new(file, 0)).contains_key(SAVE_MARKER.as_bytes())
}

/// Returns the ID of the cluster that has written this file, if any.
pub fn cluster_of(file: impl Read) -> Option<u128> {
    let fields = read_aux_fields(&mut InputReader::new(file, 0));
    u128::from_str_radix(str::from_utf8(fields.get(CLUSTER.as_bytes())?).ok()?, 16).ok()
}

/// Returns the shard that has written this file, if any.
pub fn shard_of(file: impl Read) -> Option<ShardSlots> {
    ShardSlots::decode(read_aux_fields(&mut InputReader::new(file, 0)).get(SHARD.as_bytes())?)
}

/// Receives the items of an RDB file. It can end the reading with [`ReadError::Stopped`].
pub type OnItem<'a> = &'a mut dyn FnMut(RdbItem) -> Result<(), ReadError>;

/// A streaming reader for an RDB file.
pub struct RdbReader<'a, R> {
    input: &'a mut InputReader<R>,
    version: RdbVersion,
    db: u64,
}

impl<'a, R: Read> RdbReader<'a, R> {
    /// Reads the header.
    ///
    /// # Errors
    /// The input is not an RDB file.
    pub fn new(input: &'a mut InputReader<R>) -> Result<Self, ReadError> {
        input.reset_checksum();
        let version = RdbVersion::from_header(&input.array()?);
        let version = version.ok_or_else(|| {
            input.damaged(
                "not an RDB file (unpack a tar or gzip file first; if Valkey has `rdbcompression lz4` or \
                 `zstd`, save again with `yes`)",
            )
        })?;
        Ok(Self { input, version, db: 0 })
    }

    /// Passes each item to `on_item`, and then verifies the checksum.
    ///
    /// # Errors
    /// The input is damaged or cannot be read, or `on_item` fails.
    pub fn read_all<E: From<ReadError>>(
        self,
        on_item: &mut dyn FnMut(RdbItem) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut failure = None;
        let read = self.read_selected(&mut |_| true, &mut |item| {
            on_item(item).map_err(|error| {
                failure = Some(error);
                ReadError::Stopped
            })
        });
        read.map_err(|error| failure.unwrap_or_else(|| error.into()))
    }

    /// Like [`Self::read_all`], but skips the keys for which `select` returns false. `select` gets
    /// each key without its value, and may change it.
    ///
    /// # Errors
    /// See `ReadError`.
    pub fn read_selected(
        mut self,
        select: &mut dyn FnMut(&mut RdbEntry) -> bool,
        on_item: OnItem<'_>,
    ) -> Result<(), ReadError> {
        let mut next = RdbEntry::default();
        let is_redis_8 = self.version.is_newer_than_restore() && !self.version.is_valkey();
        loop {
            match self.input.byte()? {
                opcode::EXPIRES_MS => {
                    // As in Redis, -1 means no expiry, and any other negative value is in the past.
                    let at_ms = i64::from_le_bytes(self.input.array()?);
                    next.expires_at = (at_ms != -1).then(|| at_ms.max(0).unsigned_abs());
                }
                opcode::EXPIRES => {
                    let seconds = u32::from_le_bytes(self.input.array()?);
                    next.expires_at = Some(u64::from(seconds) * 1000);
                }
                opcode::FREQ => next.usage = Some(KeyUsage::Frequency(self.input.byte()?)),
                opcode::IDLE => next.usage = Some(KeyUsage::Idle(self.skipping().count()?)),
                opcode::SELECT_DB => self.db = self.skipping().count()?,
                opcode::RESIZE_DB => self.skipping().counts(2)?,
                opcode::SLOT_INFO => self.skipping().counts(3)?,
                opcode::AUX => self.aux_field(&mut next)?.map_or(Ok(()), &mut *on_item)?,
                opcode::MODULE_AUX => {
                    let name = module_name(self.skipping().count()?);
                    self.skipping().counts(2)?;
                    self.skipping().module_parts()?;
                    on_item(RdbItem::Skipped(format!("data of the module {name}")))?;
                }
                opcode::KEY_METADATA if is_redis_8 => {
                    self.skipping()
                        .each(|walker| walker.skip(4).and_then(|()| walker.module_parts()))?;
                    let text = "metadata that modules have attached to keys";
                    on_item(RdbItem::Skipped(text.to_owned()))?;
                }
                opcode::FUNCTION => on_item(RdbItem::Library(self.text()?))?,
                opcode::END => return self.end(),
                kind @ opcode::FIRST.. => return Err(self.unknown(kind, None)),
                kind => {
                    let mut entry = std::mem::take(&mut next);
                    (entry.db, entry.key) = (self.db, self.text()?);
                    entry.offset = self.input.offset();
                    entry.value_type = if matches!(kind, 26 | 27) {
                        Some(TypeName::Stream)
                    } else {
                        value_type(kind)
                    };
                    if select(&mut entry) {
                        self.value(kind, entry, on_item)?;
                    } else if read_value(ValueWalker::new(self.input, None), (kind, self.version))?
                        .is_none()
                    {
                        return Err(self.unknown(kind, Some(&entry.key)));
                    }
                }
            }
        }
    }

    /// Reads an auxiliary field. Returns its item, unless it is unknown or belongs to `next_key`.
    fn aux_field(&mut self, next_key: &mut RdbEntry) -> Result<Option<RdbItem>, ReadError> {
        Ok(match str::from_utf8(&self.text()?) {
            Ok("steadfast-setting") => Some(RdbItem::Setting(self.text()?)),
            Ok("steadfast-user") => Some(RdbItem::User(self.text()?)),
            Ok("steadfast-definition") => Some(RdbItem::Definition(self.text()?)),
            Ok("repl-stream-db") => {
                Some(self.text()?).filter(|db| db != b"0").map(RdbItem::StreamDatabase)
            }
            Ok(SHARD) => {
                let shard = ShardSlots::decode(&self.text()?).map(Box::new);
                Some(RdbItem::Shard(shard.ok_or_else(|| self.input.damaged("invalid slots"))?))
            }
            Ok(FENCING_TOKEN) => Some(RdbItem::FencingToken(self.text()?)),
            Ok(FENCING_LEAD) => {
                parse_int(&self.text()?).map(i64::unsigned_abs).map(RdbItem::FencingLead)
            }
            Ok(DATA_LIMIT) => {
                parse_int(&self.text()?).map(i64::unsigned_abs).map(RdbItem::DataLimit)
            }
            Ok(UNFINISHED_INDEX) => self.text().map(|_| Some(RdbItem::UnfinishedIndex))?,
            Ok(OMITTED_PASSWORD) => self.text().map(|_| Some(RdbItem::OmittedPassword))?,
            Ok(COMPRESSED) => {
                next_key.compresses = Some(true);
                self.skipping().string().map(|()| None)?
            }
            Ok(ROLE) => {
                next_key.role = self.text()?.first().copied().unwrap_or(0);
                None
            }
            _ => self.skipping().string().map(|()| None)?,
        })
    }

    /// Reads the value of `entry`, whose type byte was already consumed.
    fn value(&mut self, kind: u8, entry: RdbEntry, on_item: OnItem<'_>) -> Result<(), ReadError> {
        /// Most values fit into this without another allocation.
        const TYPICAL_BYTES: usize = 128;
        let mut next_part = ValuePart::First;
        let mut on_part = |payload, decoded_bytes| {
            let part = std::mem::replace(&mut next_part, ValuePart::Middle);
            on_item(RdbItem::Key(RdbEntry { payload, decoded_bytes, part, ..entry.clone() }))
        };
        let mut walker = ValueWalker::new(self.input, Some(Vec::with_capacity(TYPICAL_BYTES)));
        walker.splitter = Some(Splitter::new(&mut on_part));
        let value = read_value(walker, (kind, self.version))?;
        let value = value.ok_or_else(|| self.unknown(kind, Some(&entry.key)))?;
        let ConvertedValue { kind, payload, decoded_bytes, has_lost_producers } = value;
        let part = if next_part.is_first() { ValuePart::Whole } else { ValuePart::Last };
        match kind {
            RdbValueKind::Supported if part.is_first() && is_empty_collection(&payload) => {}
            RdbValueKind::Supported => {
                on_item(RdbItem::Key(RdbEntry { payload, decoded_bytes, part, ..entry }))?;
            }
            kind => on_item(RdbItem::Unsupported { db: entry.db, key: entry.key, kind })?,
        }
        if has_lost_producers {
            on_item(RdbItem::Skipped(LOST_PRODUCERS.to_owned()))?;
        }
        Ok(())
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
        ValueWalker::new(self.input, None)
    }

    /// Reads a string, decoding it if it is compressed or stored as an integer.
    fn text(&mut self) -> Result<Vec<u8>, ReadError> {
        self.skipping().text()
    }
}

/// Returns whether a payload is an empty collection. Old Redis releases wrote such values because
/// of bugs, and Redis skips them on load.
fn is_empty_collection(payload: &[u8]) -> bool {
    matches!(
        payload,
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
        let result = RdbReader::new(&mut input).and_then(|reader| {
            reader.read_all::<ReadError>(&mut |item| {
                items.push(item);
                Ok(())
            })
        });
        (items, result.err())
    }

    /// Each key has its database, its expiry and its value.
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
