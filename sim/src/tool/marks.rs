//! Reports coverage marks (`steadfast_core::base::coverage`). The report shows how many runs
//! reached each mark, and which marks were never reached even though there were enough runs for
//! their rarity. The outcomes come from new runs or from the output of `run --json`.

use std::collections::BTreeMap;
use std::io::BufRead;
use std::path::{Path, PathBuf};

use steadfast_core::base::coverage::{Mark, Rarity};

use super::outcome::RunOutcome;
use super::progress::Progress;
use super::runs::RunSelection;
use super::sweep::{RunOptions, sweep};
use super::{ExitStatus, ToolError, replay_command};
use crate::scenario;

/// The source of the outcomes to evaluate.
#[derive(Debug)]
pub enum OutcomeSource {
    /// Runs the selected seeds, with the given number of parallel jobs.
    Runs(RunSelection, usize),
    /// A file written by `run --json`.
    File(PathBuf),
}

/// The coverage marks reached by a set of runs.
#[derive(Debug, Default)]
pub struct MarkCoverage {
    /// The number of swarm runs.
    swarm: u64,
    /// The number of runs of each targeted scenario.
    designed: BTreeMap<&'static str, u64>,
    /// For each mark name, the number of runs that reached it and the total number of hits.
    reached: BTreeMap<String, (u64, u64)>,
}

impl MarkCoverage {
    /// Adds the marks of one run. A run that did not complete is ignored.
    pub fn add(&mut self, outcome: &RunOutcome) {
        if outcome.events == 0 {
            return;
        }
        let known = scenario::find(&outcome.scenario);
        if let Some(scenario) = known.filter(|scenario| scenario.is_designed()) {
            *self.designed.entry(scenario.name).or_default() += 1;
        }
        self.swarm += u64::from(outcome.scenario == scenario::SWARM);
        for (name, times) in &outcome.marks {
            let (seeds, total) = self.reached.entry(name.clone()).or_default();
            *seeds += 1;
            *total += times;
        }
    }

    /// Returns the number of swarm runs.
    pub fn swarm_runs(&self) -> u64 {
        self.swarm
    }

    /// Returns whether there were enough runs to expect about two hits of a mark with this rarity.
    /// Marks that need a targeted scenario do not specify which one, so they are expected only
    /// after all targeted scenarios have run.
    fn is_expected(&self, rarity: Rarity) -> bool {
        let mut designed = scenario::ALL.iter().filter(|scenario| scenario.is_designed());
        match rarity {
            Rarity::Common => self.swarm >= 200,
            Rarity::Rare => self.swarm >= 2000,
            Rarity::Designed => designed.all(|it| self.designed.get(it.name) >= Some(&4)),
        }
    }

    /// Returns the number of runs that reached `mark`, and the total number of hits.
    fn counts_of(&self, mark: Mark) -> (u64, u64) {
        self.reached.get(mark.name()).copied().unwrap_or_default()
    }

    /// Returns the marks that were never reached despite enough runs.
    pub fn missing(&self) -> Vec<Mark> {
        let expected = |mark: &Mark| self.is_expected(mark.rarity());
        Mark::ALL
            .iter()
            .copied()
            .filter(|mark| expected(mark) && self.counts_of(*mark).0 == 0)
            .collect()
    }

    /// Returns a message for each missing mark, and one if the cache was full too rarely.
    pub fn missing_messages(&self) -> Vec<String> {
        let text = |mark: Mark| format!("no seed reached {}: {}", mark.name(), mark.description());
        let evicts_rarely =
            self.is_expected(Rarity::Common) && self.counts_of(Mark::Evicted).0 * 2 < self.swarm;
        let eviction =
            evicts_rarely.then(|| "fewer than half of the seeds evicted keys".to_owned());
        self.missing().into_iter().map(text).chain(eviction).collect()
    }

    /// Formats a table with one line per mark, rarest first.
    pub fn table(&self) -> String {
        let mut rows: Vec<(Mark, (u64, u64))> =
            Mark::ALL.iter().map(|mark| (*mark, self.counts_of(*mark))).collect();
        rows.sort_by_key(|(mark, (seeds, total))| (*seeds, *total, mark.name()));
        let lines = rows.into_iter().map(|(mark, (seeds, total))| {
            let found = if seeds == 0 { "NEVER".to_owned() } else { format!("{seeds}") };
            let (name, description, rarity) = (mark.name(), mark.description(), mark.rarity());
            format!(
                "{name:27} {found:>6} of {} runs, {total:>7} times, {rarity:?}: {description}\n",
                self.swarm + self.designed.values().sum::<u64>()
            )
        });
        lines.collect()
    }
}

/// Runs seeds or reads outcomes, and prints the coverage table.
///
/// # Errors
/// Fails if a run cannot be started or the file cannot be read.
pub fn report_coverage(source: &OutcomeSource) -> Result<ExitStatus, ToolError> {
    let mut coverage = MarkCoverage::default();
    let failed = match source {
        OutcomeSource::Runs(runs, jobs) => run_seeds(runs, *jobs, &mut coverage)?,
        OutcomeSource::File(path) => read_outcomes(path, &mut coverage)?,
    };
    outputln!("{}", coverage.table().trim_end());
    let missing = coverage.missing_messages();
    missing.iter().for_each(|text| outputln!("insufficient coverage: {text}"));
    failed.iter().for_each(|text| outputln!("{text}"));
    Ok(if missing.is_empty() && failed.is_empty() {
        ExitStatus::Success
    } else {
        ExitStatus::Violated
    })
}

/// Runs the seeds and returns a message for each failed run.
fn run_seeds(
    runs: &RunSelection,
    jobs: usize,
    coverage: &mut MarkCoverage,
) -> Result<Vec<String>, ToolError> {
    let (_, plans, time_limit) = runs.plans();
    let mut progress = Progress::new(&runs.name(), runs.count());
    let mut failed = Vec::new();
    let options = RunOptions { jobs, ..RunOptions::default() };
    let result = sweep(plans, &options, |plan, outcome| {
        progress.step(&outcome);
        coverage.add(&outcome);
        if !outcome.passed() {
            failed.push(format!("{}: {}", outcome.failure_message(), replay_command(plan, None)));
        }
        time_limit.is_none_or(|time_limit| progress.elapsed() < time_limit)
    });
    result?;
    progress.clear();
    Ok(failed)
}

fn read_outcomes(path: &Path, coverage: &mut MarkCoverage) -> Result<Vec<String>, ToolError> {
    let file_error = ToolError::at(path);
    let file = std::io::BufReader::new(std::fs::File::open(path).map_err(file_error)?);
    let mut failed = Vec::new();
    for (at, line) in file.lines().enumerate() {
        let line = line.map_err(file_error)?;
        let outcome: RunOutcome = serde_json::from_str(&line)
            .map_err(|error| ToolError::Outcome(path.to_owned(), at + 1, error))?;
        coverage.add(&outcome);
        if !outcome.passed() {
            failed.push(outcome.failure_message());
        }
    }
    Ok(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn coverage(seeds: u64, reached: &[Mark]) -> MarkCoverage {
        coverage_of("swarm", seeds, reached)
    }

    fn coverage_of(scenario: &str, seeds: u64, reached: &[Mark]) -> MarkCoverage {
        let marks = reached.iter().map(|mark| (mark.name().to_owned(), 3)).collect();
        let scenario = scenario.to_owned();
        let outcome = RunOutcome { scenario, events: 1, marks, ..RunOutcome::default() };
        let mut coverage = MarkCoverage::default();
        (0..seeds).for_each(|_| coverage.add(&outcome));
        coverage
    }

    fn marks_with(rarity: Rarity) -> Vec<Mark> {
        Mark::ALL.iter().copied().filter(|mark| mark.rarity() == rarity).collect()
    }

    #[test]
    fn mark_is_missing_only_after_enough_runs() {
        assert_eq!(coverage(199, &[]).missing(), []);
        assert_eq!(coverage(200, &[]).missing(), marks_with(Rarity::Common));
        assert_eq!(coverage(1999, &marks_with(Rarity::Common)).missing(), []);
        assert_eq!(coverage(2000, &marks_with(Rarity::Common)).missing(), marks_with(Rarity::Rare));
        let swarm_marks = Mark::ALL.len() - marks_with(Rarity::Designed).len();
        assert_eq!(coverage(20_000, &[]).missing().len(), swarm_marks);
        assert_eq!(coverage_of("torn-tail", 2000, &[]).missing(), []);
        let mut designed = MarkCoverage::default();
        for scenario in scenario::ALL.iter().filter(|scenario| scenario.is_designed()) {
            assert_eq!(designed.missing(), []);
            designed.designed.insert(scenario.name, 4);
        }
        assert_eq!(designed.missing(), marks_with(Rarity::Designed));
        assert_eq!(coverage_of("calm", 20_000, &[]).missing(), []);
        let texts = coverage(200, &marks_with(Rarity::Common)[1..]).missing_messages();
        assert!(
            matches!(&texts[..], [only] if only.contains(marks_with(Rarity::Common)[0].name()))
        );
    }

    #[test]
    fn half_of_the_seeds_must_evict() {
        let mut counts = coverage(100, Mark::ALL);
        counts.swarm = 200;
        assert!(counts.missing_messages().is_empty());
        counts.swarm = 201;
        assert_eq!(counts.missing_messages(), ["fewer than half of the seeds evicted keys"]);
    }

    /// Runs that did not complete are not counted.
    #[test]
    fn table_lists_unreached_marks_first() {
        let reached = &Mark::ALL[1..];
        let mut counts = coverage(2, reached);
        counts.add(&RunOutcome::incomplete("swarm", 7, "crashed", String::new()));
        let table = counts.table();
        assert_eq!(table.lines().count(), Mark::ALL.len());
        let first = table.lines().next().expect("the table is not empty");
        assert!(first.starts_with(Mark::ALL[0].name()) && first.contains("NEVER of 2 runs"));
        assert_eq!(table.matches("NEVER").count(), 1);
        assert_eq!(table.matches(" 6 times").count(), reached.len());
    }
}
