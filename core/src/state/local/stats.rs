//! Counters for INFO. They start at 0 when the replica is created or restored.

use core::cell::Cell;

/// `keyspace_hits` and `keyspace_misses`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Lookups {
    /// Lookups of reads that found their key.
    pub hits: u64,
    /// Lookups of reads that did not.
    pub misses: u64,
}

/// Counts lookups and changes. A rollback does not reduce the changes.
#[derive(Debug, Default)]
pub(crate) struct Stats {
    lookups: Cell<Lookups>,
    changes: u64,
    flushes: u64,
}

impl Stats {
    pub(crate) fn count_lookup(&self, is_hit: bool) {
        let Lookups { hits, misses } = self.lookups.get();
        let (hit, miss) = (u64::from(is_hit), u64::from(!is_hit));
        self.lookups.set(Lookups { hits: hits + hit, misses: misses + miss });
    }

    pub(crate) const fn lookups(&self) -> Lookups {
        self.lookups.get()
    }

    /// Resets the lookups to `before`, because the later ones were made by a write, or will be repeated.
    pub(crate) fn forget_lookups(&self, before: Lookups) {
        self.lookups.set(before);
    }

    pub(in crate::state) const fn count_changes(&mut self, count: u64) {
        self.changes += count;
    }

    /// Counts the last two changes as one, where Redis makes both in one step.
    pub(crate) const fn merge_last_changes(&mut self) {
        self.changes = self.changes.saturating_sub(1);
    }

    /// The number of changes of keys and function libraries.
    pub(crate) const fn changes(&self) -> u64 {
        self.changes
    }

    pub(in crate::state) const fn count_flush(&mut self) {
        self.flushes += 1;
    }

    /// How often FLUSHALL has run.
    pub(crate) const fn flushes(&self) -> u64 {
        self.flushes
    }
}
