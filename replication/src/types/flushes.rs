//! The last flush of each database, which the log records. The history keeps the states before
//! these flushes longest, and the tools find them without a replay.

/// A set of databases. Numbers that are equal modulo 64 count as the same database, which bounds
/// the size of [`LastFlushes`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DatabaseSet(pub(crate) u64);

impl DatabaseSet {
    /// The set of all databases.
    pub const ALL: Self = Self(u64::MAX);

    /// Returns whether a database is in both sets.
    pub const fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    /// Adds the databases of `other` to this set.
    pub const fn add(&mut self, other: Self) {
        self.0 |= other.0;
    }
}

impl FromIterator<usize> for DatabaseSet {
    fn from_iter<I: IntoIterator<Item = usize>>(databases: I) -> Self {
        Self(databases.into_iter().fold(0, |bits, db| bits | 1 << (db % 64)))
    }
}

/// An entry that is the last one to have flushed some databases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LastFlush {
    pub(crate) index: u64,
    pub(crate) databases: DatabaseSet,
    /// The oldest of the previous flushes of these databases, or 0 if one of them had none. It is
    /// recent for a database that is flushed routinely.
    pub(crate) previous_index: u64,
}

/// The last flush of each database.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LastFlushes {
    /// Oldest first. No database is in two of them.
    pub(crate) flushes: Vec<LastFlush>,
    /// The index of the last installed snapshot. Any entry that it has skipped may be a flush.
    pub(crate) skipped_index: u64,
}

impl LastFlushes {
    /// Records a flush that is later than all recorded ones.
    pub(crate) fn add(&mut self, index: u64, databases: DatabaseSet) {
        let earlier = || self.iter().filter(|(_, earlier)| earlier.intersects(databases));
        let is_repeated = earlier().fold(databases.0, |new, (_, it)| new & !it.0) == 0;
        let previous_index = earlier().next().filter(|_| is_repeated).map_or(0, |(at, _)| at);
        self.flushes.iter_mut().for_each(|flush| flush.databases.0 &= !databases.0);
        self.flushes.push(LastFlush { index, databases, previous_index });
        self.flushes.retain(|flush| flush.databases.0 != 0);
    }

    /// Returns the index of each flush, with the databases that no later one has flushed.
    pub fn iter(&self) -> impl Iterator<Item = (u64, DatabaseSet)> {
        self.flushes.iter().map(|flush| (flush.index, flush.databases))
    }

    /// Returns the highest index at which one of `databases` was or may have been flushed, or 0.
    pub fn latest_possible(&self, databases: DatabaseSet) -> u64 {
        let flushes = self.iter().filter(|(_, flushed)| flushed.intersects(databases));
        flushes.map(|(index, _)| index).fold(self.skipped_index, u64::max)
    }
}
