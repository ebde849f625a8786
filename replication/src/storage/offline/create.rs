//! Creates the data directory of a new single-node cluster from an existing state. Used by
//! `steadfast recover`.
//!
//! An empty snapshot file is created first, and the file `meta` is written last. A node rejects a
//! directory that has a snapshot but no `meta`, so an interrupted run is never mistaken for an
//! empty or a complete directory.

use std::io;
use std::sync::Arc;

use crate::ports::{Disk, LocalBoxFuture};
use crate::storage::config::LogConfig;
use crate::storage::dir::meta::write_meta;
use crate::storage::dir::origin::mark_original;
use crate::storage::dir::snapshot::{begin_snapshot, finish_snapshot};
use crate::storage::error::{IoContext, StoreError};
use crate::storage::format::headers::{SnapshotHeader, state_offset};
use crate::storage::format::meta::NodeMeta;
use crate::storage::format::names::{snapshot_name, snapshot_temp_name};
use crate::storage::recovery::open::open;
use crate::storage::writer::store::LogStore;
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
        let (opened, _) = open(disk, config).await?;
        let mut meta = NodeMeta { node_id: NODE_ID, storage_id, ..NodeMeta::default() };
        let membership = meta.form_standalone_cluster();
        let mut store = opened.with_meta(meta.clone());
        let snapshot = SnapshotMeta { index, term: TERM, membership, bytes: 0, checksum: 0 };
        write_snapshot(&store, snapshot, wall_ms, state).await?;

        // The log records the snapshot as its base, so that a node can detect a missing snapshot.
        store.wal_mut().set_base(index, TERM);
        let hard_state = HardState { term: TERM, vote: 0, commit: index };
        let written = store.write_group(Some(hard_state), &[]).await;
        written.map_err(|error| store.creation_error(error))?;
        store.sync().await?;
        store.wal_mut().create_end_file(storage_id).await?;
        mark_original(store.disk(), storage_id).await?;
        write_meta(store.disk(), &meta, store.wal().group()).await
    })
}

async fn write_snapshot(
    store: &LogStore,
    mut meta: SnapshotMeta,
    wall_ms: u64,
    state: &mut dyn Iterator<Item = io::Result<Vec<u8>>>,
) -> Result<(), StoreError> {
    let (disk, storage_id) = (store.disk(), store.meta().storage_id);
    let (name, temp_name) = (snapshot_name(meta.index), snapshot_temp_name(meta.index));
    let operation = || format!("write {}", disk.describe(&name));
    disk.create(&name).context(operation)?;
    disk.sync_directory().await.context(operation)?;
    let mut file = begin_snapshot(disk, storage_id, &meta)?;
    let (start, mut synced, mut hasher) = (state_offset(&meta), 0, crc32fast::Hasher::new());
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
    let header = SnapshotHeader::new(meta, storage_id, 0, wall_ms);
    finish_snapshot(disk, &header, file, &temp_name).await
}
