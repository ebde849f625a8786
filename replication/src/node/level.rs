//! Raises the semantics level, which defines how entries are applied. Older releases cannot run at
//! the new level, so the leader raises it only when an operator finalizes an upgrade.

use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};

use super::consensus::Consensus;
use super::peers::Peers;
use super::proposals::Proposals;
use crate::membership::ChangeError;

/// Proposes the highest level that this leader supports. No membership change may be in progress,
/// because it could add a node with an older release.
///
/// # Errors
/// A member does not support the level, or is not connected and may restart with an older release.
pub(super) fn raise(
    raft: &Consensus,
    proposals: &mut Proposals,
    peers: &Peers,
) -> Result<(), ChangeError> {
    let mut others = raft.membership().ids().into_iter().filter(|id| *id != raft.id());
    if let Some(id) = others.find(|id| peers.level_of(*id) < raft.config().level)
        && !is_injected(Canary::LevelRaisedUnchecked)
    {
        return Err(ChangeError::NotUpgraded(id));
    }
    if proposals.admit_own_level(raft) {
        coverage::reached(Mark::LevelRaised);
    }
    Ok(())
}
