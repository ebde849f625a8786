//! `steadfast shard feed`: a feed records only the events of its own shard, so this creates one on
//! each shard.

use steadfast_core::shard::tag_for_slot;

use super::error::ShardError;
use super::report::ShardNode;
use crate::client::args::NodeArgs;

/// Accepts a name that leaves the choice of the slot to an appended hash tag.
pub(super) fn parse_name(name: &str) -> Result<String, &'static str> {
    if name.contains('{') { Err("the name must not contain `{`") } else { Ok(name.to_owned()) }
}

/// Creates or replaces the feeds, and returns their keys, one per line.
pub(super) fn run(
    node: &NodeArgs,
    name: &str,
    definition: &[String],
) -> Result<String, ShardError> {
    let seed = ShardNode::connect(node).map_err(ShardError::NoShardList)?;
    if seed.report.shards.is_empty() {
        return Err(ShardError::NoLayout(seed.report.name.clone()));
    }
    let mut targets = Vec::new();
    for shard in &seed.report.shards {
        let unavailable = |source| ShardError::Unavailable { name: shard.name.clone(), source };
        let mut target =
            seed.connect_to_shard(shard).and_then(ShardNode::synchronize).map_err(unavailable)?;
        // A shard without slots gets the feed together with its first slots.
        let Some(slot) = target.report.layout.owned_slots().iter().next() else { continue };
        // Slots may have moved since the shard got its feed.
        let (prefix, keys) = (format!("{name}:{{"), target.feed_keys().map_err(unavailable)?);
        let key = keys.into_iter().find(|key| key.starts_with(&prefix) && key.ends_with('}'));
        targets.push((target, key.unwrap_or_else(|| format!("{prefix}{}}}", tag_for_slot(slot)))));
    }
    let mut created = Vec::new();
    for (mut target, key) in targets {
        let mut command = vec!["FEED", "SET", &key];
        command.extend(definition.iter().map(String::as_str).chain(["LOCAL"]));
        if let Err(source) = target.call(&command) {
            return Err(ShardError::FeedNotCreated {
                name: target.report.name.clone(),
                source,
                created,
            });
        }
        created.push(key);
    }
    Ok(created.join("\n"))
}
