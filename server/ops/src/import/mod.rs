//! Loads Redis data into a node. This happens when a node first starts in a directory with Redis
//! files, and for `steadfast import` and `steadfast restore`. Data is written through a client
//! connection, and the Redis files are never modified.
//!
//! `files` reads a file once to make a `plan`, which is checked against the `status` of the node. A
//! thread then reads the `source` and sends steps through a `feed`. The `copier` turns them into
//! commands for the `target`, whose `account` counts what happens to each key in a `report`. `past`
//! selects the keys of an undo by the `later_writes`, and `shard` those of one shard. `stale_keys` deletes
//! what a restore lacks. The node's side is `core/src/state/load`.

mod account;
mod compression;
pub mod copier;
mod error;
mod eviction;
mod expiry;
pub mod feed;
pub mod files;
mod keys;
pub mod later_writes;
pub mod metadata;
pub mod past;
pub mod plan;
pub mod report;
pub mod shard;
pub mod source;
pub mod stale_keys;
pub mod status;
mod target;

pub use error::ImportError;
