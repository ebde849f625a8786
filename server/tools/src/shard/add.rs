//! `steadfast shard add`: joins empty shards to a deployment. Every step can be repeated.

use std::time::Duration;

use steadfast_core::shard::{CONFIGURATION_SHARD, Layout, SHARDS_MAX};
use steadfast_status::ShardsReply;

use super::create::{NewShard, connect_all, wait_until_ready};
use super::deployment::{Deployment, ShardClient};
use super::error::ShardError;
use super::report::ShardReport;
use crate::client::args::NodeArgs;

/// Adds the shards without slots, and waits until all shards are connected. Returns the message for
/// the operator.
pub(super) fn run(
    seed: &NodeArgs,
    shards: &[NewShard],
    timeout: Duration,
) -> Result<String, ShardError> {
    let names: Vec<&str> = shards.iter().map(|shard| &*shard.name).collect();
    // An earlier run may have listed a shard that does not have the layout yet.
    let mut deployment = Deployment::connect(seed, &names, timeout)?;
    let mut added = connect_all(seed, shards, timeout)?;
    let first = &mut deployment.shards[CONFIGURATION_SHARD];
    added.iter().try_for_each(|shard| check(shard.report(), first.layout()))?;
    let unlisted = names.iter().filter(|name| first.report().shard(name).is_none());
    if first.report().shards.len() + unlisted.count() > SHARDS_MAX {
        return Err(ShardError::TooManyShards);
    }
    added.iter_mut().try_for_each(|shard| check_users(first, shard))?;
    for shard in &mut added {
        copy_functions(first, shard)?;
        let ShardsReply { name, cluster_id, encoded_nodes, .. } = &**shard.report();
        first.call(&["CLUSTER", "ADDSHARD", name, cluster_id, encoded_nodes])?;
        shard.merge(first.layout())?;
    }
    deployment.shards.extend(added);
    deployment.share_layouts()?;
    deployment.shards.retain(|shard| !shard.layout().is_removed());
    wait_until_ready(&mut deployment.shards, timeout)?;
    let lines = names.iter().map(|name| format!("shard {name} has joined the deployment\n"));
    Ok(lines.collect::<Vec<_>>().concat()
        + "every running node is connected to the other shards. To give slots to new shards, run \
           `steadfast shard rebalance`")
}

/// Checks that a shard can join the deployment that `layout` describes, or has already joined it.
fn check(report: &ShardReport, layout: &Layout) -> Result<(), ShardError> {
    let name = report.name.clone();
    let listed = layout.position_of(name.as_bytes()).map(|at| &layout.shards()[at]);
    match listed {
        _ if report.is_unsharded => Err(ShardError::NotNew(name)),
        _ if report.layout.is_removed() => Err(ShardError::WasRemoved(name)),
        Some(listed) if listed.cluster_id != report.cluster_id => Err(ShardError::NameInUse(name)),
        None if report.layout.deployment_id().is_some() => Err(ShardError::OtherDeployment(name)),
        _ => Ok(()),
    }
}

/// Checks that a new group admits nobody whom the deployment does not. It gets the deployment's users
/// only after it has joined, and its open connections stay logged in.
pub(super) fn check_users(
    member: &mut ShardClient,
    new: &mut ShardClient,
) -> Result<(), ShardError> {
    if !new.report().shards.is_empty() {
        return Ok(());
    }
    let (known, users) = (member.call(&["ACL", "LIST"])?, new.call(&["ACL", "LIST"])?);
    let mut unknown = users.list().iter().filter(|user| !known.list().contains(user));
    let Some(line) = unknown.next().and_then(|user| user.text()) else { return Ok(()) };
    let user =
        line.split(|byte| *byte == b' ').nth(1).unwrap_or_default().escape_ascii().to_string();
    Err(ShardError::OtherUser { name: new.name().to_owned(), user })
}

/// Slots move only between shards with the same function libraries.
pub(super) fn copy_functions(
    source: &mut ShardClient,
    target: &mut ShardClient,
) -> Result<(), ShardError> {
    let has_libraries = |shard: &mut ShardClient| {
        shard.call(&["FUNCTION", "LIST"]).map(|reply| !reply.list().is_empty())
    };
    if has_libraries(source)? && !has_libraries(target)? {
        let dump = source.call(&["FUNCTION", "DUMP"])?;
        target.call(&[
            &b"FUNCTION"[..],
            b"RESTORE",
            dump.text().unwrap_or_default(),
            b"REPLACE",
        ])?;
    }
    Ok(())
}
