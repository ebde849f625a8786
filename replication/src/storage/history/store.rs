//! The open log's side of the history: finds the files at startup, renames obsolete files, and
//! removes history whenever anything else needs its disk space.

use steadfast_base::canary::{Canary, is_injected};

use super::{HistorySummary, files, history_name, is_log_file, original_name};
use crate::ports::Disk;
use crate::storage::backup::file_set;
use crate::storage::dir::obsolete::create_placeholder;
use crate::storage::dir::quarantine::is_quarantined;
use crate::storage::dir::remove_if_exists;
use crate::storage::snapshot;
use crate::storage::wal::segment::{LogStore, SegmentInfo, segment_name, segment_of};
use crate::storage::{IoContext, RejoinState, StoreError};
use crate::types::{LogEntry, RecordedDigest, RecordedDigests};

fn list(disk: &dyn Disk) -> Result<Vec<String>, StoreError> {
    disk.list().context(|| format!("list {}", disk.describe("")))
}

/// Durably removes all history files from a directory. Returns their number.
///
/// # Errors
/// Returns an error if a file cannot be removed, or if the directory cannot be synced.
pub async fn remove_history(disk: &dyn Disk) -> Result<usize, StoreError> {
    let mut names = list(disk)?;
    names.retain(|name| original_name(name).is_some());
    names.iter().try_for_each(|name| remove_if_exists(disk, name))?;
    if !names.is_empty() {
        let synced = disk.sync_directory().await.context(|| "sync the data directory".to_owned());
        synced.map_err(StoreError::into_fatal)?;
    }
    Ok(names.len())
}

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
        let (mut cursor, _) = files::open_segment(disk, storage_id, segment).ok()?;
        let bytes = files::open(disk, &segment_name(segment)).ok()?.0.len().ok()?;
        let mut start = Self { bytes, index: None, wall_ms: None };
        while start.wall_ms.is_none()
            && let Some(group) = cursor.read_group().ok()?
        {
            start.index = start.index.or(group.prologue.prev_index);
            start.wall_ms = group.entries.iter().find_map(LogEntry::wall_ms);
        }
        Some(start)
    }
}

impl LogStore {
    /// Finds the history at startup. `stale` are the segments that an interrupted compaction has
    /// left behind. Files that are unreadable or belong to another log are removed.
    pub(in crate::storage) fn load_history(&mut self, stale: &[u64]) -> Result<(), StoreError> {
        let keeps_stale =
            self.config.history.is_enabled() && !is_injected(Canary::HistoryLosesSegments);
        for name in stale.iter().map(|segment| segment_name(*segment)) {
            if !keeps_stale || self.disk.rename(&name, &history_name(&name)).is_err() {
                remove_if_exists(&*self.disk, &name)?;
            }
            if self.disk.external_read_duration().is_some() {
                create_placeholder(&*self.disk, &name);
            }
        }
        let disk = std::sync::Arc::clone(&self.disk);
        let storage_id = self.meta.storage_id;
        let first_segment = self.segments.front().map_or(0, |info| info.segment);
        let newest_snapshot = self.snapshots.last().map_or(0, |header| header.meta.index);
        // A segment ends where the next one starts, so the newest is read first.
        let start_of = |segment| SegmentStart::read(&*disk, storage_id, segment);
        let mut end = start_of(first_segment).and_then(|it| it.index).unwrap_or(self.written_index);
        let (mut next_segment, mut gaps) = (first_segment, Vec::new());
        let mut names = list(&*disk)?;
        names.sort();
        for on_disk in names.iter().rev() {
            let Some(name) = original_name(on_disk) else { continue };
            if let Some(segment) = segment_of(name).filter(|segment| *segment < first_segment)
                && let Some(start) = start_of(segment)
            {
                self.history.add_segment(segment, end, start.bytes);
                if std::mem::replace(&mut next_segment, segment) != segment + 1 {
                    gaps.extend(start.index.zip(start.wall_ms));
                }
                end = start.index.unwrap_or(end);
            } else if let Some(index) = snapshot::index_of(name)
                && index < newest_snapshot
                && !self.is_in_use(name)
                && let Ok(header) = files::snapshot_header(&*disk, storage_id, index)
            {
                self.history.add_snapshot(&header);
            }
            if !self.history.mark_renamed(name) {
                remove_if_exists(&*disk, on_disk)?;
            }
        }
        match files::open_segment(&*disk, storage_id, 1) {
            Ok((mut cursor, _)) => {
                while self.history.awaits_log_start()
                    && let Ok(Some(group)) = cursor.read_group()
                {
                    self.history.observe(&group.entries);
                }
            }
            Err(_) => self.history.forget_log_start(),
        }
        gaps.into_iter().for_each(|(index, wall_ms)| self.history.add_gap(index, wall_ms));
        let flush = self.last_flush.filter(|it| *it != RecordedDigest::unknown_flush(it.index));
        self.history.set_last_flush(flush.map_or(0, |flush| flush.index));
        self.make_space(0)
    }

    /// Queues digests for the next record. They never cause a write of their own.
    pub(in crate::storage) fn record_digests(&mut self, digests: RecordedDigests) {
        self.unwritten_digests.state = digests.state.or(self.unwritten_digests.state);
        // A flush is reported again when the log is replayed. The first report is the original.
        let known = self.last_flush.map_or(0, |flush| flush.index);
        if let Some(flush) = digests.flush.filter(|flush| flush.index > known) {
            (self.last_flush, self.unwritten_digests.flush) = (Some(flush), Some(flush));
            self.history.set_last_flush(flush.index);
        }
    }

    /// Adds a segment that compaction has made obsolete to the history.
    pub(in crate::storage) fn retain_segment(&mut self, info: SegmentInfo) {
        let name = segment_name(info.segment);
        let is_enabled = self.history.policy().limits.is_enabled();
        match is_enabled.then(|| self.disk.open(&name).and_then(|file| file.len())) {
            Some(Ok(bytes)) => self.history.add_segment(info.segment, info.last_index, bytes),
            _ => drop(self.history.forget(&name)),
        }
    }

    /// Renames an obsolete file if it is part of the history. Returns `false` if the file must be
    /// removed instead. The rename needs no sync: if it is lost, the file becomes obsolete again.
    pub(in crate::storage) fn rename_to_history(&mut self, name: &str) -> bool {
        if !self.history.mark_renamed(name) {
            return false;
        }
        let is_renamed = self.disk.rename(name, &history_name(name)).is_ok();
        if !is_renamed {
            self.history.forget(name);
        }
        is_renamed
    }

    /// Applies the limits. Returns the files to remove, which can wait until a backup has finished.
    pub(in crate::storage) fn trim_history(&mut self) -> Vec<String> {
        self.history.trim(&self.snapshots, self.tail_bytes())
    }

    /// Returns the size of the segments that only lagging peers need.
    fn tail_bytes(&self) -> u64 {
        let [older, _] = &self.snapshots[..] else { return 0 };
        let needed =
            self.segments.iter().skip(1).take_while(|next| next.first_group <= older.group);
        needed.count() as u64 * self.config.segment_bytes
    }

    /// Returns the size of the files that recovery does not need, other than the obsolete ones.
    pub(in crate::storage) fn old_bytes(&self) -> u64 {
        self.history.bytes() + self.tail_bytes()
    }

    pub(in crate::storage) fn history_summary(&self) -> HistorySummary {
        let free = self.disk.free_bytes().unwrap_or(u64::MAX);
        let is_space_low = free.saturating_add(self.history.bytes()) < self.needed_bytes();
        HistorySummary { is_space_low, ..self.history.summary(&self.snapshots) }
    }

    /// Returns the free space that the next segments, a snapshot and an RDB file need.
    fn needed_bytes(&self) -> u64 {
        let last = self.snapshots.last().map_or(0, |header| header.meta.bytes);
        let next = last.max(self.history.policy().state_bytes);
        let log = self.config.segment_bytes.saturating_mul(2);
        [self.config.reserve_bytes, log, last, next, next].into_iter().fold(0, u64::saturating_add)
    }

    /// Removes history until the disk has space for `extra_bytes`, the next segments, a snapshot
    /// and an RDB file. The history also leaves at least as much space free as it uses.
    pub(in crate::storage) fn make_space(&mut self, extra_bytes: u64) -> Result<(), StoreError> {
        let needed = self.needed_bytes().saturating_add(extra_bytes);
        // Some file systems report freed space only later.
        let mut expected = 0;
        loop {
            let before = self.history.bytes();
            let free = self.disk.free_bytes().unwrap_or(u64::MAX).max(expected);
            if free >= needed.max(before) || !self.release_history()? {
                return Ok(());
            }
            expected = free + (before - self.history.bytes());
        }
    }

    /// Immediately removes the least valuable part of the history, even during a backup. Returns
    /// `false` if there was nothing to remove.
    pub(in crate::storage) fn release_history(&mut self) -> Result<bool, StoreError> {
        let mut names = list(&*self.disk)?;
        names.retain(|name| original_name(name).is_some_and(|name| !self.history.contains(name)));
        while names.is_empty() && self.history.has_renamed_files() {
            names = self.history.shrink(&self.snapshots);
        }
        names.iter().try_for_each(|name| remove_if_exists(&*self.disk, name))?;
        Ok(!names.is_empty())
    }

    /// Durably removes the history.
    pub(in crate::storage) async fn clear_history(&mut self) -> Result<(), StoreError> {
        self.history.clear();
        remove_history(&*self.disk).await.map(drop)
    }

    /// Durably removes the history and every other old snapshot and segment. During a backup, the
    /// segments are replaced by placeholders.
    pub(in crate::storage) async fn remove_old_files(&mut self) -> Result<(), StoreError> {
        self.history.clear();
        for name in list(&*self.disk)? {
            if segment_of(&name).is_some()
                && !self.is_in_use(&name)
                && self.disk.external_read_duration().is_some()
            {
                remove_if_exists(&*self.disk, &name)?;
                create_placeholder(&*self.disk, &name);
            } else if is_log_file(&name) && !self.is_in_use(&name)
                || original_name(&name).is_some()
                || file_set::is_replaced(&name)
                || is_quarantined(&name) && self.meta.rejoin == RejoinState::NotNeeded
            {
                remove_if_exists(&*self.disk, &name)?;
            }
        }
        let synced = self.disk.sync_directory().await;
        synced.context(|| "sync the data directory".to_owned()).map_err(StoreError::into_fatal)
    }
}
