//! The leader's search for keys to evict. It may use what only this replica knows (`state/local/lru.rs`), because its result goes into the
//! log.
//! It changes nothing.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::{LockLike, Order, Protection, Victim};
use crate::base::rng::Rng;
use crate::keyspace::Place;
use crate::state::State;

/// Adjacent keys in one sample.
const SAMPLE_KEYS: u64 = 24;
/// Evictable keys that are compared for each victim at least, as in Redis. Further samples are taken if protected keys leave fewer.
const COMPARED_MIN: usize = 5;
/// Samples for one victim at most.
const SAMPLES_MAX: usize = 16;
/// Samples in which a heavier lock-like key is looked for.
const HEAVIER_SAMPLES_MAX: usize = 4;
/// Keys that each scan examines when sampling has found no victim.
const SCANNED_MAX: usize = 16_384;

/// One search.
pub(crate) struct Search<'a> {
    state: &'a State,
    rng: Rng,
    /// Keys in all databases.
    keys: u64,
    victims: Vec<Victim>,
    chosen: BTreeSet<Place>,
    missing_bytes: u64,
    victims_max: usize,
    /// No unread lock-like key of this weight or more was found, so none is looked for again.
    absent_weight: usize,
}

impl<'a> Search<'a> {
    /// A search for at most `victims_max` keys that take about `bytes` together.
    pub(crate) fn new(state: &'a State, bytes: u64, victims_max: usize, seed: u64) -> Self {
        Self {
            state,
            rng: Rng::seeded(seed),
            keys: state.keyspace.key_count() as u64,
            victims: Vec::new(),
            chosen: BTreeSet::new(),
            missing_bytes: bytes,
            victims_max,
            absent_weight: usize::MAX,
        }
    }

    /// Returns the victims; none if no key was found that may be evicted.
    pub(crate) fn run(mut self) -> Vec<Victim> {
        if self.keys == 0 {
            return Vec::new();
        }
        if self.order() == Order::SoonestDeadline {
            let soonest = self.soonest();
            self.choose_from(soonest);
        } else {
            while !self.is_done()
                && let Some(place) = self.best_of_samples()
            {
                self.choose(place);
            }
        }
        if self.victims.is_empty() {
            let scanned = self.scan();
            self.choose_from(scanned);
        }
        self.victims
    }

    fn order(&self) -> Order {
        self.state.settings().policy().order
    }

    fn is_done(&self) -> bool {
        self.missing_bytes == 0 || self.victims.len() >= self.victims_max
    }

    fn is_candidate(&self, place: Place) -> bool {
        !self.chosen.contains(&place) && self.state.protection(place) == Protection::Evictable
    }

    /// The key with the highest number is evicted first.
    fn disuse(&self, place: Place) -> u64 {
        match self.order() {
            Order::Random | Order::SoonestDeadline => 0,
            _ => self.state.local.lru.disuse(self.state.lru_word(place)),
        }
    }

    /// Chooses the key that the policy has picked, or a heavier lock-like key in its place.
    fn choose(&mut self, picked: Place) {
        let place = self.heavier_than(picked).unwrap_or(picked);
        let item = self.state.keyspace.item(place);
        let (key, revision) = (item.key.to_vec(), item.record.changed);
        let bytes = self.state.eviction_gain(place);
        self.chosen.insert(place);
        self.missing_bytes = self.missing_bytes.saturating_sub(bytes);
        self.victims.push(Victim { db: place.db as u16, key, revision, bytes });
    }

    fn choose_from(&mut self, places: Vec<Place>) {
        for place in places {
            while !self.is_done() && !self.chosen.contains(&place) {
                self.choose(place);
            }
        }
    }

    /// Up to `count` adjacent keys, from a random one on.
    fn adjacent(&mut self, count: u64) -> impl Iterator<Item = Place> + use<'a> {
        let (state, keys, first) = (self.state, self.keys, self.rng.below(self.keys));
        (0..count.min(keys)).filter_map(move |step| state.place((first + step) % keys))
    }

    fn best_of_samples(&mut self) -> Option<Place> {
        let mut compared = Vec::new();
        for _ in 0..SAMPLES_MAX {
            let sample = self.adjacent(SAMPLE_KEYS);
            let mut sample: Vec<_> = sample.map(|it| (Reverse(self.disuse(it)), it)).collect();
            sample.sort_by_key(|(disuse, _)| *disuse);
            let candidates = sample.into_iter().filter(|(_, place)| self.is_candidate(*place));
            compared.extend(candidates.take(COMPARED_MIN));
            if compared.len() >= COMPARED_MIN {
                break;
            }
        }
        compared.into_iter().min_by_key(|(disuse, _)| *disuse).map(|(_, place)| place)
    }

    /// If `picked` is lock-like, looks for a clearly larger or longer-lived lock-like key to evict instead. A held lock is not read, so
    /// the policy alone would take it first. Keys that were used since their creation are left to the policy: otherwise even the busiest
    /// large entry could never stay in the cache.
    fn heavier_than(&mut self, picked: Place) -> Option<Place> {
        let state = self.state;
        let weight_min = LockLike::of(&state.keyspace.item(picked))?.heavier_weight();
        let may_exist =
            weight_min < self.absent_weight && state.keyspace.locks().has_weight(weight_min);
        if !(may_exist && state.settings().protects()) {
            return None;
        }
        for _ in 0..HEAVIER_SAMPLES_MAX {
            let sample = self.adjacent(SAMPLE_KEYS);
            let heaviest = sample
                .filter(|place| !state.local.lru.was_reused(state.lru_word(*place)))
                .filter_map(|place| {
                    Some((LockLike::of(&state.keyspace.item(place))?.weight(), place))
                })
                .filter(|(weight, place)| *weight >= weight_min && self.is_candidate(*place))
                .max_by_key(|(weight, place)| (*weight, self.disuse(*place)));
            if let Some((_, place)) = heaviest {
                return Some(place);
            }
        }
        self.absent_weight = weight_min;
        None
    }

    /// The evictable keys with the soonest deadlines.
    fn soonest(&self) -> Vec<Place> {
        let mut found = Vec::new();
        for (db, database) in self.state.keyspace.databases().numbered() {
            let due =
                database.deadlines().iter().map(|due| self.state.keyspace.find_deadline(db, due));
            found.extend(due.filter(|place| self.is_candidate(*place)).take(self.victims_max));
        }
        found.sort_by_key(|place| self.state.keyspace.item(*place).record.expires_at);
        found
    }

    /// Finds the few evictable keys among many protected ones, best first. It examines both ends of the index of deadlines, so that keys
    /// without a TTL cannot hide those with one, and then a run of adjacent keys. Returns keys of last resort only if it finds no others.
    fn scan(&mut self) -> Vec<Place> {
        let adjacent = self.adjacent(SCANNED_MAX as u64);
        let expiring = self.state.keyspace.databases().numbered().flat_map(|(db, database)| {
            let deadlines = database.deadlines();
            let rest = (deadlines.count() as usize).saturating_sub(SCANNED_MAX);
            let latest = deadlines.iter().rev().take(SCANNED_MAX);
            latest.chain(deadlines.iter().take(rest.min(SCANNED_MAX))).map(move |due| (db, due))
        });
        let expiring = expiring.map(|(db, due)| self.state.keyspace.find_deadline(db, due));
        let mut last_resort = Vec::new();
        let mut is_evictable = |place: &Place| {
            let protection = self.state.protection(*place);
            if protection == Protection::LastResort {
                last_resort.push(*place);
            }
            protection == Protection::Evictable
        };
        let wanted = self.victims_max.max(SAMPLE_KEYS as usize);
        let mut found: Vec<Place> = expiring.filter(&mut is_evictable).take(wanted).collect();
        if found.is_empty() {
            found.extend(adjacent.filter(&mut is_evictable).take(wanted));
        }
        if found.is_empty() {
            let weight =
                |place| LockLike::of(&self.state.keyspace.item(place)).map(LockLike::weight);
            last_resort.sort_by_cached_key(|place| Reverse((weight(*place), self.disuse(*place))));
            return last_resort;
        }
        found.sort_by_key(|place| Reverse(self.disuse(*place)));
        found
    }
}
