//! The leader's read-only search for keys to evict. It may use node-local data
//! (`state/local/lru.rs`), because the result is replicated through the log.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::{EvictionOrder, LockLike, Protection, Victim, eviction_gain, location_at, protection};
use crate::base::key_hash::SLOTS;
use crate::base::rng::Rng;
use crate::keyspace::Location;
use crate::state::State;
use crate::state::local::lru::lru_word;

/// The number of keys in one sample.
const SAMPLE_KEYS: u64 = 24;
/// A slot with this many more keys than twice the average holds keys that share a hash tag.
const TAGGED_KEYS_MIN: usize = 8;
/// The minimum number of evictable keys compared per victim, as in Redis. More samples are taken if
/// too many keys are protected.
const COMPARED_MIN: usize = 5;
/// The maximum number of samples per victim.
const SAMPLES_MAX: usize = 16;
/// The maximum number of samples searched for a heavier lock-like key.
const HEAVIER_SAMPLES_MAX: usize = 4;
/// The number of keys that each fallback scan examines when sampling finds no victim.
const SCANNED_MAX: usize = 16_384;
/// The maximum number of scans before a write is refused. Writes wait for all of them.
const SCANS_MAX: u64 = 64;

/// The state of one search for eviction victims.
pub(crate) struct VictimSearch<'a> {
    state: &'a State,
    rng: Rng,
    /// Keys in all databases.
    keys: u64,
    victims: Vec<Victim>,
    chosen: BTreeSet<Location>,
    /// A reusable buffer for the scores of one sample.
    sample: Vec<(Reverse<u64>, Location)>,
    missing_bytes: u64,
    victims_max: usize,
    /// The lowest weight for which a search failed to find an unread lock-like key. Searches for
    /// this or a higher weight are skipped.
    absent_weight: usize,
}

impl<'a> VictimSearch<'a> {
    /// Creates a search for up to `victims_max` keys with a total size of about `bytes`.
    pub(crate) fn new(state: &'a State, bytes: u64, victims_max: usize, seed: u64) -> Self {
        Self {
            state,
            rng: Rng::seeded(seed),
            keys: state.keyspace.key_count() as u64,
            victims: Vec::new(),
            chosen: BTreeSet::new(),
            sample: Vec::new(),
            missing_bytes: bytes,
            victims_max,
            absent_weight: usize::MAX,
        }
    }

    /// Returns the victims, or an empty list if no evictable key was found.
    pub(crate) fn run(mut self) -> Vec<Victim> {
        if self.keys == 0 {
            return Vec::new();
        }
        if self.order() == EvictionOrder::SoonestDeadline {
            let soonest = self.soonest();
            self.choose_from(soonest);
        } else {
            while !self.is_done()
                && let Some(location) = self.best_of_samples()
            {
                self.choose(location);
            }
        }
        if self.victims.is_empty() {
            let first = self.rng.below(self.keys);
            let scanned = self.scan(first);
            self.choose_from(scanned);
        }
        self.victims
    }

    /// Searches one part of the keys that [`Self::run`] may have missed. Returns `None` if there is no
    /// part with this number.
    pub(crate) fn run_part(mut self, part: u64) -> Option<Vec<Victim>> {
        let parts = self.keys.div_ceil(SCANNED_MAX as u64).min(SCANS_MAX);
        // A volatile policy finds its keys in the expiry index.
        (parts > 1 && part < parts && !self.state.settings().policy().is_volatile()).then(|| {
            let scanned = self.scan(part);
            self.choose_from(scanned);
            self.victims
        })
    }

    fn order(&self) -> EvictionOrder {
        self.state.settings().policy().order
    }

    fn is_done(&self) -> bool {
        self.missing_bytes == 0 || self.victims.len() >= self.victims_max
    }

    fn is_candidate(&self, location: Location) -> bool {
        !self.chosen.contains(&location)
            && protection(self.state, location) == Protection::Evictable
    }

    /// The key with the highest score is evicted first.
    fn eviction_score(&self, location: Location) -> u64 {
        self.score_of_word(self.order(), lru_word(self.state, location))
    }

    fn score_of_word(&self, order: EvictionOrder, lru_word: u32) -> u64 {
        match order {
            EvictionOrder::Random | EvictionOrder::SoonestDeadline => 0,
            _ => self.state.local.lru.eviction_score(lru_word),
        }
    }

    /// Adds the key picked by the policy to the victims, or a heavier lock-like key in its place.
    fn choose(&mut self, picked: Location) {
        let location = self.heavier_than(picked).unwrap_or(picked);
        let item = self.state.keyspace.item(location);
        let (key, revision) = (item.key.to_vec(), item.record.modified_revision.to_le_bytes());
        let bytes = eviction_gain(self.state, location);
        self.chosen.insert(location);
        self.missing_bytes = self.missing_bytes.saturating_sub(bytes);
        self.victims.push(Victim { db: location.db as u16, key, revision, bytes });
    }

    fn choose_from(&mut self, locations: Vec<Location>) {
        for location in locations {
            while !self.is_done() && !self.chosen.contains(&location) {
                self.choose(location);
            }
        }
    }

    /// Returns up to `count` keys at equal distances, starting at the rank `first`.
    fn spaced(&self, first: u64, count: u64) -> impl Iterator<Item = Location> + use<'a> {
        let (state, keys) = (self.state, self.keys);
        let count = count.min(keys);
        (0..count).filter_map(move |step| location_at(state, (first + step * keys / count) % keys))
    }

    /// Appends the scores of `SAMPLE_KEYS` keys. They are usually adjacent, so that only one key per
    /// slot is looked up by its rank. Keys that share a hash tag are often all hot or all protected, so
    /// the sample takes one of them, and continues at a random key.
    fn take_sample(&mut self, sample: &mut Vec<(Reverse<u64>, Location)>) {
        let (mut rank, count) = (self.rng.below(self.keys), SAMPLE_KEYS.min(self.keys) as usize);
        let (order, usual_max) = (self.order(), 2 * self.keys as usize / SLOTS + TAGGED_KEYS_MIN);
        while sample.len() < count
            && let Some(start) = location_at(self.state, rank % self.keys)
        {
            let slot_keys = self.state.keyspace.items(start.db, start.slot).len();
            let is_tagged = slot_keys > usual_max && self.keys > SAMPLE_KEYS;
            let taken =
                if is_tagged { 1 } else { (slot_keys - start.position).min(count - sample.len()) };
            let words = self.state.keyspace.lru_words_from(start).zip(start.position..);
            sample.extend(words.take(taken).map(|(word, position)| {
                (Reverse(self.score_of_word(order, word)), Location { position, ..start })
            }));
            rank = if is_tagged { self.rng.below(self.keys) } else { rank + taken as u64 };
        }
    }

    fn best_of_samples(&mut self) -> Option<Location> {
        let (mut compared, mut sample) = (Vec::new(), core::mem::take(&mut self.sample));
        for _ in 0..SAMPLES_MAX {
            sample.clear();
            self.take_sample(&mut sample);
            // Checking a key means a cache miss. If the best one may be evicted, the others are
            // irrelevant.
            let best = sample.iter().min_by_key(|(eviction_score, _)| *eviction_score);
            if let Some((_, best)) =
                best.filter(|(_, it)| compared.is_empty() && self.is_candidate(*it))
            {
                let best = *best;
                self.sample = sample;
                return Some(best);
            }
            sample.sort_by_key(|(eviction_score, _)| *eviction_score);
            let candidates = sample.iter().filter(|(_, location)| self.is_candidate(*location));
            compared.extend(candidates.take(COMPARED_MIN).copied());
            if compared.len() >= COMPARED_MIN {
                break;
            }
        }
        compared
            .into_iter()
            .min_by_key(|(eviction_score, _)| *eviction_score)
            .map(|(_, location)| location)
    }

    /// If `picked` is lock-like, looks for a significantly larger or longer-lived lock-like key to
    /// evict instead. A held lock is never read, so the policy alone would evict it first. Keys
    /// that have been used since their creation are excluded from this search. Otherwise, large
    /// entries could never stay in the cache, no matter how hot they were.
    fn heavier_than(&mut self, picked: Location) -> Option<Location> {
        let state = self.state;
        let weight_min = LockLike::of(&state.keyspace.item(picked))?.heavier_weight();
        let may_exist =
            weight_min < self.absent_weight && state.keyspace.locks().has_weight(weight_min);
        if !(may_exist && state.settings().protects_locks_and_queues()) {
            return None;
        }
        for _ in 0..HEAVIER_SAMPLES_MAX {
            let first = self.rng.below(self.keys);
            let sample = self.spaced(first, SAMPLE_KEYS);
            let heaviest = sample
                .filter(|location| !state.local.lru.was_reused(lru_word(state, *location)))
                .filter_map(|candidate| {
                    Some((LockLike::of(&state.keyspace.item(candidate))?.weight(), candidate))
                })
                .filter(|(weight, location)| *weight >= weight_min && self.is_candidate(*location))
                .max_by_key(|(weight, candidate)| (*weight, self.eviction_score(*candidate)));
            if let Some((_, location)) = heaviest {
                return Some(location);
            }
        }
        self.absent_weight = weight_min;
        None
    }

    /// Returns the evictable keys that expire soonest.
    fn soonest(&self) -> Vec<Location> {
        let mut found = Vec::new();
        for (db, database) in self.state.keyspace.databases().numbered() {
            let due =
                database.deadlines().iter().map(|due| self.state.keyspace.find_deadline(db, due));
            found
                .extend(due.filter(|location| self.is_candidate(*location)).take(self.victims_max));
        }
        found.sort_by_key(|location| self.state.keyspace.item(*location).record.expires_at);
        found
    }

    /// Finds evictable keys when almost all keys are protected, and returns them best first. It
    /// examines both ends of the expiry index first, so that keys without a TTL cannot crowd out
    /// keys with one. It then examines keys from all slots, starting at the rank `first`.
    /// Last-resort keys are returned only if there are no others.
    fn scan(&self, first: u64) -> Vec<Location> {
        let spaced = self.spaced(first, SCANNED_MAX as u64);
        let expiring = self.state.keyspace.databases().numbered().flat_map(|(db, database)| {
            let deadlines = database.deadlines();
            let rest = (deadlines.count() as usize).saturating_sub(SCANNED_MAX);
            let latest = deadlines.iter().rev().take(SCANNED_MAX);
            latest.chain(deadlines.iter().take(rest.min(SCANNED_MAX))).map(move |due| (db, due))
        });
        let expiring = expiring.map(|(db, due)| self.state.keyspace.find_deadline(db, due));
        let mut last_resort = Vec::new();
        let mut is_evictable = |location: &Location| {
            let protection = protection(self.state, *location);
            if protection == Protection::LastResort {
                last_resort.push(*location);
            }
            protection == Protection::Evictable
        };
        let limit = self.victims_max.max(SAMPLE_KEYS as usize);
        let mut found: Vec<Location> = expiring.filter(&mut is_evictable).take(limit).collect();
        if found.is_empty() {
            found.extend(spaced.filter(&mut is_evictable).take(limit));
        }
        if found.is_empty() {
            let weight =
                |location| LockLike::of(&self.state.keyspace.item(location)).map(LockLike::weight);
            last_resort.sort_by_cached_key(|location| {
                Reverse((weight(*location), self.eviction_score(*location)))
            });
            return last_resort;
        }
        found.sort_by_key(|location| Reverse(self.eviction_score(*location)));
        found
    }
}
