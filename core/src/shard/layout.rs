//! What one shard records about its deployment: the slot map, and its own part in moves.

use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use prost::Message;

use super::SlotSet;
use super::map::{Shard, SlotMap, format_id};
use super::moves::{Batch, BatchPhase, MovePlan};
use super::slots::{NO_SLOTS, Rejection};
use crate::base::canary::{Canary, is_injected};
use crate::base::error::{ReplyError, Result};
use crate::base::xxh3::xxh3_128;
use crate::spec::Flags;

/// The index of the shard that orders all changes to the users, settings, queue rules and indexes.
pub const CONFIGURATION_SHARD: usize = 0;

/// The version of the definitions of an empty or retired group that replaces a shard. It is lower than
/// that of any other shard, whose definitions therefore replace them.
pub const UNCONFIRMED_VERSION: u64 = 1;

const INVALID_LAYOUT: ReplyError = ReplyError::from_static(
    "ERR the layout is invalid; no slot was assigned. It needs 1 to 64 shards with different names \
     and cluster ids, whose ascending ranges cover all slots. Use `steadfast shard create`",
);
const NOT_LISTED: ReplyError = ReplyError::from_static(
    "ERR the layout does not list this shard with its name and cluster id; no slot was assigned. A \
     group that replaces a lost shard needs `steadfast shard replace`",
);
const ALREADY_ASSIGNED: ReplyError = ReplyError::from_static(
    "ERR this shard already belongs to another layout; nothing was changed. `steadfast shard \
     status` shows that layout",
);
const CANNOT_ADD: ReplyError = ReplyError::from_static(
    "ERR another shard has this name or cluster id, or there are too many shards; nothing was \
     changed. See `steadfast shard status`",
);
const NOT_CONFIGURATION_SHARD: ReplyError = ReplyError::from_static(
    "ERR only the configuration shard adds shards; nothing was changed. Use `steadfast shard add`",
);
const CANNOT_LEAVE: ReplyError = ReplyError::from_static(
    "ERR the configuration shard, and a shard that has slots or is moving some, cannot leave; \
     nothing was changed. Use `steadfast shard remove`",
);
const CANNOT_GIVE_UP: ReplyError = ReplyError::from_static(
    "ERR only the configuration shard can give up a shard, and only another one; nothing was \
     changed. Use `steadfast shard remove`",
);
const CANNOT_REPLACE: ReplyError = ReplyError::from_static(
    "ERR the layout does not name this group as the latest one of its shard; nothing was changed. Run \
     `steadfast shard replace` again",
);
const REPAIRING: ReplyError = ReplyError::from_static(
    "CLUSTERDOWN this shard was recovered, and serves once every other shard has confirmed its \
     slots; the command was not applied. See `steadfast shard status`",
);
const DETACHED: ReplyError = ReplyError::from_static(
    "CLUSTERDOWN this group was recovered, and is not attached to a deployment; the command was not \
     applied. See `steadfast shard replace`",
);
const RETIRED: ReplyError = ReplyError::from_static(
    "CLUSTERDOWN this group was replaced or given up; the command was not applied. Connect to another \
     shard, and stop this group's nodes",
);
const SLOTS_MOVING: ReplyError = ReplyError::from_static(
    "TRYAGAIN some slots of this shard are moving; the command was not applied. Retry it",
);

/// Whether a Raft group may act as the shard that its layout names.
#[derive(Clone, Copy, PartialEq, Eq, Debug, prost::Enumeration)]
pub enum ShardState {
    /// The shard serves its slots.
    Serving = 0,
    /// The shard may have forgotten a move, and waits for the layouts of all other shards.
    Repairing = 1,
    /// The group was recovered. Until an operator attaches it, it tells other shards nothing.
    Detached = 2,
    /// The group was replaced or given up, and acts like a detached one.
    Retired = 3,
}

/// The stored form of a [`Layout`].
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct LayoutRecord {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(uint64, tag = "2")]
    pub(crate) version: u64,
    #[prost(message, required, tag = "3")]
    map: SlotMap,
    /// This shard's position in the map. A later shard may have the same name.
    #[prost(uint32, optional, tag = "4")]
    position: Option<u32>,
    #[prost(enumeration = "ShardState", tag = "5")]
    state: i32,
    #[prost(message, optional, tag = "6")]
    pub(crate) plan: Option<MovePlan>,
    #[prost(message, optional, tag = "7")]
    pub(crate) outgoing: Option<Batch>,
    #[prost(message, optional, tag = "8")]
    pub(crate) incoming: Option<Batch>,
    /// For each shard, the highest number of a batch from it that has ended here. This shard's own
    /// entry is the highest number that it has used.
    #[prost(uint64, repeated, tag = "9")]
    batch_numbers: Vec<u64>,
    /// Level 1's place for the lead of the revision ([`crate::level_1::has_lead_only_for_moves`]).
    #[prost(uint64, tag = "10")]
    pub(crate) revision_lead: u64,
    /// The revision at which slots have last left this shard.
    #[prost(uint64, tag = "11")]
    pub(crate) sent_revision: u64,
    /// The value of `sent_revision` when slots have last arrived. A slot may have left and returned
    /// since an older `WATCH`.
    #[prost(uint64, tag = "12")]
    pub(crate) watch_revision_min: u64,
}

impl LayoutRecord {
    /// Records that the batches of `shard` up to this number have been used or have ended.
    pub(crate) fn raise_batch_number(&mut self, shard: usize, number: u64) {
        self.batch_numbers.resize(self.map.shards.len(), 0);
        if let Some(last) = self.batch_numbers.get_mut(shard) {
            *last = number.max(*last);
        }
    }

    /// Returns whether an incoming batch was ended by its source.
    pub(crate) fn has_ended(&self, batch: &Batch) -> bool {
        self.batch_numbers.get(batch.source as usize).is_some_and(|last| batch.number <= *last)
    }

    /// Gives the configuration shard the slots of the shard at position `lost`.
    pub(crate) fn take_slots_of(&mut self, lost: u32) {
        self.map.rewrite(|_, mut range| {
            (range.owner == lost).then(|| {
                (range.owner, range.epoch) =
                    (CONFIGURATION_SHARD as u32, range.epoch.saturating_add(1));
                range
            })
        });
    }

    /// Records that the slots of a batch belong to its target.
    pub(crate) fn transfer(&mut self, batch: &Batch) {
        self.map.raise(batch.slots(), batch.target, batch.epoch + 1);
    }
}

/// The name of a shard, and the slots of all shards once it has joined a deployment. A new shard
/// owns no slots, so that a shard which has lost all its disks cannot serve an empty keyspace.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Layout {
    record: LayoutRecord,
    /// Every command with a key looks up its slot here.
    served: SlotSet,
    frozen: Range<u16>,
    digest: u64,
}

impl From<LayoutRecord> for Layout {
    fn from(record: LayoutRecord) -> Self {
        let position = record.position.filter(|_| record.state() == ShardState::Serving);
        let mut served = position.map_or_default(|it| record.map.slots_of(it as usize));
        let outgoing = record.outgoing.filter(|it| it.phase() != BatchPhase::Aborted);
        let frozen = outgoing.filter(|_| position.is_some()).map_or(0..0, |it| it.slots());
        served.set(frozen.clone(), false);
        Self { digest: record.map.digest(), record, served, frozen }
    }
}

impl Layout {
    /// Creates the layout of the shard `name`, which has not joined a deployment.
    pub(crate) fn new(name: &str) -> Self {
        LayoutRecord { name: name.into(), ..LayoutRecord::default() }.into()
    }

    /// Returns the bytes that are stored, and sent to other shards.
    pub fn encode(&self) -> Vec<u8> {
        self.record.encode_to_vec()
    }

    /// The inverse of [`Self::encode`]. Returns `None` if the bytes are invalid.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let record = LayoutRecord::decode(bytes).ok().filter(|it| it.map.is_valid())?;
        let count = record.map.shards.len();
        let targets =
            record.plan.iter().map(|it| it.target).chain(record.outgoing.map(|it| it.target));
        let mut positions =
            targets.chain(record.incoming.map(|it| it.source)).chain(record.position);
        let is_valid =
            positions.all(|it| (it as usize) < count) && ShardState::is_valid(record.state);
        (is_valid && record.position.is_some() == (count > 0)).then(|| record.into())
    }

    /// Decodes the layout of a shard that version 0.1.0 has recovered. That version had no id for the
    /// deployment, and no detached state.
    pub(crate) fn from_version_0_1(bytes: &[u8]) -> Option<Self> {
        let mut record = LayoutRecord::decode(bytes).ok()?;
        if let Some(first) = record.map.shards.first() {
            record.map.deployment_id = first.cluster_id.clone();
        }
        if record.state() == ShardState::Repairing {
            record.set_state(ShardState::Detached);
        }
        Self::decode(&record.encode_to_vec())
    }

    pub(crate) const fn record(&self) -> &LayoutRecord {
        &self.record
    }

    /// Returns a copy with the changes that `change` makes.
    pub(crate) fn with(&self, change: impl FnOnce(&mut LayoutRecord)) -> Self {
        let mut record = self.record.clone();
        change(&mut record);
        record.into()
    }

    /// The name of this shard.
    pub fn name(&self) -> &str {
        &self.record.name
    }

    /// The version of this shard's users, settings, queue rules and indexes. It is 0 until it has
    /// those of the configuration shard, and rises with every change.
    pub const fn version(&self) -> u64 {
        self.record.version
    }

    /// All shards in the order in which they have joined, including those that were removed. The
    /// list is empty until this shard has joined a deployment.
    pub fn shards(&self) -> &[Shard] {
        &self.record.map.shards
    }

    /// The id of the deployment in hexadecimal, or `None` until this shard has joined one.
    pub fn deployment_id(&self) -> Option<&str> {
        self.record.position.map(|_| &*self.record.map.deployment_id)
    }

    /// The position of this shard in [`Self::shards`], or `None` until it has joined a deployment.
    pub fn local_index(&self) -> Option<usize> {
        self.record.position.map(|position| position as usize)
    }

    /// The positions in [`Self::shards`] of the shards that were not removed.
    pub fn members(&self) -> impl Iterator<Item = usize> {
        self.shards().iter().enumerate().filter(|(_, it)| !it.is_removed).map(|(at, _)| at)
    }

    /// The positions of the shards that this one must be linked to. A removed or detached shard has
    /// none.
    pub fn others(&self) -> impl Iterator<Item = usize> {
        let has_links = !self.is_removed() && !self.is_detached();
        self.members().filter(move |at| has_links && Some(*at) != self.local_index())
    }

    /// The position of a shard that was given up, and whose slots have no new owner yet.
    pub fn lost_owner(&self) -> Option<usize> {
        let mut owners = self.record.map.ranges().map(|(_, range)| range.owner as usize);
        owners.find(|owner| self.shards()[*owner].is_lost)
    }

    /// Returns whether this shard has left its deployment.
    pub fn is_removed(&self) -> bool {
        self.local_index().is_some_and(|at| self.shards()[at].is_removed)
    }

    /// The position in [`Self::shards`] of a slot's last known owner. Returns `None` until this shard
    /// has joined a deployment.
    pub fn owner_of(&self, slot: u16) -> Option<usize> {
        self.record.map.find(slot).map(|(_, range)| range.owner as usize)
    }

    /// Returns how often a slot is known to have moved, and the end of the range from `slot` on that
    /// has the same owner and the same count.
    pub fn epoch_of(&self, slot: u16) -> (u64, u16) {
        self.record.map.find(slot).map_or((0, slot), |(slots, range)| (range.epoch, slots.end))
    }

    /// The last known slots of the shard at this position of [`Self::shards`].
    pub fn slots_of(&self, shard: usize) -> SlotSet {
        self.record.map.slots_of(shard)
    }

    /// The slots of this shard, including those that it does not serve at the moment.
    pub fn owned_slots(&self) -> SlotSet {
        self.local_index().map_or_default(|at| self.slots_of(at))
    }

    /// The slots whose keys are in this shard's keyspace, and may be used.
    pub const fn served_slots(&self) -> &SlotSet {
        &self.served
    }

    /// Returns whether this shard serves the keys of `slot`.
    #[inline]
    pub fn serves(&self, slot: u16) -> bool {
        self.served.contains(slot)
            || is_injected(Canary::SlotOwnerUnchecked) && !self.shards().is_empty()
            || is_injected(Canary::NewShardServes) && self.shards().is_empty()
    }

    /// The slots that this shard has stopped serving, and that it does not know another shard to
    /// serve yet. The range is usually empty.
    #[inline]
    pub fn frozen_slots(&self) -> Range<u16> {
        self.frozen.clone()
    }

    /// The number of the batch that has the [`Self::frozen_slots`], if there are any.
    #[inline]
    pub fn frozen_batch(&self) -> Option<u64> {
        self.outgoing().filter(|_| !self.frozen.is_empty()).map(|batch| batch.number)
    }

    /// Whether this group may act as its shard.
    pub fn state(&self) -> ShardState {
        self.record.state()
    }

    /// Returns whether this group serves its slots. A recovered, replaced or lost one does not.
    pub const fn is_serving(&self) -> bool {
        self.record.state == ShardState::Serving as i32
    }

    /// Returns whether this group must not affect any other shard.
    pub fn is_detached(&self) -> bool {
        matches!(self.state(), ShardState::Detached | ShardState::Retired)
    }

    /// The last move that this shard was asked to make.
    pub const fn plan(&self) -> Option<&MovePlan> {
        self.record.plan.as_ref()
    }

    /// The slots of the last move that still belong to this shard.
    pub fn remaining_slots(&self) -> SlotSet {
        let planned = self.plan().and_then(|plan| SlotSet::parse(&plan.slots));
        planned.unwrap_or_default().intersection(&self.owned_slots())
    }

    /// The batch that this shard is sending.
    pub const fn outgoing(&self) -> Option<Batch> {
        self.record.outgoing
    }

    /// The batch that this shard is receiving.
    pub const fn incoming(&self) -> Option<Batch> {
        self.record.incoming
    }

    /// Returns whether the target of a batch is known to have activated it.
    pub fn has_arrived(&self, batch: &Batch) -> bool {
        self.epoch_of(batch.slots().start).0 > batch.epoch
    }

    /// The highest number that `shard` is known to have given to a batch.
    pub fn last_batch_of(&self, shard: usize) -> u64 {
        let incoming = self.incoming().filter(|it| it.source as usize == shard);
        let ended = self.record.batch_numbers.get(shard).copied();
        ended.max(incoming.map(|it| it.number)).unwrap_or(0)
    }

    /// A hash of the shards, the versions of their addresses, and the owner of each slot.
    pub const fn map_digest(&self) -> u64 {
        self.digest
    }

    /// Checks that this shard serves `slot`, if a request has one.
    ///
    /// # Errors
    /// It does not. For [`Rejection::NotServed`], a gateway replies with `MOVED`.
    #[inline]
    pub fn check_slot(&self, slot: Option<u16>) -> Result<(), Rejection> {
        match slot {
            Some(slot) if !self.serves(slot) => Err(self.refusal(slot)),
            _ => Ok(()),
        }
    }

    #[cold]
    fn refusal(&self, slot: u16) -> Rejection {
        match (self.record.position, self.check_serving()) {
            (None, _) => NO_SLOTS.into(),
            (Some(_), Err(error)) => error.into(),
            (Some(_), Ok(())) => Rejection::NotServed(slot),
        }
    }

    /// Checks that a command with these flags would not miss keys that may stay in this shard.
    ///
    /// # Errors
    /// The command needs all slots of the shard, and some are not served.
    #[inline]
    pub fn check_all_slots(&self, flags: Flags) -> Result<()> {
        match (self.is_serving(), self.frozen.is_empty()) {
            _ if !flags.intersects(Flags::ALL_SLOTS | Flags::ALL_SHARDS) => Ok(()),
            (false, _) => self.check_serving(),
            (_, false) if !is_injected(Canary::FlushDuringMove) => Err(SLOTS_MOVING),
            _ => Ok(()),
        }
    }

    /// Returns the layout with other addresses for this shard, or `None` if they are invalid or the
    /// shard is not part of a deployment.
    pub(crate) fn with_nodes(&self, nodes: &str) -> Option<Self> {
        let at = self.local_index().filter(|_| !self.is_detached() && !self.is_removed())?;
        let layout = self.with(|record| {
            let shard = &mut record.map.shards[at];
            (shard.nodes, shard.nodes_version) =
                (nodes.into(), shard.nodes_version.saturating_add(1));
        });
        Some(layout).filter(|it| it.record.map.is_valid())
    }

    /// Returns the position in [`Self::shards`] of the shard `name`, unless it was removed.
    pub fn position_of(&self, name: &[u8]) -> Option<usize> {
        self.members().find(|at| self.shards()[*at].name.as_bytes() == name)
    }

    /// Returns the layout that the arguments of `CLUSTER ASSIGN` describe. `cluster_id` is the id of
    /// this Raft group. Once slots are assigned, the command changes nothing.
    ///
    /// # Errors
    /// The layout is invalid or does not list this group, or another layout is in effect.
    pub(crate) fn assign(&self, cluster_id: u128, arguments: &[&[u8]]) -> Result<Self> {
        let map = SlotMap::parse(arguments).ok_or(INVALID_LAYOUT)?;
        if self.shards().is_empty() {
            return self.join(cluster_id, map);
        }
        let has_same_shards = self.members().count() == map.shards.len()
            && self.members().zip(&map.shards).all(|(at, it)| self.shards()[at].is_same(it));
        if !has_same_shards || self.record.map.contradicts(&map) {
            return Err(ALREADY_ASSIGNED);
        }
        Ok(self.clone())
    }

    fn join(&self, cluster_id: u128, map: SlotMap) -> Result<Self> {
        let is_local =
            |it: &Shard| it.name == self.name() && it.cluster_id == format_id(cluster_id);
        let position = map.shards.iter().position(is_local).ok_or(NOT_LISTED)?;
        Ok(self.with(|record| (record.map, record.position) = (map, Some(position as u32))))
    }

    /// Returns the layout with another shard, which has no slots.
    ///
    /// # Errors
    /// This is not the configuration shard, or the shard cannot be added.
    pub(crate) fn add(&self, shard: Shard) -> Result<Self> {
        if self.local_index() != Some(CONFIGURATION_SHARD) {
            return Err(NOT_CONFIGURATION_SHARD);
        }
        self.check_serving()?;
        let layout = self.with(|record| {
            if !self.members().any(|at| self.shards()[at].is_same(&shard)) {
                record.map.shards.push(shard);
            }
        });
        Some(layout).filter(|it| it.record.map.is_valid()).ok_or(CANNOT_ADD)
    }

    /// Returns the layout in which this shard has left the deployment. It then accepts no batch.
    /// `revision` is one that none of its fencing tokens has exceeded.
    ///
    /// # Errors
    /// The shard is still needed.
    pub(crate) fn leave(&self, revision: u64) -> Result<Self> {
        self.check_serving()?;
        let is_idle =
            self.served.is_empty() && self.outgoing().is_none() && self.incoming().is_none();
        let at = self.local_index().filter(|at| *at != CONFIGURATION_SHARD && is_idle);
        Ok(self.without(at.ok_or(CANNOT_LEAVE)?, |shard| shard.last_revision = revision))
    }

    /// Returns the layout without the shard `name`, which no longer exists. This shard then takes its
    /// slots, without their keys.
    ///
    /// # Errors
    /// This is not the configuration shard, or there is no such other shard.
    pub(crate) fn give_up(&self, name: &[u8]) -> Result<Self> {
        let is_allowed =
            self.local_index() == Some(CONFIGURATION_SHARD) && self.state() != ShardState::Retired;
        let at = self.position_of(name).filter(|at| *at != CONFIGURATION_SHARD && is_allowed);
        Ok(self.without(at.ok_or(CANNOT_GIVE_UP)?, |shard| shard.is_lost = true))
    }

    fn without(&self, shard: usize, change: impl FnOnce(&mut Shard)) -> Self {
        self.with(|record| {
            let shard = &mut record.map.shards[shard];
            (shard.is_removed, shard.nodes) = (true, String::new());
            change(shard);
        })
    }

    /// Checks that this group may serve its slots.
    ///
    /// # Errors
    /// It was recovered, replaced or given up.
    pub fn check_serving(&self) -> Result<()> {
        match self.state() {
            ShardState::Serving => Ok(()),
            ShardState::Repairing => Err(REPAIRING),
            ShardState::Detached => Err(DETACHED),
            ShardState::Retired => Err(RETIRED),
        }
    }

    /// Returns whether the group that has the layout `other` is not its shard any more, or not yet.
    fn excludes(&self, other: &Self) -> bool {
        let entries =
            other.local_index().and_then(|at| Some((self.shards().get(at)?, &other.shards()[at])));
        other.is_detached()
            || entries
                .is_some_and(|(ours, theirs)| ours.is_lost || ours.generation > theirs.generation)
    }

    /// Returns the layout with what only `other` knows about shards and slots. A new shard joins the
    /// deployment of `other`. `cluster_id` is the id of this Raft group. Nothing is taken from a group
    /// that is detached, or that this layout knows to be replaced or given up.
    ///
    /// This never gives a shard a slot to serve. If `other` knows of a move of this shard that this
    /// layout lacks, the shard has lost a part of its log, and needs a repair.
    ///
    /// # Errors
    /// `other` belongs to another deployment, or gives slots to a new shard.
    pub fn merge(&self, cluster_id: u128, other: &Self) -> Result<Self> {
        let (theirs, mut record) = (&other.record.map, self.record.clone());
        let Some(local) = record.position else {
            let layout = self.join(cluster_id, theirs.clone())?;
            return Some(layout).filter(Self::is_new_member).ok_or(NOT_LISTED);
        };
        if self.deployment_id() != other.deployment_id() {
            return Err(ALREADY_ASSIGNED);
        }
        if self.excludes(other) {
            return Ok(self.clone());
        }
        record.map.merge_shards(theirs).ok_or(ALREADY_ASSIGNED)?;
        let mut needs_repair = !self.is_serving();
        // The target may report a batch before this shard has logged its end.
        let committed = self.outgoing().is_some_and(|it| it.phase() == BatchPhase::Committed);
        record.map.merge_owners(theirs, |slot, owners| {
            let is_accepted = !(committed && self.frozen.contains(&slot));
            needs_repair |= is_accepted && owners.contains(&local);
            is_accepted
        });
        let [old, new] = [&self.record, &record].map(|it| &it.map.shards[local as usize]);
        record.set_state(match self.state() {
            state @ (ShardState::Detached | ShardState::Retired) => state,
            _ if (new.is_lost || new.generation > old.generation)
                && !is_injected(Canary::ReplacedGroupServes) =>
            {
                ShardState::Retired
            }
            _ if needs_repair => ShardState::Repairing,
            state => state,
        });
        if needs_repair {
            record.raise_batch_number(local as usize, other.last_batch_of(local as usize));
        }
        record.map.is_valid().then(|| record.into()).ok_or(ALREADY_ASSIGNED)
    }

    /// Returns whether this shard has only just been added, so that it needs no repair.
    fn is_new_member(&self) -> bool {
        let is_first = self.local_index().is_some_and(|at| self.shards()[at].generation == 0);
        is_first && self.served.is_empty()
    }

    /// Combines what `layouts` know about shards and slots, for [`Self::with_groups`].
    ///
    /// Returns `None` if there are no layouts, or if their lists of shards contradict each other.
    pub fn combine(layouts: &[&Self]) -> Option<Self> {
        let mut record = layouts.first()?.record.clone();
        for other in layouts {
            record.map.merge_shards(&other.record.map)?;
            record.map.merge_owners(&other.record.map, |_, _| true);
        }
        record.map.is_valid().then(|| record.into())
    }

    /// Returns the argument of `CLUSTER REPLACE` that makes `groups` the shards of their names. Their
    /// generation is at least `now_ms`, and so above those that no layout at hand has heard of.
    ///
    /// Returns `None` if there is no shard of such a name, or if a group is another shard too.
    pub fn with_groups(&self, groups: &[Shard], now_ms: u64) -> Option<Self> {
        let mut record = self.record.clone();
        for group in groups {
            let entry = &mut record.map.shards[self.position_of(group.name.as_bytes())?];
            *entry = Shard { generation: now_ms.max(entry.generation + 1), ..group.clone() };
        }
        record.map.is_valid().then(|| record.into())
    }

    /// Returns this layout with a deployment id of its own. The same groups get the same id, so that a
    /// failed command can be repeated.
    #[must_use]
    pub fn in_new_deployment(&self) -> Self {
        let ids: String = self.members().map(|at| &*self.shards()[at].cluster_id).collect();
        self.with(|record| record.map.deployment_id = format_id(xxh3_128(ids.as_bytes())))
    }

    /// Returns the layout in which this Raft group, whose id is `cluster_id`, is the shard that
    /// `replaced` says. It serves after a repair.
    ///
    /// # Errors
    /// `replaced` does not list this group, or this layout knows of a later group.
    pub(crate) fn attach(&self, cluster_id: u128, replaced: &Self) -> Result<Self> {
        let theirs = &replaced.record.map;
        let mut record = match self.record.position {
            Some(_) => self.record.clone(),
            None => LayoutRecord {
                version: UNCONFIRMED_VERSION,
                ..self.join(cluster_id, theirs.clone())?.record
            },
        };
        record.map.merge_shards(theirs).ok_or(CANNOT_REPLACE)?;
        record.map.merge_owners(theirs, |_, _| true);
        let local = record.position.ok_or(CANNOT_REPLACE)? as usize;
        let entry = &record.map.shards[local];
        if entry.cluster_id != format_id(cluster_id) || entry.is_removed || !record.map.is_valid() {
            return Err(CANNOT_REPLACE);
        }
        // A group that was replaced may have changed its old definitions meanwhile.
        if self.state() == ShardState::Retired && !self.shards()[local].is_same(entry) {
            record.version = UNCONFIRMED_VERSION;
        }
        record.map.deployment_id.clone_from(&theirs.deployment_id);
        if self.is_detached() || record.map != self.record.map {
            record.set_state(ShardState::Repairing);
        }
        Ok(record.into())
    }
}
