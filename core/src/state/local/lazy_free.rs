//! Frees deleted trees and flushed databases in steps. Freeing a million keys at once would stall the event loop.
//! A snapshot in progress delays that for the values that it still has to write.

use alloc::vec::Vec;

use crate::keyspace::Database;
use crate::keyspace::cow::Written;
use crate::state::State;
use crate::types::value::Value;
use crate::types::{Grave, Tree};

/// To free a node of a tree, a kilobyte that no cache holds any more, costs as much as so many keys.
const KEYS_PER_NODE: usize = 8;
/// Nodes that a change of a tree copies, at the most of many: a leaf, and often two nodes above it.
const NODES_PER_EDIT: usize = 3;
/// A key may have a value that is freed by itself, and a deadline.
const COST_OF_KEY: usize = 3;
/// What is freed right behind a command.
const KEYS_AT_ONCE: usize = 64 * KEYS_PER_NODE;

/// The deleted data that is not freed yet.
#[derive(Debug, Default)]
pub(crate) struct LazyFree {
    grave: Grave,
    databases: Vec<Database>,
    /// What the command being applied has made, in keys: it may free as much, so that who writes without end leaves no more behind.
    made: usize,
    /// An upper bound of the bytes that are not freed yet.
    unfreed_bytes: u64,
}

/// The trees of a value.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Size {
    /// How often they were changed.
    edits: u64,
    /// Their nodes, at the most.
    pub(crate) nodes: usize,
}

#[inline]
pub(crate) fn size(value: &Value) -> Size {
    let trees = value.trees();
    Size {
        edits: trees.map(|tree| tree.map_or(0, Tree::edits)).iter().sum(),
        nodes: trees.map(|tree| tree.map_or(0, Tree::nodes_max)).iter().sum(),
    }
}

impl LazyFree {
    /// The queue for the trees of deleted values.
    pub(crate) const fn queue(&mut self) -> &mut Grave {
        &mut self.grave
    }

    /// Queues deleted databases.
    pub(crate) fn add_databases(&mut self, databases: impl IntoIterator<Item = Database>) {
        for database in databases {
            self.unfreed_bytes += database.charged_bytes();
            self.databases.push(database);
        }
    }

    /// Records that values of at most `bytes` are about to be buried.
    pub(crate) const fn note_unfreed(&mut self, bytes: u64) {
        self.unfreed_bytes += bytes;
    }

    /// So many keys, and nodes of trees, will have to be freed some day that were not there before.
    pub(crate) fn note(&mut self, keys: usize, nodes: usize) {
        self.made += COST_OF_KEY * keys + nodes * KEYS_PER_NODE;
    }

    /// A value was changed: what was copied for that belongs to nobody any more, or will not one day.
    pub(crate) fn note_change(&mut self, before: Size, after: Size) {
        let edits = after.edits.saturating_sub(before.edits) as usize;
        self.note(0, (edits * NODES_PER_EDIT).min(before.nodes.max(after.nodes)));
    }

    /// Frees what is small at once, so that nothing waits where nothing large is deleted, and as much as was made.
    pub(crate) fn settle(&mut self) {
        let keys = KEYS_AT_ONCE + core::mem::take(&mut self.made);
        if self.grave.is_empty() && self.databases.is_empty() {
            self.unfreed_bytes = 0;
        } else {
            self.step(keys);
        }
    }

    /// Frees what costs about as much as so many `keys`, and something at least; whether nothing is left.
    fn step(&mut self, keys: usize) -> bool {
        let mut left = keys.max(1);
        while left > 0
            && let Some(database) = self.databases.last_mut()
            && database.free_piece(&mut left, &mut self.grave)
        {
            self.databases.pop();
        }
        let is_done =
            self.grave.step(keys.max(1).div_ceil(KEYS_PER_NODE)) && self.databases.is_empty();
        if is_done {
            self.unfreed_bytes = 0;
        }
        is_done
    }
}

impl State {
    /// Frees deleted data, at about the cost of `keys` keys. Returns whether nothing is left.
    pub(crate) fn reclaim(&mut self, keys: usize) -> bool {
        self.local.lazy_free.step(keys)
    }

    /// The number of tree nodes and databases that are queued.
    pub(crate) fn unfreed(&self) -> usize {
        self.local.lazy_free.grave.len() + self.local.lazy_free.databases.len()
    }

    /// An upper bound of the bytes of deleted values that are not freed yet.
    pub(crate) const fn unfreed_bytes(&self) -> u64 {
        self.local.lazy_free.unfreed_bytes
    }

    /// Whether this replica holds memory that the others may not: for a snapshot in progress, or of deleted values.
    #[inline]
    pub(crate) const fn holds_local_memory(&self) -> bool {
        self.replicated.keyspace.is_frozen() || self.unfreed_bytes() > 0
    }

    /// Queues all keys. The state is then useless until another one replaces it.
    pub(crate) fn discard_keys(&mut self) {
        self.local.lazy_free.add_databases(self.replicated.keyspace.take_databases());
    }

    /// Queues all data of the state that this one has replaced.
    pub(crate) fn free_later(&mut self, mut old: Self) {
        old.thaw();
        old.discard_keys();
        let (own, mut other) = (&mut self.local.lazy_free, old.local.lazy_free);
        own.databases.append(&mut other.databases);
        own.grave.take_over(other.grave);
        own.unfreed_bytes += other.unfreed_bytes;
    }

    /// Starts to keep old values for a snapshot. Those of an earlier snapshot are queued.
    pub(crate) fn freeze(&mut self) {
        self.thaw();
        self.replicated.keyspace.freeze();
    }

    /// Lets the snapshot in progress copy `bytes` of old values from now on.
    pub(crate) fn allow_snapshot_copies(&mut self, bytes: u64) {
        self.replicated.keyspace.allow_snapshot_copies(bytes);
    }

    /// Queues the old values before position `written` of database `db`, which the snapshot has written.
    pub(crate) fn release_written(&mut self, db: usize, written: Written) {
        let lazy_free = &mut self.local.lazy_free;
        let flushed = self.replicated.keyspace.release_written(db, written, &mut lazy_free.grave);
        lazy_free.add_databases(flushed);
    }

    /// Ends the snapshot in progress, and queues all old values that it has kept.
    pub(crate) fn thaw(&mut self) {
        let (keyspace, lazy_free) = (&mut self.replicated.keyspace, &mut self.local.lazy_free);
        lazy_free.note_unfreed(keyspace.frozen_bytes());
        let flushed = keyspace.thaw(&mut lazy_free.grave);
        lazy_free.add_databases(flushed);
    }
}
