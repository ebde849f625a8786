//! Read-only queries about the node's role, log and lease. The driver publishes most of them.

use std::time::Duration;

use raft::StateRole;

use super::Node;
use super::dedup::GatewaySessions;
use crate::membership::MemberList;
use crate::types::Role;

impl Node {
    /// Returns this node's role.
    pub fn role(&self) -> Role {
        match self.raw.raft.state {
            StateRole::Leader => Role::Leader,
            StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
            StateRole::Follower if self.raw.raft.promotable() => Role::Follower,
            StateRole::Follower => Role::Learner,
        }
    }

    /// Returns the current leader's id, or 0 if there is none or it seems to have failed.
    pub fn leader_id(&self) -> u64 {
        self.raw.raft.leader_id
    }

    /// Returns the current term.
    pub fn term(&self) -> u64 {
        self.raw.raft.term
    }

    /// Returns the commit index.
    pub fn commit_index(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    /// Returns the index of the last entry in the log.
    pub fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    /// Returns the index of the newest snapshot.
    pub fn snapshot_index(&self) -> u64 {
        self.raw.store().snapshot_index()
    }

    /// Returns the size of the newest snapshot, in bytes.
    pub fn snapshot_bytes(&self) -> u64 {
        self.raw.store().snapshot_bytes()
    }

    /// Returns the last committed sequence number of the local gateway, or 0 if none is known.
    pub fn committed_sequence(&self) -> u64 {
        let gateway = (self.config.node_id, self.config.incarnation);
        self.committed.as_ref().map_or(0, |sessions| sessions.last_sequence_of(gateway))
    }

    /// Returns the bytes of log since the last snapshot.
    pub fn log_bytes(&self) -> u64 {
        self.log_bytes
    }

    /// Returns (node, incarnation) for each gateway registered in the committed log.
    pub fn incarnations(&self) -> impl Iterator<Item = (u64, u64)> {
        self.committed.iter().flat_map(GatewaySessions::incarnations)
    }

    /// Returns the time until which this leader may serve reads from its commit index without a
    /// quorum round.
    pub fn lease_until(&self) -> Option<Duration> {
        self.lease.until().filter(|_| !self.is_stopped)
    }

    /// Returns each member's id and the highest committed index known to be on its disk. Meaningful
    /// only on the leader.
    pub fn match_indexes(&self) -> Vec<(u64, u64)> {
        let (committed, members) = (self.commit_index(), self.raw.raft.prs().iter());
        let indexes = members.map(|(id, progress)| (*id, progress.matched.min(committed)));
        let mut sorted: Vec<(u64, u64)> = indexes.collect();
        sorted.sort_unstable(); // Raft's order is not deterministic.
        sorted
    }

    /// Returns whether this node is the leader and the only member.
    pub fn is_sole_leader(&self) -> bool {
        self.is_single_node() && self.raw.raft.state == StateRole::Leader
    }

    /// Returns whether this node is the leader and can commit without any peer.
    pub fn commits_alone(&self) -> bool {
        self.is_sole_voter() && !self.is_rejoining() && self.raw.raft.state == StateRole::Leader
    }

    /// Returns whether a peer's member list is newer than the local one, even though only this node
    /// could have committed a change. If so, this node's disk was rolled back to a time when it was
    /// the only voter.
    pub fn is_rollback_revealed_by(&self, reported: &MemberList) -> bool {
        let is_later = reported.is_newer_than(&self.membership().member_list);
        is_later && self.commits_alone() && self.raw.raft.commit_to_current_term()
    }
}
