//! Rebuilds the state at a point of the history.

use std::ops::ControlFlow;

use steadfast_core::machine::StateMachine;
use steadfast_core::state::State;

use super::replay::Replay;
use super::{History, HistoryError, Point, Position, format_time};

/// A state that has been rebuilt.
pub struct PastState<S = StateMachine> {
    /// The state, or what has been made of it.
    pub machine: S,
    /// The Unix time of the state, in milliseconds.
    pub unix_ms: u64,
    /// The position of the state in the log.
    pub position: Position,
    /// For the state before a flush, the databases that the flush has emptied, in ascending order.
    /// For FLUSHALL these are all databases, because one without keys may have had pending jobs.
    pub flushed_databases: Option<Vec<usize>>,
    /// The other databases that the entry of that flush has flushed.
    pub also_flushed: Vec<usize>,
    /// The last index at which the replay matched a digest. It may be later than the state.
    verified: u64,
}

impl<'a> PastState<Replay<'a>> {
    pub(super) fn new(machine: Replay<'a>, position: Position, verified: u64) -> Self {
        let (unix_ms, also_flushed) = (machine.machine().last_stamp().wall_ms(), Vec::new());
        Self { machine, unix_ms, position, flushed_databases: None, also_flushed, verified }
    }
}

impl<S> PastState<S> {
    /// Converts the state.
    ///
    /// # Errors
    /// `convert` fails.
    pub fn try_map<T, E>(self, convert: impl FnOnce(S) -> Result<T, E>) -> Result<PastState<T>, E> {
        let Self { machine, unix_ms, position, flushed_databases, also_flushed, verified } = self;
        let machine = convert(machine)?;
        Ok(PastState { machine, unix_ms, position, flushed_databases, also_flushed, verified })
    }

    /// Tells the operator which state this is, and how far it has been checked.
    pub fn describe(&self) -> String {
        let (index, verified) = (self.position.index, self.verified);
        let time = format_time(self.unix_ms);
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
            None => format!("at entry {index}"),
            Some(_) => format!("before the flush in entry {}", index + 1),
        };
        format!("using the state {state} ({time}); {check}")
    }
}

impl History<'_> {
    /// Starts a replay at the latest usable snapshot at or before `index`.
    ///
    /// # Errors
    /// Fails if `index` is in no range, or if none of the snapshots before it can be loaded.
    pub fn replay_from(&self, index: u64) -> Result<Replay<'_>, HistoryError> {
        let bases = self.range_of(index)?.bases.iter().copied().rev().filter(|it| *it <= index);
        Replay::start(&self.context, self, bases)?.ok_or(HistoryError::Trimmed(index))
    }

    /// Rebuilds the state at `point`. With `db`, only the flushes of that database count.
    ///
    /// # Errors
    /// Fails if the history lacks that state, or if the replay differs from a recorded digest.
    pub fn state_at(&self, point: Point, db: Option<usize>) -> Result<PastState, HistoryError> {
        let past = self.read_state_at(point, db, |_| ())?;
        let index = past.position.requests.is_none().then_some(past.position.index);
        past.try_map(|((), machine)| {
            let Some(index) = index.filter(|it| *it < machine.applied_index()) else {
                return Ok(machine);
            };
            drop(machine);
            let mut replay = self.replay_from(index)?;
            replay.run_to(index)?;
            Ok(replay.into_machine())
        })
    }

    /// Passes the state at `point` to `read`. The replay then continues to the next recorded digest,
    /// so that the entries since the previous one are checked too. Returns the result of `read`, and
    /// the state in which the replay has ended. This can take half the time of [`Self::state_at`].
    ///
    /// # Errors
    /// See [`Self::state_at`].
    pub fn read_state_at<T>(
        &self,
        point: Point,
        db: Option<usize>,
        read: impl FnOnce(&State) -> T,
    ) -> Result<PastState<(T, StateMachine)>, HistoryError> {
        let stop = &mut |_: &_| ControlFlow::Break(());
        let (mut past, end) = match point {
            Point::BeforeFlush => (self.replay_to_flush(None, db, stop)?, None),
            Point::BeforeFlushAt(index) => (self.replay_to_flush(Some(index), db, stop)?, None),
            _ => {
                let index = self.resolve(point, db)?;
                let (end, mut replay) = (self.next_digest(index)?, self.replay_from(index)?);
                replay.expect_end(end);
                replay.run_to(index)?;
                (PastState::new(replay, Position { index, requests: None }, 0), Some(end))
            }
        };
        let result = read(past.machine.machine());
        if let Some(end) = end {
            past.machine.run_to(end)?;
            past.verified = past.machine.verified_index();
        }
        past.try_map(|replay| Ok((result, replay.into_machine())))
    }

    /// Returns the first entry whose digest can confirm a replay to `index`, or else `index`.
    fn next_digest(&self, index: u64) -> Result<u64, HistoryError> {
        let range = self.range_of(index)?;
        // A replay that starts from a snapshot learns nothing from that snapshot's digest.
        let later = index + u64::from(range.bases.contains(&index))..=range.last;
        let digests = &self.context.digests;
        let next = digests.states_in(later.clone()).chain(digests.flushes_in(later)).next();
        Ok(next.unwrap_or(index))
    }
}
