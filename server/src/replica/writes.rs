//! The path of a write into the log: whether it is admitted, how it is queued and sent, and when it times out. Requests time out only while
//! the cluster makes no progress (`docs/decisions/2026-12-26-back-pressure.md`).

use std::rc::Rc;
use std::time::Duration;

use steadfast_core::acl::PasswordHash;
use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::{self, By};
use steadfast_core::spec::Flags;
use steadfast_replication::api::{Intake, PARCELS_INFLIGHT_BYTES_MAX};
use steadfast_replication::types::PROPOSAL_WINDOW_BYTES;

use super::Replica;
use super::blocked::is_cleanup;
use crate::client::{Client, ReplyTo, Slot, WaitingRead};
use crate::config::Config;
use crate::env::Env;
use crate::errors;
use crate::frontend::Frontend;
use crate::stats::Counter;

/// Proposals in flight on a single node. One is being synced while the next gathers; more would only make each one smaller.
const INFLIGHT_MAX_ALONE: usize = 2;
/// Proposals in flight in a cluster, where each takes a round trip longer.
const INFLIGHT_MAX_CLUSTER: usize = 8;
/// The bytes of requests without a sequence number at which the queue is full.
const QUEUE_BYTES_MAX: usize = 1 << 20;
/// The most that the time between two checks counts as waiting. In a longer gap the event loop was busy, and could not see progress.
const CHECK_GAP_MAX: Duration = Duration::from_millis(200);
/// Stands for a request's `latest` stamp until the request gets its sequence number.
const LATEST_UNSET: UnixMillis = UnixMillis(0);

/// How long requests have waited without any entry being applied.
#[derive(Debug, Default)]
pub(super) struct Progress {
    checked_at: Duration,
    applied_index: u64,
    stalled_for: Duration,
}

impl Progress {
    /// Counts something other than an applied entry as progress.
    pub(super) const fn note(&mut self) {
        self.stalled_for = Duration::ZERO;
    }
}

/// Appends a request of `user` to a batch. With a `password`, the request runs only if the user still accepts it.
#[inline]
fn encode_as(
    config: &Config,
    batch: &mut Vec<u8>,
    user: Option<&[u8]>,
    password: Option<&PasswordHash>,
    encode: impl FnOnce(&mut Vec<u8>),
) {
    match password {
        Some(password) => entry::push_with_password(batch, config.by(user), password, encode),
        None if user.is_none() && config.renamed.is_empty() => encode(batch),
        None => entry::push_by(batch, config.by(user), encode),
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
    /// Checks that the disk and the queue have room for a write.
    pub(crate) fn admit_write(&self, env: &Env, flags: Flags) -> Result<(), ReplyError> {
        let makes_room =
            || flags.contains(Flags::ONLY_DELETES) && !is_planted(Canary::DeletesNeedRoom);
        if self.status().disk_full() && !makes_room() {
            coverage::reached(Mark::RefusedDiskFull);
            return Err(errors::disk_full());
        }
        if self.refuses_writes(env) {
            let no_leader = self.status().leader_id() == 0;
            return Err(if no_leader { errors::no_quorum() } else { errors::no_progress() });
        }
        Ok(())
    }

    /// Queues a request of `client` for the log, and returns the ticket of its reply slot. `encode` gets a placeholder for the request's
    /// `latest` stamp. Reads of the connection that have not run yet are queued first: otherwise the write would overtake them.
    pub(crate) fn propose(
        &mut self,
        front: &mut Frontend,
        client: &Rc<Client>,
        slot: Slot,
        encode: impl FnOnce(&mut Vec<u8>, UnixMillis),
    ) -> u64 {
        let config = front.env.config();
        let deadline = front.stats.activity.began() + config.request_timeout();
        let (mut replies, session) = (client.replies.borrow_mut(), client.session.borrow());
        let applied = self.machine.last_stamp().time;
        let may_be_revoked = !self.is_alone() && client.id != entry::NODE_ITSELF;
        if !is_planted(Canary::WriteOvertakesRead) {
            replies.batch_reads(|ticket, read| {
                let password = read.credential.provisional(applied).filter(|_| may_be_revoked);
                self.proposals.push(deadline, ReplyTo::new(client, ticket), |open| {
                    encode_read(config, open, client.id, read, password);
                });
            });
        }
        let ticket = replies.reserve(slot);
        if session.remembers_reads() {
            replies.keep_reads(ticket);
        }
        let password = session.credential.provisional(applied).filter(|_| may_be_revoked);
        self.proposals.push(deadline, ReplyTo::new(client, ticket), |open| {
            encode_as(config, open, session.user.as_deref(), password, |open| {
                encode(open, LATEST_UNSET);
            });
        });
        front.env.request_flush();
        front.stats.activity.leave_untimed(); // it is timed where it is applied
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

    /// Proposes a command of this node itself at once, ahead of the queue. Returns its last sequence number.
    pub(super) fn propose_internal(&mut self, env: &Env, db: u16, argv: &[Vec<u8>]) -> u64 {
        self.propose_internal_until(self.latest_by_size(env)(0), db, argv)
    }

    /// Proposes a command of this node itself that is applied only until the log time `latest`. Returns its last sequence number.
    pub(crate) fn propose_internal_until(
        &mut self,
        latest: UnixMillis,
        db: u16,
        argv: &[Vec<u8>],
    ) -> u64 {
        let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
        let encode = |batch: &mut Vec<u8>| {
            entry::push_by(batch, By::NODE_ITSELF, |batch| {
                entry::push_command(batch, entry::NODE_ITSELF, latest, db, &argv);
            });
        };
        self.proposals.number_own(self.raft.origin(), encode, |sequence, op| {
            self.raft.send(Intake::Parcel { sequence, op });
        })
    }

    /// Returns a function that computes the `latest` stamp of a request from its size. Apply answers "not applied" past this stamp, so that
    /// nothing takes effect long after its client was answered. A large request gets one timeout per window that it fills.
    fn latest_by_size(&self, env: &Env) -> impl Fn(usize) -> UnixMillis + use<> {
        // A sole voter never resends. It stamps entries on the event loop's thread, so a late stamp would only mean that it was busy.
        let now = if self.is_alone() { UnixMillis(u64::MAX) } else { self.log_time(env) };
        let timeout = u64::try_from(env.config().request_timeout().as_millis()).unwrap_or(u64::MAX);
        move |bytes| {
            let windows = 1 + (bytes / PROPOSAL_WINDOW_BYTES) as u64;
            UnixMillis(now.0.saturating_add(timeout.saturating_mul(windows)))
        }
    }

    /// Whether queued requests may be sent. During a restore their replies would have to wait; unsent, they can be refused in time.
    pub(crate) fn may_send_proposals(&self, front: &Frontend) -> bool {
        front.lifecycle.has_started() && !self.is_restoring() && self.status().leader_id() != 0
    }

    /// Numbers and sends queued requests, up to the limits for proposals in flight. Returns false if the driver takes no more.
    pub(crate) fn send_proposals(&mut self, env: &Env) -> bool {
        let inflight_max = if self.is_alone() { INFLIGHT_MAX_ALONE } else { INFLIGHT_MAX_CLUSTER };
        let mut is_sent = true;
        while is_sent
            && self.proposals.has_waiting()
            && self.proposals.parcels_inflight() < inflight_max
            && self.proposals.bytes_inflight() < PARCELS_INFLIGHT_BYTES_MAX
        {
            let latest = self.latest_by_size(env);
            let stamp = |request: &mut [u8]| {
                entry::raise_latest(request, latest(request.len())).expect("this node encoded it");
            };
            self.proposals.number(self.raft.origin(), stamp, |sequence, op| {
                is_sent &= self.raft.try_send(Intake::Parcel { sequence, op });
            });
        }
        is_sent
    }

    /// The bytes that may be queued before the queue is full.
    #[inline]
    pub(crate) fn queue_room(&self) -> usize {
        QUEUE_BYTES_MAX.saturating_sub(self.proposals.waiting_bytes())
    }

    /// Whether writes are refused at once, because the queue is full and the cluster makes no progress.
    #[inline]
    pub(crate) fn refuses_writes(&self, env: &Env) -> bool {
        self.queue_room() == 0 && self.is_stalled(env)
    }

    /// Whether requests have waited for `request-timeout` without any entry being applied.
    pub(crate) fn is_stalled(&self, env: &Env) -> bool {
        self.progress.stalled_for >= env.config().request_timeout()
    }

    /// Checks whether an entry was applied since the last call. Returns the time since then that counts as waiting.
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

    /// Answers the requests that are past their deadline.
    pub(crate) fn time_out_requests(&mut self, front: &mut Frontend, now: Duration) {
        let no_leader = self.status().leader_id() == 0;
        let unsent = if no_leader { errors::no_quorum() } else { errors::no_progress() };
        let definite = is_planted(Canary::HandedOverRefused);
        let sent = if definite { errors::no_quorum() } else { errors::unknown_outcome() };
        self.expire_writes(front, now, &unsent, &sent);
        self.reads.refuse_overdue(front, now, &Reply::Error(errors::read_timed_out()));
    }

    /// Answers the writes whose deadline is not after `until`: with `unsent` if they never left this node, and otherwise with `sent`.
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
        self.proposals.refuse_waiting(until, |to| {
            if is_cleanup(to.ticket) {
                return cleanups.push(to);
            }
            if to.client.block_state.blocking_ticket() == Some(to.ticket) {
                to.client.block_state.unblock_from_keys(); // it will never be applied
            }
            coverage::reached(if no_leader { Mark::RefusedNoQuorum } else { Mark::RefusedBusy });
            counters.add(Counter::Refused, 1);
            to.send(clients, &Reply::Error(unsent.clone()));
        });
        let numbered = self.proposals.last_sequence();
        self.proposals.give_up(until, |to| {
            coverage::reached(Mark::UnknownAnswered);
            counters.add(Counter::UnknownOutcomes, 1);
            to.client.note_unknown_outcome(numbered);
            // The request may still block or subscribe. Closing the connection undoes that.
            let may_block = to.client.block_state.blocking_ticket() == Some(to.ticket);
            if may_block || to.client.replies.borrow().is_subscribing() {
                to.client.replies.borrow_mut().close_after_replies();
            }
            to.send(clients, &Reply::Error(sent.clone()));
        });
        if !front.lifecycle.is_closing() {
            // The state must not keep clients that are gone, so these requests are never dropped.
            cleanups.into_iter().for_each(|to| self.propose_cleanup(&front.env, to));
        }
    }
}
