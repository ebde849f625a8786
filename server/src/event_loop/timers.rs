//! When the shell looks at deadlines: often while anything goes on, seldom while nothing does. A node that nobody uses costs little then.

use std::time::Duration;

use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_replication::ports::Clock;
use tokio::time::sleep;

use super::{SharedShell, Shell, fill};
use crate::errors;
use crate::replica::pubsub::is_farewell;
use crate::replica::snapshot::rdb_stream;

/// How often deadlines of requests and keys are looked at.
const EVERY: Duration = Duration::from_millis(20);
/// The same while there is nothing to look at.
const REST: Duration = Duration::from_millis(100);
/// How often connections are looked at for buffers that they do not use.
const IDLE_LOOK: Duration = Duration::from_secs(1);

/// Looks at them for as long as the node runs.
pub(crate) async fn keep_house<C: Clock>(shell: SharedShell<C>) {
    let begun = shell.borrow().wakes().house;
    loop {
        shell.borrow_mut().keep_house();
        if shell.borrow_mut().may_rest() {
            tokio::select! {
                biased; // either will do
                () = begun.notified() => {}
                () = sleep(REST) => continue,
            }
        }
        sleep(EVERY).await;
    }
}

impl<C: Clock> Shell<C> {
    /// Answers requests that have waited long enough, and asks for a tick when a key is due.
    fn keep_house(&mut self) {
        let now = self.clock.monotonic();
        self.follow_state_health();
        let waited = self.check_progress(now);
        if self.is_stalled() {
            self.time_out_requests(now);
        } else if self.machine.applied_index() >= self.status.commit_index() && !self.is_alone() {
            // Applying more entries does not help a read whose stamp is far ahead of the leader's clock.
            self.refuse_reads(now, true, &Reply::Error(errors::read_timed_out()));
        }
        self.unpark();
        self.update_budget();
        self.expire_memory_waits(waited);
        self.watch_silence(now);
        self.look_at_awaited(true);
        self.look_at_pause();
        for client in std::mem::take(&mut self.stirred) {
            self.run_reads(&client);
        }
        if self.machine.next_deadline().is_some_and(|due| due <= self.log_time()) {
            self.tick_asked_at = None; // an earlier one may have got lost with its leader
            self.ask_for_tick();
        }
        if self.batches.has_waiting() || self.machine.exceeds_limit() {
            self.flush(); // there may be keys to evict by now
        }
        self.look_at_activity(now);
        self.scrub(now);
        self.advance_rdb_save(now);
        self.limit_replay_work();
        if now >= self.idle_looked + IDLE_LOOK {
            self.idle_looked = now;
            self.activity.set_wall(now, self.clock.wall_ms());
            let patience = Some(self.config.timeout).filter(|timeout| !timeout.is_zero());
            for client in self.clients.values() {
                let patience = patience.filter(|_| !client.subscriber.get());
                client.line.borrow_mut().rest_if_idle(now, patience);
                if client.dump.borrow().is_some() {
                    client.line.borrow_mut().end_if_stuck(now, rdb_stream::PATIENCE);
                }
            }
            self.bound_outputs();
        }
        self.evict_clients();
        self.watch_leader();
        self.tell_uses();
        self.close_log();
    }

    /// Answers the requests that are past their deadline.
    fn time_out_requests(&mut self, now: Duration) {
        let no_leader = self.status.leader_id() == 0;
        let unsent = if no_leader { errors::no_quorum() } else { errors::no_progress() };
        let definite = is_planted(Canary::HandedOverRefused);
        let sent = if definite { errors::no_quorum() } else { errors::unknown_outcome() };
        self.expire_writes(now, &unsent, &sent);
        self.refuse_reads(now, false, &Reply::Error(errors::read_timed_out()));
    }

    /// Answers the writes whose deadline is not after `until`: with `unsent` if they never left this node, and otherwise with `sent`.
    pub(crate) fn expire_writes(
        &mut self,
        until: Duration,
        unsent: &ReplyError,
        sent: &ReplyError,
    ) {
        let no_leader = self.status.leader_id() == 0;
        let (stirred, figures) = (&mut self.stirred, &mut self.figures);
        let mut leaving = Vec::new();
        self.batches.refuse_waiting(until, |(client, ticket)| {
            if is_farewell(ticket) {
                leaving.push((client, ticket));
                return;
            }
            if client.may_wait.get() == Some(ticket) {
                client.may_wait.set(None); // it will never be applied
            }
            coverage::reached(if no_leader { Mark::RefusedNoQuorum } else { Mark::RefusedBusy });
            figures.refused += 1;
            fill(stirred, &client, ticket, &Reply::Error(unsent.clone()));
        });
        let numbered = self.batches.last_sequence();
        self.batches.give_up(until, |(client, ticket)| {
            coverage::reached(Mark::UnknownAnswered);
            figures.unknown += 1;
            client.unsure.set(numbered);
            let mut line = client.line.borrow_mut();
            // It may begin to wait, or to listen, when its client has been told that nobody knows: with its connection that ends.
            line.closing |= line.subscribing || client.may_wait.get() == Some(ticket);
            drop(line);
            fill(stirred, &client, ticket, &Reply::Error(sent.clone()));
        });
        self.leave_again(leaving);
    }

    /// Whether nothing will be due for a while, unless a command or an entry comes, which ends the rest.
    fn may_rest(&mut self) -> bool {
        let until = self.log_time().0 + REST.as_millis() as u64;
        let is_due = self.machine.next_deadline().is_some_and(|due| due.0 <= until);
        let is_in_service = self.serving && !self.closing && self.status.leader_id() != 0;
        let is_busy =
            self.is_waited_for() || self.pause.is_some() || self.rdb_saves.began().is_some();
        self.rests = is_in_service && !is_due && !is_busy;
        self.rests
    }

    /// Something comes.
    #[inline]
    pub(crate) fn end_rest(&mut self) {
        if std::mem::take(&mut self.rests) {
            self.wakes.house.notify_one();
        }
    }
}
