//! Decides which lock-like keys are protected from eviction.
//!
//! A lock-like key is a string that one command created with `NX` and a TTL. Locks are taken that way, but so are cache entries and
//! idempotency keys, and only their number tells them apart. So protection is limited to a share of memory. The memory of lock-like keys is
//! counted by classes of size and of TTL. The counts follow from the keys alone, so they are equal on all replicas, and neither snapshots
//! nor the digest need them.

use alloc::vec::Vec;

use crate::types::value::{ItemRef, TtlClass, class_of};

/// Each group of protected lock-like keys may take the memory limit divided by this.
const SHARE_DIVISOR: u64 = 20;
/// The most bytes of key and value that a lock is expected to have.
const TOKEN_BYTES_MAX: usize = 512;
/// Classes between a number and its double.
const CLASSES_PER_DOUBLING: usize = 4;

/// The bytes that each group of protected lock-like keys may take under the memory limit `limit`.
pub(crate) const fn share_of(limit: u64) -> u64 {
    limit / SHARE_DIVISOR
}

/// The properties of a lock-like key that decide its protection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LockLike {
    ttl: TtlClass,
    /// Bytes of key and value.
    size: usize,
    used_bytes: u64,
}

impl LockLike {
    /// The properties of `item`, if it is lock-like.
    #[inline(always)]
    #[allow(clippy::inline_always)] // every write runs it, and most stop at the first line
    pub(crate) fn of(item: &ItemRef<'_>) -> Option<Self> {
        let ttl = item.record.lock_ttl?;
        let size = item.key.len() + item.record.value.flat().len();
        Some(Self { ttl, size, used_bytes: item.used_bytes() })
    }

    /// Whether key and value are small enough for a lock's name and token.
    pub(crate) const fn is_token(self) -> bool {
        self.size <= TOKEN_BYTES_MAX
    }

    /// The logarithm of size times TTL. Among unprotected lock-like keys, the heaviest are evicted first.
    pub(crate) fn weight(self) -> usize {
        self.size_class() + self.ttl_class()
    }

    /// The least weight of a key that is clearly heavier: about twice as large or as long-lived.
    pub(crate) fn heavier_weight(self) -> usize {
        self.weight() + CLASSES_PER_DOUBLING
    }

    fn size_class(self) -> usize {
        usize::from(class_of(self.size as u64))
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

    /// Bytes of this class and all lower ones.
    fn up_to(&self, class: usize) -> u64 {
        self.0.iter().take(class + 1).sum()
    }

    /// Bytes of all classes that have no more bytes than this one.
    fn as_rare_as(&self, class: usize) -> u64 {
        let own = self.0.get(class).copied().unwrap_or(0);
        self.0.iter().filter(|bytes| **bytes <= own).sum()
    }
}

/// The memory that the lock-like keys of a database, or of all databases, take.
#[derive(Debug, Default)]
pub(crate) struct LockUsage {
    by_size: Histogram,
    tokens_by_ttl: Histogram,
    by_weight: Histogram,
}

impl LockUsage {
    /// Adds a key to the counts, or removes it.
    pub(super) fn count(&mut self, lock: LockLike, is_added: bool) {
        self.by_size.change(lock.size_class(), lock.used_bytes, is_added);
        self.by_weight.change(lock.weight(), lock.used_bytes, is_added);
        if lock.is_token() {
            self.tokens_by_ttl.change(lock.ttl_class(), lock.used_bytes, is_added);
        }
    }

    /// Adds the keys of a whole database to the counts, or removes them.
    pub(super) fn count_all(&mut self, database: &Self, is_added: bool) {
        self.by_size.change_all(&database.by_size, is_added);
        self.by_weight.change_all(&database.by_weight, is_added);
        self.tokens_by_ttl.change_all(&database.tokens_by_ttl, is_added);
    }

    /// Estimated bytes of all lock-like keys.
    pub(crate) fn bytes(&self) -> u64 {
        self.by_size.0.iter().sum()
    }

    /// Whether a key is in one of three groups, each of at most `share` bytes: the smallest keys, the tokens with the shortest TTLs, and
    /// the tokens with the rarest TTLs. A flood of cache entries may be smaller than the locks, or shorter-lived, or both. It takes their
    /// protection only if it also has their TTL.
    pub(crate) fn protects(&self, lock: LockLike, share: u64) -> bool {
        let (by_ttl, ttl) = (&self.tokens_by_ttl, lock.ttl_class());
        self.by_size.up_to(lock.size_class()) <= share
            || lock.is_token() && (by_ttl.up_to(ttl) <= share || by_ttl.as_rare_as(ttl) <= share)
    }

    /// Whether any key has at least this weight.
    pub(crate) fn has_weight(&self, weight: usize) -> bool {
        self.by_weight.0.iter().skip(weight).any(|bytes| *bytes > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Classes rise with their numbers, by four for each doubling, and the largest number still has one.
    #[test]
    fn classes_are_logarithmic() {
        let classes = [0, 1, 3, 4, 7, 8, 9, 10, 16, 1024, 2048, u64::MAX].map(class_of);
        assert_eq!(classes, [0, 1, 3, 4, 7, 8, 8, 9, 12, 36, 40, 251]);
    }
}
