//! [`State`], and every change to its replicated part. No other module has mutable access to that
//! part.
//!
//! Every change that a command makes pushes its exact inverse onto the undo list (`undo.rs`). The
//! request then either commits or is rolled back (`rollback.rs`). A small collection is copied
//! before it is changed. A large one is changed in place, with a journal (`edit.rs`). Expiry, and
//! changes to gateways and blocked clients, happen between requests and are never undone.
//!
//! Each command that changes a key gets the next *revision*. Revisions are used by WATCH and also
//! serve as fencing tokens.

mod edit;
mod free;
mod indexes;
mod keys;
mod log;
mod metadata;
mod rename;
mod rollback;
#[cfg(test)]
mod tests;

pub(crate) use rollback::Savepoint;

use alloc::collections::BTreeSet;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::ops::Deref;

use rename::RenamedKeys;

use super::Replicated;
use super::eviction::class_rules;
use super::local::LocalState;
use super::local::stats::{KeyspaceStats, Statistics};
use super::request::RequestState;
use super::tables::feeds::append_feed_entries;
use super::undo::{Undo, UndoList};
use crate::base::budget::Budget;
use crate::base::cost::Work;
use crate::keyspace::Location;
use crate::keyspace::slot::Removal;
use crate::types::Journal;

/// The state of one replica. It dereferences to a read-only view of its replicated part.
#[derive(Debug)]
pub struct State {
    replicated: Replicated,
    pending: PendingChanges,
    pub(crate) request: RequestState,
    /// Visible to the whole crate, because changing it cannot make replicas diverge. Each member
    /// keeps its own fields private.
    pub(crate) local: LocalState,
}

/// The uncommitted changes of the running request, and what they have cost.
#[derive(Debug, Default)]
struct PendingChanges {
    undo: UndoList,
    /// The inverse operations of in-place tree edits.
    journal: Journal,
    /// The key hashes of the strings that were partially overwritten. Undo needs every later
    /// version of these strings.
    edited: BTreeSet<u64>,
    /// The keys that received an existing value through a rename.
    moved: RenamedKeys,
    /// Whether the running command has been assigned a revision.
    has_revision: bool,
    /// The first revision of the request, or of the script that it is running. `u64::MAX` until the
    /// request or script changes a key.
    first_revision: u64,
    /// The revision at the last commit.
    committed_revision: u64,
    /// The collection that a command is changing in place.
    edit_in_progress: Option<Location>,
    /// Set if the commit must update the rules for the eviction classes.
    may_change_classes: bool,
    /// Set if a panic interrupted a change, so that the undo list no longer matches the state.
    is_torn: bool,

    budget: Rc<Budget>,
    work: Work,
}

impl Deref for State {
    type Target = Replicated;

    fn deref(&self) -> &Replicated {
        &self.replicated
    }
}

impl Default for State {
    fn default() -> Self {
        Self::from(Replicated::default())
    }
}

impl From<Replicated> for State {
    fn from(mut replicated: Replicated) -> Self {
        replicated.keyspace.set_class_rules(class_rules(&replicated), &Work::default());
        replicated.keyspace.assert_totals();
        let committed_revision = replicated.revision;
        Self {
            pending: PendingChanges {
                first_revision: u64::MAX,
                committed_revision,
                ..PendingChanges::default()
            },
            request: RequestState::default(),
            local: LocalState::new(replicated.initial_lru()),
            replicated,
        }
    }
}

impl State {
    /// The memory budget of the running request or read.
    pub(crate) const fn budget(&self) -> &Rc<Budget> {
        &self.pending.budget
    }

    /// Returns the work counter. A command increases it by the same amount on every replica.
    pub(crate) const fn work(&self) -> &Work {
        &self.pending.work
    }

    /// Returns this replica's counts of lookups, changes and flushes.
    pub const fn stats(&self) -> &KeyspaceStats {
        &self.local.stats
    }

    /// Returns the counters since this replica was created or restored.
    pub const fn statistics(&self) -> Statistics {
        self.local.counters
    }

    /// Estimated bytes of the state and of the undo list.
    #[inline]
    pub(crate) fn held_bytes(&self) -> u64 {
        self.stored_bytes() + self.pending.undo.bytes()
    }

    /// Counts work between requests that copies `bytes` of one stored item. The size of the item
    /// must include `reserved_in_advance(bytes)`, so that the copies fit.
    pub(crate) fn charge_due_item(&mut self, bytes: usize) {
        self.request.record_due_bytes(bytes);
        self.work().insert(1);
        self.work().add_bytes(bytes);
    }

    /// Records the inverse of a change to the messages or feed entries of the request.
    pub(in crate::state) fn push_undo(&mut self, undo: Undo) {
        self.pending.undo.push(undo);
    }

    /// Counts a change to a key, and returns the revision of the running command. The command's
    /// first change increments the revision.
    fn touch(&mut self) -> u64 {
        let Self { replicated, pending, local, .. } = self;
        local.stats.count_changes(1);
        if !pending.has_revision {
            pending.has_revision = true;
            if pending.first_revision == u64::MAX {
                pending.undo.push(Undo::Revision(replicated.revision));
                pending.first_revision = replicated.revision + 1;
            }
            replicated.revision += 1;
        }
        replicated.revision
    }

    /// Ensures that every later revision, and therefore every later fencing token, is higher than
    /// `floor`.
    pub(crate) fn raise_revision(&mut self, floor: u64) {
        self.pending.undo.push(Undo::Revision(self.revision));
        self.replicated.revision = self.revision.max(floor);
    }

    /// Ends a command. The next command of the same request gets a new revision.
    pub(crate) const fn end_command(&mut self) {
        self.local.lru.next_command();
        self.pending.has_revision = false;
    }

    /// Ends a request: its changes become final, and the values that they replaced are freed.
    pub(crate) fn commit(&mut self) {
        if !self.request.feeds.is_empty() {
            append_feed_entries(self);
        }
        if self.keyspace.has_changed_keys() {
            self.shrink_indexes();
        }
        let Self { replicated, pending, request, local } = self;
        assert!(
            replicated.revision >= pending.committed_revision,
            "a committed revision is never reused"
        );
        replicated.indexes.remove_unused(true, |cleanup| local.lazy_free.add_cleanup(cleanup));
        if core::mem::take(&mut pending.may_change_classes) {
            replicated.keyspace.set_class_rules(class_rules(replicated), &pending.work);
        }
        let (keyspace, lazy_free) = (&mut replicated.keyspace, &mut local.lazy_free);
        let (mut has_removals, mut swapped) = (false, Vec::new());
        lazy_free.add_unfreed_bytes(pending.undo.bytes());
        for undo in pending.undo.drain() {
            match undo {
                Undo::Flushed { old, .. } => {
                    lazy_free.add_databases(keyspace.keep_for_snapshot(*old));
                }
                Undo::Replaced { old, .. } => old.value.defer_free(lazy_free.queue()),
                Undo::Index(change) => lazy_free.add_indexes(change.old),
                Undo::Removed(_) => has_removals = true,
                Undo::Swapped { one, other, .. } => swapped.extend([one, other]),
                _ => {}
            }
        }
        if !swapped.is_empty() {
            keyspace.trim_swapped(swapped);
        }
        if has_removals {
            pending.undo.drain_removals(&mut |Removal { db, item, .. }| {
                replicated.tombstones.push(
                    db,
                    keyspace.hash(&item.key),
                    item.record.modified_revision,
                );
                item.record.value.defer_free(lazy_free.queue());
            });
        }
        keyspace.shrink_scratch();
        pending.undo.shrink();
        pending.journal.commit(lazy_free.queue());
        if !(pending.edited.is_empty() && pending.moved.is_empty()) {
            pending.edited.clear();
            pending.moved.clear();
        }
        request.messages.commit();
        pending.committed_revision = replicated.revision;
        (pending.has_revision, pending.first_revision) = (false, u64::MAX);
        local.tracking.commit();
        lazy_free.free_inline();
    }
}
