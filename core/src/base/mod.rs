//! Primitives that every other folder and crate may use. Nothing here depends on the data types or
//! the state.
//!
//! * Command results: `reply`, `error`.
//! * Request limits: `budget` (memory), `cost` (work), `meter` (both). They are counted, never
//!   measured, so all replicas agree.
//! * Time and randomness, which come only from log entries: `stamp`, `rng`.
//! * Redis-compatible parsing and formatting: `number`, `quoting`, `glob`, `cursor`.
//! * Fields of stored formats: `bytes`, `compression`.
//! * Hashing and memory access: `key_hash`, `xxh3`, `prefetch`.
//! * Hooks for the simulator: `canary` (injected bugs), `coverage`.

pub mod budget;
pub(crate) mod bytes;
pub mod cost;
pub(crate) mod cursor;
pub mod error;
pub mod glob;
pub mod key_hash;
pub(crate) mod meter;
pub mod number;
pub mod prefetch;
pub mod quoting;
pub mod reply;
pub(crate) mod rng;

pub use steadfast_base::xxh3;
pub use steadfast_base::{canary, compression, coverage, format, stamp};
