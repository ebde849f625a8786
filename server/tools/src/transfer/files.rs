//! `steadfast import PATH` and `steadfast restore FILE`: checks the files, and loads them.

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use steadfast_server::import::ImportError;
use steadfast_server::import::copier::{Copier, CopyOptions, ExistingData};
use steadfast_server::import::metadata::BackupUsers;
use steadfast_server::import::plan::{Everything, LoadPlan, PlanDetail, Selection};
use steadfast_server::import::report::ImportStats;
use steadfast_server::import::status::TargetStatus;
use steadfast_server::os::OpenFiles;
use steadfast_server::redis_format::RedisFiles;

use super::args::{ImportArgs, RestoreArgs};
use super::report::{TransferError, notes, summary};
use super::{connect, existing_data_policy, import_result};
use crate::bucket::BucketPath;
use crate::client::args::NodeArgs;
use crate::progress::{Progress, Unit, print_notice};
use crate::shard::report::ShardNode;
use crate::signals::StopSignals;

/// The path that stands for standard input.
const STANDARD_INPUT: &str = "-";

/// Opens an RDB file, which may be in a bucket, or standard input.
pub(super) fn open_rdb(path: &Path) -> Result<OpenFiles, TransferError> {
    if let Some(object) = BucketPath::parse(path).map_err(TransferError::Preparation)? {
        let (name, size) = (object.to_string(), object.size().map_err(TransferError::Preparation)?);
        let Some(size) = size else { return Err(TransferError::NoObject(name)) };
        return Ok(OpenFiles::rdb(
            &name,
            object.download(size).map_err(TransferError::Preparation)?,
        ));
    }
    if path.is_dir() {
        return Err(TransferError::Directory(path.to_owned()));
    }
    if path != Path::new(STANDARD_INPUT) {
        return open(RedisFiles::rdb(path));
    }
    let input = io::stdin().as_fd().try_clone_to_owned().map_err(TransferError::Runtime)?;
    Ok(OpenFiles::rdb("standard input", File::from(input)))
}

fn open(files: RedisFiles) -> Result<OpenFiles, TransferError> {
    files.paths.iter().for_each(|path| print_notice(format!("reading {}", path.display())));
    OpenFiles::open(files).map_err(unchanged)
}

/// Adds to an error that the target is unchanged.
pub(super) fn unchanged(error: ImportError) -> TransferError {
    ImportError::Verification(error.into()).into()
}

pub(super) async fn import(args: &ImportArgs, path: &Path) -> Result<String, TransferError> {
    let files = if path == Path::new(STANDARD_INPUT) {
        open_rdb(path)?
    } else {
        open(RedisFiles::from_path(path)?)?
    };
    let has_commands = files.has_commands();
    if args.keep && has_commands {
        return Err(TransferError::KeepWithCommands);
    }
    let options = CopyOptions {
        existing: existing_data_policy(args),
        has_commands,
        ..CopyOptions::default()
    };
    let needs_all = args.empty_first && !args.skip_unsupported;
    let stats = load(&args.target, files, options, needs_all).await?;
    import_result(args, &stats, format!("imported {}", summary(&stats)))
}

/// Restores everything in a backup.
pub(super) async fn restore(args: &RestoreArgs, files: OpenFiles) -> Result<String, TransferError> {
    let users = BackupUsers::new(args.target.user.as_deref().unwrap_or_default());
    let options = CopyOptions {
        existing: if args.empty_first { ExistingData::Flush } else { ExistingData::MustBeEmpty },
        users: Some(users),
        applies_settings: args.with_settings,
        ..CopyOptions::default()
    };
    let stats = load(&args.target, files, options, true).await?;
    let done = format!("restored {}{}", summary(&stats), notes(&stats));
    let done = match stats.other_settings.join(", ") {
        settings if settings.is_empty() => done,
        settings if args.with_settings => {
            format!("{done}. The settings from the backup are: {settings}")
        }
        settings => format!(
            "{done}. The target keeps its settings. With --with-settings, it would get: {settings}"
        ),
    };
    if stats.is_complete() {
        return Ok(done);
    }
    Err(TransferError::IncompleteRestore { done, missing: stats.describe_omitted() })
}

/// Loads all of `files`. Changes nothing if they are damaged or too large, or if `needs_all` is set
/// and they have unsupported keys. A pipe is checked first only if the target's data is deleted, or
/// if the target is a shard.
async fn load(
    target: &NodeArgs,
    mut files: OpenFiles,
    mut options: CopyOptions,
    needs_all: bool,
) -> Result<ImportStats, TransferError> {
    // Report a wrong address or password before the files are read. Connect again afterwards,
    // because the node may close an idle connection.
    let existing = options.existing;
    let mut copier = connect(target).await?;
    if let Some(users) = options.users.take() {
        options.users = Some(users.keeping_passwords(copier.has_default_password().await?));
    }
    copier.begin(CopyOptions { existing, ..CopyOptions::default() }).await?;
    let status = copier.status().await?;
    if let Some(name) = status.shard() {
        check_shard_target(target, name, &options)?;
    }
    let kept = Some(status).filter(|_| existing != ExistingData::Flush);
    if (existing == ExistingData::Flush || status.shard().is_some()) && files.bytes(None).is_none()
    {
        with_progress("receiving", None, |on_read| files.store_pipes(on_read))
            .map_err(TransferError::Preparation)?;
    }
    let plan = files.bytes(None).map(|_| plan(&files, Box::new(Everything), kept)).transpose()?;
    copier = connect(target).await?;
    if let Some(plan) = &plan {
        let status = copier.status().await?.clone();
        let status = if options.applies_settings { plan.apply_settings(status) } else { status };
        if existing != ExistingData::Keep {
            check_same_shard(plan.source_shard(), &status)?;
        }
        plan.check_shard(&status).map_err(unchanged)?;
        plan.check_memory(&status, existing == ExistingData::Keep).map_err(unchanged)?;
        if needs_all {
            plan.check_databases(&status).map_err(unchanged)?;
        }
        if needs_all && !plan.found().is_complete() {
            return Err(TransferError::Unloadable(plan.found().describe_omitted()));
        }
    }
    copier.begin(options).await?;
    copy(&mut copier, files, plan)
        .await
        .map_err(|error| error.with_progress(&copier.stats, existing))?;
    Ok(copier.stats)
}

/// Fails if the load into the shard `name` is known to stop midway.
fn check_shard_target(
    target: &NodeArgs,
    name: &str,
    options: &CopyOptions,
) -> Result<(), TransferError> {
    if options.has_commands {
        return Err(TransferError::CommandsToShard(name.to_owned()));
    }
    // A user who may not run INSPECT learns of a missing shard from the load's own error.
    let Ok(node) = ShardNode::connect(target) else { return Ok(()) };
    node.unavailable_shard().map_or(Ok(()), |it| Err(TransferError::ShardUnavailable(it.into())))
}

/// Fails if the source and the target are shards with different names.
pub(super) fn check_same_shard(
    source: Option<&str>,
    target: &TargetStatus,
) -> Result<(), TransferError> {
    match source.zip(target.shard()) {
        Some((source, target)) if source != target => {
            Err(TransferError::OtherShard { source_shard: source.into(), target: target.into() })
        }
        _ => Ok(()),
    }
}

/// Runs `work`, which reports the number of bytes of each read.
fn with_progress<T>(label: &str, total: Option<u64>, work: impl FnOnce(&dyn Fn(u64)) -> T) -> T {
    let (progress, done) = (Progress::start(label, Unit::Bytes, total), Cell::new(0));
    work(&|bytes| {
        done.update(|done| done + bytes);
        progress.set_done(done.get());
    })
}

/// Verifies the files, and plans the load of the selected items. `target` is `None` if its search
/// indexes are dropped first.
pub(super) fn plan(
    files: &OpenFiles,
    selection: Box<dyn Selection>,
    target: Option<&TargetStatus>,
) -> Result<LoadPlan, TransferError> {
    with_progress("verifying", files.bytes(None), |on_read| {
        files.plan(selection, PlanDetail::Sizes(target), on_read)
    })
    .map_err(unchanged)
}

/// Sends the files to the target, until a signal arrives.
pub(super) async fn copy(
    copier: &mut Copier,
    files: OpenFiles,
    plan: Option<LoadPlan>,
) -> Result<(), TransferError> {
    let mut signals = StopSignals::listen().map_err(TransferError::Runtime)?;
    let (size, all_passes) = (files.bytes(None), files.bytes(plan.as_ref()));
    let progress = Progress::start("loading", Unit::Bytes, size);
    let scale = size.zip(all_passes).map_or(1.0, |(size, all)| size as f64 / all as f64);
    let on_notice = |text: &str| progress.notice(text);
    let on_batch = |bytes: u64, stats: &ImportStats| {
        progress.set_done((bytes as f64 * scale) as u64);
        progress.set_detail(stats);
    };
    tokio::select! {
        biased; // handle Ctrl-C first
        () = signals.recv() => Err(TransferError::Interrupted),
        copied = copier.copy(files.read(plan)?, &on_notice, &on_batch) => Ok(copied?),
    }
}
