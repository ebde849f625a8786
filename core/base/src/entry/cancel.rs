//! Cancels requests that are already in the log (docs/decisions/crash-loops.md).
//!
//! An entry that begins with [`Op::Cancel`] cancels every request from a position up to that entry.
//! A replay must therefore know the cancellations before it applies the log. It collects them in
//! [`Cancellations`], which adds an [`Op::Skip`] to each affected entry.

use alloc::borrow::Cow;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::fmt;

use super::{EntryError, EntryReader, HEADER_BYTES, Op, decode_entry, encode_op};

/// The position of a request in the log. It is displayed as `INDEX:NUMBER`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RequestPosition {
    /// The index of the entry.
    pub index: u64,
    /// The number of the request across all batches of the entry, starting at 1.
    pub number: u64,
}

impl RequestPosition {
    /// Returns the first position after the entry at `index`.
    pub const fn after_entry(index: u64) -> Self {
        Self { index: index.saturating_add(1), number: 1 }
    }

    /// Changes the payload of the entry at `index` so that no request at or after this position
    /// runs.
    pub fn skip_from(self, index: u64, payload: &[u8]) -> Cow<'_, [u8]> {
        let parts = payload.split_at_checked(HEADER_BYTES).filter(|_| index >= self.index);
        let Some((header, ops)) = parts else { return Cow::Borrowed(payload) };
        let after = if index == self.index { self.number.saturating_sub(1) } else { 0 };
        Cow::Owned([header, &encode_skip(after), ops].concat())
    }
}

impl fmt::Display for RequestPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.index, self.number)
    }
}

impl EntryReader<'_> {
    pub(super) fn position(&mut self) -> Result<RequestPosition, EntryError> {
        Ok(RequestPosition { index: self.u64()?, number: self.u64()? })
    }
}

/// Encodes an [`Op::Cancel`]. It must be the first operation of its entry.
pub fn encode_cancel(from: RequestPosition) -> Vec<u8> {
    encode_op(8, 16, |op| {
        op.extend_from_slice(&from.index.to_le_bytes());
        op.extend_from_slice(&from.number.to_le_bytes());
    })
}

/// Encodes an [`Op::Skip`].
pub fn encode_skip(after: u64) -> Vec<u8> {
    encode_op(9, 8, |op| op.extend_from_slice(&after.to_le_bytes()))
}

/// Returns the first request that the entry with this payload cancels, if it is a cancellation.
pub fn cancelled_from(payload: &[u8]) -> Option<RequestPosition> {
    match decode_entry(payload).ok()?.1.next()? {
        Ok(Op::Cancel(from)) => Some(from),
        _ => None,
    }
}

/// The cancellations in a log. Their ranges never overlap.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Cancellations {
    /// The first cancelled request, by the index of the entry that cancels it.
    by_index: BTreeMap<u64, RequestPosition>,
}

impl Cancellations {
    /// Records the next entry of a log. As in Raft, it replaces all entries at or after its index.
    pub fn append(&mut self, index: u64, payload: &[u8]) {
        self.truncate(index.saturating_sub(1));
        self.by_index.extend(cancelled_from(payload).map(|from| (index, from)));
    }

    /// Forgets the entries after `last_index`. Returns the first request that they cancel.
    pub fn truncate(&mut self, last_index: u64) -> Option<RequestPosition> {
        let mut first = None;
        while self.last_index() > last_index {
            first = self.by_index.pop_last().map(|(_, from)| from);
        }
        first
    }

    /// Returns the index of the last entry that cancels requests, or 0 if there is none.
    pub fn last_index(&self) -> u64 {
        self.by_index.last_key_value().map_or(0, |(index, _)| *index)
    }

    /// Returns the cancellation that covers all or a part of the entry at `index`, as its first
    /// request and the index of its own entry.
    pub fn covering(&self, index: u64) -> Option<(RequestPosition, u64)> {
        let (end, from) = self.by_index.range(index.saturating_add(1)..).next()?;
        (from.index <= index).then_some((*from, *end))
    }

    /// Returns the payload that the state machine must get for the entry at `index`.
    pub fn payload_to_apply<'p>(&self, index: u64, payload: &'p [u8]) -> Cow<'p, [u8]> {
        match self.covering(index) {
            Some((from, _)) => from.skip_from(index, payload),
            None => Cow::Borrowed(payload),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::{encode_entry, encode_tick};
    use crate::stamp::Stamp;

    fn entry(op: &[u8]) -> Vec<u8> {
        encode_entry(Stamp::default(), [op])
    }

    #[test]
    fn only_the_range_of_a_cancellation_in_the_log_is_skipped() {
        let (tick, mut log) = (entry(&encode_tick()), Cancellations::default());
        log.append(7, &entry(&encode_cancel(RequestPosition { index: 5, number: 3 })));
        log.append(9, &entry(&encode_cancel(RequestPosition { index: 8, number: 1 })));
        log.append(9, &tick); // from a later leader
        let skip = |after| Op::Skip { after };
        for (index, first) in (4..).zip([Op::Tick, skip(2), skip(0), Op::Tick, Op::Tick]) {
            let payload = log.payload_to_apply(index, &tick);
            let (_, mut ops) = decode_entry(&payload).expect("the entry is valid");
            assert_eq!(ops.next(), Some(Ok(first)), "entry {index}");
        }
        assert!(log.payload_to_apply(6, &[]).is_empty());
    }
}
