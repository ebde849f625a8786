//! The data directory on a real file system, locked by one process at a time.
//!
//! All syncs go through the standard library, which uses `F_FULLFSYNC` on macOS. There, `fsync`
//! leaves the data in the drive's cache, so `clippy.toml` forbids direct calls.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::fs::{CWD, Dir, RenameFlags, renameat_with};
use rustix::io::Errno;
use steadfast_replication::ports::{self, Clock, LocalBoxFuture};

use super::DirectoryError;
#[cfg(target_os = "linux")]
use super::dir_watch::{DirWatcher, GRACE};
use super::{SystemClock, archive_time, fill_entropy, platform, sync_thread};
use crate::private_files::{DIRECTORY_MODE, inherit_owner, parent_of, private_file};

/// A data directory on the file system.
#[derive(Debug)]
pub struct FileDisk {
    directory: PathBuf,
    /// The directory handle. It is opened only once, so that the watcher can attribute later opens
    /// to other processes. Listing the directory moves the handle's cursor.
    list_handle: Mutex<File>,
    /// A second handle, for syncing concurrently with a listing.
    sync_handle: Arc<File>,
    /// `None` if inotify is unavailable.
    #[cfg(target_os = "linux")]
    watcher: Option<DirWatcher>,
    /// The files that this process has used, and has not removed.
    used_files: Mutex<BTreeSet<String>>,
    /// Whether files are opened for writing.
    is_writable: bool,
    /// Holds the directory's lock until the process exits. May be absent for read-only access.
    _lock: Option<File>,
}

/// An open file of a [`FileDisk`].
#[derive(Debug)]
struct DiskFile {
    file: Arc<File>,
    /// Whether clients may wait for this file's syncs. False for snapshots, which are written in
    /// the background.
    tracks_latency: bool,
}

/// The longest log sync since the last query, in microseconds. It is global because a process has
/// only one data directory.
static LONGEST_SYNC_US: AtomicU64 = AtomicU64::new(0);

/// Returns the longest log sync since the last call.
pub(super) fn take_longest_sync() -> Duration {
    Duration::from_micros(LONGEST_SYNC_US.swap(0, Ordering::Relaxed))
}

/// The name of the file that a node keeps locked while it runs.
pub const LOCK_FILE: &str = "lock";
const SNAPSHOT_PREFIX: &str = "snapshot";
/// A stopping node closes its connections before it releases the lock. These retries let a script
/// restart or inspect the node right after SHUTDOWN.
const LOCK_RETRIES: u32 = 100;
const LOCK_RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Calls `try_lock` until the lock is free, at most [`LOCK_RETRIES`] more times.
fn retry_lock(mut try_lock: impl FnMut() -> Result<(), TryLockError>) -> Result<(), TryLockError> {
    for _ in 0..LOCK_RETRIES {
        match try_lock() {
            Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_RETRY_PAUSE),
            result => return result,
        }
    }
    try_lock()
}

impl FileDisk {
    /// Opens and locks a data directory, creating it if necessary.
    ///
    /// # Errors
    /// The directory cannot be created or written, or another process holds it.
    pub fn open(directory: &str) -> Result<Self, DirectoryError> {
        let path = Path::new(directory);
        let to_error = |source| DirectoryError::Unwritable { dir: directory.to_owned(), source };
        create_dir_durably(path, DIRECTORY_MODE).map_err(to_error)?;
        let lock_path = path.join(LOCK_FILE);
        let lock = match private_file().create_new(true).open(&lock_path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                private_file().open(&lock_path)
            }
            created => created.inspect(|_| inherit_owner(&lock_path)),
        };
        let lock = lock.map_err(to_error)?;
        Self::locked(path, Some(lock), true, to_error)
    }

    /// Opens an existing data directory read-only. Creates nothing.
    ///
    /// # Errors
    /// The directory is missing or unreadable, or a node is running on it.
    pub fn existing(directory: &str) -> Result<Self, DirectoryError> {
        let path = Path::new(directory);
        let to_error = |source| DirectoryError::Unreadable { dir: directory.to_owned(), source };
        let lock = match File::open(path.join(LOCK_FILE)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(to_error(error)),
            lock => lock.ok(),
        };
        Self::locked(path, lock, false, to_error)
    }

    /// Opens a data directory for reading, even if a node is running on it. Only files that are
    /// replaced atomically can be trusted.
    ///
    /// # Errors
    /// The directory is missing or unreadable.
    pub fn unlocked(directory: &str) -> Result<Self, DirectoryError> {
        Self::new(Path::new(directory), None, false)
            .map_err(|source| DirectoryError::Unreadable { dir: directory.to_owned(), source })
    }

    fn locked(
        path: &Path,
        lock: Option<File>,
        is_writable: bool,
        to_error: impl Fn(io::Error) -> DirectoryError,
    ) -> Result<Self, DirectoryError> {
        // On NFS, an exclusive lock needs a file that is open for writing.
        let try_lock = if is_writable { File::try_lock } else { File::try_lock_shared };
        match lock.as_ref().map_or(Ok(()), |file| retry_lock(|| try_lock(file))) {
            Ok(()) => Self::new(path, lock, is_writable).map_err(to_error),
            Err(TryLockError::WouldBlock) => {
                Err(DirectoryError::Locked(path.display().to_string()))
            }
            Err(TryLockError::Error(error)) => Err(to_error(error)),
        }
    }

    fn new(path: &Path, lock: Option<File>, is_writable: bool) -> io::Result<Self> {
        let (list_handle, sync_handle) = (Mutex::new(File::open(path)?), File::open(path)?);
        Ok(Self {
            directory: path.to_owned(),
            list_handle,
            sync_handle: Arc::new(sync_handle),
            #[cfg(target_os = "linux")]
            watcher: DirWatcher::new(path, GRACE)
                .inspect_err(|error| {
                    tracing::warn!(
                        "cannot watch {} with inotify: {error}. A copy that is made while a node \
                         writes there may be refused. Raise fs.inotify.max_user_instances",
                        path.display()
                    );
                })
                .ok(),
            used_files: Mutex::default(),
            is_writable,
            _lock: lock,
        })
    }

    /// Returns another handle to the open directory, for syncing it.
    ///
    /// # Errors
    /// The process has too many open files.
    pub fn handle(&self) -> io::Result<File> {
        self.sync_handle.try_clone()
    }

    /// Tells the directory's node that this process has archived its log up to a Unix time.
    pub fn announce_archived(&self, unix_ms: u64) {
        archive_time::announce(&self.sync_handle, unix_ms);
    }

    /// Returns the latest time that a running process has passed to [`Self::announce_archived`].
    pub fn archived_ms(&self) -> Option<u64> {
        archive_time::latest(&self.sync_handle)
    }

    /// Returns the name of a segment, a snapshot or a `meta` file that another process has deleted.
    /// A file that this process is removing can be returned for a moment.
    pub fn missing_file(&self) -> Option<String> {
        let names = self.used_files().clone();
        names.into_iter().find(|name| !self.path(name).exists())
    }

    fn used_files(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.used_files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record_use(&self, name: &str) {
        let is_needed = ["meta", "archive-", "log-", SNAPSHOT_PREFIX]
            .iter()
            .any(|prefix| name.starts_with(prefix));
        if self.is_writable && is_needed && !name.contains('.') {
            let mut used = self.used_files();
            // Another thread may have removed the file since this one opened it.
            used.extend(self.path(name).exists().then(|| name.to_owned()));
        }
    }

    /// Records the result of renaming or removing `name`.
    fn record_removal(&self, name: &str, result: io::Result<()>) -> io::Result<()> {
        self.used_files().remove(name);
        result
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    fn open_with(&self, name: &str, options: &OpenOptions) -> io::Result<Box<DiskFile>> {
        let file = Arc::new(options.open(self.path(name))?);
        self.record_use(name);
        Ok(Box::new(DiskFile { file, tracks_latency: !name.starts_with(SNAPSHOT_PREFIX) }))
    }
}

/// Creates a directory and its missing parents, and syncs each parent. Otherwise a power failure
/// could lose the directory, and the node would restart as if it were new.
pub(super) fn create_dir_durably(path: &Path, mode: u32) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    let parent_dir = parent_of(path);
    create_dir_durably(parent_dir, 0o777)?;
    match DirBuilder::new().mode(mode).create(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists || !path.is_dir() => Err(error),
        _ => {
            inherit_owner(path);
            File::open(parent_dir)?.sync_all()
        }
    }
}

/// Renames without replacing, atomically if the file system supports it.
fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        Err(Errno::INVAL | Errno::NOSYS | Errno::NOTSUP) => {}
        renamed => return Ok(renamed?),
    }
    match fs::symlink_metadata(to) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => fs::rename(from, to),
        Err(error) => Err(error),
        Ok(_) => Err(io::ErrorKind::AlreadyExists.into()),
    }
}

pub(super) fn random_id() -> u128 {
    let mut bytes = [0; 16];
    fill_entropy(&mut bytes).expect("system entropy was available at startup");
    u128::from_le_bytes(bytes)
}

impl ports::Disk for FileDisk {
    fn open(&self, name: &str) -> io::Result<Box<dyn ports::File>> {
        Ok(self.open_with(name, OpenOptions::new().read(true).write(self.is_writable))?)
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn ports::File>> {
        let file = self.open_with(name, private_file().read(true).create_new(true))?;
        inherit_owner(&self.path(name));
        platform::disable_copy_on_write(&file.file);
        Ok(file)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let list_handle = self.list_handle.lock().unwrap_or_else(PoisonError::into_inner);
        let mut directory = Dir::new(list_handle.try_clone()?)?;
        directory.rewind();
        let mut names = Vec::new();
        for entry in directory {
            let name = entry?.file_name().to_string_lossy().into_owned();
            if ![".", "..", LOCK_FILE, super::apply_record::FILE_NAME].contains(&&*name) {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.record_removal(from, fs::rename(self.path(from), self.path(to)))
            .map(|()| self.record_use(to))
    }

    fn rename_new(&self, from: &str, to: &str) -> io::Result<()> {
        self.record_removal(from, rename_new(&self.path(from), &self.path(to)))
            .map(|()| self.record_use(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.record_removal(name, fs::remove_file(self.path(name)))
    }

    fn sync_directory(&self) -> LocalBoxFuture<'_, io::Result<()>> {
        let directory = Arc::clone(&self.sync_handle);
        Box::pin(sync_thread::run(move || directory.sync_all()))
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let stats = rustix::fs::statvfs(&self.directory)?;
        Ok(stats.f_bavail.saturating_mul(stats.f_frsize))
    }

    fn creation_id(&self, name: &str) -> io::Result<Option<u128>> {
        platform::creation_id(&self.path(name))
    }

    #[cfg(target_os = "linux")]
    fn external_read_duration(&self) -> Option<Duration> {
        self.watcher.as_ref()?.read_duration()
    }

    #[cfg(target_os = "linux")]
    fn copying(&self) -> ports::Copying {
        self.watcher.as_ref().map_or(ports::Copying::Unknown, DirWatcher::copying)
    }

    fn random_id(&self) -> Option<u128> {
        Some(random_id())
    }

    fn describe(&self, name: &str) -> String {
        self.path(name).display().to_string()
    }
}

impl ports::File for DiskFile {
    fn try_clone(&self) -> io::Result<Box<dyn ports::File>> {
        Ok(Box::new(Self { file: Arc::clone(&self.file), tracks_latency: false }))
    }

    fn len(&self) -> io::Result<u64> {
        self.file.metadata().map(|metadata| metadata.len())
    }

    #[cfg(target_os = "linux")]
    fn drop_cache(&self) {
        // This is only advice. If it is ignored, reads may come from the cache.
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

    /// Linux caches a large write in a large folio. Each later write and sync would visit all of its
    /// blocks, so this writes one page at a time.
    fn write_zeroes(&mut self, bytes: u64, offset: u64) -> io::Result<()> {
        const PAGE: [u8; 4096] = [0; 4096];
        (0..bytes).step_by(PAGE.len()).try_for_each(|done| {
            let len = (bytes - done).min(PAGE.len() as u64);
            self.write_at(&PAGE[..len as usize], offset + done)
        })
    }

    fn sync(&mut self) -> LocalBoxFuture<'_, io::Result<()>> {
        let (file, tracks_latency) = (Arc::clone(&self.file), self.tracks_latency);
        Box::pin(sync_thread::run(move || {
            let start = SystemClock.monotonic();
            let result = file.sync_data();
            if tracks_latency {
                let elapsed = SystemClock.monotonic().saturating_sub(start).as_micros();
                LONGEST_SYNC_US
                    .fetch_max(u64::try_from(elapsed).unwrap_or(u64::MAX), Ordering::Relaxed);
            }
            result
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_is_retried_until_it_is_released() {
        let mut results = (0..3).map(|_| Err(TryLockError::WouldBlock));
        assert!(retry_lock(|| results.next().unwrap_or(Ok(()))).is_ok());
    }

    #[test]
    fn zeroes_replace_exactly_their_range() {
        use ports::File as _;
        let mut file =
            DiskFile { file: tempfile::tempfile().unwrap().into(), tracks_latency: false };
        file.write_at(&[7; 10_000], 0).unwrap();
        file.write_zeroes(9000, 100).unwrap();
        let mut read = [1; 10_000];
        file.file.read_exact_at(&mut read, 0).unwrap();
        assert!(read.iter().enumerate().all(|(at, it)| (*it == 0) == (100..9100).contains(&at)));
    }

    #[test]
    fn random_ids_are_distinct() {
        let mut halves: Vec<u64> =
            (0..100).map(|_| random_id()).flat_map(|id| [(id >> 64) as u64, id as u64]).collect();
        halves.sort_unstable();
        halves.dedup();
        assert_eq!(halves.len(), 200);
    }
}
