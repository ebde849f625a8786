//! Where apply puts what comes out of it for this node's clients: replies into their lines, messages into their output, and what ran into
//! the figures. The time between two calls is what the command took that has run between them.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::acl::{Changed, Denial};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::Request;
use steadfast_core::machine::Ran;
use steadfast_core::machine::{Outcome, Sink, StateMachine};
use steadfast_core::spec::{CommandSpec, flags};
use steadfast_core::state::local::tracking::Touched;
use steadfast_core::state::pubsub::Subscriber;
use steadfast_core::txn::Handler;
use steadfast_replication::ports::Clock;

use super::blocked::{ENDS_WAITING, Waiting, begin_to_wait, end_waiting};
use super::proposals::{Batches, Origin};
use crate::client::Client;
use crate::client::budget::Budget;
use crate::client::session::Session;
use crate::config::limits::OutputLimits;
use crate::errors;
use crate::event_loop::auth::UserEvents;
use crate::event_loop::{Executed, Owner, fill};
use crate::run::Observer;
use crate::stats::{Activity, Finished, Running};
use crate::tracking::{Mail, Own, Tracking};

/// A transaction, as it is counted and shown.
pub(crate) const EXEC: Running = Running { name: "EXEC", flags: flags!() };

/// What a client is told of what became of its request.
fn reply_of(outcome: Outcome<'_>) -> Reply<'_> {
    match outcome {
        Outcome::Reply(reply) => reply,
        Outcome::TooLate => Reply::Error(errors::too_late()),
        Outcome::GivenUp => Reply::Error(errors::given_up()),
    }
}

/// Where apply puts the replies of this node's clients.
pub(crate) struct Replies<'a, C> {
    pub(crate) batches: &'a mut Batches<Owner>,
    pub(crate) waiting: &'a mut Waiting,
    pub(crate) origin: Origin,
    pub(crate) stirred: &'a mut Vec<Rc<Client>>,
    pub(crate) executed: &'a mut Vec<Executed>,
    pub(crate) clients: &'a BTreeMap<u64, Rc<Client>>,
    /// Whose command has run last: those of a pipeline follow on each other.
    pub(crate) last_client: Option<&'a Rc<Client>>,
    pub(crate) limits: OutputLimits,
    pub(crate) clock: &'a C,
    pub(crate) observer: &'a dyn Observer,
    pub(crate) activity: &'a mut Activity,
    /// Counts those who are told that nobody knows.
    pub(crate) unknown: &'a mut u64,
    /// When the clock was last read.
    pub(crate) now: Duration,
    /// When the request that runs began.
    pub(crate) began: Duration,
    /// When the first own batch of the entry began, if it has one.
    pub(crate) first: Option<Duration>,
    /// The next reply is that of a transaction.
    pub(crate) is_transaction: bool,
    /// The entry that is being applied.
    pub(crate) index: u64,
    pub(crate) denials: Vec<Denial>,
    pub(crate) users: UserEvents,
    pub(crate) tracking: &'a mut Tracking,
    pub(crate) budget: &'a Budget,
    /// What the client of the request that runs is told behind its reply, of copies that are old.
    pub(crate) own: Own,
}

impl<C: Clock> Replies<'_, C> {
    /// Keys have ended with an entry that began then: they do before its first command.
    pub(crate) fn note_expiry(&mut self, began: Duration) {
        let ended = self.first.unwrap_or_else(|| self.clock.monotonic());
        self.activity.note_event("expire-cycle", ended.saturating_sub(began), ended);
    }

    /// A request has its reply, or waits for it: tells its client which of its copies are old, and keeps what it has read, if its reads
    /// count.
    fn tell_own(&mut self, reader: Option<u64>) {
        if self.own.is_empty() {
            return;
        }
        let own = std::mem::take(&mut self.own);
        for (letter, _) in
            own.letters.into_iter().filter(|(_, of_read)| !of_read || reader.is_some())
        {
            letter.send(self.limits.pubsub, self.now);
        }
        if let Some(reader) = reader.filter(|reader| self.tracking.has(*reader)) {
            own.read.iter().for_each(|key| self.tracking.table.add(key, reader));
        }
    }

    /// Answers the client if its reads count.
    fn answer(&mut self, sequence: u64, position: u32, outcome: Outcome<'_>) -> Option<u64> {
        let is_transaction = std::mem::take(&mut self.is_transaction);
        let began = std::mem::replace(&mut self.began, self.now);
        let (client, ticket) = self.batches.settle(sequence, position)?;
        let reader = client.line.borrow_mut().keeps_reads(ticket).then_some(client.id);
        if client.may_wait.get() == Some(ticket) || ticket == ENDS_WAITING {
            client.may_wait.set(None);
        }
        let mut reply = reply_of(outcome);
        if let Reply::Array(applied) = &mut reply {
            let plan = client.line.borrow_mut().take_plan(ticket);
            if let Some(plan) = plan {
                let applied = std::mem::take(applied).into_iter().map(Reply::into_owned).collect();
                let index = self.index;
                self.executed.push(Executed { owner: (client, ticket), plan, applied, index });
                return reader;
            }
        }
        if is_transaction && ticket < ENDS_WAITING {
            let took = self.now.saturating_sub(began);
            let Session { db, exec_name, .. } = *client.session.borrow();
            let finished =
                Finished { command: EXEC, argv: &[&exec_name], db, took, has_failed: false };
            self.activity.finish(&client, &finished, self.now, self.limits);
        }
        client.wrote_at.set(self.index);
        fill(self.stirred, &client, ticket, &reply);
        reader
    }
}

impl<C: Clock> Sink for Replies<'_, C> {
    fn wants(&self, node: u64, incarnation: u64) -> bool {
        node == self.origin.node && incarnation == self.origin.incarnation
    }

    fn begins(&mut self) {
        self.now = self.clock.monotonic();
        self.began = self.now;
        self.first.get_or_insert(self.now);
    }

    fn running(&mut self, request: Option<&Request<'_>>) {
        self.observer.running(request);
    }

    fn ran(&mut self, ran: &Ran<'_>) {
        let began = std::mem::replace(&mut self.now, self.clock.monotonic());
        if let Some(error) = ran.error {
            self.activity.commands.note_error(error);
        }
        let same = self.last_client.filter(|client| client.id == ran.client);
        self.last_client = same.or_else(|| self.clients.get(&ran.client));
        let Some(client) = self.last_client else { return };
        let command = Running { name: ran.spec.name, flags: ran.spec.flags };
        let (argv, db, has_failed) = (ran.argv, ran.db, ran.error.is_some());
        let took = self.now.saturating_sub(began);
        let finished = Finished { command, argv, db, took, has_failed };
        self.activity.finish(client, &finished, self.now, self.limits);
        if !ran.script.is_empty() {
            self.activity.report_script(ran.script, self.now, self.limits);
        }
    }

    fn committed(&mut self) {
        self.is_transaction = true;
    }

    fn recall_memory(&mut self, bytes: u64) -> u64 {
        self.budget.grow_data(bytes);
        self.budget.borrowed()
    }

    fn rolled_back(&mut self, error: &ReplyError) {
        self.activity.commands.note_error(error);
    }

    fn reply(&mut self, sequence: u64, position: u32, outcome: Outcome<'_>) {
        let reader = self.answer(sequence, position, outcome);
        self.tell_own(reader);
    }

    fn blocked(&mut self, sequence: u64, position: u32) {
        let mut reader = None;
        if let Some((client, ticket)) = self.batches.settle(sequence, position) {
            reader = client.line.borrow().will_keep_reads(ticket).then_some(client.id);
            begin_to_wait(self.waiting, (sequence, position), (client, ticket));
        }
        self.tell_own(reader); // it may end without an answer, and "nothing" is one that can grow old
    }

    fn failed(&mut self, spec: &'static CommandSpec<Handler>, error: &ReplyError) {
        self.activity.commands.fail(spec.name, error);
    }

    fn served(&mut self, sequence: u64, position: u32, outcome: Outcome<'_>) {
        let mut reader = None;
        if let Some((client, ticket)) = self.waiting.remove(&(sequence, position)) {
            reader = client.line.borrow_mut().keeps_reads(ticket).then_some(client.id);
            end_waiting(&client);
            client.wrote_at.set(self.index);
            fill(self.stirred, &client, ticket, &reply_of(outcome));
        }
        self.tell_own(reader);
    }

    fn cut_off(&mut self, subscriber: Subscriber) {
        if let Some(client) = self.clients.get(&subscriber.client) {
            client.line.borrow_mut().miss_messages();
        }
    }

    fn message(&mut self, to: Subscriber, message: &Reply<'_>) {
        if let Some(client) = self.clients.get(&to.client) {
            let protocol = client.session.borrow().protocol;
            client.line.borrow_mut().push(protocol, message, self.limits.pubsub, self.now);
        }
    }

    fn touched(&mut self, by: Option<u64>, touched: &Touched, state: &StateMachine) {
        let (clients, node) = (self.clients, self.origin.node);
        let mail = Mail { clients, state, node, limit: self.limits.pubsub, now: self.now };
        self.own = self.tracking.hear(by, touched, &mail);
    }

    fn denied(&mut self, denial: &Denial) {
        self.denials.push(denial.clone());
    }

    fn user_changed(&mut self, changed: &Changed, time: UnixMillis) {
        self.users.changed.push((changed.clone(), time));
    }

    fn user_disconnected(&mut self, name: Vec<u8>) {
        self.users.disconnected.push(name);
    }

    fn acl_file_loaded(&mut self) {
        self.users.is_file_loaded = true;
    }

    fn passed(&mut self, sequence: u64) {
        let stirred = &mut *self.stirred;
        self.batches.passed(sequence, |(client, ticket)| {
            coverage::reached(Mark::ReplyLost);
            *self.unknown += 1;
            fill(stirred, &client, ticket, &Reply::Error(errors::reply_lost()));
        });
    }
}
