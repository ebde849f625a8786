//! Opening a data directory: what was durable is found, what was torn is cut, what is damaged is refused.
//!
//! Groups are numbered without gaps. Where the next one is missing or invalid, the log has either been *torn* (a crash took
//! bytes that no sync had covered) or is *damaged*. A torn group was never durable, so no record written after it can name it
//! as synced. Hence the rule: if any later record says that the missing group was durable, it is damage; else it is cut.
//! A segment that is not the last was synced in whole before the next was begun, so the next one's first group bears
//! witness too. Nothing behind a cut can come back: the next write begins a new segment. A tail that is lost together with its witnesses is
//! detected by `log_end`.
//!
//! A *copy* of a directory (`origin`) may have been taken file by file while the log was written, as `tar` does it: see `copied`.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::coverage::{self, Mark};

use super::backup::file_set::{self, Belongings};
use super::backup::isolation::OwnFiles;
use super::backup::{self, Origin, partial_log};
use super::dir::meta::{NodeMeta, Rejoin};
use super::dir::quarantine::{is_aside, set_aside};
use super::dir::{read_exactly, read_front, remove_if_there, reserve, unused};
use super::memory::MemoryDisk;
use super::wal::log_end::{self, LogEnd};
use super::wal::reader::{EntryFacts, Span, SpanReader, Waymark};
use super::wal::record::{
    ALIGNMENT, HEADER_BYTES, Place, Prologue, SegmentHeader, decode_head, next_group,
};
use super::wal::segment::{Active, LogStore, SPARE, SegmentFacts, segment_name, segment_of};
use super::{Damage, Doing, LogConfig, StoreError, snapshot};
use crate::ports::{Disk, File};
use crate::types::{HardState, LogEntry, SnapshotMeta};

/// Written again at once, of what nothing says was durable.
const PIECE_BYTES: usize = 256 << 10;
/// How far it is at the least from one place that is remembered to the next.
const MARKED_EVERY_BYTES: u64 = 256 << 10;

/// What a data directory held.
#[derive(Debug, Default)]
pub struct Recovered {
    /// The node's identity; none if the directory was never used.
    pub meta: Option<NodeMeta>,
    /// Raft's hard state.
    pub hard_state: HardState,
    /// The newest good snapshot and its state, in chunks.
    pub snapshot: Option<(SnapshotMeta, Vec<Bytes>)>,
    /// Committed entries after the snapshot that are read when they are applied (`LogStore::entries`).
    pub span: Span,
    /// Entries after those, without gaps.
    pub entries: Vec<LogEntry>,
    /// What a person should know: a tail that was cut, a snapshot that was passed over.
    pub notes: Vec<String>,
}

/// Whose data a directory holds; none if it was never used. Changes nothing.
///
/// # Errors
/// See `StoreError`.
pub fn identity(disk: &impl Disk) -> Result<Option<NodeMeta>, StoreError> {
    let names = disk.list().doing(|| format!("list {}", disk.describe("")))?;
    Ok(NodeMeta::load(disk, &names)?.map(|(meta, _)| meta))
}

/// Opens a data directory.
///
/// # Errors
/// See `StoreError`. Nothing is changed on disk when it is found damaged, unless damage is to be set aside.
pub async fn open<D: Disk>(
    disk: D,
    config: LogConfig,
) -> Result<(LogStore<D>, Recovered), StoreError> {
    let described = disk.describe("");
    let disk = OwnFiles::of(disk).doing(|| format!("list {described}"))?;
    let names = disk.list().doing(|| format!("list {described}"))?;
    if unused::is_copy(&disk, &names)? {
        return open_unused(disk, config, &names).await;
    }
    let Some((meta, group_then)) = NodeMeta::load(&disk, &names)? else {
        unused::check(&disk, &names)?;
        return open_unused(disk, config, &names).await;
    };
    let why = match meta.rejoin {
        Rejoin::Due => Some("this node's log lacked what it had confirmed when it ended"),
        Rejoin::SettingAside => {
            Some("a damaged data directory was being set aside when this node ended")
        }
        Rejoin::Needless | Rejoin::UnderWay => None,
    };
    if let Some(why) = why {
        origin_of(&disk, &config, &meta, &names)?;
        return open_anew(disk, config, &meta, why.to_owned()).await;
    }
    match look(&disk, &config, &meta, group_then, &names) {
        Ok(found) => settle(disk, config, meta, &names, found).await,
        Err(error @ StoreError::Damaged { .. }) if config.damage == Damage::SetAside => {
            open_anew(disk, config, &meta, error.to_string()).await
        }
        Err(error) => Err(error),
    }
}

/// Whether a directory is a copy, if it may be one, and whole.
fn origin_of(
    disk: &impl Disk,
    config: &LogConfig,
    meta: &NodeMeta,
    names: &[String],
) -> Result<Origin, StoreError> {
    let origin = backup::look(disk, Some(meta.storage_id), names)?;
    backup::check(disk, origin, config.copies)?;
    file_set::check_whole(disk, names, origin)?;
    Ok(origin)
}

/// What a directory holds, before anything in it is changed.
pub(super) struct Found {
    pub(super) recovered: Recovered,
    scan: Scan,
    /// Files that were here before those of a copy.
    replaced: Vec<String>,
    /// The snapshots that are kept.
    kept: Vec<snapshot::Head>,
    new_base: Option<(u64, u64)>,
    unsure_from: u64,
    origin: Origin,
}

/// Reads all of a directory. An error says why no node may begin with it.
pub(super) fn look(
    disk: &impl Disk,
    config: &LogConfig,
    meta: &NodeMeta,
    group_then: u64,
    names: &[String],
) -> Result<Found, StoreError> {
    let end = LogEnd::read(disk, Some(meta.storage_id), names)?;
    let found = read_directory(disk, config, meta, (group_then, end), names);
    found.map_err(|error| log_end::name_missing_entries(disk, end, names, error))
}

fn read_directory(
    disk: &impl Disk,
    config: &LogConfig,
    meta: &NodeMeta,
    (group_then, end): (u64, Option<LogEnd>),
    names: &[String],
) -> Result<Found, StoreError> {
    let mut recovered = Recovered { meta: Some(meta.clone()), ..Recovered::default() };
    let origin = origin_of(disk, config, meta, names)?;
    let is_copy = origin == Origin::Copy;
    let Belongings { own: names, replaced } = if is_copy {
        file_set::tell_apart(disk, meta.storage_id, names)?
    } else {
        Belongings { own: names.to_vec(), replaced: Vec::new() }
    };
    let scans = scan_segments(disk, meta, &names, is_copy)?;
    let (snapshot, mut kept) =
        choose_snapshot(disk, meta, &names, &scans, config.holds_state, &mut recovered.notes)?;
    let index = snapshot.as_ref().map_or(0, |(meta, _)| meta.index);
    let term = snapshot.as_ref().map_or(0, |(meta, _)| meta.term);
    let mut scan = partial_log::latest(scans, (index, term));
    let reached = index.max(scan.reach);
    if let Some(beyond) = indexes(&names).find(|index| is_copy && *index > reached) {
        let why = format!("it can't be used, and without it the copy ends at entry {reached}");
        return Err(StoreError::damaged(disk.describe(&snapshot::name(beyond)), 0, why));
    }
    let unsure = scan.unwitnessed.iter().find(|(group, _)| *group > scan.witnessed);
    let unsure_from = unsure.map_or(scan.end, |(_, offset)| *offset);
    let new_base = entries_after(disk, &mut scan, index, term)?;
    if new_base {
        coverage::reached(Mark::InstallUnlogged);
    }
    // What a copy holds of a later moment says nothing of where its log was read to.
    for head in &mut kept {
        if file_set::is_adopted(disk, &snapshot::name(head.meta.index), head.birth)? {
            head.group = head.group.min(scan.group);
        }
    }
    let group_then = if is_copy { 0 } else { group_then };
    let group_then = kept.iter().map(|head| head.group).fold(group_then, u64::max);
    recovered.notes.extend(log_end::check(disk, end, &scan, group_then)?);
    let entries = std::mem::take(&mut scan.entries);
    if is_planted(Canary::VoteForgotten) {
        scan.hard_state.vote = 0;
    }
    recovered.hard_state = clamp(scan.hard_state, index, term, &entries);
    let (later, held) = entries.split_at(first_held(&entries, recovered.hard_state.commit, config));
    let span = |entries| Span::new(meta.storage_id, &scan.facts, &scan.marks, entries);
    recovered.span = span(later);
    for piece in SpanReader::new(disk, &span(held))? {
        recovered.entries.extend(piece?);
    }
    recovered.snapshot = snapshot;
    recovered.notes.extend(scan.note.take());
    if is_copy {
        recovered
            .notes
            .push(partial_log::told(entries.last().map_or(index, |last| last.index), &replaced));
    }
    let new_base = new_base.then_some((index, term));
    Ok(Found { recovered, scan, replaced, kept, new_base, unsure_from, origin })
}

/// Begins to use what was found: what is of no use any more goes, and the log can be written on.
async fn settle<D: Disk>(
    disk: OwnFiles<D>,
    config: LogConfig,
    meta: NodeMeta,
    names: &[String],
    found: Found,
) -> Result<(LogStore<D>, Recovered), StoreError> {
    let Found { recovered, mut scan, replaced, kept, new_base, unsure_from, origin } = found;
    let has_all = meta.rejoin == Rejoin::Needless;
    let mut store = LogStore::new(disk, config, meta);
    store.hard_state = recovered.hard_state;
    store.snapshots = kept;
    store.group = scan.group;
    store.opened_at = scan.group;
    store.segments = std::mem::take(&mut scan.facts).into();
    store.new_base = new_base;
    store.reach = scan.reach;
    // First what is of no use any more: on a full disk what follows may need its room.
    let leftover = |name: &&String| {
        name.as_bytes().ends_with(b".part")
            || *name == SPARE
            || has_all && is_aside(name)
            || file_set::is_replaced(name)
    };
    let leftovers = names.iter().filter(leftover).cloned();
    if names.iter().any(|name| name.as_bytes().ends_with(b".part")) {
        coverage::reached(Mark::PartRemoved);
    }
    if !scan.stale.is_empty() {
        coverage::reached(Mark::CompactionResumed);
    }
    for name in leftovers.chain(scan.stale.iter().map(|segment| segment_name(*segment))) {
        remove_if_there(&*store.disk, &name)?;
    }
    file_set::put_aside(&*store.disk, &replaced)?;
    if scan.erase {
        erase_behind(&store, scan.end).await?;
        scan.clean = true;
    }
    reopen_last(&mut store, unsure_from..scan.end, scan.clean).await?;
    store.create_end_file().await?; // before a copy becomes an original, whose record must not be ahead
    if origin != Origin::Original {
        let is_copy = origin == Origin::Copy;
        let mark = async || {
            let adopted = if is_copy { Some(file_set::adopt(&*store.disk).await?) } else { None };
            if is_copy {
                store.meta.save(&*store.disk, store.opened_at).await?;
            }
            backup::mark(&*store.disk, store.meta.storage_id).await.map(|()| adopted)
        };
        if let Some(newest) = reserve::spend(&*store.disk, mark).await? {
            file_set::forget_earlier(&*store.disk, names, &newest)?;
        }
    }
    Ok((store, recovered))
}

/// Sets a damaged directory aside, and begins the log anew.
async fn open_anew<D: Disk>(
    disk: OwnFiles<D>,
    config: LogConfig,
    meta: &NodeMeta,
    why: String,
) -> Result<(LogStore<D>, Recovered), StoreError> {
    coverage::reached(Mark::DamageSetAside);
    let meta = set_aside(&disk, meta).await?;
    let note = format!(
        "{why}. What is damaged is kept under names that begin with `damaged-` until this node has all its data back from the others; \
         until then it votes for nobody, so that nothing acknowledged can be lost"
    );
    let recovered =
        Recovered { meta: Some(meta.clone()), notes: vec![note], ..Recovered::default() };
    Ok((LogStore::new(disk, config, meta), recovered))
}

/// Opens a directory that no node has served from, as a new one.
async fn open_unused<D: Disk>(
    disk: OwnFiles<D>,
    config: LogConfig,
    names: &[String],
) -> Result<(LogStore<D>, Recovered), StoreError> {
    unused::clear(&disk, names).await?;
    Ok((LogStore::new(disk, config, NodeMeta::default()), Recovered::default()))
}

/// Those of the snapshots.
fn indexes(names: &[String]) -> impl Iterator<Item = u64> {
    names.iter().filter_map(|name| snapshot::index_of(name))
}

/// What the segments hold, in the order of their groups.
#[derive(Default)]
pub(super) struct Scan {
    pub(super) facts: Vec<SegmentFacts>,
    /// Segments that are of no use, as those before one that is missing.
    pub(super) stale: Vec<u64>,
    pub(super) entries: Vec<EntryFacts>,
    /// Now and then where a group stands.
    marks: Vec<Waymark>,
    hard_state: HardState,
    /// Whether there was a record at all, and so the hard state.
    pub(super) begun: bool,
    /// Last index of the log.
    pub(super) reach: u64,
    /// Last group found.
    pub(super) group: u64,
    /// Last group that a record, or the beginning of a segment, says was durable.
    witnessed: u64,
    /// The groups of the last segment behind it: number, and where it begins.
    unwitnessed: Vec<(u64, u64)>,
    /// Where the last segment's records end, and whether only zeroes follow.
    pub(super) end: u64,
    clean: bool,
    /// Whether what stands behind is of a copy that holds a later record without an earlier one, or without what it follows.
    erase: bool,
    /// Where in a copy other bytes than a gap stand in the place of the next group.
    odd_at: Option<u64>,
    /// Index and term of the installed snapshot on which it follows by its own word.
    pub(super) base: Option<(u64, u64)>,
    note: Option<String>,
}

/// One stretch without gaps; of a copy all there are.
fn scan_segments(
    disk: &impl Disk,
    meta: &NodeMeta,
    names: &[String],
    is_copy: bool,
) -> Result<Vec<Scan>, StoreError> {
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| segment_of(name)).collect();
    numbers.sort_unstable();
    // Segments that a snapshot has made needless are removed together; a crash may keep any of them. What is needed and not there
    // shows in the reach of the first one that is used.
    let gap =
        numbers.windows(2).rposition(|pair| pair.first().map(|n| n + 1) != pair.get(1).copied());
    let used = numbers.split_off(gap.filter(|_| !is_copy).map_or(0, |at| at + 1));
    let mut scan = Scan { stale: numbers, ..Scan::default() };
    let Some(first) = used.first().copied() else {
        let why = "all segments of the log (the files log-…) are missing";
        return Err(StoreError::damaged(disk.describe(&segment_name(1)), 0, why));
    };
    // Entries behind an installed snapshot follow on any later one as well.
    let lacks = |index| is_copy && indexes(names).all(|known| known < index);
    let mut scans = Vec::new();
    for segment in used {
        let name = segment_name(segment);
        let damaged = |offset, why: &str| StoreError::damaged(disk.describe(&name), offset, why);
        let (header, bytes) = read_segment(disk, meta.storage_id, segment)?;
        let before = scan.facts.last().map(|facts| facts.segment);
        let follows = header.first_group == scan.group + 1 && !(is_copy && scan.erase);
        if before.is_some_and(|before| before + 1 != segment || !follows) {
            if !is_copy || before == Some(segment - 1) && scan.odd_at.is_some() {
                let why = format!("groups up to {} are missing here", header.first_group - 1);
                let previous = disk.describe(&segment_name(segment - 1));
                return Err(StoreError::damaged(previous, scan.end, why));
            }
            scans.push(std::mem::take(&mut scan));
        }
        scan.group = header.first_group - 1;
        scan.witnessed = scan.group;
        scan.unwitnessed.clear();
        let place = Place { storage_id: meta.storage_id, segment };
        let scanned = scan_segment(&mut scan, &bytes, place, &lacks);
        scanned.map_err(|(offset, why)| damaged(offset, why))?;
        judge_tail(disk, &mut scan, &bytes, place, is_copy)?;
    }
    scans.push(scan);
    if first != 1 && scans.iter().all(|scan| !scan.begun) {
        let why = "it is missing, and with it the hard state";
        return Err(StoreError::damaged(disk.describe(&segment_name(first - 1)), 0, why));
    }
    Ok(scans)
}

/// A segment of this directory. What it claims is checked before memory is taken for it.
pub(super) fn read_segment(
    disk: &impl Disk,
    storage_id: u128,
    segment: u64,
) -> Result<(SegmentHeader, Bytes), StoreError> {
    let name = segment_name(segment);
    let damaged = |why: &str| StoreError::damaged(disk.describe(&name), 0, why);
    let front = read_front(disk, &name, HEADER_BYTES)?;
    let header = SegmentHeader::decode(&front).filter(|header| header.first_group > 0);
    let header = header.ok_or_else(|| damaged("its header does not match its checksum"))?;
    if header.storage_id != storage_id || header.segment != segment {
        return Err(damaged(
            "it belongs to another data directory, or to another place in this one",
        ));
    }
    Ok((header, Bytes::from(read_exactly(disk, &name, header.bytes)?)))
}

/// Reads the records of one segment up to the first that is missing or invalid, or follows on a snapshot that a copy lacks. An error says
/// where what is wrong.
pub(super) fn scan_segment(
    scan: &mut Scan,
    bytes: &Bytes,
    place: Place,
    lacks: &impl Fn(u64) -> bool,
) -> Result<(), (u64, &'static str)> {
    let mut offset = HEADER_BYTES as usize;
    let first_group = scan.group.wrapping_add(1);
    let mut facts = SegmentFacts { segment: place.segment, last_index: 0, first_group };
    while let Some((at, group)) = next_group(bytes, offset, place, scan.group.wrapping_add(1)) {
        offset = at;
        let Prologue { hard_state, base, reach } = group.prologue;
        if base.is_some_and(|(index, _)| lacks(index)) {
            scan.erase = true;
            break;
        }
        if group.number == first_group && (reach.is_none() || hard_state.is_none()) {
            return Err((offset as u64, "its first record lacks the hard state"));
        }
        match reach {
            Some(reach) if !scan.begun => scan.reach = reach,
            Some(reach) if reach != scan.reach => {
                return Err((offset as u64, "entries before this record are missing"));
            }
            _ => {}
        }
        scan.hard_state = hard_state.unwrap_or(scan.hard_state);
        if let Some((index, _)) = base {
            scan.entries.clear();
            scan.reach = index;
            scan.base = base;
        }
        let near = scan.marks.last().is_some_and(|mark| {
            mark.segment == place.segment && mark.offset + MARKED_EVERY_BYTES > offset as u64
        });
        if let Some(first) = group.entries.first().filter(|_| !near) {
            let (segment, group) = (place.segment, group.number);
            scan.marks.push(Waymark { segment, group, offset: offset as u64, index: first.index });
        }
        for entry in group.entries {
            facts.last_index = facts.last_index.max(entry.index);
            if entry.index == 0 || entry.index - 1 > scan.reach {
                return Err((offset as u64, "the entries before this record's are missing"));
            }
            scan.reach = entry.index;
            append(&mut scan.entries, EntryFacts::of(&entry));
        }
        scan.begun = true;
        scan.group = group.number;
        scan.witnessed = scan.witnessed.max(group.synced);
        scan.unwitnessed.push((group.number, offset as u64));
        offset += group.bytes;
    }
    scan.end = offset as u64;
    scan.facts.push(facts);
    Ok(())
}

/// An entry at an index that is there already replaces it and all behind it.
fn append(entries: &mut Vec<EntryFacts>, entry: EntryFacts) {
    let kept = entries.first().map_or(0, |first| entry.index.saturating_sub(first.index));
    entries.truncate(kept as usize);
    entries.push(entry);
}

/// What stands behind the last record of a segment: nothing, a torn write, or damage? The segment's records bear witness,
/// and for one that is not the last so does the next one's first group.
pub(super) fn judge_tail(
    disk: &impl Disk,
    scan: &mut Scan,
    bytes: &Bytes,
    place: Place,
    is_copy: bool,
) -> Result<(), StoreError> {
    let rest = bytes.slice((scan.end as usize).min(bytes.len())..);
    scan.clean = rest.iter().all(|byte| *byte == 0);
    scan.note = None;
    if scan.clean || scan.erase {
        return Ok(());
    }
    let is_odd = is_copy && !partial_log::is_gap(&rest, scan.end as usize, place);
    scan.odd_at = is_odd.then_some(scan.end);
    let missing = scan.group.saturating_add(1);
    let name = disk.describe(&segment_name(place.segment));
    for later in (0..rest.len()).step_by(ALIGNMENT).filter_map(|at| rest.get(at..)) {
        let witness = decode_head(later, place).filter(|head| head.synced >= missing);
        if witness.is_some() && !is_planted(Canary::DamageTakenForEnd) {
            if is_copy && !is_odd {
                scan.erase = true;
                return Ok(());
            }
            let why = format!("group {missing} was durable and can't be read any more");
            return Err(StoreError::damaged(name, scan.end, why));
        }
    }
    coverage::reached(Mark::TornTailCut);
    scan.note = Some(format!(
        "{name}: a write that was under way at the end was cut off at byte {}; it had not been acknowledged as durable",
        scan.end
    ));
    Ok(())
}

type Chosen = (Option<(SnapshotMeta, Vec<Bytes>)>, Vec<snapshot::Head>);

/// The newest snapshot that is whole. An older one serves if the log reaches back to it, which `entries_after` checks.
fn choose_snapshot(
    disk: &impl Disk,
    meta: &NodeMeta,
    names: &[String],
    scans: &[Scan],
    holds_state: bool,
    notes: &mut Vec<String>,
) -> Result<Chosen, StoreError> {
    let mut indexes: Vec<u64> = indexes(names).collect();
    indexes.sort_unstable();
    let mut first_error = None;
    let mut chosen = None;
    while let Some(index) = indexes.pop() {
        match snapshot::load(disk, meta.storage_id, index, holds_state) {
            Ok(loaded) => {
                chosen = Some(loaded);
                break;
            }
            Err(error) => {
                coverage::reached(Mark::SnapshotPassedOver);
                notes.push(format!("passed over a snapshot: {error}"));
                first_error = first_error.or(Some(error));
            }
        }
    }
    let index = chosen.as_ref().map_or(0, |(head, _)| head.meta.index);
    if let Some(error) = first_error
        && !scans.iter().any(|scan| scan.reaches_back(index))
    {
        return Err(error);
    }
    let older = indexes.iter().map(|old| snapshot::load_head(disk, meta.storage_id, *old));
    let mut kept: Vec<snapshot::Head> = older.filter_map(Result::ok).collect();
    kept.extend(chosen.as_ref().map(|(head, _)| head.clone()));
    Ok((chosen.map(|(head, chunks)| (head.meta, chunks)), kept))
}

impl Scan {
    /// One that begins with this group.
    pub(super) fn from_group(group: u64) -> Self {
        Self { group: group.saturating_sub(1), ..Self::default() }
    }

    /// Whether a state at `index` and the entries found make the whole log.
    pub(super) fn reaches_back(&self, index: u64) -> bool {
        self.entries.first().map_or(self.reach <= index, |first| first.index - 1 <= index)
    }
}

/// Leaves the entries behind the snapshot; they must begin right there. Answers whether the log has to be told about the
/// snapshot: it was installed, and the crash came before a record said so.
fn entries_after(
    disk: &impl Disk,
    scan: &mut Scan,
    index: u64,
    term: u64,
) -> Result<bool, StoreError> {
    if !scan.reaches_back(index) {
        let first = scan.facts.first().map_or(0, |facts| facts.segment);
        let why = format!(
            "the log reaches to index {}, but what begins here does not follow a snapshot or entry at index {index}: a snapshot or a segment before it is missing",
            scan.reach
        );
        return Err(StoreError::damaged(disk.describe(&segment_name(first)), HEADER_BYTES, why));
    }
    let next = scan.entries.iter().find(|entry| entry.index >= index);
    let contradicted = next.is_some_and(|entry| {
        // Terms never fall along a log. In a copy the snapshot's own entry may be missing.
        if entry.index == index { entry.term != term } else { entry.term < term }
    });
    if contradicted {
        scan.entries.clear(); // they were never committed
    }
    let covered = scan.entries.partition_point(|entry| entry.index <= index);
    scan.entries.drain(..covered);
    Ok(contradicted || scan.reach < index)
}

/// A crash between an install and its hard state leaves that behind the snapshot. Its term is behind only if no term had been entered
/// durably for the install, which raft does before it takes a leader's snapshot; no vote was given in that term then.
fn clamp(mut hard_state: HardState, index: u64, term: u64, entries: &[EntryFacts]) -> HardState {
    let last_term = entries.last().map_or(term, |entry| entry.term);
    if hard_state.term < last_term {
        hard_state = HardState { term: last_term, vote: 0, commit: hard_state.commit };
    }
    let last_index = entries.last().map_or(index, |entry| entry.index);
    hard_state.commit = hard_state.commit.clamp(index, last_index);
    hard_state
}

/// How many entries are not kept in memory. What may still be replaced is kept, and from the first change of members on all: raft has to be
/// told of it. Those that say nothing are kept if there are no others: a state at which nothing was said knows no cluster yet.
fn first_held(entries: &[EntryFacts], commit: u64, config: &LogConfig) -> usize {
    let mut bytes = 0;
    let held = entries.iter().rev().take_while(|entry| {
        bytes += u64::from(entry.bytes) + size_of::<LogEntry>() as u64;
        entry.index > commit || bytes <= config.held_bytes
    });
    let later = entries.len() - held.count();
    let later = entries.iter().take(later).position(|entry| entry.is_change).unwrap_or(later);
    if entries.iter().take(later).any(|entry| entry.bytes > 0) { later } else { 0 }
}

/// Makes zeroes of what stands behind the end of the last segment.
async fn erase_behind<D: Disk>(store: &LogStore<D>, end: u64) -> Result<(), StoreError> {
    let Some(facts) = store.segments.back() else { return Ok(()) };
    let name = segment_name(facts.segment);
    let doing = || format!("write {}", store.disk.describe(&name));
    let mut file = store.disk.open(&name).doing(doing)?;
    let (zeroes, bytes) = (vec![0; PIECE_BYTES], file.len().doing(doing)?);
    let mut at = end;
    while at < bytes {
        let piece = zeroes.get(..(bytes - at).min(PIECE_BYTES as u64) as usize).unwrap_or(&zeroes);
        file.write_at(piece, at).doing(doing)?;
        at += piece.len() as u64;
    }
    file.sync().await.doing(doing)
}

/// Goes on in the last segment if only zeroes follow; else the next write begins a new one, and what stands behind
/// the cut can never be taken for valid. What nothing says was durable is written again and synced: it may have come from the
/// page cache, and if a sync of the process before failed, the system takes those pages for written and never writes them.
async fn reopen_last<D: Disk>(
    store: &mut LogStore<D>,
    unsure: Range<u64>,
    clean: bool,
) -> Result<(), StoreError> {
    store.disk.sync_directory().await.doing(|| "sync the data directory".to_owned())?;
    let Some(facts) = store.segments.back() else { return Ok(()) };
    let name = segment_name(facts.segment);
    let doing = || format!("open {}", store.disk.describe(&name));
    let mut file = store.disk.open(&name).doing(doing)?;
    let mut piece = vec![0; PIECE_BYTES];
    if !unsure.is_empty() {
        coverage::reached(Mark::UnsureRewritten);
    }
    let mut at = unsure.start;
    while at < unsure.end {
        let wanted = (unsure.end - at).min(PIECE_BYTES as u64) as usize;
        let read = file.read_at(&mut piece[..wanted], at).doing(doing)?;
        let Some(bytes) = piece.get(..read).filter(|bytes| !bytes.is_empty()) else { break };
        file.write_at(bytes, at).doing(doing)?;
        at += read as u64;
    }
    file.sync().await.doing(doing)?;
    store.synced = store.group;
    if clean {
        let bytes = file.len().doing(doing)?;
        store.active = Some(Active { file, offset: unsure.end, bytes });
    }
    Ok(())
}

/// Feeds arbitrary files to recovery, for fuzzing; answers the entries it would go on with.
pub fn recover_from_bytes(files: BTreeMap<String, Vec<u8>>) -> Result<Recovered, StoreError> {
    let disk = MemoryDisk::with_files(files);
    super::memory::at_once(open(disk, LogConfig::default())).map(|(_, recovered)| recovered)
}

/// The files of a log that holds these entries, each synced by itself, for fuzzing and tests.
pub fn example(
    meta: NodeMeta,
    config: LogConfig,
    entries: impl Iterator<Item = LogEntry>,
) -> BTreeMap<String, Vec<u8>> {
    let disk = MemoryDisk::default();
    let written = super::memory::at_once(async {
        let (mut store, _) = open(disk.clone(), config).await?;
        store.save_meta(meta).await?;
        for entry in entries {
            let hard_state = Some(HardState { term: entry.term, vote: 1, commit: entry.index - 1 });
            let group = store.write_group(hard_state, &[entry]).await;
            group.map_err(|_| StoreError::damaged(String::new(), 0, "no room"))?;
            store.sync().await?;
        }
        Ok::<(), StoreError>(())
    });
    written.expect("a disk in memory takes everything");
    disk.files()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::Membership;
    use crate::storage::example;
    use crate::storage::wal::record::SECTOR_BYTES;

    /// The files of a log of thirty entries in small segments, with a snapshot of entry 20 beside it.
    fn files() -> BTreeMap<String, Vec<u8>> {
        let entry = |index| LogEntry { index, term: 1, kind: 0, payload: vec![7; 40].into() };
        let meta = NodeMeta { node_id: 1, storage_id: 5, incarnation: 1, ..NodeMeta::default() };
        let config = LogConfig { segment_bytes: 512, ..LogConfig::default() };
        let disk = MemoryDisk::with_files(example(meta, config, (1..=30).map(entry)));
        let state = b"state";
        let (bytes, checksum) = (state.len() as u64, crc32fast::hash(state));
        let membership = Membership::of_voters(&[1]);
        let meta = SnapshotMeta { index: 20, term: 1, membership, bytes, checksum };
        let head = snapshot::Head { meta, group: 20, birth: 0 };
        let mut file = snapshot::create(&disk, "part").expect("it is new");
        file.write_at(state, snapshot::head_bytes(&head.meta)).expect("there is room");
        let written = snapshot::finish(&disk, 5, &head, file, "part");
        super::super::memory::at_once(written).expect("it is written");
        disk.files()
    }

    /// A vote, and what says that it was durable, are not in one sector: if that of the vote is lost, it is missed. Found by seed 13888 of
    /// the swarm at 712606a, where the node voted again in that term.
    #[test]
    fn a_lost_sector_is_missed() {
        let meta = NodeMeta { node_id: 1, storage_id: 5, incarnation: 1, ..NodeMeta::default() };
        let vote = HardState { term: 2, vote: 3, commit: 0 };
        let disk = MemoryDisk::default();
        let entry = LogEntry { index: 1, term: 2, kind: 0, payload: Bytes::from_static(b"first") };
        let written = super::super::memory::at_once(async {
            let (mut store, _) = open(disk.clone(), LogConfig::default()).await?;
            store.save_meta(meta).await?;
            let no_room = |_| StoreError::damaged(String::new(), 0, "no room");
            store.write_group(Some(vote), &[]).await.map_err(no_room)?;
            store.sync().await?;
            store.write_seal().await.map_err(no_room)?;
            store.sync().await?;
            let sealed = disk.files();
            store.write_group(None, &[entry]).await.map_err(no_room)?;
            store.sync().await?;
            Ok::<_, StoreError>((sealed, disk.files()))
        });
        let (sealed, gone_on) = written.expect("a disk in memory takes everything");
        for (mut files, entries) in [(sealed, 0), (gone_on, 1)] {
            let recovered = recover_from_bytes(files.clone()).expect("it is whole");
            assert_eq!((recovered.hard_state.vote, recovered.entries.len()), (3, entries));
            assert_eq!(recovered.notes, [""; 0], "nothing was cut off");
            let log = files.get_mut("log-0000000000000001").expect("it is there");
            let header = HEADER_BYTES as usize;
            log[header..SECTOR_BYTES as usize].fill(0);
            assert!(matches!(recover_from_bytes(files), Err(StoreError::Damaged { .. })));
        }
    }

    /// A power cut inside compaction may keep any of the segments that were being deleted. They are not needed: the log
    /// opens all the same. One that is needed is missed.
    #[test]
    fn segments_of_an_interrupted_compaction_are_not_needed() {
        let whole = files();
        let segments: Vec<String> =
            whole.keys().filter(|name| segment_of(name).is_some()).cloned().collect();
        assert!(segments.len() > 6);
        let without = |gone: &[&String]| {
            let mut files = whole.clone();
            gone.iter().for_each(|name| drop(files.remove(*name)));
            recover_from_bytes(files)
        };
        for kept in [[0, 2], [1, 3], [0, 3]] {
            let gone: Vec<&String> =
                (0..4).filter(|at| !kept.contains(at)).map(|at| &segments[at]).collect();
            let recovered = without(&gone).expect("what is needed is there");
            let indexes: Vec<u64> = recovered.entries.iter().map(|entry| entry.index).collect();
            assert_eq!(indexes, (21..=30).collect::<Vec<_>>());
            assert_eq!(recovered.hard_state.term, 1);
        }
        let needed = &segments[segments.len() - 2];
        assert!(matches!(without(&[needed]), Err(StoreError::Damaged { .. })));
    }
}
