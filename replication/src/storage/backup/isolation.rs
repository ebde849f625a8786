//! A view of the data directory that contains only the files of the running log. Operators
//! sometimes unpack a backup over the volume of a running node and then restart it. Once unpacking
//! has begun, the node must not modify, replace or remove any file of that backup.
//!
//! Files are identified by their creation time. A *foreign* file is one that another process has
//! created. If a foreign file replaces one of the log's files, the log treats its own file as
//! deleted. If the log needs a name that a foreign file already has, the foreign file is left
//! alone. The log's file then has the requested name in this view, but a temporary name on disk. It
//! is removed at the next startup.
//!
//! A file cannot be checked and renamed in one step, and two files can have the same creation time.
//! A file that will be renamed therefore gets a random name on disk. Only a backup that was taken
//! while the file had that name can replace it.
//!
//! Some file systems change a file's creation time when it is first opened for writing (container
//! image layers), or when it is given a recently used name (Windows). The creation time is
//! therefore read again after these operations.
//!
//! The log writer and the snapshot worker share this view. One lock covers both the directory
//! operation and the update of the file table. Otherwise a snapshot that is being overwritten could
//! briefly appear to be missing.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::ports::{Copying, Disk, File, LocalBoxFuture};
use crate::storage::format::names::{
    META_NAME, ORIGIN_NAME, SPARE_NAME, is_log_file, is_temporary,
};

/// A `Disk` wrapper that hides and protects files that other processes put into the data directory.
pub(crate) struct IsolatedDisk {
    disk: Arc<dyn Disk>,
    files: Mutex<TrackedFiles>,
    /// Whether a foreign file was found that has the name of a segment, a snapshot or `meta`.
    has_name_conflict: AtomicBool,
}

/// Returns the error for a file that was replaced by a foreign file.
fn replaced_error() -> io::Error {
    let reason = "the file was replaced, probably by a backup that is being unpacked: wait for `tar` to \
         finish, then restart this node";
    io::Error::new(io::ErrorKind::NotFound, reason)
}

/// The log's files, keyed by the names that the log uses.
type TrackedFiles = BTreeMap<String, TrackedFile>;

#[derive(Clone, PartialEq, Eq, Debug)]
struct TrackedFile {
    /// The name on disk.
    disk_name: String,
    /// `None` if the file system reports no creation times. The file is then identified by its name
    /// only.
    created_at: Option<u128>,
    /// Whether the file has been opened through this view.
    is_opened: bool,
}

impl IsolatedDisk {
    /// Creates a view of all files that currently exist.
    pub(crate) fn new(disk: Arc<dyn Disk>) -> io::Result<Self> {
        let mut files = BTreeMap::new();
        for name in disk.list()? {
            match disk.creation_id(&name) {
                Ok(created_at) => {
                    files.insert(
                        name.clone(),
                        TrackedFile { disk_name: name, created_at, is_opened: false },
                    );
                }
                // removed since the listing
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Self { disk, files: Mutex::new(files), has_name_conflict: AtomicBool::new(false) })
    }

    /// Returns whether another process has replaced any of the log's files. If so, a restart would
    /// load the foreign files.
    pub(crate) fn has_replaced_files(&self) -> bool {
        let is_origin_replaced = || {
            let origin_file = self.files().get(ORIGIN_NAME).cloned();
            origin_file.is_some_and(|origin_file| !self.is_present(&origin_file).unwrap_or(true))
        };
        self.has_name_conflict.load(Ordering::Relaxed) || is_origin_replaced()
    }

    fn files(&self) -> MutexGuard<'_, TrackedFiles> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the file still exists under its name on disk.
    fn is_present(&self, tracked: &TrackedFile) -> io::Result<bool> {
        match self.disk.creation_id(&tracked.disk_name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            created_at => Ok(created_at? == tracked.created_at),
        }
    }

    /// Looks up a file. Returns `NotFound` if it is unknown, removed or replaced.
    fn find(&self, files: &TrackedFiles, name: &str) -> io::Result<TrackedFile> {
        let tracked = files.get(name).cloned().ok_or(io::ErrorKind::NotFound)?;
        if self.is_present(&tracked)? { Ok(tracked) } else { Err(replaced_error()) }
    }

    fn owns_name(&self, files: &TrackedFiles, name: &str) -> io::Result<bool> {
        match self.find(files, name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            found => Ok(found?.disk_name == name),
        }
    }

    /// Records that a foreign file has this name.
    fn record_name_conflict(&self, name: &str) {
        if is_log_file(name) || name == META_NAME {
            self.has_name_conflict.store(true, Ordering::Relaxed);
        }
    }
}

impl Disk for IsolatedDisk {
    fn open(&self, name: &str) -> io::Result<Box<dyn File>> {
        let mut files = self.files();
        let mut tracked = files.get(name).cloned().ok_or(io::ErrorKind::NotFound)?;
        let file = self.disk.open(&tracked.disk_name)?;
        // Check after opening, because the file could be replaced between an earlier check and the
        // open.
        if !tracked.is_opened {
            (tracked.created_at, tracked.is_opened) =
                (self.disk.creation_id(&tracked.disk_name)?, true);
            files.insert(name.to_owned(), tracked);
        } else if !self.is_present(&tracked)? {
            return Err(replaced_error());
        }
        Ok(file)
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn File>> {
        let already_exists = |error: &io::Error| error.kind() == io::ErrorKind::AlreadyExists;
        let mut files = self.files();
        let (mut disk_name, mut number) = (name.to_owned(), 0);
        if (name == SPARE_NAME || is_temporary(name))
            && let Some(id) = self.disk.random_id()
        {
            if files.get(name).map_or(Ok(false), |tracked| self.is_present(tracked))? {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            disk_name = format!("{name}.{:016x}.part", id as u64);
        }
        let file = loop {
            match self.disk.create(&disk_name) {
                Err(error) if already_exists(&error) && !self.owns_name(&files, name)? => {
                    self.record_name_conflict(&disk_name);
                    number += 1;
                    disk_name = format!("{name}.{number}.part");
                }
                created => break created?,
            }
        };
        let created_at = self.disk.creation_id(&disk_name)?;
        files.insert(name.to_owned(), TrackedFile { disk_name, created_at, is_opened: true });
        Ok(file)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.files().keys().cloned().collect())
    }

    /// Returns `NotFound` if `from` was replaced by a foreign file.
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut files = self.files();
        let tracked = self.find(&files, from)?;
        let disk_name = match self.find(&files, to) {
            Ok(old) => {
                self.disk.rename(&tracked.disk_name, &old.disk_name)?;
                old.disk_name
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Err(_) => match self.disk.rename_new(&tracked.disk_name, to) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    self.record_name_conflict(to);
                    tracked.disk_name.clone()
                }
                renamed => renamed.map(|()| to.to_owned())?,
            },
        };
        let moved = TrackedFile {
            created_at: self.disk.creation_id(&disk_name)?,
            disk_name,
            is_opened: tracked.is_opened,
        };
        files.remove(from);
        files.insert(to.to_owned(), moved);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut files = self.files();
        let found = self.find(&files, name);
        files.remove(name);
        self.disk.remove(&found?.disk_name)
    }

    fn sync_directory(&self) -> LocalBoxFuture<'_, io::Result<()>> {
        self.disk.sync_directory()
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.disk.free_bytes()
    }

    fn creation_id(&self, name: &str) -> io::Result<Option<u128>> {
        let files = self.files();
        let tracked = files.get(name).ok_or(io::ErrorKind::NotFound)?;
        Ok(tracked.created_at)
    }

    fn external_read_duration(&self) -> Option<Duration> {
        self.disk.external_read_duration()
    }

    fn copying(&self) -> Copying {
        self.disk.copying()
    }

    fn random_id(&self) -> Option<u128> {
        self.disk.random_id()
    }

    fn describe(&self, name: &str) -> String {
        self.disk.describe(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::bootstrap::BootstrapRecord;
    use crate::membership::{MemberEntry, MemberList};
    use crate::storage::memory::{MemoryDisk, block_on};
    use crate::storage::{LogConfig, NodeMeta, StoreError, open};

    /// A snapshot may be overwritten while it is being opened for reading.
    #[test]
    fn open_succeeds_during_concurrent_rename() {
        const ROUNDS: usize = 10_000;
        let files = IsolatedDisk::new(Arc::new(MemoryDisk::default().with_creation_times(1)))
            .expect("list files");
        files.create("snapshot").expect("create file");
        std::thread::scope(|scope| {
            let saves = scope.spawn(|| {
                for _ in 0..ROUNDS {
                    files.create("part").expect("create file");
                    files.rename("part", "snapshot").expect("rename file");
                }
            });
            while !saves.is_finished() {
                files.open("snapshot").expect("snapshot should always exist");
            }
        });
    }

    /// A cluster member must not acknowledge writes that it would lose on restart.
    #[test]
    fn replaced_files_stop_cluster_member_but_not_single_node() {
        for count in [1, 3] {
            let members: Vec<u64> = (1..=count).collect();
            let listed = |id: &u64| (*id, MemberEntry { storage_id: 5, ..MemberEntry::default() });
            let initial = MemberList::initial(
                &BootstrapRecord::single_node(1, 5),
                &[],
                &MemberList::default(),
            );
            let added = members.iter().map(listed).collect();
            let member_list = initial.with_change(9, added, &members).encode();
            let meta = NodeMeta { node_id: 1, storage_id: 5, member_list, ..NodeMeta::default() };
            let disk = MemoryDisk::default().with_creation_times(1);
            block_on(async {
                let (mut store, _) =
                    open(Arc::new(disk.clone()), LogConfig::default()).await.expect("open log");
                store.save_meta(meta.clone()).await.expect("save metadata");
                store.save_meta(meta.clone()).await.expect("save metadata");
                disk.remove(ORIGIN_NAME).expect("remove file");
                disk.create(ORIGIN_NAME).expect("create file");
                let saved = store.save_meta(meta).await;
                assert_eq!(matches!(saved, Err(StoreError::FilesReplaced { .. })), count > 1);
                assert_eq!(saved.is_ok(), count == 1);
            });
        }
    }
}
