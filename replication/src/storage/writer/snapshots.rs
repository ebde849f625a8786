//! The snapshots that the open log uses.

use steadfast_base::coverage::{self, Mark};
use tokio::sync::{mpsc, oneshot};

use super::worker::{CHUNKS_MAX, LoadJob, SnapshotStream};
use crate::ports::Disk;
use crate::storage::error::StoreError;
use crate::storage::format::headers::SnapshotHeader;
use crate::storage::read::snapshot::open_snapshot;

/// The headers of the snapshots on disk. The last intact one is kept until the next is complete.
pub(super) struct Snapshots {
    /// Oldest first.
    headers: Vec<SnapshotHeader>,
    /// The index of the newest snapshot, if it was found to be unreadable.
    unreadable: Option<u64>,
}

impl Snapshots {
    pub(super) fn new(headers: Vec<SnapshotHeader>) -> Self {
        assert!(headers.is_sorted_by_key(|header| header.meta.index));
        Self { headers, unreadable: None }
    }

    /// Returns the headers, oldest first.
    pub(super) fn headers(&self) -> &[SnapshotHeader] {
        &self.headers
    }

    pub(super) fn contains(&self, index: u64) -> bool {
        self.headers.iter().any(|header| header.meta.index == index)
    }

    /// Returns the size of the newest snapshot's state, or 0 if there is none.
    pub(super) fn newest_bytes(&self) -> u64 {
        self.headers.last().map_or(0, |header| header.meta.bytes)
    }

    /// Registers a published snapshot as the newest one. It replaces an unreadable one.
    pub(super) fn add(&mut self, header: SnapshotHeader) {
        let unreadable = self.unreadable.take();
        let is_replaced = |index| index == header.meta.index || Some(index) == unreadable;
        self.headers.retain(|kept| !is_replaced(kept.meta.index));
        self.headers.push(header);
    }

    /// Removes and returns all but the newest `kept` snapshots.
    pub(super) fn remove_oldest(&mut self, kept: usize) -> impl Iterator<Item = SnapshotHeader> {
        self.headers.drain(..self.headers.len().saturating_sub(kept))
    }

    /// Returns a job that reads the newest snapshot, and the stream that receives its chunks.
    /// Returns `None` if there is no snapshot, or if it cannot be opened.
    pub(super) fn load_newest(&mut self, disk: &dyn Disk) -> Option<(LoadJob, SnapshotStream)> {
        let newest = self.headers.last()?;
        let index = newest.meta.index;
        let opened = open_snapshot(disk, newest.storage_id, index);
        let (header, state) =
            opened.inspect_err(|error| self.mark_unreadable(index, error)).ok()?;
        let (chunks, received) = mpsc::channel(CHUNKS_MAX);
        let (start_offset, offset_rx) = oneshot::channel();
        let (rejected, rejected_rx) = oneshot::channel();
        let load = LoadJob { index, state, start_offset: offset_rx, chunks, rejected: rejected_rx };
        Some((load, SnapshotStream { meta: header.meta, start_offset, chunks: received, rejected }))
    }

    /// Records that a snapshot is unreadable or corrupted.
    pub(super) fn mark_unreadable(&mut self, index: u64, error: &StoreError) {
        coverage::reached(Mark::SnapshotUnreadable);
        tracing::error!(
            "the newest snapshot cannot be read: {error}. If this node has loaded its state, it \
             will write a new snapshot"
        );
        self.unreadable = Some(index);
    }

    /// Clears the unreadable flag if the whole snapshot was read and verified.
    pub(super) fn on_read(&mut self, index: u64, is_verified: bool) {
        if is_verified && self.unreadable == Some(index) {
            self.unreadable = None;
        }
    }

    /// Records that the scrub has found a snapshot to be corrupted.
    pub(super) fn mark_corrupted(&mut self, index: u64) {
        if self.headers.last().is_some_and(|newest| newest.meta.index == index) {
            self.unreadable = Some(index);
        } else {
            self.headers.retain(|kept| kept.meta.index != index);
        }
    }
}
