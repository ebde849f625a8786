//! The pure state machine of Steadfast: it applies log entries and answers reads.
//! It is told everything (time, randomness, order) by the entry and looks at nothing: no I/O, clock, randomness or thread.
#![no_std]

extern crate alloc;

pub mod acl;
pub mod base;
pub mod commands;
pub mod entry;
pub mod machine;
pub mod rdb;
pub mod script;
pub mod snapshot;
pub mod spec;
pub mod state;
pub mod txn;

mod keyspace;
mod types;
