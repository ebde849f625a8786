//! Raises the semantics level, which defines how entries are applied. The leader logs a new level
//! once every member runs a release that supports it.

use bytes::Bytes;
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};
use steadfast_base::entry;

use super::consensus::Consensus;
use super::dedup::GatewaySessions;
use super::peers::Peers;
use super::proposals::Proposals;

/// Proposes the highest level that all members support. Runs on the leader at each tick. A
/// member that has not reported a level blocks the change, because it may restart with an old
/// release.
pub(super) fn raise(raft: &Consensus, proposals: &mut Proposals, peers: &Peers) {
    let Some(current) = proposals.admitted().map(GatewaySessions::level) else {
        return;
    };
    // A pending membership change may add a node with an older release.
    if raft.config().level <= current || raft.raw().raft.has_pending_conf() {
        return;
    }
    let own_id = raft.id();
    let others = raft.membership().ids().into_iter().filter(|id| *id != own_id);
    let lowest = others.map(|id| peers.level_of(id)).min();
    let common_level = lowest.unwrap_or(u32::MAX).min(raft.config().level);
    let level =
        if is_injected(Canary::LevelRaisedUnchecked) { raft.config().level } else { common_level };
    if level > current {
        coverage::reached(Mark::LevelRaised);
        proposals.admit(raft, own_id, Bytes::from(entry::encode_level(level)));
    }
}
