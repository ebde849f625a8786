//! Runs node-local commands. Most are plain handlers (`crate::commands`). Commands that change
//! replicated state are rewritten, in whole or in part, into a command for the log. These are ACL
//! SETUSER, CONFIG SET of replicated settings, CLIENT KILL of a user, CLIENT UNBLOCK and RAFT PURGE.

use std::rc::Rc;

use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::entry::{self, UnblockMode};
use steadfast_core::machine::control::{Control, Settle};
use steadfast_core::spec::{CommandSpec, Flags};

use super::EventLoop;
use super::request::{CallState, Request, send_reply, shares_definitions};
use super::shard::routing;
use crate::client::{Client, ExecPlan, PlannedCall, ReadRoute, ReplySlot};
use crate::commands::{
    Closing, LocalHandler, RewriteFn, check_enabled, config_change, logged_unblock,
    parse_once_query, parse_unblock, requires_save, send_local_reply,
};
use crate::config::Config;
use crate::errors;
use crate::replica::wait::DeferredCommand;
use crate::stats::RunningCommand;

/// The arguments of a command.
type OwnedArgv = Vec<Vec<u8>>;

impl EventLoop {
    /// Runs a node-local command other than WATCH and EXEC, outside a transaction.
    pub(super) fn run_local(
        &mut self,
        client: &Rc<Client>,
        call: &CallState,
        spec: &'static CommandSpec<LocalHandler>,
        request: &Request<'_>,
    ) {
        let argv = request.argv;
        match spec.handler {
            LocalHandler::Reset(_) if client.is_replicated_subscriber() => {
                let protocol = client.session.borrow().protocol;
                self.replica.reset_subscriber(&mut self.front, client, protocol);
            }
            LocalHandler::Monitor(_) if call.is_monitor => {} // Redis sends no reply either
            LocalHandler::Multi => {
                let reply = client.session.borrow_mut().transaction.begin();
                send_reply(client, call, &reply);
            }
            LocalHandler::Discard => {
                let reply = client.session.borrow_mut().transaction.discard();
                send_reply(client, call, &reply);
                if is_injected(Canary::DiscardRepliesTwice) {
                    send_reply(client, call, &reply);
                }
            }
            LocalHandler::Dump if !client.session.borrow().rdb_only => {
                send_reply(client, call, &Reply::Error(errors::NO_REPLICAS));
            }
            LocalHandler::Dump => {
                self.enqueue_read(client, call.settings, ReadRoute::Dump, argv);
                client.replies.borrow_mut().stall(); // no command may follow a dump
            }
            LocalHandler::Await(parse) => self.defer(client, call, parse(argv)),
            LocalHandler::Shutdown(_) if requires_save(argv) => {
                let failures = self.rdb_saves.request_before_shutdown(&mut self.front);
                self.defer(client, call, Ok(DeferredCommand::Shutdown { failures }));
            }
            LocalHandler::Logged(logged) => match self.rewrite_for_log(logged, argv) {
                Ok(logged) => {
                    self.propose_logged(client, call, request, &logged);
                    self.record_now(spec);
                }
                Err(error) => send_reply(client, call, &Reply::Error(error)),
            },
            LocalHandler::Once => {
                if let Err(error) = self.query_once(client, call, request) {
                    send_reply(client, call, &Reply::Error(error));
                }
            }
            LocalHandler::Unblock => {
                let slot = ReplySlot::Pending { protocol: call.settings.protocol, exec: None };
                self.unblock(client, slot, argv);
                self.record_now(spec);
            }
            LocalHandler::Watch | LocalHandler::Exec => unreachable!("`multi.rs` runs these"),
            handler => match self.replicated_part(&mut None, handler, argv) {
                Ok(None) => self.run_plain(client, spec, argv),
                Ok(Some(logged)) => self.propose_replicated_part(client, call, request, logged),
                Err(error) => send_reply(client, call, &Reply::Error(error)),
            },
        }
    }

    fn defer(
        &mut self,
        client: &Rc<Client>,
        call: &CallState,
        command: Result<DeferredCommand, ReplyError>,
    ) {
        let (config, protocol) = (self.front.env.config(), call.settings.protocol);
        match command.and_then(|it| self.deferred_commands.defer(config, client, protocol, it)) {
            Ok(()) => self.poll_deferred_commands(false),
            Err(error) => send_reply(client, call, &Reply::Error(error)),
        }
    }

    /// Counts a command that has been proposed, because the state machine will not report it.
    fn record_now(&mut self, spec: &CommandSpec<LocalHandler>) {
        let command = RunningCommand { name: spec.name, flags: spec.flags };
        self.front.stats.activity.begin_command(command);
    }

    fn propose_logged(
        &mut self,
        client: &Rc<Client>,
        call: &CallState,
        request: &Request<'_>,
        logged: &[Vec<u8>],
    ) {
        if request.flags().contains(Flags::CHANGES_DEFINITIONS)
            && shares_definitions(&self.front, &self.replica)
        {
            return self.shard_jobs().forward(self.machine(), client, call, logged, None);
        }
        let args: Vec<&[u8]> = logged.iter().map(Vec::as_slice).collect();
        let slot = ReplySlot::Pending { protocol: call.settings.protocol, exec: None };
        let id = client.id;
        self.replica.propose(&mut self.front, client, slot, |batch, latest| {
            entry::push_once(batch, request.recorded_id(), |batch| {
                entry::push_command(batch, id, latest, 0, &args);
            });
        });
        if request.flags().contains(Flags::CHANGES_USERS) {
            client.replies.borrow_mut().begin_changing_users();
        } else {
            client.replies.borrow_mut().stall(); // later commands must see this change
        }
    }

    fn run_plain(
        &mut self,
        client: &Rc<Client>,
        spec: &'static CommandSpec<LocalHandler>,
        argv: &[&[u8]],
    ) {
        let (reply, closing) = self.call_local(client, spec, argv);
        send_local_reply(client, &reply, closing);
    }

    /// Calls a node-local handler. Returns its reply, and whether it closes the connection.
    pub(super) fn call_local(
        &mut self,
        client: &Rc<Client>,
        spec: &'static CommandSpec<LocalHandler>,
        argv: &[&[u8]],
    ) -> (Reply<'static>, Option<Closing>) {
        let mut closing = None;
        let reply = match spec.handler {
            LocalHandler::Session(run) => {
                run(&mut client.session.borrow_mut(), self.access(), argv)
            }
            LocalHandler::Await(parse) => parse(argv).and_then(|command| {
                self.deferred_commands.reply_now(&self.replica, self.config(), client, command)
            }),
            // The target is not blocked on a key, or the command would have gone through the log.
            LocalHandler::Unblock => parse_unblock(argv)
                .map(|(target, mode)| Reply::flag(self.unblock_wait(target, mode))),
            LocalHandler::Logged(rewrite) => {
                self.rewrite_for_log(rewrite, argv).and(Err(ReplyError::SYNTAX))
            }
            handler => check_enabled(self.config(), spec).and_then(|()| {
                let (run, mut context) =
                    (handler.plain().ok_or(ReplyError::SYNTAX)?, self.command_context());
                let reply = run(&mut client.session.borrow_mut(), &mut context, argv);
                closing = context.closing;
                reply
            }),
        };
        self.check_passive_for(client);
        (reply.unwrap_or_else(Reply::Error), closing)
    }

    /// Returns the command to propose in place of a node-local command.
    ///
    /// # Errors
    /// Fails if the command is invalid, or if this node cannot propose it now.
    fn rewrite_for_log(&self, rewrite: RewriteFn, argv: &[&[u8]]) -> Result<OwnedArgv, ReplyError> {
        self.check_may_propose()?;
        rewrite(self.config(), argv)
    }

    fn check_may_propose(&self) -> Result<(), ReplyError> {
        self.replica.check_health()?;
        if !self.front.lifecycle.has_started() {
            return Err(errors::LOADING);
        }
        self.replica.admit_write(Flags::empty())
    }

    /// Returns the command to log in place of a queued node-local command, or `None` if this node
    /// answers it locally.
    pub(super) fn logged_argv(&self, handler: LocalHandler, argv: &[&[u8]]) -> Option<OwnedArgv> {
        match handler {
            LocalHandler::Logged(rewrite) => self.rewrite_for_log(rewrite, argv).ok(),
            // Only a target that is connected to this node, and not in WAIT, can be blocked on keys.
            LocalHandler::Unblock => {
                let (target, mode) = parse_unblock(argv).ok()?;
                self.front.clients.get(target).filter(|it| !it.block_state.is_deferred())?;
                Some(logged_unblock(target, mode))
            }
            _ => None,
        }
    }

    /// Returns the part of a node-local command that must go through the log, if any. For a valid
    /// CONFIG SET, this is its replicated settings.
    ///
    /// If earlier commands in the same transaction change settings, `config` holds the resulting
    /// configuration.
    ///
    /// # Errors
    /// Fails if this node cannot propose the replicated part now.
    pub(super) fn replicated_part(
        &self,
        config: &mut Option<Config>,
        handler: LocalHandler,
        argv: &[&[u8]],
    ) -> Result<Option<OwnedArgv>, ReplyError> {
        if let LocalHandler::PartlyLogged(_, logged_part) = handler
            && let Some(logged) = logged_part(self.access(), argv)
        {
            self.replica.check_health()?;
            self.replica.admit_write(Flags::empty())?;
            return Ok(Some(logged));
        }
        let LocalHandler::ConfigSet(_) = handler else { return Ok(None) };
        let before = config.as_ref().unwrap_or_else(|| self.config());
        let Ok((after, replicated)) = config_change(before, argv) else { return Ok(None) };
        let needs_log = replicated.is_some() || after.announced() != before.announced();
        if needs_log && self.listeners.check(before, &after).is_err() {
            return Ok(None); // the command is rejected locally, without a proposal
        }
        *config = Some(after);
        if needs_log {
            self.check_may_propose()?;
        }
        Ok(replicated)
    }

    /// Proposes the replicated part of a command. The whole command runs on this node once that
    /// part has been applied.
    fn propose_replicated_part(
        &mut self,
        client: &Rc<Client>,
        call: &CallState,
        request: &Request<'_>,
        replicated: OwnedArgv,
    ) {
        let full_argv = request.argv.iter().map(|arg| arg.to_vec()).collect();
        let exec = ExecPlan {
            calls: vec![PlannedCall::LoggedThenLocal(full_argv)],
            only_last_reply: true,
        };
        let exec = Some(Box::new(exec));
        if request.flags().contains(Flags::CHANGES_DEFINITIONS)
            && shares_definitions(&self.front, &self.replica)
        {
            self.front.stats.activity.leave_untimed(); // the command is timed when its plan runs
            return self.shard_jobs().forward(self.machine(), client, call, &replicated, exec);
        }
        let (id, slot) = (client.id, ReplySlot::Pending { protocol: call.settings.protocol, exec });
        self.replica.propose(&mut self.front, client, slot, |batch, latest| {
            entry::push_transaction(batch, id, latest, &[], &[(0, replicated)]);
        });
        client.replies.borrow_mut().stall(); // later commands must see this change
    }

    /// Implements ONCE without a command. Only the log can order it against a delayed attempt of the
    /// same request. `BLOCKED` is answered from the applied state instead.
    fn query_once(
        &mut self,
        client: &Rc<Client>,
        call: &CallState,
        request: &Request<'_>,
    ) -> Result<(), ReplyError> {
        let query = parse_once_query(request.argv, request.once.is_some())?;
        routing::admit_settle(self.view(), call, query.key)?;
        if query.asks_if_blocked {
            // A node without a leader cannot tell whether the request has ended.
            let is_blocked = self.replica.status().leader_id() != 0
                && self.machine().is_once_blocked(call.user.as_deref(), query.id);
            send_reply(client, call, &Reply::flag(is_blocked));
            return Ok(());
        }
        self.replica.admit_write(Flags::empty())?;
        let (id, slot) =
            (client.id, ReplySlot::Pending { protocol: call.settings.protocol, exec: None });
        let key = query.key.filter(|_| self.machine().shard().is_some()).map(<[u8]>::to_vec);
        let settle = Control::Settle(Settle { key });
        self.replica.propose(&mut self.front, client, slot, |batch, latest| {
            entry::push_once(batch, Some(&query.id), |batch| settle.push(batch, id, latest));
        });
        Ok(())
    }

    /// Implements CLIENT UNBLOCK. If the target is blocked on keys, the command goes through the
    /// log, because a write may unblock the target first.
    fn unblock(&mut self, client: &Rc<Client>, slot: ReplySlot, argv: &[&[u8]]) {
        let protocol = client.session.borrow().reply_protocol();
        match parse_unblock(argv) {
            Ok((target, mode)) if self.unblock_wait(target, mode) => {
                client.replies.borrow_mut().reply(protocol, &Reply::Int(1));
            }
            Ok((target, _)) if self.front.clients.get(target).is_none() => {
                client.replies.borrow_mut().reply(protocol, &Reply::Int(0));
            }
            Ok((target, mode)) => {
                let id = client.id;
                self.replica.propose(&mut self.front, client, slot, |batch, latest| {
                    entry::push_unblock(batch, id, latest, target, mode);
                });
            }
            Err(error) => client.replies.borrow_mut().reply(protocol, &Reply::Error(error)),
        }
    }

    /// Unblocks a client that is in WAIT or WAITAOF. Returns true if the client was waiting.
    fn unblock_wait(&mut self, target: u64, mode: UnblockMode) -> bool {
        let was_waiting = self.deferred_commands.unblock(target, mode);
        if was_waiting {
            self.poll_deferred_commands(false);
        }
        was_waiting
    }
}
