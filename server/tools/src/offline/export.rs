//! `steadfast export`: writes the state in a data directory to an RDB file. The file is a
//! point-in-time copy as of a single log entry. The directory is not modified.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use indicatif::HumanBytes;
use steadfast_core::machine::StateMachine;
use steadfast_ops::history::{HistoryError, Point};
use steadfast_replication::storage::{StoreError, dry_run_recovery};
use steadfast_replication::types::DigestError;
use steadfast_server::os::{DirectoryError, FileDisk};
use steadfast_server::private_files::{create_private_file, rename_durably, with_suffix};
use steadfast_server::redis_format::{ExportOptions, ExportedKeys, RdbCompatibility, export_state};
use thiserror::Error;

use crate::offline::past::{self, DirArgs, parse_point};
use crate::offline::replay::{self, ReplayError, ReplayResult};
use crate::paths::PathKind;
use crate::progress::{Progress, Unit, exit_code, print_notice, print_result};
use crate::signals::on_stop_signal;

/// The default of Redis's setting `databases`.
const REDIS_DATABASES: usize = 16;
/// What an empty Redis uses, and what it may need for a key beyond this server's charge.
const REDIS_BASE_BYTES: u64 = 2 << 20;
const REDIS_KEY_BYTES: u64 = 64;

/// Flags of `steadfast export`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ExportArgs {
    /// The RDB file to write. It must not exist.
    #[arg(value_parser = PathKind::Local)]
    file: PathBuf,
    /// The source. Without --to, the node must be stopped.
    #[command(flatten)]
    pub(crate) dir: DirArgs,
    /// Export the state at this point of the history: `latest`, `10m`, `before-flush`, the index of
    /// an entry, or an RFC 3339 time. The node may be running; without this flag, it must be stopped.
    #[arg(long, value_name = "POINT", value_parser = parse_point)]
    to: Option<Point>,
    /// Leave out JSON keys, so that a Redis without the JSON module can load the file.
    #[arg(long)]
    skip_json: bool,
    /// Write the file for Valkey instead of Redis. They differ only if hash fields have TTLs.
    #[arg(long)]
    valkey: bool,
}

impl ExportArgs {
    fn compatibility(&self, machine: &StateMachine) -> RdbCompatibility {
        let redis = RdbCompatibility::of(machine);
        if self.valkey { redis.for_valkey() } else { redis }
    }

    /// Returns the directory of the RDB file, which also holds the temporary files.
    fn output_dir(&self) -> &Path {
        self.file
            .parent()
            .filter(|dir| !dir.as_os_str().is_empty())
            .unwrap_or_else(|| Path::new("."))
    }
}

/// An error from `steadfast export`.
#[derive(Debug, Error)]
enum ExportError {
    #[error("{} already exists and was not changed. Choose another file name.", .0.display())]
    FileExists(PathBuf),
    #[error("a node is running on {}. Nothing was written. Stop it, or add `--to latest`.", .0.display())]
    Running(PathBuf),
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
    exit_code(export(args).map(print_result))
}

fn export(args: &ExportArgs) -> Result<String, ExportError> {
    if args.file.exists() {
        return Err(ExportError::FileExists(args.file.clone()));
    }
    let part = with_suffix(&args.file, ".part");
    let write_error = |source| {
        let _ = fs::remove_file(&part); // it may not exist
        ExportError::Write { path: args.file.clone(), source }
    };
    let (unfinished, finished) = (part.clone(), args.file.clone());
    let _cleanup = on_stop_signal(move |signal| {
        let _ = fs::remove_file(&unfinished); // it may not exist
        if !finished.exists() {
            print_notice("steadfast: the export was interrupted. Nothing was written.");
            signal.exit();
        }
    })
    .map_err(write_error)?;
    let (machine, note) = match args.to {
        Some(point) => (past::load(&args.dir, point, None)?.machine, String::new()),
        None => load_state(&args.dir.path())?,
    };
    let keys = write(&machine, args, &part).map_err(write_error)?;
    rename_durably(&part, &args.file).map_err(write_error)?;
    let summary = summary(&machine, args, keys, &note);
    past::discard(machine);
    Ok(summary)
}

/// Describes what the file has, what it lacks, and what Redis needs to load it.
fn summary(machine: &StateMachine, args: &ExportArgs, keys: ExportedKeys, note: &str) -> String {
    let (ExportedKeys { written, json }, file) = (keys, args.file.display());
    let compatibility = args.compatibility(machine);
    let server = match compatibility {
        RdbCompatibility::Redis70 if args.valkey => "Valkey 7.2",
        RdbCompatibility::Redis70 => "Redis 7.0",
        RdbCompatibility::Redis74 => "Redis 7.4",
        RdbCompatibility::Valkey90 => "Valkey 9.0",
    };
    let needs_module = json > 0 && !args.skip_json;
    let module = if needs_module { " with the JSON module" } else { "" };
    let mut lines =
        vec![format!("wrote {written} keys to {file}, for {server} and later{module}{note}")];
    if let saved @ 1.. = machine.memory_stats().saved_bytes {
        // Redis's allocator rounds each string up, by at most a quarter.
        let data = (machine.used_bytes() + saved) * 5 / 4;
        lines.push(format!(
            "note: give Redis a `maxmemory` of {}mb, or it may evict keys or refuse writes. The \
             keys take only {} here, because strings are compressed",
            (REDIS_BASE_BYTES + data + written * REDIS_KEY_BYTES).div_ceil(1 << 20),
            HumanBytes(machine.used_bytes())
        ));
    }
    if compatibility == RdbCompatibility::Redis74 {
        let text = "note: Valkey cannot load this file, because hash fields have TTLs. For Valkey, \
                    export again with --valkey";
        lines.push(text.to_owned());
    }
    if needs_module {
        lines.push(format!(
            "warning: plain Redis, such as redis:7-alpine, cannot load this file, because it has \
             {json} JSON keys. To leave them out, export again with --skip-json"
        ));
    } else if args.skip_json {
        lines.push(format!("left out {json} JSON keys"));
    }
    if let Some(db) = machine.databases_in_use().last().filter(|db| *db >= REDIS_DATABASES) {
        lines.push(format!(
            "warning: database {db} has keys, so start Redis with --databases {} or more",
            db + 1
        ));
    }
    lines.join("\n")
}

/// Replays a directory's entire log. Returns the resulting state and a note for the operator.
///
/// The stored commit index is ignored, because it lags behind the acknowledged writes. Applying the
/// later entries is safe, because no client has been told that they were not applied.
fn load_state(dir: &Path) -> Result<(StateMachine, String), ExportError> {
    replay::check_import_finished(dir)?;
    let mut log = match replay::open(dir) {
        Err(ReplayError::Directory(DirectoryError::Locked(_))) => {
            return Err(ExportError::Running(dir.into()));
        }
        opened => opened?,
    };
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
    past::note_shard(machine.shard());
    let note = if log.voters().ids().count() > 1 {
        format!(
            ". This is one member's log, up to entry {end}; other members may have later writes, \
             unless this one has answered a read after the last write. To include those, run `steadfast recover` on the directories of a \
             majority and export the result"
        )
    } else {
        String::new()
    };
    Ok((machine, note))
}

fn write(machine: &StateMachine, args: &ExportArgs, path: &Path) -> io::Result<ExportedKeys> {
    let total = machine.databases_in_use().map(|db| machine.database_stats(db).keys).sum();
    let progress = Progress::start("exporting", Unit::Items("keys"), Some(total));
    let options = ExportOptions {
        skips_json: args.skip_json,
        keeps_frames: false,
        compatibility: Some(args.compatibility(machine)),
        temporary_dir: Some(args.output_dir()),
    };
    let mut out = BufWriter::new(create_private_file(path)?);
    let written = export_state(machine, options, &mut out, &|keys| progress.set_done(keys))?;
    out.into_inner()?.sync_all()?;
    Ok(written)
}
