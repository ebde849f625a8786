//! Transactions: MULTI queues commands in the session, WATCH collects preconditions, and EXEC proposes both as one request. The node-local
//! commands of a transaction run after the log has applied the others (`client/exec_plan.rs`).

use std::rc::Rc;

use steadfast_core::acl::Context;
use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::entry;
use steadfast_core::spec::Flags;

use super::EventLoop;
use super::dispatch::{Call, answer};
use super::local::{LOCAL_BYTES_PER_BYTE, local_bytes};
use super::queued_login::QueuedLogin;
use super::reads::waiting_read;
use crate::client::packed::PackedCommands;
use crate::client::session::Session;
use crate::client::{Client, ExecPlan, Planned, Purpose, Slot};
use crate::commands::{Found, LocalHandler, find, planned_select, selected_database};
use crate::errors;
use crate::frontend::Frontend;
use crate::replica::AppliedTransaction;
use crate::resp::{Protocol, encoded_bytes_max};
use crate::stats::{EXEC, Running};

impl EventLoop {
    fn admit_queued(&mut self, call: &Call, argv: &[&[u8]]) -> Result<(), ReplyError> {
        self.admit_command(call, find(argv)?, argv).map_err(|error| {
            let aborts = error.text().starts_with(b"OOM ") || error == ReplyError::NO_REPLICAS;
            if aborts { errors::exec_aborted_by(&error) } else { error }
        })?;
        self.shared_part(&mut None, argv).map(drop)
    }

    /// WATCH. It is refused if EXEC could not carry the keys in its one request, or the node has no memory for them.
    pub(super) fn watch(&mut self, client: &Rc<Client>, call: &Call, argv: &[&[u8]]) {
        let more: usize = argv.iter().map(|key| key.len()).sum();
        let mut session = client.session.borrow_mut();
        let refusal = if session.watched_bytes() + more > self.config().max_request {
            errors::TRANSACTION_TOO_LARGE
        } else if client.account.set_session(session.memory_bytes(argv)) {
            drop(session);
            self.enqueue_read(client, waiting_read(client, call, argv, Purpose::Watch));
            // What follows may need the precondition (EXEC), so it waits until there is one.
            let mut replies = client.replies.borrow_mut();
            if !replies.is_empty() && !is_planted(Canary::WatchNotAwaited) {
                replies.stall();
            }
            return;
        } else {
            errors::NO_MEMORY_FOR_REQUEST
        };
        session.watch_refused = true;
        answer(client, call, &Reply::Error(refusal));
    }

    /// EXEC: one request with the watched revisions as preconditions. Local commands wait for its answer.
    pub(super) fn exec(&mut self, client: &Rc<Client>, call: &Call) {
        let (multi, watched, watch_refused) = {
            let mut session = client.session.borrow_mut();
            let Some(multi) = session.multi.take() else {
                drop(session);
                return answer(client, call, &Reply::Error(errors::EXEC_WITHOUT_MULTI));
            };
            let refused = session.watch_refused;
            (multi, session.unwatch(), refused)
        };
        if multi.failed {
            return answer(client, call, &Reply::Error(errors::EXEC_ABORTED));
        }
        if watch_refused {
            coverage::reached(Mark::WatchRefused);
            return answer(client, call, &Reply::Error(errors::EXEC_WITHOUT_ITS_WATCH));
        }
        if multi.calls.count() == 0 && watched.is_empty() {
            return answer(client, call, &Reply::Array(Vec::new()));
        }
        if let Err(error) =
            multi.calls.commands().try_for_each(|argv| self.admit_queued(call, &argv))
        {
            return answer(client, call, &Reply::Error(error)); // the disk has filled up since it was queued, say
        }
        let (plan, replacements) = if multi.local_bytes > 0 {
            self.plan_exec(client, &multi.calls)
        } else {
            Default::default()
        };
        let mut replacements = replacements.iter();
        let (mut db, mut subscribes) = (call.db, false);
        let databases = self.machine().settings().databases();
        let mut refused = plan.refused().into_iter();
        let calls = multi.calls.commands().filter(|_| refused.next() != Some(true));
        let calls = calls.filter_map(|argv| match find(&argv) {
            Ok(Found::Local(_)) => {
                db = selected_database(&argv, databases).unwrap_or(db); // a SELECT moves the commands behind it, though it has not run
                let replacement = replacements.next()?.as_ref()?;
                Some((db as u16, replacement.iter().map(Vec::as_slice).collect()))
            }
            found => {
                subscribes |= found.is_ok_and(|found| found.flags().is_subscription());
                Some((db as u16, argv))
            }
        });
        let has_local = plan.calls.iter().any(|call| *call != Planned::Logged);
        #[cfg(feature = "canaries")]
        if is_planted(Canary::ExecInPieces) && !has_local && watched.is_empty() {
            return self.exec_in_pieces(client, call, &calls.collect::<Vec<_>>());
        }
        let exec = has_local.then(|| Box::new(plan));
        let (id, slot) = (client.id, Slot::Pending { protocol: call.protocol, exec });
        self.replica.propose(&mut self.front, client, slot, |batch, latest| {
            entry::push_transaction_from::<&[u8]>(batch, id, latest, &watched, calls);
        });
        if has_local {
            client.replies.borrow_mut().stall(); // what follows must see what they change
        }
        if subscribes {
            client.begin_subscribing();
        }
    }

    /// Decides where each queued command runs. Also returns, for each node-local one, the command that replaces it in the log, if any.
    fn plan_exec(
        &self,
        client: &Client,
        calls: &PackedCommands,
    ) -> (ExecPlan, Vec<Option<Vec<Vec<u8>>>>) {
        let mut config = None; // a change of settings holds for the commands behind it, though it has not run
        let (mut plan, mut replacements) = (ExecPlan::default(), Vec::new());
        let mut login = QueuedLogin::new(&client.session.borrow());
        for argv in calls.commands() {
            let found = find(&argv).ok();
            if let Some(Err(refusal)) = found.map(|found| login.admit(self, found, &argv)) {
                plan.calls.push(Planned::Refused(refusal));
                continue;
            }
            if found.is_some_and(|found| found.name() == "MONITOR") {
                plan.calls.push(Planned::Refused(errors::MONITOR_IN_MULTI));
                continue;
            }
            if !matches!(found, Some(Found::Local(_))) {
                plan.calls.push(Planned::Logged);
                continue;
            }
            let own = || planned_select(&argv, self.machine().settings().databases());
            let (planned, replacement) =
                if let Ok(Some(shared)) = self.shared_part(&mut config, &argv) {
                    (Planned::Behind(own()), Some(shared))
                } else if let Some(words) =
                    self.unblocks_in_log(&argv).or_else(|| self.logged_words(&argv))
                {
                    (Planned::Logged, Some(words))
                } else {
                    (Planned::Here(own()), None)
                };
            plan.calls.push(planned);
            replacements.push(replacement);
        }
        (plan, replacements)
    }

    /// A planted bug: each command of a transaction is a request of its own.
    #[cfg(feature = "canaries")]
    fn exec_in_pieces(&mut self, client: &Rc<Client>, call: &Call, calls: &[(u16, Vec<&[u8]>)]) {
        client.replies.borrow_mut().answer_head(calls.len());
        for (db, argv) in calls {
            let slot = Slot::Pending { protocol: call.protocol, exec: None };
            self.replica.propose(&mut self.front, client, slot, |batch, latest| {
                entry::push_command(batch, client.id, latest, *db, argv);
            });
        }
    }

    /// Runs the node-local commands of an applied transaction, and sends its reply.
    pub(super) fn finish_exec(&mut self, transaction: AppliedTransaction) {
        let AppliedTransaction { to, plan, replies: applied, index } = transaction;
        let client = &to.client;
        let (mut closes, answers_last, mut reply_bytes) = (false, plan.answers_last, 0);
        self.begin_commands();
        let reply = plan.carry_out(applied, |argv| {
            let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
            let Ok(found @ Found::Local(spec)) = find(&argv) else {
                return Reply::Error(ReplyError::SYNTAX);
            };
            let user = client.session.borrow().user.clone();
            if self.is_guarded(&user)
                && let Err(refusal) = self.permit(client, found, &argv, Context::Multi)
            {
                return Reply::Error(refusal);
            }
            let (reply, close) = self.call_local(client, spec, &argv);
            closes |= close;
            let reply = reply.unwrap_or(Reply::Ok);
            reply_bytes += LOCAL_BYTES_PER_BYTE * encoded_bytes_max(&reply, Protocol::Resp2);
            if reply_bytes as u64 > self.budget().read_bytes() {
                client.replies.borrow_mut().evict(); // the transaction was applied, so its remaining commands still run
                return Reply::Nil;
            }
            let command = Running { name: spec.name, flags: spec.flags };
            self.front.stats.activity.note_local(&self.front.env, client, command, &argv, &reply);
            reply
        });
        if !answers_last {
            let Session { exec_name, protocol, .. } = *client.session.borrow();
            let Frontend { env, stats, .. } = &mut self.front;
            stats.activity.note_local(env, client, EXEC, &[&exec_name], &reply);
            client.replies.borrow_mut().answer_exec_in(protocol);
        }
        if closes {
            client.replies.borrow_mut().close_after_replies();
        }
        client.charge_session();
        client.note_write(index);
        to.send(&self.front.clients, &reply);
    }
}

/// Inside MULTI: keeps the command for EXEC.
pub(super) fn queue(
    client: &Rc<Client>,
    call: &Call,
    found: Found,
    argv: &[&[u8]],
    bytes_max: usize,
) {
    let mut session = client.session.borrow_mut();
    let reply = if found.flags().contains(Flags::NO_MULTI) {
        session.fail_multi();
        Reply::Error(errors::NOT_IN_MULTI)
    } else {
        if found.name() == "CLIENT|CACHING" {
            session.queue_caching(argv[2]);
        }
        let local_bytes =
            if matches!(found, Found::Local(_)) { local_bytes(found, argv) } else { 0 };
        session.queue(argv, local_bytes, bytes_max, |bytes| client.account.fits_session(bytes))
    };
    drop(session);
    client.charge_session();
    answer(client, call, &reply);
}

/// Commands that are run, not queued, inside MULTI.
pub(super) fn leaves_multi(found: Found) -> bool {
    match found {
        Found::Core(_) => false,
        Found::Local(spec) => {
            !matches!(
                spec.handler,
                LocalHandler::Plain(_)
                    | LocalHandler::Unblock
                    | LocalHandler::Logged(_)
                    | LocalHandler::Await(_)
                    | LocalHandler::Dump
            ) || spec.flags.contains(Flags::NO_QUEUE)
        }
    }
}
