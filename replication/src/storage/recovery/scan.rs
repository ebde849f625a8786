//! Reads the log's segments, and tells a torn tail from damage by the rules in `storage/mod.rs`.

use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};
use steadfast_base::entry::cancel::Cancellations;

use super::covered_damage::ScanStart;
use crate::ports::Disk;
use crate::storage::dir::log_end::LogEnd;
use crate::storage::error::StoreError;
use crate::storage::format::headers::{EndPosition, HEADER_BYTES, SegmentHeader};
use crate::storage::format::meta::NodeMeta;
use crate::storage::format::names::{LOG_END_NAME, segment_name, segment_of, snapshot_of};
use crate::storage::format::record::{Prologue, SECTOR_BYTES, SegmentId};
use crate::storage::read::file::OpenFile;
use crate::storage::read::segment::{
    Content, Region, SegmentCursor, UNWRITTEN_RUN_BYTES, is_adjacent,
};
use crate::storage::read::span::{EntryInfo, SeekPoint, SegmentInfo};
use crate::types::{HardState, RecordedDigests};

/// The minimum distance between two seek points.
const SEEK_POINT_INTERVAL_BYTES: u64 = 256 << 10;

/// The contents of a contiguous range of segments, in group order.
#[derive(Default)]
#[allow(clippy::struct_excessive_bools)] // the flags are independent
pub(super) struct RecoveryScan {
    pub(super) segments: Vec<SegmentInfo>,
    /// Obsolete segments, such as those before a missing segment.
    pub(super) stale: Vec<u64>,
    pub(super) entries: Vec<EntryInfo>,
    pub(super) cancellations: Cancellations,
    /// A sparse index of group positions.
    pub(super) seek_points: Vec<SeekPoint>,
    pub(super) hard_state: HardState,
    /// Whether any record was found. If so, the hard state is known.
    pub(super) has_records: bool,
    /// Whether the first segment is damaged before the first scanned record.
    pub(super) starts_after_damage: bool,
    /// The last index of the log.
    pub(super) last_index: u64,
    /// The last group found.
    pub(super) group: u64,
    /// The last group that a record or a segment header proves to be durable.
    pub(super) confirmed_group: u64,
    /// `(number, offset)` of each group in the last segment. Groups after `confirmed_group` are not
    /// known to be durable.
    pub(super) unconfirmed_groups: Vec<(u64, u64)>,
    /// The offset at which the last segment's records end, and whether only zeroes follow.
    pub(super) end: u64,
    pub(super) is_tail_zeroed: bool,
    /// Whether the bytes after `end` must be zeroed. Set in a copy if those bytes hold records that
    /// follow a missing record or depend on a missing snapshot.
    pub(super) must_erase_tail: bool,
    /// Set in a copy if the next group is corrupted rather than just missing. Contains the group's
    /// offset.
    corrupt_offset: Option<u64>,
    /// The index and term of the installed snapshot that the log records as its base.
    pub(super) base: Option<(u64, u64)>,
    /// The latest digests that a record holds.
    pub(super) digests: RecordedDigests,
    pub(super) note: Option<String>,
}

impl RecoveryScan {
    /// Returns whether the scanned entries continue from the state at `index` without a gap.
    pub(super) fn continues_from(&self, index: u64) -> bool {
        self.entries.first().map_or(self.last_index <= index, |first| first.index - 1 <= index)
    }
}

/// Returns the indexes of the snapshots among `names`.
pub(super) fn snapshot_indexes(names: &[String]) -> impl Iterator<Item = u64> {
    names.iter().filter_map(|name| snapshot_of(name))
}

/// Scans the segments into contiguous ranges. Only a copy can yield more than one range. Skips
/// everything before `start`, if that is given.
pub(super) fn scan_segments(
    disk: &dyn Disk,
    meta: &NodeMeta,
    names: &[String],
    is_copy: bool,
    start: Option<ScanStart>,
) -> Result<Vec<RecoveryScan>, StoreError> {
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| segment_of(name)).collect();
    numbers.sort_unstable();
    // Compaction removes several segments at once, and any of them may survive a crash. If a
    // required segment is missing, the first record of the next one reveals it.
    let gap = numbers.windows(2).rposition(|pair| pair[0] + 1 != pair[1]);
    let skipped = start.map_or(0, |start| numbers.partition_point(|it| *it < start.segment));
    let used = numbers.split_off(gap.filter(|_| !is_copy).map_or(0, |at| at + 1).max(skipped));
    let mut scan = RecoveryScan { stale: numbers, ..RecoveryScan::default() };
    let Some(first) = used.first().copied() else {
        let reason = "all log segments (the files log-…) are missing";
        return Err(StoreError::damaged(disk.describe(&segment_name(1)), 0, reason));
    };
    // Entries after an installed snapshot can also be applied to any later snapshot.
    let is_snapshot_missing = |index| is_copy && snapshot_indexes(names).all(|known| known < index);
    let mut scans = Vec::new();
    for segment in used {
        let file = OpenFile::open(disk, &segment_name(segment))?;
        let segment_id = SegmentId { storage_id: meta.storage_id, segment };
        let start = start.filter(|start| start.segment == segment);
        let (mut cursor, first_group) = if let Some(start) = start {
            (SegmentCursor::new(file, segment_id, start.group, start.offset), start.group)
        } else {
            let (cursor, header) = SegmentCursor::at_start(file, segment_id)?;
            cursor.file().check_length(header.bytes)?;
            (cursor, header.first_group)
        };
        let before = scan.segments.last().map(|info| info.segment);
        let follows = first_group == scan.group + 1 && !(is_copy && scan.must_erase_tail);
        if before.is_some_and(|before| before + 1 != segment || !follows) {
            if !is_copy || before == Some(segment - 1) && scan.corrupt_offset.is_some() {
                let reason = format!("groups up to {} are missing", first_group - 1);
                let previous = disk.describe(&segment_name(segment - 1));
                return Err(StoreError::damaged(previous, scan.end, reason));
            }
            scans.push(std::mem::take(&mut scan));
        }
        scan.group = first_group - 1;
        scan.confirmed_group = scan.group;
        scan.unconfirmed_groups.clear();
        scan.last_index = start.map_or(scan.last_index, |start| start.previous_index);
        scan_segment(&mut scan, &mut cursor, segment, &is_snapshot_missing)?;
        check_tail(&mut scan, &mut cursor, is_copy)?;
        // Other readers stop at the damage, so new entries go into a new segment.
        if start.is_some_and(|start| start.is_in_damaged_segment) {
            (scan.starts_after_damage, scan.is_tail_zeroed) = (true, false);
        }
    }
    scans.push(scan);
    if first != 1 && scans.iter().all(|scan| !scan.has_records) {
        let reason = "the segment is missing, and with it the hard state";
        return Err(StoreError::damaged(disk.describe(&segment_name(first - 1)), 0, reason));
    }
    Ok(scans)
}

/// Reads the records of one segment. Stops at the first record that is missing or invalid, or that
/// is based on a snapshot missing from a copy.
fn scan_segment(
    scan: &mut RecoveryScan,
    cursor: &mut SegmentCursor,
    segment: u64,
    is_snapshot_missing: &dyn Fn(u64) -> bool,
) -> Result<(), StoreError> {
    let first_group = scan.group + 1;
    let mut info = SegmentInfo { segment, last_index: 0, first_group };
    scan.end = HEADER_BYTES;
    while let Some((offset, group)) = cursor.next_group()? {
        let damaged = |reason| Err(cursor.file().damaged(offset, reason));
        let Prologue { hard_state, base, prev_index: last_index, ref digests } = group.prologue;
        if base.is_some_and(|(index, _)| is_snapshot_missing(index)) {
            (scan.must_erase_tail, scan.end) = (true, offset);
            break;
        }
        if offset == HEADER_BYTES && (last_index.is_none() || hard_state.is_none()) {
            return damaged("the first record has no hard state");
        }
        match last_index {
            Some(last_index) if !scan.has_records => scan.last_index = last_index,
            Some(prev_index) if prev_index != scan.last_index => {
                return damaged("entries before this record are missing");
            }
            _ => {}
        }
        scan.hard_state = hard_state.unwrap_or(scan.hard_state);
        scan.digests.state = digests.state.or(scan.digests.state);
        scan.digests.flush = digests.flush.or(scan.digests.flush);
        if digests.last_flushes.is_some() {
            scan.digests.last_flushes.clone_from(&digests.last_flushes);
        }
        if let Some((index, _)) = base {
            scan.entries.clear();
            scan.cancellations = Cancellations::default();
            scan.last_index = index;
            scan.base = base;
        }
        let near = scan.seek_points.last().is_some_and(|point| {
            point.segment == segment && point.offset + SEEK_POINT_INTERVAL_BYTES > offset
        });
        if let Some(first) = group.entries.first().filter(|_| !near) {
            let (group, index) = (group.number, first.index);
            scan.seek_points.push(SeekPoint { segment, group, offset, index });
        }
        for entry in group.entries {
            info.last_index = info.last_index.max(entry.index);
            if entry.index == 0 || entry.index - 1 > scan.last_index {
                return damaged("entries before this record's first entry are missing");
            }
            scan.last_index = entry.index;
            scan.cancellations.append(entry.index, entry.state_machine_payload());
            append(&mut scan.entries, EntryInfo::of(&entry));
        }
        scan.has_records = true;
        scan.group = group.number;
        scan.confirmed_group = scan.confirmed_group.max(group.synced);
        scan.unconfirmed_groups.push((group.number, offset));
        scan.end = cursor.offset();
    }
    scan.segments.push(info);
    Ok(())
}

/// Appends an entry, replacing any existing entries at or after its index.
fn append(entries: &mut Vec<EntryInfo>, entry: EntryInfo) {
    let retained = entries.first().map_or(0, |first| entry.index.saturating_sub(first.index));
    entries.truncate(retained as usize);
    entries.push(entry);
}

/// Determines whether the bytes after a segment's last record are empty, a torn write, or damaged.
/// They are damaged if the high-water mark or a later record proves that the missing group was durable.
/// The caller also checks against the first group of the next segment.
fn check_tail(
    scan: &mut RecoveryScan,
    cursor: &mut SegmentCursor,
    is_copy: bool,
) -> Result<(), StoreError> {
    (scan.is_tail_zeroed, scan.note) = (!scan.must_erase_tail, None);
    if scan.must_erase_tail {
        return Ok(());
    }
    let (missing, mut is_corrupt) = (scan.group.saturating_add(1), false);
    let proves_loss = |durable| durable >= missing && !is_injected(Canary::CorruptionTreatedAsEnd);
    let reason = format!("group {missing} was durable but is no longer readable");
    if proves_loss(cursor.high_water_mark()) && !is_injected(Canary::LogEndIgnored) {
        return Err(cursor.file().damaged(scan.end, reason));
    }
    while let Some(Region { range, content }) = cursor.next_region()? {
        if matches!(content, Content::Zeroes) {
            continue;
        }
        if std::mem::take(&mut scan.is_tail_zeroed) {
            is_corrupt = is_copy && !is_gap(scan.end, range.start, &content);
            scan.corrupt_offset = is_corrupt.then_some(scan.end);
        }
        if proves_loss(content.synced()) {
            if is_copy && !is_corrupt {
                scan.must_erase_tail = true;
                return Ok(());
            }
            return Err(cursor.file().damaged(scan.end, reason));
        }
    }
    if scan.is_tail_zeroed {
        return Ok(());
    }
    let name = &cursor.file().path;
    coverage::reached(Mark::TornTailCut);
    scan.note = Some(format!(
        "{name}: discarded an incomplete write at byte {}; it had not been acknowledged as durable",
        scan.end
    ));
    Ok(())
}

/// Returns whether a group is missing from a copy only because it was written after the copying
/// tool had passed its position. The log ends at `end`, and zeroes follow up to `content` at
/// `start`.
fn is_gap(end: u64, start: u64, content: &Content) -> bool {
    match content {
        Content::BrokenRecord { has_zeroes, .. } if is_adjacent(end, start) => *has_zeroes,
        Content::Group(_) if is_adjacent(end, start) => true,
        _ => {
            let sector = end.next_multiple_of(SECTOR_BYTES);
            start - end >= UNWRITTEN_RUN_BYTES as u64 || end < sector && sector <= start
        }
    }
}

/// Reads one segment, whichever log it belongs to. The file may be truncated.
fn scan_alone(
    disk: &dyn Disk,
    segment: u64,
) -> Result<(RecoveryScan, SegmentCursor, SegmentHeader), StoreError> {
    let file = OpenFile::open(disk, &segment_name(segment))?;
    let storage_id = file.segment_header()?.map_or(0, |header| header.storage_id);
    let (mut cursor, header) = SegmentCursor::at_start(file, SegmentId { storage_id, segment })?;
    let mut scan = RecoveryScan { group: header.first_group - 1, ..RecoveryScan::default() };
    scan_segment(&mut scan, &mut cursor, segment, &|_| false)?;
    Ok((scan, cursor, header))
}

/// Verifies a single segment, without regard to the others, and describes its contents.
pub(crate) fn describe_segment(
    disk: &dyn Disk,
    segment: u64,
    is_copy: bool,
) -> Result<String, StoreError> {
    let (mut scan, mut cursor, header) = scan_alone(disk, segment)?;
    cursor.file().check_length(header.bytes)?;
    check_tail(&mut scan, &mut cursor, is_copy)?;
    let entries = match (scan.entries.first(), scan.entries.last()) {
        (Some(first), Some(last)) => format!("entries {} to {}", first.index, last.index),
        _ => "no entries".to_owned(),
    };
    Ok(format!("{entries}, {} of {} bytes written", scan.end, header.bytes))
}

/// Compares a log with its recorded end. `durable_group` is the last group that was durable
/// according to `meta` or a snapshot, and `names` are the files of the log.
///
/// Returns a note if the log is a copy of a running node that has read the recorded end last.
pub(super) fn check_end(
    disk: &dyn Disk,
    end: Option<LogEnd>,
    scan: &RecoveryScan,
    durable_group: u64,
    names: &[String],
) -> Result<Option<String>, StoreError> {
    let last_segment = scan.segments.last().map_or(0, |info| info.segment);
    let damaged =
        |reason| StoreError::damaged(disk.describe(&segment_name(last_segment)), scan.end, reason);
    let lost_group =
        |group| format!("group {group} was durable, but the log ends at group {}", scan.group);
    if scan.group < durable_group {
        return Err(damaged(lost_group(durable_group)));
    }
    let Some(end) = end else {
        let reason = format!(
            "the file is missing or unreadable, so entries after {} may have been lost",
            scan.last_index
        );
        return Err(StoreError::damaged(disk.describe(LOG_END_NAME), 0, reason));
    };
    let is_ignored =
        is_injected(Canary::LogEndIgnored) || is_injected(Canary::CorruptionTreatedAsEnd);
    if is_ignored || !end.exceeds(last_segment, scan.group) {
        return Ok(None);
    }
    if !end.may_be_ahead()
        || end.is_missed_by(last_segment, scan.group, names)
        || end.is_clean_stop() && scan.last_index < end.index()
    {
        let EndPosition { segment, group, .. } = end.position();
        return Err(damaged(if last_segment < segment {
            format!("the log ends here, but it continued to {}", segment_name(segment))
        } else {
            lost_group(group)
        }));
    }
    Ok(Some(format!(
        "the log is shorter than {} records: {}. This is expected in a backup of a running node",
        disk.describe(LOG_END_NAME),
        end.missing_after(scan.last_index)
    )))
}

/// Appends the range of missing entries to the error message, if the error concerns the last
/// segment or a log without segments. Returns other errors unchanged.
pub(super) fn add_missing_entries(
    disk: &dyn Disk,
    end: Option<LogEnd>,
    names: &[String],
    mut error: StoreError,
) -> StoreError {
    let mut segments: Vec<u64> = names.iter().filter_map(|name| segment_of(name)).collect();
    segments.sort_unstable();
    let last_segment = disk.describe(&segment_name(segments.last().copied().unwrap_or(1)));
    if let (StoreError::Damaged { file, reason, .. }, Some(end)) = (&mut error, end)
        && *file == last_segment
    {
        let scans = segments.iter().rev().filter_map(|segment| scan_alone(disk, *segment).ok());
        let logged = scans.map(|(scan, ..)| scan).find(|it| it.has_records).map(|it| it.last_index);
        let saved = snapshot_indexes(names).max();
        let last = logged.max(saved).unwrap_or(0);
        // If the last readable entry is the recorded end, nothing is missing from the tail. The
        // error then concerns an earlier part of the log, or bytes after its end.
        if last < end.index()
            || !end.is_clean_stop() && segments.last() < Some(&end.position().segment)
        {
            *reason = format!("{reason}; {}", end.missing_after(last));
        }
    }
    error
}
