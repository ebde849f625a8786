//! The event loop's end of the channel to the Raft driver. Control requests of clients, such as snapshots and leadership transfers, are
//! collected and sent once per flush: a client may repeat them without end, and the channel is bounded.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use steadfast_replication::api::{Intake, MembershipChange, Status};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, mpsc};

use super::Origin;
use crate::config::Config;
use crate::env::Env;

/// The membership changes that one flush sends. Further ones wait for the next.
const CHANGES_MAX: usize = 32;

/// The connection to the Raft driver.
pub(crate) struct Raft {
    status: Arc<Status>,
    origin: Origin,
    requests: mpsc::Sender<Intake>,
    queued: ControlRequests,
    /// The number of the last query for the members' match indexes.
    last_query: u64,
    /// The channel was full, so a request is lost and the node must stop.
    is_overloaded: bool,
    flush: Rc<Notify>,
}

/// The control requests since the last flush.
#[derive(Default)]
struct ControlRequests {
    match_indexes: bool,
    snapshot: bool,
    /// The log index up to which this node's disk is to be synced.
    sync: Option<u64>,
    /// The node that is to lead; 0 for any other one.
    transfer: Option<u64>,
    session_time: bool,
    /// Membership changes, with their tickets.
    changes: VecDeque<(u64, MembershipChange)>,
}

impl Raft {
    pub(crate) fn new(
        env: &Env,
        status: Arc<Status>,
        requests: mpsc::Sender<Intake>,
        origin: Origin,
    ) -> Self {
        Self {
            status,
            origin,
            requests,
            queued: ControlRequests::default(),
            last_query: 0,
            is_overloaded: false,
            flush: env.flush_requested(),
        }
    }

    #[inline]
    pub(super) const fn status(&self) -> &Arc<Status> {
        &self.status
    }

    pub(super) const fn origin(&self) -> Origin {
        self.origin
    }

    /// Sends a request at once. Returns false if the driver is overloaded or has ended; one that has ended reports its reason by itself.
    pub(super) fn try_send(&mut self, request: Intake) -> bool {
        if self.is_overloaded {
            return false; // the driver must not see a gap in the requests
        }
        let sent = self.requests.try_send(request);
        if let Err(TrySendError::Full(_)) = sent {
            self.is_overloaded = true;
            self.flush.notify_one();
        }
        sent.is_ok()
    }

    /// Sends a request at once, unless the node is about to stop.
    pub(super) fn send(&mut self, request: Intake) {
        self.try_send(request);
    }

    /// Whether a request was lost because the driver does not keep up. The next flush stops the node then.
    pub(crate) const fn is_overloaded(&self) -> bool {
        self.is_overloaded
    }

    /// The queue of control requests, for which a flush is requested.
    fn queue(&mut self) -> &mut ControlRequests {
        self.flush.notify_one();
        &mut self.queued
    }

    /// Asks the leader up to which entry each member has the log on its disk.
    pub(crate) fn query_match_indexes(&mut self) {
        self.queue().match_indexes = true;
    }

    /// The number of the last query that was sent for [`Self::query_match_indexes`].
    pub(super) const fn last_query(&self) -> u64 {
        self.last_query
    }

    pub(super) fn request_snapshot(&mut self) {
        self.queue().snapshot = true;
    }

    /// Makes this node sync its log up to `index`.
    pub(super) fn request_sync(&mut self, index: u64) {
        self.queue().sync = Some(index);
    }

    /// If this node leads, transfers the leadership to the given node, or else to the one with the longest log.
    pub(crate) fn transfer_leadership(&mut self, to: Option<u64>) {
        self.queue().transfer = Some(to.unwrap_or(0));
    }

    /// If this node leads, begins a membership change. Returns the ticket under which INFO shows a refusal.
    pub(crate) fn change_members(&mut self, change: MembershipChange) -> u64 {
        let ticket = self.status.next_ticket();
        self.queue().changes.push_back((ticket, change));
        ticket
    }

    /// Sends the driver how long a node may be silent, which follows from `request-timeout`.
    pub(super) fn update_session_time(&mut self) {
        self.queue().session_time = true;
    }

    /// Sends the queued control requests.
    pub(crate) fn flush(&mut self, config: &Config) {
        let mut queued = std::mem::take(&mut self.queued);
        if queued.match_indexes {
            self.last_query += 1;
            self.send(Intake::Holders { question: self.last_query });
        }
        if queued.snapshot {
            self.send(Intake::Save);
        }
        if let Some(index) = queued.sync {
            self.send(Intake::Sync { index });
        }
        if let Some(to) = queued.transfer {
            self.send(Intake::HandOver { to: Some(to).filter(|to| *to > 0) });
        }
        if queued.session_time {
            self.send(Intake::SessionTime(config.session_time()));
        }
        for (ticket, change) in queued.changes.drain(..queued.changes.len().min(CHANGES_MAX)) {
            self.send(Intake::Change { ticket, change });
        }
        if !queued.changes.is_empty() {
            self.queue().changes = queued.changes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::os::SystemClock;

    /// Once a request is lost, no later one reaches the driver, even if the channel has room again.
    #[test]
    fn nothing_follows_a_lost_request() {
        let env = Env::new(Config::default(), SystemClock, Rc::new(()));
        let (sender, mut receiver) = mpsc::channel(1);
        let mut raft = Raft::new(&env, Arc::default(), sender, Origin { node: 1, incarnation: 1 });
        assert!(raft.try_send(Intake::Tick) && !raft.is_overloaded());
        assert!(!raft.try_send(Intake::Tick) && raft.is_overloaded());
        assert!(receiver.try_recv().is_ok());
        assert!(!raft.try_send(Intake::Tick) && receiver.try_recv().is_err());
    }
}
