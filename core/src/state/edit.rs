//! How a collection is changed so that it can be taken back, also from the middle of a panic: a small one as a copy, one of trees in place,
//! with their inverses in the journal (`types/btree/journal.rs`). What it costs a script is the same either way.

use super::local::lazy_free;
use super::undo::Kept;
use super::{Keyspace, Place};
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

impl Keyspace {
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
        let RecordRef { value, expires_at, changed, granted, lock_ttl } = self.item(place).record;
        let revisions = |revision| if is_seen { (revision, revision) } else { (changed, granted) };
        let (old, kept, before, after);
        if matches!(value.content(), Content::Entries { .. }) && self.may_lend(place) {
            let Some((husk, extent)) = self.work_in_place(place, work) else { return };
            (kept, before, after) = (Kept::Husk, Extent::of(&husk), extent);
            old = Record { value: husk, expires_at, changed, granted, lock_ttl };
            let revisions = revisions(self.touch());
            self.revise(place, &old, revisions);
        } else {
            let mut value = value.to_value();
            before = Extent::of(&value);
            if !work(&mut value) {
                return;
            }
            (kept, after) = (Kept::Shared, Extent::of(&value));
            let (changed, granted) = revisions(self.touch());
            old = self.exchange(place, Record { value, expires_at, changed, granted, lock_ttl });
        }
        self.reclaim.note_change(before.trees, after.trees); // what is not kept is freed at once
        self.keep_old(place, old, kept);
        if is_seen {
            self.tell_change_at(place);
        }
        self.charge(before, after);
    }

    /// Records that the last change has copied `bytes` of a tree that the undo list shares.
    pub(crate) const fn note_copies(&mut self, bytes: usize) {
        self.undo.note_copies(bytes);
    }

    /// Not where a snapshot needs the value as it is: it gets a clone, but only if something changes.
    fn may_lend(&self, place: Place) -> bool {
        let frozen = self.databases[place.db].frozen.as_ref();
        let is_needed =
            frozen.is_some_and(|frozen| frozen.needs(usize::from(place.slot), place.position));
        !is_needed && self.journal.has_room()
    }

    /// If `work` changes the value: the husk of what it was, and how large it is now.
    fn work_in_place(
        &mut self,
        place: Place,
        work: &mut dyn FnMut(&mut Value) -> bool,
    ) -> Option<(Value, Extent)> {
        let mut slot = self.databases[place.db].slots.at_mut(place.slot);
        let value = slot.held_mut(place.position).expect("trees are held beside the heap");
        let mut lending = Lending::begin(value, &self.journal, &mut self.reclaim.grave);
        let after = work(lending.value).then(|| Extent::of(lending.value))?;
        Some((lending.husk.take()?, after))
    }

    /// Counts what a change costs a script.
    fn charge(&mut self, before: Extent, after: Extent) {
        self.work.visit(before.entries.abs_diff(after.entries));
        self.work.write(before.bytes.abs_diff(after.bytes));
        if before.entries > 0 {
            self.work.rework();
            self.undo.note_copies(before.bytes.saturating_sub(after.bytes));
        }
    }

    /// Makes a husk the value that it was. All that came later is undone: so the trees that were lent are dropped, or at this place.
    pub(super) fn restore_husk(&mut self, place: Place, husk: &mut Value) {
        self.checkpoint(place);
        self.journal.restore(husk.trees_mut());
    }

    /// The husk of the change that was just made here is not kept: the journal need not keep anything for it either.
    pub(super) fn forgive_husk(&mut self, place: Place, husk: &Value) {
        self.checkpoint(place);
        self.journal.forgive(husk.trees().iter().flatten().count(), &mut self.reclaim.grave);
    }

    fn checkpoint(&mut self, place: Place) {
        if let Some(value) = self.slot_mut(place).held_mut(place.position) {
            value.trees_mut().into_iter().flatten().for_each(Tree::checkpoint);
        }
    }
}
