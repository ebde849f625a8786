//! The state of one replica, every change to it, and undo. It never looks a command up.
//!
//! [`State`] has three parts:
//!
//! * [`Replicated`] is equal on all replicas at the same log index. Snapshots and the digest see nothing else. Other modules can read it,
//!   but change it only through the methods of `State`.
//! * `Pending` belongs to the running request: its undo list, its budget, and the messages and wake-ups that it has caused.
//! * `Local` belongs to this node. Nothing in the other two parts may depend on it.
//!
//! A change that a command makes pushes its exact inverse onto the undo list (`undo.rs`). The request then either commits or is rolled
//! back (`rollback.rs`). A small collection is changed as a copy, and a large one in place, with a journal (`edit.rs`). Expiry and the
//! changes of gateways and blocked clients happen between requests, and are never undone.
//!
//! Each command that changes a key gets the next *revision*. WATCH compares revisions, and they also serve as fencing tokens.

mod edit;
pub mod eviction;
mod expire;
pub mod gateways;
mod keys;
pub mod local;
mod log;
mod memory;
pub(crate) mod notify;
pub mod pubsub;
mod ready;
mod rename;
mod replicated;
mod rollback;
mod scripts;
pub mod scrub;
pub mod settings;
#[cfg(test)]
mod tests;
mod undo;
mod users;
pub(crate) mod waiters;

use alloc::collections::BTreeSet;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::ops::Deref;

pub(crate) use memory::Limits;
pub use replicated::Replicated;
pub(crate) use rollback::Savepoint;

use local::Local;
use pubsub::Messages;
use ready::ReadyKeys;
use rename::Moved;
use undo::{Undo, UndoList};

use crate::acl::{Changed, Denial};
use crate::base::budget::Budget;
use crate::base::cost::Work;
use crate::keyspace::Place;
use crate::keyspace::slot::Removal;
use crate::types::Journal;

/// The state of one replica. It dereferences to its replicated part, for reading only.
#[derive(Debug)]
pub struct State {
    replicated: Replicated,
    pending: Pending,
    /// Open to the whole crate, because no change of it can make replicas differ. Each of its members guards its own fields.
    pub(crate) local: Local,
}

/// The data of the running request. Between requests it holds nothing that a snapshot would need.
#[derive(Debug, Default)]
struct Pending {
    undo: UndoList,
    /// The inverses of changes that were made to trees in place.
    journal: Journal,
    /// The hashes of the strings that were changed in part. Undo needs every later version of them.
    edited: BTreeSet<u64>,
    /// The keys that were given an existing value by a rename.
    moved: Moved,
    /// Whether the running command has got its revision.
    has_revision: bool,
    /// The first revision of the request, or of the script that runs in it; `u64::MAX` until that changes a key.
    first_revision: u64,
    /// The revision at the last commit.
    committed_revision: u64,
    /// The collection that a command is changing in place.
    edit_in_progress: Option<Place>,
    /// Whether a panic has interrupted a change, so that the undo list no longer matches the state.
    is_torn: bool,

    budget: Rc<Budget>,
    work: Work,
    /// Whether `min-replicas-to-write` forbids the request to write.
    lacks_replicas: bool,

    ready: ReadyKeys,
    messages: Messages,
    denials: Vec<Denial>,
    changed_users: Vec<Changed>,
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
            pending: Pending { first_revision: u64::MAX, committed_revision, ..Pending::default() },
            local: Local::new(replicated.initial_lru()),
            replicated,
        }
    }
}

impl State {
    /// The replicated part, for `const` functions, which cannot dereference.
    pub(crate) const fn replicated(&self) -> &Replicated {
        &self.replicated
    }

    /// The memory budget of the running request or read.
    pub(crate) const fn budget(&self) -> &Rc<Budget> {
        &self.pending.budget
    }

    /// The count of the work that commands do. Its growth during a command is the same on every replica.
    pub(crate) const fn work(&self) -> &Work {
        &self.pending.work
    }

    /// Decides whether `min-replicas-to-write` forbids the next request to write.
    #[inline]
    pub(crate) fn check_replicas(&mut self, is_exempt: bool) {
        self.pending.lacks_replicas = self.has_too_few_replicas() && !is_exempt;
    }

    /// The result of the last [`Self::check_replicas`].
    pub(crate) const fn lacks_replicas(&self) -> bool {
        self.pending.lacks_replicas
    }

    /// Whether denials, changed users or subscribers that missed a message wait to be reported to the gateways.
    #[inline]
    pub(crate) fn has_reports(&self) -> bool {
        let Pending { denials, changed_users, messages, .. } = &self.pending;
        !denials.is_empty() || !changed_users.is_empty() || messages.has_missed()
    }

    /// Counts a change of a key, and returns the revision of the running command. The command's first change raises it.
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

    /// Makes every later revision, and so every later fencing token, higher than `floor`.
    pub(crate) fn raise_revision(&mut self, floor: u64) {
        self.pending.undo.push(Undo::Revision(self.revision));
        self.replicated.revision = self.revision.max(floor);
    }

    /// Ends a command. The next command of the same request gets a revision of its own.
    pub(crate) const fn end_command(&mut self) {
        self.local.lru.next_command();
        self.pending.has_revision = false;
    }

    /// Ends a request: its changes become final, and the values that they replaced are freed.
    pub(crate) fn commit(&mut self) {
        let Self { replicated, pending, local } = self;
        assert!(
            replicated.revision >= pending.committed_revision,
            "a committed revision is never reused"
        );
        let (keyspace, lazy_free) = (&mut replicated.keyspace, &mut local.lazy_free);
        let (mut has_removals, mut swapped) = (false, Vec::new());
        lazy_free.note_unfreed(pending.undo.bytes());
        for undo in pending.undo.drain() {
            match undo {
                Undo::Flushed { old, .. } => {
                    lazy_free.add_databases(keyspace.keep_for_snapshot(*old));
                }
                Undo::Replaced { old, .. } => old.value.bury(lazy_free.queue()),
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
                replicated.tombstones.push(db, keyspace.hash(&item.key), item.record.changed);
                item.record.value.bury(lazy_free.queue());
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
        local.tracking.settle();
        lazy_free.settle();
    }
}
