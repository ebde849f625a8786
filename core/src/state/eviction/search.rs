//! Samples keys in the order of the policy, and collects the best of them as victims. `victims.rs`
//! decides where to look.

use alloc::collections::{BTreeSet, BinaryHeap};
use alloc::vec::Vec;

use super::groups::Group;
use super::protection::{Protection, ProtectionLimits};
use super::{EvictionOrder, Victim, eviction_gain};
use crate::base::canary::{Canary, is_injected};
use crate::base::rng::Rng;
use crate::keyspace::Location;
use crate::keyspace::classes::{ClassUsage, Strata, Stratum};
use crate::state::State;
use crate::state::load::deadlines::PostponedDeadlines;

/// The number of keys that are sampled for each expected victim.
const SAMPLES_PER_VICTIM: usize = 10;
/// If the victims are smaller than expected, a search still takes at most one key in this many.
const SAMPLES_PER_VICTIM_MIN: usize = 4;
const SAMPLE_KEYS_MIN: usize = 64;
/// The most keys that a sample visits in order to find the keys of a rare group.
const VISITED_KEYS_MAX: usize = 32 << 10;
/// A search ends when the names of its victims reach this size, so that they fit in one proposal.
const NAME_BYTES_MAX: usize = 128 << 10;

/// Who searches for victims, which decides what the search may know.
#[derive(Clone, Copy)]
pub(crate) enum Chooser<'a> {
    /// The leader logs its choice, so it may use its own record of reads.
    Leader,
    /// All replicas search while they apply an entry, so they cannot consider reads. They keep the
    /// keys with the names in `spared`.
    AllReplicas { spared: &'a BTreeSet<&'a [u8]> },
}

/// A sampled key. The greatest one is evicted first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    score: u64,
    tie_breaker: u64,
    location: Location,
}

/// Sampled keys, of which only the best part may be taken.
pub(super) struct Sample<'g> {
    candidates: BinaryHeap<Candidate>,
    /// Reading a name is slow, so only a key that is about to be taken is compared with these.
    groups: &'g [&'g Group],
    /// The expected number of candidates, without those that are in no group.
    eligible: usize,
    average_bytes: u64,
    /// Set if the sample has all keys of its strata.
    is_complete: bool,
    taken: usize,
}

impl Sample<'_> {
    /// Estimates the bytes of the candidates that can be taken.
    pub(super) const fn eligible_bytes(&self) -> u64 {
        self.eligible as u64 * self.average_bytes
    }

    /// Records that the last key that was taken is no victim after all.
    pub(super) const fn discount_last(&mut self) {
        self.taken -= 1;
    }

    /// If the best keys have the score `unknown`, which says nothing about their use, prefers the
    /// half of them that was written first. The oldest keys of a full cache have survived because
    /// they are read, so the exact order of writes would be worse than chance.
    fn with_older_half_first(self, state: &State, unknown: u64) -> Self {
        if self.candidates.peek().is_none_or(|best| best.score != unknown) {
            return self;
        }
        let revision = |it: &Candidate| state.keyspace.item(it.location).record.modified_revision;
        let mut candidates = self.candidates.into_vec();
        let tied = candidates.iter_mut().filter(|it| it.score == unknown);
        let mut tied: Vec<_> = tied.map(|it| (revision(it), it)).collect();
        let middle = (tied.len() - 1) / 2;
        let median = tied.select_nth_unstable_by_key(middle, |(revision, _)| *revision).1.0;
        for (revision, candidate) in tied {
            candidate.score += u64::from(revision <= median);
        }
        Self { candidates: candidates.into(), ..self }
    }
}

/// How much a search should find.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wanted {
    pub(crate) bytes: u64,
    pub(crate) victims_max: usize,
}

/// The state of one search for eviction victims. It does not change the replicated state.
pub(super) struct VictimSearch<'a> {
    pub(super) state: &'a State,
    chooser: Chooser<'a>,
    pub(super) rng: Rng,
    /// The limits as they will be once the victims are gone.
    limits: ProtectionLimits,
    victims: Vec<Victim>,
    /// What is still missing.
    wanted: Wanted,
    name_bytes: usize,
}

impl<'a> VictimSearch<'a> {
    pub(super) fn new(
        state: &'a State,
        (chooser, limits): (Chooser<'a>, ProtectionLimits),
        wanted: Wanted,
        seed: u64,
    ) -> Self {
        let (rng, victims) = (Rng::seeded(seed), Vec::new());
        Self { state, chooser, rng, limits, victims, wanted, name_bytes: 0 }
    }

    pub(super) const fn limits(&self) -> &ProtectionLimits {
        &self.limits
    }

    pub(super) const fn is_leader(&self) -> bool {
        matches!(self.chooser, Chooser::Leader)
    }

    pub(super) const fn has_none(&self) -> bool {
        self.victims.is_empty()
    }

    pub(super) fn into_victims(self) -> Vec<Victim> {
        self.victims
    }

    pub(super) fn stratum_of(&self, location: Location) -> Stratum {
        self.state.keyspace.eviction_data(location).stratum()
    }

    /// Charges for visiting keys, if this is part of a request.
    pub(super) fn charge(&self, keys: usize, skipped: usize) {
        if !self.is_leader() {
            self.state.work().search(keys);
            self.state.work().scan_slots(skipped);
        }
    }

    /// Ends the search once it has found `bytes`.
    pub(super) fn limit_to(&mut self, bytes: u64) {
        self.wanted.bytes = self.wanted.bytes.min(bytes);
    }

    /// Makes a key a victim.
    pub(super) fn add(&mut self, location: Location) {
        let (item, bytes) =
            (self.state.keyspace.item(location), eviction_gain(self.state, location));
        self.limits.remove(self.stratum_of(location), item.used_bytes(), bytes);
        self.wanted.bytes = self.wanted.bytes.saturating_sub(bytes);
        self.name_bytes += item.key.len();
        let (key, revision) = (item.key.to_vec(), item.record.modified_revision);
        self.victims.push(Victim { db: location.db as u16, key, revision, bytes });
    }

    /// Takes the best key of a sample that has at most the protection `protection_max`. Returns
    /// `None` if the search has enough victims, or the sample has no more good keys.
    pub(super) fn take_best(
        &self,
        sample: &mut Sample<'_>,
        protection_max: Protection,
    ) -> Option<Location> {
        let Sample { candidates, groups, eligible, is_complete, taken, .. } = sample;
        let wants_more = self.wanted.bytes > 0
            && self.victims.len() < self.wanted.victims_max
            && self.name_bytes < NAME_BYTES_MAX;
        while wants_more
            && (*is_complete
                || *taken * SAMPLES_PER_VICTIM_MIN < (*taken + candidates.len()).min(*eligible))
        {
            let best = candidates.pop()?;
            let (item, stratum) =
                (|| self.state.keyspace.item(best.location), self.stratum_of(best.location));
            let is_spared = matches!(self.chooser, Chooser::AllReplicas { spared }
                if spared.contains(item().key));
            let is_repeated = candidates.peek() == Some(&best);
            let is_outsider = |it: &&Group| it.strata.contains(stratum) && !it.contains(&item());
            if !is_spared
                && !is_repeated
                && !groups.iter().any(is_outsider)
                && self.limits.of_key(self.state, best.location) <= protection_max
            {
                *taken += 1;
                return Some(best.location);
            }
        }
        None
    }

    /// Samples keys in the order of `maxmemory-policy`: all of `strata`, and those of `groups`.
    pub(super) fn sample_by_policy<'g>(
        &mut self,
        strata: Strata,
        groups: &'g [&'g Group],
    ) -> Sample<'g> {
        let (state, seed) = (self.state, self.rng.next());
        let record = |location| state.keyspace.item(location).record;
        let random = |Location { db, slot, position }| {
            Rng::seeded(seed ^ (db << 48 | usize::from(slot) << 32 | position) as u64).next()
        };
        match (state.settings().policy().order, self.chooser) {
            (EvictionOrder::SoonestDeadline, _) => self.sample(strata, groups, |location, _| {
                (!record(location).expires_at, random(location))
            }),
            (EvictionOrder::Random, _) => {
                self.sample(strata, groups, |location, _| (0, random(location)))
            }
            (_, Chooser::Leader) if !is_injected(Canary::EvictionIgnoresReads) => {
                let lru = &state.local.lru;
                let sample = self.sample(strata, groups, |location, word| {
                    (lru.eviction_score(word), random(location))
                });
                sample.with_older_half_first(state, lru.snapshot_score())
            }
            _ => self
                .sample(strata, groups, |location, _| (0, random(location)))
                .with_older_half_first(state, 0),
        }
    }

    /// Samples keys, least recently used first. The last write decides between equal idle times, which
    /// all keys have after a restart.
    pub(super) fn sample_by_use(&mut self, strata: Strata) -> Sample<'static> {
        let (state, knows_reads) = (self.state, self.is_leader());
        self.sample(strata, &[], |location, word| {
            let idle_ms = if knows_reads { state.local.lru.idle_ms(word) } else { 0 };
            (idle_ms, !state.keyspace.item(location).record.modified_revision)
        })
    }

    /// Samples enough keys for the missing bytes. `rank` maps a key and its LRU word to the score and
    /// the tie breaker.
    fn sample<'g>(
        &mut self,
        strata: Strata,
        groups: &'g [&'g Group],
        rank: impl Fn(Location, u32) -> (u64, u64),
    ) -> Sample<'g> {
        let usage = groups.iter().map(|group| group.usage).chain([self.limits.usage(strata)]);
        let ClassUsage { keys, bytes } = usage.sum();
        let average_bytes = (bytes / keys.max(1)).max(1);
        let expected = self.wanted.bytes.div_ceil(average_bytes);
        let eligible = SAMPLES_PER_VICTIM * expected.min(self.wanted.victims_max as u64) as usize;
        let strata = groups.iter().map(|group| group.strata).chain([strata]).collect();
        let all_keys = self.limits.usage(strata).keys as usize;
        let (keys, eligible) = ((keys as usize).min(all_keys), eligible.max(SAMPLE_KEYS_MIN));
        let count = (eligible * all_keys / keys.max(1)).min(all_keys).min(VISITED_KEYS_MAX);
        let mut candidates = Vec::with_capacity(count);
        let skipped = self.state.keyspace.sample(strata, count, &mut self.rng, |location, data| {
            let (score, tie_breaker) = rank(location, data.lru_word());
            candidates.push(Candidate { score, tie_breaker, location });
        });
        // During an import, an expired key is needed only if a later command extends it.
        let postponed = PostponedDeadlines::of(self.state);
        if postponed.start().is_some() {
            let deadline = |it: &Candidate| self.state.keyspace.item(it.location).record.expires_at;
            let expired = candidates.iter_mut().filter(|it| postponed.has_passed(deadline(it)));
            expired.for_each(|it| it.score = u64::MAX);
        }
        self.charge(count, skipped);
        let (eligible, is_complete) = ((count * keys).div_ceil(all_keys.max(1)), count == all_keys);
        Sample {
            candidates: candidates.into(),
            groups,
            eligible,
            average_bytes,
            is_complete,
            taken: 0,
        }
    }
}
