//! Runs one plan in this process and prints a summary, the events, or the outcome as JSON.

use std::io::{self, Read};
use std::path::Path;
use std::process::exit;
use std::time::Duration;

use super::outcome::{RunOutcome, TIMEOUT};
use super::{ExitStatus, ToolError, find_optional_bug};
use crate::plan::Plan;
use crate::world::{Report, simulate};

/// A run that takes this long is considered stuck, even on a busy machine. Normal runs are
/// thousands of times faster.
const RUN_TIMEOUT: Duration = Duration::from_secs(600);

/// What to print.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutputMode {
    /// Every event, followed by the summary.
    Events,
    /// Only the summary.
    Summary,
    /// The outcome, as a line of JSON.
    Json,
}

/// Reads a plan from a file, or from standard input if `path` is `-`.
///
/// # Errors
/// Fails if the input cannot be read or is not a valid plan.
pub fn read_plan(path: &Path) -> Result<Plan, ToolError> {
    let file_error = ToolError::at(path);
    if path != Path::new("-") {
        return Plan::read(path).map_err(file_error);
    }
    let mut text = String::new();
    io::stdin().read_to_string(&mut text).map_err(file_error)?;
    Ok(Plan::from_text(&text)?)
}

/// Runs `plan` in this process and prints the result.
///
/// # Errors
/// Fails if the requested bug is not available.
pub fn replay(plan: &Plan, bug: Option<&str>, mode: OutputMode) -> Result<ExitStatus, ToolError> {
    let (report, wall) = run_timed(plan, bug)?;
    if mode == OutputMode::Json {
        let outcome = RunOutcome::from_report(&report, wall);
        outputln!("{}", serde_json::to_string(&outcome).expect("an outcome is serializable"));
    } else {
        if mode == OutputMode::Events {
            report.events.iter().for_each(|event| outputln!("{event}"));
        }
        print_summary(&report);
    }
    Ok(exit_status(&report))
}

/// Prints statistics about the run, its violations, and PASSED or FAILED as the last line. The
/// output does not depend on real time, so it is identical for every run of a plan.
fn print_summary(report: &Report) {
    let [answered, rejected, unknown] = report.counts;
    outputln!("{}", report.plan);
    outputln!("simulated {:.1} s, {} events", report.simulated.as_secs_f64(), report.events.len());
    outputln!(
        "operations: {answered} answered, {rejected} rejected, {unknown} with unknown outcome"
    );
    outputln!("fault counts: {}", report.fault_counters.summary());
    outputln!("trace {:032x}", report.hash);
    print_violations(report);
    match report.violations.len() {
        0 => outputln!("PASSED: no check was violated"),
        count => outputln!("FAILED: {count} violation(s)"),
    }
}

/// Prints one line per violation.
pub fn print_violations(report: &Report) {
    for violation in &report.violations {
        outputln!("VIOLATED {}: {}", violation.check, violation.text);
    }
}

/// Returns the exit status for a finished run.
pub fn exit_status(report: &Report) -> ExitStatus {
    if report.violations.is_empty() { ExitStatus::Success } else { ExitStatus::Violated }
}

/// Runs `plan` in this process, and returns the report and the real time taken. Exits the process
/// if the run times out.
///
/// # Errors
/// Fails if the requested bug is not available.
#[allow(clippy::disallowed_methods)] // real time, outside the simulation
pub fn run_timed(plan: &Plan, bug: Option<&str>) -> Result<(Report, Duration), ToolError> {
    let injected_bug = find_optional_bug(bug)?;
    let (scenario, seed) = (plan.header.scenario.clone(), plan.header.seed);
    std::thread::spawn(move || {
        std::thread::sleep(RUN_TIMEOUT);
        let text = format!("the run did not finish within {RUN_TIMEOUT:?}");
        let outcome = RunOutcome::incomplete(&scenario, seed, TIMEOUT, text);
        outputln!("{}", serde_json::to_string(&outcome).expect("an outcome is serializable"));
        exit(i32::from(ExitStatus::Violated as u8));
    });
    let started_at = std::time::Instant::now();
    let report = simulate(plan, injected_bug);
    Ok((report, started_at.elapsed()))
}
