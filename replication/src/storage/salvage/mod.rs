//! Reads whatever is usable in a data directory, for offline tools. Where `open` refuses a damaged directory, `Salvage` finds the last
//! state that can be rebuilt from it and reports whether anything may be missing. It never writes, and it streams snapshots and entries.

mod read_only;
mod scan;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use raft::eraftpb::ConfChangeType;
use steadfast_core::base::stamp::Stamp;

use read_only::ReadOnly;
use scan::{LogScan, Run};

use super::backup::{self, file_set};
use super::dir::quarantine::original_name;
use super::dir::{read_front, read_part};
use super::wal::log_end::{self, LogEnd};
use super::wal::reader::SpanReader;
use super::wal::record::{HEADER_BYTES, SegmentHeader};
use super::wal::segment::segment_of;
use super::{Doing, NodeMeta, Origin, Rejoin, StoreError, snapshot};
use crate::membership::bootstrap::Record;
use crate::membership::voters::Electorate;
use crate::ports::Disk;
use crate::types::{LogEntry, SnapshotMeta};
use crate::wire::ConfChange;

/// An entry of the log. The order is Raft's: the log with the greater last position is more up to date.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Position {
    /// The entry's term.
    pub term: u64,
    /// The entry's index; 0 is the empty state before the first entry.
    pub index: u64,
}

/// What a directory says about itself apart from its log and snapshots.
#[derive(Clone)]
struct Identity {
    meta: Option<NodeMeta>,
    storage_id: u128,
    /// A group of the log that is known to have been durable.
    durable_group: u64,
    /// The end of the log as the node last recorded it; all zero if that is unknown.
    recorded: log_end::Position,
    is_copy: bool,
    /// Reasons why the directory may lack entries, however intact its log looks.
    doubts: Vec<String>,
}

/// The usable contents of a data directory.
pub struct Salvage<D> {
    disk: ReadOnly<D>,
    identity: Identity,
    /// The intact snapshots, oldest first.
    snapshots: Vec<SnapshotMeta>,
    log: LogScan,
    /// The highest index that is known to be committed.
    committed: u64,
    may_lack_tail: bool,
}

impl<D: Disk> Salvage<D> {
    /// Reads and verifies all files of a directory. Returns none if it holds no node's data.
    ///
    /// # Errors
    /// A file cannot be read, or a backup was only partly unpacked over other data.
    pub fn read(disk: D) -> Result<Option<Self>, StoreError> {
        let mut names = disk.list().doing(|| format!("list {}", disk.describe("")))?;
        names.sort();
        let Some(identity) = Identity::read(&disk, &names)? else { return Ok(None) };
        if identity.is_copy {
            names = file_set::tell_apart(&disk, identity.storage_id, &names)?.own;
        }
        let disk = Arc::new(disk);
        let current = names.iter().map(|name| (name.clone(), name.clone()));
        let quarantined =
            names.iter().filter_map(|name| Some((original_name(name)?.to_owned(), name.clone())));
        let read = |files| Self::from_files(files, identity.clone());
        Ok(Some(match identity.meta.as_ref().map_or(Rejoin::Needless, |meta| meta.rejoin) {
            Rejoin::Needless | Rejoin::Due => read(ReadOnly::new(&disk, current))?,
            Rejoin::SettingAside => read(ReadOnly::new(&disk, quarantined.chain(current)))?,
            // The quarantined log may still reach further than the one that the node has received since.
            Rejoin::UnderWay => {
                let old = read(ReadOnly::new(&disk, quarantined))?;
                std::cmp::max_by_key(old, read(ReadOnly::new(&disk, current))?, Self::end)
            }
        }))
    }

    fn from_files(disk: ReadOnly<D>, identity: Identity) -> Result<Self, StoreError> {
        let Identity { storage_id, mut durable_group, .. } = identity;
        let meta = identity.meta.as_ref();
        let segments: Vec<u64> = disk.names().filter_map(segment_of).collect();
        let is_append_only = meta.is_some_and(|meta| {
            meta.electorate.version == 0 && meta.electorate.voters == [meta.node_id]
        });
        let mut log = LogScan::of(&disk, storage_id, &segments, is_append_only)?;
        let mut committed = log.commit.max(meta.map_or(0, |meta| meta.electorate.version));
        let mut snapshots = Vec::new();
        for index in disk.names().filter_map(snapshot::index_of) {
            committed = committed.max(index);
            match snapshot::load(&disk, storage_id, index, false) {
                Ok((head, _)) => {
                    // A restored backup reuses the group numbers after the end of the copied log.
                    let name = snapshot::name(index);
                    if identity.is_copy || !file_set::is_adopted(&disk, &name, head.birth)? {
                        durable_group = durable_group.max(head.group);
                    }
                    snapshots.push(head.meta);
                }
                Err(error @ StoreError::Damaged { .. }) => log.damage.push(error.to_string()),
                Err(error) => return Err(error),
            }
        }
        let lacks_segment = segments.last() < Some(&identity.recorded.segment);
        let may_lack_tail = lacks_segment || log.may_lack_tail(durable_group);
        if may_lack_tail {
            log.reached.index = log.reached.index.max(identity.recorded.index);
            log.damage.push("the end of the log may be missing".to_owned());
        }
        Ok(Self { disk, identity, snapshots, log, committed, may_lack_tail })
    }

    /// The node's identity; none if the file `meta` is missing or damaged.
    pub fn meta(&self) -> Option<&NodeMeta> {
        self.identity.meta.as_ref()
    }

    /// Whether the directory is a copy. A copy lacks whatever the node wrote after it was taken.
    pub fn is_copy(&self) -> bool {
        self.identity.is_copy
    }

    /// One sentence for each problem found. Damage that an intact snapshot covers loses nothing: see [`Self::is_complete`].
    pub fn damage(&self) -> impl Iterator<Item = &str> {
        self.identity.doubts.iter().chain(&self.log.damage).map(String::as_str)
    }

    /// The last entry whose state can be rebuilt.
    pub fn end(&self) -> Position {
        self.states()
            .map(|state| self.end_from(state))
            .max()
            .expect("the empty state is always among them")
    }

    /// Whether [`Self::end`] is the last entry that the node wrote, as far as the directory can prove.
    pub fn is_complete(&self) -> bool {
        let end = self.end();
        let is_whole = self.identity.doubts.is_empty() && !self.may_lack_tail;
        is_whole && end >= self.log.reached && end.index >= self.committed
    }

    /// The highest index that is known to be committed. It usually lags behind the real commit index.
    pub fn committed(&self) -> u64 {
        self.committed
    }

    /// The highest index that the node is known to have had, whether or not that entry is still readable.
    pub fn reached(&self) -> u64 {
        if self.is_complete() {
            self.end().index
        } else {
            self.committed.max(self.log.reached.index)
        }
    }

    /// The stamp with the latest log time of any readable entry.
    pub fn newest_stamp(&self) -> Stamp {
        self.log.newest_stamp
    }

    /// The index of the newest intact snapshot; 0 if there is none.
    pub fn newest_snapshot(&self) -> u64 {
        self.snapshots.last().map_or(0, |snapshot| snapshot.index)
    }

    /// The states that can be rebuilt, newest first. Each range starts at a snapshot, or at 0 for the empty state, and ends at the last
    /// entry that can be applied to it.
    pub fn ranges(&self) -> impl Iterator<Item = RangeInclusive<u64>> {
        let ranges = self.states().rev().map(|state| state.index..=self.end_from(state).index);
        ranges.filter(|range| *range.end() > 0)
    }

    /// The encoded state in the snapshot at `index`, in chunks. Empty if there is no such snapshot.
    pub fn snapshot(&self, index: u64) -> impl Iterator<Item = Result<Vec<u8>, StoreError>> {
        let meta = self.snapshots.iter().find(|meta| meta.index == index);
        let (start, bytes) = meta.map_or((0, 0), |meta| (snapshot::head_bytes(meta), meta.bytes));
        let name = snapshot::name(index);
        let read = move |at| read_part(&self.disk, &name, at, snapshot::CHUNK_BYTES);
        (start..start + bytes).step_by(snapshot::CHUNK_BYTES).map(read)
    }

    /// The readable entries with these indexes, in order. Indexes jump where the log is damaged.
    pub fn entries(
        &self,
        wanted: RangeInclusive<u64>,
    ) -> impl Iterator<Item = Result<LogEntry, StoreError>> {
        let storage_id = self.identity.storage_id;
        let spans = self.log.runs.iter().filter_map(move |run| run.span(storage_id, &wanted));
        let chunks = spans.flat_map(|span| flatten(SpanReader::new(&self.disk, &span)));
        chunks.flat_map(|chunk| flatten(chunk.and_then(std::convert::identity)))
    }

    /// The voters after the last membership change up to [`Self::end`], whether or not that change is known to be committed.
    pub fn voters(&self) -> Electorate {
        let initial = self.meta().and_then(|meta| Record::decode(&meta.formation));
        let initial = initial.map(|it| Electorate { voters: it.voters(), ..Electorate::default() });
        let saved = self.meta().map(|meta| meta.electorate.clone());
        let in_snapshots = self.snapshots.iter().map(|it| Electorate::of(&it.membership));
        let known = initial.into_iter().chain(saved).chain(in_snapshots);
        let known = known.filter(|it| !it.voters.is_empty()).max_by_key(|it| it.version);
        let known = known.unwrap_or_default();
        let later = known.version + 1..=self.end().index;
        let changes = self.log.runs.iter().flat_map(|run| &run.changes);
        changes.filter(|change| later.contains(&change.index)).fold(known, after_change)
    }

    /// The positions at which a replay can start, oldest first.
    fn states(&self) -> impl DoubleEndedIterator<Item = Position> {
        let snapshots = self.snapshots.iter().map(|it| Position { term: it.term, index: it.index });
        std::iter::once(Position::default()).chain(snapshots)
    }

    fn end_from(&self, state: Position) -> Position {
        let runs = self.log.runs.iter().filter(|run| run.follows(state));
        runs.map(Run::end).fold(state, Position::max)
    }
}

impl Identity {
    fn read(disk: &impl Disk, names: &[String]) -> Result<Option<Self>, StoreError> {
        let mut doubts = Vec::new();
        let (meta, durable_group) = match NodeMeta::load(disk, names) {
            Err(StoreError::Damaged { .. }) => (None, None),
            loaded => loaded?.unzip(),
        };
        let storage_id = match &meta {
            Some(meta) => Some(meta.storage_id),
            None => storage_id_in_files(disk, names)?,
        };
        let Some(storage_id) = storage_id else { return Ok(None) };
        match meta.as_ref().map(|meta| meta.rejoin) {
            Some(Rejoin::Needless) => {}
            Some(_) => doubts.push("the node had lost its log and had not caught up".to_owned()),
            None => doubts.push(format!("{} is missing or damaged", disk.describe("meta"))),
        }
        let origin = backup::look(disk, Some(storage_id), names)?;
        match file_set::check_whole(disk, names, origin) {
            // Without the file `origin` there was no other data here that the copy could be mixed with.
            Err(StoreError::Mixed { .. }) if origin == Origin::Unmarked => {
                doubts.push("the directory is an incomplete copy".to_owned());
            }
            checked => checked?,
        }
        let recorded = LogEnd::read(disk, Some(storage_id), names)?.map(|end| end.position());
        if recorded.is_none() {
            doubts.push(format!("{} is missing or damaged", disk.describe(log_end::NAME)));
        }
        let recorded = recorded.unwrap_or_default();
        let durable_group = durable_group.unwrap_or(0).max(recorded.group);
        let is_copy = origin == Origin::Copy;
        Ok(Some(Self { meta, storage_id, durable_group, recorded, is_copy, doubts }))
    }
}

/// The storage id in the header of a snapshot or a segment.
fn storage_id_in_files(disk: &impl Disk, names: &[String]) -> Result<Option<u128>, StoreError> {
    for name in names.iter().rev() {
        let found = if segment_of(name).is_some() {
            let header = SegmentHeader::decode(&read_front(disk, name, HEADER_BYTES)?);
            header.map(|header| header.storage_id)
        } else if snapshot::index_of(name).is_some() {
            snapshot::written_in(disk, name)?.map(|(storage_id, _)| storage_id)
        } else {
            None
        };
        if found.is_some() {
            return Ok(found);
        }
    }
    Ok(None)
}

/// The items of a collection, or the error as the only item.
fn flatten<I: IntoIterator, E>(items: Result<I, E>) -> impl Iterator<Item = Result<I::Item, E>> {
    let (items, error) = match items {
        Ok(items) => (Some(items), None),
        Err(error) => (None, Some(error)),
    };
    items.into_iter().flatten().map(Ok).chain(error.map(Err))
}

/// The voters after a membership change. As in `Node::propose_change`, several changes at once enter a joint configuration, and an empty
/// change leaves it. A change that cannot be decoded leaves no known voters.
fn after_change(before: Electorate, entry: &LogEntry) -> Electorate {
    let Some(change) = ConfChange::from_bytes(entry.payload.clone()) else {
        return Electorate::default();
    };
    let mut voters: BTreeSet<u64> = before.voters.iter().copied().collect();
    for single in &change.changes {
        if single.change_type == ConfChangeType::AddNode as i32 {
            voters.insert(single.node_id);
        } else {
            voters.remove(&single.node_id);
        }
    }
    let outgoing = if change.changes.len() > 1 { before.voters } else { Vec::new() };
    Electorate { version: entry.index, voters: voters.into_iter().collect(), outgoing }
}
