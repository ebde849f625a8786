//! What `steadfast import`, `restore` and `export` report to the operator: the result, or an error.

use std::io;
use std::path::PathBuf;

use steadfast_replication::storage::StoreError;
use steadfast_server::import::ImportError;
use steadfast_server::import::report::Tally;
use steadfast_server::redis_format::FilesError;
use thiserror::Error;

use crate::client::plain;
use crate::replay::ReplayError;

/// Why `steadfast import` or `restore` has failed. `done` describes the data that were written.
#[derive(Debug, Error)]
pub(super) enum MigrateError {
    #[error("cannot start: {0}. Nothing was changed")]
    Runtime(#[source] io::Error),
    #[error("--from {0} is not of the form host:port")]
    SourceAddress(String),
    #[error(
        "--keep is for an RDB file: the commands of an append-only file count on what was there when they ran, so a node must be empty \
         for them. Nothing was changed"
    )]
    KeepWithCommands,
    #[error("cannot reach the node that is to be written to, {address}: {}. Nothing was changed", plain(.source))]
    Connect { address: String, source: io::Error },
    #[error(transparent)]
    Files(#[from] FilesError),
    #[error(transparent)]
    Import(#[from] ImportError),
    #[error("ended before everything was copied")]
    Interrupted,
    #[error("the thread that reads has ended")]
    ReaderEnded,
    #[error("there is no such thing here: {0}. If you can do without, say --skip-unsupported")]
    Unsupported(String),
    #[error("{0}. Nothing was written")]
    NothingWritten(#[source] Box<Self>),
    #[error(
        "{source}. This has ended in the middle: the node that was written to holds a part, {done}; keys there may not end in time, nor \
         settings be what they were. Run it again with --empty-first"
    )]
    PartlyWritten { done: String, source: Box<Self> },
    #[error(
        "{done}. But this is missing, because there is no such thing here: {missing}. If you can do without, say --skip-unsupported"
    )]
    IncompleteImport { done: String, missing: String },
    #[error("{done}. But this is missing, because the node does not take it: {missing}")]
    IncompleteRestore { done: String, missing: String },
    #[error(
        "{done}. The Redis that was copied did not answer any more when the import ended: if it was stopped while clients were writing, \
         their last commands may be missing. Compare, or start it and import again with --empty-first"
    )]
    SourceLost { done: String },
}

impl MigrateError {
    /// Adds what the target node holds after a copy that has stopped with this error.
    pub(super) fn with_progress(self, tally: &Tally) -> Self {
        if tally.keys + tally.libraries + tally.commands == 0 && !tally.has_emptied {
            return Self::NothingWritten(self.into());
        }
        Self::PartlyWritten { done: tally.to_string(), source: self.into() }
    }
}

/// Why `steadfast export` has failed.
#[derive(Debug, Error)]
pub(super) enum ExportError {
    #[error("{} is there already, and was not changed: choose another name.", .0.display())]
    FileExists(PathBuf),
    #[error(transparent)]
    Replay(#[from] ReplayError),
    #[error(
        "{0}. Nothing was written. Salvage the directory with `steadfast recover`, and export the result."
    )]
    Damaged(#[source] StoreError),
    #[error(
        "the state in {} had diverged from the other nodes and was not repaired yet. Nothing was written. Export another node.",
        .0.display()
    )]
    Diverged(PathBuf),
    #[error("cannot write {}: {source}. The data directory was not changed.", .path.display())]
    Write { path: PathBuf, source: io::Error },
}

/// How much was imported, and where the node keeps it.
pub(super) fn summary(tally: &Tally) -> String {
    if tally.is_in_memory_only {
        format!("{tally}; the node runs without persistence, so it holds them only in memory")
    } else {
        format!("{tally}; all of it is on the node's disk")
    }
}

/// Further sentences about evicted keys and skipped metadata, each with a leading period.
pub(super) fn remarks(tally: &Tally) -> String {
    let mut remarks = String::new();
    if tally.evicted > 0 {
        let text =
            "keys went at once, for the node's memory is full: `maxmemory-policy` says which";
        remarks = format!(". {} {text}", tally.evicted);
    }
    if tally.left_alone > 0 {
        let text = "users and settings of the node that wrote this are left alone: `steadfast restore` brings them in as well";
        remarks = format!("{remarks}. {} {text}", tally.left_alone);
    }
    if !tally.skipped.is_empty() {
        let skipped: Vec<&str> = tally.skipped.iter().map(String::as_str).collect();
        remarks = format!("{remarks}. This metadata was skipped: {}", skipped.join("; "));
    }
    remarks
}
