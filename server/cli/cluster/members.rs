//! Other members. The leader is asked, and then watched until the change has come about; where leadership moves meanwhile, whoever has it
//! is asked again.

use std::thread::sleep;
use std::time::{Duration, Instant};

use steadfast_replication::membership::Member;
use steadfast_server::config::{address, parse_cluster};
use steadfast_server::resp::Frame;

use super::args::ClusterArgs;
use super::discovery::{self, Leader, Report};
use super::error::ClusterError::{self, StillLearner, StillMember};

/// How long a new node may take to be found, or a change to be made.
const CHANGED_WITHIN: Duration = Duration::from_secs(20);
/// How long it is watched while it catches up.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(600);
const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// Adds a node as a learner, and waits until it votes unless it is to stay a learner.
pub(super) fn add(
    args: &ClusterArgs,
    node: &str,
    is_learner: bool,
) -> Result<String, ClusterError> {
    let new = new_member(node)?;
    add_learner(args, &new, if is_learner { &["LEARNER"] } else { &[] })?;
    if is_learner { Ok(format!("node {} is a learner\n", new.id)) } else { vote(args, new.id) }
}

/// Makes a learner a voter.
pub(super) fn promote(args: &ClusterArgs, id: u64) -> Result<String, ClusterError> {
    let asked = ["RAFT", "PROMOTE", &id.to_string()];
    bring_about(args, &asked, |report| votes(report, id), StillLearner(id))?;
    Ok(format!("node {id} is a voter\n"))
}

/// Adds a node in place of the member `old`.
pub(super) fn replace(args: &ClusterArgs, old: u64, new: &str) -> Result<String, ClusterError> {
    let new = new_member(new)?;
    let args = &discovery::without(args, old);
    add_learner(args, &new, &["REPLACES", &old.to_string()])?;
    let text = vote(args, new.id)?;
    watch(args, CHANGED_WITHIN, |report| is_gone(report, old), StillMember(old))?;
    Ok(format!("{text}node {old} is no member any more\n"))
}

/// Removes a member.
pub(super) fn remove(args: &ClusterArgs, id: u64) -> Result<String, ClusterError> {
    let asked = ["RAFT", "REMOVE", &id.to_string()];
    let args = &discovery::without(args, id);
    bring_about(args, &asked, |report| is_gone(report, id), StillMember(id))?;
    Ok(format!("node {id} is no member any more\n"))
}

fn new_member(text: &str) -> Result<Member, ClusterError> {
    let mut members = parse_cluster(text)?;
    match (members.pop(), members.is_empty()) {
        (Some(member), true) => Ok(member),
        _ => Err(ClusterError::SeveralMembers(text.to_owned())),
    }
}

fn add_learner(args: &ClusterArgs, new: &Member, options: &[&str]) -> Result<(), ClusterError> {
    let (id, place) = (new.id.to_string(), address(&new.host, new.port));
    let asked = [&["RAFT", "ADD", &id, &place], options].concat();
    let listed = |report: &Report| report.members.iter().any(|(id, _)| *id == new.id);
    bring_about(args, &asked, listed, ClusterError::NotAdded { id: new.id, address: place.clone() })
}

fn vote(args: &ClusterArgs, id: u64) -> Result<String, ClusterError> {
    watch(args, CAUGHT_UP_WITHIN, |report| votes(report, id), StillLearner(id))?;
    Ok(format!("node {id} is a voter\n"))
}

fn votes(report: &Report, id: u64) -> bool {
    report.members.contains(&(id, true))
}

fn is_gone(report: &Report, id: u64) -> bool {
    report.members.iter().all(|(other, _)| *other != id)
}

/// Asks whoever leads until it is done, or says why not.
fn bring_about(
    args: &ClusterArgs,
    words: &[&str],
    done: impl Fn(&Report) -> bool,
    on_timeout: ClusterError,
) -> Result<(), ClusterError> {
    let began = Instant::now();
    // The leader that was asked, and its ticket if there is anything to wait for.
    let mut asked: Option<(u64, Option<i64>)> = None;
    let mut why_not = None;
    while began.elapsed() < CHANGED_WITHIN {
        match discovery::leader(args) {
            Ok(mut leader) => match asked {
                Some((id, ticket)) if id == leader.id => {
                    if done(&leader.report) || ticket.is_none() {
                        return Ok(());
                    }
                    let refusals = &leader.report.refusals;
                    if let Some((_, why)) = refusals.iter().find(|(of, _)| Some(*of) == ticket) {
                        return Err(ClusterError::Rejected(why.clone()));
                    }
                }
                _ => match demand(&mut leader, words) {
                    Ok(ticket) => asked = Some((leader.id, ticket)),
                    // A node that has just started leads before it serves.
                    Err(ClusterError::Rejected(text)) if text.starts_with("LOADING") => {
                        why_not = Some(ClusterError::Rejected(text));
                    }
                    Err(why) => return Err(why),
                },
            },
            Err(why) => why_not = Some(why),
        }
        sleep(LOOK_AGAIN);
    }
    let nobody_asked = why_not.filter(|_| asked.is_none());
    Err(nobody_asked.map_or(on_timeout, |why| ClusterError::NotStarted(why.into())))
}

/// Has a leader begin with something; answers its ticket, none if it is so already.
fn demand(leader: &mut Leader, words: &[&str]) -> Result<Option<i64>, ClusterError> {
    match leader.call(words)? {
        Frame::Error(text) => {
            let text = String::from_utf8_lossy(&text).into_owned();
            Err(ClusterError::Rejected(format!("{}.", text.strip_prefix("ERR ").unwrap_or(&text))))
        }
        Frame::Int(ticket) => Ok(Some(ticket)),
        _ => Ok(None),
    }
}

/// Looks at whoever leads until it says so.
fn watch(
    args: &ClusterArgs,
    patience: Duration,
    done: impl Fn(&Report) -> bool,
    on_timeout: ClusterError,
) -> Result<(), ClusterError> {
    let began = Instant::now();
    while began.elapsed() < patience {
        // Leaders change, and a node that was named may be the one that goes: what does not answer now is asked again.
        if discovery::leader(args).is_ok_and(|leader| done(&leader.report)) {
            return Ok(());
        }
        sleep(LOOK_AGAIN);
    }
    Err(on_timeout)
}
