//! The summary of a run as one line of JSON. Child processes report their results in this format,
//! and `--json` prints it.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::base::fault_counts::FaultCounts;
use crate::world::Report;

/// The version of the JSON format.
const SCHEMA: u32 = 1;
/// The check name reported for a run whose process exited without a result.
pub const CRASHED: &str = "crashed";
/// The check name reported for a run that timed out.
pub const TIMEOUT: &str = "timeout";

/// The serializable summary of one run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunOutcome {
    /// The version of the JSON format.
    pub schema: u32,
    /// The version of the simulator.
    pub version: String,
    /// The scenario.
    pub scenario: String,
    /// The seed.
    pub seed: u64,
    /// The hash of the plan's text.
    pub plan_hash: String,
    /// The hash of all events.
    pub trace_hash: String,
    /// The trace hash after every `trace::CHECKPOINT_EVENTS` events.
    pub hash_checkpoints: Vec<String>,
    /// The number of events.
    pub events: u64,
    /// The simulated duration in milliseconds.
    pub simulated_ms: u64,
    /// The real duration in milliseconds.
    pub wall_ms: u64,
    /// The number of operations that were executed and got a reply.
    pub answered: u64,
    /// The number of operations that were not applied.
    pub rejected: u64,
    /// The number of operations with an unknown outcome.
    pub unknown: u64,
    /// How many steps each client took.
    pub steps: BTreeMap<String, u64>,
    /// Counters of the faults and their effects.
    pub fault_counts: FaultCounts,
    /// The number of hits of each coverage mark, by name.
    #[serde(default)]
    pub marks: BTreeMap<String, u64>,
    /// The violations that were found.
    pub violations: Vec<ReportedViolation>,
}

/// The serializable form of a violation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedViolation {
    /// The name of the checker.
    pub check: String,
    /// The description of the violation.
    pub text: String,
}

impl RunOutcome {
    /// Summarizes a run. `wall` is the real time that the run took.
    pub fn from_report(report: &Report, wall: Duration) -> Self {
        let [answered, rejected, unknown] = report.counts;
        let found = report.violations.iter();
        Self {
            schema: SCHEMA,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            scenario: report.plan.header.scenario.clone(),
            seed: report.plan.header.seed,
            plan_hash: hex(twox_hash::XxHash3_128::oneshot(report.plan.to_text().as_bytes())),
            trace_hash: hex(report.hash),
            hash_checkpoints: report.hash_checkpoints.iter().copied().map(hex).collect(),
            events: report.events.len() as u64,
            simulated_ms: report.simulated.as_millis() as u64,
            wall_ms: wall.as_millis() as u64,
            answered,
            rejected,
            unknown,
            steps: report.steps.clone(),
            fault_counts: report.fault_counters.clone(),
            marks: report.marks.clone(),
            violations: found
                .map(|violation| ReportedViolation {
                    check: violation.check.to_owned(),
                    text: violation.text.clone(),
                })
                .collect(),
        }
    }

    /// Creates the outcome of a run that crashed or timed out.
    pub fn incomplete(scenario: &str, seed: u64, check: &str, text: String) -> Self {
        let violation = ReportedViolation { check: check.to_owned(), text };
        Self {
            schema: SCHEMA,
            scenario: scenario.to_owned(),
            seed,
            violations: vec![violation],
            ..Self::default()
        }
    }

    /// Returns whether the run completed.
    pub fn is_complete(&self) -> bool {
        !self.trace_hash.is_empty()
    }

    /// Returns whether the run had no violations.
    pub fn passed(&self) -> bool {
        self.violations.is_empty()
    }

    /// Returns the distinct names of the checkers that found violations, in order.
    pub fn checks(&self) -> Vec<&str> {
        let mut checks: Vec<&str> = Vec::new();
        for violation in &self.violations {
            if !checks.contains(&violation.check.as_str()) {
                checks.push(&violation.check);
            }
        }
        checks
    }

    /// Returns a message that names the failed seed and the checkers.
    pub fn failure_message(&self) -> String {
        format!("seed {} failed ({})", self.seed, self.checks().join(", "))
    }

    /// Returns the total number of operations.
    pub fn operations(&self) -> u64 {
        self.answered + self.rejected + self.unknown
    }
}

fn hex(hash: u128) -> String {
    format!("{hash:032x}")
}
