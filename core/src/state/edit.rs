//! How a collection is changed so that it can be taken back, also from the middle of a panic: a small one as a copy, one of trees in place,
//! with their inverses in the journal (`types/btree/journal.rs`). What it costs a script is the same either way.

use super::State;
use super::local::lazy_free;
use super::undo::Kept;
use crate::keyspace::Place;
use crate::types::value::{Content, Record, RecordRef, Value};
use crate::types::{Grave, Journal, Tree};

/// A value whose trees are lent. When this is dropped with the husk still in it, the value is as it was.
struct Lending<'a> {
    value: &'a mut Value,
    husk: Option<Value>,
    journal: &'a Journal,
    grave: &'a mut Grave,
}

impl<'a> Lending<'a> {
    fn begin(value: &'a mut Value, journal: &'a Journal, grave: &'a mut Grave) -> Self {
        let mut husk = value.clone();
        for pair in value.trees_mut().iter_mut().zip(&mut husk.trees_mut()) {
            if let (Some(tree), Some(clone)) = pair {
                journal.lend(tree, clone);
            }
        }
        Self { value, husk: Some(husk), journal, grave }
    }
}

impl Drop for Lending<'_> {
    fn drop(&mut self) {
        if let Some(husk) = self.husk.take() {
            core::mem::replace(self.value, husk).bury(self.grave);
            self.journal.restore(self.value.trees_mut());
        }
    }
}

/// How large a value is, for those who count what a change of it costs.
#[derive(Clone, Copy)]
struct Extent {
    entries: usize,
    bytes: usize,
    trees: lazy_free::Size,
}

impl Extent {
    #[inline]
    fn of(value: &Value) -> Self {
        let (entries, bytes) = value.content().tree_size();
        Self { entries, bytes, trees: lazy_free::size(value) }
    }
}

impl State {
    /// Changes a collection by `work`, which answers whether it has changed anything: if not, or should it panic, nothing has happened.
    /// What was there before the command stays in the undo list, once however often the command changes it.
    pub(crate) fn change<T>(
        &mut self,
        place: Place,
        work: impl FnOnce(&mut Value) -> (T, bool),
    ) -> T {
        self.change_as(place, true, work)
    }

    /// The same, where who watches the key need not see it (`is_seen`): what a stream's groups know is none of its content.
    pub(crate) fn change_as<T>(
        &mut self,
        place: Place,
        is_seen: bool,
        work: impl FnOnce(&mut Value) -> (T, bool),
    ) -> T {
        // All the rest is compiled once, not for each command.
        let (mut work, mut outcome) = (Some(work), None);
        self.change_by(place, is_seen, &mut |value| {
            work.take().is_some_and(|work| outcome.insert(work(value)).1)
        });
        outcome.expect("the work is done in any case").0
    }

    fn change_by(&mut self, place: Place, is_seen: bool, work: &mut dyn FnMut(&mut Value) -> bool) {
        let RecordRef { value, expires_at, changed, granted, lock_ttl } =
            self.keyspace.item(place).record;
        let revisions = |revision| if is_seen { (revision, revision) } else { (changed, granted) };
        if matches!(value.content(), Content::Entries { .. }) && self.may_lend(place) {
            let Some((husk, after)) = self.work_in_place(place, work) else { return };
            self.mutate(|state| {
                let before = Extent::of(&husk);
                let old = Record { value: husk, expires_at, changed, granted, lock_ttl };
                let revisions = revisions(state.touch());
                state.replicated.keyspace.finish_edit(place, &old, revisions, &state.pending.work);
                state.note_write(place);
                state.record_change(place, (old, Kept::Husk), (before, after), is_seen);
            });
        } else {
            let mut value = value.to_value();
            let before = Extent::of(&value);
            if !work(&mut value) {
                return;
            }
            self.mutate(|state| {
                let after = Extent::of(&value);
                let (changed, granted) = revisions(state.touch());
                let old =
                    state.replace(place, Record { value, expires_at, changed, granted, lock_ttl });
                state.record_change(place, (old, Kept::Shared), (before, after), is_seen);
            });
        }
    }

    /// Keeps the inverse of a change of a collection, and counts what the change costs a script.
    #[inline]
    fn record_change(
        &mut self,
        place: Place,
        (old, kept): (Record, Kept),
        (before, after): (Extent, Extent),
        is_seen: bool,
    ) {
        self.local.lazy_free.note_change(before.trees, after.trees); // what is not kept is freed at once
        self.keep_old(place, old, kept);
        if is_seen {
            self.track_change_at(place);
        }
        self.work().visit(before.entries.abs_diff(after.entries));
        self.work().write(before.bytes.abs_diff(after.bytes));
        if before.entries > 0 {
            self.work().rework();
            self.pending.undo.note_copies(before.bytes.saturating_sub(after.bytes));
        }
    }

    /// Records that the last change has copied `bytes` of a tree that the undo list shares.
    pub(crate) const fn note_copies(&mut self, bytes: usize) {
        self.pending.undo.note_copies(bytes);
    }

    /// Not where a snapshot needs the value as it is: it gets a clone, but only if something changes.
    fn may_lend(&self, place: Place) -> bool {
        !self.keyspace.is_needed_by_snapshot(place) && self.pending.journal.has_room()
    }

    /// If `work` changes the value: the husk of what it was, and how large it is now.
    fn work_in_place(
        &mut self,
        place: Place,
        work: &mut dyn FnMut(&mut Value) -> bool,
    ) -> Option<(Value, Extent)> {
        let Self { replicated, pending, local } = self;
        pending.edit_in_progress = Some(place);
        let value =
            replicated.keyspace.value_mut(place).expect("trees are stored outside the arena");
        let mut lending = Lending::begin(value, &pending.journal, local.lazy_free.queue());
        let after = work(lending.value).then(|| Extent::of(lending.value));
        let changed = after.and_then(|after| Some((lending.husk.take()?, after)));
        drop(lending);
        pending.edit_in_progress = None;
        changed
    }

    /// Makes a husk the value that it was. All that came later is undone: so the trees that were lent are dropped, or at this place.
    pub(super) fn restore_husk(&mut self, place: Place, husk: &mut Value) {
        self.checkpoint(place);
        self.pending.journal.restore(husk.trees_mut());
    }

    /// The husk of the change that was just made here is not kept: the journal need not keep anything for it either.
    pub(super) fn forgive_husk(&mut self, place: Place, husk: &Value) {
        self.checkpoint(place);
        self.pending
            .journal
            .forgive(husk.trees().iter().flatten().count(), self.local.lazy_free.queue());
    }

    fn checkpoint(&mut self, place: Place) {
        if let Some(value) = self.replicated.keyspace.value_mut(place) {
            value.trees_mut().into_iter().flatten().for_each(Tree::checkpoint);
        }
    }
}
