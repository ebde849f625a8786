//! Snapshot files. A snapshot is written under a temporary name, synced and then renamed. It is
//! verified before use.
//!
//! ```text
//! snapshot = magic "SFSNAP\0\4" · storage id u128 · file creation time u64 · group u64 · save time u64
//!            · index u64 · term u64
//!            · ids · ids · ids · ids · member list length u32 · member list · bytes u64 · checksum u32 (of the state)
//!            · crc32 u32 (of all preceding bytes) · state
//! ids      = count u32 · node u64*     (voters, learners, outgoing voters, next learners)
//! ```

pub(super) mod receive;
pub(super) mod worker;

use bytes::Bytes;
use steadfast_base::canary::{Canary, is_injected};

use super::dir::{
    check_length, creation_time, read_prefix, read_range, read_up_to, remove_if_exists,
};
use super::{IoContext, StoreError};
use crate::codec::ByteCursor;
use crate::membership::{MemberList, Membership};
use crate::ports::{Disk, File};
use crate::types::SnapshotMeta;

const MAGIC: &[u8; 8] = b"SFSNAP\0\x04";
const MEMBERS_MAX: u32 = 1024;
const MEMBER_LIST_BYTES_MAX: usize = 512 << 10;
const HEADER_BYTES_MAX: u64 = 32 * MEMBERS_MAX as u64 + MEMBER_LIST_BYTES_MAX as u64 + 128;
/// The chunk size for writing, reading and sending a snapshot.
pub(crate) const CHUNK_BYTES: usize = 256 * 1024;
const STATE_BYTES_MAX: u64 = 1 << 48;

pub(super) fn name(index: u64) -> String {
    format!("snapshot-{index:016x}")
}

/// Returns the temporary name of a local snapshot that is being written.
pub(super) fn local_temp_name(index: u64) -> String {
    if is_injected(Canary::PartialSnapshotLoaded) {
        return name(index);
    }
    format!("snapshot-{index:016x}.own.part")
}

/// Parses the index from a snapshot's file name.
pub(super) fn index_of(text: &str) -> Option<u64> {
    let index = u64::from_str_radix(text.strip_prefix("snapshot-")?, 16).ok()?;
    (name(index) == text).then_some(index)
}

/// The header of a snapshot file.
#[derive(Clone, Debug)]
pub(super) struct SnapshotHeader {
    pub(super) meta: SnapshotMeta,
    /// The last group of the log that was durable when the file was written. A log that ends
    /// earlier has lost data.
    pub(super) group: u64,
    /// The file's creation time, or 0 if the file system reports none. Filled in when the header is
    /// written.
    pub(super) created_at: u64,
    /// The Unix time in milliseconds at which the node saved or received the snapshot.
    pub(super) saved_ms: u64,
}

impl SnapshotHeader {
    /// Creates the header of a file that has yet to be written.
    pub(super) const fn new(meta: SnapshotMeta, group: u64, saved_ms: u64) -> Self {
        Self { meta, group, created_at: 0, saved_ms }
    }
}

fn encode_header(header: &SnapshotHeader, storage_id: u128) -> Vec<u8> {
    let SnapshotHeader { meta, group, created_at, saved_ms } = header;
    let mut header = MAGIC.to_vec();
    header.extend(storage_id.to_le_bytes());
    header.extend(created_at.to_le_bytes());
    header.extend(group.to_le_bytes());
    header.extend(saved_ms.to_le_bytes());
    header.extend(meta.index.to_le_bytes());
    header.extend(meta.term.to_le_bytes());
    let Membership { voters, learners, outgoing, learners_next, member_list } = &meta.membership;
    for members in [voters, learners, outgoing, learners_next] {
        header.extend((members.len() as u32).to_le_bytes());
        members.iter().for_each(|member| header.extend(member.to_le_bytes()));
    }
    let encoded_members = member_list.encode();
    header.extend((encoded_members.len() as u32).to_le_bytes());
    header.extend(encoded_members);
    header.extend(meta.bytes.to_le_bytes());
    header.extend(meta.checksum.to_le_bytes());
    header.extend(crc32fast::hash(&header).to_le_bytes());
    header
}

/// Returns the header and its length in bytes.
fn decode_header(bytes: &[u8], storage_id: u128) -> Option<(SnapshotHeader, usize)> {
    fn members(reader: &mut ByteCursor<'_>) -> Option<Vec<u64>> {
        let count = reader.u32().filter(|count| *count <= MEMBERS_MAX)?;
        (0..count).map(|_| reader.u64()).collect()
    }
    let mut reader = ByteCursor(bytes);
    if reader.take(8)? != MAGIC || reader.u128()? != storage_id {
        return None;
    }
    let created_at = reader.u64()?;
    let (group, saved_ms) = (reader.u64()?, reader.u64()?);
    let (index, term) = (reader.u64()?, reader.u64()?);
    let (voters, learners) = (members(&mut reader)?, members(&mut reader)?);
    let (outgoing, learners_next) = (members(&mut reader)?, members(&mut reader)?);
    let length = reader.u32()? as usize;
    let member_list = MemberList::decode(reader.take(length)?)?;
    let membership = Membership { voters, learners, outgoing, learners_next, member_list };
    let (length, checksum) = (reader.u64()?, reader.u32()?);
    let covered = bytes.len() - reader.0.len();
    if reader.u32()? != crc32fast::hash(bytes.get(..covered)?) || length > STATE_BYTES_MAX {
        return None;
    }
    let meta = SnapshotMeta { index, term, membership, bytes: length, checksum };
    Some((SnapshotHeader { meta, group, created_at, saved_ms }, covered + 4))
}

/// Returns the length of the header, which is the offset of the state in the file.
pub(super) fn header_len(meta: &SnapshotMeta) -> u64 {
    encode_header(&SnapshotHeader::new(meta.clone(), 0, 0), 0).len() as u64
}

/// Creates the temporary file for a local snapshot.
pub(super) fn begin(
    disk: &dyn Disk,
    storage_id: u128,
    meta: &SnapshotMeta,
) -> Result<Box<dyn File>, StoreError> {
    let temp_name = local_temp_name(meta.index);
    let mut file = create(disk, &temp_name)?;
    if is_injected(Canary::PartialSnapshotLoaded) {
        let header = encode_header(&SnapshotHeader::new(meta.clone(), 0, 0), storage_id);
        file.write_at(&header, 0).context(|| format!("write {}", disk.describe(&temp_name)))?;
    }
    Ok(file)
}

/// Creates a file, replacing any file left over from an interrupted write.
pub(super) fn create(disk: &dyn Disk, temp_name: &str) -> Result<Box<dyn File>, StoreError> {
    remove_if_exists(disk, temp_name)?;
    disk.create(temp_name).context(|| format!("create {}", disk.describe(temp_name)))
}

/// Writes the header of a file that holds the complete state, syncs it, and renames it to its final
/// name.
pub(super) async fn finish(
    disk: &dyn Disk,
    storage_id: u128,
    header: &SnapshotHeader,
    mut file: Box<dyn File>,
    temp_name: &str,
) -> Result<(), StoreError> {
    let final_header =
        SnapshotHeader { created_at: creation_time(disk, temp_name)?, ..header.clone() };
    let written = file.write_at(&encode_header(&final_header, storage_id), 0);
    written.context(|| format!("write {}", disk.describe(temp_name)))?;
    publish(disk, storage_id, final_header, file, temp_name).await
}

async fn publish(
    disk: &dyn Disk,
    storage_id: u128,
    mut header: SnapshotHeader,
    mut file: Box<dyn File>,
    temp_name: &str,
) -> Result<(), StoreError> {
    let name = name(header.meta.index);
    let operation = |action: &'static str| {
        let path = disk.describe(temp_name);
        move || format!("{action} {path}")
    };
    if !is_injected(Canary::SnapshotUnsynced) {
        file.sync().await.context(operation("sync")).map_err(StoreError::into_fatal)?;
    }
    disk.rename(temp_name, &name).context(operation("rename"))?;
    let created_at = creation_time(disk, &name)?;
    if header.created_at != created_at {
        // The rename changed the creation time.
        header.created_at = created_at;
        file.write_at(&encode_header(&header, storage_id), 0).context(operation("write"))?;
        file.sync().await.context(operation("sync")).map_err(StoreError::into_fatal)?;
    }
    let synced = disk.sync_directory().await.context(operation("sync the directory of"));
    synced.map_err(StoreError::into_fatal)
}

/// Reads and verifies a snapshot. The returned state is empty unless `keep_state` is set.
pub(super) fn load(
    disk: &dyn Disk,
    storage_id: u128,
    index: u64,
    keep_state: bool,
) -> Result<(SnapshotHeader, Vec<Bytes>), StoreError> {
    let name = name(index);
    let damaged = |offset, reason: &str| StoreError::damaged(disk.describe(&name), offset, reason);
    // Verify the header before allocating memory for the state.
    let prefix = read_prefix(disk, &name, HEADER_BYTES_MAX)?;
    let (header, header_len) = decode_header(&prefix, storage_id)
        .filter(|(decoded, _)| decoded.meta.index == index)
        .ok_or_else(|| damaged(0, "header checksum mismatch"))?;
    let meta = &header.meta;
    let unchecked = is_injected(Canary::PartialSnapshotLoaded);
    let bytes = header_len as u64 + meta.bytes;
    if !unchecked {
        check_length(disk, &name, bytes)?;
    }
    // Allocate chunks separately, so that each can be freed as soon as it is restored.
    let (mut chunks, mut hasher, mut at) =
        (Vec::new(), crc32fast::Hasher::new(), header_len as u64);
    while at < bytes {
        let chunk = read_range(disk, &name, at, CHUNK_BYTES.min((bytes - at) as usize))?;
        if chunk.is_empty() {
            break;
        }
        hasher.update(&chunk);
        at += chunk.len() as u64;
        if keep_state {
            chunks.push(Bytes::from(chunk));
        }
    }
    if hasher.finalize() != meta.checksum && !unchecked {
        return Err(damaged(header_len as u64, "state checksum mismatch"));
    }
    Ok((header, chunks))
}

/// Returns the storage id and creation time recorded in a snapshot, or `None` if its header is
/// invalid.
pub(super) fn read_provenance(
    disk: &dyn Disk,
    name: &str,
) -> Result<Option<(u128, u64)>, StoreError> {
    let prefix = read_prefix(disk, name, HEADER_BYTES_MAX)?;
    let storage_id = prefix.get(MAGIC.len()..).and_then(|rest| ByteCursor(rest).u128());
    let id_and_header = storage_id.and_then(|id| Some((id, decode_header(&prefix, id)?.0)));
    let matching = id_and_header.filter(|(_, header)| name == self::name(header.meta.index));
    Ok(matching.map(|(id, header)| (id, header.created_at)))
}

/// Returns the storage id and the header of an open file, or `None` if it has no valid header.
pub(super) fn read_header(file: &dyn File) -> Option<(u128, SnapshotHeader)> {
    let prefix = read_up_to(file, 0, HEADER_BYTES_MAX as usize).ok()?;
    let storage_id = ByteCursor(prefix.get(MAGIC.len()..)?).u128()?;
    Some((storage_id, decode_header(&prefix, storage_id)?.0))
}

/// Reads the header without verifying the state.
pub(super) fn load_header(
    disk: &dyn Disk,
    storage_id: u128,
    index: u64,
) -> Result<SnapshotHeader, StoreError> {
    let name = name(index);
    let header = read_prefix(disk, &name, HEADER_BYTES_MAX)?;
    decode_header(&header, storage_id)
        .map(|(header, _)| header)
        .ok_or_else(|| StoreError::damaged(disk.describe(&name), 0, "header checksum mismatch"))
}
