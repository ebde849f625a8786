//! The file `origin`, which tells the original directory from a copy. It records its own creation
//! time (`Disk::creation_id`), which copying does not preserve.

use prost::Message as _;

use super::files::{create_file, remove_if_exists};
use crate::ports::Disk;
use crate::storage::error::{IoContext, StoreError};
use crate::storage::format::envelope::Format;
use crate::storage::format::headers::OriginRecord;
use crate::storage::format::names::ORIGIN_NAME;
use crate::storage::read::file::{OpenFile, creation_time, list};

const TEMP_NAME: &str = "origin.part";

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

/// Reads the `origin` file. If `storage_id` is given, a file with another id counts as missing.
pub(crate) fn read_origin(
    disk: &dyn Disk,
    storage_id: Option<u128>,
    names: &[String],
) -> Result<Origin, StoreError> {
    if !names.iter().any(|name| name == ORIGIN_NAME) {
        return Ok(Origin::Unmarked);
    }
    let record: Option<OriginRecord> =
        OpenFile::open(disk, ORIGIN_NAME)?.message(0, Format::ORIGIN)?;
    let is_ours = |it: &OriginRecord| storage_id.is_none_or(|id| id == it.storage_id.into());
    let Some(record) = record.filter(is_ours) else { return Ok(Origin::Unmarked) };
    let created_at =
        disk.creation_id(ORIGIN_NAME).context(|| format!("stat {}", disk.describe(ORIGIN_NAME)))?;
    Ok(if created_at.is_none_or(|created_at| created_at == record.created_at.into()) {
        Origin::Original
    } else {
        Origin::Copy
    })
}

/// Returns whether a directory is a copy, and an id that is unique to that copy (0 if it is not a
/// copy). Does not modify the directory.
///
/// # Errors
/// The directory or its file `origin` cannot be read, or that file has another format.
pub fn origin(disk: &dyn Disk) -> Result<(Origin, u64), StoreError> {
    let names = list(disk)?;
    let origin = read_origin(disk, None, &names)?;
    let copy_id = if origin == Origin::Copy { creation_time(disk, ORIGIN_NAME)? } else { 0 };
    Ok((origin, copy_id))
}

/// Durably marks the directory as the original. The `origin` file is replaced atomically, because a
/// copy without that file is treated as partly unpacked (see `file_set`).
pub(crate) async fn mark_original(disk: &dyn Disk, storage_id: u128) -> Result<(), StoreError> {
    let operation = || format!("write {}", disk.describe(ORIGIN_NAME));
    let encode = |created_at: u128| {
        let record = OriginRecord { storage_id: storage_id.into(), created_at: created_at.into() };
        Format::ORIGIN.wrap(&record.encode_to_vec())
    };
    let mut file = create_file(disk, TEMP_NAME)?;
    let Some(created_at) = disk.creation_id(TEMP_NAME).context(operation)? else {
        remove_if_exists(disk, TEMP_NAME)?;
        return remove_if_exists(disk, ORIGIN_NAME);
    };
    file.write_at(&encode(created_at), 0).context(operation)?;
    file.sync().await.context(operation).map_err(StoreError::into_fatal)?;
    disk.rename(TEMP_NAME, ORIGIN_NAME).context(operation)?;
    if let Some(other) =
        disk.creation_id(ORIGIN_NAME).context(operation)?.filter(|other| *other != created_at)
    {
        // The rename changed the creation time.
        file.write_at(&encode(other), 0).context(operation)?;
        file.sync().await.context(operation).map_err(StoreError::into_fatal)?;
    }
    disk.sync_directory().await.context(operation).map_err(StoreError::into_fatal)
}
