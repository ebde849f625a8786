//! Bootstraps a cluster exactly once.
//!
//! Each disk gets a random storage id on first use. A node that has never been part of a cluster is
//! *forming*. It forms the cluster once every initial member has reported that it is also forming,
//! and then persists a record of the members and their storage ids. A node that receives this
//! record and finds its own storage id in it joins with the same record. If the record lists a
//! different storage id for its node id, the node's disk has been replaced since bootstrap. Such a
//! node never forms a cluster. It waits until the leader has registered its new disk
//! (`node/empty_disks.rs`), and then joins.
//!
//! The cluster may have grown before all of its initial members lost their disks. A node therefore
//! listens for the other members before it forms a cluster, and does not form one if it hears them.
//!
//! A peer's status counts only if the peer has proven that it knows the cluster secret, and if it
//! has the same initial member list. If no secret is configured, the member with the lowest id
//! generates one. It first waits until all other members have reported that they have the same list
//! and no secret.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::{replace, take};

use prost::Message as _;
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};

use super::{LearnerGoal, Member, MemberList};
use crate::codec::Uint128;
use crate::secret::HOW_TO_PROVIDE;

/// The initial members of a cluster: a map from node id to storage id.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BootstrapRecord {
    members: BTreeMap<u64, u128>,
}

impl BootstrapRecord {
    /// Creates the record of a single-node cluster.
    pub fn single_node(node_id: u64, storage_id: u128) -> Self {
        Self { members: BTreeMap::from([(node_id, storage_id)]) }
    }

    /// Returns the node ids in ascending order.
    pub fn voters(&self) -> Vec<u64> {
        self.members.keys().copied().collect()
    }

    /// Returns the storage id that a node had at bootstrap.
    pub fn storage_of(&self, node_id: u64) -> Option<u128> {
        self.members.get(&node_id).copied()
    }

    /// Returns the id that identifies the cluster in handshakes. Equal records have equal ids. The
    /// id is never 0.
    pub fn id(&self) -> u64 {
        let members = self.members.iter();
        let words = members.flat_map(|(node, disk)| [*node, *disk as u64, (disk >> 64) as u64]);
        let hash = words.fold(0x5F5F_F0F0_u64, |hash, word| {
            (hash ^ word).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(29)
        });
        hash | 1
    }

    /// Encodes the record as a protobuf message.
    pub fn encode(&self) -> Vec<u8> {
        let members = self.members.iter().map(|(node, disk)| (*node, (*disk).into())).collect();
        BootstrapMessage { members }.encode_to_vec()
    }

    /// Decodes a record. Returns `None` if the bytes are malformed or list no member.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let members = BootstrapMessage::decode(bytes).ok()?.members.into_iter();
        let record: Self = members.map(|(node, disk)| (node, disk.into())).collect();
        (!record.members.is_empty()).then_some(record)
    }
}

/// Collects `(node id, storage id)` pairs.
impl FromIterator<(u64, u128)> for BootstrapRecord {
    fn from_iter<I: IntoIterator<Item = (u64, u128)>>(members: I) -> Self {
        Self { members: members.into_iter().collect() }
    }
}

#[derive(prost::Message)]
struct BootstrapMessage {
    #[prost(btree_map = "uint64, message", tag = "1")]
    members: BTreeMap<u64, Uint128>,
}

/// The status of an authenticated peer, as seen by a forming node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PeerStatus {
    /// The peer is also forming, and has this storage id.
    Forming(u128),
    /// The peer belongs to a cluster.
    Formed {
        /// The bootstrap record of that cluster.
        record: BootstrapRecord,
        /// The peer's current member list.
        member_list: MemberList,
    },
    /// The peer belongs to a different cluster, in which this node's id is registered with a
    /// different disk.
    OtherCluster,
    /// The peer belongs to a cluster that does not accept this node as a member.
    Excluded {
        /// The reason for the rejection.
        reason: ExclusionReason,
        /// The voters of that cluster, according to the peer's durable membership.
        voters: Vec<u64>,
        /// The voters' addresses, if this node was removed. This node may not know any of the
        /// voters, since they may all have been added after it lost contact.
        addresses: Vec<Member>,
    },
}

/// A peer's unverified statement in a handshake. A claim can delay bootstrap but never completes
/// it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PeerClaim {
    /// The peer is forming with the same list and has no secret yet.
    AwaitsSecret,
    /// The peer is forming with the same list and will send this node the generated secret.
    /// Contains the hash of the secret.
    OffersSecret(Vec<u8>),
    /// The peer is forming, but the two nodes do not share a secret.
    OtherSecret,
    /// The peer is forming with a different list. The message shows both lists.
    OtherList(String),
    /// The peer belongs to a cluster whose secret this node does not have.
    InCluster {
        /// Whether that cluster has a member with this node's id.
        lists_this_node: bool,
    },
}

/// The reason why a cluster does not accept a node as a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u32)]
pub enum ExclusionReason {
    /// The node id is registered with a different disk.
    Replaced = 1,
    /// The node id is unknown.
    Unknown = 2,
    /// The node was removed from the cluster.
    Removed = 3,
}

/// A peer's report that its cluster does not accept this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Exclusion {
    /// The id of the peer.
    pub peer: u64,
    /// Why the cluster does not accept this node.
    pub reason: ExclusionReason,
}

/// Why a forming node keeps waiting.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WaitReason {
    /// The explanation for the operator.
    pub text: String,
    /// Set if the node waits because a cluster does not accept it. Tools act on this.
    pub exclusion: Option<Exclusion>,
}

impl From<String> for WaitReason {
    fn from(text: String) -> Self {
        Self { text, exclusion: None }
    }
}

/// The next step for a forming node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BootstrapDecision {
    /// Keep waiting.
    Wait(WaitReason),
    /// Persist and sync the bootstrap record and the member list from a peer, then start Raft. An
    /// empty member list means that this node is forming the cluster itself.
    Form(BootstrapRecord, MemberList),
}

/// Returns the message of a node that runs on a disk for which its cluster has registered a
/// replacement.
pub(crate) fn disk_replaced_message(node_id: u64) -> String {
    format!(
        "node {node_id} has run with an empty directory since it last used this one, and its \
         cluster has registered that directory instead. The cluster has all acknowledged writes. \
         Start the node with the newer directory, or with an empty one"
    )
}

/// Returns the message that a removed node reports.
pub(crate) fn removed_message(node_id: u64) -> String {
    format!(
        "node {node_id} was removed from its cluster and is no longer needed; the cluster has all \
         acknowledged writes. Stop restarting this node before you delete its data directory, \
         because without --join it would form a new cluster. To run a node here again, start it \
         with an empty directory, --join and an id that was never used, then add it with \
         `steadfast cluster add`"
    )
}

/// The bootstrap state of a node that has not joined a cluster yet.
#[derive(Clone, Debug)]
pub struct Bootstrapper {
    node_id: u64,
    storage_id: u128,
    members: Vec<u64>,
    /// Whether the node waits to be added to a cluster instead of forming one.
    is_joining: bool,
    /// Each peer's last status, and whether it was received in the previous period.
    statuses: BTreeMap<u64, (PeerStatus, bool)>,
    /// Each peer's last claim, and whether it was received in the previous period.
    claims: BTreeMap<u64, (PeerClaim, bool)>,
    has_secret: bool,
    /// Whether the members of an existing cluster have had time to connect to this node.
    has_listened: bool,
}

/// Once this many claims are stored, claims from nodes outside the member list are dropped. The
/// limit is needed because an unauthenticated peer can claim any id.
const CLAIMS_MAX: usize = 64;
const LISTS_THIS_NODE: PeerClaim = PeerClaim::InCluster { lists_this_node: true };

impl Bootstrapper {
    /// Creates the bootstrap state. `members` holds the ids of the initial members, including this
    /// node. If `is_joining` is set, the node never forms a cluster and accepts a status from any
    /// peer.
    pub fn new(node_id: u64, storage_id: u128, mut members: Vec<u64>, is_joining: bool) -> Self {
        members.sort_unstable();
        let (statuses, claims) = (BTreeMap::new(), BTreeMap::new());
        Self {
            node_id,
            storage_id,
            members,
            is_joining,
            statuses,
            claims,
            has_secret: false,
            has_listened: is_injected(Canary::BootstrapWithoutWaiting),
        }
    }

    /// Records that this node has a secret, either configured or generated.
    pub fn set_has_secret(&mut self) {
        self.has_secret = true;
    }

    /// Records that the members of an existing cluster would have connected to this node by now.
    pub fn end_listening(&mut self) {
        self.has_listened = true;
    }

    /// Returns whether this node must generate the cluster secret: it has the lowest id, and all
    /// other initial members are waiting for the secret.
    pub fn should_generate_secret(&self) -> bool {
        let awaits = |peer| matches!(self.claims.get(peer), Some((PeerClaim::AwaitsSecret, _)));
        let [first, others @ ..] = &self.members[..] else { return false };
        *first == self.node_id
            && !others.is_empty()
            && others.iter().all(awaits)
            && self.list_mismatch().is_none()
            && !self.is_claimed()
    }

    /// Returns whether an unlisted node claims to belong to a cluster that has this node's id.
    fn is_claimed(&self) -> bool {
        let mut claims = self.claims.iter();
        claims.any(|(peer, (claim, _))| self.is_unlisted(*peer) && *claim == LISTS_THIS_NODE)
    }

    /// Records a peer's unverified claim.
    pub fn record_claim(&mut self, peer: u64, claim: PeerClaim) {
        let has_capacity = self.claims.len() < CLAIMS_MAX || self.claims.contains_key(&peer);
        if peer != self.node_id && (has_capacity || self.members.contains(&peer)) {
            self.claims.insert(peer, (claim, false));
        }
    }

    /// Records a peer's status and returns the next step.
    pub fn record_status(&mut self, peer: u64, status: PeerStatus) -> BootstrapDecision {
        self.claims.remove(&peer);
        self.statuses.remove(&peer);
        let is_in_cluster = !matches!(status, PeerStatus::Forming(_));
        if (is_in_cluster || !self.is_unlisted(peer)) && peer != self.node_id {
            self.statuses.insert(peer, (status, false));
        }
        self.decision()
    }

    /// Ends a period and drops reports that were not renewed during it. Such reports are stale: the
    /// peer may since have formed a cluster or lost its disk.
    pub fn end_period(&mut self) -> BootstrapDecision {
        // A report that an unlisted node knows this one never expires, because that node may be
        // unreachable only briefly. If its cluster is obsolete, an operator restarts this node.
        let (mut statuses, mut claims) = (take(&mut self.statuses), take(&mut self.claims));
        statuses.retain(|peer, (_, old)| self.is_unlisted(*peer) || !replace(old, true));
        claims.retain(|peer, (claim, old)| {
            self.is_unlisted(*peer) && *claim == LISTS_THIS_NODE || !replace(old, true)
        });
        (self.statuses, self.claims) = (statuses, claims);
        self.decision()
    }

    /// Returns whether this node would form a cluster without `peer`.
    fn is_unlisted(&self, peer: u64) -> bool {
        !self.is_joining && !self.members.contains(&peer)
    }

    /// Returns the next step, based on the reports received so far.
    pub fn decision(&self) -> BootstrapDecision {
        // A report that this node is registered with another disk takes precedence, because it
        // proves that the current disk never joined that cluster. Only the registration of the
        // current disk as a replacement is more recent.
        let weight = |status: &PeerStatus| match status {
            PeerStatus::Forming(_) | PeerStatus::OtherCluster => 0,
            PeerStatus::Excluded { reason: ExclusionReason::Unknown, .. } => 1,
            PeerStatus::Formed { member_list, .. } if self.is_readmitted(member_list) => 4,
            PeerStatus::Formed { member_list, .. } if self.is_replaced(member_list) => 3,
            PeerStatus::Formed { .. } => 2,
            PeerStatus::Excluded { .. } => 3,
        };
        let first = self.statuses.iter().max_by_key(|(_, (status, _))| weight(status));
        match first {
            // The peer has formed a second cluster, because the first one has not reached it.
            Some((_, (PeerStatus::Formed { member_list, .. }, _)))
                if member_list.version() == 0 && self.is_claimed() =>
            {
                return BootstrapDecision::Wait(self.secret_problem().unwrap_or_default());
            }
            Some((peer, (PeerStatus::Formed { record, member_list }, _))) => {
                return self.join(*peer, record, member_list);
            }
            Some((
                peer,
                (PeerStatus::Excluded { reason: ExclusionReason::Unknown, voters, .. }, _),
            )) => {
                let reason = self.excluded_by(*peer, ExclusionReason::Unknown);
                let text = format!("{}. That cluster's voters are {voters:?}", reason.text);
                return BootstrapDecision::Wait(WaitReason { text, ..reason });
            }
            Some((peer, (PeerStatus::Excluded { reason, .. }, _))) => {
                return BootstrapDecision::Wait(self.excluded_by(*peer, *reason));
            }
            _ => {}
        }
        if let Some(text) = self.list_mismatch() {
            return BootstrapDecision::Wait(text.to_owned().into());
        }
        if self.is_joining {
            return BootstrapDecision::Wait(
                self.secret_problem().unwrap_or_else(|| self.not_added_message().into()),
            );
        }
        self.form_with_all()
    }

    /// Forms the cluster if all initial members have reported that they are forming.
    fn form_with_all(&self) -> BootstrapDecision {
        let mut members = BTreeMap::from([(self.node_id, self.storage_id)]);
        for (peer, (status, _)) in &self.statuses {
            if let PeerStatus::Forming(storage_id) = status {
                members.insert(*peer, *storage_id);
            }
        }
        let majority = members.len() * 2 > self.members.len();
        if members.len() == self.members.len()
            || majority && is_injected(Canary::BootstrapByMajority)
        {
            let is_alone_with_claims = self.members.len() == 1 && !self.claims.is_empty();
            if self.has_listened && !self.is_claimed() && !is_alone_with_claims {
                return BootstrapDecision::Form(BootstrapRecord { members }, MemberList::default());
            }
            let listens = "this node has an empty disk, so it listens briefly for an existing \
                 cluster before it forms a new one";
            return BootstrapDecision::Wait(
                self.secret_problem().unwrap_or_else(|| listens.to_owned().into()),
            );
        }
        let is_missing = |id: &&u64| !members.contains_key(id) && !self.claims.contains_key(id);
        let missing: Vec<String> =
            self.members.iter().filter(is_missing).map(u64::to_string).collect();
        BootstrapDecision::Wait(match self.secret_problem() {
            Some(reason) => reason,
            None if missing.is_empty() => {
                "the nodes are sharing a generated cluster secret".to_owned().into()
            }
            None => format!(
                "this node has an empty disk and waits for node {} to form a cluster: every \
                 initial member must be reachable for the first start",
                missing.join(" and ")
            )
            .into(),
        })
    }

    /// Returns the error message if a peer is forming with a different list.
    fn list_mismatch(&self) -> Option<&str> {
        self.claims.values().find_map(|(claim, _)| match claim {
            PeerClaim::OtherList(text) => Some(text.as_str()),
            _ => None,
        })
    }

    /// Returns a reason to wait if a peer does not share a secret with this node.
    fn secret_problem(&self) -> Option<WaitReason> {
        let weight = |claim: &PeerClaim| match claim {
            PeerClaim::InCluster { lists_this_node } => 2 + u8::from(*lists_this_node),
            PeerClaim::OtherSecret => 1,
            PeerClaim::AwaitsSecret | PeerClaim::OffersSecret(_) | PeerClaim::OtherList(_) => 0,
        };
        let (&peer, (claim, _)) = self.claims.iter().max_by_key(|(_, (claim, _))| weight(claim))?;
        match claim {
            // A node stores the secret before it is added to the cluster, so a disk without a
            // secret cannot be the member's original disk.
            PeerClaim::InCluster { lists_this_node: true } if !self.has_secret => {
                Some(self.excluded_by(peer, ExclusionReason::Replaced))
            }
            PeerClaim::InCluster { lists_this_node: false } if !self.is_joining => {
                Some(self.excluded_by(peer, ExclusionReason::Unknown))
            }
            PeerClaim::InCluster { .. } => Some(format!(
                "node {peer} belongs to a cluster whose secret this node does not have: {HOW_TO_PROVIDE}"
            ).into()),
            PeerClaim::OtherSecret => Some(format!(
                "node {peer} and this node do not have the same cluster secret. No cluster has \
                 been formed: start all nodes with the same --cluster-secret-file or \
                 STEADFAST_CLUSTER_SECRET, or start them all with empty directories and no secret"
            ).into()),
            PeerClaim::AwaitsSecret | PeerClaim::OffersSecret(_) | PeerClaim::OtherList(_) => None,
        }
    }

    /// Returns whether the member list records a different disk for this node.
    fn is_replaced(&self, member_list: &MemberList) -> bool {
        member_list.has_other_disk(self.node_id, self.storage_id)
    }

    /// Returns whether the member list records this node's disk as the replacement of a lost one.
    fn is_readmitted(&self, member_list: &MemberList) -> bool {
        member_list.first_run_on(self.node_id, self.storage_id).is_some()
    }

    /// Returns the voters that have lost their disks, including this node, if the other voters are
    /// not a majority without them.
    fn voters_lost_beyond_repair(&self) -> Option<BTreeSet<u64>> {
        let voters: Vec<u64> = self.statuses.values().find_map(|(status, _)| match status {
            PeerStatus::Excluded { voters, .. } if !voters.is_empty() => Some(voters.clone()),
            PeerStatus::Formed { member_list, .. } => {
                let voting = member_list.iter().filter(|(_, it)| it.goal != LearnerGoal::Learner);
                Some(voting.map(|(id, _)| id).collect())
            }
            _ => None,
        })?;
        let is_empty = |id: &u64| {
            *id == self.node_id
                || matches!(self.statuses.get(id), Some((PeerStatus::Forming(_), _)))
        };
        let lost: BTreeSet<u64> = voters.iter().copied().filter(is_empty).collect();
        (lost.len() * 2 >= voters.len()).then_some(lost)
    }

    /// Returns what a node that has lost its disk is waiting for, and what an operator can do.
    fn lost_disk_advice(&self) -> String {
        const RECOVER: &str = "stop all nodes, and either put the original data directories back \
             or run `steadfast recover` on the directories that remain (docs/disaster-recovery.md)";
        if !self.has_secret {
            return format!(
                "The node rejoins by itself once it has the cluster secret: {HOW_TO_PROVIDE}. You \
                 can also replace it with a node that has a new id (steadfast cluster replace)"
            );
        }
        match self.voters_lost_beyond_repair() {
            Some(lost) => format!(
                "The nodes {lost:?} are empty, and the other voters are not a majority, so the \
                 cluster cannot repair itself: {RECOVER}"
            ),
            None => format!(
                "The node rejoins as soon as a majority of the voters has registered its new disk. \
                 If no majority is left, {RECOVER}"
            ),
        }
    }

    /// Decides whether to join the cluster that a peer belongs to.
    fn join(
        &self,
        peer: u64,
        record: &BootstrapRecord,
        member_list: &MemberList,
    ) -> BootstrapDecision {
        // Initial members must be started with the same list. Later members were added by id and
        // address.
        let is_initial_member = record.storage_of(self.node_id).is_some();
        let agreed =
            !is_initial_member || member_list.version() > 0 || record.voters() == self.members;
        match member_list.storage_of(self.node_id) {
            Some(stored_id)
                if (stored_id == self.storage_id || is_injected(Canary::WipedNodeAccepted))
                    && agreed =>
            {
                BootstrapDecision::Form(record.clone(), member_list.clone())
            }
            Some(stored_id) if stored_id == self.storage_id => BootstrapDecision::Wait(format!(
                "node {peer} formed a cluster of nodes {:?}, but this node was started with {:?}: \
                 start all nodes with the same --cluster",
                record.voters(),
                self.members
            ).into()),
            Some(_) => {
                BootstrapDecision::Wait(self.excluded_by(peer, ExclusionReason::Replaced))
            }
            None if member_list.is_removed(self.node_id) => {
                BootstrapDecision::Wait(self.excluded_by(peer, ExclusionReason::Removed))
            }
            None if self.is_joining => BootstrapDecision::Wait(self.not_added_message().into()),
            None => BootstrapDecision::Wait(self.excluded_by(peer, ExclusionReason::Unknown)),
        }
    }

    fn not_added_message(&self) -> String {
        let text = format!(
            "this node is new and is waiting to be added to a cluster: run steadfast cluster add \
             {}=host:port against a member of the cluster, with this node's host and peer port. \
             If it replaces a node, use `cluster replace` instead",
            self.node_id
        );
        if self.has_secret {
            text
        } else {
            format!("{text}. First it needs the cluster secret: {HOW_TO_PROVIDE}")
        }
    }

    fn excluded_by(&self, peer: u64, reason: ExclusionReason) -> WaitReason {
        let node_id = self.node_id;
        let text = match reason {
            ExclusionReason::Replaced => {
                coverage::reached(Mark::WipedNodeRejected);
                format!(
                    "node {peer} belongs to a cluster that lists this node {node_id} with another \
                     disk: this disk is empty or was replaced. {}",
                    self.lost_disk_advice()
                )
            }
            ExclusionReason::Unknown => format!(
                "node {peer} belongs to a cluster that does not know node {node_id}, whose \
                 --cluster lists the nodes {:?}: check --node-id and --cluster on both nodes. If \
                 node {peer} formed that cluster by mistake, restart it with an empty directory. \
                 To add a new node, start it with --join and run `steadfast cluster add`",
                self.members
            ),
            ExclusionReason::Removed => removed_message(node_id),
        };
        WaitReason { text, exclusion: Some(Exclusion { peer, reason }) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn forming(node: u64) -> Bootstrapper {
        let mut bootstrapper = Bootstrapper::new(node, u128::from(node) * 11, vec![1, 2, 3], false);
        bootstrapper.end_listening();
        bootstrapper
    }

    fn initial_list(record: &BootstrapRecord) -> MemberList {
        MemberList::initial(record, &[], &MemberList::default())
    }

    fn formed(record: &BootstrapRecord) -> PeerStatus {
        PeerStatus::Formed { record: record.clone(), member_list: initial_list(record) }
    }

    /// A joining node never forms a cluster. It joins the cluster that lists its disk.
    #[test]
    fn joining_node_waits_to_be_added() {
        let mut four = Bootstrapper::new(4, 44, vec![4], true);
        assert!(
            matches!(four.decision(), BootstrapDecision::Wait(WaitReason { text, .. }) if text.contains("cluster add 4"))
        );
        assert!(matches!(
            four.record_status(9, PeerStatus::Forming(99)),
            BootstrapDecision::Wait(_)
        ));
        let record = BootstrapRecord { members: BTreeMap::from([(1, 11), (2, 22), (3, 33)]) };
        let reported = |member_list: &MemberList| PeerStatus::Formed {
            record: record.clone(),
            member_list: member_list.clone(),
        };
        let first_list = initial_list(&record);
        assert!(
            matches!(four.record_status(1, reported(&first_list)), BootstrapDecision::Wait(WaitReason { text, .. }) if text.contains("add 4"))
        );
        let member_info =
            |storage_id| crate::membership::MemberEntry { storage_id, ..Default::default() };
        let added = first_list.with_change(5, vec![(4, member_info(44))], &[1, 2, 3, 4]);
        assert_eq!(
            four.record_status(1, reported(&added)),
            BootstrapDecision::Form(record.clone(), added.clone())
        );
        let other = first_list.with_change(5, vec![(4, member_info(45))], &[1, 2, 3, 4]);
        assert!(
            matches!(four.record_status(1, reported(&other)), BootstrapDecision::Wait(WaitReason { text, .. }) if text.contains("another disk"))
        );
        let without_four = added.with_change(9, Vec::new(), &[1, 2, 3]);
        assert!(
            matches!(four.record_status(1, reported(&without_four)), BootstrapDecision::Wait(WaitReason { text, .. }) if text.contains("was removed"))
        );
        let BootstrapDecision::Wait(reason) = four.decision() else { panic!("node 4 has joined") };
        assert_eq!(reason.exclusion, Some(Exclusion { peer: 1, reason: ExclusionReason::Removed }));
    }

    /// All initial members are empty, and node 4, which was added later, still knows them.
    #[test]
    fn initial_members_listen_for_later_members_before_forming() {
        let record = BootstrapRecord { members: BTreeMap::from([(1, 99)]) };
        for (members, has_secret) in [(vec![1], true), (vec![1, 2], true), (vec![1, 2], false)] {
            let mut one = Bootstrapper::new(1, 11, members, false);
            let report = |one: &mut Bootstrapper| one.record_status(2, PeerStatus::Forming(22));
            assert!(matches!(report(&mut one), BootstrapDecision::Wait(_)));
            one.end_listening();
            assert!(matches!(one.decision(), BootstrapDecision::Form(..)));
            if has_secret {
                one.record_status(4, formed(&record));
            } else {
                one.record_claim(4, LISTS_THIS_NODE);
            }
            for _ in 0..9 {
                one.end_period();
                assert!(
                    matches!(report(&mut one), BootstrapDecision::Wait(WaitReason { text, .. }) if text.contains("another disk"))
                );
            }
        }
    }

    /// Node 4 reaches only node 1, so node 2 forms a cluster.
    #[test]
    fn node_that_has_heard_its_old_cluster_does_not_join_a_new_one() {
        let mut one = Bootstrapper::new(1, 11, vec![1, 2], false);
        one.record_claim(2, PeerClaim::AwaitsSecret);
        assert!(one.should_generate_secret());
        one.record_claim(4, LISTS_THIS_NODE);
        assert!(!one.should_generate_secret());
        let record = BootstrapRecord { members: BTreeMap::from([(1, 11), (2, 22)]) };
        assert!(matches!(one.record_status(2, formed(&record)), BootstrapDecision::Wait(_)));
    }

    #[test]
    fn forming_requires_all_initial_members() {
        let (mut one, mut two) = (forming(1), forming(2));
        assert!(
            matches!(one.record_status(2, PeerStatus::Forming(22)), BootstrapDecision::Wait(WaitReason { text, .. }) if text.contains('3'))
        );
        let BootstrapDecision::Form(record, _) = one.record_status(3, PeerStatus::Forming(33))
        else {
            panic!("all members have reported")
        };
        assert_eq!(record.voters(), [1, 2, 3]);
        assert_eq!(BootstrapRecord::decode(&record.encode()), Some(record.clone()));
        assert_eq!(
            two.record_status(1, formed(&record)),
            BootstrapDecision::Form(record.clone(), initial_list(&record))
        );
    }

    #[test]
    fn stale_peer_status_expires() {
        let mut one = forming(1);
        one.record_status(3, PeerStatus::Forming(33));
        one.end_period();
        one.end_period();
        assert!(
            matches!(one.record_status(2, PeerStatus::Forming(999)), BootstrapDecision::Wait(WaitReason { text, .. }) if text.contains('3'))
        );
        one.end_period();
        assert!(
            matches!(one.record_status(3, PeerStatus::Forming(33)), BootstrapDecision::Form(..)),
            "node 2 reported in the previous period"
        );
    }

    #[test]
    fn replaced_disk_report_takes_precedence() {
        let record =
            |two: u128| BootstrapRecord { members: BTreeMap::from([(1, 11), (2, two), (3, 33)]) };
        for (first, second) in [(1, 3), (3, 1)] {
            let mut two = Bootstrapper::new(2, 999, vec![1, 2, 3], false);
            two.record_status(first, formed(&record(22)));
            let decision = two.record_status(second, formed(&record(999)));
            assert!(
                matches!(decision, BootstrapDecision::Wait(WaitReason { text, .. }) if text.contains("disk")),
                "{first}"
            );
        }
    }

    #[test]
    fn initial_member_lists_must_match() {
        let mut one = Bootstrapper::new(1, 11, vec![2, 1], false);
        one.end_listening();
        let BootstrapDecision::Form(record, _) = one.record_status(2, PeerStatus::Forming(22))
        else {
            panic!("both nodes have the same list")
        };
        let decision = forming(2).record_status(1, formed(&record));
        assert!(
            matches!(decision, BootstrapDecision::Wait(WaitReason { text, .. }) if text.contains("[1, 2]"))
        );
        let decision = forming(3).record_status(1, formed(&record));
        assert!(
            matches!(decision, BootstrapDecision::Wait(WaitReason { text, .. }) if text.contains("does not know node 3"))
        );
    }

    /// A lagging peer still reports the lost disk.
    #[test]
    fn wiped_node_joins_once_its_disk_is_registered() {
        let record = BootstrapRecord { members: BTreeMap::from([(1, 11), (2, 22), (3, 33)]) };
        let entry =
            crate::membership::MemberEntry { storage_id: 999, first_run: 7, ..Default::default() };
        let member_list = initial_list(&record).with_change(5, vec![(2, entry)], &[1, 2, 3]);
        let registered =
            PeerStatus::Formed { record: record.clone(), member_list: member_list.clone() };
        for (lagging, current) in [(1, 3), (3, 1), (1, 4)] {
            let mut two = Bootstrapper::new(2, 999, vec![1, 2, 3], false);
            two.record_status(lagging, formed(&record));
            assert_eq!(
                two.record_status(current, registered.clone()),
                BootstrapDecision::Form(record.clone(), member_list.clone())
            );
        }
    }

    #[test]
    fn empty_majority_is_reported() {
        let record = BootstrapRecord { members: BTreeMap::from([(1, 11), (2, 22), (3, 33)]) };
        let mut two = Bootstrapper::new(2, 999, vec![1, 2, 3], false);
        two.set_has_secret();
        let says = |decision, part| matches!(decision, BootstrapDecision::Wait(WaitReason { text, .. }) if text.contains(part));
        assert!(says(two.record_status(1, formed(&record)), "rejoins as soon as"));
        assert!(says(two.record_status(3, PeerStatus::Forming(998)), "{2, 3} are empty"));
    }

    #[test]
    fn wiped_node_never_forms_or_joins_by_itself() {
        let mut one = forming(1);
        one.record_status(2, PeerStatus::Forming(22));
        let BootstrapDecision::Form(record, _) = one.record_status(3, PeerStatus::Forming(33))
        else {
            panic!("all members have reported")
        };
        let mut wiped = Bootstrapper::new(2, 999, vec![1, 2, 3], false);
        assert!(matches!(
            wiped.record_status(3, PeerStatus::Forming(998)),
            BootstrapDecision::Wait(_)
        ));
        let decision = wiped.record_status(1, formed(&record));
        assert!(
            matches!(decision, BootstrapDecision::Wait(WaitReason { text, .. }) if text.contains("disk"))
        );
        for (reason, expected) in [
            (ExclusionReason::Replaced, "another disk"),
            (ExclusionReason::Unknown, "does not know node 2"),
            (ExclusionReason::Removed, "was removed"),
        ] {
            let mut wiped = Bootstrapper::new(2, 999, vec![1, 2, 3], false);
            wiped.record_status(
                1,
                PeerStatus::Excluded { reason, voters: Vec::new(), addresses: Vec::new() },
            );
            let decision = wiped.record_status(3, PeerStatus::Forming(33));
            assert!(
                matches!(decision, BootstrapDecision::Wait(WaitReason { text, .. }) if text.contains(expected))
            );
        }
    }
}
