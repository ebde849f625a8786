//! Error types for `steadfast migrate`.

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

use steadfast_core::snapshot::SnapshotError;
use steadfast_server::os::DirectoryError;
use steadfast_server::redis_format::ReadError;
use thiserror::Error;

use crate::offline::recover::RecoverError;
use crate::offline::replay::ReplayError;

const DISK_ADVICE: &str = "If the disk is full, set TMPDIR to a directory on a disk that has room for \
     the input and for one more snapshot.";

/// An error that prevented the new data directory from being written.
#[derive(Debug, Error)]
pub(super) enum MigrateError {
    #[error(
        "{} is from version 0.2.0 or later, and needs no migration. Start a node on it, or use \
         `steadfast recover`.",
        .0.display()
    )]
    AlreadyCurrent(PathBuf),
    #[error("cannot run --old-binary {}: {source}.", .path.display())]
    CannotRun { path: PathBuf, source: io::Error },
    #[error(
        "--old-binary {} is not a steadfast from before version 0.2.0: its --version prints \
         {version:?}. Pass the program that has written the data.",
        .path.display()
    )]
    WrongProgram { path: PathBuf, version: String },
    #[error("cannot copy {} to {}: {source}. {DISK_ADVICE}", .from.display(), .to.display())]
    Copy { from: PathBuf, to: PathBuf, source: io::Error },
    #[error("the old program has failed ({0}). Its reason is above. {DISK_ADVICE}")]
    OldProgramFailed(ExitStatus),
    #[error(
        "this development build cannot tell whether the input has all acknowledged writes. The \
         directory of a single node has them, but that of a cluster member or an archive may lack \
         the last ones. Pass one --dir, which for a cluster is that of the last leader, and \
         --accept-loss."
    )]
    CannotCompareLogs,
    #[error(
        "the old program has not written a snapshot of version 0.1.0. Pass the program that has \
         written the data as --old-binary."
    )]
    NoSnapshot,
    #[error("cannot convert the result of the old program: {0}.")]
    Snapshot(#[from] SnapshotError),
    #[error("cannot read the RDB file of the old program: {0}.")]
    Export(#[source] ReadError),
    #[error("{} does not hold what was written to it. Delete it, and check the disk.", .0.display())]
    Differs(PathBuf),
    #[error("cannot {action} {}: {source}.", .path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error(transparent)]
    Replay(#[from] ReplayError),
    #[error(transparent)]
    Output(#[from] RecoverError),
}

impl MigrateError {
    /// Returns a function that describes the failure of an action on a file.
    pub(super) fn io(action: &'static str, path: &Path) -> impl Fn(io::Error) -> Self {
        move |source| Self::Io { action, path: path.to_owned(), source }
    }
}
