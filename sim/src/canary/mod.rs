//! The planted bugs, each with the checks that must find it and the seeds they may take. `canary run` switches one on after the
//! other; one that is not found fails the run: then a check has lost its teeth.

use steadfast_core::base::canary;

use crate::plan::Planted;

mod begin;
mod checkers;
mod client_cache;
mod clients;
mod clocks;
mod disk;
mod fields;
mod list;
mod memory;
mod messages;
mod queues;
mod settings;
mod snapshots;
mod streams;

pub use checkers::{JUDGES, Judge};
pub use list::ALL;

/// What is known of a planted bug.
#[derive(Debug, Clone, Copy)]
pub struct Entry {
    /// Its name on the command line.
    pub name: &'static str,
    /// The bug.
    pub planted: Planted,
    /// What is wrong, for people.
    pub story: &'static str,
    /// Checks of which one must find it.
    pub found_by: &'static [&'static str],
    /// Seeds within which one of them must.
    pub budget: u64,
    /// It is there to show that one of these checks is needed: only a run counts in which no other finds anything.
    pub alone: bool,
    /// Where it shows: plain seeds, or a scenario that is made for it.
    pub scenario: &'static str,
}

/// Seeds within which a planted bug must be found, if its entry says nothing else.
const BUDGET: u64 = 200;
/// What stands among the checks for two runs of one plan that differ (`tool/diff.rs`).
pub const TWINS: &str = "twins";
/// What stands among the checks for a sweep that proves too little (`tool/run.rs`).
pub const COVERAGE: &str = "coverage";
/// Where plain seeds are enough.
pub const SWARM: &str = "swarm";

impl Entry {
    const fn new(
        name: &'static str,
        planted: Planted,
        story: &'static str,
        found_by: &'static [&'static str],
    ) -> Self {
        Self { name, planted, story, found_by, budget: BUDGET, alone: false, scenario: SWARM }
    }

    const fn within(self, budget: u64) -> Self {
        Self { budget, ..self }
    }

    const fn alone(self) -> Self {
        Self { alone: true, ..self }
    }

    const fn found_in(self, scenario: &'static str, budget: u64) -> Self {
        Self { budget, scenario, ..self }
    }
}

/// The one of that name.
pub fn named(name: &str) -> Option<&'static Entry> {
    ALL.iter().find(|entry| entry.name == name)
}

/// Whether this build holds the bugs inside the product.
pub const fn are_possible() -> bool {
    canary::POSSIBLE
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each has a name of its own, a check that must find it and seeds to be found in; each inside the product is listed once.
    #[test]
    fn the_list_is_sound() {
        for (at, entry) in ALL.iter().enumerate() {
            assert!(!entry.found_by.is_empty() && entry.budget > 0, "{}", entry.name);
            assert!(crate::scenario::named(entry.scenario).is_some(), "{}", entry.name);
            for check in entry.found_by {
                let is_known = JUDGES.iter().any(|judge| judge.check == *check);
                assert!(is_known, "{}: no check is called {check}", entry.name);
            }
            for other in ALL.iter().skip(at + 1) {
                assert!(
                    entry.name != other.name && entry.planted != other.planted,
                    "{}",
                    entry.name
                );
            }
        }
    }
}
