//! A deterministic in-memory disk for tests and fuzzing. It can inject errors, and lose any subset
//! of unsynced sectors and directory operations. The simulator has its own, more detailed disk.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::config::LogConfig;
use super::error::StoreError;
use crate::ports::{Copying, Disk, File, LocalBoxFuture};
use crate::storage::format::meta::NodeMeta;
use crate::storage::recovery::open::{Recovered, open};
use crate::types::{HardState, LogEntry};

const SECTOR_BYTES: usize = 512;

/// An in-memory disk. Clones share the same state, so a test can keep one to simulate a power
/// failure.
#[derive(Clone, Debug, Default)]
pub struct MemoryDisk {
    state: Arc<Mutex<DiskState>>,
}

#[derive(Debug, Default)]
struct DiskState {
    files: Vec<FileState>,
    /// The directory as the running system sees it. `durable_names` is the directory as stored on
    /// disk.
    names: BTreeMap<String, usize>,
    durable_names: BTreeMap<String, usize>,
    /// The high bits of all creation times; the low bits are the file's number. `None` if creation
    /// times are unsupported.
    creation_epoch: Option<u128>,
    /// Whether a renamed file inherits the creation time of the file that it replaces.
    inherits_creation_time: bool,
    /// The number of files ever created.
    files_created: u64,
    /// When another process began to read the directory.
    read_since: Option<Instant>,
    /// The storage id to generate for a new directory, if any.
    id: Option<u128>,
    operations: u64,
    fail_at: Option<(u64, InjectedFailure)>,
    free_bytes: Option<u64>,
    /// The limit on the total size of all files.
    capacity: Option<u64>,
    files_max: Option<usize>,
    sync_time: Duration,
}

#[derive(Debug, Default, Clone)]
struct FileState {
    /// The file's sequence number, in order of creation.
    number: u64,
    cached: Vec<u8>,
    durable: Vec<u8>,
    /// Sectors that have not been written back yet.
    dirty: BTreeSet<usize>,
}

/// A failure to inject at a disk operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum InjectedFailure {
    /// This operation and all later ones fail, as if the process had crashed.
    Crash,
    /// One sync fails. As on Linux, the unwritten pages are marked clean, so a later sync does not
    /// write them.
    Sync,
}

/// The file's contents at the start of a sync, the sectors to write, and the duration of the sync.
type DelayedSync = (Vec<u8>, BTreeSet<usize>, Duration);

/// An open file on a `MemoryDisk`.
#[derive(Clone, Debug)]
struct MemoryFile {
    disk: MemoryDisk,
    at: usize,
}

impl MemoryDisk {
    /// Creates a disk with these files, all durable.
    pub fn with_files(files: BTreeMap<String, Vec<u8>>) -> Self {
        let mut state = DiskState::default();
        for (name, bytes) in files {
            let at = state.add_file(name);
            state.files[at].cached.clone_from(&bytes);
            state.files[at].durable = bytes;
        }
        state.durable_names = state.names.clone();
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// Enables file creation times, derived from the given number. Use a different number to model
    /// a copy of a disk.
    #[must_use]
    pub fn with_creation_times(self, epoch: u128) -> Self {
        self.lock().creation_epoch = Some(epoch);
        self
    }

    /// Makes a renamed file inherit the creation time of the file that it replaces, as on Windows.
    #[must_use]
    pub fn with_inherited_creation_times(self) -> Self {
        self.lock().inherits_creation_time = true;
        self
    }

    /// Sets the time at which another process, such as a backup tool, began to read the directory.
    pub fn set_read_since(&self, since: Option<Instant>) {
        self.lock().read_since = since;
    }

    /// Sets the duration of each file sync. Data written during a sync is not covered by it.
    pub fn set_sync_time(&self, sync_time: Duration) {
        self.lock().sync_time = sync_time;
    }

    /// Sets the storage id that is generated for a new directory.
    #[must_use]
    pub fn with_storage_id(self, id: u128) -> Self {
        self.lock().id = Some(id);
        self
    }

    fn lock(&self) -> MutexGuard<'_, DiskState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns all files as the running system sees them.
    pub fn files(&self) -> BTreeMap<String, Vec<u8>> {
        let state = self.lock();
        let content = |at: usize| state.files[at].cached.clone();
        state.names.iter().map(|(name, at)| (name.clone(), content(*at))).collect()
    }

    /// Returns the disk as it would be after a power failure. `keep` decides whether each unsynced
    /// sector and directory change survives.
    #[must_use]
    pub fn after_power_cut(&self, mut keep: impl FnMut() -> bool) -> Self {
        let state = self.lock();
        let mut names = state.durable_names.clone();
        for (name, at) in &state.names {
            if state.durable_names.get(name) != Some(at) && keep() {
                names.insert(name.clone(), *at);
            }
        }
        for name in state.durable_names.keys() {
            if !state.names.contains_key(name) && keep() {
                names.remove(name);
            }
        }
        let (mut files, mut numbers) = (BTreeMap::new(), BTreeMap::new());
        for (name, at) in names {
            let content = &state.files[at];
            numbers.insert(name.clone(), content.number);
            let mut bytes = content.durable.clone();
            if content.cached.len() > bytes.len() && keep() {
                bytes.resize(content.cached.len(), 0);
            }
            for (sector, cached) in content.cached.chunks(SECTOR_BYTES).enumerate() {
                let start = sector * SECTOR_BYTES;
                let end = (start + cached.len()).min(bytes.len());
                if content.dirty.contains(&sector)
                    && let Some(old) = bytes.get_mut(start..end)
                    && let Some(now) = cached.get(..old.len())
                    && old != now
                    && keep()
                {
                    old.copy_from_slice(now);
                }
            }
            files.insert(name, bytes);
        }
        let after = Self::with_files(files);
        after.lock().preserve_creation_times(&state, &numbers);
        after
    }

    /// Injects a failure at the given operation, counted from 1.
    pub fn fail_at(&self, operation: u64, failure: InjectedFailure) {
        self.lock().fail_at = Some((operation, failure));
    }

    /// Returns the number of mutating operations so far: creations, renames, removals, writes and
    /// syncs.
    pub fn operations(&self) -> u64 {
        self.lock().operations
    }

    /// Limits the total size of all files; `None` is unlimited. Removing a file frees its space.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.lock().capacity = bytes;
    }

    /// Limits the number of files, as a lack of inodes does.
    pub fn set_files_max(&self, count: usize) {
        self.lock().files_max = Some(count);
    }

    /// Limits the number of bytes by which files can grow; `None` is unlimited. Removing a file
    /// does not free space.
    pub fn set_free_bytes(&self, bytes: Option<u64>) {
        self.lock().free_bytes = bytes;
    }
}

impl DiskState {
    /// Copies the creation times from an earlier state of the same disk.
    fn preserve_creation_times(&mut self, before: &Self, numbers: &BTreeMap<String, u64>) {
        // Both disks may be used from here on. Skip ahead so that their new files never share a
        // creation time.
        (self.creation_epoch, self.files_created) =
            (before.creation_epoch, before.files_created + (1 << 20));
        for (name, at) in &self.names {
            self.files[*at].number = numbers[name];
        }
    }

    /// Returns the number of bytes by which files can still grow; `None` is unlimited.
    fn available_bytes(&self) -> Option<u64> {
        let length = |at: &usize| self.files[*at].cached.len() as u64;
        let left = self
            .capacity
            .map(|capacity| capacity.saturating_sub(self.names.values().map(length).sum()));
        self.free_bytes.into_iter().chain(left).min()
    }

    fn begin_operation(&mut self, is_sync: bool) -> io::Result<()> {
        self.operations += 1;
        match self.fail_at {
            Some((at, InjectedFailure::Crash)) if self.operations >= at => {
                Err(io::Error::other("injected crash"))
            }
            Some((at, InjectedFailure::Sync)) if self.operations >= at && is_sync => {
                self.fail_at = None;
                Err(io::Error::other("injected sync failure"))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the next operation fails with an injected crash.
    fn is_dead(&self) -> bool {
        matches!(self.fail_at, Some((at, InjectedFailure::Crash)) if self.operations + 1 >= at)
    }

    /// Creates an empty file, and returns its position in `files`, which never changes.
    fn add_file(&mut self, name: String) -> usize {
        let at = self.files.len();
        self.files_created += 1;
        self.files.push(FileState { number: self.files_created, ..FileState::default() });
        self.names.insert(name, at);
        at
    }
}

impl Disk for MemoryDisk {
    fn open(&self, name: &str) -> io::Result<Box<dyn File>> {
        let at = self.lock().names.get(name).copied().ok_or(io::ErrorKind::NotFound)?;
        Ok(Box::new(MemoryFile { disk: self.clone(), at }))
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn File>> {
        let mut state = self.lock();
        state.begin_operation(false)?;
        if state.names.contains_key(name) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        if state.available_bytes() == Some(0) || state.files_max == Some(state.names.len()) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let at = state.add_file(name.to_owned());
        Ok(Box::new(MemoryFile { disk: self.clone(), at }))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.lock().names.keys().rev().cloned().collect())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.lock();
        state.begin_operation(false)?;
        let at = state.names.remove(from).ok_or(io::ErrorKind::NotFound)?;
        let replaced = state.names.insert(to.to_owned(), at);
        if let Some(replaced) = replaced.filter(|_| state.inherits_creation_time) {
            state.files[at].number = state.files[replaced].number;
        }
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.lock();
        if !state.names.contains_key(name) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.begin_operation(false)?;
        state.names.remove(name);
        Ok(())
    }

    fn sync_directory(&self) -> LocalBoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let mut state = self.lock();
            state.begin_operation(true)?;
            state.durable_names = state.names.clone();
            Ok(())
        })
    }

    fn free_bytes(&self) -> io::Result<u64> {
        Ok(self.lock().available_bytes().unwrap_or(u64::MAX))
    }

    fn creation_id(&self, name: &str) -> io::Result<Option<u128>> {
        let state = self.lock();
        let number = state.files[*state.names.get(name).ok_or(io::ErrorKind::NotFound)?].number;
        Ok(state.creation_epoch.map(|epoch| (epoch << 40) + u128::from(number)))
    }

    fn external_read_duration(&self) -> Option<Duration> {
        self.lock().read_since.map(|since| since.elapsed())
    }

    fn copying(&self) -> Copying {
        self.external_read_duration().map_or(Copying::No, Copying::For)
    }

    fn random_id(&self) -> Option<u128> {
        self.lock().id
    }

    fn describe(&self, name: &str) -> String {
        format!("memory/{name}")
    }
}

impl MemoryFile {
    /// Starts a sync. Returns the data to persist after the delay, or `None` if the sync completed
    /// immediately.
    fn begin_sync(&self) -> io::Result<Option<DelayedSync>> {
        let mut state = self.disk.lock();
        let (dead, sync_time) = (state.is_dead(), state.sync_time);
        let result = state.begin_operation(true);
        if dead {
            return result.map(|()| None);
        }
        let content = &mut state.files[self.at];
        let dirty = std::mem::take(&mut content.dirty);
        result?;
        if !sync_time.is_zero() {
            return Ok(Some((content.cached.clone(), dirty, sync_time)));
        }
        persist_sectors(&mut content.durable, &content.cached, dirty);
        Ok(None)
    }
}

impl File for MemoryFile {
    fn try_clone(&self) -> io::Result<Box<dyn File>> {
        Ok(Box::new(self.clone()))
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.disk.lock().files[self.at].cached.len() as u64)
    }

    fn set_len(&mut self, bytes: u64) -> io::Result<()> {
        let mut state = self.disk.lock();
        state.begin_operation(false)?;
        state.files[self.at].cached.resize(bytes as usize, 0);
        Ok(())
    }

    fn allocate(&mut self, bytes: u64) -> io::Result<()> {
        self.write_at(&vec![0; bytes as usize], 0) // also consumes the space
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let state = self.disk.lock();
        let rest = state.files[self.at].cached.get(offset as usize..).unwrap_or_default();
        let count = rest.len().min(buffer.len());
        buffer[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    }

    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut state = self.disk.lock();
        state.begin_operation(false)?;
        let length = state.files[self.at].cached.len() as u64;
        let grows = (offset + bytes.len() as u64).saturating_sub(length);
        let fits = state.available_bytes().map_or(grows, |free| grows.min(free));
        state.free_bytes = state.free_bytes.map(|free| free - fits);
        // Like a real file system, write as much as fits and then return the error.
        let written = (bytes.len() as u64).saturating_sub(grows - fits) as usize;
        let end = offset as usize + written;
        let content = &mut state.files[self.at];
        if content.cached.len() < end {
            content.cached.resize(end, 0);
        }
        content.cached[offset as usize..end].copy_from_slice(&bytes[..written]);
        content.dirty.extend(offset as usize / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES));
        if fits < grows { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn sync(&mut self) -> LocalBoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let Some((written, dirty, sync_time)) = self.begin_sync()? else { return Ok(()) };
            sleep(sync_time).await;
            persist_sectors(&mut self.disk.lock().files[self.at].durable, &written, dirty);
            Ok(())
        })
    }
}

/// Copies the given sectors of `written` to the durable contents.
fn persist_sectors(durable: &mut Vec<u8>, written: &[u8], sectors: BTreeSet<usize>) {
    durable.resize(written.len(), 0);
    for sector in sectors {
        let range = sector * SECTOR_BYTES..((sector + 1) * SECTOR_BYTES).min(written.len());
        if let (Some(to), Some(from)) = (durable.get_mut(range.clone()), written.get(range)) {
            to.copy_from_slice(from);
        }
    }
}

/// Runs a future to completion by busy polling. Meant for `MemoryDisk` operations, which are always
/// ready.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    let mut context = Context::from_waker(Waker::noop());
    loop {
        if let Poll::Ready(value) = future.as_mut().poll(&mut context) {
            return value;
        }
    }
}

/// Runs recovery on arbitrary files and returns the recovered data. Used for fuzzing.
///
/// # Errors
/// The errors of [`open`].
pub fn recover_from_bytes(files: BTreeMap<String, Vec<u8>>) -> Result<Recovered, StoreError> {
    let disk = MemoryDisk::with_files(files);
    block_on(open(Arc::new(disk), LogConfig::default())).map(|(_, recovered)| recovered)
}

/// Returns the files of a log that holds these entries, each synced separately. Used for fuzzing
/// and tests.
pub fn example_log_files(
    meta: NodeMeta,
    config: LogConfig,
    entries: impl Iterator<Item = LogEntry>,
) -> BTreeMap<String, Vec<u8>> {
    let disk = MemoryDisk::default();
    let written = block_on(async {
        let (mut store, _) = open(Arc::new(disk.clone()), config).await?;
        store.save_meta(meta).await?;
        for entry in entries {
            let hard_state = Some(HardState { term: entry.term, vote: 1, commit: entry.index - 1 });
            let group = store.write_group(hard_state, &[entry]).await;
            group.map_err(|_| StoreError::damaged(String::new(), 0, "disk full"))?;
            store.sync().await?;
        }
        Ok::<(), StoreError>(())
    });
    written.expect("in-memory writes should succeed");
    disk.files()
}
