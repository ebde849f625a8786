//! Decides which keys may be evicted (docs/eviction.md).

use alloc::vec::Vec;

use super::level_1 as old_rules;
use crate::keyspace::classes::{
    ClassRules, ClassUsage, EvictionClass, ProtectedName, Strata, Stratum,
};
use crate::keyspace::locks::{self, LockLike, LockUsage};
use crate::keyspace::{Location, slot_table_bytes};
use crate::level_1;
use crate::state::Replicated;
use crate::state::tables::feeds::all_feeds;
use crate::state::tables::queue_rules::all_queue_rules;

/// A class of collections is protected while it has at most this many keys. Applications have few
/// queues, but any number of histories.
pub(super) const PROTECTED_COLLECTIONS: u64 = 64;
/// So few long collections are backlogs, however many short ones there are beside them.
pub(super) const FEW_KEYS: u64 = 16;

/// Whether a key may be evicted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Protection {
    Evictable,
    /// Evicted only if a write would otherwise be refused.
    LastResort,
    Protected,
}

/// Keys without a TTL that may be cache entries. They lose keys only beyond their share of the limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Pool {
    /// All that have never been popped from.
    Persistent,
    /// Collections with plain pops. They are queues, unless they are histories that `LPOP` keeps
    /// short, which would leave no room for any other key.
    Popped,
}

impl Pool {
    pub(super) const ALL: [Self; 2] = [Self::Persistent, Self::Popped];

    const fn share_of(self, limit: u64) -> u64 {
        match self {
            Self::Persistent => limit / 4,
            Self::Popped => limit / 2,
        }
    }
}

/// The usage and the limits on which protection depends. They come from the replicated state, so
/// every replica can verify the leader's choice.
#[derive(Clone, Debug)]
pub(super) struct ProtectionLimits {
    usage: [ClassUsage; Stratum::COUNT],
    /// The memory limit of which locks and pools get their shares.
    pub(super) limit: u64,
    /// The bytes by which the data exceeds its limit.
    pub(super) excess: u64,
    /// The memory of the indexes and slot tables that counts toward [`Pool::Persistent`].
    overhead: u64,
    is_level_1: bool,
}

impl ProtectionLimits {
    /// Returns the limits that all replicas enforce.
    pub(super) fn of(state: &Replicated) -> Self {
        let is_level_1 = level_1::evicts_by_use(state.level);
        let limit = if is_level_1 { old_rules::limit(state) } else { state.configured_limit() };
        let mut limits = Self {
            usage: *state.keyspace.usage_by_stratum(),
            limit: limit.unwrap_or(u64::MAX),
            excess: state.used_bytes().saturating_sub(state.memory_limit().unwrap_or(u64::MAX)),
            overhead: 0,
            is_level_1,
        };
        if state.charged_bytes() > state.keyspace.used_bytes() {
            limits.overhead = limits.persistent_overhead(state);
        }
        limits
    }

    /// Indexes and slot tables are not counted by class. To err on the side of the balances, this
    /// assumes that all other keys have their part of them.
    #[cold]
    fn persistent_overhead(&self, state: &Replicated) -> u64 {
        let may_be_indexed =
            EvictionClass::Ordinary.strata().union(EvictionClass::Protected.strata());
        let documents = self.usage(may_be_indexed).keys;
        let indexes: u64 = state.indexes.iter().map(|(_, it)| it.bytes_beyond(documents)).sum();
        let others =
            self.usage(Strata::ALL).keys - self.usage(self.strata_of(Pool::Persistent)).keys;
        let tables = if state.counts_slot_tables() { state.keyspace.table_bytes() } else { 0 };
        indexes + tables.saturating_sub(others * slot_table_bytes(1, 1))
    }

    /// Returns the limits of today's rules. At level 1, they only decide which keys the leader
    /// prefers, so it leaves out those that the replicas would keep.
    pub(super) fn preferred(state: &Replicated) -> Self {
        let mut limits = Self::of(state);
        if limits.is_level_1 {
            let class = EvictionClass::Unpopped;
            if old_rules::protection(&limits, class) == Protection::Protected {
                class
                    .strata()
                    .iter()
                    .for_each(|it| limits.usage[it.index()] = ClassUsage::default());
                limits.overhead = 0;
            }
            limits.limit = state.configured_limit().unwrap_or(u64::MAX);
            limits.is_level_1 = false;
        }
        limits
    }

    pub(super) fn usage(&self, strata: Strata) -> ClassUsage {
        strata.iter().map(|it| self.usage[it.index()]).sum()
    }

    /// Accounts for a key of `bytes` that has been chosen for eviction, which frees `gain` bytes.
    pub(super) const fn remove(&mut self, stratum: Stratum, bytes: u64, gain: u64) {
        if matches!(stratum.class(), EvictionClass::Persistent | EvictionClass::Unpopped) {
            self.overhead = self.overhead.saturating_sub(gain - bytes);
        }
        let usage = &mut self.usage[stratum.index()];
        (usage.keys, usage.bytes) = (usage.keys - 1, usage.bytes - bytes);
        self.excess = self.excess.saturating_sub(bytes);
    }

    /// Returns the strata of a class without the collections that are too few to be a cache.
    pub(super) fn exposed(&self, class: EvictionClass) -> Strata {
        if !class.is_collection() {
            return class.strata();
        }
        if self.usage(class.strata()).keys <= PROTECTED_COLLECTIONS {
            return Strata::NONE;
        }
        let mut longest = 0;
        let are_few = |stratum: &Stratum| {
            longest += self.usage[stratum.index()].keys;
            longest <= FEW_KEYS
        };
        class.strata().iter().skip_while(are_few).collect()
    }

    /// Returns the strata that count toward the share of a pool.
    pub(super) fn strata_of(&self, pool: Pool) -> Strata {
        match pool {
            Pool::Persistent => {
                EvictionClass::Persistent.strata().union(self.exposed(EvictionClass::Unpopped))
            }
            Pool::Popped => self.exposed(EvictionClass::Popped),
        }
    }

    /// Returns the bytes that count toward the share of a pool.
    pub(super) fn bytes_of(&self, pool: Pool) -> u64 {
        let overhead = if pool == Pool::Persistent { self.overhead } else { 0 };
        self.usage(self.strata_of(pool)).bytes + overhead
    }

    /// Returns the bytes by which a pool exceeds its share.
    pub(super) fn surplus(&self, pool: Pool) -> u64 {
        self.bytes_of(pool).saturating_sub(pool.share_of(self.limit))
    }

    /// Returns the protection that all keys of a stratum have.
    pub(super) fn of_stratum(&self, stratum: Stratum) -> Protection {
        use EvictionClass::{LargeLock, Lock, Ordinary, Persistent, Popped, Queue, Unpopped};
        match stratum.class() {
            class if self.is_level_1 => old_rules::protection(self, class),
            Ordinary | LargeLock => Protection::Evictable,
            Lock if self.usage[stratum.index()].bytes > locks::share_of(self.limit) => {
                Protection::Evictable
            }
            class if !self.exposed(class).contains(stratum) => Protection::Protected,
            Persistent | Unpopped if self.surplus(Pool::Persistent) > 0 => Protection::Evictable,
            Popped if self.surplus(Pool::Popped) > 0 => Protection::Evictable,
            Popped | Queue => self.last_resort(),
            _ => Protection::Protected,
        }
    }

    /// No job or lock is given up for a reply, or for the temporary copies of a large request.
    const fn last_resort(&self) -> Protection {
        if self.excess > 0 || self.is_level_1 {
            Protection::LastResort
        } else {
            Protection::Protected
        }
    }

    /// Returns the protection of one key.
    pub(super) fn of_key(&self, state: &Replicated, location: Location) -> Protection {
        let (stratum, item) =
            (state.keyspace.eviction_data(location).stratum(), state.keyspace.item(location));
        let is_protected_lock = || {
            let share = locks::share_of(self.limit);
            LockLike::of(&item).is_some_and(|lock| state.keyspace.locks().protects(lock, share))
        };
        self.of_stratum(stratum).max(match stratum.class() {
            EvictionClass::Lock if is_protected_lock() => Protection::Protected,
            EvictionClass::LargeLock if is_protected_lock() => self.last_resort(),
            // A blocked reader uses its stream, but does not update the LRU word.
            _ if item.record.value.type_name().is_queue()
                && state.settings().protects_locks_and_queues()
                && state.waiters.is_blocked_on(location.db, item.key) =>
            {
                self.last_resort()
            }
            _ => Protection::Evictable,
        })
    }

    /// Estimates the bytes that eviction can free. Unless the result is 0, some key can be evicted.
    pub(super) fn evictable_bytes(&self, lock_usage: &LockUsage) -> u64 {
        if self.is_level_1 {
            return old_rules::evictable_bytes(self);
        }
        let (bytes, share) =
            (|it: EvictionClass| self.usage(it.strata()).bytes, locks::share_of(self.limit));
        let smallest = lock_usage.protected_by_size(share);
        let locks = match bytes(EvictionClass::Lock).saturating_sub(share) {
            0 => 0,
            surplus => {
                let protected = smallest + lock_usage.protected_by_ttl(share);
                surplus.saturating_sub(protected.saturating_sub(share))
            }
        };
        let persistent =
            bytes(EvictionClass::Persistent) + self.removable_bytes(EvictionClass::Unpopped);
        // The caller adds the overhead that goes with these keys.
        let pool = u128::from(self.bytes_of(Pool::Persistent));
        let surplus =
            u128::from(self.surplus(Pool::Persistent)) * (pool - u128::from(self.overhead));
        let persistent = persistent.min(surplus.div_ceil(pool.max(1)) as u64);
        let (large_locks, popped) =
            (bytes(EvictionClass::LargeLock), self.removable_bytes(EvictionClass::Popped));
        let unprotected =
            large_locks.saturating_sub(smallest) + popped.min(self.surplus(Pool::Popped));
        let last_resort =
            large_locks + popped + self.removable_bytes(EvictionClass::Queue) - unprotected;
        let ordinary = bytes(EvictionClass::Ordinary);
        ordinary + locks + persistent + unprotected + last_resort.min(self.excess)
    }

    /// Estimates the bytes of a class of collections without those that always stay.
    fn removable_bytes(&self, class: EvictionClass) -> u64 {
        let ClassUsage { keys, bytes } = self.usage(self.exposed(class));
        let removable = self.usage(class.strata()).keys.saturating_sub(PROTECTED_COLLECTIONS);
        bytes.checked_div(keys).map_or(0, |average| average * removable)
    }
}

/// Derives the rules for the classes of keys from the settings, the queue rules and the feeds.
pub(in crate::state) fn class_rules(state: &Replicated) -> ClassRules {
    let is_level_1 = level_1::evicts_by_use(state.level);
    if !state.evicts() {
        return ClassRules { is_level_1, ..ClassRules::default() };
    }
    let settings = state.settings();
    let mut names: Vec<_> =
        settings.protected_keys().iter().map(|it| ProtectedName::Pattern(it.into())).collect();
    for rule in all_queue_rules(state) {
        let db = rule.db;
        names.push(ProtectedName::Queues { db, pattern: rule.pattern.into() });
        names.extend(rule.dead_letter.map(|key| ProtectedName::Key { db, key: key.into() }));
    }
    names.extend(all_feeds(state).map(|it| ProtectedName::Key { db: it.db, key: it.key.into() }));
    ClassRules {
        requires_ttl: settings.policy().is_volatile(),
        protects_only_names: !settings.protects_locks_and_queues(),
        is_level_1,
        names,
    }
}
