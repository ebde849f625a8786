//! Adds up samples of the stored keys and of their recent events by prefix.
//!
//! As in `report.rs`, a prefix ends before a part that few of its keys share, such as an ID. Here, a part
//! also counts if it has a large share of the memory or of the events.

use alloc::vec::Vec;
use core::cmp::Reverse;

use super::groups::prefix_lengths;
use super::report::{SHARING_DIVISOR, SHARING_KEYS_MIN};
use crate::base::rng::Rng;
use crate::keyspace::Keyspace;
use crate::keyspace::classes::{ClassUsage, Strata};
use crate::state::local::key_activity::{KeyActivity, KeyEvent, NAME_BYTES_MAX, SAMPLES_MIN};

/// Up to this many stored keys are all examined.
const SAMPLE_KEYS: u64 = 8192;
/// Each stratum adds so many, so that small balances are seen among large cache entries.
const STRATUM_KEYS_MIN: u64 = 128;
const PREFIXES_MAX: usize = 32;
const PARTS_MAX: usize = 8;
/// The position of the first event in [`PrefixUsage::amounts`].
const EVENTS: usize = 2;
const MISSES: usize = EVENTS + KeyEvent::Miss as usize;

/// The estimates for all keys that begin with a prefix.
#[derive(Clone, Copy, Debug, Default)]
pub struct PrefixUsage<'a> {
    /// The prefix.
    pub prefix: &'a [u8],
    /// The keys, their bytes, and their hits, misses and evictions.
    pub amounts: [u64; 5],
}

impl PrefixUsage<'_> {
    /// Returns the largest share that this prefix has of any amount of `whole`, in millionths.
    fn share_of(&self, whole: &Self) -> u128 {
        let shares = self.amounts.iter().zip(whole.amounts);
        shares
            .map(|(part, whole)| u128::from(*part) * 1_000_000 / u128::from(whole.max(1)))
            .fold(0, u128::max)
    }
}

/// One stored key or one event, under its whole name, with the amounts that it stands for.
type Sample<'a> = PrefixUsage<'a>;

fn sum<'a>(prefix: &'a [u8], samples: &[Sample<'_>]) -> PrefixUsage<'a> {
    let amounts = core::array::from_fn(|at| samples.iter().map(|it| it.amounts[at]).sum());
    PrefixUsage { prefix, amounts }
}

fn stored_keys(keyspace: &Keyspace) -> Vec<Sample<'_>> {
    let (total, mut rng, mut samples) =
        (keyspace.key_count().max(1) as u64, Rng::seeded(1), Vec::new());
    for stratum in Strata::ALL.iter() {
        let ClassUsage { keys, bytes } = keyspace.usage_by_stratum()[stratum.index()];
        let (count, mut locations) =
            (keys.min(STRATUM_KEYS_MIN + keys * SAMPLE_KEYS / total), Vec::new());
        if count == 0 {
            continue;
        }
        keyspace.sample(stratum.into(), count as usize, &mut rng, |it, _| locations.push(it));
        locations.sort_unstable();
        locations.dedup();
        let (first, count, mut sampled_bytes) = (samples.len(), locations.len() as u64, 0);
        for (at, item) in (0..).zip(locations.into_iter().map(|it| keyspace.item(it))) {
            let prefix = if item.key.len() <= NAME_BYTES_MAX { item.key } else { &[] };
            let weight = keys * (at + 1) / count - keys * at / count;
            sampled_bytes += u128::from(item.used_bytes());
            samples.push(Sample { prefix, amounts: [weight, item.used_bytes(), 0, 0, 0] });
        }
        for Sample { amounts: [_, own, ..], .. } in &mut samples[first..] {
            *own = (u128::from(*own) * u128::from(bytes) / sampled_bytes.max(1)) as u64;
        }
    }
    samples
}

struct Search<'a> {
    keys_min: usize,
    found: Vec<PrefixUsage<'a>>,
}

impl<'a> Search<'a> {
    /// Adds the notable prefixes below `parent`, which has `parts` parts and these sorted samples. Returns
    /// whether they cover all samples.
    fn descend(&mut self, parent: &PrefixUsage<'a>, samples: &[Sample<'a>], parts: usize) -> bool {
        let (mut at, mut covered_end) = (0, 0);
        while let Some(&Sample { prefix: name, .. }) = samples.get(at) {
            let Some(length) = prefix_lengths(name).find(|it| *it > parent.prefix.len()) else {
                at += 1;
                continue;
            };
            let has_prefix = |it: &&Sample<'_>| it.prefix.starts_with(&name[..length]);
            let start = at - samples[..at].iter().rev().take_while(has_prefix).count();
            at += samples[at..].iter().take_while(has_prefix).count();
            let (samples, child) = (&samples[start..at], sum(&name[..length], &samples[start..at]));
            if self.is_notable(&child, samples, parent) {
                covered_end = if start <= covered_end { at } else { covered_end };
                if parts + 1 == PARTS_MAX || !self.descend(&child, samples, parts + 1) {
                    self.found.push(child);
                }
            }
        }
        covered_end == samples.len()
    }

    fn is_notable(
        &self,
        child: &PrefixUsage<'_>,
        samples: &[Sample<'_>],
        parent: &PrefixUsage<'_>,
    ) -> bool {
        let seen = |amount: usize| samples.iter().filter(|it| it.amounts[amount] > 0).count();
        let (keys, divisor) = (seen(0), SHARING_DIVISOR as u64);
        let is_large = child.share_of(parent) >= u128::from(1_000_000 / divisor);
        // Keys that always miss may never have been stored.
        let misses_often = seen(MISSES) >= SHARING_KEYS_MIN
            && child.amounts[MISSES] >= parent.amounts[MISSES] / divisor;
        keys >= self.keys_min
            && if parent.prefix.is_empty() {
                let kinds = [0, EVENTS, MISSES, EVENTS + KeyEvent::Eviction as usize];
                let is_exact = kinds.into_iter().all(|at| child.amounts[at] == seen(at) as u64);
                is_large
                    || is_exact && samples.len() > 1
                    || kinds.into_iter().any(|at| seen(at) >= SAMPLES_MIN)
            } else {
                is_large && keys >= SHARING_KEYS_MIN || misses_often
            }
    }
}

/// Returns the totals of the keys that pass `may_show`, and their most important prefixes. At least
/// `keys_min` stored keys are known to have each of those.
pub(crate) fn prefix_usage<'a>(
    keyspace: &'a Keyspace,
    activity: &'a KeyActivity,
    keys_min: usize,
    may_show: &dyn Fn(&[u8]) -> bool,
) -> (PrefixUsage<'a>, Vec<PrefixUsage<'a>>) {
    let mut samples = stored_keys(keyspace);
    samples.extend(activity.events().map(|event| {
        let mut amounts = [0; 5];
        amounts[EVENTS + event.kind as usize] = event.weight;
        Sample { prefix: event.name, amounts }
    }));
    samples.retain(|sample| may_show(sample.prefix));
    samples.sort_unstable_by_key(|sample| sample.prefix);
    let (total, mut search) = (sum(&[], &samples), Search { keys_min, found: Vec::new() });
    search.descend(&total, &samples, 0);
    search.found.sort_by_cached_key(|it| Reverse(it.share_of(&total)));
    search.found.truncate(PREFIXES_MAX);
    (total, search.found)
}
