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

/// The kinds of keys that eviction tells apart. A *collection* is a list, sorted set or stream
/// without a TTL.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) enum EvictionClass {
    /// A key without protection.
    #[default]
    Ordinary,
    /// A lock-like key that is small enough to be a lock.
    Lock,
    /// Any other lock-like key.
    LargeLock,
    /// A collection that has never been popped from.
    Unpopped,
    /// A collection with [`KeyRole::POPPED`].
    Popped,
    /// A collection with [`KeyRole::QUEUE`].
    Queue,
    /// A key that is never evicted.
    Protected,
}

impl EvictionClass {
    pub(crate) const COUNT: usize = Self::ALL.len();
    /// All classes, from the least protected to the most protected.
    pub(crate) const ALL: [Self; 7] = [
        Self::Ordinary,
        Self::Lock,
        Self::LargeLock,
        Self::Unpopped,
        Self::Popped,
        Self::Queue,
        Self::Protected,
    ];

    /// Returns whether the keys of this class may hold jobs.
    pub(crate) const fn is_collection(self) -> bool {
        matches!(self, Self::Unpopped | Self::Popped | Self::Queue)
    }
}

/// Whether each class is selected, in the order of [`EvictionClass::ALL`].
pub(crate) type ClassSet = [bool; EvictionClass::COUNT];

/// The number and the estimated size of the keys in one class.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct ClassUsage {
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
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
    pub(crate) names: Vec<ProtectedName>,
}

impl ClassRules {
    /// Returns whether a key can change its class by moving to another database.
    pub(super) fn depend_on_database(&self) -> bool {
        self.names.iter().any(|name| !matches!(name, ProtectedName::Pattern(_)))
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
        {
            EvictionClass::Protected
        } else if self.protects_only_names {
            EvictionClass::Ordinary
        } else if let Some(lock) = LockLike::of(item).filter(|_| !is_injected(Canary::LocksEvicted))
        {
            if lock.is_token() { EvictionClass::Lock } else { EvictionClass::LargeLock }
        } else if record.value.type_name().is_queue()
            && (!has_ttl || is_injected(Canary::ExpiringListsKept))
        {
            class_of_collection(record.value.as_collection(), record.role)
        } else {
            EvictionClass::Ordinary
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
