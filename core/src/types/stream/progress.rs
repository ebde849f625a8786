//! Computes a consumer group's `entries-read` and `lag`, as Redis defines them. Both derive from
//! the number of entries ever added, and can be unknown if entries were deleted from the middle of
//! the stream.

use super::{ConsumerGroup, Stream, StreamId};

impl Stream {
    /// Returns whether a group's read counter can be trusted. It can if the group's last delivered
    /// entry has not been trimmed, and no entry from that one onward was deleted individually.
    fn is_read_count_valid(&self, group: &ConsumerGroup) -> bool {
        let (first, deleted) = (self.first().map(|entry| entry.id), self.header().max_deleted_id);
        first.is_none_or(|first| {
            group.last_delivered >= first
                && (deleted == StreamId::MIN || group.last_delivered > deleted)
        })
    }

    /// Returns the number of entries ever added up to and including `id`, if it can be determined.
    pub(crate) fn added_up_to(&self, id: StreamId) -> Option<u64> {
        let (header, first) = (self.header(), self.first().map(|entry| entry.id));
        if header.entries_added == 0 || (first.is_none() && id <= header.last_id) {
            return Some(header.entries_added);
        }
        if id >= header.last_id {
            return (id == header.last_id).then_some(header.entries_added);
        }
        let first = first.expect("a stream without entries was handled above");
        let has_no_gaps = header.max_deleted_id == StreamId::MIN || header.max_deleted_id < first;
        let trimmed = header.entries_added.saturating_sub(self.len() as u64);
        (has_no_gaps && id <= first).then(|| trimmed + u64::from(id == first))
    }

    /// Returns the number of entries not yet delivered to a group, if known. The result is negative
    /// if a client set the read counter too high.
    pub(crate) fn lag(&self, group: &ConsumerGroup) -> Option<i64> {
        if self.len() == 0 {
            return Some(0);
        }
        let known = group.entries_read.filter(|_| self.is_read_count_valid(group));
        let read = known.or_else(|| self.added_up_to(group.last_delivered))?;
        Some(self.header().entries_added.wrapping_sub(read) as i64)
    }

    /// Returns the group's state after the new entries `ids` have been delivered to it.
    pub(crate) fn advance_group(
        &self,
        mut group: ConsumerGroup,
        ids: impl Iterator<Item = StreamId>,
    ) -> ConsumerGroup {
        for id in ids {
            let counted = group.entries_read.filter(|_| self.is_read_count_valid(&group));
            group.entries_read = match counted {
                Some(read) => Some(read.saturating_add(1)),
                None => self.added_up_to(id),
            };
            group.last_delivered = id;
        }
        group
    }
}
