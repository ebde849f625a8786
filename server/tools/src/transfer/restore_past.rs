//! `steadfast restore --to` and `steadfast undo`: bring back the keys of a past state. The keys are
//! written as new commands, so the log is never rewound, and the restore can itself be undone.
//!
//! The state goes into a temporary RDB file and is freed before the first key is sent, because the
//! node may need the same memory. With shards, each has its own history, state and file.

use std::io::{self, BufWriter};
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::sync::Arc;

use steadfast_core::machine::StateMachine;
use steadfast_core::shard::{Layout, SlotSet};
use steadfast_replication::ports::Clock;
use steadfast_server::history::{Point, Position};
use steadfast_server::import::ImportError;
use steadfast_server::import::copier::{Copier, CopyOptions, ExistingData, WhenFull};
use steadfast_server::import::later_writes::LaterWrites;
use steadfast_server::import::past::{
    KeyFilter, LaterKeys, PastKeys, PastSelection, PastSource, dry_run,
};
use steadfast_server::import::plan::LoadPlan;
use steadfast_server::import::report::{ImportStats, counted, format_bytes};
use steadfast_server::os::{OpenFiles, SystemClock, TempFile};
use steadfast_server::redis_format::{ExportOptions, check_coverage, export_state};

use super::args::RestoreArgs;
use super::files::{self, Input, Part};
use super::report::{TransferError, conclude, other_counts};
use super::targets::{Load, Target};
use crate::offline::past::{self, DirArgs};
use crate::progress::{Progress, Unit, print_notice};

/// The hashes that are always merged: Celery's for the jobs that a worker has received, and those of
/// RQ's jobs, which a worker discards if it finds only their IDs.
const JOB_HASHES: [&[u8]; 2] = [b"unacked", b"rq:job:*"];
/// Flushes of two shards that are further apart do not come from one call of a client.
const FLUSH_GAP_MS_MAX: u64 = 60_000;

/// What is known about the state in an [`Input`].
struct Origin {
    cluster_id: u128,
    layout: Option<Layout>,
    position: Position,
    unix_ms: u64,
    flushed_databases: Option<Vec<usize>>,
    source: Arc<PastSource>,
    dir: DirArgs,
}

const fn is_flush(point: Point) -> bool {
    matches!(point, Point::BeforeFlush | Point::BeforeFlushAt(_))
}

pub(super) async fn run(args: &RestoreArgs, point: Point) -> Result<String, TransferError> {
    // The node may close an idle connection, so none is kept during the replay.
    let mut targets = Target::find_all(&args.target).await?;
    let ids: Vec<_> = targets.iter().map(|target| target.status.cluster_id()).collect();
    // This includes the shards that get no keys, because they would get the users.
    let is_empty = targets.iter().all(|target| target.status.keys() == 0);
    // After a flush, the wrong target may be empty too.
    let must_be_own = !args.other_cluster && (is_flush(point) || !is_empty);
    check_dirs(args, &ids, must_be_own)?;
    let (mut origins, inputs) = read_all(args, point, &ids)?;
    let parts = Part::assign(&inputs, &mut targets, args.empty_first)?;
    // The cluster of an archive in a bucket is known only now.
    let is_foreign = origins.iter().all(|origin| !ids.contains(&origin.cluster_id));
    if must_be_own && is_foreign {
        return Err(TransferError::OtherCluster);
    }
    let mut filter = KeyFilter {
        pattern: args.pattern.clone().map(OsStringExt::into_vec).filter(|it| it != b"*"),
        databases: args
            .db
            .map(|db| vec![db.into()])
            .or_else(|| origins[0].flushed_databases.clone()),
        restores_locks: args.with_locks,
    };
    let is_whole = filter.pattern.is_none() && filter.databases.is_none();
    // A new cluster that replaces a lost one gets the whole state.
    match is_foreign && is_whole && (is_empty || args.empty_first) {
        true if args.dry_run => filter.restores_locks = true,
        true => return files::restore(args, inputs).await,
        false if args.with_settings || args.with_users => {
            return Err(TransferError::SettingsWithKeys);
        }
        false if is_foreign => {
            print_notice("note: users, functions, queue rules and feeds are not restored");
        }
        false => {}
    }
    let is_undo = args.is_undo() && !is_foreign;
    let (existing, when_full) = (ExistingData::Keep, WhenFull::SkipKeys);
    let undone_flush = is_undo.then_some(origins[0].position.index + 1);
    let options = || CopyOptions { existing, when_full, undone_flush, ..CopyOptions::default() };
    let plan = |origins: &[Origin]| plan_parts(parts, origins, &inputs, &targets, &filter, is_undo);
    let (undo, steps) = if is_undo && !args.dry_run {
        // The plan of an undo depends on all writes up to the start of its load.
        let mut load = Load::begin(&targets, options()).await?;
        let steps = start_undo(&mut load, &mut origins).await.and_then(|()| plan(&origins));
        if steps.is_err() {
            load.cancel().await;
        }
        (Some(load), steps?)
    } else {
        (None, plan(&origins)?)
    };
    let mut spared = PastKeys::default();
    for input in inputs.iter().filter(|_| args.empty_first) {
        spared.add(input.files.clone().read(None)?, &filter, SystemClock.wall_ms()).await?;
    }
    let mut load = match undo {
        Some(load) => load,
        None => Load::begin(&targets, options()).await?,
    };
    let result = files::until_signal(async {
        if !args.dry_run {
            load.start().await?;
        }
        write_keys(args, &mut load, &inputs, steps, &filter, &spared).await
    });
    let result = result.await;
    let mut stats = load.stats();
    if let [input] = &inputs[..] {
        stats.source_shard = input.files.shard().filter(|it| it.slots != SlotSet::all());
    }
    report(args, &stats, result, flags_to_repeat(args, point, &origins))
}

/// Returns each part with its plan, and with the index of the flush if this is an undo.
fn plan_parts(
    parts: Vec<Part>,
    origins: &[Origin],
    inputs: &[Input],
    targets: &[Target],
    filter: &KeyFilter,
    is_undo: bool,
) -> Result<Vec<(Part, LoadPlan, Option<u64>)>, TransferError> {
    for index in origins.iter().filter_map(|it| it.source.later_writes()?.first_missing()) {
        print_notice(format!(
            "warning: the history has a gap at entry {index}. Keys that clients deleted during the \
             gap come back, and so do the jobs that an undo restored during it"
        ));
    }
    let mut steps = Vec::new();
    for part in parts {
        let (origin, target) = (&origins[part.input], &targets[part.target]);
        let (source, now_ms) = (Arc::clone(&origin.source), SystemClock.wall_ms());
        let selection = PastSelection::new(filter.clone(), source, &target.status, now_ms);
        let plan = part.plan(inputs, Box::new(selection), Some(&target.status))?;
        plan.check_databases(&target.status).map_err(files::unchanged)?;
        if is_undo && plan.bytes() > 0 {
            warn_of_unknown_writes(origin, target);
        }
        steps.push((part, plan, is_undo.then_some(origin.position.index + 1)));
    }
    Ok(steps)
}

/// Makes the checks that need no replay. `clusters` are the IDs of the targets.
fn check_dirs(
    args: &RestoreArgs,
    clusters: &[u128],
    must_be_own: bool,
) -> Result<(), TransferError> {
    let is_own = |dir: &DirArgs| dir.cluster_id().map(|id| clusters.contains(&id));
    let are_own: Vec<_> = args.dirs().iter().map(is_own).collect();
    if must_be_own && are_own.iter().all(|it| *it == Some(false)) {
        Err(TransferError::OtherCluster)
    } else if (args.with_settings || args.with_users) && are_own.contains(&Some(true)) {
        Err(TransferError::SettingsWithKeys)
    } else {
        Ok(())
    }
}

/// Returns the flags that select the same point again, even after another flush or at a later time.
fn flags_to_repeat(args: &RestoreArgs, point: Point, origins: &[Origin]) -> String {
    match origins {
        [origin] if args.merge.is_some() => format!("--flush {}", origin.position.index + 1),
        [origin] => format!("--to {}", origin.position.argument()),
        _ if args.merge.is_some() => {
            let flushes = origins.iter().map(|origin| {
                let name = origin.layout.as_ref().map_or("", Layout::name);
                format!("--flush {} for shard {name}", origin.position.index + 1)
            });
            format!("one --dir at a time ({})", flushes.collect::<Vec<_>>().join(", "))
        }
        _ => format!("--to {point}"),
    }
}

/// Exports the state at `point` of each history, in the order in which the shards have joined.
/// `clusters` are the IDs of the targets.
fn read_all(
    args: &RestoreArgs,
    point: Point,
    clusters: &[u128],
) -> Result<(Vec<Origin>, Vec<Input>), TransferError> {
    let (dirs, mut states) = (args.dirs(), Vec::new());
    if dirs.len() > 1 && matches!(point, Point::Index(_) | Point::BeforeFlushAt(_)) {
        let text = "each shard numbers its own entries, so use a time, `latest` or `before-flush`";
        return Err(TransferError::Histories(text));
    }
    for dir in &dirs {
        let state = read(&dir.with_target_clusters(clusters), point, args);
        states.push(state.map_err(|error| match error {
            TransferError::History(it) if dirs.len() > 1 => TransferError::InDir(dir.path(), it),
            error => error,
        })?);
    }
    // The definitions come from the first state. A flush drops the indexes on the first shard.
    states.sort_by_key(|(origin, _)| origin.layout.as_ref().and_then(Layout::local_index));
    let (origins, mut inputs): (Vec<_>, Vec<_>) = states.into_iter().unzip();
    if origins.len() > 1 {
        let layouts = check_histories(&origins, args.db.is_some())?;
        // If a slot has moved between two flushes, either state may have its keys.
        if !is_flush(point) {
            keep_highest_epochs(&layouts, &mut inputs);
        }
        let slots = inputs.iter().map(|input| &input.slots);
        check_coverage(slots).map_err(TransferError::IncompleteHistory)?;
    }
    Ok((origins, inputs))
}

fn read(dir: &DirArgs, point: Point, args: &RestoreArgs) -> Result<(Origin, Input), TransferError> {
    let (past, writes) = past::load_with(dir, point, args.db.map(usize::from), |history, past| {
        args.is_undo().then(|| LaterWrites::read(history, past))
    })?;
    let merged = args.merge.iter().flatten().cloned().map(OsStringExt::into_vec);
    let merged = merged.chain(JOB_HASHES.map(<[u8]>::to_vec)).collect();
    let later = match writes {
        Some(writes) => LaterKeys::Undo { writes, merged },
        None if args.missing_only => LaterKeys::Keep,
        None => LaterKeys::Replace,
    };
    if past.machine.cluster_id() == 0 {
        return Err(TransferError::BeforeFirstWrite(past.position.index));
    }
    let origin = Origin {
        cluster_id: past.machine.cluster_id(),
        layout: past.machine.shard().cloned(),
        position: past.position,
        unix_ms: past.machine.last_stamp().wall_ms(),
        flushed_databases: past.flushed_databases,
        source: Arc::new(PastSource::new(&past.machine, later)),
        dir: dir.clone(),
    };
    let files = export(past.machine, &dir.temporary_dir()).map_err(TransferError::Preparation)?;
    Ok((origin, Input::new(files)))
}

/// Checks that several states belong to different shards of one deployment, and returns their layouts.
fn check_histories(origins: &[Origin], has_db: bool) -> Result<Vec<&Layout>, TransferError> {
    let layouts: Vec<_> = origins.iter().filter_map(|origin| origin.layout.as_ref()).collect();
    let is_same = |it: &&Layout| {
        it.deployment_id().is_some() && it.deployment_id() == layouts[0].deployment_id()
    };
    let is_other_flush = |it: &Origin| it.unix_ms.abs_diff(origins[0].unix_ms) > FLUSH_GAP_MS_MAX;
    Err(TransferError::Histories(
        if layouts.len() < origins.len() || !layouts.iter().all(is_same) {
            "at that point, they did not all belong to shards of the same cluster"
        } else if layouts.windows(2).any(|pair| pair[0].local_index() == pair[1].local_index()) {
            "two of them belong to the same shard"
        } else if !has_db
            && origins.iter().any(|it| it.flushed_databases != origins[0].flushed_databases)
        {
            "their last flushes emptied different databases. Add --db, or undo one shard at a time"
        } else if origins[0].flushed_databases.is_some() && origins.iter().any(is_other_flush) {
            "their last flushes are more than a minute apart. A flush of an empty shard does not count. \
             See `steadfast history list`, and undo one shard at a time"
        } else {
            return Ok(layouts);
        },
    ))
}

/// Takes each slot only from its latest owner. The states are not from exactly the same moment, so
/// both the source and the target of a move can have its slots.
fn keep_highest_epochs(layouts: &[&Layout], inputs: &mut [Input]) {
    for slot in SlotSet::all().iter() {
        let epoch = |at: usize| layouts[at].epoch_of(slot).0;
        let highest =
            (0..inputs.len()).filter(|at| inputs[*at].slots.contains(slot)).map(epoch).max();
        for (_, input) in inputs.iter_mut().enumerate().filter(|(at, _)| Some(epoch(*at)) < highest)
        {
            input.slots.set(slot..slot + 1, false);
        }
    }
}

/// An undo learns about later writes only from the history that has the flush.
fn warn_of_unknown_writes(origin: &Origin, target: &Target) {
    let is_own = origin.cluster_id == target.status.cluster_id();
    let Some(writes) = origin.source.later_writes() else { return };
    if is_own && !past::is_running(&origin.dir.path()) {
        print_notice(format!(
            "warning: the history in --dir ends at entry {}. Keys that clients deleted since come \
             back, and so do the jobs that an undo restored since. Prefer the directory of a \
             running node",
            writes.last_index()
        ));
    }
    if let (Some(layout), Some(name)) = (&origin.layout, target.status.shard())
        && !is_own
    {
        print_notice(format!(
            "warning: slots have moved from shard {} to shard {name} since the flush. Keys that \
             clients deleted there come back, and a repeated undo queues their jobs again",
            layout.name()
        ));
    }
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

/// Starts the load, and reads the writes since the replay. The load excludes all others, so the
/// queues that another undo has merged are known too.
async fn start_undo(load: &mut Load<'_>, origins: &mut [Origin]) -> Result<(), TransferError> {
    load.start().await?;
    load.on(0, async |it| Ok(it.start().await?)).await?;
    for origin in origins.iter_mut().filter(|it| past::is_running(&it.dir.path())) {
        let own = load.targets.iter().position(|it| it.status.cluster_id() == origin.cluster_id);
        // A shard that has given away all its slots is not a target, and gets no more writes.
        let until = match own {
            Some(at) => load.on(at, async |it| Ok(it.applied_index().await?)).await?,
            None => 0,
        };
        let source = Arc::get_mut(&mut origin.source).expect("no plan shares the source yet");
        if let Some(writes) = source.later_writes_mut() {
            past::read_newest_writes(&origin.dir, writes, until)?;
        }
    }
    Ok(())
}

/// Each of `steps` has a part, its plan, and the index of the flush that it undoes.
async fn write_keys(
    args: &RestoreArgs,
    load: &mut Load<'_>,
    inputs: &[Input],
    steps: Vec<(Part, LoadPlan, Option<u64>)>,
    filter: &KeyFilter,
    spared: &PastKeys,
) -> Result<(), TransferError> {
    for at in (0..load.targets.len()).filter(|_| args.empty_first) {
        load.on(at, async |it| Ok(filter.delete_keys(it, spared, args.dry_run).await?)).await?;
    }
    for (part, mut plan, undone_flush) in steps {
        let file = &inputs[part.input].files;
        let work = async |copier: &mut Copier| {
            copier.begin_file(!part.is_first(), undone_flush).await?;
            copier.stats.add_skipped(plan.found());
            let target = copier.status().await?;
            if !args.dry_run {
                plan.assign_rooms(target);
                return files::copy(copier, file, Some(plan)).await;
            }
            if let Err(ImportError::TooLarge { needed, available, .. }) =
                plan.check_memory(target, !args.empty_first)
            {
                print_notice(format!(
                    "warning: keys may be evicted or left out, because the selected keys take {}, \
                     and {} are free",
                    format_bytes(needed),
                    format_bytes(available)
                ));
            }
            Ok(dry_run(copier, file.clone().read(Some(plan))?).await?)
        };
        load.on(part.target, work).await?;
    }
    if args.dry_run { Ok(()) } else { load.finish().await }
}

fn report(
    args: &RestoreArgs,
    stats: &ImportStats,
    result: Result<(), TransferError>,
    point: String,
) -> Result<String, TransferError> {
    if args.is_undo() && (stats.has_started || args.dry_run) {
        print_notice(
            "warning: elements that were removed since the flush can return, so a job may run \
             twice. A key that a script has deleted can also return, if it is merged or the script \
             did not declare it",
        );
    }
    let verb = if args.dry_run { "would restore" } else { "restored" };
    let done =
        format!("{verb} {}{}", counted(stats.keys, "key"), other_counts(stats, args.dry_run));
    match result {
        Err(error) if !stats.has_started => Err(TransferError::NothingWritten(error.into())),
        Err(error) => Err(TransferError::PartlyRestored { done, point, source: error.into() }),
        Ok(()) => {
            if stats.source_keys() == 0 {
                print_notice("warning: no key was selected. Check the point, --match and --db");
            }
            conclude(stats, &done, &point)
        }
    }
}
