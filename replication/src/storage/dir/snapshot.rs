//! Writes snapshot files. A snapshot is written under a temporary name, synced and then renamed.

use steadfast_base::canary::{Canary, is_injected};

use super::files::create_file;
use crate::ports::{Disk, File};
use crate::storage::error::{IoContext, StoreError};
use crate::storage::format::headers::SnapshotHeader;
use crate::storage::format::names::{snapshot_name, snapshot_temp_name};
use crate::storage::read::file::creation_time;
use crate::types::SnapshotMeta;

/// Creates the temporary file for a local snapshot.
pub(crate) fn begin_snapshot(
    disk: &dyn Disk,
    storage_id: u128,
    meta: &SnapshotMeta,
) -> Result<Box<dyn File>, StoreError> {
    let temp_name = snapshot_temp_name(meta.index);
    let mut file = create_file(disk, &temp_name)?;
    if is_injected(Canary::PartialSnapshotLoaded) {
        let header = SnapshotHeader::new(meta.clone(), storage_id, 0, 0).encode();
        file.write_at(&header, 0).context(|| format!("write {}", disk.describe(&temp_name)))?;
    }
    Ok(file)
}

/// Writes the header of a file that holds the complete state, syncs it, and renames it to its final
/// name.
pub(crate) async fn finish_snapshot(
    disk: &dyn Disk,
    header: &SnapshotHeader,
    mut file: Box<dyn File>,
    temp_name: &str,
) -> Result<(), StoreError> {
    let name = snapshot_name(header.meta.index);
    let operation = |action: &'static str| move || format!("{action} {}", disk.describe(temp_name));
    let mut header =
        SnapshotHeader { created_at: creation_time(disk, temp_name)?, ..header.clone() };
    file.write_at(&header.encode(), 0).context(operation("write"))?;
    if !is_injected(Canary::SnapshotUnsynced) {
        file.sync().await.context(operation("sync")).map_err(StoreError::into_fatal)?;
    }
    disk.rename(temp_name, &name).context(operation("rename"))?;
    let created_at = creation_time(disk, &name)?;
    if header.created_at != created_at {
        // The rename changed the creation time.
        header.created_at = created_at;
        file.write_at(&header.encode(), 0).context(operation("write"))?;
        file.sync().await.context(operation("sync")).map_err(StoreError::into_fatal)?;
    }
    let synced = disk.sync_directory().await.context(operation("sync the directory of"));
    synced.map_err(StoreError::into_fatal)
}
