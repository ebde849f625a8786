//! Decides when a read may run.
//!
//! A linearizable read waits until the state has reached a read index. A sole voter needs no index,
//! and a leader with a valid lease uses its commit index. Any other node gets an index from a
//! quorum in a read round (`rounds.rs`).
//!
//! A read may find a key that is past its expiry time but has not been expired by the log yet. The
//! read then waits for a tick, so that an expired key never reappears after a failover.

mod rounds;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::state::time::TimeShare;
use steadfast_replication::api::DriverRequest;
use steadfast_replication::types::Role;

use rounds::ReadRounds;

use super::Replica;
use super::unavailable::fail;
use crate::client::session::Consistency;
use crate::client::{Client, ReplyTo};
use crate::env::Env;
use crate::frontend::Frontend;
use crate::stats::Counter;

/// The least time between two ticks while a follower lags. Timeouts still need log time to advance.
const SLOW_TICK_MS: u64 = 250;

/// Reads that are waiting for a read index or a tick.
pub(super) struct PendingReads {
    rounds: ReadRounds<ReplyTo>,
    /// The applied index at the time of the last tick request.
    tick_requested_at: Option<u64>,
    seed: Cell<u64>,
    /// When a read was last offered a value for `TIME`, on the monotonic clock.
    time_offered_at: Cell<Duration>,
}

impl PendingReads {
    pub(super) const fn new() -> Self {
        Self {
            rounds: ReadRounds::new(),
            tick_requested_at: None,
            seed: Cell::new(0),
            time_offered_at: Cell::new(Duration::ZERO),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rounds.is_empty()
    }

    /// Requests a read round even if no read is waiting, and returns its number for
    /// [`Self::index_of`].
    pub(super) const fn request_round(&mut self) -> u64 {
        self.rounds.request()
    }

    /// Returns a read index that is valid for `round`, once that round has completed.
    pub(super) fn index_of(&self, round: u64) -> Option<u64> {
        self.rounds.index_of(round)
    }

    /// Lowers all deadlines to at most `deadline`.
    pub(super) fn cap_deadlines(&mut self, deadline: Duration) {
        self.rounds.cap_deadlines(deadline);
    }

    /// Ends the reads whose deadline is at or before `until`, with `error` or a closed connection.
    pub(super) fn reject_overdue(
        &mut self,
        front: &mut Frontend,
        until: Duration,
        error: Option<&ReplyError>,
    ) {
        self.rounds.overdue(until, |to| reject(front, &to, error));
    }
}

/// Fails a read, unless it has already run or was logged.
fn reject(front: &mut Frontend, to: &ReplyTo, error: Option<&ReplyError>) {
    if to.client.replies.borrow_mut().is_waiting_read(to.ticket) {
        coverage::reached(Mark::ReadAbandoned);
        front.stats.counters.add(Counter::Refused, 1);
        fail(front, to, error);
    }
}

impl Replica {
    /// Returns the read index for a new read, or `None` if it needs a read round.
    ///
    /// A sole voter never acknowledges a write before applying it, so it does not need to wait for
    /// any index. A leader with a valid lease uses its commit index rather than its applied index,
    /// because another node may already have acknowledged a committed write.
    #[inline]
    pub(crate) fn read_index(&self, env: &Env, consistency: Consistency) -> Option<u64> {
        let needs_no_index = consistency == Consistency::Stale
            && !is_injected(Canary::StaleReadUsesIndex)
            || self.status().sole_voter()
            || is_injected(Canary::ReadWithoutIndex);
        if needs_no_index {
            return Some(0);
        }
        let index = self.status().lease_index(env.clock())?;
        Some(if is_injected(Canary::LeaseReadsApplied) { 0 } else { index })
    }

    /// Returns whether a read with this result of [`Self::read_index`] can run now.
    #[inline]
    pub(crate) fn has_reached(&self, index: Option<u64>) -> bool {
        index.zip(self.readable_index()).is_some_and(|(index, applied)| index <= applied)
    }

    /// Returns the log time at which a read runs. A stale read uses the time of the last applied
    /// entry.
    #[inline]
    pub(crate) fn read_time(&self, consistency: Consistency, now: Duration) -> UnixMillis {
        match consistency {
            Consistency::Linearizable => self.log_time_at(now),
            Consistency::Stale => self.machine.last_stamp().time,
        }
    }

    /// Chooses the microseconds that `TIME` returns to the next read.
    pub(crate) fn offer_read_time(&self, env: &Env) {
        /// Enough for a period, and an end for a clock that stands still.
        const CLOCK_READS_MAX: usize = 1000;
        let (lower, higher) = self.status().members_around(self.node_id());
        let share = TimeShare { rank: lower as u64, members: (lower + 1 + higher) as u64 };
        let mut now = env.now();
        if self.machine.has_used_read_time() {
            // A pipeline that used up the values faster would push them ahead of the clock.
            let due = self.reads.time_offered_at.get() + Duration::from_micros(share.period_us());
            let mut readings = std::iter::repeat_with(|| env.now()).take(CLOCK_READS_MAX);
            now = readings.find(|now| *now >= due).unwrap_or(now);
        }
        self.reads.time_offered_at.set(now);
        self.machine.offer_read_time(self.status().log_time_us_at(now), share);
    }

    /// Returns a new seed for a read that makes a random choice.
    #[inline]
    pub(crate) fn read_seed(&self) -> u64 {
        self.reads.seed.set(self.reads.seed.get().wrapping_add(0x9E37_79B9_7F4A_7C15));
        self.reads.seed.get() ^ self.node_id().rotate_right(16) // no two members draw the same
    }

    /// Makes a read wait until the state has reached `index`. Without an index, the read joins the
    /// next round.
    pub(crate) fn await_read_index(&mut self, env: &Env, index: Option<u64>, to: ReplyTo) {
        if let Some(index) = index {
            self.reads.rounds.await_index(index, env.deadline(), to);
        } else {
            if self.status().role() == Role::Leader {
                coverage::reached(Mark::LeaseExpired);
            }
            self.reads.rounds.join(env.deadline(), to);
            env.wake();
        }
    }

    /// Requests the read index for the next round, if any read has joined it.
    pub(crate) fn begin_read_round(&mut self) {
        if let Some(round) = self.reads.rounds.begin() {
            self.raft.send(DriverRequest::Read { round });
        }
    }

    /// Gives the reads of a round their read index.
    pub(crate) fn finish_read_round(&mut self, round: u64, index: u64) {
        let index = if is_injected(Canary::ReadBeforeApplied) { 0 } else { index };
        self.reads.rounds.finish(round, index, |to| {
            to.client.replies.borrow_mut().confirm_read(to.ticket, index);
        });
    }

    /// Takes the next group of reads whose read index the state has reached.
    pub(crate) fn take_ready_reads(&mut self) -> Option<impl Iterator<Item = ReplyTo> + use<>> {
        let applied = self.readable_index()?;
        let reads = self.reads.rounds.take_ready(applied)?;
        if self.proposals.is_empty() {
            // A cluster that only serves reads applies no entries.
            self.progress.record_progress();
        }
        Some(reads)
    }

    /// Makes the read at the head of a client's reply queue wait until log time has reached
    /// `stamp`. `clock` is the time at which the read ran.
    pub(crate) fn await_tick(
        &mut self,
        env: &Env,
        client: &Rc<Client>,
        stamp: UnixMillis,
        clock: UnixMillis,
    ) {
        coverage::reached(Mark::ReadAwaitedTick);
        let new_wait = client.replies.borrow_mut().await_stamp(stamp, clock, env.deadline());
        if let Some((ticket, deadline)) = new_wait {
            self.reads.rounds.await_stamp(stamp, deadline, ReplyTo::new(client, ticket));
        }
        self.request_tick(env);
    }

    /// Takes the reads whose wait for a tick is over.
    pub(crate) fn take_ticked_reads(&mut self) -> impl Iterator<Item = ReplyTo> + use<> {
        self.reads.rounds.take_ticked(self.machine.last_stamp().time, self.machine.next_deadline())
    }

    /// Fails the reads that are still waiting for a tick at their deadline.
    pub(super) fn time_out_tick_waits(&mut self, front: &mut Frontend, now: Duration) {
        self.reads.rounds.overdue_ticks(now, |to| reject(front, &to, None));
    }

    /// On the leader, requests an entry that advances log time. Sends at most one request per
    /// applied index.
    pub(super) fn request_tick(&mut self, env: &Env) {
        let at = Some(self.machine.applied_index());
        if self.status().role() == Role::Leader
            && self.reads.tick_requested_at != at
            && !self.would_tick_delay_requests(env)
        {
            self.reads.tick_requested_at = at;
            self.raft(env).add_tick();
        }
    }

    /// Returns whether the last entry has left work for the next one, such as expired keys or a
    /// backfill.
    fn has_due_work(&self) -> bool {
        self.machine.next_deadline().is_some_and(|due| due <= self.machine.last_stamp().time)
    }

    /// While work is due, applying a tick takes milliseconds. If ticks came faster than a node applies
    /// them, the requests of its clients would wait for all that work.
    fn would_tick_delay_requests(&self, env: &Env) -> bool {
        self.has_due_work()
            && (self.machine.applied_index() < self.status().commit_index()
                || self.log_time(env).0 < self.machine.last_stamp().time.0 + SLOW_TICK_MS
                    && !self.status().progress().lagging_peers.is_empty())
    }

    /// Requests a tick if the last entry has left work, or if `checks_clock` and a key is due to expire. In
    /// that case it always sends a new request, because an earlier one may have been lost in a leader change.
    pub(crate) fn advance_log_time(&mut self, env: &Env, checks_clock: bool) {
        if checks_clock && self.machine.next_deadline().is_some_and(|it| it <= self.log_time(env)) {
            self.reads.tick_requested_at = None;
        } else if !self.has_due_work() {
            return;
        }
        self.request_tick(env);
    }

    /// Reports this follower's reads to the leader, which needs them to choose the keys to evict.
    /// Reporting starts when memory use reaches 3/4 of the limit.
    pub(crate) fn report_reads(&mut self, front: &Frontend) {
        let is_leader = self.status().role() == Role::Leader;
        // On a full disk, the remaining space is reserved for deletes.
        let may_report = front.lifecycle.has_started()
            && !is_leader
            && !front.lifecycle.is_closing()
            && !self.status().lacks_disk_space();
        let is_nearly_full = |limit: u64| self.machine.used_bytes() >= limit - limit / 4;
        let should_report = may_report
            && self.machine.evicts()
            && self.machine.memory_limit().is_some_and(is_nearly_full);
        self.machine.set_read_reporting(should_report);
        if should_report {
            for report in self.machine.take_read_reports() {
                self.propose_control(&front.env, &report);
            }
        }
    }
}
