//! Result and error messages for `steadfast import`, `restore` and `undo`.

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use steadfast_core::shard::SlotSet;
use steadfast_ops::history::HistoryError;
use steadfast_ops::import::ImportError;
use steadfast_ops::import::copier::ExistingData;
use steadfast_ops::import::report::{ImportStats, LeftOut, counted};
use steadfast_server::redis_format::{CoverageError, FilesError};
use thiserror::Error;

use super::source::SourceError;
use crate::client::io_error_message;
use crate::progress::print_notice;
use crate::shard::ShardError;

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
    #[error(
        "the slots of {} have moved since the flush, so the undo cannot know what clients have deleted \
         on the other shard. Nothing was changed. To bring back such keys and finished jobs too, add \
         --accept-gap, and run the undo only once",
        counted(*.0, "key")
    )]
    MovedSlots(u64),
    #[error("--dir {}: {}. Nothing was changed", .0.display(), .1)]
    InDir(PathBuf, #[source] HistoryError),
    #[error("the data comes from a shard that had no slots. Nothing was changed")]
    NoSourceSlots,
    /// Has the name of each shard, and the slots that it needs.
    #[error("the backup fits only if each shard has the slots of one file. Nothing was restored")]
    OtherSlots(Vec<(String, SlotSet)>),
    #[error("cannot give the shards the slots of the backup, so nothing was restored: {0}")]
    SlotsNotMoved(#[source] ShardError),
    #[error(
        "--empty-first would also delete the keys of slots {0}, which the data does not cover. \
         Nothing was changed. Restore the data of all shards, or use `steadfast import FILE \
         --keep`, which overwrites only the keys in the file"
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
         the command again with {point}, and keep its other options"
    )]
    PartlyRestored { done: String, point: String, source: Box<Self> },
    /// The load has ended, and the target lacks a part of the source.
    #[error("{0}")]
    Incomplete(String),
    #[error(
        "the history in --dir belongs to another cluster than the target node. Nothing was changed. \
         Check --dir, -h and -p. To copy its keys into this cluster anyway, add --other-cluster"
    )]
    OtherCluster,
    #[error(
        "entry {0} is from before the first write, so there are no keys. Nothing was changed. A \
         time ago needs a unit, as in `--to 10m`"
    )]
    BeforeFirstWrite(u64),
    #[error(
        "{} is a directory. Nothing was changed. Name one backup in it, or pass an archive with \
         --dir and --to",
        .0.display()
    )]
    Directory(PathBuf),
    #[error(
        "--with-settings and --with-users work with --to only if a whole state is restored into a \
         new cluster. Nothing was changed"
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
        "the file has unsupported data: {0}. Nothing was changed. If the list has commands, run \
         BGREWRITEAOF in Redis first. To load the rest, use `steadfast import --skip-unsupported`"
    )]
    Unloadable(String),
    #[error("interrupted before the copy was complete")]
    Interrupted,
    #[error("the reader thread exited unexpectedly")]
    ReaderEnded,
    #[error(
        "found unsupported data: {0}. If the list has commands, import again while no client sends them, \
         which copies their results. Otherwise, use --skip-unsupported to import the rest"
    )]
    Unsupported(String),
    #[error("{0}. Nothing was written")]
    NothingWritten(#[source] Box<Self>),
    #[error(
        "{source}. The copy is incomplete: the target node holds partial data (at least {done}). Run the \
         command again{flags}"
    )]
    PartlyWritten { done: String, flags: &'static str, source: Box<Self> },
    #[error(
        "{done}. The source was not responding when the import ended. If it was stopped while \
         clients were writing, their last commands may be missing. Compare the data, or restart \
         the source and import again with --empty-first"
    )]
    SourceLost { done: String },
}

impl TransferError {
    /// Wraps this error with a description of the data that was already written to the target node.
    pub(super) fn with_progress(
        self,
        stats: &ImportStats,
        existing: ExistingData,
        restores_users: bool,
    ) -> Self {
        if !stats.has_started {
            return Self::NothingWritten(self.into());
        }
        let flags = match existing {
            ExistingData::Keep => "",
            _ if restores_users => " with --empty-first --with-users", // the cluster is no longer new
            _ => " with --empty-first",
        };
        Self::PartlyWritten { done: stats.to_string(), flags, source: self.into() }
    }

    /// Returns whether the data was refused because it does not fit.
    pub(super) fn is_too_large(&self) -> bool {
        match self {
            Self::OnShard(_, error) => error.is_too_large(),
            Self::Import(ImportError::Verification(error)) => {
                matches!(**error, ImportError::TooLarge { .. })
            }
            _ => false,
        }
    }

    /// Returns 3 if the load has ended but left something out, and otherwise 1.
    pub(super) fn exit_code(&self) -> ExitCode {
        if matches!(self, Self::Incomplete(_)) { ExitCode::from(3) } else { ExitCode::FAILURE }
    }
}

/// Accounts for the keys that were not simply stored. The text continues a sentence.
pub(super) fn other_counts(stats: &ImportStats, is_dry_run: bool) -> String {
    let counts = [
        (["merged", "try to merge"], stats.merged, "key"),
        (["found", "find"], stats.equal, "equal key"),
        (["kept", "keep"], stats.newer.count + stats.deleted_later.count, "newer key"),
        (["skipped", "skip"], stats.restored_earlier, "previously restored key"),
        (["skipped", "skip"], stats.skipped_locks.count, "lock"),
        (["skipped", "skip"], stats.expired_keys, "expired key"),
        (["left out", "leave out"], stats.left_out_count(), "key"),
        (["deleted", "delete"], stats.deleted, "later key"),
        (["kept", "keep"], stats.held_locks.count, "later lock"),
    ];
    let counts = counts.into_iter().filter(|(_, count, _)| *count > 0);
    counts.fold(String::new(), |text, (verbs, count, noun)| {
        format!("{text}, {} {}", verbs[usize::from(is_dry_run)], counted(count, noun))
    })
}

/// Describes how much was imported and whether it is on disk.
pub(super) fn summary(stats: &ImportStats) -> String {
    let place = match stats.left_out_count() {
        _ if stats.is_in_memory_only => {
            "the node runs without persistence, so the data is only in memory"
        }
        0 => "all data is on the node's disk",
        _ => "the loaded data is on the node's disk",
    };
    format!("{stats}{}; {place}", other_counts(stats, false))
}

/// Prints the names of the keys that were not loaded, and completes `done`, the message of a load
/// that has ended. `again` has the flags with which to repeat the load.
///
/// # Errors
/// The target lacks a part of the source.
pub(super) fn conclude(
    stats: &ImportStats,
    done: &str,
    again: &str,
) -> Result<String, TransferError> {
    stats.name_keys().for_each(print_notice);
    if stats.skipped_locks.count + stats.held_locks.count > 0 {
        print_notice(
            "note: keys that were created with NX count as locks. --with-locks includes them",
        );
    }
    let mut sentences = vec![format!("{done}{}", notes(stats))];
    let unmerged = stats.left_out.get(&LeftOut::Unmerged).map_or(0, |keys| keys.count);
    if unmerged > 0 {
        let advice = "To merge a key anyway, repeat `steadfast undo` with the same options and \
                      --merge PATTERN. A key that was only counted then gets the sum, again \
                      in each run with --accept-gap, so do not merge a counter that your \
                      application has refilled. Otherwise fields keep their later values. \
                      Different types, numbers without a valid sum and streams with overlapping \
                      IDs cannot be merged";
        sentences.push(advice.to_owned());
    }
    if stats.left_out_count() > unmerged {
        if stats.commands > 0 {
            sentences.push(
                "Redis may since have emptied some of the evicted keys, or let them expire".into(),
            );
        }
        if stats.has_unfinished_index {
            sentences.push(
                "The source had not finished a search index, which now takes more memory".into(),
            );
        }
        sentences.push(format!(
            "To get the keys that do not fit, raise `maxmemory` or add memory, and run the command \
             again with {again}"
        ));
        if stats.left_out.contains_key(&LeftOut::NoFreeMemory) {
            sentences.push("An undo evicts other keys for those that match --merge".into());
        }
    }
    if !stats.is_complete() {
        sentences.push(format!("Left out unsupported data: {}", stats.describe_omitted()));
    }
    let text = sentences.join(". ");
    if stats.left_out_count() == 0 && stats.is_complete() {
        Ok(text)
    } else {
        Err(TransferError::Incomplete(text))
    }
}

/// Returns notes about evicted keys, users, shards and skipped metadata. Each note starts with a
/// period, so that it can be appended to a sentence.
fn notes(stats: &ImportStats) -> String {
    let mut notes = String::new();
    if stats.evicted_others > 0 {
        notes = format!(
            ". The node is full, and evicted {} meanwhile",
            counted(stats.evicted_others, "other key")
        );
    }
    if stats.lacks_password {
        notes += ". The source had a password, which a backup does not contain. The target has \
                  none, so set `requirepass` there";
    }
    if stats.restored_users > 0 {
        let users = counted(stats.restored_users, "ACL user");
        notes = format!(
            "{notes}. The backup also defines {users}, so clients may now need the passwords of the source"
        );
    }
    if stats.ignored_users > 0 {
        notes = format!(
            "{notes}. The target keeps its own users and passwords, and did not get the {} of the \
             source. To get them, with their old passwords, replace all data with `steadfast \
             restore FILE --empty-first --with-users`",
            counted(stats.ignored_users, "ACL user")
        );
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
