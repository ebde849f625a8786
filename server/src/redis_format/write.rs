//! Writes RDB files that Redis can load. Values use their DUMP encoding, so there is only one
//! serializer for them.

use steadfast_core::acl::Users;
use steadfast_core::base::quoting::quoted;

use steadfast_core::rdb::{FieldTtlFormat, crc64, put_length};
use steadfast_core::snapshot::DumpedKey;
use steadfast_core::state::Replicated;

use super::rdb::{
    CLUSTER, COMPRESSED, DATA_LIMIT, FENCING_LEAD, FENCING_TOKEN, OMITTED_PASSWORD, ROLE,
    SAVE_MARKER, SHARD, UNFINISHED_INDEX, opcode,
};
use super::shard::ShardSlots;

/// The RDB type of a hash with field TTLs.
const HASH_WITH_FIELD_TTL: u8 = 24;

/// The definition of a user, as it appears in an ACL file, in ACL LIST and in a backup.
pub(crate) fn acl_line(name: &[u8], rules: &[Vec<u8>]) -> Vec<u8> {
    [&b"user "[..], name, b" ", &rules.join(&b' ')].concat()
}

/// The servers that can load a file. Hashes with field TTLs need either Redis 7.4 or Valkey 9, and
/// the header must declare the version up front.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RdbCompatibility {
    /// Redis 7.0 and later, and Valkey.
    Redis70,
    /// Redis 7.4 and later.
    Redis74,
    /// Valkey 9.0 and later.
    Valkey90,
}

impl RdbCompatibility {
    /// Returns the oldest Redis release that can load this state.
    pub fn of(state: &Replicated) -> Self {
        if state.has_field_ttls() { Self::Redis74 } else { Self::Redis70 }
    }

    /// Returns the compatibility with which Valkey can load the same data.
    #[must_use]
    pub const fn for_valkey(self) -> Self {
        if matches!(self, Self::Redis70) { self } else { Self::Valkey90 }
    }

    const fn header(self) -> &'static [u8] {
        match self {
            Self::Redis70 => b"REDIS0010",
            Self::Redis74 => b"REDIS0012",
            Self::Valkey90 => b"VALKEY080",
        }
    }

    pub(super) const fn field_ttl_format(self) -> FieldTtlFormat {
        if matches!(self, Self::Valkey90) { FieldTtlFormat::Valkey } else { FieldTtlFormat::Redis }
    }
}

/// The purpose of an RDB file, which determines what it holds besides keys, functions, queue rules,
/// feeds, index definitions and the highest fencing token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RdbFileKind {
    /// The file `dbfilename`. As in Redis, it has no users or settings, so loading it never
    /// restores a revoked password.
    Save,
    /// A backup or an export, with the ACL users and replicated settings. Redis ignores them, and
    /// `steadfast restore` reads them.
    Backup,
}

/// A streaming writer for an RDB file.
#[derive(Debug)]
pub struct RdbWriter {
    compatibility: RdbCompatibility,
    /// The CRC-64 of the bytes written so far.
    checksum: u64,
    /// The currently selected database.
    db: Option<usize>,
    /// The number of keys written.
    pub keys: u64,
}

impl RdbWriter {
    /// Creates a writer and appends the header to `out`. `now_ms` is the creation time, in Unix
    /// milliseconds.
    pub fn new(compatibility: RdbCompatibility, now_ms: u64, out: &mut Vec<u8>) -> Self {
        let mut writer = Self { compatibility, checksum: 0, db: None, keys: 0 };
        writer.put(compatibility.header(), out);
        let seconds = (now_ms / 1000).to_string();
        for (name, value) in [("redis-ver", "7.4.0"), ("redis-bits", "64"), ("ctime", &seconds)] {
            writer.aux_field(name, value.as_bytes(), out);
        }
        writer
    }

    /// Writes the header and all of the state except its keys.
    pub(super) fn for_state(
        state: &Replicated,
        kind: RdbFileKind,
        compatibility: RdbCompatibility,
        out: &mut Vec<u8>,
    ) -> Self {
        let mut file = Self::new(compatibility, state.last_stamp().wall_ms(), out);
        file.aux_field(CLUSTER, format!("{:032x}", state.cluster_id()).as_bytes(), out);
        file.aux_field(FENCING_TOKEN, state.revision().to_string().as_bytes(), out);
        if state.revision_lead() > 0 {
            file.aux_field(FENCING_LEAD, state.revision_lead().to_string().as_bytes(), out);
        }
        if let Some(layout) = state.shard() {
            file.aux_field(SHARD, ShardSlots::of(layout).encode().as_bytes(), out);
        }
        match kind {
            RdbFileKind::Save => file.aux_field(SAVE_MARKER, b"yes", out),
            RdbFileKind::Backup => file.metadata(state, out),
        }
        if let Some(bytes) = state.configured_limit() {
            file.aux_field(DATA_LIMIT, bytes.to_string().as_bytes(), out);
        }
        if state.has_unfinished_index() {
            file.aux_field(UNFINISHED_INDEX, b"yes", out);
        }
        for (db, command) in state.definitions() {
            let mut line = vec![db.to_string().into_bytes()];
            line.extend(command.iter().map(|arg| quoted(arg)));
            file.aux_field("steadfast-definition", &line.join(&b' '), out);
        }
        state.libraries().for_each(|library| file.library(library, out));
        file
    }

    fn metadata(&mut self, state: &Replicated, out: &mut Vec<u8>) {
        for (name, value) in state.settings().all_at(state.level()) {
            self.aux_field("steadfast-setting", format!("{name} {value}").as_bytes(), out);
        }
        // As in Redis, a password that was set only with `requirepass` is not copied to another
        // server along with the data.
        let has_users = !state.users().have_only_requirepass();
        if !has_users && *state.users() != Users::default() {
            self.aux_field(OMITTED_PASSWORD, b"yes", out);
        }
        for (name, user) in state.users().iter().filter(|_| has_users) {
            self.aux_field("steadfast-user", &acl_line(name, &user.rules()), out);
        }
    }

    /// Writes raw bytes.
    pub(super) fn put(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        self.checksum = crc64(self.checksum, bytes);
        out.extend_from_slice(bytes);
    }

    fn length(&mut self, length: usize, out: &mut Vec<u8>) {
        let start = out.len();
        put_length(out, length as u64);
        self.checksum = crc64(self.checksum, &out[start..]);
    }

    fn string(&mut self, text: &[u8], out: &mut Vec<u8>) {
        self.length(text.len(), out);
        self.put(text, out);
    }

    /// Writes an auxiliary field. Readers skip fields with unknown names.
    pub(crate) fn aux_field(&mut self, name: &str, value: &[u8], out: &mut Vec<u8>) {
        self.put(&[opcode::AUX], out);
        self.string(name.as_bytes(), out);
        self.string(value, out);
    }

    /// Writes a function library. Libraries must precede all keys.
    pub(crate) fn library(&mut self, text: &[u8], out: &mut Vec<u8>) {
        self.put(&[opcode::FUNCTION], out);
        self.string(text, out);
    }

    /// Writes function libraries that are in the format of FUNCTION DUMP.
    pub fn libraries(&mut self, dumped: &[u8], out: &mut Vec<u8>) {
        self.put(dumped, out);
    }

    /// Selects the database for the following keys.
    fn select(&mut self, db: usize, out: &mut Vec<u8>) {
        if self.db != Some(db) {
            self.db = Some(db);
            self.put(&[opcode::SELECT_DB], out);
            self.length(db, out);
        }
    }

    /// Writes a key with its whole value or the first part of it. Returns false and writes nothing
    /// if the value needs `RdbCompatibility::Redis74`. A load compresses it again if it `was_compressed`.
    pub fn key(&mut self, key: &DumpedKey, was_compressed: bool, out: &mut Vec<u8>) -> bool {
        let Some((&kind, value)) = key.payload.split_first() else { return true };
        if kind == HASH_WITH_FIELD_TTL && self.compatibility == RdbCompatibility::Redis70 {
            return false;
        }
        self.select(key.db, out);
        if key.role != 0 {
            self.aux_field(ROLE, &[key.role], out);
        }
        if was_compressed {
            self.aux_field(COMPRESSED, b"", out);
        }
        // The checksum is fastest on long input.
        let start = out.len();
        if let Some(at) = key.expires_at {
            out.push(opcode::EXPIRES_MS);
            out.extend_from_slice(&at.to_le_bytes());
        }
        out.push(kind);
        put_length(out, key.key.len() as u64);
        out.extend_from_slice(&key.key);
        out.extend_from_slice(value);
        self.checksum = crc64(self.checksum, &out[start..]);
        self.keys += 1;
        true
    }

    /// Writes the end marker and the checksum.
    pub fn end(&mut self, out: &mut Vec<u8>) {
        self.put(&[opcode::END], out);
        out.extend_from_slice(&self.checksum.to_le_bytes());
    }
}
