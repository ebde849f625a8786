//! The node's metadata: one small file, which is replaced atomically and synced before anything
//! relies on it.
//!
//! `magic "SFMETA\0\5" · node u64 · storage id u128 · file creation time u64 · incarnation u64 ·
//! group u64 · formation length u32 · formation · member list length u32 · member list · voter set
//! length u32 · voter set (protobuf) · fenced u8 · rejoin u8 · secret length u8 · secret · [index
//! u64 · digest u128, while the state is diverged] · crc32 u32`
//!
//! `group` is the last group of the log at the time the directory was opened. A log that ends
//! earlier has lost data. The creation time is used to detect copies (see `file_set`).

use std::io;

use prost::Message as _;
use steadfast_base::canary::{Canary, is_injected};

use super::{creation_time, read_file, remove_if_exists};
use crate::codec::ByteCursor;
use crate::membership::MemberList;
use crate::membership::voters::VoterSet;
use crate::ports::Disk;
use crate::secret::ClusterSecret;
use crate::storage::{IoContext, StoreError};
use crate::types::Checkpoint;

const MAGIC: &[u8; 8] = b"SFMETA\0\x05";
pub(in crate::storage) const NAME: &str = "meta";
const TEMP_NAME: &str = "meta.part";
const BYTES_MAX: u64 = 1 << 20;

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
}

/// The progress of a node that has lost log data and must recover it from its peers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum RejoinState {
    /// The log is intact.
    #[default]
    NotNeeded = 0,
    /// The log lacks acknowledged data. The next startup must quarantine it.
    Required = 1,
    /// The log is being quarantined.
    Quarantining = 2,
    /// The node has started a new log and has not yet caught up with its peers (`node/rejoin.rs`).
    InProgress = 3,
}

/// The reason why a node is permanently prevented from starting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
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
    /// Returns whether the saved member list contains more than one node.
    pub(crate) fn has_peers(&self) -> bool {
        MemberList::decode(&self.member_list).is_some_and(|member_list| member_list.ids().len() > 1)
    }

    fn encode(&self, group: u64, created_at: u64) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.extend(self.node_id.to_le_bytes());
        bytes.extend(self.storage_id.to_le_bytes());
        bytes.extend(created_at.to_le_bytes());
        bytes.extend(self.incarnation.to_le_bytes());
        bytes.extend(group.to_le_bytes());
        bytes.extend((self.formation.len() as u32).to_le_bytes());
        bytes.extend(&self.formation);
        bytes.extend((self.member_list.len() as u32).to_le_bytes());
        bytes.extend(&self.member_list);
        let voter_set = self.voter_set.encode_to_vec();
        bytes.extend((voter_set.len() as u32).to_le_bytes());
        bytes.extend(voter_set);
        bytes.push(self.fenced.map_or(0, |reason| reason as u8));
        bytes.push(self.rejoin as u8);
        bytes.push(self.secret.encode().len() as u8);
        bytes.extend(self.secret.encode());
        if let Some(Checkpoint { index, digest }) = self.diverged_from {
            bytes.extend(index.to_le_bytes());
            bytes.extend(digest.to_le_bytes());
        }
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        bytes
    }

    /// Returns the metadata, the recorded last group, and the file's recorded creation time.
    fn decode(bytes: &[u8]) -> Option<(Self, u64, u64)> {
        let (covered, crc) = bytes.split_at_checked(bytes.len().checked_sub(4)?)?;
        if ByteCursor(crc).u32()? != crc32fast::hash(covered) {
            return None;
        }
        let mut reader = ByteCursor(covered);
        if reader.take(8)? != MAGIC {
            return None;
        }
        let (node_id, storage_id, created_at) = (reader.u64()?, reader.u128()?, reader.u64()?);
        let (incarnation, group) = (reader.u64()?, reader.u64()?);
        let length = reader.u32()? as usize;
        let formation = reader.take(length)?.to_vec();
        let length = reader.u32()? as usize;
        let member_list = reader.take(length)?.to_vec();
        let length = reader.u32()? as usize;
        let voter_set = VoterSet::decode(reader.take(length)?).ok()?;
        let fenced = match reader.u8()? {
            0 => None,
            1 => Some(FenceReason::Removed),
            2 => Some(FenceReason::DiskReplaced),
            3 => Some(FenceReason::LeftBehind),
            _ => return None,
        };
        let rejoin = match reader.u8()? {
            0 => RejoinState::NotNeeded,
            1 => RejoinState::Required,
            2 => RejoinState::Quarantining,
            3 => RejoinState::InProgress,
            _ => return None,
        };
        let length = usize::from(reader.u8()?);
        let secret = ClusterSecret::decode(reader.take(length)?)?;
        let diverged_from = match reader.0 {
            [] => None,
            _ => Some(Checkpoint { index: reader.u64()?, digest: reader.u128()? }),
        };
        let base = Self { node_id, storage_id, incarnation, diverged_from, ..Self::default() };
        let meta = Self { formation, member_list, voter_set, secret, fenced, rejoin, ..base };
        reader.0.is_empty().then_some((meta, group, created_at))
    }

    /// Reads the metadata and the recorded last group. Returns `None` if the file does not exist.
    pub(in crate::storage) fn load(
        disk: &dyn Disk,
        names: &[String],
    ) -> Result<Option<(Self, u64)>, StoreError> {
        if !names.iter().any(|name| name == NAME) {
            return Ok(None);
        }
        let bytes = read_file(disk, NAME, BYTES_MAX)?;
        let damaged = || StoreError::damaged(disk.describe(NAME), 0, "checksum mismatch");
        let (meta, group, _) = Self::decode(&bytes).ok_or_else(damaged)?;
        Ok(Some((meta, group)))
    }

    /// Returns the storage id and creation time recorded in the file, or `None` if it cannot be
    /// decoded.
    pub(in crate::storage) fn read_provenance(
        disk: &dyn Disk,
    ) -> Result<Option<(u128, u64)>, StoreError> {
        let read = Self::decode(&read_file(disk, NAME, BYTES_MAX)?);
        Ok(read.map(|(meta, _, created_at)| (meta.storage_id, created_at)))
    }

    /// Replaces the file atomically and durably.
    pub(in crate::storage) async fn save(
        &self,
        disk: &dyn Disk,
        group: u64,
    ) -> Result<(), StoreError> {
        let operation = |action: &'static str| move || format!("{action} {}", disk.describe(NAME));
        let mut records_creation_time = true;
        loop {
            remove_if_exists(disk, TEMP_NAME)?;
            let mut file = disk.create(TEMP_NAME).context(operation("create"))?;
            let created_at =
                if records_creation_time { creation_time(disk, TEMP_NAME)? } else { 0 };
            file.write_at(&self.encode(group, created_at), 0).context(operation("write"))?;
            if !is_injected(Canary::IdentityUnsynced) {
                file.sync().await.context(operation("sync")).map_err(StoreError::into_fatal)?;
            }
            match disk.rename(TEMP_NAME, NAME) {
                // A foreign file has replaced the temporary file (see `isolation`).
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                renamed => renamed.context(operation("rename"))?,
            }
            // The rename may have changed the creation time.
            records_creation_time = creation_time(disk, NAME)? == created_at;
            if records_creation_time || created_at == 0 {
                break;
            }
        }
        let synced = disk.sync_directory().await.context(operation("sync the directory of"));
        synced.map_err(StoreError::into_fatal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn meta_round_trips_and_detects_corruption() {
        let (formation, member_list) = (b"formed".to_vec(), b"members".to_vec());
        let (node_id, storage_id, incarnation) = (2, 9, 4);
        let (fenced, rejoin) = (Some(FenceReason::LeftBehind), RejoinState::InProgress);
        let voter_set = VoterSet { version: 7, voters: vec![1, 2, 4], outgoing: vec![1, 2, 3] };
        let diverged_from = Some(Checkpoint { index: 64, digest: 5 << 70 });
        let base =
            NodeMeta { node_id, storage_id, incarnation, diverged_from, ..NodeMeta::default() };
        let secret = ClusterSecret::parse("old\nnew").expect("two values");
        let meta = NodeMeta { formation, member_list, voter_set, secret, fenced, rejoin, ..base };
        let bytes = meta.encode(7, 11);
        assert_eq!(NodeMeta::decode(&bytes), Some((meta, 7, 11)));
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 4;
            assert_eq!(NodeMeta::decode(&changed), None);
            assert_eq!(NodeMeta::decode(&bytes[..at]), None);
        }
    }
}
