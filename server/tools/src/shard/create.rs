//! `steadfast shard create`: gives the same layout to every shard. All checks come before the first
//! change, and a shard accepts the same layout again, so the command can be repeated.

use std::str::FromStr;
use std::thread::sleep;
use std::time::{Duration, Instant};

use steadfast_core::base::key_hash::SLOTS;
use steadfast_core::shard::is_valid_name;
use steadfast_server::config::{address, parse_address};

use super::error::ShardError;
use super::report::{ShardNode, ShardReport};
use crate::client::args::NodeArgs;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The most problems that an error lists. A wrong secret causes one for every node.
const LISTED_PROBLEMS_MAX: usize = 6;

/// The name of a shard, and the client address of one of its nodes.
#[derive(Debug, Clone)]
pub(crate) struct NewShard {
    pub(crate) name: String,
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl FromStr for NewShard {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parsed = text.split_once('=').and_then(|(name, it)| Some((name, parse_address(it)?)));
        let (name, (host, port)) = parsed.ok_or("expected NAME=HOST:PORT")?;
        if !is_valid_name(name) {
            return Err("a name has 1 to 32 lower-case letters, digits and hyphens");
        }
        Ok(Self { name: name.to_owned(), host, port })
    }
}

/// Assigns the slots, and waits until the shards are connected. Returns the message for the
/// operator. `options` has the credentials and the TLS options.
pub(crate) fn run(
    options: &NodeArgs,
    shards: &[NewShard],
    timeout: Duration,
) -> Result<String, ShardError> {
    let mut seeds: Vec<ShardNode> = Vec::new();
    for shard in shards {
        if seeds.iter().any(|seed| seed.report.name == shard.name) {
            return Err(ShardError::DuplicateName(shard.name.clone()));
        }
        seeds.push(connect(options, shard)?);
    }
    let reports: Vec<&ShardReport> = seeds.iter().map(|seed| &seed.report).collect();
    reports.iter().try_for_each(|report| check_layout(report, &reports))?;
    check_definitions(&reports)?;

    let mut command = vec!["CLUSTER".to_owned(), "ASSIGN".to_owned()];
    let mut lines = Vec::new();
    for (at, ShardReport { name, cluster_id, encoded_nodes, .. }) in reports.iter().enumerate() {
        let [first, last] = slots(at, shards.len()).map(|slot| slot.to_string());
        lines.push(format!("shard {name} owns slots {first}-{last}"));
        command.extend([name.clone(), cluster_id.clone(), first, last, encoded_nodes.clone()]);
    }
    for seed in &mut seeds {
        let name = seed.report.name.clone();
        seed.call(&command).map_err(|source| ShardError::NotAssigned { name, source })?;
    }
    wait_until_ready(&seeds, timeout)?;
    lines.push("every running node has the layout, and is connected to the other shards".into());
    Ok(lines.join("\n"))
}

fn connect(options: &NodeArgs, shard: &NewShard) -> Result<ShardNode, ShardError> {
    let NewShard { name, host, port } = shard.clone();
    let address = address(&host, port);
    match ShardNode::connect(&options.with_address(host, port)).and_then(ShardNode::synchronize) {
        Ok(seed) if seed.report.name == name => Ok(seed),
        Ok(seed) => Err(ShardError::WrongShard { name, address, found: seed.report.name }),
        Err(source) => Err(ShardError::Unavailable { name, source }),
    }
}

/// Returns the first and the last slot of the shard at position `at`. The ranges are those that
/// `redis-cli --cluster create` chooses.
fn slots(at: usize, count: usize) -> [u16; 2] {
    let start = |at: usize| (2 * at * SLOTS + count) / (2 * count);
    [start(at) as u16, (start(at + 1) - 1) as u16]
}

/// Checks that `report` has either no layout, or the one that `all` would get.
fn check_layout(report: &ShardReport, all: &[&ShardReport]) -> Result<(), ShardError> {
    if report.shards.is_empty() {
        return Ok(());
    }
    let assigned = report.shards.iter().map(|shard| (&shard.name, shard.slots.clone()));
    let planned = all.iter().enumerate().map(|(at, it)| (&it.name, vec![slots(at, all.len())]));
    if !assigned.eq(planned) {
        let shards = report.shards.iter().map(|it| format!("{} {}", it.name, it.slot_ranges()));
        let layout = shards.collect::<Vec<_>>().join(", ");
        return Err(ShardError::OtherLayout { name: report.name.clone(), layout });
    }
    match report.shards.iter().zip(all).find(|(known, it)| known.cluster_id != it.cluster_id) {
        Some((known, _)) => {
            Err(ShardError::Replacement { name: known.name.clone(), known_by: report.name.clone() })
        }
        None => Ok(()),
    }
}

/// Checks that no shard loses definitions when it gets those of the configuration shard. A shard
/// that already has the layout can only be behind.
fn check_definitions(all: &[&ShardReport]) -> Result<(), ShardError> {
    let mut new = all.iter().filter(|report| report.shards.is_empty());
    match new.find(|report| report.definitions_digest != all[0].definitions_digest) {
        Some(other) => Err(ShardError::OtherDefinitions {
            name: other.name.clone(),
            first: all[0].name.clone(),
        }),
        None => Ok(()),
    }
}

fn wait_until_ready(seeds: &[ShardNode], timeout: Duration) -> Result<(), ShardError> {
    let started = Instant::now();
    loop {
        let mut problems = find_problems(seeds);
        if problems.is_empty() {
            return Ok(());
        }
        if started.elapsed() >= timeout {
            if let more @ 1.. = problems.len().saturating_sub(LISTED_PROBLEMS_MAX) {
                problems.truncate(LISTED_PROBLEMS_MAX);
                problems.push(format!("and {more} more"));
            }
            return Err(ShardError::NotReady { seconds: timeout.as_secs(), problems });
        }
        sleep(POLL_INTERVAL);
    }
}

/// Asks every running node for its report, and describes what the nodes still lack.
fn find_problems(seeds: &[ShardNode]) -> Vec<String> {
    let (mut problems, mut nodes) = (Vec::new(), Vec::new());
    for seed in seeds {
        let name = &*seed.report.name;
        // Only a shard's own nodes know which of them are running while the links are down.
        let report = match ShardNode::connect(&seed.args) {
            Ok(seed) => seed.report,
            Err(error) => return vec![format!("shard {name}: {error}")],
        };
        let Some(own) = report.shard(name).filter(|it| it.nodes.iter().any(|it| it.is_up)) else {
            return vec![format!("shard {name} does not report its slots and its nodes")];
        };
        for node in own.nodes.iter().filter(|node| node.is_up) {
            match own.connect_to(node, &seed.args) {
                Ok(connected) => nodes.push(((name, node.id), connected.report)),
                Err(error) => problems.push(format!("node {} of shard {name}: {error}", node.id)),
            }
        }
    }
    let running: Vec<_> = nodes.iter().map(|(node, _)| *node).collect();
    for ((name, id), report) in &nodes {
        let problem = if report.shards.is_empty() {
            Some("it does not have the layout yet".to_owned())
        } else {
            let other_definitions = || report.other_definitions(nodes[0].1.definitions_version);
            report.missing_links(&running).or_else(other_definitions)
        };
        problems.extend(problem.map(|problem| format!("node {id} of shard {name}: {problem}")));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_split_evenly_and_without_gaps() {
        assert_eq!([0, 1, 2].map(|at| slots(at, 3)), [[0, 5460], [5461, 10922], [10923, 16383]]);
        for count in 1..=64 {
            let mut next = 0;
            for [first, last] in (0..count).map(|at| slots(at, count).map(usize::from)) {
                assert!(first == next && (last + 1 - first).abs_diff(SLOTS / count) <= 1);
                next = last + 1;
            }
            assert_eq!(next, SLOTS);
        }
    }
}
