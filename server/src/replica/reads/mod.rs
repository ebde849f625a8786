//! When a read may run. A linearizable read needs the state to have reached a read index. A sole voter needs none, a leader under its lease
//! takes its commit index, and otherwise a read round asks the quorum (`rounds.rs`). A read that meets a key which is due by the clock, but
//! not yet by the log, waits for a tick, so that an expired key never comes back after a failover.

mod rounds;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_replication::api::Intake;
use steadfast_replication::types::Role;

use rounds::Rounds;

use super::Replica;
use crate::client::session::Consistency;
use crate::client::{Client, ReplyTo};
use crate::env::Env;
use crate::errors;
use crate::frontend::Frontend;
use crate::stats::Counter;

/// The reads that the cluster holds up.
pub(super) struct Reads {
    rounds: Rounds<ReplyTo>,
    /// The applied index at which a tick was last requested.
    tick_requested_at: Option<u64>,
    seed: Cell<u64>,
}

impl Reads {
    pub(super) const fn new() -> Self {
        Self { rounds: Rounds::new(), tick_requested_at: None, seed: Cell::new(0) }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rounds.is_empty()
    }

    /// Requests a read round without a read, and returns its number for [`Self::index_of`].
    pub(super) const fn request_round(&mut self) -> u64 {
        self.rounds.request()
    }

    /// A read index that is valid for `round`, once that round has been answered.
    pub(super) fn index_of(&self, round: u64) -> Option<u64> {
        self.rounds.index_of(round)
    }

    /// Lowers all deadlines to at most `deadline`.
    pub(super) fn shorten(&mut self, deadline: Duration) {
        self.rounds.shorten(deadline);
    }

    /// Answers the reads whose deadline is not after `until`.
    pub(super) fn refuse_overdue(
        &mut self,
        front: &mut Frontend,
        until: Duration,
        refusal: &Reply<'_>,
    ) {
        self.rounds.overdue(until, |to| refuse(front, &to, refusal));
    }
}

/// Answers a read with an error, unless it has run or went into the log.
fn refuse(front: &mut Frontend, to: &ReplyTo, refusal: &Reply<'_>) {
    if to.client.replies.borrow_mut().is_waiting_read(to.ticket) {
        coverage::reached(Mark::ReadGivenUp);
        front.stats.counters.add(Counter::Refused, 1);
        to.send(&front.clients, refusal);
    }
}

impl Replica {
    /// The applied index at which a read that comes now may run without asking anybody; none if it needs a round. A node that
    /// is the quorum alone acknowledges nothing that it has not applied. A leader under its lease knows what is committed, which
    /// may be more than it has applied: another node may have acknowledged it already.
    #[inline]
    pub(crate) fn read_index(&self, env: &Env, consistency: Consistency) -> Option<u64> {
        let any = consistency == Consistency::Stale && !is_planted(Canary::StaleReadAsks)
            || self.status().sole_voter()
            || is_planted(Canary::ReadWithoutIndex);
        if any {
            return Some(0);
        }
        let index = self.status().lease_index(env.clock())?;
        Some(if is_planted(Canary::LeaseReadsApplied) { 0 } else { index })
    }

    /// The log time at which a read runs. A stale read sees the state as the last applied entry left it.
    #[inline]
    pub(crate) fn reading_time(&self, consistency: Consistency, now: Duration) -> UnixMillis {
        match consistency {
            Consistency::Linearizable => self.log_time_at(now),
            Consistency::Stale => self.machine.last_stamp().time,
        }
    }

    /// A new seed for a read that makes a random choice.
    #[inline]
    pub(crate) fn read_seed(&self) -> u64 {
        self.reads.seed.set(self.reads.seed.get().wrapping_add(0x9E37_79B9_7F4A_7C15));
        self.reads.seed.get()
    }

    /// Makes a read wait until the state has reached `index`. Without an index, the read joins the next round.
    pub(crate) fn await_read_index(&mut self, env: &Env, index: Option<u64>, to: ReplyTo) {
        if let Some(index) = index {
            if self.readable().is_none() {
                coverage::reached(Mark::ReadAwaitedState);
            }
            self.reads.rounds.await_index(index, env.deadline(), to);
        } else {
            if self.status().role() == Role::Leader {
                coverage::reached(Mark::LeaseOver);
            }
            self.reads.rounds.join(env.deadline(), to);
            env.request_flush();
        }
    }

    /// Asks for the index of the reads that have joined the next round, if there are any.
    pub(crate) fn begin_read_round(&mut self) {
        if let Some(round) = self.reads.rounds.begin() {
            self.raft.send(Intake::Read { round });
        }
    }

    /// Gives the reads of a round their read index.
    pub(crate) fn finish_read_round(&mut self, round: u64, index: u64) {
        let index = if is_planted(Canary::ReadBeforeApplied) { 0 } else { index };
        self.reads.rounds.finish(round, index, |to| {
            to.client.replies.borrow_mut().confirm_read(to.ticket, index);
        });
    }

    /// Takes the next group of reads whose read index the state has reached.
    pub(crate) fn take_reached_reads(&mut self) -> Option<impl Iterator<Item = ReplyTo> + use<>> {
        let applied = self.readable()?;
        self.reads.rounds.reached(applied)
    }

    /// Makes the read at the head of a client's reply queue, which ran at `clock`, wait until log time has reached `stamp`.
    pub(crate) fn await_tick(
        &mut self,
        env: &Env,
        client: &Rc<Client>,
        stamp: UnixMillis,
        clock: UnixMillis,
    ) {
        coverage::reached(Mark::ReadAwaitedTick);
        let waits = client.replies.borrow_mut().await_stamp(stamp, clock, env.deadline());
        if let Some((ticket, deadline)) = waits {
            self.reads.rounds.await_stamp(stamp, deadline, ReplyTo::new(client, ticket));
        }
        self.request_tick();
    }

    /// Takes the reads that need no further tick.
    pub(crate) fn take_ticked_reads(&mut self) -> impl Iterator<Item = ReplyTo> + use<> {
        self.reads.rounds.stamped(self.machine.last_stamp().time, self.machine.next_deadline())
    }

    /// Answers the reads that wait for a tick and are past their deadline.
    pub(crate) fn time_out_tick_waits(&mut self, front: &mut Frontend, now: Duration) {
        let refusal = Reply::Error(errors::read_timed_out());
        self.reads.rounds.overdue_ticks(now, |to| refuse(front, &to, &refusal));
    }

    /// On the leader, requests an entry that advances log time, once per applied index.
    pub(crate) fn request_tick(&mut self) {
        let at = Some(self.machine.applied_index());
        if self.status().role() == Role::Leader && self.reads.tick_requested_at != at {
            self.reads.tick_requested_at = at;
            self.raft.send(Intake::Tick);
        }
    }

    /// Requests a tick if a key is due by the clock, even if one was requested before: that one may have been lost with its leader.
    pub(crate) fn request_tick_if_due(&mut self, env: &Env) {
        if self.machine.next_deadline().is_some_and(|due| due <= self.log_time(env)) {
            self.reads.tick_requested_at = None;
            self.request_tick();
        }
    }
}
