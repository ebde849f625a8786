//! Frees deleted trees, flushed databases and the contents of indexes incrementally, because
//! freeing a million keys at once would stall the event loop. Values that a snapshot in progress still needs
//! are freed after it has written them.

use alloc::vec::Vec;

use crate::keyspace::Database;
use crate::search::index::{Index, IndexCleanup};
use crate::types::value::Value;
use crate::types::{FreeQueue, Tree};

/// The cost of freeing a tree node (about a kilobyte of cold memory), as an equivalent number of
/// keys.
const NODE_FREE_COST: usize = 8;
/// The typical maximum number of nodes that one tree edit copies: a leaf and two ancestors.
const NODES_PER_EDIT: usize = 3;
/// The cost of freeing a key, which may also have a separately allocated value and an expiry index
/// entry.
const KEY_FREE_COST: usize = 3;
/// The base amount of data freed immediately after a command, as an equivalent number of keys.
const INLINE_FREE_BUDGET: usize = 64 * NODE_FREE_COST;

/// The deleted data that is not freed yet.
#[derive(Debug, Default)]
pub(crate) struct LazyFree {
    free_queue: FreeQueue,
    databases: Vec<Database>,
    indexes: Vec<Index>,
    /// The indexes that have removed documents. Commands free those only to add other documents.
    cleanups: Vec<IndexCleanup>,
    /// The amount of data that the running command has allocated, as an equivalent number of keys.
    /// The command also frees the same amount, so that the queue does not grow under continuous
    /// writes.
    allocated: usize,
    /// An upper bound on the bytes that have not been freed yet.
    unfreed_bytes: u64,
}

/// Counters of a value's trees.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TreeStats {
    /// The number of edits.
    edits: u64,
    /// An upper bound on the number of nodes.
    pub(crate) nodes: usize,
}

#[inline]
pub(crate) fn tree_stats(value: &Value) -> TreeStats {
    let trees = value.trees();
    TreeStats {
        edits: trees.map(|tree| tree.map_or(0, Tree::edits)).iter().sum(),
        nodes: trees.map(|tree| tree.map_or(0, Tree::nodes_max)).iter().sum(),
    }
}

impl LazyFree {
    /// The queue for the trees of deleted values.
    pub(crate) const fn queue(&mut self) -> &mut FreeQueue {
        &mut self.free_queue
    }

    /// Queues deleted databases.
    pub(crate) fn add_databases(&mut self, databases: impl IntoIterator<Item = Database>) {
        for database in databases {
            self.unfreed_bytes += database.charged_bytes();
            self.databases.push(database);
        }
    }

    /// Queues dropped search indexes.
    pub(crate) fn add_indexes(&mut self, indexes: impl IntoIterator<Item = Index>) {
        for index in indexes {
            self.unfreed_bytes += index.used_bytes();
            self.indexes.push(index);
        }
    }

    /// Queues the removed documents of an index.
    pub(crate) fn add_cleanup(&mut self, cleanup: IndexCleanup) {
        if cleanup.bytes() > 0 && !self.cleanups.iter().any(|it| it.has_same_index(&cleanup)) {
            self.cleanups.retain(|it| it.bytes() > 0);
            self.cleanups.push(cleanup);
        }
    }

    /// Records that values totaling at most `bytes` are about to be queued.
    pub(crate) const fn add_unfreed_bytes(&mut self, bytes: u64) {
        self.unfreed_bytes += bytes;
    }

    /// Records newly allocated keys and tree nodes, which will have to be freed eventually.
    pub(crate) fn record_allocation(&mut self, keys: usize, nodes: usize) {
        self.allocated += KEY_FREE_COST * keys + nodes * NODE_FREE_COST;
    }

    /// Records the nodes that an edit has copied. The originals will have to be freed eventually.
    pub(crate) fn record_edit(&mut self, before: TreeStats, after: TreeStats) {
        let edits = after.edits.saturating_sub(before.edits) as usize;
        self.record_allocation(0, (edits * NODES_PER_EDIT).min(before.nodes.max(after.nodes)));
    }

    /// Frees as much data as the command allocated, plus a small fixed amount, so that only large
    /// deletions stay queued.
    pub(crate) fn free_inline(&mut self) {
        let keys = INLINE_FREE_BUDGET + core::mem::take(&mut self.allocated);
        if self.free_queue.is_empty() && self.databases.is_empty() && self.indexes.is_empty() {
            self.unfreed_bytes = 0;
        } else {
            self.free_values(keys);
        }
    }

    /// Frees the equivalent of about `keys` keys, and always makes progress. Returns true if
    /// nothing is left.
    pub(crate) fn step(&mut self, keys: usize) -> bool {
        if !self.free_values(keys) {
            return false;
        }
        let mut left = keys.max(1);
        self.cleanups.retain(|cleanup| {
            cleanup.step(&mut left);
            cleanup.bytes() > 0
        });
        self.cleanups.is_empty()
    }

    fn free_values(&mut self, keys: usize) -> bool {
        let mut left = keys.max(1);
        while left > 0
            && let Some(database) = self.databases.last_mut()
            && database.free_step(&mut left, &mut self.free_queue)
        {
            self.databases.pop();
        }
        while left > 0
            && let Some(index) = self.indexes.last_mut()
            && index.free_step(&mut left, &mut self.free_queue)
        {
            self.indexes.pop();
        }
        let is_done = self.free_queue.step(keys.max(1).div_ceil(NODE_FREE_COST))
            && self.databases.is_empty()
            && self.indexes.is_empty();
        if is_done {
            self.unfreed_bytes = 0;
        }
        is_done
    }

    /// The number of tree nodes, databases and indexes that are queued.
    pub(crate) fn len(&self) -> usize {
        self.free_queue.len() + self.databases.len() + self.indexes.len() + self.cleanups.len()
    }

    /// Returns an upper bound on the bytes of deleted values that have not been freed yet.
    pub(crate) fn unfreed_bytes(&self) -> u64 {
        self.cleanups.iter().fold(self.unfreed_bytes, |sum, it| sum + it.bytes())
    }

    /// Takes over the queued data of `other`.
    pub(crate) fn append(&mut self, mut other: Self) {
        self.databases.append(&mut other.databases);
        self.indexes.append(&mut other.indexes);
        self.free_queue.append(other.free_queue);
        self.unfreed_bytes += other.unfreed_bytes;
    }
}
