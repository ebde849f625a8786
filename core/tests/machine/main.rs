//! Integration tests of the state machine. They are modules of one binary, because every binary is
//! compiled and linked separately.

#![allow(unreachable_pub)] // a test binary exports nothing

mod acl;
mod allocations;
mod budgets;
mod capacity;
mod charges;
mod checker;
mod command_stream;
mod compression;
mod coverage;
mod databases;
mod departures;
mod differential;
mod due_work;
mod engine;
mod events;
mod eviction;
mod eviction_groups;
mod eviction_protection;
mod eviction_room;
mod fair_locks;
mod feeds;
mod index_costs;
mod key_tracking;
mod level_2;
mod levels;
mod loads;
mod memory;
mod min_replicas;
mod no_ops;
mod once;
mod pops;
mod programs;
mod properties;
mod pubsub;
mod queues;
mod random;
mod replica_pair;
mod replies;
mod script_reads;
mod script_suspension;
mod search;
mod search_filters;
mod search_ranking;
mod shard_moves;
mod shard_search;
mod shards;
mod small_memory;
mod table;
mod two_gateways;
mod unique_time;
mod waiting;
mod wall_time;
mod watch;
mod work;

// These modules are shared with other test binaries.
#[path = "../redis/mod.rs"]
mod redis;
#[path = "../script/mod.rs"]
mod script;
#[path = "../world/mod.rs"]
mod world;
