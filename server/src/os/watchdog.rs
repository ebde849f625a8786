//! A thread that monitors the event loop. It logs entries that take a long time to apply. After
//! SIGTERM or SIGINT, it terminates the process if the event loop is too busy applying entries to
//! shut down. This loses no data, because every acknowledged write is in the log. A node without
//! persistence has no log, so it waits for its final save, except after SHUTDOWN NOSAVE.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{MissedTickBehavior, interval};

use crate::apply_tracker::{ApplyPosition, ApplyRecord};
use crate::ports::StopCause;

/// The watchdog counts its own ticks instead of reading a clock, so that it ignores time during
/// which the whole process was paused.
const TICK: Duration = Duration::from_secs(1);
/// The running request is marked at each tick once its entry has run for this long.
const MARK_TICKS: u64 = 2;
/// An entry is logged once it has run for `SLOW_TICKS`, and then every `REPEAT_TICKS`.
const SLOW_TICKS: u64 = 3;
const REPEAT_TICKS: u64 = 60;
/// The number of ticks between a signal and the watchdog terminating the process.
/// `EXIT_TICKS_IF_SLOW` applies if the entry being applied is slow, and `EXIT_TICKS` applies to any
/// other entry. Both are shorter than the ten seconds that `docker stop` waits before it kills the
/// process.
const EXIT_TICKS_IF_SLOW: u64 = 2;
const EXIT_TICKS: u64 = 8;

static HAS_RECEIVED_SIGNAL: AtomicBool = AtomicBool::new(false);
static STOP_CAUSE: Mutex<Option<StopCause>> = Mutex::new(None);

/// Returns why the process is stopping, if it is.
pub(super) fn stop_cause() -> Option<StopCause> {
    *STOP_CAUSE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Records a request to stop. The first one counts, but SHUTDOWN NOSAVE replaces a signal.
pub(super) fn record_stop_cause(cause: StopCause) {
    let mut recorded = STOP_CAUSE.lock().unwrap_or_else(PoisonError::into_inner);
    if recorded.is_none() || cause == StopCause::ShutdownNosave {
        *recorded = Some(cause);
    }
}

/// Whether the watchdog has received SIGTERM or SIGINT.
pub(super) fn has_received_signal() -> bool {
    HAS_RECEIVED_SIGNAL.load(Ordering::Relaxed)
}

struct StopSignals([Signal; 2]);

impl StopSignals {
    fn listen() -> io::Result<Self> {
        Ok(Self([signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?]))
    }

    async fn receive(&mut self) {
        let [terminate, interrupt] = &mut self.0;
        let cause = tokio::select! {
            biased; // both signals stop the node
            _ = terminate.recv() => StopCause::Terminate,
            _ = interrupt.recv() => StopCause::Interrupt,
        };
        record_stop_cause(cause);
    }
}

/// Starts the watchdog for the node whose data directory is `dir`. Resolves when SIGTERM or SIGINT
/// arrives.
pub async fn stop_signal(dir: PathBuf, is_durable: bool, record: &'static ApplyRecord) {
    // Like Redis, ignore SIGHUP. The handler stays installed after its listener is dropped.
    drop(signal(SignalKind::hangup()));
    // Create both listeners together, because a signal that only the watchdog received would not
    // stop the node.
    let (Ok(mut signals), Ok(watched)) = (StopSignals::listen(), StopSignals::listen()) else {
        return std::future::pending().await;
    };
    if let Err(error) = super::thread::spawn_with(
        "steadfast-watch",
        tokio::runtime::Builder::enable_all,
        move || watch(watched, dir, is_durable, record),
    ) {
        tracing::warn!("{error} The node runs without reporting slow log entries.");
    }
    signals.receive().await;
    tracing::info!("shutdown requested: finishing requests in progress");
}

async fn watch(
    mut signals: StopSignals,
    dir: PathBuf,
    is_durable: bool,
    record: &'static ApplyRecord,
) {
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut entry, mut ticks_since_signal) = (EntryTimer::default(), None);
    loop {
        tokio::select! {
            biased; // a due tick is still handled in the next iteration
            () = signals.receive(), if ticks_since_signal.is_none() => {
                HAS_RECEIVED_SIGNAL.store(true, Ordering::Relaxed);
                ticks_since_signal = Some(0);
                continue;
            }
            _ = ticks.tick() => {}
        }
        let position = record.position();
        entry.tick(position.as_ref(), &dir);
        if entry.ticks >= MARK_TICKS {
            record.mark();
        }
        ticks_since_signal = ticks_since_signal.map(|ticks| ticks + 1);
        let exit_ticks = if entry.is_slow() { EXIT_TICKS_IF_SLOW } else { EXIT_TICKS };
        let may_exit = is_durable || stop_cause() == Some(StopCause::ShutdownNosave);
        if let Some(position) =
            position.filter(|_| may_exit && ticks_since_signal >= Some(exit_ticks))
        {
            tracing::error!(
                "asked to stop while applying {position}: exiting without waiting for it. {}",
                if is_durable { "No acknowledged write is lost." } else { "Nothing is saved." }
            );
            super::logging::flush();
            std::process::exit(1);
        }
        if ticks_since_signal == Some(EXIT_TICKS) {
            tracing::warn!(
                "still shutting down after {EXIT_TICKS} seconds: the node is waiting for a request, for \
                 its disk, or for other nodes to commit its last writes. If it does not exit, check \
                 the disk"
            );
        }
    }
}

/// Counts the ticks for which the event loop has been applying the same entry.
#[derive(Default)]
struct EntryTimer {
    index: Option<u64>,
    ticks: u64,
}

impl EntryTimer {
    const fn is_slow(&self) -> bool {
        self.ticks >= SLOW_TICKS
    }

    fn tick(&mut self, position: Option<&ApplyPosition>, dir: &Path) {
        let Some(position) = position.filter(|position| Some(position.index) == self.index) else {
            if let Some(index) = self.index.filter(|_| self.is_slow()) {
                tracing::warn!(
                    "log entry {index} was applied after about {} seconds: do not skip it",
                    self.ticks
                );
            }
            *self = Self { index: position.map(|position| position.index), ticks: 0 };
            return;
        };
        self.ticks += 1;
        if self.ticks % REPEAT_TICKS == SLOW_TICKS {
            tracing::warn!(
                "still applying {position} after {} seconds. This node runs no other command \
                 until the entry is applied. Wait if you can. If it never finishes, restart each \
                 node twice, each time after this message: the request is then cancelled, unless \
                 a client may have seen its result. As a last resort, {}",
                self.ticks,
                position.how_to_skip(dir)
            );
        }
    }
}
