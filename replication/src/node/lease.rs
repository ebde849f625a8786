//! The leader lease. While it is valid, no other node can become leader, so the leader's commit
//! index covers every acknowledged write and reads need no quorum round (Raft thesis, section 6.4).
//!
//! After acknowledging a leader's round, a voter neither votes for another node nor campaigns until
//! the *vote hold* has passed. The leader chooses its length and sends it with the round, so nodes
//! may have different settings. The voter measures this time from when it received the round. The
//! leader measures from when it sent the round, and uses a shorter duration to allow for clock
//! drift. Both sides use clocks that keep running while a machine is suspended, and neither counts
//! ticks. A closed link never ends a hold, because the leader may still be serving reads.
//!
//! The leader counts itself in the quorum but does not withhold its vote. To vote for another node
//! it must step down, and the driver withdraws the lease before that vote is sent.
//!
//! Voters do not withhold their votes during a leadership transfer. The `MsgTimeoutNow` that starts
//! a transfer may arrive arbitrarily late, so a leader that has sent one gives up its lease for the
//! rest of its term.

use std::collections::VecDeque;
use std::time::Duration;

use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};

/// The lease is shorter than the vote hold by `1 / DRIFT_DIVISOR`, to allow for clock drift.
/// A clock that is being slewed can run fast or slow by 1/12 (chrony's `maxslewrate`), and two
/// clocks can be slewed in opposite directions.
const DRIFT_DIVISOR: u32 = 5;

/// The leader's side of the lease.
#[derive(Debug)]
pub(crate) struct Lease {
    /// How long a confirmed round is valid. Zero if leases are disabled.
    length: Duration,
    /// The term in which this node is the leader.
    term: Option<u64>,
    /// The number and send time of each unconfirmed round, in ascending order.
    sent: VecDeque<(u64, Duration)>,
    until: Option<Duration>,
    /// Whether a `MsgTimeoutNow` was sent in this term.
    is_revoked: bool,
}

impl Lease {
    /// Creates a lease for the given vote hold. A disabled lease is never valid.
    pub(crate) fn new(vote_hold: Duration, is_enabled: bool) -> Self {
        let length = vote_hold.saturating_sub(vote_hold / DRIFT_DIVISOR);
        let length = if is_injected(Canary::LeaseTooLong) { length * 3 } else { length };
        let length = if is_enabled { length } else { Duration::ZERO };
        Self { length, term: None, sent: VecDeque::new(), until: None, is_revoked: false }
    }

    /// Records that this node is the leader in `term`.
    pub(crate) fn begin_term(&mut self, now: Duration, term: u64) {
        if self.term == Some(term) {
            return;
        }
        self.end();
        self.term = Some(term);
        if is_injected(Canary::LeaseAtElection) {
            self.until = Some(now + self.length);
        }
    }

    /// Records that this node is no longer the leader.
    pub(crate) fn end(&mut self) {
        (self.term, self.until, self.is_revoked) = (None, None, false);
        self.sent.clear();
    }

    /// Records a round that is about to be sent to all peers.
    pub(crate) fn record_round(&mut self, now: Duration, round: u64) {
        if self.term.is_some() {
            self.sent.push_back((round, now));
        }
    }

    /// Extends the lease after a quorum has acknowledged `round` in this term. Earlier rounds are
    /// discarded.
    pub(crate) fn confirm(&mut self, now: Duration, round: u64) {
        let confirmed = self.sent.partition_point(|(other, _)| *other <= round);
        let Some((_, mut at)) = self.sent.drain(..confirmed).next_back() else { return };
        if is_injected(Canary::LeaseStartsAtResponse) {
            at = now;
        }
        if !self.is_revoked && !self.length.is_zero() {
            self.until = self.until.max(Some(at + self.length));
        }
    }

    /// Revokes the lease for the rest of the term, because a peer is being told to campaign.
    pub(crate) fn revoke(&mut self) {
        if is_injected(Canary::LeaseInTransfer) {
            return;
        }
        if self.until.is_some() {
            coverage::reached(Mark::LeaseReleased);
            tracing::info!(
                "transferring leadership: reads need a quorum round until the transfer completes \
                 or this term ends"
            );
        }
        (self.until, self.is_revoked) = (None, true);
    }

    /// Returns the expiry time, or `None` if there is no lease or it was revoked.
    pub(crate) fn until(&self) -> Option<Duration> {
        self.until
    }

    pub(crate) fn is_valid(&self, now: Duration) -> bool {
        self.until.is_some_and(|until| now < until)
    }
}

/// The voter's side of the lease: the period in which this node neither votes nor campaigns.
#[derive(Debug)]
pub(crate) struct VoteHold {
    length_max: Duration,
    /// When the hold ends, or `None` before the first step. The first step starts a hold of the
    /// maximum length, because the node may have acknowledged a leader before it restarted.
    until: Option<Duration>,
}

impl VoteHold {
    /// If `is_new` is set, the node has never acknowledged a leader and may vote immediately.
    pub(crate) fn new(length_max: Duration, is_new: bool) -> Self {
        // The hold after startup would mask the injected bug that loses a vote.
        let would_mask_bug = is_injected(Canary::VoteNotPersisted);
        let skips_hold = is_new || is_injected(Canary::VoteAfterStart) || would_mask_bug;
        Self { length_max, until: skips_hold.then_some(Duration::ZERO) }
    }

    /// Starts the initial hold at the node's first step.
    pub(crate) fn step(&mut self, now: Duration) {
        self.until.get_or_insert(now + self.length_max);
    }

    /// Extends the hold when a message arrives from the leader, since this node may acknowledge it.
    /// `requested` is the length in that message, if it has one.
    pub(crate) fn extend(&mut self, now: Duration, requested: Option<Duration>) {
        let length = requested.map_or(self.length_max, |length| length.min(self.length_max));
        self.until = self.until.max(Some(now + length));
    }

    /// Returns whether this node must withhold its vote.
    pub(crate) fn is_active(&self, now: Duration) -> bool {
        self.until.is_none_or(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn leader_lease() -> Lease {
        let mut lease = Lease::new(at(1000), true);
        lease.begin_term(at(0), 7);
        lease
    }

    #[test]
    fn lease_starts_when_round_is_sent() {
        let mut lease = leader_lease();
        assert!(!lease.is_valid(at(0)), "an election does not grant a lease");
        lease.record_round(at(100), 1);
        lease.record_round(at(300), 2);
        lease.confirm(at(500), 1);
        assert_eq!(lease.until(), Some(at(900)));
        lease.confirm(at(600), 2);
        assert!(lease.is_valid(at(1099)) && !lease.is_valid(at(1100)));
        lease.confirm(at(700), 2);
        assert_eq!(lease.until(), Some(at(1100)), "a round counts once");
    }

    #[test]
    fn later_round_confirms_earlier_rounds() {
        let mut lease = leader_lease();
        (1..=3).for_each(|round| lease.record_round(at(round * 100), round));
        lease.confirm(at(350), 3);
        lease.confirm(at(360), 1);
        assert_eq!(lease.until(), Some(at(1100)));
    }

    #[test]
    fn transfer_revokes_lease_for_rest_of_term() {
        let mut lease = leader_lease();
        lease.record_round(at(100), 1);
        lease.revoke();
        lease.confirm(at(150), 1);
        lease.record_round(at(5000), 2);
        lease.confirm(at(5010), 2);
        lease.begin_term(at(5020), 7);
        assert_eq!(lease.until(), None);
        lease.begin_term(at(6000), 9);
        lease.record_round(at(6000), 3);
        lease.confirm(at(6010), 3);
        assert!(lease.is_valid(at(6500)));
        lease.end();
        assert_eq!(lease.until(), None);
    }

    #[test]
    fn new_term_starts_without_lease() {
        let mut lease = leader_lease();
        lease.record_round(at(100), 1);
        lease.begin_term(at(200), 8);
        lease.confirm(at(210), 1);
        assert_eq!(lease.until(), None);
    }

    #[test]
    fn disabled_lease_is_never_valid() {
        let mut lease = Lease::new(at(1000), false);
        lease.begin_term(at(0), 1);
        lease.record_round(at(0), 1);
        lease.confirm(at(0), 1);
        assert_eq!(lease.until(), None);
    }

    #[test]
    fn votes_are_held_after_startup_and_leader_contact() {
        let mut hold = VoteHold::new(at(1000), false);
        assert!(hold.is_active(at(0)));
        hold.step(at(500));
        hold.step(at(1400));
        assert!(hold.is_active(at(1499)) && !hold.is_active(at(1500)));
        hold.extend(at(2000), None);
        hold.extend(at(2100), Some(at(100)));
        assert!(hold.is_active(at(2999)) && !hold.is_active(at(3000)));
        hold.extend(at(4000), Some(at(100)));
        assert!(hold.is_active(at(4099)) && !hold.is_active(at(4100)));
        let mut new = VoteHold::new(at(1000), true);
        new.step(at(0));
        assert!(!new.is_active(at(0)), "a new node has acknowledged no leader");
    }
}
