//! Estimates from a sample which group of a pool loses keys. That takes about a millisecond, so
//! successive searches share the result.

use alloc::vec::Vec;

use super::groups::{COMMON_DIVISOR, Group, SampledKey, weight};
use super::protection::{FEW_KEYS, Pool, ProtectionLimits};
use super::search::VictimSearch;
use super::{Victim, eviction_gain};
use crate::base::stamp::UnixMillis;
use crate::keyspace::classes::{ClassUsage, Strata, Stratum};

/// The strata share this many sampled keys by their bytes, and each gets [`STRATUM_KEYS_MIN`] more.
const SAMPLE_KEYS: u64 = 1024;
const STRATUM_KEYS_MIN: u64 = 64;
/// A group is searched for in a stratum if it has one key in this many there, and a common size.
const KEYS_PER_MEMBER_MAX: u64 = 16;
/// The most groups that one survey looks at.
const GROUPS_MAX: usize = 8;
/// A survey is outdated after this time, or when this fraction of the limit, or of a larger pool, has
/// changed.
const LIFETIME_MS: u64 = 1000;
const CHANGE_DIVISOR: u64 = 32;
/// If its group is larger than the rest of the pool, a survey holds for this fraction of the difference.
const LEAD_DIVISOR: u64 = 4;

/// The last survey of each pool.
#[derive(Debug, Default)]
pub(crate) struct Surveys {
    pools: [Option<Survey>; Pool::ALL.len()],
    expires_at: UnixMillis,
    /// Set if new surveys have not helped to find a victim.
    has_retried: bool,
}

#[derive(Debug)]
struct Survey {
    group: Group,
    /// The bytes of each stratum at the time of the survey.
    bytes: [u64; Stratum::COUNT],
    /// The bytes of the victims since then.
    evicted_bytes: u64,
}

impl Surveys {
    /// Forgets old surveys, because clients can replace one group by another without any eviction.
    pub(crate) fn expire(&mut self, clock: UnixMillis) {
        if clock >= self.expires_at {
            let expires_at = UnixMillis(clock.0.saturating_add(LIFETIME_MS));
            *self = Self { expires_at, ..Self::default() };
        }
    }

    /// Forgets the surveys after a search in vain. Returns whether another search may succeed.
    pub(super) fn retry(&mut self) -> bool {
        !core::mem::replace(&mut self.has_retried, true)
            && core::mem::take(&mut self.pools).iter().any(Option::is_some)
    }

    pub(super) fn record(&mut self, victims: &[Victim]) {
        self.has_retried &= victims.is_empty();
        for survey in self.pools.iter_mut().flatten() {
            survey.evicted_bytes += victims.iter().map(|it| it.bytes).sum::<u64>();
        }
    }

    /// Surveys each pool that exceeds its share, unless its last survey still holds. Limits the search to
    /// what a survey holds for.
    pub(super) fn update(&mut self, search: &mut VictimSearch<'_>) {
        for (pool, survey) in Pool::ALL.into_iter().zip(&mut self.pools) {
            let limits = search.limits();
            if limits.surplus(pool) == 0 {
                continue;
            }
            let (mut bytes, change_max) =
                ([0; Stratum::COUNT], limits.bytes_of(pool).max(limits.limit) / CHANGE_DIVISOR);
            for stratum in limits.strata_of(pool).iter() {
                bytes[stratum.index()] = limits.usage(stratum.into()).bytes;
            }
            let is_outdated = |old: &Survey| {
                let changes = old.bytes.iter().zip(bytes).map(|(old, new)| old.abs_diff(new));
                let lead = (2 * old.group.usage.bytes).saturating_sub(old.bytes.iter().sum());
                old.evicted_bytes + changes.sum::<u64>() >= change_max.max(lead / LEAD_DIVISOR)
            };
            if survey.as_ref().is_none_or(is_outdated) {
                let group = choose_group(search, pool);
                *survey = group.map(|group| Survey { group, bytes, evicted_bytes: 0 });
            }
            search.limit_to(change_max.max(1));
        }
    }

    /// Returns the group of each pool that exceeds its share.
    pub(super) fn groups<'a>(
        &'a self,
        limits: &ProtectionLimits,
    ) -> impl Iterator<Item = &'a Group> + use<'a> {
        let groups = Pool::ALL.map(|pool| {
            let survey = self.pools[pool as usize].as_ref();
            survey.filter(|_| limits.surplus(pool) > 0).map(|it| &it.group)
        });
        groups.into_iter().flatten()
    }
}

/// Returns the largest group that looks like a cache, if the pool exceeds its share without the larger
/// groups. Otherwise returns the largest one, but a few collections only if there is no other.
fn choose_group(search: &mut VictimSearch<'_>, pool: Pool) -> Option<Group> {
    let (mut sample, mut surplus) = (sample(search, pool), search.limits().surplus(pool));
    let mut sampled = [0; Stratum::COUNT];
    sample.iter().for_each(|key| sampled[key.stratum.index()] += 1);
    let mut larger: Vec<(bool, Group)> = Vec::new();
    while larger.len() < GROUPS_MAX
        && let Some((mut group, mut keys)) = Group::take_largest(&mut sample)
    {
        search.charge(sample.len() + keys.len(), 0);
        keys.sort_unstable_by_key(|key| key.stratum);
        let bytes = weight(&keys);
        let strata = keys.chunk_by(|one, other| one.stratum == other.stratum);
        let (heaviest, mut all_keys) = (strata.clone().map(weight).max(), 0);
        for members in strata {
            let (stratum, count) = (members[0].stratum, members.len() as u64);
            let sampled = sampled[stratum.index()];
            let keys = (count * search.limits().usage(stratum.into()).keys).div_ceil(sampled);
            let usage = ClassUsage { keys, bytes: weight(members) };
            if count * KEYS_PER_MEMBER_MAX >= sampled && usage.bytes >= bytes / COMMON_DIVISOR
                || Some(usage.bytes) == heaviest
            {
                group.strata = group.strata.union(stratum.into());
                group.usage = [group.usage, usage].into_iter().sum();
            }
            all_keys += keys;
        }
        // One hash can hold all of an application's jobs, but a cache can consist of a few large values.
        let is_few = all_keys <= FEW_KEYS && (group.type_name().is_queue() || !group.has_ids());
        if !is_few && surplus > 0 {
            group.competes = true;
            return Some(group);
        }
        surplus = surplus.saturating_sub(bytes);
        larger.push((is_few && group.type_name().is_queue(), group));
    }
    larger.into_iter().min_by_key(|(is_backlog, _)| *is_backlog).map(|(_, group)| group)
}

/// Samples each stratum of a pool, and scales the memory of its keys to the whole stratum.
fn sample<'a>(search: &mut VictimSearch<'a>, pool: Pool) -> Vec<SampledKey<'a>> {
    let (keyspace, strata) = (&search.state.keyspace, search.limits().strata_of(pool));
    let (total, mut sample) = (search.limits().usage(strata).bytes, Vec::new());
    for stratum in strata.iter() {
        let ClassUsage { keys, bytes } = search.limits().usage(stratum.into());
        let count = keys.min(STRATUM_KEYS_MIN + bytes.div_ceil(total / SAMPLE_KEYS + 1)) as usize;
        let mut locations = Vec::with_capacity(count);
        let skipped = keyspace.sample(Strata::from(stratum), count, &mut search.rng, |it, _| {
            locations.push(it);
        });
        search.charge(count, skipped);
        locations.sort_unstable();
        locations.dedup();
        let sampled_bytes: u64 = locations.iter().map(|it| keyspace.item(*it).used_bytes()).sum();
        sample.extend(locations.into_iter().map(|location| {
            let gain = u128::from(eviction_gain(search.state, location));
            let bytes = (gain * u128::from(bytes) / u128::from(sampled_bytes)) as u64;
            SampledKey::new(&keyspace.item(location), stratum, bytes)
        }));
    }
    sample
}
