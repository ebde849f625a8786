//! Back-pressure on writes (`docs/decisions/2026-12-26-back-pressure.md`). When the queue of requests for the log is full, a connection
//! whose next command goes through the log is parked: its input stays in the socket until its turn. Requests time out only while the
//! cluster makes no progress.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry;
use steadfast_replication::ports::Clock;
use steadfast_replication::types::PROPOSAL_WINDOW_BYTES;

use super::Shell;
use crate::client::session::Consistency;
use crate::client::{Client, Place, WaitingRead};
use crate::commands::{Found, LocalHandler, find};

/// The bytes of requests without a sequence number at which the queue is full.
const QUEUE_BYTES_MAX: usize = 1 << 20;
/// The bytes that a parked connection may add to the queue in its turn. A larger request is added as a whole.
const TURN_BYTES: usize = 64 << 10;
/// The most that the time between two checks counts as waiting. In a longer gap the event loop was busy, and could not see progress.
const CHECK_GAP_MAX: Duration = Duration::from_millis(200);

/// A connection's permission to add requests to a full queue.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Turn {
    /// It has none.
    None,
    /// It was woken, and has not added a request yet.
    Granted,
    /// It may continue until the queue has this many bytes.
    Until(usize),
}

/// The parked connections, and how long the cluster has made no progress.
#[derive(Debug, Default)]
pub(crate) struct Backpressure {
    parked: VecDeque<Rc<Client>>,
    checked_at: Duration,
    applied_index: u64,
    stalled_for: Duration,
}

impl Backpressure {
    /// Whether any connection waits for its turn.
    pub(crate) fn has_parked(&self) -> bool {
        !self.parked.is_empty()
    }
}

impl<C: Clock> Shell<C> {
    /// Puts a request of `client` into the open batch, and answers the ticket of its place. `encode` gets a placeholder for the request's
    /// `latest` stamp, which is set when the request gets its sequence number.
    /// Reads of the connection that have not run yet go in front of it: otherwise the write would overtake them.
    pub(crate) fn submit(
        &mut self,
        client: &Rc<Client>,
        place: Place,
        encode: impl FnOnce(&mut Vec<u8>, UnixMillis),
    ) -> u64 {
        let deadline = self.activity.began + self.config.request_timeout();
        let latest = UnixMillis(0);
        let mut line = client.line.borrow_mut();
        let session = client.session.borrow();
        let applied = self.machine.last_stamp().time;
        let may_be_revoked = !self.is_alone() && client.id != entry::NODE_ITSELF;
        let password = session.credential.provisional(applied).filter(|_| may_be_revoked);
        let (batches, config) = (&mut self.batches, &self.config);
        let mut take_along = |ticket, read: &WaitingRead| {
            let argv = read.command.first();
            batches.push(deadline, (Rc::clone(client), ticket), |open| {
                config.encode_as(
                    open,
                    &read.user,
                    read.credential.provisional(applied).filter(|_| may_be_revoked),
                    |open| {
                        entry::push_command(open, client.id, latest, read.db as u16, &argv);
                    },
                );
            });
        };
        if !is_planted(Canary::WriteOvertakesRead) {
            line.batch_reads(&mut take_along);
        }
        let ticket = line.stand(place);
        if session.remembers_reads() {
            line.keep_reads(ticket);
        }
        let user = &session.user;
        batches.push(deadline, (Rc::clone(client), ticket), |open| {
            config.encode_as(open, user, password, |open| encode(open, latest));
        });
        self.wakes.flush.notify_one();
        self.activity.running = None; // its end is where it is applied
        ticket
    }

    /// The `latest` stamp of a request that gets its sequence number now. Apply answers "not applied" past this stamp, so that nothing
    /// surfaces long after its client was answered.
    pub(crate) fn latest(&self) -> UnixMillis {
        self.latest_by_size()(0)
    }

    /// Returns a function that computes `latest` from the size of a request. A large one gets one timeout per window that it fills.
    pub(crate) fn latest_by_size(&self) -> impl Fn(usize) -> UnixMillis + use<C> {
        // A sole voter never resends. It stamps entries on the event loop's thread, so a late stamp would only mean that it was busy.
        let now = if self.is_alone() { UnixMillis(u64::MAX) } else { self.log_time() };
        let timeout = u64::try_from(self.config.request_timeout().as_millis()).unwrap_or(u64::MAX);
        move |bytes| {
            let windows = 1 + (bytes / PROPOSAL_WINDOW_BYTES) as u64;
            UnixMillis(now.0.saturating_add(timeout.saturating_mul(windows)))
        }
    }

    /// Parks the connection if its next command has to wait for room in the queue. Returns whether it did.
    #[inline]
    pub(crate) fn parks(&mut self, client: &Rc<Client>, argv: &[&[u8]]) -> bool {
        (self.is_queue_full() || self.backpressure.has_parked()) && self.park(client, argv)
    }

    #[cold]
    fn park(&mut self, client: &Rc<Client>, argv: &[&[u8]]) -> bool {
        let queued = self.batches.waiting_bytes();
        if let Turn::Granted = client.turn.get() {
            client.turn.set(Turn::Until(queued + TURN_BYTES));
        }
        if matches!(client.turn.get(), Turn::Until(end) if queued < end)
            || self.closing
            || self.is_stalled()
            || !self.is_logged(client, argv)
        {
            return false;
        }
        client.line.borrow_mut().parked = true;
        self.backpressure.parked.push_back(Rc::clone(client));
        self.wakes.flush.notify_one();
        true
    }

    /// Gives parked connections their turns, in order, as far as the queue has room.
    pub(crate) fn unpark(&mut self) {
        let mut room = QUEUE_BYTES_MAX.saturating_sub(self.batches.waiting_bytes());
        while self.backpressure.has_parked() && (room > 0 || self.closing || self.is_stalled()) {
            let Some(client) = self.backpressure.parked.pop_front() else { return };
            room = room.saturating_sub(client.input.get().0.max(1));
            client.turn.set(Turn::Granted);
            let mut line = client.line.borrow_mut();
            line.parked = false;
            line.wake();
        }
    }

    /// Whether writes are refused at once, because the queue is full and the cluster makes no progress.
    #[inline]
    pub(crate) fn refuses_writes(&self) -> bool {
        self.is_queue_full() && self.is_stalled()
    }

    /// Whether requests have waited for `request-timeout` without any entry being applied.
    pub(crate) fn is_stalled(&self) -> bool {
        self.backpressure.stalled_for >= self.config.request_timeout()
    }

    /// Counts a step of the snapshot as progress, if writes are waiting for that snapshot.
    pub(crate) fn note_snapshot_progress(&mut self) {
        if self.snapshot_strain() >= 1.0 {
            self.backpressure.stalled_for = Duration::ZERO;
        }
    }

    /// Checks whether an entry was applied since the last call. Returns the time since then that counts as waiting.
    pub(crate) fn check_progress(&mut self, now: Duration) -> Duration {
        let is_idle = self.batches.is_empty() && self.rounds.is_empty();
        let (state, applied) = (&mut self.backpressure, self.machine.applied_index());
        let waited =
            now.saturating_sub(std::mem::replace(&mut state.checked_at, now)).min(CHECK_GAP_MAX);
        let has_applied = std::mem::replace(&mut state.applied_index, applied) != applied;
        state.stalled_for =
            if has_applied || is_idle { Duration::ZERO } else { state.stalled_for + waited };
        waited
    }

    #[inline]
    fn is_queue_full(&self) -> bool {
        self.batches.waiting_bytes() >= QUEUE_BYTES_MAX
    }

    /// Whether a command may add a request to the queue.
    fn is_logged(&self, client: &Client, argv: &[&[u8]]) -> bool {
        let session = client.session.borrow();
        let logs_reads =
            self.machine.hears_misses() && session.consistency == Consistency::Linearizable;
        match find(argv) {
            _ if !session.authenticated => false,
            Ok(Found::Core(spec)) => {
                let is_read = spec.handler.reader(argv).is_some()
                    || self.machine.is_read_only_script(spec, argv);
                session.multi.is_none() && (logs_reads || !is_read)
            }
            Ok(Found::Local(spec)) => {
                matches!(
                    spec.handler,
                    LocalHandler::Exec | LocalHandler::Logged(_) | LocalHandler::Unblock
                )
            }
            Err(_) => false,
        }
    }
}
