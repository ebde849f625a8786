//! After a start, reports a running voter that has not connected to this node yet.
//!
//! A node that restarts at a new address can serve as soon as the leader reaches it, while another
//! voter may still resolve the node's name to the old address. If the leader were stopped next,
//! those two nodes could not elect a new one. The readiness check therefore waits for every voter
//! that this node can reach. It waits for at most a second for a voter that is down. The wait
//! affects nothing but that check, and happens once per start.

use std::time::Duration;

use super::RunningDriver;

/// The limit on the wait, so that a voter with a lasting fault cannot keep the other nodes from
/// becoming ready. It is twice the time for which Kubernetes caches DNS records by default.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(60);

impl RunningDriver {
    /// Publishes the voter that this node is waiting for. Ends the wait at its deadline, or when no
    /// voter is missing and this node has registered in the log.
    pub(super) fn publish_awaited_voter(&mut self) {
        let Some(deadline) = self.inbound_deadline else { return };
        let is_expired = self.clock.monotonic() >= deadline;
        let voters = self.status.members().into_iter().filter(|member| member.is_voter);
        // The first handshake with a running voter can end after this node has registered.
        let is_running = |id| self.status.is_connected(id) || self.links.has_never_failed(id);
        let missing = voters
            .map(|member| member.id)
            .find(|id| is_running(*id) && !self.links.was_dialled_by(*id));
        self.status.set_awaited_voter(missing.filter(|_| !is_expired).unwrap_or(0));
        let this_run = (self.meta.node_id, self.meta.incarnation);
        if is_expired || missing.is_none() && self.node.incarnations().any(|it| it == this_run) {
            self.inbound_deadline = None;
        }
    }
}
