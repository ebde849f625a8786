//! Primitives that every other folder may use: errors, replies, numbers, hashes, and the budgets of a request.
//! Nothing here depends on the data types or the state.

pub(crate) mod budget;
pub mod canary;
pub(crate) mod cost;
pub mod coverage;
pub mod error;
pub mod glob;
pub mod key_hash;
pub mod number;
pub(crate) mod prefetch;
pub mod quoting;
pub mod reply;
pub(crate) mod rng;
pub mod stamp;
pub(crate) mod xxh3;
