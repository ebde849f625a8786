//! Runs many plans in parallel, each in its own process for isolation. A child reads its plan from
//! standard input and prints its outcome as one line of JSON.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use super::ToolError;
use crate::plan::Plan;

use super::outcome::{CRASHED, RunOutcome};

/// How often a sweep checks [`RunOptions::stop`] while it waits for a run.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Options for running plans in child processes.
#[derive(Debug, Clone, Default)]
pub struct RunOptions {
    /// The number of parallel runs. 0 is treated as 1.
    pub jobs: usize,
    /// The name of the bug to inject.
    pub bug: Option<String>,
    /// Extra environment variables for the child processes. They must not affect a run.
    pub env: Vec<(String, String)>,
    /// Once this flag is set, a sweep discards its unfinished runs and returns.
    pub stop: Arc<AtomicBool>,
}

/// Runs `plans` and passes each plan with its outcome to the callback, in order. The sweep stops
/// when the callback returns false.
///
/// # Errors
/// Fails if a child process cannot be started.
pub fn sweep(
    plans: impl IntoIterator<Item = Plan>,
    options: &RunOptions,
    on_outcome: impl FnMut(&Plan, RunOutcome) -> bool,
) -> Result<(), ToolError> {
    run_all(plans, options, on_outcome).map_err(ToolError::Start)
}

fn run_all(
    plans: impl IntoIterator<Item = Plan>,
    options: &RunOptions,
    mut on_outcome: impl FnMut(&Plan, RunOutcome) -> bool,
) -> io::Result<()> {
    let mut plans = plans.into_iter().enumerate();
    let (sender, outputs) = mpsc::channel();
    // A run that finishes before an earlier one waits in `finished`, so that no core is idle.
    let (mut running, mut finished, mut next) = (BTreeMap::new(), BTreeMap::new(), 0);
    while !options.stop.load(Ordering::Relaxed) {
        if let Some((plan, outcome)) = finished.remove(&next) {
            next += 1;
            if !on_outcome(&plan, outcome) {
                break;
            }
        } else if running.len() < options.jobs.max(1)
            && let Some((number, plan)) = plans.next()
        {
            let mut child = spawn_run(&plan, options, true)?;
            let (stdout, sender) = (child.stdout.take().expect("it is piped"), sender.clone());
            std::thread::spawn(move || sender.send((number, io::read_to_string(stdout))));
            running.insert(number, (plan, child));
        } else if running.is_empty() {
            break;
        } else if let Ok((number, output)) = outputs.recv_timeout(STOP_POLL_INTERVAL) {
            let (plan, mut child) = running.remove(&number).expect("each run has one output");
            let outcome = parse_outcome(&plan, output?.as_bytes(), child.wait()?);
            finished.insert(number, (plan, outcome));
        }
    }
    for (_, mut child) in running.into_values() {
        child.kill()?;
        child.wait()?;
    }
    if options.stop.load(Ordering::Relaxed) {
        // A run without a result may have received the same signal.
        for (plan, outcome) in finished.into_values().filter(|(_, it)| it.is_complete()) {
            on_outcome(&plan, outcome);
        }
    }
    Ok(())
}

/// Runs one plan in a child process.
///
/// # Errors
/// See `sweep`.
pub fn run_one(plan: &Plan, options: &RunOptions) -> Result<RunOutcome, ToolError> {
    let run = || spawn_run(plan, options, true)?.wait_with_output();
    let output = run().map_err(ToolError::Start)?;
    Ok(parse_outcome(plan, &output.stdout, output.status))
}

/// Runs one plan in a child process, and returns its printed events and summary.
///
/// # Errors
/// See `sweep`.
pub fn run_with_trace(plan: &Plan, options: &RunOptions) -> Result<String, ToolError> {
    let run = || spawn_run(plan, options, false)?.wait_with_output();
    let output = run().map_err(ToolError::Start)?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn spawn_run(plan: &Plan, options: &RunOptions, json: bool) -> io::Result<Child> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["replay", "-"]).arg(if json { "--json" } else { "--trace" });
    command.args(options.bug.iter().flat_map(|name| ["--bug", name.as_str()]));
    command.envs(options.env.iter().map(|(name, value)| (name, value)));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn()?;
    if let Some(stdin) = &mut child.stdin {
        stdin.write_all(plan.to_text().as_bytes())?;
    }
    drop(child.stdin.take());
    Ok(child)
}

fn parse_outcome(plan: &Plan, output: &[u8], status: ExitStatus) -> RunOutcome {
    serde_json::from_slice(output).unwrap_or_else(|_| {
        let message = format!("the run exited without a result ({status})");
        RunOutcome::incomplete(&plan.header.scenario, plan.header.seed, CRASHED, message)
    })
}
