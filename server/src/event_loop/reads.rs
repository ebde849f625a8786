//! Runs reads. A read runs immediately if the applied state is recent enough and its connection has
//! no pending replies. Otherwise it waits in the reply queue until the replica reaches its read
//! index or its tick (`replica/reads`).

use std::rc::Rc;

use steadfast_core::acl::DEFAULT;
use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::machine::{ReadOutcome, SearchScope, WatchOutcome};
use steadfast_core::txn::{NoOpHandler, ReadHandler};

use super::auth::reauthorize_read;
use super::dispatch::CallState;
use super::shard::redirects;
use super::{EventLoop, shard};
use crate::client::packed::PackedCommands;
use crate::client::session::Consistency;
use crate::client::{Client, ReadPurpose, ReplySlot, ReplyTo, WaitingRead};
use crate::replica::sandbox::{contain_no_op, contain_read};
use crate::replica::wait::DeferredCommand;

impl EventLoop {
    /// The fast path for no-op writes: replies without a log entry if a linearizable read could run
    /// immediately. Returns true if the write was answered.
    ///
    /// A no-op write must not overtake any in-flight write. For example, a client whose `SET` timed
    /// out may clean up with `DEL`, on any connection and any node.
    pub(super) fn answer_no_op(
        &mut self,
        client: &Client,
        call: &CallState<'_>,
        no_op: NoOpHandler,
        argv: &[&[u8]],
    ) -> bool {
        let mut replies = client.replies.borrow_mut();
        if !(replies.is_empty()
            && self.replica.proposals().is_empty()
            && self.config().skip_noop_writes)
        {
            return false;
        }
        let index = self.replica.read_index(&self.front.env, Consistency::Linearizable);
        let index = index.map(|index| index.max(self.replica.status().last_index()));
        let index = if is_injected(Canary::NoOpWithoutIndex) { Some(0) } else { index };
        if index.is_none() || index > self.replica.readable_index() {
            return false;
        }
        self.front.stats.activity.restart_timer_if_stale(&self.front.env);
        let clock = self.replica.log_time_at(self.front.stats.activity.began());
        self.machine().set_no_touch(call.no_touch);
        let reply = contain_no_op(|| self.machine().no_op_reply(no_op, call.db, argv, clock));
        self.machine().set_no_touch(false);
        let Some(reply) = reply else { return false };
        replies.reply(call.protocol, &reply);
        // as in Redis, a later WAIT covers the state that this command saw
        client.record_write(self.machine().applied_index());
        true
    }

    /// Whether reads go through the log, so that they can publish `keymiss` events. Reads bypass
    /// the log while it is not accepting writes.
    pub(super) fn logs_reads(&self, consistency: Consistency) -> bool {
        self.machine().settings().notifies_misses()
            && consistency == Consistency::Linearizable
            && !self.replica.is_unavailable()
            && !self.replica.status().lacks_disk_space()
    }

    /// Runs a read immediately if possible, and queues it otherwise. This is the hot path, so it
    /// uses no channels, locks or allocations.
    pub(super) fn read(
        &mut self,
        client: &Rc<Client>,
        call: &CallState<'_>,
        handler: ReadHandler,
        argv: &[&[u8]],
    ) {
        let index = self.replica.read_index(&self.front.env, call.consistency);
        if index.is_some() && index <= self.replica.readable_index() {
            let mut replies = client.replies.borrow_mut();
            if replies.is_empty() || overtakes(call.consistency) {
                let now = self.front.stats.activity.began();
                let (clock, seed) =
                    (self.replica.read_time(call.consistency, now), self.replica.read_seed());
                self.machine().set_no_touch(call.no_touch);
                self.machine().limit_reads(self.budget().read_bytes());
                let user = call.user.as_deref().unwrap_or(DEFAULT);
                let read = || self.machine().read_with(handler, user, call.db, argv, clock, seed);
                let outcome = contain_read(read);
                self.machine().set_no_touch(false);
                if let ReadOutcome::Reply(reply) = outcome
                    && replies.try_reply(call.protocol, &reply)
                {
                    drop((reply, replies));
                    if call.is_tracked {
                        self.record_read(client, argv);
                    }
                    return;
                }
            }
        }
        self.enqueue_read(client, waiting_read(client, call, argv, ReadPurpose::Command));
    }

    /// Queues a read that cannot run immediately.
    pub(super) fn enqueue_read(&mut self, client: &Rc<Client>, mut read: WaitingRead) {
        if read.purpose.runs_command() {
            self.front.stats.activity.leave_untimed(); // the read is timed when it runs
        }
        let index = self.replica.read_index(&self.front.env, read.consistency);
        read.index = index;
        let ticket = client.replies.borrow_mut().reserve(ReplySlot::Read(Box::new(read)));
        if index.is_some() && index <= self.replica.readable_index() {
            self.run_reads(client);
        } else {
            self.replica.await_read_index(&self.front.env, index, ReplyTo::new(client, ticket));
        }
    }

    /// Runs the reads that reached the head of their reply queue after earlier replies were sent.
    pub(super) fn run_ready_reads(&mut self) {
        self.replica.release_publishes(&mut self.front);
        self.front.clients.take_ready().iter().for_each(|client| self.run_reads(client));
    }

    /// Runs the reads whose read index has been applied.
    pub(super) fn run_reached_reads(&mut self) {
        while let Some(reads) = self.replica.take_ready_reads() {
            reads.for_each(|to| self.run_reads(&to.client));
        }
    }

    /// Runs the reads at the head of a client's reply queue in order, as long as their read indexes
    /// have been applied.
    pub(super) fn run_reads(&mut self, client: &Rc<Client>) {
        let mut has_run = true;
        while has_run {
            has_run = match self.run_plain_reads(client) {
                Some((ReadPurpose::Search, clock)) => {
                    self.search_runner().begin_search(client, clock, SearchScope::Whole)
                }
                Some((ReadPurpose::SearchPart, clock)) => {
                    self.search_runner().begin_search(client, clock, SearchScope::Part)
                }
                Some((ReadPurpose::SearchAllShards, _)) => {
                    shard::search::begin(self, client);
                    false
                }
                Some((_, clock)) => self.run_script_read(client, clock),
                None => self.replica.run_publishes(&mut self.front, client),
            };
        }
    }

    /// Runs a client's reads up to the first script or search. If that can run now, returns its
    /// purpose and the log time that it must use.
    fn run_plain_reads(&mut self, client: &Rc<Client>) -> Option<(ReadPurpose, UnixMillis)> {
        let applied = self.replica.readable_index()?;
        let seed = self.replica.read_seed();
        let (mut wait_for, mut finished, mut is_dump) = (None, Vec::new(), false);
        let (mut tracked_reads, mut has_watched, mut next) = (Vec::new(), false, None);
        let (mut replies, mut awaits_batch) = (client.replies.borrow_mut(), false);
        let first_ticket = replies.head_read_ticket();
        let (env, activity) = (&self.front.env, &self.front.stats.activity);
        while replies.run_head(applied, |read| {
            let argv = read.command.first();
            let first = read.tick.map(|tick| tick.clock.max(self.machine().last_stamp().time));
            let began = self.front.env.now();
            let clock = first.unwrap_or_else(|| self.replica.read_time(read.consistency, began));
            let admitted =
                self.admit_waiting_read((client, first_ticket.unwrap_or(0)), read, &argv);
            let outcome = if let Err(error) = admitted {
                ReadOutcome::Reply(Reply::Error(error))
            } else if admitted == Ok(false) {
                awaits_batch = true;
                return None;
            } else if read.purpose == ReadPurpose::Dump {
                is_dump = true;
                return None;
            } else if read.purpose == ReadPurpose::Publish {
                return None;
            } else if read.purpose == ReadPurpose::Script || read.purpose.is_search() {
                next = Some((read.purpose, clock));
                return None;
            } else if read.purpose == ReadPurpose::Watch {
                has_watched = true;
                self.watch_keys(client, read.db, &argv, clock)
            } else {
                self.machine().limit_reads(self.budget().read_bytes());
                let user = read.login.name();
                let user = self.machine().users().stored_name(user); // the reply outlives `read`
                contain_read(|| self.machine().read_as(user, read.db, &argv, clock, seed))
            };
            match outcome {
                ReadOutcome::Reply(reply) => {
                    finished.extend(activity.measure_late_read(env, read.db, &argv, &reply, began));
                    if read.is_tracked {
                        tracked_reads.push(read.command.clone());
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
        finished.iter().for_each(|read| {
            self.front.stats.activity.record_late_read(&self.front.env, client, read);
        });
        tracked_reads.iter().for_each(|command| self.record_read(client, &command.first()));
        if has_watched {
            client.charge_session();
        }
        if let Some((stamp, clock)) = wait_for {
            self.replica.await_tick(&self.front.env, client, stamp, clock);
        }
        if is_dump {
            self.await_dump(client);
        } else if awaits_batch {
            redirects::await_batch(self, client);
        }
        next
    }

    /// Repeats the checks that may have changed while a read has waited. Returns false if the read
    /// must wait for a move of slots. `client` comes with the ticket of its first waiting read.
    #[inline]
    fn admit_waiting_read(
        &self,
        client: (&Client, u64),
        read: &WaitingRead,
        argv: &[&[u8]],
    ) -> Result<bool, ReplyError> {
        reauthorize_read(&self.front, &self.replica, read, argv)?;
        let is_shard = self.machine().shard().is_some();
        if is_shard { redirects::check_read(self, client, read, argv) } else { Ok(true) }
    }

    /// Implements WATCH by storing the precondition for each key in the session.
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
        client.session.borrow_mut().transaction.watch(watched);
        ReadOutcome::Reply(Reply::Ok)
    }

    /// Records the keys of a read for client-side caching.
    #[cold]
    fn record_read(&mut self, client: &Client, argv: &[&[u8]]) {
        let (tracking, cx) = self.front.split_tracking(self.replica.machine());
        tracking.record_read(&cx, client.id, argv);
    }

    /// Continues a SYNC that is at the head of its reply queue, now that the state includes all
    /// writes that were acknowledged before it.
    fn await_dump(&mut self, client: &Rc<Client>) {
        let to = ReplyTo::new(client, client.replies.borrow_mut().defer_head_read());
        if self.config().persistence.is_off() {
            self.replica.request_dump(self.front.env.config(), to);
        } else {
            self.deferred_commands.insert(to, DeferredCommand::Dump);
            self.poll_deferred_commands(false);
        }
    }
}

/// Whether one of two injected bugs lets a read overtake earlier commands of its connection.
#[inline]
fn overtakes(consistency: Consistency) -> bool {
    is_injected(Canary::LocalRepliesOvertake)
        || is_injected(Canary::StaleReadOvertakes) && consistency == Consistency::Stale
}

pub(super) fn waiting_read(
    client: &Client,
    call: &CallState<'_>,
    argv: &[&[u8]],
    purpose: ReadPurpose,
) -> WaitingRead {
    let command = PackedCommands::from_argv(argv);
    // WATCH and dumps are always linearizable. A stale precondition would make EXEC fail, and a
    // stale backup could miss acknowledged writes.
    let runs_command = purpose.runs_command();
    let consistency = if runs_command { call.consistency } else { Consistency::Linearizable };
    let is_tracked = call.is_tracked && runs_command;
    WaitingRead {
        protocol: call.protocol,
        db: call.db,
        login: client.session.borrow().login.clone(),
        command,
        consistency,
        purpose,
        is_tracked,
        index: None,
        tick: None,
    }
}
