//! RDB files key by key, as Redis up to 8.8 and Valkey up to 9.1 write them. Holds one value at a time. What is behind the file is left:
//! an append-only file may go on there, or a connection.

use std::collections::BTreeMap;
use std::io::Read;

use steadfast_core::rdb::FOOTER_BYTES;

use super::convert::read_value;
use super::input::{Input, ReadError};
use super::value::{Kind, Walk, module_name};
use super::version::Version;

/// The auxiliary field with the highest fencing token that the writing node had issued.
pub(super) const FENCING_TOKEN: &str = "steadfast-fencing-token";
/// The auxiliary field that marks a file which a node has written under `dbfilename`.
pub(super) const SAVE_MARKER: &str = "steadfast-save";

/// Bytes of a key that an error quotes.
const KEY_BYTES_SHOWN: usize = 60;

/// What stands between values.
pub(super) mod opcode {
    /// Opcodes count down from 255. No value type is this high.
    pub(in crate::redis_format) const FIRST: u8 = 200;
    /// Of Redis only.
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

/// How much a key was used, as the policy of its server counted it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Usage {
    /// Seconds since it was last used.
    Idle(u64),
    /// Redis's logarithmic counter.
    Frequency(u8),
}

/// A key and its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Its database.
    pub db: u64,
    /// Its name.
    pub key: Vec<u8>,
    /// When it ends, in milliseconds of Unix time.
    pub expires_at: Option<u64>,
    /// How much it was used, if that was written down.
    pub usage: Option<Usage>,
    /// The value, as RESTORE takes it.
    pub payload: Vec<u8>,
}

/// What a file holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Item {
    /// A key.
    Key(Entry),
    /// One whose type there is not here.
    Foreign {
        /// Its database.
        db: u64,
        /// Its name.
        key: Vec<u8>,
        /// What it is.
        kind: Kind,
    },
    /// A library of functions: its text.
    Library(Vec<u8>),
    /// A description of metadata that was skipped. All keys and values can be loaded without it.
    Skipped(String),
    /// The highest fencing token that the node which wrote the file had issued, in decimal digits.
    FencingToken(Vec<u8>),
    /// A setting that the nodes share whose backup this is: its name, a space, its value.
    Setting(Vec<u8>),
    /// A user of theirs, as ACL LIST shows it.
    User(Vec<u8>),
}

/// What a file says of itself at its beginning, by name.
pub(super) fn head<R: Read>(input: &mut Input<R>) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut facts = BTreeMap::new();
    let Ok(mut reader) = RdbReader::new(input) else { return facts };
    while let Ok(opcode::AUX) = reader.input.byte() {
        let (Ok(name), Ok(value)) = (reader.text(), reader.text()) else { break };
        facts.insert(name, value);
    }
    facts
}

/// Whether a node has written this file with SAVE, BGSAVE or a `save` rule.
pub(crate) fn is_from_save(file: impl Read) -> bool {
    head(&mut Input::new(file, 0)).contains_key(SAVE_MARKER.as_bytes())
}

/// A file that is being read.
pub struct RdbReader<'a, R> {
    input: &'a mut Input<R>,
    version: Version,
    db: u64,
    /// Metadata of the last key that was skipped and has not been reported.
    skipped: Option<&'static str>,
}

impl<'a, R: Read> RdbReader<'a, R> {
    /// Reads the head.
    ///
    /// # Errors
    /// It is no RDB file.
    pub fn new(input: &'a mut Input<R>) -> Result<Self, ReadError> {
        input.begin_sum();
        let version = Version::of_file(&input.array()?);
        let version = version.ok_or_else(|| input.damaged("this is no RDB file"))?;
        Ok(Self { input, version, db: 0, skipped: None })
    }

    /// The place of the next byte.
    pub const fn at(&self) -> u64 {
        self.input.at()
    }

    /// The next item; none at the end, once the checksum was found right.
    ///
    /// # Errors
    /// See `ReadError`.
    pub fn next_item(&mut self) -> Result<Option<Item>, ReadError> {
        if let Some(what) = self.skipped.take() {
            return Ok(Some(Item::Skipped(what.to_owned())));
        }
        let (mut expires_at, mut usage) = (None, None);
        let is_redis_8 = self.version.is_newer_than_restore() && !self.version.is_valkey();
        loop {
            match self.input.byte()? {
                opcode::EXPIRES_MS => {
                    // As in Redis, -1 stands for no deadline, and any other negative one has passed.
                    let at = i64::from_le_bytes(self.input.array()?);
                    expires_at = (at != -1).then(|| at.max(0).unsigned_abs());
                }
                opcode::EXPIRES => {
                    let seconds = u32::from_le_bytes(self.input.array()?);
                    expires_at = Some(u64::from(seconds) * 1000);
                }
                opcode::FREQ => usage = Some(Usage::Frequency(self.input.byte()?)),
                opcode::IDLE => usage = Some(Usage::Idle(self.skipping().count()?)),
                opcode::SELECT_DB => self.db = self.skipping().count()?,
                opcode::RESIZE_DB => {
                    self.skipping().count()?;
                    self.skipping().count()?;
                }
                opcode::SLOT_INFO => {
                    (0..3).try_for_each(|_| self.skipping().count().map(drop))?;
                }
                opcode::AUX => match &*self.text()? {
                    b"steadfast-setting" => return self.text().map(Item::Setting).map(Some),
                    b"steadfast-user" => return self.text().map(Item::User).map(Some),
                    name if name == FENCING_TOKEN.as_bytes() => {
                        return self.text().map(Item::FencingToken).map(Some);
                    }
                    _ => self.skipping().string()?,
                },
                opcode::MODULE_AUX => {
                    let name = module_name(self.skipping().count()?);
                    self.skipping().count()?;
                    self.skipping().count()?;
                    self.skipping().module_parts()?;
                    return Ok(Some(Item::Skipped(format!("data of the module {name}"))));
                }
                opcode::KEY_METADATA if is_redis_8 => {
                    self.skipping().each(|walk| walk.skip(4).and_then(|()| walk.module_parts()))?;
                    self.skipped = Some("metadata that modules have attached to keys");
                }
                opcode::FUNCTION => return self.text().map(Item::Library).map(Some),
                opcode::END => return self.end().map(|()| None),
                kind @ opcode::FIRST.. => return Err(self.unknown(kind, None)),
                kind => match self.key(kind, expires_at.take(), usage.take())? {
                    Item::Key(entry) if is_empty_collection(&entry.payload) => {}
                    item => return Ok(Some(item)),
                },
            }
        }
    }

    fn key(
        &mut self,
        kind: u8,
        expires_at: Option<u64>,
        usage: Option<Usage>,
    ) -> Result<Item, ReadError> {
        let (db, key) = (self.db, self.text()?);
        let value = read_value(&mut *self.input, (kind, self.version))?;
        let value = value.ok_or_else(|| self.unknown(kind, Some(&key)))?;
        if value.has_lost_producers {
            self.skipped = Some("the IDs that streams remember for XADD IDMP");
        }
        Ok(match value.kind {
            Kind::Known => Item::Key(Entry { db, key, expires_at, usage, payload: value.payload }),
            kind => Item::Foreign { db, key, kind },
        })
    }

    /// The error for a value type or an opcode whose end can't be found. Only in a version whose types are all known does it prove damage.
    fn unknown(&self, kind: u8, key: Option<&[u8]>) -> ReadError {
        let name = match (kind, self.version.is_valkey()) {
            (6, _) => "a value of a module from before Redis 4.0",
            (246, _) => "a function from a release candidate of Redis 7.0",
            (23, true) => "a path hash",
            (243, true) => "an unfinished slot migration",
            _ if !self.version.is_newer_than_restore() => {
                return self.input.damaged(format!("there is no type {kind} of values"));
            }
            (29..=32 | 242, false) => "hash templates",
            _ if key.is_some() => "a value",
            _ => "a record",
        };
        let place = key.map_or_else(String::new, |key| {
            let shown = key.get(..KEY_BYTES_SHOWN).unwrap_or(key).escape_ascii();
            format!(", which is at key `{shown}` in database {}", self.db)
        });
        ReadError::Unsupported(format!("{name} (type {kind} of {}){place}", self.version))
    }

    fn end(&mut self) -> Result<(), ReadError> {
        if !self.version.has_checksum() {
            return Ok(());
        }
        let found = self.input.sum();
        let written = u64::from_le_bytes(self.input.array()?);
        // 0 is written where checksums are switched off.
        if written == 0 || written == found {
            return Ok(());
        }
        Err(self.input.damaged("its checksum does not match: some of it is not what was written"))
    }

    fn skipping(&mut self) -> Walk<'_, R> {
        Walk { input: &mut *self.input, kept: None }
    }

    /// A string as such. It may be packed.
    fn text(&mut self) -> Result<Vec<u8>, ReadError> {
        self.skipping().text()
    }
}

/// Whether a payload is a collection without elements. Bugs of old Redis releases have written some, and Redis skips them when it loads.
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

    /// What Redis 7.0.15 has written: a key of each type and form, functions, a stream with a group.
    const FILE: &[u8] = include_bytes!("../../tests/redis-7.0/all.rdb");

    /// What a file holds, and what is wrong with it.
    fn read(file: &[u8]) -> (Vec<Item>, Option<ReadError>) {
        let mut input = Input::new(file, 0);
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

    /// Each key comes with its database, its deadline and a value as DUMP has it; what there is not here comes with its name.
    #[test]
    fn every_key_is_found() {
        let (items, error) = read(FILE);
        assert!(error.is_none(), "{error:?}");
        assert!(
            matches!(&items[0], Item::Library(text) if text.starts_with(b"#!lua name=mylib\n"))
        );
        let mut keys = Vec::new();
        for item in &items[1..] {
            let Item::Key(entry) = item else { panic!("{item:?}") };
            let key = str::from_utf8(&entry.key).expect("it is");
            keys.push((entry.db, key, entry.payload[0]));
            let ends = (entry.key == b"ends").then_some(4_102_444_800_000);
            assert_eq!(entry.expires_at, ends);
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

    /// A file that was cut, or changed anywhere, is never taken for whole.
    #[test]
    fn damage_is_found() {
        for cut in 0..FILE.len() {
            assert!(matches!(read(&FILE[..cut]).1, Some(ReadError::Ended { .. })), "{cut}");
            let mut changed = FILE.to_vec();
            changed[cut] ^= 1;
            assert!(read(&changed).1.is_some(), "{cut}");
        }
    }

    /// What Redis 7.4 and modules write beside that: sizes of slots, how much a key was used, values in parts that name themselves.
    #[test]
    fn parts_of_other_versions_are_followed() {
        let id = (1_u64 << 10 | 3).to_be_bytes();
        let mut file = b"REDIS0012\xf4\x01\x02\x00\xf7\x81".to_vec();
        file.extend(id);
        file.extend(b"\x02\x01\x05\x01x\x03abcd\x00"); // a module's own data: a string and a float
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
            .filter_map(|item| if let Item::Key(entry) = item { entry.usage } else { None })
            .collect();
        assert_eq!(usages, [Usage::Idle(9), Usage::Frequency(7)]);
        assert_eq!(items[0], Item::Skipped("data of the module AAAAAAAAB".to_owned()));
        let kind = Kind::Module("AAAAAAAAB".to_owned());
        assert_eq!(items[3], Item::Foreign { db: 0, key: b"m".to_vec(), kind });
    }
}
