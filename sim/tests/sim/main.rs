//! Integration tests of the simulator.

#![allow(unreachable_pub)] // a test binary exports nothing

mod checkers;
mod disk;
mod docs;
mod marks;
mod model;
mod seeds;
mod tool;

// These modules are shared with the tests of `steadfast-core`.
#[path = "../../../core/tests/redis/mod.rs"]
mod redis;
#[path = "../../../core/tests/script/mod.rs"]
mod script;
