//! Quarantines a member's damaged log when its peers still hold the data. Segments and snapshots
//! are renamed, and the node starts a new log. The metadata is kept. It records that the node must
//! not vote or count toward a quorum until it has caught up (`rejoin`).
//!
//! The metadata is updated before and after the renames, so the next startup can finish an
//! interrupted quarantine. Quarantined files are removed at the first startup after the node has
//! rejoined. They are kept until then because, if the peers also lose an entry, these files may
//! hold its last copy.

use super::files::remove_if_exists;
use super::meta::write_meta;
use super::reserve::{rename_with_reserve, retry_with_reserve};
use crate::ports::Disk;
use crate::storage::error::{IoContext, StoreError};
use crate::storage::format::meta::{NodeMeta, RejoinState};
use crate::storage::format::names::{
    SPARE_NAME, is_log_file, is_quarantined, is_temporary, quarantined_name,
};
use crate::storage::read::file::list;

/// Quarantines all segments and snapshots. Returns the updated metadata.
pub(crate) async fn quarantine(disk: &dyn Disk, meta: &NodeMeta) -> Result<NodeMeta, StoreError> {
    let save = async |rejoin| {
        let meta = NodeMeta { rejoin, ..meta.clone() };
        // Group numbers start over in the new log.
        retry_with_reserve(disk, async || write_meta(disk, &meta, 0).await).await.map(|()| meta)
    };
    let names = list(disk)?;
    // If files are damaged during a rejoin, they contain only data that was just received from
    // peers. The files from the first quarantine are more valuable, so keep those.
    let is_first = matches!(meta.rejoin, RejoinState::NotNeeded | RejoinState::Required);
    if is_first {
        for name in names.iter().filter(|name| is_quarantined(name)) {
            remove_if_exists(disk, name)?; // left over from a completed rejoin
        }
    }
    save(RejoinState::Quarantining).await?;
    for name in &names {
        let has_quarantined_copy = names.contains(&quarantined_name(name));
        if !is_log_file(name) {
            if name == SPARE_NAME || is_temporary(name) {
                remove_if_exists(disk, name)?;
            }
        } else if has_quarantined_copy && !is_first {
            remove_if_exists(disk, name)?;
        } else {
            rename_with_reserve(disk, name, &quarantined_name(name)).await?;
        }
    }
    disk.sync_directory().await.context(|| "sync the data directory".to_owned())?;
    save(RejoinState::InProgress).await
}
