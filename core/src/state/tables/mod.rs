//! System tables: replicated rows that are not keys. They hold the sessions of `ONCE`, the rules
//! and pending jobs of `QUEUE`, unconfirmed pops, the definitions of feeds and search indexes, the connections
//! whose scripts are suspended, the running load, the layout of the shards, and the slots that
//! are moving between them.
//!
//! A row is a key, a value and an optional deadline. This module gives all tables their digest,
//! memory charge and undo, and snapshots store the rows as they are. The submodules define what the
//! rows mean.

pub(crate) mod batches;
pub(super) mod codec;
pub(crate) mod feeds;
pub(crate) mod indexes;
pub(crate) mod jobs;
pub(crate) mod load;
pub(crate) mod pops;
pub(crate) mod queue_names;
pub(crate) mod queue_rules;
pub(crate) mod sessions;
pub(crate) mod set_aside;
pub(crate) mod shards;
pub(crate) mod suspended_clients;
pub(crate) mod version_0_1;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound;

use super::State;
use super::ready::signal;
use crate::base::budget::reserved_in_advance;
use crate::base::stamp::NEVER;
use crate::base::xxh3::{xxh3_128, xxh3_128_with_seed};
use crate::shard::Layout;
use crate::types::collection::Collection;

/// The estimated overhead of a row in both indexes of its table, in bytes.
const ROW_BYTES: usize = 224;

/// Identifies a system table. Snapshots store the discriminant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TableId {
    /// The last request of each `ONCE` session.
    Sessions,
    /// The `ONCE` session of each blocked request that has one.
    BlockedSessions,
    QueueRules,
    /// The jobs that were popped and not acknowledged yet.
    PendingJobs,
    /// How often each job that went back to its queue has been delivered.
    Deliveries,
    Feeds,
    /// The definition of each search index, and the position of its backfill.
    Indexes,
    /// The connections whose scripts are rejected.
    SuspendedClients,
    /// The restore or import that is running, or was interrupted.
    Load,
    /// The name of the search index behind each alias.
    IndexAliases,
    /// The centers of the quantized vector fields of each search index.
    IndexCenters,
    /// The layout of the shards, as the only row. The table is empty unless the group is a shard.
    Shards,
    /// The keys of the slots that are moving to or from this shard.
    Batches,
    /// The names of the keys from which workers take jobs.
    QueueNames,
    /// The `ONCE` session that has popped each pending job, if there is one.
    JobSessions,
    /// The blocking pops whose replies may not have been sent yet.
    Pops,
    /// The names of the lists with jobs that may have been delivered.
    SetAsideLists,
}

impl TableId {
    pub(crate) const ALL: [Self; 17] = [
        Self::Sessions,
        Self::BlockedSessions,
        Self::QueueRules,
        Self::PendingJobs,
        Self::Deliveries,
        Self::Feeds,
        Self::Indexes,
        Self::SuspendedClients,
        Self::Load,
        Self::IndexAliases,
        Self::IndexCenters,
        Self::Shards,
        Self::Batches,
        Self::QueueNames,
        Self::JobSessions,
        Self::Pops,
        Self::SetAsideLists,
    ];
}

/// A row without its key.
#[derive(Clone, Debug)]
pub(crate) struct Row {
    /// The log time at which the row is due, or [`NEVER`].
    pub(crate) deadline: u64,
    /// A vector, because converting it into a shared slice would copy a large job.
    pub(crate) value: Arc<Vec<u8>>,
}

/// The inverse of a change to a row.
#[derive(Debug)]
pub(super) struct RowUndo {
    pub(super) table: TableId,
    pub(super) key: Arc<[u8]>,
    pub(super) old: Option<Row>,
}

impl RowUndo {
    /// Returns the bytes that the inverse retains.
    pub(super) fn bytes(&self) -> usize {
        self.old.as_ref().map_or(self.key.len(), |old| row_bytes(self.table, &self.key, old))
    }
}

fn row_bytes(table: TableId, key: &[u8], row: &Row) -> usize {
    if table == TableId::Load {
        return 1; // so that an undo can fill the memory exactly as it was
    }
    let copied = match table {
        TableId::PendingJobs => jobs::bytes_to_return(row),
        TableId::Pops => row.value.len(),
        _ => 0,
    };
    let decoded = match table {
        TableId::Shards => shards::decoded_bytes(&row.value),
        TableId::Batches => batches::reserved_bytes(key, row),
        _ => 0,
    };
    ROW_BYTES + key.len() + row.value.len() + reserved_in_advance(copied) + decoded
}

fn digest_term(table: TableId, key: &[u8], row: &Row) -> u128 {
    let mut parts = [0; 32];
    parts[..16].copy_from_slice(&xxh3_128_with_seed(key, table as u64).to_le_bytes());
    parts[16..].copy_from_slice(&xxh3_128_with_seed(&row.value, row.deadline).to_le_bytes());
    xxh3_128(&parts)
}

/// The rows of one table, sorted by key.
#[derive(Debug, Default)]
pub(crate) struct Table {
    rows: BTreeMap<Arc<[u8]>, Row>,
    deadlines: BTreeSet<(u64, Arc<[u8]>)>,
    bytes: usize,
}

impl Table {
    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    fn get(&self, key: &[u8]) -> Option<&Row> {
        self.rows.get(key)
    }

    /// Returns the rows whose keys start with `prefix`.
    fn with_prefix<'t>(&'t self, prefix: &[u8]) -> impl Iterator<Item = (&'t Arc<[u8]>, &'t Row)> {
        let rows = self.rows.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        rows.take_while(move |(key, _)| key.starts_with(prefix))
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &Arc<[u8]>> {
        self.rows.keys()
    }

    /// Returns the keys of the rows whose deadline is at most `now`, earliest first.
    pub(crate) fn due(&self, now: u64) -> impl Iterator<Item = &Arc<[u8]>> {
        self.deadlines.iter().take_while(move |(at, _)| *at <= now).map(|(_, key)| key)
    }
}

/// All system tables.
#[derive(Debug, Default)]
pub(crate) struct SystemTables {
    tables: [Table; TableId::ALL.len()],
    /// The decoded row of [`TableId::Shards`].
    layout: Option<Box<Layout>>,
    digest: u128,
    bytes: usize,
    /// The bytes of all rows that this process has replaced or deleted. It is not replicated.
    removed_bytes: u64,
}

impl SystemTables {
    #[inline]
    pub(crate) const fn get(&self, table: TableId) -> &Table {
        &self.tables[table as usize]
    }

    #[inline]
    pub(crate) fn layout(&self) -> Option<&Layout> {
        self.layout.as_deref()
    }

    /// Returns the contribution to the state digest: the sum of one term per row.
    pub(crate) const fn digest(&self) -> u128 {
        self.digest
    }

    /// Estimated bytes of all rows. It is 0 if and only if all tables are empty.
    pub(crate) const fn used_bytes(&self) -> usize {
        self.bytes
    }

    /// Returns a node-local counter of the bytes of replaced and deleted rows.
    pub(crate) const fn removed_bytes(&self) -> u64 {
        self.removed_bytes
    }

    /// Returns the earliest deadline of any row.
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        self.tables.iter().filter_map(|table| table.deadlines.first()).map(|(at, _)| *at).min()
    }

    /// Returns every row, for a snapshot.
    pub(crate) fn rows(&self) -> impl Iterator<Item = (TableId, Arc<[u8]>, Row)> {
        TableId::ALL.into_iter().flat_map(|id| {
            self.get(id).rows.iter().map(move |(key, row)| (id, Arc::clone(key), row.clone()))
        })
    }

    /// Adds or replaces a row, or deletes it if `row` is `None`. Returns the previous row.
    pub(crate) fn put(&mut self, id: TableId, key: Arc<[u8]>, row: Option<Row>) -> Option<Row> {
        if id == TableId::Shards {
            let layout = row.as_ref().and_then(|row| Layout::decode(&row.value));
            self.layout = layout.map(Box::new);
        }
        let table = &mut self.tables[id as usize];
        self.bytes -= table.bytes;
        let old = table.rows.remove(&key);
        if let Some(old) = &old {
            table.deadlines.remove(&(old.deadline, Arc::clone(&key)));
            let bytes = row_bytes(id, &key, old);
            table.bytes -= bytes;
            self.removed_bytes += bytes as u64;
            self.digest = self.digest.wrapping_sub(digest_term(id, &key, old));
        }
        if let Some(row) = row {
            if row.deadline != NEVER {
                table.deadlines.insert((row.deadline, Arc::clone(&key)));
            }
            table.bytes += row_bytes(id, &key, &row);
            self.digest = self.digest.wrapping_add(digest_term(id, &key, &row));
            table.rows.insert(key, row);
        }
        self.bytes += table.bytes;
        old
    }

    pub(super) fn undo(&mut self, RowUndo { table, key, old }: RowUndo) {
        self.put(table, key, old);
    }
}

/// Adds or replaces a row. No key is modified, so the revision does not change.
fn put_row(state: &mut State, table: TableId, key: &[u8], deadline: u64, mut value: Vec<u8>) {
    value.shrink_to_fit();
    state.change_row(table, key, Some(Row { deadline, value: Arc::new(value) }));
}

/// Deletes a row, and returns it if it existed.
pub(crate) fn delete_row(state: &mut State, table: TableId, key: &[u8]) -> Option<Row> {
    state.tables.get(table).get(key)?;
    state.change_row(table, key, None)
}

/// Deletes the rows whose keys start with `prefix`.
fn delete_rows(state: &mut State, table: TableId, prefix: &[u8]) {
    let keys: Vec<_> =
        state.tables.get(table).with_prefix(prefix).map(|(key, _)| Arc::clone(key)).collect();
    keys.iter().for_each(|key| drop(delete_row(state, table, key)));
}

/// Returns the log time `ms` milliseconds from now, as the deadline of a row.
fn deadline_after(state: &State, ms: u64) -> u64 {
    state.stamp.time.0.saturating_add(ms).min(NEVER - 1)
}

/// Returns whether `key` is missing or holds a collection of type `T`.
fn can_hold<T: Collection>(state: &State, db: usize, key: &[u8]) -> bool {
    let found = state.keyspace.live(db, key, state.stamp.time.0);
    found.is_none_or(|(_, item)| item.record.value.type_name() == T::TYPE)
}

/// Adds to the collection at `key`, which [`can_hold`] has accepted, and wakes the
/// clients that are blocked on it. Unlike a command, this has no memory budget and cannot fail.
fn add_to<T: Collection>(state: &mut State, db: usize, key: &[u8], add: impl FnOnce(&mut T)) {
    if let Some((location, _)) = state.keyspace.live(db, key, state.stamp.time.0) {
        state.change(location, |value| {
            (add(T::of_mut(value).expect("the caller has checked the type")), true)
        });
    } else {
        let mut value = T::default();
        add(&mut value);
        state.set(db, key, value.into(), NEVER);
    }
    if state.waiters.is_blocked_on(db, key) {
        signal(state, db, key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rollback_restores_rows_digest_and_memory() {
        let mut state = State::default();
        put_row(&mut state, TableId::Sessions, b"kept", 5, b"old".to_vec());
        put_row(&mut state, TableId::Feeds, b"deleted", NEVER, b"value".to_vec());
        state.commit();
        let summary =
            |state: &State| (state.digest(), state.stored_bytes(), state.tables.next_deadline());
        let before = summary(&state);
        put_row(&mut state, TableId::Sessions, b"kept", 9, b"newer".to_vec());
        put_row(&mut state, TableId::PendingJobs, b"added", 2, b"value".to_vec());
        assert!(delete_row(&mut state, TableId::Feeds, b"deleted").is_some());
        assert_ne!(summary(&state), before);
        state.roll_back(0);
        assert_eq!(summary(&state), before);
    }

    #[test]
    fn digest_covers_every_part_of_a_row() {
        let digest = |table, key: &[u8], deadline, value: &[u8]| {
            digest_term(table, key, &Row { deadline, value: Arc::new(value.to_vec()) })
        };
        let digests = BTreeSet::from([
            digest(TableId::Sessions, b"a", 1, b"b"),
            digest(TableId::Feeds, b"a", 1, b"b"),
            digest(TableId::Sessions, b"b", 1, b"a"),
            digest(TableId::Sessions, b"ab", 1, b""),
            digest(TableId::Sessions, b"a", 2, b"b"),
        ]);
        assert_eq!(digests.len(), 5);
    }
}
