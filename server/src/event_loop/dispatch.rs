//! Decides how a command runs, in this order: lookup, arity, authentication, loading, memory, permissions, MULTI, route. A read goes to
//! `reads.rs` and a node-local command to `local.rs`. A write is proposed, unless it would change nothing.

use std::rc::Rc;

use steadfast_core::acl::Context;
use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::entry;
use steadfast_core::machine::ReadOutcome;
use steadfast_core::spec::{CommandSpec, Flags};
use steadfast_core::txn::Handler;

use super::EventLoop;
use super::multi::{leaves_multi, queue};
use super::reads::waiting_read;
use crate::client::login::UserName;
use crate::client::session::Consistency;
use crate::client::{Client, Purpose, Slot};
use crate::commands::{Found, LocalHandler, find, known_name};
use crate::errors;
use crate::replica::sandbox::contain_read;
use crate::resp::Protocol;
use crate::stats::{Counter, Running};

/// The session's state when a command arrives, read once.
#[allow(clippy::struct_excessive_bools)] // each is a fact of its own
pub(super) struct Call {
    pub(super) protocol: Protocol,
    pub(super) db: usize,
    pub(super) consistency: Consistency,
    pub(super) in_multi: bool,
    pub(super) authenticated: bool,

    pub(super) user: UserName,
    /// Whether the client speaks RESP2 and has subscriptions.
    pub(super) only_listens: bool,
    /// MONITOR.
    pub(super) monitors: bool,
    /// CLIENT NO-TOUCH.
    pub(super) no_touch: bool,
    /// Whether the client caches what this command reads (CLIENT TRACKING).
    pub(super) is_kept: bool,
    pub(super) at_sentinel: bool,
    /// Whether the node serves this client yet.
    pub(super) served: bool,
}

impl EventLoop {
    /// Starts a run of commands from one connection.
    #[inline]
    pub(super) fn begin_commands(&mut self) {
        self.timers.wake();
        self.front.stats.activity.begin_commands(&self.front.env);
    }

    /// Runs one command of a client or queues it, and records it in the statistics.
    #[inline]
    pub(super) fn run_command(&mut self, client: &Rc<Client>, argv: &[&[u8]]) {
        self.dispatch(client, argv);
        let has_failed = client.replies.borrow().has_error();
        if has_failed {
            self.note_error(client, argv);
        }
        self.front.stats.activity.end_command(&self.front.env, client, argv, has_failed);
    }

    #[cold]
    fn note_error(&mut self, client: &Client, argv: &[&[u8]]) {
        let error = client.replies.borrow_mut().take_error().expect("the caller has seen it");
        self.front.stats.activity.note_command_error(&error, || known_name(argv));
    }

    #[inline]
    fn dispatch(&mut self, client: &Rc<Client>, argv: &[&[u8]]) {
        if argv.is_empty() {
            return; // an empty multibulk is no command, and is owed no reply
        }
        self.front.stats.counters.add(Counter::CommandsReceived, 1);
        let (only_listens, served) =
            (self.only_listens(client), self.front.lifecycle.serves(client.id));
        let call = {
            let mut session = client.session.borrow_mut();
            session.begin_command();
            Call {
                protocol: session.answers_in(),
                db: session.db,
                consistency: session.consistency,
                in_multi: session.multi.is_some(),
                authenticated: session.authenticated,
                user: session.user.clone(),
                only_listens,
                monitors: session.monitors,
                no_touch: session.no_touch,
                is_kept: session.remembers_reads(),
                at_sentinel: session.ends.at_sentinel,
                served,
            }
        };
        let found = find(argv);
        client.session.borrow_mut().last_command =
            found.as_ref().map_or("NULL", |found| found.name());
        match found
            .and_then(|found| self.admit_and_permit(client, &call, found, argv).map(|()| found))
        {
            Ok(found) if call.at_sentinel && found.flags().is_subscription() => {
                listen(client, &call, found, argv);
            }
            Ok(found) if call.in_multi && !leaves_multi(found) => {
                if matches!(found, Found::Local(spec) if matches!(spec.handler, LocalHandler::Await(_)))
                {
                    self.replica.raft().query_match_indexes(); // when it runs it can't wait for the answer
                }
                queue(client, &call, found, argv, self.config().max_request);
                self.front.stats.activity.leave_untimed(); // it runs with its EXEC
            }
            Ok(Found::Core(spec)) if only_listens && spec.name == "PING" => {
                answer(client, &call, &pong(argv));
            }
            Ok(Found::Core(spec)) => self.route(client, &call, spec, argv),
            Ok(Found::Local(spec)) => {
                self.run_local(client, &call, spec, argv);
                if !matches!(spec.handler, LocalHandler::Watch) {
                    client.charge_session(); // WATCH charges its keys ahead, because it may run later
                }
            }
            Err(error) => self.refuse_command(client, &call, argv, error),
        }
    }

    /// Runs all checks that a command must pass before it runs or is queued.
    #[inline]
    fn admit_and_permit(
        &mut self,
        client: &Client,
        call: &Call,
        found: Found,
        argv: &[&[u8]],
    ) -> Result<(), ReplyError> {
        self.admit_command(call, found, argv)?;
        let activity = &mut self.front.stats.activity;
        activity.begin_command(Running { name: found.name(), flags: found.flags() });
        if !matches!(found, Found::Core(spec) if spec.handler.is_write()) {
            activity.catch_up(&self.front.env);
        }
        if self.is_guarded(&call.user) {
            self.permit(client, found, argv, Context::Toplevel)?;
        }
        if matches!(found, Found::Local(_)) || call.at_sentinel {
            self.admit_local(found, argv)?;
            if found.name() == "CONFIG|SET" {
                let is_local = client.session.borrow().ends.client.is_local();
                self.config().mode.check_config_set(is_local, argv)?;
            }
        }
        Ok(())
    }

    /// Answers a command that was not admitted.
    #[cold]
    fn refuse_command(
        &mut self,
        client: &Rc<Client>,
        call: &Call,
        argv: &[&[u8]],
        error: ReplyError,
    ) {
        if argv.first().is_some_and(is_exec) {
            client.session.borrow_mut().discard(); // an EXEC ends its transaction, whatever is wrong with it
            client.charge_session();
            answer(client, call, &Reply::Error(errors::exec_aborted_by(&error)));
        } else if is_http(argv) {
            self.front.stats.counters.log_http_request(self.front.env.now());
            client.replies.borrow_mut().abandon(); // it is told nothing
        } else {
            self.front.stats.counters.note_rejection(&error);
            client.session.borrow_mut().fail_multi();
            answer(client, call, &Reply::Error(error));
        }
    }

    /// Checks authentication, the phase of the node, the mode of the connection, and for a write, whether there is room.
    pub(super) fn admit_command(
        &mut self,
        call: &Call,
        found: Found,
        argv: &[&[u8]],
    ) -> Result<(), ReplyError> {
        let flags = found.flags();
        self.let_in(call.served, call.authenticated, flags)?;
        if self.front.lifecycle.is_closing() {
            return Err(errors::shutting_down());
        }
        if self.replica.check_health().is_err() {
            self.admit_while_unhealthy(found)?;
        }
        let early = is_planted(Canary::ServesTooEarly) && self.replica.status().leader_id() != 0;
        let serving = call.served || early;
        if !serving && !flags.contains(Flags::STALE) {
            coverage::reached(Mark::RefusedLoading);
            return Err(self.replica.loading_error(&self.front.lifecycle));
        }
        if call.only_listens && !is_for_subscribers(flags) {
            return Err(errors::only_listens(found.name()));
        }
        if call.monitors && touches_keys(found) {
            return Err(errors::ONLY_MONITORS);
        }
        match found {
            Found::Core(spec) if spec.handler.is_write() => {
                // The log would refuse it as well.
                let may_grow =
                    spec.flags.contains(Flags::DENY_OOM) && !self.front.lifecycle.is_importing();
                if may_grow && self.machine().is_full() {
                    return Err(self.evictor.refuse_when_full(&self.replica, &mut self.front));
                }
                if self.machine().lacks_replicas()
                    && !self.front.lifecycle.is_importing()
                    && spec.writes_data()
                {
                    return Err(ReplyError::NO_REPLICAS);
                }
                self.replica.admit_write(&self.front.env, spec.flags).or_else(|error| {
                    let is_read = !call.in_multi && self.machine().is_read_only_script(spec, argv);
                    if is_read { Ok(()) } else { Err(error) }
                })
            }
            _ => Ok(()),
        }
    }

    /// Refuses a command unless it needs no data. An operator ends a dispute by removing a dead voter, so `RAFT` commands still run.
    #[cold]
    fn admit_while_unhealthy(&mut self, found: Found) -> Result<(), ReplyError> {
        if found.flags().intersects(Flags::STALE | Flags::WHILE_DIVERGED)
            || is_planted(Canary::DivergedNodeServes)
        {
            return Ok(());
        }
        self.front.stats.counters.add(Counter::Refused, 1);
        self.replica.check_health()
    }

    /// Whether a client speaks RESP2 and has subscriptions, so that it may run few other commands.
    #[inline]
    fn only_listens(&self, client: &Client) -> bool {
        if !client.is_subscriber() {
            return false;
        }
        let session = client.session.borrow();
        let has_none = self.front.clients.subscriptions(self.machine(), &session).is_empty();
        if has_none {
            client.note_no_subscriptions();
        }
        session.protocol == Protocol::Resp2 && !has_none
    }

    fn route(
        &mut self,
        client: &Rc<Client>,
        call: &Call,
        spec: &CommandSpec<Handler>,
        argv: &[&[u8]],
    ) {
        match spec.handler.reader(argv) {
            // It looks at no key: it is answered as what the node knows by itself, also without a quorum.
            Some(read) if spec.flags.contains(Flags::STALE) => {
                let clock = self.replica.log_time_at(self.front.stats.activity.began());
                let seed = self.replica.read_seed();
                self.machine().limit_reads(self.budget().read_bytes());
                let run = || self.machine().read_by(read, call.db, argv, clock, seed);
                match contain_read(run) {
                    ReadOutcome::Reply(reply) => answer(client, call, &reply),
                    ReadOutcome::AwaitStamp(_) => {
                        self.enqueue_read(
                            client,
                            waiting_read(client, call, argv, Purpose::Answer),
                        );
                    }
                }
            }
            Some(read) if !self.logs_reads(call) => self.read(client, call, read, argv),
            None if self.machine().is_read_only_script(spec, argv) && !self.logs_reads(call) => {
                self.enqueue_read(client, waiting_read(client, call, argv, Purpose::Script));
            }
            _ => {
                if let Handler::Unless { no_op, .. } = spec.handler
                    && self.answer_no_op(client, call, no_op, argv)
                {
                    return;
                }
                let may_wait = spec.handler.may_wait(argv);
                if may_wait
                    && !spec.handler.is_write()
                    && let Err(refusal) = self.replica.admit_write(&self.front.env, spec.flags)
                {
                    return answer(client, call, &Reply::Error(refusal)); // others were asked before
                }
                // Confirmations are what a subscriber is told, not answers.
                let told = spec.flags.is_subscription().then(|| client.session.borrow().protocol);
                let protocol = told.unwrap_or(call.protocol);
                let slot = Slot::Pending { protocol, exec: None };
                let (id, db) = (client.id, call.db as u16);
                let ticket =
                    self.replica.propose(&mut self.front, client, slot, |batch, latest| {
                        entry::push_command(batch, id, latest, db, argv);
                    });
                if spec.flags.is_subscription() {
                    client.begin_subscribing();
                }
                if may_wait {
                    client.block_state.propose(ticket);
                    client.replies.borrow_mut().stall(); // what follows must not overtake it
                }
                if is_planted(Canary::AnswersAhead) {
                    answer_ahead(client, spec, argv);
                }
            }
        }
    }
}

/// SUBSCRIBE and the like at the sentinel's port.
fn listen(client: &Rc<Client>, call: &Call, found: Found, argv: &[&[u8]]) {
    let told = client.subscribe_at_sentinel(found.name(), argv);
    let reply = told.filter(|_| !call.in_multi).unwrap_or_else(|| {
        client.session.borrow_mut().fail_multi();
        Reply::Error(errors::NOT_AT_SENTINEL)
    });
    answer(client, call, &reply);
    client.charge_session();
}

/// Whether this is a line of an HTTP request, which a web page may have had somebody's browser send. The lines behind it may be commands.
pub(super) fn is_http(argv: &[&[u8]]) -> bool {
    let name = argv[0];
    name.eq_ignore_ascii_case(b"POST") || name.eq_ignore_ascii_case(b"Host:")
}

/// Whether a command is about keys, or sends a message: to Redis a client that monitors is a replica, which may do neither.
fn touches_keys(found: Found) -> bool {
    matches!(found, Found::Core(spec)
        if !spec.keys.is_none() || spec.handler.is_write() && !spec.flags.is_subscription())
}

pub(super) fn is_exec(name: &&[u8]) -> bool {
    name.eq_ignore_ascii_case(b"EXEC")
}

pub(super) fn answer(client: &Client, call: &Call, reply: &Reply<'_>) {
    client.replies.borrow_mut().answer(call.protocol, reply);
}

/// Whether a RESP2 client with subscriptions may run a command.
fn is_for_subscribers(flags: Flags) -> bool {
    flags.is_subscription() || flags.contains(Flags::WHILE_SUBSCRIBED)
}

/// What PING answers a RESP2 client with subscriptions: to it, everything is a message.
fn pong(argv: &[&[u8]]) -> Reply<'static> {
    match argv {
        [_] => Reply::Array(vec![Reply::bulk(b"pong"), Reply::bulk(b"")]),
        [_, said] => Reply::Array(vec![Reply::bulk(b"pong"), Reply::bulk_owned(*said)]),
        _ => Reply::Error(steadfast_core::spec::wrong_arity("ping")),
    }
}

/// An injected bug: a plain SET is answered before it is applied.
fn answer_ahead(client: &Client, spec: &CommandSpec<Handler>, argv: &[&[u8]]) {
    if spec.name == "SET" && argv.len() == 3 {
        client.replies.borrow_mut().fill_last(&Reply::Ok);
    }
}
