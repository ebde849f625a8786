//! `steadfast restore --to` and `steadfast undo`: bring back the keys of a past state. The keys are
//! written as new commands, so the log is never rewound, and the restore can itself be undone.
//!
//! The state goes into a temporary RDB file and is freed before the first key is sent, because the
//! node may need the same memory. An undo then replays the later entries. With shards, each has its own
//! history, state and file.

use std::io::{self, BufWriter};
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::sync::Arc;

use steadfast_core::shard::{Layout, SlotSet};
use steadfast_core::state::State;
use steadfast_ops::history::{HistoryError, PastState, Point, Position};
use steadfast_ops::import::ImportError;
use steadfast_ops::import::copier::{Copier, CopyOptions, ExistingData, WhenFull};
use steadfast_ops::import::later_writes::LaterReplay;
use steadfast_ops::import::past::{KeyFilter, LaterKeys, PastSelection, PastSource, Undo, dry_run};
use steadfast_ops::import::plan::LoadPlan;
use steadfast_ops::import::report::{ImportStats, counted, format_bytes};
use steadfast_ops::import::source::OpenFiles;
use steadfast_ops::import::stale_keys::RestoredKeys;
use steadfast_replication::ports::Clock;
use steadfast_server::os::{SystemClock, TempFile};
use steadfast_server::redis_format::{ExportOptions, check_coverage, export_state};

use super::args::RestoreArgs;
use super::files::{self, Input, Part};
use super::report::{TransferError, conclude, other_counts};
use super::targets::{Load, Target};
use crate::offline::past::{self, DirArgs};
use crate::progress::{Progress, Unit, print_notice};

/// Flushes of two shards that are further apart need not come from one call of a client.
const FLUSH_GAP_MS_MAX: u64 = 5000;

/// What is known about the state in an [`Input`].
struct Origin {
    cluster_id: u128,
    layout: Option<Layout>,
    position: Position,
    unix_ms: u64,
    flushed_databases: Option<Vec<usize>>,
    source: Arc<PastSource>,
    dir: DirArgs,
    /// In an undo, until its writes are in `source`.
    replay: Option<LaterReplay>,
}

/// A part, its plan, and the index of the flush that it undoes.
type Step = (Part, LoadPlan, Option<u64>);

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
    let (mut origins, inputs) = read_all(args, point, &targets)?;
    let parts = Part::assign(&inputs, &mut targets, args.empty_first)?;
    // The cluster of an archive in a bucket is known only now.
    let is_foreign = origins.iter().all(|origin| !ids.contains(&origin.cluster_id));
    if must_be_own && is_foreign {
        return Err(TransferError::OtherCluster);
    }
    let mut filter = key_filter(args, &origins[0]);
    let is_whole = filter.pattern.is_none() && filter.databases.is_none();
    // A new cluster that replaces a lost one gets the whole state.
    match is_foreign && is_whole && (is_empty || args.empty_first) {
        true if args.dry_run => filter.restores_locks = true,
        true => {
            origins.iter_mut().for_each(finish_replay);
            return files::restore(args, inputs).await;
        }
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
    let positions: Vec<_> = origins.iter().map(|origin| origin.position).collect();
    let name = Some(files::load_name(&(positions, &filter.pattern, &filter.databases)));
    let options = || CopyOptions { existing, when_full, is_undo, name, ..CopyOptions::default() };
    let plan = |origins: &mut [Origin]| {
        plan_parts(args, parts, origins, &inputs, &targets, &filter, is_undo)
    };
    let (undo, steps) = if is_undo {
        // The plan of an undo depends on all writes up to the start of its load.
        let mut load = Load::begin(&targets, options()).await?;
        let steps = start_undo(args, &mut load, &mut origins, plan).await;
        if steps.is_err() {
            load.cancel().await;
        }
        (Some(load), steps?)
    } else {
        (None, plan(&mut origins)?)
    };
    let emptied = if args.empty_first { &inputs[..] } else { &[] };
    let spared = files::restored_keys(emptied, &filter).await?;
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

fn key_filter(args: &RestoreArgs, origin: &Origin) -> KeyFilter {
    KeyFilter {
        pattern: args.pattern.clone().map(OsStringExt::into_vec).filter(|it| it != b"*"),
        databases: args.db.map(|db| vec![db.into()]).or_else(|| origin.flushed_databases.clone()),
        restores_locks: args.with_locks,
    }
}

/// Moves the writes of an undo's replay into its source, and frees the replay.
fn finish_replay(origin: &mut Origin) {
    let source = Arc::get_mut(&mut origin.source).expect("no plan shares the source yet");
    if let (Some(replay), LaterKeys::Undo(undo)) = (origin.replay.take(), &mut source.later) {
        let (writes, machine) = replay.finish();
        undo.writes = writes;
        past::discard(machine);
    }
}

fn plan_parts(
    args: &RestoreArgs,
    parts: Vec<Part>,
    origins: &mut [Origin],
    inputs: &[Input],
    targets: &[Target],
    filter: &KeyFilter,
    is_undo: bool,
) -> Result<Vec<Step>, TransferError> {
    origins.iter_mut().for_each(finish_replay);
    let mut steps = Vec::new();
    for part in parts {
        let (origin, target) = (&origins[part.input], &targets[part.target]);
        let (source, now_ms) = (Arc::clone(&origin.source), SystemClock.wall_ms());
        let selection = PastSelection::new(filter.clone(), source, &target.status, now_ms);
        let plan = part.plan(inputs, Box::new(selection), &target.status)?;
        plan.check_databases(&target.status).map_err(files::unchanged)?;
        steps.push((part, plan, is_undo.then_some(origin.position.index + 1)));
    }
    match steps.iter().map(|(_, plan, _)| plan.found().in_moved_slots).sum() {
        keys @ 1.. if !args.accept_gap => Err(TransferError::MovedSlots(keys)),
        _ => Ok(steps),
    }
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
fn read_all(
    args: &RestoreArgs,
    point: Point,
    targets: &[Target],
) -> Result<(Vec<Origin>, Vec<Input>), TransferError> {
    let clusters: Vec<_> = targets.iter().map(|target| target.status.cluster_id()).collect();
    let (dirs, mut states) = (args.dirs(), Vec::new());
    if dirs.len() > 1 && matches!(point, Point::Index(_) | Point::BeforeFlushAt(_)) {
        let text = "each shard numbers its own entries, so use a time, `latest` or `before-flush`";
        return Err(TransferError::Histories(text));
    }
    for dir in &dirs {
        let state = read(&dir.with_target_clusters(&clusters), point, args, targets);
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

/// The parts of a past state that the tool keeps after it has freed that state.
struct Export {
    cluster_id: u128,
    layout: Option<Layout>,
    source: PastSource,
    files: io::Result<OpenFiles>,
}

fn read(
    dir: &DirArgs,
    point: Point,
    args: &RestoreArgs,
    targets: &[Target],
) -> Result<(Origin, Input), TransferError> {
    let export = |state: &State| {
        let cluster_id = state.cluster_id();
        let own = targets.iter().find(|it| it.status.cluster_id() == cluster_id);
        let merged = args.merge.iter().flatten().cloned().map(OsStringExt::into_vec).collect();
        let later = match args.missing_only {
            _ if args.is_undo() => {
                LaterKeys::Undo(Undo::new(state, &own.unwrap_or(&targets[0]).status, merged).into())
            }
            true => LaterKeys::Keep,
            false => LaterKeys::Replace,
        };
        let (source, files) =
            (PastSource::new(state, later), write_file(state, &dir.temporary_dir()));
        Export { cluster_id, layout: state.shard().cloned(), source, files }
    };
    let db = args.db.map(usize::from);
    let past = past::load_with(dir, point, db, |history, display| {
        let export = |state: &State| display.suspend(|| export(state));
        if args.is_undo() {
            let index = if let Point::BeforeFlushAt(index) = point { Some(index) } else { None };
            let past = LaterReplay::run(history, (index, db), args.accept_gap, export)?;
            return past.try_map(|(exported, replay)| Ok((exported, Some(replay))));
        }
        history.read_state_at(point, db, export)?.try_map(|(exported, machine)| {
            past::discard(machine);
            Ok((exported, None))
        })
    })?;
    let PastState { machine: (exported, replay), position, unix_ms, flushed_databases, .. } = past;
    let Export { cluster_id, layout, source, files } = exported;
    past::note_shard(layout.as_ref());
    if cluster_id == 0 {
        return Err(TransferError::BeforeFirstWrite(position.index));
    }
    let (source, dir) = (Arc::new(source), dir.clone());
    let origin =
        Origin { cluster_id, layout, position, unix_ms, flushed_databases, source, dir, replay };
    Ok((origin, Input::new(files.map_err(TransferError::Preparation)?)))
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
            "their last flushes are more than 5 seconds apart, so they may be unrelated. A flush of an \
             empty shard does not count. See `steadfast history list`, and undo one shard at a time"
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

/// Writes a state to a temporary file in `dir`.
fn write_file(state: &State, dir: &Path) -> io::Result<OpenFiles> {
    let keys: usize = state.databases_in_use().map(|db| state.key_count(db)).sum();
    let progress = Progress::start("exporting", Unit::Items("keys"), Some(keys as u64));
    let mut file = BufWriter::new(TempFile::new_in(dir)?);
    let options =
        ExportOptions { temporary_dir: Some(dir), keeps_frames: true, ..ExportOptions::default() };
    export_state(state, options, &mut file, &|keys| progress.set_done(keys))?;
    Ok(OpenFiles::rdb("the temporary file", file.into_inner()?.into_file()))
}

/// Starts the load, replays the writes up to that moment, and checks the result of `plan`. The load
/// excludes all others, so the keys that another undo has restored are known too.
async fn start_undo(
    args: &RestoreArgs,
    load: &mut Load<'_>,
    origins: &mut [Origin],
    plan: impl FnOnce(&mut [Origin]) -> Result<Vec<Step>, TransferError>,
) -> Result<Vec<Step>, TransferError> {
    if !args.dry_run {
        load.start().await?;
        load.on(0, async |it| Ok(it.start().await?)).await?;
    }
    for origin in &mut *origins {
        let own = load.targets.iter().position(|it| it.status.cluster_id() == origin.cluster_id);
        // A shard that has given away all its slots is not a target, and gets no more writes.
        let (Some(at), Some(replay)) = (own, &mut origin.replay) else { continue };
        let until = load.on(at, async |it| Ok(it.applied_index().await?)).await?;
        past::catch_up(&origin.dir, replay, until)?;
        if replay.index() < until && !args.accept_gap {
            return Err(HistoryError::Gap(replay.index() + 1).into());
        }
        if replay.index() >= until && !args.dry_run {
            replay.leave_removals_to_target();
        }
    }
    let steps = plan(origins)?;
    for at in 0..load.targets.len() {
        let own = steps.iter().filter(|(part, ..)| part.target == at);
        let own: Vec<_> = own.map(|(_, plan, _)| plan).collect();
        let check = async |it: &mut Copier| {
            LoadPlan::check_undo_memory(&own, it.status().await?).map_err(files::unchanged)
        };
        load.on(at, check).await?;
    }
    Ok(steps)
}

async fn write_keys(
    args: &RestoreArgs,
    load: &mut Load<'_>,
    inputs: &[Input],
    steps: Vec<Step>,
    filter: &KeyFilter,
    spared: &RestoredKeys,
) -> Result<(), TransferError> {
    for at in (0..load.targets.len()).filter(|_| args.empty_first) {
        load.on(at, async |it| Ok(spared.delete_others(it, filter, args.dry_run).await?)).await?;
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
