//! Requests on their way into the log: the open batch, and the numbered batches in flight.
//!
//! A *waiting* request has no sequence number yet, so it can still be refused as certainly not applied. Numbering binds its bytes to that
//! number for the life of the incarnation. The state machine applies each number exactly once, and from then on only it can say what became
//! of the request. The type of a request's owner is generic, so that these rules are tested without sockets.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::entry::{self, Part};
use steadfast_replication::types::PARCEL_BYTES_MAX;

/// Room for requests that stays when they have gone: a huge one leaves no huge buffer behind.
const OPEN_BYTES_KEPT: usize = 8 * PARCEL_BYTES_MAX;
/// The parts of a large request that share an allocation. It is large enough for the allocator to return it to the system when it is freed.
const PARTS_PER_ALLOCATION: usize = 16;

/// Proposals under way and requests waiting for a number.
#[derive(Debug)]
pub(crate) struct Proposals<O> {
    /// Encoded requests without a number, oldest first, from `start` on.
    open: Vec<u8>,
    start: usize,
    waiting: VecDeque<Waiting<O>>,
    numbered: VecDeque<Numbered<O>>,
    parcels_inflight: usize,
    bytes_inflight: usize,
    next_sequence: u64,
    /// The last sequence number that was applied.
    passed: u64,
    /// The requests in `numbered`.
    requests_inflight: usize,
}

#[derive(Debug)]
struct Waiting<O> {
    bytes: usize,
    deadline: Duration,
    owner: O,
}

/// A batch that has its numbers: `last_sequence` ends it.
#[derive(Debug)]
struct Numbered<O> {
    last_sequence: u64,
    parcels: usize,
    bytes: usize,
    owners: Vec<Option<(Duration, O)>>,
    /// Owners before this position were answered or gave up already.
    settled: usize,
}

/// Who numbers: the gateway and its incarnation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Origin {
    pub(crate) node: u64,
    pub(crate) incarnation: u64,
}

impl<O> Proposals<O> {
    pub(super) const fn new() -> Self {
        Self {
            open: Vec::new(),
            start: 0,
            waiting: VecDeque::new(),
            numbered: VecDeque::new(),
            parcels_inflight: 0,
            bytes_inflight: 0,
            next_sequence: 1,
            passed: 0,
            requests_inflight: 0,
        }
    }

    /// Puts one request behind all others; `encode` appends its bytes.
    pub(super) fn push(&mut self, deadline: Duration, owner: O, encode: impl FnOnce(&mut Vec<u8>)) {
        let before = self.open.len();
        encode(&mut self.open);
        self.waiting.push_back(Waiting { bytes: self.open.len() - before, deadline, owner });
    }

    /// Bytes of requests without a number.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.open.len() - self.start
    }

    /// How many of them there are.
    pub(crate) fn waiting_count(&self) -> usize {
        self.waiting.len()
    }

    /// Whether requests wait for a number.
    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether anybody is still owed an answer.
    pub(crate) fn owes_answers(&self) -> bool {
        let owed =
            |batch: &Numbered<O>| batch.owners.iter().skip(batch.settled).any(Option::is_some);
        self.has_waiting() || self.numbered.iter().any(owed)
    }

    /// Whether nothing is on its way into the state, also nothing that was given up.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.numbered.is_empty()
    }

    /// The last number that was given; 0 before the first.
    pub(super) fn last_sequence(&self) -> u64 {
        self.next_sequence - 1
    }

    /// Parcels numbered and not yet passed.
    pub(crate) fn parcels_inflight(&self) -> usize {
        self.parcels_inflight
    }

    /// Bytes of those parcels.
    pub(super) fn bytes_inflight(&self) -> usize {
        self.bytes_inflight
    }

    /// The memory of all requests that are not applied yet. Waiting requests count twice, because numbering copies them.
    pub(crate) fn memory_bytes(&self) -> usize {
        let first = self.next_sequence - self.parcels_inflight as u64;
        let applied_parts =
            (self.passed.min(self.last_sequence()) + 1).saturating_sub(first) as usize;
        let freed = (applied_parts - applied_parts % PARTS_PER_ALLOCATION) * PARCEL_BYTES_MAX;
        let owners = (self.waiting.len() + self.requests_inflight) * size_of::<Waiting<O>>();
        2 * self.waiting_bytes() + self.bytes_inflight.saturating_sub(freed) + owners
    }

    /// Numbers waiting requests as one batch of at most one parcel, or, if the first request alone is larger than a
    /// parcel, as the parts of that one; hands the parcels to `emit`. Does nothing if none waits. `finish` may change each request
    /// for the last time.
    pub(super) fn number(
        &mut self,
        origin: Origin,
        finish: impl Fn(&mut [u8]),
        mut emit: impl FnMut(u64, Bytes),
    ) {
        let Some(first) = self.waiting.front() else { return };
        let (mut bytes, mut count) = (first.bytes, 1);
        for request in self.waiting.iter().skip(1) {
            if bytes + request.bytes > PARCEL_BYTES_MAX {
                break;
            }
            bytes += request.bytes;
            count += 1;
        }
        let (mut open, mut at) = (std::mem::take(&mut self.open), self.start);
        let owners = self.waiting.drain(..count).map(|request| {
            finish(&mut open[at..at + request.bytes]);
            at += request.bytes;
            Some((request.deadline, request.owner))
        });
        let owners = owners.collect();
        self.hand_out(origin, &open[self.start..self.start + bytes], owners, &mut emit);
        self.open = open;
        self.forget(bytes);
    }

    /// The first bytes wait no more. Those behind them move only when they are fewer than what has gone: much may wait, and to move it for
    /// each parcel would take time by its square.
    fn forget(&mut self, bytes: usize) {
        self.start += bytes;
        assert_eq!(
            self.waiting.is_empty(),
            self.start == self.open.len(),
            "the open buffer holds exactly the waiting requests"
        );
        if self.start >= self.waiting_bytes() {
            self.open.drain(..std::mem::take(&mut self.start));
            self.open.shrink_to(OPEN_BYTES_KEPT.max(2 * self.open.len()));
        }
    }

    /// Numbers a request of this node itself, ahead of all that waits; nobody is owed its answer. Answers its last number.
    pub(super) fn number_own(
        &mut self,
        origin: Origin,
        encode: impl FnOnce(&mut Vec<u8>),
        mut emit: impl FnMut(u64, Bytes),
    ) -> u64 {
        let mut request = Vec::new();
        encode(&mut request);
        self.hand_out(origin, &request, Vec::new(), &mut emit);
        self.last_sequence()
    }

    /// Gives a batch its numbers, one for each parcel that it takes.
    fn hand_out(
        &mut self,
        origin: Origin,
        batch: &[u8],
        owners: Vec<Option<(Duration, O)>>,
        emit: &mut dyn FnMut(u64, Bytes),
    ) {
        let bytes = batch.len();
        let pieces = bytes.div_ceil(PARCEL_BYTES_MAX).max(1);
        let Origin { node, incarnation } = origin;
        let (first, last_sequence) = (self.next_sequence, self.last_sequence() + pieces as u64);
        assert!(
            self.numbered.back().is_none_or(|batch| batch.last_sequence + 1 == first),
            "sequence numbers have no gaps and are not reused"
        );
        if pieces == 1 {
            emit(first, entry::encode_parcel(node, incarnation, first, Part::Whole, batch).into());
        } else {
            coverage::reached(Mark::BatchInParcels);
            let mut sequences = first..=last_sequence;
            for group in batch.chunks(PARTS_PER_ALLOCATION * PARCEL_BYTES_MAX) {
                let (mut ops, mut lengths) =
                    (Vec::with_capacity(group.len() + PARCEL_BYTES_MAX), Vec::new());
                for (piece, sequence) in group.chunks(PARCEL_BYTES_MAX).zip(&mut sequences) {
                    let part = if sequence == last_sequence { Part::Last } else { Part::More };
                    let op = entry::encode_parcel(node, incarnation, sequence, part, piece);
                    ops.extend_from_slice(&op);
                    lengths.push((sequence, op.len()));
                }
                let mut ops = Bytes::from(ops);
                lengths
                    .into_iter()
                    .for_each(|(sequence, length)| emit(sequence, ops.split_to(length)));
            }
        }
        self.next_sequence = last_sequence + 1;
        self.requests_inflight += owners.len();
        self.parcels_inflight += pieces;
        self.bytes_inflight += bytes;
        let batch_facts = Numbered { last_sequence, parcels: pieces, bytes, owners, settled: 0 };
        self.numbered.push_back(batch_facts);
    }

    /// The owner of request `position` of the batch that parcel `sequence` ended, if it is still owed an answer.
    pub(super) fn settle(&mut self, sequence: u64, position: u32) -> Option<O> {
        let at = self.numbered.binary_search_by_key(&sequence, |b| b.last_sequence).ok()?;
        let batch = self.numbered.get_mut(at)?;
        batch.owners.get_mut(position as usize)?.take().map(|(_, owner)| owner)
    }

    /// The state machine has passed everything up to `sequence`: forgets those batches.
    /// Whoever is still owed an answer then (an install skipped the replies) is handed to `unanswered`.
    pub(super) fn passed(&mut self, sequence: u64, mut unanswered: impl FnMut(O)) {
        self.passed = sequence;
        while self.numbered.front().is_some_and(|batch| batch.last_sequence <= sequence) {
            let batch = self.numbered.pop_front().expect("there is a first batch");
            self.release(&batch);
            batch.owners.into_iter().flatten().for_each(|(_, owner)| unanswered(owner));
        }
    }

    /// Requests may wait less long from now on: nobody who waits already waits beyond `deadline`. So deadlines go on rising
    /// from the oldest request to the newest, which the queues of `refuse_waiting` and `give_up` rely on.
    pub(super) fn shorten(&mut self, deadline: Duration) {
        let numbered = self.numbered.iter_mut().flat_map(|batch| batch.owners.iter_mut().flatten());
        let all =
            numbered.map(|(own, _)| own).chain(self.waiting.iter_mut().map(|w| &mut w.deadline));
        all.for_each(|own| *own = deadline.min(*own));
    }

    /// Takes back requests that waited for a number until their deadline: they are definitely not applied.
    pub(super) fn refuse_waiting(&mut self, now: Duration, mut refused: impl FnMut(O)) {
        let mut bytes = 0;
        while self.waiting.front().is_some_and(|request| request.deadline <= now) {
            let request = self.waiting.pop_front().expect("there is a first request");
            bytes += request.bytes;
            refused(request.owner);
        }
        self.forget(bytes);
    }

    /// Owners of numbered requests past their deadline: what became of them is unknown. The batches stay.
    pub(super) fn give_up(&mut self, now: Duration, mut unknown: impl FnMut(O)) {
        for batch in &mut self.numbered {
            while let Some(slot) = batch.owners.get_mut(batch.settled) {
                if slot.as_ref().is_some_and(|(deadline, _)| *deadline > now) {
                    return;
                }
                if let Some((_, owner)) = slot.take() {
                    unknown(owner);
                }
                batch.settled += 1;
            }
        }
        if is_planted(Canary::NumberRebound) {
            self.reuse_timed_out_numbers();
        }
    }

    /// An injected bug: the sequence numbers of batches that have timed out are given to other requests.
    fn reuse_timed_out_numbers(&mut self) {
        while self.numbered.back().is_some_and(|batch| batch.settled == batch.owners.len()) {
            let last = self.numbered.pop_back().expect("there is a last batch");
            self.next_sequence = last.last_sequence + 1 - last.parcels as u64;
            self.release(&last);
        }
    }

    /// Stops counting a batch that was removed from `numbered`.
    fn release(&mut self, batch: &Numbered<O>) {
        self.parcels_inflight -= batch.parcels;
        self.bytes_inflight -= batch.bytes;
        self.requests_inflight -= batch.owners.len();
        assert!(
            !self.numbered.is_empty()
                || (self.parcels_inflight, self.bytes_inflight, self.requests_inflight)
                    == (0, 0, 0),
            "only numbered batches are counted as in flight"
        );
    }

    /// Everyone owed an answer, for a node that stops: (waiting, numbered).
    pub(super) fn abandon(&mut self, mut refused: impl FnMut(O), unknown: impl FnMut(O)) {
        self.waiting.drain(..).for_each(|request| refused(request.owner));
        self.forget(self.waiting_bytes());
        self.passed(u64::MAX, unknown);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORIGIN: Origin = Origin { node: 1, incarnation: 1 };

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn push(batches: &mut Proposals<u32>, deadline: u64, owner: u32, bytes: usize) {
        batches.push(at(deadline), owner, |open| open.resize(open.len() + bytes, 7));
    }

    /// Numbers once; answers (sequence, bytes) of the parcels.
    fn number(batches: &mut Proposals<u32>) -> Vec<(u64, usize)> {
        let mut parcels = Vec::new();
        batches.number(ORIGIN, |_| (), |sequence, op| parcels.push((sequence, op.len())));
        parcels
    }

    /// A request without a number is refused at its deadline, one with a number becomes unknown, and each only once.
    #[test]
    fn deadlines_before_and_after_numbering() {
        let mut batches = Proposals::new();
        push(&mut batches, 1, 10, 8);
        push(&mut batches, 2, 11, 8);
        assert_eq!(number(&mut batches).len(), 1);
        push(&mut batches, 3, 12, 8);
        push(&mut batches, 9, 13, 8);

        let (mut refused, mut unknown) = (Vec::new(), Vec::new());
        batches.refuse_waiting(at(3), |owner| refused.push(owner));
        batches.give_up(at(1), |owner| unknown.push(owner));
        batches.give_up(at(1), |owner| unknown.push(owner));
        assert_eq!((refused, unknown), (vec![12], vec![10]));
        assert_eq!(batches.waiting_bytes(), 8);
        assert_eq!(batches.settle(1, 0), None);
        assert_eq!(batches.settle(1, 1), Some(11));
        assert_eq!(batches.parcels_inflight(), 1, "it stays until the state machine has passed it");
        batches.refuse_waiting(at(9), drop);
        assert!(!batches.is_empty());
        batches.passed(1, |owner| panic!("{owner} was answered before"));
        assert!(batches.is_empty() && batches.parcels_inflight() == 0);
    }

    /// A shorter time-out holds for those who wait already, so that none of the newer ones waits for an older one's deadline.
    #[test]
    fn a_shorter_time_out_holds_at_once() {
        let mut batches = Proposals::new();
        push(&mut batches, 10, 1, 8);
        number(&mut batches);
        push(&mut batches, 10, 2, 8);
        batches.shorten(at(2));
        push(&mut batches, 3, 3, 8);
        let (mut refused, mut unknown) = (Vec::new(), Vec::new());
        batches.give_up(at(2), |owner| unknown.push(owner));
        batches.refuse_waiting(at(2), |owner| refused.push(owner));
        assert_eq!((&refused[..], &unknown[..]), (&[2][..], &[1][..]));
        batches.refuse_waiting(at(3), |owner| refused.push(owner));
        assert_eq!(refused, [2, 3]);
    }

    /// Many small requests share a parcel up to its bound; a larger one travels as parts with numbers of its own.
    #[test]
    fn parcels_are_bounded() {
        let mut batches = Proposals::new();
        push(&mut batches, 1, 1, PARCEL_BYTES_MAX - 10);
        push(&mut batches, 1, 2, 10);
        push(&mut batches, 1, 3, 1);
        push(&mut batches, 1, 4, 2 * PARCEL_BYTES_MAX + 5);
        assert_eq!(number(&mut batches).iter().map(|p| p.0).collect::<Vec<_>>(), [1]);
        assert_eq!(number(&mut batches).iter().map(|p| p.0).collect::<Vec<_>>(), [2]);
        assert_eq!(number(&mut batches).iter().map(|p| p.0).collect::<Vec<_>>(), [3, 4, 5]);
        assert!(number(&mut batches).is_empty());
        assert_eq!(batches.parcels_inflight(), 5);
        assert_eq!(batches.settle(2, 0), Some(3));
        assert_eq!(batches.settle(4, 0), None, "a batch answers with its last part");
        assert_eq!(batches.settle(5, 0), Some(4));
    }

    /// A backlog leaves parcel by parcel with the bytes that it came with, is moved less than once meanwhile, and gives its room back.
    #[test]
    fn a_backlog_is_not_moved_for_each_parcel() {
        const BYTES: usize = PARCEL_BYTES_MAX / 2 + 1;
        let (mut batches, mut moved) = (Proposals::new(), 0);
        for owner in 0..100_u8 {
            batches.push(at(1), owner, |open| open.resize(open.len() + BYTES, owner));
        }
        let last = |batches: &Proposals<u8>| batches.open.last().map(std::ptr::from_ref);
        for owner in 0..100 {
            let before = last(&batches);
            batches.number(ORIGIN, |_| (), |_, op| assert!(op.ends_with(&vec![owner; BYTES])));
            assert_eq!(batches.waiting_bytes(), usize::from(99 - owner) * BYTES);
            moved += if last(&batches) == before { 0 } else { batches.waiting_bytes() };
        }
        assert!(moved <= 100 * BYTES, "{moved}");
        assert!(batches.open.capacity() <= OPEN_BYTES_KEPT);
    }

    /// The memory of a large request is released as its parts are applied.
    #[test]
    fn applied_parts_are_not_charged() {
        const GROUP_BYTES: usize = PARTS_PER_ALLOCATION * PARCEL_BYTES_MAX;
        let mut batches = Proposals::new();
        let groups = |batches: &Proposals<u32>| batches.memory_bytes() / GROUP_BYTES;
        push(&mut batches, 1, 1, 2 * GROUP_BYTES);
        assert_eq!(groups(&batches), 4);
        let sequences = number(&mut batches).into_iter().map(|(sequence, _)| sequence);
        assert!(sequences.eq(1..=32));
        for (passed, left) in [(15, 2), (16, 1), (31, 1)] {
            batches.passed(passed, drop);
            assert_eq!(groups(&batches), left);
        }
        batches.passed(32, drop);
        assert_eq!(batches.memory_bytes(), 0);
    }

    /// After an install the state may have passed batches whose replies never came by.
    #[test]
    fn passed_without_reply_is_reported() {
        let mut batches = Proposals::new();
        push(&mut batches, 1, 1, 8);
        number(&mut batches);
        push(&mut batches, 1, 2, 8);
        number(&mut batches);
        let mut lost = Vec::new();
        batches.passed(1, |owner| lost.push(owner));
        assert_eq!(lost, [1]);
        batches.abandon(|owner| panic!("{owner} had a number"), |owner| lost.push(owner));
        assert_eq!(lost, [1, 2]);
    }
}
