//! The file `end-of-log`, which stores a high-water mark for the durable log. A log that has lost
//! its tail looks like a shorter but complete log, so only a record outside the segments can reveal
//! the loss.
//!
//! ```text
//! file = slot · slot     (one sector each)
//! slot = magic "SFEND\0\0\1" · storage id u128 · file creation time u64 · segment u64 · group u64 · index u64 · clean stop u8 · crc32 u32
//! ```
//!
//! A slot refers only to data that is already durable, so any slot that survives a crash is
//! correct. The file is replaced at each startup. After that the slots are overwritten in place,
//! which needs no free space and never hides the file from `tar`. The last synced slot is never
//! overwritten, so a torn write always leaves one valid slot.

use bytes::Bytes;
use steadfast_base::canary::{Canary, is_injected};

use super::record::{HEADER_BYTES, SECTOR_BYTES, SegmentHeader, SegmentId};
use super::segment::{segment_name, segment_of};
use crate::codec::ByteCursor;
use crate::ports::{Disk, File};
use crate::storage::backup::{self, Origin};
use crate::storage::dir::{creation_time, read_prefix, read_range, remove_if_exists, reserve};
use crate::storage::recovery_scan::{RecoveryScan, scan_segment};
use crate::storage::{IoContext, NodeMeta, StoreError, is_no_space, snapshot};

const MAGIC: &[u8; 8] = b"SFEND\0\0\x01";
pub(in crate::storage) const NAME: &str = "end-of-log";
const TEMP_NAME: &str = "end-of-log.part";
const SLOT_BYTES: usize = 61;

/// The position up to which a log was durable. Within one run of a node, later positions compare
/// greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(in crate::storage) struct EndPosition {
    /// The last segment, which may hold no record yet.
    pub(in crate::storage) segment: u64,
    /// The last group.
    pub(in crate::storage) group: u64,
    /// The index of the last entry.
    pub(in crate::storage) index: u64,
    pub(super) is_clean_stop: bool,
}

/// The end of a log, as last recorded by its node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogEnd {
    position: EndPosition,
    may_be_ahead: bool,
}

/// Returns the recorded end of the log in a data directory, or `None` if the record is missing or
/// unreadable. Does not modify the directory, and works even if the log or `meta` is damaged.
///
/// # Errors
/// Returns an error if the directory cannot be listed or a file cannot be opened.
pub fn recorded_end(disk: &dyn Disk) -> Result<Option<LogEnd>, StoreError> {
    let names = disk.list().context(|| format!("list {}", disk.describe("")))?;
    let storage_id = NodeMeta::load(disk, &names).ok().flatten().map(|(meta, _)| meta.storage_id);
    LogEnd::read(disk, storage_id, &names)
}

impl LogEnd {
    /// Returns the index of the last entry that was durable when the end was recorded.
    pub const fn index(&self) -> u64 {
        self.position.index
    }

    /// Returns whether the end was recorded during a clean shutdown. If not, the log may have
    /// continued past `index`.
    pub const fn is_clean_stop(&self) -> bool {
        self.position.is_clean_stop
    }

    /// Returns whether the directory may have been copied from a running node. In such a copy, the
    /// recorded end can be ahead of the segments.
    pub const fn may_be_ahead(&self) -> bool {
        self.may_be_ahead
    }

    /// Returns whether a log that ends at the given segment and group has lost its tail. Comparing
    /// indexes would not work, because a leader may replace entries.
    pub(super) const fn exceeds(&self, last_segment: u64, last_group: u64) -> bool {
        last_segment < self.position.segment || last_group < self.position.group
    }

    /// Reads the newest valid slot. If `storage_id` is given, slots with a different storage id are
    /// ignored.
    pub(in crate::storage) fn read(
        disk: &dyn Disk,
        storage_id: Option<u128>,
        names: &[String],
    ) -> Result<Option<Self>, StoreError> {
        if !names.iter().any(|name| name == NAME) {
            return Ok(None);
        }
        let mut newest = None;
        for offset in [0, SECTOR_BYTES] {
            let slot = match read_range(disk, NAME, offset, SLOT_BYTES) {
                Err(StoreError::Damaged { .. }) => None,
                bytes => decode(&bytes?),
            };
            let slot = slot.filter(|(_, id, _)| storage_id.is_none_or(|expected| expected == *id));
            newest = newest.max(slot);
        }
        let Some((position, _, created_at)) = newest else { return Ok(None) };
        let is_copy = created_at != creation_time(disk, NAME)?
            || backup::read_origin(disk, storage_id, names)? == Origin::Copy;
        // Without creation times, copies cannot be detected, so any directory whose node did not
        // shut down cleanly may be a copy.
        let may_be_ahead = is_copy || created_at == 0 && !position.is_clean_stop;
        Ok(Some(Self { position, may_be_ahead }))
    }

    /// Returns the recorded segment, group and index.
    pub(in crate::storage) const fn position(&self) -> EndPosition {
        self.position
    }

    /// Describes the record, for `steadfast check`.
    pub(in crate::storage) fn describe(&self) -> String {
        if self.is_clean_stop() {
            format!("the log ended with entry {} at a clean stop", self.index())
        } else {
            format!("the log had reached entry {} while the node was running", self.index())
        }
    }

    /// Returns whether the log is known to have held at least one record, in which case the log
    /// must still exist.
    pub(in crate::storage) const fn proves_data(&self) -> bool {
        !self.may_be_ahead && self.position.group > 0
    }

    /// Describes the entries that are missing from a log that is readable up to entry `last`.
    fn missing_after(&self, last: u64) -> String {
        let (first, index) = (last.saturating_add(1), self.index());
        match (last < index, self.is_clean_stop()) {
            (true, true) => format!("entries {first} to {index} are missing"),
            (true, false) => format!("entries {first} to {index} are missing, and any later ones"),
            (false, true) => format!("the entries up to the last one, {index}, are still readable"),
            (false, false) => format!("all entries from {first} on are missing"),
        }
    }
}

/// Compares a log with its recorded end. `durable_group` is the last group that was durable
/// according to `meta` or a snapshot.
///
/// Returns a warning if the recorded end is missing, or if the log may be a copy and the recorded
/// end is ahead of it.
pub(in crate::storage) fn check(
    disk: &dyn Disk,
    end: Option<LogEnd>,
    scan: &RecoveryScan,
    durable_group: u64,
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
        return Ok(Some(format!(
            "{} is missing or unreadable, so it is unknown whether entries after {} were lost",
            disk.describe(NAME),
            scan.last_index
        )));
    };
    let is_ignored =
        is_injected(Canary::LogEndIgnored) || is_injected(Canary::CorruptionTreatedAsEnd);
    if is_ignored || !end.exceeds(last_segment, scan.group) {
        return Ok(None);
    }
    if !end.may_be_ahead {
        let EndPosition { segment, group, .. } = end.position;
        return Err(damaged(if last_segment < segment {
            format!("the log ends here, but it continued to {}", segment_name(segment))
        } else {
            lost_group(group)
        }));
    }
    Ok(Some(format!(
        "the log is shorter than {} records: {}. This is expected in a backup of a running node. If this is not a backup, \
         acknowledged writes were lost",
        disk.describe(NAME),
        end.missing_after(scan.last_index)
    )))
}

/// Appends the range of missing entries to the error message, if the error concerns the last
/// segment or a log without segments. Returns other errors unchanged.
pub(in crate::storage) fn add_missing_entries(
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
        let logged = segments.iter().rev().find_map(|segment| last_entry_in(disk, *segment));
        let saved = names.iter().filter_map(|name| snapshot::index_of(name)).max();
        let last = logged.max(saved).unwrap_or(0);
        // If the last readable entry is the recorded end, nothing is missing from the tail. The
        // error then concerns an earlier part of the log, or bytes after its end.
        if last < end.index()
            || !end.is_clean_stop() && segments.last() < Some(&end.position.segment)
        {
            *reason = format!("{reason}; {}", end.missing_after(last));
        }
    }
    error
}

/// Returns the log's last index according to the readable records of a segment, or `None` if there
/// are no such records. The segment may be truncated.
fn last_entry_in(disk: &dyn Disk, segment: u64) -> Option<u64> {
    let name = segment_name(segment);
    let header = SegmentHeader::decode(&read_prefix(disk, &name, HEADER_BYTES).ok()?)?;
    let length = disk.open(&name).and_then(|file| file.len()).ok()?;
    let bytes = Bytes::from(read_prefix(disk, &name, length.min(header.bytes)).ok()?);
    let (mut scan, segment_id) = (
        RecoveryScan::from_group(header.first_group),
        SegmentId { storage_id: header.storage_id, segment },
    );
    scan_segment(&mut scan, &bytes, segment_id, &|_| false).ok()?;
    scan.has_records.then_some(scan.last_index)
}

/// The open `end-of-log` file of a running log.
pub(super) struct EndFile {
    file: Box<dyn File>,
    storage_id: u128,
    created_at: u64,
    /// The offset of the slot that may be overwritten. The other one is durable.
    offset: u64,
    /// The path, for error messages.
    path: String,
}

impl EndFile {
    /// Durably replaces the file with one that records `position`.
    pub(in crate::storage) async fn create(
        disk: &dyn Disk,
        storage_id: u128,
        position: EndPosition,
    ) -> Result<Self, StoreError> {
        let path = disk.describe(NAME);
        let operation = || format!("write {path}");
        let create = async || {
            remove_if_exists(disk, TEMP_NAME)?;
            let mut file = disk.create(TEMP_NAME).context(operation)?;
            let mut slot = encode(position, storage_id, creation_time(disk, TEMP_NAME)?);
            slot.resize(SECTOR_BYTES as usize, 0);
            file.write_at(&slot.repeat(2), 0).context(operation)?;
            file.sync().await.context(operation).map_err(StoreError::into_fatal)?;
            disk.rename(TEMP_NAME, NAME).context(operation).map(|()| file)
        };
        let file = reserve::retry_with_reserve(disk, create).await?;
        disk.sync_directory().await.context(operation).map_err(StoreError::into_fatal)?;
        // Some file systems change the creation time on a rename (see `isolation`).
        let created_at = creation_time(disk, NAME)?;
        Ok(Self { file, storage_id, created_at, offset: 0, path })
    }

    /// Records `position` without syncing. The record survives a process crash, but not necessarily
    /// a power failure.
    pub(super) fn write(&mut self, position: EndPosition) -> Result<(), StoreError> {
        match self.file.write_at(&encode(position, self.storage_id, self.created_at), self.offset) {
            // A copy-on-write file system needs free space even to overwrite. The older record is
            // still correct.
            Err(error) if is_no_space(&error) => {
                tracing::warn!("failed to record the end of the log in {}: {error}", self.path);
                Ok(())
            }
            written => written.context(|| format!("write {}", self.path)),
        }
    }

    /// Records `position` durably.
    pub(in crate::storage) async fn save(
        &mut self,
        position: EndPosition,
    ) -> Result<(), StoreError> {
        self.write(position)?;
        let synced = self.file.sync().await.context(|| format!("sync {}", self.path));
        synced.map_err(StoreError::into_fatal)?;
        self.offset = SECTOR_BYTES - self.offset;
        Ok(())
    }
}

fn encode(position: EndPosition, storage_id: u128, created_at: u64) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.extend(storage_id.to_le_bytes());
    for number in [created_at, position.segment, position.group, position.index] {
        bytes.extend(number.to_le_bytes());
    }
    bytes.push(u8::from(position.is_clean_stop));
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

/// Returns the position, storage id and creation time in a slot.
fn decode(bytes: &[u8]) -> Option<(EndPosition, u128, u64)> {
    let (covered, crc) = bytes.split_at_checked(SLOT_BYTES - 4)?;
    let mut reader = ByteCursor(covered);
    if ByteCursor(crc).u32()? != crc32fast::hash(covered) || reader.take(8)? != MAGIC {
        return None;
    }
    let (storage_id, created_at) = (reader.u128()?, reader.u64()?);
    let (segment, group, index) = (reader.u64()?, reader.u64()?, reader.u64()?);
    let is_clean_stop = reader.u8()? != 0;
    Some((EndPosition { segment, group, index, is_clean_stop }, storage_id, created_at))
}
