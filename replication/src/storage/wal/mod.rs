//! The write-ahead log: its record format and segments, and the code that writes, syncs and reads
//! them.

mod compaction;
pub(super) mod log_end;
mod preallocate;
pub(super) mod reader;
pub(super) mod record;
pub(super) mod segment;
mod sync_policy;
pub(super) mod syncer;
pub(super) mod writer;
