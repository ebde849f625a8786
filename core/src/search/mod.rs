//! Secondary indexes over hashes and JSON documents, and the queries of the `FT.*` commands.
//!
//! The definition of an index (`schema.rs`) is replicated state. Its contents (`index.rs`) are
//! derived: they are a function of the definition, of the keys of database 0, and of how far the
//! backfill has come. Snapshots do not store the contents. `indexes.rs` reads the changed fields
//! after each command, and the undo list keeps the replaced documents.
//!
//! A query (`query.rs`, `parser.rs`) runs in two steps (`execute.rs`). The postings give a superset
//! of the matches, and then the query is evaluated against the values that the index keeps for each
//! of those documents. The postings therefore affect only the speed of a search.
//!
//! The ids and the order of documents differ between replicas. No result, work count or memory
//! reservation may depend on them.

pub(crate) mod backfill;
pub(crate) mod document;
pub(crate) mod execute;
pub(crate) mod expression;
mod field_reader;
pub(crate) mod index;
pub(crate) mod indexes;
pub(crate) mod limits;
mod parser;
mod precedence;
pub(crate) mod query;
pub(crate) mod scalar;
pub(crate) mod schema;
pub(crate) mod score;
pub(crate) mod source;
mod store;
pub(crate) mod text;
pub(crate) mod vector;
