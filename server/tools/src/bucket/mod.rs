//! S3-compatible storage. Only the tools use it, so a node never waits for a bucket.
//!
//! `http` sends requests, `path` works with objects, `disk` presents an archive as a directory, and
//! `archives` finds the archive and the files that a tool needs.

pub(crate) mod archives;
mod disk;
mod http;
mod path;
mod temp_file;

use std::path::Path;
use std::{fs, io};

use tempfile::TempPath;

pub(crate) use disk::BucketDisk;
pub(crate) use path::{BucketPath, IfExists, Listing};
pub(crate) use temp_file::{TempFile, temporary_dir};

use crate::signals::{SignalGuard, on_stop_signal};

/// A temporary copy of an object. It is removed when it is dropped or a signal ends the tool.
pub(crate) struct LocalCopy {
    path: TempPath,
    _guard: SignalGuard,
}

impl LocalCopy {
    /// Downloads the object that `url` names. Returns `None` if it is a local path.
    pub(crate) fn of(url: &Path) -> io::Result<Option<Self>> {
        let Some(object) = BucketPath::parse(url)? else { return Ok(None) };
        let size = object.size()?.ok_or_else(|| {
            io::Error::other(format!(
                "there is no file {object}. `steadfast check` lists the backups in a folder. For an \
                 archive, use --dir URL --to latest"
            ))
        })?;
        // If a kill leaves a file with this suffix in a data directory, the node removes it.
        let created = tempfile::Builder::new()
            .prefix("download-")
            .suffix(".part")
            .tempfile_in(temporary_dir());
        let (file, path) = created.map_err(|error| temp_file::with_advice(&error))?.into_parts();
        let removed = path.to_path_buf();
        let guard = on_stop_signal(move |signal| {
            let _ = fs::remove_file(&removed);
            signal.exit();
        })?;
        object.download(size, &file.into())?;
        Ok(Some(Self { path, _guard: guard }))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}
