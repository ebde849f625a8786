//! `steadfast recover`: builds the data directory for a new single-node cluster from the
//! directories of stopped nodes. The input directories are never modified. If acknowledged writes
//! may be missing, nothing is written unless `--accept-loss` is given. See
//! docs/disaster-recovery.md.
#![allow(clippy::print_stdout)] // command-line tool

mod error;
mod inputs;
mod omitted;
mod output;
mod trial;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use steadfast_core::base::stamp::Stamp;
use steadfast_core::machine::StateMachine;
use steadfast_core::shard::Layout;
use steadfast_replication::types::DigestError;
use steadfast_server::history::Point;
use steadfast_server::os::logging::format_date;
use steadfast_server::os::{fill_entropy, temporary_dir_on_disk};

use error::RecoverError;
use inputs::InputDirs;

use crate::offline::exit_code;
use crate::offline::past::{self, DirArgs};
use crate::offline::replay::{ReplayResult, Skip, replay};
use crate::paths::PathKind;
use crate::progress::print_notice;
use crate::signals::{StopSignals, on_stop_signal};

/// Flags of `steadfast recover`.
#[derive(Debug, Clone, Args)]
pub(crate) struct RecoverArgs {
    /// The data directory of a stopped node, or a copy of it. Repeat this option for every
    /// directory that is still available. If none is, pass an archive, which may be
    /// `s3://BUCKET/PATH`.
    #[arg(long = "dir", value_name = "DIR", required = true, value_parser = PathKind::LocalOrBucket)]
    pub(crate) dirs: Vec<PathBuf>,
    /// The new data directory. It must be empty or not exist.
    #[arg(long, value_name = "NEW_DIR", value_parser = PathKind::Local)]
    pub(crate) output: PathBuf,
    /// Stop after this log entry, and omit all later ones.
    #[arg(long, value_name = "INDEX")]
    pub(crate) to: Option<u64>,
    /// Skip request N of this log entry, or all of the entry's client requests if N is omitted.
    /// Only for a request that a node cannot get past. May be repeated.
    #[arg(long = "skip", value_name = "INDEX[:N]")]
    pub(crate) skips: Vec<Skip>,
    /// Write the new directory even if it may lack acknowledged writes.
    #[arg(long)]
    pub(crate) accept_loss: bool,
    /// Only test whether this request can be applied. The tool runs itself with this flag.
    #[arg(long, hide = true)]
    try_request: Option<Skip>,
}

impl RecoverArgs {
    /// Returns a writable directory on a disk, other than the input directories.
    pub(crate) fn temporary_dir(&self) -> PathBuf {
        let existing = self.output.ancestors().find(|dir| dir.is_dir());
        temporary_dir_on_disk(existing.unwrap_or_else(|| ".".as_ref()))
    }
}

/// Runs the tool. The report goes to standard output, and errors go to standard error.
pub(crate) fn run(args: &RecoverArgs) -> ExitCode {
    if let Some(target) = args.try_request {
        return exit_code(trial::run(&args.dirs[0], &args.skips.iter().copied().collect(), target));
    }
    let outcome = "Nothing was recovered, and the input was not changed.";
    // Without the handler, a signal ends the process in the same way, but silently.
    let _handler = on_stop_signal(move |signal| {
        print_notice(format!("steadfast: interrupted. {outcome}"));
        signal.exit()
    });
    exit_code(recover(args).map_err(|error| format!("{error}\n{outcome}")))
}

fn recover(args: &RecoverArgs) -> Result<(), RecoverError> {
    output::check(&args.output, &args.dirs)?;
    if args.dirs.iter().any(|dir| past::is_archive(dir)) {
        return recover_archive(args);
    }
    let inputs = InputDirs::open(&args.dirs)?;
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
    for skip in &skips {
        println!("A node cannot get past {skip}: {}.", trial::check(args, source.dir, *skip)?);
    }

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
    finish(args, machine, inputs.newest_stamp(), risks)
}

fn recover_archive(args: &RecoverArgs) -> Result<(), RecoverError> {
    let ([dir], []) = (&args.dirs[..], &args.skips[..]) else {
        return Err(RecoverError::ArchiveNotAlone);
    };
    let state = past::load(&DirArgs::new(dir), args.to.map_or(Point::Latest, Point::Index), None)?;
    let risk =
        format!("the cluster may have acknowledged writes after entry {}", state.position.index);
    let stamp = state.machine.last_stamp();
    finish(args, state.machine, stamp, vec![risk])
}

/// Writes the new directory, if the operator accepts the risks.
fn finish(
    args: &RecoverArgs,
    mut machine: StateMachine,
    newest_stamp: Stamp,
    risks: Vec<String>,
) -> Result<(), RecoverError> {
    let to = machine.applied_index();
    if machine.cluster_id() == 0 {
        return Err(RecoverError::NoState(to));
    }
    let (keys, time) =
        (machine.memory_stats().keys, format_date(machine.last_stamp().wall_ms() / 1000));
    println!("The state at entry {to}, written on {time}, has {keys} keys.");
    confirm(risks, args.accept_loss)?;

    machine.move_to_new_cluster(random_id()?, newest_stamp, &mut ());
    let signals = StopSignals::listen().map_err(RecoverError::Runtime)?;
    output::write(&args.output, random_id()?, &mut machine, &signals)?;
    let dir = args.output.display();
    match machine.shard().map(Layout::name) {
        None => println!(
            "Wrote {dir}: node 1 of a new cluster. Keep all old nodes stopped, and start it with `steadfast server --dir {dir}`."
        ),
        Some(name) => println!(
            "Wrote {dir}: the new node 1 of shard {name}. This covers only shard {name}. Keep the shard's old nodes stopped, and \
             start it with the shard secret and `steadfast server --dir {dir} --shard {name} --node-id 1 --cluster 1=HOST:PORT`.\n\
             The shard serves once it has reached all other shards. It then deletes the keys of the slots that have left it \
             since entry {to}. The slots that have arrived since then are empty."
        ),
    }
    drop(machine); // takes a while, and a signal must no longer report a failure
    Ok(())
}

/// Prints the risks of losing acknowledged writes, and fails unless the operator has accepted them.
fn confirm(risks: Vec<String>, accept_loss: bool) -> Result<(), RecoverError> {
    if risks.is_empty() {
        println!(
            "No acknowledged write is missing, unless a directory is a copy that was taken before its node stopped."
        );
        return Ok(());
    }
    risks.iter().for_each(|risk| println!("Possible loss: {risk}."));
    if accept_loss {
        return Ok(());
    }
    Err(RecoverError::LossNotAccepted(risks))
}

/// Returns a random nonzero ID.
fn random_id() -> Result<u128, RecoverError> {
    let mut bytes = [0; 16];
    fill_entropy(&mut bytes).map_err(RecoverError::Entropy)?;
    Ok(u128::from_le_bytes(bytes).max(1))
}
