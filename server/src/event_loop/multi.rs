//! Transactions: MULTI queues commands in the session, WATCH collects preconditions, and EXEC
//! proposes both as one request. The node-local commands of a transaction run after the state
//! machine has applied the other commands (`client/exec_plan.rs`). A single node
//! answers a transaction that only reads without the log.

use std::rc::Rc;
use std::time::Duration;

use steadfast_core::acl::{AclContext, DEFAULT};
use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::entry;
use steadfast_core::machine::ReadOutcome;
use steadfast_core::spec::Flags;

use super::dispatch::{CallState, send_reply};
use super::local::{LOCAL_BYTES_PER_BYTE, local_bytes};
use super::reads::Read;
use super::{EventLoop, shard};
use crate::client::login::Login;
use crate::client::packed::PackedCommands;
use crate::client::session::Session;
use crate::client::transaction::Exec;
use crate::client::{Client, ExecPlan, PlannedCall, ReadRoute, ReplySlot};
use crate::commands::{
    LocalHandler, ResolvedCommand, authenticate, find, planned_select, run_hello, selected_database,
};
use crate::errors;
use crate::frontend::{Access, Frontend};
use crate::replica::AppliedTransaction;
use crate::resp::{Protocol, encoded_bytes_max};
use crate::stats::{EXEC, RunningCommand};

/// A transaction that reads for longer is abandoned and run through the log, which limits its work.
const UNLOGGED_EXEC_MAX: Duration = Duration::from_millis(20);

impl EventLoop {
    fn admit_queued(&mut self, call: &CallState<'_>, argv: &[&[u8]]) -> Result<(), ReplyError> {
        self.admit_command(call, find(argv)?, argv).map_err(|error| {
            let aborts = error.text().starts_with(b"OOM ") || error == ReplyError::NO_REPLICAS;
            if aborts { errors::exec_aborted_by(&error) } else { error }
        })?;
        self.replicated_part(&mut None, argv).map(drop)
    }

    /// Handles WATCH. The command is rejected if the keys would make the EXEC request too large, or
    /// if the node has no memory for them.
    pub(super) fn watch(&mut self, client: &Rc<Client>, call: &CallState<'_>, argv: &[&[u8]]) {
        let key_bytes: usize = argv.iter().map(|key| key.len()).sum();
        let mut session = client.session.borrow_mut();
        let error = if session.transaction.watched_bytes() + key_bytes > self.config().max_request {
            errors::TRANSACTION_TOO_LARGE
        } else if client.account.set_session(session.memory_bytes(argv)) {
            drop(session);
            self.enqueue_read(client, call.settings, ReadRoute::Watch, argv);
            // A following EXEC needs the precondition, so later commands wait until it is recorded.
            let mut replies = client.replies.borrow_mut();
            if !replies.is_empty() && !is_injected(Canary::WatchNotAwaited) {
                replies.stall();
            }
            return;
        } else {
            errors::NO_MEMORY_FOR_REQUEST
        };
        session.transaction.fail_watch();
        send_reply(client, call, &Reply::Error(error));
    }

    /// Handles EXEC by proposing one request with the watched revisions as preconditions.
    /// Node-local commands run after the request has been applied.
    pub(super) fn exec(&mut self, client: &Rc<Client>, call: &CallState<'_>) {
        let taken = client.session.borrow_mut().transaction.take();
        let Exec { calls, has_local_calls, watched } = match taken {
            Ok(exec) => exec,
            Err(error) => {
                if error == errors::EXEC_AFTER_FAILED_WATCH {
                    coverage::reached(Mark::WatchRejected);
                }
                let erased = self.erased_reply(call).filter(|_| error == errors::EXEC_ABORTED);
                return send_reply(client, call, &Reply::Error(erased.unwrap_or(error)));
            }
        };
        if calls.count() == 0 && watched.is_empty() {
            return send_reply(client, call, &Reply::Array(Vec::new()));
        }
        if let Err(error) = calls.commands().try_for_each(|argv| self.admit_queued(call, &argv)) {
            // for example, the disk has filled up since the command was queued
            return send_reply(client, call, &Reply::Error(error));
        }
        if watched.is_empty()
            && let Err(error) = shard::admit_exec(self, call, &calls)
        {
            return send_reply(client, call, &Reply::Error(error));
        }
        let lookups = self.machine().stats().lookups();
        if watched.is_empty() && self.exec_reads(client, call, &calls) {
            return;
        }
        self.machine().stats().reset_lookups(lookups);
        let (plan, replacements) =
            if has_local_calls { self.plan_exec(client, &calls) } else { Default::default() };
        let (mut replacements, mut refused) = (replacements.iter(), plan.refused().into_iter());
        let (mut db, mut flags) = (call.settings.db, Flags::empty());
        let databases = self.machine().settings().databases();
        let calls = calls.commands().filter(|_| refused.next() != Some(true));
        let calls = calls.filter_map(|argv| match find(&argv) {
            Ok(ResolvedCommand::Local(_)) => {
                // a queued SELECT has not run yet, but already affects later commands
                db = selected_database(&argv, databases).unwrap_or(db);
                let replacement = replacements.next()?.as_ref()?;
                Some((db as u16, replacement.iter().map(Vec::as_slice).collect()))
            }
            found => {
                flags |= found.map_or(Flags::empty(), ResolvedCommand::flags);
                Some((db as u16, argv))
            }
        });
        let has_local = plan.calls.iter().any(|call| *call != PlannedCall::Logged);
        #[cfg(feature = "canaries")]
        if is_injected(Canary::ExecNotAtomic) && !has_local && watched.is_empty() {
            return self.exec_non_atomically(client, call, &calls.collect::<Vec<_>>());
        }
        let exec = has_local.then(|| Box::new(plan));
        let (id, slot) = (client.id, ReplySlot::Pending { protocol: call.settings.protocol, exec });
        let ticket = self.replica.propose(&mut self.front, client, slot, |batch, latest| {
            let once = call.once.filter(|_| !is_injected(Canary::OnceIgnoredByExec));
            entry::push_once(batch, once, |batch| {
                entry::push_transaction_from::<&[u8]>(batch, id, latest, &watched, calls);
            });
        });
        if has_local {
            // later commands must see the effects of the node-local commands
            client.replies.borrow_mut().stall();
        }
        self.replica.order_publishes_after(client, ticket, flags, &[]);
        if flags.is_subscription() {
            client.begin_subscribing();
        }
    }

    /// On a sole voter, answers a transaction that only reads without a log entry, so that it waits
    /// for no sync. Libraries wrap plain pipelines in MULTI. Returns false if it must be logged.
    fn exec_reads(
        &mut self,
        client: &Client,
        call: &CallState<'_>,
        calls: &PackedCommands,
    ) -> bool {
        let (settings, Self { front, replica, .. }) = (call.settings, self);
        let (user, machine) = (call.user.as_deref().unwrap_or(DEFAULT), replica.machine());
        let needs_log = call.once.is_some()
            || machine.shard().is_some() // only the state machine compares the slots
            || machine.settings().notifies_misses()
            || !replica.status().sole_voter()
            || replica.readable_index().is_none()
            || !client.replies.borrow().is_empty();
        let allowed_read = |argv| match find(argv) {
            Ok(found @ ResolvedCommand::Core(spec)) => {
                let is_allowed =
                    |_: &_| machine.users().check(user, &found.acl_request(argv)).is_ok();
                spec.handler.reader(argv).filter(is_allowed).map(|handler| (spec, handler))
            }
            _ => None,
        };
        let argvs: Vec<_> = calls.commands().filter(|_| !needs_log).collect();
        if needs_log || !argvs.iter().all(|argv| allowed_read(argv).is_some()) {
            return false;
        }
        let (clock, mut replies, mut reads) =
            (replica.log_time(&front.env), Vec::new(), Vec::new());
        let (mut began, mut free_bytes) = (front.env.now(), front.clients.budget().read_bytes());
        let deadline = began + UNLOGGED_EXEC_MAX;
        for argv in &argvs {
            let Some((spec, handler)) = allowed_read(argv).filter(|_| began <= deadline) else {
                return false;
            };
            let read = Read { client, spec, argv, user, settings, clock, began };
            let reply = match read.call(front, replica, handler) {
                // The state machine decides how an error affects the rest of a transaction.
                ReadOutcome::AwaitStamp(_) | ReadOutcome::Reply(Reply::Error(_)) => return false,
                ReadOutcome::Reply(reply) => reply,
            };
            let bytes = LOCAL_BYTES_PER_BYTE * encoded_bytes_max(&reply, settings.protocol);
            let Some(left) = free_bytes.checked_sub(bytes as u64) else { return false };
            (free_bytes, began) = (left, front.env.now());
            reads.push((read, began.saturating_sub(read.began)));
            replies.push(reply);
        }
        let is_answered =
            client.replies.borrow_mut().try_reply(settings.protocol, &Reply::Array(replies));
        for (read, took) in reads.into_iter().filter(|_| is_answered) {
            let began = front.env.now().saturating_sub(took);
            Read { began, ..read }.finish(front, replica, &Reply::Ok);
        }
        is_answered
    }

    /// Decides where each queued command runs. For each node-local command, also returns the
    /// command that replaces it in the log, if any.
    fn plan_exec(
        &self,
        client: &Client,
        calls: &PackedCommands,
    ) -> (ExecPlan, Vec<Option<Vec<Vec<u8>>>>) {
        // a queued CONFIG SET has not run yet, but already affects later commands
        let mut config = None;
        let (mut plan, mut replacements) = (ExecPlan::default(), Vec::new());
        let endpoints = client.session.borrow().endpoints.clone();
        let mut scratch = Session::new(client.id, endpoints, Login::default(), 0);
        let access = Access { acl_log: None, ..self.access() };
        for argv in calls.commands() {
            let found = find(&argv).ok();
            if let Some(Err(error)) =
                found.map(|found| check_queued_login(&mut scratch, access, found, &argv))
            {
                plan.calls.push(PlannedCall::Refused(error));
                continue;
            }
            if found.is_some_and(|found| found.name() == "MONITOR") {
                plan.calls.push(PlannedCall::Refused(errors::MONITOR_IN_MULTI));
                continue;
            }
            if !matches!(found, Some(ResolvedCommand::Local(_))) {
                plan.calls.push(PlannedCall::Logged);
                continue;
            }
            let local_argv = || planned_select(&argv, self.machine().settings().databases());
            let (planned, replacement) =
                if let Ok(Some(replicated)) = self.replicated_part(&mut config, &argv) {
                    (PlannedCall::LoggedThenLocal(local_argv()), Some(replicated))
                } else if let Some(logged) =
                    self.logged_unblock_argv(&argv).or_else(|| self.logged_argv(&argv))
                {
                    (PlannedCall::Logged, Some(logged))
                } else {
                    (PlannedCall::Local(local_argv()), None)
                };
            plan.calls.push(planned);
            replacements.push(replacement);
        }
        (plan, replacements)
    }

    /// An injected bug: proposes each command of a transaction as a separate request.
    #[cfg(feature = "canaries")]
    fn exec_non_atomically(
        &mut self,
        client: &Rc<Client>,
        call: &CallState<'_>,
        calls: &[(u16, Vec<&[u8]>)],
    ) {
        client.replies.borrow_mut().reply_array_header(calls.len());
        for (db, argv) in calls {
            let slot = ReplySlot::Pending { protocol: call.settings.protocol, exec: None };
            self.replica.propose(&mut self.front, client, slot, |batch, latest| {
                entry::push_command(batch, client.id, latest, *db, argv);
            });
            // The requests of one proposal would still be applied together.
            if self.replica.may_send_proposals(&self.front) {
                self.replica.send_proposals(&self.front.env);
            }
        }
    }

    /// Runs the node-local commands of an applied transaction, and sends its reply.
    pub(super) fn finish_exec(&mut self, transaction: AppliedTransaction) {
        let AppliedTransaction { to, plan, replies: applied, index } = transaction;
        let client = &to.client;
        let (mut closes, only_last_reply, mut reply_bytes) = (false, plan.only_last_reply, 0);
        self.begin_commands();
        let reply = plan.execute(applied, |argv| {
            let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
            let Ok(found @ ResolvedCommand::Local(spec)) = find(&argv) else {
                return Reply::Error(ReplyError::SYNTAX);
            };
            let request = found.acl_request(&argv);
            if let Err(error) =
                self.access().authorize(&client.session.borrow(), &request, AclContext::Multi)
            {
                return Reply::Error(error);
            }
            let (reply, closing) = self.call_local(client, spec, &argv);
            closes |= closing.is_some();
            reply_bytes += LOCAL_BYTES_PER_BYTE * encoded_bytes_max(&reply, Protocol::Resp2);
            if reply_bytes as u64 > self.budget().read_bytes() {
                // the transaction was applied, so its remaining commands still run
                client.replies.borrow_mut().evict();
                return Reply::Nil;
            }
            let command = RunningCommand { name: spec.name, flags: spec.flags };
            self.front.stats.activity.record_local_command(
                &self.front.env,
                client,
                command,
                &argv,
                &reply,
            );
            reply
        });
        if !only_last_reply {
            let Session { exec_name, protocol, .. } = *client.session.borrow();
            let Frontend { env, stats, .. } = &mut self.front;
            stats.activity.record_local_command(env, client, EXEC, &[&exec_name], &reply);
            client.replies.borrow_mut().set_exec_protocol(protocol);
        }
        if closes {
            client.replies.borrow_mut().close_after_replies();
        }
        client.charge_session();
        client.record_write(index);
        to.send(&self.front.clients, &reply);
    }
}

/// Checks the next command of a transaction against the user that an earlier `AUTH` or `HELLO` in
/// it logs in, as Redis does. Those two run only after the other commands have been applied, so
/// they are tried in advance on the session `scratch`.
fn check_queued_login(
    scratch: &mut Session,
    access: Access<'_>,
    found: ResolvedCommand,
    argv: &[&[u8]],
) -> Result<(), ReplyError> {
    // A failed login changes nothing. Its error is reported when the command actually runs.
    match found.name() {
        "AUTH" => drop(authenticate(scratch, access, argv)),
        "HELLO" => drop(run_hello(scratch, access, argv)),
        _ if scratch.login.is_authenticated() => {
            access.authorize(scratch, &found.acl_request(argv), AclContext::Multi)?;
        }
        _ => {}
    }
    Ok(())
}

/// Queues a command inside MULTI.
pub(super) fn queue(
    client: &Rc<Client>,
    call: &CallState<'_>,
    found: ResolvedCommand,
    argv: &[&[u8]],
    bytes_max: usize,
) {
    let mut session = client.session.borrow_mut();
    let reply = if found.flags().contains(Flags::NO_MULTI) {
        session.transaction.fail();
        Reply::Error(errors::NOT_IN_MULTI)
    } else {
        if found.name() == "CLIENT|CACHING" {
            session.queue_caching(argv[2]);
        }
        let local_bytes =
            if matches!(found, ResolvedCommand::Local(_)) { local_bytes(found, argv) } else { 0 };
        let used = session.memory_bytes(&[]);
        let fits = |more| client.account.fits_session(used + more);
        session.transaction.queue(argv, local_bytes, bytes_max, fits)
    };
    drop(session);
    client.charge_session();
    send_reply(client, call, &reply);
}

/// Whether a command runs immediately inside MULTI instead of being queued.
pub(super) fn runs_immediately_in_multi(found: ResolvedCommand) -> bool {
    match found {
        ResolvedCommand::Core(_) => false,
        ResolvedCommand::Local(spec) => {
            !matches!(
                spec.handler,
                LocalHandler::Plain(_)
                    | LocalHandler::Once
                    | LocalHandler::Unblock
                    | LocalHandler::Logged(_)
                    | LocalHandler::Await(_)
                    | LocalHandler::Dump
            ) || spec.flags.contains(Flags::NO_QUEUE)
        }
    }
}
