//! Keeps partially received requests and unread replies from delaying other clients.
//!
//! An input buffer grows only while the whole request would fit, so one of the requests can always
//! finish. Between reads, only the buffer is charged, so data that is merely announced takes no
//! memory. If other clients need the buffer of a stalled request, that request is rejected. An
//! open transaction is treated like a partially received request. A client that does not read its
//! replies is disconnected under the same conditions.

use std::cmp::Reverse;
use std::rc::{Rc, Weak};
use std::time::Duration;

use steadfast_core::entry::INTERNAL_CLIENT;

use super::Budget;
use crate::client::Client;

/// A request makes progress when the received part grows by its size divided by this value.
const PROGRESS_DIVISOR: usize = 32;
/// Smaller buffers are not worth a rejection.
const RECLAIMED_BYTES_MIN: usize = 2 << 10;
/// How often the stall timeout can be halved. A sender that had to wait needs time to resume.
const HALVINGS_MAX: u32 = 3;

/// Determines which part of the budget a partially received request may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InputClass {
    /// Shares three quarters of the budget, so that it does not wait behind larger requests.
    Small,
    /// Shares the first half of the budget. One request at a time may use the rest.
    Ordinary,
    /// Needs keys to be evicted as it arrives, so it must be the one request that uses the rest.
    Oversized,
    /// Only deletes keys. It must be the one request that uses the rest, and may exceed the budget
    /// by `excess_max` bytes instead of evicting keys.
    Deletion { excess_max: usize },
    /// Is not needed to finish a request, and may be held for long behind a blocked command. Shares
    /// the first half of the budget.
    Optional,
}

/// How long a partially received request has waited for its client. Time during which the client
/// waits for the node does not count.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct UploadProgress {
    /// The received bytes at the time of the last progress.
    received: usize,
    started_at: Duration,
    stalled_for: Duration,
    /// Set while the socket is empty.
    paused_at: Option<Duration>,
    is_expired: bool,
}

impl UploadProgress {
    pub(super) fn new(now: Duration) -> Self {
        Self { started_at: now, ..Self::default() }
    }

    pub(super) const fn started_at(self) -> Duration {
        self.started_at
    }

    /// Records that the socket is empty after `received` bytes of the request.
    pub(super) fn paused(self, received: usize, now: Duration) -> Self {
        let has_progress = received > self.received + self.received / PROGRESS_DIVISOR;
        let kept =
            if has_progress { Self { received, ..Self::new(self.started_at) } } else { self };
        Self { paused_at: Some(now), ..kept }
    }

    /// Records that the connection tries to read again.
    pub(super) fn resumed(self, now: Duration) -> Self {
        Self { stalled_for: self.stall(now).unwrap_or(self.stalled_for), paused_at: None, ..self }
    }

    /// Marks the request for rejection, unless its next read makes progress.
    pub(super) fn expired(self) -> Self {
        Self { is_expired: true, ..self }
    }

    pub(super) const fn is_expired(self) -> bool {
        self.is_expired
    }

    /// Returns the time without progress up to the last pause.
    pub(super) const fn sampled_stall(self) -> Duration {
        self.stalled_for
    }

    /// Returns the time without progress, if the socket is empty.
    pub(super) fn stall(self, now: Duration) -> Option<Duration> {
        self.paused_at.map(|since| self.stalled_for + now.saturating_sub(since))
    }
}

/// A client that holds `bytes` of memory, and has made no progress for the time `stall`.
struct StalledClient {
    client: Rc<Client>,
    bytes: usize,
    stall: Duration,
    /// A request can be rejected, but a reply cannot be taken back.
    has_unread_replies: bool,
}

impl Budget {
    /// Returns true if a request that needs `bytes` should get its memory from evictions.
    pub(crate) fn is_oversized(&self, bytes: usize) -> bool {
        bytes > self.own_usable()
            || self.write_bytes_max() > self.usable() && bytes > self.guaranteed
    }

    /// Advances the time by `elapsed`. If clients are waiting for the memory of requests that have
    /// made no progress for `timeout`, rejects those requests.
    pub(crate) fn check_uploads(&self, elapsed: Duration, timeout: Duration) {
        let now = self.clock.get() + elapsed;
        self.clock.set(now);
        self.stall_timeout.set(timeout);
        if self.has_waiters() || self.charged() > self.limit() / 8 {
            self.clients
                .borrow()
                .values()
                .filter_map(Weak::upgrade)
                .for_each(|it| sample_progress(&it, elapsed));
        }
        // The only request that can finish may be anywhere in the queue.
        self.serve_waiters_skipping(usize::MAX);
        // The waiters that get the memory may stall too. With a constant timeout, each group of
        // them would add that timeout to the delay of the clients behind it.
        let (halvings, expired_at) = self.last_expiry.get();
        let halvings = if now > expired_at + timeout { 0 } else { halvings };
        if self.has_waiters() && self.reclaim_for_waiters(timeout / (1 << halvings)) {
            self.last_expiry.set(((halvings + 1).min(HALVINGS_MAX), now));
            // The newest request is the least likely to have stalled as well.
            let started_at =
                |id: &u64| Reverse(self.client(*id).map(|it| it.account.request_started_at()));
            self.waiters.borrow_mut().make_contiguous().sort_by_cached_key(started_at);
        }
    }

    /// Takes the memory of stalled clients if that frees `missing` bytes by the time their tasks have run.
    /// Returns whether it does.
    pub(super) fn reclaim_stalled(&self, missing: usize) -> bool {
        let stalled = self.stalled_clients(self.stall_timeout.get());
        let is_enough = stalled.iter().map(|it| it.bytes).sum::<usize>() >= missing;
        if is_enough {
            expire(stalled, missing);
        }
        is_enough
    }

    /// Returns the clients that have made no progress for `timeout`, with the memory of their
    /// requests or unread replies, in the order in which they should lose it.
    fn stalled_clients(&self, timeout: Duration) -> Vec<StalledClient> {
        let clients = self.clients.borrow();
        let mut stalled: Vec<_> = clients
            .values()
            .filter_map(Weak::upgrade)
            .filter(|it| it.id != INTERNAL_CLIENT && !it.account.is_unauthenticated())
            .filter_map(|client| {
                // The client whose command is running has not stalled.
                drop(client.replies.try_borrow_mut().ok()?);
                drop(client.session.try_borrow_mut().ok()?);
                let account = &client.account;
                if account.output_stall() > timeout && client.is_evictable() {
                    let (bytes, stall) = (account.total(), account.output_stall());
                    return Some(StalledClient { client, bytes, stall, has_unread_replies: true });
                }
                let (bytes, stall) = (account.upload_bytes(), account.stall()?);
                Some(StalledClient { client, bytes, stall, has_unread_replies: false })
            })
            .filter(|it| it.bytes >= RECLAIMED_BYTES_MIN && it.stall >= timeout)
            .collect();
        stalled.sort_by_key(|it| Reverse((it.client.account.is_uploader(), it.stall)));
        stalled
    }

    /// Takes as much memory from stalled clients as the other waiters need. Returns whether there were any.
    fn reclaim_for_waiters(&self, timeout: Duration) -> bool {
        let stalled = self.stalled_clients(timeout);
        let held: usize = stalled.iter().map(|it| it.bytes).sum();
        let waiters = self.waiting_clients();
        let needs = waiters
            .iter()
            .filter(|(it, _)| it.account.output_stall().is_zero())
            .map(|(_, need)| need);
        // Waiters may instead be delayed by the proposals in flight, for example on a slow disk.
        let free = self.usable().saturating_sub(self.used() - self.queue_bytes.get());
        let is_cause = held >= self.limit() / 8
            || stalled.first().is_some_and(|it| it.client.account.is_uploader())
            || needs.clone().any(|need| (free + 1..=free + held).contains(&need.extra()));
        let missing: usize = needs.map(|need| need.extra()).sum();
        if !is_cause || missing == 0 {
            return false;
        }
        expire(stalled, missing);
        true
    }
}

/// Measures the progress of a client's open transaction and output, unless the client waits for the node.
fn sample_progress(client: &Client, elapsed: Duration) {
    let (queued, replies) =
        (client.session.borrow().transaction.queue_memory_bytes(), client.replies.borrow());
    let is_delayed = client.account.is_stalled()
        || replies.is_parked()
        || !replies.is_empty()
        || client.block_state.is_paused();
    let is_open = queued >= RECLAIMED_BYTES_MIN && !is_delayed;
    client.account.sample_transaction(is_open.then(|| queued + 2 * client.unread_bytes()));
    // A dump has its own timeout, and a fixed amount of memory.
    let is_exempt = replies.is_parked() || client.account.awaits_queue() || client.is_dumping();
    client.account.sample_output((replies.unsent() > 0 && !is_exempt).then_some(elapsed));
}

/// Rejects the requests of clients or disconnects them, in the given order, until their sizes add up to `bytes`.
fn expire(clients: Vec<StalledClient>, mut bytes: usize) {
    for StalledClient { client, bytes: size, has_unread_replies, .. } in clients {
        if has_unread_replies {
            client.replies.borrow_mut().evict();
        }
        let mut session = client.session.borrow_mut();
        if session.transaction.queue_memory_bytes() >= RECLAIMED_BYTES_MIN {
            session.transaction.fail();
            drop(session);
            client.charge_session();
        }
        client.account.expire_upload();
        client.replies.borrow_mut().wake();
        bytes = bytes.saturating_sub(size);
        if bytes == 0 {
            return;
        }
    }
}
