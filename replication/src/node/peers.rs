//! The messages received from each peer, and their times. All times are in ticks.

use std::collections::BTreeMap;

use steadfast_base::canary::{Canary, is_injected};

use super::consensus::Consensus;
use super::io::Output;
use super::rejoin::REQUEST_EXPIRY_TICKS;
use crate::membership::voters::VoterSet;
use crate::wire::RejoinReply;

#[derive(Default)]
pub(super) struct Peers {
    /// The incarnation and the highest supported semantics level of each connected peer.
    connected: BTreeMap<u64, (u64, u32)>,
    /// When each member was last active, meaning that Raft flagged it as active or an op from it
    /// was admitted. Raft's own flags are not enough, because they are reset periodically.
    last_active: BTreeMap<u64, u64>,
    /// When each peer last responded to this leader in its current term.
    last_response: BTreeMap<u64, u64>,
    /// The last leader that this node followed, as `(id, time of its last message)`. There is no
    /// time once this node suspects that the leader has failed.
    last_leader: (u64, Option<u64>),
    /// When this node became leader, if it is the leader.
    leader_since: Option<u64>,
    /// When each peer last asked to rejoin. A peer repeats the request until it has caught up.
    rejoin_requests: BTreeMap<u64, u64>,
    /// For each peer that lost its log: the `(term, peer incarnation)` in which its progress was
    /// last reset.
    progress_resets: BTreeMap<u64, (u64, u64)>,
}

impl Peers {
    /// Records a connection and the highest level that the peer supports. Reports from an older
    /// incarnation are ignored.
    pub(super) fn on_connected(&mut self, peer: u64, incarnation: u64, level: u32) {
        let known = self.connected.entry(peer).or_default();
        if incarnation >= known.0 {
            *known = (incarnation, level);
        }
    }

    pub(super) fn on_disconnected(&mut self, peer: u64) {
        self.connected.remove(&peer);
        self.last_response.remove(&peer);
    }

    pub(super) fn connected(&self) -> impl Iterator<Item = u64> {
        self.connected.keys().copied()
    }

    /// Returns the highest semantics level that a peer supports, or 0 if it is not connected.
    pub(super) fn level_of(&self, peer: u64) -> u32 {
        self.connected.get(&peer).map_or(0, |(_, level)| *level)
    }

    /// Records whether this node is the leader.
    pub(super) fn sync_role(&mut self, raft: &Consensus) {
        if raft.is_leader() {
            self.leader_since.get_or_insert_with(|| raft.ticks());
            return;
        }
        self.last_response.clear();
        if self.leader_since.take().is_some_and(|since| self.last_leader.1 <= Some(since)) {
            self.last_leader = (0, None); // This node is now the most recent leader.
        }
    }

    /// Records the time of the leader's last message, or `None` if the leader seems to have failed.
    pub(super) const fn record_leader(&mut self, leader: u64, seen_at: Option<u64>) {
        self.last_leader = (leader, seen_at);
    }

    pub(super) fn tick(&mut self, raft: &Consensus) {
        let active = raft.tracker().iter().filter(|(_, progress)| progress.recent_active);
        self.last_active.extend(active.map(|(id, _)| (*id, raft.ticks())));
    }

    pub(super) fn record_active(&mut self, raft: &Consensus, member: u64) {
        self.last_active.insert(member, raft.ticks());
    }

    /// Returns whether a member was active within an election timeout.
    pub(super) fn is_active(&self, raft: &Consensus, member: u64) -> bool {
        self.last_active.get(&member).is_some_and(|at| at + raft.election_ticks() > raft.ticks())
    }

    /// Returns how long a member has been inactive since this node became leader.
    pub(super) fn silence(&self, raft: &Consensus, member: u64) -> u64 {
        let last_active = self.last_active.get(&member).copied();
        self.leader_since.max(last_active).map_or(0, |since| raft.ticks() - since)
    }

    pub(super) fn record_response(&mut self, raft: &Consensus, peer: u64) {
        self.last_response.insert(peer, raft.ticks());
    }

    /// Returns when a peer last responded to this leader in its current term.
    pub(super) fn last_response(&self, peer: u64) -> Option<u64> {
        self.last_response.get(&peer).copied()
    }

    /// Returns whether the peer has responded to this leader within an election timeout.
    pub(super) fn has_responded_recently(&self, raft: &Consensus, peer: u64) -> bool {
        self.last_response(peer).is_some_and(|at| at + raft.election_ticks() >= raft.ticks())
    }

    /// Returns whether this incarnation of a peer is connected and has responded within an election
    /// timeout. A later incarnation does not count, because the earlier one's clients are gone.
    ///
    /// If a peer has not responded yet, its timeout is measured from when this node became leader.
    /// The exception is the previous leader, which is unreachable at once if this node suspected
    /// it. The first pushes after a failover would otherwise go to its waiters.
    pub(super) fn is_reachable(&self, raft: &Consensus, peer: u64, incarnation: u64) -> bool {
        let (previous_leader, seen_at) = self.last_leader;
        let since = if peer == previous_leader { seen_at } else { self.leader_since };
        let last = self.last_response(peer).or(since);
        last.is_some_and(|at| at + raft.election_ticks() >= raft.ticks())
            && self.connected.get(&peer).is_some_and(|known| known.0 == incarnation)
    }

    /// Returns whether a peer has recently sent a rejoin request. Such a peer neither votes nor
    /// campaigns.
    pub(super) fn is_rejoining(&self, raft: &Consensus, peer: u64) -> bool {
        self.rejoin_requests.get(&peer).is_some_and(|at| raft.ticks() < *at + REQUEST_EXPIRY_TICKS)
    }

    /// Handles a request from a peer that has lost its log. A leader resets the peer's progress
    /// (once per incarnation and term) before it reports its last index. This ensures that
    /// acknowledgements from the lost log cannot count towards a later commit. A node that is
    /// itself rejoining does not reply. `durable_version` is that of the member list on disk.
    pub(super) fn on_rejoin_request(
        &mut self,
        raft: &mut Consensus,
        from: u64,
        incarnation: u64,
        durable_version: u64,
    ) {
        self.rejoin_requests.insert(from, raft.ticks());
        if raft.is_rejoining() {
            return raft.step_rejoin(|rejoining| rejoining.on_peer_request(from));
        }
        if durable_version != raft.membership().member_list.version() {
            return; // This node's voter set is not durable yet. The peer will retry.
        }
        let (term, mut leader_last_index) = (raft.term(), 0);
        if raft.is_leader() {
            leader_last_index = raft.last_index();
            if self.progress_resets.insert(from, (term, incarnation)) != Some((term, incarnation))
                && let Some(progress) = raft.raw_mut().raft.mut_prs().get_mut(from)
                && !is_injected(Canary::LostLogStillCounts)
            {
                progress.become_probe();
                (progress.matched, progress.next_idx, progress.committed_index) = (0, 1, 0);
            }
        }
        let voter_set = VoterSet::from_membership(raft.membership());
        let message = RejoinReply { incarnation, term, leader_last_index, voter_set };
        raft.emit(Output::SendRejoinReply { to: from, message });
    }
}
