//! What has been deleted and is not freed yet: trees, and databases that were flushed. A million keys or members take long to free, and
//! no turn may take long: they are freed in steps, between turns. Nothing in here is part of the state, and nothing reads it.

use alloc::vec::Vec;

use crate::machine::StateMachine;
use crate::state::Database;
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

/// See the file's head.
#[derive(Debug, Default)]
pub(crate) struct Reclaim {
    pub(crate) grave: Grave,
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

impl Reclaim {
    /// Takes a database that nobody needs any more.
    pub(crate) fn raze(&mut self, database: Database) {
        self.unfreed_bytes += database.charged_bytes();
        self.databases.push(database);
    }

    /// Takes what another one has left to free.
    pub(crate) fn take_over(&mut self, mut other: Self) {
        self.databases.append(&mut other.databases);
        self.grave.take_over(other.grave);
        self.unfreed_bytes += other.unfreed_bytes;
    }

    /// Records that values of at most `bytes` are about to be buried.
    pub(crate) const fn note_unfreed(&mut self, bytes: u64) {
        self.unfreed_bytes += bytes;
    }

    /// An upper bound of the bytes that are not freed yet.
    pub(crate) const fn unfreed_bytes(&self) -> u64 {
        self.unfreed_bytes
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

    /// How much is left to free, as far as it has been come to.
    pub(crate) fn len(&self) -> usize {
        self.grave.len() + self.databases.len()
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
    pub(crate) fn step(&mut self, keys: usize) -> bool {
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

impl StateMachine {
    /// Frees some of what has been deleted: what costs about as much as so many `keys`; whether nothing is left. The state does not change.
    pub fn reclaim(&mut self, keys: usize) -> bool {
        self.keyspace.reclaim(keys)
    }

    /// Databases and nodes of trees that nobody needs any more and that are not freed yet, as far as they have been come to.
    pub fn unfreed(&self) -> usize {
        self.keyspace.buried()
    }

    /// Gives up all keys, to free them in steps ([`Self::reclaim`]): another state is to come in the place of this one, which keeps the
    /// rest until then.
    pub fn give_up_keys(&mut self) {
        self.abandon_snapshot();
        self.keyspace.give_up_keys();
    }

    /// Takes the state in whose place this one is now, to free it in steps ([`Self::reclaim`]).
    pub fn bury(&mut self, before: Self) {
        self.keyspace.bury(before.keyspace);
    }
}
