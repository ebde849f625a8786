//! Chooses the pauses between the steps of background jobs. They run at full speed while there is room,
//! and pause while clients send commands or the process is close to its CPU quota.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Sleep, sleep};

use crate::frontend::Frontend;
use crate::stats::Counter;

/// The pause for a step that may have delayed a command, as a multiple of its duration. A busy event loop
/// thus spends at most a quarter of its time on jobs that are not urgent.
const PAUSE_FACTOR: u32 = 3;
/// Shorter pauses are added up, because a timer can be late by a millisecond.
const PAUSE_MIN: Duration = Duration::from_millis(2);

/// How soon a job needs its steps.
#[derive(Clone, Copy)]
pub(super) enum Pace {
    Urgent,
    /// It takes this share of the usual pause.
    Paced(f64),
    /// Computation takes no time in the simulator, so its searches pause for a fixed time.
    Fixed(Duration),
}

impl Pace {
    /// A job is urgent from a pressure of 1.
    pub(super) fn under_pressure(pressure: f64) -> Self {
        if pressure >= 1.0 { Self::Urgent } else { Self::Paced(1.0 - pressure) }
    }

    pub(super) const fn with_fixed_pause(pause: Duration) -> Self {
        if pause.is_zero() { Self::Urgent } else { Self::Fixed(pause) }
    }
}

pub(super) struct Pacer {
    pause: Option<Pin<Box<Sleep>>>,
    /// The pause for clients that has not been taken yet.
    owed: Duration,
    /// The number of commands at the last step.
    commands: u64,
}

impl Pacer {
    pub(super) const fn new() -> Self {
        Self { pause: None, owed: Duration::ZERO, commands: 0 }
    }

    /// Returns whether a job may take a step now. Otherwise `context` is woken when it may.
    pub(super) fn allows(&mut self, pace: Pace, context: &mut Context<'_>) -> bool {
        self.pause.take_if(|pause| pause.as_mut().poll(context).is_ready());
        matches!(pace, Pace::Urgent) || self.pause.is_none()
    }

    /// `weight` is the CPU time that the step causes on all threads, as a multiple of the usual.
    pub(super) fn record_step(
        &mut self,
        front: &Frontend,
        pace: Pace,
        took: Duration,
        weight: u32,
    ) {
        let share = match pace {
            Pace::Urgent => return,
            Pace::Fixed(pause) => return self.pause = Some(Box::pin(sleep(pause))),
            Pace::Paced(share) => share,
        };
        let commands = front.stats.counters.get(Counter::CommandsReceived);
        if std::mem::replace(&mut self.commands, commands) != commands {
            self.owed += took * PAUSE_FACTOR;
        }
        let pause = front.env.process().pause_for_cpu_quota(weight).max(self.owed);
        if pause >= PAUSE_MIN {
            (self.pause, self.owed) = (Some(Box::pin(sleep(pause.mul_f64(share)))), Duration::ZERO);
        }
    }
}
