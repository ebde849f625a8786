//! The node's metadata, and the protobuf message that stores it in the file `meta`.

use prost::Message as _;

use super::envelope::Format;
use crate::codec::Uint128;
use crate::membership::bootstrap::BootstrapRecord;
use crate::membership::voters::VoterSet;
use crate::membership::{MemberList, Membership};
use crate::secret::ClusterSecret;
use crate::types::Checkpoint;

/// The identity and cluster membership of the node that owns a data directory.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodeMeta {
    /// The node's id.
    pub node_id: u64,
    /// A random id, generated when the directory is first used. It distinguishes this disk from a
    /// wiped one.
    pub storage_id: u128,
    /// Incremented and synced at every startup, before it is used.
    pub incarnation: u64,
    /// The encoded record of how the cluster was bootstrapped (see `membership::bootstrap`).
    pub formation: Vec<u8>,
    /// The latest known member list, encoded. Empty if none is known yet.
    pub member_list: Vec<u8>,
    /// The latest voter set known to be committed. Empty if none is known yet.
    pub voter_set: VoterSet,
    /// The cluster secret. Before the cluster has formed, this can only be a generated secret,
    /// which may be sent to bootstrapping peers.
    pub secret: ClusterSecret,
    /// Set if the node must never start again.
    pub fenced: Option<FenceReason>,
    /// Whether the log is missing entries or votes that the node has acknowledged, and how far the
    /// recovery has progressed.
    pub rejoin: RejoinState,
    /// Set if this node's state has diverged. Contains the cluster's checkpoint that the state
    /// failed to match. While it is set, the local snapshots may hold a diverged state, but the log
    /// is intact.
    pub diverged_from: Option<Checkpoint>,
    /// Set from the moment that a copy of the directory is opened until the node reports that its state
    /// may be served (`DriverRequest::ConfirmCopy`).
    pub is_unconfirmed_copy: bool,
}

/// The progress of a node that has lost log data and must recover it from its peers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, prost::Enumeration)]
pub enum RejoinState {
    /// The log is intact.
    NotNeeded = 0,
    /// The log lacks acknowledged data. The next startup must quarantine it.
    Required = 1,
    /// The log is being quarantined.
    Quarantining = 2,
    /// The node has started a new log and has not yet caught up with its peers (`node/rejoin.rs`).
    InProgress = 3,
}

/// The reason why a node is permanently prevented from starting.
#[derive(Clone, Copy, PartialEq, Eq, Debug, prost::Enumeration)]
pub enum FenceReason {
    /// A majority of voters reported that the node is no longer a member.
    Removed = 1,
    /// The cluster has registered another disk for the node.
    DiskReplaced = 2,
    /// The node served clients as a single-node cluster while the rest of its original cluster kept
    /// running without it.
    LeftBehind = 3,
}

impl NodeMeta {
    /// Records a new cluster whose only member is this node, and returns its membership.
    pub(crate) fn form_standalone_cluster(&mut self) -> Membership {
        let record = BootstrapRecord::single_node(self.node_id, self.storage_id);
        let membership = Membership::initial(&record, &[], &MemberList::default());
        self.formation = record.encode();
        self.member_list = membership.member_list.encode();
        self.voter_set = VoterSet::from_membership(&membership);
        membership
    }

    /// Returns whether the saved member list contains more than one node.
    pub(crate) fn has_peers(&self) -> bool {
        MemberList::decode(&self.member_list).is_some_and(|member_list| member_list.ids().len() > 1)
    }
}

/// The contents of the file `meta`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct StoredMeta {
    pub(crate) meta: NodeMeta,
    /// The last group of the log when the directory was opened. A log that ends earlier has lost
    /// data.
    pub(crate) group: u64,
    /// The file's creation time, which reveals a copy, or 0 if it is unknown.
    pub(crate) created_at: u64,
}

#[derive(prost::Message)]
struct MetaMessage {
    #[prost(uint64, tag = "1")]
    node_id: u64,
    #[prost(message, required, tag = "2")]
    storage_id: Uint128,
    #[prost(fixed64, tag = "3")]
    created_at: u64,
    #[prost(uint64, tag = "4")]
    incarnation: u64,
    #[prost(uint64, tag = "5")]
    group: u64,
    #[prost(bytes, tag = "6")]
    formation: Vec<u8>,
    #[prost(bytes, tag = "7")]
    member_list: Vec<u8>,
    #[prost(message, required, tag = "8")]
    voter_set: VoterSet,
    #[prost(enumeration = "FenceReason", optional, tag = "9")]
    fenced: Option<i32>,
    #[prost(enumeration = "RejoinState", tag = "10")]
    rejoin: i32,
    #[prost(bytes, tag = "11")]
    secret: Vec<u8>,
    #[prost(uint64, optional, tag = "12")]
    diverged_index: Option<u64>,
    #[prost(message, optional, tag = "13")]
    diverged_digest: Option<Uint128>,
    #[prost(bool, tag = "14")]
    is_unconfirmed_copy: bool,
}

impl StoredMeta {
    /// Returns the contents in their envelope.
    pub(crate) fn encode(self) -> Vec<u8> {
        let Self { meta, group, created_at } = self;
        let message = MetaMessage {
            node_id: meta.node_id,
            storage_id: meta.storage_id.into(),
            created_at,
            incarnation: meta.incarnation,
            group,
            formation: meta.formation,
            member_list: meta.member_list,
            voter_set: meta.voter_set,
            fenced: meta.fenced.map(i32::from),
            rejoin: meta.rejoin.into(),
            secret: meta.secret.encode().to_vec(),
            diverged_index: meta.diverged_from.map(|it| it.index),
            diverged_digest: meta.diverged_from.map(|it| it.digest.into()),
            is_unconfirmed_copy: meta.is_unconfirmed_copy,
        };
        Format::META.wrap(&message.encode_to_vec())
    }

    /// Decodes the body of an envelope.
    pub(crate) fn decode(body: &[u8]) -> Option<Self> {
        let message = MetaMessage::decode(body).ok()?;
        let diverged = message.diverged_index.zip(message.diverged_digest);
        let meta = NodeMeta {
            node_id: message.node_id,
            storage_id: message.storage_id.into(),
            incarnation: message.incarnation,
            formation: message.formation,
            member_list: message.member_list,
            voter_set: message.voter_set,
            secret: ClusterSecret::decode(&message.secret)?,
            fenced: message.fenced.map(FenceReason::try_from).transpose().ok()?,
            rejoin: message.rejoin.try_into().ok()?,
            diverged_from: diverged.map(|(index, it)| Checkpoint { index, digest: it.into() }),
            is_unconfirmed_copy: message.is_unconfirmed_copy,
        };
        Some(Self { meta, group: message.group, created_at: message.created_at })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn meta_round_trips() {
        let (formation, member_list) = (b"formed".to_vec(), b"members".to_vec());
        let (node_id, storage_id, incarnation) = (2, 9, 4);
        let (fenced, rejoin) = (Some(FenceReason::LeftBehind), RejoinState::InProgress);
        let voter_set = VoterSet { version: 7, voters: vec![1, 2, 4], outgoing: vec![1, 2, 3] };
        let diverged_from = Some(Checkpoint { index: 64, digest: 5 << 70 });
        let base =
            NodeMeta { node_id, storage_id, incarnation, diverged_from, ..NodeMeta::default() };
        let secret = ClusterSecret::parse("old\nnew").expect("two values");
        let meta = NodeMeta { formation, member_list, voter_set, secret, fenced, rejoin, ..base };
        let stored = StoredMeta { meta, group: 7, created_at: 11 };
        let bytes = stored.clone().encode();
        assert_eq!(Format::META.body(&bytes).ok().and_then(StoredMeta::decode), Some(stored));
    }
}
