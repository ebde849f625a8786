//! Implements SYNC as used by `redis-cli --rdb` and `steadfast backup`, which sends the whole state
//! as an RDB file. It cannot be used for replication, because later writes are not sent and the
//! connection is closed.
//!
//! A snapshot is saved first, so that the dump includes every write that any node has acknowledged.
//! The newest snapshot is then read from disk and converted chunk by chunk as the client reads it.
//! A slow client therefore uses no extra memory and does not delay other clients.
//!
//! A node without persistence has no snapshot on disk. It streams a copy of its next snapshot while
//! that snapshot is being encoded.

use std::collections::VecDeque;

use bytes::Bytes;
use steadfast_core::base::reply::Reply;
use steadfast_replication::api::DriverRequest;
use steadfast_replication::storage::SnapshotStream;
use tokio::sync::mpsc;

use crate::client::ReplyTo;
use crate::client::dump::{DUMP_BYTES, Dump};
use crate::env::Env;
use crate::errors;
use crate::frontend::Frontend;
use crate::redis_format::RdbCompatibility;
use crate::replica::Replica;

/// The number of recent snapshots whose RDB compatibility is remembered.
const RECENT_SNAPSHOTS_MAX: usize = 4;

/// The clients that are waiting for a dump, and metadata of recent snapshots.
#[derive(Debug, Default)]
pub(super) struct DumpRequests {
    /// The clients that are waiting for the newest snapshot, in request order.
    waiting: VecDeque<ReplyTo>,
    /// The index and RDB compatibility of the last snapshots that this node started.
    recent: VecDeque<(u64, RdbCompatibility)>,
}

impl DumpRequests {
    /// Returns true if a client is waiting for a dump.
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns the RDB compatibility of the snapshot at `index`, if this node created it.
    fn compatibility(&self, index: u64) -> Option<RdbCompatibility> {
        self.recent
            .iter()
            .find(|(recent, _)| *recent == index)
            .map(|(_, compatibility)| *compatibility)
    }
}

impl Replica {
    /// Records that a snapshot has begun. On a node without persistence, starts sending it to the
    /// waiting clients.
    pub(super) fn record_snapshot_for_dumps(
        &mut self,
        front: &Frontend,
        index: u64,
        compatibility: RdbCompatibility,
    ) {
        self.snapshots.dumps.recent.push_back((index, compatibility));
        if self.snapshots.dumps.recent.len() > RECENT_SNAPSHOTS_MAX {
            self.snapshots.dumps.recent.pop_front();
        }
        while front.env.config().persistence.is_off()
            && let Some(to) = self.snapshots.dumps.waiting.pop_front()
        {
            let chunks = self.snapshots.copies.add_for_client();
            self.send_dump(front, &to, chunks, compatibility);
        }
    }

    /// Returns true if the newest snapshot on disk was created by this node and includes entry
    /// `index`.
    pub(crate) fn has_dump_since(&self, index: u64) -> bool {
        let newest = self.status().snapshot_index();
        newest >= index && self.snapshots.dumps.compatibility(newest).is_some()
    }

    /// Queues a client for a dump of the newest snapshot on disk or, without persistence, of the
    /// next snapshot.
    pub(crate) fn request_dump(&mut self, env: &Env, to: ReplyTo) {
        self.snapshots.dumps.waiting.push_back(to);
        if env.config().persistence.is_off() {
            self.request_snapshot(env);
        } else {
            self.raft.send(DriverRequest::ReadSnapshot);
        }
    }

    /// Starts sending a snapshot to the client that has waited longest.
    pub(crate) fn begin_dump(&mut self, front: &Frontend, stream: Option<SnapshotStream>) {
        let Some(to) = self.snapshots.dumps.waiting.pop_front() else { return };
        if let Err(error) = self.check_health() {
            return to.send(&front.clients, &Reply::Error(error));
        }
        let Some(snapshot) = stream else {
            return to.send(&front.clients, &Reply::Error(errors::SNAPSHOT_FAILED));
        };
        let compatibility = self
            .snapshots
            .dumps
            .compatibility(snapshot.meta.index)
            .unwrap_or(RdbCompatibility::Redis74);
        // if the reader is gone, the dump fails later because no chunks arrive
        let _ = snapshot.start_offset.send(0);
        self.send_dump(front, &to, snapshot.chunks, compatibility);
    }

    fn send_dump(
        &self,
        front: &Frontend,
        to: &ReplyTo,
        chunks: mpsc::Receiver<Bytes>,
        compatibility: RdbCompatibility,
    ) {
        if to.client.is_closed() || !to.client.account.set_dump(DUMP_BYTES) {
            return to.send(&front.clients, &Reply::Error(errors::NO_MEMORY_FOR_REPLY));
        }
        let random = || self.read_seed();
        let end_mark = format!("{:016x}{:016x}{:08x}", random(), random(), random() as u32);
        let config = front.env.config();
        let dir = (!config.persistence.is_off()).then(|| config.dir.as_ref());
        to.client.begin_dump(Dump::new(chunks, compatibility, end_mark, dir));
    }
}
