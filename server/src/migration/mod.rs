//! Moving in from a Redis, and out again: `tool` copies files into a node, and `follow` a running Redis; `first_start` what lies in the
//! node's directory; `export` writes an RDB file. All write as clients do; none touches what Redis has written.

mod arguments;
mod copier;
mod deadlines;
mod export;
mod feed;
mod first_start;
mod follow;
mod newer;
mod shared;
mod source;
mod tally;
mod target;
mod tool;

pub use arguments::{ExportArgs, ImportArgs, RestoreArgs};
pub use export::run as export;
pub use first_start::{Import, Predecessor, predecessor, predecessor_in_memory};
pub(crate) use first_start::{UNDER_WAY, serve_first};
pub use newer::warn_of_dump_in_working_directory;
pub use tool::{import, restore};
