//! Opens a data directory: recovers durable data, discards a torn tail, and rejects damaged data.
//! The whole directory is read before anything in it is changed.

use std::sync::Arc;

use bytes::Bytes;
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};
use steadfast_base::entry::cancel::Cancellations;

use super::covered_damage::ScanStart;
use super::partial_log::{copy_notice, select_scan};
use super::scan::{RecoveryScan, add_missing_entries, check_end, scan_segments, snapshot_indexes};
use super::unused::{check_unused, clear_unused, is_unused_copy};
use crate::ports::{Disk, LocalBoxFuture};
use crate::storage::backup::file_set::{
    FileSet, adopt_files, check_complete, classify_files, is_adopted, remove_old_records,
    rename_replaced,
};
use crate::storage::backup::isolation::IsolatedDisk;
use crate::storage::config::{CopyPolicy, DamagePolicy, LogConfig};
use crate::storage::dir::files::remove_if_exists;
use crate::storage::dir::log_end::LogEnd;
use crate::storage::dir::meta::{load_meta, write_meta};
use crate::storage::dir::obsolete::is_placeholder;
use crate::storage::dir::origin::{Origin, mark_original, read_origin};
use crate::storage::dir::quarantine::quarantine;
use crate::storage::dir::reserve::retry_with_reserve;
use crate::storage::error::{IoContext, StoreError};
use crate::storage::format::headers::{HEADER_BYTES, SnapshotHeader};
use crate::storage::format::meta::{NodeMeta, RejoinState};
use crate::storage::format::names::{
    ORIGIN_NAME, SPARE_NAME, is_quarantined, is_replaced, is_temporary, segment_name, segment_of,
    snapshot_name,
};
use crate::storage::history::files::remove_history_files;
use crate::storage::read::file::{check_formats, list};
use crate::storage::read::snapshot::{load_snapshot, open_snapshot};
use crate::storage::read::span::{EntryInfo, LogSpan, SpanReader};
use crate::storage::writer::store::LogStore;
use crate::storage::writer::wal::RecoveredLog;
use crate::types::{HardState, LogEntry, RecordedDigests, SnapshotMeta};

/// The data recovered from a data directory.
#[derive(Debug, Default)]
pub struct Recovered {
    /// The node's metadata, or `None` if the directory was never used.
    pub meta: Option<NodeMeta>,
    /// Raft's hard state.
    pub hard_state: HardState,
    /// The newest intact snapshot and its state, in chunks.
    pub snapshot: Option<(SnapshotMeta, Vec<Bytes>)>,
    /// Committed entries after the snapshot that are not kept in memory. They are read from disk
    /// when they are applied (`LogStore::entries`).
    pub span: LogSpan,
    /// The contiguous entries that follow `span`.
    pub entries: Vec<LogEntry>,
    /// The cancellations in the log, whether they are committed or not.
    pub cancellations: Cancellations,
    /// The latest digests in the log. A replay must reach them.
    pub digests: RecordedDigests,
    /// Messages for the operator, for example about a discarded tail or a skipped snapshot.
    pub notes: Vec<String>,
}

impl Recovered {
    /// Asserts what the log writer asserts when it writes (`WriteOrder`).
    fn assert_consistent(&self) {
        let snapshot = self.snapshot.as_ref().map(|(meta, _)| (meta.index, meta.term));
        let (mut index, mut term) = self.span.last().or(snapshot).unwrap_or_default();
        for entry in &self.entries {
            assert_eq!(entry.index, index + 1, "the recovered log has no gap");
            (index, term) = (entry.index, entry.term);
        }
        assert!(self.hard_state.commit <= index, "only entries in the log are committed");
        assert!(self.hard_state.term >= term, "no entry is from a later term than the node's");
    }
}

/// Opens a data directory and recovers its contents.
///
/// # Errors
/// See `StoreError`. A damaged directory is left unchanged, unless the configuration says to
/// quarantine it. A directory with a file in another format is always left unchanged.
pub fn open(
    disk: Arc<dyn Disk>,
    config: LogConfig,
) -> LocalBoxFuture<'static, Result<(LogStore, Recovered), StoreError>> {
    Box::pin(async move {
        let path = disk.describe("");
        let disk = IsolatedDisk::new(disk).context(|| format!("list {path}"))?;
        let names = list(&disk)?;
        check_formats(&disk, &names)?;
        if is_unused_copy(&disk, &names)? {
            return open_unused(disk, config, &names).await;
        }
        let Some((meta, recorded_group)) = load_meta(&disk, &names)? else {
            check_unused(&disk, &names)?;
            return open_unused(disk, config, &names).await;
        };
        let reason = match meta.rejoin {
            RejoinState::Required => {
                Some("this node's log was missing acknowledged entries when it stopped")
            }
            RejoinState::Quarantining => {
                Some("this node stopped while quarantining a damaged data directory")
            }
            RejoinState::NotNeeded | RejoinState::InProgress => None,
        };
        if let Some(message) = reason {
            check_origin(&disk, &config, &meta, &names)?;
            return quarantine_and_open(disk, config, &meta, message.to_owned()).await;
        }
        match plan_recovery(&disk, &config, &meta, recorded_group, &names) {
            Ok(plan) => apply_plan(disk, config, meta, &names, plan).await,
            Err(error @ StoreError::Damaged { .. })
                if config.damage == DamagePolicy::Quarantine =>
            {
                quarantine_and_open(disk, config, &meta, error.to_string()).await
            }
            Err(error) => Err(error),
        }
    })
}

/// Returns whether the directory is a copy. Fails if it is a copy that is not allowed or was only
/// partly unpacked.
fn check_origin(
    disk: &dyn Disk,
    config: &LogConfig,
    meta: &NodeMeta,
    names: &[String],
) -> Result<Origin, StoreError> {
    let origin = read_origin(disk, Some(meta.storage_id), names)?;
    if origin == Origin::Copy && config.copies == CopyPolicy::Reject {
        return Err(StoreError::Copied { file: disk.describe(ORIGIN_NAME) });
    }
    check_complete(disk, names, origin)?;
    Ok(origin)
}

/// The result of reading a directory, before anything in it is modified.
pub(crate) struct RecoveryPlan {
    pub(crate) recovered: Recovered,
    scan: RecoveryScan,
    /// Files that were in the directory before a copy was unpacked.
    replaced: Vec<String>,
    /// The snapshots to keep.
    retained: Vec<SnapshotHeader>,
    new_base: Option<(u64, u64)>,
    unconfirmed_offset: u64,
    origin: Origin,
}

/// Reads the whole directory without modifying it. If this fails, the node must not start from this
/// directory.
pub(crate) fn plan_recovery(
    disk: &dyn Disk,
    config: &LogConfig,
    meta: &NodeMeta,
    recorded_group: u64,
    names: &[String],
) -> Result<RecoveryPlan, StoreError> {
    let end = LogEnd::read(disk, Some(meta.storage_id), names)?;
    let read = |start| read_directory(disk, config, meta, (recorded_group, end), names, start);
    let after = |error: &StoreError| ScanStart::after(disk, meta.storage_id, names, error);
    let mut error = match read(None) {
        Ok(plan) => return Ok(plan),
        Err(error) => error,
    };
    // A member must read the snapshot's last entry, in case an install has replaced its log.
    let is_covered = |start: &ScanStart, snapshot: Option<u64>| {
        Some(start.previous_index.saturating_add(meta.has_peers().into())) <= snapshot
    };
    let (mut next, mut notes) = (after(&error), Vec::new());
    while let Some(start) = next.filter(|it| is_covered(it, snapshot_indexes(names).max())) {
        notes.push(format!(
            "{error}. The snapshot covers that part of the log, so only history was lost. Check the disk"
        ));
        match read(Some(start)) {
            Ok(mut plan)
                if is_covered(&start, plan.recovered.snapshot.as_ref().map(|it| it.0.index)) =>
            {
                plan.recovered.notes.append(&mut notes);
                return Ok(plan);
            }
            Ok(_) => break,
            Err(later) => (next, error) = (after(&later).filter(|it| *it > start), later),
        }
    }
    Err(add_missing_entries(disk, end, names, error))
}

fn read_directory(
    disk: &dyn Disk,
    config: &LogConfig,
    meta: &NodeMeta,
    (recorded_group, end): (u64, Option<LogEnd>),
    names: &[String],
    start: Option<ScanStart>,
) -> Result<RecoveryPlan, StoreError> {
    let mut recovered = Recovered { meta: Some(meta.clone()), ..Recovered::default() };
    let origin = check_origin(disk, config, meta, names)?;
    let is_copy = origin == Origin::Copy;
    let FileSet { current: names, replaced } = if is_copy {
        classify_files(disk, meta.storage_id, names)?
    } else {
        FileSet { current: names.to_vec(), replaced: Vec::new() }
    };
    let (placeholders, names): (Vec<_>, Vec<_>) =
        names.into_iter().partition(|name| is_placeholder(disk, name));
    let scans = scan_segments(disk, meta, &names, is_copy, start)?;
    let (snapshot, mut retained) = choose_snapshot(
        disk,
        meta,
        &names,
        &scans,
        config.keep_snapshot_in_memory,
        &mut recovered.notes,
    )?;
    let index = snapshot.as_ref().map_or(0, |(meta, _)| meta.index);
    let term = snapshot.as_ref().map_or(0, |(meta, _)| meta.term);
    let mut scan = select_scan(scans, (index, term));
    check_nothing_follows(disk, &scan, index, &placeholders, if is_copy { &names } else { &[] })?;
    let unconfirmed =
        scan.unconfirmed_groups.iter().find(|(group, _)| *group > scan.confirmed_group);
    let unconfirmed_offset = unconfirmed.map_or(scan.end, |(_, offset)| *offset);
    let new_base = trim_to_snapshot(disk, &mut scan, index, term)?;
    if new_base {
        coverage::reached(Mark::InstallUnlogged);
    }
    // A copied snapshot may be newer than the copied log, so its group number proves nothing about
    // that log.
    for header in &mut retained {
        if is_adopted(disk, &snapshot_name(header.meta.index), header.created_at)? {
            header.group = header.group.min(scan.group);
        }
    }
    let original_group = if is_copy { 0 } else { recorded_group };
    let recorded_group = retained.iter().map(|header| header.group).fold(original_group, u64::max);
    recovered.notes.extend(check_end(
        disk,
        end,
        &scan,
        recorded_group,
        &[&names[..], &placeholders].concat(),
    )?);
    let entries = std::mem::take(&mut scan.entries);
    if is_injected(Canary::VoteForgotten) {
        scan.hard_state.vote = 0;
    }
    recovered.hard_state = clamp_hard_state(scan.hard_state, index, term, &entries);
    let (on_disk, cached) =
        entries.split_at(first_cached_entry(&entries, recovered.hard_state.commit, config));
    let span = |entries| LogSpan::new(meta.storage_id, &scan.segments, &scan.seek_points, entries);
    recovered.span = span(on_disk);
    for chunk in SpanReader::new(disk, &span(cached))? {
        recovered.entries.extend(chunk?);
    }
    (recovered.snapshot, recovered.digests) = (snapshot, scan.digests.clone());
    recovered.assert_consistent();
    recovered.cancellations = std::mem::take(&mut scan.cancellations);
    recovered.notes.extend(scan.note.take());
    if is_copy {
        recovered
            .notes
            .push(copy_notice(entries.last().map_or(index, |last| last.index), &replaced));
    }
    let new_base = new_base.then_some((index, term));
    Ok(RecoveryPlan { recovered, scan, replaced, retained, new_base, unconfirmed_offset, origin })
}

/// Fails if a placeholder, or a snapshot among `copied`, shows that the log went on after `scan`
/// and the snapshot at `index`.
fn check_nothing_follows(
    disk: &dyn Disk,
    scan: &RecoveryScan,
    index: u64,
    placeholders: &[String],
    copied: &[String],
) -> Result<(), StoreError> {
    let reached = index.max(scan.last_index);
    if let Some(beyond) = snapshot_indexes(copied).find(|index| *index > reached) {
        let reason =
            format!("the snapshot is unusable, and without it the copy ends at entry {reached}");
        return Err(StoreError::damaged(disk.describe(&snapshot_name(beyond)), 0, reason));
    }
    let last_segment = scan.segments.last().map(|info| info.segment);
    if let Some(name) = placeholders.iter().find(|name| segment_of(name) > last_segment) {
        let reason = format!(
            "the segment has no data, so the entries after {reached} are missing. If this is a copy, \
             the node removed the segment before it was copied: make a new copy"
        );
        return Err(StoreError::damaged(disk.describe(name), 0, reason));
    }
    Ok(())
}

/// Removes obsolete files and prepares the log for writing.
async fn apply_plan(
    disk: IsolatedDisk,
    config: LogConfig,
    mut meta: NodeMeta,
    names: &[String],
    plan: RecoveryPlan,
) -> Result<(LogStore, Recovered), StoreError> {
    let RecoveryPlan {
        mut recovered,
        scan,
        replaced,
        retained,
        new_base,
        unconfirmed_offset,
        origin,
    } = plan;
    meta.is_unconfirmed_copy |= origin == Origin::Copy;
    recovered.meta = Some(meta.clone());
    let is_caught_up = meta.rejoin == RejoinState::NotNeeded;
    // Remove obsolete files first, because on a full disk the later steps may need the space.
    let leftover = |name: &&String| {
        is_temporary(name)
            || *name == SPARE_NAME
            || is_caught_up && is_quarantined(name)
            || is_replaced(name)
            || origin == Origin::Copy && is_placeholder(&disk, name)
    };
    let leftovers: Vec<_> = names.iter().filter(leftover).cloned().collect();
    if names.iter().any(|name| is_temporary(name)) {
        coverage::reached(Mark::PartialFileRemoved);
    }
    if !scan.stale.is_empty() {
        coverage::reached(Mark::CompactionResumed);
    }
    for name in leftovers {
        remove_if_exists(&disk, &name)?;
    }
    rename_replaced(&disk, &replaced).await?;
    let log = RecoveredLog {
        segments: scan.segments.into(),
        group: scan.group,
        last_index: scan.last_index,
        hard_state: recovered.hard_state,
        new_base,
        digests: scan.digests.clone(),
    };
    let mut store = LogStore::new(disk, config, meta, log, retained);
    store.load_history(&scan.stale)?;
    if scan.starts_after_damage {
        store.mark_first_segment_corrupted();
    }
    if scan.must_erase_tail {
        store.wal_mut().zero_tail(scan.end).await?;
    }
    let is_tail_zeroed = scan.is_tail_zeroed || scan.must_erase_tail;
    let storage_id = store.meta().storage_id;
    store.wal_mut().reopen_last(storage_id, unconfirmed_offset..scan.end, is_tail_zeroed).await?;
    // do this before adopting a copy: in an original directory, the recorded end must not be ahead
    // of the log
    store.wal_mut().create_end_file(storage_id).await?;
    if origin != Origin::Original {
        let (disk, is_copy) = (store.disk(), origin == Origin::Copy);
        let mark = async || {
            let adopted = if is_copy { Some(adopt_files(disk).await?) } else { None };
            if is_copy {
                write_meta(disk, store.meta(), scan.group).await?;
            }
            mark_original(disk, storage_id).await.map(|()| adopted)
        };
        if let Some(newest) = retry_with_reserve(disk, mark).await? {
            remove_old_records(disk, names, &newest)?;
        }
    }
    Ok((store, recovered))
}

/// Quarantines a damaged directory and starts a new log.
async fn quarantine_and_open(
    disk: IsolatedDisk,
    config: LogConfig,
    meta: &NodeMeta,
    reason: String,
) -> Result<(LogStore, Recovered), StoreError> {
    coverage::reached(Mark::DamageQuarantined);
    remove_history_files(&disk).await?; // the new log reuses the segment numbers
    let names = list(&disk)?;
    if matches!(read_origin(&disk, Some(meta.storage_id), &names), Ok(Origin::Copy)) {
        // Otherwise, after a crash, the rewritten `meta` would make the copy look partly unpacked.
        retry_with_reserve(&disk, async || adopt_files(&disk).await).await?;
    }
    let meta = quarantine(&disk, meta).await?;
    let note = if meta.formation.is_empty() {
        format!("{reason}. This node has not joined a cluster yet, so it starts with a new log")
    } else {
        format!(
            "{reason}. The damaged files are kept with the prefix `damaged-` until this node has \
             recovered its data from its peers. Until then it does not vote, so no acknowledged \
             write can be lost"
        )
    };
    let recovered =
        Recovered { meta: Some(meta.clone()), notes: vec![note], ..Recovered::default() };
    Ok((LogStore::empty(disk, config, meta), recovered))
}

/// Opens a directory that has never been used to serve requests, treating it as new.
async fn open_unused(
    disk: IsolatedDisk,
    config: LogConfig,
    names: &[String],
) -> Result<(LogStore, Recovered), StoreError> {
    remove_history_files(&disk).await?;
    clear_unused(&disk, names).await?;
    Ok((LogStore::empty(disk, config, NodeMeta::default()), Recovered::default()))
}

type ChosenSnapshot = (Option<(SnapshotMeta, Vec<Bytes>)>, Vec<SnapshotHeader>);

/// Loads the newest intact snapshot. An older one is usable if the log continues from it, which
/// `trim_to_snapshot` checks.
fn choose_snapshot(
    disk: &dyn Disk,
    meta: &NodeMeta,
    names: &[String],
    scans: &[RecoveryScan],
    keep_state: bool,
    notes: &mut Vec<String>,
) -> Result<ChosenSnapshot, StoreError> {
    let mut indexes: Vec<u64> = snapshot_indexes(names).collect();
    indexes.sort_unstable();
    let mut first_error = None;
    let mut chosen = None;
    while let Some(index) = indexes.pop() {
        match load_snapshot(disk, meta.storage_id, index, keep_state) {
            Ok(loaded) => {
                chosen = Some(loaded);
                break;
            }
            Err(error) => {
                coverage::reached(Mark::DamagedSnapshotSkipped);
                notes.push(format!("skipped a snapshot: {error}"));
                first_error = first_error.or(Some(error));
            }
        }
    }
    let index = chosen.as_ref().map_or(0, |(header, _)| header.meta.index);
    if let Some(error) = first_error
        && !scans.iter().any(|scan| scan.continues_from(index))
    {
        return Err(error);
    }
    let older = indexes.iter().map(|old| open_snapshot(disk, meta.storage_id, *old));
    let mut retained: Vec<SnapshotHeader> = older.flatten().map(|(header, _)| header).collect();
    retained.extend(chosen.as_ref().map(|(header, _)| header.clone()));
    Ok((chosen.map(|(header, chunks)| (header.meta, chunks)), retained))
}

/// Keeps only the entries after the snapshot, and fails if there is a gap between the snapshot and
/// those entries. Returns true if the snapshot has yet to be recorded as the log's base, which
/// happens after a crash in the middle of an install.
fn trim_to_snapshot(
    disk: &dyn Disk,
    scan: &mut RecoveryScan,
    index: u64,
    term: u64,
) -> Result<bool, StoreError> {
    if !scan.continues_from(index) {
        let first = scan.segments.first().map_or(0, |info| info.segment);
        let reason = format!(
            "the log extends to index {}, but its start does not follow the snapshot or entry at \
             index {index}: a snapshot or an earlier segment is missing",
            scan.last_index
        );
        return Err(StoreError::damaged(disk.describe(&segment_name(first)), HEADER_BYTES, reason));
    }
    let next = scan.entries.iter().find(|entry| entry.index >= index);
    let contradicted = next.is_some_and(|entry| {
        // Terms never decrease along a log. In a copy, the snapshot's last entry may be missing.
        if entry.index == index { entry.term != term } else { entry.term < term }
    });
    if contradicted {
        scan.entries.clear(); // they were never committed
        scan.cancellations = Cancellations::default();
    }
    let covered = scan.entries.partition_point(|entry| entry.index <= index);
    scan.entries.drain(..covered);
    Ok(contradicted || scan.last_index < index)
}

/// Makes the hard state consistent with the snapshot and the entries.
///
/// After a crash between installing a snapshot and writing the hard state, the hard state is older
/// than the snapshot. Raft persists a term before it accepts a snapshot from that term's leader. So
/// if the stored term is also older, the newer term was never persisted, and the node cannot have
/// voted in it.
fn clamp_hard_state(
    mut hard_state: HardState,
    index: u64,
    term: u64,
    entries: &[EntryInfo],
) -> HardState {
    let last_term = entries.last().map_or(term, |entry| entry.term);
    if hard_state.term < last_term {
        hard_state = HardState { term: last_term, vote: 0, commit: hard_state.commit };
    }
    let last_index = entries.last().map_or(index, |entry| entry.index);
    hard_state.commit = hard_state.commit.clamp(index, last_index);
    hard_state
}

/// Returns the number of leading entries that are not kept in memory.
///
/// Uncommitted entries are always kept. So are the first membership change and all later entries,
/// because Raft must process the change. If the leading entries are all empty, they are kept too,
/// because the state after applying them would not have a cluster id yet.
fn first_cached_entry(entries: &[EntryInfo], commit: u64, config: &LogConfig) -> usize {
    let mut bytes = 0;
    let cached = entries.iter().rev().take_while(|entry| {
        bytes += u64::from(entry.bytes) + size_of::<LogEntry>() as u64;
        entry.index > commit || bytes <= config.cached_entry_bytes
    });
    let uncached = entries.len() - cached.count();
    let uncached_count =
        entries.iter().take(uncached).position(|entry| entry.is_conf_change).unwrap_or(uncached);
    if entries.iter().take(uncached_count).any(|entry| entry.bytes > 0) {
        uncached_count
    } else {
        0
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::membership::Membership;
    use crate::storage::dir::snapshot::finish_snapshot;
    use crate::storage::format::record::SECTOR_BYTES;
    use crate::storage::memory::{MemoryDisk, block_on, example_log_files, recover_from_bytes};
    use crate::types::EntryKind;

    /// Returns the files of a log with 30 entries in small segments, and a snapshot at entry 20.
    fn files() -> BTreeMap<String, Vec<u8>> {
        let entry = |index| LogEntry {
            index,
            term: 1,
            kind: EntryKind::Normal,
            payload: vec![7; 40].into(),
        };
        let meta = NodeMeta { node_id: 1, storage_id: 5, incarnation: 1, ..NodeMeta::default() };
        let config = LogConfig { segment_bytes: 512, ..LogConfig::default() };
        let disk = MemoryDisk::with_files(example_log_files(meta, config, (1..=30).map(entry)));
        let state = b"state";
        let (bytes, checksum) = (state.len() as u64, crc32fast::hash(state));
        let membership = Membership::with_voters(&[1]);
        let meta = SnapshotMeta { index: 20, term: 1, membership, bytes, checksum };
        let header = SnapshotHeader::new(meta, 5, 20, 0);
        let mut file = disk.create("part").expect("create snapshot file");
        file.write_at(state, header.state_offset).expect("write state");
        let written = finish_snapshot(&disk, &header, file, "part");
        block_on(written).expect("finish snapshot");
        disk.files()
    }

    /// A vote and the record that proves its durability are in different sectors, so the loss of
    /// the vote's sector is detected. Regression test for swarm seed 13888 at 712606a, where a node
    /// voted twice in one term.
    #[test]
    fn lost_sector_with_vote_is_detected() {
        let meta = NodeMeta { node_id: 1, storage_id: 5, incarnation: 1, ..NodeMeta::default() };
        let vote = HardState { term: 2, vote: 3, commit: 0 };
        let disk = MemoryDisk::default();
        let entry = LogEntry {
            index: 1,
            term: 2,
            kind: EntryKind::Normal,
            payload: Bytes::from_static(b"first"),
        };
        let written = block_on(async {
            let (mut store, _) = open(Arc::new(disk.clone()), LogConfig::default()).await?;
            store.save_meta(meta).await?;
            let no_space = |_| StoreError::damaged(String::new(), 0, "disk full");
            store.write_group(Some(vote), &[]).await.map_err(no_space)?;
            store.sync().await?;
            store.write_seal().await.map_err(no_space)?;
            store.sync().await?;
            let sealed = disk.files();
            store.write_group(None, &[entry]).await.map_err(no_space)?;
            store.sync().await?;
            Ok::<_, StoreError>((sealed, disk.files()))
        });
        let (sealed, continued) = written.expect("in-memory writes should succeed");
        for (mut files, entries) in [(sealed, 0), (continued, 1)] {
            let recovered = recover_from_bytes(files.clone()).expect("log should be intact");
            assert_eq!((recovered.hard_state.vote, recovered.entries.len()), (3, entries));
            assert_eq!(recovered.notes, [""; 0], "nothing should be discarded");
            let log = files.get_mut("log-0000000000000001").expect("segment should exist");
            let header = HEADER_BYTES as usize;
            log[header..SECTOR_BYTES as usize].fill(0);
            assert!(matches!(recover_from_bytes(files), Err(StoreError::Damaged { .. })));
        }
    }

    /// Each record is damaged in turn.
    #[test]
    fn damage_is_tolerated_only_if_the_snapshot_covers_it() {
        let (intact, mut index) = (files(), 0);
        for (name, bytes) in intact.iter().filter(|(name, _)| segment_of(name).is_some()) {
            let is_payload = |at: &usize| bytes[*at..].starts_with(&[7; 40]) && bytes[at - 1] != 7;
            for offset in (1..bytes.len()).filter(is_payload) {
                index += 1;
                let mut files = intact.clone();
                files.get_mut(name).unwrap()[offset] ^= 1;
                match recover_from_bytes(files) {
                    Ok(recovered) if index <= 20 => {
                        assert!(recovered.entries.iter().map(|entry| entry.index).eq(21..=30));
                        assert!(recovered.notes.concat().contains("only history was lost"));
                    }
                    Ok(_) => assert_eq!(index, 30, "only the last record can be torn"),
                    Err(error) => assert!(index > 20, "entry {index}: {error}"),
                }
            }
        }
        assert_eq!(index, 30);
    }

    #[test]
    fn segment_is_read_without_its_header_if_the_snapshot_covers_its_start() {
        let (intact, mut first_index) = (files(), 1);
        for (name, bytes) in intact.iter().filter(|(name, _)| segment_of(name).is_some()) {
            let mut files = intact.clone();
            files.get_mut(name).unwrap()[..HEADER_BYTES as usize].fill(0);
            let count = recover_from_bytes(files).ok().map(|recovered| recovered.entries.len());
            assert_eq!(count, (first_index <= 21).then_some(10), "{name}");
            first_index += bytes.chunk_by(u8::eq).filter(|it| it.starts_with(&[7; 40])).count();
        }
    }

    /// After a power failure during compaction, any of the segments that were being deleted may
    /// still exist. The log must still open, and a missing segment must be detected if it is
    /// required.
    #[test]
    fn recovery_ignores_segments_left_by_interrupted_compaction() {
        let all_files = files();
        let segments: Vec<String> =
            all_files.keys().filter(|name| segment_of(name).is_some()).cloned().collect();
        assert!(segments.len() > 6);
        let without = |removed: &[&String]| {
            let mut files = all_files.clone();
            removed.iter().for_each(|name| drop(files.remove(*name)));
            recover_from_bytes(files)
        };
        for retained in [[0, 2], [1, 3], [0, 3]] {
            let removed: Vec<&String> =
                (0..4).filter(|at| !retained.contains(at)).map(|at| &segments[at]).collect();
            let recovered = without(&removed).expect("required segments should be present");
            let indexes: Vec<u64> = recovered.entries.iter().map(|entry| entry.index).collect();
            assert_eq!(indexes, (21..=30).collect::<Vec<_>>());
            assert_eq!(recovered.hard_state.term, 1);
        }
        let needed = &segments[segments.len() - 2];
        assert!(matches!(without(&[needed]), Err(StoreError::Damaged { .. })));
    }
}
