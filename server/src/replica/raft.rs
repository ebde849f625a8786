//! The event loop's end of the channel to the Raft driver. Control requests, such as snapshots and
//! leadership transfers, are coalesced and sent once per flush, because clients can repeat them
//! indefinitely and the channel is bounded.
//!
//! The applied index is sent with the next request or at the next timer tick, so that a small write
//! does not wake the driver once more. Only a large backlog needs it sooner.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use steadfast_replication::api::{DriverRequest, MembershipChange, Status};
use steadfast_replication::types::{Checkpoint, DatabaseSet};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, mpsc};

use super::Origin;
use crate::config::Config;
use crate::env::Env;

/// Maximum number of membership changes sent per flush. The rest wait for the next flush.
const CHANGES_MAX: usize = 32;
/// The applied index is sent immediately once this many bytes of entries are unreported.
const UNREPORTED_BYTES_MAX: usize = 16 << 10;

/// The connection to the Raft driver.
pub(crate) struct RaftHandle {
    status: Arc<Status>,
    origin: Origin,
    requests: mpsc::Sender<DriverRequest>,
    queued: ControlRequests,
    /// The latest `DriverRequest::Applied`, if it has not been sent yet.
    applied: Option<DriverRequest>,
    /// The size of the entries that were applied since the applied index was last sent.
    unreported_bytes: usize,
    /// The ID of the last query for the members' match indexes.
    last_query: u64,
    /// Set if a request was lost because the channel was full. The node must then stop.
    is_overloaded: bool,
    flush: Rc<Notify>,
}

/// The control requests since the last flush.
#[derive(Default)]
#[allow(clippy::struct_excessive_bools)] // the requests are independent
struct ControlRequests {
    match_indexes: bool,
    snapshot: bool,
    /// The log index up to which the local log must be synced.
    sync: Option<u64>,
    /// The target of a leadership transfer, or 0 for any other node.
    transfer: Option<u64>,
    session_timeout: bool,
    /// The ticket of the latest request to purge the history.
    purge: Option<u64>,
    history_limits: bool,
    /// Membership changes, with their tickets.
    changes: VecDeque<(u64, MembershipChange)>,
}

impl RaftHandle {
    pub(crate) fn new(
        env: &Env,
        status: Arc<Status>,
        requests: mpsc::Sender<DriverRequest>,
        origin: Origin,
    ) -> Self {
        Self {
            status,
            origin,
            requests,
            queued: ControlRequests::default(),
            applied: None,
            unreported_bytes: 0,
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

    pub(super) const fn set_incarnation(&mut self, incarnation: u64) {
        self.origin.incarnation = incarnation;
    }

    /// Sends a request immediately. Returns false if the driver is overloaded or has stopped. A
    /// stopped driver reports its own error.
    pub(super) fn try_send(&mut self, request: DriverRequest) -> bool {
        self.send_applied();
        self.push(request)
    }

    fn push(&mut self, request: DriverRequest) -> bool {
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

    /// Sends a request immediately, unless the node is about to stop.
    pub(super) fn send(&mut self, request: DriverRequest) {
        self.try_send(request);
    }

    /// Counts an applied entry of this size in bytes.
    pub(super) const fn count_applied(&mut self, bytes: usize) {
        self.unreported_bytes += bytes;
    }

    /// Replaces the deferred `DriverRequest::Applied`. Sends it if many bytes are unreported.
    pub(super) fn defer_applied(&mut self, applied: DriverRequest) {
        self.applied = Some(applied);
        if self.unreported_bytes >= UNREPORTED_BYTES_MAX {
            self.send_applied();
        }
    }

    /// Sends the deferred `DriverRequest::Applied`, if there is one.
    pub(crate) fn send_applied(&mut self) {
        if let Some(applied) = self.applied.take() {
            self.unreported_bytes = 0;
            self.push(applied);
        }
    }

    /// Returns true if a request was lost because the driver could not keep up. The next flush then
    /// stops the node.
    pub(crate) const fn is_overloaded(&self) -> bool {
        self.is_overloaded
    }

    /// Requests a flush, and returns the queue of control requests.
    fn queue(&mut self) -> &mut ControlRequests {
        self.flush.notify_one();
        &mut self.queued
    }

    /// Queries the leader for the index up to which each member has persisted the log.
    pub(crate) fn query_match_indexes(&mut self) {
        self.queue().match_indexes = true;
    }

    /// Returns the ID of the last query sent for [`Self::query_match_indexes`].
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

    /// On the leader, transfers leadership to node `to`, or by default to the node with the longest
    /// log.
    pub(crate) fn transfer_leadership(&mut self, to: Option<u64>) {
        self.queue().transfer = Some(to.unwrap_or(0));
    }

    /// On the leader, starts a membership change. Returns a ticket that INFO uses to identify the
    /// change if it is rejected.
    pub(crate) fn change_members(&mut self, change: MembershipChange) -> u64 {
        let ticket = self.status.next_ticket();
        self.queue().changes.push_back((ticket, change));
        ticket
    }

    /// Sends the driver the session timeout, which is derived from `request-timeout`.
    pub(super) fn update_session_timeout(&mut self) {
        self.queue().session_timeout = true;
    }

    /// Sends the driver the limits of the retained history.
    pub(super) fn update_history_limits(&mut self) {
        self.queue().history_limits = true;
    }

    /// Starts removing all past states from this node's disk. Returns a ticket that INFO shows once
    /// they are gone.
    pub(crate) fn purge_history(&mut self) -> u64 {
        let ticket = self.status.next_ticket();
        self.queue().purge = Some(ticket);
        ticket
    }

    /// Sends the digests of the checkpoints and of the flushes among the applied entries.
    #[inline]
    pub(super) fn report_digests(
        &mut self,
        checkpoints: Vec<Checkpoint>,
        flushes: Vec<(Checkpoint, DatabaseSet)>,
    ) {
        // The tools rely on this order: a recorded checkpoint means that earlier flushes are recorded.
        for (flush, databases) in flushes {
            self.send(DriverRequest::Flushed(flush, databases));
        }
        checkpoints.into_iter().for_each(|it| self.send(DriverRequest::Checkpoint(it)));
    }

    /// Sends the queued control requests.
    pub(crate) fn flush(&mut self, config: &Config) {
        let mut queued = std::mem::take(&mut self.queued);
        if queued.match_indexes {
            self.last_query += 1;
            self.send(DriverRequest::MatchIndexes { query_id: self.last_query });
        }
        if queued.snapshot {
            self.send(DriverRequest::Save);
        }
        if let Some(index) = queued.sync {
            self.send(DriverRequest::Sync { index });
        }
        if let Some(to) = queued.transfer {
            self.send(DriverRequest::TransferLeadership { to: Some(to).filter(|to| *to > 0) });
        }
        if queued.session_timeout {
            self.send(DriverRequest::SetSessionTimeout(config.session_timeout()));
        }
        if queued.history_limits {
            self.send(DriverRequest::SetHistoryLimits(config.history_limits()));
        }
        if let Some(ticket) = queued.purge {
            self.send(DriverRequest::PurgeHistory { ticket });
        }
        for (ticket, change) in queued.changes.drain(..queued.changes.len().min(CHANGES_MAX)) {
            self.send(DriverRequest::Change { ticket, change });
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

    /// After a request is lost, no further requests are sent, even if the channel has capacity
    /// again.
    #[test]
    fn no_request_is_sent_after_one_is_lost() {
        let env = Env::new(Config::default(), Arc::new(SystemClock), Rc::new(()));
        let (sender, mut receiver) = mpsc::channel(1);
        let mut raft =
            RaftHandle::new(&env, Arc::default(), sender, Origin { node: 1, incarnation: 1 });
        assert!(raft.try_send(DriverRequest::Tick) && !raft.is_overloaded());
        assert!(!raft.try_send(DriverRequest::Tick) && raft.is_overloaded());
        assert!(receiver.try_recv().is_ok());
        assert!(!raft.try_send(DriverRequest::Tick) && receiver.try_recv().is_err());
    }

    #[test]
    fn applied_index_waits_for_the_next_request_or_a_large_entry() {
        let env = Env::new(Config::default(), Arc::new(SystemClock), Rc::new(()));
        let (sender, mut receiver) = mpsc::channel(8);
        let mut raft =
            RaftHandle::new(&env, Arc::default(), sender, Origin { node: 1, incarnation: 1 });
        let apply = |raft: &mut RaftHandle, index, bytes| {
            raft.count_applied(bytes);
            raft.defer_applied(DriverRequest::Applied {
                index,
                applied_sequence: 0,
                registered: true,
            });
        };
        let mut drain = || {
            let describe = |request| match request {
                DriverRequest::Applied { index, .. } => index.to_string(),
                other => format!("{other:?}"),
            };
            std::iter::from_fn(|| receiver.try_recv().ok().map(describe)).collect::<Vec<_>>()
        };
        apply(&mut raft, 1, 100);
        apply(&mut raft, 2, 100);
        assert_eq!(drain(), [""; 0]);
        raft.send(DriverRequest::Tick);
        assert_eq!(drain(), ["2", "Tick"]);
        apply(&mut raft, 3, UNREPORTED_BYTES_MAX - 1);
        assert_eq!(drain(), [""; 0]);
        apply(&mut raft, 4, 1);
        raft.send_applied();
        assert_eq!(drain(), ["4"]);
    }
}
