//! Rolls back a command, a script or a request, and decides whether a rollback is possible after a
//! panic.
//!
//! The undo list is consistent with the state between changes, but not in the middle of one. After
//! a panic in a command handler, the command is therefore rolled back and returns an error. A panic
//! in the middle of a change stops the node.

use super::State;
use crate::base::canary::{Canary, is_injected};
use crate::state::local::stats::LookupCounts;
use crate::state::tables::indexes::put_index;
use crate::state::undo::{OldValueKind, Undo};
use crate::types::value_reader::is_intact;

/// The point to which a script or a request is rolled back.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Savepoint {
    /// The length of the undo list.
    mark: usize,
    copied: u64,
    denials: usize,
    lookups: LookupCounts,
    ready: usize,
    observed_messages: usize,
    recorded_writes: usize,
    routed_messages: usize,
    committed_revision: u64,
    /// `(revision, total bytes of all keys and indexes)`. The rollback must restore both values.
    expected: (u64, u64),
}

impl Savepoint {
    /// Returns whether `state` is unchanged since this savepoint.
    pub(crate) const fn is_current(&self, state: &State) -> bool {
        state.mark() == self.mark
    }
}

/// A guard that marks the state as torn when dropped. It is dropped only while a panic is
/// unwinding.
struct TearGuard<'a>(&'a mut State);

impl Drop for TearGuard<'_> {
    fn drop(&mut self) {
        self.0.pending.is_torn = true;
    }
}

impl State {
    /// Runs `change`, and marks the state as torn if it panics. While `change` runs, the undo list
    /// may not match the state. There is no overhead unless it panics.
    #[inline(always)]
    #[allow(clippy::inline_always)] // the guard must be optimized out of the hot path of SET
    pub(super) fn mutate<T>(&mut self, change: impl FnOnce(&mut Self) -> T) -> T {
        let guard = TearGuard(self);
        let outcome = change(guard.0);
        core::mem::forget(guard);
        outcome
    }

    /// Must be called after catching a command's panic and before rolling back. If a rollback would
    /// not be able to restore the state, this function panics again, which stops the node.
    #[cold]
    pub(crate) fn assert_can_roll_back(&mut self) {
        self.keyspace.assert_readable();
        assert!(
            !self.pending.is_torn,
            "a state change failed partway through and cannot be undone"
        );
        if let Some(location) = self.pending.edit_in_progress.take() {
            // The journal has restored the value, but the panic may have occurred inside one of its
            // trees.
            assert!(
                is_intact(self.keyspace.item(location)),
                "a collection edit failed partway through and could not be undone"
            );
        }
    }

    /// Asserts that no request has uncommitted changes.
    #[inline]
    pub(crate) fn assert_committed(&self) {
        assert!(self.mark() == 0, "the previous request has committed or rolled back");
    }

    /// The length of the undo list, for [`Self::roll_back`].
    pub(crate) const fn mark(&self) -> usize {
        self.pending.undo.len()
    }

    /// Returns the revision before the running request. Every change that the request has made or will
    /// make gets a higher one, even if the request is rolled back and its revisions are used again.
    pub(crate) const fn committed_revision(&self) -> u64 {
        self.pending.committed_revision
    }

    /// Reverts all changes made since `mark`.
    pub(crate) fn roll_back(&mut self, mark: usize) {
        let work = self.work().mark();
        self.mutate(|state| {
            while state.mark() > mark {
                if let Some((index, undo)) = state.pending.undo.pop_document() {
                    if !is_injected(Canary::IndexMissesRollback) {
                        let work = &state.pending.work;
                        state.replicated.indexes.change(&index, |_, index| index.undo(undo, work));
                    }
                } else {
                    let undo = state.pending.undo.pop();
                    state.undo(undo);
                }
            }
            state.replicated.indexes.remove_unused(false, drop); // the commit queues the rest
        });
        self.replicated.keyspace.take_changed_keys(); // the indexes have their own inverses
        self.local.tracking.roll_back(mark);
        self.work().note_rollback(work);
    }

    fn undo(&mut self, undo: Undo) {
        let Self { replicated, pending, request, local } = self;
        let keyspace = &mut replicated.keyspace;
        match undo {
            Undo::Revision(revision) => {
                replicated.revision = revision;
                (pending.has_revision, pending.first_revision) = (false, u64::MAX);
            }
            Undo::Pushed(location) => {
                let len = keyspace.db(location.db).slots().at(location.slot).len();
                assert_eq!(
                    location.position + 1,
                    len,
                    "keys added to a slot are removed in reverse order"
                );
                keyspace.remove(location).record.value.defer_free(local.lazy_free.queue());
            }
            Undo::Replaced { location, mut old, kept } => {
                if kept == OldValueKind::Placeholder {
                    self.restore_placeholder(location, &mut old.value);
                }
                self.replace(location, old).value.defer_free(self.local.lazy_free.queue());
            }
            Undo::DeadlineChanged { location, expires_at, modified_revision } => {
                keyspace.set_deadline(location, expires_at, modified_revision, &pending.work);
                self.record_write(location);
            }
            Undo::RoleChanged { location, old } => keyspace.set_role(location, old, &pending.work),
            Undo::Removed(_) => {
                let location = keyspace.undo_remove(pending.undo.pop_removal(), &pending.work);
                local.lru.record_creation(keyspace, location);
            }
            Undo::Overwritten { location, revisions, length, offset, bytes, is_first } => {
                if is_first {
                    pending.edited.remove(&keyspace.hash(keyspace.item(location).key));
                }
                keyspace.edit_string(location, length, (offset, &bytes), revisions, &pending.work);
                self.record_write(location);
            }
            Undo::Moved { from, to } => self.move_value(to, from),
            Undo::Renamed { db, key, was_listed } => drop(pending.moved.set(db, &key, was_listed)),
            Undo::Flushed { db, old, .. } => {
                local.stats.undo_flushed(&old);
                keyspace.undo_flush(db, *old);
            }
            Undo::Swapped { one, other, swapped_at } => {
                keyspace.swap(one, other, swapped_at);
                pending.moved.swap(one, other);
            }
            Undo::Blocked(number) => replicated.waiters.undo_add(number),
            Undo::Script(change) => replicated.scripts.undo(change),
            Undo::ScriptsFlushed(scripts) => replicated.scripts = *scripts,
            Undo::Library(change) => replicated.libraries.undo(change),
            Undo::Configured(old) => drop(self.replace_settings(*old)),
            Undo::Subscription(change) => replicated.subscriptions.undo(change),
            Undo::Message(queued) => request.messages.undo(queued),
            Undo::Row(change) => replicated.tables.undo(change),
            Undo::Index(change) => {
                local.lazy_free.add_indexes(put_index(replicated, &change.name, change.old));
            }
            Undo::FeedEntry => request.feeds.undo(),
            Undo::User(change) => {
                replicated.users.undo(change);
                request.acl.undo_change();
            }
        }
    }

    /// Starts a script, which can be rolled back independently of the rest of its request. Pass the
    /// result to [`Self::end_script`].
    pub(crate) const fn begin_script(&mut self) -> u64 {
        core::mem::replace(&mut self.pending.first_revision, u64::MAX)
    }

    /// Ends the script that [`Self::begin_script`] started.
    pub(crate) fn end_script(&mut self, first_revision: u64) {
        self.pending.first_revision = self.pending.first_revision.min(first_revision);
    }

    #[inline]
    pub(crate) fn savepoint(&self) -> Savepoint {
        Savepoint {
            mark: self.mark(),
            copied: self.pending.undo.copied(),
            denials: self.request.acl.denial_count(),
            lookups: self.local.stats.lookups(),
            ready: self.request.ready.len(),
            routed_messages: self.request.messages.routed_count(),
            observed_messages: self.local.messages.len(),
            recorded_writes: self.local.writes.len(),
            committed_revision: self.pending.committed_revision,
            expected: (self.revision, self.charged_bytes()),
        }
    }

    /// Undoes the changes since `savepoint`, and releases the memory charged for them.
    pub(crate) fn roll_back_to(&mut self, savepoint: Savepoint) {
        self.mutate(|state| {
            state.roll_back(savepoint.mark);
            state.local.messages.truncate(savepoint.observed_messages);
            state.local.writes.truncate(savepoint.recorded_writes);
            state.pending.undo.reset_copied_bytes(savepoint.copied);
            // Eviction commits in the middle of its request.
            if state.pending.committed_revision == savepoint.committed_revision
                && !is_injected(Canary::IndexMissesRollback)
            {
                let found = (state.revision, state.charged_bytes());
                assert_eq!(
                    found, savepoint.expected,
                    "a rollback restores the revision and the memory estimate"
                );
            }
        });
    }

    /// Like [`Self::roll_back_to`], but also discards the denials, lookups, deliveries and ready
    /// keys since `savepoint`, so that the request can run again.
    pub(crate) fn rewind(&mut self, savepoint: Savepoint) {
        self.roll_back_to(savepoint);
        self.request.acl.take_denials(savepoint.denials);
        self.request.messages.truncate_routed(savepoint.routed_messages);
        self.local.stats.reset_lookups(savepoint.lookups);
        self.request.ready.truncate(savepoint.ready);
    }
}
