//! Gateways that have fallen silent. What their clients wait for would be handed to nobody, and who publishes would count them: the leader
//! logs that they are away, and later that they are given up. One that lives all the same is told by its own apply, and goes on with its
//! numbers.

use bytes::Bytes;
use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::entry;

use super::Node;

impl Node {
    /// When this node begins to lead, when a link breaks and at each tick: says in the log whose gateways are away, and who is back.
    pub(super) fn note_absences(&mut self) {
        let Some(admitted) = &self.admitted else { return };
        let all: Vec<(u64, u64)> = admitted.incarnations().collect();
        for (node, incarnation) in all {
            let is_away = !self.hears(node, incarnation);
            if is_planted(if is_away { Canary::AwayUntold } else { Canary::BackUntold }) {
                continue;
            }
            let op = entry::encode_away(node, incarnation, is_away);
            self.gather(self.config.node_id, Bytes::from(op));
        }
    }

    /// Whether this start of a node is in touch: its link holds, and it has answered within an election timeout, as whoever follows does. A
    /// later start answers for itself alone: those who waited on the one before are gone.
    ///
    /// Who has not answered yet counts from when this node began to lead; but the leader before, from when it was last heard. It is likely
    /// dead, and what is pushed first after a failover would go to those who waited there.
    fn hears(&self, node: u64, incarnation: u64) -> bool {
        if node == self.config.node_id {
            return incarnation == self.config.incarnation;
        }
        let (followed, followed_at) = self.changes.followed;
        let since = if node == followed { Some(followed_at) } else { self.leads_since };
        let last = self.changes.answered.get(&node).copied().or(since);
        let patience = self.config.election_ticks as u64;
        let start = self.peer_levels.get(&node).map(|(start, _)| *start);
        last.is_some_and(|at| at + patience >= self.ticks) && start == Some(incarnation)
    }

    /// A leader's part, at each tick. It knows of silence only since it leads.
    pub(super) fn give_up_silent(&mut self) {
        self.note_absences();
        let (Some(admitted), Some(since)) = (&self.admitted, self.leads_since) else { return };
        let ticks =
            self.config.session_time.as_nanos().div_ceil(self.config.tick.as_nanos().max(1));
        let patience = u64::try_from(ticks).unwrap_or(u64::MAX);
        let own = self.config.node_id;
        let is_silent = |(node, _): &(u64, u64)| {
            let heard = self.heard.get(node).copied().unwrap_or(0).max(since);
            *node != own && self.ticks - heard > patience
        };
        let silent: Vec<(u64, u64)> = admitted.kept().filter(is_silent).collect();
        for (node, incarnation) in silent {
            if is_planted(Canary::SilentKept) {
                continue;
            }
            coverage::reached(Mark::GatewayGivenUp);
            tracing::info!("node {node} is silent: what its clients wait for is given up");
            self.gather(own, Bytes::from(entry::encode_retire(node, incarnation)));
        }
    }
}
