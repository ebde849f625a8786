//! Ends the requests and the connections that this node cannot serve.
//!
//! Client libraries reconnect after a closed connection, possibly to another node, but treat an
//! unfamiliar error as fatal. So the node sends no error, and closes the connection.
//!
//! A connection stays open while one of its writes can still be logged. Otherwise that write could
//! take effect after the client's later writes on another node.
//!
//! Requests time out only while the cluster makes no progress, so overload causes back-pressure.

use std::ops::Range;
use std::time::Duration;

use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_replication::api::DriverRequest;
use steadfast_replication::types::{Progress, UNAVAILABLE_AFTER};

use super::Replica;
use super::blocked::{UNBLOCK_TICKET, is_cleanup};
use crate::client::{Client, ReplyTo};
use crate::env::Env;
use crate::errors;
use crate::frontend::Frontend;
use crate::stats::Counter;

/// The maximum time between two checks that counts as waiting. A longer gap means that the event
/// loop was busy and could not observe progress.
const CHECK_GAP_MAX: Duration = Duration::from_millis(200);
/// A wait for the disks in this range shows that they are slow. A longer one was an outage.
const SLOW_SYNC: Range<Duration> = Duration::from_secs(2)..Duration::from_secs(15);
const SLOW_SYNC_REMEMBERED_FOR: Duration = Duration::from_secs(60);

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Availability {
    #[default]
    Available,
    Unavailable,
    /// The node serves, but the state may still have waiters of connections that closed while it
    /// was unavailable or had no leader. `last_sequence` is the last proposal from that time,
    /// and `first_client` is the ID of the first connection after it.
    Recovering {
        last_sequence: u64,
        first_client: u64,
    },
}

/// Tracks how long requests have waited without any entry being applied, and whether the node is
/// available.
#[derive(Debug, Default)]
pub(super) struct StallTracker {
    checked_at: Duration,
    applied_index: u64,
    waited: Duration,
    /// The part of `waited` that counts towards `request-timeout`. Waiting for the local disk does
    /// not count unless other disks are faster.
    stalled_for: Duration,
    /// The last applied sequence number of this node, and how long the next one has been overdue.
    /// A node can keep receiving entries while its own proposals are lost.
    own_wait: (u64, Duration),
    /// Whether the current wait is for a slow disk.
    needs_slow_disk: bool,
    /// The longest recent wait for slow disks, and when it is forgotten.
    slow_sync: Option<(Duration, Duration)>,
    availability: Availability,
}

impl StallTracker {
    /// Resets the timers. Also used when the node makes progress without applying an entry.
    pub(super) const fn record_progress(&mut self) {
        (self.waited, self.stalled_for) = (Duration::ZERO, Duration::ZERO);
    }

    /// Returns how much of the time since the last call counts as waiting.
    fn check(&mut self, now: Duration, applied: u64, is_idle: bool, node: &Progress) -> Duration {
        let waited =
            now.saturating_sub(std::mem::replace(&mut self.checked_at, now)).min(CHECK_GAP_MAX);
        self.slow_sync.take_if(|(_, until)| now >= *until);
        let has_applied = std::mem::replace(&mut self.applied_index, applied) != applied;
        if has_applied && self.needs_slow_disk && SLOW_SYNC.contains(&self.waited) {
            let longest = self.slow_sync.map_or(self.waited, |(took, _)| took.max(self.waited));
            self.slow_sync = Some((longest, now + SLOW_SYNC_REMEMBERED_FOR));
        }
        if has_applied || is_idle {
            self.record_progress();
        } else {
            self.waited += waited;
            self.needs_slow_disk = node.needs_slow_disk;
            if !node.awaits_disk || node.peers_have_faster_disks {
                self.stalled_for += waited;
            }
        }
        waited
    }

    /// Adds `waited` to the wait for the proposal after `applied_sequence`.
    fn check_own_proposals(&mut self, applied_sequence: u64, waited: Duration) {
        let (sequence, before) = self.own_wait;
        let total = if sequence == applied_sequence { before + waited } else { Duration::ZERO };
        self.own_wait = (applied_sequence, total);
    }

    fn unexpected_wait(&self) -> Duration {
        let slow_sync = self.slow_sync.filter(|_| self.availability != Availability::Unavailable);
        let allowance = slow_sync.map_or(Duration::ZERO, |(took, _)| 2 * took);
        self.waited.max(self.own_wait.1).saturating_sub(allowance)
    }
}

impl Replica {
    /// Returns true if a command that needs the cluster closes its connection.
    #[inline]
    pub(crate) fn is_unavailable(&self) -> bool {
        self.progress.availability == Availability::Unavailable
    }

    /// Returns true if requests have waited for `request-timeout` without any entry being applied.
    pub(crate) fn has_timed_out(&self, env: &Env) -> bool {
        self.progress.stalled_for >= env.config().request_timeout()
    }

    /// Returns how long requests, or a node that is starting, have waited for an entry to be
    /// applied, or for one of this node's proposals. Two syncs of a disk that has proven slow do
    /// not count.
    pub(crate) fn time_without_progress(&self) -> Duration {
        self.progress.unexpected_wait()
    }

    /// Returns true if requests have recently waited two seconds or more for a sync that completed.
    pub(crate) const fn has_slow_disk(&self) -> bool {
        self.progress.slow_sync.is_some()
    }

    /// Checks whether an entry was applied since the last call, and ends the requests that cannot
    /// be answered. Returns how much of the time since that call counts as waiting.
    pub(crate) fn check_progress(&mut self, front: &mut Frontend, now: Duration) -> Duration {
        let is_idle =
            self.proposals.is_empty() && self.reads.is_empty() && front.lifecycle.has_started();
        let (progress, applied) = (self.status().progress(), self.machine.applied_index());
        let waited = self.progress.check(now, applied, is_idle, &progress);
        // A backlog or a slow disk explains the wait.
        let is_overdue = self.proposals.proposals_inflight() > 0
            && applied >= self.status().commit_index()
            && !progress.needs_slow_disk;
        let overdue = if is_overdue { waited } else { Duration::ZERO };
        self.progress.check_own_proposals(self.applied_sequence(), overdue);
        if is_injected(Canary::ConnectionsStayOpen) {
            return waited;
        }
        self.update_availability(front);
        if self.is_unavailable() || self.has_timed_out(&front.env) {
            let until = if self.is_unavailable() { Duration::MAX } else { now };
            self.expire_sent_writes(front, now, progress.committed_sequence);
            self.expire_unsent_writes(front, until, None);
            let error = self.is_restoring().then_some(errors::LOADING);
            self.reads.reject_overdue(front, until, error.as_ref());
        } else if applied >= self.status().commit_index() && !self.is_sole_voter() {
            // Applying more entries does not help a read whose stamp is far ahead of the leader's
            // clock.
            self.time_out_tick_waits(front, now);
        }
        waited
    }

    /// Closes all connections when the node becomes unavailable.
    pub(crate) fn update_availability(&mut self, front: &Frontend) {
        let has_timed_out =
            self.has_timed_out(&front.env) && self.progress.stalled_for >= UNAVAILABLE_AFTER;
        // Without disk space, a node still serves reads, and no other node could do more.
        let is_unavailable = self.is_too_small()
            || front.lifecycle.is_serving()
                && !self.is_sole_voter()
                && !is_injected(Canary::ConnectionsStayOpen)
                && (self.status().progress().unavailability.is_some()
                    || has_timed_out && !self.status().lacks_disk_space());
        let recovering = || Availability::Recovering {
            last_sequence: self.proposals.last_sequence(),
            first_client: front.clients.allocate_id(),
        };
        self.progress.availability = match self.progress.availability {
            Availability::Available | Availability::Recovering { .. } if is_unavailable => {
                self.raft.send(DriverRequest::SetHasClosedClients(true));
                self.blocked.close_all();
                self.close_clients(front, |_| true);
                Availability::Unavailable
            }
            Availability::Unavailable if !is_unavailable => recovering(),
            // The next leader would serve these waiters before their departures could reach it.
            Availability::Available
                if self.status().leader_id() == 0
                    && self.proposals.owners().any(|to| to.ticket == UNBLOCK_TICKET) =>
            {
                self.raft.send(DriverRequest::SetHasClosedClients(true));
                recovering()
            }
            Availability::Recovering { last_sequence, first_client }
                if self.proposals.is_applied(last_sequence)
                    && !self
                        .proposals
                        .owners()
                        .any(|to| is_cleanup(to.ticket) && to.client.id < first_client) =>
            {
                self.raft.send(DriverRequest::SetHasClosedClients(false));
                Availability::Available
            }
            unchanged => unchanged,
        };
    }

    /// Runs no further command on the selected connections, and closes each one when its requests in
    /// flight have ended. Blocked commands are cancelled through the log.
    pub(crate) fn close_clients(&mut self, front: &Frontend, selects: impl Fn(&Client) -> bool) {
        for client in front.clients.iter().filter(|client| selects(client)) {
            client.replies.borrow_mut().mute_and_close();
            self.clean_up_client(&front.env, client);
        }
    }

    /// Returns true if a shutdown must keep the log open for a request. It waits for no election
    /// just to apply cleanup requests, because the end of this node's session has the same effect.
    pub(crate) fn has_requests_to_finish(&self) -> bool {
        let has_leader = self.status().leader_id() != 0;
        !self.reads.is_empty()
            || self.proposals.owners().any(|to| has_leader || !is_cleanup(to.ticket))
    }

    /// Gives up on the writes that have left this node, as far as that is safe.
    fn expire_sent_writes(&mut self, front: &mut Frontend, now: Duration, committed: u64) {
        self.proposals.expire_numbered(now, committed, |to| {
            if is_cleanup(to.ticket) {
                return;
            }
            coverage::reached(Mark::OutcomeUnknown);
            front.stats.counters.add(Counter::UnknownOutcomes, 1);
            let error = is_injected(Canary::SubmittedWriteRejected).then_some(errors::LOADING);
            fail(front, &to, error.as_ref());
        });
    }

    /// Drops the writes that have not left this node and whose deadline is at or before `until`.
    pub(super) fn expire_unsent_writes(
        &mut self,
        front: &mut Frontend,
        until: Duration,
        error: Option<&ReplyError>,
    ) {
        let no_leader = self.status().leader_id() == 0;
        let mut cleanups = Vec::new();
        self.proposals.expire_waiting(until, |to| {
            if is_cleanup(to.ticket) {
                return cleanups.push(to);
            }
            coverage::reached(if no_leader { Mark::RejectedNoQuorum } else { Mark::RejectedBusy });
            reject_unsent(front, &to, error);
        });
        if !front.lifecycle.is_closing() {
            // Disconnected clients must not stay in the state, so cleanup requests are never
            // dropped.
            cleanups.into_iter().for_each(|to| self.propose_cleanup(&front.env, to));
        }
    }
}

/// Ends a write that has not left this node, like [`fail`].
pub(super) fn reject_unsent(front: &mut Frontend, to: &ReplyTo, error: Option<&ReplyError>) {
    if to.client.block_state.blocking_ticket() == Some(to.ticket) {
        to.client.block_state.unblock_from_keys(); // it will never be applied
    }
    front.stats.counters.add(Counter::Refused, 1);
    fail(front, to, error);
}

/// Replies with `error`. If there is none, closes the connection instead.
pub(super) fn fail(front: &Frontend, to: &ReplyTo, error: Option<&ReplyError>) {
    match error {
        Some(error) => to.send(&front.clients, &Reply::Error(error.clone())),
        None => to.close_without_reply(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies an entry, and then waits `seconds` for the disk. Returns the unexpected wait.
    fn sync(tracker: &mut StallTracker, seconds: u64) -> u64 {
        let node = Progress { needs_slow_disk: true, ..Progress::default() };
        let applied = tracker.applied_index + 1;
        for _ in 0..=10 * seconds {
            tracker.check(tracker.checked_at + Duration::from_millis(100), applied, false, &node);
        }
        tracker.unexpected_wait().as_secs()
    }

    #[test]
    fn entries_of_other_nodes_do_not_end_the_wait_for_a_proposal() {
        let mut tracker = StallTracker::default();
        for (applied_sequence, seconds) in [(0, 2), (0, 4), (1, 0), (1, 2)] {
            tracker.record_progress();
            tracker.check_own_proposals(applied_sequence, Duration::from_secs(2));
            assert_eq!(tracker.unexpected_wait().as_secs(), seconds);
        }
    }

    #[test]
    fn slow_syncs_become_expected_but_a_hung_disk_does_not() {
        let mut tracker = StallTracker::default();
        let waits = [5, 2, 0, 6, 20, 70, 4].map(|seconds| sync(&mut tracker, seconds));
        assert_eq!(waits, [5, 0, 0, 0, 8, 70, 4]);
    }
}
