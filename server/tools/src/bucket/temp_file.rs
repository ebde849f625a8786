//! The local files that hold data on its way to or from a bucket.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use steadfast_server::os::temporary_dir_on_disk;

/// Limits unsynced data, because dirty pages count against a container's memory limit.
const UNSYNCED_BYTES_MAX: u64 = 4 << 20;

/// Returns the directory for temporary files. In the image, the last choice is the data directory.
pub(crate) fn temporary_dir() -> &'static Path {
    static DIR: LazyLock<PathBuf> = LazyLock::new(|| temporary_dir_on_disk(Path::new(".")));
    &DIR
}

/// A temporary file that several threads can write.
pub(crate) struct TempFile {
    file: File,
    unsynced_bytes: AtomicU64,
}

impl TempFile {
    /// Creates a file without a name, which not even a killed process leaves behind.
    pub(crate) fn new() -> io::Result<Self> {
        tempfile::tempfile_in(temporary_dir()).map(Self::from).map_err(|error| with_advice(&error))
    }

    pub(crate) const fn file(&self) -> &File {
        &self.file
    }

    pub(super) fn size(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    pub(super) fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, offset).map_err(|error| with_advice(&error))?;
        if self.unsynced_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed) > UNSYNCED_BYTES_MAX
        {
            self.unsynced_bytes.store(0, Ordering::Relaxed);
            self.file.sync_data().map_err(|error| with_advice(&error))?;
        }
        Ok(())
    }
}

impl From<File> for TempFile {
    fn from(file: File) -> Self {
        Self { file, unsynced_bytes: AtomicU64::new(0) }
    }
}

/// Appends to the file.
impl Write for TempFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_at(bytes, self.size()?).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Adds the location and the remedy to an error from a temporary file.
pub(super) fn with_advice(error: &io::Error) -> io::Error {
    io::Error::other(format!(
        "cannot write a temporary file in {}: {}. Set TMPDIR to a directory with enough space",
        temporary_dir().display(),
        error.kind()
    ))
}
