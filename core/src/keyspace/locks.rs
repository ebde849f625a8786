//! Decides which lock-like keys are protected from eviction.
//!
//! A lock-like key is a string with a TTL that was created with `NX`, which is how locks are
//! acquired. Cache entries and idempotency keys are often created the same way, and the only
//! difference is that they far outnumber locks. Protection is therefore limited to a fraction of
//! memory.
//!
//! The memory usage of lock-like keys is tracked by size class and TTL class. The counts are
//! derived from the keys alone, so they are equal on all replicas and are not part of snapshots or
//! the digest.

use alloc::vec::Vec;

use crate::types::value::{ItemRef, KeyRole, log_class};

/// Each group of protected lock-like keys may use up to `1 / SHARE_DIVISOR` of the memory limit.
const SHARE_DIVISOR: u64 = 20;
/// The maximum expected size of a lock's key and value together.
pub(crate) const TOKEN_BYTES_MAX: usize = 512;

/// Returns the bytes that each group of protected lock-like keys may use, given the memory limit.
pub(crate) const fn share_of(limit: u64) -> u64 {
    limit / SHARE_DIVISOR
}

/// The properties that determine whether a lock-like key is protected.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LockLike {
    ttl: KeyRole,
    /// The combined size of the key and value, in bytes.
    size: usize,
    used_bytes: u64,
}

impl LockLike {
    /// The properties of `item`, if it is lock-like. A BSETNX lock is always protected, so it does
    /// not use the share of the lock-like keys.
    #[inline(always)]
    #[allow(clippy::inline_always)] // runs on every write, and usually returns at the first line
    pub(crate) fn of(item: &ItemRef<'_>) -> Option<Self> {
        let ttl = item.record.role.filter(|it| !it.is_queue() && *it != KeyRole::FAIR_LOCK)?;
        let size = item.key.len() + item.record.value.string_length().unwrap_or(0);
        Some(Self { ttl, size, used_bytes: item.used_bytes() })
    }

    /// Returns whether the key and value are small enough to be a lock's name and token.
    pub(crate) const fn is_token(self) -> bool {
        self.size <= TOKEN_BYTES_MAX
    }

    fn size_class(self) -> usize {
        usize::from(log_class(self.size as u64))
    }

    fn ttl_class(self) -> usize {
        usize::from(self.ttl.byte())
    }
}

/// Bytes by class.
#[derive(Debug, Default)]
struct Histogram(Vec<u64>);

impl Histogram {
    fn change(&mut self, class: usize, bytes: u64, is_added: bool) {
        if self.0.len() <= class {
            self.0.resize(class + 1, 0);
        }
        let sum = &mut self.0[class];
        *sum = if is_added {
            *sum + bytes
        } else {
            sum.checked_sub(bytes).expect("every lock-like key is counted")
        };
    }

    fn change_all(&mut self, other: &Self, is_added: bool) {
        other.0.iter().enumerate().for_each(|(class, bytes)| self.change(class, *bytes, is_added));
    }

    /// Returns the total bytes in `class` and all lower classes.
    fn up_to(&self, class: usize) -> u64 {
        self.0.iter().take(class + 1).sum()
    }

    /// Returns the bytes of the lowest classes that fit in `share` together.
    fn lowest_within(&self, share: u64) -> u64 {
        let sums = self.0.iter().scan(0, |sum, bytes| {
            *sum += bytes;
            Some(*sum)
        });
        sums.take_while(|sum| *sum <= share).last().unwrap_or(0)
    }

    /// Returns the total bytes in all classes whose byte count is at most that of `class`.
    fn as_rare_as(&self, class: usize) -> u64 {
        let class_bytes = self.0.get(class).copied().unwrap_or(0);
        self.0.iter().filter(|bytes| **bytes <= class_bytes).sum()
    }
}

/// The memory used by the lock-like keys of one database, or of all databases.
#[derive(Debug, Default)]
pub(crate) struct LockUsage {
    by_size: Histogram,
    tokens_by_ttl: Histogram,
}

impl LockUsage {
    /// Adds a key to the counts, or removes it.
    pub(super) fn count(&mut self, lock: LockLike, is_added: bool) {
        self.by_size.change(lock.size_class(), lock.used_bytes, is_added);
        if lock.is_token() {
            self.tokens_by_ttl.change(lock.ttl_class(), lock.used_bytes, is_added);
        }
    }

    /// Adds the keys of a whole database to the counts, or removes them.
    pub(super) fn count_all(&mut self, database: &Self, is_added: bool) {
        self.by_size.change_all(&database.by_size, is_added);
        self.tokens_by_ttl.change_all(&database.tokens_by_ttl, is_added);
    }

    /// Estimated bytes of all lock-like keys.
    pub(crate) fn bytes(&self) -> u64 {
        self.by_size.0.iter().sum()
    }

    /// Returns whether a key belongs to one of three protected groups: the smallest keys, the
    /// token-sized keys with the shortest TTLs, and the token-sized keys with the least common
    /// TTLs. Each group is limited to `share` bytes.
    ///
    /// Three groups are needed because the entries in a flood of cache writes may be smaller than
    /// the locks, shorter-lived, or both. The locks lose their protection only if those entries
    /// also have the same TTL as the locks.
    pub(crate) fn protects(&self, lock: LockLike, share: u64) -> bool {
        self.by_size.up_to(lock.size_class()) <= share
            || lock.is_token() && self.protects_ttl(lock.ttl_class(), share)
    }

    fn protects_ttl(&self, class: usize, share: u64) -> bool {
        self.tokens_by_ttl.up_to(class) <= share || self.tokens_by_ttl.as_rare_as(class) <= share
    }

    /// Returns the bytes of the keys that are protected because they are the smallest.
    pub(crate) fn protected_by_size(&self, share: u64) -> u64 {
        self.by_size.lowest_within(share)
    }

    /// Returns the bytes of the keys that are protected because of their TTL.
    pub(crate) fn protected_by_ttl(&self, share: u64) -> u64 {
        let classes = self.tokens_by_ttl.0.iter().enumerate().filter(|(_, bytes)| **bytes > 0);
        classes.filter(|(class, _)| self.protects_ttl(*class, share)).map(|(_, bytes)| bytes).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// There are four classes per power of two, up to `u64::MAX`.
    #[test]
    fn classes_are_logarithmic() {
        let classes = [0, 1, 3, 4, 7, 8, 9, 10, 16, 1024, 2048, u64::MAX].map(log_class);
        assert_eq!(classes, [0, 1, 3, 4, 7, 8, 8, 9, 12, 36, 40, 251]);
    }
}
