//! Validates and routes commands. The steps are, in order: lookup, arity, authentication, loading
//! state, memory, permissions, MULTI and routing. Reads go to `reads.rs`, and node-local commands
//! to `local.rs`. A write is proposed unless it is a no-op.

use std::rc::Rc;

use steadfast_core::acl::{AclContext, DEFAULT};
use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::number::parse_int;
use steadfast_core::base::reply::Reply;
use steadfast_core::commands::TABLE;
use steadfast_core::entry::{self, OnceId};
use steadfast_core::spec::{CommandSpec, Flags, KeyAccess, Keys};
use steadfast_core::txn::{Handler, NoOpHandler};

use super::multi::{queue, runs_immediately_in_multi};
use super::reads::Read;
use super::{EventLoop, shard};
use crate::client::login::UserName;
use crate::client::session::Consistency;
use crate::client::{CallSettings, Client, CoreSpec, ReadRoute, ReplySlot, WaitingRead};
use crate::commands::{LocalHandler, ONCE, ResolvedCommand, find, known_name, unwrap_once};
use crate::errors;
use crate::info::health;
use crate::replica::sandbox::contain_no_op;
use crate::resp::Protocol;
use crate::stats::{Counter, RunningCommand};

/// A copy of the session's state, taken when a command arrives.
#[allow(clippy::struct_excessive_bools)] // the flags are independent
pub(super) struct CallState<'a> {
    pub(super) client_id: u64,
    pub(super) settings: CallSettings,
    pub(super) in_multi: bool,
    pub(super) authenticated: bool,

    pub(super) user: UserName,
    /// Whether the client speaks RESP2 and has subscriptions.
    pub(super) in_subscriber_mode: bool,
    /// Whether the client has run MONITOR.
    pub(super) is_monitor: bool,
    pub(super) at_sentinel: bool,
    /// Whether the node has started serving this client.
    pub(super) served: bool,
    /// The id that the client has sent with the command, using ONCE.
    pub(super) once: Option<&'a OnceId<'a>>,
}

impl EventLoop {
    /// Called before a connection runs a batch of commands.
    #[inline]
    pub(super) fn begin_commands(&mut self) {
        self.timers.wake();
        self.front.stats.activity.begin_commands(&self.front.env);
    }

    /// Runs or queues one command from a client, and records it in the statistics.
    #[inline]
    pub(super) fn run_command(
        &mut self,
        client: &Rc<Client>,
        argv: &[&[u8]],
        once: Option<&OnceId<'_>>,
    ) {
        self.dispatch(client, argv, once);
        let has_failed = client.replies.borrow().has_error();
        if has_failed {
            self.record_error(client, argv);
        }
        self.front.stats.activity.end_command(&self.front.env, client, argv, has_failed);
    }

    #[cold]
    fn record_error(&mut self, client: &Client, argv: &[&[u8]]) {
        let error =
            client.replies.borrow_mut().take_error().expect("the caller checked for an error");
        self.front.stats.activity.record_command_error(&error, || known_name(argv));
    }

    #[inline]
    fn dispatch(&mut self, client: &Rc<Client>, argv: &[&[u8]], once: Option<&OnceId<'_>>) {
        if argv.is_empty() {
            return; // an empty multibulk is not a command and gets no reply
        }
        self.front.stats.counters.add(Counter::CommandsReceived, 1);
        if self.replica.is_unavailable() && self.close_if_cluster_is_needed(client, argv) {
            return;
        }
        let (in_subscriber_mode, served) =
            (self.in_subscriber_mode(client), self.front.lifecycle.serves(client.id));
        let call = {
            let mut session = client.session.borrow_mut();
            session.begin_command();
            CallState {
                client_id: client.id,
                settings: session.call_settings(),
                in_multi: session.transaction.is_open(),
                authenticated: session.login.is_authenticated(),
                user: session.login.user().clone(),
                in_subscriber_mode,
                is_monitor: session.is_monitor,
                at_sentinel: session.endpoints.is_sentinel_port,
                served,
                once,
            }
        };
        let found = find(argv);
        client.session.borrow_mut().last_command =
            found.as_ref().map_or("NULL", |found| found.name());
        match found
            .and_then(|found| self.admit_and_authorize(client, &call, found, argv).map(|()| found))
        {
            Ok(found) if call.at_sentinel && found.flags().is_subscription() => {
                subscribe_at_sentinel(client, &call, found, argv);
            }
            Ok(found) if call.in_multi && !runs_immediately_in_multi(found) => {
                if matches!(found, ResolvedCommand::Local(spec) if matches!(spec.handler, LocalHandler::Await(_)))
                {
                    // inside EXEC the command cannot wait for the leader's response
                    self.replica.raft().query_match_indexes();
                }
                queue(client, &call, found, argv, self.config().max_request);
                self.front.stats.activity.leave_untimed(); // the command is timed when EXEC runs
            }
            Ok(ResolvedCommand::Core(spec)) if in_subscriber_mode && spec.name == "PING" => {
                send_reply(client, &call, &subscriber_pong(argv));
            }
            Ok(ResolvedCommand::Core(spec)) if self.is_local_publish(&call, spec.flags, argv) => {
                let login = || client.session.borrow().login.clone();
                let copy =
                    || WaitingRead::new(ReadRoute::Publish(spec), argv, call.settings, login());
                self.replica.publish(
                    &mut self.front,
                    client,
                    call.settings.protocol,
                    spec,
                    argv,
                    copy,
                );
            }
            Ok(ResolvedCommand::Core(spec)) => self.route(client, &call, spec, argv),
            Ok(ResolvedCommand::Local(spec)) => {
                self.run_local(client, &call, spec, argv);
                if !matches!(spec.handler, LocalHandler::Watch) {
                    // WATCH charges its keys in advance, because it may run later
                    client.charge_session();
                }
            }
            Err(error) => self.reject_command(client, &call, argv, error),
        }
    }

    /// Runs all checks that a command must pass before it runs or is queued.
    #[inline]
    fn admit_and_authorize(
        &mut self,
        client: &Client,
        call: &CallState<'_>,
        found: ResolvedCommand,
        argv: &[&[u8]],
    ) -> Result<(), ReplyError> {
        self.admit_command(call, found, argv)?;
        let activity = &mut self.front.stats.activity;
        activity.begin_command(RunningCommand { name: found.name(), flags: found.flags() });
        if !matches!(found, ResolvedCommand::Core(spec) if spec.handler.is_write()) {
            activity.restart_timer_if_stale(&self.front.env);
        }
        if self.access().needs_acl_check(&call.user) {
            let (access, session) = (self.access(), client.session.borrow());
            access.authorize(&session, &found.acl_request(argv), AclContext::Toplevel)?;
            if self.is_recorded(call, found, argv) {
                let argv = [ONCE.name.as_bytes()];
                let once = ResolvedCommand::Local(ONCE).acl_request(&argv);
                access.authorize(&session, &once, AclContext::Toplevel)?;
            }
        }
        if matches!(found, ResolvedCommand::Local(_)) || call.at_sentinel {
            self.admit_local(found, argv)?;
            if found.name() == "CONFIG|SET" {
                let is_local = client.session.borrow().endpoints.client.is_local();
                self.config().mode.check_config_set(is_local, argv)?;
            }
        }
        Ok(())
    }

    /// Returns whether the command was sent with ONCE, and its reply must be recorded. Repeating a
    /// read or a node-local command is harmless.
    #[inline]
    pub(super) fn is_recorded(
        &self,
        call: &CallState<'_>,
        found: ResolvedCommand,
        argv: &[&[u8]],
    ) -> bool {
        call.once.is_some()
            && match found {
                ResolvedCommand::Core(spec) => {
                    spec.handler.is_write()
                        && spec.handler.reader(argv).is_none()
                        && !spec.flags.is_subscription()
                        && (may_become_write(spec)
                            || !self.machine().is_read_only_script(spec, argv))
                }
                ResolvedCommand::Local(spec) => {
                    matches!(spec.handler, LocalHandler::Exec | LocalHandler::Logged(_))
                }
            }
    }

    /// Returns whether a command runs a script that needs no log entry.
    #[inline]
    fn is_script_read(
        &self,
        call: &CallState<'_>,
        spec: &'static CommandSpec<Handler>,
        argv: &[&[u8]],
    ) -> bool {
        self.machine().is_read_only_script(spec, argv)
            && !self.is_recorded(call, ResolvedCommand::Core(spec), argv)
    }

    /// Returns whether a command publishes a message that needs no log entry.
    #[inline]
    fn is_local_publish(&self, call: &CallState<'_>, flags: Flags, argv: &[&[u8]]) -> bool {
        self.replica.is_local_publish(flags, argv) && !call.in_multi && call.once.is_none()
    }

    /// Sends the error for a command that was not admitted.
    #[cold]
    fn reject_command(
        &mut self,
        client: &Rc<Client>,
        call: &CallState<'_>,
        argv: &[&[u8]],
        error: ReplyError,
    ) {
        if is_http(argv) {
            self.front.stats.counters.log_http_request(self.front.env.now());
            return client.replies.borrow_mut().abandon(); // close without a reply
        }
        if !is_exec(argv) {
            self.front.stats.counters.record_rejection(&error);
        }
        if argv[0].eq_ignore_ascii_case(b"WATCH") && error.text().starts_with(b"TRYAGAIN ") {
            client.session.borrow_mut().transaction.fail_watch(); // the rest of the pipeline may run
        }
        let erased = self.erased_reply(call).filter(|_| error.text().starts_with(b"NOPERM "));
        let error = fail_transaction(client, argv, error, call.served);
        let error = erased.or_else(|| self.explain_loading(call, argv)).unwrap_or(error);
        send_reply(client, call, &Reply::Error(error));
    }

    /// On an unavailable node, closes the connection if its command needs the log or the address of
    /// the leader, and returns true in that case. A read that has to wait ends at the next tick.
    #[cold]
    fn close_if_cluster_is_needed(&mut self, client: &Client, argv: &[&[u8]]) -> bool {
        let in_multi = client.session.borrow().transaction.is_open();
        let is_needed = self.is_logged(client, argv, false)
            || find(argv).is_ok_and(|found| match found {
                // A node that is too small never starts, so its reads would get LOADING forever.
                ResolvedCommand::Core(spec) if self.replica.is_too_small() => spec.name != "PING",
                ResolvedCommand::Core(spec) => in_multi && spec.handler.is_write(),
                ResolvedCommand::Local(spec) => spec.flags.contains(Flags::DISCOVERY),
            });
        if is_needed {
            self.front.stats.counters.add(Counter::Refused, 1);
            client.replies.borrow_mut().mute_and_close();
        }
        is_needed
    }

    /// Returns the error for a RAFT command on a node that is not serving yet. It states the
    /// reason, because such a node cannot check the password that INFO may need.
    fn explain_loading(&self, call: &CallState<'_>, argv: &[&[u8]]) -> Option<ReplyError> {
        if call.served || !argv[0].eq_ignore_ascii_case(b"RAFT") {
            return None;
        }
        health::readiness_problem(self.view()).map(|it| errors::loading_because(&it.message))
    }

    /// Returns `NOREPLY` if the command repeats a ONCE request whose reply was erased. A permission
    /// error would wrongly tell the client that the request was not applied.
    pub(super) fn erased_reply(&self, call: &CallState<'_>) -> Option<ReplyError> {
        self.machine().erased_once_reply(call.user.as_deref(), *call.once?)
    }

    /// Checks authentication, the node's lifecycle phase, the connection's mode and, for a write,
    /// the free memory and disk space.
    pub(super) fn admit_command(
        &mut self,
        call: &CallState<'_>,
        found: ResolvedCommand,
        argv: &[&[u8]],
    ) -> Result<(), ReplyError> {
        let flags = found.flags();
        self.access().check_authenticated(call.served, call.authenticated, flags)?;
        if self.replica.is_unavailable()
            && found.name() == "PING"
            && !call.in_multi
            && call.settings.consistency == Consistency::Linearizable
        {
            // Clients take PONG as proof that their next command will work.
            return Err(errors::LOADING);
        }
        if self.replica.check_health().is_err() {
            self.admit_while_unhealthy(found)?;
        }
        let early = is_injected(Canary::ServesTooEarly) && self.replica.status().leader_id() != 0;
        let serving = call.served || early;
        if !serving && !flags.contains(Flags::STALE) {
            coverage::reached(Mark::RejectedLoading);
            return Err(errors::LOADING);
        }
        if call.in_subscriber_mode && !is_allowed_for_subscribers(flags) {
            return Err(errors::subscriber_mode(found.name()));
        }
        if call.is_monitor && touches_keys(found) {
            return Err(errors::MONITOR_MODE);
        }
        shard::admit(self, call, found, argv)?;
        match found {
            ResolvedCommand::Core(spec) if spec.handler.is_write() => {
                if matches!(spec.keys, Keys::Fenced { .. }) {
                    self.resolve_fenced(argv)?;
                }
                // The state machine repeats these two checks. It exempts imports, and a retry must
                // get its recorded reply.
                let is_checked = !self.front.lifecycle.is_importing() && call.once.is_none();
                if is_checked && spec.flags.contains(Flags::DENY_OOM) && self.machine().is_full() {
                    return Err(self.evictor.reject_out_of_memory(&self.replica, &mut self.front));
                }
                if self.machine().has_too_few_replicas() && is_checked && spec.writes_data() {
                    return Err(ReplyError::NO_REPLICAS);
                }
                self.replica.admit_write(spec.flags).or_else(|error| {
                    if !call.in_multi && self.is_script_read(call, spec, argv)
                        || self.is_local_publish(call, flags, argv)
                        || self.is_release(call, spec, argv)
                    {
                        Ok(())
                    } else {
                        Err(error)
                    }
                })
            }
            _ => Ok(()),
        }
    }

    /// Returns whether a command, with or without FENCED, acknowledges a job or releases a lock.
    #[cold]
    fn is_release(
        &self,
        call: &CallState<'_>,
        spec: &'static CommandSpec<Handler>,
        argv: &[&[u8]],
    ) -> bool {
        let (spec, argv) =
            self.fenced_command(spec, argv).map_or((spec, argv), |inner| (inner, &argv[3..]));
        let client = self.front.clients.subscriber(call.client_id);
        // For a script, the result tells the user whether an argument equals the value of a key.
        let may_get = |key: &[u8]| {
            let (user, get) = (call.user.as_deref().unwrap_or(DEFAULT), [&b"GET"[..], key]);
            find(&get).is_ok_and(|found| {
                self.machine().users().check(user, &found.acl_request(&get)).is_ok()
            })
        };
        (!matches!(spec.handler, Handler::Script { .. }) || spec.keys.extract(argv).all(may_get))
            && self.machine().is_release((client, call.settings.db), spec, argv)
            && !is_injected(Canary::DeletesNeedDiskSpace)
    }

    /// Returns the inner command if this is a valid call of FENCED.
    #[inline]
    fn fenced_command(
        &self,
        spec: &CommandSpec<Handler>,
        argv: &[&[u8]],
    ) -> Option<&'static CommandSpec<Handler>> {
        matches!(spec.keys, Keys::Fenced { .. }).then(|| self.resolve_fenced(argv).ok())?
    }

    /// Returns the inner command of FENCED, or rejects a call that can never run. Its inner command
    /// could be one like AUTH, whose arguments must not reach the log.
    #[cold]
    fn resolve_fenced(&self, argv: &[&[u8]]) -> Result<&'static CommandSpec<Handler>, ReplyError> {
        let [_, _, token, name, rest @ ..] = argv else { return Err(ReplyError::SYNTAX) };
        parse_int(token).ok_or(ReplyError::NOT_AN_INTEGER)?;
        let real = self.config().real_name(name);
        TABLE.resolve_fenced(&[&[real.as_deref().unwrap_or(name)], rest].concat())
    }

    /// Rejects any command that needs the data set. `RAFT` commands still run, because an operator
    /// may have to remove a dead voter to resolve a digest dispute.
    #[cold]
    fn admit_while_unhealthy(&mut self, found: ResolvedCommand) -> Result<(), ReplyError> {
        if found.flags().intersects(Flags::STALE | Flags::WHILE_DIVERGED)
            || is_injected(Canary::DivergedNodeServes)
        {
            return Ok(());
        }
        self.front.stats.counters.add(Counter::Refused, 1);
        self.replica.check_health()
    }

    /// Whether the client is in subscriber mode, meaning that it uses RESP2 and has subscriptions.
    /// Only a few commands are allowed in this mode.
    #[inline]
    fn in_subscriber_mode(&self, client: &Client) -> bool {
        if !client.is_subscriber() {
            return false;
        }
        let session = client.session.borrow();
        let has_none = self.front.clients.subscriptions(self.machine(), &session).is_empty();
        if has_none {
            client.record_no_subscriptions();
        }
        session.protocol == Protocol::Resp2 && !has_none
    }

    fn route(
        &mut self,
        client: &Rc<Client>,
        call: &CallState<'_>,
        spec: &'static CommandSpec<Handler>,
        argv: &[&[u8]],
    ) {
        let (settings, reader) = (call.settings, spec.handler.reader(argv));
        if reader.is_some() {
            self.front.stats.activity.leave_untimed();
            self.front.stats.activity.restart_timer_if_stale(&self.front.env);
        }
        match reader {
            Some(read) if spec.flags.contains(Flags::STALE) => {
                self.read_now(client, call, (spec, read), argv)
            }
            Some(_) if spec.flags.contains(Flags::ALL_SHARDS) => {
                let route = ReadRoute::Search(spec, shard::search_target(self));
                self.enqueue_read(client, settings, route, argv);
            }
            Some(read) if !self.logs_reads(settings.consistency) => {
                self.read(client, call, (spec, read), argv)
            }
            None if self.is_script_read(call, spec, argv)
                && !self.logs_reads(settings.consistency) =>
            {
                self.enqueue_read(client, settings, ReadRoute::Script(spec), argv);
            }
            _ if spec.flags.contains(Flags::CHANGES_DEFINITIONS)
                && shard::shares_definitions(self) =>
            {
                shard::forward(self, client, call, argv, None);
            }
            _ => self.write(client, call, spec, argv),
        }
    }

    /// Whether reads go through the log, so that they can publish `keymiss` events. Reads bypass
    /// the log while it is not accepting writes.
    pub(super) fn logs_reads(&self, consistency: Consistency) -> bool {
        self.machine().settings().notifies_misses()
            && consistency == Consistency::Linearizable
            && !self.replica.is_unavailable()
            && !self.replica.status().lacks_disk_space()
    }

    /// Answers a write that changes nothing without a log entry, if a linearizable read could run
    /// immediately. Returns true if the write was answered.
    ///
    /// A no-op write must not overtake any in-flight write. For example, a client whose `SET` timed
    /// out may clean up with `DEL`, on any connection and any node.
    fn answer_no_op(
        &mut self,
        client: &Client,
        call: &CallState<'_>,
        (spec, no_op): (CoreSpec, NoOpHandler),
        argv: &[&[u8]],
    ) -> bool {
        let (mut replies, Self { front, replica, .. }) = (client.replies.borrow_mut(), self);
        if !(replies.is_empty()
            && replica.proposals().is_empty()
            && front.env.config().skip_noop_writes)
        {
            return false;
        }
        let index = replica.read_index(&front.env, Consistency::Linearizable);
        let index = index.map(|index| index.max(replica.status().last_index()));
        let index = if is_injected(Canary::NoOpWithoutIndex) { Some(0) } else { index };
        if index.is_none() || index > replica.readable_index() {
            return false;
        }
        front.stats.activity.restart_timer_if_stale(&front.env);
        let (user, began) = (call.user.as_deref().unwrap_or(DEFAULT), front.stats.activity.began());
        let (settings, clock) = (call.settings, replica.log_time_at(began));
        let context =
            Read { client, spec, argv, user, settings, clock, began }.context(front, replica);
        let Some(reply) = contain_no_op(|| replica.machine().no_op_reply(&context, no_op, argv))
        else {
            return false;
        };
        replies.reply(settings.protocol, &reply);
        // as in Redis, a later WAIT covers the state that this command saw
        client.record_write(replica.machine().applied_index());
        true
    }

    /// Proposes a command, unless it is a no-op.
    #[inline]
    fn write(
        &mut self,
        client: &Rc<Client>,
        call: &CallState<'_>,
        spec: &'static CommandSpec<Handler>,
        argv: &[&[u8]],
    ) {
        let once = call.once.filter(|_| self.is_recorded(call, ResolvedCommand::Core(spec), argv));
        if let Handler::WriteUnlessNoOp { no_op, .. } = spec.handler
            && once.is_none()
            && self.answer_no_op(client, call, (spec, no_op), argv)
        {
            return;
        }
        // A fenced pop never blocks, but its job needs the same cleanup.
        let may_wait = spec.handler.may_block(argv)
            || self
                .fenced_command(spec, argv)
                .is_some_and(|inner| inner.flags.contains(Flags::POPS_JOB));
        if may_wait
            && !spec.handler.is_write()
            && let Err(error) = self.replica.admit_write(spec.flags)
        {
            // write commands were already checked on admission
            return send_reply(client, call, &Reply::Error(error));
        }
        // Subscription confirmations are push messages, not replies.
        let push_protocol = spec.flags.is_subscription().then(|| client.session.borrow().protocol);
        let protocol = push_protocol.unwrap_or(call.settings.protocol);
        let slot = ReplySlot::Pending { protocol, exec: None };
        let (id, db) = (client.id, call.settings.db as u16);
        let ticket = self.replica.propose(&mut self.front, client, slot, |batch, latest| {
            entry::push_once(batch, once, |batch| {
                entry::push_command(batch, id, latest, db, argv);
            });
        });
        if spec.flags.is_subscription() {
            client.begin_subscribing();
            self.replica.await_confirmation((id, ticket), spec, argv);
        }
        if spec.name == "LOAD|BEGIN" {
            client.begin_load();
        }
        self.replica.order_publishes_after(client, ticket, spec.flags, argv);
        if may_wait {
            client.block_state.propose(ticket);
            // later commands must not overtake this one
            client.replies.borrow_mut().stall();
        }
        if is_injected(Canary::ReplyBeforeApply) {
            reply_before_apply(client, spec, argv);
        }
    }
}

/// Fails the transaction that a rejected command belongs to, and returns the error for the client.
fn fail_transaction(
    client: &Client,
    argv: &[&[u8]],
    error: ReplyError,
    is_served: bool,
) -> ReplyError {
    if !is_served && argv[0].eq_ignore_ascii_case(b"MULTI") {
        // The commands after it could otherwise run one by one, once the node serves.
        client.replies.borrow_mut().close_after_replies();
    }
    let error = if is_exec(argv) {
        // EXEC ends its transaction even if it is rejected
        client.session.borrow_mut().transaction.discard();
        errors::exec_aborted_by(&error)
    } else {
        client.session.borrow_mut().transaction.fail();
        error
    };
    client.charge_session();
    error
}

/// Rejects a command because a script is running or memory is short, and returns the error that was
/// sent. `argv` may consist of the command's name alone. The caller counts the error.
pub(super) fn reject_for_now(
    client: &Client,
    argv: &[&[u8]],
    error: ReplyError,
    is_served: bool,
) -> ReplyError {
    // The rest of the pipeline may be able to run. Its EXEC must not succeed without the WATCH.
    if argv[0].eq_ignore_ascii_case(b"WATCH") {
        client.session.borrow_mut().transaction.fail_watch();
    }
    let error = fail_transaction(client, argv, error, is_served);
    send_outside_dispatch(client, &Reply::Error(error.clone()));
    error
}

/// Sends a reply, and keeps dispatch from counting an error in it for the next command.
pub(super) fn send_outside_dispatch(client: &Client, reply: &Reply<'_>) {
    let protocol = client.session.borrow().reply_protocol();
    let mut replies = client.replies.borrow_mut();
    replies.reply(protocol, reply);
    replies.take_error();
}

/// Whether a call that is read-only now may write by the time it runs. That is true of FCALL,
/// because its function can be replaced.
fn may_become_write(spec: &CommandSpec<Handler>) -> bool {
    spec.flags.contains(Flags::RUNS_LIBRARY)
        && spec.keys.flags(0).access().contains(KeyAccess::WRITE)
}

/// Handles SUBSCRIBE and related commands on the Sentinel port.
fn subscribe_at_sentinel(
    client: &Rc<Client>,
    call: &CallState<'_>,
    found: ResolvedCommand,
    argv: &[&[u8]],
) {
    let confirmation = client.subscribe_at_sentinel(found.name(), argv);
    let reply = confirmation.filter(|_| !call.in_multi).unwrap_or_else(|| {
        client.session.borrow_mut().transaction.fail();
        Reply::Error(errors::NOT_AT_SENTINEL)
    });
    send_reply(client, call, &reply);
    client.charge_session();
}

/// Whether this is a line of an HTTP request. A malicious web page can make a browser send an HTTP
/// request whose later lines are Redis commands.
pub(super) fn is_http(argv: &[&[u8]]) -> bool {
    let name = argv[0];
    name.eq_ignore_ascii_case(b"POST") || name.eq_ignore_ascii_case(b"Host:")
}

/// Whether a command accesses keys or publishes a message. Redis treats a MONITOR client as a
/// replica, and does not allow it to do either.
fn touches_keys(found: ResolvedCommand) -> bool {
    matches!(found, ResolvedCommand::Core(spec)
        if !spec.keys.is_none() || spec.handler.is_write() && !spec.flags.is_subscription())
}

/// Whether a command is EXEC, with or without ONCE.
pub(super) fn is_exec(argv: &[&[u8]]) -> bool {
    let argv = unwrap_once(argv).map_or(argv, |(_, inner)| inner);
    argv.first().is_some_and(|name| name.eq_ignore_ascii_case(b"EXEC"))
}

pub(super) fn send_reply(client: &Client, call: &CallState<'_>, reply: &Reply<'_>) {
    client.replies.borrow_mut().reply(call.settings.protocol, reply);
}

/// Whether a RESP2 client with subscriptions may run a command.
fn is_allowed_for_subscribers(flags: Flags) -> bool {
    flags.is_subscription() || flags.contains(Flags::WHILE_SUBSCRIBED)
}

/// Returns the PING reply for a RESP2 client with subscriptions. The reply is formatted like a
/// Pub/Sub message.
fn subscriber_pong(argv: &[&[u8]]) -> Reply<'static> {
    match argv {
        [_] => Reply::Array(vec![Reply::bulk(b"pong"), Reply::bulk(b"")]),
        [_, message] => Reply::Array(vec![Reply::bulk(b"pong"), Reply::bulk_owned(*message)]),
        _ => Reply::Error(steadfast_core::spec::wrong_arity("ping")),
    }
}

/// An injected bug: a plain SET is answered before it is applied.
fn reply_before_apply(client: &Client, spec: &CommandSpec<Handler>, argv: &[&[u8]]) {
    if spec.name == "SET" && argv.len() == 3 {
        client.replies.borrow_mut().fill_last(&Reply::Ok);
    }
}
