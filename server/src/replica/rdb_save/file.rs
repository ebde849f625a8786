//! Writes the RDB file `dbfilename` from the bytes of a snapshot. This runs on a dedicated thread,
//! so it may block.

use std::fs::{self, File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::config::input_files::FileVersion;
use crate::private_files::{create_private_directory, preserve_file, private_file, with_suffix};
use crate::redis_format::{
    FileStatus, Fingerprint, KnownFiles, REPLACED_SUFFIX, RdbCompatibility, RdbFileKind,
    SnapshotConverter,
};

/// The file is synced each time this many bytes have been written. This limits the number of dirty
/// pages, and therefore how long a save can delay a sync of the log.
const SYNC_EVERY_BYTES: usize = 1 << 20;

/// The directory that holds RDB files. The initial import and all saves use clones of the same
/// handle.
#[derive(Debug, Clone)]
pub struct RdbDirectory {
    state: Arc<Mutex<DirectoryState>>,
    /// Serializes changes to the files, such as saves. Lock it before `state`.
    writing: Arc<Mutex<()>>,
    /// A node without persistence creates its directory only to save. One that has vanished since the
    /// start may have been a volume, so a new one would be the wrong place.
    was_missing: bool,
}

#[derive(Debug)]
struct DirectoryState {
    known: KnownFiles,
    /// The identity of the last file that this process saved. It lets the next save recognize the
    /// file without reading it. A read would be mistaken for a backup in progress, and would keep
    /// old segments from being deleted (`os/dir_watch.rs`).
    last_saved: Option<FileIdentity>,
}

/// Identifies one version of a file. The identity changes when the file is replaced or modified.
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

/// The parameters of a save.
#[derive(Debug)]
pub(super) struct SaveRequest {
    pub(super) name: String,
    pub(super) compatibility: RdbCompatibility,
    /// The free disk space that the log needs to keep accepting writes. The save fails if free
    /// space drops below this amount.
    pub(super) free_bytes_min: u64,
    /// If set, the save fails instead of replacing an unrecognized file with this name. At
    /// shutdown, such a file is probably a backup that is meant to be loaded at the next startup.
    pub(super) keeps_unknown_file: bool,
}

/// The reason that a save failed. The previous file is unchanged. The messages are embedded in a
/// longer sentence.
#[derive(Debug, thiserror::Error)]
pub(super) enum SaveError {
    #[error("the snapshot was aborted on every attempt")]
    Interrupted,
    #[error("this node cannot take a snapshot at the moment")]
    NoSnapshot,
    #[error("this node has not caught up with the leader")]
    Lagging,
    #[error("the writer thread exited unexpectedly")]
    ThreadEnded,
    #[error("dbfilename is empty")]
    NoName,
    #[error("the path exists and is not an RDB file. Remove it, or choose another dbfilename")]
    NameInUse,
    #[error(
        "another file was placed at that path while this node was running, and has been kept for \
         the next startup"
    )]
    UnknownFile,
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl RdbDirectory {
    /// Creates a handle for the data directory `dir`. `handle` is the open directory, or `None` on
    /// a node without persistence.
    pub fn new(dir: &str, handle: Option<File>) -> Self {
        let known = KnownFiles::read(Path::new(dir), handle);
        let state = Arc::new(Mutex::new(DirectoryState { known, last_saved: None }));
        Self { state, writing: Arc::default(), was_missing: !Path::new(dir).exists() }
    }

    fn lock(&self) -> MutexGuard<'_, DirectoryState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Calls `work` with the list of known files, once no save is running.
    pub fn with_known_files<T>(&self, work: impl FnOnce(&mut KnownFiles) -> T) -> T {
        let _writing = self.writing.lock();
        work(&mut self.lock().known)
    }

    /// Calls `work` with the list of known files, even during a save.
    pub fn read_known_files<T>(&self, work: impl FnOnce(&KnownFiles) -> T) -> T {
        work(&self.lock().known)
    }

    /// Returns the version of the file `name`, unless it is missing or this process has saved it.
    pub fn version_of_other_file(&self, name: &str) -> Option<FileVersion> {
        let directory = self.lock();
        let path = directory.known.dir().join(name);
        let identity = FileIdentity::of(&fs::metadata(&path).ok()?);
        FileVersion::of(&path).filter(|_| directory.last_saved != Some(identity))
    }

    /// Converts `snapshot` into a temporary file, and renames the file once it is complete and
    /// durable.
    pub(super) fn save(
        &self,
        request: &SaveRequest,
        snapshot: mpsc::Receiver<Bytes>,
    ) -> Result<(), SaveError> {
        let _writing = self.writing.lock();
        let dir = self.lock().known.dir().to_owned();
        self.lock().suffix_for_copy(request)?; // fails before any work is done
        if self.was_missing {
            create_private_directory(&dir)?;
        }
        // Files that end in `.part` are removed at startup.
        let temporary = dir.join(format!("temp-{}.rdb.part", std::process::id()));
        let saved = write(&temporary, request, snapshot).and_then(|(fingerprint, identity)| {
            let mut directory = self.lock();
            if let Some(suffix) = directory.suffix_for_copy(request)? {
                let path = dir.join(&request.name);
                let preserved = preserve_file(&path, suffix)?;
                tracing::warn!(
                    "{} was not written by this node, so it was preserved as {}. Delete that file \
                     if you do not need it",
                    path.display(),
                    preserved.display()
                );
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

impl DirectoryState {
    /// If the save would replace a file that this node did not write, returns the suffix to use for
    /// the preserved copy of that file.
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
            Some(FileStatus::Saved) if self.known.is_writable() => Ok(None),
            // After a restart, a node without persistence does not recognize the file it saved, and
            // preserves it as `.replaced`. Use a different suffix here, so that the later copy does
            // not overwrite this one.
            Some(status) if status != FileStatus::Replaced && !self.known.is_writable() => {
                Ok(Some(".durable"))
            }
            // The first preserved file may be the only way back to Redis.
            _ if fs::exists(with_suffix(&path, REPLACED_SUFFIX))? => Ok(Some(".last.replaced")),
            _ => Ok(Some(REPLACED_SUFFIX)),
        }
    }
}

fn has_rdb_magic(path: &Path) -> io::Result<bool> {
    let mut magic = Vec::new();
    File::open(path)?.take(5).read_to_end(&mut magic)?;
    Ok(magic == b"REDIS" || magic == b"VALKE")
}

fn write(
    path: &Path,
    request: &SaveRequest,
    mut snapshot: mpsc::Receiver<Bytes>,
) -> Result<(Fingerprint, FileIdentity), SaveError> {
    let mut output = SyncingWriter {
        file: private_file().create(true).truncate(true).open(path)?,
        unsynced: 0,
        free_bytes_min: request.free_bytes_min,
    };
    let mut converter =
        SnapshotConverter::new(RdbFileKind::Save, request.compatibility, path.parent());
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

/// A file that is synced as it grows, and fails writes when free disk space runs low.
struct SyncingWriter {
    file: File,
    unsynced: usize,
    free_bytes_min: u64,
}

impl Write for SyncingWriter {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_can_be_checked_during_a_save() {
        let dir = tempfile::tempdir().unwrap();
        let directory = RdbDirectory::new(dir.path().to_str().unwrap(), None);
        let request = SaveRequest {
            name: "dump.rdb".to_owned(),
            compatibility: RdbCompatibility::Redis74,
            free_bytes_min: 0,
            keeps_unknown_file: false,
        };
        std::thread::scope(|scope| {
            let (chunks, snapshot) = mpsc::channel(1);
            let save = scope.spawn(|| directory.save(&request, snapshot));
            while fs::read_dir(&dir).unwrap().next().is_none() {
                assert!(!save.is_finished());
                std::thread::yield_now();
            }
            assert!(directory.state.try_lock().is_ok());
            drop(chunks);
            assert!(save.join().unwrap().is_err());
        });
    }
}
