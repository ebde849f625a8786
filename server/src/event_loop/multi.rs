//! Transactions: MULTI queues commands in the session, WATCH collects preconditions, and EXEC
//! proposes both as one request. The node-local commands of a transaction run after the state
//! machine has applied the other commands (`client/exec_plan.rs`). A single node
//! answers a transaction that only reads without the log.

use std::rc::Rc;
use std::time::Duration;

use steadfast_core::acl::{AclContext, AclRequest, DEFAULT};
use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::error::{Code, ReplyError};
use steadfast_core::base::key_hash::slot_of;
use steadfast_core::base::reply::Reply;
use steadfast_core::entry;
use steadfast_core::machine::ReadOutcome;
use steadfast_core::spec::{CommandSpec, Flags};

use super::EventLoop;
use super::admission::{LOCAL_BYTES_PER_BYTE, local_bytes};
use super::reads::Read;
use super::request::{CallState, Request, send_reply};
use super::shard::routing;
use super::writes::record_proposal;
use crate::client::login::Login;
use crate::client::session::Session;
use crate::client::transaction::{Exec, QueuedCall, QueuedCalls};
use crate::client::{Client, ExecPlan, PlannedCall, ReadRoute, ReplySlot};
use crate::commands::{LocalHandler, ResolvedCommand, find, planned_select, selected_database};
use crate::errors;
use crate::frontend::{Access, Frontend};
use crate::replica::{AppliedTransaction, Replica};
use crate::resp::{Protocol, encoded_bytes_max};
use crate::stats::{EXEC, RunningCommand};

/// A transaction that reads for longer is abandoned and run through the log, which limits its work.
const UNLOGGED_EXEC_MAX: Duration = Duration::from_millis(20);

impl EventLoop {
    /// Queues a command inside MULTI.
    pub(super) fn queue(&mut self, client: &Client, call: &CallState, request: &Request<'_>) {
        let (handler, flags, argv) = (request.local_handler(), request.flags(), request.argv);
        let mut session = client.session.borrow_mut();
        match handler {
            // Inside EXEC, the command cannot wait for the leader's response.
            Some(LocalHandler::Await(_)) => {
                self.replica.raft(&self.front.env).query_match_indexes();
            }
            Some(LocalHandler::Caching(_)) => session.queue_caching(argv[2]),
            _ => {}
        }
        let reply = if flags.contains(Flags::NO_MULTI) {
            session.transaction.fail();
            Reply::Error(errors::NOT_IN_MULTI)
        } else {
            let (spec, local_bytes) = match request.command {
                ResolvedCommand::Core(spec) => (Some(spec), 0),
                ResolvedCommand::Local(_) => (None, local_bytes(request)),
            };
            let queued = QueuedCall { spec, flags, may_write: request.may_write, local_bytes };
            let used = session.memory_bytes(&[]);
            let fits = |more| client.account.fits_session(used + more);
            session.transaction.queue(&queued, argv, self.config().max_request, fits)
        };
        drop(session);
        client.charge_session();
        send_reply(client, call, &reply);
        self.front.stats.activity.leave_untimed(); // the command is timed when EXEC runs
    }

    /// Repeats the checks of the queued commands whose result may have changed. For example, the disk
    /// may have filled up.
    fn admit_exec(
        &mut self,
        call: &CallState,
        request: &Request<'_>,
        Exec { calls, watched, .. }: &Exec,
    ) -> Result<(), ReplyError> {
        for (spec, argv) in calls.iter() {
            let queued = request.queued(self.config(), spec, &argv);
            self.check_state(call, &queued).map_err(|error| match error.code() {
                Some(Code::OutOfMemory | Code::NoReplicas) => errors::exec_aborted_by(&error),
                _ => error,
            })?;
            if let Some(handler) = queued.local_handler() {
                self.replicated_part(&mut None, handler, &argv)?;
            }
        }
        if self.front.links.is_some() && self.machine().shard().is_none() {
            let queued =
                calls.iter().map(|(spec, argv)| ResolvedCommand::queued(spec, &argv).slot(&argv));
            let watched = watched.iter().map(|it| Ok(Some(slot_of(&it.key))));
            routing::record_cross_slot(&mut self.front, request, queued.chain(watched));
        }
        match request.once.filter(|_| watched.is_empty()) {
            Some(once) => routing::admit_exec(self.view(), call, once, calls),
            None => Ok(()),
        }
    }

    /// Handles WATCH. The command is rejected if the keys would make the EXEC request too large, or
    /// if the node has no memory for them.
    pub(super) fn watch(&mut self, client: &Rc<Client>, call: &CallState, argv: &[&[u8]]) {
        if call.in_multi {
            return send_reply(client, call, &Reply::Error(errors::WATCH_IN_MULTI));
        }
        let session = client.session.borrow();
        let checked =
            session.transaction.check_watch(argv, self.config().max_request).and_then(|()| {
                let fits = client.account.set_session(session.memory_bytes(argv));
                fits.then_some(()).ok_or(errors::NO_MEMORY_FOR_REQUEST)
            });
        drop(session);
        if let Err(error) = checked {
            client.replies.borrow_mut().close_if_watch_is_lost(&error);
            return send_reply(client, call, &Reply::Error(error));
        }
        self.enqueue_read(client, call.settings, ReadRoute::Watch, argv);
        // A following EXEC needs the precondition, so later commands wait until it is recorded.
        let mut replies = client.replies.borrow_mut();
        if !replies.is_empty() && !is_injected(Canary::WatchNotAwaited) {
            replies.stall();
        }
    }

    /// Handles EXEC by proposing one request with the watched revisions as preconditions.
    /// Node-local commands run after the request has been applied.
    pub(super) fn exec(&mut self, client: &Rc<Client>, call: &CallState, request: &Request<'_>) {
        client.session.borrow_mut().record_exec_name(request.argv);
        let taken = client.session.borrow_mut().transaction.take();
        let taken = taken.map_err(|error| {
            // A queued command may have lost its permission since an earlier attempt was applied.
            let once = request.once.filter(|_| error.code() == Some(Code::ExecAbort));
            once.and_then(|id| self.machine().erased_once_reply(call.user.as_deref(), *id))
                .unwrap_or(error)
        });
        let exec = match taken {
            Ok(exec) if exec.calls.count() == 0 && exec.watched.is_empty() => {
                return send_reply(client, call, &Reply::Array(Vec::new()));
            }
            taken => taken.and_then(|exec| self.admit_exec(call, request, &exec).map(|()| exec)),
        };
        let exec = match exec {
            Ok(exec) => exec,
            Err(error) => return send_reply(client, call, &Reply::Error(error)),
        };
        let lookups = self.machine().stats().lookups();
        let may_only_read =
            exec.watched.is_empty() && !exec.calls.may_write() && request.once.is_none();
        if !(may_only_read && exec_reads(&mut self.front, &self.replica, client, call, &exec.calls))
        {
            self.machine().stats().reset_lookups(lookups);
            self.propose_exec(client, call, request, exec);
        }
    }

    fn propose_exec(
        &mut self,
        client: &Rc<Client>,
        call: &CallState,
        request: &Request<'_>,
        exec: Exec,
    ) {
        let Exec { calls, has_local_calls, watched } = exec;
        let (plan, replacements) =
            if has_local_calls { self.plan_exec(client, &calls) } else { Default::default() };
        let (mut replacements, mut refused) = (replacements.iter(), plan.refused().into_iter());
        let (mut db, flags) = (call.settings.db, calls.flags());
        let databases = self.machine().settings().databases();
        let calls = calls.iter().filter(|_| refused.next() != Some(true));
        let calls = calls.filter_map(|(spec, argv)| {
            if spec.is_some() {
                return Some((db as u16, argv));
            }
            // a queued SELECT has not run yet, but already affects later commands
            db = selected_database(&argv, databases).unwrap_or(db);
            let replacement = replacements.next()?.as_ref()?;
            Some((db as u16, replacement.iter().map(Vec::as_slice).collect()))
        });
        let has_local = plan.calls.iter().any(|call| *call != PlannedCall::Logged);
        #[cfg(feature = "canaries")]
        if is_injected(Canary::ExecNotAtomic) && !has_local && watched.is_empty() {
            return self.exec_non_atomically(client, call, &calls.collect::<Vec<_>>());
        }
        let exec = has_local.then(|| Box::new(plan));
        let (id, slot) = (client.id, ReplySlot::Pending { protocol: call.settings.protocol, exec });
        let ticket = self.replica.propose(&mut self.front, client, slot, |batch, latest| {
            let once = request.once.filter(|_| !is_injected(Canary::OnceIgnoredByExec));
            entry::push_once(batch, once, |batch| {
                entry::push_transaction_from::<&[u8]>(batch, id, latest, &watched, calls);
            });
        });
        if has_local {
            // later commands must see the effects of the node-local commands
            client.replies.borrow_mut().stall();
        }
        record_proposal(&mut self.replica, client, ticket, flags, &[]);
    }

    /// Decides where each queued command runs. For each node-local command, also returns the
    /// command that replaces it in the log, if any.
    fn plan_exec(
        &self,
        client: &Client,
        calls: &QueuedCalls,
    ) -> (ExecPlan, Vec<Option<Vec<Vec<u8>>>>) {
        // a queued CONFIG SET has not run yet, but already affects later commands
        let mut config = None;
        let (mut plan, mut replacements) = (ExecPlan::default(), Vec::new());
        let endpoints = client.session.borrow().endpoints.clone();
        let mut scratch = Session::new(client.id, endpoints, Login::default(), 0);
        let access = Access { acl_log: None, ..self.access() };
        for (spec, argv) in calls.iter() {
            let found = ResolvedCommand::queued(spec, &argv);
            if let Err(error) = check_queued_login(&mut scratch, access, found, &argv) {
                plan.calls.push(PlannedCall::Refused(error));
                continue;
            }
            let ResolvedCommand::Local(local) = found else {
                plan.calls.push(PlannedCall::Logged);
                continue;
            };
            if let LocalHandler::Monitor(_) = local.handler {
                plan.calls.push(PlannedCall::Refused(errors::MONITOR_IN_MULTI));
                continue;
            }
            let local_argv = || planned_select(&argv, self.machine().settings().databases());
            let (planned, replacement) = if let Ok(Some(replicated)) =
                self.replicated_part(&mut config, local.handler, &argv)
            {
                (PlannedCall::LoggedThenLocal(local_argv()), Some(replicated))
            } else if let Some(logged) = self.logged_argv(local.handler, &argv) {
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
        call: &CallState,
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
                self.replica.number_waiting_requests(&self.front.env);
                self.replica.send_numbered();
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
    match found {
        ResolvedCommand::Local(CommandSpec {
            handler: LocalHandler::Session(log_in),
            flags,
            ..
        }) if flags.contains(Flags::NO_AUTH) => {
            drop(log_in(scratch, access, argv));
        }
        _ if scratch.login.is_authenticated() => {
            access.authorize(scratch, &found.acl_request(argv), AclContext::Multi)?;
        }
        _ => {}
    }
    Ok(())
}

/// On a sole voter, answers a transaction that only reads without a log entry, so that it waits for no
/// sync. Libraries wrap plain pipelines in MULTI. Returns false if it must be logged.
fn exec_reads(
    front: &mut Frontend,
    replica: &Replica,
    client: &Client,
    call: &CallState,
    calls: &QueuedCalls,
) -> bool {
    let (user, machine) = (call.user.as_deref().unwrap_or(DEFAULT), replica.machine());
    let needs_log = machine.shard().is_some() // only the state machine compares the slots
        || machine.settings().notifies_misses()
        || !replica.status().sole_voter()
        || replica.readable_index().is_none()
        || !client.replies.borrow().is_empty();
    let allowed_reads = calls.iter().map(|(spec, argv)| {
        let handler = spec?.handler.reader(&argv)?;
        machine.users().check(user, &AclRequest::new(spec?, &argv)).ok()?;
        Some((spec?, handler, argv))
    });
    let Some(calls) = (!needs_log).then(|| allowed_reads.collect::<Option<Vec<_>>>()).flatten()
    else {
        return false;
    };
    let (settings, clock) = (call.settings, replica.log_time(&front.env));
    if calls.iter().any(|(spec, ..)| spec.may_read_time()) {
        replica.offer_read_time(&front.env);
    }
    let (mut began, mut free_bytes) = (front.env.now(), front.clients.budget().read_bytes());
    let (deadline, mut replies, mut reads) = (began + UNLOGGED_EXEC_MAX, Vec::new(), Vec::new());
    for &(spec, handler, ref argv) in &calls {
        if began > deadline {
            return false;
        }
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
        Read { began: front.env.now().saturating_sub(took), ..read }.finish(front, replica, None);
    }
    is_answered
}
