//! Decides which keys are evicted when memory is full.
//!
//! The leader chooses victims from its local usage data (`state/local/lru.rs`) and writes them to
//! the log. Every replica then removes the same keys, skipping any that were modified or became
//! protected in the meantime. `keyspace/classes.rs` sorts the keys into classes, and `protection.rs`
//! decides which of those may be evicted. Of the keys without a TTL, only one group at a time loses
//! keys (`survey.rs`, `groups.rs`).
//!
//! The leader evicts until the data is within its limit, and until the *room* is free that gateways
//! and backfills have asked for.

mod evictable;
mod groups;
mod level_1;
mod patterns;
pub(crate) mod prefix_usage;
mod protection;
mod report;
mod search;
mod survey;
mod victims;

pub(crate) use patterns::KeyPatterns;
pub(super) use protection::class_rules;
pub(crate) use report::EvictedNames;
pub(crate) use search::{Chooser, Wanted};
pub(crate) use survey::Surveys;
pub(crate) use victims::find_victims;

use alloc::string::String;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use protection::{Pool, Protection, ProtectionLimits};

use super::load::{KeyId, RecordedWrite};
use super::local::key_activity::KeyEvent;
use super::notify::{EventClass, notify};
use super::settings::InvalidSettingValue;
use super::tables::indexes::room_for_backfills;
use super::tables::load::is_excess_retained;
use super::{Replicated, State};
use crate::base::budget::NAME_COPIES;
use crate::base::canary::{Canary, is_injected};
use crate::base::coverage::{self, Mark};
use crate::keyspace::changed_keys::INDEXED_DB;
use crate::keyspace::classes::EvictionClass;
use crate::keyspace::{Database, Location, locks};
use crate::types::value::KEY_OVERHEAD_BYTES;

/// When the policy allows eviction, writes are still accepted while eviction catches up. The data
/// may exceed the limit by `limit / SLACK_DIVISOR`, clamped to `SLACK_BYTES`.
const SLACK_DIVISOR: u64 = 16;
const SLACK_BYTES: RangeInclusive<u64> = 8 << 20..=64 << 20;

/// The leader frees `1 / MARGIN_DIVISOR` of the headroom in addition to any room, for the small
/// writes that arrive meanwhile.
const MARGIN_DIVISOR: u64 = 12;

/// `maxmemory-policy`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct EvictionPolicy {
    candidates: Candidates,
    pub(crate) order: EvictionOrder,
}

/// The keys that a policy may evict.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Candidates {
    NoKeys,
    All,
    /// Keys with a TTL.
    Volatile,
}

/// The order in which keys are evicted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EvictionOrder {
    LeastRecentlyUsed,
    LeastFrequentlyUsed,
    Random,
    SoonestDeadline,
}

const fn policy(candidates: Candidates, order: EvictionOrder) -> EvictionPolicy {
    EvictionPolicy { candidates, order }
}

/// All policies, in Redis's order. The setting stores an index into this table.
const POLICIES: [(&str, EvictionPolicy); 8] = [
    ("volatile-lru", policy(Candidates::Volatile, EvictionOrder::LeastRecentlyUsed)),
    ("volatile-lfu", policy(Candidates::Volatile, EvictionOrder::LeastFrequentlyUsed)),
    ("volatile-random", policy(Candidates::Volatile, EvictionOrder::Random)),
    ("volatile-ttl", policy(Candidates::Volatile, EvictionOrder::SoonestDeadline)),
    ("allkeys-lru", policy(Candidates::All, EvictionOrder::LeastRecentlyUsed)),
    ("allkeys-lfu", policy(Candidates::All, EvictionOrder::LeastFrequentlyUsed)),
    ("allkeys-random", policy(Candidates::All, EvictionOrder::Random)),
    ("noeviction", policy(Candidates::NoKeys, EvictionOrder::Random)),
];

impl EvictionPolicy {
    /// The index of `noeviction`.
    pub(crate) const DEFAULT: u64 = 7;

    pub(crate) fn from_index(number: u64) -> Self {
        let found = usize::try_from(number).ok().and_then(|number| POLICIES.get(number));
        found.map_or(policy(Candidates::NoKeys, EvictionOrder::Random), |(_, policy)| *policy)
    }

    /// Returns the index of the policy with this case-insensitive name.
    pub(crate) fn parse(name: &[u8]) -> Result<u64, InvalidSettingValue> {
        let found = POLICIES
            .iter()
            .position(|(candidate, _)| candidate.as_bytes().eq_ignore_ascii_case(name));
        let names = || POLICIES.iter().map(|(name, _)| *name).collect();
        found.map(|number| number as u64).ok_or_else(|| InvalidSettingValue::NotOneOf(names()))
    }

    pub(crate) fn name(number: u64) -> String {
        let found = usize::try_from(number).ok().and_then(|number| POLICIES.get(number));
        found.map_or_else(String::new, |(name, _)| String::from(*name))
    }

    /// Returns whether the policy evicts only keys with a TTL.
    pub(crate) fn is_volatile(self) -> bool {
        self.candidates == Candidates::Volatile
    }

    /// Returns whether the policy evicts any keys.
    pub(crate) fn evicts(self) -> bool {
        self.candidates != Candidates::NoKeys
    }
}

/// A key that the leader has chosen for eviction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Victim {
    /// The database number.
    pub db: u16,
    /// The key.
    pub key: Vec<u8>,
    /// The revision of the key's last change. The key is not evicted if it has changed since.
    pub revision: u64,
    /// The estimated bytes that the eviction frees.
    pub bytes: u64,
}

impl Victim {
    /// Calls [`confirm_victim`].
    pub(crate) fn confirm(&self, state: &Replicated) -> Option<Location> {
        confirm_victim(state, self.db.into(), &self.key, self.revision)
    }
}

impl Replicated {
    /// Returns the limit on the bytes of all keys and values, or `None` if there is no limit.
    pub fn memory_limit(&self) -> Option<u64> {
        let maxmemory = Some(self.settings().maxmemory()).filter(|limit| *limit > 0);
        maxmemory.into_iter().chain(self.capacity_for_keys()).min()
    }

    /// Returns the lower of `maxmemory` and the capacity of the smallest node, in bytes. Unlike
    /// [`Self::memory_limit`], it does not depend on what is stored.
    pub fn configured_limit(&self) -> Option<u64> {
        let maxmemory = Some(self.settings().maxmemory()).filter(|limit| *limit > 0);
        maxmemory.into_iter().chain(self.gateways.min_capacity()).min()
    }

    fn capacity_for_keys(&self) -> Option<u64> {
        self.gateways.min_capacity().map(|capacity| {
            capacity.saturating_sub(self.metadata_bytes() + self.keyspace.table_bytes())
        })
    }

    /// Returns whether freeing slot tables makes room for keys. They do not count towards `maxmemory`.
    fn counts_slot_tables(&self) -> bool {
        self.memory_limit() == self.capacity_for_keys()
    }

    /// Returns whether commands that may need more memory are being rejected, because the keys that
    /// cannot be evicted exceed the limit.
    pub fn is_full(&self) -> bool {
        let Some(limit) = self.memory_limit() else { return false };
        // A limit that is too small for a single key counts as exceeded even when there are no
        // keys. Applications use `maxmemory 1` to test their OOM handling.
        let excess = self.used_bytes().saturating_sub(limit);
        let ordinary = self.keyspace.usage_by_stratum()[EvictionClass::Ordinary as usize].bytes;
        self.configured_limit() < Some(KEY_OVERHEAD_BYTES)
            || excess > 0
                && (!self.evicts() || excess > ordinary && excess > self.candidate_bytes())
    }

    /// Returns false if eviction would remove all other keys for a value of `bytes`, and then still
    /// not reach the limit.
    pub(crate) fn can_hold(&self, bytes: u64) -> bool {
        let needed = || (self.used_bytes() + bytes).saturating_sub(self.candidate_bytes());
        !self.evicts() || self.memory_limit().is_none_or(|limit| needed() <= limit)
    }

    /// Returns whether eviction has fallen so far behind that the data has used up its slack above the
    /// capacity.
    pub(crate) fn exceeds_slack(&self) -> bool {
        self.capacity_for_keys().is_some_and(|it| self.used_bytes() > it + self.slack(it))
    }

    /// Returns whether data is limited by the capacity of the smallest node rather than by
    /// `maxmemory`.
    pub fn is_limited_by_capacity(&self) -> bool {
        let maxmemory = self.settings().maxmemory();
        self.gateways.min_capacity().is_some_and(|capacity| {
            maxmemory == 0 || capacity.saturating_sub(self.keyspace.table_bytes()) < maxmemory
        })
    }

    pub(crate) fn slack(&self, limit: u64) -> u64 {
        let slack = (limit / SLACK_DIVISOR).clamp(*SLACK_BYTES.start(), *SLACK_BYTES.end());
        if self.settings().policy().evicts() { slack } else { 0 }
    }

    /// Estimates the bytes that eviction can free. Unless the result is 0, some key can be evicted.
    pub fn candidate_bytes(&self) -> u64 {
        if !self.evicts() {
            return 0;
        }
        let bytes = ProtectionLimits::of(self).evictable_bytes(self.keyspace.locks());
        // Indexes and slot tables are not counted by class, so they are assumed to shrink with the keys.
        let scaled = u128::from(bytes) * u128::from(self.charged_bytes());
        (scaled / u128::from(self.keyspace.used_bytes().max(1))) as u64
    }

    /// Returns how far the data may exceed [`Self::memory_limit`], in bytes, while eviction catches
    /// up.
    pub fn memory_slack(&self) -> u64 {
        self.memory_limit().map_or(0, |limit| self.slack(limit))
    }

    /// Returns the bytes that the leader frees in addition to the room that was asked for.
    pub fn room_margin(&self) -> u64 {
        self.headroom() / MARGIN_DIVISOR
    }

    /// Returns the bytes that the leader must evict for the room that gateways and backfills have
    /// asked for, including [`Self::room_margin`].
    pub fn room_shortfall(&self) -> u64 {
        match self.gateways.room_bytes(None) + room_for_backfills(self) {
            0 => 0,
            room => (room + self.room_margin()).saturating_sub(self.free_bytes()),
        }
    }

    /// Returns whether the data exceeds its limit and the policy allows eviction.
    pub fn exceeds_limit(&self) -> bool {
        self.evicts() && self.memory_limit().is_some_and(|limit| self.used_bytes() > limit)
    }

    /// Returns whether the leader evicts nothing for the limit, because the data has not grown
    /// since a load and is within the slack (see [`super::load::LoadRoom::Retain`]).
    pub fn retains_excess(&self) -> bool {
        is_excess_retained(self)
            && !self.has_unfinished_index()
            && Some(self.used_bytes().saturating_sub(self.memory_slack())) <= self.memory_limit()
    }

    /// Returns whether writes are being rejected solely because all eviction candidates are
    /// protected.
    pub fn is_full_of_protected_keys(&self) -> bool {
        let is_volatile = self.settings().policy().is_volatile();
        let has_ttl = |database: &Database| database.deadlines().count() > 0;
        self.is_full()
            && self.exceeds_limit()
            && (!is_volatile || self.keyspace.databases().iter().any(has_ttl))
    }

    /// Estimated bytes of all lock-like keys: strings with a TTL that were created with `NX`.
    pub fn lock_like_bytes(&self) -> u64 {
        self.keyspace.locks().bytes()
    }

    /// Estimated bytes of the keys without a TTL that count toward their quarter of the limit.
    pub fn persistent_bytes(&self) -> u64 {
        ProtectionLimits::of(self).bytes_of(Pool::Persistent)
    }

    /// Returns how many bytes of lock-like keys are protected from eviction. Returns `None` if
    /// there is no memory limit, the policy does not allow eviction, or `evict-protect` does not
    /// cover locks.
    pub fn lock_like_protection_limit(&self) -> Option<u64> {
        let is_relevant = self.evicts() && self.settings().protects_locks_and_queues();
        self.memory_limit()
            .filter(|_| is_relevant)
            .map(|_| locks::share_of(ProtectionLimits::of(self).limit))
    }

    /// Returns whether the policy evicts keys when memory is full.
    pub fn evicts(&self) -> bool {
        self.settings().policy().evicts()
    }

    /// Returns the maximum number of bytes that may be evicted for work of unknown size.
    /// Such eviction never takes the data below half of the capacity. Otherwise a request
    /// that turns out to be too large could empty the cache.
    pub(crate) fn evictable_bytes(&self) -> u64 {
        self.evictable_for(0)
    }

    /// Returns what [`Self::stored_bytes`] would be if all keys that can be evicted were gone.
    pub fn stored_bytes_min(&self) -> u64 {
        self.stored_bytes() - self.candidate_bytes()
    }

    /// Returns what [`Self::free_bytes`] would be if all keys that can be evicted were gone.
    pub fn free_bytes_max(&self) -> u64 {
        let kept = self.stored_bytes_min();
        self.total_bytes_max().map_or(u64::MAX, |total| total.saturating_sub(kept))
    }

    /// Like [`Self::evictable_bytes`], but goes below half of the capacity as far as a request that
    /// needs `needed` bytes requires.
    pub(crate) fn evictable_for(&self, needed: u64) -> u64 {
        let (Some(capacity), Some(total)) = (self.gateways.min_capacity(), self.total_bytes_max())
        else {
            return 0;
        };
        let kept = (capacity / 2).min(total.saturating_sub(needed));
        self.stored_bytes().saturating_sub(kept).min(self.candidate_bytes())
    }
}

/// Estimates how much evicting a key would reduce usage relative to [`Replicated::memory_limit`],
/// in bytes.
fn eviction_gain(state: &Replicated, location: Location) -> u64 {
    let tables = state.keyspace.db(location.db).table_bytes_per_key();
    let tables_count = tables > 0 && state.counts_slot_tables();
    let item = state.keyspace.item(location);
    let indexed = if location.db == INDEXED_DB { state.indexes.bytes_of(item.key) } else { 0 };
    item.used_bytes() + indexed + if tables_count { tables } else { 0 }
}

/// Removes a key and counts it as evicted.
pub(crate) fn evict_key(state: &mut State, location: Location, key: &[u8]) {
    let stratum = state.keyspace.eviction_data(location).stratum();
    match stratum.class() {
        EvictionClass::Ordinary | EvictionClass::Protected => {}
        EvictionClass::Lock | EvictionClass::LargeLock => {
            coverage::reached(Mark::LockLikeEvicted);
            state.local.counters.evicted_lock_like_keys += 1;
        }
        class => {
            coverage::reached(Mark::PersistentKeyEvicted);
            state.local.counters.evicted_persistent_keys += 1;
            state.local.counters.evicted_collections += u64::from(class.is_collection());
            state.local.evicted_names.record(stratum, key);
        }
    }
    state.local.counters.evicted_keys += 1;
    let number = state.local.counters.evicted_keys;
    state.local.stats.sampler.offer(KeyEvent::Eviction, number, location.db, key);
    state
        .local
        .writes
        .push_for_replay(|| RecordedWrite::Evicted(KeyId::new(location.db as u64, key)));
    state.charge_due_item(NAME_COPIES * key.len());
    state.remove(location);
    notify(state, location.db, EventClass::Evicted, "evicted", key);
}

/// Returns the location of a key that was chosen for eviction at `revision`, unless it has since
/// changed or become protected.
pub(crate) fn confirm_victim(
    state: &Replicated,
    db: usize,
    key: &[u8],
    revision: u64,
) -> Option<Location> {
    let (location, item) = state.keyspace.find_item(db, key)?;
    let class = state.keyspace.eviction_data(location).stratum().class();
    let is_protected = class != EvictionClass::Ordinary
        && ProtectionLimits::of(state).of_key(state, location) == Protection::Protected;
    let has_changed =
        item.record.modified_revision != revision && !is_injected(Canary::ModifiedKeyEvicted);
    if has_changed || is_protected || !state.evicts() {
        coverage::reached(Mark::VictimSpared);
        return None;
    }
    Some(location)
}
