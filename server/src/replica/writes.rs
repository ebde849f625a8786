//! The write path up to the log: admission, queueing, sending and timeouts. Requests time out only
//! while the cluster makes no progress, so that overload causes back-pressure rather than errors.

use std::rc::Rc;
use std::time::Duration;

use steadfast_core::acl::PasswordHash;
use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::{self, Principal};
use steadfast_core::spec::Flags;
use steadfast_replication::api::{DriverRequest, PROPOSALS_INFLIGHT_BYTES_MAX};
use steadfast_replication::types::PROPOSAL_WINDOW_BYTES;

use super::Replica;
use super::blocked::is_cleanup;
use crate::client::{Client, ReplySlot, ReplyTo, WaitingRead};
use crate::config::Config;
use crate::env::Env;
use crate::errors;
use crate::frontend::Frontend;
use crate::stats::Counter;

/// Maximum number of in-flight proposals on a single node. One proposal is synced while the next
/// one accumulates requests. Allowing more would only make each proposal smaller.
const INFLIGHT_MAX_SINGLE_NODE: usize = 2;
/// Maximum number of in-flight proposals in a cluster, where each proposal takes an extra round
/// trip.
const INFLIGHT_MAX_CLUSTER: usize = 8;
/// The queue is full when the requests without a sequence number reach this size.
const QUEUE_BYTES_MAX: usize = 1 << 20;
/// The maximum time between two checks that counts as waiting. A longer gap means that the event
/// loop was busy and could not observe progress.
const CHECK_GAP_MAX: Duration = Duration::from_millis(200);
/// Placeholder for a request's `latest` stamp until the request gets its sequence number.
const LATEST_UNSET: UnixMillis = UnixMillis(0);

/// Measures how long requests have waited without any entry being applied.
#[derive(Debug, Default)]
pub(super) struct StallTracker {
    checked_at: Duration,
    applied_index: u64,
    stalled_for: Duration,
}

impl StallTracker {
    /// Resets the stall timer. Used when the node makes progress without applying an entry.
    pub(super) const fn record_progress(&mut self) {
        self.stalled_for = Duration::ZERO;
    }
}

/// Appends a request from `user` to a batch. If `password` is given, the request runs only if the
/// password is still valid for that user.
#[inline]
fn encode_as(
    config: &Config,
    batch: &mut Vec<u8>,
    user: Option<&[u8]>,
    password: Option<&PasswordHash>,
    encode: impl FnOnce(&mut Vec<u8>),
) {
    match password {
        Some(password) => {
            entry::push_with_password(batch, config.script_caller(user), password, encode);
        }
        None if user.is_none() && config.renamed.is_empty() => encode(batch),
        None => entry::push_as(batch, config.script_caller(user), encode),
    }
}

/// Appends a waiting read of `client` to a batch.
fn encode_read(
    config: &Config,
    batch: &mut Vec<u8>,
    client: u64,
    read: &WaitingRead,
    password: Option<&PasswordHash>,
) {
    encode_as(config, batch, read.user.as_deref(), password, |batch| {
        entry::push_command(batch, client, LATEST_UNSET, read.db as u16, &read.command.first());
    });
}

impl Replica {
    /// Rejects a write if the disk is full, or if the queue is full and the cluster is stalled.
    pub(crate) fn admit_write(&self, env: &Env, flags: Flags) -> Result<(), ReplyError> {
        let frees_space =
            || flags.contains(Flags::ONLY_DELETES) && !is_injected(Canary::DeletesNeedDiskSpace);
        if self.status().disk_full() && !frees_space() {
            coverage::reached(Mark::RejectedDiskFull);
            return Err(errors::disk_full());
        }
        if self.rejects_writes(env) {
            let no_leader = self.status().leader_id() == 0;
            return Err(if no_leader { errors::no_quorum() } else { errors::no_progress() });
        }
        Ok(())
    }

    /// Queues a request from `client` for the log, and returns the ticket of its reply slot.
    /// `encode` receives a placeholder for the request's `latest` stamp. Any reads on the
    /// connection that have not run yet are queued first, because the write would otherwise
    /// overtake them.
    pub(crate) fn propose(
        &mut self,
        front: &mut Frontend,
        client: &Rc<Client>,
        slot: ReplySlot,
        encode: impl FnOnce(&mut Vec<u8>, UnixMillis),
    ) -> u64 {
        let config = front.env.config();
        let deadline = front.stats.activity.began() + config.request_timeout();
        let (mut replies, session) = (client.replies.borrow_mut(), client.session.borrow());
        let applied = self.machine.last_stamp().time;
        let may_be_revoked = !self.is_sole_voter() && client.id != entry::INTERNAL_CLIENT;
        if !is_injected(Canary::WriteOvertakesRead) {
            replies.batch_reads(|ticket, read| {
                let password = read.credential.provisional(applied).filter(|_| may_be_revoked);
                self.proposals.push(deadline, ReplyTo::new(client, ticket), |open| {
                    encode_read(config, open, client.id, read, password);
                });
            });
        }
        let ticket = replies.reserve(slot);
        if session.tracks_reads() {
            replies.mark_tracked(ticket);
        }
        let password = session.credential.provisional(applied).filter(|_| may_be_revoked);
        self.proposals.push(deadline, ReplyTo::new(client, ticket), |open| {
            encode_as(config, open, session.user.as_deref(), password, |open| {
                encode(open, LATEST_UNSET);
            });
        });
        front.env.request_flush();
        front.stats.activity.leave_untimed(); // the command is timed when it is applied
        ticket
    }

    /// Queues the read at the head of a client's reply queue for the log.
    pub(crate) fn propose_head_read(&mut self, env: &Env, client: &Rc<Client>) {
        let (deadline, applied) = (env.deadline(), self.machine.last_stamp().time);
        client.replies.borrow_mut().batch_head_read(|ticket, read| {
            let password = read.credential.provisional(applied);
            self.proposals.push(deadline, ReplyTo::new(client, ticket), |open| {
                encode_read(env.config(), open, client.id, read, password);
            });
        });
        env.request_flush();
    }

    /// Proposes an internal command immediately, ahead of the queue. Returns its last sequence
    /// number.
    pub(super) fn propose_internal(&mut self, env: &Env, db: u16, argv: &[Vec<u8>]) -> u64 {
        self.propose_internal_until(self.latest_by_size(env)(0), db, argv)
    }

    /// Proposes an internal command that may be applied only until log time `latest`. Returns its
    /// last sequence number.
    pub(crate) fn propose_internal_until(
        &mut self,
        latest: UnixMillis,
        db: u16,
        argv: &[Vec<u8>],
    ) -> u64 {
        let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
        let encode = |batch: &mut Vec<u8>| {
            entry::push_as(batch, Principal::INTERNAL, |batch| {
                entry::push_command(batch, entry::INTERNAL_CLIENT, latest, db, &argv);
            });
        };
        self.proposals.assign_sequence_internal(self.raft.origin(), encode, |sequence, op| {
            self.raft.send(DriverRequest::Proposal { sequence, op });
        })
    }

    /// Returns a function that computes a request's `latest` stamp from its size. The state machine
    /// rejects the request after this stamp, so that no write takes effect long after its client
    /// timed out. A large request gets an additional timeout period for each proposal window that
    /// it fills.
    fn latest_by_size(&self, env: &Env) -> impl Fn(usize) -> UnixMillis + use<> {
        // A sole voter needs no deadline, because it never resends. It stamps entries on the event
        // loop's thread, so a late stamp would only mean that the thread was busy.
        let now = if self.is_sole_voter() { UnixMillis(u64::MAX) } else { self.log_time(env) };
        let timeout = u64::try_from(env.config().request_timeout().as_millis()).unwrap_or(u64::MAX);
        move |bytes| {
            let windows = 1 + (bytes / PROPOSAL_WINDOW_BYTES) as u64;
            UnixMillis(now.0.saturating_add(timeout.saturating_mul(windows)))
        }
    }

    /// Returns true if queued requests may be sent. Requests are held back during a restore. A sent
    /// request would have to wait for the restore to get its reply, whereas an unsent one can be
    /// rejected on time.
    pub(crate) fn may_send_proposals(&self, front: &Frontend) -> bool {
        front.lifecycle.has_started() && !self.is_restoring() && self.status().leader_id() != 0
    }

    /// Numbers and sends queued requests, up to the in-flight limits. Returns false if the driver
    /// did not accept a proposal.
    pub(crate) fn send_proposals(&mut self, env: &Env) -> bool {
        let inflight_max =
            if self.is_sole_voter() { INFLIGHT_MAX_SINGLE_NODE } else { INFLIGHT_MAX_CLUSTER };
        let mut is_sent = true;
        while is_sent
            && self.proposals.has_waiting()
            && self.proposals.proposals_inflight() < inflight_max
            && self.proposals.bytes_inflight() < PROPOSALS_INFLIGHT_BYTES_MAX
        {
            let latest = self.latest_by_size(env);
            let stamp = |request: &mut [u8]| {
                entry::raise_latest(request, latest(request.len()))
                    .expect("a locally encoded request is valid");
            };
            self.proposals.assign_sequence(self.raft.origin(), stamp, |sequence, op| {
                is_sent &= self.raft.try_send(DriverRequest::Proposal { sequence, op });
            });
        }
        is_sent
    }

    /// Returns the bytes that can be added before the queue is full.
    #[inline]
    pub(crate) fn queue_free_bytes(&self) -> usize {
        QUEUE_BYTES_MAX.saturating_sub(self.proposals.waiting_bytes())
    }

    /// Returns true if writes are rejected immediately, because the queue is full and the cluster
    /// makes no progress.
    #[inline]
    pub(crate) fn rejects_writes(&self, env: &Env) -> bool {
        self.queue_free_bytes() == 0 && self.is_stalled(env)
    }

    /// Returns true if requests have waited for `request-timeout` without any entry being applied.
    pub(crate) fn is_stalled(&self, env: &Env) -> bool {
        self.progress.stalled_for >= env.config().request_timeout()
    }

    /// Checks whether an entry was applied since the last call. Returns how much of the time since
    /// that call counts as waiting.
    pub(crate) fn check_progress(&mut self, now: Duration) -> Duration {
        let is_idle = self.proposals.is_empty() && self.reads.is_empty();
        let (state, applied) = (&mut self.progress, self.machine.applied_index());
        let waited =
            now.saturating_sub(std::mem::replace(&mut state.checked_at, now)).min(CHECK_GAP_MAX);
        let has_applied = std::mem::replace(&mut state.applied_index, applied) != applied;
        state.stalled_for =
            if has_applied || is_idle { Duration::ZERO } else { state.stalled_for + waited };
        waited
    }

    /// Fails the requests whose deadline has passed.
    pub(crate) fn time_out_requests(&mut self, front: &mut Frontend, now: Duration) {
        let no_leader = self.status().leader_id() == 0;
        let unsent = if no_leader { errors::no_quorum() } else { errors::no_progress() };
        let definite = is_injected(Canary::SubmittedWriteRejected);
        let sent = if definite { errors::no_quorum() } else { errors::unknown_outcome() };
        self.expire_writes(front, now, &unsent, &sent);
        self.reads.reject_overdue(front, now, &Reply::Error(errors::read_timed_out()));
    }

    /// Fails the writes whose deadline is at or before `until`. Writes that never left this node
    /// get the error `unsent`, and the others get `sent`.
    pub(super) fn expire_writes(
        &mut self,
        front: &mut Frontend,
        until: Duration,
        unsent: &ReplyError,
        sent: &ReplyError,
    ) {
        let no_leader = self.status().leader_id() == 0;
        let (clients, counters) = (&front.clients, &mut front.stats.counters);
        let mut cleanups = Vec::new();
        self.proposals.expire_waiting(until, |to| {
            if is_cleanup(to.ticket) {
                return cleanups.push(to);
            }
            if to.client.block_state.blocking_ticket() == Some(to.ticket) {
                to.client.block_state.unblock_from_keys(); // it will never be applied
            }
            coverage::reached(if no_leader { Mark::RejectedNoQuorum } else { Mark::RejectedBusy });
            counters.add(Counter::Refused, 1);
            to.send(clients, &Reply::Error(unsent.clone()));
        });
        let numbered = self.proposals.last_sequence();
        self.proposals.expire_numbered(until, |to| {
            coverage::reached(Mark::UnknownReturned);
            counters.add(Counter::UnknownOutcomes, 1);
            to.client.record_unknown_outcome(numbered);
            // The request may still be applied and block or subscribe the client. Closing the
            // connection cleans up in that case.
            let may_block = to.client.block_state.blocking_ticket() == Some(to.ticket);
            if may_block || to.client.replies.borrow().is_subscribing() {
                to.client.replies.borrow_mut().close_after_replies();
            }
            to.send(clients, &Reply::Error(sent.clone()));
        });
        if !front.lifecycle.is_closing() {
            // Disconnected clients must not stay in the state, so cleanup requests are never
            // dropped.
            cleanups.into_iter().for_each(|to| self.propose_cleanup(&front.env, to));
        }
    }
}
