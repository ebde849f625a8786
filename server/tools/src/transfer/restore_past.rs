//! `steadfast restore --to`: brings back the keys of a past state. The keys are written as new
//! commands, so the log is never rewound, and the restore can itself be undone.
//!
//! The state goes into a temporary RDB file and is freed before the first key is sent, because the
//! node may need the same memory.

use std::io::{self, BufWriter};
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

use steadfast_core::machine::StateMachine;
use steadfast_core::shard::Layout;
use steadfast_core::state::load::LoadMode;
use steadfast_replication::ports::Clock;
use steadfast_server::history::Point;
use steadfast_server::import::copier::{Copier, CopyOptions, ExistingData, WhenFull};
use steadfast_server::import::later_writes::LaterWrites;
use steadfast_server::import::past::{KeyFilter, PastSelection, dry_run};
use steadfast_server::import::plan::LoadPlan;
use steadfast_server::import::report::{ImportStats, counted};
use steadfast_server::os::{OpenFiles, SystemClock, TempFile};
use steadfast_server::redis_format::{ExportOptions, export_state};

use super::args::RestoreArgs;
use super::report::{TransferError, notes};
use super::{connect, files};
use crate::offline::past;
use crate::progress::{Progress, Unit, print_notice};

pub(super) async fn run(args: &RestoreArgs, point: Point) -> Result<String, TransferError> {
    let is_undo = matches!(point, Point::BeforeFlush | Point::BeforeFlushAt(_));
    let mode = match (args.missing_only, is_undo) {
        (false, _) => LoadMode::Replace,
        (true, false) => LoadMode::Keep,
        (true, true) => LoadMode::Merge,
    };
    // The node may close an idle connection, so this one is not kept during the replay.
    let target = connect(&args.target).await?.status().await?.clone();
    let (dir, db) = (args.dir.with_target_cluster(target.cluster_id()), args.db.map(usize::from));
    let (past, later) = past::load_with(&dir, point, db, |history, past| match mode {
        LoadMode::Merge => LaterWrites::read(history, past),
        LoadMode::Replace | LoadMode::Keep => LaterWrites::default(),
    })?;
    files::check_same_shard(past.machine.shard().map(Layout::name), &target)?;
    // After a flush, the wrong target may be empty too.
    let is_foreign = past.machine.cluster_id() != target.cluster_id();
    if is_foreign && !args.other_cluster && (is_undo || target.keys() > 0) {
        return Err(TransferError::OtherCluster);
    }
    if let Some(index) = later.first_missing() {
        print_notice(format!(
            "warning: the history has a gap at entry {index}. Keys that clients deleted during the \
             gap come back, and so do the jobs that an undo restored during it"
        ));
    }
    let mut filter = KeyFilter {
        pattern: args.pattern.clone().map(OsStringExt::into_vec).filter(|it| it != b"*"),
        databases: db.map(|db| vec![db]).or(past.flushed_databases),
        restores_locks: args.with_locks,
    };
    let (past_ms, dir) = (past.machine.last_stamp().wall_ms(), dir.temporary_dir());
    let file = export(past.machine, &dir).map_err(TransferError::Preparation)?;

    let is_whole = filter.pattern.is_none() && filter.databases.is_none();
    // A new cluster that replaces a lost one gets the whole state.
    match is_foreign && is_whole && (target.keys() == 0 || args.empty_first) {
        true if args.dry_run => filter.restores_locks = true,
        true => return files::restore(args, file).await,
        false if args.with_settings => return Err(TransferError::SettingsWithKeys),
        false if is_foreign => {
            print_notice("note: users, functions, queue rules and feeds are not restored");
        }
        false => {}
    }
    let selection =
        PastSelection::new(filter.clone(), later, &target, (past_ms, SystemClock.wall_ms()));
    let plan = files::plan(&file, Box::new(selection), Some(&target))?;
    plan.check_shard(&target).map_err(files::unchanged)?;
    plan.check_databases(&target).map_err(files::unchanged)?;
    let mut copier = connect(&args.target).await?;
    let options = CopyOptions {
        existing: ExistingData::Keep,
        when_full: WhenFull::SkipKeys,
        undone_flush: (mode == LoadMode::Merge && !is_foreign).then_some(past.position.index + 1),
        ..CopyOptions::default()
    };
    copier.begin(options).await.map_err(files::unchanged)?;
    let result = write_keys(args, &mut copier, (file, plan), &filter, mode).await;
    report(args, &copier.stats, result, past.position.argument())
}

/// Writes a state to a temporary file in `dir`, and frees it.
fn export(state: StateMachine, dir: &Path) -> io::Result<OpenFiles> {
    let keys: usize = state.databases_in_use().map(|db| state.key_count(db)).sum();
    let progress = Progress::start("exporting", Unit::Items("keys"), Some(keys as u64));
    let mut file = BufWriter::new(TempFile::new_in(dir)?);
    let options = ExportOptions { temporary_dir: Some(dir), ..ExportOptions::default() };
    export_state(&state, options, &mut file, &|keys| progress.set_done(keys))?;
    past::discard(state);
    Ok(OpenFiles::rdb("the temporary file", file.into_inner()?.into_file()))
}

async fn write_keys(
    args: &RestoreArgs,
    copier: &mut Copier,
    (file, mut plan): (OpenFiles, LoadPlan),
    filter: &KeyFilter,
    mode: LoadMode,
) -> Result<(), TransferError> {
    copier.stats.add_skipped(plan.found());
    if args.empty_first {
        filter.delete_keys(copier, args.dry_run).await?;
    }
    let target = copier.status().await?;
    if !args.dry_run {
        plan.limit_to_free_memory(mode, target);
        return files::copy(copier, file, Some(plan)).await;
    }
    if let Err(shortage) = plan.check_memory(target, !args.empty_first) {
        print_notice(format!("warning: keys may be left out, because {shortage}"));
    }
    Ok(dry_run(copier, file.read(Some(plan))?, mode).await?)
}

fn report(
    args: &RestoreArgs,
    stats: &ImportStats,
    result: Result<(), TransferError>,
    point: String,
) -> Result<String, TransferError> {
    if let Some(queues) = stats.unmerged_queues.describe("queue") {
        print_notice(format!(
            "note: did not merge {queues}. The key already has the old elements, was deleted since, \
             has a TTL or another type, or has overlapping stream IDs. To see the old value, run \
             `steadfast export FILE --to {point}`"
        ));
    }
    let done = describe(args, stats) + &notes(stats);
    let left_out = [(&stats.unfitting_queues, "queue"), (&stats.unfitting_keys, "key")];
    let left_out = left_out.iter().filter_map(|(list, noun)| list.describe(noun));
    let missing = left_out.chain((!stats.is_complete()).then(|| stats.describe_omitted()));
    let missing = missing.collect::<Vec<_>>().join(" and ");
    match result {
        Err(error) if !stats.has_started => Err(TransferError::NothingWritten(error.into())),
        Err(error) => Err(TransferError::PartlyRestored { done, point, source: error.into() }),
        Ok(()) if missing.is_empty() => Ok(done),
        Ok(()) if stats.is_complete() => Err(TransferError::LeftOut { done, missing, point }),
        Ok(()) => Err(TransferError::IncompleteRestore { done, missing }),
    }
}

fn describe(args: &RestoreArgs, stats: &ImportStats) -> String {
    let verb = |done: &'static str, planned| if args.dry_run { planned } else { done };
    let existing = match (args.missing_only, args.empty_first) {
        (true, _) => (verb("kept", "keep"), stats.kept, "newer key"),
        (_, true) => (verb("first deleted", "first delete"), stats.deleted, "key"),
        _ => ("overwrite", stats.kept, "existing key"),
    };
    let others = [
        (verb("merged", "merge"), stats.merged, "queue"),
        existing,
        (verb("skipped", "skip"), stats.restored_earlier, "previously restored queue"),
        (verb("skipped", "skip"), stats.skipped_locks, "lock"),
        (verb("skipped", "skip"), stats.expired_keys, "expired key"),
    ];
    let others = others.into_iter().filter(|(_, count, _)| *count > 0);
    let all = std::iter::once((verb("restored", "would restore"), stats.keys, "key")).chain(others);
    all.map(|(verb, count, noun)| format!("{verb} {}", counted(count, noun)))
        .collect::<Vec<_>>()
        .join(", ")
}
