//! Counters for INFO. They start at 0 when the replica is created or restored.

use alloc::vec::Vec;
use core::cell::Cell;

use super::key_activity::{ActivitySampler, KeyEvent};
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
    /// The number of keys. A database that had only pending jobs counts as one key, their queue.
    pub count: u64,
    /// The sum of the digests of the flushed databases.
    pub digest: u128,
}

impl FlushedKeys {
    /// Returns the keys that were removed after the reading `earlier`, if there are any.
    #[inline]
    pub fn since(self, earlier: Self) -> Option<Self> {
        (self.count != earlier.count).then(|| Self {
            count: self.count - earlier.count,
            digest: self.digest.wrapping_sub(earlier.digest),
        })
    }
}

/// Counters since this replica was created or restored. They are not part of the digest.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Statistics {
    /// Keys deleted because their deadline passed.
    pub expired_keys: u64,
    /// Hash fields deleted because their deadline passed.
    pub expired_fields: u64,
    /// Requests executed.
    pub requests: u64,
    /// Keys evicted to free memory.
    pub evicted_keys: u64,
    /// The number of lock-like keys that were evicted because `evict-protect` could no longer
    /// protect them.
    pub evicted_lock_like_keys: u64,
    /// The same for keys without a TTL.
    pub evicted_persistent_keys: u64,
    /// The lists, sorted sets and streams among those.
    pub evicted_collections: u64,
    /// The number of keys that were evicted while a request was applied, without regard to reads.
    pub evicted_keys_fallback: u64,
    /// Requests rejected because memory was full.
    pub rejected_oom: u64,
    /// The requests in `rejected_oom` that were rejected because only protected keys were left to
    /// evict.
    pub rejected_protected: u64,
    /// Requests not executed because their deadline had passed.
    pub too_late: u64,
    /// Proposals dropped as duplicates.
    pub duplicate_proposals: u64,
    /// Proposals dropped because an earlier one was missing.
    pub gap_proposals: u64,
    /// Proposals dropped because their gateway incarnation is fenced.
    pub fenced_proposals: u64,
    /// Commands that panicked and were rolled back.
    pub contained_panics: u64,
    /// Requests that did not run because of an [`crate::entry::Op::Skip`].
    pub cancelled_requests: u64,
    /// Repeated `ONCE` requests that did not run again.
    pub once_retries: u64,
    /// Pending jobs that went back to their queue.
    pub returned_jobs: u64,
    /// Pending jobs that went to a dead-letter list.
    pub dead_jobs: u64,
    /// Jobs that were set aside, and then dropped because their list was full.
    pub dropped_jobs: u64,
}

/// Counts lookups and changes. A rollback does not decrease the change count.
#[derive(Debug, Default)]
pub struct KeyspaceStats {
    lookups: Cell<LookupCounts>,
    pub(crate) sampler: ActivitySampler,
    changes: u64,
    flushes: u64,
    flushed: FlushedKeys,
    /// Each database that the current entry has flushed, and whether it lost data.
    flushed_in_entry: Vec<(usize, bool)>,
}

impl KeyspaceStats {
    #[inline]
    pub(crate) fn count_lookup(&self, db: usize, key: &[u8], is_hit: bool) {
        let mut counts = self.lookups.get();
        if is_hit {
            counts.hits += 1;
            self.sampler.offer(KeyEvent::Hit, counts.hits, db, key);
        } else {
            counts.misses += 1;
            self.sampler.offer(KeyEvent::Miss, counts.misses, db, key);
        }
        self.lookups.set(counts);
    }

    /// Returns `keyspace_hits` and `keyspace_misses`.
    pub const fn lookups(&self) -> LookupCounts {
        self.lookups.get()
    }

    /// Resets the lookup counts to `before`. Used to discard lookups that another run or another node
    /// counts.
    #[inline]
    pub fn reset_lookups(&self, before: LookupCounts) {
        if self.lookups.replace(before) != before {
            self.sampler.discard_after(KeyEvent::Hit, before.hits);
            self.sampler.discard_after(KeyEvent::Miss, before.misses);
        }
    }

    pub(in crate::state) const fn count_changes(&mut self, count: u64) {
        self.changes += count;
    }

    /// Counts the last two changes as one, for cases where Redis makes both in a single step.
    pub(crate) const fn merge_last_changes(&mut self) {
        self.changes = self.changes.saturating_sub(1);
    }

    /// Returns the number of changes to keys and function libraries.
    pub const fn changes(&self) -> u64 {
        self.changes
    }

    pub(in crate::state) const fn count_flush(&mut self) {
        self.flushes += 1;
    }

    pub(in crate::state) fn begin_entry(&mut self) {
        self.flushed_in_entry = Vec::new();
    }

    pub(in crate::state) fn add_flushed(&mut self, db: usize, database: &Database, has_data: bool) {
        self.flushed_in_entry.push((db, has_data));
        self.flushed.count += database.key_count().max(1) as u64;
        self.flushed.digest = self.flushed.digest.wrapping_add(database.digest());
    }

    pub(in crate::state) fn undo_flushed(&mut self, database: &Database) {
        self.flushed_in_entry.pop();
        self.flushed.count -= database.key_count().max(1) as u64;
        self.flushed.digest = self.flushed.digest.wrapping_sub(database.digest());
    }

    /// Returns the keys that flushes have removed.
    pub const fn flushed(&self) -> FlushedKeys {
        self.flushed
    }

    /// Returns the databases whose keys the last stamped entry has flushed, in that order. It leaves
    /// out a database that held only the records of an earlier flush in its feeds.
    pub fn flushed_databases(&self) -> impl Iterator<Item = usize> {
        self.flushed_in_entry.iter().filter(|(_, has_data)| *has_data).map(|(db, _)| *db)
    }

    /// Returns how many times FLUSHALL has run, including runs that were rolled back.
    pub const fn flushes(&self) -> u64 {
        self.flushes
    }
}
