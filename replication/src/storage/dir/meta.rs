//! The node's identity: one small file, replaced atomically and synced before anything relies on it.
//!
//! `magic "SFMETA\0\5" · node u64 · storage id u128 · birth u64 (of the file, `belongings`) · incarnation u64 · group u64
//! · formation length u32 · formation · roster length u32 · roster · electorate length u32 · electorate (protobuf) · barred u8 · rejoin u8
//! · secret length u8 · secret · [index u64 · digest u128, while the state is diverged] · crc32 u32`
//!
//! `group` is the last group of the log when the directory was opened: a log that ends before it has lost it.

use std::io;

use prost::Message as _;
use steadfast_core::base::canary::{Canary, is_planted};

use super::{birth_of, read_whole, remove_if_there};
use crate::codec::Reader;
use crate::membership::Roster;
use crate::membership::voters::Electorate;
use crate::ports::{Disk, File};
use crate::secret::ClusterSecret;
use crate::storage::{Doing, StoreError};
use crate::types::Checkpoint;

const MAGIC: &[u8; 8] = b"SFMETA\0\x05";
pub(in crate::storage) const NAME: &str = "meta";
const PART: &str = "meta.part";
const BYTES_MAX: u64 = 1 << 20;

/// Who this data directory belongs to.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodeMeta {
    /// The node's id.
    pub node_id: u64,
    /// Drawn when the directory was first used: tells this disk from a wiped one.
    pub storage_id: u128,
    /// Raised, and synced, at every start before it is used.
    pub incarnation: u64,
    /// How the cluster was formed (`formation` owns the bytes).
    pub formation: Vec<u8>,
    /// The newest roster that was known when this was written (`roster` owns the bytes); empty before there was one.
    pub roster: Vec<u8>,
    /// Who votes, as far as the log made it known for ever; nobody before it did.
    pub electorate: Electorate,
    /// The cluster secret. Before the cluster has formed this is only ever a generated one, which forming peers may be sent.
    pub secret: ClusterSecret,
    /// Why this node never starts again.
    pub barred: Option<Barred>,
    /// Whether the log here lacks what the node has promised.
    pub rejoin: Rejoin,
    /// The checkpoint that won against this node's state. While it is set, the snapshots here may hold a diverged state; the log is intact.
    pub lost_to: Option<Checkpoint>,
}

/// See `NodeMeta::rejoin`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Rejoin {
    /// It is whole.
    #[default]
    Needless = 0,
    /// It lacks what the node has confirmed: the next start has to set it aside.
    Due = 1,
    /// It is being set aside (`set_aside`).
    SettingAside = 2,
    /// It began anew, and the node has not yet got back from its peers what it lacks (`node/rejoin.rs`).
    UnderWay = 3,
}

/// See `NodeMeta::barred`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Barred {
    /// Most voters have said that it is no member any more.
    Removed = 1,
    /// It served alone, and the cluster that it belongs to does so without it.
    Outgrown = 3,
}

impl NodeMeta {
    /// Whether others are members of its cluster, as far as was known when this was written.
    pub(crate) fn is_one_of_several(&self) -> bool {
        Roster::decode(&self.roster).is_some_and(|roster| roster.ids().len() > 1)
    }

    fn encode(&self, group: u64, birth: u64) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.extend(self.node_id.to_le_bytes());
        bytes.extend(self.storage_id.to_le_bytes());
        bytes.extend(birth.to_le_bytes());
        bytes.extend(self.incarnation.to_le_bytes());
        bytes.extend(group.to_le_bytes());
        bytes.extend((self.formation.len() as u32).to_le_bytes());
        bytes.extend(&self.formation);
        bytes.extend((self.roster.len() as u32).to_le_bytes());
        bytes.extend(&self.roster);
        let electorate = self.electorate.encode_to_vec();
        bytes.extend((electorate.len() as u32).to_le_bytes());
        bytes.extend(electorate);
        bytes.push(self.barred.map_or(0, |why| why as u8));
        bytes.push(self.rejoin as u8);
        bytes.push(self.secret.encode().len() as u8);
        bytes.extend(self.secret.encode());
        if let Some(Checkpoint { index, digest }) = self.lost_to {
            bytes.extend(index.to_le_bytes());
            bytes.extend(digest.to_le_bytes());
        }
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        bytes
    }

    /// The identity, the last group then, and when the file was made.
    fn decode(bytes: &[u8]) -> Option<(Self, u64, u64)> {
        let (covered, crc) = bytes.split_at_checked(bytes.len().checked_sub(4)?)?;
        if Reader(crc).u32()? != crc32fast::hash(covered) {
            return None;
        }
        let mut reader = Reader(covered);
        if reader.take(8)? != MAGIC {
            return None;
        }
        let (node_id, storage_id, birth) = (reader.u64()?, reader.u128()?, reader.u64()?);
        let (incarnation, group) = (reader.u64()?, reader.u64()?);
        let length = reader.u32()? as usize;
        let formation = reader.take(length)?.to_vec();
        let length = reader.u32()? as usize;
        let roster = reader.take(length)?.to_vec();
        let length = reader.u32()? as usize;
        let electorate = Electorate::decode(reader.take(length)?).ok()?;
        let barred = match reader.u8()? {
            0 => None,
            1 => Some(Barred::Removed),
            3 => Some(Barred::Outgrown),
            _ => return None,
        };
        let rejoin = match reader.u8()? {
            0 => Rejoin::Needless,
            1 => Rejoin::Due,
            2 => Rejoin::SettingAside,
            3 => Rejoin::UnderWay,
            _ => return None,
        };
        let length = usize::from(reader.u8()?);
        let secret = ClusterSecret::decode(reader.take(length)?)?;
        let lost_to = match reader.0 {
            [] => None,
            _ => Some(Checkpoint { index: reader.u64()?, digest: reader.u128()? }),
        };
        let who = Self { node_id, storage_id, incarnation, lost_to, ..Self::default() };
        let meta = Self { formation, roster, electorate, secret, barred, rejoin, ..who };
        reader.0.is_empty().then_some((meta, group, birth))
    }

    /// Reads it, and the last group then; none if the directory was never used.
    pub(in crate::storage) fn load(
        disk: &impl Disk,
        names: &[String],
    ) -> Result<Option<(Self, u64)>, StoreError> {
        if !names.iter().any(|name| name == NAME) {
            return Ok(None);
        }
        let bytes = read_whole(disk, NAME, BYTES_MAX)?;
        let damaged = || StoreError::damaged(disk.describe(NAME), 0, "its checksum does not match");
        let (meta, group, _) = Self::decode(&bytes).ok_or_else(damaged)?;
        Ok(Some((meta, group)))
    }

    /// Whose the file is and when it says that it was made; none if it can't be read.
    pub(in crate::storage) fn written_in(
        disk: &impl Disk,
    ) -> Result<Option<(u128, u64)>, StoreError> {
        let read = Self::decode(&read_whole(disk, NAME, BYTES_MAX)?);
        Ok(read.map(|(meta, _, birth)| (meta.storage_id, birth)))
    }

    /// Replaces it; durable when this returns.
    pub(in crate::storage) async fn save(
        &self,
        disk: &impl Disk,
        group: u64,
    ) -> Result<(), StoreError> {
        let doing = |what: &'static str| move || format!("{what} {}", disk.describe(NAME));
        let mut tells_birth = true;
        loop {
            remove_if_there(disk, PART)?;
            let mut file = disk.create(PART).doing(doing("create"))?;
            let birth = if tells_birth { birth_of(disk, PART)? } else { 0 };
            file.write_at(&self.encode(group, birth), 0).doing(doing("write"))?;
            if !is_planted(Canary::IdentityUnsynced) {
                file.sync().await.doing(doing("sync")).map_err(StoreError::made_final)?;
            }
            match disk.rename(PART, NAME) {
                // Somebody else's file has taken that name meanwhile (`own_files`).
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                renamed => renamed.doing(doing("rename"))?,
            }
            // It may have got another with the name.
            tells_birth = birth_of(disk, NAME)? == birth;
            if tells_birth || birth == 0 {
                break;
            }
        }
        let synced = disk.sync_directory().await.doing(doing("sync the directory of"));
        synced.map_err(StoreError::made_final)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Round trip, and no changed byte passes.
    #[test]
    fn identity_is_checked() {
        let (formation, roster) = (b"formed".to_vec(), b"members".to_vec());
        let (node_id, storage_id, incarnation) = (2, 9, 4);
        let (barred, rejoin) = (Some(Barred::Outgrown), Rejoin::UnderWay);
        let electorate = Electorate { version: 7, voters: vec![1, 2, 4], outgoing: vec![1, 2, 3] };
        let lost_to = Some(Checkpoint { index: 64, digest: 5 << 70 });
        let who = NodeMeta { node_id, storage_id, incarnation, lost_to, ..NodeMeta::default() };
        let secret = ClusterSecret::parse("old\nnew").expect("two values");
        let meta = NodeMeta { formation, roster, electorate, secret, barred, rejoin, ..who };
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
