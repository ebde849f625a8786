//! Buffers the local gateway's proposals and sends them to the leader. A proposal is kept until the
//! state machine has applied it. It is resent with identical bytes when the leader changes or
//! progress stalls. Only one window of proposals is in flight at a time, so a large request does
//! not overflow the link's queue and is never resent in full.

use std::collections::VecDeque;

use bytes::Bytes;
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};

use crate::types::PROPOSAL_WINDOW_BYTES;

/// Ticks without progress after which the unapplied proposals are resent.
const RESEND_TICKS: u64 = 10;

#[derive(Debug, Default)]
pub(crate) struct Outbox {
    proposals: VecDeque<(u64, Bytes)>,
    /// The leader and term to which the proposals up to `sent` were sent.
    sent_to: (u64, u64),
    sent: u64,
    /// The sequence number of the last proposal that was pushed. The first one may be above 1,
    /// because the driver drops proposals that arrive before the cluster has formed.
    last: Option<u64>,
    applied: u64,
    registered: bool,
    /// The tick of the last progress or resend.
    last_progress: u64,
}

impl Outbox {
    pub(crate) fn push(&mut self, sequence: u64, op: Bytes) {
        let before = self.last.replace(sequence);
        assert!(
            before.is_none_or(|before| sequence == before + 1),
            "proposal numbers have no gaps and are never reused: {sequence} after {before:?}"
        );
        self.proposals.push_back((sequence, op));
    }

    /// Drops the proposals that the state machine has applied.
    pub(crate) fn applied(&mut self, applied: u64, registered: bool, tick: u64) {
        if applied > self.applied || registered != self.registered {
            (self.applied, self.registered, self.last_progress) =
                (applied.max(self.applied), registered, tick);
        }
        while self.proposals.front().is_some_and(|(sequence, _)| *sequence <= applied) {
            self.proposals.pop_front();
        }
    }

    /// Returns whether proposals sent to this leader may have been lost, because none has been
    /// applied for `RESEND_TICKS`.
    pub(crate) fn is_stalled(&self, leader: u64, term: u64, tick: u64) -> bool {
        let waiting = !self.registered || self.proposals.front().is_some();
        waiting && self.sent_to == (leader, term) && tick >= self.last_progress + RESEND_TICKS
    }

    /// Returns `(register, proposals)`. `proposals` should be sent to this leader now. If
    /// `register` is set, the gateway's registration must be sent before them.
    pub(crate) fn take_due(&mut self, leader: u64, term: u64, tick: u64) -> (bool, Vec<Bytes>) {
        let resend = self.sent_to != (leader, term) || self.is_stalled(leader, term, tick);
        if resend {
            if self.sent > self.applied {
                coverage::reached(Mark::ProposalResent);
            }
            self.sent_to = (leader, term);
            self.sent = self.applied + u64::from(is_injected(Canary::ResendSkipsOne));
            self.last_progress = tick;
        }
        let (mut proposals, mut bytes) = (Vec::new(), 0);
        for (sequence, op) in &self.proposals {
            if bytes >= PROPOSAL_WINDOW_BYTES {
                break;
            }
            bytes += op.len();
            if *sequence > self.sent {
                self.sent = *sequence;
                proposals.push(op.clone());
            }
        }
        (resend && !self.registered, proposals)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proposals(range: std::ops::RangeInclusive<u8>) -> Vec<Bytes> {
        range.map(|n| Bytes::from(vec![n])).collect()
    }

    /// Proposals are resent after a leader change or a stall, starting at the first unapplied one.
    #[test]
    fn proposals_are_resent_until_applied() {
        let mut outbox = Outbox::default();
        for sequence in 1..=3 {
            outbox.push(sequence, Bytes::from(vec![sequence as u8]));
        }
        assert_eq!(outbox.take_due(1, 5, 0), (true, proposals(1..=3)));
        assert_eq!(outbox.take_due(1, 5, 1), (false, vec![]));
        outbox.applied(1, true, 2);
        assert_eq!(outbox.take_due(1, 5, 3), (false, vec![]));
        assert_eq!(outbox.take_due(2, 6, 4), (false, proposals(2..=3)), "a new leader");
        assert_eq!(outbox.take_due(2, 6, 13), (false, vec![]));
        assert_eq!(outbox.take_due(2, 6, 14), (false, proposals(2..=3)), "silence");
        outbox.push(4, Bytes::from(vec![4]));
        assert_eq!(outbox.take_due(2, 6, 15), (false, proposals(4..=4)));
        outbox.applied(4, true, 16);
        assert_eq!(outbox.take_due(2, 6, 99), (false, vec![]));
    }

    /// A sequence number stays bound to its bytes even after the proposal is applied.
    #[test]
    #[should_panic(expected = "never reused")]
    fn sequence_number_cannot_be_reused() {
        let mut outbox = Outbox::default();
        outbox.push(1, Bytes::new());
        outbox.applied(1, true, 0);
        outbox.push(1, Bytes::new());
    }

    /// The parts of a large request are sent, and resent, one window at a time.
    #[test]
    fn only_one_window_is_in_flight() {
        let mut outbox = Outbox::default();
        let part = Bytes::from(vec![0; PROPOSAL_WINDOW_BYTES / 4]);
        (1..=10).for_each(|sequence| outbox.push(sequence, part.clone()));
        assert_eq!(outbox.take_due(1, 5, 0).1.len(), 4);
        outbox.applied(3, true, 1);
        assert_eq!(outbox.take_due(1, 5, 1).1.len(), 3);
        assert_eq!(outbox.take_due(2, 6, 2).1.len(), 4, "a new leader");
    }
}
