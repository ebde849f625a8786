//! Connections between nodes. Each node dials each peer for its outgoing messages, so each
//! direction is one ordered stream. Snapshots use separate streams. Frames are bounded and
//! checksummed. A link that is silent for too long is closed and redialled, because TCP alone may
//! never detect a dead peer.

pub mod auth;
mod connection_tasks;
mod dialer;
pub mod frame;
pub mod handshake;
mod initial_list;
mod link;
mod log_limit;
mod queue;
pub mod shard;

pub use connection_tasks::{ConnectionTasks, KeepOpen};
pub use dialer::{Authenticated, Dialer};
pub use handshake::{Hello, NodeIdentity, StreamPurpose, Welcome};
pub use initial_list::InitialList;
pub use link::{Admission, Links, PeerEvent};
pub use log_limit::LogLimit;
