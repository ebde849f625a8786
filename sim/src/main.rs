//! The simulator's command-line interface. Without arguments, it runs the swarm scenario with fresh
//! seeds for one minute.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use steadfast_sim::base::heap::TaggingAllocator;
use steadfast_sim::plan::Plan;
use steadfast_sim::tool::marks::{self, OutcomeSource};
use steadfast_sim::tool::minimize::SearchLimit;
use steadfast_sim::tool::replay::{self, OutputMode};
use steadfast_sim::tool::run::{self, Sweep};
use steadfast_sim::tool::runs::{RunSelection, Seeds, scenario_named, scenarios_named};
use steadfast_sim::tool::sweep::RunOptions;
use steadfast_sim::tool::{
    ExitStatus, ToolError, canaries, diff, minimize, output, parse_seed_range, replay_command,
};
use steadfast_sim::{outputln, view};

/// A run is single-threaded and allocates heavily, so mimalloc makes it about 10% faster. The
/// allocator does not affect determinism, because runs do not depend on memory addresses. The
/// wrapper tracks the heap usage of each node.
#[global_allocator]
static ALLOCATOR: TaggingAllocator<mimalloc::MiMalloc> = TaggingAllocator(mimalloc::MiMalloc);

/// Injects faults into a simulated Steadfast cluster and checks its guarantees.
#[derive(Debug, Parser)]
#[command(name = "steadfast-sim", version)]
struct CommandLine {
    #[command(subcommand)]
    command: Option<Action>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Run one or more seeds and print a summary.
    Run {
        #[command(flatten)]
        run: RunArgs,
    },
    /// Run a plan from a file.
    Replay {
        /// The plan file, or `-` for standard input.
        plan: PathBuf,
        /// Print the outcome as one line of JSON.
        #[arg(long)]
        json: bool,
        /// Print every event before the summary.
        #[arg(long, conflicts_with = "json")]
        trace: bool,
        /// Inject this bug (see `canary list`).
        #[arg(long)]
        bug: Option<String>,
    },
    /// Reduce a failing plan to as few faults and operations as possible.
    Minimize {
        #[command(flatten)]
        source: PlanSource,
        /// The output file for the minimized plan.
        #[arg(long, short, default_value = "min.plan")]
        out: PathBuf,
        /// Stop after about this many seconds.
        #[arg(long, default_value_t = 60)]
        timeout: u64,
        /// Stop after about this many runs instead of after a timeout.
        #[arg(long, conflicts_with = "timeout")]
        max_runs: Option<u64>,
        /// The number of parallel runs.
        #[arg(long, default_value_t = 2)]
        jobs: usize,
    },
    /// Render a run as an HTML page that shows what failed and why.
    View {
        #[command(flatten)]
        source: PlanSource,
        /// The output file for the page.
        #[arg(long, short, default_value = "run.html")]
        out: PathBuf,
    },
    /// Verify that the simulator detects injected bugs.
    Canary {
        #[command(subcommand)]
        action: CanaryAction,
    },
    /// Report which coverage marks are reached and which are not.
    Marks {
        #[command(flatten)]
        runs: RunsArgs,
        /// Read outcomes written by `run --json` instead of running seeds.
        #[arg(long, conflicts_with_all = ["scenario", "seeds", "seconds"])]
        file: Option<PathBuf>,
    },
    /// Run each seed twice in different process environments and show where the runs diverge.
    Diff {
        /// The scenario to run.
        #[arg(long, default_value = "swarm")]
        scenario: String,
        /// A range of seeds, such as 0..100.
        #[arg(long, default_value = "0..50")]
        seeds: String,
        /// The number of parallel runs.
        #[arg(long, default_value_t = 2)]
        jobs: usize,
    },
}

/// Selects the scenarios and seeds to run.
#[derive(Debug, Args)]
struct RunsArgs {
    /// A comma-separated list of scenarios. `designed` selects all targeted scenarios.
    #[arg(long, default_value = "swarm")]
    scenario: String,
    /// A range of seeds, such as 0..1000. By default, fresh seeds are run for the time given by
    /// `--for`.
    #[arg(long, conflicts_with = "seconds")]
    seeds: Option<String>,
    /// How long to keep running fresh seeds, in seconds.
    #[arg(long = "for", default_value_t = 60)]
    seconds: u64,
    /// The number of parallel runs.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
}

impl RunsArgs {
    fn runs(&self) -> Result<RunSelection, ToolError> {
        let new = || Seeds::For(Duration::from_secs(self.seconds));
        let seeds = self
            .seeds
            .as_deref()
            .map(|seeds| parse_seed_range(seeds).map(Seeds::Range))
            .transpose()?;
        let scenarios = scenarios_named(&self.scenario)?;
        Ok(RunSelection { scenarios, seeds: seeds.unwrap_or_else(new) })
    }
}

#[derive(Debug, Args)]
#[allow(clippy::struct_excessive_bools)] // command-line flags
struct RunArgs {
    #[command(flatten)]
    runs: RunsArgs,
    /// Run only this seed.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Print every event of the run before the summary.
    #[arg(long, requires = "seed", conflicts_with_all = ["json", "seeds"])]
    trace: bool,
    /// Print each outcome as one line of JSON.
    #[arg(long)]
    json: bool,
    /// Inject this bug (see `canary list`).
    #[arg(long)]
    bug: Option<String>,
    /// Write the plans of failed runs to this directory.
    #[arg(long)]
    plans: Option<PathBuf>,
    /// Stop at the first failure.
    #[arg(long)]
    until_failure: bool,
    /// Fail if the seeds miss a coverage goal. Without this flag, that is only reported.
    #[arg(long, requires = "seeds")]
    require_coverage: bool,
}

/// Selects one plan, either from a file or by seed.
#[derive(Debug, Args)]
struct PlanSource {
    /// The plan file, or `-` for standard input.
    #[arg(required_unless_present = "seed", conflicts_with = "seed")]
    plan: Option<PathBuf>,
    /// The scenario that generates the plan from `--seed`.
    #[arg(long, default_value = "swarm")]
    scenario: String,
    /// Generate the plan from this seed.
    #[arg(long)]
    seed: Option<u64>,
    /// Inject this bug (see `canary list`).
    #[arg(long)]
    bug: Option<String>,
}

impl PlanSource {
    fn plan(&self) -> Result<Plan, ToolError> {
        match (&self.plan, self.seed) {
            (Some(path), _) => replay::read_plan(path),
            (None, seed) => Ok(scenario_named(&self.scenario)?.plan(seed.unwrap_or_default())),
        }
    }
}

#[derive(Debug, Subcommand)]
enum CanaryAction {
    /// List the injectable bugs and the checkers that must detect them.
    List,
    /// Inject a bug and run seeds until it is detected.
    Run {
        /// The name of the bug.
        #[arg(required_unless_present = "all", conflicts_with = "all")]
        name: Option<String>,
        /// Inject every bug, one after another.
        #[arg(long)]
        all: bool,
        /// The number of parallel runs.
        #[arg(long, default_value_t = 2)]
        jobs: usize,
    },
}

fn main() -> ExitCode {
    let exit = match CommandLine::parse().command.unwrap_or_else(run_new_seeds) {
        Action::Run { run } => run_seeds(run),
        Action::Replay { plan, json, trace, bug } => {
            let output_mode = select_output_mode(json, trace);
            replay::read_plan(&plan)
                .and_then(|plan| replay::replay(&plan, bug.as_deref(), output_mode))
        }
        Action::Minimize { source, out, timeout, max_runs, jobs } => {
            let limit = max_runs
                .map_or_else(|| SearchLimit::Time(Duration::from_secs(timeout)), SearchLimit::Runs);
            minimize_plan(&source, &out, limit, jobs)
        }
        Action::View { source, out } => render_view(&source, &out),
        Action::Canary { action: CanaryAction::List } => Ok(canaries::list()),
        Action::Canary { action: CanaryAction::Run { name, jobs, .. } } => {
            canaries::find(name.as_deref(), jobs)
        }
        Action::Marks { file: Some(file), .. } => {
            marks::report_coverage(&OutcomeSource::File(file))
        }
        Action::Marks { runs, .. } => runs.runs().and_then(|selection| {
            marks::report_coverage(&OutcomeSource::Runs(selection, runs.jobs))
        }),
        Action::Diff { scenario, seeds, jobs } => scenario_named(&scenario).and_then(|scenario| {
            diff::check_determinism(scenario, parse_seed_range(&seeds)?, jobs)
        }),
    };
    let exit = exit.unwrap_or_else(|error| {
        output::error(&error.to_string());
        ExitStatus::Error
    });
    exit.into()
}

/// Returns the default action, which is `run` with default options.
fn run_new_seeds() -> Action {
    let run = CommandLine::parse_from(["steadfast-sim", "run"]);
    run.command.expect("the arguments contain a subcommand")
}

fn select_output_mode(json: bool, trace: bool) -> OutputMode {
    match (json, trace) {
        (true, _) => OutputMode::Json,
        (false, true) => OutputMode::Events,
        (false, false) => OutputMode::Summary,
    }
}

fn run_seeds(args: RunArgs) -> Result<ExitStatus, ToolError> {
    if let Some(seed) = args.seed {
        let plan = scenario_named(&args.runs.scenario)?.plan(seed);
        return replay::replay(
            &plan,
            args.bug.as_deref(),
            select_output_mode(args.json, args.trace),
        );
    }
    let runs = args.runs.runs()?;
    let options = RunOptions { jobs: args.runs.jobs, bug: args.bug, ..RunOptions::default() };
    run::run(&Sweep {
        runs,
        options,
        json: args.json,
        plans: args.plans,
        until_failure: args.until_failure,
        requires_coverage: args.require_coverage,
    })
}

fn render_view(source: &PlanSource, out: &Path) -> Result<ExitStatus, ToolError> {
    let (bug, plan) = (source.bug.as_deref(), source.plan()?);
    if plan.is_sharded() {
        return Err(ToolError::ViewOfShards);
    }
    let (report, _) = replay::run_timed(&plan, bug)?;
    let file =
        source.plan.as_ref().map_or_else(|| "PLAN".into(), |path| path.display().to_string());
    let command = replay_command(&plan, bug).replace("PLAN", &file);
    let file_error = ToolError::at(out);
    std::fs::write(out, view::page(&report, &command)).map_err(file_error)?;
    outputln!("wrote {} for {plan}", out.display());
    replay::print_violations(&report);
    Ok(replay::exit_status(&report))
}

fn minimize_plan(
    source: &PlanSource,
    out: &Path,
    limit: SearchLimit,
    jobs: usize,
) -> Result<ExitStatus, ToolError> {
    let plan = source.plan()?;
    let options = RunOptions { jobs, bug: source.bug.clone(), ..RunOptions::default() };
    let minimized = minimize::minimize(&plan, &options, limit)?;
    let file_error = ToolError::at(out);
    std::fs::write(out, minimized.plan.to_text()).map_err(file_error)?;
    let outcome = &minimized.outcome;
    outputln!(
        "{} of {} faults and {} of {} clients remain after {} runs; {} operations",
        minimized.plan.faults.len(),
        plan.faults.len(),
        minimized.plan.header.clients,
        plan.header.clients,
        minimized.runs,
        outcome.operations()
    );
    minimized.plan.faults.iter().for_each(|planned| outputln!("  {:4} {planned}", planned.number));
    for violation in &outcome.violations {
        outputln!("VIOLATED {}: {}", violation.check, violation.text);
    }
    let command = replay_command(&minimized.plan, source.bug.as_deref());
    outputln!("{}", command.replace("PLAN", &out.display().to_string()));
    Ok(ExitStatus::Violated)
}
