//! Raises the semantics level, which defines how entries are applied. The leader logs a new level
//! once every member runs a release that supports it.

use bytes::Bytes;
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};
use steadfast_base::entry;

use super::Node;
use super::dedup::GatewaySessions;

impl Node {
    /// Returns the semantics level of the committed log, or `None` until the state has been
    /// restored.
    pub fn level(&self) -> Option<u32> {
        self.committed.as_ref().map(GatewaySessions::level)
    }

    /// Records the highest level that a peer supports. Reports from an older incarnation are
    /// ignored.
    pub(super) fn record_peer_level(&mut self, peer: u64, incarnation: u64, level: u32) {
        let known = self.peer_levels.entry(peer).or_default();
        if incarnation >= known.0 {
            *known = (incarnation, level);
        }
    }

    fn level_of(&self, peer: u64) -> u32 {
        self.peer_levels.get(&peer).map_or(0, |(_, level)| *level)
    }

    /// Returns whether a new node supports the latest level in the log, committed or not.
    pub(super) fn supports_level(&self, node_id: u64) -> bool {
        let admitted = self.admitted.as_ref().map_or(0, GatewaySessions::level);
        self.level_of(node_id) >= admitted
    }

    /// Proposes the highest level that all members support. Runs on the leader at each tick. A
    /// member that has not reported a level blocks the change, because it may restart with an old
    /// release.
    pub(super) fn raise_level(&mut self) {
        let Some(current) = self.admitted.as_ref().map(GatewaySessions::level) else {
            return;
        };
        // A pending membership change may add a node with an older release.
        if self.config.level <= current || self.raw.raft.has_pending_conf() {
            return;
        }
        let own_id = self.config.node_id;
        let others = self.membership().ids().into_iter().filter(|id| *id != own_id);
        let lowest = others.map(|id| self.level_of(id)).min();
        let common_level = lowest.unwrap_or(u32::MAX).min(self.config.level);
        let level = if is_injected(Canary::LevelRaisedUnchecked) {
            self.config.level
        } else {
            common_level
        };
        if level > current {
            coverage::reached(Mark::LevelRaised);
            self.admit_op(own_id, Bytes::from(entry::encode_level(level)));
        }
    }
}
