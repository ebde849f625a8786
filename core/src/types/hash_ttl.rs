//! Hashes some of whose fields have deadlines: the tree of a large hash as it is, and beside it the deadlines, by field and by time.
//! Decides nothing: `keyspace` takes out what has ended, by the entry's stamp and not all at once. Whoever reads or writes says as of when,
//! and passes over what has ended by then.

use alloc::vec::Vec;

use super::btree::free_queue::Grave;
use super::btree::{Iter, Tree, Visit};
use super::sorted::{Sorted, beginning_of, beginning_with_room, word_and_rest};
use super::{FIELDS_MAX, is_small_word};
use crate::base::stamp::NEVER;

/// See the file's head.
#[derive(Clone, Debug, Default)]
pub(crate) struct Timed {
    fields: Sorted,
    /// Of each field that has one, its deadline: 8 bytes, the highest first.
    ends: Sorted,
    /// The same deadlines in order of time, each with its field. Not written down.
    due: Tree,
    /// The first of them: every lookup of the key asks for it, and a husk knows it as well.
    next_due: Option<u64>,
    /// No field or value was ever too long, nor were there too many, for what Redis calls a listpack.
    is_small: bool,
    /// The time for which it is changed. Not part of the state: every command says it anew.
    now: u64,
}

fn time_and_rest(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (time, rest) = bytes.split_first_chunk()?;
    Some((u64::from_be_bytes(*time), rest))
}

/// What stands behind a field in `ends`, as a time.
fn deadline_of(end: Option<&[u8]>) -> u64 {
    end.map_or(NEVER, |end| time_and_rest(end).expect("a deadline has 8 bytes").0)
}

fn due_entry(at: u64, field: &[u8]) -> Vec<u8> {
    let mut entry = Vec::with_capacity(size_of::<u64>() + field.len());
    entry.extend_from_slice(&at.to_be_bytes());
    entry.extend_from_slice(field);
    entry
}

impl Timed {
    /// One with these fields, none of which has a deadline yet.
    pub(crate) fn of(fields: Sorted, is_small: bool) -> Self {
        Self { fields, is_small, ..Self::default() }
    }

    pub(crate) const fn fields(&self) -> &Sorted {
        &self.fields
    }

    pub(crate) const fn ends(&self) -> &Sorted {
        &self.ends
    }

    pub(super) const fn trees(&self) -> [&Tree; 3] {
        [self.fields.entries(), self.ends.entries(), &self.due]
    }

    pub(crate) const fn trees_mut(&mut self) -> [&mut Tree; 3] {
        [self.fields.entries_mut(), self.ends.entries_mut(), &mut self.due]
    }

    pub(crate) fn into_trees(self) -> [Tree; 3] {
        [self.fields.into_entries(), self.ends.into_entries(), self.due]
    }

    pub(crate) const fn is_small(&self) -> bool {
        self.is_small
    }

    /// More fields are about to come than a small one may have.
    pub(super) const fn outgrow(&mut self) {
        self.is_small = false;
    }

    /// It is about to be changed as of this time.
    pub(super) const fn look_at(&mut self, now: u64) {
        self.now = now;
    }

    pub(super) const fn now(&self) -> u64 {
        self.now
    }

    /// See [`Tree::forget_front`].
    pub(crate) fn forget_front(&mut self, rank: usize, grave: &mut Grave) {
        self.fields.forget_front(rank, grave);
    }

    /// Keeps only what is written down.
    pub(crate) fn forget_due(&mut self) {
        (self.due, self.next_due) = (Tree::default(), None);
    }

    /// Whether an entry of `ends` is among the deadlines in order of time, of which there are as many.
    pub(crate) fn agrees(&self, entry: &[u8]) -> bool {
        let wanted = word_and_rest(entry)
            .and_then(|(field, rest)| time_and_rest(rest).map(|(at, _)| due_entry(at, field)));
        wanted.is_some_and(|wanted| self.due.seek(&wanted).1 == Some(&wanted[..]))
            && self.due.len() == self.ends.len()
            && self.next_due == self.due_at(0)
    }

    /// How many fields have ended by then.
    pub(super) fn ended(&self, now: u64) -> usize {
        if self.has_ended(now) { self.due.seek(&now.saturating_add(1).to_be_bytes()).0 } else { 0 }
    }

    fn due_at(&self, rank: usize) -> Option<u64> {
        time_and_rest(self.due.get(rank)?).map(|(at, _)| at)
    }

    /// The first deadline that there is.
    pub(crate) const fn next_due(&self) -> Option<u64> {
        self.next_due
    }

    /// The last deadline after the first time and by the second, if there is one.
    pub(crate) fn last_due(&self, after: u64, by: u64) -> Option<u64> {
        let last = self.due_at(self.ended(by).checked_sub(1)?)?;
        (last > after).then_some(last)
    }

    /// Whether fields have ended by then that are still here.
    pub(crate) fn has_ended(&self, now: u64) -> bool {
        self.next_due().is_some_and(|at| at <= now)
    }

    /// Whether nothing is left of it by then.
    pub(crate) fn is_over(&self, now: u64) -> bool {
        self.has_ended(now) && self.ended(now) == self.fields.len()
    }

    /// A field's deadline, or [`NEVER`].
    pub(super) fn deadline(&self, field: &[u8]) -> u64 {
        deadline_of(self.ends.place(&beginning_of(field)).1)
    }

    /// The fields that have not ended by then, with their values.
    pub(super) fn iter(&self, now: u64) -> Lasting<'_> {
        let ends = self.has_ended(now).then_some((self, now));
        Lasting { fields: self.fields.iter(), ends }
    }

    /// Sets a field and its deadline; whether it is new.
    pub(super) fn set(&mut self, field: &[u8], value: &[u8], at: u64) -> bool {
        let old = self.move_deadline(field, at, |_, _| true);
        let is_new = self.fields.put(field, value) || old <= self.now;
        self.is_small &= is_small_word(field) && is_small_word(value);
        self.is_small &= self.fields.len() <= FIELDS_MAX;
        is_new
    }

    /// Whether a field with this deadline is there at that time. One that has a deadline need not be looked for.
    pub(super) fn lasts(&self, field: &[u8], deadline: u64, now: u64) -> bool {
        if deadline == NEVER {
            self.fields.find(&beginning_of(field)).is_some()
        } else {
            deadline > now
        }
    }

    /// Moves the deadline of a field, or takes it away, if the one that it has `allows` that. Answers whether it does; none if the field is
    /// not there.
    pub(super) fn set_deadline_if(
        &mut self,
        field: &[u8],
        at: u64,
        allows: impl FnOnce(u64) -> bool,
    ) -> Option<bool> {
        let mut is_allowed = None;
        self.move_deadline(field, at, |timed, old| {
            is_allowed = timed.lasts(field, old, timed.now).then(|| allows(old));
            is_allowed == Some(true)
        });
        is_allowed
    }

    /// The same whether it is there or not; answers the one that it had.
    fn move_deadline(
        &mut self,
        field: &[u8],
        at: u64,
        allows: impl FnOnce(&Self, u64) -> bool,
    ) -> u64 {
        let mut entry = beginning_with_room(field, size_of::<u64>());
        let (rank, end) = self.ends.place(&entry);
        let old = deadline_of(end);
        if !allows(self, old) || old == at {
            return old;
        }
        entry.extend_from_slice(&at.to_be_bytes());
        match (old, at) {
            (NEVER, _) => self.ends.insert_at(rank, &entry),
            (_, NEVER) => self.ends.remove(rank),
            _ => self.ends.replace(rank, &entry),
        }
        if old != NEVER {
            let due = due_entry(old, field);
            let (rank, found) = self.due.seek(&due);
            assert!(found == Some(&due[..]), "every deadline is indexed by time");
            self.remove_due(rank, rank + 1, &mut |_| {});
        }
        if at != NEVER {
            self.add_due(at, field);
        }
        assert_eq!(self.due.len(), self.ends.len(), "both indexes hold the same deadlines");
        debug_assert_eq!(self.next_due, self.due_at(0), "the cached deadline is the earliest");
        old
    }

    fn add_due(&mut self, at: u64, field: &[u8]) {
        let entry = due_entry(at, field);
        let (rank, _) = self.due.seek(&entry);
        self.due.insert(rank, &entry);
        if rank == 0 {
            self.next_due = Some(at);
        }
    }

    fn remove_due(&mut self, from: usize, to: usize, visit: Visit<'_>) {
        self.due.remove_range(from, to, visit);
        if from == 0 {
            self.next_due = self.due_at(0);
        }
    }

    /// Removes a field; whether it was there.
    pub(super) fn remove(&mut self, field: &[u8]) -> bool {
        self.move_deadline(field, NEVER, |timed, old| old > timed.now) > self.now
            && self.fields.take(field)
    }

    /// Takes out fields that have ended by then, the oldest deadlines first, `max` at the most; answers how many.
    pub(crate) fn end(&mut self, now: u64, max: usize) -> usize {
        let count = self.ended(now).min(max);
        let mut names: Vec<Vec<u8>> = Vec::with_capacity(count);
        self.remove_due(0, count, &mut |entry| {
            names.push(entry[size_of::<u64>()..].to_vec());
        });
        for field in names {
            let were_there = self.ends.take(&field) && self.fields.take(&field);
            assert!(were_there, "every deadline belongs to a field");
        }
        count
    }

    /// Puts an entry behind all others, as a snapshot has it: of `fields`, or of `ends`, which come later. Whether it belongs there.
    pub(crate) fn push(&mut self, entry: &[u8], is_end: bool) -> bool {
        if !is_end {
            return Sorted::is_entry(entry, true) && self.fields.push(entry);
        }
        let Some((field, rest)) = word_and_rest(entry) else { return false };
        let Some((at, [])) = time_and_rest(rest) else { return false };
        let is_there = self.fields.find(&beginning_of(field)).is_some();
        let fits =
            at != NEVER && is_there && Sorted::is_entry(entry, true) && self.ends.push(entry);
        if fits {
            self.add_due(at, field);
        }
        fits
    }

    /// Of tests: a field changes by itself.
    #[cfg(test)]
    pub(crate) fn damage(&mut self) {
        self.fields.damage();
    }
}

/// Fields that have not ended at a time, with their values.
#[derive(Clone, Debug)]
pub(crate) struct Lasting<'a> {
    fields: Iter<'a>,
    /// Where there are some that have ended: whose, and by when.
    ends: Option<(&'a Timed, u64)>,
}

impl<'a> Iterator for Lasting<'a> {
    type Item = (&'a [u8], &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let ends = self.ends;
        let lasts = |(field, _): &(&[u8], &[u8])| {
            ends.is_none_or(|(timed, now)| timed.deadline(field) > now)
        };
        self.fields.by_ref().filter_map(word_and_rest).find(lasts)
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;
    use alloc::vec::Vec;

    use super::super::{Hash, HashForm};
    use super::*;
    use crate::base::rng::Rng;

    /// Whatever happens to fields, their deadlines go with them, and nobody meets what has ended.
    #[test]
    fn changes_are_those_of_a_map() {
        let mut rng = Rng::seeded(12);
        for fields in [9, 3000] {
            let (mut hash, mut model) = (Hash::default(), BTreeMap::new());
            hash.set(b"first", b"");
            hash.set_deadline(b"first", 5);
            model.insert(b"first".to_vec(), (5, Vec::new()));
            for now in 1..6000 {
                let field = rng.below(fields).to_le_bytes()[..3].to_vec();
                let value = alloc::vec![rng.next() as u8; rng.below(9) as usize];
                let at = if rng.below(4) == 0 { NEVER } else { now + 1 + rng.below(900) };
                let old = model.get(&field).map(|(at, _)| *at).filter(|at| *at > now);
                hash.look_at(now);
                match rng.below(5) {
                    0 => {
                        assert_eq!(hash.remove(&field), old.is_some());
                        old.and_then(|_| model.remove(&field));
                    }
                    1 => {
                        hash.set_deadline(&field, at);
                        if old.is_some() {
                            model.entry(field).and_modify(|own| own.0 = at);
                        }
                    }
                    2 => {
                        assert_eq!(hash.revalue(&field, &value), old.is_none());
                        model.insert(field, (old.unwrap_or(NEVER), value));
                    }
                    _ => {
                        assert_eq!(hash.set(&field, &value), old.is_none());
                        model.insert(field, (NEVER, value));
                    }
                }
                let gone = model.values().filter(|(at, _)| *at <= now).count();
                assert_eq!(hash.len(), model.len() - gone);
                let HashForm::Timed(timed) = hash.form_mut() else { panic!("it stays one") };
                assert_eq!(timed.ended(now), gone);
                if rng.below(20) == 0 {
                    let mut lasting: Vec<_> = timed.iter(now).collect();
                    lasting.sort_unstable();
                    let expected = model.iter().filter(|(_, (at, _))| *at > now);
                    let expected = expected.map(|(field, (_, value))| (&**field, &**value));
                    assert!(lasting.into_iter().eq(expected));
                    assert_eq!(timed.end(now, usize::MAX), gone);
                    model.retain(|_, (at, _)| *at > now);
                    assert!(timed.ends().entries().iter().all(|entry| timed.agrees(entry)));
                }
            }
        }
    }
}
