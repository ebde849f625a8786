//! Queues of reads that are waiting for a read index, for the state to reach that index, or for a
//! tick.
//!
//! One round trip to the quorum serves all reads of a turn of the event loop. Reads that arrive
//! while a round is in flight wait for the next one, because a round is valid only for reads that
//! were invoked before it began.
//!
//! A read stays in these queues only while it is waiting for the cluster, and can time out only
//! during that wait. Afterwards it can still be delayed by its own connection, either by unsent
//! output or by an earlier request that has its own deadline.

use std::collections::VecDeque;
use std::time::Duration;

use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::stamp::UnixMillis;

/// Reads with their deadlines, in ascending order of deadline (see `cap_deadlines`).
type ReadBatch<R> = Vec<(Duration, R)>;

/// The waiting reads. `R` identifies a read.
#[derive(Debug)]
pub(super) struct ReadRounds<R> {
    round: u64,
    /// Whether to start the next round even if no read has joined it.
    is_requested: bool,
    /// The last completed round and its read index.
    last_completed: (u64, u64),
    next_batch: ReadBatch<R>,
    inflight: Option<ReadBatch<R>>,
    /// Reads that are waiting for the state to reach their read index, sorted by index.
    confirmed: VecDeque<(u64, ReadBatch<R>)>,
    /// `(stamp, deadline, read)` for each read that is waiting for log time to reach `stamp`. These
    /// reads found a key that is past its expiry time but has not been expired by the log yet.
    ticks: Vec<(UnixMillis, Duration, R)>,
}

impl<R> ReadRounds<R> {
    pub(super) const fn new() -> Self {
        Self {
            round: 0,
            is_requested: false,
            last_completed: (0, 0),
            next_batch: Vec::new(),
            inflight: None,
            confirmed: VecDeque::new(),
            ticks: Vec::new(),
        }
    }

    /// Returns true if no read is waiting.
    pub(super) fn is_empty(&self) -> bool {
        let needs_index = self.inflight.as_ref().is_some_and(|reads| !reads.is_empty())
            || !self.next_batch.is_empty();
        !needs_index && self.confirmed.is_empty() && self.ticks.is_empty()
    }

    /// Adds a read to the next round. A read must never join a round that has already begun.
    pub(super) fn join(&mut self, deadline: Duration, read: R) {
        match &mut self.inflight {
            Some(inflight) if is_injected(Canary::ReadJoinsRound) => {
                inflight.push((deadline, read));
            }
            _ => self.next_batch.push((deadline, read)),
        }
    }

    /// Requests a round even if no read is waiting, and returns its number for [`Self::index_of`].
    pub(super) const fn request(&mut self) -> u64 {
        self.is_requested = true;
        self.round + 1
    }

    /// Returns a read index that is valid for `round`, once that round or a later one has
    /// completed.
    pub(super) fn index_of(&self, round: u64) -> Option<u64> {
        (self.last_completed.0 >= round).then_some(self.last_completed.1)
    }

    /// Starts a round if one is needed and none is in flight. Returns its number, which is never
    /// reused.
    pub(super) fn begin(&mut self) -> Option<u64> {
        if self.next_batch.is_empty() && !self.is_requested || self.inflight.is_some() {
            return None;
        }
        self.is_requested = false;
        self.round += 1;
        self.inflight = Some(std::mem::take(&mut self.next_batch));
        Some(self.round)
    }

    /// Completes `round` with `index`. Passes each of its reads to `confirm`, and keeps the reads
    /// until the state reaches `index`. Does nothing if `round` is not in flight.
    pub(super) fn finish(&mut self, round: u64, index: u64, confirm: impl FnMut(&R)) {
        if round != self.round {
            return;
        }
        let Some(reads) = self.inflight.take() else { return };
        assert!(self.last_completed.0 < round, "each read round is answered once, in order");
        self.last_completed = (round, index);
        reads.iter().map(|(_, read)| read).for_each(confirm);
        let at = self.confirmed.partition_point(|(other, _)| *other <= index);
        self.confirmed.insert(at, (index, reads));
        debug_assert!(
            self.confirmed.iter().is_sorted_by_key(|(index, _)| index),
            "reads wait in the order of their indexes"
        );
    }

    /// Adds a read whose index is already known.
    pub(super) fn await_index(&mut self, index: u64, deadline: Duration, read: R) {
        let at = self.confirmed.partition_point(|(other, _)| *other <= index);
        match at.checked_sub(1).and_then(|last| self.confirmed.get_mut(last)) {
            Some((other, reads)) if *other == index => reads.push((deadline, read)),
            _ => self.confirmed.insert(at, (index, vec![(deadline, read)])),
        }
    }

    /// Takes the next batch of reads whose index is at most `applied`.
    pub(super) fn take_ready(&mut self, applied: u64) -> Option<impl Iterator<Item = R> + use<R>> {
        self.confirmed.front().filter(|(needed, _)| *needed <= applied)?;
        let (_, reads) = self.confirmed.pop_front()?;
        Some(reads.into_iter().map(|(_, read)| read))
    }

    /// Adds a read that waits for log time to reach `stamp`.
    pub(super) fn await_stamp(&mut self, stamp: UnixMillis, deadline: Duration, read: R) {
        self.ticks.push((stamp, deadline, read));
    }

    /// Takes the reads that no longer need to wait for a tick. `stamp` is the current log time, and
    /// `due` is the next expiry time.
    ///
    /// The key that a read found may have been deleted since, or had its TTL extended. No tick
    /// would come for that key, so the read is released as well.
    pub(super) fn take_ticked(
        &mut self,
        stamp: UnixMillis,
        due: Option<UnixMillis>,
    ) -> impl Iterator<Item = R> + use<R> {
        let is_reached = |needed| needed <= stamp || due.is_none_or(|due| needed < due);
        let ready = self.ticks.extract_if(.., |(needed, _, _)| is_reached(*needed));
        ready.map(|(_, _, read)| read).collect::<Vec<_>>().into_iter()
    }

    /// Removes the reads whose deadline has passed. Some of them may already have been logged
    /// together with a write.
    pub(super) fn overdue(&mut self, now: Duration, mut on_timeout: impl FnMut(R)) {
        let confirmed = self.confirmed.iter_mut().map(|(_, reads)| reads);
        let batches = confirmed.chain(self.inflight.as_mut()).chain([&mut self.next_batch]);
        for reads in batches {
            let due = reads.partition_point(|(deadline, _)| *deadline <= now);
            reads.drain(..due).for_each(|(_, read)| on_timeout(read));
        }
        self.confirmed.retain(|(_, reads)| !reads.is_empty());
        self.overdue_ticks(now, on_timeout);
    }

    /// Removes the reads that are still waiting for a tick at their deadline.
    pub(super) fn overdue_ticks(&mut self, now: Duration, mut on_timeout: impl FnMut(R)) {
        let due = self.ticks.extract_if(.., |(_, deadline, _)| *deadline <= now);
        due.for_each(|(_, _, read)| on_timeout(read));
    }

    /// Caps all deadlines at `deadline`. Called after the timeout has been shortened.
    pub(super) fn cap_deadlines(&mut self, deadline: Duration) {
        let confirmed = self.confirmed.iter_mut().map(|(_, reads)| reads);
        let batches = confirmed.chain(self.inflight.as_mut()).chain([&mut self.next_batch]);
        batches.flatten().for_each(|(current, _)| *current = deadline.min(*current));
        self.ticks.iter_mut().for_each(|(_, current, _)| *current = deadline.min(*current));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    type TestRounds = ReadRounds<&'static str>;

    fn finish(rounds: &mut TestRounds, round: u64, index: u64) -> Vec<&'static str> {
        let mut reads = Vec::new();
        rounds.finish(round, index, |read| reads.push(*read));
        reads
    }

    fn overdue(rounds: &mut TestRounds, seconds: u64) -> Vec<&'static str> {
        let mut reads = Vec::new();
        rounds.overdue(at(seconds), |read| reads.push(read));
        reads
    }

    fn reached(rounds: &mut TestRounds, applied: u64) -> Vec<&'static str> {
        rounds.take_ready(applied).map_or_else(Vec::new, Iterator::collect)
    }

    #[test]
    fn round_covers_only_reads_that_arrived_before_it() {
        let mut rounds = ReadRounds::new();
        rounds.join(at(1), "early");
        assert_eq!(rounds.begin(), Some(1));
        rounds.join(at(2), "late");
        assert_eq!(rounds.begin(), None, "one round at a time");
        assert_eq!(finish(&mut rounds, 7, 1), [""; 0], "a response for another round is ignored");
        assert_eq!(finish(&mut rounds, 1, 5), ["early"]);
        assert_eq!(rounds.begin(), Some(2));
        assert_eq!(finish(&mut rounds, 2, 4), ["late"]);
        assert_eq!(reached(&mut rounds, 3), [""; 0]);
        assert_eq!(reached(&mut rounds, 4), ["late"]);
        assert_eq!(reached(&mut rounds, 4), [""; 0]);
        assert_eq!(reached(&mut rounds, 5), ["early"]);
    }

    /// A read can time out at every stage of its wait, but not once it is runnable.
    #[test]
    fn every_wait_has_a_deadline() {
        let mut rounds = ReadRounds::new();
        rounds.join(at(1), "ran");
        rounds.begin();
        finish(&mut rounds, 1, 1);
        assert_eq!(reached(&mut rounds, 1), ["ran"]);
        rounds.join(at(1), "behind");
        rounds.begin();
        finish(&mut rounds, 2, 9);
        rounds.join(at(2), "in flight");
        rounds.join(at(4), "also in flight");
        rounds.begin();
        rounds.join(at(3), "next round");
        rounds.await_stamp(UnixMillis(7), at(2), "awaiting tick");
        assert_eq!(overdue(&mut rounds, 0), [""; 0]);
        assert_eq!(overdue(&mut rounds, 1), ["behind"]);
        assert_eq!(overdue(&mut rounds, 2), ["in flight", "awaiting tick"]);
        assert_eq!(overdue(&mut rounds, 3), ["next round"]);
        assert_eq!(finish(&mut rounds, 3, 9), ["also in flight"]);
        assert_eq!(overdue(&mut rounds, 9), ["also in flight"]);
        assert_eq!(overdue(&mut rounds, 9), [""; 0]);
    }

    #[test]
    fn tick_releases_waiting_reads() {
        let mut rounds = ReadRounds::new();
        for (stamp, read) in [(7, "seven"), (9, "nine"), (12, "twelve"), (15, "fifteen")] {
            rounds.await_stamp(UnixMillis(stamp), at(1), read);
        }
        let mut take_ticked = |stamp, due: Option<u64>| {
            rounds.take_ticked(UnixMillis(stamp), due.map(UnixMillis)).collect::<Vec<_>>()
        };
        assert_eq!(take_ticked(8, Some(9)), ["seven"]);
        assert_eq!(take_ticked(8, Some(12)), ["nine"], "the expiry that it waited for was removed");
        assert_eq!(take_ticked(8, Some(12)), [""; 0]);
        assert_eq!(take_ticked(8, None), ["twelve", "fifteen"], "no key is due to expire");
    }

    /// Deadlines must stay in ascending order.
    #[test]
    fn shorter_timeout_applies_to_waiting_reads() {
        let mut rounds = ReadRounds::new();
        rounds.join(at(10), "in flight");
        rounds.begin();
        rounds.join(at(1), "sooner");
        rounds.join(at(10), "next round");
        rounds.await_stamp(UnixMillis(7), at(10), "awaiting tick");
        rounds.cap_deadlines(at(2));
        rounds.join(at(3), "new");
        assert_eq!(overdue(&mut rounds, 1), ["sooner"]);
        assert_eq!(overdue(&mut rounds, 2), ["in flight", "next round", "awaiting tick"]);
        assert_eq!(overdue(&mut rounds, 3), ["new"]);
    }

    #[test]
    fn known_indexes_need_no_round() {
        let mut rounds = ReadRounds::new();
        for (index, read) in [(7, "seven"), (5, "five"), (7, "seven too")] {
            rounds.await_index(index, at(index), read);
        }
        assert_eq!(rounds.begin(), None, "no round is needed");
        assert_eq!(reached(&mut rounds, 4), [""; 0]);
        assert_eq!(reached(&mut rounds, 6), ["five"]);
        assert_eq!(overdue(&mut rounds, 6), [""; 0]);
        assert_eq!(reached(&mut rounds, 7), ["seven", "seven too"]);
        rounds.await_index(9, at(1), "late");
        assert_eq!(overdue(&mut rounds, 1), ["late"]);
    }
}
