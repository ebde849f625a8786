//! Detects unreachable gateways. Without this, their blocked clients would pop values that are
//! never delivered, and their subscribers would still be counted. The leader logs that a gateway is
//! unreachable, and later that its session has expired. If the gateway is still alive, it detects
//! the expiry when it applies that entry, and continues with its next sequence number.

use bytes::Bytes;
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};
use steadfast_base::entry;

use super::consensus::Consensus;
use super::peers::Peers;
use super::progress::ProgressTracker;
use super::proposals::Proposals;

/// Logs which gateways have become unreachable or reachable again. Runs on election, on a
/// disconnect and at each tick. A node that is stalled or has closed its connections
/// (`progress.rs`) counts as unreachable.
pub(super) fn log_reachability(
    raft: &Consensus,
    proposals: &mut Proposals,
    peers: &Peers,
    progress: &ProgressTracker,
) {
    let Some(admitted) = proposals.admitted() else { return };
    let all: Vec<(u64, u64)> = admitted.incarnations().collect();
    for (node, incarnation) in all {
        let is_unreachable = if node == raft.id() {
            incarnation != raft.incarnation() || !progress.serves_clients()
        } else {
            !progress.peer_serves_clients(node) && !is_injected(Canary::StalledNodeReachable)
                || !peers.is_reachable(raft, node, incarnation)
        };
        if is_injected(if is_unreachable {
            Canary::UnreachableNotLogged
        } else {
            Canary::ReachableNotLogged
        }) {
            continue;
        }
        let op = entry::encode_unreachable(node, incarnation, is_unreachable);
        proposals.admit(raft, raft.id(), Bytes::from(op));
    }
}

/// Expires the sessions of silent or removed gateways. Runs on the leader at each tick. Silence
/// before this node became leader does not count.
pub(super) fn expire_sessions(raft: &Consensus, proposals: &mut Proposals, peers: &Peers) {
    let Some(admitted) = proposals.admitted() else { return };
    let ticks =
        raft.config().session_time.as_nanos().div_ceil(raft.config().tick.as_nanos().max(1));
    let timeout = u64::try_from(ticks).unwrap_or(u64::MAX);
    let own_id = raft.id();
    let is_silent = |(node, _): &(u64, u64)| {
        let is_removed = raft.membership().member_list.is_removed(*node);
        *node != own_id && (is_removed || peers.silence(raft, *node) > timeout)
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
        proposals.admit(raft, own_id, Bytes::from(entry::encode_retire(node, incarnation)));
    }
}
