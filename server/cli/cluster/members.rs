//! Other members. The leader is asked, and then watched until the change has come about; where leadership moves meanwhile, whoever has it
//! is asked again.

use std::thread::sleep;
use std::time::{Duration, Instant};

use steadfast_replication::membership::Member;
use steadfast_server::config::{address, parse_cluster};
use steadfast_server::resp::Frame;

use super::args::{ClusterAction, ClusterArgs};
use super::discovery::{self, Leader, Report};

/// How long a new node may take to be found, or a change to be made.
const CHANGED_WITHIN: Duration = Duration::from_secs(20);
/// How long it is watched while it catches up.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(600);
const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// Makes the change that was asked for.
pub(super) fn change(args: &ClusterArgs, action: &ClusterAction) -> Result<String, String> {
    match action {
        ClusterAction::Add { node, learner } => {
            let new = new_member(node)?;
            add(args, &new, if *learner { &["LEARNER"] } else { &[] })?;
            if *learner {
                return Ok(format!("node {} is a learner\n", new.id));
            }
            vote(args, new.id)
        }
        ClusterAction::Promote { node } => {
            let asked = ["RAFT", "PROMOTE", &node.to_string()];
            bring_about(args, &asked, |report| votes(report, *node), || catches_up(*node))?;
            Ok(format!("node {node} is a voter\n"))
        }
        ClusterAction::Replace { old, new } => {
            let new = new_member(new)?;
            let args = &discovery::without(args, *old);
            add(args, &new, &["REPLACES", &old.to_string()])?;
            let text = vote(args, new.id)?;
            watch(args, CHANGED_WITHIN, |report| is_gone(report, *old), || still_there(*old))?;
            Ok(format!("{text}node {old} is no member any more\n"))
        }
        ClusterAction::Remove { node } => {
            let asked = ["RAFT", "REMOVE", &node.to_string()];
            let args = &discovery::without(args, *node);
            bring_about(args, &asked, |report| is_gone(report, *node), || still_there(*node))?;
            Ok(format!("node {node} is no member any more\n"))
        }
        ClusterAction::Status { .. }
        | ClusterAction::Secret { .. }
        | ClusterAction::Transfer { .. }
        | ClusterAction::Stepdown => Err("this changes no member".to_owned()),
    }
}

fn new_member(text: &str) -> Result<Member, String> {
    let mut members = parse_cluster(text)?;
    match (members.pop(), members.is_empty()) {
        (Some(member), true) => Ok(member),
        _ => Err(format!("`{text}` names more than one node: add one after the other")),
    }
}

fn add(args: &ClusterArgs, new: &Member, options: &[&str]) -> Result<(), String> {
    let (id, place) = (new.id.to_string(), address(&new.host, new.port));
    let asked = [&["RAFT", "ADD", &id, &place], options].concat();
    let listed = |report: &Report| report.members.iter().any(|(id, _)| *id == new.id);
    bring_about(args, &asked, listed, || {
        format!(
            "node {id} was not added yet: it may not be reachable at {place} from the leader. Nothing else was changed; see the leader's \
             log, and ask again."
        )
    })
}

fn vote(args: &ClusterArgs, id: u64) -> Result<String, String> {
    watch(args, CAUGHT_UP_WITHIN, |report| votes(report, id), || catches_up(id))?;
    Ok(format!("node {id} is a voter\n"))
}

fn votes(report: &Report, id: u64) -> bool {
    report.members.contains(&(id, true))
}

fn catches_up(id: u64) -> String {
    format!(
        "node {id} is a learner and still catches up. It becomes a voter by itself as soon as it has; see `steadfast cluster status`."
    )
}

fn is_gone(report: &Report, id: u64) -> bool {
    report.members.iter().all(|(other, _)| *other != id)
}

fn still_there(id: u64) -> String {
    format!(
        "node {id} is still a member. Nothing was lost; see `steadfast cluster status`, and ask again."
    )
}

/// Asks whoever leads until it is done, or says why not.
fn bring_about(
    args: &ClusterArgs,
    words: &[&str],
    done: impl Fn(&Report) -> bool,
    otherwise: impl Fn() -> String,
) -> Result<(), String> {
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
                        return Err(why.clone());
                    }
                }
                _ => match demand(&mut leader, words) {
                    Ok(ticket) => asked = Some((leader.id, ticket)),
                    // A node that has just started leads before it serves.
                    Err(why) if why.starts_with("LOADING") => why_not = Some(why),
                    Err(why) => return Err(why),
                },
            },
            Err(why) => why_not = Some(why),
        }
        sleep(LOOK_AGAIN);
    }
    let nobody_asked = why_not.filter(|_| asked.is_none());
    Err(nobody_asked.map_or_else(otherwise, |why| format!("{why} Nothing was changed.")))
}

/// Has a leader begin with something; answers its ticket, none if it is so already.
fn demand(leader: &mut Leader, words: &[&str]) -> Result<Option<i64>, String> {
    match leader.call(words)? {
        Frame::Error(text) => {
            let text = String::from_utf8_lossy(&text).into_owned();
            Err(format!("{}.", text.strip_prefix("ERR ").unwrap_or(&text)))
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
    otherwise: impl Fn() -> String,
) -> Result<(), String> {
    let began = Instant::now();
    while began.elapsed() < patience {
        // Leaders change, and a node that was named may be the one that goes: what does not answer now is asked again.
        if discovery::leader(args).is_ok_and(|leader| done(&leader.report)) {
            return Ok(());
        }
        sleep(LOOK_AGAIN);
    }
    Err(otherwise())
}
