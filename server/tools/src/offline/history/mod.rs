//! `steadfast history`: shows which past states a node can provide and what has changed a key, or
//! removes the history.

mod changes;
mod key_commands;
mod purge;

use std::collections::BTreeSet;
use std::error::Error;
use std::ffi::OsString;
use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use steadfast_core::base::key_hash::slot_of;
use steadfast_core::shard::Layout;
use steadfast_ops::history::{History, Point};

use changes::{Change, ChangeRecorder, Subject};
use key_commands::KeyCommands;
use purge::PurgeArgs;

use crate::offline::past::{self, DirArgs, parse_point};
use crate::offline::steps::StepDisplay;
use crate::progress::print_notice;

/// The subcommands of `steadfast history`.
#[derive(Debug, Subcommand)]
pub(crate) enum HistoryCommand {
    /// List the points that can be restored, and every flush (read-only).
    List(DirArgs),
    /// Print each change to a key, with the client and the command that made it (read-only).
    Key(KeyArgs),
    /// Erase deleted and overwritten data from the disk of one node.
    Purge(Box<PurgeArgs>),
}

impl HistoryCommand {
    /// Returns the directory that the subcommand replays, if any.
    pub(crate) const fn replayed_dir(&self) -> Option<&DirArgs> {
        match self {
            Self::List(dir) | Self::Key(KeyArgs { dir, .. }) => Some(dir),
            Self::Purge(_) => None,
        }
    }
}

/// Flags of `steadfast history key`.
#[derive(Debug, Args)]
pub(crate) struct KeyArgs {
    /// The key.
    key: OsString,
    #[command(flatten)]
    dir: DirArgs,
    /// The key's database.
    #[arg(long, default_value_t = 0)]
    db: u16,
    /// Print only the changes after this point: an index, `10m`, an RFC 3339 time, or
    /// `before-flush`.
    #[arg(long, value_name = "POINT", value_parser = parse_point)]
    since: Option<Point>,
    /// Print only the name of each command and the key.
    #[arg(long)]
    no_values: bool,
    /// Print each change as a line of JSON.
    #[arg(long)]
    json: bool,
}

/// Runs `steadfast history` and returns its exit code.
pub(crate) fn run(command: &HistoryCommand) -> ExitCode {
    let result = match command {
        HistoryCommand::List(dir) => past::with_history(dir, list),
        HistoryCommand::Key(args) => {
            past::with_history(&args.dir, |history, display| key(history, display, args))
        }
        HistoryCommand::Purge(args) => purge::run(args).and_then(|text| Ok(print(&text)?)),
    };
    let is_closed = |error: &io::Error| error.kind() == io::ErrorKind::BrokenPipe;
    match result {
        Err(error) if !error.downcast_ref().is_some_and(is_closed) => {
            print_notice(format!("steadfast: {}.", error.to_string().trim_end_matches('.')));
            ExitCode::FAILURE
        }
        _ => ExitCode::SUCCESS,
    }
}

fn print(line: &str) -> io::Result<()> {
    writeln!(io::stdout(), "{line}")
}

fn list(history: &History<'_>, display: &StepDisplay) -> Result<(), Box<dyn Error>> {
    let print = |line: &str| display.suspend(|| print(line));
    let damage = history.verify_snapshots()?;
    display.suspend(|| damage.iter().for_each(|it| print_notice(format!("warning: {it}"))));
    for range in history.ranges() {
        print(&format!("recoverable: {range}"))?;
    }
    let (mut last_entry, mut flushed_in_entry) = (None, BTreeSet::new());
    let layout =
        for_each_change(history, history.parts_with_flushes(None), Subject::Flushes, |change| {
            if last_entry.replace(change.entry) != Some(change.entry) {
                flushed_in_entry.clear();
            }
            let mut databases = change.flushed.clone();
            databases.retain(|db| flushed_in_entry.insert(*db));
            let undo = format!("run steadfast undo --flush {}", change.entry);
            print(&match databases[..] {
                [] => format!(
                    "flush: {change}; only a database's first flush in an entry can be undone"
                ),
                [db] if change.is_flushdb() => format!("flush: {change}; {undo} --db {db}"),
                _ => format!("flush: {change}; {undo}"),
            })
        })?;
    if let Some(layout) = layout {
        display.suspend(|| print_notice(format!("note: this covers only shard {}", layout.name())));
    }
    if last_entry.is_none() {
        print("no flush")?;
    }
    check_complete(history.is_damaged() || !damage.is_empty())
}

fn key(history: &History<'_>, display: &StepDisplay, args: &KeyArgs) -> Result<(), Box<dyn Error>> {
    let db = args.db.into();
    let since = args.since.map_or(Ok(0), |point| history.resolve(point, Some(db)))?;
    let mut parts = Vec::new();
    for range in history.ranges().iter().filter(|range| range.last >= since) {
        display.suspend(|| print_notice(format!("searching {range}")));
        parts.push(since.max(range.first) + 1..=range.last);
    }
    let subject =
        Subject::Key(KeyCommands { db, key: args.key.as_bytes(), shows_values: !args.no_values });
    let mut has_moved = false;
    let layout = for_each_change(history, parts, subject, |change| {
        has_moved |= change.is_move();
        let line = if args.json { serde_json::to_string(change)? } else { change.to_string() };
        display.suspend(|| print(&line))
    })?;
    if let Some(layout) = layout
        && let Some(owner) = layout.owner_of(slot_of(args.key.as_bytes()))
        && Some(owner) != layout.local_index()
    {
        let (name, owner) = (layout.name(), &layout.shards()[owner].name);
        let text = format!(
            "this is the history of shard {name}, but the key belongs to shard {owner}. Pass the \
             directory of a node of that shard"
        );
        if !has_moved {
            return Err(text.into());
        }
        display.suspend(|| print_notice(format!("note: {text} to see the later changes")));
    }
    check_complete(history.is_damaged())
}

fn check_complete(is_damaged: bool) -> Result<(), Box<dyn Error>> {
    let text = "the history is damaged, so this list may be incomplete. The warnings name the damage. \
                Use the directory of another node, or an archive, for the missing part";
    if is_damaged { Err(text.into()) } else { Ok(()) }
}

/// Replays the entries in `parts`, and reports each change to `subject`. Returns the last layout
/// if the entries are those of a shard.
fn for_each_change(
    history: &History<'_>,
    parts: Vec<RangeInclusive<u64>>,
    subject: Subject<'_>,
    mut report: impl FnMut(&Change) -> io::Result<()>,
) -> Result<Option<Layout>, Box<dyn Error>> {
    let mut layout = None;
    for part in parts.into_iter().filter(|part| !part.is_empty()) {
        let mut replay = history.replay_from(part.start() - 1)?;
        replay.expect_end(*part.end());
        replay.track_keys();
        let mut recorder = ChangeRecorder::new(subject, replay.machine());
        while replay.index() < *part.end() {
            replay.step(&mut recorder)?;
            let changes = recorder.finish_entry(replay.machine());
            changes.iter().filter(|it| part.contains(&it.entry)).try_for_each(&mut report)?;
        }
        layout = replay.machine().shard().cloned();
    }
    Ok(layout)
}
