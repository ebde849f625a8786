//! Replaces this node's state with a snapshot, in steps between other work.
//!
//! A large state takes seconds to load, and clients are served from the old state meanwhile. If
//! there is not enough memory for both states, the old one is freed first and reads wait. Further
//! events from the Raft driver wait until the restore is complete.

use bytes::Bytes;
use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::entry::EntryError;
use steadfast_core::machine::StateMachine;
use steadfast_core::snapshot::{SnapshotDecoder, SnapshotError};
use steadfast_replication::api::DriverRequest;

use crate::config::Config;
use crate::env::Env;
use crate::frontend::Frontend;
use crate::replica::Replica;
use crate::replica::blocked::report_lost_reply;

/// A restore in progress.
#[derive(Debug)]
pub(super) struct ActiveRestore {
    /// The index of the last entry in the snapshot.
    index: u64,
    /// Whether the old state was discarded to free memory.
    discards_old_state: bool,
    decoder: SnapshotDecoder,
    decoded_bytes: u64,
}

/// An error that prevents a restore. The node must then stop.
#[derive(Debug, thiserror::Error)]
enum RestoreError {
    #[error(
        "cannot continue from the state at entry {index}: {source}. Nothing was changed or lost. \
         Start this node with the same release as the other nodes, or with the release that it \
         ran before."
    )]
    NewerRelease { index: u64, source: Box<dyn std::error::Error + Send + Sync> },
    #[error(
        "the snapshot of index {index} could not be loaded: {source}. Nothing was changed. \
         Restart this node: it verifies the file at startup, and a cluster member replaces a \
         damaged file with data from the other nodes. If the error persists, restore this data \
         directory from a backup, or replace this node (steadfast cluster replace). On a single \
         node without a backup, recover the readable data with: {salvage_command}"
    )]
    Unreadable { index: u64, source: SnapshotError, salvage_command: String },
    #[error("the snapshot of index {index} holds the state of index {found}. Nothing was changed.")]
    WrongIndex { index: u64, found: u64 },
}

impl RestoreError {
    fn from_snapshot_error(config: &Config, index: u64, source: SnapshotError) -> Self {
        if source.is_from_newer_release() {
            return Self::NewerRelease { index, source: source.into() };
        }
        Self::Unreadable {
            index,
            source,
            salvage_command: steadfast_replication::storage::salvage_command(&config.dir),
        }
    }
}

/// Returns the decoded state of the snapshot at `index`. All of its bytes must have been fed to
/// `decoder`.
fn finish(
    config: &Config,
    index: u64,
    decoder: SnapshotDecoder,
) -> Result<StateMachine, RestoreError> {
    let restored = decoder
        .finish()
        .map_err(|source| RestoreError::from_snapshot_error(config, index, source))?;
    let newer_release =
        |source: EntryError| RestoreError::NewerRelease { index, source: source.into() };
    let machine = StateMachine::from(restored)
        .with_supported_level(config.semantics_level)
        .map_err(newer_release)?;
    match machine.applied_index() {
        found if found == index => Ok(machine),
        found => Err(RestoreError::WrongIndex { index, found }),
    }
}

impl Replica {
    /// Returns true if a restore is in progress or has failed.
    pub(crate) const fn is_restoring(&self) -> bool {
        self.snapshots.restore.is_some()
    }

    /// Starts replacing the state with the snapshot at `index`. Aborts any local snapshot in
    /// progress, which would be older.
    pub(crate) fn begin_restore(&mut self, config: &Config, index: u64) {
        if self.snapshots.end_encoding() {
            self.machine.abandon_snapshot();
        }
        let discards_old_state = config.is_memory_short(self.machine.used_bytes());
        if discards_old_state {
            self.machine.discard_keys();
        }
        let decoder = SnapshotDecoder::default();
        self.snapshots.restore =
            Some(ActiveRestore { index, discards_old_state, decoder, decoded_bytes: 0 });
    }

    /// Returns how many bytes of the snapshot the restore in progress has decoded, and the
    /// estimated memory of the state that they hold.
    pub(crate) fn restore_progress(&self) -> Option<(u64, u64)> {
        let restore = self.snapshots.restore.as_ref()?;
        Some((restore.decoded_bytes, restore.decoder.state().stored_bytes()))
    }

    /// Returns true if the old state must be freed further before the new one is decoded.
    pub(crate) fn is_freeing_old_state(&self) -> bool {
        self.readable_index().is_none() && self.machine.unfreed() > 0
    }

    /// Returns the applied index that reads see. Returns `None` if the old state has been discarded
    /// and the new one is not complete yet.
    #[inline]
    pub(crate) fn readable_index(&self) -> Option<u64> {
        let has_state =
            !self.snapshots.restore.as_ref().is_some_and(|restore| restore.discards_old_state);
        has_state.then(|| self.machine.applied_index())
    }

    /// Decodes and consumes a prefix of `chunk`. Returns false if the snapshot is unreadable.
    pub(crate) fn step_restore(&mut self, front: &mut Frontend, chunk: &mut Bytes) -> bool {
        let restore = self.snapshots.restore.as_mut().expect("a restore has begun");
        let started = front.env.now();
        let step = chunk.split_to(chunk.len().min(front.env.config().snapshot_step_bytes));
        let read = restore.decoder.feed(&step);
        restore.decoded_bytes += step.len() as u64;
        let index = restore.index;
        front.stats.record_snapshot_step(started, front.env.now());
        if let Err(error) = read {
            let restore_error = RestoreError::from_snapshot_error(front.env.config(), index, error);
            self.raft.send(DriverRequest::RestoreFailed { error: restore_error.into() });
            return false;
        }
        true
    }

    /// Reports the state to the Raft driver after a restore or a log replay.
    pub(crate) fn report_restored(&mut self, env: &Env) {
        // release the temporary memory used to load the log and the state
        env.process().release_memory();
        let gateways = self
            .machine
            .gateways()
            .states()
            .map(|(node, gateway)| (node, gateway.incarnation, gateway.last_applied));
        let (gateways, stamp) = (gateways.collect(), self.machine.last_stamp());
        self.last_flush_ms = stamp.wall_ms(); // a snapshot does not record the time
        let (index, level) = (self.machine.applied_index(), self.machine.level());
        self.raft.send(DriverRequest::Restored { index, stamp, level, gateways });
    }

    /// Installs the new state after the last chunk has been decoded, and returns the old state for
    /// [`Self::resume_after_restore`].
    ///
    /// If the snapshot is incomplete, reports the failure and returns `None`. The node then stays
    /// in the restoring state until the Raft driver responds, because only the driver can tell
    /// whether the log has stopped.
    pub(crate) fn end_restore(&mut self, config: &Config) -> Option<StateMachine> {
        let restore = self.snapshots.restore.as_mut().expect("a restore has begun");
        let machine = match finish(config, restore.index, std::mem::take(&mut restore.decoder)) {
            Ok(machine) => machine,
            Err(error) => {
                self.raft.send(DriverRequest::RestoreFailed { error: error.into() });
                return None;
            }
        };
        self.snapshots.restore = None;
        if self.machine.applied_index() > 0 {
            coverage::reached(Mark::InstalledOverState);
        }
        self.snapshots.replay_work.reset();
        Some(std::mem::replace(&mut self.machine, machine))
    }

    /// Frees the old state `before`, and notifies the clients that missed messages or replies
    /// because of the snapshot.
    pub(crate) fn resume_after_restore(&mut self, front: &mut Frontend, before: StateMachine) {
        self.close_subscribers(&front.clients, &before);
        if !is_injected(Canary::NoInvalidationOnRestore) {
            let (tracking, cx) = front.split_tracking(&self.machine);
            tracking.invalidate_all(&cx);
        }
        self.machine.defer_free(before);
        let clients = &front.clients;
        // A load cannot account for the keys that were evicted in the skipped entries.
        clients.iter().filter(|client| client.may_run_load()).for_each(|it| it.disconnect());
        // Reads may have reached the heads of their queues while there was no state to read.
        clients
            .iter()
            .filter(|client| client.replies.borrow().has_read_at_head())
            .for_each(|client| clients.mark_ready(client));
        self.observer.restored(&self.machine);
        if self.skipped.end_hold_at(self.machine.applied_index()) {
            self.raft.send(DriverRequest::HoldEnded);
        }
        self.report_restored(&front.env);
        self.restore_blocked(clients);
        self.drop_skipped_pops();
        let index = self.machine.applied_index();
        self.proposals.mark_applied(self.applied_sequence(), |to| {
            to.client.record_write(index);
            report_lost_reply(clients, &to);
        });
    }
}
