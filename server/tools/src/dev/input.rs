//! Reads commands such as `kill 2` from standard input, and passes them to the supervisor.

use std::io::{self, BufRead};

use rustix::process::getpgrp;
use rustix::termios::tcgetpgrp;
use steadfast_console::{NodeAction, NodeState};

use super::probe::is_leader;
use super::supervisor::Supervisor;

/// The description of the commands, for the user.
pub(super) const HELP: &str =
    "Type `kill`, `pause`, `resume` or `restart`, followed by a node ID or `leader`.";

/// Runs commands until standard input ends. Returns at once in a shell's background job, because
/// reading from the terminal would suspend such a job.
pub(super) fn serve(supervisor: &Supervisor) {
    if tcgetpgrp(io::stdin()).is_ok_and(|foreground| foreground != getpgrp()) {
        return;
    }
    for line in io::stdin().lock().split(b'\n').map_while(Result::ok) {
        if let Err(error) = execute(supervisor, &String::from_utf8_lossy(&line)) {
            eprintln!("steadfast: {error}");
        }
    }
}

fn execute(supervisor: &Supervisor, line: &str) -> Result<(), String> {
    let invalid = || format!("`{}` is not a command. {HELP}", line.trim());
    let (action, node) = match line.split_whitespace().collect::<Vec<_>>()[..] {
        [] => return Ok(()),
        [action, node] => (NodeAction::parse(action).ok_or_else(invalid)?, node),
        _ => return Err(invalid()),
    };
    let id = match node {
        "leader" => find_leader(supervisor).ok_or(
            "no running node reports that it is the leader. Nothing was changed. Try again, or \
             give an ID. An ID is required if the nodes have a password.",
        )?,
        id => id.parse().map_err(|_| invalid())?,
    };
    supervisor.control(id, action).map_err(|error| format!("{error}."))
}

fn find_leader(supervisor: &Supervisor) -> Option<u64> {
    let mut running = supervisor.nodes().into_iter().filter(|it| it.state == NodeState::Running);
    running.find(|node| is_leader(node.addresses.client)).map(|node| node.id)
}
