//! Steadfast's deterministic state machine, which applies log entries and serves reads. Time,
//! randomness and ordering all come from the entries. The crate uses no I/O, clocks, system
//! randomness or threads.
#![no_std]

extern crate alloc;

pub mod acl;
pub mod base;
pub mod commands;
pub mod machine;
pub mod rdb;
pub mod script;
pub mod snapshot;
pub mod spec;
pub mod state;
pub mod txn;

mod keyspace;
mod search;
mod types;

pub use steadfast_base::entry;
