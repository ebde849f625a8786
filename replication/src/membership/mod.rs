//! Cluster membership: Raft's configuration (`Membership`), the member list (`MemberList`), the
//! voter set (`voters`), and the formation of a new cluster (`bootstrap`). Later changes are log
//! entries, applied one at a time (`node/membership.rs`).
//!
//! The member list records each member's storage id, so a node that has lost its disk can be
//! distinguished from one that has never started. The list's version is the index of the last
//! committed change. Nodes exchange their lists at each handshake, so a node that has missed
//! changes can accept new members before they appear in its log. The id of a removed node is never
//! reused. A current member that has lost its disk keeps its id: a change registers its new disk
//! (`node/empty_disks.rs`).

pub mod bootstrap;
mod change;
pub mod voters;

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;

pub use change::{ChangeError, MemberChange};

use bootstrap::BootstrapRecord;

use crate::codec::Uint128;

/// The maximum number of current and former members combined.
const IDS_MAX: usize = 1024;
/// The maximum length of a host name, in bytes.
pub const HOST_BYTES_MAX: usize = 255;

/// A node's id and the address at which its peers reach it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// The node's id, which is not 0.
    pub id: u64,
    /// The host name or IP address. It is resolved again for each connection.
    pub host: String,
    /// The port for peers.
    pub port: u16,
}

/// A Raft configuration. During joint consensus, both sets of voters must agree (Raft thesis,
/// section 4.3). All ids are sorted.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Membership {
    /// The voters.
    pub voters: Vec<u64>,
    /// The learners.
    pub learners: Vec<u64>,
    /// The previous voters, during joint consensus.
    pub outgoing: Vec<u64>,
    /// The previous voters that become learners when joint consensus ends.
    pub learners_next: Vec<u64>,
    /// The disk and the address of each member.
    pub member_list: MemberList,
}

impl Membership {
    /// Creates a configuration with these voters, no learners and an empty member list.
    pub fn with_voters(voters: &[u64]) -> Self {
        Self { voters: voters.to_vec(), ..Self::default() }
    }

    /// Returns the membership with which a cluster was bootstrapped. See [`MemberList::initial`].
    pub(crate) fn initial(
        record: &BootstrapRecord,
        members: &[Member],
        reported: &MemberList,
    ) -> Self {
        let member_list = MemberList::initial(record, members, reported);
        Self { voters: record.voters(), member_list, ..Self::default() }
    }

    /// Returns the ids of all voters and learners, sorted.
    pub fn ids(&self) -> Vec<u64> {
        let all = [&self.voters, &self.learners, &self.outgoing, &self.learners_next];
        let ids: BTreeSet<u64> = all.into_iter().flatten().copied().collect();
        ids.into_iter().collect()
    }

    /// Returns whether the configuration is in joint consensus.
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Returns the voters that the end of joint consensus will remove.
    pub(crate) fn leaving(&self) -> impl Iterator<Item = u64> {
        let stays = |id: &u64| self.voters.contains(id) || self.learners_next.contains(id);
        self.outgoing.iter().copied().filter(move |id| !stays(id))
    }

    /// Returns whether the given node is the only member.
    pub fn is_sole_member(&self, node_id: u64) -> bool {
        self.voters == [node_id] && self.learners.is_empty() && !self.is_joint()
    }
}

/// The role that a learner takes once it has caught up.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LearnerGoal {
    /// Becomes a voter.
    #[default]
    Voter,
    /// Remains a learner until an operator promotes it.
    Learner,
    /// Becomes a voter and replaces the node with this id.
    Replacement(u64),
}

/// A member's entry in the member list.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MemberEntry {
    /// The id of the member's disk.
    pub storage_id: u128,
    /// The host at which peers reach the member. Empty if unknown.
    pub host: String,
    /// The port for peers.
    pub port: u16,
    /// The member's future role, if it is a learner.
    pub goal: LearnerGoal,
    /// If the disk has replaced a lost one, the run number with which the member resumes on it. The
    /// run number is the upper half of an incarnation. 0 for the member's first disk.
    pub first_run: u32,
}

impl MemberEntry {
    /// Creates the entry of a new member at the address of `member`.
    pub fn new(member: Member, storage_id: u128, goal: LearnerGoal) -> Self {
        Self { storage_id, host: member.host, port: member.port, goal, first_run: 0 }
    }
}

/// The member list: each member's disk and address, and the ids of former members.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MemberList {
    /// The index of the entry that produced this list, or 0 for the initial list.
    version: u64,
    members: BTreeMap<u64, MemberEntry>,
    /// The storage id of each former member.
    removed: BTreeMap<u64, u128>,
}

impl MemberList {
    /// Creates the initial member list. Addresses come from the configured `members`, or else from
    /// the list that a peer reported.
    pub fn initial(record: &BootstrapRecord, members: &[Member], reported: &Self) -> Self {
        let info = record.voters().into_iter().map(|id| {
            let storage_id = record.storage_of(id).expect("the record lists its voters");
            let named = members.iter().find(|member| member.id == id);
            let named = named.map(|member| (member.host.clone(), member.port));
            let reported_address =
                || reported.members.get(&id).map(|known| (known.host.clone(), known.port));
            let (host, port) = named.or_else(reported_address).unwrap_or_default();
            (id, MemberEntry::new(Member { id, host, port }, storage_id, LearnerGoal::Voter))
        });
        Self { version: 0, members: info.collect(), removed: BTreeMap::new() }
    }

    /// Fills in missing addresses from `members`. A node that was started without `--cluster` has
    /// no address.
    pub(crate) fn fill_addresses(&mut self, members: &[Member]) {
        for member in members {
            if let Some(info) = self.members.get_mut(&member.id).filter(|it| it.host.is_empty()) {
                (info.host, info.port) = (member.host.clone(), member.port);
            }
        }
    }

    /// Returns the index of the entry that produced this list, or 0 for the initial list.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns the members' ids in ascending order.
    pub fn ids(&self) -> Vec<u64> {
        self.members.keys().copied().collect()
    }

    /// Returns the entry of a current member.
    pub fn get(&self, id: u64) -> Option<&MemberEntry> {
        self.members.get(&id)
    }

    /// Iterates over the members in ascending order of id.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &MemberEntry)> {
        self.members.iter().map(|(id, info)| (*id, info))
    }

    /// Returns the storage id of a current member.
    pub fn storage_of(&self, id: u64) -> Option<u128> {
        self.members.get(&id).map(|info| info.storage_id)
    }

    /// Returns whether a current member is listed with a disk other than `storage_id`.
    pub fn has_other_disk(&self, id: u64, storage_id: u128) -> bool {
        self.storage_of(id).is_some_and(|listed| listed != storage_id)
    }

    /// Returns the member's first run number on this disk, if the disk has replaced a lost one.
    pub fn first_run_on(&self, id: u64, storage_id: u128) -> Option<u32> {
        let entry = self.get(id).filter(|entry| entry.storage_id == storage_id)?;
        (entry.first_run > 0).then_some(entry.first_run)
    }

    /// Returns whether the node is a former member.
    pub fn is_removed(&self, id: u64) -> bool {
        self.removed.contains_key(&id)
    }

    /// Returns the storage id of a former member.
    pub fn former_storage_of(&self, id: u64) -> Option<u128> {
        self.removed.get(&id).copied()
    }

    /// Returns whether another member can be added. The list is bounded because every handshake
    /// carries all current and former members.
    pub fn has_capacity(&self) -> bool {
        self.members.len() + self.removed.len() < IDS_MAX
    }

    /// Iterates over the ids of former members in ascending order.
    pub fn former_ids(&self) -> impl Iterator<Item = u64> {
        self.removed.keys().copied()
    }

    /// Returns whether this list has a higher version than `other`.
    pub fn is_newer_than(&self, other: &Self) -> bool {
        self.version > other.version
    }

    /// Returns the list that results from applying the entry at index `version`. The members in
    /// `updates` are added or updated, and all members not in `ids` are removed.
    #[must_use]
    pub fn with_change(&self, version: u64, updates: Vec<(u64, MemberEntry)>, ids: &[u64]) -> Self {
        let mut next = self.clone();
        next.version = version;
        next.members.extend(updates);
        let leaves = |id: &u64| !ids.contains(id);
        let leaving = next.members.iter().filter(|(id, _)| leaves(id));
        next.removed.extend(leaving.map(|(id, info)| (*id, info.storage_id)));
        next.members.retain(|id, _| ids.contains(id));
        next
    }

    /// Encodes the list as a protobuf message, which is never empty.
    pub fn encode(&self) -> Vec<u8> {
        let former = |(id, storage_id): (&u64, &u128)| MemberMessage {
            id: *id,
            storage_id: (*storage_id).into(),
            ..MemberMessage::default()
        };
        let members = self.iter().map(MemberMessage::new).collect();
        let removed = self.removed.iter().map(former).collect();
        MemberListMessage { version: Some(self.version), members, removed }.encode_to_vec()
    }

    /// Decodes a member list. Returns `None` if the bytes are malformed or empty.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let MemberListMessage { version, members, removed } = MemberListMessage::read(bytes)?;
        let members = members.into_iter().map(MemberMessage::into_entry).collect::<Option<_>>()?;
        let removed = removed.into_iter().map(|it| (it.id, it.storage_id.into())).collect();
        Some(Self { version: version?, members, removed })
    }
}

/// Encodes the members that a change adds or updates.
pub fn encode_updates(updates: &[(u64, MemberEntry)]) -> Vec<u8> {
    let members = updates.iter().map(|(id, entry)| MemberMessage::new((*id, entry))).collect();
    MemberListMessage { members, ..MemberListMessage::default() }.encode_to_vec()
}

/// Decodes the output of `encode_updates`. Returns `None` if the bytes are malformed.
pub fn decode_updates(bytes: &[u8]) -> Option<Vec<(u64, MemberEntry)>> {
    MemberListMessage::read(bytes)?.members.into_iter().map(MemberMessage::into_entry).collect()
}

/// A member list, or the updates of a change, which have only `members`.
#[derive(prost::Message)]
struct MemberListMessage {
    #[prost(uint64, optional, tag = "1")]
    version: Option<u64>,
    #[prost(message, repeated, tag = "2")]
    members: Vec<MemberMessage>,
    #[prost(message, repeated, tag = "3")]
    removed: Vec<MemberMessage>,
}

impl MemberListMessage {
    fn read(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes).ok().filter(|it| it.members.len().max(it.removed.len()) <= IDS_MAX)
    }
}

#[derive(prost::Message)]
struct MemberMessage {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(message, required, tag = "2")]
    storage_id: Uint128,
    #[prost(string, tag = "3")]
    host: String,
    #[prost(uint32, tag = "4")]
    port: u32,
    #[prost(uint32, tag = "5")]
    first_run: u32,
    #[prost(bool, tag = "6")]
    stays_learner: bool,
    #[prost(uint64, optional, tag = "7")]
    replaces: Option<u64>,
}

impl MemberMessage {
    fn new((id, entry): (u64, &MemberEntry)) -> Self {
        Self {
            id,
            storage_id: entry.storage_id.into(),
            host: entry.host.get(..HOST_BYTES_MAX).unwrap_or(&entry.host).to_owned(),
            port: entry.port.into(),
            first_run: entry.first_run,
            stays_learner: entry.goal == LearnerGoal::Learner,
            replaces: if let LearnerGoal::Replacement(id) = entry.goal { Some(id) } else { None },
        }
    }

    fn into_entry(self) -> Option<(u64, MemberEntry)> {
        let Self { id, storage_id, host, port, first_run, stays_learner, replaces } = self;
        let goal = if stays_learner { LearnerGoal::Learner } else { LearnerGoal::Voter };
        let goal = replaces.map_or(goal, LearnerGoal::Replacement);
        let (storage_id, port) = (storage_id.into(), port.try_into().ok()?);
        let entry = MemberEntry { storage_id, host, port, goal, first_run };
        (entry.host.len() <= HOST_BYTES_MAX).then_some((id, entry))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(storage_id: u128, goal: LearnerGoal) -> MemberEntry {
        MemberEntry { storage_id, host: "a.b".to_owned(), port: 7000, goal, first_run: 9 }
    }

    #[test]
    fn member_list_tracks_changes_and_round_trips() {
        let record = BootstrapRecord::single_node(1, 11);
        let at = [Member { id: 1, host: "one".to_owned(), port: 1 }];
        let first = MemberList::initial(&record, &at, &MemberList::default());
        assert_eq!((first.version(), first.storage_of(1)), (0, Some(11)));
        let updates =
            vec![(2, info(22, LearnerGoal::Replacement(1))), (3, info(33, LearnerGoal::Learner))];
        assert_eq!(decode_updates(&encode_updates(&updates)).as_ref(), Some(&updates));
        assert_eq!(decode_updates(&[]), Some(Vec::new()));
        let second = first.with_change(7, updates, &[1, 2, 3]);
        let third = second.with_change(9, Vec::new(), &[2, 3]);
        assert!(third.is_newer_than(&second) && !second.is_newer_than(&third));
        assert_eq!(
            (third.ids(), third.is_removed(1), third.is_removed(2)),
            (vec![2, 3], true, false)
        );
        assert_eq!(second.get(1).map(|one| one.host.as_str()), Some("one"));
        let bytes = third.encode();
        assert_eq!(MemberList::decode(&bytes), Some(third.clone()));
        assert_eq!(MemberList::decode(&bytes[..bytes.len() - 1]), None);
        assert_eq!(MemberList::decode(&[]), None);
        let empty = MemberList::default();
        assert_eq!(MemberList::decode(&empty.encode()), Some(empty));
        // A node that joins later gets the initial members' addresses from a peer's list.
        let reported = MemberList::initial(&record, &[], &second);
        assert_eq!(reported.get(1).map(|one| one.port), Some(1));
    }
}
