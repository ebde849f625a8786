//! Integration tests of the Lua engine.

#![allow(unreachable_pub)] // a test binary exports nothing

mod engine;
mod functions;
mod host;
mod sandbox;
mod vulnerabilities;
