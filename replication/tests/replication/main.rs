//! Integration tests of the Raft node, the log store and the transport.

#![allow(unreachable_pub)] // a test binary exports nothing

mod agreement;
mod authentication;
mod cluster;
mod driver;
mod elections;
mod empty_disks;
mod formation;
mod harness;
mod instant_cluster;
mod latency;
mod members;
mod recovery;
mod rejoin;
mod scrub;
mod single_node;
mod transport;
