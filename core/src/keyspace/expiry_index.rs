//! The exact index of one database's deadlines. Decides nothing and deletes nothing: `machine` does, by the
//! entry's stamp. A replica that expired keys by itself would answer TTL differently from the others.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;

use crate::base::stamp::NEVER;
use crate::types::Timed;
use crate::types::value::ItemRef;

/// A deadline, and where its key is. The hash finds the key in its slot without a copy of it here.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Deadline {
    pub(crate) at: u64,
    pub(crate) slot: u16,
    pub(crate) hash: u64,
}

/// Deadlines in order of time. Two keys of a slot with equal hash and deadline share one element.
#[derive(Debug, Default)]
pub(crate) struct Deadlines {
    order: BTreeSet<Deadline>,
    count: u64,
    sum: u128,
    /// Hashes some of whose fields have deadlines, with the next of these. There are few.
    fields: BTreeSet<(u64, Box<[u8]>)>,
}

fn next_field_due(item: &ItemRef<'_>) -> Option<u64> {
    item.record.value.as_timed().and_then(Timed::next_due)
}

impl Deadlines {
    pub(super) fn add(&mut self, deadline: Deadline) {
        if deadline.at != NEVER {
            self.order.insert(deadline);
            self.count += 1;
            self.sum += u128::from(deadline.at);
        }
    }

    /// Removes one; `shared` says whether another key still has the same deadline, slot and hash.
    pub(super) fn remove(&mut self, deadline: Deadline, shared: bool) {
        if deadline.at != NEVER {
            let was_listed = shared || self.order.remove(&deadline);
            assert!(was_listed, "the expiry index lists every key that has a deadline");
            self.count -= 1;
            self.sum -= u128::from(deadline.at);
        }
    }

    pub(crate) fn first(&self) -> Option<Deadline> {
        self.order.first().copied()
    }

    /// All of them, the next one first.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = Deadline> {
        self.order.iter().copied()
    }

    /// Forgets the first one, of a database that is being freed; whether there was one.
    pub(super) fn drop_first(&mut self) -> bool {
        self.order.pop_first().is_some() || self.fields.pop_first().is_some()
    }

    /// The next deadline of a field of this item, if it has any, counts from now on, or no more.
    pub(super) fn count_fields(&mut self, item: ItemRef<'_>, counts: bool) {
        if let Some(at) = next_field_due(&item) {
            let entry = (at, item.key.into());
            let has_changed =
                if counts { self.fields.insert(entry) } else { self.fields.remove(&entry) };
            assert!(has_changed, "the expiry index lists each hash with field deadlines once");
        }
    }

    /// An item gets other contents.
    #[inline]
    pub(super) fn exchange_fields(&mut self, old: &ItemRef<'_>, new: &ItemRef<'_>) {
        if next_field_due(old) != next_field_due(new) {
            self.count_fields(*old, false);
            self.count_fields(*new, true);
        }
    }

    /// The next deadline of a field, and the key of its hash.
    pub(crate) fn first_field(&self) -> Option<(u64, &[u8])> {
        self.fields.first().map(|(at, key)| (*at, &**key))
    }

    /// Hashes some of whose fields have deadlines.
    pub(crate) fn field_count(&self) -> usize {
        self.fields.len()
    }

    pub(crate) const fn count(&self) -> u64 {
        self.count
    }

    /// Mean remaining time at `now`, in milliseconds.
    pub(crate) fn mean_after(&self, now: u64) -> u64 {
        let mean = self.sum.checked_div(u128::from(self.count)).unwrap_or(0);
        u64::try_from(mean).unwrap_or(u64::MAX).saturating_sub(now)
    }
}
