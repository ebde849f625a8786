//! How long parcels of this node's gateway take from here into the committed log. Only measured: nobody goes by it.

use std::collections::VecDeque;

use tokio::time::Instant;

use crate::api::PARCELS_INFLIGHT_MAX;
use crate::histogram::Durations;

/// The parcels that are measured, oldest first. There is room for all that are usually under way; of a large request in many parts some are
/// left out.
pub(super) struct Underway(VecDeque<(u64, Instant)>);

impl Underway {
    pub(super) fn new() -> Self {
        Self(VecDeque::with_capacity(PARCELS_INFLIGHT_MAX))
    }

    /// The event loop has handed one over.
    pub(super) fn begins(&mut self, sequence: u64) {
        if self.0.len() < PARCELS_INFLIGHT_MAX {
            self.0.push_back((sequence, Instant::now()));
        }
    }

    /// All up to this one are committed.
    pub(super) fn committed(&mut self, sequence: u64, durations: &Durations) {
        while let Some((_, began)) = self.0.front().filter(|(own, _)| *own <= sequence) {
            durations.record(began.elapsed());
            self.0.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each is counted once, when it is committed, and the room is never exceeded.
    #[test]
    fn each_is_counted_once() {
        let (mut underway, durations) = (Underway::new(), Durations::default());
        let counted = || durations.counts().iter().sum::<u64>();
        (1..=100).for_each(|sequence| underway.begins(sequence));
        underway.committed(0, &durations);
        assert_eq!(counted(), 0);
        underway.committed(3, &durations);
        underway.committed(3, &durations);
        assert_eq!(counted(), 3);
        underway.committed(100, &durations);
        assert_eq!(counted(), PARCELS_INFLIGHT_MAX as u64);
    }
}
