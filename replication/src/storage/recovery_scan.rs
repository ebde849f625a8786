//! Reads the log's segments for recovery, and tells a torn tail from damage. `recovery` explains
//! the rules.

use bytes::Bytes;
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};
use steadfast_base::entry::cancel::Cancellations;

use super::backup::partial_log;
use super::dir::meta::NodeMeta;
use super::dir::{read_file_exact, read_prefix};
use super::wal::reader::{EntryInfo, SeekPoint};
use super::wal::record::{
    ALIGNMENT, HEADER_BYTES, Prologue, SegmentHeader, SegmentId, decode_record_header, next_group,
};
use super::wal::segment::{SegmentInfo, segment_name, segment_of};
use super::{StoreError, snapshot};
use crate::ports::Disk;
use crate::types::{HardState, RecordedDigest};

/// The minimum distance between two seek points.
const SEEK_POINT_INTERVAL_BYTES: u64 = 256 << 10;

/// The contents of a contiguous range of segments, in group order.
#[derive(Default)]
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
    /// The latest flush that a record mentions.
    pub(super) last_flush: Option<RecordedDigest>,
    pub(super) note: Option<String>,
}

impl RecoveryScan {
    /// Creates a scan that expects `group` as its first group.
    pub(super) fn from_group(group: u64) -> Self {
        Self { group: group.saturating_sub(1), ..Self::default() }
    }

    /// Returns whether the scanned entries continue from the state at `index` without a gap.
    pub(super) fn continues_from(&self, index: u64) -> bool {
        self.entries.first().map_or(self.last_index <= index, |first| first.index - 1 <= index)
    }
}

/// Returns the indexes of the snapshots among `names`.
pub(super) fn snapshot_indexes(names: &[String]) -> impl Iterator<Item = u64> {
    names.iter().filter_map(|name| snapshot::index_of(name))
}

/// Scans the segments into contiguous ranges. Only a copy can yield more than one range.
pub(super) fn scan_segments(
    disk: &dyn Disk,
    meta: &NodeMeta,
    names: &[String],
    is_copy: bool,
) -> Result<Vec<RecoveryScan>, StoreError> {
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| segment_of(name)).collect();
    numbers.sort_unstable();
    // Compaction removes several segments at once, and any of them may survive a crash. If a
    // required segment is missing, the first record of the next one reveals it.
    let gap =
        numbers.windows(2).rposition(|pair| pair.first().map(|n| n + 1) != pair.get(1).copied());
    let used = numbers.split_off(gap.filter(|_| !is_copy).map_or(0, |at| at + 1));
    let mut scan = RecoveryScan { stale: numbers, ..RecoveryScan::default() };
    let Some(first) = used.first().copied() else {
        let reason = "all log segments (the files log-…) are missing";
        return Err(StoreError::damaged(disk.describe(&segment_name(1)), 0, reason));
    };
    // Entries after an installed snapshot can also be applied to any later snapshot.
    let is_snapshot_missing = |index| is_copy && snapshot_indexes(names).all(|known| known < index);
    let mut scans = Vec::new();
    for segment in used {
        let name = segment_name(segment);
        let damaged =
            |offset, reason: &str| StoreError::damaged(disk.describe(&name), offset, reason);
        let (header, bytes) = read_segment(disk, meta.storage_id, segment)?;
        let before = scan.segments.last().map(|info| info.segment);
        let follows = header.first_group == scan.group + 1 && !(is_copy && scan.must_erase_tail);
        if before.is_some_and(|before| before + 1 != segment || !follows) {
            if !is_copy || before == Some(segment - 1) && scan.corrupt_offset.is_some() {
                let reason = format!("groups up to {} are missing", header.first_group - 1);
                let previous = disk.describe(&segment_name(segment - 1));
                return Err(StoreError::damaged(previous, scan.end, reason));
            }
            scans.push(std::mem::take(&mut scan));
        }
        scan.group = header.first_group - 1;
        scan.confirmed_group = scan.group;
        scan.unconfirmed_groups.clear();
        let segment_id = SegmentId { storage_id: meta.storage_id, segment };
        let scanned = scan_segment(&mut scan, &bytes, segment_id, &is_snapshot_missing);
        scanned.map_err(|(offset, reason)| damaged(offset, reason))?;
        check_tail(disk, &mut scan, &bytes, segment_id, is_copy)?;
    }
    scans.push(scan);
    if first != 1 && scans.iter().all(|scan| !scan.has_records) {
        let reason = "the segment is missing, and with it the hard state";
        return Err(StoreError::damaged(disk.describe(&segment_name(first - 1)), 0, reason));
    }
    Ok(scans)
}

/// Reads a segment of this directory. The header is verified before memory is allocated for the
/// contents.
pub(super) fn read_segment(
    disk: &dyn Disk,
    storage_id: u128,
    segment: u64,
) -> Result<(SegmentHeader, Bytes), StoreError> {
    let name = segment_name(segment);
    let damaged = |reason: &str| StoreError::damaged(disk.describe(&name), 0, reason);
    let prefix = read_prefix(disk, &name, HEADER_BYTES)?;
    let header = SegmentHeader::decode(&prefix).filter(|header| header.first_group > 0);
    let header = header.ok_or_else(|| damaged("header checksum mismatch"))?;
    if header.storage_id != storage_id || header.segment != segment {
        return Err(damaged(
            "the segment belongs to another data directory or has the wrong number",
        ));
    }
    Ok((header, Bytes::from(read_file_exact(disk, &name, header.bytes)?)))
}

/// Reads the records of one segment. Stops at the first record that is missing or invalid, or that
/// is based on a snapshot missing from a copy. On error, returns the offset and a description of
/// the damage.
pub(super) fn scan_segment(
    scan: &mut RecoveryScan,
    bytes: &Bytes,
    segment_id: SegmentId,
    is_snapshot_missing: &impl Fn(u64) -> bool,
) -> Result<(), (u64, &'static str)> {
    let mut offset = HEADER_BYTES as usize;
    let first_group = scan.group.wrapping_add(1);
    let mut info = SegmentInfo { segment: segment_id.segment, last_index: 0, first_group };
    while let Some((at, group)) = next_group(bytes, offset, segment_id, scan.group.wrapping_add(1))
    {
        offset = at;
        let Prologue { hard_state, base, prev_index: last_index, digests } = group.prologue;
        if base.is_some_and(|(index, _)| is_snapshot_missing(index)) {
            scan.must_erase_tail = true;
            break;
        }
        if group.number == first_group && (last_index.is_none() || hard_state.is_none()) {
            return Err((offset as u64, "the first record has no hard state"));
        }
        match last_index {
            Some(last_index) if !scan.has_records => scan.last_index = last_index,
            Some(prev_index) if prev_index != scan.last_index => {
                return Err((offset as u64, "entries before this record are missing"));
            }
            _ => {}
        }
        scan.hard_state = hard_state.unwrap_or(scan.hard_state);
        scan.last_flush = digests.flush.or(scan.last_flush);
        if let Some((index, _)) = base {
            scan.entries.clear();
            scan.cancellations = Cancellations::default();
            scan.last_index = index;
            scan.base = base;
        }
        let near = scan.seek_points.last().is_some_and(|point| {
            point.segment == segment_id.segment
                && point.offset + SEEK_POINT_INTERVAL_BYTES > offset as u64
        });
        if let Some(first) = group.entries.first().filter(|_| !near) {
            let (segment, group) = (segment_id.segment, group.number);
            scan.seek_points.push(SeekPoint {
                segment,
                group,
                offset: offset as u64,
                index: first.index,
            });
        }
        for entry in group.entries {
            info.last_index = info.last_index.max(entry.index);
            if entry.index == 0 || entry.index - 1 > scan.last_index {
                return Err((
                    offset as u64,
                    "entries before this record's first entry are missing",
                ));
            }
            scan.last_index = entry.index;
            scan.cancellations.append(entry.index, entry.state_machine_payload());
            append(&mut scan.entries, EntryInfo::of(&entry));
        }
        scan.has_records = true;
        scan.group = group.number;
        scan.confirmed_group = scan.confirmed_group.max(group.synced);
        scan.unconfirmed_groups.push((group.number, offset as u64));
        offset += group.bytes;
    }
    scan.end = offset as u64;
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
/// They are damaged if a later record in the segment proves that the missing group was durable. The
/// caller also checks against the first group of the next segment.
pub(super) fn check_tail(
    disk: &dyn Disk,
    scan: &mut RecoveryScan,
    bytes: &Bytes,
    segment_id: SegmentId,
    is_copy: bool,
) -> Result<(), StoreError> {
    let rest = bytes.slice((scan.end as usize).min(bytes.len())..);
    scan.is_tail_zeroed = rest.iter().all(|byte| *byte == 0);
    scan.note = None;
    if scan.is_tail_zeroed || scan.must_erase_tail {
        return Ok(());
    }
    let is_corrupt = is_copy && !partial_log::is_gap(&rest, scan.end as usize, segment_id);
    scan.corrupt_offset = is_corrupt.then_some(scan.end);
    let missing = scan.group.saturating_add(1);
    let name = disk.describe(&segment_name(segment_id.segment));
    for later in (0..rest.len()).step_by(ALIGNMENT).filter_map(|at| rest.get(at..)) {
        let proof =
            decode_record_header(later, segment_id).filter(|header| header.synced >= missing);
        if proof.is_some() && !is_injected(Canary::CorruptionTreatedAsEnd) {
            if is_copy && !is_corrupt {
                scan.must_erase_tail = true;
                return Ok(());
            }
            let reason = format!("group {missing} was durable but is no longer readable");
            return Err(StoreError::damaged(name, scan.end, reason));
        }
    }
    coverage::reached(Mark::TornTailCut);
    scan.note = Some(format!(
        "{name}: discarded an incomplete write at byte {}; it had not been acknowledged as durable",
        scan.end
    ));
    Ok(())
}
