//! The file `end-of-log`, which records how far the log was durable. A log that has lost its tail looks like a complete shorter log, so
//! only a record outside the segments can reveal the loss.
//!
//! ```text
//! file = slot · slot     (one sector each)
//! slot = magic "SFEND\0\0\1" · storage id u128 · birth u64 (of the file) · segment u64 · group u64 · index u64 · clean stop u8 · crc32 u32
//! ```
//!
//! A slot names only what is already durable, so every slot that a crash leaves is true. Each start replaces the file. After that the slots
//! are overwritten in place, which needs no free space and never hides the file from `tar`. The last synced slot is never overwritten, so
//! a torn write leaves a valid one. See docs/decisions/2026-12-26-the-end-of-the-log-is-recorded.md.

use bytes::Bytes;
use steadfast_core::base::canary::{Canary, is_planted};

use super::record::{HEADER_BYTES, Place, SECTOR_BYTES, SegmentHeader};
use super::segment::{segment_name, segment_of};
use crate::codec::Reader;
use crate::ports::{Disk, File};
use crate::storage::backup::{self, Origin};
use crate::storage::dir::{birth_of, read_front, read_part, remove_if_there, reserve};
use crate::storage::recovery::{Scan, scan_segment};
use crate::storage::{Doing, NodeMeta, StoreError, is_no_space, snapshot};

const MAGIC: &[u8; 8] = b"SFEND\0\0\x01";
pub(in crate::storage) const NAME: &str = "end-of-log";
const PART: &str = "end-of-log.part";
const SLOT_BYTES: usize = 61;

/// How far a log was durable. Within one run of a node, later values compare greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(in crate::storage) struct Position {
    /// The last segment, which may hold no record yet.
    pub(in crate::storage) segment: u64,
    /// The last group.
    pub(in crate::storage) group: u64,
    /// The index of the last entry.
    pub(in crate::storage) index: u64,
    pub(super) is_clean_stop: bool,
}

/// The end of a log, as its node last recorded it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogEnd {
    position: Position,
    may_be_ahead: bool,
}

/// The recorded end of the log in a data directory; `None` if the record is missing or unreadable. Changes nothing, and works when the log
/// or `meta` is damaged.
///
/// # Errors
/// The directory can't be listed, or a file can't be opened.
pub fn recorded_end(disk: &impl Disk) -> Result<Option<LogEnd>, StoreError> {
    let names = disk.list().doing(|| format!("list {}", disk.describe("")))?;
    let storage_id = NodeMeta::load(disk, &names).ok().flatten().map(|(meta, _)| meta.storage_id);
    LogEnd::read(disk, storage_id, &names)
}

impl LogEnd {
    /// The index of the last entry that was durable when the end was recorded.
    pub const fn index(&self) -> u64 {
        self.position.index
    }

    /// Whether the end was recorded at a clean stop. Otherwise the log may have continued after `index`.
    pub const fn is_clean_stop(&self) -> bool {
        self.position.is_clean_stop
    }

    /// Whether the directory may be a copy of a running node. Such a copy can hold a record that is newer than its segments.
    pub const fn may_be_ahead(&self) -> bool {
        self.may_be_ahead
    }

    /// Whether a log with this last segment and this last group has lost its tail. Indexes can't show that: a leader may replace entries.
    pub(super) const fn exceeds(&self, last_segment: u64, last_group: u64) -> bool {
        last_segment < self.position.segment || last_group < self.position.group
    }

    /// Reads the newest valid slot. Slots of another directory than `storage_id` are ignored.
    pub(in crate::storage) fn read(
        disk: &impl Disk,
        storage_id: Option<u128>,
        names: &[String],
    ) -> Result<Option<Self>, StoreError> {
        if !names.iter().any(|name| name == NAME) {
            return Ok(None);
        }
        let mut newest = None;
        for offset in [0, SECTOR_BYTES] {
            let slot = match read_part(disk, NAME, offset, SLOT_BYTES) {
                Err(StoreError::Damaged { .. }) => None,
                bytes => decode(&bytes?),
            };
            let slot = slot.filter(|(_, id, _)| storage_id.is_none_or(|own| own == *id));
            newest = newest.max(slot);
        }
        let Some((position, _, birth)) = newest else { return Ok(None) };
        let is_copy = birth != birth_of(disk, NAME)?
            || backup::look(disk, storage_id, names)? == Origin::Copy;
        // Without birth times a copy can't be recognized, so every directory of a running node may be one.
        let may_be_ahead = is_copy || birth == 0 && !position.is_clean_stop;
        Ok(Some(Self { position, may_be_ahead }))
    }

    /// The recorded segment, group and index.
    pub(in crate::storage) const fn position(&self) -> Position {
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

    /// Whether the log held a record that must still be there.
    pub(in crate::storage) const fn proves_data(&self) -> bool {
        !self.may_be_ahead && self.position.group > 0
    }

    /// Says which entries are missing from a log that is readable up to entry `last`.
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

/// Compares a log with its recorded end. `durable_group` is the last group that `meta` or a snapshot names as durable.
///
/// Returns a warning if the record is missing, or if it is ahead of a log that may be a copy.
pub(in crate::storage) fn check(
    disk: &impl Disk,
    end: Option<LogEnd>,
    scan: &Scan,
    durable_group: u64,
) -> Result<Option<String>, StoreError> {
    let last_segment = scan.facts.last().map_or(0, |facts| facts.segment);
    let damaged =
        |why| StoreError::damaged(disk.describe(&segment_name(last_segment)), scan.end, why);
    let lost_group =
        |group| format!("group {group} was durable, but the log ends at group {}", scan.group);
    if scan.group < durable_group {
        return Err(damaged(lost_group(durable_group)));
    }
    let Some(end) = end else {
        return Ok(Some(format!(
            "{} is missing or unreadable, so it is unknown whether entries after {} were lost",
            disk.describe(NAME),
            scan.reach
        )));
    };
    let is_ignored = is_planted(Canary::LogEndIgnored) || is_planted(Canary::DamageTakenForEnd);
    if is_ignored || !end.exceeds(last_segment, scan.group) {
        return Ok(None);
    }
    if !end.may_be_ahead {
        let Position { segment, group, .. } = end.position;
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
        end.missing_after(scan.reach)
    )))
}

/// Adds the missing entries to an error about the last segment, or about a log without segments. Returns other errors unchanged.
pub(in crate::storage) fn name_missing_entries(
    disk: &impl Disk,
    end: Option<LogEnd>,
    names: &[String],
    mut error: StoreError,
) -> StoreError {
    let mut segments: Vec<u64> = names.iter().filter_map(|name| segment_of(name)).collect();
    segments.sort_unstable();
    let last_segment = disk.describe(&segment_name(segments.last().copied().unwrap_or(1)));
    if let (StoreError::Damaged { file, why, .. }, Some(end)) = (&mut error, end)
        && *file == last_segment
    {
        let logged = segments.iter().rev().find_map(|segment| last_entry_in(disk, *segment));
        let saved = names.iter().filter_map(|name| snapshot::index_of(name)).max();
        let last = logged.max(saved).unwrap_or(0);
        // If this entry is the recorded one, the error is about an earlier part of the log, or about bytes behind its end.
        if last < end.index()
            || !end.is_clean_stop() && segments.last() < Some(&end.position.segment)
        {
            *why = format!("{why}; {}", end.missing_after(last));
        }
    }
    error
}

/// The last index of the log after the readable records of a segment, which may be truncated; `None` if it has no such record.
fn last_entry_in(disk: &impl Disk, segment: u64) -> Option<u64> {
    let name = segment_name(segment);
    let header = SegmentHeader::decode(&read_front(disk, &name, HEADER_BYTES).ok()?)?;
    let length = disk.open(&name).and_then(|file| file.len()).ok()?;
    let bytes = Bytes::from(read_front(disk, &name, length.min(header.bytes)).ok()?);
    let (mut scan, place) =
        (Scan::from_group(header.first_group), Place { storage_id: header.storage_id, segment });
    scan_segment(&mut scan, &bytes, place, &|_| false).ok()?;
    scan.begun.then_some(scan.reach)
}

/// The open `end-of-log` of a running log.
pub(super) struct EndFile<F> {
    file: F,
    storage_id: u128,
    birth: u64,
    /// The offset of the slot that may be overwritten. The other one is durable.
    offset: u64,
    /// The path, for error messages.
    described: String,
}

impl<F: File> EndFile<F> {
    /// Replaces the file with one that records `position`; durable when this returns.
    pub(in crate::storage) async fn create(
        disk: &impl Disk<File = F>,
        storage_id: u128,
        position: Position,
    ) -> Result<Self, StoreError> {
        let described = disk.describe(NAME);
        let doing = || format!("write {described}");
        let create = async || {
            remove_if_there(disk, PART)?;
            let mut file = disk.create(PART).doing(doing)?;
            let mut slot = encode(position, storage_id, birth_of(disk, PART)?);
            slot.resize(SECTOR_BYTES as usize, 0);
            file.write_at(&slot.repeat(2), 0).doing(doing)?;
            file.sync().await.doing(doing).map_err(StoreError::made_final)?;
            disk.rename(PART, NAME).doing(doing).map(|()| file)
        };
        let file = reserve::spend(disk, create).await?;
        disk.sync_directory().await.doing(doing).map_err(StoreError::made_final)?;
        // Some file systems change the birth time with the name (`own_files`).
        let birth = birth_of(disk, NAME)?;
        Ok(Self { file, storage_id, birth, offset: 0, described })
    }

    /// Records `position` without a sync: the record survives the end of the process, but perhaps not a power cut.
    pub(super) fn write(&mut self, position: Position) -> Result<(), StoreError> {
        match self.file.write_at(&encode(position, self.storage_id, self.birth), self.offset) {
            // A copy-on-write file system needs room even to overwrite. The older record is still true.
            Err(error) if is_no_space(&error) => {
                tracing::warn!(
                    "failed to record the end of the log in {}: {error}",
                    self.described
                );
                Ok(())
            }
            written => written.doing(|| format!("write {}", self.described)),
        }
    }

    /// Records `position` durably.
    pub(in crate::storage) async fn save(&mut self, position: Position) -> Result<(), StoreError> {
        self.write(position)?;
        let synced = self.file.sync().await.doing(|| format!("sync {}", self.described));
        synced.map_err(StoreError::made_final)?;
        self.offset = SECTOR_BYTES - self.offset;
        Ok(())
    }
}

fn encode(position: Position, storage_id: u128, birth: u64) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.extend(storage_id.to_le_bytes());
    for number in [birth, position.segment, position.group, position.index] {
        bytes.extend(number.to_le_bytes());
    }
    bytes.push(u8::from(position.is_clean_stop));
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

/// The position, storage id and birth time in a slot.
fn decode(bytes: &[u8]) -> Option<(Position, u128, u64)> {
    let (covered, crc) = bytes.split_at_checked(SLOT_BYTES - 4)?;
    let mut reader = Reader(covered);
    if Reader(crc).u32()? != crc32fast::hash(covered) || reader.take(8)? != MAGIC {
        return None;
    }
    let (storage_id, birth) = (reader.u128()?, reader.u64()?);
    let (segment, group, index) = (reader.u64()?, reader.u64()?, reader.u64()?);
    let is_clean_stop = reader.u8()? != 0;
    Some((Position { segment, group, index, is_clean_stop }, storage_id, birth))
}
