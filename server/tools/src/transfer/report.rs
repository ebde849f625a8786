//! Result and error messages for `steadfast import` and `restore`.

use std::io;

use steadfast_server::history::HistoryError;
use steadfast_server::import::ImportError;
use steadfast_server::import::report::ImportStats;
use steadfast_server::redis_format::FilesError;
use thiserror::Error;

use crate::client::io_error_message;

/// An error from `steadfast import` or `restore`. `done` describes the data that was written.
#[derive(Debug, Error)]
pub(super) enum TransferError {
    #[error("cannot start: {0}. Nothing was changed")]
    Runtime(#[source] io::Error),
    #[error("--from must be `host:port` or a `redis://` URI. Nothing was changed")]
    SourceAddress,
    #[error("--from: {0}. Nothing was changed")]
    SourceUri(#[source] crate::client::uri::UriError),
    #[error(
        "--keep works only with an RDB file: the commands in an append-only file must be replayed \
         on an empty node. Nothing was changed"
    )]
    KeepWithCommands,
    #[error("cannot reach the target node {address}: {}. Nothing was changed", io_error_message(.source))]
    Connect { address: String, source: io::Error },
    #[error(transparent)]
    Files(#[from] FilesError),
    #[error(transparent)]
    Import(#[from] ImportError),
    #[error(transparent)]
    History(#[from] HistoryError),
    #[error(
        "{source}. The restore is incomplete ({done}), and other keys may have been written. Run \
         the command again with --to {point}, and keep its other options"
    )]
    PartlyRestored { done: String, point: String, source: ImportError },
    #[error("interrupted before the copy was complete")]
    Interrupted,
    #[error("the reader thread exited unexpectedly")]
    ReaderEnded,
    #[error("found unsupported data: {0}. To import without it, use --skip-unsupported")]
    Unsupported(String),
    #[error("{0}. Nothing was written")]
    NothingWritten(#[source] Box<Self>),
    #[error(
        "{source}. The copy is incomplete: the target node holds partial data ({done}). Its keys \
         may not expire on time, and its settings may have changed. Run the command again with \
         --empty-first"
    )]
    PartlyWritten { done: String, source: Box<Self> },
    #[error(
        "{done}. Unsupported data was not imported: {missing}. If you do not need it, use \
         --skip-unsupported"
    )]
    IncompleteImport { done: String, missing: String },
    #[error("{done}. The node rejected the following, so it was not restored: {missing}")]
    IncompleteRestore { done: String, missing: String },
    #[error(
        "{done}. The source was not responding when the import ended. If it was stopped while \
         clients were writing, their last commands may be missing. Compare the data, or restart \
         the source and import again with --empty-first"
    )]
    SourceLost { done: String },
}

impl TransferError {
    /// Wraps this error with a description of the data that was already written to the target node.
    pub(super) fn with_progress(self, stats: &ImportStats) -> Self {
        if stats.keys + stats.libraries + stats.commands == 0 && !stats.has_flushed {
            return Self::NothingWritten(self.into());
        }
        Self::PartlyWritten { done: stats.to_string(), source: self.into() }
    }
}

/// Describes how much was imported and whether it is on disk.
pub(super) fn summary(stats: &ImportStats) -> String {
    if stats.is_in_memory_only {
        format!("{stats}; the node runs without persistence, so the data is only in memory")
    } else {
        format!("{stats}; all data is on the node's disk")
    }
}

/// Returns notes about evicted keys and skipped metadata. Each note starts with a period, so that
/// it can be appended to a sentence.
pub(super) fn notes(stats: &ImportStats) -> String {
    let mut notes = String::new();
    if stats.evicted > 0 {
        let text = "keys were evicted immediately under `maxmemory-policy` because the node's memory is \
             full";
        notes = format!(". {} {text}", stats.evicted);
    }
    if stats.ignored_metadata > 0 {
        let text = "users and settings in the file were not imported; use `steadfast restore` to load \
             them too";
        notes = format!("{notes}. {} {text}", stats.ignored_metadata);
    }
    if !stats.skipped.is_empty() {
        let skipped: Vec<&str> = stats.skipped.iter().map(String::as_str).collect();
        notes = format!("{notes}. This metadata was skipped: {}", skipped.join("; "));
    }
    notes
}
