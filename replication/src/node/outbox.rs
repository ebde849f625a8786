//! The own gateway's parcels on their way to the leader. A parcel stays until the state machine has passed it, and is sent
//! again, byte for byte the same, whenever the leader changes or nothing was passed for a while. Only a window of them is sent
//! at a time, so that a large request neither overflows the link's queue nor is resent as a whole.

use std::collections::VecDeque;

use bytes::Bytes;
use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::coverage::{self, Mark};

use crate::types::PROPOSAL_WINDOW_BYTES;

/// Ticks without progress after which everything is sent again.
const RESEND_TICKS: u64 = 10;

#[derive(Debug, Default)]
pub(crate) struct Outbox {
    parcels: VecDeque<(u64, Bytes)>,
    /// Leader and term that the parcels up to `sent` went to.
    sent_to: (u64, u64),
    sent: u64,
    /// The number of the last proposal that was pushed. The driver drops those that come before the cluster has formed.
    last: Option<u64>,
    passed: u64,
    registered: bool,
    /// Tick of the last progress or sending.
    moved_at: u64,
}

impl Outbox {
    pub(crate) fn push(&mut self, sequence: u64, op: Bytes) {
        let before = self.last.replace(sequence);
        assert!(
            before.is_none_or(|before| sequence == before + 1),
            "proposal numbers have no gaps and are never reused: {sequence} after {before:?}"
        );
        self.parcels.push_back((sequence, op));
    }

    /// The state machine passed everything up to `passed`.
    pub(crate) fn passed(&mut self, passed: u64, registered: bool, tick: u64) {
        if passed > self.passed || registered != self.registered {
            (self.passed, self.registered, self.moved_at) =
                (passed.max(self.passed), registered, tick);
        }
        while self.parcels.front().is_some_and(|(sequence, _)| *sequence <= passed) {
            self.parcels.pop_front();
        }
    }

    /// Whether proposals were sent to this leader, and none has been applied for so long that they may be lost.
    pub(crate) fn is_stalled(&self, leader: u64, term: u64, tick: u64) -> bool {
        let waiting = !self.registered || self.parcels.front().is_some();
        waiting && self.sent_to == (leader, term) && tick >= self.moved_at + RESEND_TICKS
    }

    /// What is to be sent to this leader of this term now: whether the registration goes first, and the parcels.
    pub(crate) fn due(&mut self, leader: u64, term: u64, tick: u64) -> (bool, Vec<Bytes>) {
        let again = self.sent_to != (leader, term) || self.is_stalled(leader, term, tick);
        if again {
            if self.sent > self.passed {
                coverage::reached(Mark::ParcelResent);
            }
            self.sent_to = (leader, term);
            self.sent = self.passed + u64::from(is_planted(Canary::ResendSkipsOne));
            self.moved_at = tick;
        }
        let (mut parcels, mut bytes) = (Vec::new(), 0);
        for (sequence, op) in &self.parcels {
            if bytes >= PROPOSAL_WINDOW_BYTES {
                break;
            }
            bytes += op.len();
            if *sequence > self.sent {
                self.sent = *sequence;
                parcels.push(op.clone());
            }
        }
        (again && !self.registered, parcels)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parcels(range: std::ops::RangeInclusive<u8>) -> Vec<Bytes> {
        range.map(|n| Bytes::from(vec![n])).collect()
    }

    /// Sent once to one leader; again, from the first one not passed, to the next leader or after silence.
    #[test]
    fn parcels_are_sent_again_until_passed() {
        let mut outbox = Outbox::default();
        for sequence in 1..=3 {
            outbox.push(sequence, Bytes::from(vec![sequence as u8]));
        }
        assert_eq!(outbox.due(1, 5, 0), (true, parcels(1..=3)));
        assert_eq!(outbox.due(1, 5, 1), (false, vec![]));
        outbox.passed(1, true, 2);
        assert_eq!(outbox.due(1, 5, 3), (false, vec![]));
        assert_eq!(outbox.due(2, 6, 4), (false, parcels(2..=3)), "a new leader");
        assert_eq!(outbox.due(2, 6, 13), (false, vec![]));
        assert_eq!(outbox.due(2, 6, 14), (false, parcels(2..=3)), "silence");
        outbox.push(4, Bytes::from(vec![4]));
        assert_eq!(outbox.due(2, 6, 15), (false, parcels(4..=4)));
        outbox.passed(4, true, 16);
        assert_eq!(outbox.due(2, 6, 99), (false, vec![]));
    }

    /// A number stays bound to its bytes, also after the proposal was applied.
    #[test]
    #[should_panic(expected = "never reused")]
    fn a_number_is_used_once() {
        let mut outbox = Outbox::default();
        outbox.push(1, Bytes::new());
        outbox.passed(1, true, 0);
        outbox.push(1, Bytes::new());
    }

    /// The parts of a large request are sent, and resent, one window at a time.
    #[test]
    fn only_a_window_is_sent() {
        let mut outbox = Outbox::default();
        let part = Bytes::from(vec![0; PROPOSAL_WINDOW_BYTES / 4]);
        (1..=10).for_each(|sequence| outbox.push(sequence, part.clone()));
        assert_eq!(outbox.due(1, 5, 0).1.len(), 4);
        outbox.passed(3, true, 1);
        assert_eq!(outbox.due(1, 5, 1).1.len(), 3);
        assert_eq!(outbox.due(2, 6, 2).1.len(), 4, "a new leader");
    }
}
