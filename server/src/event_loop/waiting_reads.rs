//! Decides when a read runs. It runs immediately if the applied state is recent enough and its
//! connection has no pending replies. Otherwise it waits in the reply queue until the replica reaches
//! its read index or its tick (`replica/reads`). If the connection sends a write meanwhile, the read
//! goes into the log ahead of that write (`replica/writes.rs`).

use std::rc::Rc;

use steadfast_core::acl::DEFAULT;
use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::machine::{SearchScope, WatchOutcome};
use steadfast_core::spec::CommandSpec;
use steadfast_core::txn::ReadHandler;

use super::EventLoop;
use super::reads::{Read, ReadStatus, authorize_again};
use super::request::CallState;
use crate::client::session::Consistency;
use crate::client::{
    CallSettings, Client, CoreSpec, ReadRoute, ReplySlot, ReplyTo, SearchTarget, WaitingRead,
};
use crate::commands::ResolvedCommand;
use crate::replica::wait::DeferredCommand;

impl EventLoop {
    /// Runs a read immediately if possible, and queues it otherwise. This is the hot path, so it
    /// uses no channels, locks or allocations.
    #[inline]
    pub(super) fn read(
        &mut self,
        client: &Rc<Client>,
        call: &CallState,
        (spec, handler): (CoreSpec, ReadHandler),
        argv: &[&[u8]],
    ) {
        let (settings, Self { front, replica, .. }) = (call.settings, &mut *self);
        if replica.has_reached(replica.read_index(&front.env, settings.consistency))
            && (client.replies.borrow().is_empty() || overtakes(settings.consistency))
        {
            let (user, began) =
                (call.user.as_deref().unwrap_or(DEFAULT), front.stats.activity.began());
            let clock = replica.read_time(settings.consistency, began);
            let read = Read { client, spec, argv, user, settings, clock, began };
            let send =
                |reply: &Reply<'_>| client.replies.borrow_mut().try_reply(settings.protocol, reply);
            if read.run(front, replica, handler, send) == ReadStatus::Answered {
                return;
            }
        }
        self.enqueue_read(client, settings, ReadRoute::Command(spec, handler), argv);
    }

    /// Runs a read that needs no recent state, such as TIME. It waits neither for a quorum nor for
    /// earlier commands, unless it finds an expired key or must not read an earlier time than they.
    pub(super) fn read_without_key(
        &mut self,
        client: &Rc<Client>,
        call: &CallState,
        (spec, handler): (CoreSpec, ReadHandler),
        argv: &[&[u8]],
    ) {
        let (settings, began) = (call.settings, self.front.stats.activity.began());
        if spec.may_read_time() {
            if !client.replies.borrow().is_empty() {
                return self.enqueue_read(
                    client,
                    settings,
                    ReadRoute::Command(spec, handler),
                    argv,
                );
            }
            self.replica.offer_read_time(&self.front.env);
        }
        let (user, clock) =
            (call.user.as_deref().unwrap_or(DEFAULT), self.replica.log_time_at(began));
        let send = |reply: &Reply<'_>| {
            let mut replies = client.replies.borrow_mut();
            replies.reply(settings.protocol, reply);
            replies.take_error(); // the read counts it
            true
        };
        let read = Read { client, spec, argv, user, settings, clock, began };
        if read.run(&mut self.front, &self.replica, handler, send) != ReadStatus::Answered {
            self.enqueue_read(client, settings, ReadRoute::Command(spec, handler), argv);
        }
    }

    /// Queues a read under the client's current login, and runs it if it need not wait.
    pub(super) fn enqueue_read(
        &mut self,
        client: &Rc<Client>,
        settings: CallSettings,
        route: ReadRoute,
        argv: &[&[u8]],
    ) {
        if route.spec().is_some() {
            self.front.stats.activity.leave_untimed(); // the read is timed when it runs
        }
        let read = WaitingRead::new(route, argv, settings, client.session.borrow().login.clone());
        let index = self.replica.read_index(&self.front.env, read.settings.consistency);
        read.index.set(index);
        let ticket = client.replies.borrow_mut().reserve(ReplySlot::Read(Rc::new(read)));
        if self.replica.has_reached(index) {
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
        let first_ticket = client.replies.borrow().head_read_ticket();
        while self.replica.run_publishes(&mut self.front, client) || self.run_next_read(client) {}
        client.replies.borrow_mut().wake_after_reads(first_ticket);
    }

    /// Runs the read at the head of a client's reply queue, if it can run. Returns true if it was
    /// answered.
    fn run_next_read(&mut self, client: &Rc<Client>) -> bool {
        let applied = self.replica.readable_index();
        let next = applied.and_then(|applied| client.replies.borrow_mut().next_read(applied));
        let Some((ticket, waiting)) = next else { return false };
        let argv = &waiting.command.first()[..];
        match self.admit_again(client, &waiting, argv) {
            Ok(true) => {}
            Ok(false) => return false,
            Err(error) => {
                let name = ResolvedCommand::of(waiting.route).name();
                self.front.stats.activity.record_rejection(Some(name), &error);
                ReplyTo::new(client, ticket).fill(&Reply::Error(error));
                return true;
            }
        }
        let (settings, began) = (waiting.settings, self.front.env.now());
        let first = waiting.first_clock().map(|clock| clock.max(self.machine().last_stamp().time));
        let clock = first.unwrap_or_else(|| self.replica.read_time(settings.consistency, began));
        if waiting.route.spec().is_some_and(CommandSpec::may_read_time) {
            self.replica.offer_read_time(&self.front.env);
        }
        let read =
            |spec| Read { client, spec, argv, user: waiting.login.name(), settings, clock, began };
        let status = match waiting.route {
            ReadRoute::Command(spec, handler) => {
                let send = |reply: &Reply<'_>| client.replies.borrow_mut().answer_read(reply);
                read(spec).run(&mut self.front, &self.replica, handler, send)
            }
            ReadRoute::Script(spec) => self.run_script_read(client, &read(spec), &waiting),
            ReadRoute::Search(_, target) => {
                return self.begin_search(ReplyTo::new(client, ticket), &waiting, target, clock);
            }
            ReadRoute::Watch => self.watch_keys(client, settings.db, argv, clock),
            ReadRoute::Dump => {
                self.await_dump(client);
                return false;
            }
            ReadRoute::Publish(_) => return self.replica.run_publishes(&mut self.front, client),
        };
        if let ReadStatus::AwaitStamp(stamp) = status {
            self.replica.await_tick(&self.front.env, client, stamp, clock);
        }
        status == ReadStatus::Answered
    }

    /// Repeats the checks whose result may have changed while a read has waited. Returns false if the
    /// read must wait for a move of slots.
    #[inline]
    fn admit_again(
        &mut self,
        client: &Rc<Client>,
        read: &WaitingRead,
        argv: &[&[u8]],
    ) -> Result<bool, ReplyError> {
        authorize_again(&self.front, &self.replica, client, read, argv)?;
        if self.machine().shard().is_none() {
            return Ok(true);
        }
        let (redirects, node) = self.split_redirects();
        redirects.check_read(node, client, read, argv)
    }

    /// Starts the search `read`, whose reply goes `to` the head of a reply queue. Returns true if it was
    /// answered.
    fn begin_search(
        &mut self,
        to: ReplyTo,
        read: &WaitingRead,
        target: SearchTarget,
        clock: UnixMillis,
    ) -> bool {
        let scope = match target {
            SearchTarget::Cluster => SearchScope::Whole,
            SearchTarget::ThisShard => SearchScope::Part,
            SearchTarget::AllShards => {
                self.shard_jobs().search(to, read);
                return false;
            }
        };
        self.search_runner().begin_search(to, read, clock, scope)
    }

    /// Implements WATCH by storing the precondition for each key in the session.
    fn watch_keys(
        &self,
        client: &Client,
        db: usize,
        argv: &[&[u8]],
        clock: UnixMillis,
    ) -> ReadStatus {
        let mut watched = Vec::new();
        for key in argv.iter().skip(1) {
            match self.machine().watch(db, key, clock) {
                WatchOutcome::Token(token) => watched.push(token),
                WatchOutcome::AwaitStamp(stamp) => return ReadStatus::AwaitStamp(stamp),
            }
        }
        client.session.borrow_mut().transaction.watch(watched);
        let is_answered = client.replies.borrow_mut().answer_read(&Reply::Ok);
        client.charge_session();
        if is_answered { ReadStatus::Answered } else { ReadStatus::Unsent }
    }

    /// Continues a SYNC that is at the head of its reply queue, now that the state includes all
    /// writes that were acknowledged before it.
    fn await_dump(&mut self, client: &Rc<Client>) {
        let to = ReplyTo::new(client, client.replies.borrow_mut().defer_head_read());
        if self.config().persistence.is_off() {
            self.replica.request_dump(&self.front.env, to);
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
