//! The file `meta`. It is replaced atomically, and synced before anything relies on it.

use std::io;

use steadfast_base::canary::{Canary, is_injected};

use super::files::remove_if_exists;
use crate::ports::Disk;
use crate::storage::error::{IoContext, StoreError};
use crate::storage::format::meta::{NodeMeta, StoredMeta};
use crate::storage::format::names::META_NAME;
use crate::storage::read::file::{OpenFile, creation_time, list};

const TEMP_NAME: &str = "meta.part";

/// Reads the metadata and the recorded last group. Returns `None` if the file does not exist.
pub(crate) fn load_meta(
    disk: &dyn Disk,
    names: &[String],
) -> Result<Option<(NodeMeta, u64)>, StoreError> {
    if !names.iter().any(|name| name == META_NAME) {
        return Ok(None);
    }
    let file = OpenFile::open(disk, META_NAME)?;
    let stored = file
        .stored_meta()?
        .ok_or_else(|| file.damaged(0, "checksum mismatch or invalid contents"))?;
    Ok(Some((stored.meta, stored.group)))
}

/// Reads the node's metadata without modifying the directory. Returns `None` if the directory was
/// never used.
///
/// # Errors
/// The directory cannot be read, or the file `meta` is damaged or has another format.
pub fn read_meta(disk: &dyn Disk) -> Result<Option<NodeMeta>, StoreError> {
    Ok(load_meta(disk, &list(disk)?)?.map(|(meta, _)| meta))
}

/// Replaces the file atomically and durably. `group` is the last group at the time the directory
/// was opened.
pub(crate) async fn write_meta(
    disk: &dyn Disk,
    meta: &NodeMeta,
    group: u64,
) -> Result<(), StoreError> {
    let operation = |action: &'static str| move || format!("{action} {}", disk.describe(META_NAME));
    let mut records_creation_time = true;
    loop {
        remove_if_exists(disk, TEMP_NAME)?;
        let mut file = disk.create(TEMP_NAME).context(operation("create"))?;
        let created_at = if records_creation_time { creation_time(disk, TEMP_NAME)? } else { 0 };
        let stored = StoredMeta { meta: meta.clone(), group, created_at };
        file.write_at(&stored.encode(), 0).context(operation("write"))?;
        if !is_injected(Canary::IdentityUnsynced) {
            file.sync().await.context(operation("sync")).map_err(StoreError::into_fatal)?;
        }
        match disk.rename(TEMP_NAME, META_NAME) {
            // A foreign file has replaced the temporary file (see `isolation`).
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            renamed => renamed.context(operation("rename"))?,
        }
        // The rename may have changed the creation time.
        records_creation_time = creation_time(disk, META_NAME)? == created_at;
        if records_creation_time || created_at == 0 {
            break;
        }
    }
    let synced = disk.sync_directory().await.context(operation("sync the directory of"));
    synced.map_err(StoreError::into_fatal)
}
