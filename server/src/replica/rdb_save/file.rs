//! Writes the RDB file `dbfilename` from the bytes of a snapshot. This runs on a thread of its own, so it may block.

use std::fs::{self, File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::private_files::{create_private_directory, private_file};
use crate::redis_format::{Converter, FileKind, FileStatus, Fingerprint, KnownFiles, Reads};

/// The file is synced after this many bytes. That bounds its dirty pages, and how long it can delay a sync of the log.
const SYNC_EVERY_BYTES: usize = 1 << 20;

/// The data directory as the place of RDB files. Clones share it between the import at the start and the saves.
#[derive(Debug, Clone)]
pub struct RdbDirectory(Arc<Mutex<Directory>>);

#[derive(Debug)]
struct Directory {
    known: KnownFiles,
    /// The file that this process has saved last. With it a save reads no file, which would look like a backup in progress and keep old
    /// segments from being deleted (`os/dir_watch.rs`).
    last_saved: Option<FileIdentity>,
}

/// Changes when a file is replaced or written to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FileIdentity {
    inode: u64,
    length: u64,
    modified: (i64, i64),
}

impl FileIdentity {
    fn of(file: &Metadata) -> Self {
        Self { inode: file.ino(), length: file.len(), modified: (file.mtime(), file.mtime_nsec()) }
    }
}

/// What a save is to write.
#[derive(Debug)]
pub(super) struct SaveRequest {
    pub(super) name: String,
    pub(super) reads: Reads,
    /// The disk space that the log needs to keep taking writes. The save fails rather than use it.
    pub(super) free_bytes_min: u64,
    /// Whether an unknown file of this name stays in place. At a shutdown, it is probably a backup that the next start is meant to find.
    pub(super) keeps_unknown_file: bool,
}

/// Why no file was written. The previous file is unchanged. The texts are parts of a sentence.
#[derive(Debug, thiserror::Error)]
pub(super) enum SaveError {
    #[error("its snapshot was abandoned each time")]
    Interrupted,
    #[error("this node can't take a snapshot of its state now")]
    NoSnapshot,
    #[error("this node has not caught up with the leader")]
    Lagging,
    #[error("the thread that writes it has ended unexpectedly")]
    ThreadEnded,
    #[error("dbfilename is empty")]
    NoName,
    #[error(
        "something other than an RDB file has that name. Remove it, or choose another dbfilename"
    )]
    NameInUse,
    #[error("another file was put there while this node ran, and is left for the next start")]
    UnknownFile,
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl RdbDirectory {
    /// The data directory `dir`. `handle` is the open directory, or `None` on a node without persistence.
    pub fn new(dir: &str, handle: Option<File>) -> Self {
        let known = KnownFiles::read(Path::new(dir), handle);
        Self(Arc::new(Mutex::new(Directory { known, last_saved: None })))
    }

    fn lock(&self) -> MutexGuard<'_, Directory> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Calls `work` with the list of known files.
    pub(crate) fn with_known_files<T>(&self, work: impl FnOnce(&mut KnownFiles) -> T) -> T {
        work(&mut self.lock().known)
    }

    /// Converts `snapshot` into a temporary file, and renames that when it is complete and durable.
    pub(super) fn save(
        &self,
        request: &SaveRequest,
        snapshot: mpsc::Receiver<Bytes>,
    ) -> Result<(), SaveError> {
        let mut directory = self.lock();
        let dir = directory.known.dir().to_owned();
        directory.suffix_for_copy(request)?; // fails before any work is done
        create_private_directory(&dir)?; // a node without persistence has created none
        // A start removes files that end in `.part`.
        let temporary = dir.join(format!("temp-{}.rdb.part", std::process::id()));
        let saved = write(&temporary, request, snapshot).and_then(|(fingerprint, identity)| {
            if let Some(suffix) = directory.suffix_for_copy(request)? {
                keep_aside(&dir.join(&request.name), suffix)?;
            }
            directory.known.install(&temporary, &request.name, fingerprint)?;
            directory.last_saved = Some(identity);
            Ok(())
        });
        if saved.is_err() {
            let _ = fs::remove_file(&temporary); // it may not have been created
        }
        saved
    }
}

impl Directory {
    /// If the save would replace a file that this node has not written, returns the suffix of the name under which that file is kept.
    fn suffix_for_copy(&self, request: &SaveRequest) -> Result<Option<&'static str>, SaveError> {
        let path = self.known.dir().join(&request.name);
        let existing = match fs::metadata(&path) {
            _ if request.name.is_empty() => return Err(SaveError::NoName),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            existing => existing?,
        };
        if self.last_saved == Some(FileIdentity::of(&existing)) {
            return Ok(None);
        }
        if !existing.is_file() || !request.name.contains(".rdb") && !has_rdb_magic(&path)? {
            return Err(SaveError::NameInUse);
        }
        match self.known.rdb_status(&request.name) {
            None | Some(FileStatus::Replaced) if request.keeps_unknown_file => {
                Err(SaveError::UnknownFile)
            }
            Some(FileStatus::Saved) if self.known.is_own() => Ok(None),
            // After a restart, a node without persistence does not recognize its own file, whose copy must not overwrite this one.
            Some(status) if status != FileStatus::Replaced && !self.known.is_own() => {
                Ok(Some(".durable"))
            }
            _ => Ok(Some(".replaced")),
        }
    }
}

fn has_rdb_magic(path: &Path) -> io::Result<bool> {
    let mut head = Vec::new();
    File::open(path)?.take(5).read_to_end(&mut head)?;
    Ok(head == b"REDIS" || head == b"VALKE")
}

/// Gives a file a second name, under which it survives being replaced.
fn keep_aside(path: &Path, suffix: &str) -> io::Result<()> {
    let mut aside = path.as_os_str().to_owned();
    aside.push(suffix);
    let aside = PathBuf::from(aside);
    let _ = fs::remove_file(&aside); // usually there is none
    fs::hard_link(path, &aside).or_else(|_| fs::rename(path, &aside))?;
    tracing::warn!(
        "this node has not written the present {}, so the save keeps it as {}. Delete that file if you do not need it",
        path.display(),
        aside.display()
    );
    Ok(())
}

fn write(
    path: &Path,
    request: &SaveRequest,
    mut snapshot: mpsc::Receiver<Bytes>,
) -> Result<(Fingerprint, FileIdentity), SaveError> {
    let mut output = Output {
        file: private_file().create(true).truncate(true).open(path)?,
        unsynced: 0,
        free_bytes_min: request.free_bytes_min,
    };
    let mut converter = Converter::new(FileKind::Save, request.reads, path.parent());
    while let Some(bytes) = snapshot.blocking_recv() {
        converter.feed(&bytes, &mut output)?;
    }
    let (mut file, mut end) = (output.file, Vec::new());
    if !converter.finish(&mut end) {
        return Err(SaveError::Interrupted);
    }
    file.write_all(&end)?;
    file.sync_all()?;
    let (written, checksum) =
        (file.metadata()?, end.last_chunk().copied().map_or(0, u64::from_le_bytes));
    Ok((Fingerprint::new(written.len(), checksum), FileIdentity::of(&written)))
}

/// A file that is synced as it grows, and that leaves room on its disk.
struct Output {
    file: File,
    unsynced: usize,
    free_bytes_min: u64,
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced >= SYNC_EVERY_BYTES {
            self.flush()?;
            let disk = rustix::fs::fstatvfs(&self.file)?;
            if disk.f_bavail.saturating_mul(disk.f_frsize) < self.free_bytes_min {
                return Err(io::Error::other(format!(
                    "the disk is nearly full, and the log needs {} free bytes to keep taking writes",
                    self.free_bytes_min
                )));
            }
        }
        self.file.write(bytes).inspect(|written| self.unsynced += written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.unsynced = 0;
        self.file.sync_data()
    }
}
