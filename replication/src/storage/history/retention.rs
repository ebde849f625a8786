//! Decides which obsolete files to keep as history. It does no I/O.
//!
//! A replay starts at a *base*: a snapshot, or the empty state before entry 1. A snapshot is
//! dropped if a replay from the previous base reaches it soon, so frequent saves cost no history.
//! The history is trimmed one base at a time, oldest first, and a segment is kept while a base
//! needs it.
//!
//! The base before the last flush of each database is *protected*: unless it is too old, it is
//! removed after all others. Among the protected bases, those of routine flushes are removed first.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use steadfast_base::canary::{Canary, is_injected};

use crate::storage::config::HistoryLimits;
use crate::storage::format::headers::SnapshotHeader;
use crate::storage::format::names::{
    history_name, segment_name, segment_of, snapshot_name, snapshot_of,
};
use crate::types::{LastFlush, LogEntry};

/// How many protected bases may exceed the default size limit.
const PROTECTED_BASES_MAX: usize = 3;
/// How many other snapshots the default size limit allows, which counts only the log. Only a node
/// that keeps receiving snapshots would have more.
const SNAPSHOTS_MAX: usize = 5;
/// Two bases are far apart if the log between them has this fraction of the size limit, or if they
/// differ by this fraction of the retention time. A trim then keeps most of the history.
const SPACING_BYTES_DIVISOR: u64 = 3;
const SPACING_TIME_DIVISOR: u32 = 2;
/// Under a very high size limit, this much log is far enough. It bounds the time of a replay.
const SPACING_BYTES_MAX: u64 = 1 << 30;

/// The flushes that depend on each protected base, oldest first.
type ProtectedBases = BTreeMap<u64, Vec<LastFlush>>;

/// What the log writer needs to know to trim the history.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HistoryPolicy {
    /// The configured limits.
    pub limits: HistoryLimits,
    /// The current Unix time in milliseconds.
    pub now_ms: u64,
    /// An estimate of the size of the next snapshot, or 0 if there is none.
    pub state_bytes: u64,
}

/// The size and extent of a node's history, and the space on its disk.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HistorySummary {
    /// The total size of the history files.
    pub bytes: u64,
    /// The Unix time in milliseconds of the oldest recoverable state, or 0 if there is none.
    pub oldest_ms: u64,
    /// The index of each database's last flush, if the state before it is recoverable.
    pub flushes: Vec<u64>,
    /// Whether the disk would lack space for the next files even without the history.
    pub is_space_low: bool,
    /// The approximate size of the log, the snapshots and the history.
    pub used_bytes: u64,
    /// The free space on the disk, or 0 if it is unknown.
    pub free_bytes: u64,
}

/// Whether the log in this directory began with entry 1.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum LogStart {
    /// The log has no entry yet.
    #[default]
    Empty,
    /// The log began with entry 1, but no entry has had a stamp yet.
    Unstamped,
    /// The Unix time in milliseconds of the first stamp.
    At(u64),
    /// The log began with a snapshot, or its beginning has been trimmed.
    Missing,
}

struct RetainedSnapshot {
    bytes: u64,
    saved_ms: u64,
    is_received: bool,
}

struct RetainedSegment {
    bytes: u64,
    /// No entry above this index has to be read from the segment.
    last_index: u64,
}

/// The files of the history. Methods that take `current` need the headers of the snapshots that the
/// log still uses. Methods that drop files return their names on disk, for the caller to remove.
#[derive(Default)]
pub(crate) struct RetainedFiles {
    policy: HistoryPolicy,
    snapshots: BTreeMap<u64, RetainedSnapshot>,
    segments: BTreeMap<u64, RetainedSegment>,
    /// Files that keep their original names until a backup has finished.
    unrenamed: BTreeSet<String>,
    /// For each base, the Unix time in milliseconds of the last state that depends on it. It is not
    /// derived from the next base each time, because that one may be trimmed first.
    end_times: BTreeMap<u64, u64>,
    log_start: LogStart,
    flushes: Vec<LastFlush>,
}

impl RetainedFiles {
    pub(crate) const fn policy(&self) -> HistoryPolicy {
        self.policy
    }

    pub(crate) const fn set_policy(&mut self, policy: HistoryPolicy) {
        self.policy = policy;
    }

    pub(crate) fn set_flushes(&mut self, flushes: &[LastFlush]) {
        flushes.clone_into(&mut self.flushes);
    }

    /// Returns whether [`Self::observe`] needs more entries.
    pub(crate) const fn awaits_log_start(&self) -> bool {
        matches!(self.log_start, LogStart::Empty | LogStart::Unstamped)
    }

    /// Learns the time of the log's beginning from the next entries of its first segment.
    #[inline]
    pub(crate) fn observe(&mut self, entries: &[LogEntry]) {
        for entry in entries {
            self.log_start = match self.log_start {
                LogStart::At(_) | LogStart::Missing => return,
                LogStart::Empty if entry.index != 1 => LogStart::Missing,
                _ => entry.wall_ms().map_or(LogStart::Unstamped, LogStart::At),
            };
        }
    }

    pub(crate) const fn forget_log_start(&mut self) {
        self.log_start = LogStart::Missing;
    }

    /// Adds a snapshot that still has its original name.
    pub(crate) fn add_snapshot(&mut self, header: &SnapshotHeader) {
        let (bytes, &SnapshotHeader { saved_ms, is_received, .. }) = (header.file_bytes(), header);
        self.snapshots.insert(header.meta.index, RetainedSnapshot { bytes, saved_ms, is_received });
        self.unrenamed.insert(snapshot_name(header.meta.index));
    }

    /// Adds a segment that still has its original name.
    pub(crate) fn add_segment(&mut self, segment: u64, last_index: u64, bytes: u64) {
        self.segments.insert(segment, RetainedSegment { bytes, last_index });
        self.unrenamed.insert(segment_name(segment));
    }

    /// Returns whether the file is part of the history and had yet to be renamed. From now on, it
    /// counts as renamed.
    pub(crate) fn mark_renamed(&mut self, name: &str) -> bool {
        self.unrenamed.remove(name)
    }

    /// Returns whether the file that originally had this name is part of the history.
    pub(crate) fn contains(&self, name: &str) -> bool {
        segment_of(name).is_some_and(|segment| self.segments.contains_key(&segment))
            || snapshot_of(name).is_some_and(|index| self.snapshots.contains_key(&index))
    }

    /// Drops the file that originally had this name. Returns its name on disk if it was renamed.
    /// Otherwise it is still queued as an obsolete file, and is removed as one.
    pub(crate) fn forget(&mut self, name: &str) -> Option<String> {
        if let Some(segment) = segment_of(name) {
            self.segments.remove(&segment);
            if segment == 1 {
                self.forget_log_start();
            }
        } else if let Some(index) = snapshot_of(name) {
            self.snapshots.remove(&index);
        }
        (!self.unrenamed.remove(name)).then(|| history_name(name))
    }

    /// Returns whether trimming can free any space before a running backup has finished.
    pub(crate) fn has_renamed_files(&self) -> bool {
        self.snapshots.len() + self.segments.len() > self.unrenamed.len()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.snapshots.values().map(|snapshot| snapshot.bytes).sum::<u64>() + self.log_bytes()
    }

    fn log_bytes(&self) -> u64 {
        self.segments.values().map(|segment| segment.bytes).sum()
    }

    pub(crate) fn summary(&self, current: &[SnapshotHeader]) -> HistorySummary {
        let retained = self.snapshots.values().map(|snapshot| snapshot.saved_ms);
        let saved = retained.chain(current.iter().map(|header| header.saved_ms));
        let oldest_ms = match self.log_start {
            _ if !self.policy.limits.is_enabled() => 0,
            LogStart::At(ms) => ms,
            _ => saved.min().unwrap_or(0),
        };
        let bases = self.snapshots.keys().copied().chain(current.iter().map(|it| it.meta.index));
        let oldest = bases.chain((self.log_start != LogStart::Missing).then_some(0)).min();
        let is_recoverable =
            |index: &u64| oldest_ms > 0 && oldest.is_some_and(|base| base < *index);
        let flushes = self.flushes.iter().map(|flush| flush.index).filter(is_recoverable).collect();
        HistorySummary { bytes: self.bytes(), oldest_ms, flushes, ..HistorySummary::default() }
    }

    /// Drops what exceeds the limits, and the files that no replay needs. The current log begins
    /// with `first_segment`, and `tail_bytes` of it are kept only for lagging peers.
    pub(crate) fn trim(
        &mut self,
        current: &[SnapshotHeader],
        first_segment: u64,
        tail_bytes: u64,
    ) -> Vec<String> {
        let limits = self.policy.limits;
        if !limits.is_enabled() {
            return self.clear();
        }
        let mut dropped = Vec::new();
        if is_injected(Canary::HistoryNotTrimmed) {
            return dropped;
        }
        self.update_end_times(current);
        while let Some(base) =
            self.oldest_base(&ProtectedBases::new()).filter(|base| self.is_expired(*base))
        {
            dropped.extend(self.drop_base(base));
        }
        dropped.extend(self.drop_close_snapshots(current, first_segment));
        dropped.extend(self.drop_segments(current, &ProtectedBases::new()));
        while limits.is_auto && self.snapshots.len() > SNAPSHOTS_MAX + self.protected(current).len()
        {
            dropped.extend(self.shrink(current));
        }
        let bytes_max =
            limits.bytes_max.saturating_sub(if limits.is_auto { tail_bytes } else { 0 });
        let counted_bytes = if limits.is_auto { Self::log_bytes } else { Self::bytes };
        while counted_bytes(self) > bytes_max {
            let may_exceed = (1..=PROTECTED_BASES_MAX).contains(&self.protected(current).len());
            match self.shrink_except_flush(current) {
                Some(names) => dropped.extend(names),
                None if limits.is_auto && may_exceed => break,
                None => dropped.extend(self.shrink(current)),
            }
        }
        dropped
    }

    /// Drops each snapshot that a short replay from the previous base can replace. A protected base
    /// does not count as the previous one, because the log after its flush may be dropped first.
    fn drop_close_snapshots(
        &mut self,
        current: &[SnapshotHeader],
        first_segment: u64,
    ) -> Vec<String> {
        let last_missing = (0..first_segment).rfind(|it| !self.segments.contains_key(it));
        let (protected, mut dropped, mut previous) = (self.protected(current), Vec::new(), None);
        for base in self.bases().collect::<Vec<_>>() {
            previous = previous.filter(|_| !self.snapshots[&base].is_received);
            if protected.contains_key(&base) {
                continue;
            }
            if previous.is_some_and(|previous| self.are_close(previous, base)) {
                let replacement =
                    self.bases().rfind(|it| *it < base).expect("there is a previous base");
                self.end_times.insert(replacement, self.end_times[&base]);
                dropped.extend(self.drop_base(base));
            } else {
                let first = self.segments_after(base).next();
                previous = first.is_none_or(|it| Some(it.0) > last_missing).then_some(base);
            }
        }
        dropped
    }

    fn are_close(&self, base: u64, snapshot: u64) -> bool {
        let base_ms = match (self.snapshots.get(&base), self.log_start) {
            (Some(&RetainedSnapshot { saved_ms: ms, .. }), _) | (None, LogStart::At(ms)) => ms,
            (None, _) => 0,
        };
        let elapsed_ms = self.snapshots[&snapshot].saved_ms.saturating_sub(base_ms);
        let between = self.segments_after(base).take_while(|(_, reached)| *reached <= snapshot);
        let bytes: u64 = between.map(|(segment, _)| self.segments[&segment].bytes).sum();
        let HistoryLimits { retention, bytes_max, .. } = self.policy.limits;
        bytes < (bytes_max / SPACING_BYTES_DIVISOR).min(SPACING_BYTES_MAX)
            && u128::from(elapsed_ms) < (retention / SPACING_TIME_DIVISOR).as_millis()
    }

    /// Drops the files that still have their original names.
    pub(crate) fn drop_unrenamed(&mut self) {
        self.unrenamed.clone().iter().for_each(|name| drop(self.forget(name)));
    }

    /// Drops all files.
    pub(crate) fn clear(&mut self) -> Vec<String> {
        let snapshots = self.snapshots.keys().map(|index| snapshot_name(*index));
        let names: Vec<_> =
            snapshots.chain(self.segments.keys().map(|n| segment_name(*n))).collect();
        names.iter().filter_map(|name| self.forget(name)).collect()
    }

    /// Gives up the least valuable part of the history. Repeated calls drop all files.
    pub(crate) fn shrink(&mut self, current: &[SnapshotHeader]) -> Vec<String> {
        if let Some(dropped) = self.shrink_except_flush(current) {
            return dropped;
        }
        let mut protected = self.protected(current);
        let most_routine = protected.iter().max_by_key(|(base, flushes)| {
            (flushes.iter().map(|flush| flush.previous_index).min(), Reverse(**base))
        });
        let Some((&base, _)) = most_routine else { return self.clear() };
        for LastFlush { index, .. } in protected.remove(&base).into_iter().flatten() {
            tracing::warn!(
                "removed the state before the flush in entry {index} from the history, so that \
                 flush can no longer be undone. Raise history-max-bytes, or free disk space"
            );
        }
        let mut dropped = Vec::from_iter(self.drop_base(base));
        dropped.extend(self.drop_segments(current, &protected));
        dropped
    }

    /// Like [`Self::shrink`], but returns `None` if the last flushes need all that is left.
    fn shrink_except_flush(&mut self, current: &[SnapshotHeader]) -> Option<Vec<String>> {
        let mut protected = self.protected(current);
        if let Some(base) = self.oldest_base(&protected) {
            let mut dropped = Vec::from_iter(self.drop_base(base));
            protected.retain(|older, _| *older < base);
            dropped.extend(self.drop_segments(current, &protected));
            return Some(dropped);
        }
        let segments = self.segments.len();
        let dropped = self.drop_segments(current, &protected);
        (self.segments.len() < segments).then_some(dropped)
    }

    /// Returns the bases whose removal would free files of the history, oldest first.
    fn bases(&self) -> impl DoubleEndedIterator<Item = u64> {
        let has_start = self.log_start != LogStart::Missing && self.segments.contains_key(&1);
        has_start.then_some(0).into_iter().chain(self.snapshots.keys().copied())
    }

    fn oldest_base(&self, except: &ProtectedBases) -> Option<u64> {
        self.bases().find(|base| !except.contains_key(base))
    }

    /// Returns the bases in the history that the states before the last flushes depend on.
    fn protected(&self, current: &[SnapshotHeader]) -> ProtectedBases {
        let mut protected = ProtectedBases::new();
        for flush in &self.flushes {
            if let Some(base) = self.bases().rfind(|base| *base < flush.index)
                && !current.iter().any(|it| (base..flush.index).contains(&it.meta.index))
            {
                protected.entry(base).or_default().push(*flush);
            }
        }
        protected
    }

    /// Ends each new base where the next one begins.
    fn update_end_times(&mut self, current: &[SnapshotHeader]) {
        let retained = self.snapshots.iter().map(|(index, it)| (*index, it.saved_ms));
        let all = retained.chain(current.iter().map(|it| (it.meta.index, it.saved_ms)));
        let all: BTreeMap<u64, u64> = all.collect();
        let end_time = |base| {
            let next = all.range(base + 1..).next().map_or(0, |(_, saved_ms)| *saved_ms);
            (base, self.end_times.get(&base).map_or(next, |known| next.min(*known)))
        };
        self.end_times = self.bases().map(end_time).collect();
    }

    /// Records that the log has a gap soon after `last_index` and `end_ms`, which ends the bases
    /// before it.
    pub(crate) fn add_gap(&mut self, last_index: u64, end_ms: u64) {
        let bases: Vec<u64> = self.bases().filter(|base| *base < last_index).collect();
        self.end_times.extend(bases.into_iter().map(|base| (base, end_ms)));
    }

    fn is_expired(&self, base: u64) -> bool {
        let age_ms = self.policy.now_ms.saturating_sub(self.end_times[&base]);
        u128::from(age_ms) > self.policy.limits.retention.as_millis()
    }

    fn drop_base(&mut self, base: u64) -> Option<String> {
        if base == 0 {
            self.forget_log_start();
            return None;
        }
        self.forget(&snapshot_name(base))
    }

    /// Returns the segments that a replay from `base` reads, each with the last index up to its end.
    fn segments_after(&self, base: u64) -> impl Iterator<Item = (u64, u64)> {
        // A segment without entries belongs to the same bases as the one before it.
        let segments = self.segments.iter().scan(0, |reached, (segment, retained)| {
            *reached = retained.last_index.max(*reached);
            Some((*segment, *reached))
        });
        segments.filter(move |(_, reached)| base == 0 || *reached > base)
    }

    /// Drops the segments that no base needs. A base in `until_flush` needs only the segments up to
    /// its last flush, and one more, which may hold the commit index that covers the flush.
    fn drop_segments(
        &mut self,
        current: &[SnapshotHeader],
        until_flush: &ProtectedBases,
    ) -> Vec<String> {
        let current = current.iter().map(|header| header.meta.index);
        let oldest = current.chain(self.oldest_base(until_flush)).min().unwrap_or(u64::MAX);
        let mut needed: BTreeSet<u64> = self.segments_after(oldest).map(|(it, _)| it).collect();
        for (base, flushes) in until_flush {
            let (flush, mut previous) = (flushes.last().map_or(0, |it| it.index), None);
            for (segment, reached) in self.segments_after(*base) {
                if previous.is_some_and(|(previous, _)| previous + 1 != segment) {
                    break; // a replay cannot cross a gap
                }
                needed.insert(segment);
                if previous.replace((segment, reached)).is_some_and(|(_, end)| end >= flush) {
                    break;
                }
            }
        }
        let unneeded = self.segments.keys().filter(|segment| !needed.contains(segment));
        let unneeded: Vec<String> = unneeded.map(|segment| segment_name(*segment)).collect();
        unneeded.iter().filter_map(|name| self.forget(name)).collect()
    }
}
