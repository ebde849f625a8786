//! Detects injected bugs that no single run reveals, by comparing two runs of a plan or by
//! examining a whole sweep.

use super::ToolError;
use super::diff;
use super::outcome::{ReportedViolation, RunOutcome};
use super::run::SweepTotals;
use super::sweep::{RunOptions, run_one, sweep};
use crate::canary::{COVERAGE, CanarySpec, DETERMINISM};
use crate::scenario::Scenario;

/// Returns the outcome of the first seed whose two runs differ.
pub(super) fn find_nondeterminism(
    entry: &CanarySpec,
    scenario: &Scenario,
) -> Result<Option<RunOutcome>, ToolError> {
    let bug = || Some(entry.name.to_owned());
    for seed in 0..entry.budget {
        let plan = scenario.plan(seed);
        let first = run_one(&plan, &RunOptions { bug: bug(), ..RunOptions::default() })?;
        let perturbed = diff::perturbed_options(seed);
        let second = run_one(&plan, &RunOptions { bug: bug(), ..perturbed })?;
        if diff::differ(&first, &second) {
            return Ok(Some(with_violation(
                first,
                DETERMINISM,
                "two runs of this seed differ".to_owned(),
            )));
        }
    }
    Ok(None)
}

/// Runs all seeds in the budget. If coverage is insufficient, returns the last outcome with a
/// violation added.
pub(super) fn find_coverage_gap(
    entry: &CanarySpec,
    scenario: &Scenario,
    jobs: usize,
) -> Result<Option<RunOutcome>, ToolError> {
    let options = RunOptions { jobs, bug: Some(entry.name.to_owned()), ..RunOptions::default() };
    let mut totals = SweepTotals::default();
    let mut last = RunOutcome::default();
    sweep((0..entry.budget).map(|seed| scenario.plan(seed)), &options, |plan, outcome| {
        last = outcome.clone();
        totals.add(plan, outcome);
        true
    })?;
    let missing = totals.missing().into_iter().next();
    Ok(missing.map(|missing| with_violation(last, COVERAGE, missing)))
}

/// Adds a violation to those that the run itself reported.
fn with_violation(mut outcome: RunOutcome, check: &str, text: String) -> RunOutcome {
    outcome.violations.push(ReportedViolation { check: check.to_owned(), text });
    outcome
}
