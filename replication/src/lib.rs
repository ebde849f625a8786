//! The replicated log of Steadfast: raft node, log store, transport, exactly-once outbox.
//!
//! `driver::open` recovers a data directory and answers the two loops that `server` (or `sim`) runs: the log writer and the
//! driver. The border to the event loop is `api`; what is needed of the outside are the ports.

pub mod api;
mod codec;
pub mod driver;
pub mod histogram;
pub mod membership;
pub mod node;
pub mod ports;
pub mod secret;
pub mod storage;
pub mod transport;
pub mod types;
pub mod wire;
