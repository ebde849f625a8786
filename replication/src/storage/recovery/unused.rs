//! Handles data directories that have never been used to serve requests: new directories,
//! directories whose first startup was interrupted, and copies of either.
//!
//! The first startup writes the first segment, then `meta`, then `origin`. The node does not write
//! any record or contact any peer until all three exist.

use steadfast_base::coverage::{self, Mark};

use crate::ports::Disk;
use crate::storage::backup::file_set::check_complete;
use crate::storage::dir::files::remove_if_exists;
use crate::storage::dir::log_end::LogEnd;
use crate::storage::dir::origin::{Origin, read_origin};
use crate::storage::error::{IoContext, StoreError};
use crate::storage::format::headers::HEADER_BYTES;
use crate::storage::format::names::{
    META_NAME, ORIGIN_NAME, is_log_file, segment_name, segment_of,
};
use crate::storage::format::record::SegmentId;
use crate::storage::read::file::{OpenFile, creation_time};
use crate::storage::read::segment::{Content, SegmentCursor};

/// Returns whether this is a copy of a directory whose first startup was interrupted. Such a copy
/// has a full-size first segment with no records, and no `origin` file.
///
/// A partly unpacked backup can look the same, but only if the node had not acknowledged anything
/// when the backup began.
pub(crate) fn is_unused_copy(disk: &dyn Disk, names: &[String]) -> Result<bool, StoreError> {
    let first = segment_name(1);
    if names.iter().any(|name| name == ORIGIN_NAME) || !data_files(names).eq([&first]) {
        return Ok(false);
    }
    let is_empty_copy = || {
        let file = OpenFile::open(disk, &first)?;
        let Some(header) = file.segment_header()? else { return Ok(false) };
        file.check_length(header.bytes)?;
        let created_at = creation_time(disk, &first)?;
        let is_copied =
            created_at != 0 && header.created_at != 0 && created_at != header.created_at;
        Ok(is_copied && is_first_segment_empty(disk)?)
    };
    match is_empty_copy() {
        Err(StoreError::Damaged { .. }) => Ok(false), // recovery reports or quarantines it
        result => result,
    }
}

/// Checks that a directory without `meta` holds no data and has not lost any. Does not modify the
/// directory.
pub(crate) fn check_unused(disk: &dyn Disk, names: &[String]) -> Result<(), StoreError> {
    let origin = read_origin(disk, None, names)?;
    if origin == Origin::Copy {
        return Err(StoreError::PartialRestore { file: disk.describe(ORIGIN_NAME) });
    }
    check_complete(disk, names, origin)?;
    for name in data_files(names) {
        if segment_of(name) != Some(1) || !is_first_segment_empty(disk)? {
            let reason = "the file `meta`, which identifies the owner of this data, is missing";
            return Err(StoreError::damaged(disk.describe(name), 0, reason));
        }
    }
    if let Some(end) = LogEnd::read(disk, None, names)?.filter(LogEnd::proves_data) {
        let reason = format!("this file and the log are missing, although {}", end.describe());
        return Err(StoreError::damaged(disk.describe(META_NAME), 0, reason));
    }
    Ok(())
}

/// Removes the files left by an interrupted first startup.
pub(crate) async fn clear_unused(disk: &dyn Disk, names: &[String]) -> Result<(), StoreError> {
    if names.iter().any(|name| name == META_NAME) {
        // Remove `meta` first. If it were left without a segment, the next startup would report a
        // lost log.
        remove_if_exists(disk, META_NAME)?;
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
    names.iter().filter(|name| is_log_file(name))
}

/// Returns whether only zeroes follow the header of the first segment.
fn is_first_segment_empty(disk: &dyn Disk) -> Result<bool, StoreError> {
    let (file, id) =
        (OpenFile::open(disk, &segment_name(1))?, SegmentId { storage_id: 0, segment: 1 });
    let mut cursor = SegmentCursor::new(file, id, 1, HEADER_BYTES);
    while let Some(region) = cursor.next_region()? {
        if !matches!(region.content, Content::Zeroes) {
            return Ok(false);
        }
    }
    Ok(true)
}
