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
use crate::spec::Flags;

/// The index of the shard that orders all changes to the users, settings, queue rules and indexes.
pub const CONFIGURATION_SHARD: usize = 0;

/// The version of the definitions of a recovered shard that may have forgotten other shards. It is
/// lower than theirs, so their definitions replace its own.
pub const UNCONFIRMED_VERSION: u64 = 1;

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
    "ERR only a recovered configuration shard that waits for this other shard can give it up; \
     nothing was changed. Use `steadfast shard remove`",
);
const REPAIRING: ReplyError = ReplyError::from_static(
    "CLUSTERDOWN this shard was recovered, and serves once every other shard has confirmed its \
     slots; the command was not applied. See `steadfast shard status`",
);
const MAY_LACK_SHARDS: ReplyError = ReplyError::from_static(
    "CLUSTERDOWN this shard was recovered, and may have forgotten other shards; the command was not \
     applied. Repeat `steadfast shard add` if there are any, and otherwise `steadfast shard create`",
);
const SLOTS_MOVING: ReplyError = ReplyError::from_static(
    "TRYAGAIN some slots of this shard are moving; the command was not applied. Retry it",
);

/// Whether a shard can rely on its layout, and otherwise who must confirm it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, prost::Enumeration)]
pub(crate) enum Confirmation {
    /// The shard serves its slots.
    Confirmed = 0,
    /// The shard may have forgotten a move, and waits for the layouts of all other shards.
    AwaitsShards = 1,
    /// The shard may also have forgotten all other shards, and waits for an operator to list them.
    AwaitsOperator = 2,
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
    #[prost(enumeration = "Confirmation", tag = "5")]
    confirmation: i32,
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
    /// By how much the revision may exceed the one that log time gives, because keys have arrived
    /// from a shard whose log time is ahead.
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
    /// Changes the confirmation to `to` if it is `from`.
    fn change_confirmation(&mut self, from: Confirmation, to: Confirmation) {
        if self.confirmation() == from {
            self.set_confirmation(to);
        }
    }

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

    /// Gives the configuration shard the slots of the shards that were declared lost.
    pub(crate) fn take_lost_slots(&mut self) {
        let is_lost: Vec<bool> = self.map.shards.iter().map(|shard| shard.is_removed).collect();
        if let Some(owner) = self.position.filter(|at| *at as usize == CONFIGURATION_SHARD) {
            self.map.rewrite(|_, mut range| {
                is_lost[range.owner as usize].then(|| {
                    (range.owner, range.epoch) = (owner, range.epoch.saturating_add(1));
                    range
                })
            });
        }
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
        let position = record.position.filter(|_| record.confirmation() == Confirmation::Confirmed);
        let mut served = position.map(|it| record.map.slots_of(it as usize)).unwrap_or_default();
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
        let is_valid = positions.all(|it| (it as usize) < count)
            && Confirmation::is_valid(record.confirmation);
        (is_valid && record.position.is_some() == (count > 0)).then(|| record.into())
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

    /// The cluster id with which the configuration shard has created the deployment, or `None` until
    /// this shard has joined one.
    pub fn deployment_id(&self) -> Option<&str> {
        self.shards().get(CONFIGURATION_SHARD).map(|shard| &*shard.cluster_id)
    }

    /// The position of this shard in [`Self::shards`], or `None` until it has joined a deployment.
    pub fn local_index(&self) -> Option<usize> {
        self.record.position.map(|position| position as usize)
    }

    /// The positions in [`Self::shards`] of the shards that were not removed.
    pub fn members(&self) -> impl Iterator<Item = usize> {
        self.shards().iter().enumerate().filter(|(_, it)| !it.is_removed).map(|(at, _)| at)
    }

    /// The positions of the shards that this one must be linked to. A removed shard has none.
    pub fn others(&self) -> impl Iterator<Item = usize> {
        self.members().filter(|at| Some(*at) != self.local_index() && !self.is_removed())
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
        self.local_index().map(|at| self.slots_of(at)).unwrap_or_default()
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

    /// Returns whether this shard may have forgotten a move. It then serves no slot until every other
    /// shard has sent its layout.
    pub const fn needs_repair(&self) -> bool {
        self.record.confirmation != Confirmation::Confirmed as i32
    }

    /// Returns whether this shard was recovered to a state in which it was the only one. No other
    /// shard can then confirm its slots, so the repair waits until an operator lists the shards.
    pub const fn may_lack_shards(&self) -> bool {
        self.record.confirmation == Confirmation::AwaitsOperator as i32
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

    /// The highest number that `shard` is known to have given to a batch.
    pub fn last_batch_of(&self, shard: usize) -> u64 {
        let incoming = self.incoming().filter(|it| it.source as usize == shard);
        let ended = self.record.batch_numbers.get(shard).copied();
        ended.max(incoming.map(|it| it.number)).unwrap_or(0)
    }

    /// A hash of the list of shards and of the owner of each slot.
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
        match (self.record.position, self.check_not_repairing()) {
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
        match (self.needs_repair(), self.frozen.is_empty()) {
            _ if !flags.intersects(Flags::ALL_SLOTS | Flags::ALL_SHARDS) => Ok(()),
            (true, _) => self.check_not_repairing(),
            (_, false) if !is_injected(Canary::FlushDuringMove) => Err(SLOTS_MOVING),
            _ => Ok(()),
        }
    }

    /// Returns the layout with other addresses for the shard `name`, or `None` if either argument
    /// is invalid.
    pub(crate) fn with_nodes(&self, name: &[u8], nodes: &[u8]) -> Option<Self> {
        let at = self.position_of(name)?;
        let shard = Shard::parse(name, self.shards()[at].cluster_id.as_bytes(), nodes)?;
        Some(self.with(|record| record.map.shards[at] = shard))
    }

    /// Returns the position in [`Self::shards`] of the shard `name`, unless it was removed.
    pub fn position_of(&self, name: &[u8]) -> Option<usize> {
        self.members().find(|at| self.shards()[*at].name.as_bytes() == name)
    }

    /// Returns the layout that the arguments of `CLUSTER ASSIGN` describe. `cluster_id` is the id of
    /// this Raft group. Once slots are assigned, only the addresses can change.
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
        if !has_same_shards || self.record.map.is_initial() && self.digest != map.digest() {
            return Err(ALREADY_ASSIGNED);
        }
        Ok(self.with(|record| {
            self.members().zip(map.shards).for_each(|(at, shard)| record.map.shards[at] = shard);
            record.change_confirmation(Confirmation::AwaitsOperator, Confirmation::AwaitsShards);
        }))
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
        self.check_not_repairing()?;
        let layout = self.with(|record| {
            match self.members().find(|at| self.shards()[*at].is_same(&shard)) {
                Some(at) => record.map.shards[at] = shard,
                None => record.map.shards.push(shard),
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
        self.check_not_repairing()?;
        let is_idle =
            self.served.is_empty() && self.outgoing().is_none() && self.incoming().is_none();
        let at = self.local_index().filter(|at| *at != CONFIGURATION_SHARD && is_idle);
        Ok(self.without(at.ok_or(CANNOT_LEAVE)?, revision))
    }

    /// Returns the layout without the shard `name`, which no longer exists. The repair then gives its
    /// slots to this shard, without their keys.
    ///
    /// # Errors
    /// This is not the configuration shard, it needs no repair, or there is no such other shard.
    pub(crate) fn give_up(&self, name: &[u8]) -> Result<Self> {
        let is_allowed = self.needs_repair() && self.local_index() == Some(CONFIGURATION_SHARD);
        let at = self.position_of(name).filter(|at| *at != CONFIGURATION_SHARD && is_allowed);
        Ok(self.without(at.ok_or(CANNOT_GIVE_UP)?, 0))
    }

    fn without(&self, shard: usize, revision: u64) -> Self {
        self.with(|record| {
            let shard = &mut record.map.shards[shard];
            (shard.is_removed, shard.nodes, shard.last_revision) = (true, String::new(), revision);
        })
    }

    /// Checks that this shard does not wait for a confirmation of its slots.
    ///
    /// # Errors
    /// It was recovered, and does.
    pub fn check_not_repairing(&self) -> Result<()> {
        match self.record.confirmation() {
            Confirmation::Confirmed => Ok(()),
            Confirmation::AwaitsShards => Err(REPAIRING),
            Confirmation::AwaitsOperator => Err(MAY_LACK_SHARDS),
        }
    }

    /// Returns the layout with what only `other` knows about shards and slots. A new shard joins the
    /// deployment of `other`. `cluster_id` is the id of this Raft group.
    ///
    /// This never changes which slots are served. If `other` knows of a move of this shard that this
    /// layout lacks, the shard has lost a part of its log, and needs a repair.
    ///
    /// # Errors
    /// `other` belongs to another deployment, or gives slots to a new shard.
    pub fn merge(&self, cluster_id: u128, other: &Self) -> Result<Self> {
        let (theirs, mut record) = (&other.record.map, self.record.clone());
        let Some(local) = record.position else {
            let layout = self.join(cluster_id, theirs.clone())?;
            return Some(layout).filter(|it| it.served.is_empty()).ok_or(NOT_LISTED);
        };
        record.map.merge_shards(theirs).ok_or(ALREADY_ASSIGNED)?;
        if record.map.shards.len() != self.shards().len() {
            record.change_confirmation(Confirmation::AwaitsOperator, Confirmation::AwaitsShards);
        }
        let mut needs_repair = self.needs_repair();
        // The target may report a batch before this shard has logged its end.
        let committed = self.outgoing().is_some_and(|it| it.phase() == BatchPhase::Committed);
        record.map.rewrite(|slot, old| {
            let (_, new) = theirs.find(slot)?;
            let is_newer = new.epoch > old.epoch && !(committed && self.frozen.contains(&slot));
            needs_repair |= is_newer && (old.owner == local || new.owner == local);
            is_newer.then_some(new)
        });
        // A batch may have been on its way to a shard that was given up. Only a repair takes its slots.
        let is_lost = |shard: &Shard| shard.is_removed && shard.last_revision == 0;
        needs_repair |= local as usize == CONFIGURATION_SHARD
            && record.map.ranges().any(|(_, it)| is_lost(&record.map.shards[it.owner as usize]));
        if needs_repair {
            record.change_confirmation(Confirmation::Confirmed, Confirmation::AwaitsShards);
            record.raise_batch_number(local as usize, other.last_batch_of(local as usize));
        }
        record.map.is_valid().then(|| record.into()).ok_or(ALREADY_ASSIGNED)
    }
}
