//! Result and error messages for `steadfast import` and `restore`.

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use steadfast_core::shard::SlotSet;
use steadfast_server::history::HistoryError;
use steadfast_server::import::ImportError;
use steadfast_server::import::copier::ExistingData;
use steadfast_server::import::report::{ImportStats, counted};
use steadfast_server::redis_format::{CoverageError, FilesError};
use thiserror::Error;

use super::source::SourceError;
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
    #[error("shard {0}: {1}")]
    OnShard(String, #[source] Box<Self>),
    #[error(
        "shard {0} is not available, but a restore or an import needs all shards. Nothing was \
         changed. Check `steadfast shard status`"
    )]
    ShardUnavailable(String),
    #[error("cannot list the target's shards: {0}. Nothing was changed")]
    NoShardList(#[source] SourceError),
    #[error(
        "the target's shards do not serve each slot once: {0}. Nothing was changed. Wait until \
         `steadfast shard status` shows healthy shards and no move"
    )]
    NotServed(#[source] CoverageError),
    #[error(
        "the backup is not complete: {0}. Nothing was changed. To restore one shard's part of it, \
         name that shard's file"
    )]
    IncompleteBackup(#[source] CoverageError),
    #[error(
        "the states of the shards do not fit together: {0}. Nothing was changed. Pass one --dir for \
         each shard that had slots, and a point at which none was moving. A single --dir restores \
         only the slots of its shard"
    )]
    IncompleteHistory(#[source] CoverageError),
    #[error("cannot combine the histories in --dir: {0}. Nothing was changed")]
    Histories(&'static str),
    #[error("--dir {}: {}. Nothing was changed", .0.display(), .1)]
    InDir(PathBuf, #[source] HistoryError),
    #[error("the data comes from a shard that had no slots. Nothing was changed")]
    NoSourceSlots,
    #[error(
        "--empty-first would also delete the keys of slots {0}, which the data does not cover. \
         Nothing was changed. Restore the data of all shards, or keep the existing keys"
    )]
    UncoveredSlots(SlotSet),
    #[error(
        "the data covers only some shards, but --empty-first can delete functions and indexes that \
         the others need. Nothing was changed. Restore the data of all shards, or use `steadfast \
         import FILE --keep`, which overwrites only the keys in the file"
    )]
    PartialFlush,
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
    PartlyRestored { done: String, point: String, source: Box<Self> },
    #[error(
        "{done}. Left out {missing}, for which the node has no room next to its newer data. To get \
         them too, delete keys or raise `maxmemory`, and run the command again with --to {point}"
    )]
    LeftOut { done: String, missing: String, point: String },
    #[error(
        "the history in --dir belongs to another cluster than the target node. Nothing was changed. \
         Check --dir, -h and -p. To copy its keys into this cluster anyway, add --other-cluster. \
         To delete the target's keys first, add --empty-first too"
    )]
    OtherCluster,
    #[error(
        "{} is a directory. Nothing was changed. Name one backup in it, or pass an archive with \
         --dir and --to",
        .0.display()
    )]
    Directory(PathBuf),
    #[error(
        "--with-settings works with --to only if a whole state is restored into a new cluster. \
         Nothing was changed"
    )]
    SettingsWithKeys,
    #[error("{0}. Nothing was changed")]
    Preparation(#[source] io::Error),
    #[error(
        "there is no file {0}. Nothing was changed. `steadfast check` lists the backups in a folder. \
         For an archive, use --dir URL --to latest"
    )]
    NoObject(String),
    #[error(
        "the file has unsupported data: {0}. Nothing was changed. To load the rest, use `steadfast \
         import --skip-unsupported`"
    )]
    Unloadable(String),
    #[error("interrupted before the copy was complete")]
    Interrupted,
    #[error("the reader thread exited unexpectedly")]
    ReaderEnded,
    #[error("found unsupported data: {0}. To import without it, use --skip-unsupported")]
    Unsupported(String),
    #[error("{0}. Nothing was written")]
    NothingWritten(#[source] Box<Self>),
    #[error(
        "{source}. The copy is incomplete: the target node holds partial data (at least {done}). Run the \
         command again{}",
        if *.keeps_data { "" } else { " with --empty-first" }
    )]
    PartlyWritten { done: String, keeps_data: bool, source: Box<Self> },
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
    pub(super) fn with_progress(self, stats: &ImportStats, existing: ExistingData) -> Self {
        if !stats.has_started {
            return Self::NothingWritten(self.into());
        }
        let keeps_data = existing == ExistingData::Keep;
        Self::PartlyWritten { done: stats.to_string(), keeps_data, source: self.into() }
    }

    /// Returns 3 if everything that fits was restored, and otherwise 1.
    pub(super) fn exit_code(&self) -> ExitCode {
        if matches!(self, Self::LeftOut { .. }) { ExitCode::from(3) } else { ExitCode::FAILURE }
    }
}

/// Describes how much was imported and whether it is on disk.
pub(super) fn summary(stats: &ImportStats) -> String {
    let expired = match stats.expired_keys {
        0 => String::new(),
        count => format!(", and skipped {}", counted(count, "expired key")),
    };
    if stats.is_in_memory_only {
        format!(
            "{stats}{expired}; the node runs without persistence, so the data is only in memory"
        )
    } else {
        format!("{stats}{expired}; all data is on the node's disk")
    }
}

/// Returns notes about evicted keys, shards and skipped metadata. Each note starts with a period,
/// so that it can be appended to a sentence.
pub(super) fn notes(stats: &ImportStats) -> String {
    let mut notes = String::new();
    if stats.evicted > 0 {
        let text = "keys were evicted meanwhile, because the node's memory is full";
        notes = format!(". {} {text}", stats.evicted);
    }
    if stats.restored_users > 0 {
        let users = counted(stats.restored_users, "ACL user");
        notes =
            format!("{notes}. The backup also defines {users}, so clients may now need a password");
    }
    if stats.ignored_users > 0 {
        let text = "users in the file were not imported; use `steadfast restore` to load \
             them too";
        notes = format!("{notes}. {} {text}", stats.ignored_users);
    }
    if let Some(shard) = &stats.source_shard {
        notes = format!("{notes}. The data covers only {shard}");
    }
    if !stats.target_shards.is_empty() {
        let noun = if stats.target_shards.len() == 1 { "shard" } else { "shards" };
        notes = format!("{notes}. The keys belong to {noun} {}", stats.target_shards.join(", "));
    }
    if !stats.skipped.is_empty() {
        let skipped: Vec<&str> = stats.skipped.iter().map(String::as_str).collect();
        notes = format!("{notes}. This metadata was skipped: {}", skipped.join("; "));
    }
    notes
}
