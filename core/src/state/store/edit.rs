//! Edits collections in a way that can be undone, even after a panic. A small collection is copied,
//! and the copy is edited. A tree-based collection is edited in place, and the inverse operations
//! are recorded in the journal (`types/btree/journal.rs`). A script is charged the same amount of
//! work either way.

use super::State;
use crate::keyspace::{Keyspace, Location};
use crate::state::local::lazy_free;
use crate::state::undo::OldValueKind;
use crate::types::value::{Content, Record, RecordRef, Value};
use crate::types::{FreeQueue, Journal, Tree};

/// How often an edit reads a collection that is not a tree.
const SMALL_EDIT_PASSES: usize = 3;

/// Guards an in-place edit. `placeholder` is the old value without its trees. If it is still set
/// when the guard is dropped, the old value is restored.
struct EditGuard<'a> {
    value: &'a mut Value,
    placeholder: Option<Value>,
    journal: &'a Journal,
    free_queue: &'a mut FreeQueue,
}

impl<'a> EditGuard<'a> {
    fn begin(value: &'a mut Value, journal: &'a Journal, free_queue: &'a mut FreeQueue) -> Self {
        let mut placeholder = value.clone();
        for pair in value.trees_mut().iter_mut().zip(&mut placeholder.trees_mut()) {
            if let (Some(tree), Some(clone)) = pair {
                journal.attach(tree, clone);
            }
        }
        Self { value, placeholder: Some(placeholder), journal, free_queue }
    }
}

impl Drop for EditGuard<'_> {
    fn drop(&mut self) {
        if let Some(placeholder) = self.placeholder.take() {
            core::mem::replace(self.value, placeholder).defer_free(self.free_queue);
            self.journal.restore(self.value.trees_mut());
        }
    }
}

/// The size of a value, used to compute the cost of an edit.
#[derive(Clone, Copy)]
struct ValueSize {
    entries: usize,
    bytes: usize,
    trees: lazy_free::TreeStats,
    /// After an edit, the bytes of the entries that it has removed or replaced.
    removed_bytes: usize,
}

impl ValueSize {
    #[inline]
    fn of(value: &Value) -> Self {
        let (entries, bytes) = value.content().tree_size();
        Self { entries, bytes, trees: lazy_free::tree_stats(value), removed_bytes: 0 }
    }

    /// Runs an edit, and returns the new size if the value has changed.
    #[inline]
    fn after(edit: &mut dyn FnMut(&mut Value) -> bool, value: &mut Value) -> Option<Self> {
        let take_removed_bytes = |value: &mut Value| {
            value.trees_mut().into_iter().flatten().map(Tree::take_removed_bytes).sum()
        };
        take_removed_bytes(value); // earlier rollbacks differ between replicas
        edit(value).then(|| Self { removed_bytes: take_removed_bytes(value), ..Self::of(value) })
    }
}

impl State {
    /// Edits a collection. `edit` returns its result and whether it changed the value. If it
    /// reports no change or panics, the state is unchanged. The undo list saves the original value
    /// only once, no matter how many times the command edits it.
    pub(crate) fn change<T>(
        &mut self,
        location: Location,
        edit: impl FnOnce(&mut Value) -> (T, bool),
    ) -> T {
        self.change_with_visibility(location, true, edit)
    }

    /// Like [`Self::change`], but if `is_visible` is false, the edit is invisible to WATCH and
    /// client tracking. This is used for the consumer groups of a stream, which are not part of its
    /// content.
    pub(crate) fn change_with_visibility<T>(
        &mut self,
        location: Location,
        is_visible: bool,
        edit: impl FnOnce(&mut Value) -> (T, bool),
    ) -> T {
        // Erase the closure's type, so that the rest is compiled once instead of once per command.
        let (mut pending_edit, mut outcome) = (Some(edit), None);
        self.change_dyn(location, is_visible, &mut |value| {
            pending_edit.take().is_some_and(|edit| outcome.insert(edit(value)).1)
        });
        outcome.expect("the edit is always called").0
    }

    fn change_dyn(
        &mut self,
        location: Location,
        is_visible: bool,
        edit: &mut dyn FnMut(&mut Value) -> bool,
    ) {
        let RecordRef { value, expires_at, modified_revision, fencing_token, role } =
            self.keyspace.item(location).record;
        let revisions = |revision| {
            if is_visible { (revision, revision) } else { (modified_revision, fencing_token) }
        };
        // A value that a snapshot still needs is not edited in place. The edit runs on a clone
        // instead, and the original is saved for the snapshot only if the edit changes something.
        if matches!(value.content(), Content::Entries { .. })
            && !self.keyspace.is_needed_by_snapshot(location)
            && self.pending.journal.has_capacity()
        {
            let Some((placeholder, after)) = self.edit_in_place(location, edit) else { return };
            self.mutate(|state| {
                let before = ValueSize::of(&placeholder);
                let old = Record {
                    value: placeholder,
                    expires_at,
                    modified_revision,
                    fencing_token,
                    role,
                };
                let revisions = revisions(state.touch());
                state.replicated.keyspace.finish_edit(
                    location,
                    &old,
                    revisions,
                    &state.pending.work,
                );
                state.record_write(location);
                state.record_change(
                    location,
                    (old, OldValueKind::Placeholder),
                    (before, after),
                    is_visible,
                );
            });
        } else {
            // A small collection is copied, searched and counted, even if it does not change.
            self.work().add_bytes(SMALL_EDIT_PASSES * value.flat_bytes().len());
            let mut value = value.to_value();
            let before = ValueSize::of(&value);
            let Some(after) = ValueSize::after(edit, &mut value) else { return };
            self.mutate(|state| {
                let (modified_revision, fencing_token) = revisions(state.touch());
                let old = state.replace(
                    location,
                    Record { value, expires_at, modified_revision, fencing_token, role },
                );
                state.record_change(
                    location,
                    (old, OldValueKind::Shared),
                    (before, after),
                    is_visible,
                );
            });
        }
    }

    /// Records the inverse of an edit, and charges its cost to the running script.
    #[inline]
    fn record_change(
        &mut self,
        location: Location,
        (old, old_kind): (Record, OldValueKind),
        (before, after): (ValueSize, ValueSize),
        is_visible: bool,
    ) {
        // must come first, because `save_for_undo` may free the old value immediately
        self.local.lazy_free.record_edit(before.trees, after.trees);
        self.save_for_undo(location, old, old_kind);
        if is_visible {
            self.track_change_at(location);
        }
        self.work().visit(before.entries.abs_diff(after.entries));
        self.work().write(before.bytes.abs_diff(after.bytes));
        if before.entries > 0 {
            self.work().update_tree();
            // The undo list keeps a removed entry even if the edit adds another one.
            let removed_bytes = before.bytes.saturating_sub(after.bytes).max(after.removed_bytes);
            self.pending.undo.record_copied_bytes(removed_bytes);
        } else {
            self.work().search(after.entries); // a small collection may have become a tree
        }
    }

    /// Records that the last change has copied `bytes` of a tree that the undo list shares.
    pub(crate) const fn record_copied_bytes(&mut self, bytes: usize) {
        self.pending.undo.record_copied_bytes(bytes);
    }

    /// Runs the edit. If the value changed, returns the placeholder for the old value and the new
    /// size.
    fn edit_in_place(
        &mut self,
        location: Location,
        edit: &mut dyn FnMut(&mut Value) -> bool,
    ) -> Option<(Value, ValueSize)> {
        let Self { replicated, pending, local, .. } = self;
        pending.edit_in_progress = Some(location);
        let value =
            replicated.keyspace.value_mut(location).expect("trees are stored outside the arena");
        let mut guard = EditGuard::begin(value, &pending.journal, local.lazy_free.queue());
        let after = ValueSize::after(edit, guard.value);
        let changed = after.and_then(|after| Some((guard.placeholder.take()?, after)));
        drop(guard);
        pending.edit_in_progress = None;
        changed
    }

    /// Turns a placeholder back into the old value. All later changes must already be undone, so
    /// the value's trees are either at `location` or have been dropped.
    pub(super) fn restore_placeholder(&mut self, location: Location, placeholder: &mut Value) {
        checkpoint(&mut self.replicated.keyspace, location);
        self.pending.journal.restore(placeholder.trees_mut());
    }

    /// Discards the journal records of the last edit, because its placeholder is not needed for
    /// undo.
    pub(super) fn discard_placeholder(&mut self, location: Location, placeholder: &Value) {
        checkpoint(&mut self.replicated.keyspace, location);
        self.pending
            .journal
            .discard(placeholder.trees().iter().flatten().count(), self.local.lazy_free.queue());
    }
}

fn checkpoint(keyspace: &mut Keyspace, location: Location) {
    if let Some(value) = keyspace.value_mut(location) {
        value.trees_mut().into_iter().flatten().for_each(Tree::checkpoint);
    }
}
