//! Rolls back a command, a script or a request, and decides whether that is possible after a panic.
//!
//! The undo list matches the state between two changes, but not in the middle of one. So a panic in a command handler is rolled back and
//! becomes an error reply, whereas a panic inside a change stops the node (`docs/decisions/2026-12-27-a-torn-change-stops-the-node.md`).

use super::State;
use super::local::stats::Lookups;
use super::undo::{Kept, Undo};
use crate::keyspace::slot::UNREADABLE;
use crate::types::value_reader::is_intact;

/// The point to which a script or a request is rolled back.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Savepoint {
    /// The length of the undo list.
    mark: usize,
    copied: u64,
    denials: usize,
    lookups: Lookups,
    ready: usize,
    committed_revision: u64,
    /// The revision and the bytes of all keys, which the rollback must reproduce.
    expected: (u64, u64),
}

/// Marks the state as torn if it is dropped, which happens only while a panic unwinds.
struct TearGuard<'a>(&'a mut State);

impl Drop for TearGuard<'_> {
    fn drop(&mut self) {
        self.0.pending.is_torn = true;
    }
}

impl State {
    /// Runs `change`, during which the undo list does not match the state. It costs nothing unless `change` panics.
    #[inline(always)]
    #[allow(clippy::inline_always)] // the guard must disappear from the path of SET
    pub(super) fn mutate<T>(&mut self, change: impl FnOnce(&mut Self) -> T) -> T {
        let guard = TearGuard(self);
        let outcome = change(guard.0);
        core::mem::forget(guard);
        outcome
    }

    /// Must be called when a panic of a command was caught, before the rollback. Panics again, and so stops the node, unless the
    /// rollback will restore the state.
    #[cold]
    pub(crate) fn assert_can_roll_back(&mut self) {
        self.assert_readable();
        assert!(
            !self.pending.is_torn,
            "a change of the state failed half-way and cannot be undone"
        );
        if let Some(place) = self.pending.edit_in_progress.take() {
            // The journal has put the value back, but the panic may have come from inside one of its trees.
            assert!(
                is_intact(self.keyspace.item(place)),
                "a change of a collection failed half-way and could not be undone"
            );
        }
    }

    /// Stops the node if a lookup has met an unreadable item, and its panic was caught.
    #[inline]
    pub(super) fn assert_readable(&self) {
        assert!(self.keyspace.unreadable().is_none(), "{UNREADABLE}");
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

    /// Undoes all changes since `mark`, exactly.
    pub(crate) fn roll_back(&mut self, mark: usize) {
        self.mutate(|state| {
            while state.mark() > mark {
                let undo = state.pending.undo.pop();
                state.undo(undo);
            }
        });
        self.local.tracking.roll_back(mark);
    }

    fn undo(&mut self, undo: Undo) {
        let Self { replicated, pending, local } = self;
        let keyspace = &mut replicated.keyspace;
        match undo {
            Undo::Revision(revision) => {
                replicated.revision = revision;
                (pending.has_revision, pending.first_revision) = (false, u64::MAX);
            }
            Undo::Pushed(place) => {
                let len = keyspace.db(place.db).slots().at(place.slot).len();
                assert_eq!(place.position + 1, len, "later keys of the slot are undone first");
                keyspace.remove(place).record.value.bury(local.lazy_free.queue());
            }
            Undo::Replaced { place, mut old, kept } => {
                if kept == Kept::Husk {
                    self.restore_husk(place, &mut old.value);
                }
                self.replace(place, old).value.bury(self.local.lazy_free.queue());
            }
            Undo::Retimed { place, expires_at, changed } => {
                keyspace.set_deadline(place, expires_at, changed, &pending.work);
                self.note_write(place);
            }
            Undo::Removed(_) => {
                let place = keyspace.put_back(pending.undo.pop_removal(), &pending.work);
                self.note_write(place);
            }
            Undo::Overwritten { place, revisions, length, offset, bytes, is_first } => {
                if is_first {
                    pending.edited.remove(&keyspace.hash(keyspace.item(place).key));
                }
                keyspace.edit_string(place, length, (offset, &bytes), revisions, &pending.work);
                self.note_write(place);
            }
            Undo::Moved { from, to } => self.hand_over(to, from),
            Undo::Renamed { db, key, was_listed } => drop(pending.moved.set(db, &key, was_listed)),
            Undo::Flushed { db, old, .. } => keyspace.unflush(db, *old),
            Undo::Swapped { one, other, swapped_at } => {
                keyspace.swap(one, other, swapped_at);
                pending.moved.swap(one, other);
            }
            Undo::Blocked(number) => replicated.waiters.take_back(number),
            Undo::Script(change) => replicated.scripts.undo(change),
            Undo::ScriptsFlushed(scripts) => replicated.scripts = *scripts,
            Undo::Library(change) => replicated.libraries.undo(change),
            Undo::Configured(old, exhausted_at) => drop(self.adopt(*old, exhausted_at)),
            Undo::Subscription(change) => replicated.subscriptions.undo(change),
            Undo::Message(queued) => pending.messages.undo(queued),
            Undo::User(change) => {
                replicated.users.undo(change);
                pending.changed_users.pop();
            }
        }
    }

    /// Starts a script, which can be rolled back without the rest of its request. Pass the result to [`Self::end_script`].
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
            denials: self.pending.denials.len(),
            lookups: self.local.stats.lookups(),
            ready: self.pending.ready.len(),
            committed_revision: self.pending.committed_revision,
            expected: (self.revision, self.keyspace.charged_bytes()),
        }
    }

    /// Whether anything was changed since `savepoint`.
    pub(crate) const fn has_changed_since(&self, savepoint: &Savepoint) -> bool {
        self.mark() != savepoint.mark
    }

    /// Undoes the changes since `savepoint`, and releases their charge.
    pub(crate) fn take_back(&mut self, savepoint: Savepoint) {
        self.mutate(|state| {
            state.roll_back(savepoint.mark);
            state.pending.undo.forget_copies(savepoint.copied);
            // Eviction commits in the middle of its request.
            if state.pending.committed_revision == savepoint.committed_revision {
                let found = (state.revision, state.keyspace.charged_bytes());
                assert_eq!(
                    found, savepoint.expected,
                    "a rollback restores the revision and the memory estimate"
                );
            }
        });
    }

    /// Like [`Self::take_back`], and also forgets the denials, lookups and ready keys since `savepoint`, so that the request can run again.
    pub(crate) fn rewind(&mut self, savepoint: Savepoint) {
        self.take_back(savepoint);
        self.pending.denials.truncate(savepoint.denials);
        self.local.stats.forget_lookups(savepoint.lookups);
        self.pending.ready.truncate(savepoint.ready);
    }
}
