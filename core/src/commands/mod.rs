//! The commands that the state machine runs, with one folder or file for each of Redis's groups.
//!
//! Each file begins with a `FAMILY`, which has one `spec::CommandSpec` for each of its commands.
//! The handlers follow in the same order. A handler parses all its arguments before it acts, and
//! reaches the state only through a `View` or a `Txn`. CONTRIBUTING.md describes how to add a
//! command.
//!
//! Commands that operate on a node or a connection are in the server crate. They never enter the
//! log, so nothing node-local reaches the state.

mod bitmap;
mod connection;
mod generic;
mod geo;
mod hash;
mod hyperloglog;
mod json;
mod list;
mod options;
mod pubsub;
mod scripting;
pub(crate) mod search;
pub(crate) mod server;
mod set;
mod stream;
mod string;
mod table;
mod zset;

pub use hash::ttl::FIELD_DEADLINE_MAX;
pub use server::in_script::REDIS_VERSION;
pub(crate) use table::CALLABLE;
pub use table::{FAMILIES, TABLE, lookup, resolve};
