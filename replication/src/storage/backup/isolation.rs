//! The data directory as the log that runs on it sees it: its own files, and no others. People unpack a backup over the volume of a running
//! node and restart it then. From the first file of that backup on, nothing that is written here may change, replace or remove one of them.
//!
//! Each file is known by its birth. One whose name another file has taken is gone for this log. A name that another file has is taken from
//! nobody: the own file is found here by it, and keeps one in the directory that the next start removes.
//!
//! Some file systems give a file another birth when it is first opened to be written (layers of a container's image), or with a name that
//! was just in use (Windows). So it is asked after each of these.
//!
//! The log's loop and the worker beside it both come by here. What is done to the directory and what is known of it change as one: to
//! somebody who looked in between, a snapshot that is saved again would have lost its name.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::ports::Disk;
use crate::storage::dir::meta;
use crate::storage::wal::segment;
use crate::storage::{backup, snapshot};

/// See the file's head.
pub(in crate::storage) struct OwnFiles<D> {
    disk: D,
    files: Mutex<Files>,
    /// Whether a name was found taken that counts at a start.
    is_taken: AtomicBool,
}

/// What is said of a file that has lost its name.
fn lost() -> io::Error {
    let why = "another file has taken its name, as while a backup is unpacked: wait until `tar` has ended, and start this node again";
    io::Error::new(io::ErrorKind::NotFound, why)
}

/// The files of this log by the names it knows them by.
type Files = BTreeMap<String, Held>;

/// A file of this log.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Held {
    /// Its name in the directory.
    at: String,
    /// None if the system can't tell: then it is known by its name alone.
    birth: Option<u128>,
    /// Whether it was opened here before.
    is_opened: bool,
}

impl<D: Disk> OwnFiles<D> {
    /// All files that are there now.
    pub(in crate::storage) fn of(disk: D) -> io::Result<Self> {
        let mut files = BTreeMap::new();
        for name in disk.list()? {
            match disk.birth(&name) {
                Ok(birth) => {
                    files.insert(name.clone(), Held { at: name, birth, is_opened: false });
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {} // it went meanwhile
                Err(error) => return Err(error),
            }
        }
        Ok(Self { disk, files: Mutex::new(files), is_taken: AtomicBool::new(false) })
    }

    /// Whether others have put files into the directory since, in the place of its own: then a start finds those.
    pub(in crate::storage) fn are_replaced(&self) -> bool {
        let is_other = || {
            let mark = self.files().get(backup::NAME).cloned();
            mark.is_some_and(|mark| !self.is_there(&mark).unwrap_or(true))
        };
        self.is_taken.load(Ordering::Relaxed) || is_other()
    }

    fn files(&self) -> MutexGuard<'_, Files> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the file still has its name in the directory.
    fn is_there(&self, held: &Held) -> io::Result<bool> {
        match self.disk.birth(&held.at) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            birth => Ok(birth? == held.birth),
        }
    }

    /// The file of that name, if it is still in the directory.
    fn find(&self, files: &Files, name: &str) -> io::Result<Held> {
        let held = files.get(name).cloned().ok_or(io::ErrorKind::NotFound)?;
        if self.is_there(&held)? { Ok(held) } else { Err(lost()) }
    }

    fn has(&self, files: &Files, name: &str) -> io::Result<bool> {
        match self.find(files, name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            found => Ok(found?.at == name),
        }
    }

    /// Somebody else's file has this name.
    fn is_taken(&self, name: &str) {
        let counts = segment::segment_of(name).is_some() || snapshot::index_of(name).is_some();
        if counts || name == meta::NAME {
            self.is_taken.store(true, Ordering::Relaxed);
        }
    }
}

impl<D: Disk> Disk for OwnFiles<D> {
    type File = D::File;

    fn open(&self, name: &str) -> io::Result<D::File> {
        let mut files = self.files();
        let mut held = files.get(name).cloned().ok_or(io::ErrorKind::NotFound)?;
        let file = self.disk.open(&held.at)?;
        // Asked afterwards: another may have taken the name a moment ago.
        if !held.is_opened {
            (held.birth, held.is_opened) = (self.disk.birth(&held.at)?, true);
            files.insert(name.to_owned(), held);
        } else if !self.is_there(&held)? {
            return Err(lost());
        }
        Ok(file)
    }

    fn create(&self, name: &str) -> io::Result<D::File> {
        let is_exists = |error: &io::Error| error.kind() == io::ErrorKind::AlreadyExists;
        let mut files = self.files();
        let (mut at, mut number) = (name.to_owned(), 0);
        let file = loop {
            match self.disk.create(&at) {
                Err(error) if is_exists(&error) && !self.has(&files, name)? => {
                    self.is_taken(&at);
                    number += 1;
                    at = format!("{name}.{number}.part");
                }
                created => break created?,
            }
        };
        let birth = self.disk.birth(&at)?;
        files.insert(name.to_owned(), Held { at, birth, is_opened: true });
        Ok(file)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.files().keys().cloned().collect())
    }

    /// `NotFound` if the file has lost its name.
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut files = self.files();
        let held = self.find(&files, from)?;
        let at = match self.find(&files, to) {
            Ok(old) => {
                self.disk.rename(&held.at, &old.at)?;
                old.at
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Err(_) => match self.disk.rename_new(&held.at, to) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    self.is_taken(to);
                    held.at.clone()
                }
                renamed => renamed.map(|()| to.to_owned())?,
            },
        };
        let moved = Held { birth: self.disk.birth(&at)?, at, is_opened: held.is_opened };
        files.remove(from);
        files.insert(to.to_owned(), moved);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut files = self.files();
        let found = self.find(&files, name);
        files.remove(name);
        self.disk.remove(&found?.at)
    }

    async fn sync_directory(&self) -> io::Result<()> {
        self.disk.sync_directory().await
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.disk.free_bytes()
    }

    fn birth(&self, name: &str) -> io::Result<Option<u128>> {
        let files = self.files();
        let held = files.get(name).ok_or(io::ErrorKind::NotFound)?;
        Ok(held.birth)
    }

    fn read_for(&self) -> Option<Duration> {
        self.disk.read_for()
    }

    fn draw_id(&self) -> Option<u128> {
        self.disk.draw_id()
    }

    fn describe(&self, name: &str) -> String {
        self.disk.describe(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::bootstrap::Record;
    use crate::membership::{Listed, Roster};
    use crate::storage::memory::{MemoryDisk, at_once};
    use crate::storage::{LogConfig, NodeMeta, StoreError, open};

    /// A snapshot may be saved again, under the same name, while it is opened to be read.
    #[test]
    fn a_file_whose_name_goes_to_its_successor_is_never_missed() {
        const ROUNDS: usize = 10_000;
        let files = OwnFiles::of(MemoryDisk::default().born(1)).expect("it is empty");
        files.create("snapshot").expect("it is new");
        std::thread::scope(|scope| {
            let saves = scope.spawn(|| {
                for _ in 0..ROUNDS {
                    files.create("part").expect("it is new");
                    files.rename("part", "snapshot").expect("both are there");
                }
            });
            while !saves.is_finished() {
                files.open("snapshot").expect("there is always one");
            }
        });
    }

    /// A node alone goes on beside files that others have put in the place of its own; one of several does not confirm what its next start
    /// can't find.
    #[test]
    fn one_of_several_ends_where_its_files_are_replaced() {
        for count in [1, 3] {
            let members: Vec<u64> = (1..=count).collect();
            let listed = |id: &u64| (*id, Listed { storage_id: 5, ..Listed::default() });
            let founding = Roster::founding(&Record::alone(1, 5), &[], &Roster::default());
            let news = members.iter().map(listed).collect();
            let roster = founding.after(9, news, &members).encode();
            let meta = NodeMeta { node_id: 1, storage_id: 5, roster, ..NodeMeta::default() };
            let disk = MemoryDisk::default().born(1);
            at_once(async {
                let (mut store, _) =
                    open(disk.clone(), LogConfig::default()).await.expect("it is new");
                store.save_meta(meta.clone()).await.expect("there is room");
                store.save_meta(meta.clone()).await.expect("there is room");
                disk.remove(backup::NAME).expect("it is there");
                disk.create(backup::NAME).expect("there is none now");
                let saved = store.save_meta(meta).await;
                assert_eq!(matches!(saved, Err(StoreError::Displaced { .. })), count > 1);
                assert_eq!(saved.is_ok(), count == 1);
            });
        }
    }
}
