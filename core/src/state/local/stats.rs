//! Counters for INFO. They start at 0 when the replica is created or restored.

use core::cell::Cell;

use crate::keyspace::Database;

/// `keyspace_hits` and `keyspace_misses`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LookupCounts {
    /// Read lookups that found the key.
    pub hits: u64,
    /// Read lookups that did not find the key.
    pub misses: u64,
}

/// The keys that FLUSHALL and FLUSHDB have removed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FlushedKeys {
    /// The number of keys.
    pub count: u64,
    /// The sum of the digests of the flushed databases.
    pub digest: u128,
    /// How many databases were flushed.
    database_count: u64,
    /// The sum of the numbers of the flushed databases.
    database_sum: u64,
}

impl FlushedKeys {
    /// Returns the keys that were removed after the reading `earlier`, if there are any.
    #[inline]
    pub fn since(self, earlier: Self) -> Option<Self> {
        (self.count != earlier.count).then(|| Self {
            count: self.count - earlier.count,
            digest: self.digest.wrapping_sub(earlier.digest),
            database_count: self.database_count - earlier.database_count,
            database_sum: self.database_sum - earlier.database_sum,
        })
    }

    /// Returns the number of the database that held the keys, if one flush of one database has
    /// removed them all.
    pub fn database(self) -> Option<u64> {
        (self.database_count == 1).then_some(self.database_sum)
    }
}

/// Counts lookups and changes. A rollback does not decrease the change count.
#[derive(Debug, Default)]
pub(crate) struct KeyspaceStats {
    lookups: Cell<LookupCounts>,
    changes: u64,
    flushes: u64,
    flushed: FlushedKeys,
}

impl KeyspaceStats {
    pub(crate) fn count_lookup(&self, is_hit: bool) {
        let LookupCounts { hits, misses } = self.lookups.get();
        let (hit, miss) = (u64::from(is_hit), u64::from(!is_hit));
        self.lookups.set(LookupCounts { hits: hits + hit, misses: misses + miss });
    }

    pub(crate) const fn lookups(&self) -> LookupCounts {
        self.lookups.get()
    }

    /// Resets the lookup counts to `before`. Used to discard lookups that were made by a write or
    /// that will be repeated.
    pub(crate) fn reset_lookups(&self, before: LookupCounts) {
        self.lookups.set(before);
    }

    pub(in crate::state) const fn count_changes(&mut self, count: u64) {
        self.changes += count;
    }

    /// Counts the last two changes as one, for cases where Redis makes both in a single step.
    pub(crate) const fn merge_last_changes(&mut self) {
        self.changes = self.changes.saturating_sub(1);
    }

    /// Returns the number of changes to keys and function libraries.
    pub(crate) const fn changes(&self) -> u64 {
        self.changes
    }

    pub(in crate::state) const fn count_flush(&mut self) {
        self.flushes += 1;
    }

    pub(in crate::state) fn add_flushed(&mut self, db: usize, database: &Database) {
        self.flushed.database_count += 1;
        self.flushed.database_sum += db as u64;
        self.flushed.count += database.key_count() as u64;
        self.flushed.digest = self.flushed.digest.wrapping_add(database.digest());
    }

    pub(in crate::state) fn undo_flushed(&mut self, db: usize, database: &Database) {
        self.flushed.database_count -= 1;
        self.flushed.database_sum -= db as u64;
        self.flushed.count -= database.key_count() as u64;
        self.flushed.digest = self.flushed.digest.wrapping_sub(database.digest());
    }

    pub(crate) const fn flushed(&self) -> FlushedKeys {
        self.flushed
    }

    /// Returns how many times FLUSHALL has run.
    pub(crate) const fn flushes(&self) -> u64 {
        self.flushes
    }
}
