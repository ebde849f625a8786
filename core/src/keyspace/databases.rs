//! The databases, indexed by number. A database beyond the first 16 costs nothing until a command
//! modifies it.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::{Index, IndexMut};

use super::Database;

/// The number of databases that are always allocated and can be indexed directly.
const DIRECT_DATABASES: usize = 16;

/// The database in which a load assembles a large value. No client can select it.
pub(crate) const STAGING_DB: usize = u16::MAX as usize;

/// Whether the slot tables of this database count against a node's data limit (`slot_tables.rs`).
pub(crate) const fn is_charged(db: usize) -> bool {
    db >= DIRECT_DATABASES
}

/// All databases. Indexing with any number succeeds: an unallocated database reads as empty, and a
/// mutable access allocates it.
///
/// Replicas may differ in which empty databases are allocated, for example after a rollback or a
/// restore. No reply, digest or snapshot may depend on that.
#[derive(Debug, Default)]
pub(crate) struct Databases {
    direct: Box<[Database; DIRECT_DATABASES]>,
    sparse: BTreeMap<usize, Database>,
    /// Returned for reads of an unallocated database.
    empty: Database,
    /// The sparse database that was last accessed mutably. `closed` covers all other sparse ones.
    open: Option<usize>,
    closed: Summary,
}

/// What each log entry needs to know about some databases, so that it does not visit them.
#[derive(Debug, Default)]
struct Summary {
    keys: usize,
    /// The earliest deadline and the number of each database that has one.
    deadlines: BTreeSet<(u64, usize)>,
}

impl Databases {
    /// Returns the number of keys in all databases.
    pub(super) fn key_count(&self) -> usize {
        self.closed.keys + self.not_closed().map(|(_, it)| it.keys).sum::<usize>()
    }

    /// Returns the earliest deadline of any key or hash field.
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        let closed = self.closed.deadlines.first().map(|(at, _)| *at);
        self.not_closed().filter_map(|(_, it)| it.deadlines.earliest()).chain(closed).min()
    }

    /// Returns the databases in which a key or a hash field has expired at `now`, in order.
    #[inline]
    pub(crate) fn due(&self, now: u64) -> Vec<usize> {
        let is_due = |it: &Database| it.deadlines.earliest().is_some_and(|at| at <= now);
        let closed = self.closed.deadlines.iter().take_while(|(at, _)| *at <= now);
        let others = self.not_closed().filter(|(_, it)| is_due(it)).map(|(db, _)| db);
        let mut due: Vec<usize> = others.chain(closed.map(|(_, db)| *db)).collect();
        due.sort_unstable();
        due
    }

    fn not_closed(&self) -> impl Iterator<Item = (usize, &Database)> {
        self.direct.iter().enumerate().chain(self.open.map(|db| (db, self.sparse(db))))
    }

    /// Moves all databases out.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = Database> {
        self.closed = Summary::default();
        self.iter_mut().map(core::mem::take)
    }

    /// Iterates over the allocated databases, in numerical order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Database> {
        self.direct.iter().chain(self.sparse.values())
    }

    /// Iterates mutably over the allocated databases, in numerical order. The caller must not add or
    /// remove keys or deadlines.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Database> {
        self.direct.iter_mut().chain(self.sparse.values_mut())
    }

    /// The allocated databases with their numbers, in order.
    pub(crate) fn numbered(&self) -> impl Iterator<Item = (usize, &Database)> {
        self.direct.iter().enumerate().chain(self.sparse.iter().map(|(db, it)| (*db, it)))
    }

    /// Like [`Self::iter_mut`], with their numbers.
    pub(super) fn numbered_mut(&mut self) -> impl Iterator<Item = (usize, &mut Database)> {
        self.direct.iter_mut().enumerate().chain(self.sparse.iter_mut().map(|(db, it)| (*db, it)))
    }

    /// The databases that the digest and snapshots cover. They are the same on every replica.
    pub(crate) fn replicated(&self) -> impl Iterator<Item = (usize, &Database)> {
        self.numbered().filter(|(db, it)| {
            *db < DIRECT_DATABASES
                || it.keys > 0
                || it.digest != 0
                || it.swapped_at > 0
                || it.flushed_at > 0
        })
    }

    /// The numbers of the databases that contain keys, in order, without [`STAGING_DB`].
    pub(crate) fn in_use(&self) -> impl Iterator<Item = usize> {
        self.numbered().filter(|(db, it)| it.keys > 0 && *db != STAGING_DB).map(|(db, _)| db)
    }

    /// Returns the number of the first allocated database at or after `first` that satisfies
    /// `predicate`.
    #[inline]
    pub(crate) fn find_from(
        &self,
        first: usize,
        predicate: impl Fn(&Database) -> bool,
    ) -> Option<usize> {
        let direct = (first..DIRECT_DATABASES).find(|db| predicate(&self.direct[*db]));
        if direct.is_some() || self.sparse.is_empty() {
            return direct;
        }
        self.sparse.range(first..).find(|(_, database)| predicate(database)).map(|(db, _)| *db)
    }

    /// Exchanges the contents of two databases.
    pub(super) fn swap(&mut self, one: usize, other: usize) {
        if one != other {
            let first = core::mem::take(&mut self[one]);
            self[one] = core::mem::replace(&mut self[other], first);
        }
    }

    #[cold]
    fn sparse(&self, db: usize) -> &Database {
        self.sparse.get(&db).unwrap_or(&self.empty)
    }

    #[cold]
    fn sparse_mut(&mut self, db: usize) -> &mut Database {
        let Self { sparse, open, closed, .. } = self;
        let previous = open.replace(db);
        if previous == Some(db) {
            return sparse.entry(db).or_default();
        }
        if let Some((previous, database)) = previous.map(|it| (it, &sparse[&it])) {
            closed.keys += database.keys;
            closed.deadlines.extend(database.deadlines.earliest().map(|at| (at, previous)));
        }
        let database = sparse.entry(db).or_default();
        closed.keys -= database.keys;
        if let Some(at) = database.deadlines.earliest() {
            closed.deadlines.remove(&(at, db));
        }
        database
    }
}

impl Index<usize> for Databases {
    type Output = Database;

    #[inline]
    fn index(&self, db: usize) -> &Database {
        if db < DIRECT_DATABASES { &self.direct[db] } else { self.sparse(db) }
    }
}

impl IndexMut<usize> for Databases {
    #[inline]
    fn index_mut(&mut self, db: usize) -> &mut Database {
        if db < DIRECT_DATABASES { &mut self.direct[db] } else { self.sparse_mut(db) }
    }
}
