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
use steadfast_core::shard::Layout;
use steadfast_core::spec::Flags;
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

/// A request that was not applied, because this shard did not serve its slot.
pub(crate) struct RefusedRequest {
    pub(crate) to: ReplyTo,
    pub(crate) slot: u16,
    /// The encoded request, or nothing if this node has no copy of it.
    encoded: Vec<u8>,
    flags: RequestFlags,
    /// The number of the batch that was frozen after the request's entry, or 0 if there was none.
    batch: Option<u64>,
}

/// What a connection records about a request in flight.
#[derive(Clone, Copy)]
pub(super) struct RequestFlags {
    pub(super) may_block: bool,
    /// Whether its reads are tracked for client-side caching.
    pub(super) is_tracked: bool,
}

impl RefusedRequest {
    /// Charges the request to its connection, which runs no command until all its replies are ready.
    pub(super) fn hold(to: ReplyTo, slot: u16, encoded: Vec<u8>, flags: RequestFlags) -> Self {
        if flags.may_block {
            to.client.block_state.propose(to.ticket); // the connection must notice that its client has left
        }
        to.client.replies.borrow_mut().stall();
        to.client.replies.borrow_mut().charge_request(encoded.len());
        Self { to, slot, encoded, flags, batch: None }
    }

    /// Must be called with the layout after the request's entry. Later calls change nothing.
    pub(super) fn record_batch(&mut self, layout: Option<&Layout>) {
        self.batch.get_or_insert_with(|| layout.and_then(Layout::frozen_batch).unwrap_or(0));
    }

    /// Returns whether the request was refused because of the batch with this number.
    pub(crate) fn is_refused_by(&self, batch: u64) -> bool {
        self.batch == Some(batch)
    }

    /// Ends the wait, and returns where to send the reply.
    pub(crate) fn release(self) -> ReplyTo {
        if self.flags.may_block {
            self.to.client.block_state.unblock_from_keys();
        }
        self.to.client.replies.borrow_mut().release_request(self.encoded.len());
        self.to
    }
}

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
        self.proposals.push(deadline, ReplyTo::new(client, ticket), |open| {
            let login = (session.login.user().as_deref(), password);
            encode_as(config, open, login, (name, session.no_touch), |open| {
                encode(open, LATEST_UNSET);
            });
        });
        front.env.request_flush();
        front.stats.activity.leave_untimed(); // the command is timed when it is applied
        ticket
    }

    /// Queues a request for the log again, after the move of its slot was aborted. No later write of
    /// its connection may be in flight.
    pub(crate) fn propose_again(&mut self, env: &Env, request: RefusedRequest) {
        let client = &request.to.client;
        // The cleanup of a muted connection may be in the log already. A pop would lose its element.
        let has_left = client.is_closed()
            || client.replies.borrow().is_muted()
            || request.flags.may_block && client.has_input_ended();
        if has_left || request.encoded.is_empty() {
            return request.release().close_without_reply();
        }
        let RefusedRequest { to, encoded, flags, .. } = request;
        to.client.replies.borrow_mut().release_request(encoded.len());
        if flags.is_tracked {
            to.client.replies.borrow_mut().mark_tracked(to.ticket);
        }
        self.proposals.push(env.deadline(), to, |open| open.extend_from_slice(&encoded));
        env.request_flush();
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
        env.request_flush();
    }

    /// Proposes a control request immediately, ahead of the queue. Returns its last sequence number.
    pub(super) fn propose_control(&mut self, env: &Env, control: &Control) -> u64 {
        self.propose_control_until(self.deadlines_by_size(env)(0).0, control)
    }

    /// Proposes a control request that may be applied only until log time `latest`. Returns its
    /// last sequence number.
    pub(crate) fn propose_control_until(&mut self, latest: UnixMillis, control: &Control) -> u64 {
        self.propose_now((Principal::INTERNAL, None), |batch| {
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
            let sequence = self.propose_now(caller, encode);
            self.awaited.insert(sequence, sender);
            front.env.request_flush();
            receiver
        })
    }

    /// Numbers the request that `encode` writes, and sends it ahead of the queue. Returns its last
    /// sequence number.
    pub(super) fn propose_now(
        &mut self,
        (principal, password): (Principal<'_>, Option<&PasswordHash>),
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> u64 {
        let encode = |batch: &mut Vec<u8>| entry::push_as(batch, principal, password, encode);
        self.proposals.assign_sequence_internal(self.raft.origin(), encode, |sequence, op| {
            self.raft.send(DriverRequest::Proposal { sequence, op });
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

    /// Returns true if the open batch should collect more requests until the running sync ends. On
    /// a sole voter, it would share the next sync with later requests anyway.
    pub(crate) fn keeps_batch_open(&self) -> bool {
        self.proposals.may_stay_open() && self.is_sole_voter_syncing()
    }

    /// Returns true if this node is the only voter, and an entry is on its way through the log.
    pub(super) fn is_sole_voter_syncing(&self) -> bool {
        self.is_sole_voter()
            && (self.proposals.proposals_inflight() > 0
                || self.machine.applied_index() < self.status().last_index())
    }

    /// Numbers and sends queued requests, up to the in-flight limits. Returns false if the driver
    /// did not accept a proposal.
    pub(crate) fn send_proposals(&mut self, env: &Env) -> bool {
        let mut is_sent = true;
        while is_sent
            && self.proposals.has_waiting()
            && self.proposals.proposals_inflight() < INFLIGHT_MAX
            && self.proposals.bytes_inflight() < PROPOSALS_INFLIGHT_BYTES_MAX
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
                is_sent &= self.raft.try_send(DriverRequest::Proposal { sequence, op });
            });
        }
        is_sent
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
        front.env.request_flush();
    }

    /// Returns the bytes that can be added before the queue is full.
    #[inline]
    pub(crate) fn queue_free_bytes(&self) -> usize {
        QUEUE_BYTES_MAX.saturating_sub(self.proposals.waiting_bytes())
    }
}
