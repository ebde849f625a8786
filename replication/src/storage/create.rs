//! Creates the data directory of a new single-node cluster from an existing state. Used by
//! `steadfast recover`.
//!
//! An empty snapshot file is created first, and the file `meta` is written last. A node rejects a
//! directory that has a snapshot but no `meta`, so an interrupted run is never mistaken for an
//! empty or a complete directory.

use std::io;
use std::sync::Arc;

use super::wal::segment::AppendError;
use super::{IoContext, LogConfig, LogStore, NodeMeta, StoreError, backup, open, snapshot};
use crate::membership::bootstrap::BootstrapRecord;
use crate::membership::voters::VoterSet;
use crate::membership::{MemberList, Membership};
use crate::ports::{Disk, LocalBoxFuture};
use crate::types::{HardState, SnapshotMeta};

/// The id of the new node. This is the default id, so the node can be started without flags.
const NODE_ID: u64 = 1;
const TERM: u64 = 1;
/// Limits unsynced data, because dirty pages count against a container's memory limit.
const UNSYNCED_BYTES_MAX: u64 = 4 << 20;

/// Populates an empty directory. `state` is the encoded state at entry `index`, and `wall_ms` is
/// its Unix time in milliseconds. `storage_id` must be random and non-zero.
///
/// # Errors
/// Returns an error if a file cannot be written or `state` yields an error. A node refuses to start
/// from the partially written directory.
pub fn create(
    disk: Arc<dyn Disk>,
    config: LogConfig,
    storage_id: u128,
    (index, wall_ms): (u64, u64),
    state: &mut dyn Iterator<Item = io::Result<Vec<u8>>>,
) -> LocalBoxFuture<'_, Result<(), StoreError>> {
    Box::pin(async move {
        let (mut store, _) = open(disk, config).await?;
        let record = BootstrapRecord::single_node(NODE_ID, storage_id);
        let member_list = MemberList::initial(&record, &[], &MemberList::default());
        let membership = Membership { member_list, ..Membership::with_voters(&[NODE_ID]) };
        let meta = NodeMeta {
            node_id: NODE_ID,
            storage_id,
            formation: record.encode(),
            member_list: membership.member_list.encode(),
            voter_set: VoterSet::from_membership(&membership),
            ..NodeMeta::default()
        };
        store.meta = meta.clone();
        let snapshot = SnapshotMeta { index, term: TERM, membership, bytes: 0, checksum: 0 };
        write_snapshot(&store, snapshot, wall_ms, state).await?;

        // The log records the snapshot as its base, so that a node can detect a missing snapshot.
        store.new_base = Some((index, TERM));
        let hard_state = HardState { term: TERM, vote: 0, commit: index };
        store.write_group(Some(hard_state), &[]).await.map_err(|error| match error {
            AppendError::Fatal(error) => error,
            AppendError::NoSpace => {
                let operation = format!("create the log in {}", store.disk.describe(""));
                StoreError::Io { operation, source: io::ErrorKind::StorageFull.into() }
            }
        })?;
        store.sync().await?;
        store.create_end_file().await?;
        store.opened_at = store.group;
        backup::mark_original(&*store.disk, storage_id).await?;
        store.save_meta(meta).await
    })
}

async fn write_snapshot(
    store: &LogStore,
    mut meta: SnapshotMeta,
    wall_ms: u64,
    state: &mut dyn Iterator<Item = io::Result<Vec<u8>>>,
) -> Result<(), StoreError> {
    let disk = &*store.disk;
    let (name, temp_name) = (snapshot::name(meta.index), snapshot::local_temp_name(meta.index));
    let operation = || format!("write {}", disk.describe(&name));
    disk.create(&name).context(operation)?;
    disk.sync_directory().await.context(operation)?;
    let mut file = store.begin_snapshot(&meta)?;
    let (start, mut synced, mut hasher) =
        (snapshot::header_len(&meta), 0, crc32fast::Hasher::new());
    for chunk in state {
        let chunk = chunk.context(operation)?;
        file.write_at(&chunk, start + meta.bytes).context(operation)?;
        hasher.update(&chunk);
        meta.bytes += chunk.len() as u64;
        if meta.bytes - synced >= UNSYNCED_BYTES_MAX {
            file.sync().await.context(operation)?;
            file.drop_cache();
            synced = meta.bytes;
        }
    }
    meta.checksum = hasher.finalize();
    let header = snapshot::SnapshotHeader::new(meta, 0, wall_ms);
    snapshot::finish(disk, store.meta.storage_id, &header, file, &temp_name).await
}
