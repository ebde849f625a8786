//! The data directory of a node without persistence. The node writes the log and snapshots as
//! usual, but the bytes are discarded to avoid keeping a second copy of the data in memory. This
//! works because a single node never reads those files while it runs, as long as scrubbing is
//! disabled.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use steadfast_replication::ports::{Disk, File, LocalBoxFuture};

use super::disk::random_id;

/// Files up to this length keep their content, so that small records can be read back.
const KEPT_BYTES_MAX: u64 = 64 << 10;

/// An in-memory directory that is empty at startup. For large files, it stores only the length.
#[derive(Debug, Default)]
pub struct NullDisk {
    files: Mutex<BTreeMap<String, NullFile>>,
}

/// A file of a [`NullDisk`].
#[derive(Debug, Clone, Default)]
struct NullFile(Arc<Mutex<NullFileContent>>);

#[derive(Debug, Default)]
struct NullFileContent {
    length: u64,
    /// Shorter than `length` once the content has been dropped.
    bytes: Vec<u8>,
}

impl NullFileContent {
    const fn is_kept(&self) -> bool {
        self.bytes.len() as u64 == self.length
    }

    fn resize(&mut self, length: u64) {
        if self.is_kept() && length <= KEPT_BYTES_MAX {
            self.bytes.resize(length as usize, 0);
        } else {
            self.bytes = Vec::new();
        }
        self.length = length;
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Disk for NullDisk {
    fn open(&self, name: &str) -> io::Result<Box<dyn File>> {
        Ok(Box::new(lock(&self.files).get(name).ok_or(io::ErrorKind::NotFound)?.clone()))
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn File>> {
        let mut files = lock(&self.files);
        if files.contains_key(name) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        Ok(Box::new(files.entry(name.to_owned()).or_default().clone()))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(lock(&self.files).keys().cloned().collect())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut files = lock(&self.files);
        let file = files.remove(from).ok_or(io::ErrorKind::NotFound)?;
        files.insert(to.to_owned(), file);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        lock(&self.files).remove(name).ok_or(io::ErrorKind::NotFound)?;
        Ok(())
    }

    fn sync_directory(&self) -> LocalBoxFuture<'_, io::Result<()>> {
        Box::pin(async move { Ok(()) })
    }

    fn free_bytes(&self) -> io::Result<u64> {
        Ok(u64::MAX)
    }

    fn random_id(&self) -> Option<u128> {
        Some(random_id())
    }

    fn describe(&self, name: &str) -> String {
        format!("{name} (in memory)")
    }
}

impl File for NullFile {
    fn try_clone(&self) -> io::Result<Box<dyn File>> {
        Ok(Box::new(self.clone()))
    }

    fn len(&self) -> io::Result<u64> {
        Ok(lock(&self.0).length)
    }

    fn set_len(&mut self, bytes: u64) -> io::Result<()> {
        lock(&self.0).resize(bytes);
        Ok(())
    }

    fn allocate(&mut self, bytes: u64) -> io::Result<()> {
        self.set_len(bytes)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let content = lock(&self.0);
        if !content.is_kept() {
            return Err(io::Error::other("a node without persistence has not kept this file"));
        }
        io::Read::read(&mut content.bytes.get(offset as usize..).unwrap_or_default(), buffer)
    }

    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let (mut content, end) = (lock(&self.0), offset + bytes.len() as u64);
        if end > content.length {
            content.resize(end);
        }
        if let Some(range) = content.bytes.get_mut(offset as usize..end as usize) {
            range.copy_from_slice(bytes);
        }
        Ok(())
    }

    fn sync(&mut self) -> LocalBoxFuture<'_, io::Result<()>> {
        Box::pin(async move { Ok(()) })
    }
}
