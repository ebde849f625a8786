//! Primitives that all other modules may use: seeded random numbers, heap accounting, the panic
//! hook, fault counters and violations.

pub mod fault_counts;
pub mod heap;
pub mod panics;
pub mod rng;

/// A guarantee that was violated in a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The name of the checker that found it.
    pub check: &'static str,
    /// A human-readable description.
    pub text: String,
}

impl Violation {
    /// Creates a violation found by the checker named `check`.
    pub fn new(check: &'static str, text: impl Into<String>) -> Self {
        Self { check, text: text.into() }
    }
}
