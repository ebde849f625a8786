//! The background tasks of the event loop. Each task borrows the event loop for a short step, and
//! then lets the connections run.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use steadfast_replication::api::DriverEvent;
use tokio::sync::{Notify, mpsc};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{sleep, timeout};

use super::{EventLoop, SharedEventLoop, group_commit, searches, timers};
use crate::frontend::Frontend;
use crate::lifecycle::FatalError;
use crate::replica::Replica;
use crate::replica::snapshot::SnapshotPacer;

/// An iteration stops taking events from the Raft driver after this long. Many events can
/// accumulate during a restore.
const ITERATION_MAX: Duration = Duration::from_millis(1);
/// The pause between steps when freeing deleted values. At this pace, about 200 MB are freed per
/// second.
const FREE_PAUSE: Duration = Duration::from_millis(1);
/// How often a snapshot that is blocked on a slow receiver checks whether it should stop waiting.
const RECEIVER_CHECK_EVERY: Duration = Duration::from_millis(20);

/// Starts all background tasks. `events` come from the Raft driver.
pub(crate) fn spawn(
    tasks: &mut JoinSet<()>,
    event_loop: &SharedEventLoop,
    events: mpsc::Receiver<DriverEvent>,
) {
    // Notified after each step of the work that writes may have to wait for.
    let stepped = Rc::new(Notify::new());
    tasks.spawn_local(receive(Rc::clone(event_loop), events, Rc::clone(&stepped)));
    tasks.spawn_local(group_commit::flush(Rc::clone(event_loop)));
    tasks.spawn_local(timers::run(Rc::clone(event_loop)));
    tasks.spawn_local(save_snapshots(Rc::clone(event_loop), Rc::clone(&stepped)));
    tasks.spawn_local(free_and_defragment(Rc::clone(event_loop), stepped));
    tasks.spawn_local(continue_searches(Rc::clone(event_loop)));
}

/// Handles the Raft driver's events. All events that have arrived are handled in one iteration, up
/// to `ITERATION_MAX`.
async fn receive(
    event_loop: SharedEventLoop,
    mut events: mpsc::Receiver<DriverEvent>,
    stepped: Rc<Notify>,
) {
    while let Some(first) = events.recv().await {
        let until = event_loop.borrow().front.env.now() + ITERATION_MAX;
        let mut is_long = false;
        let mut next = Some(first);
        while let Some(event) = next {
            if let DriverEvent::Restore { index, chunks } = event {
                // replies to earlier entries must not wait for the whole restore
                event_loop.borrow_mut().settle();
                restore(&event_loop, index, chunks).await;
            } else {
                if matches!(event, DriverEvent::Apply { .. }) && writes_must_wait(&event_loop) {
                    event_loop.borrow_mut().settle();
                    while writes_must_wait(&event_loop) {
                        stepped.notified().await;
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
    // a no-op if the driver has already reported why it ended
    event_loop.borrow_mut().stop(Err(FatalError::ReplicationGone));
}

fn writes_must_wait(event_loop: &SharedEventLoop) -> bool {
    let event_loop = event_loop.borrow();
    event_loop.replica.writes_await_background_work(event_loop.config())
}

/// Reads a snapshot as its chunks arrive, and replaces the state with it.
async fn restore(event_loop: &SharedEventLoop, index: u64, mut chunks: mpsc::Receiver<Bytes>) {
    {
        let EventLoop { front, replica, .. } = &mut *event_loop.borrow_mut();
        replica.begin_restore(front.env.config(), index);
    }
    while event_loop.borrow_mut().replica.free_old_state_step() {
        yield_now().await;
    }
    while let Some(mut chunk) = chunks.recv().await {
        while !chunk.is_empty() {
            {
                let EventLoop { front, replica, .. } = &mut *event_loop.borrow_mut();
                if !replica.step_restore(front, &mut chunk) {
                    return;
                }
            }
            yield_now().await;
        }
    }
    event_loop.borrow_mut().end_restore();
}

/// Encodes each snapshot when it begins. Notifies `stepped` after each step.
async fn save_snapshots(event_loop: SharedEventLoop, stepped: Rc<Notify>) {
    let started = event_loop.borrow().replica.snapshots().started_notify();
    loop {
        started.notified().await;
        let mut pacer = SnapshotPacer::default();
        while event_loop.borrow().replica.snapshots().is_encoding() {
            wait_for_receivers(&event_loop).await;
            let pause = {
                let EventLoop { front, replica, .. } = &mut *event_loop.borrow_mut();
                let took = replica.step_snapshot(front, pacer.next_step(front.env.config()));
                replica.begin_freeing(); // frees the values that were retained for this step
                resume_writes(front, replica, &stepped);
                let Some(took) = took else { break };
                pacer.begin_pause(front, replica, took)
            };
            match pause {
                None => continue,
                Some(Duration::ZERO) => yield_now().await,
                Some(pause) => sleep(pause).await,
            }
            let EventLoop { front, replica, .. } = &*event_loop.borrow();
            pacer.end_pause(front.env.config(), replica);
        }
        event_loop.borrow_mut().replica.end_snapshot_copies();
    }
}

/// Lets the writes that have waited for a background step check whether they may continue.
fn resume_writes(front: &Frontend, replica: &Replica, stepped: &Notify) {
    stepped.notify_one();
    if replica.proposals().has_waiting() {
        front.env.request_flush();
    }
}

/// Waits until every receiver of the snapshot can accept more data.
async fn wait_for_receivers(event_loop: &SharedEventLoop) {
    loop {
        let Some(full) = event_loop.borrow().replica.snapshots().full_receiver() else { break };
        let began = event_loop.borrow().front.env.now();
        drop(timeout(RECEIVER_CHECK_EVERY, full.reserve()).await);
        let EventLoop { front, replica, .. } = &mut *event_loop.borrow_mut();
        replica.record_snapshot_delay(front, front.env.now().saturating_sub(began));
    }
    let Some(log) = event_loop.borrow().replica.snapshots().log_output().cloned() else { return };
    drop(log.reserve().await); // only this task sends, so the capacity stays free
}

/// Frees the deleted values that an iteration left in the free queue, and continues its
/// defragmentation.
async fn free_and_defragment(event_loop: SharedEventLoop, stepped: Rc<Notify>) {
    let has_garbage = event_loop.borrow().replica.garbage_notify();
    loop {
        has_garbage.notified().await;
        loop {
            if event_loop.borrow_mut().replica.defragment_step() {
                resume_writes(&event_loop.borrow().front, &event_loop.borrow().replica, &stepped);
                yield_now().await;
            } else if event_loop.borrow_mut().replica.free_step() {
                break;
            } else {
                sleep(FREE_PAUSE).await;
            }
        }
    }
}

/// Runs the steps of long searches between other work.
async fn continue_searches(event_loop: SharedEventLoop) {
    let added = event_loop.borrow().searches.added();
    let now = || event_loop.borrow().front.env.now();
    loop {
        added.notified().await;
        while !event_loop.borrow().searches.is_empty() {
            let (paused_at, pause) = (now(), event_loop.borrow().config().search_pause);
            if pause.is_zero() {
                yield_now().await;
            } else {
                sleep(pause).await;
            }
            let others =
                if pause.is_zero() { now().saturating_sub(paused_at) } else { Duration::ZERO };
            let until = now() + searches::TURN_MAX.min(others / 2);
            while event_loop.borrow_mut().search_runner().continue_next() {
                event_loop.borrow_mut().run_ready_reads();
                if now() >= until {
                    break;
                }
            }
        }
    }
}
