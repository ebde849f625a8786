//! The handshake, which identifies both nodes and decides whether they may connect. It is the first
//! frame in each direction after authentication (`auth`).

use bytes::Bytes;
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};
use steadfast_base::format::FORMAT;

use super::InitialList;
use crate::membership::bootstrap::{BootstrapRecord, ExclusionReason, PeerStatus, removed_message};
use crate::membership::{Member, MemberList};

/// The dialer's handshake message.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Hello {
    /// The sender's format number. Version 0.1.0 used tag 1, in which it accepts any higher number.
    #[prost(uint32, tag = "12")]
    pub format: u32,
    /// The sender's id.
    #[prost(uint64, tag = "2")]
    pub from: u64,
    /// The intended receiver's id.
    #[prost(uint64, tag = "3")]
    pub to: u64,
    /// The sender's incarnation.
    #[prost(uint64, tag = "4")]
    pub incarnation: u64,
    /// The sender's storage id, 16 bytes.
    #[prost(bytes = "bytes", tag = "5")]
    pub storage_id: Bytes,
    /// The sender's formation record; empty during bootstrap.
    #[prost(bytes = "bytes", tag = "6")]
    pub record: Bytes,
    /// The stream's purpose: 0 for messages, 1 for a snapshot.
    #[prost(uint32, tag = "7")]
    pub purpose: u32,
    /// The sender's member list; empty during bootstrap.
    #[prost(bytes = "bytes", tag = "8")]
    pub member_list: Bytes,
    /// The highest semantics level that the sender supports.
    #[prost(uint32, tag = "9")]
    pub level: u32,
    /// How many bytes of data the sender can hold; 0 for no limit.
    #[prost(uint64, tag = "10")]
    pub capacity_bytes: u64,
    /// The sender's `--shard`, or nothing.
    #[prost(string, tag = "11")]
    pub shard: String,
    /// The sender's `--cluster` list, only during bootstrap.
    #[prost(message, optional, tag = "20")]
    pub initial_list: Option<InitialList>,
}

/// The listener's response to a `Hello`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Welcome {
    /// The listener's identity. Its `purpose` is unused.
    #[prost(message, optional, tag = "1")]
    pub hello: Option<Hello>,
    /// The reason for rejecting the stream; empty if it is accepted.
    #[prost(string, tag = "2")]
    pub rejection: String,
    /// Why the listener's cluster excludes the dialer: 1 if its id belongs to another disk, 2 if
    /// its id is unknown, 3 if it was removed. 0 if it is not excluded.
    #[prost(uint32, tag = "3")]
    pub excluded: u32,
    /// The id of the listener's formation record.
    #[prost(uint64, tag = "4")]
    pub cluster: u64,
    /// The voters that are final in the listener's log. Empty if the listener is still using the
    /// member list that it received when it joined.
    #[prost(uint64, repeated, tag = "5")]
    pub voters: Vec<u64>,
    /// The voters' addresses, sent to a removed node so that it can get confirmation from a
    /// majority.
    #[prost(message, repeated, tag = "6")]
    pub addresses: Vec<MemberAddress>,
    /// On a snapshot stream, the progress of an interrupted transfer. If the dialer is sending the
    /// same snapshot, it resumes the transfer.
    #[prost(message, optional, tag = "7")]
    pub partial_snapshot: Option<PartialSnapshot>,
}

/// A partially received snapshot.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PartialSnapshot {
    /// The snapshot's index.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// The snapshot's term.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// Total size of the snapshot data, in bytes.
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
    /// CRC-32 of the complete snapshot data.
    #[prost(uint32, tag = "4")]
    pub checksum: u32,
    /// Length of the prefix received so far.
    #[prost(uint64, tag = "5")]
    pub received_bytes: u64,
}

/// A member's peer address.
#[derive(Clone, PartialEq, prost::Message)]
pub struct MemberAddress {
    /// The node id.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// The host name or IP address.
    #[prost(string, tag = "2")]
    pub host: String,
    /// The port for peers.
    #[prost(uint32, tag = "3")]
    pub port: u32,
}

/// The kind of traffic on a stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StreamPurpose {
    /// Raft messages and ops.
    Messages,
    /// One snapshot.
    Snapshot,
}

/// This node's identity and view of the cluster, as used in handshakes.
#[derive(Clone, Debug)]
pub struct NodeIdentity {
    /// This node's id.
    pub node_id: u64,
    /// This node's incarnation.
    pub incarnation: u64,
    /// This node's storage id.
    pub storage_id: u128,
    /// The formation record, once formed.
    pub record: Option<BootstrapRecord>,
    /// The latest final member list, which is sent to peers. Empty before the cluster has formed.
    pub member_list: MemberList,
    /// The newest member list received from a peer. It is used to admit new members and new disks,
    /// never to exclude a member.
    pub peer_list: MemberList,
    /// The voters that are final in the local log.
    pub voters: Vec<u64>,
    /// The highest semantics level that this release supports.
    pub level: u32,
    /// The log's current semantics level. Peers that do not support it are rejected.
    pub level_reached: u32,
    /// How many bytes of data this node can hold; 0 for no limit.
    pub capacity_bytes: u64,
    /// The name of this node's shard, or nothing.
    pub shard: String,
}

/// The reason for rejecting the hello of an authenticated peer. The message is logged and sent back
/// to the peer.
#[derive(Debug, thiserror::Error)]
pub(super) enum HandshakeError {
    #[error(
        "node {peer} uses format {format}, but its peer uses format {FORMAT}: these versions cannot \
         be in one cluster. Run the same version on all nodes"
    )]
    OtherFormat { peer: u64, format: u32 },
    #[error(
        "node {peer} tried to reach node {intended}, but this is node {local}: check --cluster"
    )]
    WrongNode { peer: u64, intended: u64, local: u64 },
    #[error("a peer claims the invalid node id {0}: check --node-id")]
    InvalidId(u64),
    #[error(
        "node {peer} supports semantics levels up to {level}, but the cluster is at level \
         {needed}: upgrade it to the same release as the other nodes"
    )]
    OlderRelease { peer: u64, level: u32, needed: u32 },
    #[error(
        "node {peer} reports run number {start}, but the cluster has seen a different run with \
         number {last}: its disk went back in time. Its data directory is an older copy and may \
         lack acknowledged data. Start it from the latest directory, or replace node {peer} with \
         a new node that has an empty directory (steadfast cluster replace)"
    )]
    OlderCopy { peer: u64, start: u64, last: u64 },
    #[error("the hello has no storage id")]
    NoStorageId,
    #[error("the hello has an invalid formation record")]
    InvalidRecord,
    #[error("the hello has an invalid member list")]
    InvalidMemberList,
    #[error(
        "node {0} belongs to another cluster: check --cluster on both nodes. If one of them is \
         new, give it an empty directory and start it with --join"
    )]
    OtherCluster(u64),
    #[error("node {0} has a different disk from the one that the cluster has registered")]
    OtherDisk(u64),
    #[error("{text}", text = removed_message(*.0))]
    Removed(u64),
    #[error("node {0} is not in this node's member list")]
    NotMember(u64),
    #[error(
        "node {0} is not in this node's --cluster: all members must be started with the same list"
    )]
    NotListed(u64),
}

impl NodeIdentity {
    /// Builds the hello for a peer.
    pub fn hello(&self, to: u64, purpose: StreamPurpose) -> Hello {
        Hello {
            format: u32::from(FORMAT),
            from: self.node_id,
            to,
            incarnation: self.incarnation,
            storage_id: Bytes::copy_from_slice(&self.storage_id.to_le_bytes()),
            record: self.record.as_ref().map_or_else(Bytes::new, |record| record.encode().into()),
            purpose: u32::from(purpose == StreamPurpose::Snapshot),
            member_list: self
                .record
                .as_ref()
                .map_or_else(Bytes::new, |_| self.member_list.encode().into()),
            level: self.level,
            capacity_bytes: self.capacity_bytes,
            shard: self.shard.clone(),
            initial_list: None,
        }
    }

    /// Builds the response to a peer's hello. A storage id can be used to impersonate a member.
    /// Storage ids are therefore sent only to members, which identify themselves with their own
    /// storage id, and to prospective members during bootstrap.
    pub fn welcome(&self, hello: &Hello, rejection: String) -> Welcome {
        let excluded = self.exclusion(hello);
        let mut local = self.hello(hello.from, StreamPurpose::Messages);
        if excluded.is_some() || !rejection.is_empty() {
            local =
                Hello { format: local.format, from: local.from, to: local.to, ..Hello::default() };
        }
        Welcome {
            hello: Some(local),
            rejection,
            excluded: excluded.map_or(0, |reason| reason as u32),
            cluster: self.record.as_ref().map_or(0, BootstrapRecord::id),
            voters: self.voters.clone(),
            addresses: if excluded == Some(ExclusionReason::Removed) && !hello.record.is_empty() {
                self.addresses()
            } else {
                Vec::new()
            },
            partial_snapshot: None,
        }
    }

    /// Returns the known addresses of the voters.
    fn addresses(&self) -> Vec<MemberAddress> {
        let voters = self.member_list.iter().filter(|(id, _)| self.voters.contains(id));
        let addresses = voters.map(|(id, listed)| MemberAddress {
            id,
            host: listed.host.clone(),
            port: u32::from(listed.port),
        });
        addresses.filter(|address| !address.host.is_empty()).collect()
    }

    /// Whether the sender belongs to another cluster that lists this node's id with a different
    /// disk. If so, this node may have lost its data.
    pub fn is_claimed_by_other_cluster(&self, hello: &Hello) -> bool {
        let remote = BootstrapRecord::decode(&hello.record);
        let is_other =
            |local: &BootstrapRecord| remote.is_some_and(|remote| remote.id() != local.id());
        let known = MemberList::decode(&hello.member_list)
            .and_then(|member_list| member_list.storage_of(self.node_id));
        self.record.as_ref().is_some_and(is_other)
            && hello.to == self.node_id
            && known.is_some_and(|known| known != self.storage_id)
    }

    /// Returns the reason why this cluster excludes the sender, if it does. Returns `None` for
    /// members of other clusters, because they may simply have dialled the wrong address.
    fn exclusion(&self, hello: &Hello) -> Option<ExclusionReason> {
        let local = self.record.as_ref()?;
        let remote = BootstrapRecord::decode(&hello.record).map(|record| record.id());
        let is_forming = hello.record.is_empty();
        if !is_forming && remote != Some(local.id()) || is_injected(Canary::WipedNodeAccepted) {
            return None;
        }
        let storage = hello.storage();
        let reported = MemberList::decode(&hello.member_list);
        if let Some(known) = self.expected_storage(hello.from, reported.as_ref()) {
            return (storage != Some(known)).then_some(ExclusionReason::Replaced);
        }
        match self.member_list.former_storage_of(hello.from) {
            None => Some(ExclusionReason::Unknown),
            Some(_) if is_injected(Canary::RemovalNotSent) => Some(ExclusionReason::Unknown),
            Some(former) if storage == Some(former) => Some(ExclusionReason::Removed),
            // An empty node would otherwise wait forever for its new disk to be registered.
            Some(_) if is_forming => Some(ExclusionReason::Removed),
            Some(_) => Some(ExclusionReason::Replaced),
        }
    }

    /// Validates a peer's hello. `known` is the highest incarnation seen for that peer.
    ///
    /// # Errors
    /// Returns the reason for rejecting the peer.
    pub(super) fn check(&self, hello: &Hello, known: u64) -> Result<PeerStatus, HandshakeError> {
        let (local, peer) = (self.node_id, hello.from);
        if hello.format != u32::from(FORMAT) {
            return Err(HandshakeError::OtherFormat { peer, format: hello.format });
        }
        if hello.to != local {
            return Err(HandshakeError::WrongNode { peer, intended: hello.to, local });
        }
        if peer == local || peer == 0 {
            return Err(HandshakeError::InvalidId(peer));
        }
        if hello.level < self.level_reached {
            return Err(HandshakeError::OlderRelease {
                peer,
                level: hello.level,
                needed: self.level_reached,
            });
        }
        // The upper half counts restarts and the lower half is random. Equal counts with different
        // lower halves indicate two copies of the same directory.
        let (start, last) = (hello.incarnation >> 32, known >> 32);
        let older =
            hello.incarnation < known || (start == last && hello.incarnation != known && last > 0);
        let storage = hello.storage().ok_or(HandshakeError::NoStorageId)?;
        // A member on a new disk learns its run number from the response.
        let awaits_run_number =
            hello.record.is_empty() && self.newest_list().first_run_on(peer, storage).is_some();
        if older && !awaits_run_number && !is_injected(Canary::OlderCopyAccepted) {
            coverage::reached(Mark::OlderCopyRejected);
            return Err(HandshakeError::OlderCopy { peer, start, last });
        }
        if hello.record.is_empty() {
            return Ok(PeerStatus::Forming(storage));
        }
        let record = BootstrapRecord::decode(&hello.record).ok_or(HandshakeError::InvalidRecord)?;
        let member_list =
            MemberList::decode(&hello.member_list).ok_or(HandshakeError::InvalidMemberList)?;
        // Compare the whole record. Its id is public, but only members know the storage ids in it.
        if let Some(local) = &self.record
            && *local != record
        {
            return Err(HandshakeError::OtherCluster(peer));
        }
        match self.expected_storage(peer, Some(&member_list)) {
            Some(known) if known == storage || is_injected(Canary::WipedNodeAccepted) => {
                Ok(PeerStatus::Formed { record, member_list })
            }
            Some(_) => Err(HandshakeError::OtherDisk(peer)),
            None if self.member_list.is_removed(peer) => Err(HandshakeError::Removed(peer)),
            None => Err(HandshakeError::NotMember(peer)),
        }
    }

    /// Returns a member's storage id, from the newest known list that has one.
    pub fn storage_of(&self, id: u64) -> Option<u128> {
        let newest = self.newest_list();
        // A member stays accepted until its removal is in the local list.
        let leaving =
            || newest.former_storage_of(id).filter(|_| self.member_list.get(id).is_some());
        newest.storage_of(id).or_else(leaving)
    }

    /// Like `storage_of`, but also considers the list that the peer has just reported.
    fn expected_storage(&self, peer: u64, reported: Option<&MemberList>) -> Option<u128> {
        let newer = reported.filter(|list| self.record.is_none() || self.is_newer_list(list));
        let listed = newer.and_then(|list| list.storage_of(peer));
        listed.filter(|_| !self.member_list.is_removed(peer)).or_else(|| self.storage_of(peer))
    }

    fn newest_list(&self) -> &MemberList {
        let is_outdated = self.peer_list.is_newer_than(&self.member_list);
        if is_outdated { &self.peer_list } else { &self.member_list }
    }

    /// Whether a peer's member list is newer than all known lists, as happens after this node was
    /// unreachable.
    pub fn is_newer_list(&self, reported: &MemberList) -> bool {
        reported.is_newer_than(&self.member_list)
            && reported.is_newer_than(&self.peer_list)
            && !is_injected(Canary::MemberGossipIgnored)
    }
}

impl Hello {
    /// Returns the sender's storage id, or `None` if it is malformed.
    pub fn storage(&self) -> Option<u128> {
        let bytes: Option<[u8; 16]> = self.storage_id.as_ref().try_into().ok();
        bytes.map(u128::from_le_bytes)
    }
}

impl Welcome {
    /// Returns the exclusion that this response reports, if any. A member ignores exclusions from
    /// other clusters.
    pub fn excluded(&self, local: Option<&BootstrapRecord>) -> Option<PeerStatus> {
        if local.is_some_and(|local| local.id() != self.cluster) {
            return None;
        }
        let all = [ExclusionReason::Replaced, ExclusionReason::Unknown, ExclusionReason::Removed];
        let reason = all.into_iter().find(|exclusion| *exclusion as u32 == self.excluded)?;
        let addresses = self.addresses.iter().filter_map(|MemberAddress { id, host, port }| {
            let port = u16::try_from(*port).ok()?;
            Some(Member { id: *id, host: host.clone(), port })
        });
        Some(PeerStatus::Excluded {
            reason,
            voters: self.voters.clone(),
            addresses: addresses.collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(node_id: u64, record: Option<BootstrapRecord>) -> NodeIdentity {
        let initial_list =
            record.as_ref().map(|record| MemberList::initial(record, &[], &MemberList::default()));
        let (storage_id, member_list) = (u128::from(node_id), initial_list.unwrap_or_default());
        NodeIdentity {
            node_id,
            incarnation: 5,
            storage_id,
            record,
            member_list,
            peer_list: MemberList::default(),
            voters: Vec::new(),
            level: 1,
            level_reached: 1,
            capacity_bytes: 0,
            shard: String::new(),
        }
    }

    #[test]
    fn invalid_hellos_are_rejected() {
        let record = Some(BootstrapRecord::single_node(1, 1));
        let (one, two) = (identity(1, record.clone()), identity(2, None));
        let hello = one.hello(2, StreamPurpose::Messages);
        assert!(matches!(two.check(&hello, 5), Ok(PeerStatus::Formed { .. })));
        let rejection_of = |hello: Hello, known| {
            two.check(&hello, known).expect_err("the hello is rejected").to_string()
        };
        assert!(rejection_of(Hello { to: 3, ..hello.clone() }, 0).contains("node 3"));
        assert!(rejection_of(hello.clone(), 6).contains("back in time"));
        assert!(
            rejection_of(Hello { format: hello.format - 1, ..hello.clone() }, 0)
                .contains("same version")
        );
        assert!(rejection_of(Hello { level: 0, ..hello.clone() }, 0).contains("up to 0"));
        let later = Hello { level: 2, ..hello.clone() };
        assert!(two.check(&later, 5).is_ok(), "a higher level is accepted");
        assert!(
            rejection_of(Hello { format: hello.format + 1, ..hello.clone() }, 0)
                .contains("same version")
        );
        let disk = Bytes::copy_from_slice(&77_u128.to_le_bytes());
        assert!(
            rejection_of(Hello { storage_id: disk, ..hello.clone() }, 0).contains("different disk")
        );
        let other = identity(2, Some(BootstrapRecord::single_node(2, 2)));
        assert!(matches!(other.check(&hello, 0), Err(HandshakeError::OtherCluster(1))));
    }

    /// A node that has missed the registration of a new disk learns of it from the handshake.
    #[test]
    fn newest_list_determines_a_members_disk() {
        let record = Some(BootstrapRecord::from_iter([(1, 1), (2, 2)]));
        let (mut one, old) = (identity(1, record.clone()), identity(2, record));
        let entry =
            crate::membership::MemberEntry { storage_id: 77, first_run: 9, ..Default::default() };
        let member_list = old.member_list.with_change(5, vec![(2, entry)], &[1, 2]);
        let new = NodeIdentity { storage_id: 77, member_list: member_list.clone(), ..old.clone() };
        let hello = |from: &NodeIdentity| from.hello(1, StreamPurpose::Messages);
        assert!(one.check(&hello(&new), 0).is_ok() && one.exclusion(&hello(&new)).is_none());
        one.peer_list = member_list;
        assert!(matches!(one.check(&hello(&old), 0), Err(HandshakeError::OtherDisk(2))));
        assert_eq!(one.exclusion(&hello(&old)), Some(ExclusionReason::Replaced));
        // The log has incarnations of the lost disk, which are higher than those of an empty one.
        let forming = NodeIdentity { record: None, ..new.clone() };
        assert!(one.check(&hello(&forming), 8 << 32).is_ok());
        assert!(matches!(one.check(&hello(&new), 8 << 32), Err(HandshakeError::OlderCopy { .. })));
    }

    /// A removal is reported only to a node that has the removed member's storage id, and never
    /// across clusters. Regression test: a member dialled the wrong address and was fenced, because
    /// the cluster at that address had once removed a node with the same id.
    #[test]
    fn removal_is_reported_only_within_the_cluster() {
        let record = BootstrapRecord::single_node(1, 1);
        let mut one = identity(1, Some(record.clone()));
        let two = crate::membership::MemberEntry { storage_id: 2, ..Default::default() };
        let (host, port) = ("one".to_owned(), 7);
        let local =
            crate::membership::MemberEntry { storage_id: 1, host, port, ..Default::default() };
        let changes = vec![(1, local), (2, two)];
        one.member_list =
            one.member_list.with_change(5, changes, &[1, 2]).with_change(9, Vec::new(), &[1]);
        one.voters = vec![1];
        let exclusion_of = |hello: &Hello, local: &BootstrapRecord| match one
            .welcome(hello, String::new())
            .excluded(Some(local))
        {
            Some(PeerStatus::Excluded { reason, .. }) => Some(reason),
            _ => None,
        };
        let former = identity(2, Some(record.clone())).hello(1, StreamPurpose::Messages);
        assert_eq!(exclusion_of(&former, &record), Some(ExclusionReason::Removed));
        let addresses = one.welcome(&former, String::new()).addresses;
        assert_eq!(
            addresses,
            [MemberAddress { id: 1, host: "one".to_owned(), port: 7 }],
            "the voters' addresses are included"
        );
        let other_disk = Bytes::copy_from_slice(&77_u128.to_le_bytes());
        let wiped = Hello { storage_id: other_disk, record: Bytes::new(), ..former.clone() };
        let welcome = one.welcome(&wiped, String::new());
        assert_eq!(
            (welcome.excluded, welcome.addresses),
            (ExclusionReason::Removed as u32, Vec::new())
        );
        let other = BootstrapRecord::single_node(2, 2);
        let foreign = identity(2, Some(other.clone())).hello(1, StreamPurpose::Messages);
        assert_eq!(one.welcome(&foreign, String::new()).excluded, 0);
        assert_eq!(exclusion_of(&former, &other), None, "other clusters are ignored");
    }
}
