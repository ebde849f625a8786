//! `steadfast export`: writes the state in a data directory to an RDB file. The file is a
//! point-in-time copy as of a single log entry. The directory is not modified.
#![allow(clippy::print_stdout)] // command-line tool

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use steadfast_core::machine::StateMachine;
use steadfast_replication::storage::{StoreError, dry_run_recovery};
use steadfast_replication::types::DigestError;
use steadfast_server::history::{HistoryError, Point};
use steadfast_server::os::FileDisk;
use steadfast_server::private_files::{create_private_file, rename_durably};
use steadfast_server::redis_format::{RdbCompatibility, write_state};
use thiserror::Error;

use crate::offline::exit_code;
use crate::offline::past::{self, DirArgs};
use crate::offline::replay::{self, ReplayError, ReplayResult};

/// Flags of `steadfast export`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ExportArgs {
    /// The RDB file to write. It must not exist.
    file: PathBuf,
    /// The source. Without --to, the node must be stopped.
    #[command(flatten)]
    pub(crate) dir: DirArgs,
    /// Export the state at this point of the history: `before-flush`, the index of an entry, or an
    /// RFC 3339 time. The node may be running; without this flag, it must be stopped.
    #[arg(long, value_name = "POINT")]
    to: Option<Point>,
}

/// An error from `steadfast export`.
#[derive(Debug, Error)]
enum ExportError {
    #[error("{} already exists and was not changed. Choose another file name.", .0.display())]
    FileExists(PathBuf),
    #[error(transparent)]
    Replay(#[from] ReplayError),
    #[error("{0}.")]
    History(#[from] HistoryError),
    #[error(
        "{0}. Nothing was written. Salvage the directory with `steadfast recover`, and export the result."
    )]
    Damaged(#[source] StoreError),
    #[error(
        "the state in {} had diverged from the other nodes and has not been repaired. Nothing was \
         written. Export another node.",
        .0.display()
    )]
    Diverged(PathBuf),
    #[error("cannot write {}: {source}. The data directory was not changed.", .path.display())]
    Write { path: PathBuf, source: io::Error },
}

/// Runs `steadfast export` and returns its exit code.
pub(crate) fn run(args: &ExportArgs) -> ExitCode {
    exit_code(export(args).map(|text| println!("{text}")))
}

fn export(args: &ExportArgs) -> Result<String, ExportError> {
    let file = args.file.display();
    if args.file.exists() {
        return Err(ExportError::FileExists(args.file.clone()));
    }
    let (machine, note) = match args.to {
        Some(point) => (past::load(&args.dir, point, None)?.machine, String::new()),
        None => load_state(&args.dir.path())?,
    };
    let mut temp_path = args.file.clone().into_os_string();
    temp_path.push(".part");
    let part = PathBuf::from(temp_path);
    let written = write(&machine, &part).and_then(|written| {
        rename_durably(&part, &args.file)?;
        Ok(written)
    });
    let (keys, compatibility) = written.map_err(|source| {
        let _ = fs::remove_file(&part); // it may not exist
        ExportError::Write { path: args.file.clone(), source }
    })?;
    let version = if compatibility == RdbCompatibility::Redis70 { "7.0" } else { "7.4" };
    Ok(format!("wrote {keys} keys to {file}, for Redis {version} and later{note}"))
}

/// Replays a directory's entire log. Returns the resulting state and a note for the operator.
///
/// The stored commit index is ignored, because it lags behind the acknowledged writes. Applying the
/// later entries is safe, because no client has been told that they were not applied.
fn load_state(dir: &Path) -> Result<(StateMachine, String), ExportError> {
    replay::check_import_finished(dir)?;
    let mut log = replay::open(dir)?;
    if !log.is_complete() {
        // An incomplete log is not necessarily damaged. A node can start after a torn final write,
        // or from a copy of a running node's directory.
        drop(log);
        let disk = FileDisk::existing(&dir.to_string_lossy()).map_err(ReplayError::from)?;
        dry_run_recovery(&disk).map_err(ExportError::Damaged)?;
        drop(disk); // it holds the directory's lock
        log = replay::open(dir)?;
    }
    if log.meta().is_some_and(|meta| meta.diverged_from.is_some()) {
        return Err(ExportError::Diverged(dir.into()));
    }
    log.damage().for_each(|damage| eprintln!("{damage}"));
    let end = log.end().index;
    if end == 0 {
        return Err(ReplayError::NoData(dir.into()).into());
    }
    let ReplayResult { machine, digest_error, .. } = replay::replay(&log, end, &BTreeSet::new())?;
    match digest_error {
        Some(error @ DigestError::Mismatch(_)) => return Err(HistoryError::from(error).into()),
        Some(error @ DigestError::OtherVersion(_)) => eprintln!("warning: {error}"),
        None => {}
    }
    let note = if log.voters().ids().count() > 1 {
        format!(
            ". This is one member's log, up to entry {end}; other members may have later writes. \
             To include all acknowledged writes, run `steadfast recover` on the directories of a \
             majority and export the result"
        )
    } else {
        String::new()
    };
    Ok((machine, note))
}

fn write(machine: &StateMachine, path: &Path) -> io::Result<(u64, RdbCompatibility)> {
    let mut out = BufWriter::new(create_private_file(path)?);
    let written = write_state(machine, &mut out)?;
    out.into_inner()?.sync_all()?;
    Ok(written)
}
