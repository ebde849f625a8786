//! The rules for consecutive writes to the log. The node checks each write that it requests, and
//! the log writer checks each write that it accepts. Each side starts from its own view of the
//! recovered log, so the check also shows that those views agree.

use super::{HardState, LogEntry};

/// The end of the log after all writes so far, whether or not they are durable. Each method panics
/// if a write breaks a rule.
#[derive(Debug)]
pub(crate) struct WriteOrder {
    /// The number of the last write.
    number: u64,
    last_index: u64,
    hard_state: HardState,
}

impl WriteOrder {
    /// Starts from a recovered log.
    pub(crate) const fn new(last_index: u64, hard_state: HardState) -> Self {
        Self { number: 0, last_index, hard_state }
    }

    /// Returns the number of the last write.
    pub(crate) const fn number(&self) -> u64 {
        self.number
    }

    /// Records an append, which replaces any existing entries at or after its first index.
    pub(crate) fn append(
        &mut self,
        number: u64,
        entries: &[LogEntry],
        hard_state: Option<HardState>,
    ) {
        if let (Some(first), Some(last)) = (entries.first(), entries.last()) {
            assert!(
                first.index <= self.last_index + 1,
                "an append leaves no gap: entry {} after {self:?}",
                first.index
            );
            // The hard state that accompanies an install may commit entries that are only appended
            // later.
            let committed = self.hard_state.commit.min(self.last_index);
            assert!(
                first.index > committed,
                "committed entries are never replaced: entry {} after {self:?}",
                first.index
            );
            for (entry, next) in entries.iter().zip(&entries[1..]) {
                assert_eq!(next.index, entry.index + 1, "the entries of an append are consecutive");
                assert!(next.term >= entry.term, "terms never decrease along the log");
            }
            self.last_index = last.index;
        }
        self.advance(number, hard_state);
        assert!(
            self.hard_state.commit <= self.last_index,
            "only entries in the log are committed: {self:?}"
        );
    }

    /// Records that the snapshot at `index` replaces the log.
    pub(crate) fn install(&mut self, number: u64, index: u64, hard_state: Option<HardState>) {
        assert!(
            index >= self.hard_state.commit,
            "an installed snapshot covers all committed entries: {index} after {self:?}"
        );
        self.last_index = index;
        self.advance(number, hard_state);
    }

    fn advance(&mut self, number: u64, hard_state: Option<HardState>) {
        assert!(number >= self.number, "writes are numbered in order: {number} after {self:?}");
        self.number = number;
        if let Some(new) = hard_state {
            assert!(
                new.term >= self.hard_state.term,
                "the term never decreases: {new:?} after {self:?}"
            );
            assert!(
                new.commit >= self.hard_state.commit,
                "the commit index never decreases: {new:?} after {self:?}"
            );
            self.hard_state = new;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use bytes::Bytes;

    use super::*;
    use crate::types::EntryKind;

    /// A log that ends at entry 10, in term 2, and is committed up to entry 8.
    fn log() -> WriteOrder {
        WriteOrder::new(10, HardState { term: 2, vote: 1, commit: 8 })
    }

    fn entries(list: &[(u64, u64)]) -> Vec<LogEntry> {
        let entry = |&(index, term)| LogEntry {
            index,
            term,
            kind: EntryKind::Normal,
            payload: Bytes::new(),
        };
        list.iter().map(entry).collect()
    }

    fn state(term: u64, commit: u64) -> Option<HardState> {
        Some(HardState { term, vote: 0, commit })
    }

    /// An uncommitted suffix may be replaced, and an install may commit the entries that follow it.
    #[test]
    fn legal_writes_pass() {
        let mut log = log();
        log.append(1, &entries(&[(9, 3)]), state(3, 9));
        log.install(1, 20, state(3, 22));
        log.append(2, &entries(&[(21, 3), (22, 3)]), None);
        assert_eq!((log.number(), log.last_index), (2, 22));
    }

    /// Each write breaks exactly one rule.
    #[test]
    fn illegal_writes_panic() {
        let appends = [
            (entries(&[(12, 2)]), None),
            (entries(&[(8, 2)]), None),
            (entries(&[(11, 2), (13, 2)]), None),
            (entries(&[(11, 2), (12, 1)]), None),
            (Vec::new(), state(1, 8)),
            (Vec::new(), state(2, 7)),
            (Vec::new(), state(2, 11)),
        ];
        for (at, (entries, hard_state)) in appends.into_iter().enumerate() {
            assert!(catch_unwind(|| log().append(1, &entries, hard_state)).is_err(), "append {at}");
        }
        assert!(catch_unwind(|| log().install(1, 7, None)).is_err());
        assert!(catch_unwind(|| WriteOrder { number: 2, ..log() }.append(1, &[], None)).is_err());
    }
}
