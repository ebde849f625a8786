//! `steadfast cluster status`: prints the assessment of one Raft group.

use std::process::ExitCode;

use serde_json::{Value, json};
use steadfast_ops::history::format_time;
use steadfast_status::{AssessedNode, Assessment, Contact, Health, LoadingCause, Probe, assess};

use super::discovery;
use super::error::ClusterError;
use crate::client::args::NodeArgs;
use crate::progress::{print_result, table};

/// Asks all members of the group of the node at `seed` for their status, and assesses the group.
pub(crate) fn assess_group(seed: &NodeArgs) -> Assessment {
    let probes = match discovery::probe_all(seed) {
        Ok(probes) => probes,
        Err(error) => {
            let has_no_quorum = matches!(&error, ClusterError::Loading { reason, .. } if reason.cause == LoadingCause::NoQuorum);
            let health = if has_no_quorum { Health::Critical } else { Health::Unknown };
            return Assessment::without_nodes(health, error.to_string());
        }
    };
    let mut group = assess(&probes);
    if let Some(Probe { id, address, contact: Contact::Unreachable(reason) }) =
        probes.into_iter().find(|probe| Some(probe.id) == group.leader)
    {
        group.notes.push(ClusterError::LeaderUnreachable { id, address, reason }.to_string());
    }
    group
}

/// Prints the status and returns the health as an exit code.
pub(crate) fn print(group: &Assessment, as_json: bool) -> ExitCode {
    let shard = group.statuses().find_map(|status| status.shard.as_deref());
    let (_, shard_problems) = group.shard_problems(false);
    if as_json {
        let mut object = to_json(group);
        if let Some(name) = shard {
            object["shard"] = name.into();
            object["shard_problems"] = shard_problems.into();
        }
        print_result(object);
    } else {
        if !group.nodes.is_empty() {
            let header = [
                "node", "address", "state", "role", "term", "applied", "behind", "digest",
                "version",
            ];
            print_result(table(header, group.nodes.iter().map(|node| to_row(group, node))));
            print_backup(group.last_backup_ms());
        }
        print_health(group.health, &group.problems, &group.notes);
        if let Some(name) = shard {
            shard_problems.iter().for_each(print_result);
            print_result(format_args!(
                "this covers only shard {name}. For all shards, run `steadfast status`."
            ));
        }
    }
    ExitCode::from(group.health as u8)
}

pub(crate) fn print_backup(unix_ms: Option<u64>) {
    print_result(format_args!(
        "last backup: {}",
        unix_ms.map_or_else(|| "none known".to_owned(), format_time)
    ));
}

pub(crate) fn print_health(health: Health, problems: &[String], notes: &[String]) {
    print_result(format_args!("health: {}", health.name()));
    problems.iter().for_each(print_result);
    notes.iter().for_each(|note| print_result(format_args!("note: {note}")));
}

/// Returns the JSON object of docs/membership.md.
pub(crate) fn to_json(group: &Assessment) -> Value {
    let describe = |node: &AssessedNode| {
        let status = node.status.as_ref();
        json!({
            "id": node.id,
            "address": node.address,
            "state": node.condition.name(),
            "problem": (!node.problems.is_empty()).then(|| node.problems.join("; ")),
            "role": status.map(|it| it.role.name()),
            "term": status.map(|it| it.term),
            "applied": status.map(|it| it.applied),
            "behind": entries_behind(group, node),
            "version": status.map(|it| &it.version),
            "digest": status.map(|it| &it.digest),
        })
    };
    json!({
        "health": group.health.name(),
        "leader": group.leader,
        "problems": group.problems,
        "notes": group.notes,
        "last_backup_time": group.last_backup_ms().map(|ms| ms / 1000),
        "nodes": group.nodes.iter().map(describe).collect::<Value>(),
    })
}

fn to_row(group: &Assessment, node: &AssessedNode) -> [String; 9] {
    let status = node.status.as_ref();
    let cells = [
        Some(node.id.to_string()),
        Some(node.address.clone()),
        Some(node.condition.name().to_owned()),
        status.map(|it| it.role.name().to_owned()),
        status.map(|it| it.term.to_string()),
        status.map(|it| it.applied.to_string()),
        entries_behind(group, node).map(|count| count.to_string()),
        status.map(|it| it.digest.chars().take(8).collect()),
        status.map(|it| it.version.clone()),
    ];
    cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
}

/// Returns `None` for a status that another member has passed on, because it is too old to compare.
fn entries_behind(group: &Assessment, node: &AssessedNode) -> Option<u64> {
    let applied = node.status.as_ref().filter(|_| node.has_replied)?.applied;
    Some(group.statuses().map(|status| status.applied).max()? - applied)
}
