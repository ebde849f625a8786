//! Secondary indexes over hashes and JSON documents, and the queries of the `FT.*` commands.
//!
//! The definition of an index (`schema.rs`) is replicated state. Its contents (`index/`) are
//! derived: they are a function of the definition, of the keys of database 0, of how far the
//! backfill has come, and of the center of each vector field. Snapshots do not store the contents.
//! `indexes.rs` reads the changed fields after each command, and the undo list keeps the replaced
//! documents.
//!
//! A query (`query/`) runs as a future that can pause after any small amount of work (`execute/`).
//! It sees the index and the keys as they were when it began. `aggregate/` groups and sorts its
//! results.
//!
//! The ids of documents and words differ between replicas. No result, work count or memory
//! reservation may depend on them. A loop in the order of ids may therefore fail only by exceeding
//! the work limit, and must reserve its memory before it starts.

pub(crate) mod aggregate;
pub(crate) mod execute;
pub(crate) mod expression;
pub(crate) mod index;
pub(crate) mod indexes;
pub(crate) mod limits;
pub(crate) mod parts;
mod prefixes;
mod quantizer;
pub(crate) mod query;
pub(crate) mod rows;
pub(crate) mod scalar;
pub(crate) mod schema;
pub(crate) mod source;
pub(crate) mod text;
pub(crate) mod vector;
