//! Integration tests of the Raft node, the log store and the transport.

#![allow(unreachable_pub)] // a test binary exports nothing

mod agreement;
mod alone;
mod authentication;
mod bystanders;
mod cluster;
mod driver;
mod formation;
mod members;
mod recovery;
mod rejoin;
mod scrub;
mod transport;
mod world;
