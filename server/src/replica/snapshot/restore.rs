//! Puts a snapshot's state in the place of this node's, in steps between turns of the event loop: a large state takes seconds, and clients
//! are answered meanwhile, out of the state as it was. Where memory is short there is no room for both: the old one goes first, and reads
//! wait. What replication hands over next waits until that is done.

use bytes::Bytes;
use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::reply::Reply;
use steadfast_core::entry::EntryError;
use steadfast_core::machine::StateMachine;
use steadfast_core::snapshot::{Restoring, SnapshotError};
use steadfast_replication::api::Intake;

use crate::config::Config;
use crate::env::Env;
use crate::errors;
use crate::frontend::Frontend;
use crate::replica::Replica;

/// A state that is being read.
#[derive(Debug)]
pub(super) struct Restore {
    /// The last entry that it holds.
    index: u64,
    /// Whether the state in whose place it comes is gone already.
    is_alone: bool,
    restoring: Restoring,
}

/// Why a snapshot cannot replace the state. The node must stop then.
#[derive(Debug, thiserror::Error)]
enum RestoreError {
    #[error(
        "the state at entry {index} can't be gone on with: {source}. Nothing was changed or lost: start the release here that the other \
         nodes run, or that has run here."
    )]
    LaterRelease { index: u64, source: Box<dyn std::error::Error + Send + Sync> },
    #[error(
        "the snapshot of index {index} could not be loaded: {source}. Nothing was changed. Start this node again: the start verifies the \
         file, and if it is damaged a member fetches the data from the other nodes. If this error repeats, restore this data directory \
         from a backup, or replace this node by a new one (steadfast cluster replace). A single node without a backup keeps what is still \
         readable with: {salvage_command}"
    )]
    Unreadable { index: u64, source: SnapshotError, salvage_command: String },
    #[error("the snapshot of index {index} holds the state of index {found}. Nothing was changed.")]
    WrongIndex { index: u64, found: u64 },
}

impl RestoreError {
    fn of(config: &Config, index: u64, source: SnapshotError) -> Self {
        if source.is_of_later_release() {
            return Self::LaterRelease { index, source: source.into() };
        }
        Self::Unreadable {
            index,
            source,
            salvage_command: steadfast_replication::storage::salvage_command(&config.dir),
        }
    }
}

/// Returns the state that a snapshot of `index` holds, after all its bytes were read.
fn finish(config: &Config, index: u64, restoring: Restoring) -> Result<StateMachine, RestoreError> {
    let restored = restoring.finish().map_err(|source| RestoreError::of(config, index, source))?;
    let later = |source: EntryError| RestoreError::LaterRelease { index, source: source.into() };
    let machine = StateMachine::from(restored).of_release(config.level).map_err(later)?;
    match machine.applied_index() {
        found if found == index => Ok(machine),
        found => Err(RestoreError::WrongIndex { index, found }),
    }
}

impl Replica {
    /// Whether a snapshot is being read to replace the state, or could not be read.
    pub(crate) const fn is_restoring(&self) -> bool {
        self.snapshots.restore.is_some()
    }

    /// Begins to replace the state by the snapshot of `index`. A snapshot that this node is encoding would be older, and is abandoned.
    pub(crate) fn begin_restore(&mut self, config: &Config, index: u64) {
        if self.snapshots.output.take().is_some() {
            self.machine.abandon_snapshot();
        }
        let is_alone = config.is_memory_short(self.machine.used_bytes());
        if is_alone {
            self.machine.give_up_keys();
        }
        self.snapshots.restore = Some(Restore { index, is_alone, restoring: Restoring::default() });
    }

    /// Frees a part of the old state, if memory is too short for both states. Returns whether more is left.
    pub(crate) fn frees_old_state(&mut self) -> bool {
        let is_alone = self.snapshots.restore.as_ref().is_some_and(|restore| restore.is_alone);
        is_alone && !self.free_step()
    }

    /// The applied index that reads see; `None` while the old state is gone and the new one is incomplete.
    #[inline]
    pub(crate) fn readable(&self) -> Option<u64> {
        let is_there = !self.snapshots.restore.as_ref().is_some_and(|restore| restore.is_alone);
        is_there.then(|| self.machine.applied_index())
    }

    /// Decodes the start of `piece`. Returns false if the snapshot cannot be read.
    pub(crate) fn step_restore(&mut self, front: &mut Frontend, piece: &mut Bytes) -> bool {
        let restore = self.snapshots.restore.as_mut().expect("a restore has begun");
        let began = front.env.now();
        let some = piece.split_to(piece.len().min(front.env.config().snapshot_step_bytes));
        let read = restore.restoring.feed(&some);
        let index = restore.index;
        front.stats.note_snapshot_step(began, front.env.now());
        if let Err(error) = read {
            let why = RestoreError::of(front.env.config(), index, error);
            self.raft.send(Intake::RestoreFailed { why: why.into() });
            return false;
        }
        true
    }

    /// Reports a state to the Raft driver that came from a snapshot or from replaying the log.
    pub(crate) fn report_restored(&mut self, env: &Env) {
        env.process().release_memory(); // what it took to read the log and the state
        let gateways =
            self.machine.gateways().map(|(node, own)| (node, own.incarnation, own.passed));
        let (gateways, stamp) = (gateways.collect(), self.machine.last_stamp());
        let (index, level) = (self.machine.applied_index(), self.machine.level());
        self.raft.send(Intake::Restored { index, stamp, level, gateways });
    }

    /// Replaces the state after the last piece, and returns the old one for [`Self::resume_after_restore`]. If the snapshot is incomplete,
    /// only the Raft driver knows whether the log has ended; until it says so, there is no state to go on from.
    pub(crate) fn end_restore(&mut self, config: &Config) -> Option<StateMachine> {
        let restore = self.snapshots.restore.as_mut().expect("a restore has begun");
        let machine = match finish(config, restore.index, std::mem::take(&mut restore.restoring)) {
            Ok(machine) => machine,
            Err(error) => {
                self.raft.send(Intake::RestoreFailed { why: error.into() });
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

    /// Frees the state `before` a restore, and answers the clients whose messages or replies the snapshot has skipped.
    pub(crate) fn resume_after_restore(&mut self, front: &mut Frontend, before: StateMachine) {
        self.close_subscribers(&front.clients, &before);
        if !is_planted(Canary::CopiesOutliveState) {
            let (tracking, cx) = front.split_tracking(&self.machine);
            tracking.tell_everything(&cx);
        }
        self.machine.bury(before);
        let clients = &front.clients;
        // Reads may have reached the heads of their queues while there was no state to read.
        clients
            .iter()
            .filter(|client| client.replies.borrow().heads_with_read())
            .for_each(|client| clients.mark_ready(client));
        self.observer.restored(&self.machine);
        self.report_restored(&front.env);
        self.restore_blocked(clients);
        let index = self.machine.applied_index();
        self.proposals.passed(self.applied_sequence(), |to| {
            coverage::reached(Mark::ReplyLost);
            to.client.note_write(index);
            to.send(clients, &Reply::Error(errors::reply_lost()));
        });
    }
}
