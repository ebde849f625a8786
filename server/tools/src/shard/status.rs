//! `steadfast shard status`: assesses each shard as `steadfast cluster status` does, and adds the
//! problems between the shards.

use std::process::ExitCode;
use std::thread;

use serde_json::{Value, json};
use steadfast_console::Info;
use steadfast_ops::import::report::format_bytes;
use steadfast_status::{Assessment, Health, ListedShard, list_once};

use super::report::{MoveState, ShardNode, ShardReport};
use crate::client::args::NodeArgs;
use crate::cluster::status::{self as group_status, assess_group, print_backup, print_health};
use crate::progress::{print_result, table};

/// The state of one shard.
struct ShardStatus<'a> {
    listed: &'a ListedShard,
    /// Includes the problems between this shard and the others.
    group: Assessment,
    /// The ID and the report of each node that responds.
    reports: Vec<(u64, ShardReport)>,
    /// The `memory` and `keyspace` sections of one node's `INFO`.
    info: Option<Info>,
}

/// Runs `steadfast status`, which covers all shards if the node belongs to one, and otherwise its cluster.
pub(crate) fn run_for_any_node(node: &NodeArgs, as_json: bool) -> ExitCode {
    let mut group = assess_group(node);
    let is_shard = group.statuses().any(|status| status.shard.is_some());
    match is_shard.then(|| ShardNode::connect(node)) {
        Some(Ok(seed)) if !seed.report.is_unsharded => run(node, as_json),
        Some(Err(_)) if group.health == Health::Healthy => run(node, as_json),
        _ => {
            group.add(group.data_problems());
            group_status::print(&group, as_json)
        }
    }
}

/// Prints the status and returns the health as an exit code.
pub(super) fn run(node: &NodeArgs, as_json: bool) -> ExitCode {
    let seed = ShardNode::connect(node);
    let shards =
        seed.as_ref().ok().filter(|it| !it.report.layout.is_removed()).map_or_default(assess);
    let (health, problems) = match &seed {
        Err(error) => (Health::Unknown, vec![format!("cannot get the shards from {error}")]),
        Ok(seed) if seed.report.layout.is_removed() => {
            let name = &seed.report.name;
            (Health::Unknown, vec![format!("shard {name} was removed. Connect to another shard")])
        }
        Ok(seed) if shards.is_empty() => {
            let name = &seed.report.name;
            let problem =
                format!("shard {name} has no slots. Run `steadfast shard create` or `add`");
            (Health::Critical, vec![problem])
        }
        Ok(_) => {
            let health =
                shards.iter().map(|it| it.group.health).fold(Health::Healthy, Health::worse);
            (health, list(&shards, |group| &group.problems))
        }
    };
    let notes = list(&shards, |group| &group.notes);
    if as_json {
        let shards: Vec<_> = shards.iter().map(ShardStatus::to_json).collect();
        print_result(
            json!({ "health": health.name(), "problems": problems, "notes": notes, "shards": shards }),
        );
    } else {
        if !shards.is_empty() {
            let header =
                ["shard", "slots", "health", "leader", "nodes", "keys", "memory", "definitions"];
            print_result(table(header, shards.iter().map(ShardStatus::to_row)));
            print_backup(shards.iter().map(|shard| shard.group.last_backup_ms()).min().flatten());
        }
        for shard in &shards {
            if let Some(state) = shard.unfinished_move() {
                print_result(format_args!("shard {}: {state}", shard.listed.name));
            }
        }
        print_health(health, &problems, &notes);
    }
    ExitCode::from(health as u8)
}

fn list(shards: &[ShardStatus<'_>], texts: fn(&Assessment) -> &Vec<String>) -> Vec<String> {
    list_once(
        "shard",
        shards.iter().flat_map(|it| texts(&it.group).iter().map(|text| (&it.listed.name, text))),
    )
}

fn assess(seed: &ShardNode) -> Vec<ShardStatus<'_>> {
    // In parallel, because each node that does not respond costs a timeout.
    let mut shards: Vec<_> = thread::scope(|scope| {
        let start = |listed| scope.spawn(move || ShardStatus::take(listed, seed));
        let threads: Vec<_> = seed.report.shards.iter().map(start).collect();
        threads.into_iter().map(|thread| thread.join().expect("no thread panics")).collect()
    });
    let mut running = Vec::new();
    for &ShardStatus { listed, ref reports, .. } in &shards {
        running.extend(reports.iter().map(|(id, _)| (&*listed.name, *id)));
    }
    let version = shards.first().and_then(ShardStatus::definitions_version);
    for shard in &mut shards {
        let problems = shard.reports.iter().filter_map(|(id, report)| {
            Some((
                id,
                report.missing_links(&running).or_else(|| report.other_definitions(version?))?,
            ))
        });
        shard.group.add((Health::Degraded, list_once("node", problems)));
    }
    shards
}

impl<'a> ShardStatus<'a> {
    fn take(listed: &'a ListedShard, seed: &ShardNode) -> Self {
        let failed = |health, problem| Self {
            listed,
            group: Assessment::without_nodes(health, problem),
            reports: Vec::new(),
            info: None,
        };
        let mut node = match seed.connect_to_shard(listed) {
            Ok(node) => node,
            Err(error) if listed.nodes.iter().any(|node| node.is_linked) => {
                let problem = format!("it is running, but is unreachable from here at {error}");
                return failed(listed.health().worse(Health::Unknown), problem);
            }
            Err(error) => return failed(Health::Critical, format!("no node responds: {error}")),
        };
        if node.report.cluster_id != listed.cluster_id {
            let problem = "its nodes are not the Raft group to which the slots were assigned, and \
                           do not serve them. Start the original nodes, or see `steadfast shard replace`";
            return failed(Health::Critical, problem.to_owned());
        }
        if node.report.shards.is_empty() {
            let problem = "it does not have the layout. Repeat `steadfast shard create` or `add`";
            return failed(Health::Critical, problem.to_owned());
        }
        let info = node.call(&["INFO", "memory", "keyspace"]).ok();
        let mut group = assess_group(&node.args);
        group.add(group.shard_problems(true));
        group.add(group.data_problems());
        let reports = group.nodes.iter().filter(|it| it.has_replied).filter_map(|it| {
            Some((it.id, ShardNode::connect_at(&it.address, &listed.name, &node.args).ok()?.report))
        });
        Self {
            listed,
            reports: reports.collect(),
            group,
            info: info.map(|reply| Info::parse(&reply.lossy_text())),
        }
    }

    fn keys(&self) -> Option<u64> {
        Some(self.info.as_ref()?.key_counts().values().sum())
    }

    fn used_memory(&self) -> Option<u64> {
        Some(self.info.as_ref()?.number("used_memory"))
    }

    fn definitions_version(&self) -> Option<u64> {
        self.reports.iter().map(|(_, report)| report.definitions_version).max()
    }

    /// Returns the shard's last move, unless all its slots have moved.
    fn unfinished_move(&self) -> Option<MoveState<'_>> {
        let (_, report) =
            self.reports.iter().max_by_key(|(id, _)| Some(*id) == self.group.leader)?;
        let state = MoveState::of(&report.layout)?;
        let has_failed = !state.plan.error.is_empty() || !state.plan.skipped.is_empty();
        (state.is_open || has_failed && !state.remaining.is_empty()).then_some(state)
    }

    fn to_json(&self) -> Value {
        let unfinished_move = self.unfinished_move().map(|state| {
            json!({
                "target": state.target,
                "running": state.is_open,
                "slots": state.slots.len(),
                "remaining_slots": state.remaining.len(),
                "message": state.to_string(),
            })
        });
        let mut object = group_status::to_json(&self.group);
        object["name"] = json!(self.listed.name);
        object["slots"] = json!(self.listed.slots);
        object["keys"] = self.keys().into();
        object["used_memory"] = self.used_memory().into();
        object["definitions_version"] = self.definitions_version().into();
        object["move"] = unfinished_move.into();
        object
    }

    fn to_row(&self) -> [String; 8] {
        let leader = self.group.nodes.iter().find(|node| Some(node.id) == self.group.leader);
        let cells = [
            Some(self.listed.name.clone()),
            Some(self.listed.slot_ranges()),
            Some(self.group.health.name().to_owned()),
            leader.map(|node| node.address.clone()),
            Some(format!("{}/{}", self.reports.len(), self.listed.nodes.len())),
            self.keys().map(|keys| keys.to_string()),
            self.used_memory().map(format_bytes),
            self.definitions_version().map(|version| version.to_string()),
        ];
        cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
    }
}
