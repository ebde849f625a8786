//! The temporary files in which the tools keep downloads, pipes and exported states.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use super::temporary_dir_on_disk;

/// Limits unsynced data, because dirty pages count against a container's memory limit.
const UNSYNCED_BYTES_MAX: u64 = 4 << 20;

/// Returns the directory for temporary files. In the image, the last choice is the data directory.
pub fn temporary_dir() -> &'static Path {
    static DIR: LazyLock<PathBuf> = LazyLock::new(|| temporary_dir_on_disk(Path::new(".")));
    &DIR
}

/// A file without a name, which not even a killed process leaves behind. Several threads can write
/// it. Its errors name the directory and the remedy.
pub struct TempFile {
    file: File,
    dir: PathBuf,
    unsynced_bytes: AtomicU64,
}

impl TempFile {
    /// Creates a file in [`temporary_dir`].
    ///
    /// # Errors
    /// The directory is not writable.
    pub fn new() -> io::Result<Self> {
        Self::new_in(temporary_dir())
    }

    /// Creates a file in `dir`.
    ///
    /// # Errors
    /// The directory is not writable.
    pub fn new_in(dir: &Path) -> io::Result<Self> {
        let file = tempfile::tempfile_in(dir).map_err(with_advice(dir))?;
        Ok(Self { file, dir: dir.to_owned(), unsynced_bytes: AtomicU64::new(0) })
    }

    /// Returns the file for reading. Writes do not move its position.
    pub const fn file(&self) -> &File {
        &self.file
    }

    /// Ends the writing, and returns the file.
    pub fn into_file(self) -> File {
        self.file
    }

    /// Returns the length of the file in bytes.
    ///
    /// # Errors
    /// The file system fails.
    pub fn size(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    /// Writes all of `bytes` at `offset`.
    ///
    /// # Errors
    /// The disk is full or fails.
    pub fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, offset).map_err(with_advice(&self.dir))?;
        if self.unsynced_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed) > UNSYNCED_BYTES_MAX
        {
            self.unsynced_bytes.store(0, Ordering::Relaxed);
            self.file.sync_data().map_err(with_advice(&self.dir))?;
        }
        Ok(())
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

fn with_advice(dir: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| {
        io::Error::other(format!(
            "cannot write a temporary file in {}: {}. Set TMPDIR to a directory with enough space",
            dir.display(),
            error.kind()
        ))
    }
}
