//! The background jobs. They take turns, and each turn of the event loop runs at most one short step.
//!
//! An urgent job, such as one that holds up writes or a restart, continues as soon as the connections have
//! run. The others share the pauses of one [`Pacer`].

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;

use super::EventLoop;
use super::pacer::{Pace, Pacer};
use super::searches::TURN_MAX;

#[derive(Clone, Copy)]
enum Job {
    Restore,
    Snapshot,
    Defragment,
    Free,
    Search,
    TrimTracking,
}

const JOBS: [Job; 6] =
    [Job::Restore, Job::Snapshot, Job::Defragment, Job::Free, Job::Search, Job::TrimTracking];

/// The result of [`Jobs::take_finished_restore`].
pub(super) enum RestoreProgress {
    None,
    Running,
    /// All chunks have been decoded.
    Read,
}

/// A snapshot that is being read.
struct Restore {
    chunks: mpsc::Receiver<Bytes>,
    /// The rest of the current chunk, or `None` after the last one.
    chunk: Option<Bytes>,
}

pub(super) struct Jobs {
    /// The position in [`JOBS`] of the job whose turn is next.
    next: usize,
    pacer: Pacer,
    restore: Option<Restore>,
    /// Resolves when the channel that holds up the snapshot has room.
    snapshot_room: Option<Pin<Box<dyn Future<Output = ()>>>>,
    /// When the searches last ran, if some are left.
    searched_at: Option<Duration>,
}

impl Jobs {
    pub(super) fn new() -> Self {
        Self { next: 0, pacer: Pacer::new(), restore: None, snapshot_room: None, searched_at: None }
    }

    pub(super) fn begin_restore(&mut self, chunks: mpsc::Receiver<Bytes>) {
        self.restore = Some(Restore { chunks, chunk: Some(Bytes::new()) });
    }

    pub(super) fn take_finished_restore(&mut self) -> RestoreProgress {
        match self.restore.take_if(|it| it.chunk.is_none()) {
            Some(_) => RestoreProgress::Read,
            None if self.restore.is_some() => RestoreProgress::Running,
            None => RestoreProgress::None,
        }
    }

    /// Runs a step of the next job that can continue. Returns false if there is none. `context` is then
    /// woken when a pause or a wait for a channel has ended.
    pub(super) fn step(&mut self, node: &mut EventLoop, context: &mut Context<'_>) -> bool {
        for at in (self.next..JOBS.len()).chain(0..self.next) {
            let Some(pace) = self.poll_job(JOBS[at], node, context) else { continue };
            if self.pacer.allows(pace, context) {
                let took = self.run(JOBS[at], node);
                let weight = node.replica.snapshots().step_weight();
                self.pacer.record_step(&node.front, pace, took, weight);
                self.next = (at + 1) % JOBS.len();
                return true;
            }
        }
        false
    }

    /// Returns the pace of a job, or `None` if it is idle or waits for a channel.
    #[inline]
    fn poll_job(
        &mut self,
        job: Job,
        node: &mut EventLoop,
        context: &mut Context<'_>,
    ) -> Option<Pace> {
        let EventLoop { front, replica, .. } = node;
        match job {
            Job::Restore => {
                let Restore { chunks, chunk } = self.restore.as_mut()?;
                if chunk.as_ref().is_some_and(Bytes::is_empty) && !replica.is_freeing_old_state() {
                    let Poll::Ready(next) = chunks.poll_recv(context) else { return None };
                    *chunk = next;
                }
                Some(Pace::Urgent)
            }
            Job::Snapshot => {
                self.snapshot_room = None; // it may hold the capacity that it has waited for
                if !replica.snapshots().is_encoding() {
                    return None;
                }
                if let Some(room) = replica.wait_for_snapshot_room(front) {
                    if self.snapshot_room.insert(room).as_mut().poll(context).is_ready() {
                        context.waker().wake_by_ref();
                    }
                    return None;
                }
                Some(Pace::under_pressure(replica.snapshot_urgency(front)))
            }
            Job::Defragment => replica.machine().is_fragmented().then_some(Pace::Urgent),
            Job::Free if replica.machine().unfreed() == 0 => None,
            Job::Free if front.clients.budget().has_waiters() => Some(Pace::Urgent),
            Job::Free => Some(Pace::under_pressure(0.0)),
            Job::Search if node.searches.is_empty() => {
                self.searched_at = None;
                None
            }
            // A client is waiting.
            Job::Search => Some(Pace::with_fixed_pause(front.env.config().search_pause)),
            Job::TrimTracking => {
                let (tracking, cx) = front.split_tracking(replica.machine());
                tracking.needs_trim(&cx).then_some(Pace::Urgent)
            }
        }
    }

    /// Runs one step, and returns the time for which the pacer makes up.
    fn run(&mut self, job: Job, node: &mut EventLoop) -> Duration {
        let EventLoop { front, replica, .. } = node;
        let began = front.env.now();
        match job {
            Job::Restore if replica.is_freeing_old_state() => replica.free_step(),
            Job::Restore => {
                let chunk = self.restore.as_mut().and_then(|it| it.chunk.as_mut());
                if chunk.is_some_and(|chunk| !replica.step_restore(front, chunk)) {
                    self.restore = None; // the driver answers with an event that stops the node
                }
            }
            Job::Snapshot => return replica.advance_snapshot(front),
            Job::Defragment => replica.defragment_step(),
            Job::Free => replica.free_step(),
            Job::Search => {
                let is_paced = !front.env.config().search_pause.is_zero();
                let since = self.searched_at.filter(|_| !is_paced).unwrap_or(began);
                let until = began + TURN_MAX.min(began.saturating_sub(since) / 2);
                while node.search_runner().continue_next() {
                    node.run_ready_reads();
                    if node.front.env.now() >= until {
                        break;
                    }
                }
                self.searched_at = Some(node.front.env.now());
            }
            Job::TrimTracking => {
                let (tracking, cx) = front.split_tracking(replica.machine());
                tracking.trim(&cx);
            }
        }
        node.front.env.now().saturating_sub(began)
    }
}
