//! Rebuilds a state from a data directory without running a node, for `steadfast recover` and `steadfast export`.
//! The snapshot and the log are streamed, and only one state is in memory.

use std::collections::BTreeSet;
use std::error::Error;
use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use steadfast_core::entry::{Body, EntryError, NODE_ITSELF, Request};
use steadfast_core::machine::{Outcome, Sink, StateMachine};
use steadfast_core::snapshot::Restoring;
use steadfast_replication::storage::{Salvage, StoreError};
use steadfast_server::import::UNDER_WAY;
use steadfast_server::os::{DirectoryError, FileDisk};
use steadfast_server::replica::lazy_free::KEYS_AT_ONCE;
use steadfast_server::replica::sandbox::LuaSurroundings;

use crate::logged_requests::summary;

/// A request that runs for this long is named, so that the operator can skip it.
const SLOW_REQUEST: Duration = Duration::from_secs(3);

/// Why a data directory cannot be read or replayed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReplayError {
    #[error("{} is not valid UTF-8.", .0.display())]
    NotUtf8(PathBuf),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("{} holds no data of a node.", .0.display())]
    NoData(PathBuf),
    #[error(
        "the node in {} was stopped while it imported data from Redis, and holds only a part. Start it again to repeat the import.",
        .0.display()
    )]
    ImportUnfinished(PathBuf),
    #[error(
        "entry {from} is outside the part of the log that can be replayed to entry {to}: entries were compacted or are damaged. The \
         directory can provide the state at entries {}.",
        .available.join(" and ")
    )]
    OutOfRange { from: u64, to: u64, available: Vec<String> },
    #[error("cannot load the snapshot at entry {index}: {source}.")]
    Snapshot { index: u64, source: Box<dyn Error> },
    #[error("{0}.")]
    ReadEntry(#[source] StoreError),
    #[error("cannot apply entry {index}: {source}. Use the release that wrote it, or recover with --to {}.", .index - 1)]
    Apply { index: u64, source: EntryError },
    #[error(
        "--skip {skip} matches no request. `steadfast inspect log DIR --from {index} --to {index}` lists the entry's requests.",
        index = .skip.index
    )]
    UnusedSkip { skip: Skip },
}

/// Requests to leave out of a replay: `INDEX` or `INDEX:N`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Skip {
    /// The index of the log entry.
    pub(crate) index: u64,
    /// The number of the request within the entry, from 1; none for all of its client requests.
    pub(crate) request: Option<u64>,
}

impl FromStr for Skip {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let number = |text: &str| {
            let number = text.parse().ok().filter(|number| *number > 0);
            number.ok_or("expected INDEX or INDEX:N, with numbers from 1")
        };
        Ok(match text.split_once(':') {
            Some((index, request)) => {
                Self { index: number(index)?, request: Some(number(request)?) }
            }
            None => Self { index: number(text)?, request: None },
        })
    }
}

impl fmt::Display for Skip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.request {
            Some(request) => write!(f, "{}:{request}", self.index),
            None => write!(f, "{}", self.index),
        }
    }
}

/// Reads a data directory. No node can start on it while the result exists.
pub(crate) fn open(dir: &Path) -> Result<Salvage<FileDisk>, ReplayError> {
    let name = dir.to_str().ok_or_else(|| ReplayError::NotUtf8(dir.into()))?;
    let log = Salvage::read(FileDisk::existing(name)?)?;
    log.ok_or_else(|| ReplayError::NoData(dir.into()))
}

/// Refuses the directory of a node that holds only part of the data of the Redis that it replaces.
pub(crate) fn check_import_finished(dir: &Path) -> Result<(), ReplayError> {
    if dir.join(UNDER_WAY).exists() {
        return Err(ReplayError::ImportUnfinished(dir.into()));
    }
    Ok(())
}

/// The result of a replay.
pub(crate) struct Replayed {
    pub(crate) machine: StateMachine,
    /// One line for each request that was skipped.
    pub(crate) skipped: Vec<String>,
    /// How many requests after the first skipped one were refused because memory was full.
    pub(crate) refused_after_skip: u64,
}

/// Rebuilds the state after entry `to`. All skips must be at or before `to`.
pub(crate) fn replay(
    log: &Salvage<FileDisk>,
    to: u64,
    skips: &BTreeSet<Skip>,
) -> Result<Replayed, ReplayError> {
    let latest_start = skips.first().map_or(to, |skip| skip.index - 1);
    let ranges: Vec<_> = log.ranges().collect();
    let usable = ranges.iter().filter(|range| *range.start() <= latest_start && to <= *range.end());
    let mut failure = None;
    for start in usable.map(|range| *range.start()) {
        match restore(log, start) {
            Ok(machine) => return watched(|running| apply(log, machine, to, skips, running)),
            Err(source) => failure = Some(ReplayError::Snapshot { index: start, source }),
        }
    }
    Err(failure.unwrap_or_else(|| {
        let ranges = ranges.iter().map(|range| format!("{} to {}", range.start(), range.end()));
        ReplayError::OutOfRange { from: latest_start, to, available: ranges.collect() }
    }))
}

fn restore(log: &Salvage<FileDisk>, index: u64) -> Result<StateMachine, Box<dyn Error>> {
    if index == 0 {
        return Ok(StateMachine::new());
    }
    let mut restoring = Restoring::default();
    for chunk in log.snapshot(index) {
        restoring.feed(&chunk?)?;
    }
    Ok(restoring.finish().map(StateMachine::from)?)
}

fn apply(
    log: &Salvage<FileDisk>,
    mut machine: StateMachine,
    to: u64,
    skips: &BTreeSet<Skip>,
    running: &Running,
) -> Result<Replayed, ReplayError> {
    let mut lua = LuaSurroundings::new();
    let mut sink =
        Skipper { running, pending: Vec::new(), used: BTreeSet::new(), lines: Vec::new() };
    let mut refused_before_skip = None;
    for entry in log.entries(machine.applied_index() + 1..=to) {
        let entry = entry.map_err(ReplayError::ReadEntry)?;
        let index = entry.index;
        running.index.store(index, Ordering::Relaxed);
        running.request.store(0, Ordering::Relaxed);
        sink.pending.clear();
        sink.pending.extend(skips.iter().filter(|skip| skip.index == index));
        if !sink.pending.is_empty() && refused_before_skip.is_none() {
            refused_before_skip = Some(machine.statistics().refused_full);
        }
        // The payload of a membership change is for Raft, not for the state machine.
        let payload = if entry.kind == 0 { &entry.payload[..] } else { &[] };
        machine
            .apply(index, payload, &mut lua, &mut sink)
            .map_err(|source| ReplayError::Apply { index, source })?;
        if let Some(unused) = sink.pending.iter().find(|skip| !sink.used.contains(skip)) {
            return Err(ReplayError::UnusedSkip { skip: *unused });
        }
        while !machine.reclaim(KEYS_AT_ONCE) {}
    }
    let refused = machine.statistics().refused_full;
    let refused_after_skip = refused - refused_before_skip.unwrap_or(refused);
    Ok(Replayed { machine, skipped: sink.lines, refused_after_skip })
}

/// The request that is being applied.
#[derive(Default)]
struct Running {
    index: AtomicU64,
    /// The number of the request within its entry; 0 before the first.
    request: AtomicU64,
}

impl Running {
    fn get(&self) -> Skip {
        let request = Some(self.request.load(Ordering::Relaxed)).filter(|request| *request > 0);
        Skip { index: self.index.load(Ordering::Relaxed), request }
    }
}

/// Runs `work` while another thread reports any request that makes no progress.
fn watched<T>(work: impl FnOnce(&Running) -> T) -> T {
    let running = &Running::default();
    std::thread::scope(|scope| {
        let (_keep_watching, stop) = mpsc::channel::<()>();
        scope.spawn(move || {
            let (mut previous, mut reported) = (running.get(), None);
            while stop.recv_timeout(SLOW_REQUEST) == Err(RecvTimeoutError::Timeout) {
                let now = running.get();
                if now == previous && now.index > 0 && reported.replace(now) != Some(now) {
                    eprintln!(
                        "steadfast: entry {} is taking a long time. If it does not finish, run `steadfast recover` with --skip {now}.",
                        now.index
                    );
                }
                previous = now;
            }
        });
        work(running)
    })
}

/// Counts the requests of an entry and leaves out the chosen ones.
struct Skipper<'a> {
    running: &'a Running,
    /// The skips of the current entry.
    pending: Vec<Skip>,
    /// The skips that have matched a request.
    used: BTreeSet<Skip>,
    lines: Vec<String>,
}

impl Sink for Skipper<'_> {
    fn wants(&self, _node: u64, _incarnation: u64) -> bool {
        false
    }

    fn reply(&mut self, _sequence: u64, _position: u32, _outcome: Outcome<'_>) {}

    fn passed(&mut self, _sequence: u64) {}

    fn skips(&mut self, request: &Request<'_>) -> bool {
        let number = self.running.request.fetch_add(1, Ordering::Relaxed) + 1;
        // If the end of a blocked client were skipped, that client would take a later element with it.
        let is_command =
            request.client != NODE_ITSELF && !matches!(request.body, Body::Unblock { .. });
        let mut matching = self
            .pending
            .iter()
            .filter(|skip| skip.request.map_or(is_command, |wanted| wanted == number))
            .peekable();
        let Some(skip) = matching.peek() else { return false };
        self.lines.push(format!("{}:{number} {}", skip.index, summary(request)));
        self.used.extend(matching);
        true
    }
}

/// A sink for state changes that have no client to notify.
pub(crate) struct NoClients;

impl Sink for NoClients {
    fn wants(&self, _node: u64, _incarnation: u64) -> bool {
        false
    }

    fn reply(&mut self, _sequence: u64, _position: u32, _outcome: Outcome<'_>) {}

    fn passed(&mut self, _sequence: u64) {}
}
