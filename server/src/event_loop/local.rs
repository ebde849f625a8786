//! Runs node-local commands. Most are plain handlers (`crate::commands`). Commands that change
//! replicated state are rewritten, in whole or in part, into a command for the log. These are ACL
//! SETUSER, CONFIG SET of replicated settings, CLIENT KILL of a user, CLIENT UNBLOCK and RAFT PURGE.

use std::rc::Rc;

use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::number::parse_int;
use steadfast_core::base::reply::Reply;
use steadfast_core::entry::{self, OnceId, UnblockMode};
use steadfast_core::machine::control::{Control, Settle};
use steadfast_core::spec::{CommandSpec, Flags, wrong_arity};

use super::request::{CallState, Request, send_reply, shares_definitions};
use super::shard::routing;
use super::{EventLoop, shard};
use crate::client::{Client, ExecPlan, PlannedCall, ReadRoute, ReplySlot};
use crate::commands::{
    Closing, LocalHandler, OnceQuery, ResolvedCommand, RewriteFn, check_enabled, config_change,
    find, killed_user, parse_once_query,
};
use crate::config::Config;
use crate::errors;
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
            LocalHandler::Await(parse) => match parse(argv).and_then(|command| {
                self.deferred_commands.defer(
                    self.front.env.config(),
                    client,
                    call.settings.protocol,
                    command,
                )
            }) {
                Ok(()) => self.poll_deferred_commands(false),
                Err(error) => send_reply(client, call, &Reply::Error(error)),
            },
            LocalHandler::Logged(logged) => match self.rewrite_for_log(logged, argv) {
                Ok(logged) => self.propose_logged(client, call, request, &logged),
                Err(error) => send_reply(client, call, &Reply::Error(error)),
            },
            LocalHandler::Once => {
                match parse_once_query(argv, request.once.is_some()).and_then(|query| {
                    routing::admit_settle(self.view(), &self.redirects, call, query.key)
                        .map(|()| query)
                }) {
                    Ok(query) if query.asks_if_blocked => {
                        self.report_blocked(client, call, query.id)
                    }
                    Ok(query) => self.settle_once(client, call, &query),
                    Err(error) => send_reply(client, call, &Reply::Error(error)),
                }
            }
            LocalHandler::Unblock => {
                let slot = ReplySlot::Pending { protocol: call.settings.protocol, exec: None };
                self.unblock(client, slot, argv);
                // The state machine does not report this as an executed command, so record it here.
                let command = RunningCommand { name: spec.name, flags: spec.flags };
                self.front.stats.activity.begin_command(command);
            }
            _ => match self.replicated_part(&mut None, argv) {
                Ok(None) => self.run_plain(client, spec, argv),
                Ok(Some(replicated)) => {
                    self.propose_replicated_part(client, call, argv, replicated)
                }
                Err(error) => send_reply(client, call, &Reply::Error(error)),
            },
        }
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
            return shard::forward(self, client, call, logged, None);
        }
        let args: Vec<&[u8]> = logged.iter().map(Vec::as_slice).collect();
        let slot = ReplySlot::Pending { protocol: call.settings.protocol, exec: None };
        let id = client.id;
        self.replica.propose(&mut self.front, client, slot, |batch, latest| {
            entry::push_once(batch, request.recorded_id(), |batch| {
                entry::push_command(batch, id, latest, 0, &args);
            });
        });
        client.replies.borrow_mut().stall(); // later commands must see this change
    }

    fn run_plain(
        &mut self,
        client: &Rc<Client>,
        spec: &'static CommandSpec<LocalHandler>,
        argv: &[&[u8]],
    ) {
        let (reply, closing) = self.call_local(client, spec, argv);
        let protocol = client.session.borrow().reply_protocol(); // HELLO replies in the new protocol
        let mut replies = client.replies.borrow_mut();
        if closing != Some(Closing::WithoutReply) {
            replies.reply(protocol, &reply);
        }
        if closing.is_some() {
            replies.close_after_replies();
        }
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
    pub(super) fn logged_argv(&self, argv: &[&[u8]]) -> Option<OwnedArgv> {
        let Ok(ResolvedCommand::Local(spec)) = find(argv) else { return None };
        let LocalHandler::Logged(rewrite) = spec.handler else { return None };
        self.rewrite_for_log(rewrite, argv).ok()
    }

    /// Returns the part of a node-local command that must go through the log, if any. For a valid
    /// CONFIG SET, this is its replicated settings. For CLIENT KILL of a user in a cluster, it is
    /// the kill itself. For RAFT PURGE, it erases the recorded ONCE replies.
    ///
    /// If earlier commands in the same transaction change settings, `config` holds the resulting
    /// configuration.
    ///
    /// # Errors
    /// Fails if this node cannot propose the replicated part now.
    pub(super) fn replicated_part(
        &self,
        config: &mut Option<Config>,
        argv: &[&[u8]],
    ) -> Result<Option<OwnedArgv>, ReplyError> {
        let is = |command: &[u8], subcommand: &[u8]| {
            matches!(argv, [name, sub, ..]
                if name.eq_ignore_ascii_case(command) && sub.eq_ignore_ascii_case(subcommand))
        };
        let kill = killed_user(self.machine().users(), argv)
            .filter(|_| !self.replica.is_sole_voter())
            .map(|user| vec![b"CLIENT".to_vec(), b"KILL".to_vec(), user]);
        let purge = is(b"RAFT", b"PURGE").then(|| vec![b"RAFT".to_vec(), b"PURGE".to_vec()]);
        if let Some(logged) = kill.or(purge) {
            self.replica.check_health()?;
            self.replica.admit_write(Flags::empty())?;
            return Ok(Some(logged));
        }
        let is_set = is(b"CONFIG", b"SET");
        let before = config.as_ref().unwrap_or_else(|| self.config());
        let set = if is_set { config_change(before, argv).ok() } else { None };
        let Some((after, replicated)) = set else { return Ok(None) };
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
        argv: &[&[u8]],
        replicated: OwnedArgv,
    ) {
        let full_argv = argv.iter().map(|arg| arg.to_vec()).collect();
        let exec = ExecPlan {
            calls: vec![PlannedCall::LoggedThenLocal(full_argv)],
            only_last_reply: true,
        };
        let exec = Some(Box::new(exec));
        if shares_definitions(&self.front, &self.replica)
            && find(argv).is_ok_and(|found| found.flags().contains(Flags::CHANGES_DEFINITIONS))
        {
            return shard::forward(self, client, call, &replicated, exec);
        }
        let (id, slot) = (client.id, ReplySlot::Pending { protocol: call.settings.protocol, exec });
        self.replica.propose(&mut self.front, client, slot, |batch, latest| {
            entry::push_transaction(batch, id, latest, &[], &[(0, replicated)]);
        });
        client.replies.borrow_mut().stall(); // later commands must see this change
    }

    /// Implements `ONCE … BLOCKED` from the applied state. A node without a leader replies 0, because
    /// it cannot tell whether the request has ended.
    fn report_blocked(&self, client: &Client, call: &CallState, once: OnceId<'_>) {
        let is_blocked = self.replica.status().leader_id() != 0
            && self.machine().is_once_blocked(call.user.as_deref(), once);
        send_reply(client, call, &Reply::flag(is_blocked));
    }

    /// Implements ONCE without a command. Only the log can order it against a delayed attempt of the
    /// same request.
    fn settle_once(&mut self, client: &Rc<Client>, call: &CallState, query: &OnceQuery<'_>) {
        if let Err(error) = self.replica.admit_write(Flags::empty()) {
            return send_reply(client, call, &Reply::Error(error));
        }
        let (id, slot) =
            (client.id, ReplySlot::Pending { protocol: call.settings.protocol, exec: None });
        let key = query.key.filter(|_| self.machine().shard().is_some()).map(<[u8]>::to_vec);
        let settle = Control::Settle(Settle { key });
        self.replica.propose(&mut self.front, client, slot, |batch, latest| {
            entry::push_once(batch, Some(&query.id), |batch| settle.push(batch, id, latest));
        });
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

    /// Returns the command to log for a queued CLIENT UNBLOCK, or `None` if this node can answer it
    /// locally. That is the case if the arguments are invalid, the target is not connected to this
    /// node, or the target is blocked in WAIT or WAITAOF.
    pub(super) fn logged_unblock_argv(&self, argv: &[&[u8]]) -> Option<Vec<Vec<u8>>> {
        let [name, sub, ..] = argv else { return None };
        if !name.eq_ignore_ascii_case(b"CLIENT") || !sub.eq_ignore_ascii_case(b"UNBLOCK") {
            return None;
        }
        let (target, mode) = parse_unblock(argv).ok()?;
        let client =
            self.front.clients.get(target).filter(|client| !client.block_state.is_deferred())?;
        let mode_name = if mode == UnblockMode::Error { "ERROR" } else { "TIMEOUT" };
        let args = ["CLIENT", "UNBLOCK", &client.id.to_string(), mode_name];
        Some(args.iter().map(|arg| arg.as_bytes().to_vec()).collect())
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

/// Parses CLIENT UNBLOCK into the target's client ID and the kind of reply that the target gets.
fn parse_unblock(argv: &[&[u8]]) -> Result<(u64, UnblockMode), ReplyError> {
    let mode = match argv.get(3) {
        None => UnblockMode::Timeout,
        Some(arg) if arg.eq_ignore_ascii_case(b"TIMEOUT") => UnblockMode::Timeout,
        Some(option) if option.eq_ignore_ascii_case(b"ERROR") => UnblockMode::Error,
        Some(_) => {
            let text = "ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR";
            return Err(ReplyError::from_static(text));
        }
    };
    if argv.len() > 4 {
        return Err(wrong_arity("client|unblock"));
    }
    let id = argv.get(2).and_then(|arg| parse_int(arg)).ok_or(ReplyError::NOT_AN_INTEGER)?;
    Ok((u64::try_from(id).unwrap_or(0), mode))
}
