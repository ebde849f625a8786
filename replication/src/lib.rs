//! The replicated log of Steadfast. It orders opaque proposals with exactly-once semantics, and
//! does not parse commands.
//!
//! `driver::open` recovers a data directory and returns the loops that the server runs. The event
//! loop talks to them through `api`. A module imports only from the layers above it in this list:
//!
//! 1. `ports` (clock, network and disk), `codec`, `histogram`, `secret`, `shell`: primitives.
//! 2. `membership`: the member list and cluster bootstrap.
//! 3. `types`: shared data and size limits.
//! 4. `wire`: the messages between nodes. Types of the `raft` crate never reach the network or the
//!    disk.
//! 5. `node`: Raft without I/O. `storage`: the data directory. Neither depends on the other.
//! 6. `api`: the interface to the event loop. `transport`: the connections to peers.
//! 7. `driver`: the loop that connects all of them.
//!
//! A broken invariant panics. Anything that a peer or a damaged disk can cause is an error, or a
//! dropped message.
//!
//! # Example
//!
//! Recovery returns the entries that were synced. The disk in memory needs the feature `test-util`.
//!
//! ```
//! use steadfast_replication::storage::memory::{example_log_files, recover_from_bytes};
//! use steadfast_replication::storage::{LogConfig, NodeMeta};
//! use steadfast_replication::types::{EntryKind, LogEntry};
//!
//! let entry = LogEntry { index: 1, term: 1, kind: EntryKind::Normal, payload: "data".into() };
//! let meta = NodeMeta { node_id: 1, ..NodeMeta::default() };
//! let files = example_log_files(meta, LogConfig::default(), [entry.clone()].into_iter());
//! assert_eq!(recover_from_bytes(files).unwrap().entries, [entry]);
//! ```

pub mod api;
mod codec;
pub mod driver;
pub mod histogram;
pub mod membership;
pub mod node;
pub mod ports;
pub mod secret;
pub mod shell;
pub mod storage;
pub mod transport;
pub mod types;
pub mod wire;
