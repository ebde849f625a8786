//! Random commands of every kind that the core knows, made from the command table: what a command takes is read from its documented
//! syntax, so a new command is drawn, and its options are, as soon as it stands in the table. It has no chance of its own: whoever
//! draws brings the numbers, and equal numbers make equal steps. No step depends on the one before it, so that a stream can be
//! cut down to those that matter. For tests and the simulator only; nothing that ships may depend on it.

mod dice;
mod extreme;
mod functions;
mod grammar;
mod keys;
mod lua;
mod payload;
mod program;
mod step;
mod streams;
mod words;

pub use dice::Dice;
pub use extreme::{extreme_call, large_data};
pub use grammar::options;
pub use program::lua_program;
pub use step::{Call, Step, call, is_by_chance, is_dealt, is_ever_dealt, is_judged, step};

/// A command, as its words.
pub type Words = Vec<Vec<u8>>;

/// Databases that commands are about.
pub const DATABASES: u16 = 3;
