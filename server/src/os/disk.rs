//! The data directory as files, held by one process at a time.

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rustix::fs::Dir;
use steadfast_replication::ports::{self, Clock};

use super::DirectoryError;
#[cfg(target_os = "linux")]
use super::dir_watch::{GRACE, Readers};
use super::{SystemClock, fill_entropy};
use crate::private_files::{DIRECTORY_MODE, private_file};

/// A directory of files.
#[derive(Debug)]
pub struct FileDisk {
    directory: PathBuf,
    /// The directory itself, opened once: whoever opens it later is somebody else. Reading moves its cursor.
    opened: Mutex<File>,
    /// The same, to be synced meanwhile.
    synced: File,
    /// None if the system can't tell.
    #[cfg(target_os = "linux")]
    readers: Option<Readers>,
    /// Whether files are opened to be written, too.
    is_written: bool,
    /// Held, not read: the lock goes when the process does. There may be none where nothing is written.
    _lock: Option<File>,
}

/// A file of it.
#[derive(Debug)]
pub struct OpenedFile {
    file: File,
    /// Whether clients may wait until it is synced: not for a snapshot, which is written beside the log.
    is_awaited: bool,
}

/// The longest that the log took to be synced since it was asked for, in microseconds. One for the process, as the directory is.
static LONGEST_SYNC_US: AtomicU64 = AtomicU64::new(0);

/// Answers it, and begins anew.
pub(super) fn take_longest_sync() -> Duration {
    Duration::from_micros(LONGEST_SYNC_US.swap(0, Ordering::Relaxed))
}

const LOCK: &str = "lock";
/// What names of snapshots begin with.
const SNAPSHOT: &str = "snapshot";

impl FileDisk {
    /// Opens a data directory, making it if it is missing.
    ///
    /// # Errors
    /// The directory cannot be created or written, or another process holds it.
    pub fn open(directory: &str) -> Result<Self, DirectoryError> {
        let path = Path::new(directory);
        let unusable = |source| DirectoryError::Unwritable { dir: directory.to_owned(), source };
        make(path, DIRECTORY_MODE).map_err(unusable)?;
        let lock = private_file().create(true).truncate(false).open(path.join(LOCK));
        let lock = lock.map_err(unusable)?;
        Self::locked(path, Some(lock), true, unusable)
    }

    /// Opens one to look at: nothing is made.
    ///
    /// # Errors
    /// The directory is missing or unreadable, or a node is running on it.
    pub fn existing(directory: &str) -> Result<Self, DirectoryError> {
        let path = Path::new(directory);
        let unusable = |source| DirectoryError::Unreadable { dir: directory.to_owned(), source };
        let lock = match File::open(path.join(LOCK)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(unusable(error)),
            lock => lock.ok(),
        };
        Self::locked(path, lock, false, unusable)
    }

    /// Opens a data directory for reading, even if a node is running on it. Only files that are replaced atomically can be trusted.
    ///
    /// # Errors
    /// It is not there, or cannot be read.
    pub fn unlocked(directory: &str) -> Result<Self, DirectoryError> {
        Self::of(Path::new(directory), None, false)
            .map_err(|source| DirectoryError::Unreadable { dir: directory.to_owned(), source })
    }

    fn locked(
        path: &Path,
        lock: Option<File>,
        is_written: bool,
        unusable: impl Fn(io::Error) -> DirectoryError,
    ) -> Result<Self, DirectoryError> {
        match lock.as_ref().map_or(Ok(()), File::try_lock) {
            Ok(()) => Self::of(path, lock, is_written).map_err(unusable),
            Err(TryLockError::WouldBlock) => {
                Err(DirectoryError::Locked(path.display().to_string()))
            }
            Err(TryLockError::Error(error)) => Err(unusable(error)),
        }
    }

    fn of(path: &Path, lock: Option<File>, is_written: bool) -> io::Result<Self> {
        let (opened, synced) = (Mutex::new(File::open(path)?), File::open(path)?);
        Ok(Self {
            directory: path.to_owned(),
            opened,
            synced,
            #[cfg(target_os = "linux")]
            readers: Readers::of(path, GRACE).ok(),
            is_written,
            _lock: lock,
        })
    }

    /// Another handle of the open directory, for syncing it.
    ///
    /// # Errors
    /// The process has too many open files.
    pub fn handle(&self) -> io::Result<File> {
        self.synced.try_clone()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    fn opened_as(&self, name: &str, options: &OpenOptions) -> io::Result<OpenedFile> {
        let file = options.open(self.path(name))?;
        Ok(OpenedFile { file, is_awaited: !name.starts_with(SNAPSHOT) })
    }
}

/// Makes a directory and those above it that are missing. Each name is durable when this returns: a directory that a power cut
/// took away would be taken for a new one.
fn make(path: &Path, mode: u32) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    let above = path.parent().filter(|above| !above.as_os_str().is_empty());
    let above = above.unwrap_or_else(|| Path::new("."));
    make(above, 0o777)?;
    match DirBuilder::new().mode(mode).create(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists || !path.is_dir() => Err(error),
        _ => File::open(above)?.sync_all(),
    }
}

/// In nanoseconds. Asked of the system directly: the standard library knows it for some builds only.
#[cfg(target_os = "linux")]
fn birth(path: &Path) -> io::Result<Option<u128>> {
    use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
    let told = match statx(CWD, path, AtFlags::empty(), StatxFlags::BTIME) {
        Err(rustix::io::Errno::NOSYS) => return Ok(None),
        told => told?,
    };
    let is_known = told.stx_mask & StatxFlags::BTIME.bits() != 0;
    let (seconds, nanos) = (told.stx_btime.tv_sec, told.stx_btime.tv_nsec);
    let nanos = u128::try_from(seconds).ok().map(|s| s * 1_000_000_000 + u128::from(nanos));
    Ok(nanos.filter(|_| is_known))
}

#[cfg(not(target_os = "linux"))]
fn birth(path: &Path) -> io::Result<Option<u128>> {
    let created = fs::metadata(path)?.created().ok();
    Ok(created.and_then(|at| at.duration_since(std::time::UNIX_EPOCH).ok()).map(|at| at.as_nanos()))
}

/// At once, where the file system can.
fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{CWD, RenameFlags, renameat_with};
        use rustix::io::Errno;
        match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
            Err(Errno::INVAL | Errno::NOSYS) => {}
            renamed => return Ok(renamed?),
        }
    }
    match fs::symlink_metadata(to) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => fs::rename(from, to),
        Err(error) => Err(error),
        Ok(_) => Err(io::ErrorKind::AlreadyExists.into()),
    }
}

pub(super) fn draw_id() -> u128 {
    let mut bytes = [0; 16];
    fill_entropy(&mut bytes).expect("the system has entropy, or the start would have failed");
    u128::from_le_bytes(bytes)
}

impl ports::Disk for FileDisk {
    type File = OpenedFile;

    fn open(&self, name: &str) -> io::Result<OpenedFile> {
        self.opened_as(name, OpenOptions::new().read(true).write(self.is_written))
    }

    fn create(&self, name: &str) -> io::Result<OpenedFile> {
        self.opened_as(name, private_file().read(true).create_new(true))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let opened = self.opened.lock().unwrap_or_else(PoisonError::into_inner);
        let mut directory = Dir::new(opened.try_clone()?)?;
        directory.rewind();
        let mut names = Vec::new();
        for entry in directory {
            let name = entry?.file_name().to_string_lossy().into_owned();
            if ![".", "..", LOCK, super::apply_tracker::FILE_NAME].contains(&&*name) {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path(from), self.path(to))
    }

    fn rename_new(&self, from: &str, to: &str) -> io::Result<()> {
        rename_new(&self.path(from), &self.path(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path(name))
    }

    async fn sync_directory(&self) -> io::Result<()> {
        self.synced.sync_all()
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let stats = rustix::fs::statvfs(&self.directory)?;
        Ok(stats.f_bavail.saturating_mul(stats.f_frsize))
    }

    /// When the inode was made, which no copy can take over. Not its number: file systems of virtual machines may number anew at
    /// each mount.
    fn birth(&self, name: &str) -> io::Result<Option<u128>> {
        birth(&self.path(name))
    }

    #[cfg(target_os = "linux")]
    fn read_for(&self) -> Option<Duration> {
        self.readers.as_ref()?.read_for()
    }

    fn draw_id(&self) -> Option<u128> {
        Some(draw_id())
    }

    fn describe(&self, name: &str) -> String {
        self.path(name).display().to_string()
    }
}

impl ports::File for OpenedFile {
    fn again(&self) -> io::Result<Self> {
        Ok(Self { file: self.file.try_clone()?, is_awaited: false })
    }

    fn len(&self) -> io::Result<u64> {
        self.file.metadata().map(|facts| facts.len())
    }

    #[cfg(target_os = "linux")]
    fn forget_cached(&self) {
        // Advice: where it is not taken, what is read may come from memory.
        let _ = rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::DontNeed);
    }

    fn set_len(&mut self, bytes: u64) -> io::Result<()> {
        self.file.set_len(bytes)
    }

    #[cfg(target_os = "linux")]
    fn allocate(&mut self, bytes: u64) -> io::Result<()> {
        let flags = rustix::fs::FallocateFlags::empty();
        Ok(rustix::io::retry_on_intr(|| rustix::fs::fallocate(&self.file, flags, 0, bytes))?)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buffer, offset)
    }

    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    async fn sync(&mut self) -> io::Result<()> {
        let began = SystemClock.monotonic();
        let synced = self.file.sync_data();
        if self.is_awaited {
            let took = SystemClock.monotonic().saturating_sub(began).as_micros();
            LONGEST_SYNC_US.fetch_max(u64::try_from(took).unwrap_or(u64::MAX), Ordering::Relaxed);
        }
        synced
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No two are alike, and neither are the halves of one.
    #[test]
    fn ids_are_drawn_anew() {
        let mut halves: Vec<u64> =
            (0..100).map(|_| draw_id()).flat_map(|id| [(id >> 64) as u64, id as u64]).collect();
        halves.sort_unstable();
        halves.dedup();
        assert_eq!(halves.len(), 200);
    }
}
