//! The write path up to the log: admission, queueing and sending.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::acl::PasswordHash;
use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::{self, Principal};
use steadfast_core::level_1;
use steadfast_core::machine::Outcome;
use steadfast_core::machine::control::Control;
use steadfast_core::spec::Flags;
use steadfast_core::state::Replicated;
use steadfast_replication::api::{DriverRequest, PROPOSALS_INFLIGHT_BYTES_MAX};
use steadfast_replication::types::PROPOSAL_WINDOW_BYTES;
use tokio::sync::oneshot;

use super::Replica;
use super::unavailable::reject_unsent;
use crate::client::session::Session;
use crate::client::{CallSettings, Client, ReplySlot, ReplyTo, WaitingRead};
use crate::config::Config;
use crate::env::Env;
use crate::errors;
use crate::frontend::Frontend;

/// Maximum number of in-flight proposals.
const INFLIGHT_MAX: usize = 8;
/// The queue is full when the requests without a sequence number reach this size.
const QUEUE_BYTES_MAX: usize = 1 << 20;
/// Placeholder for a request's `latest` stamp until the request gets its sequence number.
const LATEST_UNSET: UnixMillis = UnixMillis(0);
/// The most awaited requests in flight. They bypass the other limits, as control requests do.
const AWAITED_MAX: usize = 8;

/// For each sequence number of [`Replica::propose_awaited`], where to send the outcome.
pub(super) type AwaitedReplies = BTreeMap<u64, oneshot::Sender<Outcome<'static>>>;

/// Returns the name under which a client's requests are logged, which is empty if there is none.
/// `level` is that of the applied state. The level of a later entry is never lower.
#[inline]
fn logged_name(session: &Session, level: u32) -> &[u8] {
    if level_1::omits_client_names(level) { &[] } else { &session.name }
}

/// Appends a request from `user` to a batch. If `password` is given, the request runs only if the
/// password is still valid for that user.
#[inline]
fn encode_as(
    config: &Config,
    batch: &mut Vec<u8>,
    (user, password): (Option<&[u8]>, Option<&PasswordHash>),
    (name, no_touch): (&[u8], bool),
    encode: impl FnOnce(&mut Vec<u8>),
) {
    if password.is_none() && user.is_none() && config.renamed.is_empty() && !no_touch {
        return entry::push_named(batch, name, encode);
    }
    let encode =
        |batch: &mut Vec<u8>| entry::push_as(batch, config.script_caller(user), password, encode);
    entry::push_named(batch, name, |batch| {
        if no_touch { entry::push_no_touch(batch, encode) } else { encode(batch) }
    });
}

/// Appends a waiting read of `client` to a batch. It can turn out to be a write, so it has the name.
fn encode_read(
    config: &Config,
    batch: &mut Vec<u8>,
    (client, name): (u64, &[u8]),
    read: &WaitingRead,
    password: Option<&PasswordHash>,
) {
    let CallSettings { db, no_touch, .. } = read.settings;
    encode_as(config, batch, (read.login.user().as_deref(), password), (name, no_touch), |batch| {
        entry::push_command(batch, client, LATEST_UNSET, db as u16, &read.command.first());
    });
}

impl Replica {
    /// Rejects a write if no majority of the nodes has disk space.
    pub(crate) fn admit_write(&self, flags: Flags) -> Result<(), ReplyError> {
        let frees_space =
            || flags.contains(Flags::ONLY_DELETES) && !is_injected(Canary::DeletesNeedDiskSpace);
        if self.status().lacks_disk_space() && !frees_space() {
            coverage::reached(Mark::RejectedDiskFull);
            return Err(errors::DISK_FULL);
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
        let name = logged_name(&session, self.machine.level());
        let may_be_revoked = !self.is_sole_voter() && client.id != entry::INTERNAL_CLIENT;
        if !is_injected(Canary::WriteOvertakesRead) {
            replies.batch_reads(|ticket, read| {
                let password = read.login.provisional(applied).filter(|_| may_be_revoked);
                self.proposals.push(deadline, ReplyTo::new(client, ticket), |open| {
                    encode_read(config, open, (client.id, name), read, password);
                });
            });
        }
        let ticket = replies.reserve(slot);
        if session.tracks_reads() {
            replies.mark_tracked(ticket);
        }
        let password = session.login.provisional(applied).filter(|_| may_be_revoked);
        let mut saved = 0;
        self.proposals.push(deadline, ReplyTo::new(client, ticket), |open| {
            let login = (session.login.user().as_deref(), password);
            encode_as(config, open, login, (name, session.no_touch), |open| {
                let context: (&Replicated, _) = (&self.machine, config.compression_level);
                saved = self.compressor.push(context, open, |open| encode(open, LATEST_UNSET));
            });
        });
        self.proposals.record_compression(saved);
        front.env.wake();
        front.stats.activity.leave_untimed(); // the command is timed when it is applied
        ticket
    }

    /// Queues the read at the head of a client's reply queue for the log.
    pub(crate) fn propose_head_read(&mut self, env: &Env, client: &Rc<Client>) {
        let (deadline, applied) = (env.deadline(), self.machine.last_stamp().time);
        let session = client.session.borrow();
        let name = logged_name(&session, self.machine.level());
        client.replies.borrow_mut().batch_head_read(|ticket, read| {
            let password = read.login.provisional(applied);
            self.proposals.push(deadline, ReplyTo::new(client, ticket), |open| {
                encode_read(env.config(), open, (client.id, name), read, password);
            });
        });
        env.wake();
    }

    /// Proposes a control request ahead of the queue. Returns its last sequence number.
    pub(super) fn propose_control(&mut self, env: &Env, control: &Control) -> u64 {
        env.wake();
        self.propose_control_until(self.deadlines_by_size(env)(0).0, control)
    }

    /// Proposes a control request that may be applied only until log time `latest`. Returns its
    /// last sequence number.
    pub(crate) fn propose_control_until(&mut self, latest: UnixMillis, control: &Control) -> u64 {
        self.propose_internal((Principal::INTERNAL, None), |batch| {
            control.push(batch, entry::INTERNAL_CLIENT, latest);
        })
    }

    /// Proposes the request that `encode` writes, which has no connection on this node. The receiver
    /// gets its outcome. Returns `None` if the node cannot propose it now.
    pub(crate) fn propose_awaited(
        &mut self,
        front: &Frontend,
        caller: (Principal<'_>, Option<&PasswordHash>),
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> Option<oneshot::Receiver<Outcome<'static>>> {
        self.awaited.retain(|sequence, _| !self.proposals.is_applied(*sequence));
        let can_propose = self.awaited.len() < AWAITED_MAX
            && self.is_registered()
            && self.status().leader_id() != 0
            && !front.lifecycle.is_closing()
            && self.check_health().and_then(|()| self.admit_write(Flags::empty())).is_ok();
        can_propose.then(|| {
            let (sender, receiver) = oneshot::channel();
            let sequence = self.propose_internal(caller, encode);
            self.awaited.insert(sequence, sender);
            front.env.wake();
            receiver
        })
    }

    /// Numbers the request that `encode` writes, ahead of the queue. It leaves with the next batch.
    /// Returns its last sequence number.
    pub(super) fn propose_internal(
        &mut self,
        (principal, password): (Principal<'_>, Option<&PasswordHash>),
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> u64 {
        let encode = |batch: &mut Vec<u8>| entry::push_as(batch, principal, password, encode);
        self.proposals.assign_sequence_internal(self.raft.origin(), encode, |sequence, op| {
            self.raft.add_proposal(sequence, op);
        })
    }

    /// Returns a function that computes two deadlines from a request's size. The state machine
    /// rejects the request after the first, which is in log time. This node may close the client's
    /// connection after the second. The difference covers the error of the node's estimate of log
    /// time. A large request gets an additional timeout for each proposal window that it fills.
    fn deadlines_by_size(&self, env: &Env) -> impl Fn(usize) -> (UnixMillis, Duration) + use<> {
        let (now, timeout) = (env.now(), env.config().request_timeout());
        // A sole voter needs no deadline, because it never resends. It stamps entries on the event
        // loop's thread, so a late stamp would only mean that the thread was busy.
        let has_deadline = !self.is_sole_voter() && !is_injected(Canary::WriteWithoutDeadline);
        let log_time = if has_deadline { self.log_time_at(now).0 } else { u64::MAX };
        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        move |bytes| {
            let windows = 1 + (bytes / PROPOSAL_WINDOW_BYTES) as u64;
            let total_ms = timeout_ms.saturating_mul(windows);
            let latest = UnixMillis(log_time.saturating_add(total_ms - timeout_ms / 5));
            (latest, now.saturating_add(Duration::from_millis(total_ms)))
        }
    }

    /// Returns true if queued requests may be sent. Requests are held back during a restore. A sent
    /// request would have to wait for the restore to get its reply, whereas an unsent one can be
    /// rejected on time.
    pub(crate) fn may_send_proposals(&self, front: &Frontend) -> bool {
        front.lifecycle.has_started() && !self.is_restoring() && self.status().leader_id() != 0
    }

    /// Returns the last sequence number that has left for the log, and the size of the numbered proposals
    /// that have not. That is `None` unless a proposal or a tick is waiting.
    pub(crate) fn sent_proposals(&self) -> (u64, Option<usize>) {
        let next = self.raft.first_unsent_sequence();
        (next.map_or_else(|| self.proposals.last_sequence(), |it| it - 1), self.raft.unsent_bytes())
    }

    pub(crate) fn send_numbered(&mut self) {
        self.raft.send_batch();
    }

    /// Numbers queued requests, up to the in-flight limits.
    pub(crate) fn number_waiting_requests(&mut self, env: &Env) {
        while self.proposals.has_waiting()
            && self.proposals.proposals_inflight() < INFLIGHT_MAX
            && self.proposals.expanded_bytes_inflight() < PROPOSALS_INFLIGHT_BYTES_MAX
            && !self.next_request_awaits_disk_space(env)
            && !self.next_request_awaits_room(env)
        {
            let deadlines = self.deadlines_by_size(env);
            let of_small_request = deadlines(0);
            let stamp = |request: &mut [u8]| {
                let is_small = request.len() < PROPOSAL_WINDOW_BYTES;
                let (latest, deadline) =
                    if is_small { of_small_request } else { deadlines(request.len()) };
                entry::raise_latest(request, latest).expect("a locally encoded request is valid");
                deadline
            };
            self.proposals.assign_sequence(self.raft.origin(), stamp, |sequence, op| {
                self.raft.add_proposal(sequence, op);
            });
        }
    }

    /// A numbered request cannot be withdrawn, so it needs its disk space first. A disk counts as full
    /// while half a segment is left, which covers the small requests that three nodes have in flight.
    fn next_request_awaits_disk_space(&mut self, env: &Env) -> bool {
        let unreserved_max =
            if self.status().disk_full() { 0 } else { env.config().segment_bytes / 8 };
        !is_injected(Canary::DiskSpaceNotReserved)
            && self.proposals.first_awaits_disk_space(unreserved_max, |ticket, bytes| {
                self.raft.send(DriverRequest::ReserveSpace { ticket, bytes });
            })
    }

    /// Handles the result of `DriverRequest::ReserveSpace`, and rejects a request that does not fit.
    pub(crate) fn finish_reservation(&mut self, front: &mut Frontend, ticket: u64, fits: bool) {
        if let Some(to) = self.proposals.finish_reservation(ticket, fits) {
            coverage::reached(Mark::RejectedDiskFull);
            // This node is about to become unavailable, and the client can use another one.
            let is_full_alone = self.status().disk_full() && !self.status().lacks_disk_space();
            reject_unsent(front, &to, (!is_full_alone).then_some(&errors::NO_DISK_SPACE));
        }
    }

    /// Returns the bytes that can be added before the queue is full.
    #[inline]
    pub(crate) fn queue_free_bytes(&self) -> usize {
        QUEUE_BYTES_MAX.saturating_sub(self.proposals.expanded_waiting_bytes())
    }
}
