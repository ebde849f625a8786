//! The files of the data directory other than the log and snapshots: node metadata, reserved space,
//! and obsolete and damaged files.
//!
//! This module also has helpers that read and remove files by name. They validate a file's length
//! before allocating memory for its contents.

pub(super) mod meta;
pub(super) mod obsolete;
pub(super) mod quarantine;
pub(super) mod reserve;
pub(super) mod unused;

use std::io;

use crate::ports::{Disk, File};

use super::{IoContext, StoreError};

/// Reads a whole file into memory. A file longer than `bytes_max` is reported as damaged.
pub(super) fn read_file(
    disk: &dyn Disk,
    name: &str,
    bytes_max: u64,
) -> Result<Vec<u8>, StoreError> {
    let length = file_len(disk, name)?;
    if length > bytes_max {
        let reason = format!("file size {length} exceeds the maximum of {bytes_max} bytes");
        return Err(StoreError::damaged(disk.describe(name), bytes_max, reason));
    }
    read_prefix(disk, name, length)
}

fn file_len(disk: &dyn Disk, name: &str) -> Result<u64, StoreError> {
    let length = disk.open(name).and_then(|file| file.len());
    length.context(|| format!("stat {}", disk.describe(name)))
}

/// Reads a whole file whose length is known from its verified header.
pub(super) fn read_file_exact(
    disk: &dyn Disk,
    name: &str,
    expected: u64,
) -> Result<Vec<u8>, StoreError> {
    check_length(disk, name, expected)?;
    read_prefix(disk, name, expected)
}

/// Returns an error unless the file has the length given in its verified header.
pub(super) fn check_length(disk: &dyn Disk, name: &str, expected: u64) -> Result<(), StoreError> {
    let length = file_len(disk, name)?;
    if length != expected {
        let reason = format!("file has {length} bytes, expected {expected}");
        return Err(StoreError::damaged(disk.describe(name), length.min(expected), reason));
    }
    Ok(())
}

/// Reads up to `len` bytes from the start of a file.
pub(super) fn read_prefix(disk: &dyn Disk, name: &str, len: u64) -> Result<Vec<u8>, StoreError> {
    read_range(disk, name, 0, len as usize)
}

/// Reads up to `len` bytes at `offset` of the named file.
pub(super) fn read_range(
    disk: &dyn Disk,
    name: &str,
    offset: u64,
    len: usize,
) -> Result<Vec<u8>, StoreError> {
    let file = disk.open(name).context(|| format!("read {}", disk.describe(name)))?;
    // Retry once. If the retry also fails, the data is treated as corrupted.
    let read = read_up_to(&*file, offset, len).or_else(|_| read_up_to(&*file, offset, len));
    read.map_err(|error| {
        StoreError::damaged(disk.describe(name), offset, format!("read failed: {error}"))
    })
}

/// Reads up to `len` bytes at `offset` of an open file.
pub(super) fn read_up_to(file: &dyn File, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; len];
    let mut filled = 0;
    while let Some(rest) = bytes.get_mut(filled..).filter(|rest| !rest.is_empty()) {
        match file.read_at(rest, offset + filled as u64)? {
            0 => break,
            read => filled += read,
        }
    }
    bytes.truncate(filled);
    bytes.shrink_to_fit(); // entries keep the whole allocation alive
    Ok(bytes)
}

/// Reads exactly `len` bytes at `offset`. Returns `None` on a short read or an error.
pub(super) fn read_exact_at(file: &dyn File, offset: u64, len: usize) -> Option<Vec<u8>> {
    read_up_to(file, offset, len).ok().filter(|bytes| bytes.len() == len)
}

/// Returns a file's creation time in the form that file headers store, or 0 if the file system
/// reports none.
pub(super) fn creation_time(disk: &dyn Disk, name: &str) -> Result<u64, StoreError> {
    let created_at = disk.creation_id(name).context(|| format!("stat {}", disk.describe(name)))?;
    Ok(created_at.unwrap_or(0) as u64)
}

/// Returns the temporary name for a file that is being deleted. The next startup removes such
/// files.
pub(super) fn deletion_name(name: &str) -> String {
    format!("{name}.gone.part")
}

/// Removes a file. A missing file is not an error.
pub(super) fn remove_if_exists(disk: &dyn Disk, name: &str) -> Result<(), StoreError> {
    match disk.remove(name) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(error).context(|| format!("remove {}", disk.describe(name)))
        }
        _ => Ok(()),
    }
}
