//! Decides in which order the keys that may be evicted are searched for victims.

use alloc::vec::Vec;

use super::level_1 as old_rules;
use super::protection::{Pool, Protection, ProtectionLimits};
use super::search::{Chooser, Sample, VictimSearch, Wanted};
use super::survey::Surveys;
use super::{EvictionOrder, Victim};
use crate::keyspace::classes::{EvictionClass, Strata};
use crate::level_1;
use crate::state::State;
use crate::types::value::ItemRef;

/// Evicting a key of this size frees little, so it gets the benefit of the doubt.
const SMALL_KEY_BYTES: u64 = 1024;
/// A small key that expires within this time is probably a lease, a heartbeat or a rate limit.
const LEASE_MS: u64 = 60_000;
/// Small keys are kept only up to this fraction of a sample's bytes, because a cache can consist of them.
const DOUBT_DIVISOR: u64 = 16;
/// Keys with a TTL do not compete while they use at most this fraction of the limit. Otherwise, a burst
/// of writes that makes a new group the largest would evict every session before that group.
const SESSIONS_DIVISOR: u64 = 32;

/// Returns keys with a total size of about `wanted.bytes`. Returns fewer if the sample has too few
/// good ones.
pub(crate) fn find_victims(
    state: &State,
    chooser: Chooser<'_>,
    surveys: &mut Surveys,
    wanted: Wanted,
    seed: u64,
) -> Vec<Victim> {
    let search = |limits| VictimSearch::new(state, (chooser, limits), wanted, seed);
    let is_level_1 = level_1::evicts_by_use(state.level);
    let mut victims = Vec::new();
    if state.evicts() && (!is_level_1 || matches!(chooser, Chooser::Leader)) {
        let mut search = search(ProtectionLimits::preferred(state));
        choose_victims(&mut search, surveys);
        // The keys of a group may have been deleted since it was found.
        if search.has_none() && surveys.retry() {
            choose_victims(&mut search, surveys);
        }
        victims = search.into_victims();
    }
    // Level 1 accepts writes for as long as its own rules allow an eviction.
    if state.evicts() && is_level_1 && victims.is_empty() {
        let mut search = search(ProtectionLimits::of(state));
        old_rules::choose_victims(&mut search);
        victims = search.into_victims();
    }
    surveys.record(&victims);
    victims
}

fn choose_victims(search: &mut VictimSearch<'_>, surveys: &mut Surveys) {
    let cache = [EvictionClass::Ordinary, EvictionClass::Lock, EvictionClass::LargeLock];
    let is_evictable = |it: &_| search.limits().of_stratum(*it) == Protection::Evictable;
    let cache: [Strata; 3] = cache.map(|it| it.strata().iter().filter(is_evictable).collect());
    surveys.update(search);
    let competitors: Vec<_> = surveys.groups(search.limits()).filter(|it| it.competes).collect();
    let mut strata = cache.into_iter().collect();
    let (limit, cached) = (search.limits().limit, search.limits().usage(strata).bytes);
    if !competitors.is_empty() && cached <= limit / SESSIONS_DIVISOR {
        strata = Strata::NONE;
    }
    let mut sample = search.sample_by_policy(strata, &competitors);
    let mut spared_bytes_max = sample.eligible_bytes() / DOUBT_DIVISOR;
    while let Some(location) = search.take_best(&mut sample, Protection::Evictable) {
        let item = search.state.keyspace.item(location);
        if item.used_bytes() <= spared_bytes_max.min(SMALL_KEY_BYTES)
            && may_be_in_use(search, &item)
        {
            spared_bytes_max -= item.used_bytes();
            sample.discount_last();
        } else {
            search.add(location);
        }
    }
    // Protected locks can fill a sample, so each class and group also gets a sample of its own.
    for protection_max in [Protection::Evictable, Protection::LastResort] {
        for strata in cache {
            if search.has_none() {
                let sample = search.sample_by_policy(strata, &[]);
                take_all(search, sample, protection_max);
            }
        }
        for group in surveys.groups(search.limits()) {
            if search.has_none() {
                let groups = [group];
                let sample = search.sample_by_policy(Strata::NONE, &groups);
                take_all(search, sample, protection_max);
            }
        }
    }
    // Under every policy, a queue that is in use must outlast the abandoned ones.
    for class in [EvictionClass::Popped, EvictionClass::Queue] {
        if search.has_none() && Pool::ALL.iter().all(|it| search.limits().surplus(*it) == 0) {
            let sample = search.sample_by_use(search.limits().exposed(class));
            take_all(search, sample, Protection::LastResort);
        }
    }
}

fn take_all(search: &mut VictimSearch<'_>, mut sample: Sample<'_>, protection_max: Protection) {
    while let Some(location) = search.take_best(&mut sample, protection_max) {
        search.add(location);
    }
}

/// Returns whether a key may be in use although the policy ranks it as idle.
fn may_be_in_use(search: &VictimSearch<'_>, item: &ItemRef<'_>) -> bool {
    let (state, now) = (search.state, search.state.stamp.time.0);
    let has_unknown_reads =
        search.is_leader() && state.local.lru.may_miss_reads(item.record.modified_revision);
    (item.record.expires_at <= now.saturating_add(LEASE_MS) || has_unknown_reads)
        && state.settings().protects_locks_and_queues()
        && state.settings().policy().order != EvictionOrder::SoonestDeadline
}
