//! `steadfast shard replace` and `remove --accept-loss`: the two ways to go on without a shard's old
//! Raft group. The tools change only the new groups or the configuration shard. The other shards learn
//! of that through their links, and so does the old group if it ever returns.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use steadfast_core::shard::{BatchPhase, CONFIGURATION_SHARD, Layout, Shard, ShardState, SlotSet};
use steadfast_replication::ports::Clock;
use steadfast_server::os::SystemClock;
use steadfast_status::ListedShard;

use super::add::{check_users, copy_functions};
use super::create::{NewShard, connect_all, wait_until_ready};
use super::deployment::ShardClient;
use super::error::ShardError;
use super::moves::{DRY_RUN, MoveOptions, describe_slots};
use super::report::{ShardNode, ShardReport};
use crate::client::args::NodeArgs;
use crate::cluster::polls;

/// A running shard dials the addresses that it knows at least twice within this time.
const LISTENING_TIME: Duration = Duration::from_secs(2);

/// The flags of `steadfast shard replace`.
#[derive(Debug, Clone, Args)]
pub(super) struct ReplaceOptions {
    /// Confirm that the old nodes are stopped. A new deployment does not need this.
    #[arg(long)]
    confirm_stopped: bool,
    /// Accept a new group that is empty, or whose data is from a group that was replaced since.
    #[arg(long)]
    accept_loss: bool,
    /// How long to wait until the shards serve.
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    timeout: u64,
}

/// Attaches the groups at `shards`. `seed` is a node of another shard, if there is one. Returns
/// the message for the operator.
pub(super) fn run(
    seed: &NodeArgs,
    shards: &[NewShard],
    options: &ReplaceOptions,
) -> Result<String, ShardError> {
    let timeout = Duration::from_secs(options.timeout);
    let mut groups = connect_all(seed, shards, timeout)?;
    // A recovered group may have forgotten a shard that is about to connect to it.
    for () in polls(LISTENING_TIME) {
        groups.iter_mut().try_for_each(ShardClient::refresh)?;
    }
    let new: Vec<&ShardReport> = groups.iter().map(ShardClient::report).collect();
    let others = find_others(seed, &new);
    let reports: Vec<&ShardReport> =
        others.iter().map(|it| &it.report).chain(new.clone()).collect();
    let (replaced, is_new_deployment) = plan(&reports, &new, options)?;
    if !is_new_deployment {
        let names: Vec<_> = replaced.members().map(|at| &*replaced.shards()[at].name).collect();
        if names.len() > new.len() && others.iter().all(|other| other.report.layout.is_removed()) {
            return Err(ShardError::NoOtherShard(names.join(", ")));
        }
        for group in &new {
            check_stopped(seed, &group.name, Some(group), &reports)?;
        }
        // A detached group may have given up a shard that is running again.
        for lost in replaced.shards().iter().filter(|it| it.is_lost && !names.contains(&&*it.name))
        {
            check_stopped(seed, &lost.name, None, &reports)?;
        }
        if !options.confirm_stopped {
            return Err(ShardError::NotConfirmedStopped);
        }
    }
    let mut others: Vec<_> = others.into_iter().map(|it| ShardClient::new(it, timeout)).collect();
    if let Some(other) = others.first_mut() {
        groups.iter_mut().try_for_each(|group| check_users(other, group))?;
    }
    for group in &mut groups {
        if let Some(other) = others.first_mut().filter(|_| group.report().shards.is_empty()) {
            copy_functions(other, group)?;
        }
        group.call(&[&b"CLUSTER"[..], b"REPLACE", &replaced.encode()])?;
    }
    groups.extend(
        others.into_iter().filter(|it| {
            !is_new_deployment && replaced.position_of(it.name().as_bytes()).is_some()
        }),
    );
    groups.retain(|shard| !shard.layout().is_removed());
    groups.sort_by_key(|shard| shard.layout().local_index());
    wait_until_ready(&mut groups, timeout)?;
    let outcome = if is_new_deployment {
        "these shards are a new deployment, which never connects to the old one"
    } else {
        "every running node is connected to the new groups, and refuses the old ones"
    };
    Ok(format!("{}\n{outcome}", describe_slots(&groups)))
}

/// Returns what `reports` know together, with the `new` groups, and whether that is a new deployment.
fn plan(
    reports: &[&ShardReport],
    new: &[&ShardReport],
    options: &ReplaceOptions,
) -> Result<(Layout, bool), ShardError> {
    let layouts = reports.iter().map(|report| &report.layout);
    let layouts: Vec<_> = layouts.filter(|layout| layout.deployment_id().is_some()).collect();
    if layouts.is_empty() {
        return Err(ShardError::NoDeployment);
    }
    let known = Layout::combine(&layouts).ok_or(ShardError::MixedDeployments)?;
    let entries = new.iter().map(|group| entry_of(group, &known, options));
    let entries = entries.collect::<Result<Vec<_>, _>>()?;
    let replaced =
        known.with_groups(&entries, SystemClock.wall_ms()).ok_or(ShardError::MixedDeployments)?;
    // A group that serves must not leave its deployment, unless an earlier run has attached it.
    let renamed = replaced.in_new_deployment();
    let may_leave = |it: &Layout| {
        it.shards().is_empty()
            || it.state() == ShardState::Detached
            || it.deployment_id() == renamed.deployment_id()
    };
    let is_new = known.members().count() == new.len() && new.iter().all(|it| may_leave(&it.layout));
    let ids = layouts.iter().map(|layout| layout.deployment_id());
    let old_ids: BTreeSet<_> = ids.filter(|id| !is_new || *id != renamed.deployment_id()).collect();
    if old_ids.len() > 1 {
        return Err(ShardError::MixedDeployments);
    }
    Ok((if is_new { renamed } else { replaced }, is_new))
}

/// Checks that `group` may become the shard of its name in `known`, and returns its entry there.
fn entry_of(
    group: &ShardReport,
    known: &Layout,
    options: &ReplaceOptions,
) -> Result<Shard, ShardError> {
    let name = || group.name.clone();
    let at =
        known.position_of(group.name.as_bytes()).ok_or_else(|| ShardError::UnknownShard(name()))?;
    let [shard, id, nodes] =
        [&group.name, &group.cluster_id, &group.encoded_nodes].map(String::as_bytes);
    let entry = Shard::parse(shard, id, nodes).ok_or(ShardError::MixedDeployments)?;
    let (current, own) = (&known.shards()[at], group.layout.local_index());
    let lacks_data = match group.layout.state() {
        _ if group.is_unsharded => return Err(ShardError::NotNew(name())),
        _ if own.is_some_and(|own| own != at) => return Err(ShardError::WasRemoved(name())),
        _ if own.is_none() => true,
        _ if (&current.cluster_id, &current.nodes) == (&entry.cluster_id, &entry.nodes) => false,
        ShardState::Retired => true,
        // A recovery keeps the generation of the group that it has read.
        _ => group.layout.shards()[at].generation < current.generation,
    };
    if lacks_data && !options.accept_loss { Err(ShardError::LacksData(name())) } else { Ok(entry) }
}

/// Connects to the shards of `seed`'s deployment that answer, apart from those of the `new` groups.
/// Finds none if that is another deployment than theirs, or if `seed` is detached. The addresses in a
/// detached layout are never used, because they lead to the deployment that it was copied from.
fn find_others(seed: &NodeArgs, new: &[&ShardReport]) -> Vec<ShardNode> {
    let mut deployment = new.iter().find_map(|it| it.layout.deployment_id()).map(str::to_owned);
    let (mut pending, mut tried, mut found) =
        (vec![seed.clone()], Vec::new(), Vec::<ShardNode>::new());
    while let Some(args) = pending.pop() {
        if tried.contains(&(args.host.clone(), args.port)) {
            continue;
        }
        tried.push((args.host.clone(), args.port));
        let Ok(node) = ShardNode::connect(&args).and_then(ShardNode::synchronize) else { continue };
        let report = &node.report;
        let Some(id) = report.layout.deployment_id().filter(|_| !report.layout.is_detached())
        else {
            continue;
        };
        if deployment.get_or_insert_with(|| id.to_owned()) == id {
            pending.extend(report.shards.iter().flat_map(|it| addresses(seed, it)));
            let mut known = found.iter().map(|it| &it.report).chain(new.iter().copied());
            if known.all(|it| it.name != report.name) {
                found.push(node);
            }
        }
    }
    found
}

fn addresses(options: &NodeArgs, shard: &ListedShard) -> Vec<NodeArgs> {
    shard.nodes.iter().filter_map(|node| options.at(&node.address)).collect()
}

/// Checks that no node of the shard `name` answers or has a link, apart from those of the `new` group.
fn check_stopped(
    options: &NodeArgs,
    name: &str,
    new: Option<&ShardReport>,
    reports: &[&ShardReport],
) -> Result<(), ShardError> {
    let own = new.and_then(|it| it.shard(name)).into_iter().flat_map(|it| &it.nodes);
    let mut checked: Vec<&str> = own.map(|node| &*node.address).collect();
    let running = |evidence| Err(ShardError::StillRunning { name: name.to_owned(), evidence });
    for report in reports.iter().filter(|report| report.name != name) {
        for node in report.shard(name).into_iter().flat_map(|it| &it.nodes) {
            if checked.contains(&&*node.address) {
                continue;
            }
            if node.is_linked {
                return running(format!("shard {} has a link to {}", report.name, node.address));
            }
            checked.push(&node.address);
            let answers =
                options.at(&node.address).is_some_and(|args| match ShardNode::connect(&args) {
                    Ok(old) => {
                        old.report.name == name
                            && !old.report.shards.is_empty()
                            && !old.report.layout.is_detached()
                    }
                    Err(error) => error.is_reply(),
                });
            if answers {
                return running(format!("{} answers", node.address));
            }
        }
    }
    Ok(())
}

/// Returns the slots whose keys are lost with the shard at `position`. The source of a committed batch never
/// takes it back, and `first` may not know yet of a batch that has ended.
fn lost_slots(first: &Layout, others: &[ShardNode], position: usize) -> SlotSet {
    let layouts: Vec<_> =
        [first].into_iter().chain(others.iter().map(|it| &it.report.layout)).collect();
    let mut slots = Layout::combine(&layouts).as_ref().unwrap_or(first).slots_of(position);
    for batch in layouts.iter().filter_map(|layout| layout.outgoing()) {
        if batch.target as usize == position && batch.phase() == BatchPhase::Committed {
            slots.set(batch.slots(), true);
        }
    }
    slots
}

/// Removes the lost shard `name`, and waits until the configuration shard serves its slots. Returns the
/// message for the operator.
pub(super) fn give_up(
    seed: &NodeArgs,
    name: &str,
    options: &MoveOptions,
) -> Result<String, ShardError> {
    let node = ShardNode::connect(seed).map_err(ShardError::NoShardList)?;
    let listed = node.report.shards.get(CONFIGURATION_SHARD);
    let listed = listed.ok_or_else(|| ShardError::NoLayout(node.report.name.clone()))?;
    if listed.name == name {
        return Err(ShardError::ConfigurationShard(name.to_owned()));
    }
    // The addresses in a detached layout lead to the deployment that it was copied from.
    if node.report.layout.is_detached() && node.report.name != listed.name {
        return Err(ShardError::Detached(node.report.name.clone()));
    }
    let first = node.connect_to_shard(listed).and_then(ShardNode::synchronize);
    let first =
        first.map_err(|source| ShardError::Unavailable { name: listed.name.clone(), source })?;
    if first.report.layout.deployment_id() != node.report.layout.deployment_id() {
        return Err(ShardError::OtherDeployment(listed.name.clone()));
    }
    let mut first = ShardClient::new(first, options.timeout());
    let layout = first.layout();
    let others = find_others(first.args(), &[first.report()]);
    let slots = layout.position_of(name.as_bytes()).map(|at| lost_slots(layout, &others, at));
    if layout.shards().iter().all(|shard| shard.name != name) {
        return Err(ShardError::UnknownShard(name.to_owned()));
    }
    check_stopped(seed, name, None, &[first.report(), &node.report])?;
    let lost = match &slots {
        Some(slots) if !slots.is_empty() => format!("the keys of slots {slots} are lost"),
        _ => "it had no slots".to_owned(),
    };
    if options.dry_run {
        return Ok(format!("shard {name} would be given up, and {lost}\n{DRY_RUN}"));
    }
    if slots.is_some() {
        first.repeat(|node| match node.report.layout.position_of(name.as_bytes()) {
            Some(_) => node.call(&["CLUSTER", "DROPSHARD", name]).map(drop).or_else(|error| {
                // An attempt with an unknown outcome may have succeeded.
                node.refresh()?;
                node.report.layout.position_of(name.as_bytes()).map_or(Ok(()), |_| Err(error))
            }),
            None => Ok(()),
        })?;
    }
    if first.layout().is_detached() {
        return Ok(format!("shard {name} was given up. Now run `steadfast shard replace`"));
    }
    let others = others.into_iter().map(|node| ShardClient::new(node, options.timeout()));
    let mut shards: Vec<_> = [first].into_iter().chain(others).collect();
    shards.retain(|shard| shard.name() != name && !shard.layout().is_removed());
    wait_until_ready(&mut shards, options.timeout())?;
    let outcome = if slots.is_some() { format!(", and {lost}") } else { String::new() };
    Ok(format!(
        "{}\nshard {name} was given up{outcome}. Keep its nodes stopped",
        describe_slots(&shards)
    ))
}
