//! Opens a snapshot or a segment wherever it is: among the current files, in the history or in an
//! archive. The name is looked up at each open, because a node may rename the file at any time.

use std::io;

use super::archive::archive_name;
use super::history_name;
use crate::ports::{Disk, File};
use crate::storage::dir::obsolete::is_placeholder;
use crate::storage::dir::read_prefix;
use crate::storage::snapshot::{self, SnapshotHeader};
use crate::storage::wal::reader::SegmentCursor;
use crate::storage::wal::record::{HEADER_BYTES, SegmentHeader};
use crate::storage::wal::segment::segment_name;
use crate::storage::{IoContext, StoreError};

/// Opens the file whose original name is `name`. Returns the file and its path.
pub(super) fn open(disk: &dyn Disk, name: &str) -> Result<(Box<dyn File>, String), StoreError> {
    for on_disk in [name.to_owned(), history_name(name), archive_name(name)] {
        let path = disk.describe(&on_disk);
        match disk.open(&on_disk) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Ok(_) if is_placeholder(disk, &on_disk) => {}
            opened => return Ok((opened.context(|| format!("read {path}"))?, path)),
        }
    }
    Err(io::ErrorKind::NotFound.into()).context(|| format!("read {}", disk.describe(name)))
}

pub(super) fn open_segment(
    disk: &dyn Disk,
    storage_id: u128,
    segment: u64,
) -> Result<(SegmentCursor, SegmentHeader), StoreError> {
    let (file, path) = open(disk, &segment_name(segment))?;
    SegmentCursor::at_start(file, path, storage_id, segment)
}

pub(super) fn snapshot_header(
    disk: &dyn Disk,
    storage_id: u128,
    index: u64,
) -> Result<SnapshotHeader, StoreError> {
    let (file, path) = open(disk, &snapshot::name(index))?;
    match snapshot::read_header(&*file) {
        Some((id, header)) if (id, header.meta.index) == (storage_id, index) => Ok(header),
        _ => Err(StoreError::damaged(path, 0, "the header is invalid or from another log")),
    }
}

/// Returns the storage id and the creation time in the header of the segment or snapshot that has
/// this name on disk, or `None` if there is no valid header.
pub(in crate::storage) fn provenance(disk: &dyn Disk, name: &str) -> Option<(u128, u64)> {
    if let Some(header) = SegmentHeader::decode(&read_prefix(disk, name, HEADER_BYTES).ok()?) {
        return Some((header.storage_id, header.created_at));
    }
    snapshot::read_header(&*disk.open(name).ok()?).map(|(id, header)| (id, header.created_at))
}
