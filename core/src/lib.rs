//! Steadfast's deterministic state machine, which applies log entries and serves reads. Time,
//! randomness and ordering all come from the entries. The crate uses no I/O, clocks, system
//! randomness or threads.
//!
//! # Example
//!
//! The first entry creates the cluster, registers node 1 as a gateway, and increments a key.
//!
//! ```
//! use steadfast_core::base::{reply::Reply, stamp::*};
//! use steadfast_core::entry::{self, BatchPart};
//! use steadfast_core::machine::{ReadOutcome, StateMachine};
//! # use steadfast_core::{script::ScriptEngine, txn::*};
//! # type Work<'a> = dyn FnMut(&mut dyn ScriptEngine, &mut dyn ScriptMonitor) + 'a;
//! # struct Engine;
//! # impl Sandbox for Engine {
//! #     fn contain(&mut self, work: &mut Work<'_>) -> bool {
//! #         work(&mut steadfast_lua::LuaEngine::new(), &mut ());
//! #         true
//! #     }
//! # }
//!
//! let (now, mut batch) = (UnixMillis(1000), Vec::new());
//! entry::push_command(&mut batch, 1, now.plus(500), 0, &[b"INCR", b"visits"]);
//! let operations = [
//!     entry::encode_bootstrap(7, [1, 2], &[], &[]),
//!     entry::encode_register(1, 1, ""),
//!     entry::encode_proposal(1, 1, 1, BatchPart::Whole, &batch),
//! ];
//! let stamp = Stamp { time: now, ..Stamp::default() };
//! let payload = entry::encode_entry(stamp, operations.iter().map(Vec::as_slice));
//!
//! let mut machine = StateMachine::new();
//! machine.apply(1, &payload, &mut Engine, &mut ()).unwrap();
//! let outcome = machine.read(0, &[b"GET", b"visits"], now, 0);
//! assert!(matches!(outcome, ReadOutcome::Reply(reply) if reply == Reply::bulk(b"1")));
//! ```
#![no_std]

extern crate alloc;

pub mod acl;
pub mod base;
pub mod commands;
pub mod level_1;
pub mod machine;
pub mod rdb;
pub mod script;
pub mod shard;
pub mod snapshot;
pub mod spec;
pub mod state;
pub mod txn;

mod keyspace;
mod search;
mod types;

pub use steadfast_base::entry;
