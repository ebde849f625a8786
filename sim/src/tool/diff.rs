//! Checks determinism. Each seed runs twice, in processes with different environments, and both
//! runs must produce the same events. If they do not, both are repeated and the first differing
//! event is shown with its context.

use super::outcome::RunOutcome;
use super::sweep::{RunOptions, run_one, run_with_trace, sweep};
use super::{ExitStatus, ToolError, progress::Progress};
use crate::scenario::Scenario;

/// The number of events shown before the first difference.
const CONTEXT_EVENTS: usize = 10;
/// The minimum padding added to the second process's environment, which shifts its stack.
const PADDING: usize = 3000;

/// Runs each seed twice and prints any differences.
///
/// # Errors
/// Fails if a run cannot be started.
pub fn check_determinism(
    scenario: &Scenario,
    seeds: std::ops::Range<u64>,
    jobs: usize,
) -> Result<ExitStatus, ToolError> {
    let mut progress = Progress::new("diff", Some(seeds.end - seeds.start));
    let (mut pairs, mut diverged) = (0, Vec::new());
    let options = RunOptions { jobs, ..RunOptions::default() };
    let mut failed = Ok(());
    sweep(seeds.map(|seed| scenario.plan(seed)), &options, |plan, first| {
        match run_one(plan, &perturbed_options(plan.header.seed)) {
            Ok(second) => {
                pairs += 1;
                progress.step(&second);
                if differ(&first, &second) {
                    diverged.push(plan.clone());
                }
                true
            }
            Err(error) => {
                failed = Err(error);
                false
            }
        }
    })?;
    failed?;
    progress.clear();
    outputln!("{pairs} seeds run twice, {} pairs differ", diverged.len());
    for plan in &diverged {
        outputln!("seed {} is not deterministic:", plan.header.seed);
        let other = perturbed_options(plan.header.seed);
        let (one, other) =
            (run_with_trace(plan, &RunOptions::default())?, run_with_trace(plan, &other)?);
        outputln!("{}", first_difference(&one, &other));
    }
    Ok(if diverged.is_empty() { ExitStatus::Success } else { ExitStatus::Nondeterministic })
}

/// Returns whether two runs of a plan differ, or whether either run did not complete.
pub(super) fn differ(first: &RunOutcome, second: &RunOutcome) -> bool {
    let hashes_differ = (&first.hash_checkpoints, &first.trace_hash)
        != (&second.hash_checkpoints, &second.trace_hash);
    let both_completed = [first, second].iter().all(|outcome| outcome.is_complete());
    hashes_differ || !both_completed || first.violations != second.violations
}

/// Returns options that perturb the environment and heap of the second process. Every process
/// already gets a different address layout.
pub(super) fn perturbed_options(seed: u64) -> RunOptions {
    let pad = "x".repeat(PADDING + seed as usize % PADDING);
    let env = vec![
        ("STEADFAST_SIM_PADDING".to_owned(), pad),
        ("MALLOC_PERTURB_".to_owned(), (seed % 255 + 1).to_string()),
        ("TZ".to_owned(), "Pacific/Chatham".to_owned()),
    ];
    RunOptions { env, ..RunOptions::default() }
}

/// Describes the first difference between two lists of events.
pub fn first_difference(one: &str, other: &str) -> String {
    let (one, other): (Vec<&str>, Vec<&str>) = (one.lines().collect(), other.lines().collect());
    let same = one.iter().zip(&other).take_while(|(a, b)| a == b).count();
    if same == one.len() && same == other.len() {
        return "the repeated runs are identical; the difference is intermittent".to_owned();
    }
    let before = one.get(same.saturating_sub(CONTEXT_EVENTS)..same).unwrap_or_default();
    let before: String = before.iter().flat_map(|line| ["    ", line, "\n"]).collect();
    let text = format!("the first {same} events are identical, ending with:\n{before}");
    let at = |lines: &[&str]| lines.get(same).copied().unwrap_or("(end of trace)").to_owned();
    text + &format!("  - {}\n  + {}", at(&one), at(&other))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_difference_is_shown_with_context() {
        let text = first_difference("a\nb\nc", "a\nb\nd");
        assert!(text.contains("    b\n") && text.ends_with("  - c\n  + d"), "{text}");
        assert!(first_difference("a", "a\nb").ends_with("  - (end of trace)\n  + b"));
        assert!(first_difference("a", "a").starts_with("the repeated runs are identical"));
    }
}
