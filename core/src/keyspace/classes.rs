//! Sorts the keys into the classes that eviction tells apart.
//!
//! The keyspace stores the class of each key, and counts the keys and bytes of each class. Eviction
//! therefore knows how much it can free, and never has to search among protected keys. A class
//! depends only on the key and on [`ClassRules`], so it is equal on all replicas without being part
//! of snapshots or the digest.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::STAGING_DB;
use super::locks::LockLike;
use crate::base::canary::{Canary, is_injected};
use crate::base::cost::Work;
use crate::base::stamp::NEVER;
use crate::types::value::{CollectionRef, ItemRef, KeyRole, TypeName};

/// Ends the name of a list of jobs that may have been delivered (`state/tables/set_aside.rs`).
pub const SET_ASIDE_SUFFIX: &[u8] = b":steadfast:unconfirmed";

/// The kinds of keys that eviction tells apart. A *collection* is a list, sorted set or stream
/// without a TTL.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum EvictionClass {
    /// A key with a TTL, or any key under `evict-protect no`.
    Ordinary,
    /// A lock-like key that is small enough to be a lock.
    Lock,
    /// Any other lock-like key.
    LargeLock,
    /// A key that is never evicted.
    Protected,
    /// A key without a TTL that is no collection.
    Persistent,
    /// A collection that has never been popped from.
    Unpopped,
    /// A collection with [`KeyRole::POPPED`].
    Popped,
    /// A collection with [`KeyRole::QUEUE`].
    Queue,
}

impl EvictionClass {
    const ALL: [Self; 8] = [
        Self::Ordinary,
        Self::Lock,
        Self::LargeLock,
        Self::Protected,
        Self::Persistent,
        Self::Unpopped,
        Self::Popped,
        Self::Queue,
    ];

    /// Returns whether the keys of this class may hold jobs.
    pub(crate) const fn is_collection(self) -> bool {
        matches!(self, Self::Unpopped | Self::Popped | Self::Queue)
    }

    /// Returns the stratum of a key of this class that uses `bytes`.
    #[inline]
    pub(super) fn stratum(self, bytes: u64) -> Stratum {
        let Some(sized) = (self as u8).checked_sub(FIRST_SIZED) else { return Stratum(self as u8) };
        let size = ((bytes >> 5 | 1).ilog2() as u8 / 4).min(SIZES - 1);
        Stratum(FIRST_SIZED + sized * SIZES + size)
    }

    pub(crate) const fn strata(self) -> Strata {
        match (self as u8).checked_sub(FIRST_SIZED) {
            Some(sized) => Strata(((1 << SIZES) - 1) << (FIRST_SIZED + sized * SIZES)),
            None => Strata(1 << self as u8),
        }
    }
}

/// This class and the later ones have a stratum for each of [`SIZES`].
const FIRST_SIZED: u8 = EvictionClass::Persistent as u8;
/// The smallest keys have less than 512 bytes, and each further size is 16 times the one before.
const SIZES: u8 = 7;

/// The keys of one class, and of similar size if they have no TTL. A sample of a whole class could
/// miss the few large keys that use most of its memory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Stratum(u8);

impl Stratum {
    pub(crate) const COUNT: usize =
        (FIRST_SIZED + (EvictionClass::ALL.len() as u8 - FIRST_SIZED) * SIZES) as usize;
    /// The stratum of a new key until it is counted.
    pub(super) const NONE: Self = Self(u8::MAX);

    pub(crate) const fn index(self) -> usize {
        self.0 as usize
    }

    pub(crate) const fn class(self) -> EvictionClass {
        EvictionClass::ALL[match self.0.checked_sub(FIRST_SIZED) {
            Some(sized) => FIRST_SIZED + sized / SIZES,
            None => self.0,
        } as usize]
    }
}

impl Default for Stratum {
    fn default() -> Self {
        Self::NONE
    }
}

/// A set of strata. Within a class, it yields the largest keys first.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Strata(u32);

impl Strata {
    pub(crate) const NONE: Self = Self(0);
    pub(crate) const ALL: Self = Self(u32::MAX >> (32 - Stratum::COUNT));

    pub(crate) const fn contains(self, stratum: Stratum) -> bool {
        self.0 >> stratum.0 & 1 == 1
    }

    pub(crate) const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(crate) const fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    #[inline]
    pub(crate) fn iter(mut self) -> impl Iterator<Item = Stratum> + Clone {
        core::iter::from_fn(move || {
            let highest = self.0.checked_ilog2()?;
            self.0 ^= 1 << highest;
            Some(Stratum(highest as u8))
        })
    }
}

impl From<Stratum> for Strata {
    fn from(stratum: Stratum) -> Self {
        Self(1 << stratum.0)
    }
}

impl<T: Into<Self>> FromIterator<T> for Strata {
    fn from_iter<I: IntoIterator<Item = T>>(parts: I) -> Self {
        parts.into_iter().fold(Self::NONE, |all, part| all.union(part.into()))
    }
}

/// The number and the estimated size of some keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct ClassUsage {
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
}

impl core::iter::Sum for ClassUsage {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), |sum, it| Self {
            keys: sum.keys + it.keys,
            bytes: sum.bytes + it.bytes,
        })
    }
}

/// A way in which an operator has named keys that must not be evicted.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum ProtectedName {
    /// The keys of all databases that match a glob pattern.
    Pattern(Box<[u8]>),
    /// The lists that match a glob pattern, and their default dead-letter lists.
    Queues { db: usize, pattern: Box<[u8]> },
    /// One key.
    Key { db: usize, key: Box<[u8]> },
}

impl ProtectedName {
    fn covers(&self, item_db: usize, item: &ItemRef<'_>, work: &Work) -> bool {
        match self {
            Self::Pattern(pattern) => work.matches(pattern, item.key),
            Self::Queues { db, pattern } => {
                (*db, TypeName::List) == (item_db, item.record.value.type_name())
                    && queue_names(item.key).any(|name| work.matches(pattern, name))
            }
            Self::Key { db, key } => (*db, &**key) == (item_db, item.key),
        }
    }
}

/// Returns `key`, and the queues whose default dead-letter list it can be: `queue:dead`,
/// `{queue}:dead` or `{tag}queue:dead`.
fn queue_names(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    let queue = key.strip_suffix(b":dead");
    let untagged = queue.and_then(|queue| {
        let mut parts = queue.strip_prefix(b"{")?.splitn(2, |byte| *byte == b'}');
        let (tag, rest) = (parts.next()?, parts.next()?);
        Some(if rest.is_empty() { tag } else { rest })
    });
    [Some(key), queue, untagged].into_iter().flatten()
}

/// The settings and definitions that decide the class of a key.
#[derive(PartialEq, Eq, Debug, Default)]
pub(crate) struct ClassRules {
    /// Set if the policy evicts only keys with a TTL.
    pub(crate) requires_ttl: bool,
    /// Set by `evict-protect no`.
    pub(crate) protects_only_names: bool,
    /// At level 1, a key stays lock-like without its TTL, and no name is reserved.
    pub(crate) is_level_1: bool,
    pub(crate) names: Vec<ProtectedName>,
}

impl ClassRules {
    /// Returns whether a key can change its class by moving to another database.
    pub(super) fn depend_on_database(&self) -> bool {
        self.names.iter().any(|name| !matches!(name, ProtectedName::Pattern(_)))
    }

    /// Returns the properties of an item that uses the share of the locks.
    #[inline(always)]
    #[allow(clippy::inline_always)] // runs on every write, and usually returns at once
    pub(super) fn lock_like(&self, item: &ItemRef<'_>) -> Option<LockLike> {
        LockLike::of(item).filter(|_| item.record.expires_at != NEVER || self.is_level_1)
    }

    /// Returns the class of an item in database `db`, and charges the pattern matching to `work`.
    #[inline(always)]
    #[allow(clippy::inline_always)] // runs on every write, and avoids copying the large item struct
    pub(super) fn class_of(&self, db: usize, item: &ItemRef<'_>, work: &Work) -> EvictionClass {
        let (record, has_ttl) = (&item.record, item.record.expires_at != NEVER);
        if self.requires_ttl && !has_ttl
            || db == STAGING_DB
            || record.role == Some(KeyRole::FAIR_LOCK) && !is_injected(Canary::FairLockEvicted)
            || !self.names.is_empty() && self.is_named(db, *item, work)
            || record.value.type_name() == TypeName::List
                && item.key.ends_with(SET_ASIDE_SUFFIX)
                && !self.is_level_1
        {
            EvictionClass::Protected
        } else if self.protects_only_names {
            EvictionClass::Ordinary
        } else if let Some(lock) = self.lock_like(item)
            && !is_injected(Canary::LocksEvicted)
        {
            if lock.is_token() { EvictionClass::Lock } else { EvictionClass::LargeLock }
        } else if record.value.type_name().is_queue()
            && (!has_ttl || is_injected(Canary::ExpiringListsKept))
        {
            class_of_collection(record.value.as_collection(), record.role)
        } else if has_ttl || is_injected(Canary::PersistentKeysEvicted) {
            EvictionClass::Ordinary
        } else {
            EvictionClass::Persistent
        }
    }

    #[inline(never)]
    fn is_named(&self, db: usize, item: ItemRef<'_>, work: &Work) -> bool {
        work.visit(self.names.len());
        self.names.iter().any(|name| name.covers(db, &item, work))
            && !is_injected(Canary::ProtectedKeysEvicted)
    }
}

fn class_of_collection(value: Option<CollectionRef<'_>>, role: Option<KeyRole>) -> EvictionClass {
    match (value, role) {
        (Some(CollectionRef::Stream(stream)), _) if stream.metadata.has_groups() => {
            EvictionClass::Protected
        }
        (_, Some(KeyRole::QUEUE)) => EvictionClass::Queue,
        (_, Some(KeyRole::POPPED)) => EvictionClass::Popped,
        _ => EvictionClass::Unpopped,
    }
}
