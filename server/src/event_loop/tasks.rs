//! The background tasks of the event loop. Each borrows it for a short step, and then lets the connections run.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use steadfast_replication::api::Outlet;
use tokio::sync::{Notify, mpsc};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{sleep, timeout};

use super::{EventLoop, SharedEventLoop, group_commit, timers};
use crate::lifecycle::FatalError;
use crate::replica::snapshot::Pace;

/// After this long an iteration takes no further events of the Raft driver. Many may have gathered during a restore.
const ITERATION_MAX: Duration = Duration::from_millis(1);
/// The pause between two steps of freeing deleted values. About 200 MB are freed per second.
const FREE_PAUSE: Duration = Duration::from_millis(1);
/// How often a snapshot that waits for a receiver of a copy checks whether it should stop waiting.
const RECEIVER_CHECK_EVERY: Duration = Duration::from_millis(20);

/// Starts all background tasks. `events` come from the Raft driver.
pub(crate) fn spawn(
    tasks: &mut JoinSet<()>,
    event_loop: &SharedEventLoop,
    events: mpsc::Receiver<Outlet>,
) {
    let snapshot_stepped = Rc::new(Notify::new());
    tasks.spawn_local(receive(Rc::clone(event_loop), events, Rc::clone(&snapshot_stepped)));
    tasks.spawn_local(group_commit::flush(Rc::clone(event_loop)));
    tasks.spawn_local(timers::run(Rc::clone(event_loop)));
    tasks.spawn_local(save_snapshots(Rc::clone(event_loop), snapshot_stepped));
    tasks.spawn_local(free_deleted(Rc::clone(event_loop)));
}

/// Handles the Raft driver's events. All that have arrived belong to one iteration, unless that takes too long.
async fn receive(
    event_loop: SharedEventLoop,
    mut events: mpsc::Receiver<Outlet>,
    snapshot_stepped: Rc<Notify>,
) {
    while let Some(first) = events.recv().await {
        let until = event_loop.borrow().front.env.now() + ITERATION_MAX;
        let mut is_long = false;
        let mut next = Some(first);
        while let Some(event) = next {
            if let Outlet::Restore { index, pieces } = event {
                event_loop.borrow_mut().settle(); // earlier entries must not wait until a whole state is read
                restore(&event_loop, index, pieces).await;
            } else {
                // When memory is short, entries that change the state wait for the snapshot in progress.
                if matches!(event, Outlet::Apply { .. }) && snapshot_strain(&event_loop) >= 1.0 {
                    event_loop.borrow_mut().settle();
                    while snapshot_strain(&event_loop) >= 1.0 {
                        snapshot_stepped.notified().await;
                    }
                }
                event_loop.borrow_mut().handle_event(event);
            }
            is_long = event_loop.borrow().front.env.now() > until;
            next = if is_long { None } else { events.try_recv().ok() };
        }
        event_loop.borrow_mut().settle();
        if is_long {
            yield_now().await;
        }
    }
    event_loop.borrow_mut().stop(Err(FatalError::ReplicationGone)); // unless the driver has reported why it ended
}

fn snapshot_strain(event_loop: &SharedEventLoop) -> f64 {
    let event_loop = event_loop.borrow();
    event_loop.replica.snapshot_strain(event_loop.config())
}

/// Reads a snapshot as its pieces arrive, and replaces the state by it.
async fn restore(event_loop: &SharedEventLoop, index: u64, mut pieces: mpsc::Receiver<Bytes>) {
    {
        let EventLoop { front, replica, .. } = &mut *event_loop.borrow_mut();
        replica.begin_restore(front.env.config(), index);
    }
    while event_loop.borrow_mut().replica.frees_old_state() {
        yield_now().await;
    }
    while let Some(mut piece) = pieces.recv().await {
        while !piece.is_empty() {
            {
                let EventLoop { front, replica, .. } = &mut *event_loop.borrow_mut();
                if !replica.step_restore(front, &mut piece) {
                    return;
                }
            }
            yield_now().await;
        }
    }
    event_loop.borrow_mut().end_restore();
}

/// Encodes one snapshot after the other, as they begin. Notifies `stepped` after each step.
async fn save_snapshots(event_loop: SharedEventLoop, stepped: Rc<Notify>) {
    let begun = event_loop.borrow().replica.snapshots().begun();
    loop {
        begun.notified().await;
        let mut pace = Pace::default();
        loop {
            let Some(pieces) = event_loop.borrow().replica.snapshots().output() else { break };
            wait_for_receivers(&event_loop).await;
            let room = pieces.clone().reserve_owned().await;
            let (pause, kept) = {
                let EventLoop { front, replica, .. } = &mut *event_loop.borrow_mut();
                let bytes = pace.next_step(front.env.config());
                let took = replica.step_snapshot(front, &pieces, room.ok(), bytes);
                replica.begin_freeing(); // the values that were kept for this step
                stepped.notify_one();
                if replica.proposals().has_waiting() {
                    front.env.request_flush(); // they may have waited for this step
                }
                let Some(took) = took else { break };
                // During a shutdown no client needs the pause.
                let strain = if front.lifecycle.is_closing() {
                    1.0
                } else {
                    replica.snapshot_strain(front.env.config())
                };
                (pace.pause(took, strain), replica.machine().frozen_bytes())
            };
            match pause {
                None => continue,
                Some(Duration::ZERO) => yield_now().await,
                Some(pause) => sleep(pause).await,
            }
            let event_loop = event_loop.borrow();
            pace.note_kept(
                event_loop.config(),
                event_loop.machine().frozen_bytes().saturating_sub(kept),
            );
        }
        event_loop.borrow_mut().replica.end_snapshot_copies();
    }
}

/// Waits until all receivers of a copy of the snapshot can take its next bytes.
async fn wait_for_receivers(event_loop: &SharedEventLoop) {
    loop {
        let Some(full) = event_loop.borrow().replica.snapshots().full_receiver() else { return };
        let began = event_loop.borrow().front.env.now();
        drop(timeout(RECEIVER_CHECK_EVERY, full.reserve()).await);
        let EventLoop { front, replica, .. } = &mut *event_loop.borrow_mut();
        replica.note_snapshot_delay(front, front.env.now().saturating_sub(began));
    }
}

/// Frees the deleted values that an iteration has left.
async fn free_deleted(event_loop: SharedEventLoop) {
    let has_garbage = event_loop.borrow().replica.has_garbage();
    loop {
        has_garbage.notified().await;
        while !event_loop.borrow_mut().replica.free_step() {
            sleep(FREE_PAUSE).await;
        }
    }
}
