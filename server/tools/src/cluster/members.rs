//! Membership changes. Sends the request to the leader and polls until the change takes effect. If
//! leadership moves, the request is sent again to the new leader.

use std::thread::sleep;
use std::time::{Duration, Instant};

use steadfast_core::base::error::Code;
use steadfast_replication::membership::{ChangeError, Member};
use steadfast_server::config::{address, parse_cluster};
use steadfast_server::resp::Frame;
use steadfast_status::{Probe, StatusReply};

use super::discovery::{self, Leader};
use super::error::ClusterError::{self, StillLearner, StillMember};
use crate::client::args::NodeArgs;
use crate::progress::{Progress, Unit};

/// The time allowed for the leader to reach a new node or to complete a change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);
/// The time to wait for a new node to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A timeout ends a wait only after this many polls. With a slow name server, a single poll can take
/// as long as the timeout.
const POLLS_MIN: u32 = 10;

/// Adds a node as a learner. Waits until it serves clients and, unless `is_learner` is set, is a voter.
pub(super) fn add(args: &NodeArgs, node: &str, is_learner: bool) -> Result<String, ClusterError> {
    let new = new_member(node)?;
    add_learner(args, &new, if is_learner { &["LEARNER"] } else { &[] })?;
    wait_until_serving(args, new.id, is_learner)
}

/// Promotes a learner to a voter.
pub(super) fn promote(args: &NodeArgs, id: u64) -> Result<String, ClusterError> {
    let command = ["RAFT", "PROMOTE", &id.to_string()];
    change_membership(args, &command, |report| is_voter(report, id), StillLearner(id))?;
    Ok(format!("node {id} is a voter\n"))
}

/// Replaces the member `old` with a new node.
pub(super) fn replace(args: &NodeArgs, old: u64, new: &str) -> Result<String, ClusterError> {
    let new = new_member(new)?;
    let args = &discovery::avoid_node(args, old);
    add_learner(args, &new, &["REPLACES", &old.to_string()])?;
    let text = wait_until_serving(args, new.id, false)?;
    let args = &discovery::avoid_node(args, old); // the new node may be the only other one
    wait_until(args, CHANGE_TIMEOUT, |report| is_removed(report, old), StillMember(old))?;
    Ok(format!("{text}node {old} is no longer a member\n"))
}

/// Removes a member.
pub(super) fn remove(args: &NodeArgs, id: u64) -> Result<String, ClusterError> {
    let command = ["RAFT", "REMOVE", &id.to_string()];
    let args = &discovery::avoid_node(args, id);
    change_membership(args, &command, |report| is_removed(report, id), StillMember(id))?;
    Ok(format!("node {id} is no longer a member\n"))
}

/// Raises the semantics level to the highest one that the nodes' release supports.
pub(super) fn finalize_upgrade(args: &NodeArgs) -> Result<String, ClusterError> {
    let not_started = |error: ClusterError| ClusterError::NotStarted(error.into());
    let StatusReply { node: leader, members, .. } =
        discovery::leader(args).map_err(not_started)?.report;
    let level = leader.supported_level;
    // A leader without a new level replies that there is nothing to do, whatever the others run.
    let nodes = discovery::probe_all(args).map_err(not_started)?;
    let reports = || nodes.iter().filter_map(Probe::reply).map(|reply| &reply.node);
    let older = reports().find(|one| reports().any(|it| it.supported_level > one.supported_level));
    if let Some(id) =
        older.map(|it| it.id).or_else(|| Some(members.iter().find(|it| !it.is_linked)?.id))
    {
        return Err(ClusterError::Rejected(ChangeError::NotUpgraded(id).to_string()));
    }
    if leader.level >= level {
        return Ok(format!(
            "nothing to finalize: the cluster is at semantics level {}, the highest of version {}\n",
            leader.level, leader.version
        ));
    }
    let is_raised = |report: &StatusReply| report.node.level >= level;
    change_membership(args, &["RAFT", "FINALIZE"], is_raised, ClusterError::NotFinalized)?;
    Ok(format!("the upgrade is final: the cluster is at semantics level {level}\n"))
}

fn new_member(text: &str) -> Result<Member, ClusterError> {
    let mut members = parse_cluster(text)?;
    match (members.pop(), members.is_empty()) {
        (Some(member), true) => Ok(member),
        _ => Err(ClusterError::SeveralMembers(text.to_owned())),
    }
}

fn add_learner(args: &NodeArgs, new: &Member, options: &[&str]) -> Result<(), ClusterError> {
    let (id, peer_address) = (new.id.to_string(), address(&new.host, new.port));
    let command = [&["RAFT", "ADD", &id, &peer_address], options].concat();
    let is_member = |report: &StatusReply| report.member(new.id).is_some();
    change_membership(
        args,
        &command,
        is_member,
        ClusterError::NotAdded { id: new.id, address: peer_address.clone() },
    )
}

/// Follows the status that a new member sends to the leader, because this machine may not reach the member.
fn wait_until_serving(args: &NodeArgs, id: u64, is_learner: bool) -> Result<String, ClusterError> {
    let progress =
        Progress::start(&format!("node {id} is catching up"), Unit::Items("entries"), None);
    progress.notice(format_args!("node {id} is a member. Waiting until it serves clients"));
    let mut reason = String::new();
    for () in polls(CATCH_UP_TIMEOUT) {
        reason = match discovery::leader(args).map(|leader| leader.report) {
            Err(error) => error.to_string(),
            // A new leader may not have applied the addition yet.
            Ok(report) if is_removed(&report, id) => "the leader does not list it".to_owned(),
            Ok(report) => {
                let status = report.status_of(id);
                progress.set_total(report.node.applied);
                progress.set_done(status.map_or(0, |status| status.applied));
                match status
                    .map_or(Some("it has not reported to the leader"), |it| it.not_serving())
                {
                    Some(reason) => reason.to_owned(),
                    None if is_learner => return Ok(format!("node {id} is a learner\n")),
                    None if is_voter(&report, id) => return Ok(format!("node {id} is a voter\n")),
                    None => "the leader has not promoted it".to_owned(),
                }
            }
        };
        progress.set_detail(&reason);
    }
    Err(ClusterError::NotReady { id, reason })
}

fn is_voter(report: &StatusReply, id: u64) -> bool {
    report.member(id).is_some_and(|member| member.is_voter)
}

fn is_removed(report: &StatusReply, id: u64) -> bool {
    report.member(id).is_none()
}

/// Sends `command` to the leader, and resends it after each leader change. Stops when `done`
/// returns true, the change is rejected, or the timeout expires.
fn change_membership(
    args: &NodeArgs,
    command: &[&str],
    done: impl Fn(&StatusReply) -> bool,
    on_timeout: ClusterError,
) -> Result<(), ClusterError> {
    // The leader that accepted the request, and its ticket if the change is still in progress.
    let mut pending: Option<(u64, Option<u64>)> = None;
    let mut last_error = None;
    for () in polls(CHANGE_TIMEOUT) {
        match discovery::leader(args) {
            Ok(mut leader) => match pending {
                Some((id, ticket)) if id == leader.id => {
                    if done(&leader.report) || ticket.is_none() {
                        return Ok(());
                    }
                    let rejected = &leader.report.rejected_changes;
                    if let Some((_, error)) =
                        rejected.iter().find(|(other, _)| Some(*other) == ticket)
                    {
                        return Err(ClusterError::Rejected(error.clone()));
                    }
                }
                _ => match request_change(&mut leader, command) {
                    Ok(ticket) => pending = Some((leader.id, ticket)),
                    // A node that has just started can become the leader before it serves clients.
                    Err(ClusterError::Rejected(text))
                        if Code::of(text.as_bytes()) == Some(Code::Loading) =>
                    {
                        last_error = Some(ClusterError::Rejected(text));
                    }
                    Err(error) => return Err(error),
                },
            },
            Err(error) => last_error = Some(error),
        }
    }
    let not_started = last_error.filter(|_| pending.is_none());
    Err(not_started.map_or(on_timeout, |error| ClusterError::NotStarted(error.into())))
}

/// Sends a membership command to the leader. Returns its ticket, or `None` if no change is needed.
fn request_change(leader: &mut Leader, command: &[&str]) -> Result<Option<u64>, ClusterError> {
    match leader.call(command)? {
        Frame::Error(text) => {
            let text = String::from_utf8_lossy(&text).into_owned();
            Err(ClusterError::Rejected(format!("{}.", text.trim_prefix("ERR "))))
        }
        Frame::Int(ticket) => Ok(Some(ticket.unsigned_abs())),
        _ => Ok(None),
    }
}

/// Yields once for each poll, and sleeps between two polls.
pub(crate) fn polls(timeout: Duration) -> impl Iterator<Item = ()> {
    let started = Instant::now();
    let later = (1..).take_while(move |count| *count < POLLS_MIN || started.elapsed() < timeout);
    std::iter::once(()).chain(later.map(|_| sleep(POLL_INTERVAL)))
}

/// Polls the current leader until its report satisfies `done`.
fn wait_until(
    args: &NodeArgs,
    timeout: Duration,
    done: impl Fn(&StatusReply) -> bool,
    on_timeout: ClusterError,
) -> Result<(), ClusterError> {
    for () in polls(timeout) {
        // Retry on errors: the leader may change, and the seed may be the node that is being
        // removed.
        if discovery::leader(args).is_ok_and(|leader| done(&leader.report)) {
            return Ok(());
        }
    }
    Err(on_timeout)
}
