//! Integration tests of the Lua engine.

#![allow(unreachable_pub)] // a test binary exports nothing

mod counter;
mod engine;
mod functions;
mod sandbox;
mod simple;
