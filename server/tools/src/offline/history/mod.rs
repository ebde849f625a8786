//! `steadfast history`: shows which past states a node can provide and what has changed a key, or
//! removes the history.

mod changes;
mod purge;

use std::error::Error;
use std::ffi::OsString;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use steadfast_server::history::{History, Point};

use changes::{Change, ChangeRecorder, Subject};
use purge::PurgeArgs;

use crate::offline::past::{self, DirArgs};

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
    /// Print only the changes after this point: an index, an RFC 3339 time, or `before-flush`.
    #[arg(long, value_name = "POINT")]
    since: Option<Point>,
    /// Print only the name and the first argument of each command.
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
        HistoryCommand::Key(args) => past::with_history(&args.dir, |history| key(history, args)),
        HistoryCommand::Purge(args) => purge::run(args).and_then(|text| Ok(print(&text)?)),
    };
    let is_closed = |error: &io::Error| error.kind() == io::ErrorKind::BrokenPipe;
    match result {
        Err(error) if !error.downcast_ref().is_some_and(is_closed) => {
            eprintln!("steadfast: {}.", error.to_string().trim_end_matches('.'));
            ExitCode::FAILURE
        }
        _ => ExitCode::SUCCESS,
    }
}

fn print(line: &str) -> io::Result<()> {
    writeln!(io::stdout(), "{line}")
}

fn list(history: &History<'_>) -> Result<(), Box<dyn Error>> {
    history.verify_snapshots().iter().for_each(|damage| eprintln!("warning: {damage}"));
    for range in history.ranges() {
        print(&format!("recoverable: {range}"))?;
    }
    let mut last_entry = None;
    for_each_change(history, 0, Subject::Flushes, false, |change| {
        if last_entry.replace(change.entry) == Some(change.entry) {
            return print(&format!("flush: {change}; only an entry's first flush can be undone"));
        }
        let point = Point::BeforeFlushAt(change.entry);
        let db = change.db_flag();
        print(&format!("flush: {change}; undo with --to {point} --missing-only{db}"))
    })?;
    Ok(if last_entry.is_none() { print("no flush") } else { Ok(()) }?)
}

fn key(history: &History<'_>, args: &KeyArgs) -> Result<(), Box<dyn Error>> {
    let since = args.since.map_or(Ok(0), |point| history.resolve(point).map(|it| it.index))?;
    for range in history.ranges().iter().filter(|range| range.last >= since) {
        eprintln!("searching {range}");
    }
    let subject = Subject::Key { db: args.db.into(), key: args.key.as_bytes() };
    for_each_change(history, since, subject, !args.no_values, |change| {
        print(&if args.json { serde_json::to_string(change)? } else { change.to_string() })
    })
}

/// Replays the entries after `since`, and reports each change to `subject`.
fn for_each_change(
    history: &History<'_>,
    since: u64,
    subject: Subject<'_>,
    shows_values: bool,
    mut report: impl FnMut(&Change) -> io::Result<()>,
) -> Result<(), Box<dyn Error>> {
    for range in history.ranges().iter().filter(|range| range.last > since.max(range.first)) {
        let start = since.max(range.first);
        let mut replay = history.replay_from(start)?;
        replay.track_keys();
        let mut recorder = ChangeRecorder::new(subject, shows_values, replay.machine());
        while replay.index() < range.last {
            replay.step(&mut recorder)?;
            let changes = recorder.finish_entry(replay.machine());
            changes.iter().filter(|change| change.entry > start).try_for_each(&mut report)?;
        }
    }
    Ok(())
}
