//! How lately, or how often, keys were used: one word for each, by which victims are chosen when memory is full (`state/eviction/mod.rs`).
//! It is what this replica has seen, of its own clients' reads as well, so no two replicas need have the same: nothing of the state, of a
//! script or of a reply that somebody else hears may follow from it.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};

use crate::base::rng::Rng;
use crate::keyspace::Place;
use crate::state::State;

/// Milliseconds that a word cannot tell apart: so it goes round in a year.
const TICK_MS: u64 = 16;
const MINUTE_MS: u64 = 60_000;
/// How often a key counts as used that is new, as in Redis: less than one that was used, more than one that nobody has used for long.
const FIRST_FREQUENCY: u32 = 5;

/// Uses that wait to be told to the others, at the most.
const UNTOLD_MAX: usize = 512;
/// The period in which a follower reports a key's reads once, until the first eviction: 2^9 half ticks, about 4 s.
const FIRST_REPORT_PERIOD_LOG2: u32 = 9;

/// What is noted of a key that is used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Noted {
    /// When that was last, in ticks. The lowest bit says whether the key was used again after its creation.
    #[default]
    Time,
    /// How often, on Redis's scale: a number of 8 bits that grows ever more slowly and falls with the minutes without a use.
    Frequency {
        /// How much more slowly it grows (`lfu-log-factor`).
        log_factor: u64,
        /// Minutes in which it falls by one (`lfu-decay-time`); 0 for never.
        decay_minutes: u64,
    },
}

/// How a key was used on the server that it comes from (RESTORE).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PastUse {
    /// Not for so many seconds.
    Idle(u64),
    /// So often, on Redis's scale.
    Frequency(u8),
}

/// Computes the LRU or LFU word that the keyspace stores for each key.
#[derive(Debug, Default)]
pub(crate) struct Lru {
    noted: Noted,
    now_ms: Cell<u64>,
    /// Draws whether a frequency grows.
    dice: Cell<u64>,
    /// What is read now counts for no use (CLIENT NO-TOUCH).
    is_blind: Cell<bool>,
    /// Whether the running command is a read in the log, whose reply only its own client sees.
    is_read_private: bool,
    /// Whether another node chooses what goes, which has to hear of what is read here.
    tells: bool,
    /// The key whose frequency the running command has counted last.
    last_counted: Cell<Option<Place>>,
    /// How dispensable the last key was that was evicted.
    last_evicted: Cell<Option<u64>>,
    /// Databases and keys of which it is to hear.
    untold: RefCell<Vec<(u16, Box<[u8]>)>>,
}

impl Lru {
    pub(crate) fn new(noted: Noted, now_ms: u64) -> Self {
        Self { noted, now_ms: Cell::new(now_ms), ..Self::default() }
    }

    /// Sets whether reads leave the words as they are (CLIENT NO-TOUCH). Returns the previous setting.
    pub(crate) const fn set_no_touch(&self, is_on: bool) -> bool {
        self.is_blind.replace(is_on)
    }

    /// Sets whether the running command is a logged read whose reply only its own client sees.
    pub(crate) const fn set_read_private(&mut self, is_private: bool) {
        self.is_read_private = is_private;
    }

    /// Whether the reply of the running logged command may show the words.
    pub(crate) const fn is_read_private(&self) -> bool {
        self.is_read_private
    }

    /// Sets whether reads are queued for the leader, which chooses the keys to evict.
    pub(crate) const fn report_reads(&mut self, is_on: bool) {
        self.tells = is_on;
    }

    /// Whether what is used now is noted.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        !self.is_blind.get()
    }

    /// Answers whether words that were written until now say nothing any more.
    pub(crate) fn note(&mut self, noted: Noted) -> bool {
        let before = core::mem::replace(&mut self.noted, noted);
        core::mem::discriminant(&before) != core::mem::discriminant(&noted)
    }

    /// What follows happens at this time.
    pub(crate) fn tell_time(&self, now_ms: u64) {
        self.now_ms.set(now_ms);
        self.next_command();
    }

    /// Another command begins, so keys count as used again.
    pub(crate) const fn next_command(&self) {
        self.last_counted.replace(None);
    }

    /// The word of a key that the running command has created at `place`.
    fn created(&self, place: Place) -> u32 {
        self.last_counted.set(Some(place));
        self.first()
    }

    /// The word of a key that is new.
    #[inline]
    pub(crate) fn first(&self) -> u32 {
        match self.noted {
            Noted::Time => ((self.now_ms.get() / TICK_MS) as u32) << 1,
            Noted::Frequency { .. } => self.minutes() << 8 | FIRST_FREQUENCY,
        }
    }

    /// The word of a key that was used like this; none if that is not what is noted.
    fn word_of(&self, past: PastUse) -> Option<u32> {
        match (self.noted, past) {
            (Noted::Time, PastUse::Idle(seconds)) => {
                let ticks = seconds.saturating_mul(1000).div_ceil(TICK_MS);
                // What is told apart at all, with half of that to go on being idle in.
                Some(self.first().wrapping_sub((ticks.min(u64::from(u32::MAX / 8)) as u32) << 1))
            }
            (Noted::Frequency { .. }, PastUse::Frequency(frequency)) => {
                Some(self.minutes() << 8 | u32::from(frequency))
            }
            _ => None,
        }
    }

    /// The word of the key at `place` after another use. A command that reads a key and then changes it counts once, as in Redis.
    #[inline]
    fn used(&self, place: Place, word: u32) -> u32 {
        match self.noted {
            Noted::Time => self.first() | 1,
            Noted::Frequency { .. } if self.last_counted.replace(Some(place)) == Some(place) => {
                word
            }
            Noted::Frequency { log_factor, .. } => self.counted(word, log_factor),
        }
    }

    /// Whether a key was used again after its creation, and under LFU, whether that still counts.
    pub(crate) fn was_reused(&self, word: u32) -> bool {
        match self.noted {
            Noted::Time => word & 1 == 1,
            Noted::Frequency { .. } => self.frequency(word) > FIRST_FREQUENCY,
        }
    }

    #[inline(never)]
    fn counted(&self, word: u32, log_factor: u64) -> u32 {
        let frequency = self.frequency(word);
        let above = u64::from(frequency.saturating_sub(FIRST_FREQUENCY));
        let mut dice = Rng::seeded(self.dice.get());
        self.dice.set(dice.next());
        let grows = frequency < 255 && dice.below(above * log_factor + 1) == 0;
        self.minutes() << 8 | (frequency + u32::from(grows))
    }

    /// A key with this word was evicted.
    pub(crate) fn note_eviction(&self, word: u32) {
        self.last_evicted.set(Some(self.disuse(word)));
    }

    /// A read on a follower changed the word of a key from `old` to `new`. Queues the key for the leader at its first read in each
    /// reporting period, or under LFU if its frequency changed. The first read of a lock-like key is always queued, because that key may
    /// otherwise be evicted ahead of its turn.
    fn note_read(
        &self,
        (old, new): (u32, u32),
        db: usize,
        key: &[u8],
        is_lock_like: impl FnOnce() -> bool,
    ) {
        let is_news = match self.noted {
            Noted::Frequency { .. } => old & 255 != new & 255,
            Noted::Time => {
                (old ^ new) >> self.report_period_log2() != 0
                    || !self.was_reused(old) && is_lock_like()
            }
        };
        let mut untold = self.untold.borrow_mut();
        if is_news && untold.len() < UNTOLD_MAX {
            untold.push((db as u16, key.into()));
        }
    }

    /// The reporting period in half ticks, as a power of two. It is at most a quarter of the idle time at which keys are evicted, so the
    /// leader never takes a key that is read all the time for an idle one.
    fn report_period_log2(&self) -> u32 {
        self.last_evicted.get().map_or(FIRST_REPORT_PERIOD_LOG2, |idle| (idle / 4).max(2).ilog2())
    }

    /// What the others are to hear of.
    pub(crate) fn take_untold(&self) -> Vec<(u16, Box<[u8]>)> {
        self.untold.take()
    }

    /// What two replicas know of a key, together.
    fn together(&self, one: u32, other: u32) -> u32 {
        if self.disuse(one) <= self.disuse(other) { one } else { other }
    }

    /// How dispensable a key is: the one with the highest number goes first.
    pub(crate) fn disuse(&self, word: u32) -> u64 {
        match self.noted {
            Noted::Time => u64::from(self.idle_half_ticks(word)),
            Noted::Frequency { .. } => {
                u64::from(255 - self.frequency(word)) << 24 | u64::from(self.idle_minutes(word))
            }
        }
    }

    /// For how many seconds a key was not used, if that is noted. The tick that has begun counts, so that the time is never too low.
    pub(crate) fn idle_seconds(&self, word: u32) -> Option<u64> {
        let is_noted = self.noted == Noted::Time;
        is_noted.then(|| (u64::from(self.idle_half_ticks(word) >> 1) + 1) * TICK_MS / 1000)
    }

    /// How often a key was used, on Redis's scale, if that is noted.
    pub(crate) fn frequency_of(&self, word: u32) -> Option<u32> {
        matches!(self.noted, Noted::Frequency { .. }).then(|| self.frequency(word))
    }

    fn idle_half_ticks(&self, word: u32) -> u32 {
        let idle = (self.first() | 1).wrapping_sub(word);
        if idle > u32::MAX / 2 { 0 } else { idle } // a word may be a little ahead of the log
    }

    fn minutes(&self) -> u32 {
        (self.now_ms.get() / MINUTE_MS) as u32 & 0xFF_FFFF
    }

    fn idle_minutes(&self, word: u32) -> u32 {
        let idle = self.minutes().wrapping_sub(word >> 8) & 0xFF_FFFF;
        if idle > 0x7F_FFFF { 0 } else { idle }
    }

    /// What is left of it by now.
    fn frequency(&self, word: u32) -> u32 {
        let Noted::Frequency { decay_minutes, .. } = self.noted else { return 0 };
        let lost = u64::from(self.idle_minutes(word)).checked_div(decay_minutes).unwrap_or(0);
        (word & 255).saturating_sub(u32::try_from(lost).unwrap_or(u32::MAX))
    }
}

impl State {
    /// Counts a change of a key as a use.
    #[inline]
    pub(in crate::state) fn note_write(&mut self, place: Place) {
        let (keyspace, lru) = (&mut self.replicated.keyspace, &self.local.lru);
        match keyspace.lru_word(place) {
            Some(word) => word.set(lru.used(place, word.get())),
            None => keyspace.set_lru_word(place, lru.created(place)),
        }
    }

    /// Counts a read of a key's value as a use.
    #[inline]
    pub(crate) fn note_read(&self, place: Place, key: &[u8]) {
        let (Some(word), lru) = (self.keyspace.lru_word(place), &self.local.lru) else { return };
        if lru.tells {
            let old = word.replace(lru.used(place, word.get()));
            self.report_read(place, key, (old, word.get()));
        } else {
            word.set(lru.used(place, word.get()));
        }
    }

    #[inline(never)]
    fn report_read(&self, place: Place, key: &[u8], words: (u32, u32)) {
        let is_lock_like = || self.keyspace.item(place).record.lock_ttl.is_some();
        self.local.lru.note_read(words, place.db, key, is_lock_like);
    }

    /// Sets the word of a key from the IDLETIME or FREQ argument of RESTORE.
    pub(crate) fn note_past_use(&mut self, db: usize, key: &[u8], past: PastUse) {
        if let (Some(word), Some(place)) =
            (self.local.lru.word_of(past), self.keyspace.find(db, key))
        {
            self.replicated.keyspace.set_lru_word(place, word);
        }
    }

    /// Merges the word that another node has reported for a key into this node's.
    pub(crate) fn merge_lru_word(&self, db: usize, key: &[u8], theirs: u32) {
        if let Some(word) =
            self.keyspace.find(db, key).and_then(|place| self.keyspace.lru_word(place))
        {
            word.set(self.local.lru.together(word.get(), theirs));
        }
    }

    /// The word of a key.
    pub(crate) fn lru_word(&self, place: Place) -> u32 {
        self.keyspace.lru_word(place).map_or(0, Cell::get)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLACE: Place = Place { db: 0, slot: 0, position: 0 };

    fn noting(noted: Noted) -> Lru {
        Lru::new(noted, 1_000_000_000)
    }

    /// The one that was used last is kept longest, also when the word has gone round, or is a little ahead.
    #[test]
    fn time_goes_on() {
        let lru = noting(Noted::Time);
        let early = lru.first();
        lru.tell_time(1_000_005_000);
        let late = lru.used(PLACE, early);
        assert_eq!(lru.idle_seconds(early), Some(5));
        assert!(lru.was_reused(late) && !lru.was_reused(early));
        assert!(lru.disuse(early) > lru.disuse(late));
        lru.tell_time(1_000_004_000);
        assert_eq!((lru.disuse(late), lru.frequency_of(late)), (0, None));
    }

    /// A frequency grows ever more slowly, and falls while nobody uses the key.
    #[test]
    fn frequencies_grow_and_fall() {
        let lru = noting(Noted::Frequency { log_factor: 10, decay_minutes: 1 });
        let mut word = lru.first();
        assert_eq!(lru.frequency_of(word), Some(5));
        let uses = |word: &mut u32, count| {
            for _ in 0..count {
                lru.next_command();
                *word = lru.used(PLACE, *word);
            }
        };
        uses(&mut word, 100);
        let some = lru.frequency_of(word).expect("it is noted");
        uses(&mut word, 100_000);
        let many = lru.frequency_of(word).expect("it is noted");
        // Redis's own table: 10 after a hundred uses, 142 after a hundred thousand.
        assert!((7..=14).contains(&some) && (110..=170).contains(&many), "{some} {many}");
        lru.tell_time(1_000_000_000 + 100 * MINUTE_MS);
        assert_eq!(lru.frequency_of(word), Some(many - 100));
        lru.tell_time(1_000_000_000 + 300 * MINUTE_MS);
        assert_eq!(lru.frequency_of(word), Some(0));
    }
}
