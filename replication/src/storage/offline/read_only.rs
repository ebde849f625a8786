//! A read-only view of a data directory that can show quarantined files (`damaged-…`) under their
//! original names.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use crate::ports::{Disk, File, LocalBoxFuture};

/// A `Disk` that exposes selected files of a directory. Every operation that would modify the
/// directory fails.
pub(super) struct ReadOnlyDisk {
    disk: Arc<dyn Disk>,
    /// The name on disk of each visible file.
    names: BTreeMap<String, String>,
}

impl ReadOnlyDisk {
    /// `names` yields `(name in the view, name on disk)` for each visible file.
    pub(super) fn new(disk: Arc<dyn Disk>, names: impl Iterator<Item = (String, String)>) -> Self {
        Self { disk, names: names.collect() }
    }

    /// Returns the names of the visible files, sorted.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.names.keys().map(String::as_str)
    }

    fn on_disk<'a>(&'a self, name: &'a str) -> &'a str {
        self.names.get(name).map_or(name, String::as_str)
    }
}

fn read_only_error<T>() -> io::Result<T> {
    Err(io::ErrorKind::ReadOnlyFilesystem.into())
}

impl Disk for ReadOnlyDisk {
    fn open(&self, name: &str) -> io::Result<Box<dyn File>> {
        self.disk.open(self.on_disk(name))
    }

    fn create(&self, _name: &str) -> io::Result<Box<dyn File>> {
        read_only_error()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.names().map(str::to_owned).collect())
    }

    fn rename(&self, _from: &str, _to: &str) -> io::Result<()> {
        read_only_error()
    }

    fn remove(&self, _name: &str) -> io::Result<()> {
        read_only_error()
    }

    fn sync_directory(&self) -> LocalBoxFuture<'_, io::Result<()>> {
        Box::pin(async move { read_only_error() })
    }

    fn free_bytes(&self) -> io::Result<u64> {
        Ok(0)
    }

    fn creation_id(&self, name: &str) -> io::Result<Option<u128>> {
        self.disk.creation_id(self.on_disk(name))
    }

    fn describe(&self, name: &str) -> String {
        self.disk.describe(self.on_disk(name))
    }
}
