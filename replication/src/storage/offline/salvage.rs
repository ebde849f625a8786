//! Reads whatever is usable in a data directory, for the offline tools. Unlike `open`, which
//! rejects a damaged directory, `Salvage` finds the latest state that can be rebuilt and reports
//! whether anything may be missing. It never writes to the directory, and it streams snapshots and
//! entries.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use raft::eraftpb::ConfChangeType;
use steadfast_base::entry::cancel::Cancellations;
use steadfast_base::stamp::Stamp;

use super::check::Verdict;
use super::read_only::ReadOnlyDisk;
use super::salvage_scan::{EntryId, EntryRun, LogScan};
use crate::membership::bootstrap::BootstrapRecord;
use crate::membership::voters::VoterSet;
use crate::ports::Disk;
use crate::storage::backup::file_set::{check_complete, classify_files, is_adopted};
use crate::storage::dir::log_end::LogEnd;
use crate::storage::dir::meta::load_meta;
use crate::storage::dir::obsolete::is_placeholder;
use crate::storage::dir::origin::{Origin, read_origin};
use crate::storage::error::StoreError;
use crate::storage::format::headers::EndPosition;
use crate::storage::format::meta::{NodeMeta, RejoinState};
use crate::storage::format::names::{
    LOG_END_NAME, from_quarantined_name, is_log_file, segment_of, snapshot_name, snapshot_of,
};
use crate::storage::read::file::{check_formats, list, read_provenance};
use crate::storage::read::snapshot::{load_snapshot, open_snapshot};
use crate::storage::read::span::SpanReader;
use crate::types::{LogDigests, LogEntry, SnapshotMeta};
use crate::wire::ConfChange;

/// The metadata of a directory, apart from its log and snapshots.
#[derive(Clone)]
struct DirectoryInfo {
    meta: Option<NodeMeta>,
    storage_id: u128,
    /// A group of the log that is known to have been durable.
    durable_group: u64,
    /// The end of the log as last recorded by the node. All fields are zero if it is unknown.
    recorded: EndPosition,
    is_copy: bool,
    /// What a node would recover, unless it would refuse the directory.
    verdict: Option<Verdict>,
    /// Reasons why entries may be missing even if the log looks intact.
    warnings: Vec<String>,
}

/// The usable contents of a data directory.
pub struct Salvage {
    disk: ReadOnlyDisk,
    info: DirectoryInfo,
    /// The intact snapshots, oldest first.
    snapshots: Vec<SnapshotMeta>,
    log: LogScan,
    /// The highest index that is known to be committed.
    committed: u64,
    may_lack_tail: bool,
}

impl Salvage {
    /// Reads and verifies all files of a directory. Returns `None` if the directory contains no
    /// node data.
    ///
    /// # Errors
    /// Returns an error if a file cannot be read or has another format, or if a backup was
    /// only partly unpacked over other data.
    pub fn read(disk: Arc<dyn Disk>) -> Result<Option<Self>, StoreError> {
        let mut names = list(&*disk)?;
        check_formats(&*disk, &names)?;
        let Some(info) = DirectoryInfo::read(&*disk, &names)? else { return Ok(None) };
        if info.is_copy {
            names = classify_files(&*disk, info.storage_id, &names)?.current;
        }
        // A placeholder after the others stands for lost entries, which are reported as damage.
        let is_segment =
            |name: &&String| segment_of(name).is_some() && !is_placeholder(&*disk, name);
        let last_segment = names.iter().rfind(is_segment).cloned();
        names.retain(|name| Some(name) > last_segment.as_ref() || !is_placeholder(&*disk, name));
        let current = names.iter().map(|name| (name.clone(), name.clone()));
        let quarantined = names
            .iter()
            .filter_map(|name| Some((from_quarantined_name(name)?.to_owned(), name.clone())));
        let read = |files| Self::from_files(files, info.clone());
        Ok(Some(match info.meta.as_ref().map_or(RejoinState::NotNeeded, |meta| meta.rejoin) {
            RejoinState::NotNeeded | RejoinState::Required => {
                read(ReadOnlyDisk::new(disk, current))?
            }
            RejoinState::Quarantining => read(ReadOnlyDisk::new(disk, quarantined.chain(current)))?,
            // The quarantined log may still be longer than the log that the node has received since
            // the quarantine.
            RejoinState::InProgress => {
                let old = read(ReadOnlyDisk::new(Arc::clone(&disk), quarantined))?;
                std::cmp::max_by_key(old, read(ReadOnlyDisk::new(disk, current))?, Self::end)
            }
        }))
    }

    fn from_files(disk: ReadOnlyDisk, info: DirectoryInfo) -> Result<Self, StoreError> {
        let DirectoryInfo { storage_id, mut durable_group, .. } = info;
        let meta = info.meta.as_ref();
        let segments: Vec<u64> = disk.names().filter_map(segment_of).collect();
        let is_append_only = meta.is_some_and(|meta| {
            meta.voter_set.version == 0 && meta.voter_set.voters == [meta.node_id]
        });
        let mut log = LogScan::read(&disk, storage_id, &segments, is_append_only)?;
        let mut committed = log.commit.max(meta.map_or(0, |meta| meta.voter_set.version));
        let mut snapshots = Vec::new();
        for index in disk.names().filter_map(snapshot_of) {
            committed = committed.max(index);
            match load_snapshot(&disk, storage_id, index, false) {
                Ok((header, _)) => {
                    // After a backup is restored, the node reuses the group numbers that follow the
                    // end of the copied log.
                    let name = snapshot_name(index);
                    if info.is_copy || !is_adopted(&disk, &name, header.created_at)? {
                        durable_group = durable_group.max(header.group);
                    }
                    snapshots.push(header.meta);
                }
                Err(error @ StoreError::Damaged { .. }) => log.damage.push(error.to_string()),
                Err(error) => return Err(error),
            }
        }
        let lacks_segment = segments.last() < Some(&info.recorded.segment);
        let may_lack_tail = lacks_segment || log.may_lack_tail(durable_group);
        if may_lack_tail {
            log.reached.index = log.reached.index.max(info.recorded.index);
            log.damage.push("the end of the log may be missing".to_owned());
        }
        Ok(Self { disk, info, snapshots, log, committed, may_lack_tail })
    }

    /// Returns the node's metadata, or `None` if the file `meta` is missing or damaged.
    pub fn meta(&self) -> Option<&NodeMeta> {
        self.info.meta.as_ref()
    }

    /// Returns whether the directory is a copy. A copy is missing anything that the node wrote
    /// after the copy was made.
    pub fn is_copy(&self) -> bool {
        self.info.is_copy
    }

    /// Returns a description of each problem found. Damage does not cause data loss if an intact
    /// snapshot covers the affected entries (see [`Self::is_complete`]).
    pub fn damage(&self) -> impl Iterator<Item = &str> {
        self.info.warnings.iter().chain(&self.log.damage).map(String::as_str)
    }

    /// Returns the last entry up to which the state can be rebuilt.
    pub fn end(&self) -> EntryId {
        self.states()
            .map(|state| self.end_from(state))
            .max()
            .expect("the empty state is always included")
    }

    /// Returns whether [`Self::end`] is the last entry that the node wrote, as far as can be
    /// determined from the directory. As at startup, a torn write does not count.
    pub fn is_complete(&self) -> bool {
        let end = self.end();
        let is_accepted = self.info.verdict.as_ref().is_some_and(|it| it.is_complete_at(end.index));
        let has_all = !self.may_lack_tail && end >= self.log.reached && end.index >= self.committed;
        self.info.warnings.is_empty() && (is_accepted || has_all)
    }

    /// Returns the highest index that is known to be committed. It usually lags behind the actual
    /// commit index.
    pub fn committed(&self) -> u64 {
        self.committed
    }

    /// Returns the highest index that the node's log is known to have reached, whether or not that
    /// entry is still readable.
    pub fn reached(&self) -> u64 {
        if self.is_complete() {
            self.end().index
        } else {
            self.committed.max(self.log.reached.index)
        }
    }

    /// Returns the stamp with the latest log time among the readable entries.
    pub fn newest_stamp(&self) -> Stamp {
        self.log.newest_stamp
    }

    /// Returns the index of the newest intact snapshot, or 0 if there is none.
    pub fn newest_snapshot(&self) -> u64 {
        self.snapshots.last().map_or(0, |snapshot| snapshot.index)
    }

    /// Returns the index ranges for which the state can be rebuilt, newest first. Each range starts
    /// at a snapshot (or at 0 for the empty state) and ends at the last entry that can be applied
    /// on top of that snapshot.
    pub fn ranges(&self) -> impl Iterator<Item = RangeInclusive<u64>> {
        let ranges = self.states().rev().map(|state| state.index..=self.end_from(state).index);
        ranges.filter(|range| *range.end() > 0)
    }

    /// Returns the size of the encoded state of the snapshot at `index`, and that state in chunks.
    ///
    /// # Errors
    /// There is no such snapshot, or its header is damaged.
    pub fn snapshot(
        &self,
        index: u64,
    ) -> Result<(u64, impl Iterator<Item = Result<Vec<u8>, StoreError>> + use<>), StoreError> {
        let (header, state) = open_snapshot(&self.disk, self.info.storage_id, index)?;
        Ok((header.meta.bytes, state))
    }

    /// Returns the cancellations among the readable entries.
    pub const fn cancellations(&self) -> &Cancellations {
        &self.log.cancellations
    }

    /// Returns the digests in the readable records.
    pub const fn digests(&self) -> &LogDigests {
        &self.log.digests
    }

    /// Returns the readable entries in the given range, in order. There are gaps where the log is
    /// damaged.
    pub fn entries(
        &self,
        indexes: RangeInclusive<u64>,
    ) -> impl Iterator<Item = Result<LogEntry, StoreError>> {
        let storage_id = self.info.storage_id;
        let spans = self.log.runs.iter().filter_map(move |run| run.span(storage_id, &indexes));
        let chunks = spans.flat_map(|span| flatten(SpanReader::new(&self.disk, &span)));
        chunks.flat_map(|chunk| flatten(chunk.and_then(std::convert::identity)))
    }

    /// Returns the voters after the last membership change up to [`Self::end`], whether or not that
    /// change is known to be committed.
    pub fn voters(&self) -> VoterSet {
        let initial = self.meta().and_then(|meta| BootstrapRecord::decode(&meta.formation));
        let initial = initial.map(|it| VoterSet { voters: it.voters(), ..VoterSet::default() });
        let saved = self.meta().map(|meta| meta.voter_set.clone());
        let in_snapshots =
            self.snapshots.iter().map(|it| VoterSet::from_membership(&it.membership));
        let known = initial.into_iter().chain(saved).chain(in_snapshots);
        let known = known.filter(|it| !it.voters.is_empty()).max_by_key(|it| it.version);
        let known = known.unwrap_or_default();
        let later = known.version + 1..=self.end().index;
        let changes = self.log.runs.iter().flat_map(|run| &run.changes);
        changes.filter(|change| later.contains(&change.index)).fold(known, after_change)
    }

    /// Returns the positions at which a replay can start, oldest first.
    fn states(&self) -> impl DoubleEndedIterator<Item = EntryId> {
        let snapshots = self.snapshots.iter().map(|it| EntryId { term: it.term, index: it.index });
        std::iter::once(EntryId::default()).chain(snapshots)
    }

    fn end_from(&self, state: EntryId) -> EntryId {
        let runs = self.log.runs.iter().filter(|run| run.follows(state));
        runs.map(EntryRun::end).fold(state, EntryId::max)
    }
}

impl DirectoryInfo {
    fn read(disk: &dyn Disk, names: &[String]) -> Result<Option<Self>, StoreError> {
        let mut warnings = Vec::new();
        let (meta, durable_group) = match load_meta(disk, names) {
            Err(StoreError::Damaged { .. }) => (None, None),
            loaded => loaded?.unzip(),
        };
        let storage_id = match &meta {
            Some(meta) => Some(meta.storage_id),
            None => storage_id_in_files(disk, names)?,
        };
        let Some(storage_id) = storage_id else { return Ok(None) };
        match meta.as_ref().map(|meta| meta.rejoin) {
            Some(RejoinState::NotNeeded) => {}
            Some(_) => warnings.push("the node had lost its log and had not caught up".to_owned()),
            None => warnings.push(format!("{} is missing or damaged", disk.describe("meta"))),
        }
        let origin = read_origin(disk, Some(storage_id), names)?;
        match check_complete(disk, names, origin) {
            // If there is no `origin` file, the directory held no earlier data that could be mixed
            // up with the copy.
            Err(StoreError::PartialRestore { .. }) if origin == Origin::Unmarked => {
                warnings.push("the directory is an incomplete copy".to_owned());
            }
            checked => checked?,
        }
        let recorded = LogEnd::read(disk, Some(storage_id), names)?.map(|end| end.position());
        if recorded.is_none() {
            warnings.push(format!("{} is missing or damaged", disk.describe(LOG_END_NAME)));
        }
        let recorded = recorded.unwrap_or_default();
        let stored = meta.as_ref().zip(durable_group);
        let verdict = stored.and_then(|(meta, group)| Verdict::read(disk, meta, group, names).ok());
        let durable_group = durable_group.unwrap_or(0).max(recorded.group);
        let is_copy = origin == Origin::Copy;
        Ok(Some(Self { meta, storage_id, durable_group, recorded, is_copy, verdict, warnings }))
    }
}

/// Returns the storage id from the header of any snapshot or segment.
fn storage_id_in_files(disk: &dyn Disk, names: &[String]) -> Result<Option<u128>, StoreError> {
    for name in names.iter().rev().filter(|name| is_log_file(name)) {
        if let Some((storage_id, _)) = read_provenance(disk, name)? {
            return Ok(Some(storage_id));
        }
    }
    Ok(None)
}

/// Iterates over the items of `Ok(items)`, or yields the error as the only item.
fn flatten<I: IntoIterator, E>(items: Result<I, E>) -> impl Iterator<Item = Result<I::Item, E>> {
    let (items, error) = match items {
        Ok(items) => (Some(items), None),
        Err(error) => (None, Some(error)),
    };
    items.into_iter().flatten().map(Ok).chain(error.map(Err))
}

/// Returns the voters after a membership change. An empty change leaves joint consensus.
/// Returns an empty set if the change cannot be decoded.
fn after_change(before: VoterSet, entry: &LogEntry) -> VoterSet {
    let Some(change) = ConfChange::from_bytes(entry.payload.clone()) else {
        return VoterSet::default();
    };
    let mut voters: BTreeSet<u64> = before.voters.iter().copied().collect();
    for single in &change.changes {
        if single.change_type == ConfChangeType::AddNode as i32 {
            voters.insert(single.node_id);
        } else {
            voters.remove(&single.node_id);
        }
    }
    let outgoing = if change.enters_joint() { before.voters } else { Vec::new() };
    VoterSet { version: entry.index, voters: voters.into_iter().collect(), outgoing }
}
