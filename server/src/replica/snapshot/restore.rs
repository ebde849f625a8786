//! Puts a snapshot's state in the place of this node's, in steps between turns of the event loop: a large state takes seconds, and clients
//! are answered meanwhile, out of the state as it was. Where memory is short there is no room for both: the old one goes first, and reads
//! wait. What replication hands over next waits until that is done.

use bytes::Bytes;
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::reply::Reply;
use steadfast_core::machine::StateMachine;
use steadfast_core::snapshot::{Restoring, SnapshotError};
use steadfast_replication::api::Intake;
use steadfast_replication::ports::Clock;
use tokio::sync::mpsc;
use tokio::task::yield_now;

use crate::errors;
use crate::event_loop::auth::UserEvents;
use crate::event_loop::{SharedShell, Shell, fill};
use crate::replica::lazy_free::KEYS_AT_ONCE;

/// A state that is being read.
#[derive(Debug)]
pub(crate) struct Restore {
    /// The last entry that it holds.
    index: u64,
    /// Whether the state in whose place it comes is gone already.
    is_alone: bool,
    restoring: Restoring,
}

/// Reads a state as its pieces come. Other tasks run between steps.
pub(crate) async fn read<C: Clock>(
    shell: &SharedShell<C>,
    index: u64,
    mut pieces: mpsc::Receiver<Bytes>,
) {
    shell.borrow_mut().begin_restore(index);
    while shell.borrow_mut().frees_old_state() {
        yield_now().await;
    }
    while let Some(mut piece) = pieces.recv().await {
        while !piece.is_empty() {
            if !shell.borrow_mut().step_restore(&mut piece) {
                return;
            }
            yield_now().await;
        }
    }
    shell.borrow_mut().end_restore();
}

impl<C: Clock> Shell<C> {
    /// Begins to put a state in the place of this one. An own snapshot that is being written would be older than that.
    fn begin_restore(&mut self, index: u64) {
        if self.snapshot.take().is_some() {
            self.machine.abandon_snapshot();
        }
        let is_alone = self.config.is_memory_short(self.machine.used_bytes());
        if is_alone {
            self.machine.give_up_keys();
        }
        self.restore = Some(Restore { index, is_alone, restoring: Restoring::default() });
    }

    /// One step of that, where it has to be done first; whether more are to come.
    fn frees_old_state(&mut self) -> bool {
        let is_alone = self.restore.as_ref().is_some_and(|restore| restore.is_alone);
        is_alone && !self.machine.reclaim(KEYS_AT_ONCE)
    }

    /// Up to which entry reads see the state; none while there is none.
    pub(crate) fn readable(&self) -> Option<u64> {
        let is_there = !self.restore.as_ref().is_some_and(|restore| restore.is_alone);
        is_there.then(|| self.machine.applied_index())
    }

    /// Reads some of a piece of the state that is to be put in place; false if that is over, for it can't be read.
    fn step_restore(&mut self, piece: &mut Bytes) -> bool {
        let Some(restore) = &mut self.restore else { return false };
        let began = self.clock.monotonic();
        let some = piece.split_to(piece.len().min(self.config.snapshot_step_bytes));
        let read = restore.restoring.feed(&some);
        let index = restore.index;
        self.note_step(began);
        if let Err(error) = read {
            let why = self.judge(index, Err(error)).err().unwrap_or_default();
            self.send(Intake::RestoreFailed { why: why.into() });
            return false;
        }
        true
    }

    /// Nothing more comes: all of it was read, or the log has ended. Only replication knows which; until it says so there is no state to
    /// read or to go on from.
    fn end_restore(&mut self) {
        let Some(restore) = &mut self.restore else { return };
        let (index, read) = (
            restore.index,
            std::mem::take(&mut restore.restoring).finish().map(StateMachine::from),
        );
        match self.judge(index, read) {
            Ok(machine) => {
                self.restore = None;
                self.put_in_place(index, machine);
            }
            Err(why) => self.send(Intake::RestoreFailed { why: why.into() }),
        }
    }

    /// The state, or why this node must stop.
    fn judge(
        &self,
        index: u64,
        read: Result<StateMachine, SnapshotError>,
    ) -> Result<StateMachine, String> {
        let later = |error: &dyn std::fmt::Display| {
            format!(
                "the state at entry {index} can't be gone on with: {error}. Nothing was changed or lost: start the release here that the \
                 other nodes run, or that has run here."
            )
        };
        let machine = match read {
            Ok(machine) => machine.of_release(self.config.level).map_err(|error| later(&error))?,
            Err(error) if error.is_of_later_release() => return Err(later(&error)),
            Err(error) => {
                return Err(format!(
                    "the snapshot of index {index} could not be loaded: {error}. Nothing was changed. Start this node again: the start \
                     verifies the file, and if it is damaged a member fetches the data from the other nodes. If this error repeats, \
                     restore this data directory from a backup, or replace this node by a new one (steadfast cluster replace). \
                     A single node without a backup keeps what is still readable with: {}",
                    steadfast_replication::storage::salvage_command(&self.config.dir)
                ));
            }
        };
        match machine.applied_index() {
            found if found == index => Ok(machine),
            found => Err(format!(
                "the snapshot of index {index} holds the state of index {found}. Nothing was changed."
            )),
        }
    }

    /// Tells replication what the state knows that was not applied entry by entry, or not by raft.
    pub(crate) fn tell_restored(&mut self) {
        self.process.release_memory(); // what it took to read the log and the state
        let gateways =
            self.machine.gateways().map(|(node, own)| (node, own.incarnation, own.passed));
        let (gateways, stamp) = (gateways.collect(), self.machine.last_stamp());
        let (index, level) = (self.machine.applied_index(), self.machine.level());
        self.send(Intake::Restored { index, stamp, level, gateways });
    }

    fn put_in_place(&mut self, index: u64, machine: StateMachine) {
        if self.machine.applied_index() > 0 {
            coverage::reached(Mark::InstalledOverState);
        }
        let before = std::mem::replace(&mut self.machine, machine);
        self.replay_work.reset();
        self.rdb_saves.note_new_state(&self.machine);
        self.follow_users(&UserEvents::between(&before, &self.machine));
        self.close_subscribers(&before); // what was published meanwhile never comes by here
        self.outdate_copies();
        self.machine.bury(before);
        // Their reads may have come to the head of their lines while there was nothing to read.
        let waiting = self.clients.values().filter(|client| client.line.borrow().heads_with_read());
        self.stirred.extend(waiting.cloned());
        self.observer.restored(&self.machine);
        self.tell_restored();
        // Replies of batches that the installed state has passed never came by here.
        let own = self.machine.gateway(self.origin.node);
        let passed = own
            .filter(|own| own.incarnation == self.origin.incarnation)
            .map_or(0, |own| own.passed);
        self.wait_as_restored();
        let stirred = &mut self.stirred;
        self.batches.passed(passed, |(client, ticket)| {
            coverage::reached(Mark::ReplyLost);
            client.wrote_at.set(index);
            fill(stirred, &client, ticket, &Reply::Error(errors::reply_lost()));
        });
    }
}
