//! Lets a node that has lost its log rejoin the cluster without contradicting its earlier votes and
//! acknowledgements.
//!
//! The node still has its identity, but not its term, its vote or the entries that it acknowledged.
//! It recovers in three steps:
//!
//! 1. *Muted.* The node ignores Raft messages and asks every voter for its term. Once all have
//!    replied to this incarnation, the highest reported term is an upper bound on the terms in
//!    which this node may have voted. The node adopts that term and never votes in it. The node
//!    queries the voters named in the replies, and also the voters that it stored separately from
//!    the log. The stored voters are needed because a node in a two-node cluster may have voted for
//!    a newly added third node that its peer does not know about yet.
//! 2. *Abstaining.* The node follows the leader and acknowledges new writes, but does not vote. On
//!    the first rejoin request, the leader resets the node's progress and replies with its own last
//!    index, which becomes the node's *target*. The target covers every entry that the lost log may
//!    have helped to commit, because a leader elected without this node's vote has all of those
//!    entries.
//! 3. *Rejoined.* Once the target is committed and locally durable, the node is a normal member
//!    again. Until then, the leader of a later term may set a new target. The new target can be
//!    lower, because entries that the failed leader had not persisted are lost.
//!
//! This is the recovery protocol of Viewstamped Replication Revisited (Liskov and Cowling 2012,
//! section 4.3), with three differences. First, all other voters must reply, not just a quorum,
//! because their votes are durable while this node's vote was lost. Second, the leader resets the
//! node's progress before it reports its last index. Third, acknowledgements in step 2 count
//! towards commits, because they are durable.

use std::collections::{BTreeMap, BTreeSet};

use steadfast_base::canary::{Canary, is_injected};

use super::config::KnownVoters;
use crate::membership::voters::VoterSet;
use crate::wire::RejoinReply;

/// The interval between rejoin requests, in ticks. A peer counts as recovered after
/// `REQUEST_EXPIRY_TICKS` without a request, which allows for lost requests.
pub(super) const REQUEST_TICKS: u64 = 4;
pub(super) const REQUEST_EXPIRY_TICKS: u64 = 4 * REQUEST_TICKS;

/// The progress of a rejoin.
#[derive(Debug, Clone, PartialEq, Eq)]
enum RejoinPhase {
    /// Waiting for replies from these nodes, or from any node if the set is empty.
    Muted(BTreeSet<u64>),
    /// This node is the only known voter, so no peer can restore its log.
    SoleVoter,
    /// Following, but no leader has set a target index yet.
    AwaitingLeader,
    /// Following until the log reaches the target that a leader has set.
    CatchingUp {
        /// The target index.
        index: u64,
        /// The leader's term.
        term: u64,
    },
}

/// The state of a node that is rejoining after losing its log.
#[derive(Debug)]
pub(super) struct Rejoining {
    node_id: u64,
    incarnation: u64,
    known: KnownVoters,
    /// For each peer that has replied: its highest term and its latest voter set.
    replies: BTreeMap<u64, (u64, VoterSet)>,
    /// Peers that have also lost their logs and have sent a rejoin request since startup.
    lost_peers: BTreeSet<u64>,
    phase: RejoinPhase,
    /// The highest term in the voters' replies, which this node adopted.
    floor_term: u64,
    is_being_recorded: bool,
}

impl Rejoining {
    /// Returns the initial state of a node that starts without its log.
    pub(super) fn new(node_id: u64, incarnation: u64, known: KnownVoters) -> Self {
        Self {
            node_id,
            incarnation,
            known,
            replies: BTreeMap::new(),
            lost_peers: BTreeSet::new(),
            phase: RejoinPhase::Muted(BTreeSet::new()),
            floor_term: 0,
            is_being_recorded: false,
        }
    }

    /// Returns whether the node ignores Raft messages because it has not recovered its term yet.
    pub(super) const fn is_muted(&self) -> bool {
        matches!(self.phase, RejoinPhase::Muted(_) | RejoinPhase::SoleVoter)
    }

    /// Returns whether the nodes that have lost their logs, including this one, are a minority, so
    /// that the others form a quorum.
    fn lost_nodes_are_minority(&self) -> bool {
        let mut lost_peers = self.lost_peers.clone();
        lost_peers.insert(self.node_id);
        let prospective = self.known.prospective.iter().copied().collect();
        let prospective_set = VoterSet { voters: prospective, ..VoterSet::default() };
        let stored =
            [&self.known.voter_set, &prospective_set].into_iter().filter(|_| !self.is_outdated());
        let mut all = self.reported_voter_sets().chain(stored);
        all.all(|voter_set| voter_set.is_minority(&lost_peers))
    }

    /// Returns the voter sets from the peers' replies.
    fn reported_voter_sets(&self) -> impl Iterator<Item = &VoterSet> {
        self.replies.values().map(|(_, voter_set)| voter_set)
    }

    /// Returns whether a peer has reported a newer voter set than the stored one.
    fn is_outdated(&self) -> bool {
        self.reported_voter_sets().any(|voter_set| voter_set.version > self.known.voter_set.version)
    }

    /// Records a peer's reply. Returns the term to adopt once all required peers have replied.
    pub(super) fn on_reply(&mut self, from: u64, reply: &RejoinReply) -> Option<u64> {
        if reply.incarnation != self.incarnation || from == self.node_id {
            return None;
        }
        let (term, voter_set) = self.replies.entry(from).or_default();
        *term = reply.term.max(*term);
        voter_set.clone_from(&reply.voter_set);
        let adopted_term = self.try_unmute();
        let counts = match self.phase {
            RejoinPhase::Muted(_) | RejoinPhase::SoleVoter => false,
            RejoinPhase::AwaitingLeader => reply.term >= self.floor_term,
            RejoinPhase::CatchingUp { term, .. } => reply.term > term,
        };
        if counts && reply.leader_last_index > 0 {
            self.phase =
                RejoinPhase::CatchingUp { index: reply.leader_last_index, term: reply.term };
        }
        adopted_term
    }

    /// Records a request from a peer that has also lost its log. As long as such nodes are a
    /// minority, they do not need to wait for each other, because every past quorum included a node
    /// whose log is still intact. Returns the term to adopt if no other reply is missing.
    pub(super) fn on_peer_request(&mut self, from: u64) -> Option<u64> {
        self.lost_peers.insert(from);
        self.try_unmute()
    }

    /// Leaves the muted phase if all required peers have replied, and returns the term to adopt.
    fn try_unmute(&mut self) -> Option<u64> {
        if !self.is_muted() || self.replies.is_empty() {
            return None;
        }
        let required_peers = self.required_peers();
        let lost_nodes_are_minority = self.lost_nodes_are_minority();
        let is_known = |id: &u64| {
            self.replies.contains_key(id) || lost_nodes_are_minority && self.lost_peers.contains(id)
        };
        let missing: BTreeSet<u64> =
            required_peers.iter().copied().filter(|id| !is_known(id)).collect();
        if required_peers.is_empty() {
            self.phase = RejoinPhase::SoleVoter;
            return None;
        }
        if !missing.is_empty() && !is_injected(Canary::RejoinsAfterOneReply) {
            self.phase = RejoinPhase::Muted(missing);
            return None;
        }
        self.floor_term = self.replies.values().map(|(term, _)| *term).max().unwrap_or(0);
        self.phase = RejoinPhase::AwaitingLeader;
        Some(self.floor_term)
    }

    /// Returns the peers that this node may have voted for in a later term. These are the stored
    /// voters plus every voter named in a reply.
    fn required_peers(&self) -> BTreeSet<u64> {
        let mut required_peers: BTreeSet<u64> =
            self.reported_voter_sets().flat_map(VoterSet::ids).collect();
        if !self.can_skip_former_voters() {
            required_peers
                .extend(self.known.prospective.iter().copied().chain(self.known.voter_set.ids()));
        }
        required_peers.remove(&self.node_id);
        required_peers
    }

    /// Returns whether stored voters that are not named in any reply can be skipped. Such a voter
    /// may have missed its own removal and been elected by the old voter set with this node's vote.
    /// Normally that election would also have involved a voter that this node has queried. The
    /// exception is an old set of only three voters, in which this node and the removed voter form
    /// a majority by themselves.
    fn can_skip_former_voters(&self) -> bool {
        let newest = self.reported_voter_sets().max_by_key(|voter_set| voter_set.version);
        let may_be_two = |newest: &VoterSet| newest.outgoing.is_empty() && newest.voters.len() <= 2;
        self.is_outdated() && !newest.is_some_and(may_be_two)
    }

    /// Returns whether the rejoin is complete, given the index that is committed and locally
    /// durable.
    pub(super) fn is_done(&self, committed: u64) -> bool {
        match self.phase {
            RejoinPhase::Muted(_) | RejoinPhase::SoleVoter => false,
            RejoinPhase::AwaitingLeader => is_injected(Canary::RejoinsWithoutLog),
            RejoinPhase::CatchingUp { index, .. } => {
                committed >= index || is_injected(Canary::RejoinsWithoutLog)
            }
        }
    }

    /// Returns a human-readable description of the rejoin's progress.
    pub(super) fn status(&self) -> String {
        let name = |id: &u64| {
            let lost = self.lost_peers.contains(id);
            format!("node {id}{}", if lost { " (whose log was also lost)" } else { "" })
        };
        let names = |ids: &BTreeSet<u64>| ids.iter().map(name).collect::<Vec<_>>().join(", ");
        let status = match &self.phase {
            RejoinPhase::SoleVoter => {
                return "the log of this node was damaged, and its peers report it as the only voter, \
                     so no other node can restore the log. The old log is in the damaged-* files \
                     in its data directory; restore a backup of all nodes"
                    .to_owned();
            }
            RejoinPhase::Muted(missing) if missing.is_empty() => {
                "is waiting for a reply from any other node".to_owned()
            }
            RejoinPhase::Muted(missing) => format!(
                "is waiting for a reply from {}, because all current and prospective voters must \
                 reply before it can rejoin (remove or replace a node that is permanently lost)",
                names(missing)
            ),
            RejoinPhase::AwaitingLeader if !self.lost_nodes_are_minority() => format!(
                "is waiting for a leader, but an election may need the vote of {}: if no leader \
                 is elected for a long time, restore all nodes from backup",
                names(&self.lost_peers)
            ),
            RejoinPhase::AwaitingLeader => "is waiting for a leader".to_owned(),
            RejoinPhase::CatchingUp { index, .. } => {
                format!("is recovering its data up to entry {index}")
            }
        };
        format!(
            "the log of this node was damaged or lost, and the node {status}; it does not vote \
             until it has caught up"
        )
    }

    /// Returns whether the driver was asked to record on disk that the rejoin is complete.
    pub(super) const fn is_being_recorded(&self) -> bool {
        self.is_being_recorded
    }

    pub(super) const fn begin_recording(&mut self) {
        self.is_being_recorded = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voter_set(version: u64, voters: &[u64]) -> VoterSet {
        VoterSet { version, voters: voters.to_vec(), outgoing: Vec::new() }
    }

    fn reply(incarnation: u64, term: u64, leader_last_index: u64, voters: &[u64]) -> RejoinReply {
        RejoinReply { incarnation, term, leader_last_index, voter_set: voter_set(0, voters) }
    }

    /// Returns a reply from a peer that has seen a later membership change.
    fn newer_reply(term: u64, version: u64, voters: &[u64]) -> RejoinReply {
        RejoinReply { voter_set: voter_set(version, voters), ..reply(9, term, 0, voters) }
    }

    /// Returns node 1 with no stored voters.
    fn without_known_voters() -> Rejoining {
        Rejoining::new(1, 9, KnownVoters::default())
    }

    /// Returns node 1 with the given voters and prospective voters, stored as of entry 10.
    fn with_known_voters(voters: &[u64], learners: &[u64]) -> Rejoining {
        let prospective = voters.iter().chain(learners).copied().collect();
        Rejoining::new(1, 9, KnownVoters { voter_set: voter_set(10, voters), prospective })
    }

    #[test]
    fn all_voters_must_reply() {
        let mut rejoining = without_known_voters();
        assert_eq!(rejoining.on_reply(2, &reply(9, 4, 100, &[1, 2, 3])), None);
        assert_eq!(rejoining.phase, RejoinPhase::Muted(BTreeSet::from([3])));
        assert_eq!(
            rejoining.on_reply(2, &reply(9, 5, 120, &[1, 2, 3])),
            None,
            "a repeated reply counts once"
        );
        assert_eq!(
            rejoining.on_reply(3, &reply(8, 7, 0, &[1, 2, 3])),
            None,
            "a reply to another incarnation"
        );
        assert_eq!(rejoining.on_reply(3, &reply(9, 7, 0, &[1, 2, 3])), Some(7));
        assert_eq!(rejoining.phase, RejoinPhase::AwaitingLeader);
        assert!(!rejoining.is_done(u64::MAX));
    }

    #[test]
    fn voters_named_in_replies_must_reply() {
        let mut rejoining = without_known_voters();
        assert_eq!(
            rejoining.on_reply(2, &reply(9, 4, 0, &[1, 2])),
            Some(4),
            "there are no other voters"
        );
        let mut rejoining = without_known_voters();
        assert_eq!(rejoining.on_reply(3, &reply(9, 4, 0, &[2, 3, 4])), None);
        assert_eq!(rejoining.on_reply(2, &reply(9, 3, 0, &[1, 2, 3, 5])), None);
        assert_eq!(rejoining.on_reply(4, &reply(9, 3, 0, &[1, 2, 3])), None);
        assert_eq!(rejoining.on_reply(5, &reply(9, 6, 0, &[])), Some(6));
    }

    /// The cluster grows from two nodes to three, and node 3 is elected with this node's vote. Node
    /// 2 missed the change and still considers itself the leader.
    #[test]
    fn voter_unknown_to_peers_must_reply() {
        for mut rejoining in [with_known_voters(&[1, 2, 3], &[]), with_known_voters(&[1, 2], &[3])]
        {
            assert_eq!(rejoining.on_reply(2, &reply(9, 4, 100, &[1, 2])), None);
            assert_eq!(rejoining.phase, RejoinPhase::Muted(BTreeSet::from([3])));
            assert_eq!(rejoining.on_reply(3, &newer_reply(5, 10, &[1, 2, 3])), Some(5));
            rejoining.on_reply(2, &reply(9, 4, 100, &[1, 2]));
            assert_eq!(rejoining.phase, RejoinPhase::AwaitingLeader);
        }
    }

    /// A voter is skipped if it was replaced, or if it was removed from a five-node cluster. A
    /// voter that was removed from a three-node cluster may have been elected with this node's
    /// vote.
    #[test]
    fn removed_voter_is_skipped_only_when_safe() {
        let mut replaced = with_known_voters(&[1, 2, 3], &[]);
        assert_eq!(replaced.on_reply(2, &newer_reply(6, 20, &[1, 2, 4])), None);
        assert_eq!(replaced.on_reply(4, &newer_reply(6, 20, &[1, 2, 4])), Some(6));
        let mut of_five = with_known_voters(&[1, 2, 3, 4, 5], &[]);
        for id in [2, 3] {
            assert_eq!(of_five.on_reply(id, &newer_reply(6, 20, &[1, 2, 3, 4])), None);
        }
        assert_eq!(
            of_five.on_reply(4, &reply(9, 6, 0, &[1, 2, 3, 4, 5])),
            None,
            "node 4 may vote for node 5"
        );
        assert_eq!(of_five.on_reply(4, &newer_reply(6, 20, &[1, 2, 3, 4])), Some(6));
        let mut of_three = with_known_voters(&[1, 2, 3], &[]);
        assert_eq!(of_three.on_reply(2, &newer_reply(6, 20, &[1, 2])), None);
        assert_eq!(of_three.phase, RejoinPhase::Muted(BTreeSet::from([3])));
        assert_eq!(of_three.on_reply(3, &reply(9, 7, 0, &[1, 2, 3])), Some(7));
        let mut of_four = with_known_voters(&[1, 2, 3, 4], &[]);
        assert_eq!(
            of_four.on_reply(2, &newer_reply(6, 20, &[1, 2])),
            None,
            "node 3 was removed last and may be the leader"
        );
        let mut cancelled = with_known_voters(&[1, 2, 3], &[4]);
        for (id, adopted_term) in [(2, None), (3, Some(6))] {
            assert_eq!(cancelled.on_reply(id, &newer_reply(6, 20, &[1, 2, 3])), adopted_term);
        }
    }

    #[test]
    fn sole_voter_cannot_rejoin() {
        let mut rejoining = with_known_voters(&[1], &[]);
        assert_eq!(rejoining.on_reply(2, &reply(9, 4, 0, &[1])), None);
        assert_eq!(rejoining.phase, RejoinPhase::SoleVoter);
        assert!(rejoining.is_muted() && !rejoining.is_done(u64::MAX));
        assert_eq!(
            rejoining.on_reply(2, &newer_reply(4, 20, &[1, 2])),
            Some(4),
            "the peer was lagging"
        );
    }

    /// Two rejoining nodes out of five do not need to wait for each other. Two out of three must
    /// wait, even if those three are the outgoing voters.
    #[test]
    fn rejoining_minority_does_not_wait_for_itself() {
        for (voters, adopted_term) in [(&[1, 2, 3, 4, 5][..], Some(6)), (&[1, 2, 3], None)] {
            let mut rejoining = without_known_voters();
            assert_eq!(rejoining.on_peer_request(2), None, "the voters are unknown");
            let peers = voters.iter().filter(|id| **id > 2);
            let results = peers.map(|id| rejoining.on_reply(*id, &reply(9, *id + 1, 0, voters)));
            assert_eq!(results.last(), Some(adopted_term));
        }
        let mut rejoining = without_known_voters();
        for id in 3..=5 {
            assert_eq!(rejoining.on_reply(id, &reply(9, 4, 0, &[1, 2, 3, 4, 5])), None);
        }
        assert!(rejoining.is_muted());
        assert_eq!(rejoining.on_peer_request(2), Some(4));
        let mut rejoining = without_known_voters();
        rejoining.on_peer_request(2);
        rejoining.on_reply(4, &reply(9, 4, 0, &[1, 4, 5]));
        rejoining.on_reply(5, &reply(9, 4, 0, &[3, 4, 5]));
        let joint = VoterSet { outgoing: vec![1, 2, 3], ..voter_set(20, &[1, 4, 5]) };
        let joint_reply = RejoinReply { voter_set: joint, ..reply(9, 4, 0, &[]) };
        assert_eq!(
            rejoining.on_reply(3, &joint_reply),
            None,
            "nodes 1 and 2 are a majority of the outgoing voters"
        );
        assert!(!rejoining.lost_nodes_are_minority());
    }

    #[test]
    fn minority_is_computed_from_newest_voter_set() {
        let mut rejoining = with_known_voters(&[1, 2, 3], &[]);
        rejoining.on_peer_request(2);
        for (id, adopted_term) in [(3, None), (4, None), (5, Some(6))] {
            assert_eq!(rejoining.on_reply(id, &newer_reply(6, 20, &[1, 2, 3, 4, 5])), adopted_term);
        }
    }

    /// A lagging member keeps reporting a removed voter until it catches up.
    #[test]
    fn latest_reply_replaces_earlier_voter_set() {
        let mut rejoining = without_known_voters();
        assert_eq!(rejoining.on_reply(2, &reply(9, 4, 0, &[1, 2, 3])), None);
        assert_eq!(
            rejoining.on_reply(4, &reply(9, 4, 0, &[1, 2, 4])),
            None,
            "node 3 must still reply"
        );
        assert_eq!(rejoining.on_reply(2, &reply(9, 4, 0, &[1, 2, 4])), Some(4));
    }

    /// The target comes from the first reply of a leader in the adopted term or later.
    #[test]
    fn deposed_leader_does_not_set_target() {
        let mut rejoining = without_known_voters();
        rejoining.on_reply(2, &reply(9, 4, 100, &[1, 2, 3]));
        rejoining.on_reply(3, &reply(9, 5, 0, &[1, 2, 3]));
        rejoining.on_reply(2, &reply(9, 4, 100, &[1, 2, 3]));
        assert_eq!(rejoining.phase, RejoinPhase::AwaitingLeader);
        rejoining.on_reply(3, &reply(9, 6, 70, &[1, 2, 3]));
        rejoining.on_reply(3, &reply(9, 6, 75, &[1, 2, 3]));
        assert_eq!(rejoining.phase, RejoinPhase::CatchingUp { index: 70, term: 6 });
        assert!(!rejoining.is_done(69) && rejoining.is_done(70));
    }

    /// The leader failed with unpersisted entries. Its successor's log is shorter, and there are no
    /// further writes.
    #[test]
    fn later_leader_can_lower_target() {
        let mut rejoining = without_known_voters();
        rejoining.on_reply(2, &reply(9, 4, 0, &[1, 2, 3]));
        rejoining.on_reply(3, &reply(9, 5, 100, &[1, 2, 3]));
        rejoining.on_reply(2, &reply(9, 6, 90, &[1, 2, 3]));
        assert_eq!(rejoining.phase, RejoinPhase::CatchingUp { index: 90, term: 6 });
        rejoining.on_reply(3, &reply(9, 5, 100, &[1, 2, 3]));
        assert!(rejoining.is_done(90), "the old leader's target is ignored");
    }
}
