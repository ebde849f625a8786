//! The task that decides when work happens. Connections only run commands; all that follows from them
//! happens in a turn.
//!
//! A turn begins for an event of the Raft driver, for `Env::wake`, for a background job that can
//! continue, or for the timer. Its phases run in this order:
//!
//! 1. **Apply** the driver's events, which puts the replies to writes into their connections.
//! 2. **Answer** the requests that have waited for those events or for the timer.
//! 3. **Upkeep**, with one call for each feature.
//! 4. **Propose** the requests that are waiting, if the rule in `batch.rs` lets them leave.
//!
//! One step of one background job follows (`jobs.rs`). Unless an event or the timer has begun it, a
//! turn has only the last phase. That is the case for a new write.

use std::future::poll_fn;
use std::task::{Context, Poll};

use steadfast_replication::api::DriverEvent;
use tokio::sync::mpsc;
use tokio::task::yield_now;

use super::apply::DriverEvents;
use super::batch::{Batch, Departure};
use super::jobs::Jobs;
use super::timer::Timer;
use super::{EventLoop, SharedEventLoop};
use crate::lifecycle::FatalError;

/// Runs turns for as long as the node runs.
pub(crate) async fn run(event_loop: SharedEventLoop, events: mpsc::Receiver<DriverEvent>) {
    let mut turn = Turn {
        events: DriverEvents::new(events),
        timer: Timer::new(),
        batch: Batch::default(),
        jobs: Jobs::new(),
    };
    loop {
        poll_fn(|context| turn.poll(&mut event_loop.borrow_mut(), context)).await;
        yield_to_connections().await;
    }
}

/// Lets the sockets be polled, and the connections run that have become ready.
pub(crate) async fn yield_to_connections() {
    yield_now().await;
    // A task that has yielded is queued before the poll (`os/runtime.rs`), so it must queue once more.
    let mut is_queued = false;
    poll_fn(|context| {
        if std::mem::replace(&mut is_queued, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

struct Turn {
    events: DriverEvents,
    timer: Timer,
    batch: Batch,
    jobs: Jobs,
}

impl Turn {
    /// Runs one turn. Returns `Ready` if work remains for the next one.
    fn poll(&mut self, node: &mut EventLoop, context: &mut Context<'_>) -> Poll<()> {
        let is_woken = node.front.env.take_wake(None);
        let is_tick = self.timer.poll_tick(context);

        let applied = self.events.apply(node, &mut self.jobs, context);
        if applied.has_events || is_tick {
            node.answer(is_tick);
            node.upkeep(applied.has_events, is_tick);
        }
        let departure = node.propose(&mut self.batch, applied.has_events);
        // A job must not delay a batch that only waits for the sockets.
        let has_more = departure == Departure::AfterPoll || self.jobs.step(node, context);

        if is_tick {
            self.timer.restart(node.is_idle(), context);
        } else if is_woken || applied.has_events {
            self.timer.end_idling(context);
        }
        node.is_timer_idle = self.timer.is_idle();
        let is_woken = node.front.env.take_wake(Some(context.waker()));
        if has_more || applied.has_more || is_woken { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl EventLoop {
    /// Phase 2.
    pub(super) fn answer(&mut self, is_tick: bool) {
        for transaction in self.replica.take_transactions() {
            self.finish_exec(transaction);
        }
        if is_tick {
            self.end_overdue_waits();
        }
        self.poll_deferred_commands(is_tick);
        self.run_ready_reads();
        self.run_reached_reads();
        self.replica.take_ticked_reads().for_each(|to| self.run_reads(&to.client));
    }

    /// Phase 3.
    fn upkeep(&mut self, has_events: bool, is_tick: bool) {
        self.advance_startup(has_events);
        self.update_shard();
        self.update_memory(is_tick);
        self.replica.advance_log_time(&self.front.env, is_tick);
        if is_tick {
            self.check_clients();
            self.advance_saves();
            self.update_status();
        }
        self.advance_shutdown();
    }

    /// Phase 4. Returns the rule's decision for the batch.
    fn propose(&mut self, batch: &mut Batch, has_replies: bool) -> Departure {
        if self.front.lifecycle.is_stopping() {
            self.advance_shutdown(); // it waits for connections to end
        }
        self.clean_up_clients();
        self.check_passive();
        self.replica.send_control_requests(self.front.env.config());
        self.replica.begin_read_round();
        let facts = self.batch_facts(has_replies);
        let departure = batch.departure(&facts, || self.front.env.now());
        if departure == Departure::Now {
            self.send_batch();
            batch.restart(&facts, self.replica.proposals().waiting_bytes());
        }
        if departure != Departure::AfterPoll {
            self.buffers.end_hold();
        }
        // What this turn has queued so far has left, or waits for an event or for `departure`.
        self.front.env.take_wake(None);
        self.resume_connections();
        if self.replica.is_driver_overloaded() {
            self.stop(Err(FatalError::ReplicationOverloaded));
        }
        departure
    }

    /// Sends the requests of the node itself, and as many of its clients' as the limits allow. The others
    /// stay until an applied entry or a background step has made room.
    fn send_batch(&mut self) {
        let Self { front, replica, evictor, .. } = self;
        if replica.may_send_proposals(front) {
            replica.report_pops(front, replica.proposals().has_waiting());
            replica.update_room(front);
            if !replica.writes_await_background_work(front.env.config())
                && !evictor.evict_if_needed(replica, front)
            {
                replica.number_waiting_requests(&front.env);
            }
        }
        replica.send_numbered();
    }
}
