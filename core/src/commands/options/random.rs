//! Random sampling of a collection's elements, for HRANDFIELD, SRANDMEMBER, SPOP and ZRANDMEMBER.
//! The result depends only on the seed.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::base::budget::{Budget, REPLY_BYTES};
use crate::base::error::{ReplyError, Result};
use crate::base::rng::Rng;

/// The maximum number of elements that one command may sample with repetition. Redis has no limit
/// and can run out of memory.
pub(in crate::commands) const REPEATED_MAX: u64 = 1 << 20;
/// A full scan is faster than individual lookups when more than `1 / FULL_SCAN_RATIO` of the
/// elements are requested.
const FULL_SCAN_RATIO: usize = 8;
/// Bytes reserved for each chosen element: its rank, its slot in the result, and two reply
/// elements.
pub(in crate::commands) const CHOSEN_BYTES: usize = 4 * REPLY_BYTES;

/// Returns `count` distinct ranks below `length`, sampled uniformly with Floyd's algorithm
/// (Bentley, "A sample of brilliance", 1987).
pub(in crate::commands) fn ranks(rng: &mut Rng, count: usize, length: usize) -> BTreeSet<usize> {
    let mut chosen = BTreeSet::new();
    for last in length.saturating_sub(count)..length {
        let rank = rng.below(last as u64 + 1) as usize;
        if !chosen.insert(rank) {
            chosen.insert(last);
        }
    }
    chosen
}

/// Returns a random rank below `length`, which must not be 0.
pub(in crate::commands) fn rank(rng: &mut Rng, length: usize) -> usize {
    rng.below(length as u64) as usize
}

/// Samples `count` of `length` elements, with repetition if `count` is negative. `all` iterates
/// over the elements, and `at` looks one up by rank.
///
/// # Errors
/// The sample exceeds the memory budget or the limit on repetition.
pub(in crate::commands) fn choose<T: Clone>(
    (seed, budget): (u64, &Budget),
    count: i64,
    length: usize,
    mut all: impl Iterator<Item = T>,
    at: impl Fn(usize) -> Option<T>,
) -> Result<Vec<T>> {
    let mut rng = Rng::seeded(seed);
    let requested = count.unsigned_abs();
    if length == 0 {
        return Ok(Vec::new());
    }
    if count < 0 {
        if requested > REPEATED_MAX {
            return Err(ReplyError::from_static("ERR value is out of range"));
        }
        budget.reserve_each(requested as usize, CHOSEN_BYTES)?;
        if requested <= (length / FULL_SCAN_RATIO) as u64 {
            return Ok((0..requested).filter_map(|_| at(rank(&mut rng, length))).collect());
        }
        budget.reserve_each(length, size_of::<T>())?;
        let all: Vec<T> = all.collect();
        return Ok((0..requested)
            .filter_map(|_| all.get(rank(&mut rng, length)).cloned())
            .collect());
    }
    budget.reserve_each(requested.min(length as u64) as usize, CHOSEN_BYTES)?;
    let Some(sample_size) = usize::try_from(requested).ok().filter(|requested| *requested < length)
    else {
        return Ok(all.collect());
    };
    let ranks = ranks(&mut rng, sample_size, length);
    if sample_size <= length / FULL_SCAN_RATIO {
        return Ok(ranks.into_iter().filter_map(at).collect());
    }
    let (mut chosen, mut next) = (Vec::with_capacity(sample_size), 0);
    for rank in ranks {
        chosen.extend(all.nth(rank - next));
        next = rank + 1;
    }
    Ok(chosen)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(seed: u64, count: i64, length: usize) -> Vec<usize> {
        choose((seed, &Budget::unlimited()), count, length, 0..length, Some)
            .expect("count is within the limit")
    }

    #[test]
    fn only_negative_count_allows_duplicates() {
        for (seed, length) in (0..200).map(|seed| (seed, 1 + seed as usize % 90)) {
            for count in [0, 1, 2, 5, 40, 89, 90, 91, i64::MAX] {
                let choice = chosen(seed, count, length);
                assert_eq!(choice.len() as i64, count.min(length as i64));
                assert!(choice.is_sorted_by(|one, other| one < other));
                assert!(choice.iter().all(|rank| *rank < length));
                assert_eq!(choice, chosen(seed, count, length));
            }
            for count in [1, 2, 50, 500] {
                let choice = chosen(seed, -count, length);
                assert!(choice.len() as i64 == count && choice.iter().all(|rank| *rank < length));
            }
        }
        assert!(choose((1, &Budget::unlimited()), -(1 << 21), 3, 0..3, Some).is_err());
        assert!(chosen(1, i64::MIN + 1, 0).is_empty());
    }

    #[test]
    fn choices_are_uniform() {
        let mut counts = alloc::collections::BTreeMap::<Vec<usize>, u32>::new();
        for seed in 0..10_000 {
            *counts.entry(chosen(seed, 2, 5)).or_default() += 1;
        }
        assert_eq!(counts.len(), 10);
        assert!(counts.values().all(|counts| (850..1150).contains(counts)), "{counts:?}");
    }
}
