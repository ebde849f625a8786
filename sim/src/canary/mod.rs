//! Canaries are injected bugs that prove that the checkers work.
//!
//! `canary run` enables each bug in turn. It fails if none of the expected checkers detects a bug
//! within the bug's seed budget.

use steadfast_core::base::canary;

use crate::plan::InjectedBug;
use crate::scenario::BASIC;

mod checkers;
mod client_cache;
mod clients;
mod clocks;
mod deliveries;
mod departures;
mod disk;
mod failover;
mod fair_locks;
mod feeds;
mod fields;
mod first_seeds;
mod history;
mod list;
mod lost_disk;
mod memory;
mod messages;
mod moves;
mod once;
mod poison;
mod queues;
mod reliable_queues;
mod search;
mod settings;
mod shard;
mod snapshots;
mod streams;
mod unavailable;

pub use checkers::{CHECKERS, CheckerSpec};
pub use list::ALL;

/// An injected bug and the conditions under which it must be detected.
#[derive(Debug, Clone, Copy)]
pub struct CanarySpec {
    /// The name on the command line.
    pub name: &'static str,
    /// The bug to inject.
    pub bug: InjectedBug,
    /// A human-readable description.
    pub description: &'static str,
    /// The expected checkers. At least one of them must detect the bug.
    pub found_by: &'static [&'static str],
    /// The number of seeds within which the bug must be detected.
    pub budget: u64,
    /// If set, a detection counts only if no other checker reports a violation in the same run.
    /// This proves that the listed checker is not redundant.
    pub alone: bool,
    /// The scenario to run: `basic`, or one designed for this bug.
    pub scenario: &'static str,
}

/// The default number of seeds within which a bug must be detected.
const DEFAULT_BUDGET: u64 = 200;
/// The checker name that is reported when two runs of the same plan differ (`tool/diff.rs`).
pub const DETERMINISM: &str = "determinism";
/// The checker name that is reported when a sweep has insufficient coverage (`tool/run.rs`).
pub const COVERAGE: &str = "coverage";

impl CanarySpec {
    const fn new(
        name: &'static str,
        bug: InjectedBug,
        description: &'static str,
        found_by: &'static [&'static str],
    ) -> Self {
        Self {
            name,
            bug,
            description,
            found_by,
            budget: DEFAULT_BUDGET,
            alone: false,
            scenario: BASIC,
        }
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

/// Returns the injected bug with this name.
pub fn named(name: &str) -> Option<&'static CanarySpec> {
    ALL.iter().find(|entry| entry.name == name)
}

/// Returns whether this build includes the bugs that are injected into the server's code.
pub const fn are_compiled_in() -> bool {
    canary::ENABLED
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_unique_and_valid() {
        for (at, entry) in ALL.iter().enumerate() {
            assert!(!entry.found_by.is_empty() && entry.budget > 0, "{}", entry.name);
            assert!(crate::scenario::find(entry.scenario).is_some(), "{}", entry.name);
            for check in entry.found_by {
                let is_known = CHECKERS.iter().any(|checker| checker.check == *check);
                assert!(is_known, "{}: unknown checker {check}", entry.name);
            }
            for other in ALL.iter().skip(at + 1) {
                assert!(entry.name != other.name && entry.bug != other.bug, "{}", entry.name);
            }
        }
    }
}
