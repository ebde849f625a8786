//! The rule for when a batch leaves for the log. A batch has the writes of clients, the node's own
//! requests, and a tick that advances log time, if one is due. It never waits for requests that have not
//! reached a socket.

use std::time::Duration;

use steadfast_replication::types::PROPOSAL_BYTES_MAX;

use super::EventLoop;

/// The sockets are polled at most this often for one batch, and no poll begins after the delay.
const POLLS_MAX: usize = 4;
const POLL_DELAY_MAX: Duration = Duration::from_millis(2);

/// When the batch leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Departure {
    Now,
    /// The turn that follows the sync in progress decides again.
    AfterSync,
    /// The turn decides again once it has polled the sockets.
    AfterPoll,
}

/// A log index, and a sequence number of this node.
type Position = (u64, u64);

/// What a sole voter's log is working on.
#[derive(Debug, Clone, Copy)]
struct SoleVoter {
    /// How far the log and the proposals in flight reach.
    sent: Position,
    applied: Position,
    /// Whether it is syncing a seal, which has no position.
    is_sealing: bool,
}

/// What the rule looks at.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct BatchFacts {
    is_empty: bool,
    bytes: usize,
    sole_voter: Option<SoleVoter>,
    /// Whether the batch has several writes, or this turn has replies, which more writes can follow.
    is_busy: bool,
    may_poll: bool,
}

/// What the rule remembers of the waiting batch.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// The last proposal or entry that was in flight when the batch began.
    awaited: Option<Position>,
    /// The size at the last poll.
    bytes: usize,
    polls: usize,
    polls_until: Option<Duration>,
    /// [`BatchFacts::is_busy`] of the last batch. The first write of the next one is then not alone for long.
    follows_busy: bool,
}

impl Batch {
    pub(super) fn departure(
        &mut self,
        facts: &BatchFacts,
        now: impl Fn() -> Duration,
    ) -> Departure {
        if facts.is_empty || facts.bytes >= PROPOSAL_BYTES_MAX {
            return Departure::Now;
        }
        // The batch could only join the next sync anyway. If a part of it left earlier, that part would get
        // the next sync, and the rest would wait for a third. Later entries do not extend the wait.
        if let Some(SoleVoter { sent, applied, is_sealing }) = facts.sole_voter {
            let (index, sequence) = *self.awaited.get_or_insert(sent);
            if is_sealing || applied.0 < index.min(sent.0) || applied.1 < sequence {
                return Departure::AfterSync;
            }
        }
        let has_grown = std::mem::replace(&mut self.bytes, facts.bytes) < facts.bytes;
        if has_grown
            && facts.may_poll
            && (facts.is_busy || self.follows_busy)
            && self.polls < POLLS_MAX
        {
            let now = now();
            if now <= *self.polls_until.get_or_insert(now + POLL_DELAY_MAX) {
                self.polls += 1;
                return Departure::AfterPoll;
            }
        }
        Departure::Now
    }

    /// Begins the batch after the one with `facts`, with the bytes that the limits have held back.
    pub(super) fn restart(&mut self, facts: &BatchFacts, bytes: usize) {
        let follows_busy = if facts.is_empty { self.follows_busy } else { facts.is_busy };
        *self = Self { bytes, follows_busy, ..Self::default() };
    }
}

impl EventLoop {
    pub(super) fn batch_facts(&self, has_replies: bool) -> BatchFacts {
        let (replica, proposals) = (&self.replica, self.replica.proposals());
        let (sent_sequence, unsent_bytes) = replica.sent_proposals();
        let is_empty = !proposals.has_waiting() && unsent_bytes.is_none();
        let sole_voter = replica.is_sole_voter().then(|| SoleVoter {
            sent: (replica.status().last_index(), sent_sequence),
            applied: (self.machine().applied_index(), proposals.applied_sequence()),
            is_sealing: !is_empty && replica.status().await_seal(),
        });
        BatchFacts {
            is_empty,
            bytes: proposals.waiting_bytes() + unsent_bytes.unwrap_or(0),
            sole_voter,
            is_busy: proposals.waiting_count() + usize::from(has_replies) > 1,
            // Held replies would otherwise leave without the reply to their connection's write.
            may_poll: self.front.clients.count() > 1 && !self.buffers.is_output_held(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts(bytes: usize, sole_voter: Option<SoleVoter>) -> BatchFacts {
        BatchFacts { is_empty: false, bytes, sole_voter, is_busy: true, may_poll: true }
    }

    #[test]
    fn sockets_are_polled_while_the_batch_grows() {
        for (growing, step_ms, polls) in [(1, 0, 1), (3, 0, 3), (100, 0, POLLS_MAX), (100, 2, 2)] {
            let mut batch = Batch::default();
            let left_at = (0..100).find(|at: &usize| {
                let now = || Duration::from_millis(step_ms * *at as u64);
                batch.departure(&facts(growing.min(at + 1), None), now) == Departure::Now
            });
            assert_eq!(left_at, Some(polls));
        }
    }

    #[test]
    fn lone_write_waits_for_the_sockets_only_after_a_busy_batch() {
        let (busy, mut batch) = (facts(1, None), Batch::default());
        let lone = BatchFacts { is_busy: false, ..busy };
        for (last, expected) in [(busy, Departure::AfterPoll), (lone, Departure::Now)] {
            batch.restart(&last, 0);
            batch.restart(&BatchFacts { is_empty: true, ..BatchFacts::default() }, 0);
            assert_eq!(batch.departure(&lone, || Duration::ZERO), expected);
        }
    }

    #[test]
    fn sole_voter_waits_only_for_what_was_in_flight_at_the_start() {
        let mut batch = Batch::default();
        let mut departure = |bytes, sent, applied| {
            let log = SoleVoter { sent, applied, is_sealing: false };
            let facts = BatchFacts { may_poll: false, ..facts(bytes, Some(log)) };
            batch.departure(&facts, || Duration::ZERO)
        };
        assert_eq!(departure(1, (5, 3), (4, 2)), Departure::AfterSync);
        assert_eq!(departure(2, (6, 3), (5, 2)), Departure::AfterSync);
        assert_eq!(departure(PROPOSAL_BYTES_MAX, (6, 3), (5, 2)), Departure::Now);
        assert_eq!(departure(3, (9, 3), (6, 3)), Departure::Now);
    }
}
