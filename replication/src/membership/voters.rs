//! The versioned voter set. A node stores it separately from its log, and sends it to peers that
//! have lost their logs.

use std::collections::BTreeSet;

use super::Membership;

/// The voters after a membership change.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct VoterSet {
    /// The index of the change, or 0 for the initial voters.
    #[prost(uint64, tag = "1")]
    pub version: u64,
    /// The voters, sorted. Empty if they are not known yet.
    #[prost(uint64, repeated, tag = "2")]
    pub voters: Vec<u64>,
    /// The previous voters during joint consensus, sorted.
    #[prost(uint64, repeated, tag = "3")]
    pub outgoing: Vec<u64>,
}

impl VoterSet {
    /// Returns the voter set of a membership.
    pub fn from_membership(membership: &Membership) -> Self {
        let Membership { voters, outgoing, member_list, .. } = membership;
        Self { version: member_list.version(), voters: voters.clone(), outgoing: outgoing.clone() }
    }

    /// Returns whether this is the voter set of `membership`.
    pub fn matches(&self, membership: &Membership) -> bool {
        let Membership { voters, outgoing, member_list, .. } = membership;
        (self.version, &self.voters, &self.outgoing) == (member_list.version(), voters, outgoing)
    }

    /// Returns the sets of voters that must each agree: one, or two in joint consensus.
    pub fn halves(&self) -> impl Iterator<Item = &[u64]> {
        [&self.voters[..], &self.outgoing[..]].into_iter().filter(|half| !half.is_empty())
    }

    /// Iterates over the current and outgoing voters. An id may appear twice.
    pub fn ids(&self) -> impl Iterator<Item = u64> {
        self.voters.iter().chain(&self.outgoing).copied()
    }

    /// Returns whether `nodes` make up less than half of each set, so that the remaining voters
    /// form a quorum.
    pub fn is_minority(&self, nodes: &BTreeSet<u64>) -> bool {
        let is_under_half =
            |half: &[u64]| half.iter().filter(|id| nodes.contains(id)).count() * 2 < half.len();
        self.halves().all(is_under_half)
    }

    /// Returns whether `nodes` make up more than half of each set. Returns false if no voters are
    /// known.
    pub fn is_majority(&self, nodes: &BTreeSet<u64>) -> bool {
        let is_over_half =
            |half: &[u64]| half.iter().filter(|id| nodes.contains(id)).count() * 2 > half.len();
        !self.voters.is_empty() && self.halves().all(is_over_half)
    }

    /// Returns whether each set has at least three voters, and so still has a majority if one voter
    /// fails.
    pub fn tolerates_one_failure(&self) -> bool {
        self.halves().map(<[u64]>::len).min().is_some_and(|least| least > 2)
    }
}
