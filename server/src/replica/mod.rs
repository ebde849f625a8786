//! This node's replica of the state machine, and the requests that wait for it: proposals, reads and blocked clients.
//! Snapshots, eviction and other background work on the state are here too.

pub(crate) mod apply;
pub(crate) mod blocked;
mod divergence;
pub(crate) mod eviction;
pub mod lazy_free;
pub(crate) mod proposals;
pub(crate) mod pubsub;
pub(crate) mod raft;
pub mod rdb_save;
pub(crate) mod reads;
pub mod sandbox;
mod script_reads;
pub mod scrub;
pub(crate) mod snapshot;
pub(crate) mod startup;
pub(crate) mod wait;
