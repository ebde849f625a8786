//! The cost fuzzer. It fails when the real peak memory or the real work of a log entry exceeds a
//! fixed multiple of the entry's charge. The script `run` builds it with the instrumentation that
//! counts work.

mod counters;
mod input;
mod known;
mod limits;
mod minimize;
mod mutate;
mod profile;
mod replica;
mod run;

use std::fmt;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use counters::Resource;
pub use counters::{count_bytes, count_work};
use input::{Step, parse, show};
use known::KnownProblem;
use minimize::minimize;
pub use mutate::mutate;
use profile::Profile;
use run::{Execution, Measurement};

/// An input with more work is checked, but not mutated further, because it would slow the search.
const CORPUS_WORK_MAX: u64 = 300_000;
/// The corpus accepts ten times more work if the input reaches this percentage of a limit.
const SUSPECT_PERCENT: u64 = 28;
/// An input is not minimized below this percentage of the limit, so that it also fails with another
/// compiler.
const MINIMIZED_PERCENT: u64 = 300;

/// An entry that exceeds a limit even without the cost of the known problems.
struct Finding {
    measurement: Measurement,
    profile: Profile,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Measurement { step, cost, .. } = self.measurement;
        writeln!(f, "An entry of step {} {cost}.", step + 1)?;
        writeln!(f, "About {} of them are not from known problems:", self.profile.total())?;
        let stack = self.profile.most_expensive_stack();
        stack.iter().try_for_each(|(percent, function)| writeln!(f, "{percent:5}% {function}"))
    }
}

/// Checks inputs.
pub struct Checker {
    known: Vec<KnownProblem>,
    is_tracing: bool,
}

impl Checker {
    /// Creates a checker. Panics unless work is counted and every known problem still occurs.
    pub fn verified() -> Self {
        verify_instrumentation();
        let checker = Self { known: known::load(), is_tracing: false };
        for KnownProblem { name, steps, .. } in &checker.known {
            checker.check(&show(steps));
            let Some(finding) = checker.find(steps, &Execution::of(steps), Some(name), 100) else {
                panic!(
                    "cost/{name} passes; remove its row from docs/known-problems.md, and move its input to fuzz/cost/regressions"
                );
            };
            eprintln!("known: cost/{name} {}", finding.measurement.cost);
        }
        Self { is_tracing: std::env::var_os("COST_TRACE").is_some(), ..checker }
    }

    /// Runs an input, and panics with a report if it has a new problem. If the input is suitable for
    /// the corpus, returns numbers that identify how close each command came to each limit.
    pub fn check(&self, text: &str) -> Option<Vec<u64>> {
        let steps = parse(text).unwrap_or_else(|| panic!("the input is malformed:\n{text}"));
        let execution = Execution::of(&steps);
        let measurements = execution.measurements();
        if self.is_tracing {
            measurements.iter().for_each(|it| eprintln!("{}\n    {}", steps[it.step], it.cost));
            for at in (0..steps.len()).filter(|at| measurements.iter().all(|it| it.step != *at)) {
                eprintln!(
                    "{}\n    skipped: it is invalid or too large, or nothing was due",
                    steps[at]
                );
            }
        }
        if let Some(finding) = self.find(&steps, &execution, None, 100) {
            panic!("{}", self.report(steps, &finding));
        }
        let feature = |Measurement { step, cost, .. }: &Measurement| {
            let level = (cost.percent() / 4).checked_ilog2()?;
            let feature = (mutate::command_name(&steps[*step]), cost.resource, level);
            Some(BuildHasherDefault::<DefaultHasher>::new().hash_one(feature))
        };
        let is_within_limits = measurements.iter().all(|it| it.cost.percent() < 100);
        let is_suspect = measurements.iter().any(|it| it.cost.percent() >= SUSPECT_PERCENT);
        (is_within_limits && execution.work() <= CORPUS_WORK_MAX * if is_suspect { 10 } else { 1 })
            .then(|| measurements.iter().filter_map(feature).collect())
    }

    /// Returns an entry that reaches `percent` of a limit without the cost of the known problems. The
    /// problem with the name `unlisted` is treated as new.
    fn find(
        &self,
        steps: &[Step],
        execution: &Execution,
        unlisted: Option<&str>,
        percent: u64,
    ) -> Option<Finding> {
        let mut expensive =
            execution.measurements().iter().filter(|it| it.cost.percent() >= percent);
        expensive.find_map(|&measurement| {
            let mut profile = Profile::new(&Execution::sample(steps, measurement));
            let (cost, sampled) = (measurement.cost, profile.total());
            if cost.resource == Resource::Memory {
                profile.remove(limits::SLOT_ALLOCATION);
            }
            for problem in &self.known {
                if problem.resource == cost.resource && unlisted != Some(&problem.name) {
                    problem.paths.iter().for_each(|path| profile.remove(path));
                }
            }
            // Samples are only an estimate, so the exact count decides if none was removed.
            let is_new =
                profile.total() == sampled || 100 * profile.total() >= percent * cost.limit();
            is_new.then_some(Finding { measurement, profile })
        })
    }

    fn report(&self, steps: Vec<Step>, finding: &Finding) -> String {
        let percent = 90 * finding.profile.total() / finding.measurement.cost.limit();
        let percent = percent.clamp(100, MINIMIZED_PERCENT);
        let find = |steps: &[Step]| self.find(steps, &Execution::of(steps), None, percent);
        let steps = minimize(steps, |steps| find(steps).is_some());
        let minimal = find(&steps);
        let finding = minimal.as_ref().unwrap_or(finding);
        format!(
            "an entry costs more than its charge allows. Minimized input:\n\n{}\n{finding}",
            show(&steps)
        )
    }
}

/// Checks that loops in Rust, loops in the Lua interpreter and copied bytes are all counted.
fn verify_instrumentation() {
    for command in [
        "SET a <1000:a> ; LCS a a LEN",
        "EVAL for%20i=1,500000%20do%20end 0",
        "SETRANGE a 1000000 x ; <30: GET a ; >",
    ] {
        let work = Execution::of(&[Step::new(input::Mode::Alone, 1, command)]).work();
        assert!(
            work > 500_000,
            "{command} did only {work} units of work; build with fuzz/cost/run"
        );
    }
}
