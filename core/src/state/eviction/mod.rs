//! Decides which keys are evicted when memory is full.
//!
//! The leader chooses victims from its local usage data (`state/local/lru.rs`) and writes them to
//! the log. Every replica then removes the same keys, skipping any that were modified or became
//! protected in the meantime. Queues without a TTL, a limited share of lock-like keys
//! (`keyspace/locks.rs`) and keys that match `evict-protect-keys` are protected. So are BSETNX
//! locks and the streams of feeds.

mod patterns;
mod victims;

pub(crate) use patterns::KeyPatterns;
pub(crate) use victims::VictimSearch;

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use super::notify::{EventClass, notify};
use super::settings::InvalidSettingValue;
use super::tables::feeds::find_feed;
use super::{Replicated, State};
use crate::base::budget::NAME_COPIES;
use crate::base::canary::{Canary, is_injected};
use crate::base::cost::Work;
use crate::base::coverage::{self, Mark};
use crate::base::rng::Rng;
use crate::base::stamp::NEVER;
use crate::keyspace::changed_keys::INDEXED_DB;
use crate::keyspace::locks::{self, LockLike};
use crate::keyspace::{Database, ItemClass, Location, STAGING_DB};
use crate::types::value::{KEY_OVERHEAD_BYTES, TtlClass};

/// When the policy allows eviction, writes are still accepted while eviction catches up. The data
/// may exceed the limit by `limit / SLACK_DIVISOR`, clamped to `SLACK_BYTES`.
const SLACK_DIVISOR: u64 = 16;
const SLACK_BYTES: RangeInclusive<u64> = 8 << 20..=64 << 20;

/// The exhausted flag is cleared once the data is at least `limit / RECOVERY_DIVISOR` below the
/// limit.
pub(super) const RECOVERY_DIVISOR: u64 = 64;

/// The number of keys sampled per victim when evicting to make room for a large request.
const SAMPLES_FOR_REQUEST: usize = 5;
/// When evicting to make room for a large request, values above this size are evicted last.
const LARGE_VALUE_BYTES: u64 = 1 << 20;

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

/// Whether a key may be evicted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Protection {
    Evictable,
    /// Evicted only if a write would otherwise be refused.
    LastResort,
    /// Never evicted.
    Protected,
}

/// A key that the leader has chosen for eviction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Victim {
    /// The database number.
    pub db: u16,
    /// The key.
    pub key: Vec<u8>,
    /// The revision of the key's last change, in little-endian order. The key is not evicted if it
    /// has changed since.
    pub revision: [u8; 8],
    /// The estimated bytes that the eviction frees.
    pub bytes: u64,
}

/// Returns the arguments of the `EVICT` call for `victims`, which must all be in one database. An
/// empty list reports that no key can be evicted.
pub fn evict_argv(victims: &[Victim]) -> Vec<&[u8]> {
    let pairs = victims.iter().flat_map(|victim| [&victim.key[..], &victim.revision]);
    core::iter::once(EVICT).chain(pairs).collect()
}

/// The internal command that evicts keys. Gateways do not accept it from clients.
pub(crate) const EVICT: &[u8] = b"EVICT";
/// The internal command that followers use to report the keys that their clients have read.
pub(crate) const USED: &[u8] = b"USED";
/// The internal command that the leader uses to report that a node has left the cluster. Its
/// argument is the node id in decimal. The removed node's capacity no longer limits the cluster.
/// The capacity of a node that is merely down still counts, because that node must be able to hold
/// the state when it comes back.
pub const REMOVED: &[u8] = b"REMOVED";
/// The internal command that a node uses to request eviction when it lacks memory for a large
/// request or reply that can fit. Its argument is the number of bytes in decimal.
pub const MAKE_ROOM: &[u8] = b"MAKEROOM";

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

    /// Returns whether commands that may need more memory are being rejected. If the policy allows
    /// eviction, this happens only when nothing is left to evict, or when eviction has fallen so
    /// far behind that a node would run out of memory.
    pub fn is_full(&self) -> bool {
        let Some(limit) = self.memory_limit() else { return false };
        // A limit that is too small for a single key counts as exceeded even when there are no
        // keys. Applications use `maxmemory 1` to test their OOM handling.
        let used = self.used_bytes().max(KEY_OVERHEAD_BYTES);
        used > limit
            && (!self.settings().policy().evicts()
                || used >= self.exhausted_at
                || self
                    .capacity_for_keys()
                    .is_some_and(|capacity| used > capacity + self.slack(capacity)))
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

    /// Returns the bytes of the keys that the policy may evict. Protected locks and the keys that
    /// match `evict-protect-keys` are included, because they are not counted separately.
    pub fn candidate_bytes(&self) -> u64 {
        let queues = self.keyspace.bytes_of(ItemClass::PersistentQueue);
        let kept = match self.settings().policy().candidates {
            Candidates::NoKeys => return 0,
            Candidates::Volatile => queues + self.keyspace.bytes_of(ItemClass::Persistent),
            Candidates::All if self.settings().protects_locks_and_queues() => queues,
            Candidates::All => 0,
        };
        self.charged_bytes() - kept
    }

    /// Returns the bytes allowed for each group of protected locks. Slot tables are not subtracted
    /// from the capacity here, because they can use nearly all of it, which would leave no lock
    /// protected.
    pub(crate) fn lock_share(&self) -> u64 {
        let maxmemory = Some(self.settings().maxmemory()).filter(|limit| *limit > 0);
        let capacity =
            self.gateways.min_capacity().map(|bytes| bytes.saturating_sub(self.metadata_bytes()));
        maxmemory.into_iter().chain(capacity).min().map_or(u64::MAX, locks::share_of)
    }

    /// Returns how far the data may exceed [`Self::memory_limit`], in bytes, while eviction catches
    /// up.
    pub fn memory_slack(&self) -> u64 {
        self.memory_limit().map_or(0, |limit| self.slack(limit))
    }

    /// Returns whether eviction is pending. This is false once the leader has reported that nothing
    /// is left to evict.
    pub fn awaits_eviction(&self) -> bool {
        self.exhausted_at == u64::MAX && self.exceeds_limit()
    }

    /// Returns whether the data exceeds its limit and the policy allows eviction.
    pub fn exceeds_limit(&self) -> bool {
        self.evicts() && self.memory_limit().is_some_and(|limit| self.used_bytes() > limit)
    }

    /// Returns whether the leader found nothing to evict and the data has not shrunk since.
    pub fn is_eviction_exhausted(&self) -> bool {
        self.used_bytes() >= self.exhausted_at
    }

    /// Returns whether writes are being rejected solely because all eviction candidates are
    /// protected.
    pub fn is_full_of_protected_keys(&self) -> bool {
        let is_volatile = self.settings().policy().is_volatile();
        let has_ttl = |database: &Database| database.deadlines().count() > 0;
        self.is_eviction_exhausted()
            && self.exceeds_limit()
            && (!is_volatile || self.keyspace.databases().iter().any(has_ttl))
    }

    /// Estimated bytes of all lock-like keys: strings that one command created with `NX` and a TTL.
    pub fn lock_like_bytes(&self) -> u64 {
        self.keyspace.locks().bytes()
    }

    /// Returns how many bytes of lock-like keys are protected from eviction. Returns `None` if
    /// there is no memory limit, the policy does not allow eviction, or `evict-protect` does not
    /// cover locks.
    pub fn lock_like_protection_limit(&self) -> Option<u64> {
        let is_relevant = self.evicts() && self.settings().protects_locks_and_queues();
        self.memory_limit().filter(|_| is_relevant).map(|_| self.lock_share())
    }

    /// Returns whether the policy evicts keys when memory is full.
    pub fn evicts(&self) -> bool {
        self.settings().policy().evicts()
    }

    /// Returns the maximum number of bytes that may be evicted for a request or reply of unknown
    /// size. Such eviction never takes the data below half of the capacity. Otherwise a request
    /// that turns out to be too large could empty the cache.
    pub fn evictable_bytes(&self) -> u64 {
        self.evictable_for(0)
    }

    /// Returns the most memory that a request can get if all keys that the policy allows are
    /// evicted. Returns 0 if there is no such key or no limit.
    pub fn request_bytes_after_eviction(&self) -> u64 {
        let candidates = self.candidate_bytes();
        let total = self.total_bytes_max().filter(|_| candidates > 0);
        total.map_or(0, |total| total.saturating_sub(self.stored_bytes() - candidates))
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
/// in bytes. Freeing slot tables increases the capacity available for keys, but slot tables do not
/// count towards `maxmemory`.
fn eviction_gain(state: &Replicated, location: Location) -> u64 {
    let tables = state.keyspace.db(location.db).table_bytes_per_key();
    let tables_count = tables > 0 && state.memory_limit() == state.capacity_for_keys();
    let item = state.keyspace.item(location);
    let indexed = if location.db == INDEXED_DB { state.indexes.bytes_of(item.key) } else { 0 };
    item.used_bytes() + indexed + if tables_count { tables } else { 0 }
}

/// Depends only on replicated state, so that every replica can verify the leader's choice.
fn protection(state: &Replicated, location: Location) -> Protection {
    let (item, settings) = (state.keyspace.item(location), state.settings());
    let has_ttl = item.record.expires_at != NEVER;
    let is_candidate = match settings.policy().candidates {
        Candidates::NoKeys => false,
        Candidates::All => true,
        Candidates::Volatile => has_ttl,
    };
    let matches_pattern = || settings.protected_keys().matches(item.key);
    if !is_candidate || matches_pattern() && !is_injected(Canary::ProtectedKeysEvicted) {
        return Protection::Protected;
    }
    if item.record.lock_ttl == Some(TtlClass::FAIR_LOCK) && !is_injected(Canary::FairLockEvicted)
        || find_feed(state, location.db, item.key).is_some()
        || location.db == STAGING_DB
    {
        return Protection::Protected;
    }
    if !settings.protects_locks_and_queues() {
        return Protection::Evictable;
    }
    if let Some(lock) = LockLike::of(&item)
        && state.keyspace.locks().protects(lock, state.lock_share())
        && !is_injected(Canary::LocksEvicted)
    {
        return if lock.is_token() { Protection::Protected } else { Protection::LastResort };
    }
    let may_be_queue = item.record.value.type_name().is_queue();
    if may_be_queue && (!has_ttl || is_injected(Canary::ExpiringListsKept)) {
        Protection::Protected
    } else if may_be_queue && state.waiters.is_blocked_on(location.db, item.key) {
        // the queue is in use, but blocked readers do not update its LRU word
        Protection::LastResort
    } else {
        Protection::Evictable
    }
}

/// Removes a key and counts it as evicted.
pub(crate) fn evict_key(state: &mut State, location: Location, key: &[u8]) {
    let is_lock_like = state.keyspace.item(location).record.lock_ttl.is_some();
    if is_lock_like && state.settings().protects_locks_and_queues() {
        coverage::reached(Mark::LockLikeEvicted);
        state.local.counters.evicted_lock_like_keys += 1;
    }
    state.local.counters.evicted_keys += 1;
    state.charge_due_item(NAME_COPIES * key.len());
    state.remove(location);
    notify(state, location.db, EventClass::Evicted, "evicted", key);
}

/// Returns the location of the key at `rank` across all databases.
fn location_at(state: &Replicated, mut rank: u64) -> Option<Location> {
    for (db, database) in state.keyspace.databases().numbered() {
        let keys = database.key_count() as u64;
        if rank < keys {
            return state.keyspace.nth(db, rank as usize);
        }
        rank -= keys;
    }
    None
}

/// Samples keys and returns one to evict for a large request: the least recently written key,
/// or the first to expire. If that key is lock-like, a significantly heavier lock-like key is
/// preferred. Every replica must make the same choice, so the choice cannot depend on reads.
pub(crate) fn sample_for_request(
    state: &Replicated,
    rng: &mut Rng,
    spared: &BTreeSet<&[u8]>,
    protection_max: Protection,
    work: &Work,
) -> Option<Location> {
    let keys = state.keyspace.key_count() as u64;
    let samples =
        (0..SAMPLES_FOR_REQUEST).filter_map(|_| location_at(state, rng.below(keys.max(1))));
    let passes = 1 + state.settings().protected_keys().count();
    let samples: Vec<Location> = samples
        .inspect(|location| work.add_bytes(passes * state.keyspace.item(*location).key.len()))
        .filter(|location| protection(state, *location) <= protection_max)
        .filter(|sample| !spared.contains(state.keyspace.item(*sample).key))
        .collect();
    let by_deadline = state.settings().policy().order == EvictionOrder::SoonestDeadline;
    let oldest = samples.iter().copied().min_by_key(|location| {
        let item = state.keyspace.item(*location);
        // A large value may be the one that the waiting client is reading.
        let is_large = item.used_bytes() > LARGE_VALUE_BYTES;
        (is_large, if by_deadline { item.record.expires_at } else { item.record.modified_revision })
    })?;
    let lock = |location: Location| LockLike::of(&state.keyspace.item(location));
    let Some(oldest_lock) = lock(oldest).filter(|_| state.settings().protects_locks_and_queues())
    else {
        return Some(oldest);
    };
    let weights =
        samples.into_iter().filter_map(|location| Some((lock(location)?.weight(), location)));
    let heaviest = weights.filter(|(weight, _)| *weight >= oldest_lock.heavier_weight()).max();
    Some(heaviest.map_or(oldest, |(_, location)| location))
}

/// Returns the location of a key that the leader has chosen, unless it has since changed or
/// become protected.
pub(crate) fn confirm_victim(
    state: &Replicated,
    db: usize,
    key: &[u8],
    revision: u64,
    now: u64,
) -> Option<Location> {
    let (location, item) = state.keyspace.live(db, key, now)?;
    let has_changed =
        item.record.modified_revision != revision && !is_injected(Canary::ModifiedKeyEvicted);
    if has_changed || protection(state, location) == Protection::Protected {
        coverage::reached(Mark::VictimSpared);
        return None;
    }
    Some(location)
}
