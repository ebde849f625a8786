//! Primitives that every other folder may use: seeded random numbers, the panic hook, and fault counters.

pub mod draw;
pub mod fault_counts;
pub mod panics;
