//! `steadfast recover`: builds the data directory for a new single-node cluster from the
//! directories of stopped nodes. The input directories are never modified. If acknowledged writes
//! may be missing, nothing is written unless `--accept-loss` is given. With the directories of
//! several shards, it builds one directory for each. See docs/disaster-recovery.md.
#![allow(clippy::print_stdout)] // command-line tool

mod error;
mod inputs;
mod omitted;
pub(super) mod output;
mod shard;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use steadfast_core::base::stamp::Stamp;
use steadfast_core::machine::StateMachine;
use steadfast_ops::history::Point;
use steadfast_replication::shell::shell_word;
use steadfast_replication::types::DigestError;
use steadfast_server::os::fill_entropy;
use steadfast_server::os::logging::format_date;

pub(super) use error::RecoverError;
use inputs::InputDirs;
pub(crate) use output::temporary_dir;
use shard::SeenShards;
pub(super) use shard::ShardOutputs;

use crate::offline::past::{self, DirArgs};
use crate::offline::replay::{ReplayResult, Skip, replay};
use crate::paths::PathKind;
use crate::progress::{exit_code, print_notice};
use crate::signals::{StopSignals, on_stop_signal};

/// Flags of `steadfast recover`.
#[derive(Debug, Clone, Args)]
pub(crate) struct RecoverArgs {
    /// The data directory of a stopped node, or a copy of it. Repeat this option for every
    /// directory that is still available. If none is, pass an archive, which may be
    /// `s3://BUCKET/PATH`. The directories and archives may belong to several shards.
    #[arg(long = "dir", value_name = "DIR", required = true, value_parser = PathKind::LocalOrBucket)]
    pub(crate) dirs: Vec<PathBuf>,
    /// The new data directory. It must be empty or not exist. With several shards, it gets one
    /// subdirectory for each.
    #[arg(long, value_name = "NEW_DIR", value_parser = PathKind::Local)]
    pub(crate) output: PathBuf,
    /// Stop after this log entry, and omit all later ones.
    #[arg(long, value_name = "INDEX")]
    pub(crate) to: Option<u64>,
    /// Skip request N of this log entry, or all of the entry's client requests if N is omitted.
    /// Use it only for a request that a node cannot get past. A flush is refused. May be repeated.
    #[arg(long = "skip", value_name = "INDEX[:N]")]
    pub(crate) skips: Vec<Skip>,
    /// Write the new directory even if it may lack acknowledged writes.
    #[arg(long)]
    pub(crate) accept_loss: bool,
}

/// Runs the tool. The report goes to standard output, and errors go to standard error.
pub(crate) fn run(args: &RecoverArgs) -> ExitCode {
    let outcome = "Nothing was recovered, and the input was not changed.";
    let outputs = ShardOutputs::default();
    let interrupted_outputs = outputs.clone();
    // Without the handler, a signal ends the process in the same way, but silently.
    let _handler = on_stop_signal(move |signal| {
        interrupted_outputs.remove_all();
        print_notice(format!("steadfast: interrupted. {outcome}"));
        signal.exit()
    });
    let result = recover(args, &outputs).inspect_err(|_| outputs.remove_all());
    // The listener stays, because a signal must no longer report a failure.
    exit_code(result.map(std::mem::forget).map_err(|error| format!("{error}\n{outcome}")))
}

/// The input of one cluster or shard.
enum Input<'a> {
    Dirs(InputDirs<'a>),
    Archive(&'a Path),
}

impl Input<'_> {
    fn path(&self) -> &Path {
        match self {
            Self::Dirs(dirs) => dirs.source().dir,
            Self::Archive(path) => path,
        }
    }

    fn read(&self, args: &RecoverArgs) -> Result<RecoveredState, RecoverError> {
        let state = match self {
            Self::Dirs(dirs) => read_dirs(args, dirs)?,
            Self::Archive(path) => read_archive(args, path)?,
        };
        let (machine, to) = (&state.machine, state.machine.applied_index());
        if machine.cluster_id() == 0 {
            return Err(RecoverError::NoState(to));
        }
        let (keys, time) =
            (machine.memory_stats().keys, format_date(machine.last_stamp().wall_ms() / 1000));
        println!("The state at entry {to}, written on {time}, has {keys} keys.");
        if state.risks.is_empty() {
            println!(
                "No acknowledged write is missing, unless a directory is a copy that was taken before its node stopped."
            );
        }
        state.risks.iter().for_each(|risk| println!("Possible loss: {risk}."));
        Ok(state)
    }
}

/// What an [`Input`] holds.
struct RecoveredState {
    machine: StateMachine,
    /// The latest stamp of the old cluster, even if its entry was omitted.
    newest_stamp: Stamp,
    /// The reasons why acknowledged writes may be missing.
    risks: Vec<String>,
}

/// Writes all new directories. Returns the listener that has held back signals since the last one.
fn recover(
    args: &RecoverArgs,
    outputs: &ShardOutputs,
) -> Result<Option<StopSignals>, RecoverError> {
    output::check(&args.output, &args.dirs)?;
    let (archives, dirs): (Vec<_>, Vec<_>) = args.dirs.iter().partition(|it| past::is_archive(it));
    let dirs = InputDirs::open_groups(&dirs)?.into_iter().map(Input::Dirs);
    let inputs: Vec<_> = dirs.chain(archives.into_iter().map(|it| Input::Archive(it))).collect();
    if inputs.len() > 1 && (args.to.is_some() || !args.skips.is_empty()) {
        return Err(RecoverError::SeveralLogs);
    }
    let (mut shards, mut signals) = (SeenShards::default(), None::<StopSignals>);
    let (mut unaccepted, mut instructions) = (Vec::new(), Vec::new());
    // All shards together may not fit into memory, so each is written before the next is read.
    for (at, input) in inputs.iter().enumerate() {
        if signals.take().is_some_and(|signals| signals.has_arrived()) {
            return Err(RecoverError::Interrupted);
        }
        let RecoveredState { mut machine, newest_stamp, risks } = input.read(args)?;
        let other = inputs.get(usize::from(at == 0));
        let name = other.map(|it| shards.add(&machine, [input.path(), it.path()])).transpose()?;
        let label = name.as_ref().map_or_else(String::new, |name| format!("in shard {name}, "));
        unaccepted
            .extend(risks.iter().filter(|_| !args.accept_loss).map(|it| format!("{label}{it}")));
        if !unaccepted.is_empty() {
            continue; // the operator needs the risks of all shards
        }
        let dir = name.as_ref().map_or_else(|| args.output.clone(), |it| args.output.join(it));
        machine.move_to_new_cluster(random_id()?, newest_stamp, &mut ());
        let signals = signals.insert(StopSignals::listen().map_err(RecoverError::Runtime)?);
        output::write(&dir, random_id()?, &mut machine, signals)?;
        instructions.push(how_to_start(&dir, &machine));
        if name.is_some() {
            outputs.add(dir);
        }
    }
    for risk in shards.risks() {
        println!("Possible loss: {risk}.");
        unaccepted.extend((!args.accept_loss).then_some(risk));
    }
    if !unaccepted.is_empty() {
        return Err(RecoverError::LossNotAccepted(unaccepted));
    }
    instructions.iter().for_each(|text| println!("{text}"));
    Ok(signals)
}

fn read_dirs(args: &RecoverArgs, inputs: &InputDirs<'_>) -> Result<RecoveredState, RecoverError> {
    inputs.print();
    let source = inputs.source();
    let end = source.log.end().index;
    let to = args.to.unwrap_or(end);
    let skips: BTreeSet<Skip> = args.skips.iter().copied().collect();
    if to > end {
        return Err(RecoverError::AfterEnd { to, end });
    }
    if let Some(skip) = skips.last().filter(|skip| skip.index > to) {
        return Err(RecoverError::SkipAfterEnd { skip: *skip, to });
    }
    println!("Recovering from {}, up to entry {to}.", source.dir.display());

    let mut risks = inputs.risks();
    let requests_cut_off = omitted::print(&source.log, to, inputs.highest_index())?;
    if requests_cut_off > 0 {
        risks.push(format!("--to {to} leaves out {requests_cut_off} client requests"));
    }
    let ReplayResult { machine, skipped, rejected_after_skip, verified, digest_error } =
        replay(&source.log, to, &skips)?;
    match digest_error {
        Some(error @ DigestError::Mismatch(_)) => {
            risks.push(format!("{error}, so its data may be wrong"));
        }
        Some(error @ DigestError::OtherVersion(_)) => println!("Warning: {error}."),
        None if verified < to => {
            println!("Entries {} to {to} were not compared with a digest.", verified + 1);
        }
        None => {}
    }
    skipped.iter().for_each(|line| println!("Skipped: request {line}"));
    if !skipped.is_empty() {
        // A skipped request may have been applied and acknowledged before it started crashing
        // nodes. The log does not show whether that happened.
        risks.push(format!(
            "--skip leaves out {} requests that may have been acknowledged, and later conditional \
             writes (FENCED, WATCH, scripts) may be lost, even on unrelated keys",
            skipped.len()
        ));
    }
    if rejected_after_skip > 0 {
        println!(
            "Warning: {rejected_after_skip} later requests were refused because memory was full. \
             Without the skip they might have succeeded."
        );
    }
    Ok(RecoveredState { machine, newest_stamp: inputs.newest_stamp(), risks })
}

fn read_archive(args: &RecoverArgs, dir: &Path) -> Result<RecoveredState, RecoverError> {
    if !args.skips.is_empty() {
        return Err(RecoverError::SkipInArchive);
    }
    let state = past::load(&DirArgs::new(dir), args.to.map_or(Point::Latest, Point::Index), None)?;
    let risk =
        format!("the cluster may have acknowledged writes after entry {}", state.position.index);
    let newest_stamp = state.machine.last_stamp();
    Ok(RecoveredState { machine: state.machine, newest_stamp, risks: vec![risk] })
}

/// Refuses a directory that is given twice, because it would count as two members.
pub(super) fn check_distinct<'a>(
    dirs: impl IntoIterator<Item = &'a PathBuf>,
) -> Result<(), RecoverError> {
    let mut seen = BTreeSet::new();
    let is_repeated =
        |dir: &&PathBuf| !seen.insert(dir.canonicalize().unwrap_or_else(|_| dir.into()));
    let repeated = dirs.into_iter().find(is_repeated);
    repeated.map_or(Ok(()), |dir| Err(RecoverError::DuplicateInput(dir.clone())))
}

/// Returns what the operator must do with a new directory.
pub(super) fn how_to_start(dir: &Path, machine: &StateMachine) -> String {
    let (dir, to) = (shell_word(dir), machine.applied_index());
    let Some(layout) = machine.shard() else {
        return format!(
            "Wrote {dir}: node 1 of a new cluster. Keep all old nodes stopped, and start it with `steadfast server --dir {dir}`."
        );
    };
    let name = layout.name();
    if layout.is_removed() {
        return format!(
            "Wrote {dir}, but shard {name} had been removed. It has no keys, and need not be started."
        );
    }
    let next = if layout.is_detached() {
        format!(
            "It is detached, so it serves no key and affects no other shard. Attach it with `steadfast shard replace {name}=HOST:PORT`, \
             and name all recovered shards in that command. It then deletes the keys of the slots that have left it since entry {to}. The slots that have arrived since then are empty."
        )
    } else {
        format!(
            "At entry {to}, this shard had not joined a deployment, so it has no slots and no keys."
        )
    };
    format!(
        "Wrote {dir}: the new node 1 of shard {name}. Start it with the shard secret and \
         `steadfast server --dir {dir} --shard {name} --node-id 1 --cluster 1=HOST:PORT`.\n{next}"
    )
}

/// Returns a random nonzero ID.
pub(super) fn random_id() -> Result<u128, RecoverError> {
    let mut bytes = [0; 16];
    fill_entropy(&mut bytes).map_err(RecoverError::Entropy)?;
    Ok(u128::from_le_bytes(bytes).max(1))
}
