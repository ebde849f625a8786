//! `steadfast shard status`: assesses each shard as `steadfast cluster status` does, and adds the
//! problems between the shards.

use std::process::ExitCode;
use std::thread;

use serde_json::{Value, json};
use steadfast_console::Info;
use steadfast_server::config::address;
use steadfast_server::import::report::format_bytes;

use super::report::{ListedShard, MoveState, ShardNode, ShardReport};
use super::table;
use crate::client::args::NodeArgs;
use crate::cluster::status::{GroupStatus, Health};
use crate::progress::print_result;

/// The health problems that moves and recoveries cause, and the health of a shard that has one.
const SLOT_PROBLEMS: [(&str, Health); 2] =
    [("shard-move-delayed", Health::Degraded), ("shard-recovering", Health::Critical)];

/// The state of one shard.
struct ShardStatus<'a> {
    listed: &'a ListedShard,
    health: Health,
    problems: Vec<String>,
    /// `None` if no node of the shard responds.
    group: Option<GroupStatus>,
    /// The ID and the report of each node that responds.
    reports: Vec<(u64, ShardReport)>,
    /// The `memory` and `keyspace` sections of one node's `INFO`.
    info: Option<Info>,
}

/// Prints the status and returns the health as an exit code.
pub(super) fn run(node: &NodeArgs, as_json: bool) -> ExitCode {
    let seed = ShardNode::connect(node);
    let shards = seed
        .as_ref()
        .ok()
        .filter(|it| !it.report.layout.is_removed())
        .map(assess)
        .unwrap_or_default();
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
            let health = shards.iter().map(|it| it.health).fold(Health::Healthy, Health::worse);
            (health, shards.iter().flat_map(ShardStatus::named_problems).collect())
        }
    };
    if as_json {
        let shards: Vec<_> = shards.iter().map(ShardStatus::to_json).collect();
        print_result(json!({ "health": health.name(), "problems": problems, "shards": shards }));
    } else {
        if !shards.is_empty() {
            let header =
                ["shard", "slots", "health", "leader", "nodes", "keys", "memory", "definitions"];
            print_result(table(header, shards.iter().map(ShardStatus::to_row)));
        }
        for shard in &shards {
            if let Some(state) = shard.unfinished_move() {
                print_result(format_args!("shard {}: {state}", shard.listed.name));
            }
        }
        print_result(format_args!("health: {}", health.name()));
        problems.iter().for_each(print_result);
    }
    ExitCode::from(health as u8)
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
        for (id, report) in &shard.reports {
            let other_definitions = || report.other_definitions(version?);
            if let Some(problem) = report.missing_links(&running).or_else(other_definitions) {
                shard.problems.push(format!("node {id}: {problem}"));
                shard.health = shard.health.worse(Health::Degraded);
            }
        }
    }
    shards
}

impl<'a> ShardStatus<'a> {
    fn take(listed: &'a ListedShard, seed: &ShardNode) -> Self {
        let failed = |health, problem| {
            let (problems, reports) = (vec![problem], Vec::new());
            Self { listed, health, problems, group: None, reports, info: None }
        };
        let mut node = match listed.connect(seed) {
            Ok(node) => node,
            Err(error) if listed.nodes.iter().any(|node| node.is_linked) => {
                let problem = format!("it is running, but is unreachable from here at {error}");
                return failed(Health::Unknown, problem);
            }
            Err(error) => return failed(Health::Critical, format!("no node responds: {error}")),
        };
        if node.report.cluster_id != listed.cluster_id {
            let problem = "its nodes are not the Raft group to which the slots were assigned, and \
                           do not serve them. Start the original nodes";
            return failed(Health::Critical, problem.to_owned());
        }
        if node.report.shards.is_empty() {
            let problem = "it does not have the layout. Repeat `steadfast shard create` or `add`";
            return failed(Health::Critical, problem.to_owned());
        }
        let info = node.call(&["INFO", "memory", "keyspace"]).ok();
        let group = GroupStatus::take(&node.args);
        let report = |(id, host, port)| {
            Some((id, ShardNode::connect(&node.args.with_address(host, port)).ok()?.report))
        };
        let (mut health, mut problems) = (group.health(), group.problems().to_vec());
        for (name, level) in SLOT_PROBLEMS {
            if let Some(message) = group.reported_problem(name) {
                problems.push(message.to_owned());
                health = health.worse(level);
            }
        }
        Self {
            listed,
            health,
            problems,
            reports: group.responding().filter_map(report).collect(),
            group: Some(group),
            info: info.map(|reply| Info::parse(&reply.lossy_text())),
        }
    }

    fn leader(&self) -> Option<u64> {
        self.group.as_ref()?.leader()
    }

    fn keys(&self) -> Option<u64> {
        Some(self.info.as_ref()?.key_counts().values().sum())
    }

    fn used_memory(&self) -> Option<u64> {
        Some(self.info.as_ref()?.number("used_memory"))
    }

    fn definitions_version(&self) -> Option<i64> {
        self.reports.iter().map(|(_, report)| report.definitions_version).max()
    }

    /// Returns the shard's last move, unless all its slots have moved.
    fn unfinished_move(&self) -> Option<MoveState<'_>> {
        let (_, report) = self.reports.iter().max_by_key(|(id, _)| Some(*id) == self.leader())?;
        let state = MoveState::of(&report.layout)?;
        let has_failed = !state.plan.error.is_empty() || !state.plan.skipped.is_empty();
        (state.is_open || has_failed && !state.remaining.is_empty()).then_some(state)
    }

    fn named_problems(&self) -> impl Iterator<Item = String> {
        self.problems.iter().map(|problem| format!("shard {}: {problem}", self.listed.name))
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
        json!({
            "name": self.listed.name,
            "slots": self.listed.slots,
            "health": self.health.name(),
            "leader": self.leader(),
            "keys": self.keys(),
            "used_memory": self.used_memory(),
            "definitions_version": self.definitions_version(),
            "move": unfinished_move,
            "problems": self.problems,
            "nodes": self.group.as_ref().map(GroupStatus::nodes_to_json).unwrap_or_default(),
        })
    }

    fn to_row(&self) -> [String; 8] {
        let mut responding = self.group.iter().flat_map(GroupStatus::responding);
        let leader = responding.find(|(id, ..)| Some(*id) == self.leader());
        let leader = leader.map(|(_, host, port)| address(&host, port));
        let cells = [
            Some(self.listed.name.clone()),
            Some(self.listed.slot_ranges()),
            Some(self.health.name().to_owned()),
            leader.or_else(|| self.leader().map(|id| format!("node {id}"))),
            Some(format!("{}/{}", self.reports.len(), self.listed.nodes.len())),
            self.keys().map(|keys| keys.to_string()),
            self.used_memory().map(format_bytes),
            self.definitions_version().map(|version| version.to_string()),
        ];
        cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
    }
}
