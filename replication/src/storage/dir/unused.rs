//! Handles data directories that have never been used to serve requests: new directories,
//! directories whose first startup was interrupted, and copies of either.
//!
//! The first startup writes the first segment, then `meta`, then `origin`. The node does not write
//! any record or contact any peer until all three exist.

use steadfast_base::coverage::{self, Mark};

use super::{check_length, creation_time, meta, read_prefix, remove_if_exists};
use crate::ports::Disk;
use crate::storage::backup::{self, Origin, file_set};
use crate::storage::wal::log_end::LogEnd;
use crate::storage::wal::record::{HEADER_BYTES, SegmentHeader};
use crate::storage::wal::segment::{segment_name, segment_of};
use crate::storage::{IoContext, StoreError, snapshot};

const CHUNK_BYTES: usize = 256 << 10;

/// Returns whether this is a copy of a directory whose first startup was interrupted. Such a copy
/// has a full-size first segment with no records, and no `origin` file.
///
/// A partly unpacked backup can look the same, but only if the node had not acknowledged anything
/// when the backup began.
pub(in crate::storage) fn is_copy(disk: &dyn Disk, names: &[String]) -> Result<bool, StoreError> {
    let first = segment_name(1);
    if names.iter().any(|name| name == backup::NAME) || !data_files(names).eq([&first]) {
        return Ok(false);
    }
    let is_empty_copy = || {
        let header = SegmentHeader::decode(&read_prefix(disk, &first, HEADER_BYTES)?);
        let Some(header) = header else { return Ok(false) };
        check_length(disk, &first, header.bytes)?;
        let created_at = creation_time(disk, &first)?;
        let is_copied =
            created_at != 0 && header.created_at != 0 && created_at != header.created_at;
        Ok(is_copied && is_zero_from(disk, &first, HEADER_BYTES)?)
    };
    match is_empty_copy() {
        Err(StoreError::Damaged { .. }) => Ok(false), // recovery reports or quarantines it
        result => result,
    }
}

/// Checks that a directory without `meta` holds no data and has not lost any. Does not modify the
/// directory.
pub(in crate::storage) fn check(disk: &dyn Disk, names: &[String]) -> Result<(), StoreError> {
    let origin = backup::read_origin(disk, None, names)?;
    if origin == Origin::Copy {
        return Err(StoreError::PartialRestore { file: disk.describe(backup::NAME) });
    }
    file_set::check_complete(disk, names, origin)?;
    for name in data_files(names) {
        if segment_of(name) != Some(1) || !is_zero_from(disk, name, HEADER_BYTES)? {
            let reason = "the file `meta`, which identifies the owner of this data, is missing";
            return Err(StoreError::damaged(disk.describe(name), 0, reason));
        }
    }
    if let Some(end) = LogEnd::read(disk, None, names)?.filter(LogEnd::proves_data) {
        let reason = format!("this file and the log are missing, although {}", end.describe());
        return Err(StoreError::damaged(disk.describe(meta::NAME), 0, reason));
    }
    Ok(())
}

/// Removes the files left by an interrupted first startup.
pub(in crate::storage) async fn clear(disk: &dyn Disk, names: &[String]) -> Result<(), StoreError> {
    if names.iter().any(|name| name == meta::NAME) {
        // Remove `meta` first. If it were left without a segment, the next startup would report a
        // lost log.
        remove_if_exists(disk, meta::NAME)?;
        disk.sync_directory().await.context(|| "sync the data directory".to_owned())?;
    }
    for name in data_files(names) {
        coverage::reached(Mark::FirstStartRepeated);
        remove_if_exists(disk, name)?;
    }
    Ok(())
}

/// Iterates over the names of segments and snapshots.
fn data_files(names: &[String]) -> impl Iterator<Item = &String> {
    names.iter().filter(|name| segment_of(name).is_some() || snapshot::index_of(name).is_some())
}

/// Returns whether a file contains only zeroes from offset `at` to its end. The file is read in
/// chunks, because its length has not been validated.
fn is_zero_from(disk: &dyn Disk, name: &str, mut at: u64) -> Result<bool, StoreError> {
    let operation = || format!("read {}", disk.describe(name));
    let file = disk.open(name).context(operation)?;
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let read = file.read_at(&mut chunk, at).context(operation)?;
        let bytes = &chunk[..read];
        if bytes.is_empty() || bytes.iter().any(|byte| *byte != 0) {
            return Ok(bytes.is_empty());
        }
        at += read as u64;
    }
}
