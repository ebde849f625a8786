//! Runs many plans in parallel, each in its own process for isolation. A child reads its plan from
//! standard input and prints its outcome as one line of JSON.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::process::{Child, Command, Stdio};

use super::ToolError;
use crate::plan::Plan;

use super::outcome::{CRASHED, RunOutcome};

/// Options for running plans in child processes.
#[derive(Debug, Clone, Default)]
pub struct RunOptions {
    /// The number of parallel runs. 0 is treated as 1.
    pub jobs: usize,
    /// The name of the bug to inject.
    pub bug: Option<String>,
    /// Extra environment variables for the child processes. They must not affect a run.
    pub env: Vec<(String, String)>,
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
    let mut plans = plans.into_iter();
    let mut running: VecDeque<(Plan, Child)> = VecDeque::new();
    let mut keep_going = true;
    while keep_going {
        while running.len() < options.jobs.max(1) {
            let Some(plan) = plans.next() else { break };
            let child = spawn_run(&plan, options, true)?;
            running.push_back((plan, child));
        }
        let Some((plan, child)) = running.pop_front() else { break };
        keep_going = on_outcome(&plan, wait_for_outcome(&plan, child)?);
    }
    for (_, mut child) in running {
        child.kill()?;
        child.wait()?;
    }
    Ok(())
}

/// Runs one plan in a child process.
///
/// # Errors
/// See `sweep`.
pub fn run_one(plan: &Plan, options: &RunOptions) -> Result<RunOutcome, ToolError> {
    let run = || wait_for_outcome(plan, spawn_run(plan, options, true)?);
    run().map_err(ToolError::Start)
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

fn wait_for_outcome(plan: &Plan, mut child: Child) -> io::Result<RunOutcome> {
    let mut text = String::new();
    if let Some(stdout) = &mut child.stdout {
        stdout.read_to_string(&mut text)?;
    }
    let status = child.wait()?;
    Ok(serde_json::from_str(text.trim()).unwrap_or_else(|_| {
        let message = format!("the run exited without a result ({status})");
        RunOutcome::incomplete(&plan.header.scenario, plan.header.seed, CRASHED, message)
    }))
}
