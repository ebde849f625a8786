//! Tells the operator which kinds of keys without a TTL are being evicted, without showing any key.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::groups::{NAME_BYTES_MAX, prefix_lengths};
use crate::base::rng::Rng;
use crate::keyspace::Keyspace;
use crate::keyspace::classes::Stratum;

/// The most names that are kept between two reports.
const NAMES_MAX: usize = 64;
const SAMPLE_KEYS: usize = 1024;
/// A prefix is shown only if this many stored keys have it.
pub(super) const SHARING_KEYS_MIN: usize = 16;
/// A prefix ends before a part that fewer than one of this many keys have.
pub(super) const SHARING_DIVISOR: usize = 8;

/// An even selection of the keys without a TTL that were evicted since the last report.
#[derive(Debug, Default)]
pub(crate) struct EvictedNames {
    names: Vec<(Stratum, Vec<u8>)>,
    evicted: u64,
    /// One name in `2^thinned` is kept.
    thinned: u32,
}

impl EvictedNames {
    pub(super) fn record(&mut self, stratum: Stratum, key: &[u8]) {
        if self.evicted.trailing_zeros() >= self.thinned {
            self.names.push((stratum, key[..key.len().min(NAME_BYTES_MAX)].into()));
        }
        if self.names.len() == NAMES_MAX {
            self.names = self.names.drain(..).step_by(2).collect();
            self.thinned += 1;
        }
        self.evicted += 1;
    }

    /// Returns the prefix of each name, which is empty if it shares none with many stored keys.
    pub(crate) fn into_prefixes(self, keyspace: &Keyspace) -> BTreeSet<Vec<u8>> {
        let (mut prefixes, mut samples) = (BTreeSet::<Vec<u8>>::new(), BTreeMap::new());
        for (stratum, name) in &self.names {
            let sample = samples.entry(stratum).or_insert_with(|| {
                let (mut sample, mut rng) = (Vec::new(), Rng::seeded(self.evicted));
                keyspace.sample((*stratum).into(), SAMPLE_KEYS, &mut rng, |location, _| {
                    sample.push(keyspace.item(location).key);
                });
                sample.sort_unstable();
                sample.dedup();
                sample
            });
            prefixes.insert(shared_prefix(name, sample).into());
        }
        prefixes
    }
}

/// `names` must be sorted.
fn shared_prefix<'a>(name: &'a [u8], mut names: &[&[u8]]) -> &'a [u8] {
    let mut shared = &name[..0];
    for prefix in prefix_lengths(name).map(|length| &name[..length]) {
        let keys_min = if shared.is_empty() { 0 } else { names.len() / SHARING_DIVISOR };
        names = &names[names.partition_point(|it| *it < prefix)..];
        names = &names[..names.partition_point(|it| it.starts_with(prefix))];
        if names.len() < keys_min.max(SHARING_KEYS_MIN) {
            break;
        }
        shared = prefix;
    }
    shared
}
