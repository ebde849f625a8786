//! Shows the steps of a replay, with one progress bar for each.

use std::cell::RefCell;

use steadfast_ops::history::{self, Step};

use crate::progress::{Progress, Unit};

/// The progress bar of the current step.
#[derive(Default)]
pub(crate) struct StepDisplay(RefCell<Option<(history::Progress, Progress)>>);

impl StepDisplay {
    /// Updates the bar, or starts a new one if another step has begun.
    pub(crate) fn show(&self, now: history::Progress) {
        let mut current = self.0.borrow_mut();
        current.take_if(|(first, _)| (first.step, first.total) != (now.step, now.total));
        let (_, bar) = current.get_or_insert_with(|| {
            let (label, unit) = match now.step {
                Step::Reading => ("reading the log", Unit::Items("entries")),
                Step::Verifying => ("verifying the snapshots", Unit::Bytes),
                Step::Loading => ("loading a snapshot", Unit::Bytes),
                Step::Replaying => ("replaying the log", Unit::Items("entries")),
            };
            (now, Progress::start(label, unit, Some(now.total).filter(|total| *total > 0)))
        });
        bar.set_done(now.done);
    }

    /// Hides the bar while `print` runs.
    pub(crate) fn suspend<T>(&self, print: impl FnOnce() -> T) -> T {
        match &*self.0.borrow() {
            Some((_, bar)) => bar.suspend(print),
            None => print(),
        }
    }
}
