//! Checkpoints: at every so many entries, and every so often by log time, each node tells its peers the digest of its state, and compares
//! theirs with its own.
//!
//! Equal applied index means equal state, on every replica. A node whose digest differs from that of a majority of the voters has diverged
//! (`node/repair.rs`). If every voter has reported and no digest has a majority, the leader's wins. Until then the index is disputed.
//!
//! Nothing is promised by a checkpoint: those that get lost are made up for by the next ones, and the last is told again. Who is told of an
//! index at which its own state is another answers with its own, so that a node that is behind hears of it, too.

use std::collections::{BTreeMap, BTreeSet};

use crate::types::Checkpoint;

/// Indexes that are remembered, of the own state and of what peers said.
const KEPT: usize = 1024;

/// The result of comparing the digests at an index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Finding {
    /// Too few voters have reported, and none of them contradicts this node.
    Open,
    /// A majority of the voters has this node's digest.
    Agreed,
    /// A majority of the voters has this other digest.
    Diverged(u128),
    /// These voters contradict this node, and other voters have not reported yet.
    Disputed(Vec<u64>),
    /// Every voter has reported and no digest has a majority. These voters contradict this node.
    NoMajority(Vec<u64>),
}

/// A difference between this node and some voters that has no verdict yet.
#[derive(Debug)]
pub(crate) struct Dispute {
    /// The first index at which the digests were seen to differ.
    pub(crate) index: u64,
    /// The tick at which that was seen.
    pub(crate) since: u64,
    /// The voters that contradict this node.
    pub(crate) voters: BTreeSet<u64>,
}

/// The recent digests of this node and of its peers.
#[derive(Debug, Default)]
pub(crate) struct Checkpoints {
    own: BTreeMap<u64, u128>,
    /// What peers said of an index that is not checked yet.
    told: BTreeMap<u64, BTreeMap<u64, u128>>,
    /// The highest index at which this node's digest won.
    checked: u64,
    /// Outlasts a broken link: otherwise a partition would let both sides serve again.
    dispute: Option<Dispute>,
}

impl Checkpoints {
    /// The highest index at which this node's digest won; 0 if there was none since its start.
    pub(crate) const fn checked(&self) -> u64 {
        self.checked
    }

    /// The open dispute, if there is one.
    pub(crate) const fn dispute(&self) -> Option<&Dispute> {
        self.dispute.as_ref()
    }

    /// Records that these voters contradict this node at `index`.
    pub(crate) fn add_dispute(&mut self, index: u64, voters: &[u64], tick: u64) {
        let new = || Dispute { index, since: tick, voters: BTreeSet::new() };
        self.dispute.get_or_insert_with(new).voters.extend(voters);
    }

    /// Records that this node's digest has won at `index`.
    pub(crate) fn confirm(&mut self, index: u64) {
        self.checked = self.checked.max(index);
        self.told.remove(&index);
        self.dispute.take_if(|dispute| dispute.index <= index);
    }

    /// Drops the digests of a peer that has diverged. It no longer contradicts this node.
    pub(crate) fn withdraw(&mut self, peer: u64) {
        self.forget(peer);
        self.dispute.take_if(|dispute| dispute.voters.remove(&peer) && dispute.voters.is_empty());
    }

    /// Drops the digests of this node, whose state is being replaced.
    pub(crate) fn withdraw_own(&mut self) {
        self.own.clear();
        self.dispute = None;
    }

    /// This node's digest at `index`, if it is still remembered.
    pub(crate) fn own_at(&self, index: u64) -> Option<Checkpoint> {
        self.own.get(&index).map(|digest| Checkpoint { index, digest: *digest })
    }

    /// The own state at the last index at which it was to be compared.
    pub(crate) fn newest(&self) -> Option<Checkpoint> {
        self.own
            .last_key_value()
            .map(|(index, digest)| Checkpoint { index: *index, digest: *digest })
    }

    /// The own state at an index.
    pub(crate) fn reach(&mut self, own: Checkpoint) {
        self.own.insert(own.index, own.digest);
        if self.own.len() > KEPT {
            self.own.pop_first();
        }
    }

    /// What a peer says. Answers what to tell it: the own state at that index, if that is another one and the peer has not said so before.
    pub(crate) fn hear(&mut self, peer: u64, said: Checkpoint) -> Option<Checkpoint> {
        let before = self.told.entry(said.index).or_default().insert(peer, said.digest);
        if self.told.len() > KEPT {
            self.told.pop_first();
        }
        let own = *self.own.get(&said.index)?;
        let differs = own != said.digest && before != Some(said.digest);
        differs.then_some(Checkpoint { index: said.index, digest: own })
    }

    /// A peer has gone: what it said is not what its next start may come to.
    pub(crate) fn forget(&mut self, peer: u64) {
        self.told.values_mut().for_each(|told| told.retain(|other, _| *other != peer));
    }

    /// Compares the digests at `index`. `voters` are those whose report is expected; `is_quorum` says whether some nodes are a majority.
    /// An index that is not above the checked one says nothing about the present state.
    pub(crate) fn judge(
        &self,
        own_id: u64,
        index: u64,
        voters: &[u64],
        is_quorum: impl Fn(&[u64]) -> bool,
    ) -> Finding {
        let Some(own) = self.own.get(&index).filter(|_| index > self.checked) else {
            return Finding::Open;
        };
        let digest_of =
            |id: &u64| if *id == own_id { Some(own) } else { self.told.get(&index)?.get(id) };
        let has_majority = |digest: &&u128| {
            let holders = voters.iter().filter(|id| digest_of(id) == Some(*digest));
            is_quorum(&holders.copied().collect::<Vec<_>>())
        };
        if let Some(winner) = voters.iter().filter_map(digest_of).find(has_majority) {
            return if winner == own { Finding::Agreed } else { Finding::Diverged(*winner) };
        }
        let differs = |id: &u64| digest_of(id).is_some_and(|digest| digest != own);
        let opponents: Vec<u64> = voters.iter().copied().filter(differs).collect();
        if voters.iter().all(|id| digest_of(id).is_some()) {
            Finding::NoMajority(opponents)
        } else if opponents.is_empty() {
            Finding::Open
        } else {
            Finding::Disputed(opponents)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: u64, digest: u128) -> Checkpoint {
        Checkpoint { index, digest }
    }

    const VOTERS: [u64; 3] = [1, 2, 3];

    /// Two of the voters 1 to 3; node 4 learns.
    fn is_most(nodes: &[u64]) -> bool {
        nodes.iter().filter(|id| **id <= 3).count() >= 2
    }

    /// Node 1 with its state at an index, told these of it; what it finds after each.
    fn findings(own: u128, told: &[(u64, u128)]) -> Vec<Finding> {
        let mut checkpoints = Checkpoints::default();
        checkpoints.reach(at(64, own));
        let findings = told.iter().map(|(peer, digest)| {
            checkpoints.hear(*peer, at(64, *digest));
            checkpoints.judge(1, 64, &VOTERS, is_most)
        });
        findings.collect()
    }

    #[test]
    fn most_decide() {
        use Finding::{Agreed, Disputed, Diverged, NoMajority, Open};
        assert_eq!(findings(7, &[(2, 7)]), [Agreed]);
        assert_eq!(findings(7, &[(2, 8), (3, 8)]), [Disputed(vec![2]), Diverged(8)]);
        assert_eq!(findings(7, &[(2, 8), (3, 7)]), [Disputed(vec![2]), Agreed]);
        assert_eq!(findings(7, &[(2, 8), (3, 9)]), [Disputed(vec![2]), NoMajority(vec![2, 3])]);
        assert_eq!(findings(7, &[(4, 7)]), [Open], "who learns is no voter");
        assert_eq!(findings(7, &[(4, 8), (2, 8)]), [Open, Disputed(vec![2])]);
    }

    /// A dispute ends with a verdict or when all opponents have withdrawn, not when a link breaks.
    #[test]
    fn a_dispute_outlasts_a_broken_link() {
        let mut checkpoints = Checkpoints::default();
        checkpoints.add_dispute(64, &[2, 3], 0);
        checkpoints.forget(2);
        checkpoints.confirm(63);
        checkpoints.withdraw(3);
        assert!(checkpoints.dispute().is_some());
        checkpoints.withdraw(2);
        assert!(checkpoints.dispute().is_none());
        checkpoints.add_dispute(64, &[2], 0);
        checkpoints.confirm(128);
        assert!(checkpoints.dispute().is_none());
    }

    /// What was said of an index counts when this node comes to it, however late.
    #[test]
    fn who_is_behind_is_judged_later() {
        let mut checkpoints = Checkpoints::default();
        assert_eq!(checkpoints.hear(2, at(64, 8)), None);
        assert_eq!(checkpoints.hear(3, at(64, 8)), None);
        assert_eq!(checkpoints.judge(1, 64, &VOTERS, is_most), Finding::Open);
        checkpoints.reach(at(64, 7));
        assert_eq!(checkpoints.judge(1, 64, &VOTERS, is_most), Finding::Diverged(8));
    }

    /// Who differs hears of it, once: answers are not answered for ever.
    #[test]
    fn who_differs_is_told_once() {
        let (mut one, mut other) = (Checkpoints::default(), Checkpoints::default());
        one.reach(at(64, 7));
        other.reach(at(64, 8));
        let mut said = Some(at(64, 7));
        let mut messages = 0;
        while let Some(checkpoint) = said {
            messages += 1;
            let to_other = messages % 2 == 1;
            said = if to_other { other.hear(1, checkpoint) } else { one.hear(2, checkpoint) };
        }
        assert_eq!(messages, 3, "each has told the other, and one twice");
        assert_eq!(one.hear(3, at(64, 7)), None);
    }

    /// A peer whose memory had failed starts again, and comes to the state of the others.
    #[test]
    fn what_a_peer_said_before_its_start_is_forgotten() {
        let mut checkpoints = Checkpoints::default();
        for peer in [2, 3] {
            checkpoints.hear(peer, at(64, 8));
        }
        checkpoints.forget(3);
        checkpoints.reach(at(64, 7));
        assert_eq!(checkpoints.judge(1, 64, &VOTERS, is_most), Finding::Disputed(vec![2]));
    }

    /// Entries that come slowly are compared at the first of each period, whatever their number.
    #[test]
    fn log_time_makes_checkpoints() {
        let is = |index, before, after| is_checkpoint(index, UnixMillis(before), UnixMillis(after));
        assert!(is(64, 5, 5) && !is(65, 5, 5) && !is(65, 5, 9_999));
        assert!(is(65, 9_999, 10_000) && is(66, 10_000, 75_000) && !is(67, 75_000, 79_999));
    }

    /// However much is said, only so much is remembered.
    #[test]
    fn memory_is_bounded() {
        let mut checkpoints = Checkpoints::default();
        for index in 0..5000 {
            checkpoints.reach(at(index, 1));
            checkpoints.hear(2, at(index, 2));
        }
        assert_eq!((checkpoints.own.len(), checkpoints.told.len()), (KEPT, KEPT));
    }
}
