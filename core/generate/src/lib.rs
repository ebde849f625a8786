//! Generates random commands from the core's command table.
//!
//! Arguments are derived from each command's documented syntax, so a new command and its options
//! are covered as soon as they are in the table. The caller supplies the random numbers, and the
//! same numbers always produce the same test steps. Steps are independent of each other, so a
//! failing sequence can be minimized.
//!
//! This crate is only for tests and the simulator. Shipped code must not depend on it.
//!
//! # Example
//!
//! The same random numbers give the same call.
//!
//! ```
//! use steadfast_generate::{GeneratorRng, call};
//!
//! let set = steadfast_core::commands::lookup(b"SET").unwrap();
//! let generate = || call(&mut GeneratorRng::new(&mut || 7), set).argv;
//! assert_eq!(generate(), generate());
//! assert!(generate()[0].eq_ignore_ascii_case(b"SET"));
//! ```

mod args;
mod documents;
mod extreme;
mod functions;
mod grammar;
mod keys;
mod lua;
mod payload;
mod program;
mod rng;
mod step;
mod streams;

pub use extreme::{extreme_call, large_data};
pub use grammar::options;
pub use program::lua_program;
pub use rng::GeneratorRng;
pub use step::{
    Call, Step, call, has_random_reply, is_generated, is_generated_for_redis, is_redis_comparable,
    step,
};

/// A command's name and arguments.
pub type Argv = Vec<Vec<u8>>;

/// The number of databases that generated commands use.
pub const DATABASES: u16 = 3;
