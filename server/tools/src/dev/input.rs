//! Reads commands such as `kill 2` from standard input, and passes them to the supervisor.

use std::io::{self, BufRead};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::getpgrp;
use rustix::termios::tcgetpgrp;
use steadfast_console::{NodeAction, NodeState};
use tokio::sync::oneshot;

use super::POLL_INTERVAL;
use super::output::Output;
use super::probe::{is_leader, is_serving};
use super::supervisor::{NodeStatus, Supervisor, SupervisorError};

/// How long a command waits for a leader, or for a node to serve.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Describes the commands for the user.
pub(super) fn help(output: &Output) -> String {
    let shard = if output.groups[0].shard().is_some() { "a shard, and " } else { "" };
    let (verbs, others) = if output.drops.is_some() {
        ("`cut-off`, `reconnect`, ", " `drop-reply [ARGUMENT]` drops the reply to the next write.")
    } else {
        ("", "")
    };
    format!(
        "Type `kill`, `pause`, `resume`, `restart`, {verbs}or `wait`, followed by {shard}a node ID or `leader`.{others}"
    )
}

/// Runs commands, once the cluster is `ready`, until standard input ends, and returns true. Returns false at once in a shell's
/// background job, because reading from the terminal would suspend such a job.
pub(super) fn serve(output: &Output, ready: oneshot::Receiver<()>) -> bool {
    if tcgetpgrp(io::stdin()).is_ok_and(|foreground| foreground != getpgrp()) {
        return false;
    }
    let mut input = io::stdin().lock();
    // The end of the input must be noticed even if the cluster never becomes ready.
    if input.fill_buf().is_ok_and(<[u8]>::is_empty) || ready.blocking_recv().is_err() {
        return true;
    }
    for line in input.split(b'\n').map_while(Result::ok) {
        if !line.trim_ascii().is_empty() {
            let line = String::from_utf8_lossy(&line);
            output.command_ended(line.trim(), execute(output, line.trim()));
        }
    }
    true
}

/// Returns the node that the command has named, if any.
fn execute(output: &Output, line: &str) -> Result<Option<u64>, String> {
    let invalid = || format!("`{line}` is not a command. {}", help(output));
    let failed = |error: SupervisorError| format!("{error}.");
    let (verb, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    let (shard, node) = match (verb, &rest.split_whitespace().collect::<Vec<_>>()[..]) {
        ("status", []) => return Ok(None),
        ("drop-reply", words) => {
            let drops = output.drops.as_ref().ok_or(SupervisorError::NoRelays).map_err(failed)?;
            drops.add((!words.is_empty()).then(|| rest.trim().into()));
            return Ok(None);
        }
        (_, [node]) => (None, *node),
        (_, [shard, node]) => (Some(*shard), *node),
        _ => return Err(invalid()),
    };
    let action = NodeAction::parse(verb);
    if action.is_none() && !["cut-off", "reconnect", "wait"].contains(&verb) {
        return Err(invalid());
    }
    let group = output.groups.iter().find(|group| group.shard() == shard).ok_or_else(invalid)?;
    let id =
        if node == "leader" { find_leader(group)? } else { node.parse().map_err(|_| invalid())? };
    match action {
        Some(action) => group.control(id, action).map_err(failed)?,
        None if verb == "wait" => wait_until_serving(group, id)?,
        None => group.set_cut_off(id, verb == "cut-off").map_err(failed)?,
    }
    Ok(Some(id))
}

const fn is_connected(node: &NodeStatus) -> bool {
    matches!(node.state, NodeState::Running) && !node.is_cut_off
}

/// Polls `find` while the running nodes are enough for an election.
fn wait_for<T>(
    group: &Supervisor,
    what: &str,
    find: impl Fn(&[NodeStatus]) -> Option<T>,
) -> Result<T, String> {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        let nodes = group.nodes();
        if nodes.iter().filter(|node| is_connected(node)).count() <= nodes.len() / 2 {
            return Err(format!(
                "{what}, because no majority of the nodes is running and connected. Nothing was changed."
            ));
        }
        if let Some(found) = find(&nodes) {
            return Ok(found);
        }
        if Instant::now() > deadline {
            return Err(format!(
                "{what}. Nothing was changed. See the logs in {}.",
                group.dir().display()
            ));
        }
        sleep(POLL_INTERVAL);
    }
}

fn find_leader(group: &Supervisor) -> Result<u64, String> {
    // A deposed leader does not answer a read without learning of its successor.
    let leads = |node: &&NodeStatus| {
        is_connected(node)
            && is_leader(node.addresses)
            && is_serving(node.addresses)
            && is_leader(node.addresses)
    };
    wait_for(group, "there is no leader", |nodes| nodes.iter().find(leads).map(|node| node.id))
}

fn wait_until_serving(group: &Supervisor, id: u64) -> Result<(), String> {
    let node = group.node(id).map_err(|error| format!("{error}."))?;
    if !is_connected(&node) {
        return Err(format!(
            "{} is stopped, paused or cut off, so it will not serve.",
            group.node_name(id)
        ));
    }
    wait_for(group, &format!("{} does not serve", group.node_name(id)), |_| {
        is_serving(node.addresses).then_some(())
    })
}
