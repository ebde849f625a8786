//! The open data directory of a running node.
//!
//! `write_loop` executes the driver's `messages` on a `store`, which coordinates the log (`wal`),
//! the `snapshots` and the history. Slow work runs in two `workers`: `syncer` syncs and
//! preallocates segments, and `worker` runs the jobs that no append waits for.

pub(crate) mod messages;
mod preallocate;
pub(crate) mod receive;
mod scrub;
mod seal_policy;
mod snapshots;
pub(crate) mod store;
mod sync_policy;
pub(crate) mod syncer;
pub(crate) mod wal;
pub(crate) mod worker;
pub(crate) mod workers;
pub(crate) mod write_loop;
