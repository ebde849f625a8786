//! Draws random samples from the keys of some strata, without reading any item.

use alloc::vec::Vec;

use super::classes::Strata;
use super::key_counts::{BUCKET_SLOTS, Bucket};
use super::slot::EvictionData;
use super::{Keyspace, Location};
use crate::base::rng::Rng;

/// Finding a key by its rank is slow, so a sample consists of runs of adjacent keys. There are at
/// least this many runs, because the keys of one database or hash tag are often all in use.
const RUNS_MIN: usize = 32;
const RUN_KEYS_MAX: usize = 32;
/// A run continues at a random position after it has skipped this many keys of other strata.
/// Otherwise, most runs could end at the same keys.
const SKIPPED_KEYS_MAX: usize = 256;

impl Keyspace {
    /// Visits about `count` random keys in `strata`, or all of them if there are no
    /// more. A partial sample can repeat a key. Returns the number of keys that were skipped on the
    /// way. The result depends only on the replicated state and on `rng`.
    #[inline]
    pub(crate) fn sample(
        &self,
        strata: Strata,
        count: usize,
        rng: &mut Rng,
        mut visit: impl FnMut(Location, &EvictionData),
    ) -> usize {
        let (mut first_ranks, mut total, mut skipped) = (Vec::new(), 0, 0);
        for (db, database) in self.databases.numbered().filter(|(_, it)| it.keys > 0) {
            first_ranks.push((total, db));
            total += database.counts.total(strata);
        }
        let (run_keys, runs, start) = if total <= count {
            (total, 1, 0)
        } else {
            let run_keys = (count / RUNS_MIN).clamp(1, RUN_KEYS_MAX);
            (run_keys, count / run_keys, rng.below(total as u64) as usize)
        };
        for run in 0..runs {
            let mut visited = 0;
            while visited < run_keys {
                let rank = (start + run * total / runs + visited) % total;
                let (first, db) = first_ranks[first_ranks.partition_point(|it| it.0 <= rank) - 1];
                let bucket = self.databases[db].counts.find(strata, rank - first);
                let bucket = bucket.expect("the rank is below the number of keys");
                let keys = (bucket.keys - bucket.rank).min(run_keys - visited);
                skipped += self.visit_bucket(db, bucket, strata, keys, rng, &mut visit);
                visited += keys;
            }
        }
        skipped
    }

    /// Visits `count` keys of a bucket, and returns the number of keys of other strata between them.
    /// A hash tag can put all keys into one bucket, so the position of the first is only estimated.
    #[inline]
    fn visit_bucket(
        &self,
        db: usize,
        bucket: Bucket,
        strata: Strata,
        mut count: usize,
        rng: &mut Rng,
        visit: &mut impl FnMut(Location, &EvictionData),
    ) -> usize {
        let (slots, first) = (&self.databases[db].slots, bucket.first_slot as u16);
        let numbers = first..first + BUCKET_SLOTS as u16;
        let all_keys: usize = numbers.clone().map(|slot| slots.at(slot).len()).sum();
        let (mut start, mut skipped) = (bucket.rank * all_keys / bucket.keys, 0);
        let is_partial = count < bucket.keys;
        for slot in numbers.cycle() {
            let items = slots.at(slot);
            if start >= items.len() {
                start -= items.len();
                continue;
            }
            let keys = items.eviction_data().iter().enumerate().skip(core::mem::take(&mut start));
            for (position, data) in keys {
                if !strata.contains(data.stratum()) {
                    skipped += 1;
                    if is_partial && skipped % SKIPPED_KEYS_MAX == 0 {
                        start = rng.below(all_keys as u64) as usize;
                        break;
                    }
                    continue;
                }
                visit(Location { db, slot, position }, data);
                count -= 1;
                if count == 0 {
                    return skipped;
                }
            }
        }
        unreachable!("the cycle has no end")
    }
}
