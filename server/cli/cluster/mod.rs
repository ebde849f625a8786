//! `steadfast cluster`: what an operator asks of the nodes as a whole. It asks one node for the others, and each for itself, as any
//! client could; it changes nothing by itself. `discovery` holds how it sees them, `status` what it makes of that, `members` what changes
//! who is a member.
#![allow(clippy::print_stdout)] // a tool on the command line

pub(crate) mod args;
mod discovery;
mod error;
mod members;
mod status;

use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use steadfast_replication::storage;
use steadfast_server::os::FileDisk;
use steadfast_server::resp::Frame;

use args::{ClusterAction, ClusterArgs};
use error::ClusterError;

/// How long it may take until another leads: some election timeouts.
const HANDED_OVER_WITHIN: Duration = Duration::from_secs(5);
const LOOK_AGAIN: Duration = Duration::from_millis(5);

/// Runs the tool to its end.
pub(crate) fn run(args: &ClusterArgs) -> ExitCode {
    let done = match &args.action {
        ClusterAction::Status { json } => return status::run(args, *json),
        ClusterAction::Secret { dir } => stored_secret(dir),
        ClusterAction::Transfer { node } => hand_over(args, Some(*node)),
        ClusterAction::Stepdown => hand_over(args, None),
        ClusterAction::Add { node, learner } => members::add(args, node, *learner),
        ClusterAction::Promote { node } => members::promote(args, *node),
        ClusterAction::Replace { old, new } => members::replace(args, *old, new),
        ClusterAction::Remove { node } => members::remove(args, *node),
    };
    match done {
        Ok(text) => {
            print!("{text}");
            ExitCode::SUCCESS
        }
        Err(text) => {
            eprintln!("steadfast: {text}");
            ExitCode::FAILURE
        }
    }
}

/// Reads the cluster secret from a data directory. No command returns it, so that a client's password never gives access to the peer port.
fn stored_secret(dir: &str) -> Result<String, ClusterError> {
    let meta = storage::identity(&FileDisk::unlocked(dir)?)?;
    match meta.filter(|meta| !meta.formation.is_empty() && !meta.secret.is_empty()) {
        Some(meta) => Ok(meta.secret.reveal()),
        None => Err(ClusterError::NoSecret(dir.to_owned())),
    }
}

/// Has the given node lead, or any other; answers once somebody else does.
fn hand_over(args: &ClusterArgs, to: Option<u64>) -> Result<String, ClusterError> {
    let mut leader = discovery::leader(args).map_err(|why| ClusterError::NotStarted(why.into()))?;
    if to == Some(leader.id) {
        return Ok(format!("node {} leads already\n", leader.id));
    }
    let known: Vec<u64> = leader.report.members.iter().map(|(id, _)| *id).collect();
    if let Some(to) = to
        && !known.contains(&to)
    {
        return Err(ClusterError::UnknownNode { id: to, known });
    }
    let to_id = to.map(|to| to.to_string());
    let words = match &to_id {
        Some(to) => vec!["RAFT", "TRANSFER", to],
        None => vec!["RAFT", "STEPDOWN"],
    };
    let began = Instant::now();
    if let Frame::Error(text) = leader.call(&words)? {
        return Err(ClusterError::Rejected(String::from_utf8_lossy(&text).into_owned()));
    }
    while began.elapsed() < HANDED_OVER_WITHIN {
        let now = leader.ask()?;
        if now.leader != 0 && now.leader != leader.id {
            let (id, term, ms) = (now.leader, now.term, began.elapsed().as_millis());
            if to.is_none_or(|to| to == id) {
                return Ok(format!("node {id} leads in term {term}, after {ms} ms\n"));
            }
            return Err(ClusterError::OtherLeader { id, term });
        }
        sleep(LOOK_AGAIN);
    }
    Err(ClusterError::StillLeader(leader.id))
}
