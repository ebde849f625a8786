//! The time that the samples of lookups and evictions cover, and the session of `HOTKEYS START`.

use std::time::Duration;

use steadfast_core::machine::key_activity::KeyActivity;

use super::Replica;
use crate::frontend::Frontend;

/// The samples cover the current period and the previous one.
const PERIOD: Duration = Duration::from_mins(5);

/// Samples, and the times on the monotonic clock between which they were taken.
#[derive(Clone, Debug)]
pub(crate) struct TimedActivity {
    pub(crate) activity: KeyActivity,
    pub(crate) since: Duration,
    pub(crate) until: Duration,
}

/// The options and the result of `HOTKEYS START`. Sampling goes on after it has stopped.
#[derive(Debug, Default)]
pub(crate) struct HotKeysSession {
    pub(crate) count: Option<usize>,
    pub(crate) stop_at: Option<Duration>,
    pub(crate) stopped: Option<TimedActivity>,
}

#[derive(Debug, Default)]
pub(crate) struct ActivityWindow {
    since: Duration,
    period_began: Duration,
    /// Counts the restarts, after which the numbers of the events may begin again.
    pub(crate) restarts: u64,
    pub(crate) session: HotKeysSession,
}

impl Replica {
    /// Begins a new period, or stops the session, if that is due.
    pub(crate) fn advance_key_activity(&mut self, front: &Frontend) {
        let (now, window) = (front.env.now(), &mut self.activity_window);
        if !self.machine.samples_key_activity() || !front.lifecycle.has_started() {
            return self.restart_key_activity(now);
        }
        if now >= window.period_began + PERIOD {
            window.since = std::mem::replace(&mut window.period_began, now);
            self.machine.begin_key_activity_period();
        }
        if window.session.stop_at.take_if(|at| *at <= now).is_some() {
            self.activity_window.session.stopped = Some(self.key_activity(now));
        }
    }

    pub(crate) fn restart_key_activity(&mut self, now: Duration) {
        self.machine.restart_key_activity();
        let window = &mut self.activity_window;
        (window.since, window.period_began, window.restarts) = (now, now, window.restarts + 1);
    }

    pub(crate) fn key_activity(&self, now: Duration) -> TimedActivity {
        TimedActivity {
            activity: self.machine.key_activity(),
            since: self.activity_window.since,
            until: now,
        }
    }
}
