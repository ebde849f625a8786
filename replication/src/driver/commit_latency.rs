//! Measures how long this gateway's proposals take to commit. Used only for metrics.

use std::collections::VecDeque;

use tokio::time::Instant;

use crate::api::PROPOSALS_INFLIGHT_MAX;
use crate::histogram::LatencyHistogram;

/// Submission times of in-flight proposals, oldest first. The capacity is fixed, so some parts of a
/// very large request are not measured.
pub(super) struct CommitLatencyTracker(VecDeque<(u64, Instant)>);

impl CommitLatencyTracker {
    pub(super) fn new() -> Self {
        Self(VecDeque::with_capacity(PROPOSALS_INFLIGHT_MAX))
    }

    /// Starts timing a proposal.
    pub(super) fn submitted(&mut self, sequence: u64) {
        if self.0.len() < PROPOSALS_INFLIGHT_MAX {
            self.0.push_back((sequence, Instant::now()));
        }
    }

    /// Records the latency of all proposals up to and including `sequence`.
    pub(super) fn committed(&mut self, sequence: u64, histogram: &LatencyHistogram) {
        while let Some((_, start)) = self.0.front().filter(|(pending, _)| *pending <= sequence) {
            histogram.record(start.elapsed());
            self.0.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_proposal_is_recorded_once() {
        let (mut tracker, histogram) = (CommitLatencyTracker::new(), LatencyHistogram::default());
        let counted = || histogram.counts().iter().sum::<u64>();
        (1..=100).for_each(|sequence| tracker.submitted(sequence));
        tracker.committed(0, &histogram);
        assert_eq!(counted(), 0);
        tracker.committed(3, &histogram);
        tracker.committed(3, &histogram);
        assert_eq!(counted(), 3);
        tracker.committed(100, &histogram);
        assert_eq!(counted(), PROPOSALS_INFLIGHT_MAX as u64);
    }
}
