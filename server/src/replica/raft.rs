//! The event loop's end of the channel to the Raft driver. Control requests, such as snapshots and
//! leadership transfers, are coalesced and sent once per turn, because clients can repeat them
//! indefinitely and the channel is bounded.
//!
//! The applied index is sent with the next request or at the next timer tick, so that a small write
//! does not wake the driver once more. Only a large backlog needs it sooner.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use steadfast_replication::api::{DriverRequest, MembershipChange, Status};
use steadfast_replication::types::{Checkpoint, DatabaseSet};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

use super::Origin;
use crate::config::Config;

/// Maximum number of membership changes sent per turn. The rest wait for the next one.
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
    /// The proposals that leave with the next batch, each with its sequence number.
    unsent: Vec<(u64, Bytes)>,
    /// Whether the next batch must advance log time, even if it has no proposal.
    needs_tick: bool,
    /// See `DriverRequest::SetPassive`.
    pub(super) is_passive: bool,
}

/// The control requests since the last turn.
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
            unsent: Vec::new(),
            needs_tick: false,
            is_passive: false,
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

    /// Sends a request immediately, unless the node is about to stop. A stopped driver reports its own error.
    pub(super) fn send(&mut self, request: DriverRequest) {
        self.send_applied();
        self.push(request);
    }

    fn push(&mut self, request: DriverRequest) {
        // The driver must not see a gap in the requests.
        self.is_overloaded = self.is_overloaded
            || matches!(self.requests.try_send(request), Err(TrySendError::Full(_)));
    }

    pub(super) fn add_proposal(&mut self, sequence: u64, op: Bytes) {
        self.unsent.push((sequence, op));
    }

    pub(super) const fn add_tick(&mut self) {
        self.needs_tick = true;
    }

    pub(super) fn first_unsent_sequence(&self) -> Option<u64> {
        self.unsent.first().map(|(sequence, _)| *sequence)
    }

    /// Returns the size of the unsent proposals, or `None` if there is not even a tick.
    pub(super) fn unsent_bytes(&self) -> Option<usize> {
        let bytes = self.unsent.iter().map(|(_, op)| op.len()).sum();
        (bytes > 0 || self.needs_tick).then_some(bytes)
    }

    /// Sends the tick and the proposals.
    pub(super) fn send_batch(&mut self) {
        if std::mem::take(&mut self.needs_tick) {
            self.send(DriverRequest::Tick);
        }
        let mut unsent = std::mem::take(&mut self.unsent);
        unsent
            .drain(..)
            .for_each(|(sequence, op)| self.send(DriverRequest::Proposal { sequence, op }));
        self.unsent = unsent;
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
    pub(super) fn send_applied(&mut self) {
        if let Some(applied) = self.applied.take() {
            self.unreported_bytes = 0;
            self.push(applied);
        }
    }

    /// Returns true if a request was lost because the driver could not keep up. The next turn then
    /// stops the node.
    pub(super) const fn is_overloaded(&self) -> bool {
        self.is_overloaded
    }

    /// Queries the leader for the index up to which each member has persisted the log.
    pub(crate) fn query_match_indexes(&mut self) {
        self.queued.match_indexes = true;
    }

    /// Returns the ID of the last query sent for [`Self::query_match_indexes`].
    pub(super) const fn last_query(&self) -> u64 {
        self.last_query
    }

    pub(super) fn request_snapshot(&mut self) {
        self.queued.snapshot = true;
    }

    /// Makes this node sync its log up to `index`.
    pub(super) fn request_sync(&mut self, index: u64) {
        self.queued.sync = Some(index);
    }

    /// On the leader, transfers leadership to node `to`, or by default to the node with the longest
    /// log.
    pub(crate) fn transfer_leadership(&mut self, to: Option<u64>) {
        self.queued.transfer = Some(to.unwrap_or(0));
    }

    /// On the leader, starts a membership change. Returns a ticket that INFO uses to identify the
    /// change if it is rejected.
    pub(crate) fn change_members(&mut self, change: MembershipChange) -> u64 {
        let ticket = self.status.next_ticket();
        self.queued.changes.push_back((ticket, change));
        ticket
    }

    /// Sends the driver the session timeout, which is derived from `request-timeout`.
    pub(super) fn update_session_timeout(&mut self) {
        self.queued.session_timeout = true;
    }

    /// Sends the driver the limits of the retained history.
    pub(super) fn update_history_limits(&mut self) {
        self.queued.history_limits = true;
    }

    /// Starts removing all past states from this node's disk. Returns a ticket that INFO shows once
    /// they are gone.
    pub(crate) fn purge_history(&mut self) -> u64 {
        let ticket = self.status.next_ticket();
        self.queued.purge = Some(ticket);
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
    pub(super) fn send_control_requests(&mut self, config: &Config) {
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
            self.queued.changes = queued.changes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After a request is lost, no further requests are sent, even if the channel has capacity
    /// again.
    #[test]
    fn no_request_is_sent_after_one_is_lost() {
        let (sender, mut receiver) = mpsc::channel(1);
        let mut raft = RaftHandle::new(Arc::default(), sender, Origin { node: 1, incarnation: 1 });
        for is_overloaded in [false, true] {
            raft.send(DriverRequest::Tick);
            assert_eq!(raft.is_overloaded(), is_overloaded);
        }
        assert!(receiver.try_recv().is_ok());
        raft.send(DriverRequest::Tick);
        assert!(receiver.try_recv().is_err());
    }

    #[test]
    fn applied_index_waits_for_the_next_request_or_a_large_entry() {
        let (sender, mut receiver) = mpsc::channel(8);
        let mut raft = RaftHandle::new(Arc::default(), sender, Origin { node: 1, incarnation: 1 });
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
