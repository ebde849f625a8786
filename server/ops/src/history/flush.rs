//! Finds a flush, and rebuilds the state before it with as few replays as possible.
//!
//! Only a replay can tell for sure whether a request has flushed anything. The node's records and
//! the names of the logged commands rule out most entries without one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{ControlFlow, RangeInclusive};

use steadfast_core::entry::{self, BatchPart, Call, Op, Request, RequestBody};
use steadfast_core::machine::Sink;
use steadfast_core::state::State;
use steadfast_replication::types::{DatabaseSet, LastFlushes, LogEntry, RecordedDigests};

use super::{History, HistoryError, PastState, Point, Position, Replay};

/// Returns the set of one database, or of all for `None`.
fn set_of(db: Option<usize>) -> DatabaseSet {
    db.map_or(DatabaseSet::ALL, |db| DatabaseSet::from_iter([db]))
}

/// What a command may flush, based on its name.
#[derive(Clone, Copy)]
enum CallKind {
    /// FLUSHDB of this database, or FLUSHALL.
    Flush(Option<usize>),
    /// A command that runs other commands.
    Indirect,
    Other,
}

impl CallKind {
    fn of<'a>(call: &Call<'a>, argv: &mut Vec<&'a [u8]>) -> Self {
        argv.clear();
        call.argv_into(argv);
        let is =
            |name: &str| argv.first().is_some_and(|it| it.eq_ignore_ascii_case(name.as_bytes()));
        if is("FLUSHALL") {
            Self::Flush(None)
        } else if is("FLUSHDB") {
            Self::Flush(Some(call.db.into()))
        } else if ["EVAL", "EVALSHA", "FCALL", "FENCED"].into_iter().any(is) {
            Self::Indirect
        } else {
            Self::Other
        }
    }
}

/// Returns whether a request is FLUSHALL or FLUSHDB, or a transaction with one of them.
pub fn has_flush_command(request: &Request<'_>) -> bool {
    let is_flush =
        |call: &Call<'_>| matches!(CallKind::of(call, &mut Vec::new()), CallKind::Flush(_));
    match &request.body {
        RequestBody::Transaction(transaction) => transaction.calls().any(|call| is_flush(&call)),
        body => matches!(body, RequestBody::Command(call) if is_flush(call)),
    }
}

/// The entries that may have flushed a database.
#[derive(Default)]
pub(super) struct FlushCandidates {
    /// The entries that have a flush command, or that the node has recorded as flushes.
    named: BTreeMap<u64, DatabaseSet>,
    /// The entries whose only flush command is a request of its own.
    plain: BTreeSet<u64>,
    /// The entries that may have flushed indirectly, and are too new for the node's records.
    unrecorded: VecDeque<u64>,
    recorded: LastFlushes,
    is_end_damaged: bool,
}

impl FlushCandidates {
    pub(super) fn add_entry(&mut self, entry: &LogEntry) {
        let Ok((_, ops)) = entry::decode_entry(entry.state_machine_payload()) else { return };
        let (mut argv, mut is_indirect, mut flushes) = (Vec::new(), false, Vec::new());
        for op in ops.map_while(Result::ok) {
            let Op::Proposal(proposal) = op else { continue };
            if proposal.part != BatchPart::Whole {
                is_indirect = true;
                continue;
            }
            let mut add = |call, is_plain| match CallKind::of(&call, &mut argv) {
                CallKind::Flush(db) => flushes.push((db, is_plain)),
                CallKind::Indirect => is_indirect = true,
                CallKind::Other => {}
            };
            for request in entry::decode_batch(proposal.bytes).map_while(Result::ok) {
                match request.body {
                    RequestBody::Command(call) => add(call, true),
                    RequestBody::Transaction(calls) => calls.calls().for_each(|it| add(it, false)),
                    RequestBody::Unblock { .. } | RequestBody::Control(_) => {}
                }
            }
        }
        self.unrecorded.extend(is_indirect.then_some(entry.index));
        self.plain.extend(matches!(flushes[..], [(_, true)]).then_some(entry.index));
        for (db, _) in flushes {
            self.named.entry(entry.index).or_default().add(set_of(db));
        }
    }

    pub(super) fn add_record(&mut self, digests: RecordedDigests) {
        for digest in digests.state.iter().chain(&digests.flush) {
            self.unrecorded.drain(..self.unrecorded.partition_point(|it| *it <= digest.index));
        }
        if let Some(recorded) = digests.last_flushes {
            for (index, databases) in recorded.iter() {
                self.named.entry(index).or_default().add(databases);
            }
            self.recorded = recorded;
        }
    }

    /// Records that the end of the log is lost, so that any flush may have followed.
    pub(super) const fn set_end_damaged(&mut self) {
        self.is_end_damaged = true;
    }

    /// Assumes that no script after entry `index` has flushed, unless the node has recorded that.
    pub(super) fn trust_records_after(&mut self, index: u64) {
        self.unrecorded.retain(|it| *it <= index);
    }

    fn all(&self, db: Option<usize>) -> BTreeSet<u64> {
        let named = self.named.iter().filter(|(_, databases)| databases.intersects(set_of(db)));
        named.map(|(index, _)| index).chain(&self.unrecorded).copied().collect()
    }
}

/// A request that has flushed keys.
struct Flush {
    position: Position,
    /// See [`PastState::flushed_databases`].
    databases: Vec<usize>,
    /// The databases that only other requests of the same entry have flushed.
    others: Vec<usize>,
    /// The last index at which the replay matched a digest.
    verified: u64,
}

/// A sink that finds the last request of an entry that is the first to flush a selected database.
struct FlushFinder {
    db: Option<usize>,
    started: u64,
    /// The databases that the entry has flushed so far, in that order.
    flushed: Vec<usize>,
    flushall_count: u64,
    /// The number of requests before the flush, and its databases.
    found: Option<(u64, BTreeSet<usize>)>,
}

impl Sink for FlushFinder {
    fn should_skip(&mut self, _request: &Request<'_>, _state: &State) -> bool {
        self.started += 1;
        false
    }

    fn request_finished(&mut self, state: &State) {
        let stats = state.stats();
        let is_all = std::mem::replace(&mut self.flushall_count, stats.flushes()) < stats.flushes();
        let new: Vec<usize> = stats.flushed_databases().skip(self.flushed.len()).collect();
        if new.iter().any(|db| self.db.is_none_or(|it| it == *db) && !self.flushed.contains(db)) {
            let all = (0..state.settings().databases()).filter(|_| is_all);
            self.found = Some((self.started - 1, all.chain(new.iter().copied()).collect()));
        }
        self.flushed.extend(new);
    }
}

/// Gets the state before a flush. After `Break`, the flush and the rest of its entry are skipped.
pub type AtFlush<'a> = &'a mut dyn FnMut(&State) -> ControlFlow<()>;

/// A sink that offers each request to a function, with the number of earlier ones, until that decides
/// whether the rest of the entry is applied.
struct UntilFlush<F> {
    decide: F,
    requests: u64,
    decision: Option<ControlFlow<()>>,
}

impl<F: FnMut(u64, &Request<'_>, &State) -> Option<ControlFlow<()>>> Sink for UntilFlush<F> {
    fn should_skip(&mut self, request: &Request<'_>, state: &State) -> bool {
        if self.decision.is_none() {
            self.decision = (self.decide)(self.requests, request, state);
            self.requests += u64::from(self.decision.is_none());
        }
        self.decision.is_some_and(|it| it.is_break())
    }
}

/// Returns the databases of a flush command, if it removes keys of `db` and if the node has recorded
/// exactly those keys.
fn proven_databases(
    state: &State,
    target: Option<usize>,
    db: Option<usize>,
    recorded: u128,
) -> Option<Vec<usize>> {
    let flushed = || state.databases_in_use().filter(|it| target.is_none_or(|db| db == *it));
    let digest = flushed().map(|it| state.database_digest(it)).fold(0, u128::wrapping_add);
    let is_selected = flushed().any(|it| db.is_none_or(|db| db == it) && state.holds_data(it));
    let databases = target.map_or_else(|| 0..state.settings().databases(), |db| db..db + 1);
    (recorded == digest && is_selected).then(|| databases.collect())
}

impl History<'_> {
    /// Returns the entries that must be replayed to see every flush of `db`, or of any database.
    /// Each part begins right after a snapshot. The oldest part comes first.
    pub fn parts_with_flushes(&self, db: Option<usize>) -> Vec<RangeInclusive<u64>> {
        let ends: BTreeMap<u64, u64> = (self.flushes.all(db).into_iter())
            .filter_map(|index| Some((self.base_before(index)?, index)))
            .collect();
        ends.into_iter().map(|(base, end)| base + 1..=end).collect()
    }

    /// Returns the latest start of a replay that can apply the entry at `index`.
    fn base_before(&self, index: u64) -> Option<u64> {
        let range = self.ranges.iter().find(|it| it.first < index && index <= it.last)?;
        range.bases.iter().copied().rfind(|base| *base < index)
    }

    /// Returns the index of the last flush of `db`, or of any database, that the node has recorded
    /// before `position`.
    pub fn earlier_flush(&self, position: Position, db: Option<usize>) -> Option<u64> {
        let candidates = self.flushes.all(db);
        let mut earlier = self.context.digests.flushes_in(0..=position.index);
        earlier.rfind(|index| candidates.contains(index) && self.base_before(*index).is_some())
    }

    /// Replays up to the end of the entry with a flush of `db`, or of any database: the flush in entry
    /// `index`, or else the last one. The replay has recorded the writes of that entry.
    ///
    /// # Errors
    /// Fails if the history lacks the state before that flush, or if the replay differs from a digest.
    pub fn replay_to_flush(
        &self,
        index: Option<u64>,
        db: Option<usize>,
        at_flush: AtFlush<'_>,
    ) -> Result<PastState<Replay<'_>>, HistoryError> {
        if let Some(index) = index {
            self.base_before(index).ok_or_else(|| self.unreachable(Point::BeforeFlushAt(index)))?;
            let past = self.replay_to_last_flush(index..=index, db, at_flush)?;
            return past.ok_or(HistoryError::NotAFlush { db, index });
        }
        for part in self.parts_with_flushes(db).into_iter().rev() {
            let Some(past) = self.replay_to_last_flush(part, db, at_flush)? else { continue };
            let (index, flushes) = (past.position.index + 1, &self.flushes);
            if flushes.is_end_damaged || flushes.recorded.latest_possible(set_of(db)) > index {
                return Err(HistoryError::LaterFlush(index));
            }
            return Ok(past);
        }
        Err(HistoryError::NoFlush { db, ranges: self.ranges.clone() })
    }

    fn replay_to_last_flush(
        &self,
        part: RangeInclusive<u64>,
        db: Option<usize>,
        at_flush: AtFlush<'_>,
    ) -> Result<Option<PastState<Replay<'_>>>, HistoryError> {
        if let Some(past) = self.replay_to_plain_flush(*part.end(), db, at_flush)? {
            return Ok(Some(past));
        }
        let Some(Flush { position, databases, others, verified }) = self.find_flush(part, db)?
        else {
            return Ok(None);
        };
        let (replay, _) = self.replay_entry(position.index + 1, |requests, _, state| {
            (Some(requests) == position.requests).then(|| at_flush(state))
        })?;
        let mut past = PastState::new(replay, position, verified);
        (past.flushed_databases, past.also_flushed) = (Some(databases), others);
        Ok(Some(past))
    }

    /// Handles the usual case with one replay. The recorded digest proves that the flush command at
    /// `index` has removed exactly the replayed keys. Returns `None` if there is no such proof.
    fn replay_to_plain_flush(
        &self,
        index: u64,
        db: Option<usize>,
        at_flush: AtFlush<'_>,
    ) -> Result<Option<PastState<Replay<'_>>>, HistoryError> {
        let recorded = self.context.digests.flushed_at(index);
        let Some(recorded) = recorded.filter(|_| self.flushes.plain.contains(&index)) else {
            return Ok(None);
        };
        let mut databases = None;
        let (replay, requests) = self.replay_entry(index, |_, request, state| {
            let RequestBody::Command(call) = &request.body else { return None };
            let CallKind::Flush(target) = CallKind::of(call, &mut Vec::new()) else { return None };
            databases = proven_databases(state, target, db, recorded);
            Some(if databases.is_some() { at_flush(state) } else { ControlFlow::Break(()) })
        })?;
        let position = Position { index: index - 1, requests: Some(requests) };
        let mut past = PastState::new(replay, position, index);
        past.flushed_databases = databases;
        Ok(Some(past).filter(|it| it.flushed_databases.is_some()))
    }

    /// Replays up to entry `index`, which gets an [`UntilFlush`]. Returns its count of requests too.
    fn replay_entry(
        &self,
        index: u64,
        decide: impl FnMut(u64, &Request<'_>, &State) -> Option<ControlFlow<()>>,
    ) -> Result<(Replay<'_>, u64), HistoryError> {
        let mut replay = self.replay_from(index - 1)?;
        replay.run_to(index - 1)?;
        replay.take_writes();
        let mut sink = UntilFlush { decide, requests: 0, decision: None };
        replay.apply_next(&mut sink)?;
        Ok((replay, sink.requests))
    }

    /// Replays the entries in `part`, and returns their last flush of `db`, or of any database.
    fn find_flush(
        &self,
        part: RangeInclusive<u64>,
        db: Option<usize>,
    ) -> Result<Option<Flush>, HistoryError> {
        let (mut replay, mut last) = (self.replay_from(part.start() - 1)?, None);
        replay.expect_end(*part.end());
        replay.run_to(part.start() - 1)?;
        for index in part {
            let flushall_count = replay.machine().stats().flushes();
            let mut finder =
                FlushFinder { db, started: 0, flushed: Vec::new(), flushall_count, found: None };
            replay.step(&mut finder)?;
            if let Some((requests, databases)) = finder.found {
                let others = &BTreeSet::from_iter(finder.flushed) - &databases;
                last = Some(Flush {
                    position: Position { index: index - 1, requests: Some(requests) },
                    databases: databases.into_iter().collect(),
                    others: others.into_iter().collect(),
                    verified: replay.verified_index(),
                });
            }
        }
        Ok(last)
    }
}
