//! The state of one replica, all operations that change it, and their undo logic. This module does
//! not use the command table.
//!
//! [`State`] has three parts:
//!
//! * [`Replicated`] is identical on all replicas at the same log index. Snapshots and the digest
//!   cover only this part. Other modules can read it, but can change it only through the methods of
//!   `State`.
//! * `RequestState` belongs to the running request. It holds the request's undo list, its budget,
//!   and the messages and wake-ups that it has caused.
//! * `LocalState` belongs to this node. Nothing in the other two parts may depend on it.
//!
//! Every change that a command makes pushes its exact inverse onto the undo list (`undo.rs`). The
//! request then either commits or is rolled back (`rollback.rs`). A small collection is copied
//! before it is changed. A large one is changed in place, with a journal (`edit.rs`). Expiry, and
//! changes to gateways and blocked clients, happen between requests and are never undone.
//!
//! Each command that changes a key gets the next *revision*. Revisions are used by WATCH and also
//! serve as fencing tokens.

pub(crate) mod departures;
mod edit;
pub mod eviction;
mod expire;
pub mod gateways;
mod keys;
pub mod local;
mod log;
pub mod memory;
pub(crate) mod notify;
pub mod pubsub;
mod ready;
mod rename;
mod replicated;
mod rollback;
mod scripts;
pub mod scrub;
pub mod settings;
pub(crate) mod tables;
#[cfg(test)]
mod tests;
mod undo;
mod users;
pub(crate) mod waiters;

use alloc::collections::BTreeSet;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::ops::Deref;

pub(crate) use memory::MemoryLimits;
pub use replicated::Replicated;
pub(crate) use rollback::Savepoint;

use departures::Departures;
use local::LocalState;
use pubsub::PendingMessages;
use ready::ReadyKeys;
use rename::RenamedKeys;
use tables::feeds::FeedBuffer;
use undo::{Undo, UndoList};

use crate::acl::{Denial, UserChange};
use crate::base::budget::Budget;
use crate::base::cost::Work;
use crate::keyspace::Location;
use crate::keyspace::slot::Removal;
use crate::types::Journal;

/// The state of one replica. It dereferences to a read-only view of its replicated part.
#[derive(Debug)]
pub struct State {
    replicated: Replicated,
    pending: RequestState,
    /// Visible to the whole crate, because changing it cannot make replicas diverge. Each member
    /// keeps its own fields private.
    pub(crate) local: LocalState,
}

/// The data of the running request. Between requests it holds nothing that a snapshot would need.
#[derive(Debug, Default)]
#[allow(clippy::struct_excessive_bools)] // the flags are independent
struct RequestState {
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
    /// Set if a panic interrupted a change, so that the undo list no longer matches the state.
    is_torn: bool,

    budget: Rc<Budget>,
    work: Work,
    /// The most memory that work between requests has needed for one item.
    due_bytes: usize,
    /// Set if `min-replicas-to-write` prevents the request from writing.
    lacks_replicas: bool,
    /// Set if a script of the request has exhausted its work budget.
    is_script_exhausted: bool,

    /// The departures of the whole entry.
    departures: Departures,
    ready: ReadyKeys,
    messages: PendingMessages,
    feeds: FeedBuffer,
    denials: Vec<Denial>,
    changed_users: Vec<UserChange>,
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
    fn from(replicated: Replicated) -> Self {
        replicated.keyspace.assert_totals();
        let committed_revision = replicated.revision;
        Self {
            pending: RequestState {
                first_revision: u64::MAX,
                committed_revision,
                ..RequestState::default()
            },
            local: LocalState::new(replicated.initial_lru()),
            replicated,
        }
    }
}

impl State {
    /// Returns the replicated part. Needed by `const` functions, which cannot use `Deref`.
    pub(crate) const fn replicated(&self) -> &Replicated {
        &self.replicated
    }

    /// The memory budget of the running request or read.
    pub(crate) const fn budget(&self) -> &Rc<Budget> {
        &self.pending.budget
    }

    /// Returns the work counter. A command increases it by the same amount on every replica.
    pub(crate) const fn work(&self) -> &Work {
        &self.pending.work
    }

    /// Determines whether `min-replicas-to-write` prevents the next request from writing.
    #[inline]
    pub(crate) fn check_replicas(&mut self, is_exempt: bool) {
        self.pending.lacks_replicas = self.has_too_few_replicas() && !is_exempt;
    }

    /// The result of the last [`Self::check_replicas`].
    pub(crate) const fn lacks_replicas(&self) -> bool {
        self.pending.lacks_replicas
    }

    /// Returns whether there is anything to report to the gateways: ACL denials, changed users, or
    /// subscribers that missed a message.
    #[inline]
    pub(crate) fn has_reports(&self) -> bool {
        let RequestState { denials, changed_users, messages, .. } = &self.pending;
        !denials.is_empty() || !changed_users.is_empty() || messages.has_missed()
    }

    /// Counts a change to a key, and returns the revision of the running command. The command's
    /// first change increments the revision.
    fn touch(&mut self) -> u64 {
        let Self { replicated, pending, local } = self;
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
        if self.has_feed_entries() {
            self.append_feed_entries();
        }
        if self.keyspace.has_changed_keys() {
            self.shrink_indexes();
        }
        let Self { replicated, pending, local } = self;
        assert!(
            replicated.revision >= pending.committed_revision,
            "a committed revision is never reused"
        );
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
        pending.messages.commit();
        pending.committed_revision = replicated.revision;
        (pending.has_revision, pending.first_revision) = (false, u64::MAX);
        local.tracking.commit();
        lazy_free.free_inline();
    }
}
