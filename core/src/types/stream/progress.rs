//! How far a group has come in its stream: how many entries it has been given, and how many are left. The stream counts what was ever
//! added; where entries in the middle were deleted, nobody knows the count of those between (Redis's `entries-read` and `lag`).

use super::{Group, Id, Stream};

impl Stream {
    /// Whether what a group has counted can be gone on from: what it was given last is not trimmed, and no entry behind it was deleted by
    /// itself.
    fn counts(&self, group: &Group) -> bool {
        let (first, deleted) = (self.first().map(|entry| entry.id), self.head().deleted);
        first
            .is_none_or(|first| group.last >= first && (deleted == Id::MIN || group.last > deleted))
    }

    /// How many entries were ever added up to this id, where that follows from what the stream knows.
    pub(crate) fn added_up_to(&self, id: Id) -> Option<u64> {
        let (head, first) = (self.head(), self.first().map(|entry| entry.id));
        if head.added == 0 || (first.is_none() && id <= head.last) {
            return Some(head.added);
        }
        if id >= head.last {
            return (id == head.last).then_some(head.added);
        }
        let first = first.expect("a stream without entries was handled above");
        let is_whole = head.deleted == Id::MIN || head.deleted < first;
        let in_front = head.added.saturating_sub(self.len() as u64);
        (is_whole && id <= first).then(|| in_front + u64::from(id == first))
    }

    /// How many entries a group has yet to be given, where that is known; below 0 if somebody has set its count too high.
    pub(crate) fn lag(&self, group: &Group) -> Option<i64> {
        if self.len() == 0 {
            return Some(0);
        }
        let known = group.read.filter(|_| self.counts(group));
        let read = known.or_else(|| self.added_up_to(group.last))?;
        Some(self.head().added.wrapping_sub(read) as i64)
    }

    /// What a group is once it was given these entries, all of which are new to it.
    pub(crate) fn after(&self, mut group: Group, ids: impl Iterator<Item = Id>) -> Group {
        for id in ids {
            let counted = group.read.filter(|_| self.counts(&group));
            group.read = match counted {
                Some(read) => Some(read.saturating_add(1)),
                None => self.added_up_to(id),
            };
            group.last = id;
        }
        group
    }
}
