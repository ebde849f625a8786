//! The read-only search for keys to evict. It samples the classes that may be evicted, and takes
//! the keys that the policy ranks first.

use alloc::collections::{BTreeMap, BTreeSet, BinaryHeap};
use alloc::vec::Vec;

use super::protection::{Protection, ProtectionLimits};
use super::{EvictionOrder, Victim, eviction_gain};
use crate::base::canary::{Canary, is_injected};
use crate::base::rng::Rng;
use crate::keyspace::Location;
use crate::keyspace::classes::{ClassSet, EvictionClass};
use crate::state::State;
use crate::state::load::deadlines::PostponedDeadlines;

/// The number of keys that are sampled for each expected victim.
const SAMPLES_PER_VICTIM: usize = 10;
/// If the victims are smaller than expected, a search still takes at most one key in this many.
const SAMPLES_PER_VICTIM_MIN: usize = 4;
const SAMPLE_KEYS_MIN: usize = 64;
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
struct Sample {
    candidates: BinaryHeap<Candidate>,
    /// Set if the sample has all keys of its classes.
    is_complete: bool,
    taken: usize,
}

impl Sample {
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

/// The state of one search for eviction victims.
pub(crate) struct VictimSearch<'a> {
    state: &'a State,
    chooser: Chooser<'a>,
    rng: Rng,
    /// The limits as they will be once the victims are gone.
    limits: ProtectionLimits,
    victims: Vec<Victim>,
    victims_max: usize,
    missing_bytes: u64,
    name_bytes: usize,
}

impl<'a> VictimSearch<'a> {
    /// Returns up to `victims_max` keys with a total size of about `bytes`. Returns fewer if the
    /// sample has too few good ones.
    pub(crate) fn run(
        state: &'a State,
        chooser: Chooser<'a>,
        bytes: u64,
        victims_max: usize,
        seed: u64,
    ) -> Vec<Victim> {
        if !state.evicts() {
            return Vec::new();
        }
        let mut search = Self {
            state,
            chooser,
            rng: Rng::seeded(seed),
            limits: ProtectionLimits::of(state),
            victims: Vec::new(),
            victims_max,
            missing_bytes: bytes,
            name_bytes: 0,
        };
        let protections = EvictionClass::ALL.map(|class| search.limits.of_class(class));
        search
            .choose_from(protections.map(|it| it == Protection::Evictable), Protection::Evictable);
        // Protected locks can fill a sample, so each class also gets a sample of its own.
        for protection_max in [Protection::Evictable, Protection::LastResort] {
            for (class, protection) in EvictionClass::ALL.into_iter().zip(protections) {
                if search.victims.is_empty() && protection <= protection_max {
                    search.choose_from(only(class), protection_max);
                }
            }
        }
        search.victims
    }

    fn choose_from(&mut self, classes: ClassSet, protection_max: Protection) {
        let (mut sample, mut collections) = (self.sample_by_policy(classes), BTreeMap::new());
        while self.missing_bytes > 0
            && self.victims.len() < self.victims_max
            && self.name_bytes < NAME_BYTES_MAX
            && let Some(mut location) = self.take_best(&mut sample, protection_max)
        {
            // Under every policy, a queue that is in use must outlast the idle collections.
            let class = self.state.keyspace.eviction_data(location).class();
            if class.is_collection() {
                let by_use = collections.entry(class).or_insert_with(|| self.sample_by_use(class));
                let Some(oldest) = self.take_best(by_use, protection_max) else { return };
                location = oldest;
            }
            let (item, bytes) =
                (self.state.keyspace.item(location), eviction_gain(self.state, location));
            self.limits.remove(class, item.used_bytes());
            self.missing_bytes = self.missing_bytes.saturating_sub(bytes);
            self.name_bytes += item.key.len();
            let (key, revision) = (item.key.to_vec(), item.record.modified_revision);
            self.victims.push(Victim { db: location.db as u16, key, revision, bytes });
        }
    }

    /// Takes the best key of a sample that has at most the protection `protection_max`.
    fn take_best(&self, sample: &mut Sample, protection_max: Protection) -> Option<Location> {
        let Sample { candidates, is_complete, taken } = sample;
        while *is_complete || *taken * SAMPLES_PER_VICTIM_MIN < *taken + candidates.len() {
            let best = candidates.pop()?;
            let is_spared = matches!(self.chooser, Chooser::AllReplicas { spared }
                if spared.contains(self.state.keyspace.item(best.location).key));
            let is_repeated = candidates.peek() == Some(&best);
            if !is_spared
                && !is_repeated
                && self.limits.of_key(self.state, best.location) <= protection_max
            {
                *taken += 1;
                return Some(best.location);
            }
        }
        None
    }

    /// Samples keys in the order of `maxmemory-policy`.
    fn sample_by_policy(&mut self, classes: ClassSet) -> Sample {
        let (state, seed) = (self.state, self.rng.next());
        let record = |location| state.keyspace.item(location).record;
        let random = |Location { db, slot, position }| {
            Rng::seeded(seed ^ (db << 48 | usize::from(slot) << 32 | position) as u64).next()
        };
        match (state.settings().policy().order, self.chooser) {
            (EvictionOrder::SoonestDeadline, _) => {
                self.sample(classes, |location, _| (!record(location).expires_at, random(location)))
            }
            (EvictionOrder::Random, _) => self.sample(classes, |location, _| (0, random(location))),
            (_, Chooser::Leader) if !is_injected(Canary::EvictionIgnoresReads) => {
                let lru = &state.local.lru;
                let sample = self
                    .sample(classes, |location, word| (lru.eviction_score(word), random(location)));
                sample.with_older_half_first(state, lru.snapshot_score())
            }
            _ => self
                .sample(classes, |location, _| (0, random(location)))
                .with_older_half_first(state, 0),
        }
    }

    /// Samples the keys of a class, least recently used first. The last write decides between equal
    /// idle times, which all keys have after a restart.
    fn sample_by_use(&mut self, class: EvictionClass) -> Sample {
        let (state, knows_reads) = (self.state, matches!(self.chooser, Chooser::Leader));
        self.sample(only(class), |location, word| {
            let idle_ms = if knows_reads { state.local.lru.idle_ms(word) } else { 0 };
            (idle_ms, !state.keyspace.item(location).record.modified_revision)
        })
    }

    /// Samples enough keys for the missing bytes. `rank` maps a key and its LRU word to the score and
    /// the tie breaker.
    fn sample(&mut self, classes: ClassSet, rank: impl Fn(Location, u32) -> (u64, u64)) -> Sample {
        let selected = EvictionClass::ALL.into_iter().filter(|class| classes[*class as usize]);
        let usage = selected.map(|class| self.limits.usage(class));
        let (keys, bytes) = usage.fold((0, 0), |sum, it| (sum.0 + it.keys, sum.1 + it.bytes));
        let expected = self.missing_bytes.div_ceil((bytes / keys.max(1)).max(1));
        let count = SAMPLES_PER_VICTIM * expected.min(self.victims_max as u64) as usize;
        let count = count.max(SAMPLE_KEYS_MIN).min(keys as usize);
        let mut candidates = Vec::with_capacity(count);
        let skipped =
            self.state.keyspace.sample(classes, count, &mut self.rng, |location, data| {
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
        if matches!(self.chooser, Chooser::AllReplicas { .. }) {
            self.state.work().search(count);
            self.state.work().scan_slots(skipped);
        }
        Sample { candidates: candidates.into(), is_complete: count as u64 == keys, taken: 0 }
    }
}

fn only(class: EvictionClass) -> ClassSet {
    EvictionClass::ALL.map(|other| other == class)
}
