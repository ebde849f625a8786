//! SYNC, as `redis-cli --rdb` and `steadfast backup` say it: the whole state as an RDB file, over the connection that asked. Nobody
//! follows a node by it: what is written later is not sent, and the connection ends.
//!
//! The state is saved first, so that all is in it that was acknowledged before, on any node. Then the newest snapshot is read from the
//! disk and rewritten piece by piece, when its client has taken the one before: a slow client costs no memory, and no other one waits.
//! A node without persistence has no snapshot to read, so its client gets a copy of the next one while that is encoded.

use std::collections::VecDeque;

use bytes::Bytes;
use steadfast_core::base::reply::Reply;
use steadfast_replication::api::Intake;
use steadfast_replication::storage::Reading;
use tokio::sync::mpsc;

use crate::client::ReplyTo;
use crate::client::dump::{DUMP_BYTES, Dump};
use crate::config::Config;
use crate::errors;
use crate::frontend::Frontend;
use crate::redis_format::Reads;
use crate::replica::Replica;

/// Snapshots of which it is remembered what Redis reads them.
const KNOWN_MAX: usize = 4;

/// Who waits for a dump, and what is known of snapshots.
#[derive(Debug, Default)]
pub(super) struct Dumps {
    /// Those who have been promised the newest snapshot, in the order in which it was asked for.
    promised: VecDeque<ReplyTo>,
    /// The last snapshots that this node has begun, by index, and which Redis can read them.
    begun: VecDeque<(u64, Reads)>,
}

impl Dumps {
    /// Whether a client waits for the bytes of a snapshot.
    pub(super) fn are_promised(&self) -> bool {
        !self.promised.is_empty()
    }

    /// Which Redis can read this one, if this node has begun it.
    fn reads(&self, index: u64) -> Option<Reads> {
        self.begun.iter().find(|(begun, _)| *begun == index).map(|(_, reads)| *reads)
    }
}

impl Replica {
    /// Records that a snapshot has begun. On a node without persistence, begins to send it to the clients that wait.
    pub(super) fn note_snapshot_for_dumps(&mut self, front: &Frontend, index: u64, reads: Reads) {
        self.snapshots.dumps.begun.push_back((index, reads));
        if self.snapshots.dumps.begun.len() > KNOWN_MAX {
            self.snapshots.dumps.begun.pop_front();
        }
        while front.env.config().persistence.is_off()
            && let Some(to) = self.snapshots.dumps.promised.pop_front()
        {
            let pieces = self.snapshots.copies.add_for_client();
            self.send_dump(front, &to, pieces, reads);
        }
    }

    /// Whether the newest snapshot on the disk is an own one that holds this entry.
    pub(crate) fn has_dump_since(&self, index: u64) -> bool {
        let newest = self.status().snapshot_index();
        newest >= index && self.snapshots.dumps.reads(newest).is_some()
    }

    /// Queues a client for a dump: of the newest snapshot on disk, or without persistence, of the next one.
    pub(crate) fn request_dump(&mut self, config: &Config, to: ReplyTo) {
        self.snapshots.dumps.promised.push_back(to);
        if config.persistence.is_off() {
            self.request_snapshot();
        } else {
            self.raft.send(Intake::ReadSnapshot);
        }
    }

    /// Begins to send a snapshot to the one who has waited for longest.
    pub(crate) fn begin_dump(&mut self, front: &Frontend, reading: Option<Reading>) {
        let Some(to) = self.snapshots.dumps.promised.pop_front() else { return };
        if let Err(error) = self.check_health() {
            return to.send(&front.clients, &Reply::Error(error));
        }
        let Some(reading) = reading else {
            return to.send(&front.clients, &Reply::Error(errors::NOT_SAVED));
        };
        let reads = self.snapshots.dumps.reads(reading.meta.index).unwrap_or(Reads::Redis74);
        let _ = reading.from.send(0); // if nobody hears it, no piece comes either, and that is said then
        self.send_dump(front, &to, reading.pieces, reads);
    }

    fn send_dump(
        &self,
        front: &Frontend,
        to: &ReplyTo,
        pieces: mpsc::Receiver<Bytes>,
        reads: Reads,
    ) {
        if to.client.is_gone() || !to.client.account.set_session(DUMP_BYTES) {
            return to.send(&front.clients, &Reply::Error(errors::NO_MEMORY_FOR_REPLY));
        }
        let draw = || self.read_seed();
        let end_mark = format!("{:016x}{:016x}{:08x}", draw(), draw(), draw() as u32);
        to.client.begin_dump(Dump::new(pieces, reads, end_mark));
    }
}
