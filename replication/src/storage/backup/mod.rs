//! Detects and handles data directories that were copied or restored from a backup.
//!
//! A cluster member refuses to start from a copy, because the copy lacks any votes and
//! acknowledgements that the node sent after the copy was made.
//!
//! The file `origin` records its own creation time (`Disk::creation_id`), which copying does not
//! preserve: `magic "SFORIG\0\2" · storage id u128 · creation time u128 · crc32 u32`.
//!
//! A copy of a running node is taken file by file, so it can contain a later record without an
//! earlier one. In the original directory that would be corruption. In a copy it only means that
//! the earlier record was written after the copying tool had passed its position.

pub(super) mod file_set;
pub(super) mod isolation;
pub(super) mod partial_log;

use super::dir::{creation_time, read_file, remove_if_exists};
use super::{CopyPolicy, IoContext, StoreError};
use crate::codec::ByteCursor;
use crate::ports::Disk;

const MAGIC: &[u8; 8] = b"SFORIG\0\x02";
pub(super) const NAME: &str = "origin";
const TEMP_NAME: &str = "origin.part";
const BYTES_MAX: u64 = 1 << 10;

/// Whether a data directory is the original or a copy, according to its `origin` file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Origin {
    /// The node wrote this directory itself.
    Original,
    /// The directory was copied or restored from a backup.
    Copy,
    /// There is no valid `origin` file: the directory is new, or the node crashed while creating
    /// the file.
    Unmarked,
}

fn encode(storage_id: u128, created_at: u128) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.extend(storage_id.to_le_bytes());
    bytes.extend(created_at.to_le_bytes());
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

/// Returns the storage id and the creation time.
fn decode(bytes: &[u8]) -> Option<(u128, u128)> {
    let (covered, crc) = bytes.split_at_checked(bytes.len().checked_sub(4)?)?;
    let mut reader = ByteCursor(covered);
    let is_valid = ByteCursor(crc).u32()? == crc32fast::hash(covered) && reader.take(8)? == MAGIC;
    is_valid.then(|| Some((reader.u128()?, reader.u128()?)))?
}

/// Reads the `origin` file. If `storage_id` is given, a file with another id counts as missing.
pub(super) fn read_origin(
    disk: &dyn Disk,
    storage_id: Option<u128>,
    names: &[String],
) -> Result<Origin, StoreError> {
    if !names.iter().any(|name| name == NAME) {
        return Ok(Origin::Unmarked);
    }
    let recorded = decode(&read_file(disk, NAME, BYTES_MAX)?);
    let Some((_, recorded_origin)) =
        recorded.filter(|(id, _)| storage_id.is_none_or(|expected| expected == *id))
    else {
        return Ok(Origin::Unmarked);
    };
    let created_at = disk.creation_id(NAME).context(|| format!("stat {}", disk.describe(NAME)))?;
    Ok(if created_at.is_none_or(|created_at| created_at == recorded_origin) {
        Origin::Original
    } else {
        Origin::Copy
    })
}

/// Returns whether a directory is a copy, and an id that is unique to that copy (0 if it is not a
/// copy). Does not modify the directory.
///
/// # Errors
/// See `StoreError`.
pub fn origin(disk: &dyn Disk) -> Result<(Origin, u64), StoreError> {
    let names = disk.list().context(|| format!("list {}", disk.describe("")))?;
    let origin = read_origin(disk, None, &names)?;
    let copy_id = if origin == Origin::Copy { creation_time(disk, NAME)? } else { 0 };
    Ok((origin, copy_id))
}

/// Returns an error if the directory is a copy and the policy rejects copies.
pub(super) fn check_copy_allowed(
    disk: &dyn Disk,
    origin: Origin,
    policy: CopyPolicy,
) -> Result<(), StoreError> {
    if origin == Origin::Copy && policy == CopyPolicy::Reject {
        return Err(StoreError::Copied { file: disk.describe(NAME) });
    }
    Ok(())
}

/// Durably marks the directory as the original. The `origin` file is replaced atomically, because a
/// copy without that file is treated as partly unpacked (see `file_set`).
pub(super) async fn mark_original(disk: &dyn Disk, storage_id: u128) -> Result<(), StoreError> {
    let operation = || format!("write {}", disk.describe(NAME));
    remove_if_exists(disk, TEMP_NAME)?;
    let mut file = disk.create(TEMP_NAME).context(operation)?;
    let Some(created_at) = disk.creation_id(TEMP_NAME).context(operation)? else {
        remove_if_exists(disk, TEMP_NAME)?;
        return remove_if_exists(disk, NAME);
    };
    file.write_at(&encode(storage_id, created_at), 0).context(operation)?;
    file.sync().await.context(operation).map_err(StoreError::into_fatal)?;
    disk.rename(TEMP_NAME, NAME).context(operation)?;
    if let Some(other) =
        disk.creation_id(NAME).context(operation)?.filter(|other| *other != created_at)
    {
        // The rename changed the creation time.
        file.write_at(&encode(storage_id, other), 0).context(operation)?;
        file.sync().await.context(operation).map_err(StoreError::into_fatal)?;
    }
    disk.sync_directory().await.context(operation).map_err(StoreError::into_fatal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_file_round_trips_and_detects_corruption() {
        let bytes = encode(5, 77);
        assert_eq!(decode(&bytes), Some((5, 77)));
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 4;
            assert_eq!(decode(&changed), None);
            assert_eq!(decode(&bytes[..at]), None);
        }
    }
}
