//! Finds the history at startup.

use super::files::{find_segment, find_snapshot};
use super::retention::RetainedFiles;
use crate::ports::Disk;
use crate::storage::dir::files::remove_if_exists;
use crate::storage::error::StoreError;
use crate::storage::format::headers::SnapshotHeader;
use crate::storage::format::names::{from_history_name, segment_of, snapshot_of};
use crate::storage::read::file::list;
use crate::types::LogEntry;

/// What the first records of a segment say about it.
struct SegmentStart {
    /// The size of the file.
    bytes: u64,
    /// The last index of the log before the segment.
    index: Option<u64>,
    /// The Unix time of the segment's first stamp, in milliseconds.
    wall_ms: Option<u64>,
}

impl SegmentStart {
    fn read(disk: &dyn Disk, storage_id: u128, segment: u64) -> Option<Self> {
        let (mut cursor, _) = find_segment(disk, storage_id, segment).ok()?;
        let bytes = cursor.file().length().ok()?;
        let mut start = Self { bytes, index: None, wall_ms: None };
        while start.wall_ms.is_none()
            && let Some((_, group)) = cursor.next_group().ok()?
        {
            start.index = start.index.or(group.prologue.prev_index);
            start.wall_ms = group.entries.iter().find_map(LogEntry::wall_ms);
        }
        Some(start)
    }
}

/// Adds the history files of a directory to `history`, and removes those that are unreadable or
/// belong to another log. The log itself starts with `first_segment`, ends at `last_index`, and
/// uses the snapshots in `current`.
pub(crate) fn load_history(
    disk: &dyn Disk,
    storage_id: u128,
    history: &mut RetainedFiles,
    (first_segment, last_index): (u64, u64),
    current: &[SnapshotHeader],
) -> Result<(), StoreError> {
    let newest_snapshot = current.last().map_or(0, |header| header.meta.index);
    // A segment ends where the next one starts, so the newest is read first.
    let start_of = |segment| SegmentStart::read(disk, storage_id, segment);
    let mut end = start_of(first_segment).and_then(|it| it.index).unwrap_or(last_index);
    let (mut next_segment, mut gaps) = (first_segment, Vec::new());
    for on_disk in list(disk)?.iter().rev() {
        let Some(name) = from_history_name(on_disk) else { continue };
        if let Some(segment) = segment_of(name).filter(|segment| *segment < first_segment)
            && let Some(start) = start_of(segment)
        {
            history.add_segment(segment, end, start.bytes);
            if std::mem::replace(&mut next_segment, segment) != segment + 1 {
                gaps.extend(start.index.zip(start.wall_ms));
            }
            end = start.index.unwrap_or(end);
        } else if let Some(index) = snapshot_of(name)
            && index < newest_snapshot
            && current.iter().all(|header| header.meta.index != index)
            && let Ok((header, _)) = find_snapshot(disk, storage_id, index)
        {
            history.add_snapshot(&header);
        }
        if !history.mark_renamed(name) {
            remove_if_exists(disk, on_disk)?;
        }
    }
    match find_segment(disk, storage_id, 1) {
        Ok((mut cursor, _)) => {
            while history.awaits_log_start()
                && let Ok(Some((_, group))) = cursor.next_group()
            {
                history.observe(&group.entries);
            }
        }
        Err(_) => history.forget_log_start(),
    }
    gaps.into_iter().for_each(|(index, wall_ms)| history.add_gap(index, wall_ms));
    Ok(())
}
