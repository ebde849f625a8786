//! Tracks how recently or how often each key was used, in one 32-bit *LRU word* per key. Eviction
//! uses the words to choose victims (`state/eviction/mod.rs`).
//!
//! The words include reads by this node's own clients, so they differ between replicas. They must
//! not affect the replicated state, a script, or a reply that another node delivers.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};

use crate::base::rng::Rng;
use crate::keyspace::{Keyspace, Location};
use crate::state::Replicated;

/// The resolution of the LRU clock in milliseconds. The clock wraps around after about a year.
const TICK_MS: u64 = 16;
/// Under LFU, a word has this many distinct times, in seconds. They wrap around after 194 days.
const LFU_SECONDS: u32 = 1 << 24;
/// The initial LFU counter of a new key, as in Redis. It ranks a new key below actively used keys,
/// but above keys that have been idle for a long time.
const INITIAL_FREQUENCY: u32 = 5;

/// The maximum size of the reads that are queued for the leader, and the overhead of each.
const UNREPORTED_BYTES_MAX: usize = 512 << 10;
const REPORT_BYTES: usize = 48;
/// The base-2 logarithm of the initial reporting period: 2^7 half ticks, or about 1 s. A follower
/// reports each key at most once per period. This value applies until the first eviction.
const FIRST_REPORT_PERIOD_LOG2: u32 = 7;

/// How long a new leader takes to see a read of each key that is in use.
const LEARNING_MS: u64 = 10 * 60 * 1000;

/// What the LRU word of a key records.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum LruMode {
    /// The time of the last use, in ticks. The lowest bit is set if the key was used after its
    /// creation.
    #[default]
    Time,
    /// Redis's LFU counter: 8 bits that grow logarithmically with use, and decay while the key is
    /// idle.
    Frequency {
        /// `lfu-log-factor`: the higher it is, the more slowly the counter grows.
        log_factor: u64,
        /// `lfu-decay-time`: the number of idle minutes after which the counter is decremented, or
        /// 0 to disable decay.
        decay_minutes: u64,
    },
}

/// How recently or how often a restored key was used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyUsage {
    /// The idle time in seconds.
    Idle(u64),
    /// The LFU counter.
    Frequency(u8),
    /// The key has not been used for this many seconds, and has the lowest LFU counter.
    Unused(u64),
}

/// Computes the LRU or LFU word that the keyspace stores for each key.
#[derive(Debug, Default)]
pub(crate) struct Lru {
    mode: LruMode,
    now_ms: Cell<u64>,
    /// The word of the keys that have not been used since they were loaded from a snapshot.
    snapshot_word: u32,
    /// The revision and the time at which this node became the leader. It does not know all earlier reads.
    leading_since: (u64, u64),
    /// The random number state for probabilistic LFU increments.
    rng: Cell<u64>,
    /// If set, reads do not count as uses (CLIENT NO-TOUCH).
    no_touch: Cell<bool>,
    /// Set while a logged read is running, if its reply is visible only to the client that sent it.
    is_read_private: bool,
    /// Whether reads are reported to the leader, which chooses the keys to evict.
    reports_reads: bool,
    /// The word at which the first reporting period begins. It is later than all reads from before
    /// reporting was turned on, so none of them counts as reported.
    first_period_word: u32,
    /// The last key whose frequency the running command has updated.
    last_counted: Cell<Option<Location>>,
    /// The eviction score of the most recently evicted key.
    last_evicted: Cell<Option<u64>>,
    /// The database and key of each read that is waiting to be reported.
    unreported: RefCell<Vec<(u16, Box<[u8]>)>>,
    unreported_bytes: Cell<usize>,
}

impl Lru {
    pub(crate) fn new(mode: LruMode, now_ms: u64) -> Self {
        let lru = Self { mode, now_ms: Cell::new(now_ms), ..Self::default() };
        Self { snapshot_word: lru.initial_word(), ..lru }
    }

    /// Returns the eviction score of the keys that have not been used since they were loaded from a
    /// snapshot.
    pub(crate) fn snapshot_score(&self) -> u64 {
        self.eviction_score(self.snapshot_word)
    }

    pub(crate) const fn start_leading(&mut self, revision: u64, now_ms: u64) {
        self.leading_since = (revision, now_ms);
    }

    /// Returns whether a key that was last written at `revision` may be read more than its word shows.
    pub(crate) const fn may_miss_reads(&self, revision: u64) -> bool {
        revision <= self.leading_since.0 && self.now_ms.get() < self.leading_since.1 + LEARNING_MS
    }

    /// Sets whether the next read or request leaves the LRU words of the keys that it reads
    /// unchanged (CLIENT NO-TOUCH).
    pub(crate) fn set_no_touch(&self, is_on: bool) {
        self.no_touch.set(is_on);
    }

    /// Sets whether the running command is a logged read whose reply is visible only to the client
    /// that sent it.
    pub(crate) const fn set_read_private(&mut self, is_private: bool) {
        self.is_read_private = is_private;
    }

    /// Returns whether the reply of the running logged command may expose LRU words.
    pub(crate) const fn is_read_private(&self) -> bool {
        self.is_read_private
    }

    /// Sets whether reads are queued for the leader, which chooses the keys to evict.
    pub(crate) fn report_reads(&mut self, is_on: bool) {
        if is_on && !self.reports_reads {
            self.first_period_word = self.initial_word().wrapping_add(2);
        }
        self.reports_reads = is_on;
    }

    /// Returns whether reads currently count as uses.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        !self.no_touch.get()
    }

    /// Sets the mode. Returns true if it switched between LRU and LFU, which invalidates all
    /// existing words.
    pub(crate) fn set_mode(&mut self, mode: LruMode) -> bool {
        let before = core::mem::replace(&mut self.mode, mode);
        core::mem::discriminant(&before) != core::mem::discriminant(&mode)
    }

    /// Sets the current time and starts a new command.
    pub(crate) fn set_time(&self, now_ms: u64) {
        self.now_ms.set(now_ms);
        self.next_command();
    }

    /// Starts a new command, so that the next use of the same key counts again.
    pub(crate) const fn next_command(&self) {
        self.last_counted.replace(None);
    }

    /// Returns the word of a new key.
    #[inline]
    pub(crate) fn initial_word(&self) -> u32 {
        match self.mode {
            LruMode::Time => ((self.now_ms.get() / TICK_MS) as u32) << 1,
            LruMode::Frequency { .. } => self.lfu_seconds() << 8 | INITIAL_FREQUENCY,
        }
    }

    /// Converts the usage data of RESTORE to a word. Returns `None` if it does not match the
    /// current mode.
    pub(in crate::state) fn word_from_restore(&self, usage: KeyUsage) -> Option<u32> {
        match (self.mode, usage) {
            (LruMode::Time, KeyUsage::Idle(seconds) | KeyUsage::Unused(seconds)) => {
                let ticks = seconds.saturating_mul(1000).div_ceil(TICK_MS);
                // Cap at half the representable idle time, so that the key can keep aging.
                Some(
                    self.initial_word()
                        .wrapping_sub((ticks.min(u64::from(u32::MAX / 8)) as u32) << 1),
                )
            }
            (LruMode::Frequency { .. }, KeyUsage::Frequency(frequency)) => {
                Some(self.lfu_seconds() << 8 | u32::from(frequency))
            }
            (LruMode::Frequency { .. }, KeyUsage::Unused(_)) => Some(self.lfu_seconds() << 8),
            _ => None,
        }
    }

    /// Returns the word of the key at `location` after another use. If a command reads a key and
    /// then changes it, this counts as one use, as in Redis.
    #[inline]
    fn word_after_use(&self, location: Location, word: u32) -> u32 {
        match self.mode {
            LruMode::Time => self.initial_word() | 1,
            LruMode::Frequency { .. }
                if self.last_counted.replace(Some(location)) == Some(location) =>
            {
                word
            }
            LruMode::Frequency { log_factor, .. } => self.increment_frequency(word, log_factor),
        }
    }

    #[inline(never)]
    fn increment_frequency(&self, word: u32, log_factor: u64) -> u32 {
        let frequency = self.frequency(word);
        let above = u64::from(frequency.saturating_sub(INITIAL_FREQUENCY));
        let mut rng = Rng::seeded(self.rng.get());
        self.rng.set(rng.next());
        let grows = frequency < 255 && rng.below(above * log_factor + 1) == 0;
        self.lfu_seconds() << 8 | (frequency + u32::from(grows))
    }

    /// Records that a key with this word was evicted.
    pub(crate) fn record_eviction(&self, word: u32) {
        self.last_evicted.set(Some(self.eviction_score(word)));
    }

    /// Handles a follower read that changes a key's word from `old` to `new`. Under LRU, the key is
    /// queued for the leader on its first read, and then once in each reporting period. Under LFU, it
    /// is queued whenever its frequency changes. Returns false if the queue is full. The word must
    /// then stay unchanged, so that the next read is reported.
    #[inline(never)]
    fn report_read(&self, old: u32, new: u32, db: usize, key: &[u8]) -> bool {
        let period =
            |word: u32| word.wrapping_sub(self.first_period_word) >> self.report_period_log2();
        let should_report = match self.mode {
            LruMode::Frequency { .. } => old & 255 != new & 255,
            LruMode::Time => period(old) != period(new) || old & 1 == 0,
        };
        let bytes = self.unreported_bytes.get() + REPORT_BYTES + key.len();
        if should_report && bytes <= UNREPORTED_BYTES_MAX {
            self.unreported_bytes.set(bytes);
            self.unreported.borrow_mut().push((db as u16, key.into()));
        }
        !should_report || bytes <= UNREPORTED_BYTES_MAX
    }

    /// Returns the base-2 logarithm of the reporting period in half ticks. The period is at most a
    /// quarter of the idle time at which keys are evicted, so the leader never mistakes a
    /// frequently read key for an idle one.
    fn report_period_log2(&self) -> u32 {
        self.last_evicted.get().map_or(FIRST_REPORT_PERIOD_LOG2, |idle| (idle / 4).max(2).ilog2())
    }

    /// Takes the reads that are waiting to be reported.
    pub(crate) fn take_unreported(&self) -> Vec<(u16, Box<[u8]>)> {
        self.unreported_bytes.set(0);
        self.unreported.take()
    }

    /// Merges two replicas' words for a key, keeping the one that indicates more recent or more
    /// frequent use.
    fn merge(&self, one: u32, other: u32) -> u32 {
        if self.eviction_score(one) <= self.eviction_score(other) { one } else { other }
    }

    /// Returns the eviction score of a word. The key with the highest score is evicted first.
    #[inline]
    pub(crate) fn eviction_score(&self, word: u32) -> u64 {
        match self.mode {
            LruMode::Time => u64::from(self.idle_half_ticks(word)),
            LruMode::Frequency { .. } => {
                u64::from(255 - self.frequency(word)) << 24 | u64::from(self.lfu_idle_seconds(word))
            }
        }
    }

    /// Returns about how long a key has not been used, in milliseconds.
    pub(crate) fn idle_ms(&self, word: u32) -> u64 {
        match self.mode {
            LruMode::Time => u64::from(self.idle_half_ticks(word) >> 1) * TICK_MS,
            LruMode::Frequency { .. } => u64::from(self.lfu_idle_seconds(word)) * 1000,
        }
    }

    /// Returns a key's idle time in seconds, or `None` under LFU. The current tick is included, so
    /// the result is never too low.
    pub(crate) fn idle_seconds(&self, word: u32) -> Option<u64> {
        let is_tracked = self.mode == LruMode::Time;
        is_tracked.then(|| (self.idle_ms(word) + TICK_MS) / 1000)
    }

    /// Returns a key's LFU counter, or `None` if the mode is not LFU.
    pub(crate) fn frequency_of(&self, word: u32) -> Option<u32> {
        matches!(self.mode, LruMode::Frequency { .. }).then(|| self.frequency(word))
    }

    fn idle_half_ticks(&self, word: u32) -> u32 {
        let idle = (self.initial_word() | 1).wrapping_sub(word);
        if idle > u32::MAX / 2 { 0 } else { idle } // a word may be slightly ahead of log time
    }

    fn lfu_seconds(&self) -> u32 {
        (self.now_ms.get() / 1000) as u32 % LFU_SECONDS
    }

    fn lfu_idle_seconds(&self, word: u32) -> u32 {
        let idle = self.lfu_seconds().wrapping_sub(word >> 8) % LFU_SECONDS;
        if idle >= LFU_SECONDS / 2 { 0 } else { idle }
    }

    /// As in Redis, this counts how often a new minute has begun.
    fn idle_minutes(&self, word: u32) -> u64 {
        let now = self.now_ms.get() / 1000;
        now / 60 - now.saturating_sub(self.lfu_idle_seconds(word).into()) / 60
    }

    /// Returns the LFU counter after decay.
    fn frequency(&self, word: u32) -> u32 {
        let LruMode::Frequency { decay_minutes, .. } = self.mode else { return 0 };
        let lost = self.idle_minutes(word).checked_div(decay_minutes).unwrap_or(0);
        (word & 255).saturating_sub(u32::try_from(lost).unwrap_or(u32::MAX))
    }

    /// Gives a key that the running command has created its first word.
    #[inline]
    pub(in crate::state) fn record_creation(&self, keyspace: &Keyspace, location: Location) {
        self.last_counted.set(Some(location));
        keyspace.eviction_data(location).set_lru_word(self.initial_word());
    }

    /// Counts a change of a key as a use.
    #[inline(always)]
    #[allow(clippy::inline_always)] // runs on every write
    pub(in crate::state) fn record_write(&self, keyspace: &Keyspace, location: Location) {
        let data = keyspace.eviction_data(location);
        data.set_lru_word(self.word_after_use(location, data.lru_word()));
    }

    /// Counts a read of a key's value as a use.
    #[inline(always)]
    #[allow(clippy::inline_always)] // runs on every read
    pub(crate) fn record_read(&self, keyspace: &Keyspace, location: Location, key: &[u8]) {
        let data = keyspace.eviction_data(location);
        let word = self.word_after_use(location, data.lru_word());
        if !self.reports_reads || self.report_read(data.lru_word(), word, location.db, key) {
            data.set_lru_word(word);
        }
    }

    /// Merges a word that another node reported for a key into the local word.
    pub(crate) fn merge_reported(&self, keyspace: &Keyspace, db: usize, key: &[u8], remote: u32) {
        if let Some(data) = keyspace.find(db, key).map(|location| keyspace.eviction_data(location))
        {
            data.set_lru_word(self.merge(data.lru_word(), remote));
        }
    }
}

/// Returns the LRU word of a key.
pub(crate) fn lru_word(state: &Replicated, location: Location) -> u32 {
    state.keyspace.eviction_data(location).lru_word()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE_MS: u64 = 60_000;
    const LOCATION: Location = Location { db: 0, slot: 0, position: 0 };

    fn lru_with_mode(mode: LruMode) -> Lru {
        Lru::new(mode, 1_000_000_000)
    }

    /// Also covers a word that is slightly ahead of the clock.
    #[test]
    fn recently_used_key_is_evicted_last() {
        let lru = lru_with_mode(LruMode::Time);
        let early = lru.initial_word();
        lru.set_time(1_000_005_000);
        let late = lru.word_after_use(LOCATION, early);
        assert_eq!(lru.idle_seconds(early), Some(5));
        assert!(lru.eviction_score(early) > lru.eviction_score(late));
        lru.set_time(1_000_004_000);
        assert_eq!((lru.eviction_score(late), lru.frequency_of(late)), (0, None));
    }

    #[test]
    fn read_before_the_start_of_reporting_does_not_delay_the_first_report() {
        let mut lru = lru_with_mode(LruMode::Time);
        let mut word = lru.word_after_use(LOCATION, lru.initial_word());
        for (ms, reports) in [(0, 0), (20, 1), (40, 0), (1100, 1)] {
            lru.set_time(1_000_000_000 + ms);
            lru.report_reads(true);
            let new = lru.word_after_use(LOCATION, word);
            assert!(lru.report_read(word, new, 0, b"key"));
            assert_eq!(lru.take_unreported().len(), reports, "after {ms} ms");
            word = new;
        }
    }

    #[test]
    fn frequency_grows_logarithmically_and_decays() {
        let lru = lru_with_mode(LruMode::Frequency { log_factor: 10, decay_minutes: 1 });
        let mut word = lru.initial_word();
        assert_eq!(lru.frequency_of(word), Some(5));
        let uses = |word: &mut u32, count| {
            for _ in 0..count {
                lru.next_command();
                *word = lru.word_after_use(LOCATION, *word);
            }
        };
        uses(&mut word, 100);
        let after_few = lru.frequency_of(word).expect("the mode is LFU");
        uses(&mut word, 100_000);
        let after_many = lru.frequency_of(word).expect("the mode is LFU");
        // Redis documents 10 after 100 uses, and 142 after 100,000.
        assert!(
            (7..=14).contains(&after_few) && (110..=170).contains(&after_many),
            "{after_few} {after_many}"
        );
        lru.set_time(1_000_000_000 + 100 * MINUTE_MS);
        assert_eq!(lru.frequency_of(word), Some(after_many - 100));
        lru.set_time(1_000_000_000 + 300 * MINUTE_MS);
        assert_eq!(lru.frequency_of(word), Some(0));
    }
}
