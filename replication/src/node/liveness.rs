//! Detects unreachable gateways. Without this, their blocked clients would pop values that are
//! never delivered, and their subscribers would still be counted. The leader logs that a gateway is
//! unreachable, and later that its session has expired. If the gateway is still alive, it detects
//! the expiry when it applies that entry, and continues with its next sequence number.

use bytes::Bytes;
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};
use steadfast_base::entry;

use super::Node;

impl Node {
    /// Logs which gateways have become unreachable or reachable again. Runs on election, on a
    /// disconnect and at each tick.
    pub(super) fn log_reachability(&mut self) {
        let Some(admitted) = &self.admitted else { return };
        let all: Vec<(u64, u64)> = admitted.incarnations().collect();
        for (node, incarnation) in all {
            let is_unreachable = !self.is_reachable(node, incarnation);
            if is_injected(if is_unreachable {
                Canary::UnreachableNotLogged
            } else {
                Canary::ReachableNotLogged
            }) {
                continue;
            }
            let op = entry::encode_unreachable(node, incarnation, is_unreachable);
            self.admit_op(self.config.node_id, Bytes::from(op));
        }
    }

    /// Returns whether this incarnation of a node is connected and has responded within an election
    /// timeout. A later incarnation does not count, because the earlier incarnation's clients are
    /// gone. Neither does a node that is stalled or has closed its connections (`progress.rs`).
    ///
    /// If a node has not responded yet, its timeout is measured from when this node became leader.
    /// The exception is the previous leader, which is unreachable at once if this node suspected
    /// it. The first pushes after a failover would otherwise go to its waiters.
    fn is_reachable(&self, node: u64, incarnation: u64) -> bool {
        if node == self.config.node_id {
            return incarnation == self.config.incarnation && self.progress.serves_clients();
        }
        if !self.progress.peer_serves_clients(node) && !is_injected(Canary::StalledNodeReachable) {
            return false;
        }
        let (previous_leader, previous_leader_seen_at) = self.changes.last_leader;
        let since =
            if node == previous_leader { previous_leader_seen_at } else { self.leader_since };
        let last = self.changes.last_response.get(&node).copied().or(since);
        let timeout = self.config.election_ticks as u64;
        let peer_incarnation =
            self.peer_levels.get(&node).map(|(connected_incarnation, _)| *connected_incarnation);
        last.is_some_and(|at| at + timeout >= self.ticks) && peer_incarnation == Some(incarnation)
    }

    /// Expires the sessions of silent or removed gateways. Runs on the leader at each tick. Silence
    /// before this node became leader does not count.
    pub(super) fn expire_sessions(&mut self) {
        self.log_reachability();
        let (Some(admitted), Some(since)) = (&self.admitted, self.leader_since) else { return };
        let ticks =
            self.config.session_time.as_nanos().div_ceil(self.config.tick.as_nanos().max(1));
        let timeout = u64::try_from(ticks).unwrap_or(u64::MAX);
        let own_id = self.config.node_id;
        let is_silent = |(node, _): &(u64, u64)| {
            let last_active = self.last_active.get(node).copied().unwrap_or(0).max(since);
            let is_removed = self.membership().member_list.is_removed(*node);
            *node != own_id && (is_removed || self.ticks - last_active > timeout)
        };
        let silent: Vec<(u64, u64)> = admitted.unexpired().filter(is_silent).collect();
        for (node, incarnation) in silent {
            if is_injected(Canary::SessionNeverExpires) {
                continue;
            }
            coverage::reached(Mark::GatewaySessionExpired);
            tracing::info!(
                "the session of unreachable node {node} has expired: cancelling its clients' \
                 blocking commands"
            );
            self.admit_op(own_id, Bytes::from(entry::encode_retire(node, incarnation)));
        }
    }
}
