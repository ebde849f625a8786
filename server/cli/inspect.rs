//! `steadfast inspect`: what stands in the log and in the snapshot of a data directory, for people and as lines of JSON. Changes nothing.
#![allow(clippy::print_stdout)] // a tool on the command line

use std::error::Error;
use std::path::Path;
use std::process::ExitCode;

use clap::Subcommand;
use serde::Serialize;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::{self, Body, Call, Op, Part};
use steadfast_core::machine::{ReadOutcome, StateMachine};
use steadfast_core::snapshot::SnapshotError;
use steadfast_replication::storage::recovered;
use steadfast_replication::types::LogEntry;
use steadfast_server::os::FileDisk;

use crate::logged_requests::RequestNumbers;
use crate::replay;

/// What `steadfast inspect` prints.
#[derive(Debug, Subcommand)]
pub(crate) enum Inspected {
    /// The entries after the newest snapshot, with one line per request.
    Log {
        /// The directory.
        dir: String,
        /// The first entry. It may be before the newest snapshot, as far as the log has not been compacted.
        #[arg(long)]
        from: Option<u64>,
        /// The last one.
        #[arg(long, default_value_t = u64::MAX)]
        to: u64,
        /// Print how long the words of commands are, and not the words.
        #[arg(long)]
        no_values: bool,
        /// Print each line as JSON.
        #[arg(long)]
        json: bool,
    },
    /// The newest snapshot: how many keys each database has.
    Snapshot {
        /// The directory.
        dir: String,
        /// Print each key, with its type and the time at which it ends.
        #[arg(long)]
        keys: bool,
        /// Print each line as JSON.
        #[arg(long)]
        json: bool,
    },
}

/// Why there is no snapshot to print.
#[derive(Debug, thiserror::Error)]
enum InspectError {
    #[error("there is no snapshot yet: all is in the log (steadfast inspect log).")]
    NoSnapshot,
    #[error("the snapshot can't be read: {0}.")]
    Snapshot(#[source] SnapshotError),
}

/// One line; what does not apply is left out.
#[derive(Clone, Debug, Default, Serialize)]
struct Line {
    #[serde(skip_serializing_if = "Option::is_none")]
    entry: Option<u64>,
    /// The number of the request within its entry, as `steadfast recover --skip` takes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    request: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    term: Option<u64>,
    /// The cluster's wall time in milliseconds since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    client: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    db: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<i64>,
    /// When a key ends, as `time`.
    #[serde(skip_serializing_if = "Option::is_none")]
    ends: Option<i64>,
    /// What happens, or what type a key has.
    #[serde(skip_serializing_if = "String::is_empty")]
    what: String,
    /// A command, or a key: what is no printable ASCII stands as `\x..`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    words: Vec<String>,
}

impl Line {
    fn of(what: impl Into<String>) -> Self {
        Self { what: what.into(), ..Self::default() }
    }

    /// For people.
    fn plain(&self) -> String {
        let numbers = [
            ("entry", self.entry.map(|number| number.to_string())),
            ("request", self.request.map(|number| number.to_string())),
            ("term", self.term.map(|number| number.to_string())),
            ("time", self.time.map(|number| number.to_string())),
            ("node", self.node.map(|number| number.to_string())),
            ("client", self.client.map(|number| number.to_string())),
            ("db", self.db.map(|number| number.to_string())),
            ("keys", self.keys.map(|number| number.to_string())),
            ("ends", self.ends.map(|number| number.to_string())),
        ];
        let told =
            numbers.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", value?)));
        let words = self.words.iter().map(|word| format!("\"{word}\""));
        let what = Some(self.what.clone()).filter(|what| !what.is_empty());
        told.chain(what).chain(words).collect::<Vec<_>>().join(" ")
    }
}

/// Prints it; fails if the directory can't be read. The readable entries of a damaged log are printed, with a warning.
pub(crate) fn run(what: &Inspected) -> ExitCode {
    let (Inspected::Log { json, .. } | Inspected::Snapshot { json, .. }) = what;
    let mut print = |line: &Line| {
        let text = if *json {
            serde_json::to_string(line).expect("a line has only numbers and text")
        } else {
            line.plain()
        };
        println!("{text}");
    };
    let told = match what {
        Inspected::Log { dir, from, to, no_values, .. } => {
            print_log(dir, *from, *to, *no_values, &mut print)
        }
        Inspected::Snapshot { dir, keys, .. } => print_snapshot(dir, *keys, &mut print),
    };
    match told {
        Ok(()) => ExitCode::SUCCESS,
        Err(text) => {
            eprintln!("steadfast: {text}");
            ExitCode::FAILURE
        }
    }
}

fn print_log(
    dir: &str,
    from: Option<u64>,
    to: u64,
    no_values: bool,
    print: &mut impl FnMut(&Line),
) -> Result<(), Box<dyn Error>> {
    let log = replay::open(Path::new(dir))?;
    log.damage().for_each(|damage| eprintln!("steadfast: warning: {damage}"));
    let from = from.unwrap_or_else(|| log.newest_snapshot() + 1);
    let mut numbers = RequestNumbers::default();
    // Earlier entries may hold the first parts of a large request.
    for entry in log.entries(0..=to) {
        let entry = entry?;
        let is_shown = entry.index >= from;
        let lines = lines_of(&entry, no_values || !is_shown, &mut numbers);
        lines.iter().filter(|_| is_shown).for_each(&mut *print);
    }
    Ok(())
}

/// All that an entry says, a line each.
fn lines_of(entry: &LogEntry, no_values: bool, numbers: &mut RequestNumbers) -> Vec<Line> {
    numbers.next_entry();
    let (mut lines, mut time) = (Vec::new(), None);
    if entry.kind != 0 {
        lines.push(Line::of("members change"));
    } else if entry.payload.is_empty() {
        lines.push(Line::of("a leader begins"));
    } else {
        match entry::decode_entry(&entry.payload) {
            Ok((stamp, ops)) => {
                time = Some(stamp.wall_ms());
                for op in ops {
                    match op {
                        Ok(op) => op_says(&op, no_values, numbers, &mut lines),
                        Err(error) => lines.push(Line::of(error.to_string())),
                    }
                }
            }
            Err(error) => lines.push(Line::of(error.to_string())),
        }
    }
    for line in &mut lines {
        (line.entry, line.term, line.time) = (Some(entry.index), Some(entry.term), time);
    }
    lines
}

fn op_says(op: &Op<'_>, no_values: bool, numbers: &mut RequestNumbers, lines: &mut Vec<Line>) {
    let of_node = |node: u64, what: &str| Line { node: Some(node), ..Line::of(what) };
    let node = if let Op::Parcel(proposal) = op { proposal.node } else { 0 };
    numbers.visit(op, |number, request| {
        let from = Line { request: Some(number), ..of_node(node, "") };
        match request {
            Some(request) => {
                let from = Line { client: Some(request.client), ..from };
                request_says(&request.body, &from, no_values, lines);
            }
            None => lines.push(Line { what: "the end of a large request".to_owned(), ..from }),
        }
    });
    lines.push(match op {
        Op::Bootstrap { cluster_id, .. } => Line::of(format!("cluster {cluster_id:032x} begins")),
        Op::Register { node, .. } => of_node(*node, "the node starts"),
        Op::Retire { node, .. } => of_node(*node, "the node is given up"),
        Op::Away { node, is_away: true, .. } => of_node(*node, "the node is away"),
        Op::Away { node, .. } => of_node(*node, "the node is back"),
        Op::Tick => Line::of("time passes"),
        Op::Level(level) => Line::of(format!("semantics level {level} begins")),
        Op::Parcel(parcel) if parcel.part == Part::More => {
            let what = format!("{} bytes of a large request", parcel.bytes.len());
            of_node(parcel.node, &what)
        }
        Op::Parcel(_) => return,
    });
}

/// A line for each call; those of a transaction say so.
fn request_says(body: &Body<'_>, from: &Line, no_values: bool, lines: &mut Vec<Line>) {
    let line = |what: &str, call: &Call<'_>| {
        let mut argv = Vec::new();
        call.argv_into(&mut argv);
        let word = |(at, word): (usize, &&[u8])| {
            if no_values && at > 0 { format!("({} bytes)", word.len()) } else { readable(word) }
        };
        let words = argv.iter().enumerate().map(word).collect();
        Line { db: Some(usize::from(call.db)), what: what.to_owned(), words, ..from.clone() }
    };
    match body {
        Body::Command(call) => lines.push(line("command", call)),
        Body::Transaction(transaction) => {
            lines.extend(transaction.calls().map(|call| line("in a transaction", &call)));
        }
        Body::Unblock { client, .. } => {
            let what = format!("client {client} waits no more");
            lines.push(Line { what, ..from.clone() });
        }
    }
}

/// Bytes that are no printable ASCII as `\x..`.
fn readable(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}

/// The newest snapshot, then each of its databases, or each key.
fn print_snapshot(
    dir: &str,
    keys: bool,
    print: &mut impl FnMut(&Line),
) -> Result<(), Box<dyn Error>> {
    let found = recovered(&FileDisk::existing(dir)?)?;
    let (meta, chunks) = found.snapshot.as_ref().ok_or(InspectError::NoSnapshot)?;
    let machine = StateMachine::restore(&mut chunks.iter().map(|chunk| &chunk[..]));
    let machine = machine.map_err(InspectError::Snapshot)?;
    let what = format!("the state in {} bytes", meta.bytes);
    print(&Line { entry: Some(meta.index), term: Some(meta.term), ..Line::of(what) });
    for db in machine.databases_in_use() {
        // At the beginning of time nothing has ended: all that the snapshot holds is told.
        let ask = |argv: &[&[u8]]| match machine.read(db, argv, UnixMillis(0), 0) {
            ReadOutcome::Reply(reply) => reply,
            ReadOutcome::AwaitStamp(_) => Reply::Nil,
        };
        let of_db = Line { db: Some(db), ..Line::default() };
        match ask(&[b"DBSIZE"]) {
            Reply::Int(count) if count > 0 && !keys => {
                print(&Line { keys: Some(count), ..of_db });
                continue;
            }
            Reply::Int(count) if count > 0 => {}
            _ => continue,
        }
        let Reply::Array(names) = ask(&[b"KEYS", b"*"]) else { continue };
        for name in &names {
            let Reply::Bulk(name) = name else { continue };
            let Reply::Status(kind) = ask(&[b"TYPE", name]) else { continue };
            let ends = match ask(&[b"PEXPIRETIME", name]) {
                Reply::Int(ends) if ends >= 0 => Some(ends),
                _ => None,
            };
            print(&Line {
                ends,
                what: readable(&kind),
                words: vec![readable(name)],
                ..of_db.clone()
            });
        }
    }
    Ok(())
}
