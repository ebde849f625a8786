//! Finds the place at which the log can be read again after damage. If the snapshot covers all entries
//! before that place, the damage has cost only history.

use crate::ports::Disk;
use crate::storage::error::StoreError;
use crate::storage::format::headers::HEADER_BYTES;
use crate::storage::format::names::{segment_name, segment_of};
use crate::storage::format::record::{Group, SegmentId};
use crate::storage::read::file::OpenFile;
use crate::storage::read::segment::SegmentCursor;

/// A record that needs no earlier one: it has the term and the vote, and tells its place in the log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ScanStart {
    pub(super) segment: u64,
    pub(super) offset: u64,
    pub(super) group: u64,
    /// The index of the entry before the record.
    pub(super) previous_index: u64,
    /// Whether the segment is unreadable somewhere before the record.
    pub(super) is_in_damaged_segment: bool,
}

impl ScanStart {
    /// Returns the first such record after the damage that `error` reports. Returns `None` if there is
    /// none, or if `error` is not about a damaged segment.
    pub(super) fn after(
        disk: &dyn Disk,
        storage_id: u128,
        names: &[String],
        error: &StoreError,
    ) -> Option<Self> {
        let StoreError::Damaged { file, offset, .. } = error else { return None };
        let damaged = segment_of(names.iter().find(|name| disk.describe(name) == *file)?)?;
        let mut segments: Vec<u64> = names.iter().filter_map(|name| segment_of(name)).collect();
        segments.sort_unstable();
        segments.into_iter().filter(|segment| *segment >= damaged).find_map(|segment| {
            let from = if segment == damaged { offset + 1 } else { 0 };
            Self::in_segment(disk, SegmentId { storage_id, segment }, from)
        })
    }

    fn in_segment(disk: &dyn Disk, id: SegmentId, offset: u64) -> Option<Self> {
        let file = OpenFile::open(disk, &segment_name(id.segment)).ok()?;
        // Each record names its log and its segment, so it is usable without the header.
        let header = file.segment_header().ok().flatten();
        header.map_or(Ok(()), |header| file.check_length(header.bytes)).ok()?;
        let mut cursor = SegmentCursor::new(file, id, 0, HEADER_BYTES);
        let group = cursor.seek_group(offset, |it| previous_index(it).is_some()).ok()??;
        Some(Self {
            segment: id.segment,
            offset: cursor.offset(),
            group: group.number,
            previous_index: previous_index(&group)?,
            is_in_damaged_segment: offset > 0 || header.is_none() || cursor.offset() > HEADER_BYTES,
        })
    }
}

fn previous_index(group: &Group) -> Option<u64> {
    let before_entries = || group.entries.first()?.index.checked_sub(1);
    group
        .prologue
        .prev_index
        .or_else(before_entries)
        .filter(|_| group.prologue.hard_state.is_some())
}
