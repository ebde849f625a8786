//! `steadfast inspect`: prints the log or the snapshot of a data directory, as text or JSON lines.
//! Read-only.
use std::error::Error;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use clap::Subcommand;
use serde::Serialize;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::{self, BatchPart, Call, Op, RequestBody};
use steadfast_core::machine::control::Control;
use steadfast_core::machine::{ReadOutcome, StateMachine};
use steadfast_core::snapshot::SnapshotError;
use steadfast_replication::storage::dry_run_recovery;
use steadfast_replication::types::{EntryKind, LogEntry};
use steadfast_server::os::FileDisk;

use crate::offline::logged_requests::{RequestNumbers, describe_control};
use crate::offline::replay;
use crate::paths::local_text;
use crate::progress::exit_code;

/// The subcommands of `steadfast inspect`.
#[derive(Debug, Subcommand)]
pub(crate) enum InspectTarget {
    /// Print the entries in the log, one line per request.
    Log {
        /// The data directory.
        #[arg(value_parser = local_text())]
        dir: String,
        /// The first entry to print.
        #[arg(long, default_value_t = 1)]
        from: u64,
        /// The last entry to print.
        #[arg(long, default_value_t = u64::MAX)]
        to: u64,
        /// Print the lengths of command arguments instead of their values.
        #[arg(long)]
        no_values: bool,
        /// Print each line as JSON.
        #[arg(long)]
        json: bool,
    },
    /// Print the number of keys in each database of the newest snapshot.
    Snapshot {
        /// The data directory.
        #[arg(value_parser = local_text())]
        dir: String,
        /// Print each line as JSON.
        #[arg(long)]
        json: bool,
    },
}

/// An error from reading the log or the snapshot.
#[derive(Debug, thiserror::Error)]
enum InspectError {
    #[error(
        "the log is damaged, so only its readable entries were printed. The warnings name the damage."
    )]
    Damaged,
    #[error("there is no snapshot yet; all data is in the log. Use `steadfast inspect log`.")]
    NoSnapshot,
    #[error("cannot read the snapshot: {0}.")]
    Snapshot(#[source] SnapshotError),
}

/// One line of output. Empty fields are omitted.
#[derive(Clone, Debug, Default, Serialize)]
struct OutputLine {
    #[serde(skip_serializing_if = "Option::is_none")]
    entry: Option<u64>,
    /// The number of the request within its entry, as used by `steadfast recover --skip`.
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
    /// The kind of log operation.
    #[serde(skip_serializing_if = "String::is_empty")]
    description: String,
    /// A command and its arguments. Bytes other than printable ASCII are escaped as `\x..`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    args: Vec<String>,
}

impl OutputLine {
    fn new(description: impl Into<String>) -> Self {
        Self { description: description.into(), ..Self::default() }
    }

    /// Formats the line as human-readable text.
    fn to_text(&self) -> String {
        let numbers = [
            ("entry", self.entry.map(|number| number.to_string())),
            ("request", self.request.map(|number| number.to_string())),
            ("term", self.term.map(|number| number.to_string())),
            ("time", self.time.map(|number| number.to_string())),
            ("node", self.node.map(|number| number.to_string())),
            ("client", self.client.map(|number| number.to_string())),
            ("db", self.db.map(|number| number.to_string())),
            ("keys", self.keys.map(|number| number.to_string())),
        ];
        let fields =
            numbers.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", value?)));
        let args = self.args.iter().map(|arg| format!("\"{arg}\""));
        let description = Some(self.description.clone()).filter(|text| !text.is_empty());
        fields.chain(description).chain(args).collect::<Vec<_>>().join(" ")
    }
}

/// Runs `steadfast inspect`. Fails if the directory cannot be read. For a damaged log, prints a
/// warning and the readable entries, and then fails.
pub(crate) fn run(target: &InspectTarget) -> ExitCode {
    let (InspectTarget::Log { json, .. } | InspectTarget::Snapshot { json, .. }) = target;
    let mut print = |line: &OutputLine| {
        let text = if *json {
            serde_json::to_string(line).expect("a line contains only numbers and strings")
        } else {
            line.to_text()
        };
        if let Err(error) = writeln!(io::stdout(), "{text}") {
            // A closed pipe is the normal end of `steadfast inspect ... | head`.
            if error.kind() == io::ErrorKind::BrokenPipe {
                std::process::exit(0);
            }
            eprintln!("steadfast: cannot write the output: {error}");
            std::process::exit(1);
        }
    };
    exit_code(match target {
        InspectTarget::Log { dir, from, to, no_values, .. } => {
            print_log(dir, *from, *to, *no_values, &mut print)
        }
        InspectTarget::Snapshot { dir, .. } => print_snapshot(dir, &mut print),
    })
}

fn print_log(
    dir: &str,
    from: u64,
    to: u64,
    no_values: bool,
    print: &mut impl FnMut(&OutputLine),
) -> Result<(), Box<dyn Error>> {
    let log = replay::open(Path::new(dir))?;
    log.damage().for_each(|damage| eprintln!("steadfast: warning: {damage}"));
    let (mut numbers, mut printed) = (RequestNumbers::default(), None);
    // Start at the beginning of the log, because earlier entries may hold the first parts of a
    // large request.
    for entry in log.entries(0..=to) {
        let entry = entry?;
        let is_shown = entry.index >= from;
        let lines = entry_lines(&entry, no_values || !is_shown, &mut numbers);
        lines.iter().filter(|_| is_shown).for_each(&mut *print);
        if is_shown {
            printed.get_or_insert((entry.index, 0)).1 = entry.index;
        }
    }
    match printed {
        Some((first, last)) => eprintln!("printed entries {first} to {last}"),
        None => eprintln!(
            "the log has none of the selected entries. It ends at entry {}",
            log.end().index
        ),
    }
    if log.newest_snapshot() >= from && printed.is_none_or(|(first, _)| first > from.max(1)) {
        eprintln!(
            "a snapshot has replaced the older entries. See `steadfast inspect snapshot` and `steadfast history`"
        );
    }
    if log.damage().next().is_some() { Err(InspectError::Damaged.into()) } else { Ok(()) }
}

/// Returns one line for each operation and command in an entry.
fn entry_lines(entry: &LogEntry, no_values: bool, numbers: &mut RequestNumbers) -> Vec<OutputLine> {
    numbers.next_entry();
    let (mut lines, mut time) = (Vec::new(), None);
    if entry.kind == EntryKind::ConfChange {
        lines.push(OutputLine::new("membership change"));
    } else if entry.payload.is_empty() {
        lines.push(OutputLine::new("new leader"));
    } else {
        match entry::decode_entry(&entry.payload) {
            Ok((stamp, ops)) => {
                time = Some(stamp.wall_ms());
                for op in ops {
                    match op {
                        Ok(op) => push_op_lines(&op, no_values, numbers, &mut lines),
                        Err(error) => lines.push(OutputLine::new(error.to_string())),
                    }
                }
            }
            Err(error) => lines.push(OutputLine::new(error.to_string())),
        }
    }
    for line in &mut lines {
        (line.entry, line.term, line.time) = (Some(entry.index), Some(entry.term), time);
    }
    lines
}

fn push_op_lines(
    op: &Op<'_>,
    no_values: bool,
    numbers: &mut RequestNumbers,
    lines: &mut Vec<OutputLine>,
) {
    let node_line = |node: u64, description: &str| OutputLine {
        node: Some(node),
        ..OutputLine::new(description)
    };
    let node = if let Op::Proposal(proposal) = op { proposal.node } else { 0 };
    numbers.visit(op, |number, request| {
        let base = OutputLine { request: Some(number), ..node_line(node, "") };
        match request {
            Some(request) => {
                let from = OutputLine { client: Some(request.client), ..base };
                let expanded = request.expand();
                let body = expanded.as_ref().map_or(request.body, |it| it.request(request).body);
                push_request_lines(&body, &from, no_values, lines);
            }
            None => lines.push(OutputLine {
                description: "last part of a large request".to_owned(),
                ..base
            }),
        }
    });
    lines.push(match op {
        Op::Bootstrap { cluster_id, .. } => {
            OutputLine::new(format!("cluster {cluster_id:032x} bootstrapped"))
        }
        Op::Register { node, .. } => node_line(*node, "node started"),
        Op::Retire { node, .. } => node_line(*node, "node session expired"),
        Op::Unreachable { node, is_unreachable: true, .. } => node_line(*node, "node unreachable"),
        Op::Unreachable { node, .. } => node_line(*node, "node reachable again"),
        Op::Tick => OutputLine::new("tick"),
        Op::Level(level) => OutputLine::new(format!("semantics level {level} activated")),
        Op::Proposal(proposal) if proposal.part == BatchPart::More => {
            let description = format!("{} bytes of a large request", proposal.bytes.len());
            node_line(proposal.node, &description)
        }
        Op::Cancel(from) => OutputLine::new(format!("requests from {from} on cancelled")),
        Op::Proposal(_) | Op::Skip { .. } => return,
    });
}

/// Appends one line for each command of a request.
fn push_request_lines(
    body: &RequestBody<'_>,
    from: &OutputLine,
    no_values: bool,
    lines: &mut Vec<OutputLine>,
) {
    let line = |description: &str, call: &Call<'_>| {
        let mut argv = Vec::new();
        call.argv_into(&mut argv);
        let arg = |(at, value): (usize, &&[u8])| {
            if no_values && at > 0 { format!("({} bytes)", value.len()) } else { escape(value) }
        };
        let args = argv.iter().enumerate().map(arg).collect();
        OutputLine {
            db: Some(usize::from(call.db)),
            description: description.to_owned(),
            args,
            ..from.clone()
        }
    };
    match body {
        RequestBody::Command(call) => lines.push(line("command", call)),
        RequestBody::Transaction(transaction) => {
            lines.extend(transaction.calls().map(|call| line("in a transaction", &call)));
        }
        RequestBody::Unblock { client, .. } => {
            let description = format!("unblock client {client}");
            lines.push(OutputLine { description, ..from.clone() });
        }
        RequestBody::Control(_) => {
            let control = Control::of(body);
            let mut line =
                OutputLine { description: describe_control(control.as_ref()), ..from.clone() };
            if let Some(Control::Evict(list) | Control::ReportReads(list)) = control {
                line.db = Some(list.db as usize);
                line.args = list.keys().filter(|_| !no_values).map(|it| escape(it.0)).collect();
            }
            lines.push(line);
        }
    }
}

/// Escapes bytes other than printable ASCII as `\x..`.
fn escape(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}

/// Prints a summary of the newest snapshot, then one line per database.
fn print_snapshot(dir: &str, print: &mut impl FnMut(&OutputLine)) -> Result<(), Box<dyn Error>> {
    let recovered = dry_run_recovery(&FileDisk::existing(dir)?)?;
    let (meta, chunks) = recovered.snapshot.as_ref().ok_or(InspectError::NoSnapshot)?;
    let machine = StateMachine::restore(&mut chunks.iter().map(|chunk| &chunk[..]));
    let machine = machine.map_err(InspectError::Snapshot)?;
    super::past::note_shard(machine.shard());
    let description = format!("snapshot of {} bytes", meta.bytes);
    print(&OutputLine {
        entry: Some(meta.index),
        term: Some(meta.term),
        ..OutputLine::new(description)
    });
    for db in machine.databases_in_use() {
        // Read at time 0, so that expired keys in the snapshot are counted too.
        let count = machine.read(db, &[b"DBSIZE"], UnixMillis(0), 0);
        if let ReadOutcome::Reply(Reply::Int(count @ 1..)) = count {
            print(&OutputLine { db: Some(db), keys: Some(count), ..OutputLine::default() });
        }
    }
    Ok(())
}
