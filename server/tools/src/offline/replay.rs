//! Replays the directory of a stopped node for `steadfast recover` and `steadfast export`, and
//! skips the requests that the operator names.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use steadfast_core::entry::{EntryError, INTERNAL_CLIENT, Request, RequestBody};
use steadfast_core::machine::control::Control;
use steadfast_core::machine::{Sink, StateMachine};
use steadfast_core::state::State;
use steadfast_ops::history::{HistoryError, Replay, ReplayContext, has_flush_command};
use steadfast_ops::start::MARKER_FILE;
use steadfast_replication::storage::{Salvage, StoreError};
use steadfast_replication::types::DigestError;
use steadfast_server::os::{DirectoryError, FileDisk};

use crate::offline::logged_requests::summary;
use crate::offline::steps::StepDisplay;

/// A request that runs longer than this is reported, and the operator may skip it.
const SLOW_REQUEST: Duration = Duration::from_secs(5);

/// An error from reading or replaying a data directory.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReplayError {
    #[error("{} is not valid UTF-8.", .0.display())]
    NotUtf8(PathBuf),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("{} holds no data from a Steadfast node.", .0.display())]
    NoData(PathBuf),
    #[error(
        "the node in {} was stopped during an import from Redis, so its data is incomplete. Start \
         it again to repeat the import.",
        .0.display()
    )]
    ImportUnfinished(PathBuf),
    #[error(
        "entry {from} is outside the part of the log that can be replayed to entry {to}: entries were compacted or are damaged. The \
         directory can provide the state at entries {}.",
        .available.join(" and ")
    )]
    OutOfRange { from: u64, to: u64, available: Vec<String> },
    #[error("{0}.")]
    Replay(#[source] HistoryError),
    #[error("{0}.")]
    ReadEntry(#[source] StoreError),
    #[error("cannot apply entry {index}: {source}. Use the release that wrote it, or recover with --to {}.", .index - 1)]
    Apply { index: u64, source: EntryError },
    #[error(
        "--skip {skip} matches no request. `steadfast inspect log DIR --from {index} --to {index}` lists the entry's requests.",
        index = .skip.index
    )]
    UnusedSkip { skip: Skip },
    #[error(
        "--skip {skip} is refused, because it names a step of a move of slots. Skipping it could lose \
         keys, or give a slot two owners. Name other requests of the entry, or use --to {}.",
        .skip.index - 1
    )]
    MoveStep { skip: Skip },
    #[error(
        "--skip {skip} is refused, because it names a flush. Skipping it could silently change the \
         results of later requests. To undo the flush, start the nodes and run `steadfast undo \
         --flush {}` (docs/guides/undo.md).",
        .skip.index
    )]
    Flush { skip: Skip },
}

impl From<HistoryError> for ReplayError {
    fn from(error: HistoryError) -> Self {
        match error {
            HistoryError::Apply { index, source } => Self::Apply { index, source },
            other => Self::Replay(other),
        }
    }
}

/// Requests to skip in a replay: `INDEX` or `INDEX:N`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Skip {
    /// The index of the log entry.
    pub(crate) index: u64,
    /// The number of the request within the entry, starting at 1. `None` skips all client requests
    /// of the entry.
    pub(crate) request: Option<u64>,
}

impl Skip {
    /// Returns whether this names `request`, which is request `number` of entry `index`.
    fn matches(self, index: u64, number: u64, request: &Request<'_>) -> bool {
        // Keep unblock requests. Otherwise the client would stay blocked and consume a later
        // element.
        let is_command = request.client != INTERNAL_CLIENT
            && !matches!(request.body, RequestBody::Unblock { .. });
        self.index == index && self.request.map_or(is_command, |wanted| wanted == number)
    }
}

fn is_move_step(request: &Request<'_>) -> bool {
    matches!(Control::of(&request.body), Some(Control::Move(_)))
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

/// Opens a data directory for reading. The directory stays locked until the result is dropped.
pub(crate) fn open(dir: &Path) -> Result<Salvage, ReplayError> {
    let name = dir.to_str().ok_or_else(|| ReplayError::NotUtf8(dir.into()))?;
    let log = Salvage::read(Arc::new(FileDisk::existing(name)?))?;
    log.ok_or_else(|| ReplayError::NoData(dir.into()))
}

/// Rejects a directory whose initial import from Redis did not finish.
pub(crate) fn check_import_finished(dir: &Path) -> Result<(), ReplayError> {
    if dir.join(MARKER_FILE).exists() {
        return Err(ReplayError::ImportUnfinished(dir.into()));
    }
    Ok(())
}

/// The result of a replay.
pub(crate) struct ReplayResult {
    pub(crate) machine: StateMachine,
    /// One line for each request that was skipped.
    pub(crate) skipped: Vec<String>,
    /// The number of requests that were rejected for lack of memory after the first skip.
    pub(crate) rejected_after_skip: u64,
    /// The last entry up to which the replay matches the node's digests.
    pub(crate) verified: u64,
    /// The first digest that did not confirm the replay. Later ones were not compared.
    pub(crate) digest_error: Option<DigestError>,
}

/// Rebuilds the state as of entry `to`. All skips must be at or before `to`.
pub(crate) fn replay(
    log: &Salvage,
    to: u64,
    skips: &BTreeSet<Skip>,
) -> Result<ReplayResult, ReplayError> {
    let latest_start = skips.first().map_or(to, |skip| skip.index - 1);
    let is_usable =
        |range: &RangeInclusive<u64>| *range.start() <= latest_start && to <= *range.end();
    let bases = log.ranges().filter(is_usable).map(|range| *range.start());
    let display = StepDisplay::default();
    let on_progress = |progress| {
        display.show(progress);
        Ok(())
    };
    let context =
        ReplayContext::new(log.cancellations().clone(), log.digests().clone(), &on_progress);
    let Some(replay) = Replay::start(&context, log, bases)? else {
        let ranges = log.ranges().map(|range| format!("{} to {}", range.start(), range.end()));
        return Err(ReplayError::OutOfRange {
            from: latest_start,
            to,
            available: ranges.collect(),
        });
    };
    with_watchdog(|current| run_with_skips(replay, to, skips, current))
}

fn run_with_skips(
    mut replay: Replay<'_>,
    to: u64,
    skips: &BTreeSet<Skip>,
    current: &CurrentRequest,
) -> Result<ReplayResult, ReplayError> {
    let mut sink = SkippingSink {
        current,
        pending: Vec::new(),
        used: BTreeSet::new(),
        lines: Vec::new(),
        refusal: None,
    };
    let (mut rejected_before_skip, mut digest_error) = (None, None);
    replay.expect_end(to);
    for index in replay.index() + 1..=to {
        current.index.store(index, Ordering::Relaxed);
        current.request.store(0, Ordering::Relaxed);
        sink.pending.clear();
        sink.pending.extend(skips.iter().filter(|skip| skip.index == index));
        if !sink.pending.is_empty() && rejected_before_skip.is_none() {
            rejected_before_skip = Some(replay.machine().statistics().rejected_oom);
        }
        // The digests mean nothing after a skipped request.
        let is_checked = rejected_before_skip.is_none() && digest_error.is_none();
        match if is_checked { replay.step(&mut sink) } else { replay.apply_next(&mut sink) } {
            Err(HistoryError::Digest(error)) => digest_error = Some(error),
            applied => applied?,
        }
        if let Some(refusal) = sink.refusal {
            return Err(refusal);
        }
        if let Some(unused) = sink.pending.iter().find(|skip| !sink.used.contains(skip)) {
            return Err(ReplayError::UnusedSkip { skip: *unused });
        }
    }
    let (verified, machine) = (replay.verified_index(), replay.into_machine());
    let rejected = machine.statistics().rejected_oom;
    let rejected_after_skip = rejected - rejected_before_skip.unwrap_or(rejected);
    Ok(ReplayResult { machine, skipped: sink.lines, rejected_after_skip, verified, digest_error })
}

/// The request that is being applied.
#[derive(Default)]
struct CurrentRequest {
    index: AtomicU64,
    /// The number of the request within its entry; 0 before the first.
    request: AtomicU64,
}

impl CurrentRequest {
    fn get(&self) -> Skip {
        let request = Some(self.request.load(Ordering::Relaxed)).filter(|request| *request > 0);
        Skip { index: self.index.load(Ordering::Relaxed), request }
    }
}

/// Runs `work` with a watchdog thread that reports any request that appears to be stuck.
fn with_watchdog<T>(work: impl FnOnce(&CurrentRequest) -> T) -> T {
    let current = &CurrentRequest::default();
    std::thread::scope(|scope| {
        let (_keep_watching, stop) = mpsc::channel::<()>();
        scope.spawn(move || {
            let (mut previous, mut reported) = (current.get(), None);
            while stop.recv_timeout(SLOW_REQUEST) == Err(RecvTimeoutError::Timeout) {
                let now = current.get();
                if now == previous && now.index > 0 && reported.replace(now) != Some(now) {
                    eprintln!(
                        "steadfast: entry {} is taking a long time. If it does not finish, run `steadfast recover` with --skip {now}.",
                        now.index
                    );
                }
                previous = now;
            }
        });
        work(current)
    })
}

/// Counts the requests of an entry and skips the selected ones.
struct SkippingSink<'a> {
    current: &'a CurrentRequest,
    /// The skips that apply to the current entry.
    pending: Vec<Skip>,
    /// The skips that have matched a request.
    used: BTreeSet<Skip>,
    lines: Vec<String>,
    /// Set if a skip has matched a request that must not be skipped.
    refusal: Option<ReplayError>,
}

impl Sink for SkippingSink<'_> {
    fn should_skip(&mut self, request: &Request<'_>, _: &State) -> bool {
        let number = self.current.request.fetch_add(1, Ordering::Relaxed) + 1;
        let index = self.current.index.load(Ordering::Relaxed);
        let mut matching =
            self.pending.iter().filter(|skip| skip.matches(index, number, request)).peekable();
        let Some(&&skip) = matching.peek() else { return false };
        if is_move_step(request) {
            self.refusal = Some(ReplayError::MoveStep { skip });
        } else if has_flush_command(request) {
            self.refusal = Some(ReplayError::Flush { skip });
        }
        self.lines.push(format!("{}:{number} {}", skip.index, summary(request)));
        self.used.extend(matching);
        true
    }
}
