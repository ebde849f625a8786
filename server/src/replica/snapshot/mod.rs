//! Saves the state as a snapshot, restores it from one, and streams it to clients as an RDB file.

pub(crate) mod rdb_stream;
pub(crate) mod receivers;
pub(crate) mod replay_cost;
pub(crate) mod restore;
pub(crate) mod save;
