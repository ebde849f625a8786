//! The sources of the driver's inputs, and the order in which they are polled.

use std::pin::Pin;
use std::task::{Context, Waker};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Interval, MissedTickBehavior, Sleep, interval, sleep};

use crate::api::DriverRequest;
use crate::ports::Clock;
use crate::storage::LogEvent;
use crate::transport::PeerEvent;

/// The channels and the timer that feed the driver.
pub(super) struct InputSources<'a> {
    log_done: mpsc::Receiver<LogEvent>,
    requests: &'a mut mpsc::Receiver<DriverRequest>,
    peer_events: mpsc::Receiver<PeerEvent>,
    ticker: Interval,
    /// The time that the node has asked for, on its own clock, and the timer for it.
    flush_at: Option<Duration>,
    flush_timer: Pin<Box<Option<Sleep>>>,
    /// Keeps the channel open for a node without peers.
    _events: mpsc::Sender<PeerEvent>,
}

#[allow(clippy::large_enum_variant)] // only one value exists at a time, on the stack
pub(super) enum DriverInput {
    Log(Option<LogEvent>),
    Request(Option<DriverRequest>),
    Peer(PeerEvent),
    Tick,
    FlushDue,
}

impl<'a> InputSources<'a> {
    /// Starts the timer. `events` is a sender for `peer_events`.
    pub(super) fn new(
        log_done: mpsc::Receiver<LogEvent>,
        requests: &'a mut mpsc::Receiver<DriverRequest>,
        peer_events: mpsc::Receiver<PeerEvent>,
        events: mpsc::Sender<PeerEvent>,
        tick: Duration,
    ) -> Self {
        let mut ticker = interval(tick);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (flush_at, flush_timer) = (None, Box::pin(None));
        Self { log_done, requests, peer_events, ticker, flush_at, flush_timer, _events: events }
    }

    /// Makes [`Self::next`] return by the time `at` of `clock`.
    pub(super) fn set_flush_time(&mut self, at: Option<Duration>, clock: &dyn Clock) {
        if std::mem::replace(&mut self.flush_at, at) != at {
            // A timer that is only reset would still wake the thread at its old time.
            self.flush_timer.set(at.map(|at| sleep(at.saturating_sub(clock.monotonic()))));
        }
    }

    pub(super) async fn next(&mut self) -> DriverInput {
        tokio::select! {
            // the log writer first, because it unblocks replies; ticks last, see `tick_is_due`
            biased;
            done = self.log_done.recv() => DriverInput::Log(done),
            message = self.requests.recv() => DriverInput::Request(message),
            Some(event) = self.peer_events.recv() => DriverInput::Peer(event),
            _ = self.ticker.tick() => DriverInput::Tick,
            Some(()) = async { self.flush_timer.as_mut().as_pin_mut()?.await; Some(()) } => {
                self.flush_timer.set(None);
                self.flush_at = None; // the node's clock may be slower, and it then asks again
                DriverInput::FlushDue
            }
        }
    }

    /// Polls the ticker without waiting. Under load, `next` always finds another input ready first,
    /// and without ticks the node would send no heartbeats or retries. Call this after draining the
    /// queues, so that a node that has stalled handles its leader's messages before it advances its
    /// election timer.
    pub(super) fn tick_is_due(&mut self) -> bool {
        // `next` registers the real waker before it sleeps
        let mut context = Context::from_waker(Waker::noop());
        self.ticker.poll_tick(&mut context).is_ready()
    }

    pub(super) fn try_next(&mut self) -> Option<DriverInput> {
        if let Ok(done) = self.log_done.try_recv() {
            return Some(DriverInput::Log(Some(done)));
        }
        if let Ok(message) = self.requests.try_recv() {
            return Some(DriverInput::Request(Some(message)));
        }
        self.peer_events.try_recv().ok().map(DriverInput::Peer)
    }
}
