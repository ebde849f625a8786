//! Error types for `steadfast recover`.

use std::io;
use std::path::PathBuf;

use steadfast_ops::history::HistoryError;
use steadfast_replication::storage::StoreError;
use steadfast_server::os::DirectoryError;
use thiserror::Error;

use crate::offline::replay::{ReplayError, Skip};

/// An error that prevented the new data directory from being written.
#[derive(Debug, Error)]
pub(in crate::offline) enum RecoverError {
    #[error("--dir {} is given twice.", .0.display())]
    DuplicateInput(PathBuf),
    #[error("cannot determine which cluster {} belongs to. Omit it, or pass it as the only --dir.", .0.display())]
    UnknownCluster(PathBuf),
    #[error(
        "{} and {} belong to different clusters that are not shards of one deployment, or one is an \
         archive. Pass either the directories of a cluster or its archive.",
        .0.display(), .1.display()
    )]
    DifferentClusters(PathBuf, PathBuf),
    #[error(
        "{} and {} both hold shard {name}, but cannot be combined. Pass either the directories of \
         its latest nodes or one archive.",
        .dirs[0].display(), .dirs[1].display()
    )]
    ShardTwice { name: String, dirs: [PathBuf; 2] },
    #[error(
        "--to and --skip name entries of one log, but the inputs have several. Recover that cluster or shard on its own."
    )]
    SeveralLogs,
    #[error("an archive does not work with --skip. To stop before a request, use --to.")]
    SkipInArchive,
    #[error("{0}.")]
    Archive(#[from] HistoryError),
    #[error("no snapshot or log entry can be recovered. Restore a backup.")]
    NothingReadable,
    #[error("--to {to} is after the last entry that can be recovered, {end}.")]
    AfterEnd { to: u64, end: u64 },
    #[error("--skip {skip} is after the last entry to recover, {to}.")]
    SkipAfterEnd { skip: Skip, to: u64 },
    #[error("the cluster had no state yet at entry {0}.")]
    NoState(u64),
    #[error(transparent)]
    Replay(#[from] ReplayError),
    #[error("acknowledged writes may be lost: {}. To recover anyway, repeat the command with --accept-loss.", .0.join("; "))]
    LossNotAccepted(Vec<String>),
    #[error("interrupted.")]
    Interrupted,
    #[error("cannot generate a random ID: {0}.")]
    Entropy(#[source] io::Error),
    #[error("cannot start: {0}.")]
    Runtime(#[source] io::Error),
    #[error("cannot use --output {}: {source}.", .output.display())]
    OutputUnusable { output: PathBuf, source: io::Error },
    #[error("--output {} is inside --dir {}. Choose a directory outside of it.", .output.display(), .input.display())]
    OutputInsideInput { output: PathBuf, input: PathBuf },
    #[error("--output {} is not empty. Choose a new or empty directory.", .0.display())]
    OutputNotEmpty(PathBuf),
    #[error(transparent)]
    OpenOutput(#[from] DirectoryError),
    #[error("failed to write {output}: {}.", .source.without_advice())]
    Write { output: String, source: StoreError },
}
