//! The state of one replica, all operations that change it, and their undo logic. This module does
//! not use the command table.
//!
//! [`State`] has three parts:
//!
//! * [`Replicated`] is identical on all replicas at the same log index. Snapshots and the digest
//!   cover only this part. Any module can read it, but only `store` can change it.
//! * `RequestState` holds the messages, wake-ups and reports that the running request has caused.
//! * `LocalState` belongs to this node. Nothing in the other two parts may depend on it.
//!
//! `store` has the basic changes, each with its inverse. The features, such as expiry, Pub/Sub and
//! the system tables, are functions that combine these changes.

pub(crate) mod databases;
pub(crate) mod departures;
pub mod eviction;
pub(crate) mod expire;
pub mod gateways;
mod inspect;
pub mod load;
pub mod local;
pub mod memory;
pub(crate) mod notify;
pub mod pubsub;
pub(crate) mod purge;
pub(crate) mod ready;
mod replicated;
pub(crate) mod request;
pub(crate) mod scripts;
pub mod scrub;
pub mod settings;
mod store;
pub(crate) mod tables;
pub mod time;
mod undo;
pub(crate) mod users;
pub(crate) mod waiters;

pub(crate) use memory::MemoryLimits;
pub use replicated::Replicated;
pub(crate) use store::Savepoint;
pub use store::State;
pub use tables::shards::Definitions;
