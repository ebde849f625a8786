//! Runs reads. A read runs at once if the applied state may answer it and its connection is owed no earlier reply. Otherwise it waits in
//! the reply queue, until the replica reports that its read index or its tick has been reached (`replica/reads`).

use std::rc::Rc;

use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::machine::{ReadOutcome, WatchOutcome};
use steadfast_core::txn::{NoOpHandler, ReadHandler};

use super::EventLoop;
use super::dispatch::Call;
use crate::client::packed::PackedCommands;
use crate::client::session::Consistency;
use crate::client::{Client, Purpose, ReplyTo, Slot, WaitingRead};
use crate::replica::sandbox::{contain_no_op, contain_read};
use crate::replica::wait::Awaited;

impl EventLoop {
    /// Answers a write that would change nothing, if a linearizable read could run at once. Returns whether it did. It must not overtake
    /// any write in flight: a client whose `SET` has timed out may clean up with `DEL`, on any connection and any node.
    pub(super) fn answer_no_op(
        &mut self,
        client: &Client,
        call: &Call,
        no_op: NoOpHandler,
        argv: &[&[u8]],
    ) -> bool {
        let mut replies = client.replies.borrow_mut();
        if !(replies.is_empty()
            && self.replica.proposals().is_empty()
            && self.config().answers_no_ops)
        {
            return false;
        }
        let index = self.replica.read_index(&self.front.env, Consistency::Linearizable);
        let index = index.map(|index| index.max(self.replica.status().last_index()));
        let index = if is_planted(Canary::NoOpWithoutIndex) { Some(0) } else { index };
        if index.is_none() || index > self.replica.readable() {
            return false;
        }
        self.front.stats.activity.catch_up(&self.front.env);
        let clock = self.replica.log_time_at(self.front.stats.activity.began());
        self.machine().look_away(call.no_touch);
        let reply = contain_no_op(|| self.machine().answer_no_op(no_op, call.db, argv, clock));
        self.machine().look_away(false);
        let Some(reply) = reply else { return false };
        replies.answer(call.protocol, &reply);
        client.note_write(self.machine().applied_index()); // WAIT is for what it has found, as in Redis
        true
    }

    /// Whether reads go through the log, so that it can publish `keymiss` events. They do not while the log takes no writes.
    pub(super) fn logs_reads(&self, call: &Call) -> bool {
        self.machine().hears_misses()
            && call.consistency == Consistency::Linearizable
            && !self.replica.refuses_writes(&self.front.env)
            && !self.replica.status().disk_full()
    }

    /// The hot path: parse, look up, append to the output; no channel, no lock, no allocation.
    pub(super) fn read(
        &mut self,
        client: &Rc<Client>,
        call: &Call,
        handler: ReadHandler,
        argv: &[&[u8]],
    ) {
        let index = self.replica.read_index(&self.front.env, call.consistency);
        if index.is_some() && index <= self.replica.readable() {
            let mut replies = client.replies.borrow_mut();
            if replies.is_empty() || overtakes(call.consistency) {
                let now = self.front.stats.activity.began();
                let (clock, seed) =
                    (self.replica.reading_time(call.consistency, now), self.replica.read_seed());
                self.machine().look_away(call.no_touch);
                self.machine().limit_reads(self.budget().read_bytes());
                let read = || self.machine().read_by(handler, call.db, argv, clock, seed);
                let outcome = contain_read(read);
                self.machine().look_away(false);
                if let ReadOutcome::Reply(reply) = outcome
                    && replies.try_answer(call.protocol, &reply)
                {
                    drop((reply, replies));
                    if call.is_kept {
                        self.record_read(client, argv);
                    }
                    return;
                }
            }
        }
        self.enqueue_read(client, waiting_read(client, call, argv, Purpose::Answer));
    }

    /// Queues a read that cannot run at once.
    pub(super) fn enqueue_read(&mut self, client: &Rc<Client>, mut read: WaitingRead) {
        if read.purpose.is_answered() {
            self.front.stats.activity.leave_untimed(); // it is timed when it runs
        }
        let index = self.replica.read_index(&self.front.env, read.consistency);
        read.index = index;
        let ticket = client.replies.borrow_mut().reserve(Slot::Read(Box::new(read)));
        if index.is_some() && index <= self.replica.readable() {
            self.run_reads(client);
        } else {
            self.replica.await_read_index(&self.front.env, index, ReplyTo::new(client, ticket));
        }
    }

    /// Runs the reads that have come to the heads of their queues because earlier replies were sent.
    pub(super) fn run_ready_reads(&mut self) {
        self.front.clients.take_ready().iter().for_each(|client| self.run_reads(client));
    }

    /// Runs the reads whose read index the state has reached.
    pub(super) fn run_reached_reads(&mut self) {
        while let Some(reads) = self.replica.take_reached_reads() {
            reads.for_each(|to| self.run_reads(&to.client));
        }
    }

    /// Runs the reads at the head of a client's reply queue whose read index the state has reached, in order.
    pub(super) fn run_reads(&mut self, client: &Rc<Client>) {
        while let Some(clock) = self.run_reads_until_script(client)
            && self.run_script_read(client, clock)
        {}
    }

    /// Runs a client's reads up to the first script. If that script can run now, returns the log time that it must use.
    fn run_reads_until_script(&mut self, client: &Rc<Client>) -> Option<UnixMillis> {
        let applied = self.replica.readable()?;
        let seed = self.replica.read_seed();
        let (mut wait_for, mut ran, mut dumps) = (None, Vec::new(), false);
        let (mut kept, mut watches, mut script_clock) = (Vec::new(), false, None);
        let mut replies = client.replies.borrow_mut();
        let first_ticket = replies.head_read_ticket();
        let (env, activity) = (&self.front.env, &self.front.stats.activity);
        while replies.run_head(applied, |read| {
            let argv = read.command.first();
            let first = read.tick.map(|tick| tick.clock.max(self.machine().last_stamp().time));
            let began = self.front.env.now();
            let clock = first.unwrap_or_else(|| self.replica.reading_time(read.consistency, began));
            let outcome = if let Err(refusal) = self.still_permits(read, &argv) {
                ReadOutcome::Reply(Reply::Error(refusal))
            } else if read.purpose == Purpose::Dump {
                dumps = true;
                return None;
            } else if read.purpose == Purpose::Script {
                script_clock = Some(clock);
                return None;
            } else if read.purpose == Purpose::Watch {
                watches = true;
                self.watch_keys(client, read.db, &argv, clock)
            } else {
                self.machine().limit_reads(self.budget().read_bytes());
                contain_read(|| self.machine().read(read.db, &argv, clock, seed))
            };
            if self.replica.is_restoring() {
                coverage::reached(Mark::ReadWhileRestoring);
            }
            match outcome {
                ReadOutcome::Reply(reply) => {
                    ran.extend(activity.late_read(env, read, &argv, &reply, began));
                    if read.is_kept {
                        kept.push(read.command.clone());
                    }
                    Some(reply)
                }
                ReadOutcome::AwaitStamp(stamp) => {
                    wait_for = Some((stamp, clock));
                    None
                }
            }
        }) {}
        replies.wake_after_reads(first_ticket);
        drop(replies);
        ran.iter()
            .for_each(|read| self.front.stats.activity.note_late(&self.front.env, client, read));
        kept.iter().for_each(|command| self.record_read(client, &command.first()));
        if watches {
            client.charge_session();
        }
        if let Some((stamp, clock)) = wait_for {
            self.replica.await_tick(&self.front.env, client, stamp, clock);
        }
        if dumps {
            self.await_dump(client);
        }
        script_clock
    }

    /// WATCH: remembers the precondition of each key in the session.
    fn watch_keys(
        &self,
        client: &Rc<Client>,
        db: usize,
        argv: &[&[u8]],
        clock: UnixMillis,
    ) -> ReadOutcome<'static> {
        let mut watched = Vec::new();
        for key in argv.iter().skip(1) {
            match self.machine().watch(db, key, clock) {
                WatchOutcome::Token(token) => watched.push(token),
                WatchOutcome::AwaitStamp(stamp) => return ReadOutcome::AwaitStamp(stamp),
            }
        }
        client.session.borrow_mut().watch(watched);
        ReadOutcome::Reply(Reply::Ok)
    }

    /// Records the keys of a read whose reply the client caches.
    #[cold]
    fn record_read(&mut self, client: &Client, argv: &[&[u8]]) {
        let (tracking, cx) = self.front.split_tracking(self.replica.machine());
        tracking.record_read(&cx, client.id, argv);
    }

    /// Continues a SYNC at the head of its reply queue, now that the state holds all writes that were acknowledged before it.
    fn await_dump(&mut self, client: &Rc<Client>) {
        let to = ReplyTo::new(client, client.replies.borrow_mut().await_head());
        if self.config().persistence.is_off() {
            self.replica.request_dump(self.front.env.config(), to);
        } else {
            self.waits.insert(to, Awaited::Dump);
            self.poll_waits(false);
        }
    }
}

/// Two injected bugs: a read is answered ahead of the earlier commands of its connection.
#[inline]
fn overtakes(consistency: Consistency) -> bool {
    is_planted(Canary::KnownRepliesOvertake)
        || is_planted(Canary::StaleReadOvertakes) && consistency == Consistency::Stale
}

pub(super) fn waiting_read(
    client: &Client,
    call: &Call,
    argv: &[&[u8]],
    purpose: Purpose,
) -> WaitingRead {
    let command = PackedCommands::of(argv);
    let (protocol, db, user) = (call.protocol, call.db, call.user.clone());
    // An old precondition would only let EXEC fail, and an old backup may lack what somebody counts on.
    let is_answered = purpose.is_answered();
    let consistency = if is_answered { call.consistency } else { Consistency::Linearizable };
    let is_kept = call.is_kept && is_answered;
    WaitingRead {
        protocol,
        db,
        user,
        credential: client.session.borrow().credential,
        command,
        consistency,
        purpose,
        is_kept,
        index: None,
        tick: None,
    }
}
