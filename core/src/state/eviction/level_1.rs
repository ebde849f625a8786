//! The eviction rules of semantics level 1 (see [`crate::level_1`]). Nothing here may change.

use alloc::collections::BTreeMap;

use super::protection::{PROTECTED_COLLECTIONS, Protection, ProtectionLimits};
use super::search::VictimSearch;
use crate::keyspace::classes::{ClassUsage, EvictionClass, Strata};
use crate::keyspace::locks;
use crate::state::Replicated;

/// The classes of level 1, from the least protected to the most protected.
const CLASSES: [EvictionClass; 6] = [
    EvictionClass::Ordinary,
    EvictionClass::Lock,
    EvictionClass::LargeLock,
    EvictionClass::Unpopped,
    EvictionClass::Popped,
    EvictionClass::Queue,
];

/// A key that is no collection gains nothing from lacking a TTL.
const fn strata(class: EvictionClass) -> Strata {
    match class {
        EvictionClass::Ordinary | EvictionClass::Persistent => {
            EvictionClass::Ordinary.strata().union(EvictionClass::Persistent.strata())
        }
        _ => class.strata(),
    }
}

/// Returns the limit of which locks and collections get their shares.
pub(super) fn limit(state: &Replicated) -> Option<u64> {
    let capacity = state.gateways.min_capacity();
    let capacity = capacity.map(|bytes| bytes.saturating_sub(state.metadata_bytes()));
    state.configured_limit().into_iter().chain(capacity).min()
}

/// Returns the protection that all keys of a class have.
pub(super) fn protection(limits: &ProtectionLimits, class: EvictionClass) -> Protection {
    use EvictionClass::{LargeLock, Lock, Ordinary, Persistent, Popped, Queue, Unpopped};
    let ClassUsage { keys, bytes } = limits.usage(strata(class));
    match class {
        _ if class.is_collection() && keys <= PROTECTED_COLLECTIONS => Protection::Protected,
        Ordinary | Persistent | LargeLock => Protection::Evictable,
        Lock if bytes > locks::share_of(limits.limit) => Protection::Evictable,
        Unpopped if bytes > limits.limit / 4 => Protection::Evictable,
        Popped if bytes > limits.limit / 2 => Protection::Evictable,
        Popped => Protection::LastResort,
        Queue if limits.excess > 0 => Protection::LastResort,
        _ => Protection::Protected,
    }
}

pub(super) fn evictable_bytes(limits: &ProtectionLimits) -> u64 {
    let of_class = |class| {
        let ClassUsage { keys, bytes } = limits.usage(strata(class));
        let surplus = || bytes - bytes / keys * PROTECTED_COLLECTIONS;
        match class {
            _ if protection(limits, class) == Protection::Protected => 0,
            EvictionClass::Lock => bytes.saturating_sub(3 * locks::share_of(limits.limit)),
            EvictionClass::Unpopped => surplus().min(bytes - limits.limit / 4),
            EvictionClass::Popped => surplus(),
            EvictionClass::Queue => surplus().min(limits.excess),
            _ => bytes,
        }
    };
    CLASSES.into_iter().map(of_class).sum()
}

pub(super) fn choose_victims(search: &mut VictimSearch<'_>) {
    let classes = CLASSES.map(|class| (strata(class), protection(search.limits(), class)));
    let evictable = classes.iter().filter(|(_, it)| *it == Protection::Evictable);
    choose_from(search, evictable.map(|(strata, _)| *strata).collect(), Protection::Evictable);
    for protection_max in [Protection::Evictable, Protection::LastResort] {
        for (strata, protection) in classes {
            if search.has_none() && protection <= protection_max {
                choose_from(search, strata, protection_max);
            }
        }
    }
}

/// In the place of a collection, this takes the least recently used one of its class.
fn choose_from(search: &mut VictimSearch<'_>, strata: Strata, protection_max: Protection) {
    let (mut sample, mut collections) = (search.sample_by_policy(strata, &[]), BTreeMap::new());
    while let Some(mut location) = search.take_best(&mut sample, protection_max) {
        let class = search.stratum_of(location).class();
        if class.is_collection() {
            let by_use =
                collections.entry(class).or_insert_with(|| search.sample_by_use(class.strata()));
            let Some(oldest) = search.take_best(by_use, protection_max) else { return };
            location = oldest;
        }
        search.add(location);
    }
}
