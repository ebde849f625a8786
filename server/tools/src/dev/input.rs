//! Reads commands such as `kill 2` from standard input, and passes them to the supervisor.

use std::io::{self, BufRead};
use std::sync::Arc;

use rustix::process::getpgrp;
use rustix::termios::tcgetpgrp;
use steadfast_console::{NodeAction, NodeState};

use super::probe::is_leader;
use super::supervisor::Supervisor;

/// Describes the commands for the user.
pub(super) fn help(groups: &[Arc<Supervisor>]) -> String {
    let shard = if groups[0].shard().is_some() { "a shard, and " } else { "" };
    format!(
        "Type `kill`, `pause`, `resume` or `restart`, followed by {shard}a node ID or `leader`."
    )
}

/// Runs commands until standard input ends. Returns at once in a shell's background job, because
/// reading from the terminal would suspend such a job.
pub(super) fn serve(groups: &[Arc<Supervisor>]) {
    if tcgetpgrp(io::stdin()).is_ok_and(|foreground| foreground != getpgrp()) {
        return;
    }
    for line in io::stdin().lock().split(b'\n').map_while(Result::ok) {
        if let Err(error) = execute(groups, &String::from_utf8_lossy(&line)) {
            eprintln!("steadfast: {error}");
        }
    }
}

fn execute(groups: &[Arc<Supervisor>], line: &str) -> Result<(), String> {
    let invalid = || format!("`{}` is not a command. {}", line.trim(), help(groups));
    let (action, shard, node) = match line.split_whitespace().collect::<Vec<_>>()[..] {
        [] => return Ok(()),
        [action, node] => (action, None, node),
        [action, shard, node] => (action, Some(shard), node),
        _ => return Err(invalid()),
    };
    let action = NodeAction::parse(action).ok_or_else(invalid)?;
    let supervisor = groups.iter().find(|group| group.shard() == shard).ok_or_else(invalid)?;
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
