//! Primitives that every other folder may use: seeded random numbers, heap accounting, the panic hook, fault counters and violations.

pub mod draw;
pub mod fault_counts;
pub mod heap;
pub mod panics;

/// A guarantee that a run has broken.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The name of the checker that found it.
    pub check: &'static str,
    /// A description for people.
    pub text: String,
}

impl Violation {
    /// A violation that the checker named `check` has found.
    pub fn new(check: &'static str, text: impl Into<String>) -> Self {
        Self { check, text: text.into() }
    }
}
