//! Injects each bug and runs seeds until one of the expected checkers detects it.

use std::collections::{BTreeMap, BTreeSet};

use super::multi_run;
use super::outcome::RunOutcome;
use super::runs::scenario_named;
use super::sweep::{RunOptions, sweep};
use super::{ExitStatus, ToolError, find_bug};
use crate::canary::{self, CanarySpec, CheckerSpec};

/// Prints the injectable bugs and the checkers that must detect them.
pub fn list() -> ExitStatus {
    for entry in canary::ALL {
        let found_by = entry.found_by.join(", ");
        let alone = if entry.alone { " alone" } else { "" };
        outputln!(
            "{:24} {:76} found by {found_by}{alone} ({})",
            entry.name,
            entry.description,
            entry.scenario
        );
    }
    ExitStatus::Success
}

/// The run and the checker that detected a bug.
struct Detection {
    outcome: RunOutcome,
    check: String,
}

/// Injects the bug `name`, or every bug in turn, and reports whether each is detected.
///
/// # Errors
/// Fails if the bug is not available in this build or a run cannot be started.
pub fn find(name: Option<&str>, jobs: usize) -> Result<ExitStatus, ToolError> {
    let entries = match name {
        Some(name) => vec![find_bug(name)?],
        None => canary::ALL.iter().map(|any| find_bug(any.name)).collect::<Result<_, _>>()?,
    };
    let mut missing = 0;
    let mut matrix = DetectionMatrix::default();
    for entry in &entries {
        let found = search(entry, jobs)?;
        let name = entry.name;
        if let Some(Detection { outcome, check }) = found {
            let all = outcome.checks().join(", ");
            outputln!(
                "{name:24} found by {check:14} at seed {:3} of {} in {} ({all})",
                outcome.seed,
                entry.budget,
                entry.scenario
            );
            matrix.record(name, &outcome.checks());
        } else {
            missing += 1;
            let CanarySpec { budget, scenario, description, .. } = entry;
            outputln!("{name:24} NOT FOUND in {budget} seeds of {scenario}: {description}");
        }
    }
    let mut unproven_count = 0;
    if name.is_none() {
        matrix.table().iter().for_each(|line| outputln!("{line}"));
        let unproven_checkers = matrix.unproven_checkers();
        unproven_checkers
            .iter()
            .for_each(|check| outputln!("{check:24} IS NOT THE SOLE DETECTOR OF ANY BUG"));
        unproven_count = unproven_checkers.len();
    }
    outputln!("{} of {} injected bugs found", entries.len() - missing, entries.len());
    Ok(if missing + unproven_count == 0 { ExitStatus::Success } else { ExitStatus::BugNotFound })
}

/// Records which bugs each checker detected, and for which bugs it was the sole detector. A checker
/// that is never the sole detector may be redundant or ineffective, unless there is a known reason.
#[derive(Debug, Default)]
struct DetectionMatrix {
    found: BTreeMap<String, BTreeSet<&'static str>>,
    alone: BTreeMap<String, BTreeSet<&'static str>>,
}

impl DetectionMatrix {
    fn record(&mut self, bug: &'static str, checks: &[&str]) {
        for check in checks {
            self.found.entry((*check).to_owned()).or_default().insert(bug);
        }
        if let [only] = checks {
            self.alone.entry((*only).to_owned()).or_default().insert(bug);
        }
    }

    /// Returns a header and one line per checker. Each line lists the bugs that only this checker
    /// detected, or the reason why it is never the sole detector.
    fn table(&self) -> Vec<String> {
        let mut lines = vec![format!(
            "{:20} {:>5} {:>5}  bugs found alone, or why there are none",
            "check", "finds", "alone"
        )];
        for CheckerSpec { check, never_alone_because, .. } in canary::CHECKERS {
            let found = self.found.get(*check).map_or(0, BTreeSet::len);
            let names: Vec<&str> = self.alone.get(*check).into_iter().flatten().copied().collect();
            let (count, names) = (names.len(), names.join(" "));
            let reason = never_alone_because.filter(|_| count == 0).unwrap_or_default();
            lines.push(
                format!("{check:20} {found:5} {count:5}  {names}{reason}").trim_end().to_owned(),
            );
        }
        lines
    }

    /// Returns the checkers that were never the sole detector of a bug, except those with a
    /// documented reason.
    fn unproven_checkers(&self) -> Vec<&'static str> {
        let is_unproven = |checker: &&CheckerSpec| {
            checker.never_alone_because.is_none() && !self.alone.contains_key(checker.check)
        };
        canary::CHECKERS.iter().filter(is_unproven).map(|checker| checker.check).collect()
    }
}

fn search(entry: &CanarySpec, jobs: usize) -> Result<Option<Detection>, ToolError> {
    let scenario = scenario_named(entry.scenario)?;
    let detection = |outcome: RunOutcome| Detection { check: entry.found_by.join(", "), outcome };
    match entry.found_by {
        [canary::DETERMINISM] => {
            return Ok(multi_run::find_nondeterminism(entry, scenario)?.map(detection));
        }
        [canary::COVERAGE] => {
            return Ok(multi_run::find_coverage_gap(entry, scenario, jobs)?.map(detection));
        }
        _ => {}
    }
    let options = RunOptions { jobs, bug: Some(entry.name.to_owned()), ..RunOptions::default() };
    let mut found = None;
    let plans = entry.seeds().map(|seed| scenario.plan(seed));
    let result = sweep(plans, &options, |_, outcome| {
        let checks = outcome.checks();
        let is_eligible = !entry.alone || checks.len() == 1;
        let detector =
            checks.into_iter().find(|check| is_eligible && entry.found_by.contains(check));
        let check = detector.map(str::to_owned);
        found = check.map(|check| Detection { outcome, check });
        found.is_none()
    });
    result?;
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_separates_shared_and_sole_detections() {
        let mut matrix = DetectionMatrix::default();
        matrix.record("first", &["persistence", "one-log"]);
        matrix.record("second", &["persistence"]);
        let line = |check: &str| {
            let table = matrix.table();
            let line = table.iter().find(|line| line.split_whitespace().next() == Some(check));
            line.expect("every checker has a line")
                .split_whitespace()
                .map(str::to_owned)
                .collect::<Vec<_>>()
        };
        assert_eq!(line("one-log"), ["one-log", "1", "0"]);
        assert_eq!(line("persistence"), ["persistence", "2", "1", "second"]);
        assert_eq!(
            line("watch"),
            ["watch", "0", "0"],
            "a checker without detections is listed too"
        );
        assert!(line("checker-disagreement").len() > 3, "the line includes the reason");
    }

    #[test]
    fn checkers_without_sole_detection_are_reported() {
        let mut matrix = DetectionMatrix::default();
        let before = matrix.unproven_checkers();
        assert!(before.contains(&"persistence") && before.contains(&"one-log"));
        assert!(!before.contains(&"checker-disagreement"));
        matrix.record("first", &["persistence", "one-log"]);
        assert_eq!(matrix.unproven_checkers(), before, "neither checker was the sole detector");
        matrix.record("second", &["persistence"]);
        assert!(!matrix.unproven_checkers().contains(&"persistence"));
    }
}
