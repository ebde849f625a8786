//! Creates the data directory of a new one-node cluster from a state, for `steadfast recover`.
//!
//! The snapshot's name is written first and the file `meta` last. A node refuses a directory that has a snapshot but no `meta`, so an
//! interrupted creation is never mistaken for an empty or a complete directory.

use std::io;

use super::wal::segment::AppendError;
use super::{Doing, LogConfig, LogStore, NodeMeta, StoreError, backup, open, snapshot};
use crate::membership::bootstrap::Record;
use crate::membership::voters::Electorate;
use crate::membership::{Membership, Roster};
use crate::ports::{Disk, File};
use crate::types::{HardState, SnapshotMeta};

/// The id of the new node: the default, so that it starts without flags.
const NODE_ID: u64 = 1;
const TERM: u64 = 1;
/// Pages that are not yet written to disk count against a container's memory limit.
const UNSYNCED_BYTES_MAX: u64 = 4 << 20;

/// Fills an empty directory. `state` is the encoded state at entry `index`, and `storage_id` is random and not 0.
///
/// # Errors
/// A file cannot be written, or `state` yields an error. No node starts from the files that were written until then.
pub async fn create<D: Disk>(
    disk: D,
    config: LogConfig,
    storage_id: u128,
    index: u64,
    state: impl Iterator<Item = io::Result<Vec<u8>>>,
) -> Result<(), StoreError> {
    let (mut store, _) = open(disk, config).await?;
    let record = Record::alone(NODE_ID, storage_id);
    let roster = Roster::founding(&record, &[], &Roster::default());
    let membership = Membership { roster, ..Membership::of_voters(&[NODE_ID]) };
    let meta = NodeMeta {
        node_id: NODE_ID,
        storage_id,
        formation: record.encode(),
        roster: membership.roster.encode(),
        electorate: Electorate::of(&membership),
        ..NodeMeta::default()
    };
    store.meta = meta.clone();
    let snapshot = SnapshotMeta { index, term: TERM, membership, bytes: 0, checksum: 0 };
    write_snapshot(&store, snapshot, state).await?;

    // The log names the snapshot as its base, so that a node notices if the snapshot goes missing.
    store.new_base = Some((index, TERM));
    let hard_state = HardState { term: TERM, vote: 0, commit: index };
    store.write_group(Some(hard_state), &[]).await.map_err(|error| match error {
        AppendError::Fatal(error) => error,
        AppendError::NoSpace => {
            let doing = format!("begin the log in {}", store.disk.describe(""));
            StoreError::Io { doing, source: io::ErrorKind::StorageFull.into() }
        }
    })?;
    store.sync().await?;
    store.create_end_file().await?;
    store.opened_at = store.group;
    backup::mark(&*store.disk, storage_id).await?;
    store.save_meta(meta).await
}

async fn write_snapshot<D: Disk>(
    store: &LogStore<D>,
    mut meta: SnapshotMeta,
    state: impl Iterator<Item = io::Result<Vec<u8>>>,
) -> Result<(), StoreError> {
    let disk = &*store.disk;
    let (name, part) = (snapshot::name(meta.index), snapshot::own_part_name(meta.index));
    let doing = || format!("write {}", disk.describe(&name));
    disk.create(&name).doing(doing)?;
    disk.sync_directory().await.doing(doing)?;
    let mut file = store.begin_snapshot(&meta)?;
    let (start, mut synced, mut hasher) =
        (snapshot::head_bytes(&meta), 0, crc32fast::Hasher::new());
    for chunk in state {
        let chunk = chunk.doing(doing)?;
        file.write_at(&chunk, start + meta.bytes).doing(doing)?;
        hasher.update(&chunk);
        meta.bytes += chunk.len() as u64;
        if meta.bytes - synced >= UNSYNCED_BYTES_MAX {
            file.sync().await.doing(doing)?;
            file.forget_cached();
            synced = meta.bytes;
        }
    }
    meta.checksum = hasher.finalize();
    let head = snapshot::Head { meta, group: 0, birth: 0 };
    snapshot::finish(disk, store.meta.storage_id, &head, file, &part).await
}
