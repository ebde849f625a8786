//! Requests that are not yet applied: the open batch, and the numbered batches in flight.
//!
//! A *waiting* request has no sequence number yet, so it can still be rejected with a guarantee
//! that it was not applied. Once a request is numbered, its bytes are bound to that sequence number
//! for the life of the incarnation, and only the state machine can determine its outcome. The state
//! machine applies each sequence number exactly once.
//!
//! The type of a request's owner is generic, so that these rules can be tested without sockets.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::entry::{self, BatchPart};
use steadfast_core::machine::RequestMemory;
use steadfast_replication::types::PROPOSAL_BYTES_MAX;

/// The capacity that the open buffer keeps when it is drained. The limit stops a huge request from
/// leaving a huge buffer behind.
const OPEN_CAPACITY_RETAINED: usize = 8 * PROPOSAL_BYTES_MAX;
/// How many parts of a large request share one allocation. The allocation is large enough to be
/// returned to the OS when freed.
const PARTS_PER_ALLOCATION: usize = 16;

/// In-flight proposals, and requests that are waiting for a sequence number.
#[derive(Debug)]
pub(crate) struct Proposals<O> {
    /// Encoded requests without a sequence number, oldest first, beginning at `start`.
    open: Vec<u8>,
    start: usize,
    waiting: VecDeque<WaitingRequest<O>>,
    /// The sum of `saved_bytes` in `waiting`.
    saved_waiting: usize,
    /// The result of [`Self::memory_of_first`].
    first_memory: Option<RequestMemory>,
    /// The disk space of the oldest waiting request.
    reservation: Reservation,
    /// The ticket of the last request for disk space.
    reservation_ticket: u64,
    numbered: VecDeque<NumberedBatch<O>>,
    /// The number of proposals in `numbered`.
    inflight: usize,
    bytes_inflight: usize,
    next_sequence: u64,
    /// The last sequence number that was applied.
    applied_sequence: u64,
    /// The number of requests in `numbered`.
    requests_inflight: usize,
}

#[derive(Debug, PartialEq, Eq)]
enum Reservation {
    None,
    Requested,
    Granted,
}

#[derive(Debug)]
struct WaitingRequest<O> {
    bytes: usize,
    /// How much larger the request is once it is expanded. Its work and its memory follow that size.
    saved_bytes: usize,
    deadline: Duration,
    owner: O,
}

impl<O> WaitingRequest<O> {
    const fn expanded_bytes(&self) -> usize {
        self.bytes + self.saved_bytes
    }
}

/// A batch that has been assigned sequence numbers, ending with `last_sequence`.
#[derive(Debug)]
struct NumberedBatch<O> {
    last_sequence: u64,
    proposals: usize,
    /// The estimate for a large request.
    memory: RequestMemory,
    bytes: usize,
    expanded_bytes: usize,
    /// The owner of each request, until the request has been answered or has timed out.
    owners: Vec<Option<O>>,
    /// The time after which no request of the batch can be logged with effect.
    deadline: Duration,
}

/// The source of a proposal: a gateway and its incarnation.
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
            saved_waiting: 0,
            first_memory: None,
            reservation: Reservation::None,
            reservation_ticket: 0,
            numbered: VecDeque::new(),
            inflight: 0,
            bytes_inflight: 0,
            next_sequence: 1,
            applied_sequence: 0,
            requests_inflight: 0,
        }
    }

    /// Appends a request to the open batch. `encode` writes its bytes.
    pub(super) fn push(&mut self, deadline: Duration, owner: O, encode: impl FnOnce(&mut Vec<u8>)) {
        let before = self.open.len();
        encode(&mut self.open);
        let bytes = self.open.len() - before;
        self.waiting.push_back(WaitingRequest { bytes, saved_bytes: 0, deadline, owner });
    }

    /// Records that compression has saved `bytes` of the request that was just appended.
    #[inline]
    pub(super) fn record_compression(&mut self, bytes: usize) {
        if let Some(last) = self.waiting.back_mut().filter(|_| bytes > 0) {
            last.saved_bytes = bytes;
            self.saved_waiting += bytes;
        }
    }

    /// Returns [`Self::waiting_bytes`] without compression.
    pub(super) fn expanded_waiting_bytes(&self) -> usize {
        self.waiting_bytes() + self.saved_waiting
    }

    fn pop_waiting(&mut self) -> Option<WaitingRequest<O>> {
        self.waiting.pop_front().inspect(|request| self.saved_waiting -= request.saved_bytes)
    }

    /// Returns the total size of the waiting requests.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.open.len() - self.start
    }

    /// Returns the number of waiting requests.
    pub(crate) fn waiting_count(&self) -> usize {
        self.waiting.len()
    }

    /// Returns true if any request is waiting for a sequence number.
    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns the last sequence number that was applied.
    pub(crate) const fn applied_sequence(&self) -> u64 {
        self.applied_sequence
    }

    /// Returns true if any request still needs a reply.
    pub(crate) fn has_outstanding_replies(&self) -> bool {
        let is_outstanding = |batch: &NumberedBatch<O>| batch.owners.iter().any(Option::is_some);
        self.has_waiting() || self.numbered.iter().any(is_outstanding)
    }

    /// Returns the owners of the requests that still need a reply.
    pub(super) fn owners(&self) -> impl Iterator<Item = &O> {
        let numbered = self.numbered.iter().flat_map(|batch| batch.owners.iter().flatten());
        numbered.chain(self.waiting.iter().map(|request| &request.owner))
    }

    /// Returns true if the proposal with this sequence number has been applied.
    pub(super) const fn is_applied(&self, sequence: u64) -> bool {
        sequence <= self.applied_sequence
    }

    /// Returns true if no request is waiting or in flight. A request that has timed out counts as
    /// in flight until it is applied.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.numbered.is_empty()
    }

    /// Returns the last assigned sequence number, or 0 if there is none.
    pub(super) fn last_sequence(&self) -> u64 {
        self.next_sequence - 1
    }

    /// Returns the number of proposals that are numbered but not yet applied.
    pub(crate) fn proposals_inflight(&self) -> usize {
        self.inflight
    }

    /// Returns the total size of the in-flight proposals, without compression.
    pub(super) fn expanded_bytes_inflight(&self) -> usize {
        self.numbered.iter().map(|batch| batch.expanded_bytes).sum()
    }

    /// Returns the deadline of the oldest waiting request.
    pub(super) fn first_deadline(&self) -> Option<Duration> {
        self.waiting.front().map(|request| request.deadline)
    }

    /// Returns the memory of the oldest waiting request if it is larger than a proposal, and zeros otherwise.
    /// `estimate` gets the bytes of each such request once.
    pub(super) fn memory_of_first(
        &mut self,
        estimate: impl FnOnce(&[u8]) -> Option<RequestMemory>,
    ) -> RequestMemory {
        let large = self.waiting.front().filter(|it| it.expanded_bytes() > PROPOSAL_BYTES_MAX);
        large.map_or_else(RequestMemory::default, |request| {
            let bytes = &self.open[self.start..][..request.bytes];
            *self.first_memory.get_or_insert_with(|| estimate(bytes).unwrap_or_default())
        })
    }

    /// Returns whether the oldest waiting request must wait for disk space, because it has several
    /// parts and takes the bytes in flight above `unreserved_max`. `reserve` gets a ticket and that total,
    /// once for each such request.
    pub(super) fn first_awaits_disk_space(
        &mut self,
        unreserved_max: u64,
        reserve: impl FnOnce(u64, u64),
    ) -> bool {
        let bytes = self.waiting.front().map_or(0, |request| request.bytes);
        let total = (self.bytes_inflight + bytes) as u64;
        if bytes <= PROPOSAL_BYTES_MAX || total <= unreserved_max {
            return false;
        }
        if self.reservation == Reservation::None {
            self.reservation = Reservation::Requested;
            self.reservation_ticket += 1;
            reserve(self.reservation_ticket, total);
        }
        self.reservation == Reservation::Requested
    }

    /// Records the result of a reservation. Removes a request that does not fit, and returns its owner.
    pub(super) fn finish_reservation(&mut self, ticket: u64, fits: bool) -> Option<O> {
        if self.reservation != Reservation::Requested || ticket != self.reservation_ticket {
            return None; // the request is no longer waiting
        }
        if fits {
            self.reservation = Reservation::Granted;
            return None;
        }
        let refused = self.pop_waiting()?;
        self.discard_front(refused.bytes);
        Some(refused.owner)
    }

    /// Returns the total of [`Self::memory_of_first`] for the requests in flight.
    pub(super) fn memory_inflight(&self) -> RequestMemory {
        self.numbered.iter().fold(RequestMemory::default(), |sum, batch| RequestMemory {
            stored_bytes: sum.stored_bytes + batch.memory.stored_bytes,
            room_bytes: sum.room_bytes + batch.memory.room_bytes,
        })
    }

    /// Returns whether a request with several parts is in flight.
    pub(super) fn has_parts_inflight(&self) -> bool {
        self.inflight > self.numbered.len()
    }

    /// Returns the size of the clients' small requests that are in flight, or that wait ahead of all
    /// larger ones. It is that without compression, because a script may store an argument as it was sent.
    pub(super) fn small_bytes(&self) -> usize {
        let is_small = |bytes: &usize| *bytes <= PROPOSAL_BYTES_MAX;
        let waiting = Some(self.expanded_waiting_bytes()).filter(is_small).unwrap_or_else(|| {
            self.waiting.iter().map(WaitingRequest::expanded_bytes).take_while(is_small).sum()
        });
        let inflight = self.numbered.iter().filter(|batch| !batch.owners.is_empty());
        waiting + inflight.map(|batch| batch.expanded_bytes).filter(is_small).sum::<usize>()
    }

    /// Returns the memory used by all unapplied requests. Waiting requests count twice, because
    /// numbering copies them.
    pub(crate) fn memory_bytes(&self) -> usize {
        let first = self.next_sequence - self.inflight as u64;
        let applied_parts =
            (self.applied_sequence.min(self.last_sequence()) + 1).saturating_sub(first) as usize;
        let freed = (applied_parts - applied_parts % PARTS_PER_ALLOCATION) * PROPOSAL_BYTES_MAX;
        let owners = (self.waiting.len() + self.requests_inflight) * size_of::<WaitingRequest<O>>();
        2 * self.waiting_bytes() + self.bytes_inflight.saturating_sub(freed) + owners
    }

    /// Forms a batch from the oldest waiting requests, numbers it and passes its proposals to
    /// `emit`. Does nothing if no request is waiting.
    ///
    /// A batch fits in one proposal, unless a single request is larger and must be split. `finish`
    /// may modify each request just before it is numbered. It returns the time after which the
    /// request can no longer be logged.
    pub(super) fn assign_sequence(
        &mut self,
        origin: Origin,
        finish: impl Fn(&mut [u8]) -> Duration,
        mut emit: impl FnMut(u64, Bytes),
    ) {
        let Some(first) = self.waiting.front() else { return };
        let (mut bytes, mut saved, mut count) = (first.bytes, first.saved_bytes, 1);
        for request in self.waiting.iter().skip(1) {
            if bytes + saved + request.expanded_bytes() > PROPOSAL_BYTES_MAX {
                break;
            }
            (bytes, saved) = (bytes + request.bytes, saved + request.saved_bytes);
            count += 1;
        }
        self.saved_waiting -= saved;
        let (mut open, mut at) = (std::mem::take(&mut self.open), self.start);
        let mut deadline = Duration::ZERO;
        let owners = self.waiting.drain(..count).map(|request| {
            deadline = deadline.max(finish(&mut open[at..at + request.bytes]));
            at += request.bytes;
            Some(request.owner)
        });
        let owners = owners.collect();
        self.emit_batch(origin, &open[self.start..self.start + bytes], owners, deadline, &mut emit);
        if let Some(batch) = self.numbered.back_mut() {
            batch.memory = self.first_memory.unwrap_or_default();
            batch.expanded_bytes += saved;
        }
        self.open = open;
        self.discard_front(bytes);
    }

    /// Discards the first `bytes` of the open buffer. The remainder is moved only once it is no
    /// larger than the discarded part, because moving a large backlog for each proposal would take
    /// quadratic time.
    fn discard_front(&mut self, bytes: usize) {
        self.start += bytes;
        if bytes > 0 {
            (self.first_memory, self.reservation) = (None, Reservation::None);
        }
        assert_eq!(
            self.waiting.is_empty(),
            self.start == self.open.len(),
            "the open buffer holds exactly the waiting requests"
        );
        if self.start >= self.waiting_bytes() {
            self.open.drain(..std::mem::take(&mut self.start));
            self.open.shrink_to(OPEN_CAPACITY_RETAINED.max(2 * self.open.len()));
        }
    }

    /// Numbers an internal request ahead of all waiting requests, and returns its last sequence
    /// number. Internal requests need no reply.
    pub(super) fn assign_sequence_internal(
        &mut self,
        origin: Origin,
        encode: impl FnOnce(&mut Vec<u8>),
        mut emit: impl FnMut(u64, Bytes),
    ) -> u64 {
        let mut request = Vec::new();
        encode(&mut request);
        self.emit_batch(origin, &request, Vec::new(), Duration::ZERO, &mut emit);
        self.last_sequence()
    }

    /// Splits a batch into proposals, assigns each a sequence number and passes it to `emit`.
    fn emit_batch(
        &mut self,
        origin: Origin,
        batch: &[u8],
        owners: Vec<Option<O>>,
        deadline: Duration,
        emit: &mut dyn FnMut(u64, Bytes),
    ) {
        let bytes = batch.len();
        let part_count = bytes.div_ceil(PROPOSAL_BYTES_MAX).max(1);
        let Origin { node, incarnation } = origin;
        let (first, last_sequence) = (self.next_sequence, self.last_sequence() + part_count as u64);
        assert!(
            self.numbered.back().is_none_or(|batch| batch.last_sequence + 1 == first),
            "sequence numbers have no gaps and are not reused"
        );
        if part_count == 1 {
            emit(
                first,
                entry::encode_proposal(node, incarnation, first, BatchPart::Whole, batch).into(),
            );
        } else {
            coverage::reached(Mark::BatchSplit);
            let mut sequences = first..=last_sequence;
            for group in batch.chunks(PARTS_PER_ALLOCATION * PROPOSAL_BYTES_MAX) {
                let (mut ops, mut lengths) =
                    (Vec::with_capacity(group.len() + PROPOSAL_BYTES_MAX), Vec::new());
                for (chunk, sequence) in group.chunks(PROPOSAL_BYTES_MAX).zip(&mut sequences) {
                    let part =
                        if sequence == last_sequence { BatchPart::Last } else { BatchPart::More };
                    let op = entry::encode_proposal(node, incarnation, sequence, part, chunk);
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
        self.inflight += part_count;
        self.bytes_inflight += bytes;
        let numbered_batch = NumberedBatch {
            last_sequence,
            proposals: part_count,
            memory: RequestMemory::default(),
            bytes,
            expanded_bytes: bytes,
            owners,
            deadline,
        };
        self.numbered.push_back(numbered_batch);
    }

    /// Takes the owner of request `position` in the batch that ends with `sequence`, if that
    /// request still needs a reply.
    pub(super) fn take_owner(&mut self, sequence: u64, position: u32) -> Option<O> {
        let at = self.numbered.binary_search_by_key(&sequence, |b| b.last_sequence).ok()?;
        let batch = self.numbered.get_mut(at)?;
        batch.owners.get_mut(position as usize)?.take()
    }

    /// Removes the batches that were applied up to `sequence`. Owners that got no reply, because a
    /// snapshot skipped their entries, are passed to `unanswered`.
    pub(super) fn mark_applied(&mut self, sequence: u64, mut unanswered: impl FnMut(O)) {
        self.applied_sequence = sequence;
        while self.numbered.front().is_some_and(|batch| batch.last_sequence <= sequence) {
            let batch = self.numbered.pop_front().expect("the batch queue is not empty");
            self.release(&batch);
            batch.owners.into_iter().flatten().for_each(&mut unanswered);
        }
    }

    /// Caps the deadlines of waiting requests at `deadline`. Called after the timeout has been
    /// shortened, to keep them in ascending order. A numbered request has its deadline in its bytes.
    pub(super) fn cap_deadlines(&mut self, deadline: Duration) {
        self.waiting.iter_mut().for_each(|it| it.deadline = deadline.min(it.deadline));
    }

    /// Removes waiting requests whose deadline has passed. These requests are guaranteed never to
    /// be applied.
    pub(super) fn expire_waiting(&mut self, now: Duration, mut rejected: impl FnMut(O)) {
        let mut bytes = 0;
        while self.waiting.front().is_some_and(|request| request.deadline <= now) {
            let request = self.pop_waiting().expect("the request queue is not empty");
            bytes += request.bytes;
            rejected(request.owner);
        }
        self.discard_front(bytes);
    }

    /// Calls `unknown` with the owner of each numbered request that cannot take effect after a write
    /// that is sent from now on: its deadline has passed, or its sequence number is at most
    /// `committed`. The batches stay in flight.
    pub(super) fn expire_numbered(
        &mut self,
        now: Duration,
        committed: u64,
        mut unknown: impl FnMut(O),
    ) {
        for batch in &mut self.numbered {
            if batch.deadline <= now || batch.last_sequence <= committed {
                batch.owners.iter_mut().filter_map(Option::take).for_each(&mut unknown);
            }
        }
        if is_injected(Canary::SequenceReused) {
            self.reuse_timed_out_numbers();
        }
    }

    /// Injected bug: reuses the sequence numbers of timed-out batches for other requests.
    fn reuse_timed_out_numbers(&mut self) {
        while self.numbered.back().is_some_and(|batch| batch.owners.iter().all(Option::is_none)) {
            let last = self.numbered.pop_back().expect("the batch queue is not empty");
            self.next_sequence = last.last_sequence + 1 - last.proposals as u64;
            self.release(&last);
        }
    }

    /// Subtracts a batch from the in-flight counters after it was removed from `numbered`.
    fn release(&mut self, batch: &NumberedBatch<O>) {
        self.inflight -= batch.proposals;
        self.bytes_inflight -= batch.bytes;
        self.requests_inflight -= batch.owners.len();
        assert!(
            !self.numbered.is_empty()
                || (self.inflight, self.bytes_inflight, self.requests_inflight) == (0, 0, 0),
            "only numbered batches are counted as in flight"
        );
    }

    /// Removes all requests when the node stops. Calls `rejected` with the owners of waiting
    /// requests, and `unknown` with the owners of numbered requests.
    pub(super) fn abandon(&mut self, mut rejected: impl FnMut(O), unknown: impl FnMut(O)) {
        self.waiting.drain(..).for_each(|request| rejected(request.owner));
        self.saved_waiting = 0;
        self.discard_front(self.waiting_bytes());
        self.mark_applied(u64::MAX, unknown);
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

    /// Numbers one batch, and returns the sequence number and size of each proposal.
    fn assign_sequence(batches: &mut Proposals<u32>) -> Vec<(u64, usize)> {
        let mut proposals = Vec::new();
        batches.assign_sequence(
            ORIGIN,
            |_| at(5),
            |sequence, op| proposals.push((sequence, op.len())),
        );
        proposals
    }

    #[test]
    fn numbered_request_expires_once_it_is_committed_or_can_no_longer_be_logged() {
        let mut batches = Proposals::new();
        for owner in [10, 11] {
            push(&mut batches, 1, owner, 8);
            assign_sequence(&mut batches);
        }
        batches.cap_deadlines(at(1));
        for (now, committed, expected) in [(4, 0, vec![]), (4, 1, vec![10]), (5, 1, vec![11])] {
            let mut unknown = Vec::new();
            batches.expire_numbered(at(now), committed, |owner| unknown.push(owner));
            assert_eq!(unknown, expected);
        }
        assert_eq!(batches.proposals_inflight(), 2, "proposals are in flight until applied");
        batches.mark_applied(2, |owner| panic!("{owner} has already expired"));
        assert!(batches.is_empty());
    }

    #[test]
    fn large_request_waits_for_its_own_reservation() {
        let (mut batches, mut tickets) = (Proposals::new(), Vec::new());
        (1..=3).for_each(|owner| push(&mut batches, owner.into(), owner, 2 * PROPOSAL_BYTES_MAX));
        let mut waits = |batches: &mut Proposals<u32>| {
            batches.first_awaits_disk_space(0, |ticket, _| tickets.push(ticket))
        };
        assert!(waits(&mut batches) && waits(&mut batches));
        batches.expire_waiting(at(1), drop);
        assert!(waits(&mut batches));
        assert_eq!(batches.finish_reservation(1, true), None);
        assert_eq!(batches.finish_reservation(2, false), Some(2));
        assert!(waits(&mut batches));
        assert_eq!(batches.finish_reservation(3, true), None);
        assert!(!waits(&mut batches));
        assert_eq!(tickets, [1, 2, 3]);
    }

    /// Otherwise a newer request would wait for an older request's deadline.
    #[test]
    fn shorter_timeout_applies_to_pending_requests() {
        let mut batches = Proposals::new();
        push(&mut batches, 10, 1, 8);
        assign_sequence(&mut batches);
        push(&mut batches, 10, 2, 8);
        batches.cap_deadlines(at(2));
        push(&mut batches, 3, 3, 8);
        let mut rejected = Vec::new();
        batches.expire_waiting(at(2), |owner| rejected.push(owner));
        assert_eq!(rejected, [2]);
        batches.expire_waiting(at(3), |owner| rejected.push(owner));
        assert_eq!(rejected, [2, 3]);
    }

    /// Small requests share a proposal, and a large request is split into separately numbered
    /// parts.
    #[test]
    fn proposal_size_is_bounded() {
        let mut batches = Proposals::new();
        push(&mut batches, 1, 1, PROPOSAL_BYTES_MAX - 10);
        push(&mut batches, 1, 2, 10);
        push(&mut batches, 1, 3, 1);
        push(&mut batches, 1, 4, 2 * PROPOSAL_BYTES_MAX + 5);
        assert_eq!(assign_sequence(&mut batches).iter().map(|p| p.0).collect::<Vec<_>>(), [1]);
        assert_eq!(assign_sequence(&mut batches).iter().map(|p| p.0).collect::<Vec<_>>(), [2]);
        assert_eq!(
            assign_sequence(&mut batches).iter().map(|p| p.0).collect::<Vec<_>>(),
            [3, 4, 5]
        );
        assert!(assign_sequence(&mut batches).is_empty());
        assert_eq!(batches.proposals_inflight(), 5);
        assert_eq!(batches.take_owner(2, 0), Some(3));
        assert_eq!(batches.take_owner(4, 0), None, "only the last part of a batch has replies");
        assert_eq!(batches.take_owner(5, 0), Some(4));
    }

    /// The backlog is emitted intact, each byte is moved at most once on average, and the buffer
    /// shrinks afterwards.
    #[test]
    fn backlog_is_not_copied_for_each_proposal() {
        const BYTES: usize = PROPOSAL_BYTES_MAX / 2 + 1;
        let (mut batches, mut moved) = (Proposals::new(), 0);
        for owner in 0..100_u8 {
            batches.push(at(1), owner, |open| open.resize(open.len() + BYTES, owner));
        }
        let last = |batches: &Proposals<u8>| batches.open.last().map(std::ptr::from_ref);
        for owner in 0..100 {
            let before = last(&batches);
            batches.assign_sequence(
                ORIGIN,
                |_| at(5),
                |_, op| assert!(op.ends_with(&vec![owner; BYTES])),
            );
            assert_eq!(batches.waiting_bytes(), usize::from(99 - owner) * BYTES);
            moved += if last(&batches) == before { 0 } else { batches.waiting_bytes() };
        }
        assert!(moved <= 100 * BYTES, "{moved}");
        assert!(batches.open.capacity() <= OPEN_CAPACITY_RETAINED);
    }

    /// The memory of a large request is released as its parts are applied.
    #[test]
    fn applied_parts_are_not_charged() {
        const GROUP_BYTES: usize = PARTS_PER_ALLOCATION * PROPOSAL_BYTES_MAX;
        let mut batches = Proposals::new();
        let groups = |batches: &Proposals<u32>| batches.memory_bytes() / GROUP_BYTES;
        push(&mut batches, 1, 1, 2 * GROUP_BYTES);
        assert_eq!(groups(&batches), 4);
        let sequences = assign_sequence(&mut batches).into_iter().map(|(sequence, _)| sequence);
        assert!(sequences.eq(1..=32));
        for (applied_sequence, left) in [(15, 2), (16, 1), (31, 1)] {
            batches.mark_applied(applied_sequence, drop);
            assert_eq!(groups(&batches), left);
        }
        batches.mark_applied(32, drop);
        assert_eq!(batches.memory_bytes(), 0);
    }

    /// A snapshot install can skip the replies of applied batches.
    #[test]
    fn request_applied_without_reply_is_reported() {
        let mut batches = Proposals::new();
        push(&mut batches, 1, 1, 8);
        assign_sequence(&mut batches);
        push(&mut batches, 1, 2, 8);
        assign_sequence(&mut batches);
        let mut lost = Vec::new();
        batches.mark_applied(1, |owner| lost.push(owner));
        assert_eq!(lost, [1]);
        batches.abandon(
            |owner| panic!("request {owner} had a sequence number and must not be rejected"),
            |owner| lost.push(owner),
        );
        assert_eq!(lost, [1, 2]);
    }
}
