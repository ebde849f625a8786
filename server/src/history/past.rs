//! Rebuilds the state at a point of the history.

use steadfast_core::entry::Request;
use steadfast_core::machine::{Sink, StateMachine};

use super::replay::Replay;
use super::{History, HistoryError, Position, format_time};

/// A sink that skips the requests of an entry after the first few.
struct FirstRequests(u64);

impl Sink for FirstRequests {
    fn should_skip(&mut self, _request: &Request<'_>) -> bool {
        self.0.checked_sub(1).map(|rest| self.0 = rest).is_none()
    }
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

impl History<'_> {
    /// Starts a replay at the latest usable snapshot at or before `index`.
    ///
    /// # Errors
    /// Fails if `index` is in no range, or if none of the snapshots before it can be loaded.
    pub fn replay_from(&self, index: u64) -> Result<Replay<'_>, HistoryError> {
        let bases = self.range_of(index)?.bases.iter().copied().rev().filter(|it| *it <= index);
        Replay::start(&self.context, self, bases)?.ok_or(HistoryError::Trimmed(index))
    }

    /// Rebuilds the state at `position`. A first replay continues to the next recorded
    /// digest, so that the entries since the previous digest are checked too.
    ///
    /// # Errors
    /// Fails if `position` is in no range, or if the replay differs from a recorded digest.
    pub fn state_at(&self, position: Position) -> Result<PastState, HistoryError> {
        let Position { index, requests } = position;
        let range = self.range_of(index)?;
        // A replay that starts from a snapshot learns nothing from that snapshot's digest.
        let later = index + u64::from(range.bases.contains(&index))..=range.last;
        let digests = &self.context.digests;
        let next = digests.states_in(later.clone()).chain(digests.flushes_in(later)).next();
        let next = next.unwrap_or(index);
        let (base, mut verified) = self.context.verified.get();
        if next > index && !(base <= index && next <= verified) {
            self.replay_from(index)?.run_to(next)?;
            verified = self.context.verified.get().1;
        } else if base > index {
            verified = 0;
        }
        let mut replay = self.replay_from(index)?;
        replay.run_to(index)?;
        if requests > 0 {
            replay.apply_next(&mut FirstRequests(requests))?;
        }
        let verified = verified.max(self.context.verified.get().1);
        Ok(PastState { machine: replay.into_machine(), position, verified })
    }
}
