//! Reads the snapshots and the committed log of a data directory, including its history, or of an
//! archive. It takes no lock and writes nothing, so a node may be running on the directory.

use std::collections::BTreeSet;
use std::io;

use super::files::{find_segment, find_snapshot, open_anywhere};
use super::stream::{LogRecord, RecordStream};
use crate::ports::Disk;
use crate::storage::backup::file_set::classify_files;
use crate::storage::dir::log_end::LogEnd;
use crate::storage::dir::meta::load_meta;
use crate::storage::dir::obsolete::is_placeholder;
use crate::storage::dir::origin::{Origin, read_origin};
use crate::storage::error::{IoContext, StoreError};
use crate::storage::format::meta::NodeMeta;
use crate::storage::format::names::{
    from_archive_name, from_history_name, segment_name, segment_of, snapshot_of,
};
use crate::storage::read::file::{OpenFile, check_formats, list, read_provenance};
use crate::types::LogEntry;

/// A snapshot in a data directory or an archive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HistorySnapshot {
    /// The index of the last entry in the state.
    pub index: u64,
    /// The Unix time in milliseconds at which the node saved or received the snapshot.
    pub saved_ms: u64,
    /// The size of the encoded state.
    pub bytes: u64,
}

/// The snapshots and segments that a directory held when it was opened.
pub struct HistoryReader<'a> {
    pub(super) disk: &'a dyn Disk,
    pub(super) storage_id: u128,
    /// `None` for an archive.
    meta: Option<NodeMeta>,
    snapshots: Vec<HistorySnapshot>,
    pub(super) segments: Vec<u64>,
    recorded_end: u64,
    damage: Vec<String>,
}

impl<'a> HistoryReader<'a> {
    /// Lists a directory and reads the headers of its snapshots. Returns `None` if the directory
    /// holds neither a node's data nor an archive.
    ///
    /// # Errors
    /// Returns an error if the directory is unreadable, if its file `meta` is damaged, or if
    /// one of its files has another format.
    pub fn open(disk: &'a dyn Disk) -> Result<Option<Self>, StoreError> {
        let mut names = list(disk)?;
        // An archive can have too many files to open them all. Each is checked when it is read.
        let (archived, mut checked): (Vec<_>, Vec<_>) =
            names.iter().cloned().partition(|name| from_archive_name(name).is_some());
        checked.extend(archived.first().cloned());
        check_formats(disk, &checked)?;
        let meta = load_meta(disk, &names)?.map(|(meta, _)| meta);
        let storage_id = match &meta {
            Some(meta) => Some(meta.storage_id),
            None => archived.iter().find_map(|name| Some(read_provenance(disk, name).ok()??.0)),
        };
        let Some(storage_id) = storage_id else { return Ok(None) };
        // The end is read before the list of segments, so that it cannot be ahead of that list.
        let end = LogEnd::read(disk, Some(storage_id), &names)?;
        if meta.is_none() {
            names = names
                .iter()
                .filter_map(|name| from_archive_name(name))
                .map(str::to_owned)
                .collect();
        } else if read_origin(disk, Some(storage_id), &names)? == Origin::Copy {
            names = classify_files(disk, storage_id, &names)?.current;
        } else {
            // A listing can miss a file that is renamed at the same time.
            names.extend(list(disk)?);
        }
        names.retain(|name| !is_placeholder(disk, name));
        let names: BTreeSet<&str> =
            names.iter().map(|name| from_history_name(name).unwrap_or(name)).collect();
        let mut reader = Self {
            disk,
            storage_id,
            meta,
            snapshots: Vec::new(),
            segments: names.iter().filter_map(|name| segment_of(name)).collect(),
            recorded_end: end.map_or(0, |end| end.position().index),
            damage: Vec::new(),
        };
        for index in names.iter().filter_map(|name| snapshot_of(name)) {
            reader.add_snapshot(index)?;
        }
        Ok(Some(reader))
    }

    fn add_snapshot(&mut self, index: u64) -> Result<(), StoreError> {
        match find_snapshot(self.disk, self.storage_id, index) {
            Ok((header, _)) => self.snapshots.push(HistorySnapshot {
                index,
                saved_ms: header.saved_ms,
                bytes: header.meta.bytes,
            }),
            Err(error @ StoreError::Damaged { .. }) => self.damage.push(error.to_string()),
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Returns the id of the data directory in which the log was written.
    pub const fn storage_id(&self) -> u128 {
        self.storage_id
    }

    /// Returns the snapshots with an intact header, oldest first.
    pub fn snapshots(&self) -> &[HistorySnapshot] {
        &self.snapshots
    }

    /// Returns a description of each snapshot whose header is damaged.
    pub fn damage(&self) -> &[String] {
        &self.damage
    }

    /// Returns the last index of the log as the node last recorded it, or 0 if it is unknown.
    pub const fn recorded_end(&self) -> u64 {
        self.recorded_end
    }

    /// Returns whether the node's state has diverged and has not been repaired yet. Its snapshots
    /// must not be used until then.
    pub fn is_diverged(&self) -> bool {
        self.meta.as_ref().is_some_and(|meta| meta.diverged_from.is_some())
    }

    /// Returns the size of the encoded state of the snapshot at `index`, and that state in chunks.
    /// An error takes the place of the last chunk if the state is damaged.
    ///
    /// # Errors
    /// The file cannot be opened, or its header is damaged.
    pub fn snapshot(
        &self,
        index: u64,
    ) -> Result<(u64, impl Iterator<Item = Result<Vec<u8>, StoreError>> + use<>), StoreError> {
        let (header, state) = find_snapshot(self.disk, self.storage_id, index)?;
        Ok((header.meta.bytes, state))
    }

    /// Returns the first and the last `len` bytes of a snapshot's state, without verifying them.
    /// Returns `None` if they cannot be read.
    pub fn snapshot_ends(&self, index: u64, len: usize) -> Option<[Vec<u8>; 2]> {
        let (header, state) = find_snapshot(self.disk, self.storage_id, index).ok()?;
        let end = header.meta.bytes.checked_sub(len as u64)?;
        Some([state.read_unverified(0, len).ok()?, state.read_unverified(end, len).ok()?])
    }

    /// Reads a whole snapshot and verifies its checksum. A snapshot that the node has removed since
    /// the directory was opened is not an error.
    ///
    /// # Errors
    /// Returns an error if the file is unreadable or damaged.
    pub fn verify_snapshot(&self, index: u64) -> Result<(), StoreError> {
        match self.snapshot(index) {
            Err(error) if error.is_not_found() => Ok(()),
            opened => opened?.1.try_for_each(|chunk| chunk.map(drop)),
        }
    }

    /// Streams the log from a position before the entry that follows `index`, or from its beginning
    /// if there is no such position.
    pub fn records_after(&self, index: u64) -> impl Iterator<Item = Result<LogRecord, StoreError>> {
        let segments = &self.segments[self.position_of(index)..];
        RecordStream::new(self.disk, self.storage_id, segments, self.meta.as_ref())
    }

    /// Streams the committed entries after `index`. Damaged and missing entries are skipped.
    pub fn entries_after(&self, index: u64) -> impl Iterator<Item = Result<LogEntry, StoreError>> {
        self.records_after(index).filter_map(move |record| match record {
            Ok(LogRecord::Entry(entry)) if entry.index > index => Some(Ok(entry)),
            Ok(_) => None,
            Err(error) => Some(Err(error)),
        })
    }

    /// Returns the number of the first segment that is needed for the entries from `index` on.
    pub fn segment_of(&self, index: u64) -> u64 {
        self.segments.get(self.position_of(index)).copied().unwrap_or(0)
    }

    fn position_of(&self, index: u64) -> usize {
        // If a segment starts at or before `index`, every later entry is in it or after it.
        let starts_early_enough = |segment: &u64| {
            let opened = find_segment(self.disk, self.storage_id, *segment).ok();
            let first = opened.and_then(|(mut cursor, _)| cursor.next_group().ok()?);
            first.and_then(|(_, it)| it.prologue.prev_index).is_some_and(|start| start < index)
        };
        let first = self.segments.partition_point(starts_early_enough).saturating_sub(1);
        if self.segments.get(first).is_some_and(starts_early_enough) { first } else { 0 }
    }

    /// Makes the entries that have been read so far durable. A node that does not sync every write
    /// could otherwise lose them in a power failure, and reuse their indexes.
    pub(super) async fn sync_log(&self) -> Result<(), StoreError> {
        let Some(name) = self.segments.last().map(|last| segment_name(*last)) else {
            return Ok(());
        };
        let OpenFile { mut file, path } = open_anywhere(self.disk, &name)?;
        match file.sync().await {
            // Nothing is written to a file system that cannot be synced.
            Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => Ok(()),
            synced => synced.context(|| format!("sync {path}")),
        }
    }
}
