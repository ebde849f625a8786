//! An even sample of the keys that were recently found, missed and evicted.
//!
//! Each period keeps all events until it has too many, and then every other one of them, and so on. The
//! memory is therefore bounded, and the cost of an event approaches one multiplication.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use core::cmp::Reverse;

/// The most events of one kind that a period keeps, and the most bytes of their names.
const EVENTS_MAX: usize = 1024;
const NAMES_BYTES_MAX: usize = 64 << 10;
/// A longer name is kept as an empty one, because a part of it could not be checked against ACL rules.
pub(crate) const NAME_BYTES_MAX: usize = 1024;
/// Fewer samples of a key or a prefix may be chance, unless each stands only for itself.
pub(crate) const SAMPLES_MIN: usize = 5;

/// What has happened to a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyEvent {
    /// A lookup has found it.
    Hit,
    /// A lookup has not found it.
    Miss,
    /// It was evicted.
    Eviction,
}

impl KeyEvent {
    /// All kinds, in the order of their discriminants.
    pub const ALL: [Self; 3] = [Self::Hit, Self::Miss, Self::Eviction];
}

/// Spreads consecutive numbers evenly. A fixed stride would never see some keys of a periodic load.
const fn scatter(number: u64) -> u64 {
    number.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

#[derive(Clone, Copy, Debug)]
struct Event {
    number: u64,
    db: u16,
    name_bytes: u16,
}

#[derive(Clone, Debug, Default)]
struct Period {
    events: Vec<Event>,
    /// The names of the events, joined. Separate allocations would keep many pages from being freed.
    names: Vec<u8>,
    /// Each event stands for `2^thinned`.
    thinned: u32,
}

impl Period {
    const fn threshold(&self) -> u64 {
        u64::MAX >> self.thinned
    }

    fn iter(&self) -> impl Iterator<Item = (Event, &[u8])> {
        self.events.iter().scan(0, |end, event| {
            let start = core::mem::replace(end, *end + usize::from(event.name_bytes));
            Some((*event, &self.names[start..*end]))
        })
    }

    fn thin(&mut self) {
        self.thinned += 1;
        let (threshold, mut read, mut kept) = (self.threshold(), 0, 0);
        self.events.retain(|event| {
            let name = read..read + usize::from(event.name_bytes);
            read = name.end;
            let is_kept = scatter(event.number) < threshold;
            if is_kept {
                self.names.copy_within(name, kept);
                kept += usize::from(event.name_bytes);
            }
            is_kept
        });
        self.names.truncate(kept);
    }
}

/// An event that stands for several.
#[derive(Clone, Copy, Debug)]
pub struct SampledEvent<'a> {
    /// What has happened.
    pub kind: KeyEvent,
    /// The value of its kind's counter in INFO just after the event.
    pub number: u64,
    /// The database of the key.
    pub db: u16,
    /// The name of the key.
    pub name: &'a [u8],
    /// How many events it stands for.
    pub weight: u64,
}

/// The samples of the previous and the current period, for each kind of event.
#[derive(Clone, Debug, Default)]
pub struct KeyActivity([[Period; 2]; 3]);

impl KeyActivity {
    /// Returns all sampled events.
    pub fn events(&self) -> impl Iterator<Item = SampledEvent<'_>> {
        KeyEvent::ALL.into_iter().zip(&self.0).flat_map(|(kind, periods)| {
            periods.iter().flat_map(move |period| {
                let weight = 1 << period.thinned;
                period.iter().map(move |(Event { number, db, .. }, name)| SampledEvent {
                    kind,
                    number,
                    db,
                    name,
                    weight,
                })
            })
        })
    }

    /// Returns the database, the name and the estimated lookups of the most read keys, in descending order.
    pub fn hottest(&self) -> Vec<(u16, &[u8], u64)> {
        let mut keys = BTreeMap::<_, (u64, usize)>::new();
        for event in self.events().filter(|it| it.kind != KeyEvent::Eviction && !it.name.is_empty())
        {
            let (lookups, samples) = keys.entry((event.db, event.name)).or_default();
            (*lookups, *samples) = (*lookups + event.weight, *samples + 1);
        }
        keys.retain(|_, (lookups, samples)| *samples >= SAMPLES_MIN || *lookups == *samples as u64);
        let mut keys: Vec<_> =
            keys.into_iter().map(|((db, name), (lookups, _))| (db, name, lookups)).collect();
        keys.sort_unstable_by_key(|&(db, name, lookups)| (Reverse(lookups), db, name));
        keys
    }
}

/// Takes the samples. It is off until its first period begins.
#[derive(Debug, Default)]
pub(crate) struct ActivitySampler {
    /// For each kind, an event is kept if its scattered number is lower.
    thresholds: [Cell<u64>; 3],
    activity: RefCell<KeyActivity>,
}

impl ActivitySampler {
    /// `number` must be higher than that of the earlier events of this kind.
    #[inline]
    pub(crate) fn offer(&self, kind: KeyEvent, number: u64, db: usize, name: &[u8]) {
        if scatter(number) < self.thresholds[kind as usize].get() {
            self.keep(kind, number, db, name);
        }
    }

    #[cold]
    fn keep(&self, kind: KeyEvent, number: u64, db: usize, name: &[u8]) {
        let [_, period] = &mut self.activity.borrow_mut().0[kind as usize];
        let name = if name.len() <= NAME_BYTES_MAX { name } else { &[] };
        period.events.push(Event { number, db: db as u16, name_bytes: name.len() as u16 });
        period.names.extend_from_slice(name);
        while period.events.len() == EVENTS_MAX
            || period.names.len() > NAMES_BYTES_MAX - NAME_BYTES_MAX
        {
            period.thin();
        }
        self.thresholds[kind as usize].set(period.threshold());
    }

    /// Forgets the events of the current period that have a higher number.
    pub(crate) fn discard_after(&self, kind: KeyEvent, number: u64) {
        let [_, period] = &mut self.activity.borrow_mut().0[kind as usize];
        while let Some(event) = period.events.pop_if(|it| it.number > number) {
            period.names.truncate(period.names.len() - usize::from(event.name_bytes));
        }
    }

    pub(crate) fn is_on(&self) -> bool {
        self.thresholds[0].get() > 0
    }

    /// Forgets the previous period, and makes the current one the previous.
    pub(crate) fn begin_period(&self) {
        for [previous, current] in &mut self.activity.borrow_mut().0 {
            *previous = core::mem::take(current);
        }
        self.thresholds.iter().for_each(|threshold| threshold.set(u64::MAX));
    }

    pub(crate) fn restart(&self) {
        self.activity.take();
        self.begin_period();
    }

    pub(crate) fn activity(&self) -> KeyActivity {
        self.activity.borrow().clone()
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;

    #[test]
    fn a_million_names_take_bounded_memory_and_do_not_hide_a_hot_key() {
        let sampler = ActivitySampler::default();
        sampler.restart();
        for number in 1..=2_000_000 {
            // With a fixed stride, only one of the two kinds would be seen.
            let name =
                if number % 2 == 0 { format!("prefix{number}:{:200}", "") } else { "hot".into() };
            sampler.offer(KeyEvent::Miss, number, 3, name.as_bytes());
        }
        let activity = sampler.activity.borrow();
        let [_, period] = &activity.0[KeyEvent::Miss as usize];
        assert!(
            period.events.capacity() <= EVENTS_MAX
                && period.names.capacity() <= 2 * NAMES_BYTES_MAX
        );
        let [(3, b"hot", lookups)] = activity.hottest()[..] else {
            panic!("{:?}", activity.hottest())
        };
        assert!((900_000..1_100_000).contains(&lookups), "{lookups}");
    }

    #[test]
    fn evenly_read_keys_are_not_hot() {
        let (sampler, mut rng) = (ActivitySampler::default(), crate::base::rng::Rng::seeded(1));
        sampler.restart();
        for number in 1..=30_000 {
            sampler.offer(KeyEvent::Hit, number, 0, format!("{}", rng.below(10_000)).as_bytes());
        }
        assert!(sampler.activity().hottest().is_empty());
    }

    #[test]
    fn discarded_and_old_events_are_forgotten() {
        let sampler = ActivitySampler::default();
        let names =
            || sampler.activity().events().flat_map(|it| it.name.to_vec()).collect::<Vec<_>>();
        sampler.restart();
        for (number, name) in (1..).zip([b"a", b"b", b"c"]) {
            sampler.offer(KeyEvent::Hit, number, 0, name);
        }
        sampler.discard_after(KeyEvent::Hit, 1);
        sampler.begin_period();
        sampler.offer(KeyEvent::Hit, 2, 0, b"d");
        assert_eq!(names(), b"ad");
        sampler.begin_period();
        assert_eq!(names(), b"d");
    }
}
