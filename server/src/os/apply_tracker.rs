//! Records which request the event loop is applying, so that the request can be identified if the
//! event loop gets stuck or the process dies.
//!
//! The record consists of a few atomic words, which the watchdog thread reads. During log replay,
//! the words are stored in a memory-mapped file in the data directory. The kernel preserves the
//! file's contents when the process is killed, so the last request can be identified after a
//! restart.
#![allow(unsafe_code)] // maps a file into memory

use std::cell::Cell;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fmt, ptr};

use rustix::mm::{MapFlags, ProtFlags, mmap};
use steadfast_core::acl::DEFAULT;
use steadfast_core::entry::{Principal, Request, name};
use steadfast_core::machine::StateMachine;

use crate::ports::Observer;
use crate::private_files::private_file;

/// The name of the mapped file. The file exists only during replay, or after the process has died
/// during replay.
pub(super) const FILE_NAME: &str = "replay-position";
/// The minimum free disk space required to map the file. On a full copy-on-write file system,
/// writing to the mapping would raise SIGBUS.
const FREE_BYTES_MIN: u64 = 4 << 20;
/// Longer user names are truncated.
const USER_BYTES_MAX: usize = 64;

/// Positions of the words in a record. An index of 0 means that no entry is being applied.
/// Likewise, a request number of 0 means no request, and a user length of 0 means no user. The file
/// has the same layout, with each word in little-endian order.
const INDEX: usize = 0;
const REQUEST: usize = 1;
const USER_LENGTH: usize = 2;
const COMMAND: usize = 3;
const USER: usize = COMMAND + name::ENCODED_BYTES / 8;
const WORDS: usize = USER + USER_BYTES_MAX / 8;

#[repr(transparent)]
struct ApplyRecord([AtomicU64; WORDS]);

/// `IN_FILE` is the record used during replay, and `IN_MEMORY` is used afterwards. They can be
/// global because a process runs only one node.
static IN_FILE: OnceLock<&ApplyRecord> = OnceLock::new();
static IN_MEMORY: ApplyRecord = ApplyRecord([const { AtomicU64::new(0) }; WORDS]);

impl ApplyRecord {
    /// Creates an empty record in a new file. The mapping lasts until the process ends.
    fn create(dir: &Path) -> io::Result<&'static Self> {
        let disk = rustix::fs::statvfs(dir)?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_BYTES_MIN {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let mut file = private_file().read(true).create_new(true).open(dir.join(FILE_NAME))?;
        file.write_all(&[0; 8 * WORDS])?;
        let access = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: the kernel chooses an unused, page-aligned address, and the mapping is never
        // removed. The file is new and long enough, and the directory's lock keeps other nodes from
        // changing it. Any bytes are valid as atomic integers.
        let record = unsafe {
            let address = mmap(ptr::null_mut(), 8 * WORDS, access, MapFlags::SHARED, &file, 0)?;
            &*address.cast::<Self>()
        };
        Ok(record)
    }

    #[inline]
    fn set(&self, word: usize, value: u64) {
        self.0[word].store(value.to_le(), Ordering::Release);
    }

    #[inline]
    fn set_bytes(&self, first_word: usize, bytes: &[u8]) {
        for (word, bytes) in (first_word..).zip(bytes.as_chunks().0) {
            self.set(word, u64::from_le_bytes(*bytes));
        }
    }

    #[inline(never)]
    fn set_user(&self, user: &[u8]) {
        let (mut padded, length) = ([0; USER_BYTES_MAX], user.len().min(USER_BYTES_MAX));
        padded[..length].copy_from_slice(&user[..length]);
        self.set_bytes(USER, &padded);
        self.set(USER_LENGTH, length as u64);
    }

    fn position(&self) -> Option<ApplyPosition> {
        let words = self.0.iter().map(|word| u64::from_le(word.load(Ordering::Acquire)));
        ApplyPosition::decode(&words.flat_map(u64::to_le_bytes).collect::<Vec<_>>())
    }
}

/// An entry that is being applied, and the request in it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ApplyPosition {
    pub(super) index: u64,
    /// `None` between the requests of an entry.
    request: Option<RunningRequest>,
}

#[derive(Debug, PartialEq, Eq)]
struct RunningRequest {
    /// The 1-based position of the request across all batches of the entry, as expected by
    /// `steadfast recover --skip`.
    number: u64,
    command: Vec<u8>,
    user: Vec<u8>,
}

impl ApplyPosition {
    /// The current position of this process's event loop, or `None` if it is not applying an entry.
    pub(super) fn current() -> Option<Self> {
        IN_FILE.get().and_then(|record| record.position()).or_else(|| IN_MEMORY.position())
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let from = |word: usize| bytes.get(8 * word..);
        let number = |word| Some(u64::from_le_bytes(*from(word)?.first_chunk()?));
        let user = from(USER)?.get(..usize::try_from(number(USER_LENGTH)?).ok()?)?;
        let request = RunningRequest {
            number: number(REQUEST)?,
            command: name::decode(from(COMMAND)?.first_chunk()?).to_ascii_uppercase(),
            user: if user.is_empty() { DEFAULT } else { user }.to_vec(),
        };
        let index = number(INDEX).filter(|index| *index > 0)?;
        Some(Self { index, request: Some(request).filter(|request| request.number > 0) })
    }

    /// Returns instructions for dropping this request from the data directory `dir`, including a
    /// description of what would be lost.
    pub(super) fn how_to_skip(&self, dir: &Path) -> String {
        let (target, lost) = match &self.request {
            Some(request) => (
                format!("{}:{}", self.index, request.number),
                "this request, which may have been acknowledged",
            ),
            None => (
                self.index.to_string(),
                "all requests of this entry, which may have been acknowledged",
            ),
        };
        format!(
            "stop the node and run `steadfast recover --dir {} --output NEW_DIR --skip {target} \
             --accept-loss`. That writes a new data directory without {lost}. In a cluster, stop \
             ALL nodes and give a --dir for each, or any writes that this node is missing will be \
             lost (docs/disaster-recovery.md).",
            dir.display()
        )
    }
}

impl fmt::Display for ApplyPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "log entry {}", self.index)?;
        let Some(RunningRequest { number, command, user }) = &self.request else { return Ok(()) };
        write!(f, " (request {number}, command {}, ", command.escape_ascii())?;
        if user == Principal::INTERNAL.user {
            f.write_str("sent by the node itself)")
        } else {
            write!(f, "user {})", user.escape_ascii())
        }
    }
}

/// The production [`Observer`]. It keeps the record up to date, and reports a record left by a
/// previous process.
pub struct ApplyTracker {
    /// `None` on a node without persistence, which has no log to replay.
    dir: Option<PathBuf>,
    record: Cell<&'static ApplyRecord>,
    /// The number of requests in the current entry that have started.
    requests: Cell<u64>,
    /// The entry at which the previous process died. Cleared once this process has applied that
    /// entry.
    died_at: Cell<Option<u64>>,
}

impl ApplyTracker {
    /// Creates a tracker for the data directory `dir`, or for a node without persistence.
    pub fn new(dir: Option<&str>) -> Self {
        Self {
            dir: dir.map(PathBuf::from),
            record: Cell::new(&IN_MEMORY),
            requests: Cell::new(0),
            died_at: Cell::new(None),
        }
    }

    /// Stops recording to the file and removes it, unless an entry was left unfinished.
    pub fn end_replay(&self) {
        let record = self.record.replace(&IN_MEMORY);
        if !ptr::eq(record, &raw const IN_MEMORY) && record.position().is_none() {
            self.remove_file();
        }
    }

    fn remove_file(&self) {
        let Some(dir) = &self.dir else { return };
        // if removal fails, `ApplyRecord::create` fails too, and that error is logged
        let _ = fs::remove_file(dir.join(FILE_NAME));
    }
}

impl Observer for ApplyTracker {
    fn opened(&self, _incarnation: u64) {
        let Some(dir) = &self.dir else { return };
        if let Some(position) =
            fs::read(dir.join(FILE_NAME)).ok().and_then(|bytes| ApplyPosition::decode(&bytes))
        {
            tracing::warn!(
                "the previous start ended while replaying {position}. If the node simply happened \
                 to be stopped or killed then, nothing is wrong and nothing was lost. No action \
                 is needed: the entry will be replayed now. Act only if every start fails at this \
                 same entry. If the node runs out of memory, first try giving it more. As a last \
                 resort, {}",
                position.how_to_skip(dir)
            );
            self.died_at.set(Some(position.index));
        }
        self.remove_file();
        match ApplyRecord::create(dir) {
            Ok(record) => self.record.set(IN_FILE.get_or_init(|| record)),
            Err(error) => {
                self.remove_file();
                tracing::warn!(
                    "cannot create {}: {error}. The node starts anyway, but if it dies while replaying the log, the next start can't name \
                     the entry.",
                    dir.join(FILE_NAME).display()
                );
            }
        }
    }

    fn applying(&self, index: u64) {
        self.requests.set(0);
        self.record.get().set(INDEX, index);
    }

    fn running(&self, request: Option<&Request<'_>>) {
        let record = self.record.get();
        let Some(request) = request else { return record.set(REQUEST, 0) };
        self.requests.set(self.requests.get() + 1);
        record.set(REQUEST, self.requests.get());
        record.set_bytes(COMMAND, &name::encode(request));
        match &request.principal {
            None => record.set(USER_LENGTH, 0),
            Some(principal) => record.set_user(principal.user),
        }
    }

    fn applied(&self, index: u64, _term: u64, _payload: &[u8], _machine: &StateMachine) {
        self.record.get().set(INDEX, 0);
        if let Some(died_at) = self.died_at.get().filter(|died_at| *died_at <= index) {
            self.died_at.set(None);
            tracing::warn!("the replay got past log entry {died_at} this time: do not skip it");
        }
    }

    fn serving(&self) {
        self.end_replay();
    }
}
