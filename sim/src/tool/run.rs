//! Runs scenarios over many seeds.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use signal_hook::consts::{SIGINT, SIGTERM};

use super::marks::MarkCoverage;
use super::outcome::RunOutcome;
use super::progress::Progress;
use super::runs::RunSelection;
use super::sweep::{RunOptions, sweep};
use super::{ExitStatus, ToolError, find_optional_bug, replay_command};
use crate::base::fault_counts::FaultCounts;
use crate::plan::Plan;

/// In a sweep with at least this many swarm seeds, every required event must occur (see
/// `base/fault_counts.rs`).
const LONG_SWEEP_SEEDS: u64 = 200;

/// The parameters of a sweep.
#[derive(Debug)]
pub struct Sweep {
    /// The scenarios and seeds to run.
    pub runs: RunSelection,
    /// The options for the child processes.
    pub options: RunOptions,
    /// Whether to print only the outcomes, each as one line of JSON.
    pub json: bool,
    /// The directory for the plans of failed runs.
    pub plans: Option<PathBuf>,
    /// Whether to stop at the first failure.
    pub until_failure: bool,
    /// Whether a missed coverage goal fails the sweep. New seeds can miss one by chance.
    pub requires_coverage: bool,
}

/// Runs a sweep. Prints each failure when it occurs, and a summary at the end. SIGINT and SIGTERM
/// end the sweep early.
///
/// # Errors
/// Fails if the requested bug is not available, a run cannot be started, or a plan cannot be
/// written.
pub fn run(request: &Sweep) -> Result<ExitStatus, ToolError> {
    let RunOptions { bug, stop, .. } = &request.options;
    find_optional_bug(bug.as_deref())?;
    if let Some(directory) = &request.plans {
        fs::create_dir_all(directory).map_err(ToolError::at(directory))?;
    }
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(stop)).map_err(ToolError::Start)?;
    }
    let (first, plans, time_limit) = request.runs.plans();
    let mut progress = Progress::new(&request.runs.name(), request.runs.count());
    let (mut totals, mut reported) = (SweepTotals::default(), Ok(()));
    sweep(plans, &request.options, |plan, outcome| {
        progress.clear();
        reported = request.report(plan, &outcome);
        progress.step(&outcome);
        if !request.json {
            progress.log();
        }
        totals.add(plan, outcome);
        let is_timed_out = time_limit.is_some_and(|time_limit| progress.elapsed() >= time_limit);
        let has_failed = request.until_failure && !totals.failed.is_empty();
        !is_timed_out && !has_failed && reported.is_ok()
    })?;
    progress.clear();
    let missing = if bug.is_none() { totals.missing() } else { Vec::new() };
    let is_interrupted = stop.load(Ordering::Relaxed);
    if !request.json {
        let suffix = if is_interrupted { "; interrupted by a signal" } else { "" };
        outputln!("from seed {first}: {}{suffix}", progress.line());
        totals.print(bug.as_deref());
        missing.iter().for_each(|text| outputln!("insufficient coverage: {text}"));
    }
    reported?;
    let is_undecided = bug.is_none() && totals.fault_counts.undecided_error().is_some();
    let lacks_coverage = request.requires_coverage && !missing.is_empty();
    Ok(if !totals.failed.is_empty() || is_undecided || lacks_coverage {
        ExitStatus::Violated
    } else if is_interrupted {
        ExitStatus::Interrupted
    } else {
        ExitStatus::Success
    })
}

impl Sweep {
    /// Prints the outcome of one run if it is of interest, and saves the plan of a failed run.
    fn report(&self, plan: &Plan, outcome: &RunOutcome) -> Result<(), ToolError> {
        if self.json {
            outputln!("{}", serde_json::to_string(outcome).expect("an outcome is serializable"));
        } else if let Some(first) = outcome.violations.first() {
            outputln!("{} {}: {}", outcome.scenario, outcome.failure_message(), first.text);
        }
        let Some(directory) = self.plans.as_ref().filter(|_| !outcome.passed()) else {
            return Ok(());
        };
        let path = directory.join(format!("{}-{}.plan", outcome.scenario, outcome.seed));
        fs::write(&path, plan.to_text()).map_err(ToolError::at(&path))
    }
}

/// The accumulated results of a sweep.
#[derive(Default)]
pub(super) struct SweepTotals {
    seeds: u64,
    operations: u64,
    min_operations: Option<u64>,
    events: u64,
    fault_counts: FaultCounts,
    marks: MarkCoverage,
    failed: Vec<(Plan, RunOutcome)>,
}

impl SweepTotals {
    /// Adds the outcome of one run.
    pub(super) fn add(&mut self, plan: &Plan, outcome: RunOutcome) {
        self.seeds += 1;
        self.operations += outcome.operations();
        let min = self.min_operations.unwrap_or(u64::MAX).min(outcome.operations());
        self.min_operations = Some(min);
        self.events += outcome.events;
        self.fault_counts.add(&outcome.fault_counts);
        self.marks.add(&outcome);
        if !outcome.passed() {
            self.failed.push((plan.clone(), outcome));
        }
    }

    /// Returns a message for each coverage goal that the sweep should have met but did not.
    pub(super) fn missing(&self) -> Vec<String> {
        let is_long = self.marks.swarm_runs() >= LONG_SWEEP_SEEDS;
        let fault_counts = if is_long { self.fault_counts.missing() } else { Vec::new() };
        let missing_events = fault_counts.into_iter().map(str::to_owned);
        let undecided = self.fault_counts.undecided_error();
        missing_events.chain(undecided).chain(self.marks.missing_messages()).collect()
    }

    fn print(&self, bug: Option<&str>) {
        outputln!(
            "{} seeds run, {} failed; {} operations, at least {} per seed; {} events",
            self.seeds,
            self.failed.len(),
            self.operations,
            self.min_operations.unwrap_or(0),
            self.events
        );
        outputln!("{}", self.fault_counts.summary());
        for (plan, outcome) in &self.failed {
            outputln!("{}: {}", outcome.failure_message(), replay_command(plan, bug));
        }
    }
}
