//! Data directories that no node has served from: new ones, those whose first start was interrupted, and copies of those.
//!
//! A first start writes the first segment, then `meta`, then `origin`. It writes no record and talks to no peer before all three exist.

use steadfast_core::base::coverage::{self, Mark};

use super::{birth_of, check_length, meta, read_front, remove_if_there};
use crate::ports::{Disk, File};
use crate::storage::backup::{self, Origin, file_set};
use crate::storage::wal::log_end::LogEnd;
use crate::storage::wal::record::{HEADER_BYTES, SegmentHeader};
use crate::storage::wal::segment::{segment_name, segment_of};
use crate::storage::{Doing, StoreError, snapshot};

const CHUNK_BYTES: usize = 256 << 10;

/// Whether the directory is a copy of one whose first start was interrupted: a complete first segment without a record, and no `origin`.
///
/// A partly unpacked backup can look the same, but only if the node had acknowledged nothing when the backup began.
pub(in crate::storage) fn is_copy(disk: &impl Disk, names: &[String]) -> Result<bool, StoreError> {
    let first = segment_name(1);
    if names.iter().any(|name| name == backup::NAME) || !data_files(names).eq([&first]) {
        return Ok(false);
    }
    let is_empty_copy = || {
        let header = SegmentHeader::decode(&read_front(disk, &first, HEADER_BYTES)?);
        let Some(header) = header else { return Ok(false) };
        check_length(disk, &first, header.bytes)?;
        let birth = birth_of(disk, &first)?;
        let is_copied = birth != 0 && header.birth != 0 && birth != header.birth;
        Ok(is_copied && is_zero_from(disk, &first, HEADER_BYTES)?)
    };
    match is_empty_copy() {
        Err(StoreError::Damaged { .. }) => Ok(false), // recovery reports it, or sets it aside
        result => result,
    }
}

/// Checks that a directory without `meta` holds no data and has lost none. Changes nothing.
pub(in crate::storage) fn check(disk: &impl Disk, names: &[String]) -> Result<(), StoreError> {
    let origin = backup::look(disk, None, names)?;
    if origin == Origin::Copy {
        return Err(StoreError::Mixed { file: disk.describe(backup::NAME) });
    }
    file_set::check_whole(disk, names, origin)?;
    for name in data_files(names) {
        if segment_of(name) != Some(1) || !is_zero_from(disk, name, HEADER_BYTES)? {
            let why = "the file `meta` that says whose data this is, is missing";
            return Err(StoreError::damaged(disk.describe(name), 0, why));
        }
    }
    if let Some(end) = LogEnd::read(disk, None, names)?.filter(LogEnd::proves_data) {
        let why = format!("it is missing together with the log, although {}", end.describe());
        return Err(StoreError::damaged(disk.describe(meta::NAME), 0, why));
    }
    Ok(())
}

/// Removes the files of an interrupted first start.
pub(in crate::storage) async fn clear(
    disk: &impl Disk,
    names: &[String],
) -> Result<(), StoreError> {
    if names.iter().any(|name| name == meta::NAME) {
        // `meta` goes first: without a segment beside it, the next start would report a lost log.
        remove_if_there(disk, meta::NAME)?;
        disk.sync_directory().await.doing(|| "sync the data directory".to_owned())?;
    }
    for name in data_files(names) {
        coverage::reached(Mark::FirstStartRepeated);
        remove_if_there(disk, name)?;
    }
    Ok(())
}

/// The names of segments and snapshots.
fn data_files(names: &[String]) -> impl Iterator<Item = &String> {
    names.iter().filter(|name| segment_of(name).is_some() || snapshot::index_of(name).is_some())
}

/// Whether a file holds only zeroes from an offset on. It is read in chunks, because its length has not been checked.
fn is_zero_from(disk: &impl Disk, name: &str, mut at: u64) -> Result<bool, StoreError> {
    let doing = || format!("read {}", disk.describe(name));
    let file = disk.open(name).doing(doing)?;
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let read = file.read_at(&mut chunk, at).doing(doing)?;
        let bytes = &chunk[..read];
        if bytes.is_empty() || bytes.iter().any(|byte| *byte != 0) {
            return Ok(bytes.is_empty());
        }
        at += read as u64;
    }
}
