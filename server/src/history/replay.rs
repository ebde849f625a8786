//! Replays the history and compares the result with what the node had: the digest in each snapshot
//! that the replay passes, and each digest in the log. A digest covers the semantics level.

use std::collections::BTreeMap;

use steadfast_core::entry::{DIGEST_VERSION, Request};
use steadfast_core::machine::{Outcome, Sink, StateMachine};
use steadfast_core::snapshot::{END_SECTION_BYTES, SnapshotDecoder, recorded_digest};
use steadfast_replication::storage::{HistorySnapshot, StoreError};
use steadfast_replication::types::{LogEntry, RecordedDigest};

use super::{History, HistoryError, Position, Progress, format_time};
use crate::replica::lazy_free::KEYS_PER_STEP;
use crate::replica::sandbox::LuaSandbox;

const CHUNK_BYTES: usize = 256 << 10;

/// A sink for state changes that have no client to notify.
pub struct NoClients;

impl Sink for NoClients {
    fn is_local_gateway(&self, _node: u64, _incarnation: u64) -> bool {
        false
    }

    fn reply(&mut self, _sequence: u64, _position: u32, _outcome: Outcome<'_>) {}

    fn proposal_applied(&mut self, _sequence: u64) {}
}

/// A sink that skips the requests of an entry after the first few.
struct FirstRequests(u64);

impl Sink for FirstRequests {
    fn is_local_gateway(&self, _node: u64, _incarnation: u64) -> bool {
        false
    }

    fn should_skip(&mut self, _request: &Request<'_>) -> bool {
        self.0.checked_sub(1).map(|rest| self.0 = rest).is_none()
    }

    fn reply(&mut self, _sequence: u64, _position: u32, _outcome: Outcome<'_>) {}

    fn proposal_applied(&mut self, _sequence: u64) {}
}

/// A state that has been rebuilt.
pub struct PastState {
    /// The state.
    pub machine: StateMachine,
    /// The position of the state in the log.
    pub position: Position,
    /// The last index at which the replay matched a digest. It may be later than the state.
    verified: u64,
}

impl PastState {
    /// Tells the operator which state this is, and how far it has been checked.
    pub fn describe(&self) -> String {
        let (index, verified) = (self.position.index, self.verified);
        let time = format_time(self.machine.last_stamp().wall_ms());
        let check = if verified >= index {
            format!("the replay matches the node's digests up to entry {verified}")
        } else {
            format!(
                "entries {} to {index} are not checked, because the node recorded no later digest. \
                 The result may differ if another release wrote them",
                verified + 1
            )
        };
        let state = match self.position.requests {
            0 => format!("at entry {index}"),
            _ => format!("before the flush in entry {}", index + 1),
        };
        format!("using the state {state} ({time}); {check}")
    }
}

/// A replay in progress. It holds one state, and streams the entries.
pub struct Replay<'h> {
    history: &'h History<'h>,
    machine: StateMachine,
    lua: LuaSandbox,
    entries: Box<dyn Iterator<Item = Result<LogEntry, StoreError>> + 'h>,
    /// The index at which the replay started.
    base: u64,
}

impl History<'_> {
    /// Starts a replay at the latest usable snapshot at or before `index`.
    ///
    /// # Errors
    /// Fails if `index` is in no range, or if none of the snapshots before it can be loaded.
    pub fn replay_from(&self, index: u64) -> Result<Replay<'_>, HistoryError> {
        let mut failure = None;
        for base in self.range_of(index)?.bases.iter().copied().rev().filter(|it| *it <= index) {
            let machine = match self.load(base) {
                Err(error @ HistoryError::Snapshot { .. }) => {
                    failure.get_or_insert(error);
                    continue;
                }
                loaded => loaded?,
            };
            self.verified.set((base, base));
            let (lua, entries) = (LuaSandbox::new(), Box::new(self.entries_after(base)));
            return Ok(Replay { history: self, machine, lua, entries, base });
        }
        Err(failure.expect("a range starts with a base"))
    }

    /// Rebuilds the state at `position`. A first replay continues to the next recorded
    /// digest, so that the entries since the previous digest are checked too.
    ///
    /// # Errors
    /// Fails if `position` is in no range, or if the replay differs from a recorded digest.
    pub fn state_at(&self, position: Position) -> Result<PastState, HistoryError> {
        let Position { index, requests } = position;
        let range = self.range_of(index)?;
        let first_of = |digests: &BTreeMap<u64, RecordedDigest>| {
            digests.range(index..=range.last).next().map(|(at, _)| *at)
        };
        let snapshot = range.bases.iter().copied().find(|base| *base > index);
        let state_digest = first_of(&self.state_digests).into_iter().chain(snapshot).min();
        let next = state_digest.or_else(|| first_of(&self.flush_digests)).unwrap_or(index);
        let (base, mut verified) = self.verified.get();
        if next > index && !(base <= index && next <= verified) {
            self.replay_from(index)?.run_to(next)?;
            verified = self.verified.get().1;
        } else if base > index {
            verified = 0;
        }
        let mut replay = self.replay_from(index)?;
        replay.run_to(index)?;
        if requests > 0 {
            replay.apply_next(&mut FirstRequests(requests))?;
        }
        let verified = verified.max(self.verified.get().1);
        Ok(PastState { machine: replay.machine, position, verified })
    }

    fn snapshot_at(&self, index: u64) -> Option<HistorySnapshot> {
        let snapshots = self.reader.snapshots();
        snapshots.binary_search_by_key(&index, |it| it.index).ok().map(|at| snapshots[at])
    }

    fn load(&self, index: u64) -> Result<StateMachine, HistoryError> {
        let failed = |error: &dyn std::error::Error| HistoryError::Snapshot {
            index,
            reason: error.to_string(),
        };
        let mut machine = StateMachine::new();
        if let Some(snapshot) = self.snapshot_at(index) {
            let read = self.reader.open_snapshot(snapshot).map_err(|error| failed(&error))?;
            let mut decoder = SnapshotDecoder::default();
            for at in (0..snapshot.bytes).step_by(CHUNK_BYTES) {
                self.report(Progress::Loading { index, percent: at * 100 / snapshot.bytes })?;
                let chunk = read(at, CHUNK_BYTES).map_err(|error| failed(&error))?;
                decoder.feed(&chunk).map_err(|error| failed(&error))?;
            }
            machine = decoder.finish().map_err(|error| failed(&error))?.into();
        }
        machine.with_supported_level(self.supported_level).map_err(|error| failed(&error))
    }

    /// Returns the digest in the snapshot at `index`, if there is one and it is readable.
    fn snapshot_digest(&self, index: u64) -> Option<RecordedDigest> {
        let snapshot = self.snapshot_at(index)?;
        let read = self.reader.open_snapshot(snapshot).ok()?;
        let end = snapshot.bytes.checked_sub(END_SECTION_BYTES as u64)?;
        let (start, end) = (read(0, END_SECTION_BYTES).ok()?, read(end, END_SECTION_BYTES).ok()?);
        let digest = recorded_digest(&start, &end)?;
        Some(RecordedDigest { index, digest, version: DIGEST_VERSION })
    }
}

impl Replay<'_> {
    /// Returns the index of the last applied entry.
    pub const fn index(&self) -> u64 {
        self.machine.applied_index()
    }

    /// Returns the state after the last applied entry.
    pub const fn machine(&self) -> &StateMachine {
        &self.machine
    }

    /// Makes later steps call `Sink::keys_touched`.
    pub const fn track_keys(&mut self) {
        self.machine.set_key_tracking(true);
    }

    /// Applies the entries up to `index`, which must be in the same range.
    ///
    /// # Errors
    /// See [`Self::step`].
    pub fn run_to(&mut self, index: u64) -> Result<(), HistoryError> {
        while self.index() < index {
            self.step(&mut NoClients)?;
        }
        Ok(())
    }

    /// Applies the next entry, which must be in the same range. Returns the number of keys that the
    /// entry has flushed.
    ///
    /// # Errors
    /// Fails if the entry cannot be read or applied, or if the result differs from a recorded
    /// digest.
    pub fn step(&mut self, sink: &mut dyn Sink) -> Result<u64, HistoryError> {
        let before = self.machine.flushed_keys();
        self.apply_next(sink)?;
        let (history, index) = (self.history, self.index());
        let flushed = self.machine.flushed_keys().since(before).unwrap_or_default();
        if let Some(recorded) = history.flush_digests.get(&index) {
            self.check(*recorded, flushed.digest)?;
        }
        let in_log = history.state_digests.get(&index).copied();
        for recorded in in_log.into_iter().chain(history.snapshot_digest(index)) {
            self.check(recorded, self.machine.digest())?;
        }
        Ok(flushed.count)
    }

    fn apply_next(&mut self, sink: &mut dyn Sink) -> Result<(), HistoryError> {
        let index = self.index() + 1;
        self.history.report(Progress::Replaying(index))?;
        let entry = self.entries.next().transpose()?.filter(|entry| entry.index == index);
        let entry = entry.ok_or(HistoryError::Trimmed(index))?;
        let payload =
            self.history.cancellations.payload_to_apply(index, entry.state_machine_payload());
        let applied = self.machine.apply(index, &payload, &mut self.lua, sink);
        applied.map_err(|source| HistoryError::Apply { index, source })?;
        while !self.machine.reclaim(KEYS_PER_STEP) {}
        Ok(())
    }

    fn check(&self, recorded: RecordedDigest, digest: u128) -> Result<(), HistoryError> {
        if recorded.version != DIGEST_VERSION {
            return Err(HistoryError::DigestVersion(recorded.index));
        }
        if recorded.digest != digest {
            return Err(HistoryError::Mismatch(recorded.index));
        }
        self.history.verified.set((self.base, recorded.index));
        Ok(())
    }
}
