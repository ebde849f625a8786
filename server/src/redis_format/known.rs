//! Tracks, by content, which RDB and append-only files in the data directory this node has written
//! or imported. At startup, this reveals whether an operator has placed another `dump.rdb` there
//! (`start/conflict.rs`).
//!
//! The list is the text file `redis-files`, with one line per file: `status length checksum name`.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use steadfast_core::rdb::crc64;

use super::discovery::RedisFileNames;
use super::guard;
use super::version::RdbVersion;
use crate::private_files::private_file;

const LIST_FILE: &str = "redis-files";
/// The number of bytes fingerprinted at each end of an append-only file. This is enough because the
/// file is only ever appended to.
const END_BYTES: usize = 4096;
/// The prefixes of the node's own file names. None of those names contains `.rdb`.
const RESERVED_PREFIXES: &[&str] = &[
    "console-token",
    "end-of-log",
    "import-under-way",
    "lock",
    "log-",
    "meta",
    "origin",
    LIST_FILE,
    "apply-position",
    "reserve",
    "snapshot-",
    "spare",
];
/// The storage layer treats every file with one of these prefixes as its own.
const ALWAYS_RESERVED_PREFIXES: [&str; 4] = ["adopted-", "damaged-", "history-", "replaced-"];

/// Returns whether a node could mistake a file of this name for one of its own, and overwrite or
/// delete it.
pub fn is_reserved_name(name: &str) -> bool {
    let extension = Path::new(name).extension().unwrap_or_default();
    let has_prefix = |prefixes: &[&str]| prefixes.iter().any(|prefix| name.starts_with(*prefix));
    extension == "part"
        || has_prefix(&ALWAYS_RESERVED_PREFIXES)
        || has_prefix(RESERVED_PREFIXES) && !name.contains(".rdb")
}

/// Returns whether a node creates a file with this name, and keeps it across a restart.
pub fn is_node_file(name: &str) -> bool {
    let name = name.trim_end_matches(".new");
    let is_numbered = name.rsplit_once('-').is_some_and(|(_, number)| {
        number.len() == 16 && number.bytes().all(|digit| digit.is_ascii_hexdigit())
    });
    RESERVED_PREFIXES.contains(&name.trim_end_matches(".part"))
        || is_numbered && is_reserved_name(name)
}

/// Identifies the content of a file, regardless of its modification time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint {
    length: u64,
    checksum: u64,
}

impl Fingerprint {
    /// The fingerprint of an RDB file of this length that ends with this checksum.
    pub(crate) const fn new(length: u64, checksum: u64) -> Self {
        Self { length, checksum }
    }

    /// Reads an RDB file's fingerprint. Only a file without a checksum is read in full.
    ///
    /// # Errors
    /// The file can't be read.
    pub(crate) fn of_rdb(path: &Path) -> io::Result<Self> {
        let mut file = File::open(path)?;
        let (length, mut head, mut tail) = (file.metadata()?.len(), [0; 9], [0; 8]);
        file.read_at(&mut head, 0)?;
        file.read_at(&mut tail, length.saturating_sub(8))?;
        if RdbVersion::from_header(&head).is_some_and(RdbVersion::has_checksum) && tail != [0; 8] {
            return Ok(Self::new(length, u64::from_le_bytes(tail)));
        }
        let (mut checksum, mut buffer) = (0, vec![0; 64 << 10]);
        while let read @ 1.. = file.read(&mut buffer)? {
            checksum = crc64(checksum, &buffer[..read]);
        }
        Ok(Self::new(length, checksum))
    }

    fn of_append_only(path: &Path) -> io::Result<Self> {
        let file = File::open(guard::original(path))?;
        let (length, mut checksum, mut end) = (file.metadata()?.len(), 0, [0; END_BYTES]);
        for at in [0, length.saturating_sub(END_BYTES as u64)] {
            let read = file.read_at(&mut end, at)?;
            checksum = crc64(checksum, &end[..read]);
        }
        Ok(Self::new(length, checksum))
    }
}

/// The reason why a file is known to the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileStatus {
    /// The file is the last one that the node wrote under this name.
    Saved,
    /// The node has imported it.
    Imported,
    /// The operator chose to keep the node's own data instead of importing the file.
    Skipped,
    /// The file is about to become `Saved` or `Imported`. This status covers a crash between
    /// changing the file and updating the list, which cannot be done atomically.
    Pending,
    /// The node replaced this file, and the file was not one that the node had written. An archive
    /// taken while the node was running may still contain the file.
    Replaced,
}

const STATUS_NAMES: [(&str, FileStatus); 5] = [
    ("saved", FileStatus::Saved),
    ("imported", FileStatus::Imported),
    ("skipped", FileStatus::Skipped),
    ("pending", FileStatus::Pending),
    ("replaced", FileStatus::Replaced),
];

#[derive(Debug, Clone, PartialEq, Eq)]
struct FileRecord {
    status: FileStatus,
    fingerprint: Fingerprint,
    /// Relative to the data directory.
    name: String,
}

impl FileRecord {
    fn parse(text: &str) -> Option<Self> {
        let mut fields = text.splitn(4, ' ');
        let status = fields.next()?;
        let (_, status) = *STATUS_NAMES.iter().find(|(name, _)| *name == status)?;
        let length = fields.next()?.parse().ok()?;
        let fingerprint = Fingerprint::new(length, u64::from_str_radix(fields.next()?, 16).ok()?);
        Some(Self { status, fingerprint, name: fields.next()?.to_owned() })
    }

    fn text(&self) -> String {
        let (status, _) = STATUS_NAMES
            .iter()
            .find(|(_, status)| *status == self.status)
            .expect("every status has a name");
        let Fingerprint { length, checksum } = self.fingerprint;
        format!("{status} {length} {checksum:016x} {}\n", self.name)
    }
}

/// The list of known files of one data directory.
#[derive(Debug)]
pub struct KnownFiles {
    dir: PathBuf,
    /// The open directory, for syncing it. Reopening it would look like the start of a backup
    /// (`os/dir_watch.rs`). `None` on a node without persistence, which never writes the list.
    handle: Option<File>,
    lines: Vec<FileRecord>,
}

impl KnownFiles {
    /// Reads the list. A missing or unreadable list counts as empty, so at worst the operator is
    /// asked about a file again.
    pub(crate) fn read(dir: &Path, handle: Option<File>) -> Self {
        let path = dir.join(LIST_FILE);
        let text = fs::read_to_string(&path).unwrap_or_else(|error| {
            if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) {
                tracing::warn!(
                    "cannot read {}: {error}. The node treats all RDB files as unknown",
                    path.display()
                );
            }
            String::new()
        });
        Self {
            dir: dir.to_owned(),
            handle,
            lines: text.lines().filter_map(FileRecord::parse).collect(),
        }
    }

    /// The data directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns whether this process may write the list. A node without persistence may not, because
    /// the list belongs to a durable node that uses the same directory.
    pub(crate) const fn is_writable(&self) -> bool {
        self.handle.is_some()
    }

    /// Returns the status of the current contents of the RDB file `name`, or `None` if the file is
    /// unknown or unreadable.
    pub fn rdb_status(&self, name: &str) -> Option<FileStatus> {
        self.status(name, Fingerprint::of_rdb(&self.dir.join(name)).ok()?)
    }

    fn status(&self, name: &str, fingerprint: Fingerprint) -> Option<FileStatus> {
        let is_same = |line: &&FileRecord| line.name == name && line.fingerprint == fingerprint;
        self.lines.iter().rfind(is_same).map(|line| line.status)
    }

    /// The append-only files and manifests in the directory, each with its status.
    pub fn append_only_files(&self, names: &RedisFileNames) -> Vec<(PathBuf, Option<FileStatus>)> {
        let with_status = |(name, fingerprint): (String, Fingerprint)| {
            (guard::original(&self.dir.join(&name)), self.status(&name, fingerprint))
        };
        self.present_append_only(names).into_iter().map(with_status).collect()
    }

    fn present_append_only(&self, names: &RedisFileNames) -> Vec<(String, Fingerprint)> {
        let entries = fs::read_dir(self.dir.join(&names.aof_dir)).into_iter().flatten().flatten();
        let inner =
            |entry: fs::DirEntry| format!("{}/{}", names.aof_dir, entry.file_name().display());
        let mut all: Vec<String> = entries
            .map(inner)
            .filter(|name| !guard::is_own_name(name))
            .chain([names.aof.clone()])
            .collect();
        all.sort();
        let read =
            |name: String| Some((Fingerprint::of_append_only(&self.dir.join(&name)).ok()?, name));
        all.into_iter().filter_map(read).map(|(fingerprint, name)| (name, fingerprint)).collect()
    }

    /// Records the RDB file and the append-only files that are in the directory now, and forgets
    /// files that no longer exist. `status` maps a file's current status, if any, to its new one.
    /// The list is durable when this returns.
    ///
    /// # Errors
    /// The list can't be written.
    pub fn record_present(
        &mut self,
        names: &RedisFileNames,
        status: impl Fn(Option<FileStatus>) -> FileStatus,
    ) -> io::Result<()> {
        let mut present = self.present_append_only(names);
        let rdb = Fingerprint::of_rdb(&self.dir.join(&names.rdb)).ok();
        present.extend(rdb.map(|fingerprint| (names.rdb.clone(), fingerprint)));
        let is_other = |line: &&FileRecord| {
            present.iter().all(|(name, _)| *name != line.name)
                && self.dir.join(&line.name).is_file()
        };
        let mut lines: Vec<FileRecord> = self.lines.iter().filter(is_other).cloned().collect();
        for (name, fingerprint) in present {
            lines.push(FileRecord {
                status: status(self.status(&name, fingerprint)),
                fingerprint,
                name,
            });
        }
        self.store(lines)
    }

    /// Makes Redis refuse to start in the directory (`guard.rs`). Returns false if it already did.
    ///
    /// # Errors
    /// A guard file cannot be written.
    pub fn write_guards(&self, names: &RedisFileNames) -> io::Result<bool> {
        let is_new = guard::write(&self.dir.join(&names.aof_dir).join(names.manifest()))?;
        if is_new {
            self.sync_directory()?;
        }
        let single_file = self.dir.join(&names.aof);
        Ok(single_file.is_file() && guard::write(&single_file)? || is_new)
    }

    /// Renames `written`, a synced RDB file, to `name`. Even after a crash, whichever file is at
    /// `name` has an entry in the list. A node without persistence only renames the file.
    ///
    /// # Errors
    /// Fails if the list cannot be written or the file cannot be renamed. In both cases, the old
    /// file is still in place. Also fails if the directory cannot be synced.
    pub(crate) fn install(
        &mut self,
        written: &Path,
        name: &str,
        fingerprint: Fingerprint,
    ) -> io::Result<()> {
        if !self.is_writable() {
            fs::rename(written, self.dir.join(name))?;
            return self.sync_directory();
        }
        let line = |status| FileRecord { status, fingerprint, name: name.to_owned() };
        let mut lines = self.lines.clone();
        lines.retain(|old| *old != line(FileStatus::Pending));
        lines.push(line(FileStatus::Pending));
        self.store(lines.clone())?;
        fs::rename(written, self.dir.join(name))?;
        self.sync_directory()?;

        let is_own_file =
            |old: &FileRecord| matches!(old.status, FileStatus::Saved | FileStatus::Pending);
        let foreign = lines.iter().rfind(|old| old.name == name && !is_own_file(old));
        let foreign = foreign.map(|old| FileRecord { status: FileStatus::Replaced, ..old.clone() });
        lines.retain(|old| old.name != name);
        lines.extend(foreign.into_iter().chain([line(FileStatus::Saved)]));
        if let Err(error) = self.store(lines) {
            tracing::warn!(
                "cannot update {}: {error}. {name} has been saved",
                self.dir.join(LIST_FILE).display()
            );
        }
        Ok(())
    }

    fn store(&mut self, lines: Vec<FileRecord>) -> io::Result<()> {
        if self.handle.is_some() && lines != self.lines {
            let new = self.dir.join(format!("{LIST_FILE}.new"));
            let mut file = private_file().create(true).truncate(true).open(&new)?;
            file.write_all(lines.iter().map(FileRecord::text).collect::<String>().as_bytes())?;
            file.sync_all()?;
            fs::rename(&new, self.dir.join(LIST_FILE))?;
            self.sync_directory()?;
        }
        self.lines = lines;
        Ok(())
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.handle.as_ref().map_or_else(|| File::open(&self.dir)?.sync_all(), File::sync_all)
    }
}
