//! The file `end-of-log`, which stores a high-water mark for the durable log. A log that has lost
//! its tail looks like a shorter but complete log, so only a record outside the segments can reveal
//! the loss.
//!
//! The file has two slots of one sector each. A slot is an envelope with an `EndSlot`.
//!
//! A slot refers only to data that is already durable, so any slot that survives a crash is
//! correct. The file is replaced at each startup. After that the slots are overwritten in place,
//! which needs no free space and never hides the file from `tar`. The last synced slot is never
//! overwritten, so a torn write always leaves one valid slot.

use std::collections::VecDeque;

use prost::Message as _;
use tokio::time::Instant;

use super::files::create_file;
use super::meta::load_meta;
use super::obsolete::DEFERRAL_MAX;
use super::origin::{Origin, read_origin};
use super::reserve::retry_with_reserve;
use crate::ports::{Copying, Disk, File};
use crate::storage::error::{IoContext, StoreError, is_no_space};
use crate::storage::format::envelope::Format;
use crate::storage::format::headers::{EndPosition, EndSlot};
use crate::storage::format::names::{LOG_END_NAME, segment_name};
use crate::storage::format::record::SECTOR_BYTES;
use crate::storage::read::file::{OpenFile, creation_time, list};

const TEMP_NAME: &str = "end-of-log.part";
/// How many ends are remembered during a copy. Any others only make a later copy's check less strict.
const RECORDED_MAX: usize = 4096;

/// The end of a log, as last recorded by its node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogEnd {
    position: EndPosition,
    required: Option<EndPosition>,
    may_be_ahead: bool,
}

/// Returns the recorded end of the log in a data directory, or `None` if the record is missing or
/// unreadable. Does not modify the directory, and works even if the log or `meta` is damaged.
///
/// # Errors
/// Returns an error if the directory cannot be listed or a file cannot be opened.
pub fn recorded_end(disk: &dyn Disk) -> Result<Option<LogEnd>, StoreError> {
    let names = list(disk)?;
    let storage_id = load_meta(disk, &names).ok().flatten().map(|(meta, _)| meta.storage_id);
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
    pub(in crate::storage) const fn exceeds(&self, last_segment: u64, last_group: u64) -> bool {
        last_segment < self.position.segment || last_group < self.position.group
    }

    /// Reads the newest valid slot. If `storage_id` is given, slots with a different storage id are
    /// ignored.
    pub(in crate::storage) fn read(
        disk: &dyn Disk,
        storage_id: Option<u128>,
        names: &[String],
    ) -> Result<Option<Self>, StoreError> {
        if !names.iter().any(|name| name == LOG_END_NAME) {
            return Ok(None);
        }
        let (file, mut newest) = (OpenFile::open(disk, LOG_END_NAME)?, None);
        for offset in [0, SECTOR_BYTES] {
            let slot: Option<EndSlot> = match file.message(offset, Format::LOG_END) {
                Err(StoreError::Damaged { .. }) => None,
                read => read?,
            };
            let slot = slot.filter(|it| storage_id.is_none_or(|id| id == it.storage_id.into()));
            newest = newest.max(slot.map(|it| (it.position, it.created_at, it.required)));
        }
        let Some((position, created_at, required)) = newest else { return Ok(None) };
        let is_file_copied = created_at != creation_time(disk, LOG_END_NAME)?;
        let is_log_copied = read_origin(disk, storage_id, names)? == Origin::Copy;
        let may_be_ahead = if position.is_clean_stop {
            is_file_copied != is_log_copied // the stop was recorded with another log
        } else {
            // Without creation times, copies cannot be detected.
            is_file_copied || is_log_copied || created_at == 0
        };
        Ok(Some(Self { position, required, may_be_ahead }))
    }

    /// Returns the recorded segment, group and index.
    pub(in crate::storage) const fn position(&self) -> EndPosition {
        self.position
    }

    /// Returns whether a copy that ends at the given segment and group, and has the files `names`, lacks
    /// data that was durable before it began.
    pub(in crate::storage) fn is_missed_by(
        &self,
        segment: u64,
        group: u64,
        names: &[String],
    ) -> bool {
        let required = self.required.unwrap_or(EndPosition { group: 0, ..self.position });
        group < required.group
            || (segment + 1..=required.segment).any(|it| !names.contains(&segment_name(it)))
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
    pub(in crate::storage) fn missing_after(&self, last: u64) -> String {
        let (first, index) = (last.saturating_add(1), self.index());
        match (last < index, self.is_clean_stop()) {
            (true, true) => format!("entries {first} to {index} are missing"),
            (true, false) => format!("entries {first} to {index} are missing, and any later ones"),
            (false, true) => format!("the entries up to the last one, {index}, are still readable"),
            (false, false) => format!("all entries from {first} on are missing"),
        }
    }
}

/// The open `end-of-log` file of a running log.
pub(crate) struct EndFile {
    file: Box<dyn File>,
    storage_id: u128,
    created_at: u64,
    /// The offset of the slot that may be overwritten. The other one is durable.
    offset: u64,
    /// The recorded ends with their times, from the last one before the oldest running copy.
    recorded: VecDeque<(Instant, EndPosition)>,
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
        let path = disk.describe(LOG_END_NAME);
        let operation = || format!("write {path}");
        let required = (disk.copying() != Copying::Unknown).then_some(position);
        let create = async || {
            let mut file = create_file(disk, TEMP_NAME)?;
            let mut slot = encode(position, required, storage_id, creation_time(disk, TEMP_NAME)?);
            slot.resize(SECTOR_BYTES as usize, 0);
            file.write_at(&slot.repeat(2), 0).context(operation)?;
            file.sync().await.context(operation).map_err(StoreError::into_fatal)?;
            disk.rename(TEMP_NAME, LOG_END_NAME).context(operation).map(|()| file)
        };
        let file = retry_with_reserve(disk, create).await?;
        disk.sync_directory().await.context(operation).map_err(StoreError::into_fatal)?;
        // Some file systems change the creation time on a rename (see `isolation`).
        let created_at = creation_time(disk, LOG_END_NAME)?;
        let recorded = [(Instant::now(), position)].into();
        Ok(Self { file, storage_id, created_at, offset: 0, recorded, path })
    }

    /// Notes that the log has reached `end`, and returns the end that every running copy must reach.
    fn required_end(&mut self, disk: &dyn Disk, end: EndPosition) -> Option<EndPosition> {
        let (durable_at, copying, now) = (Instant::now(), disk.copying(), Instant::now());
        let Copying::For(age) = copying else {
            self.recorded = [(durable_at, end)].into();
            return (copying == Copying::No).then_some(end);
        };
        while self.recorded.get(1).is_some_and(|(at, _)| now - *at > age.min(DEFERRAL_MAX)) {
            self.recorded.pop_front();
        }
        if self.recorded.len() < RECORDED_MAX {
            self.recorded.push_back((durable_at, end));
        }
        self.recorded.front().map(|(_, end)| *end)
    }

    /// Records `position` without syncing. The record survives a process crash, but not necessarily
    /// a power failure.
    pub(crate) fn write(
        &mut self,
        disk: &dyn Disk,
        position: EndPosition,
    ) -> Result<(), StoreError> {
        let required = self.required_end(disk, position);
        let slot = encode(position, required, self.storage_id, self.created_at);
        match self.file.write_at(&slot, self.offset) {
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
        disk: &dyn Disk,
        position: EndPosition,
    ) -> Result<(), StoreError> {
        self.write(disk, position)?;
        let synced = self.file.sync().await.context(|| format!("sync {}", self.path));
        synced.map_err(StoreError::into_fatal)?;
        self.offset = SECTOR_BYTES - self.offset;
        Ok(())
    }
}

fn encode(
    position: EndPosition,
    required: Option<EndPosition>,
    storage_id: u128,
    created_at: u64,
) -> Vec<u8> {
    let slot = EndSlot { storage_id: storage_id.into(), created_at, position, required };
    let bytes = Format::LOG_END.wrap(&slot.encode_to_vec());
    assert!(bytes.len() as u64 <= SECTOR_BYTES, "a torn write affects only one slot");
    bytes
}
