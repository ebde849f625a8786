//! An RDB file that Redis loads, as it is written: keys go in, bytes come out. Each value has the form that DUMP gives it, so there is one
//! way in which values are written.

use std::io::{self, Write};

use steadfast_core::base::reply::Reply;
use steadfast_core::machine::{ReadOutcome, StateMachine};
use steadfast_core::rdb::{FOOTER_BYTES, crc64};
use steadfast_core::snapshot::{Dumped, DumpedPart};
use steadfast_core::state::Replicated;

use super::rdb::{FENCING_TOKEN, SAVE_MARKER, opcode};

/// What Redis 7.0 reads; and, for hashes whose fields have deadlines, what 7.4 does.
const VERSION: u16 = 10;
const VERSION_TIMED: u16 = 12;
/// The type of those hashes.
const HASH_TIMED: u8 = 24;
const KEYS_AT_ONCE: &[u8] = b"1000";

/// The definition of a user, as it appears in an ACL file, in ACL LIST and in a backup.
pub(crate) fn acl_line(name: &[u8], rules: &[Vec<u8>]) -> Vec<u8> {
    [&b"user "[..], name, b" ", &rules.join(&b' ')].concat()
}

/// Whether a state has hashes that Redis reads from 7.4 on, and a file must say so at its beginning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reads {
    /// Redis 7.0 and later.
    Redis70,
    /// Redis 7.4 and later.
    Redis74,
}

impl Reads {
    /// The oldest Redis that can load this state.
    pub fn of(state: &StateMachine) -> Self {
        let is_plain = state.databases_in_use().all(|db| state.database_stats(db).subexpiry == 0);
        if is_plain { Self::Redis70 } else { Self::Redis74 }
    }
}

/// What an RDB file is written for, which decides what it holds beside keys, functions and the highest fencing token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileKind {
    /// The file `dbfilename`. Like Redis's it has no users and no settings, so loading it never brings back a revoked password.
    Save,
    /// A backup or an export, with the ACL users and shared settings. Redis ignores them, and `steadfast restore` reads them.
    Backup,
}

/// See the file's head.
#[derive(Debug)]
pub struct RdbWriter {
    reads: Reads,
    /// The checksum of what was written.
    sum: u64,
    /// The database that the next key is in.
    db: Option<usize>,
    /// How many keys were written.
    pub keys: u64,
}

impl RdbWriter {
    /// Writes the head into `out`, as of a time in milliseconds.
    pub fn new(reads: Reads, now_ms: u64, out: &mut Vec<u8>) -> Self {
        let mut writer = Self { reads, sum: 0, db: None, keys: 0 };
        let version = if reads == Reads::Redis70 { VERSION } else { VERSION_TIMED };
        writer.put(format!("REDIS{version:04}").as_bytes(), out);
        let seconds = (now_ms / 1000).to_string();
        for (name, value) in [("redis-ver", "7.4.0"), ("redis-bits", "64"), ("ctime", &seconds)] {
            writer.fact(name, value.as_bytes(), out);
        }
        writer
    }

    /// Writes the head and everything in a state apart from its keys.
    pub(super) fn for_state(
        state: &Replicated,
        kind: FileKind,
        reads: Reads,
        out: &mut Vec<u8>,
    ) -> Self {
        let mut file = Self::new(reads, state.last_stamp().wall_ms(), out);
        file.fact(FENCING_TOKEN, state.revision().to_string().as_bytes(), out);
        match kind {
            FileKind::Save => file.fact(SAVE_MARKER, b"yes", out),
            FileKind::Backup => file.settings_and_users(state, out),
        }
        state.libraries().for_each(|library| file.library(library, out));
        file
    }

    fn settings_and_users(&mut self, state: &Replicated, out: &mut Vec<u8>) {
        for (name, value) in state.settings().all() {
            self.fact("steadfast-setting", format!("{name} {value}").as_bytes(), out);
        }
        // As with Redis, `requirepass` alone does not follow the data to another server.
        let has_users = !state.users().have_only_requirepass();
        for (name, user) in state.users().iter().filter(|_| has_users) {
            self.fact("steadfast-user", &acl_line(name, &user.rules()), out);
        }
    }

    /// Writes bytes as they are.
    pub(super) fn put(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        self.sum = crc64(self.sum, bytes);
        out.extend_from_slice(bytes);
    }

    fn length(&mut self, length: usize, out: &mut Vec<u8>) {
        match length {
            0..0x40 => self.put(&[length as u8], out),
            0x40..0x4000 => self.put(&[0x40 | (length >> 8) as u8, length as u8], out),
            _ => {
                self.put(&[0x81], out);
                self.put(&(length as u64).to_be_bytes(), out);
            }
        }
    }

    fn string(&mut self, text: &[u8], out: &mut Vec<u8>) {
        self.length(text.len(), out);
        self.put(text, out);
    }

    /// Something that is said of the state. Who does not know its name passes over it.
    pub(crate) fn fact(&mut self, name: &str, value: &[u8], out: &mut Vec<u8>) {
        self.put(&[opcode::AUX], out);
        self.string(name.as_bytes(), out);
        self.string(value, out);
    }

    /// A library of functions. They stand in front of all keys.
    pub(crate) fn library(&mut self, text: &[u8], out: &mut Vec<u8>) {
        self.put(&[opcode::FUNCTION], out);
        self.string(text, out);
    }

    /// Several, as FUNCTION DUMP has them.
    pub fn libraries(&mut self, dumped: &[u8], out: &mut Vec<u8>) {
        self.put(dumped, out);
    }

    /// The database of the keys that follow.
    fn select(&mut self, db: usize, out: &mut Vec<u8>) {
        if self.db != Some(db) {
            self.db = Some(db);
            self.put(&[opcode::SELECT_DB], out);
            self.length(db, out);
        }
    }

    /// A key with its whole value or the first part of it. False if it would need `Reads::Redis74`, and nothing was written.
    pub fn key(&mut self, key: &Dumped, out: &mut Vec<u8>) -> bool {
        let footer_bytes = if matches!(key.part, DumpedPart::Whole) { FOOTER_BYTES } else { 0 };
        let value = key.payload.len().checked_sub(footer_bytes);
        let value = value.and_then(|end| key.payload.get(..end)?.split_first());
        let Some((&kind, value)) = value else { return true };
        if kind == HASH_TIMED && self.reads == Reads::Redis70 {
            return false;
        }
        self.select(key.db, out);
        if let Some(at) = key.expires_at {
            self.put(&[opcode::EXPIRES_MS], out);
            self.put(&at.to_le_bytes(), out);
        }
        self.put(&[kind], out);
        self.string(&key.key, out);
        self.put(value, out);
        self.keys += 1;
        true
    }

    /// Writes the end.
    pub fn end(&mut self, out: &mut Vec<u8>) {
        self.put(&[opcode::END], out);
        out.extend_from_slice(&self.sum.to_le_bytes());
    }
}

/// Writes a whole state and returns the number of keys. None if the file turns out to need `Reads::Redis74`, and has to be started again.
///
/// # Errors
/// The system's.
pub fn write_state(
    machine: &StateMachine,
    reads: Reads,
    mut out: impl Write,
) -> io::Result<Option<u64>> {
    let mut bytes = Vec::new();
    let mut file = RdbWriter::for_state(machine.state(), FileKind::Backup, reads, &mut bytes);
    for db in machine.databases_in_use() {
        let mut cursor = b"0".to_vec();
        loop {
            let found = read(machine, db, &[b"SCAN", &cursor, b"COUNT", KEYS_AT_ONCE]);
            let Reply::Array(parts) = found else { break };
            let [Reply::Bulk(next), Reply::Array(keys)] = &parts[..] else { break };
            for key in keys {
                let Reply::Bulk(key) = key else { continue };
                let Reply::Bulk(payload) = read(machine, db, &[b"DUMP", key]) else { continue };
                let expires_at = match read(machine, db, &[b"PEXPIRETIME", key]) {
                    Reply::Int(at) => u64::try_from(at).ok(),
                    _ => None,
                };
                let (key, payload) = (key.to_vec(), payload.into_owned());
                if !file.key(
                    &Dumped { db, key, expires_at, payload, part: DumpedPart::Whole },
                    &mut bytes,
                ) {
                    return Ok(None);
                }
                out.write_all(&bytes)?;
                bytes.clear();
            }
            if &**next == b"0" {
                break;
            }
            cursor = next.to_vec();
        }
    }
    file.end(&mut bytes);
    out.write_all(&bytes)?;
    out.flush()?;
    Ok(Some(file.keys))
}

/// The state as its last entry left it. What is due by then is gone.
fn read<'m>(machine: &'m StateMachine, db: usize, argv: &[&[u8]]) -> Reply<'m> {
    match machine.read(db, argv, machine.last_stamp().time, 0) {
        ReadOutcome::Reply(reply) => reply,
        ReadOutcome::AwaitStamp(_) => Reply::Nil,
    }
}
