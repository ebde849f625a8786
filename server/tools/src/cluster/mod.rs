//! `steadfast cluster`: cluster administration through ordinary client commands.
//!
//! `discovery` finds the nodes and fetches their reports, `status` prints the cluster's health,
//! `prefixes` the use of its keys, and `members` changes the membership.
#![allow(clippy::print_stdout)] // command-line tool

pub(crate) mod args;
pub(crate) mod discovery;
mod error;
mod members;
pub(crate) mod prefixes;
pub(crate) mod status;

use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use steadfast_replication::storage;
use steadfast_server::os::FileDisk;
use steadfast_server::resp::Frame;

use args::{ClusterAction, ClusterArgs};
use error::ClusterError;
pub(crate) use members::polls;

use crate::client::args::NodeArgs;

/// The time allowed for a leadership transfer, which spans several election timeouts.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// The time allowed once the leader has stepped down. An election needs several syncs.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Runs `steadfast cluster` and returns its exit code.
pub(crate) fn run(ClusterArgs { node: args, action }: &ClusterArgs) -> ExitCode {
    if !matches!(action, ClusterAction::Status { .. } | ClusterAction::Secret { .. })
        && let Some(name) = discovery::shard_name(args)
    {
        eprintln!("note: this command changes only shard {name}");
    }
    let result = match action {
        ClusterAction::Status { json } => {
            let mut group = status::assess_group(args);
            group.notes.extend(group.data_problems().1);
            return status::print(&group, *json);
        }
        ClusterAction::Secret { dir } => stored_secret(dir),
        ClusterAction::Transfer { node } => transfer_leadership(args, Some(*node)),
        ClusterAction::Stepdown => transfer_leadership(args, None),
        ClusterAction::Add { node, learner } => members::add(args, node, *learner),
        ClusterAction::Promote { node } => members::promote(args, *node),
        ClusterAction::Replace { old, new } => members::replace(args, *old, new),
        ClusterAction::Remove { node } => members::remove(args, *node),
        ClusterAction::FinalizeUpgrade => members::finalize_upgrade(args),
    };
    match result {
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

/// Reads the cluster secret from a data directory. No server command returns the secret, so a
/// client password can never be used to gain access to the peer port.
fn stored_secret(dir: &str) -> Result<String, ClusterError> {
    let meta = storage::read_meta(&FileDisk::unlocked(dir)?)?;
    match meta.filter(|meta| !meta.formation.is_empty() && !meta.secret.is_empty()) {
        Some(meta) => Ok(meta.secret.to_hex()),
        None => Err(ClusterError::NoSecret(dir.to_owned())),
    }
}

/// Transfers leadership to `to`, or to any other node, and waits until there is a new leader.
fn transfer_leadership(args: &NodeArgs, to: Option<u64>) -> Result<String, ClusterError> {
    let mut leader =
        discovery::leader(args).map_err(|error| ClusterError::NotStarted(error.into()))?;
    if to == Some(leader.id) {
        return Ok(format!("node {} is already the leader\n", leader.id));
    }
    let known: Vec<u64> = leader.report.members.iter().map(|member| member.id).collect();
    if let Some(to) = to
        && !known.contains(&to)
    {
        return Err(ClusterError::UnknownNode { id: to, known });
    }
    let to_id = to.map(|to| to.to_string());
    let command = match &to_id {
        Some(to) => vec!["RAFT", "TRANSFER", to],
        None => vec!["RAFT", "STEPDOWN"],
    };
    let started = Instant::now();
    if let Frame::Error(text) = leader.call(&command)? {
        return Err(ClusterError::Rejected(String::from_utf8_lossy(&text).into_owned()));
    }
    let mut timeout = TRANSFER_TIMEOUT;
    while started.elapsed() < timeout {
        let report = leader.refresh()?.node;
        timeout = if report.leader.is_none() { ELECTION_TIMEOUT } else { TRANSFER_TIMEOUT };
        if let Some(id) = report.leader.filter(|id| *id != leader.id) {
            let (term, ms) = (report.term, started.elapsed().as_millis());
            if to.is_none_or(|to| to == id) {
                return Ok(format!("node {id} is the leader in term {term} (took {ms} ms)\n"));
            }
            return Err(ClusterError::OtherLeader { id, term });
        }
        sleep(POLL_INTERVAL);
    }
    Err(ClusterError::StillLeader(leader.id))
}
