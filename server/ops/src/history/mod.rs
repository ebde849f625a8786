//! Rebuilds a past state from the retained history of a data directory, or from an archive. The
//! command-line tools and the simulator use it; a node uses only [`cluster_id`].
//!
//! [`History::open`] scans the log once, to find the ranges that can be replayed and the digests
//! that the node has recorded. `point` names an entry in those ranges. `past` rebuilds the state
//! there, and `flush` the state before a flush. `replay` streams a snapshot and the entries after
//! it, and reports each digest that does not match.

mod flush;
mod past;
mod point;
mod replay;

use std::collections::BTreeMap;
use std::fmt;

use steadfast_core::entry::cancel::Cancellations;
use steadfast_core::entry::{EntryError, Op, decode_entry};
use steadfast_core::snapshot::{END_SECTION_BYTES, SnapshotDecoder, recorded_digest};
use steadfast_replication::ports::Disk;
use steadfast_replication::storage::{HistoryReader, HistorySnapshot, LogRecord, StoreError};
use steadfast_replication::types::{DigestError, LogDigests, LogEntry};

pub use past::PastState;
pub use point::{Point, Position, format_time};
pub use replay::{OnProgress, Progress, Replay, ReplayContext, ReplaySource, Step, Stream};

use flush::FlushCandidates;
pub use flush::{AtFlush, has_flush_command};

/// Returns the ID of the cluster of a data directory or an archive, or `None` until it has formed.
pub fn cluster_id(source: &HistoryReader<'_>) -> Option<u128> {
    let in_snapshot = |snapshot: &HistorySnapshot| {
        let mut decoder = SnapshotDecoder::for_dump();
        decoder.feed(&source.snapshot(snapshot.index).ok()?.1.next()?.ok()?).ok()?;
        Some(decoder.state().cluster_id()).filter(|id| *id != 0)
    };
    let in_record = |record| {
        let LogRecord::Entry(entry) = record else { return None };
        decode_entry(entry.state_machine_payload()).ok()?.1.find_map(|op| match op {
            Ok(Op::Bootstrap { cluster_id, .. }) => Some(cluster_id),
            _ => None,
        })
    };
    let in_log = || source.records_after(0).map_while(Result::ok).find_map(in_record);
    source.snapshots().iter().rev().find_map(in_snapshot).or_else(in_log)
}

/// An error from reading or replaying the history. Nothing is changed by either.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)] // the messages document the variants
pub enum HistoryError {
    #[error("{}", .0.without_advice())]
    Store(#[from] StoreError),
    #[error(
        "{0} holds neither the data of a node nor an archive. Check --dir. A node without \
         persistence has no history"
    )]
    NoData(String),
    #[error(
        "the state of this node has diverged from the other nodes and is not repaired yet. Use \
         the directory of another node"
    )]
    Diverged,
    #[error("{point} is not in the history, which has {}", describe_ranges(.ranges))]
    Unreachable { point: Point, ranges: Vec<Range> },
    #[error(
        "the latest state cannot be rebuilt, because files are damaged or missing. Use the archive or \
         the directory of another node, or name an earlier entry with --to. The history has {}",
        describe_ranges(.0)
    )]
    LatestLost(Vec<Range>),
    #[error("there is no flush{} in the history, which has {}", describe_database(*.db), describe_ranges(.ranges))]
    NoFlush { db: Option<usize>, ranges: Vec<Range> },
    #[error(
        "the last flush in this history is at entry {0}, but a later flush may be in a part of the \
         log that is missing. Use the directory of another node, or name this flush with \
         `before-flush:{0}` or `undo --flush {0}`"
    )]
    LaterFlush(u64),
    #[error(
        "the history lacks entries from {0} on, so the undo cannot know what clients deleted or which jobs \
         they finished then. Use the directory of a running node that has the whole log since the flush. \
         To bring back such keys and jobs too, add --accept-gap"
    )]
    Gap(u64),
    #[error("entry {index} flushed no key{}. `steadfast history list` shows the flushes", describe_database(*.db))]
    NotAFlush { db: Option<usize>, index: u64 },
    #[error(
        "cannot load the snapshot at entry {index}: {reason}. Use the directory of another node"
    )]
    Snapshot { index: u64, reason: String },
    #[error("the node removed entry {0} from its history while it was being read. Try again")]
    Trimmed(u64),
    #[error("cannot apply entry {index}: {source}. Use the release that wrote it")]
    Apply { index: u64, source: EntryError },
    #[error("{0}. Use the release that wrote the log, or the directory of another node")]
    Digest(#[from] DigestError),
    /// The caller's progress function has ended the work, for this reason.
    #[error("{0}")]
    Stopped(String),
}

fn describe_database(db: Option<usize>) -> String {
    db.map_or_default(|db| format!(" of database {db}"))
}

fn describe_ranges(ranges: &[Range]) -> String {
    if ranges.is_empty() {
        return "no entries".to_owned();
    }
    ranges.iter().map(ToString::to_string).collect::<Vec<_>>().join(", and ")
}

/// Consecutive entries after each of which the state can be rebuilt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Range {
    /// The index of the first state. 0 is the empty state.
    pub first: u64,
    /// The index of the last state.
    pub last: u64,
    /// The Unix time of the first state, in milliseconds.
    pub first_ms: u64,
    /// The Unix time of the last state, in milliseconds.
    pub last_ms: u64,
    /// The indexes at which a replay can start, in ascending order: snapshots, or 0.
    pub bases: Vec<u64>,
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (from, to) = (format_time(self.first_ms), format_time(self.last_ms));
        write!(f, "entries {} to {} ({from} to {to})", self.first, self.last)
    }
}

/// The past states that a data directory or an archive can provide.
pub struct History<'a> {
    reader: HistoryReader<'a>,
    context: ReplayContext<'a>,
    ranges: Vec<Range>,
    flushes: FlushCandidates,
    /// The index of the last committed entry, or `None` if the end of the log is damaged.
    log_end: Option<u64>,
    /// The current Unix time in milliseconds if a node is running on the directory, or 0.
    current_until_ms: u64,
    warnings: Vec<String>,
    is_damaged: bool,
}

/// What a scan has learned about the entries.
#[derive(Default)]
struct ScannedEntries {
    /// The sequences of consecutive entries. `first` is the index before the first entry.
    runs: Vec<Range>,
    /// The time of the state at each snapshot whose last entry is in the log.
    snapshot_times: BTreeMap<u64, u64>,
}

impl<'a> History<'a> {
    /// Scans a directory. A node may be running on it.
    ///
    /// # Errors
    /// Fails if the directory is unreadable or holds no usable data. Damage is only a warning.
    pub fn open(disk: &'a dyn Disk, on_progress: OnProgress<'a>) -> Result<Self, HistoryError> {
        let reader = HistoryReader::open(disk)?;
        let reader = reader.ok_or_else(|| HistoryError::NoData(disk.describe("")))?;
        if reader.is_diverged() {
            return Err(HistoryError::Diverged);
        }
        let mut history = Self {
            warnings: reader.damage().to_vec(),
            is_damaged: !reader.damage().is_empty(),
            reader,
            context: ReplayContext::new(
                Cancellations::default(),
                LogDigests::default(),
                on_progress,
            ),
            ranges: Vec::new(),
            flushes: FlushCandidates::default(),
            log_end: None,
            current_until_ms: 0,
        };
        let entries = history.scan()?;
        history.find_ranges(&entries);
        history.add_snapshot_digests();
        Ok(history)
    }

    /// Sets the highest supported semantics level. The simulator uses this to emulate other
    /// releases.
    #[must_use]
    pub fn with_supported_level(mut self, supported_level: u32) -> Self {
        self.context.supported_level = supported_level;
        self
    }

    /// Declares that a node is running on the directory, so that its newest state is also the state
    /// at any later time up to the Unix time `now_ms`. Its log ended at `last_index` when the
    /// operator started the tool, so later scripts are not searched for a flush.
    #[must_use]
    pub fn with_running_node(mut self, now_ms: u64, last_index: u64) -> Self {
        self.flushes.trust_records_after(last_index);
        Self { current_until_ms: now_ms, ..self }
    }

    /// Reads every snapshot, and returns a description of each damaged one.
    ///
    /// # Errors
    /// The progress function has ended the work.
    pub fn verify_snapshots(&self) -> Result<Vec<String>, HistoryError> {
        let total = self.reader.snapshots().iter().map(|it| it.bytes).sum();
        let (mut damage, mut done) = (Vec::new(), 0);
        for snapshot in self.reader.snapshots() {
            self.context.report(Step::Verifying, done, total)?;
            let error = self.reader.verify_snapshot(snapshot.index).err();
            damage.extend(error.map(|error| error.without_advice()));
            done += snapshot.bytes;
        }
        Ok(damage)
    }

    /// Returns whether any of the warnings is about a damaged or missing file.
    pub const fn is_damaged(&self) -> bool {
        self.is_damaged
    }

    /// Returns the ranges that can be replayed, oldest first.
    pub fn ranges(&self) -> &[Range] {
        &self.ranges
    }

    /// Returns a description of each problem that makes the ranges shorter.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    fn scan(&mut self) -> Result<ScannedEntries, HistoryError> {
        let (mut found, mut end) = (ScannedEntries::default(), 0);
        let mut damaged_after = None;
        let snapshots = self.reader.snapshots();
        for record in self.reader.records_after(0) {
            match record? {
                LogRecord::Entry(entry) => {
                    let first = found.runs.first().map_or(entry.index, |run| run.first);
                    let total = self.reader.recorded_end().saturating_sub(first);
                    self.context.report(Step::Reading, entry.index - first, total)?;
                    self.flushes.add_entry(&entry);
                    end = entry.index;
                    self.context.cancellations.append(end, entry.state_machine_payload());
                    let is_snapshot = snapshots.binary_search_by_key(&end, |it| it.index).is_ok();
                    found.add(&entry, is_snapshot);
                }
                LogRecord::Digests(digests) => {
                    self.context.digests.add(&digests);
                    self.flushes.add_record(digests);
                }
                LogRecord::Damage(damage) => {
                    self.warnings.push(damage);
                    damaged_after = Some(end);
                }
                LogRecord::Uncommitted(last) => {
                    let text = "are left out, because they are not known to be committed";
                    self.warnings.push(format!("the newest entries, up to {last}, {text}"));
                    end = last;
                }
            }
        }
        self.context.digests.remove_cancelled(&self.context.cancellations);
        let recorded = self.reader.recorded_end();
        if end.max(snapshots.last().map_or(0, |newest| newest.index)) < recorded {
            self.warnings.push(format!("the log entries up to {recorded} are missing"));
            damaged_after = Some(end);
        }
        // Each segment repeats the last flush, so only damage at the end of the log can hide one.
        if damaged_after == Some(end) {
            self.flushes.set_end_damaged();
        } else {
            self.log_end = Some(found.runs.last().map_or(0, |run| run.last));
        }
        self.is_damaged |= damaged_after.is_some();
        Ok(found)
    }

    fn find_ranges(&mut self, found: &ScannedEntries) {
        let snapshots = self.reader.snapshots();
        let newest = snapshots.last().map_or(0, |newest| newest.index);
        let start = found.runs.first().filter(|run| run.first == 0).map(|run| (0, run.first_ms));
        let usable =
            snapshots.iter().filter(|it| self.context.cancellations.covering(it.index).is_none());
        for (base, saved_ms) in start.into_iter().chain(usable.map(|it| (it.index, it.saved_ms))) {
            if let Some(range) = self.ranges.last_mut().filter(|range| base <= range.last) {
                range.bases.push(base);
                continue;
            }
            let run = found.runs.iter().find(|run| (run.first..=run.last).contains(&base));
            let first_ms = found.snapshot_times.get(&base).copied().unwrap_or(saved_ms);
            let (last, last_ms) = run.map_or((base, first_ms), |run| (run.last, run.last_ms));
            // A snapshot from the leader may have replaced a state that had diverged unnoticed. The
            // older snapshots are therefore used only if the voters have confirmed a later state.
            let (last, last_ms) = if newest <= last {
                (last, last_ms)
            } else if base == 0 || self.context.digests.states_in(base..=last).next().is_some() {
                self.last_recorded(base, last)
            } else {
                continue;
            };
            let last_ms = last_ms.max(first_ms);
            self.ranges.push(Range { first: base, last, first_ms, last_ms, bases: vec![base] });
        }
    }

    /// Returns the index and the time of the last entry up to `last` that has a digest, or `base` if
    /// there is none. The requests after it may have been cancelled by an entry that is missing here.
    fn last_recorded(&self, base: u64, last: u64) -> (u64, u64) {
        let digests = &self.context.digests;
        let state = digests.states_in(base..=last).next_back();
        let index = state.max(digests.flushes_in(base..=last).next_back()).unwrap_or(base);
        let entries = self.entries_after(index.saturating_sub(1)).map_while(Result::ok);
        (index, entries.take_while(|it| it.index <= last).find_map(|it| it.wall_ms()).unwrap_or(0))
    }

    fn range_of(&self, index: u64) -> Result<&Range, HistoryError> {
        let range = self.ranges.iter().find(|range| (range.first..=range.last).contains(&index));
        range.ok_or_else(|| self.unreachable(Point::Index(index)))
    }

    fn unreachable(&self, point: Point) -> HistoryError {
        HistoryError::Unreachable { point, ranges: self.ranges.clone() }
    }

    /// Makes a replay compare its state with each snapshot that it passes.
    fn add_snapshot_digests(&mut self) {
        for &index in self.ranges.iter().flat_map(|range| &range.bases) {
            let ends = self.reader.snapshot_ends(index, END_SECTION_BYTES);
            if let Some(digest) = ends.and_then(|[start, end]| recorded_digest(&start, &end)) {
                self.context.digests.add_snapshot(index, digest);
            }
        }
    }
}

impl ReplaySource for History<'_> {
    fn state(&self, index: u64) -> Result<(u64, Stream<'_, Vec<u8>>), StoreError> {
        let (bytes, chunks) = self.reader.snapshot(index)?;
        Ok((bytes, Box::new(chunks)))
    }

    fn entries_after(&self, index: u64) -> Stream<'_, LogEntry> {
        Box::new(self.reader.entries_after(index))
    }
}

impl ScannedEntries {
    fn add(&mut self, entry: &LogEntry, is_snapshot: bool) {
        let before = entry.index - 1;
        if self.runs.last().is_none_or(|run| run.last != before) {
            let bases = Vec::new();
            self.runs.push(Range { first: before, last: before, first_ms: 0, last_ms: 0, bases });
        }
        let Some(run) = self.runs.last_mut() else { return };
        run.last = entry.index;
        run.last_ms = entry.wall_ms().unwrap_or(run.last_ms);
        if run.first_ms == 0 {
            run.first_ms = run.last_ms;
        }
        if is_snapshot && run.last_ms > 0 {
            self.snapshot_times.insert(entry.index, run.last_ms);
        }
    }
}
