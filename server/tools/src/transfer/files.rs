//! `steadfast import PATH` and `steadfast restore FILE`: checks the files, and loads them.
//!
//! With shards, there can be several inputs and several targets. An input is read once for each target
//! that owns some of its slots.

use std::cell::Cell;
use std::fmt::Debug;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use steadfast_core::base::xxh3::xxh3_64;
use steadfast_core::shard::SlotSet;
use steadfast_core::state::load::LoadRoom;
use steadfast_ops::import::ImportError;
use steadfast_ops::import::copier::{Copier, CopyOptions, ExistingData, WhenFull};
use steadfast_ops::import::feed::ImportStep;
use steadfast_ops::import::metadata::BackupUsers;
use steadfast_ops::import::past::KeyFilter;
use steadfast_ops::import::plan::{Definitions, Everything, LoadPlan, PlanDetail, Selection};
use steadfast_ops::import::report::ImportStats;
use steadfast_ops::import::shard::{InSlots, check_command};
use steadfast_ops::import::source::OpenFiles;
use steadfast_ops::import::stale_keys::RestoredKeys;
use steadfast_ops::import::status::TargetStatus;
use steadfast_replication::ports::Clock;
use steadfast_server::os::SystemClock;
use steadfast_server::redis_format::{RedisFiles, check_coverage};

use super::args::{ImportArgs, RestoreArgs};
use super::report::{TransferError, conclude, summary};
use super::targets::{Load, Target};
use super::{connect, existing_data_policy};
use crate::bucket::BucketPath;
use crate::client::args::NodeArgs;
use crate::offline::check::shard_files;
use crate::progress::{Progress, Unit, print_notice};
use crate::shard::give_slots;
use crate::signals::StopSignals;

/// The path that stands for standard input.
const STANDARD_INPUT: &str = "-";

/// The files of one cluster or one shard.
#[derive(Clone)]
pub(super) struct Input {
    pub(super) files: OpenFiles,
    /// The slots whose keys are taken from these files.
    pub(super) slots: SlotSet,
}

impl Input {
    pub(super) fn new(files: OpenFiles) -> Self {
        Self { slots: files.shard().map_or_else(SlotSet::all, |shard| shard.slots), files }
    }
}

fn covered_slots(inputs: &[Input]) -> SlotSet {
    inputs.iter().flat_map(|input| input.slots.ranges()).collect()
}

/// The keys that go from one input to one target. The first part also has the definitions.
pub(super) struct Part {
    /// The position of the input.
    pub(super) input: usize,
    /// The position of the target.
    pub(super) target: usize,
    slots: SlotSet,
}

impl Part {
    /// Removes the targets that get nothing from `inputs`, and returns the parts for the others.
    pub(super) fn assign(
        inputs: &[Input],
        targets: &mut Vec<Target>,
        is_emptied: bool,
    ) -> Result<Vec<Self>, TransferError> {
        let covered = covered_slots(inputs);
        targets.retain(|target| !target.slots.intersection(&covered).is_empty());
        let mut parts = Vec::new();
        for (at, target) in targets.iter().enumerate() {
            let uncovered = target.slots.difference(&covered);
            if is_emptied && target.status.shard().is_some() && !uncovered.is_empty() {
                return Err(target.explain(TransferError::UncoveredSlots(uncovered)));
            }
            for (input, it) in inputs.iter().enumerate() {
                let slots = it.slots.intersection(&target.slots);
                if parts.is_empty() || !slots.is_empty() {
                    parts.push(Self { input, target: at, slots });
                }
            }
        }
        Some(parts).filter(|parts| !parts.is_empty()).ok_or(TransferError::NoSourceSlots)
    }

    pub(super) const fn is_first(&self) -> bool {
        self.input == 0 && self.target == 0
    }

    /// Verifies the input, and plans the load of the selected items.
    pub(super) fn plan(
        &self,
        inputs: &[Input],
        mut selection: Box<dyn Selection>,
        target: &TargetStatus,
    ) -> Result<LoadPlan, TransferError> {
        if self.slots != SlotSet::all() {
            selection = Box::new(InSlots(self.slots.clone(), selection));
        }
        let files = &inputs[self.input].files;
        with_progress("verifying", files.bytes(None), |on_read| {
            files.plan(selection, PlanDetail::Sizes(target), on_read)
        })
        .map_err(unchanged)
    }
}

/// Opens an RDB file, or a folder with the files of all shards.
pub(super) fn open_backup(path: &Path) -> Result<Vec<Input>, TransferError> {
    let paths = shard_files(path).map_err(TransferError::Preparation)?;
    if paths.is_empty() {
        return Ok(vec![Input::new(open_rdb(path)?)]);
    }
    let mut inputs = Vec::new();
    for file in paths {
        let files = Some(open_rdb(&file)?).filter(|files| files.shard().is_some());
        inputs.push(Input::new(files.ok_or_else(|| TransferError::Directory(path.to_owned()))?));
    }
    check_coverage(inputs.iter().map(|it| &it.slots)).map_err(TransferError::IncompleteBackup)?;
    Ok(inputs)
}

/// Opens an RDB file, which may be in a bucket, or standard input.
fn open_rdb(path: &Path) -> Result<OpenFiles, TransferError> {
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
        name: args.keep.then(|| load_name(&path.file_name())),
        ..CopyOptions::default()
    };
    let needs_all = args.empty_first && !args.skip_unsupported;
    let checks =
        Checks { needs_all, may_evict: args.evict, replaces_users: false, replaces_locks: true };
    let stats = load(&args.target, vec![Input::new(files)], options, checks).await?;
    let again = if args.keep { "--keep" } else { "--empty-first" };
    conclude(&stats, &format!("imported {}", summary(&stats)), again)
}

/// Restores everything in a backup.
pub(super) async fn restore(
    args: &RestoreArgs,
    inputs: Vec<Input>,
) -> Result<String, TransferError> {
    let options = || CopyOptions {
        existing: if args.empty_first { ExistingData::Replace } else { ExistingData::MustBeEmpty },
        users: Some(BackupUsers::new(args.target.user.as_deref().unwrap_or_default())),
        applies_settings: args.with_settings,
        ..CopyOptions::default()
    };
    let checks = Checks {
        needs_all: true,
        may_evict: args.evict,
        replaces_users: args.with_users,
        replaces_locks: args.with_locks,
    };
    let stats = match load(&args.target, inputs.clone(), options(), checks).await {
        Err(TransferError::OtherSlots(owners)) => {
            print_notice(
                "the backup fits only if each shard has the slots of one file. Moving them",
            );
            for (name, slots) in owners {
                give_slots(&args.target, &slots, &name).map_err(TransferError::SlotsNotMoved)?;
            }
            load(&args.target, inputs, options(), checks).await?
        }
        result => result?,
    };
    let done = format!("restored {}", summary(&stats));
    let done = match stats.other_settings.join(", ") {
        settings if settings.is_empty() => done,
        settings if args.with_settings => {
            format!("{done}. The settings from the backup are: {settings}")
        }
        settings => format!(
            "{done}. The target keeps its settings. With --with-settings, it would get: {settings}"
        ),
    };
    conclude(&stats, &done, "--empty-first")
}

/// What a load verifies before it changes anything.
#[derive(Clone, Copy)]
#[allow(clippy::struct_excessive_bools)] // each comes from a flag
struct Checks {
    /// Whether the target must support all keys.
    needs_all: bool,
    /// Whether a target that evicts may be too small.
    may_evict: bool,
    /// Whether a cluster that is not new may get users.
    replaces_users: bool,
    /// Whether the locks that the target's clients hold may be overwritten and deleted.
    replaces_locks: bool,
}

/// Returns [`CopyOptions::name`] for a load of this source.
pub(super) fn load_name(source: &impl Debug) -> u32 {
    xxh3_64(format!("{source:?}").as_bytes()) as u32
}

/// Returns whether the targets cannot have revoked a password that is in `inputs`.
fn is_new_cluster(targets: &[Target], inputs: &[Input]) -> bool {
    let sources: Vec<_> = inputs.iter().filter_map(|input| input.files.cluster_id()).collect();
    targets.iter().all(|it| it.status.is_new() && !sources.contains(&it.status.cluster_id()))
}

/// Loads all of `inputs`. Changes nothing if they are damaged or fail `checks`. A pipe is checked
/// first only if the target's data is deleted, or if the target is a shard.
async fn load(
    node: &NodeArgs,
    mut inputs: Vec<Input>,
    mut options: CopyOptions,
    checks: Checks,
) -> Result<ImportStats, TransferError> {
    // Report a wrong address or password before the files are read. Connect again afterwards,
    // because the node may close an idle connection.
    let (existing, mut targets) = (options.existing, Target::find_all(node).await?);
    let is_emptied = matches!(existing, ExistingData::Flush | ExistingData::Replace);
    let has_shards = targets[0].status.shard().is_some();
    let filter = KeyFilter { restores_locks: checks.replaces_locks, ..KeyFilter::default() };
    if let Some(users) = options.users.take()
        && (checks.replaces_users || is_new_cluster(&targets, &inputs))
    {
        let has_password = connect(node).await?.has_default_password().await?;
        options.users = Some(users.keeping_passwords(has_password));
    }
    for input in inputs.iter_mut().filter(|it| it.files.bytes(None).is_none()) {
        if is_emptied || has_shards {
            with_progress("receiving", None, |on_read| input.files.store_pipes(on_read))
                .map_err(TransferError::Preparation)?;
            *input = Input::new(input.files.clone());
        }
    }
    let is_partial = has_shards
        && covered_slots(&inputs) != SlotSet::all()
        && targets.iter().any(|target| target.status.keys() > 0);
    let parts = Part::assign(&inputs, &mut targets, is_emptied)?;
    if is_partial && is_emptied {
        return Err(TransferError::PartialFlush);
    }
    Load::begin(&targets, CopyOptions { existing, ..CopyOptions::default() }).await?;
    let mut plans = Vec::new();
    for part in &parts {
        let status = targets[part.target].status.clone();
        let status = if is_emptied { status.without_indexes() } else { status };
        let size = inputs[part.input].files.bytes(None);
        let selection = Box::new(Everything(filter.replace_mode()));
        plans.push(size.map(|_| part.plan(&inputs, selection, &status)).transpose()?);
    }
    if has_shards && options.has_commands {
        check_commands(inputs[0].files.clone()).await.map_err(unchanged)?;
    }
    options.when_full = match (checks.may_evict, options.has_commands) {
        (true, false) => WhenFull::SkipKeys,
        (false, true) => WhenFull::FailOnEviction, // the plan cannot know what commands need
        _ => WhenFull::Fail,
    };
    options.room = match plans[0] {
        _ if checks.may_evict => LoadRoom::Evict,
        Some(_) => LoadRoom::UNLIMITED, // the size is checked below
        None => LoadRoom::UpTo(0),
    };
    let (applies_settings, restores_users) = (options.applies_settings, options.users.is_some());
    let own_plans: Vec<Vec<_>> = (0..targets.len())
        .map(|at| parts.iter().zip(&plans).filter(move |(part, _)| part.target == at))
        .map(|own| own.filter_map(|(_, plan)| plan.as_ref()).collect())
        .collect();
    let replacement = match existing {
        ExistingData::Replace => {
            Some(Replacement::new(&inputs, &targets, &own_plans, filter).await?)
        }
        _ => None,
    };
    let mut load = Load::begin(&targets, options).await?;
    let settings = plans[0].as_ref().filter(|_| applies_settings);
    let checks = (existing, checks);
    check_targets(&mut load, &inputs, &own_plans, settings, replacement.as_ref(), checks).await?;
    let result = copy_all(&mut load, &inputs, replacement, parts.iter().zip(plans)).await;
    let mut stats = load.stats();
    stats.source_shard.take_if(|_| inputs.len() > 1);
    result.map_err(|error| error.with_progress(&stats, existing, restores_users)).map(|()| stats)
}

/// What stays on the targets while a backup replaces their data.
struct Replacement {
    keys: RestoredKeys,
    definitions: Definitions,
    filter: KeyFilter,
}

impl Replacement {
    /// `plans` has those of each target.
    async fn new(
        inputs: &[Input],
        targets: &[Target],
        plans: &[Vec<&LoadPlan>],
        filter: KeyFilter,
    ) -> Result<Self, TransferError> {
        let mut keys = restored_keys(inputs, &filter).await?;
        for (target, plans) in targets.iter().zip(plans) {
            LoadPlan::oversized_keys(plans, &target.status)
                .into_iter()
                .for_each(|it| keys.remove(it));
        }
        Ok(Self { keys, definitions: plans[0][0].definitions().clone(), filter })
    }

    /// Deletes everything else from one target.
    async fn prepare(&self, copier: &mut Copier) -> Result<(), TransferError> {
        self.keys.delete_others(copier, &self.filter, false).await?;
        Ok(copier.remove_definitions(&self.definitions).await?)
    }
}

/// Reads which keys of `inputs` are selected and have not expired.
pub(super) async fn restored_keys(
    inputs: &[Input],
    filter: &KeyFilter,
) -> Result<RestoredKeys, TransferError> {
    let mut keys = RestoredKeys::default();
    for input in inputs {
        keys.add(input.files.clone().read(None)?, filter, SystemClock.wall_ms()).await?;
    }
    Ok(keys)
}

/// Calls [`check_target`] for each target, with its own `plans`.
async fn check_targets(
    load: &mut Load<'_>,
    inputs: &[Input],
    plans: &[Vec<&LoadPlan>],
    settings: Option<&LoadPlan>,
    replacement: Option<&Replacement>,
    (existing, checks): (ExistingData, Checks),
) -> Result<(), TransferError> {
    let mut owners = owners_as_in_backup(inputs, load.targets);
    for (at, (target, own)) in load.targets.iter().zip(plans).enumerate() {
        if own.iter().any(|plan| !plan.is_from_equal_node(&target.status)) {
            owners = None;
        }
        let checked = load.on(at, async |it| {
            check_target(it, own, settings, replacement, existing, checks).await
        });
        checked.await.map_err(|error| match owners.take() {
            Some(owners) if error.is_too_large() => TransferError::OtherSlots(owners),
            _ => error,
        })?;
    }
    Ok(())
}

/// Returns a shard's name for the slots of each input, if there is one empty shard for each, and
/// their slots differ from those of the inputs.
fn owners_as_in_backup(inputs: &[Input], targets: &[Target]) -> Option<Vec<(String, SlotSet)>> {
    let is_possible =
        inputs.len() == targets.len() && targets.iter().all(|it| it.status.keys() == 0);
    let has_owner = |input: &Input| targets.iter().any(|target| target.slots == input.slots);
    if !is_possible || inputs.len() < 2 || inputs.iter().all(has_owner) {
        return None;
    }
    // Both lists are sorted by name.
    let owners = targets.iter().zip(inputs);
    owners
        .map(|(target, input)| Some((target.status.shard()?.into(), input.slots.clone())))
        .collect()
}

/// Checks that shards can run all commands of an append-only file.
async fn check_commands(files: OpenFiles) -> Result<(), ImportError> {
    let mut batches = files.read(None)?;
    while let Some(batch) = batches.recv().await {
        for step in batch? {
            if let ImportStep::Command(args, _) = step {
                check_command(&args)?;
            }
        }
    }
    Ok(())
}

/// Checks that a target can take the keys of `plans`, once it has the settings of `settings`.
async fn check_target(
    copier: &mut Copier,
    plans: &[&LoadPlan],
    settings: Option<&LoadPlan>,
    replacement: Option<&Replacement>,
    existing: ExistingData,
    checks: Checks,
) -> Result<(), TransferError> {
    let lock_bytes = match replacement {
        Some(it) if !checks.replaces_locks => it.keys.spared_bytes(copier, &it.filter).await?,
        _ => 0,
    };
    let status = copier.status().await?.clone();
    let status = settings.into_iter().fold(status, |status, plan| plan.apply_settings(status));
    if !(checks.may_evict && status.evicts()) {
        LoadPlan::check_total_memory(plans, &status, existing == ExistingData::Keep, lock_bytes)
            .map_err(unchanged)?;
    }
    for plan in plans.iter().filter(|_| checks.needs_all) {
        plan.check_databases(&status).map_err(unchanged)?;
        if !plan.found().is_complete() {
            return Err(TransferError::Unloadable(plan.found().describe_omitted()));
        }
    }
    Ok(())
}

async fn copy_all(
    load: &mut Load<'_>,
    inputs: &[Input],
    replacement: Option<Replacement>,
    parts: impl Iterator<Item = (&Part, Option<LoadPlan>)>,
) -> Result<(), TransferError> {
    until_signal(async {
        load.start().await?;
        if let Some(replacement) = replacement {
            for at in 0..load.targets.len() {
                load.on(at, async |it| replacement.prepare(it).await).await?;
            }
        }
        for (part, plan) in parts {
            let work = async |copier: &mut Copier| {
                copier.begin_file(!part.is_first(), None).await?;
                copy(copier, &inputs[part.input].files, plan).await
            };
            load.on(part.target, work).await?;
        }
        let progress = Progress::start("finishing", Unit::Items("keys"), None);
        progress.set_done(load.stats().keys);
        load.finish().await
    })
    .await
}

/// Runs `work`, which reports the number of bytes of each read.
fn with_progress<T>(label: &str, total: Option<u64>, work: impl FnOnce(&dyn Fn(u64)) -> T) -> T {
    let (progress, done) = (Progress::start(label, Unit::Bytes, total), Cell::new(0));
    work(&|bytes| {
        done.update(|done| done + bytes);
        progress.set_done(done.get());
    })
}

/// Runs `work` until a signal arrives.
pub(super) async fn until_signal(
    work: impl Future<Output = Result<(), TransferError>>,
) -> Result<(), TransferError> {
    let mut signals = StopSignals::listen().map_err(TransferError::Runtime)?;
    tokio::select! {
        biased; // handle Ctrl-C first
        () = signals.recv() => Err(TransferError::Interrupted),
        result = work => result,
    }
}

/// Sends the files to a target.
pub(super) async fn copy(
    copier: &mut Copier,
    files: &OpenFiles,
    plan: Option<LoadPlan>,
) -> Result<(), TransferError> {
    let (size, all_passes) = (files.bytes(None), files.bytes(plan.as_ref()));
    let progress = Progress::start("loading", Unit::Bytes, size);
    let scale = size.zip(all_passes).map_or(1.0, |(size, all)| size as f64 / all as f64);
    let on_notice = |text: &str| progress.notice(text);
    let on_batch = |bytes: u64, stats: &ImportStats| {
        progress.set_done((bytes as f64 * scale) as u64);
        progress.set_detail(stats);
    };
    Ok(copier.apply_all(files.clone().read(plan)?, &on_notice, &on_batch).await?)
}
