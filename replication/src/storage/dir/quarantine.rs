//! Quarantines a member's damaged log when its peers still hold the data. Segments and snapshots
//! are renamed, and the node starts a new log. The metadata is kept. It records that the node must
//! not vote or count toward a quorum until it has caught up (`rejoin`).
//!
//! The metadata is updated before and after the renames, so the next startup can finish an
//! interrupted quarantine. Quarantined files are removed at the first startup after the node has
//! rejoined. They are kept until then because, if the peers also lose an entry, these files may
//! hold its last copy.

use super::meta::{NodeMeta, RejoinState};
use super::reserve;
use crate::ports::Disk;
use crate::storage::wal::segment::{SPARE_NAME, segment_of};
use crate::storage::{IoContext, StoreError, dir, snapshot};

const QUARANTINE_PREFIX: &str = "damaged-";

/// Returns whether `name` is that of a quarantined file.
pub(in crate::storage) fn is_quarantined(name: &str) -> bool {
    name.starts_with(QUARANTINE_PREFIX)
}

/// Returns the original name of a quarantined file, or `None` for any other file.
pub(in crate::storage) fn original_name(name: &str) -> Option<&str> {
    name.strip_prefix(QUARANTINE_PREFIX)
}

fn quarantined_name(name: &str) -> String {
    format!("{QUARANTINE_PREFIX}{name}")
}

/// Quarantines all segments and snapshots. Returns the updated metadata.
pub(in crate::storage) async fn quarantine(
    disk: &dyn Disk,
    meta: &NodeMeta,
) -> Result<NodeMeta, StoreError> {
    let save = async |rejoin| {
        let meta = NodeMeta { rejoin, ..meta.clone() };
        // Group numbers start over in the new log.
        reserve::retry_with_reserve(disk, async || meta.save(disk, 0).await).await.map(|()| meta)
    };
    let mut names = disk.list().context(|| format!("list {}", disk.describe("")))?;
    names.sort();
    // If files are damaged during a rejoin, they contain only data that was just received from
    // peers. The files from the first quarantine are more valuable, so keep those.
    let is_first = matches!(meta.rejoin, RejoinState::NotNeeded | RejoinState::Required);
    if is_first {
        for name in names.iter().filter(|name| is_quarantined(name)) {
            dir::remove_if_exists(disk, name)?; // left over from a completed rejoin
        }
    }
    save(RejoinState::Quarantining).await?;
    for name in &names {
        let has_quarantined_copy = names.contains(&quarantined_name(name));
        if segment_of(name).is_none() && snapshot::index_of(name).is_none() {
            if name == SPARE_NAME || name.as_bytes().ends_with(b".part") {
                dir::remove_if_exists(disk, name)?;
            }
        } else if has_quarantined_copy && !is_first {
            dir::remove_if_exists(disk, name)?;
        } else {
            let renamed = disk.rename(name, &quarantined_name(name));
            renamed.context(|| format!("rename {}", disk.describe(name)))?;
        }
    }
    disk.sync_directory().await.context(|| "sync the data directory".to_owned())?;
    save(RejoinState::InProgress).await
}
