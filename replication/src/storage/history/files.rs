//! Opens a snapshot or a segment wherever it is: among the current files, in the history or in an
//! archive. The name is looked up at each open, because a node may rename the file at any time.

use std::io;

use crate::ports::Disk;
use crate::storage::dir::files::{remove_if_exists, sync_directory};
use crate::storage::dir::obsolete::is_placeholder;
use crate::storage::error::{IoContext, StoreError};
use crate::storage::format::headers::{SegmentHeader, SnapshotHeader};
use crate::storage::format::names::{
    archive_name, from_history_name, history_name, segment_name, snapshot_name,
};
use crate::storage::format::record::SegmentId;
use crate::storage::read::file::{OpenFile, check_directory_format, list};
use crate::storage::read::segment::SegmentCursor;
use crate::storage::read::snapshot::StateReader;

/// Opens the file whose original name is `name`.
pub(super) fn open_anywhere(disk: &dyn Disk, name: &str) -> Result<OpenFile, StoreError> {
    for on_disk in [name.to_owned(), history_name(name), archive_name(name)] {
        match OpenFile::open(disk, &on_disk) {
            Err(error) if error.is_not_found() => {}
            Ok(_) if is_placeholder(disk, &on_disk) => {}
            opened => return opened,
        }
    }
    Err(io::ErrorKind::NotFound.into()).context(|| format!("read {}", disk.describe(name)))
}

pub(super) fn find_segment(
    disk: &dyn Disk,
    storage_id: u128,
    segment: u64,
) -> Result<(SegmentCursor, SegmentHeader), StoreError> {
    let file = open_anywhere(disk, &segment_name(segment))?;
    SegmentCursor::at_start(file, SegmentId { storage_id, segment })
}

pub(super) fn find_snapshot(
    disk: &dyn Disk,
    storage_id: u128,
    index: u64,
) -> Result<(SnapshotHeader, StateReader), StoreError> {
    StateReader::open(open_anywhere(disk, &snapshot_name(index))?, storage_id, index)
}

/// Durably removes all history files from the directory of a stopped node. Returns their number.
///
/// # Errors
/// The directory has another format, a file cannot be removed, or the directory cannot be
/// synced.
pub async fn remove_history(disk: &dyn Disk) -> Result<usize, StoreError> {
    check_directory_format(disk)?;
    remove_history_files(disk).await
}

/// Like [`remove_history`], for a directory whose formats have been checked.
pub(crate) async fn remove_history_files(disk: &dyn Disk) -> Result<usize, StoreError> {
    let mut names = list(disk)?;
    names.retain(|name| from_history_name(name).is_some());
    names.iter().try_for_each(|name| remove_if_exists(disk, name))?;
    if !names.is_empty() {
        sync_directory(disk).await?;
    }
    Ok(names.len())
}
