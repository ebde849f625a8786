//! Primitives that all other modules may use: seeded random numbers, heap accounting, the panic
//! hook, fault counters, violations and the list of known problems.

pub mod fault_counts;
pub mod heap;
pub mod known_problems;
pub mod panics;
pub mod rng;

use known_problems::{KnownProblem, Situation};

/// A guarantee that was violated in a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The name of the checker that found it.
    pub check: &'static str,
    /// A human-readable description.
    pub text: String,
    /// The situations in which it occurred, if the checker can tell.
    pub situations: Vec<Situation>,
}

impl Violation {
    /// Creates a violation found by the checker named `check`.
    pub fn new(check: &'static str, text: impl Into<String>) -> Self {
        Self { check, text: text.into(), situations: Vec::new() }
    }

    /// Sets the situations in which the violation occurred.
    #[must_use]
    pub fn during(self, situations: impl IntoIterator<Item = Situation>) -> Self {
        Self { situations: situations.into_iter().collect(), ..self }
    }

    /// Returns the known problem that this violation is an instance of.
    pub fn known_problem(&self) -> Option<KnownProblem> {
        known_problems::all().find(|known| {
            known.check == self.check
                && self.situations.iter().any(|it| it.scenario() == known.scenario)
        })
    }
}
