//! Integration tests of the state machine. They are modules of one binary, because every binary is compiled and linked separately.

#![allow(unreachable_pub)] // a test binary exports nothing

mod acl;
mod allocations;
mod budgets;
mod coverage;
mod databases;
mod differential;
mod engine;
mod events;
mod eviction;
mod eviction_protection;
mod judge;
mod laws;
mod memory;
mod min_replicas;
mod no_ops;
mod programs;
mod pubsub;
mod random;
mod replies;
mod script_reads;
mod small_memory;
mod stream;
mod table;
mod touched;
mod twins;
mod waiting;
mod wall_time;
mod work;

// These modules are shared with other test binaries.
#[path = "../redis/mod.rs"]
mod redis;
#[path = "../script/mod.rs"]
mod script;
#[path = "../world/mod.rs"]
mod world;
