//! Creates and removes files, and syncs the directory.

use std::io;

use crate::ports::{Disk, File};
use crate::storage::error::{IoContext, StoreError};

/// Removes a file. A missing file is not an error.
pub(crate) fn remove_if_exists(disk: &dyn Disk, name: &str) -> Result<(), StoreError> {
    match disk.remove(name) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(error).context(|| format!("remove {}", disk.describe(name)))
        }
        _ => Ok(()),
    }
}

/// Creates a file, replacing any file left over from an interrupted write.
pub(crate) fn create_file(disk: &dyn Disk, temp_name: &str) -> Result<Box<dyn File>, StoreError> {
    remove_if_exists(disk, temp_name)?;
    disk.create(temp_name).context(|| format!("create {}", disk.describe(temp_name)))
}

/// Makes all earlier creations, renames and removals durable. An error is fatal, even on a full
/// disk.
pub(crate) async fn sync_directory(disk: &dyn Disk) -> Result<(), StoreError> {
    let synced = disk.sync_directory().await;
    synced.context(|| "sync the data directory".to_owned()).map_err(StoreError::into_fatal)
}
