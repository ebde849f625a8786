//! Decides whether a request may be skipped. A skip changes the results of later requests, so it is
//! only for a request that a node cannot get past.
//!
//! Unless a node has left proof of that, a child process tries the request, because the request may
//! never end or may kill the process. The child prints one line for each event.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::path::Path;
use std::process::{self, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{env, thread};

use steadfast_core::entry::Request;
use steadfast_replication::storage::Salvage;
use steadfast_server::os::{FileDisk, SystemProcess, read_repeated_death};
use steadfast_server::ports::Process;

use super::{RecoverArgs, RecoverError};
use crate::offline::logged_requests::summary;
use crate::offline::replay::{ReplayError, RequestObserver, SLOW_REQUEST, Skip, replay_observed};
use crate::progress::print_result;

const STARTED: &str = "started ";
const FINISHED: &str = "finished";
const EXCEEDED: &str = "exceeded ";
const MOVE_STEP: &str = "move step";
const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);
/// A node has about this much memory for what its limits do not count.
const UNCOUNTED_BYTES: u64 = 32 << 20;

/// Returns the reason why a node cannot get past `skip` in the log of `source`, or fails if it can.
pub(super) fn check(args: &RecoverArgs, source: &Path, skip: Skip) -> Result<String, RecoverError> {
    let has_died = |dir: &Path| {
        read_repeated_death(dir).is_some_and(|at| {
            at.index == skip.index && skip.request.is_none_or(|number| number == at.number)
        })
    };
    if let Some(dir) = args.dirs.iter().find(|dir| has_died(dir)) {
        return Ok(format!("the node of {} has died in it twice in a row", dir.display()));
    }
    let output = run_child(args, source, skip).map_err(RecoverError::Runtime)?;
    let events = String::from_utf8_lossy(&output.stdout);
    if output.status.success() {
        return Err(match events.lines().find_map(|line| line.strip_prefix(STARTED)) {
            _ if events.lines().last() == Some(MOVE_STEP) => ReplayError::MoveStep { skip }.into(),
            Some(request) => RecoverError::NeedlessSkip { skip, request: request.to_owned() },
            None => ReplayError::UnusedSkip { skip }.into(),
        });
    }
    let last = events.lines().last().unwrap_or_default();
    match last.strip_prefix(EXCEEDED) {
        Some(limit) => Ok(format!("it exceeds {limit}")),
        None if last.starts_with(STARTED) => Ok(format!("it ends the process ({})", output.status)),
        None => Err(RecoverError::TrialFailed { skip, status: output.status }),
    }
}

fn run_child(args: &RecoverArgs, source: &Path, skip: Skip) -> io::Result<process::Output> {
    let mut command = Command::new(env::current_exe()?);
    command.arg("recover").arg("--dir").arg(source).arg("--output").arg(&args.output);
    command.args(args.skips.iter().filter(|it| **it < skip).map(|it| format!("--skip={it}")));
    command.arg(format!("--try-request={skip}"));
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    // The child exits when this pipe closes, so it cannot outlive a killed parent.
    let _pipe = child.stdin.take();
    child.wait_with_output()
}

/// Runs the requests `target` as the child process of [`check`], whose parent has locked `dir`.
pub(super) fn run(dir: &Path, skips: &BTreeSet<Skip>, target: Skip) -> Result<(), ReplayError> {
    thread::spawn(|| {
        let _ = io::stdin().read(&mut [0]);
        process::exit(1);
    });
    let name = dir.to_str().ok_or_else(|| ReplayError::NotUtf8(dir.into()))?;
    let log = Salvage::read(Arc::new(FileDisk::unlocked(name)?))?;
    let log = log.ok_or_else(|| ReplayError::NoData(dir.into()))?;
    let trial = Arc::new(Trial { target, running: Mutex::default() });
    let watched = Arc::clone(&trial);
    thread::spawn(move || {
        loop {
            thread::sleep(SAMPLE_INTERVAL);
            watched.running().iter().for_each(RunningRequest::exit_if_over_limit);
        }
    });
    match replay_observed(&log, target.index, skips, Some(&*trial)) {
        Err(ReplayError::MoveStep { skip }) if skip == target => print_result(MOVE_STEP),
        result => drop(result?),
    }
    Ok(())
}

struct Trial {
    target: Skip,
    running: Mutex<Option<RunningRequest>>,
}

impl Trial {
    fn running(&self) -> MutexGuard<'_, Option<RunningRequest>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RequestObserver for Trial {
    fn target(&self) -> Skip {
        self.target
    }

    fn started(&self, request: &Request<'_>, bytes_max: Option<u64>) {
        print_result(format!("{STARTED}{}", summary(request)));
        let memory_max = bytes_max.map_or(u64::MAX, |it| used_memory() + it + UNCOUNTED_BYTES);
        *self.running() = Some(RunningRequest { started: Instant::now(), memory_max });
    }

    fn finished(&self) {
        let Some(request) = self.running().take() else { return };
        request.exit_if_over_limit();
        print_result(FINISHED);
        if self.target.request.is_some() {
            process::exit(0); // a later request of this entry may never end
        }
    }
}

struct RunningRequest {
    started: Instant,
    /// The limit for [`used_memory`].
    memory_max: u64,
}

impl RunningRequest {
    fn exit_if_over_limit(&self) {
        if self.started.elapsed() > SLOW_REQUEST {
            print_result(format!("{EXCEEDED}{} seconds", SLOW_REQUEST.as_secs()));
        } else if used_memory() > self.memory_max {
            print_result(format!("{EXCEEDED}the node's memory limit"));
        } else {
            return;
        }
        process::exit(1);
    }
}

fn used_memory() -> u64 {
    let process = SystemProcess::default();
    process.usage().resident_bytes + process.spilled_bytes().0
}
