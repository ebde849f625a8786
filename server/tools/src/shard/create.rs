//! `steadfast shard create`: gives the same layout to every shard. All checks come before the first
//! change, and a shard accepts the same layout again, so the command can be repeated.

use std::str::FromStr;
use std::time::Duration;

use clap::Args;
use steadfast_core::base::key_hash::SLOTS;
use steadfast_core::shard::is_valid_name;
use steadfast_server::config::{address, parse_address};
use steadfast_status::ShardsReply;

use super::deployment::{ShardClient, retry_if};
use super::error::{NodeError, ShardError};
use super::moves::{DRY_RUN, describe_slots};
use super::report::{ShardNode, ShardReport};
use crate::client::args::NodeArgs;
use crate::cluster::polls;
use crate::cluster::status::assess_group;

/// The most problems that an error lists. A wrong secret causes one for every node.
const LISTED_PROBLEMS_MAX: usize = 6;
/// A cross-slot request within this time keeps a cluster from becoming a shard.
const CROSS_SLOT_SECONDS: u64 = 600;

/// The flags of `steadfast shard create`.
#[derive(Debug, Clone, Args)]
pub(super) struct CreateOptions {
    /// Run the checks and print the slots, but change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Make a cluster the first shard even if its clients have sent cross-slot requests in the last
    /// ten minutes, or if it has keys outside database 0.
    #[arg(long)]
    force: bool,
    /// How long to wait for the links between the shards.
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    timeout: u64,
}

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
/// operator. `node` has the credentials and the TLS options.
pub(super) fn run(
    node: &NodeArgs,
    shards: &[NewShard],
    options: &CreateOptions,
) -> Result<String, ShardError> {
    let timeout = Duration::from_secs(options.timeout);
    let mut clients = connect_all(node, shards, timeout)?;
    if let Some(client) = clients.iter_mut().find(|client| client.report().is_unsharded) {
        if shards.len() > 1 {
            return Err(ShardError::NotNew(client.name().to_owned()));
        }
        let members = connect_members(client)?;
        if !options.force {
            check_clients(client, &members)?;
        }
    }
    let reports: Vec<&ShardReport> = clients.iter().map(ShardClient::report).collect();
    reports.iter().try_for_each(|report| check_layout(report, &reports))?;
    check_definitions(&reports)?;
    if options.dry_run {
        let lines = reports.iter().enumerate().map(|(at, report)| {
            let [first, last] = slots(at, shards.len());
            if report.shards.is_empty() {
                format!("shard {} would get slots {first}-{last}\n", report.name)
            } else {
                format!("shard {} would keep its slots\n", report.name)
            }
        });
        return Ok(lines.collect::<Vec<_>>().concat() + DRY_RUN);
    }

    // A shard that has its layout ignores this command.
    let mut command = vec!["CLUSTER".to_owned(), "ASSIGN".to_owned()];
    for (at, &report) in reports.iter().enumerate() {
        let ShardsReply { name, cluster_id, encoded_nodes, .. } = &**report;
        let [first, last] = slots(at, shards.len()).map(|slot| slot.to_string());
        command.extend([name.clone(), cluster_id.clone(), first, last, encoded_nodes.clone()]);
    }
    for client in &mut clients {
        let assigned = client.attempt(|node| node.call(&command));
        assigned
            .map_err(|source| ShardError::NotAssigned { name: client.name().into(), source })?;
    }
    wait_until_ready(&mut clients, timeout)?;
    let slots = describe_slots(&clients);
    Ok(format!("{slots}\nevery running node has the layout, and is connected to the other shards"))
}

/// Like [`run`], but if every shard has a layout, accepts it whatever has changed since, and only
/// waits until the shards are connected.
pub(crate) fn run_if_needed(
    options: &NodeArgs,
    shards: &[NewShard],
    timeout: Duration,
) -> Result<(), ShardError> {
    let mut clients = connect_all(options, shards, timeout)?;
    if clients.iter().any(|it| it.layout().shards().is_empty()) {
        let flags = CreateOptions { dry_run: false, force: false, timeout: timeout.as_secs() };
        return run(options, shards, &flags).map(drop);
    }
    clients.retain(|client| !client.layout().is_removed());
    wait_until_ready(&mut clients, timeout)
}

/// Connects to each shard at its given address.
pub(super) fn connect_all(
    options: &NodeArgs,
    shards: &[NewShard],
    timeout: Duration,
) -> Result<Vec<ShardClient>, ShardError> {
    let mut clients: Vec<ShardClient> = Vec::new();
    for shard in shards {
        if clients.iter().any(|client| client.name() == shard.name) {
            return Err(ShardError::DuplicateName(shard.name.clone()));
        }
        clients.push(ShardClient::new(connect(options, shard, timeout)?, timeout));
    }
    Ok(clients)
}

/// Waits for a node that is starting.
fn connect(
    options: &NodeArgs,
    shard: &NewShard,
    timeout: Duration,
) -> Result<ShardNode, ShardError> {
    let NewShard { name, host, port } = shard.clone();
    let address = address(&host, port);
    let args = options.with_address(host, port);
    match retry_if(NodeError::is_loading, timeout, || ShardNode::connect(&args)?.synchronize()) {
        Ok(seed) if seed.report.name == name => Ok(seed),
        Ok(seed) => Err(ShardError::WrongShard { name, address, found: seed.report.name.clone() }),
        Err(source) => Err(ShardError::Unavailable { name, source }),
    }
}

/// Returns the first and the last slot of the shard at position `at`. The ranges are those that
/// `redis-cli --cluster create` chooses.
fn slots(at: usize, count: usize) -> [u16; 2] {
    let start = |at: usize| (2 * at * SLOTS + count) / (2 * count);
    [start(at) as u16, (start(at + 1) - 1) as u16]
}

/// Connects to every member of a cluster that is not a shard yet, and checks that it runs with the
/// same `--shard`. Any other member would stop when the cluster becomes a shard.
fn connect_members(client: &ShardClient) -> Result<Vec<ShardNode>, ShardError> {
    let not_ready = |problem| ShardError::MemberNotReady { name: client.name().into(), problem };
    let group = assess_group(client.args());
    if group.nodes.is_empty() {
        return Err(not_ready(group.problems.concat()));
    }
    let members = group.nodes.iter().map(|node| {
        let connected = ShardNode::connect_at(&node.address, client.name(), client.args());
        connected.map_err(|error| not_ready(format!("node {} at {error}", node.id)))
    });
    members.collect()
}

/// Checks that the clients of a cluster are not known to need what a shard cannot do.
fn check_clients(client: &mut ShardClient, members: &[ShardNode]) -> Result<(), ShardError> {
    let requests = members.iter().filter_map(|member| member.report.last_cross_slot.as_ref());
    let recent = requests.filter(|request| request.age_seconds < CROSS_SLOT_SECONDS);
    if let Some(request) = recent.min_by_key(|request| request.age_seconds) {
        let (command, seconds) = (request.command.clone(), request.age_seconds);
        return Err(ShardError::CrossSlotClients { command, seconds });
    }
    let keyspace = client.call(&["INFO", "keyspace"])?.lossy_text();
    let databases = keyspace.lines().filter_map(|line| line.strip_prefix("db")?.split_once(':'));
    let others: Vec<_> = databases.map(|(db, _)| db).filter(|db| *db != "0").collect();
    if others.is_empty() { Ok(()) } else { Err(ShardError::OtherDatabases(others.join(", "))) }
}

/// Checks that `report` has either no layout, or one that lists the shards `all`. If one of those
/// has no layout, the slots must also be those that it would get.
fn check_layout(report: &ShardReport, all: &[&ShardReport]) -> Result<(), ShardError> {
    if report.shards.is_empty() {
        return Ok(());
    }
    let has_same_names = report.shards.iter().map(|it| &it.name).eq(all.iter().map(|it| &it.name));
    let has_first_slots =
        || report.shards.iter().enumerate().all(|(at, it)| it.slots == [slots(at, all.len())]);
    if report.layout.is_detached() {
        return Err(ShardError::Detached(report.name.clone()));
    }
    if !has_same_names || all.iter().any(|it| it.shards.is_empty()) && !has_first_slots() {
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

/// Waits until every running node has the layout, the definitions and its links.
pub(super) fn wait_until_ready(
    shards: &mut [ShardClient],
    timeout: Duration,
) -> Result<(), ShardError> {
    let mut problems = Vec::new();
    for () in polls(timeout) {
        problems = find_problems(shards);
        if problems.is_empty() {
            return Ok(());
        }
    }
    if let more @ 1.. = problems.len().saturating_sub(LISTED_PROBLEMS_MAX) {
        problems.truncate(LISTED_PROBLEMS_MAX);
        problems.push(format!("and {more} more"));
    }
    Err(ShardError::NotReady { seconds: timeout.as_secs(), problems })
}

/// Asks every running node for its report, and describes what the nodes still lack.
fn find_problems(shards: &mut [ShardClient]) -> Vec<String> {
    let (mut problems, mut nodes) = (Vec::new(), Vec::new());
    for shard in shards {
        // Only a shard's own nodes know which of them are running while the links are down.
        if let Err(error) = shard.attempt(|_| Ok(())) {
            return vec![format!("shard {}: {error}", shard.name())];
        }
        let (name, report) = (shard.name(), shard.report());
        let Some(own) = report.shard(name).filter(|it| it.nodes.iter().any(|it| it.is_up)) else {
            return vec![format!("shard {name} does not report its slots and its nodes")];
        };
        for node in own.nodes.iter().filter(|node| node.is_up) {
            match ShardNode::connect_at(&node.address, name, shard.args()) {
                Ok(connected) => nodes.push(((name, node.id), connected.report)),
                Err(error) => problems.push(format!("node {} of shard {name}: {error}", node.id)),
            }
        }
    }
    let running: Vec<_> = nodes.iter().map(|(node, _)| *node).collect();
    for ((name, id), report) in &nodes {
        let problem = if report.shards.is_empty() {
            Some("it does not have the layout yet".to_owned())
        } else if report.layout.lost_owner().is_some() {
            Some("the slots of a lost shard have no owner yet".to_owned())
        } else if !report.layout.is_serving() {
            let waiting = "it was recovered, and is waiting for the other shards";
            report.missing_links(&running).or_else(|| Some(waiting.to_owned()))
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
