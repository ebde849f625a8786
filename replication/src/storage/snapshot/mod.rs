//! Snapshot files: written under another name, synced, then renamed; verified before use.
//!
//! ```text
//! snapshot = magic "SFSNAP\0\3" · storage id u128 · birth u64 (of the file, `belongings`) · group u64 · index u64 · term u64
//!            · ids · ids · ids · ids · roster length u32 · roster · bytes u64 · checksum u32 (of the state)
//!            · crc32 u32 (of all before) · state
//! ids      = count u32 · node u64*     (voters, learners, outgoing voters, learners to be)
//! ```

pub(super) mod receive;
pub(super) mod worker;

use bytes::Bytes;
use steadfast_core::base::canary::{Canary, is_planted};

use super::dir::{birth_of, check_length, read_front, read_part, remove_if_there};
use super::{Doing, StoreError};
use crate::codec::Reader;
use crate::membership::{Membership, Roster};
use crate::ports::{Disk, File};
use crate::types::SnapshotMeta;

const MAGIC: &[u8; 8] = b"SFSNAP\0\x03";
const MEMBERS_MAX: u32 = 1024;
const ROSTER_BYTES_MAX: usize = 512 << 10;
const HEAD_BYTES_MAX: u64 = 32 * MEMBERS_MAX as u64 + ROSTER_BYTES_MAX as u64 + 128;
/// Bytes written, read or sent at once.
pub(crate) const CHUNK_BYTES: usize = 256 * 1024;
const STATE_BYTES_MAX: u64 = 1 << 48;

pub(super) fn name(index: u64) -> String {
    format!("snapshot-{index:016x}")
}

/// The name of an own state while it is written.
pub(super) fn own_part_name(index: u64) -> String {
    if is_planted(Canary::HalfSnapshotChosen) {
        return name(index);
    }
    format!("snapshot-{index:016x}.own.part")
}

/// The index in a snapshot's name.
pub(super) fn index_of(text: &str) -> Option<u64> {
    let index = u64::from_str_radix(text.strip_prefix("snapshot-")?, 16).ok()?;
    (name(index) == text).then_some(index)
}

/// What a snapshot file says of itself.
#[derive(Clone, Debug)]
pub(super) struct Head {
    pub(super) meta: SnapshotMeta,
    /// The last group of the log that was durable when the file was written: a log that ends before it has lost it.
    pub(super) group: u64,
    /// When the file was made, as its file system says; 0 if it does not. Filled in where the head is written.
    pub(super) birth: u64,
}

fn encode_head(head: &Head, storage_id: u128) -> Vec<u8> {
    let Head { meta, group, birth } = head;
    let mut head = MAGIC.to_vec();
    head.extend(storage_id.to_le_bytes());
    head.extend(birth.to_le_bytes());
    head.extend(group.to_le_bytes());
    head.extend(meta.index.to_le_bytes());
    head.extend(meta.term.to_le_bytes());
    let Membership { voters, learners, outgoing, learners_next, roster } = &meta.membership;
    for members in [voters, learners, outgoing, learners_next] {
        head.extend((members.len() as u32).to_le_bytes());
        members.iter().for_each(|member| head.extend(member.to_le_bytes()));
    }
    let roster = roster.encode();
    head.extend((roster.len() as u32).to_le_bytes());
    head.extend(roster);
    head.extend(meta.bytes.to_le_bytes());
    head.extend(meta.checksum.to_le_bytes());
    head.extend(crc32fast::hash(&head).to_le_bytes());
    head
}

/// The head, and how long it is.
fn decode_head(bytes: &[u8], storage_id: u128) -> Option<(Head, usize)> {
    fn members(reader: &mut Reader<'_>) -> Option<Vec<u64>> {
        let count = reader.u32().filter(|count| *count <= MEMBERS_MAX)?;
        (0..count).map(|_| reader.u64()).collect()
    }
    let mut reader = Reader(bytes);
    if reader.take(8)? != MAGIC || reader.u128()? != storage_id {
        return None;
    }
    let birth = reader.u64()?;
    let (group, index, term) = (reader.u64()?, reader.u64()?, reader.u64()?);
    let (voters, learners) = (members(&mut reader)?, members(&mut reader)?);
    let (outgoing, learners_next) = (members(&mut reader)?, members(&mut reader)?);
    let length = reader.u32()? as usize;
    let roster = Roster::decode(reader.take(length)?)?;
    let membership = Membership { voters, learners, outgoing, learners_next, roster };
    let (length, checksum) = (reader.u64()?, reader.u32()?);
    let covered = bytes.len() - reader.0.len();
    if reader.u32()? != crc32fast::hash(bytes.get(..covered)?) || length > STATE_BYTES_MAX {
        return None;
    }
    let meta = SnapshotMeta { index, term, membership, bytes: length, checksum };
    Some((Head { meta, group, birth }, covered + 4))
}

/// Where the state begins in a file with such a head.
pub(super) fn head_bytes(meta: &SnapshotMeta) -> u64 {
    encode_head(&Head { meta: meta.clone(), group: 0, birth: 0 }, 0).len() as u64
}

/// The file for a state that is to be written piece by piece.
pub(super) fn begin<D: Disk>(
    disk: &D,
    storage_id: u128,
    meta: &SnapshotMeta,
) -> Result<D::File, StoreError> {
    let part = own_part_name(meta.index);
    let mut file = create(disk, &part)?;
    if is_planted(Canary::HalfSnapshotChosen) {
        let head = encode_head(&Head { meta: meta.clone(), group: 0, birth: 0 }, storage_id);
        file.write_at(&head, 0).doing(|| format!("write {}", disk.describe(&part)))?;
    }
    Ok(file)
}

/// A new file in the place of whatever an interrupted write has left under this name.
pub(super) fn create<D: Disk>(disk: &D, part: &str) -> Result<D::File, StoreError> {
    remove_if_there(disk, part)?;
    disk.create(part).doing(|| format!("create {}", disk.describe(part)))
}

/// Gives a file whose state is durable its head and its name.
pub(super) async fn finish<D: Disk>(
    disk: &D,
    storage_id: u128,
    head: &Head,
    mut file: D::File,
    part: &str,
) -> Result<(), StoreError> {
    let head = Head { birth: birth_of(disk, part)?, ..head.clone() };
    let written = file.write_at(&encode_head(&head, storage_id), 0);
    written.doing(|| format!("write {}", disk.describe(part)))?;
    publish(disk, storage_id, head, file, part).await
}

async fn publish<D: Disk>(
    disk: &D,
    storage_id: u128,
    mut head: Head,
    mut file: D::File,
    part: &str,
) -> Result<(), StoreError> {
    let name = name(head.meta.index);
    let doing = |what: &'static str| {
        let described = disk.describe(part);
        move || format!("{what} {described}")
    };
    if !is_planted(Canary::SnapshotUnsynced) {
        file.sync().await.doing(doing("sync")).map_err(StoreError::made_final)?;
    }
    disk.rename(part, &name).doing(doing("rename"))?;
    let birth = birth_of(disk, &name)?;
    if head.birth != birth {
        // It has got another with the name.
        head.birth = birth;
        file.write_at(&encode_head(&head, storage_id), 0).doing(doing("write"))?;
        file.sync().await.doing(doing("sync")).map_err(StoreError::made_final)?;
    }
    let synced = disk.sync_directory().await.doing(doing("sync the directory of"));
    synced.map_err(StoreError::made_final)
}

/// Reads and verifies a snapshot; answers its state, if that is to be held.
pub(super) fn load(
    disk: &impl Disk,
    storage_id: u128,
    index: u64,
    holds_state: bool,
) -> Result<(Head, Vec<Bytes>), StoreError> {
    let name = name(index);
    let damaged = |offset, why: &str| StoreError::damaged(disk.describe(&name), offset, why);
    // What it claims is checked before memory is taken for it.
    let front = read_front(disk, &name, HEAD_BYTES_MAX)?;
    let (head, head_bytes) = decode_head(&front, storage_id)
        .filter(|(head, _)| head.meta.index == index)
        .ok_or_else(|| damaged(0, "its head does not match its checksum"))?;
    let meta = &head.meta;
    let unchecked = is_planted(Canary::HalfSnapshotChosen);
    let bytes = head_bytes as u64 + meta.bytes;
    if !unchecked {
        check_length(disk, &name, bytes)?;
    }
    // Each piece for itself: its memory is free again once it was restored from.
    let (mut chunks, mut hasher, mut at) =
        (Vec::new(), crc32fast::Hasher::new(), head_bytes as u64);
    while at < bytes {
        let chunk = read_part(disk, &name, at, CHUNK_BYTES.min((bytes - at) as usize))?;
        if chunk.is_empty() {
            break;
        }
        hasher.update(&chunk);
        at += chunk.len() as u64;
        if holds_state {
            chunks.push(Bytes::from(chunk));
        }
    }
    if hasher.finalize() != meta.checksum && !unchecked {
        return Err(damaged(head_bytes as u64, "the state does not match its checksum"));
    }
    Ok((head, chunks))
}

/// Whose a file is and when it says that it was made; none if its head can't be read.
pub(super) fn written_in(disk: &impl Disk, name: &str) -> Result<Option<(u128, u64)>, StoreError> {
    let front = read_front(disk, name, HEAD_BYTES_MAX)?;
    let storage_id = front.get(MAGIC.len()..).and_then(|rest| Reader(rest).u128());
    let id_and_head = storage_id.and_then(|id| Some((id, decode_head(&front, id)?.0)));
    let id_and_head = id_and_head.filter(|(_, head)| name == self::name(head.meta.index));
    Ok(id_and_head.map(|(id, head)| (id, head.birth)))
}

/// Only the head: what the file claims to be.
pub(super) fn load_head(
    disk: &impl Disk,
    storage_id: u128,
    index: u64,
) -> Result<Head, StoreError> {
    let name = name(index);
    let head = read_front(disk, &name, HEAD_BYTES_MAX)?;
    decode_head(&head, storage_id).map(|(head, _)| head).ok_or_else(|| {
        StoreError::damaged(disk.describe(&name), 0, "its head does not match its checksum")
    })
}
