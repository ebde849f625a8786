//! The pure state machine of Steadfast: it applies log entries and answers reads.
//! It is told everything (time, randomness, order) by the entry and looks at nothing: no I/O, clock, randomness or thread.
#![no_std]

extern crate alloc;

pub mod access;
pub mod acl;
pub mod canary;
pub mod commands;
pub mod entry;
pub mod error;
pub mod eviction;
pub mod facts;
pub mod functions;
pub mod glob;
pub mod hash;
pub mod machine;
pub mod mark;
pub mod min_replicas;
pub mod number;
pub mod pubsub;
pub mod rdb;
pub mod reply;
pub mod script;
pub mod script_monitor;
pub mod script_reads;
pub mod script_report;
pub mod scrub;
pub mod settings;
pub mod snapshot;
pub mod stamp;
pub mod telling;
pub mod touched;
pub mod words;

mod accesses;
mod admission;
mod batch;
mod bits;
mod blocking;
mod budget;
mod collections;
mod content;
mod deletions;
mod digest;
mod events;
mod expiry;
mod gateway;
mod geo;
mod heap;
mod hyperloglog;
mod keyspace;
mod lcs;
mod own_calls;
mod prefetch;
mod reclaim;
mod record;
mod recovery;
mod request;
mod rng;
mod scripts;
mod slot;
mod slots;
mod transaction_budget;
mod undo;
mod waiters;
mod work;
mod xxh3;
