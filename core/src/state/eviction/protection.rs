//! Decides how far the keys of each eviction class are protected (docs/eviction.md).

use alloc::vec::Vec;

use crate::keyspace::Location;
use crate::keyspace::classes::{ClassRules, ClassUsage, EvictionClass, ProtectedName};
use crate::keyspace::locks::{self, LockLike};
use crate::state::Replicated;
use crate::state::tables::feeds::all_feeds;
use crate::state::tables::queue_rules::all_queue_rules;

/// A class of collections is protected while it has at most this many keys. Applications have few
/// queues, but any number of histories.
const PROTECTED_COLLECTIONS: u64 = 64;
/// Collections that were never popped from are protected up to this fraction of the memory limit.
const UNPOPPED_DIVISOR: u64 = 4;
/// Popped collections compete with other keys above this fraction of the memory limit. Histories
/// that are capped with LPOP would otherwise leave no room for any other key.
const POPPED_DIVISOR: u64 = 2;

/// Whether a key may be evicted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Protection {
    Evictable,
    /// Evicted only if a write would otherwise be refused.
    LastResort,
    Protected,
}

/// The usage and the limits on which protection depends. They come from the replicated state, so
/// every replica can verify the leader's choice.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProtectionLimits {
    usage: [ClassUsage; EvictionClass::COUNT],
    /// The memory limit of which each class gets its share.
    limit: u64,
    /// The bytes by which the data exceeds its limit.
    excess: u64,
}

impl ProtectionLimits {
    pub(super) fn of(state: &Replicated) -> Self {
        let excess = state.used_bytes().saturating_sub(state.memory_limit().unwrap_or(u64::MAX));
        Self { usage: state.keyspace.class_usage(), limit: state.limit_for_shares(), excess }
    }

    pub(super) const fn usage(&self, class: EvictionClass) -> ClassUsage {
        self.usage[class as usize]
    }

    /// Accounts for a key that has been chosen for eviction.
    pub(super) const fn remove(&mut self, class: EvictionClass, bytes: u64) {
        let usage = &mut self.usage[class as usize];
        (usage.keys, usage.bytes) = (usage.keys - 1, usage.bytes - bytes);
        self.excess = self.excess.saturating_sub(bytes);
    }

    /// Returns the protection that all keys of a class have.
    pub(super) const fn of_class(&self, class: EvictionClass) -> Protection {
        let ClassUsage { keys, bytes } = self.usage(class);
        match class {
            _ if class.is_collection() && keys <= PROTECTED_COLLECTIONS => Protection::Protected,
            EvictionClass::Ordinary | EvictionClass::LargeLock => Protection::Evictable,
            EvictionClass::Lock if bytes > locks::share_of(self.limit) => Protection::Evictable,
            EvictionClass::Unpopped if bytes > self.limit / UNPOPPED_DIVISOR => {
                Protection::Evictable
            }
            EvictionClass::Popped if bytes > self.limit / POPPED_DIVISOR => Protection::Evictable,
            EvictionClass::Popped => Protection::LastResort,
            // No job is given up for the temporary copies of a large request.
            EvictionClass::Queue if self.excess > 0 => Protection::LastResort,
            _ => Protection::Protected,
        }
    }

    /// Returns the protection of one key.
    pub(super) fn of_key(&self, state: &Replicated, location: Location) -> Protection {
        let (class, item) =
            (state.keyspace.eviction_data(location).class(), state.keyspace.item(location));
        let is_protected_lock = || {
            let share = locks::share_of(self.limit);
            LockLike::of(&item).is_some_and(|lock| state.keyspace.locks().protects(lock, share))
        };
        self.of_class(class).max(match class {
            EvictionClass::Lock if is_protected_lock() => Protection::Protected,
            EvictionClass::LargeLock if is_protected_lock() => Protection::LastResort,
            // A blocked reader uses its stream, but does not update the LRU word.
            _ if item.record.value.type_name().is_queue()
                && state.settings().protects_locks_and_queues()
                && state.waiters.is_blocked_on(location.db, item.key) =>
            {
                Protection::LastResort
            }
            _ => Protection::Evictable,
        })
    }

    /// Estimates the bytes that eviction can free in a class. Unless the result is 0, the class has
    /// a key that can be evicted.
    pub(super) fn evictable_bytes(&self, class: EvictionClass) -> u64 {
        let ClassUsage { keys, bytes } = self.usage(class);
        // The collections that stay are assumed to have the average size.
        let surplus = || bytes - bytes / keys * PROTECTED_COLLECTIONS;
        match class {
            _ if self.of_class(class) == Protection::Protected => 0,
            EvictionClass::Lock => {
                bytes.saturating_sub(locks::GROUPS * locks::share_of(self.limit))
            }
            EvictionClass::Unpopped => surplus().min(bytes - self.limit / UNPOPPED_DIVISOR),
            EvictionClass::Popped => surplus(),
            EvictionClass::Queue => surplus().min(self.excess),
            _ => bytes,
        }
    }
}

/// Derives the rules for the classes of keys from the settings, the queue rules and the feeds.
pub(in crate::state) fn class_rules(state: &Replicated) -> ClassRules {
    if !state.evicts() {
        return ClassRules::default();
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
        names,
    }
}
