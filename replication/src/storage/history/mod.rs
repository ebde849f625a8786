//! The retained history: snapshots and segments that the log no longer needs, and from which the
//! tools can rebuild an earlier state. Compaction renames such a file to `history-NAME` instead of
//! deleting it. Recovery never depends on these files.
//!
//! `retention` decides which files to keep, and `load` finds them at startup. `reader` and `stream`
//! read the history together with the current files, even while a node is running. `archive` copies
//! it to another directory. `files` finds a file under any of its names.

pub(crate) mod archive;
pub(crate) mod files;
pub(crate) mod load;
pub(crate) mod reader;
pub(crate) mod retention;
pub(crate) mod stream;
