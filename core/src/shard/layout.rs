//! The shards of a deployment and their slots, as one shard knows them.

use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use super::slots::NO_SLOTS;
use crate::base::canary::{Canary, is_injected};
use crate::base::error::{ReplyError, Result};
use crate::base::key_hash::SLOTS;
use crate::base::number::parse_int;

/// The most shards of a deployment. Every node is linked to all nodes of the other shards.
pub const SHARDS_MAX: usize = 64;
/// The index of the shard that orders all changes to the users, settings, queue rules and indexes.
pub const CONFIGURATION_SHARD: usize = 0;
const NAME_BYTES_MAX: usize = 32;
const NODES_BYTES_MAX: usize = 8 << 10;

const INVALID_LAYOUT: ReplyError = ReplyError::from_static(
    "ERR the layout is invalid; no slot was assigned. It needs 1 to 64 shards with different names \
     and cluster ids, whose ascending ranges cover all slots. Use `steadfast shard create`",
);
const NOT_LISTED: ReplyError = ReplyError::from_static(
    "ERR the layout does not list this shard with its name and cluster id; no slot was assigned. A \
     group that replaces a lost shard does not have that shard's data",
);
const ALREADY_ASSIGNED: ReplyError = ReplyError::from_static(
    "ERR this shard already belongs to another layout; nothing was changed. `steadfast shard \
     status` shows that layout",
);
/// The state machine does not know the address that `MOVED` needs. The retry gets it from a gateway.
const OTHER_OWNER: ReplyError = ReplyError::from_static(
    "TRYAGAIN another shard owns this hash slot; the command was not applied. Retry it",
);

/// Returns whether `name` has 1 to 32 lower-case letters, digits and hyphens.
pub fn is_valid_name(name: &str) -> bool {
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
}

/// One shard of a [`Layout`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Shard {
    /// The name that the shard's nodes are started with.
    pub name: String,
    /// The id of the Raft group to which the slots were assigned.
    pub cluster_id: u128,
    /// The slots that the shard owns. The range is not empty.
    pub slots: Range<u16>,
    /// The last known addresses of the shard's nodes, in a format that only gateways read.
    pub nodes: String,
}

impl Shard {
    /// Parses `name cluster-id first-slot last-slot nodes`.
    fn parse([name, cluster_id, first, last, nodes]: &[&[u8]; 5]) -> Option<Self> {
        let text = |bytes| core::str::from_utf8(bytes).ok();
        let slot = |bytes| u16::try_from(parse_int(bytes)?).ok();
        Some(Self {
            name: text(name).filter(|name| is_valid_name(name))?.into(),
            cluster_id: u128::from_str_radix(text(cluster_id)?, 16).ok()?,
            slots: slot(first)?..slot(last)?.checked_add(1)?,
            nodes: parse_nodes(nodes)?,
        })
    }
}

fn parse_nodes(nodes: &[u8]) -> Option<String> {
    core::str::from_utf8(nodes).ok().filter(|it| it.len() <= NODES_BYTES_MAX).map(String::from)
}

/// The name of a shard, and the slots of all shards once they are assigned. A new shard owns no
/// slots, so that a shard which has lost all its disks cannot serve an empty keyspace.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Layout {
    name: String,
    version: u64,
    shards: Vec<Shard>,
    /// The slots of the shard with this name. Every command with a key looks them up.
    owned: Range<u16>,
}

impl Layout {
    /// Creates the layout of the shard `name`. `shards` is empty until slots are assigned.
    pub(crate) fn new(name: String, version: u64, shards: Vec<Shard>) -> Self {
        let owned = shards.iter().find(|it| it.name == name).map_or(0..0, |it| it.slots.clone());
        Self { name, version, shards, owned }
    }

    /// The name of this shard.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The version of this shard's users, settings, queue rules and indexes. It is 0 until it has
    /// those of the configuration shard, and rises with every change.
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// All shards, in the order of their slots. The list is empty until slots are assigned.
    pub fn shards(&self) -> &[Shard] {
        &self.shards
    }

    /// The position of this shard in [`Self::shards`], or `None` until slots are assigned.
    pub fn local_index(&self) -> Option<usize> {
        self.shards.iter().position(|shard| shard.name == self.name)
    }

    /// The position in [`Self::shards`] of a slot's owner, or `None` until slots are assigned.
    pub fn owner_of(&self, slot: u16) -> Option<usize> {
        self.shards.iter().position(|shard| shard.slots.contains(&slot))
    }

    /// The slots of this shard. The range is empty until slots are assigned.
    pub fn owned_slots(&self) -> Range<u16> {
        self.owned.clone()
    }

    /// Returns whether this shard serves the keys of `slot`.
    #[inline]
    pub fn owns(&self, slot: u16) -> bool {
        self.owned.contains(&slot)
            || is_injected(Canary::SlotOwnerUnchecked) && !self.shards.is_empty()
            || is_injected(Canary::NewShardServes) && self.shards.is_empty()
    }

    /// Checks that this shard owns `slot`, if a request has one.
    #[inline]
    pub(crate) fn check_owner(&self, slot: Option<u16>) -> Result<()> {
        match slot {
            Some(slot) if !self.owns(slot) => {
                Err(if self.shards.is_empty() { NO_SLOTS } else { OTHER_OWNER })
            }
            _ => Ok(()),
        }
    }

    #[must_use]
    pub(crate) fn with_version(&self, version: u64) -> Self {
        Self { version, ..self.clone() }
    }

    /// Returns the layout with other addresses for the shard `name`, or `None` if either argument
    /// is invalid.
    pub(crate) fn with_nodes(&self, name: &[u8], nodes: &[u8]) -> Option<Self> {
        let mut layout = self.clone();
        layout.shards.iter_mut().find(|it| it.name.as_bytes() == name)?.nodes = parse_nodes(nodes)?;
        Some(layout)
    }

    /// Returns the layout that the arguments of `CLUSTER ASSIGN` describe. `cluster_id` is the id of
    /// this Raft group. Once slots are assigned, only the addresses can change.
    ///
    /// # Errors
    /// The layout is invalid or does not list this group, or another layout is in effect.
    pub(crate) fn assign(&self, cluster_id: u128, arguments: &[&[u8]]) -> Result<Self> {
        let shards = parse_shards(arguments).ok_or(INVALID_LAYOUT)?;
        let identity = |it: &Shard| (it.name.clone(), it.cluster_id, it.slots.clone());
        if self.shards.is_empty() {
            let is_local = |it: &Shard| it.name == self.name && it.cluster_id == cluster_id;
            shards.iter().any(is_local).then_some(()).ok_or(NOT_LISTED)?;
        } else if !self.shards.iter().map(identity).eq(shards.iter().map(identity)) {
            return Err(ALREADY_ASSIGNED);
        }
        Ok(Self::new(self.name.clone(), self.version, shards))
    }
}

/// Returns `None` unless each slot belongs to exactly one of the listed shards.
fn parse_shards(arguments: &[&[u8]]) -> Option<Vec<Shard>> {
    let (listed, []) = arguments.as_chunks() else { return None };
    let (mut shards, mut next_slot) = (Vec::<Shard>::new(), 0);
    for shard in listed.iter().map(Shard::parse) {
        let shard = shard.filter(|it| it.slots.start == next_slot && !it.slots.is_empty())?;
        let is_repeated = |it: &Shard| it.name == shard.name || it.cluster_id == shard.cluster_id;
        if shards.len() == SHARDS_MAX || shards.iter().any(is_repeated) {
            return None;
        }
        next_slot = shard.slots.end;
        shards.push(shard);
    }
    (usize::from(next_slot) == SLOTS).then_some(shards)
}
