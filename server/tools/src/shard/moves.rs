//! `steadfast shard move`, `rebalance` and `remove`. Each plans from the current state of the
//! shards, so a second run does what the first has left.

use std::time::Duration;

use clap::Args;
use steadfast_core::base::key_hash::SLOTS;
use steadfast_core::shard::{CONFIGURATION_SHARD, SlotSet};
use steadfast_ops::import::report::format_bytes;

use super::deployment::{Deployment, ShardClient};
use super::error::ShardError;
use super::mover::Mover;
use super::plan::{Move, ShardUsage, Usage};
use super::report::MoveState;
use crate::client::args::NodeArgs;
use crate::progress::{print_notice, print_result};

pub(super) const DRY_RUN: &str = "this was a dry run, so nothing was changed";
const TIMEOUT_SECONDS: u64 = 30;
/// How many keys an error about large slots names.
const NAMED_KEYS_MAX: usize = 5;

/// The flags of the subcommands that move slots.
#[derive(Debug, Clone, Args)]
pub(super) struct MoveOptions {
    /// Print the moves and the memory of each shard, and change nothing.
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Let a shard that lacks room for its new keys evict keys, as its maxmemory-policy allows.
    #[arg(long)]
    evict: bool,
    /// How long to wait for a shard that is not available, and for a move that makes no progress.
    #[arg(long, value_name = "SECONDS", default_value_t = TIMEOUT_SECONDS)]
    timeout: u64,
}

impl MoveOptions {
    pub(super) const fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout)
    }
}

pub(super) fn parse_slots(text: &str) -> Result<SlotSet, &'static str> {
    let slots = SlotSet::parse(text).filter(|slots| !slots.is_empty());
    slots.ok_or("expected slots from 0 to 16383, such as 0-99,200")
}

/// Gives `slots` to the shard `name`. Returns the message for the operator.
pub(super) fn move_slots(
    seed: &NodeArgs,
    slots: &SlotSet,
    name: &str,
    options: &MoveOptions,
) -> Result<String, ShardError> {
    let mut deployment = connect(seed, options)?;
    let target = deployment.position_of(name);
    let target = target.ok_or_else(|| ShardError::UnknownShard(name.to_owned()))?;
    let usage = measure(&mut deployment)?;
    let Some(stayed) = execute(&mut deployment, &usage, &usage.gather(slots, target)?, options)?
    else {
        return Ok(DRY_RUN.to_owned());
    };
    check_moved(stayed)?;
    deployment.check_owner(slots, name)?;
    Ok(format!("every shard confirms that shard {name} owns slots {slots}"))
}

/// Like [`move_slots`], with the default options.
pub(crate) fn give_slots(seed: &NodeArgs, slots: &SlotSet, name: &str) -> Result<(), ShardError> {
    let options = MoveOptions { dry_run: false, evict: false, timeout: TIMEOUT_SECONDS };
    move_slots(seed, slots, name, &options).map(drop)
}

/// Gives all shards equally many slots. Returns the message for the operator.
pub(super) fn rebalance(seed: &NodeArgs, options: &MoveOptions) -> Result<String, ShardError> {
    let mut deployment = connect(seed, options)?;
    let mut pinned = SlotSet::default();
    loop {
        let usage = measure(&mut deployment)?;
        match execute(&mut deployment, &usage, &usage.rebalance(&pinned), options)? {
            None => return Ok(DRY_RUN.to_owned()),
            Some(stayed) if stayed.is_empty() => break,
            Some(stayed) => {
                print_notice(format_args!("slots {stayed} cannot move. Choosing other slots"));
                stayed.ranges().for_each(|slots| pinned.set(slots, true));
            }
        }
    }
    let counts = || deployment.shards.iter().map(|shard| shard.layout().owned_slots().len());
    let (fewest, most) = (counts().min().unwrap_or(0), counts().max().unwrap_or(0));
    let outcome = if most <= fewest + 1 {
        "the shards are balanced"
    } else {
        "the shards are not balanced, because the other slots are too large or hold feeds"
    };
    Ok(format!("{}\n{outcome}", describe_slots(&deployment.shards)))
}

/// Empties the shard `name`, and removes it from the layout. Returns the message for the operator.
pub(super) fn remove(
    seed: &NodeArgs,
    name: &str,
    options: &MoveOptions,
) -> Result<String, ShardError> {
    let mut deployment = connect(seed, options).map_err(|error| match &error {
        ShardError::Unavailable { name: other, .. } if other == name => {
            ShardError::MayBeLost(error.into())
        }
        _ => error,
    })?;
    let known = deployment.shards[CONFIGURATION_SHARD].layout().shards();
    match deployment.position_of(name) {
        Some(CONFIGURATION_SHARD) => return Err(ShardError::ConfigurationShard(name.to_owned())),
        None if known.iter().all(|shard| shard.name != name) => {
            return Err(ShardError::UnknownShard(name.to_owned()));
        }
        None if options.dry_run => return Ok(DRY_RUN.to_owned()),
        None => {} // an earlier run has removed it
        Some(source) => {
            let usage = measure(&mut deployment)?;
            let Some(stayed) = execute(&mut deployment, &usage, &usage.drain(source), options)?
            else {
                return Ok(DRY_RUN.to_owned());
            };
            check_moved(stayed)?;
            deployment.shards[source].call(&["CLUSTER", "LEAVE"])?;
            deployment.share_layouts()?;
            deployment.shards.remove(source);
        }
    }
    if let Some(shard) = deployment.shards.iter().find(|it| it.report().shard(name).is_some()) {
        let expected = format!("shard {name} was removed");
        return Err(ShardError::NotConfirmed { name: shard.name().to_owned(), expected });
    }
    Ok(format!(
        "{}\nshard {name} was removed. Stop its nodes once no client is configured with their \
         addresses",
        describe_slots(&deployment.shards)
    ))
}

/// Formats one line for each shard.
pub(super) fn describe_slots(shards: &[ShardClient]) -> String {
    let lines = shards.iter().map(|shard| match shard.layout().owned_slots() {
        slots if slots.is_empty() => format!("shard {} owns no slots", shard.name()),
        slots => format!("shard {} owns slots {slots}", shard.name()),
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Connects to all shards, and completes what an earlier run has begun.
fn connect(seed: &NodeArgs, options: &MoveOptions) -> Result<Deployment, ShardError> {
    let mut deployment = Deployment::connect(seed, &[], options.timeout())?;
    for shard in &mut deployment.shards {
        let Some(state) = MoveState::of(shard.layout()).filter(|it| it.is_open) else { continue };
        if options.dry_run {
            return Err(ShardError::Moving(shard.name().to_owned()));
        }
        let mut mover = Mover::new(state.slots.len(), options.timeout())?;
        mover.notice(format_args!("shard {}: {state}. Waiting for that move", shard.name()));
        mover.wait(shard)?;
    }
    if !options.dry_run {
        deployment.share_layouts()?;
    }
    deployment.shards.retain(|shard| !shard.layout().is_removed());
    Ok(deployment)
}

fn measure(deployment: &mut Deployment) -> Result<Usage, ShardError> {
    let mut usage = Usage { shards: Vec::new(), slot_bytes: vec![0; SLOTS] };
    for shard in &mut deployment.shards {
        let (slots, mut page, mut first) = (shard.layout().owned_slots(), Vec::new(), 0);
        for slot in slots.iter() {
            if usize::from(slot - first) >= page.len() {
                (page, first) = (shard.repeat(|node| node.slot_sizes(slot))?, slot);
            }
            usage.slot_bytes[usize::from(slot)] = page[usize::from(slot - first)];
        }
        let (name, report) = (shard.name().to_owned(), shard.report());
        let (feed_slots, memory) = (report.feed_slots.clone(), report.memory);
        usage.shards.push(ShardUsage { name, slots, feed_slots, memory });
    }
    Ok(usage)
}

/// Prints, checks and runs `moves`, and verifies them on every shard. Returns the slots that have
/// stayed, or `None` in a dry run.
fn execute(
    deployment: &mut Deployment,
    usage: &Usage,
    moves: &[Move],
    options: &MoveOptions,
) -> Result<Option<SlotSet>, ShardError> {
    if moves.is_empty() {
        print_result("no slot needs to move");
    } else {
        print_result(usage.describe(moves));
    }
    let large = usage.large_slots(moves);
    if !large.is_empty() {
        return Err(ShardError::LargeSlots {
            keys: name_largest_keys(deployment, &large)?,
            slots: large,
        });
    }
    usage.check(moves, options.evict)?;
    if options.dry_run {
        return Ok(None);
    }
    let total = moves.iter().map(|it| it.slots.len()).sum();
    let stayed =
        Mover::new(total, options.timeout())?.run(&mut deployment.shards, moves, options.evict)?;
    deployment.share_layouts()?;
    for Move { target, slots, .. } in moves {
        deployment.check_owner(&slots.difference(&stayed), &usage.shards[*target].name)?;
    }
    Ok(Some(stayed))
}

/// Lists the largest keys of the first of `slots`, with their sizes.
fn name_largest_keys(deployment: &mut Deployment, slots: &SlotSet) -> Result<String, ShardError> {
    let mut keys = Vec::new();
    for shard in &mut deployment.shards {
        let owned = slots.intersection(&shard.layout().owned_slots());
        for slot in owned.iter().take(NAMED_KEYS_MAX) {
            keys.extend(shard.repeat(|node| node.key_sizes(slot))?);
        }
    }
    keys.sort_unstable_by(|one, other| other.cmp(one));
    let named = keys.iter().take(NAMED_KEYS_MAX);
    let named = named.map(|(bytes, key)| format!("`{key}` ({})", format_bytes(*bytes)));
    Ok(named.collect::<Vec<_>>().join(", "))
}

fn check_moved(stayed: SlotSet) -> Result<(), ShardError> {
    if stayed.is_empty() { Ok(()) } else { Err(ShardError::Stayed(stayed)) }
}
