//! Runs node-local commands. Most are plain handlers (`crate::commands`). Some are replaced by another command in the log, in whole or in
//! part, because they change replicated state: ACL SETUSER, CONFIG SET of shared settings, CLIENT KILL of a user, and CLIENT UNBLOCK.

use std::rc::Rc;

use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::number::parse_int;
use steadfast_core::base::reply::Reply;
use steadfast_core::entry::{self, Unblock};
use steadfast_core::spec::{CommandSpec, Flags, wrong_arity};

use super::EventLoop;
use super::dispatch::{Call, answer};
use super::reads::waiting_read;
use crate::client::{Client, ExecPlan, Planned, Purpose, Slot};
use crate::commands::{
    Found, InLog, LocalHandler, LocalOutcome, check_enabled, config_change, find, killed_user,
};
use crate::config::Config;
use crate::errors;
use crate::resp::Protocol;
use crate::stats::Running;

/// The arguments of a command.
type Words = Vec<Vec<u8>>;

/// The memory that a node-local command may use for each byte of its arguments, and for each argument. Handlers copy their arguments, and
/// errors quote them.
pub(super) const LOCAL_BYTES_PER_BYTE: usize = 8;
const LOCAL_BYTES_PER_ARGUMENT: usize = 256;
/// The size of a reply tree that describes one command with its subcommands.
const DESCRIPTION_BYTES: usize = 64 << 10;

impl EventLoop {
    /// Checks that there is enough memory to run a command on this node.
    pub(super) fn admit_local(&self, found: Found, argv: &[&[u8]]) -> Result<(), ReplyError> {
        // WATCH has a check of its own, which also makes the next EXEC fail.
        let fits = local_bytes(found, argv) as u64 <= self.budget().read_bytes()
            || found.name() == "WATCH";
        if fits { Ok(()) } else { Err(errors::NO_MEMORY_FOR_REQUEST) }
    }

    pub(super) fn run_local(
        &mut self,
        client: &Rc<Client>,
        call: &Call,
        spec: &'static CommandSpec<LocalHandler>,
        argv: &[&[u8]],
    ) {
        match spec.handler {
            LocalHandler::Plain(_) if spec.name == "RESET" && client.is_replicated_subscriber() => {
                let protocol = client.session.borrow().protocol;
                self.replica.reset_subscriber(&mut self.front, client, protocol);
            }
            LocalHandler::Plain(_) if call.monitors && spec.name == "MONITOR" => {} // Redis sends no reply either
            LocalHandler::Plain(_) => match self.shared_part(&mut None, argv) {
                Ok(None) => self.run_plain(client, spec, argv),
                Ok(Some(shared)) => self.set_shared(client, call.protocol, argv, shared),
                Err(error) => answer(client, call, &Reply::Error(error)),
            },
            LocalHandler::Multi => {
                let reply = client.session.borrow_mut().begin_multi();
                answer(client, call, &reply);
            }
            LocalHandler::Discard => {
                let reply = client.session.borrow_mut().discard();
                answer(client, call, &reply);
                if is_planted(Canary::DiscardAnswersTwice) {
                    answer(client, call, &reply);
                }
            }
            LocalHandler::Watch if call.in_multi => {
                answer(client, call, &Reply::Error(errors::WATCH_IN_MULTI));
            }
            LocalHandler::Watch => self.watch(client, call, argv),
            LocalHandler::Dump if !client.session.borrow().takes_dump => {
                answer(client, call, &Reply::Error(errors::NO_REPLICAS));
            }
            LocalHandler::Dump => {
                self.enqueue_read(client, waiting_read(client, call, argv, Purpose::Dump));
                client.replies.borrow_mut().stall(); // nothing comes behind it
            }
            LocalHandler::Exec => {
                client.session.borrow_mut().note_exec(argv);
                self.exec(client, call);
            }
            LocalHandler::Await(parse) => match parse(argv).and_then(|awaited| {
                self.waits.defer(self.front.env.config(), client, call.protocol, awaited)
            }) {
                Ok(()) => self.poll_waits(false),
                Err(error) => answer(client, call, &Reply::Error(error)),
            },
            LocalHandler::Logged(words) => match self.words_for_log(words, argv) {
                Ok(words) => {
                    let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
                    let slot = Slot::Pending { protocol: call.protocol, exec: None };
                    let id = client.id;
                    self.replica.propose(&mut self.front, client, slot, |batch, latest| {
                        entry::push_command(batch, id, latest, 0, &words);
                    });
                    client.replies.borrow_mut().stall(); // what follows must see what it changes
                }
                Err(error) => answer(client, call, &Reply::Error(error)),
            },
            LocalHandler::Unblock => {
                let slot = Slot::Pending { protocol: call.protocol, exec: None };
                self.unblock(client, slot, argv);
                // No command is applied for it, so it is recorded here.
                let command = Running { name: spec.name, flags: spec.flags };
                self.front.stats.activity.begin_command(command);
            }
        }
    }

    fn run_plain(
        &mut self,
        client: &Rc<Client>,
        spec: &'static CommandSpec<LocalHandler>,
        argv: &[&[u8]],
    ) {
        let (reply, close) = self.call_local(client, spec, argv);
        let protocol = client.session.borrow().answers_in(); // HELLO answers in the new one
        let mut replies = client.replies.borrow_mut();
        if let Some(reply) = &reply {
            replies.answer(protocol, reply);
        }
        if close {
            replies.close_after_replies();
        }
    }

    /// Calls a node-local handler. Returns its reply, if it has one, and whether the connection then closes.
    pub(super) fn call_local(
        &mut self,
        client: &Rc<Client>,
        spec: &'static CommandSpec<LocalHandler>,
        argv: &[&[u8]],
    ) -> (Option<Reply<'static>>, bool) {
        let run = match spec.handler {
            LocalHandler::Plain(run) => run,
            LocalHandler::Await(parse) => {
                let known = parse(argv).and_then(|awaited| {
                    self.waits.reply_now(&self.replica, self.config(), client, awaited)
                });
                return (Some(known.unwrap_or_else(Reply::Error)), false);
            }
            LocalHandler::Unblock => return (Some(self.unblock_here(argv)), false),
            LocalHandler::Logged(words) => {
                let refused = self.words_for_log(words, argv).err();
                return (Some(Reply::Error(refused.unwrap_or(ReplyError::SYNTAX))), false);
            }
            _ => return (Some(Reply::Error(ReplyError::SYNTAX)), false),
        };
        if let Err(error) = check_enabled(self.config(), spec) {
            return (Some(Reply::Error(error)), false);
        }
        let outcome = run(&mut client.session.borrow_mut(), &mut self.command_context(), argv);
        match outcome {
            LocalOutcome::Reply(reply) => (Some(reply), false),
            LocalOutcome::Close(reply) => (reply, true),
        }
    }

    /// The command that is proposed in place of a node-local one.
    ///
    /// # Errors
    /// The command is invalid, or this node cannot propose it now.
    fn words_for_log(&self, words: InLog, argv: &[&[u8]]) -> Result<Words, ReplyError> {
        self.replica.check_health()?;
        if !self.front.lifecycle.has_started() {
            return Err(self.replica.loading_error(&self.front.lifecycle));
        }
        self.replica.admit_write(&self.front.env, Flags::empty())?;
        words(self.config(), argv)
    }

    /// The command that replaces a queued one in the log; `None` if this node answers it.
    pub(super) fn logged_words(&self, argv: &[&[u8]]) -> Option<Words> {
        let Ok(Found::Local(spec)) = find(argv) else { return None };
        let LocalHandler::Logged(words) = spec.handler else { return None };
        self.words_for_log(words, argv).ok()
    }

    /// The part of a node-local command that goes through the log: the shared settings of a valid CONFIG SET, or CLIENT KILL of a user in
    /// a cluster. `config` holds the settings that earlier commands of the same transaction will have made, if they change any.
    ///
    /// # Errors
    /// This node cannot propose that part now.
    pub(super) fn shared_part(
        &self,
        config: &mut Option<Config>,
        argv: &[&[u8]],
    ) -> Result<Option<Words>, ReplyError> {
        if let Some(user) =
            killed_user(self.machine().users(), argv).filter(|_| !self.replica.is_alone())
        {
            self.replica.check_health()?;
            self.replica.admit_write(&self.front.env, Flags::empty())?;
            return Ok(Some(vec![b"CLIENT".to_vec(), b"KILL".to_vec(), user]));
        }
        let is_set = matches!(argv, [name, sub, ..]
            if name.eq_ignore_ascii_case(b"CONFIG") && sub.eq_ignore_ascii_case(b"SET"));
        let before = config.as_ref().unwrap_or_else(|| self.config());
        let set = if is_set { config_change(before, argv).ok() } else { None };
        let Some((after, shared)) = set else { return Ok(None) };
        if shared.is_some() && self.listeners.check(before, &after).is_err() {
            return Ok(None); // it is refused here
        }
        *config = Some(after);
        let Some(words) = shared else { return Ok(None) };
        self.replica.check_health()?;
        if !self.front.lifecycle.has_started() {
            return Err(self.replica.loading_error(&self.front.lifecycle));
        }
        self.replica.admit_write(&self.front.env, Flags::empty())?;
        Ok(Some(words))
    }

    /// Proposes the `shared` part of a command. The whole command runs on this node once that part has been applied.
    fn set_shared(
        &mut self,
        client: &Rc<Client>,
        protocol: Protocol,
        argv: &[&[u8]],
        shared: Words,
    ) {
        let own = argv.iter().map(|word| word.to_vec()).collect();
        let exec = ExecPlan { calls: vec![Planned::Behind(own)], answers_last: true };
        let (id, slot) = (client.id, Slot::Pending { protocol, exec: Some(Box::new(exec)) });
        self.replica.propose(&mut self.front, client, slot, |batch, latest| {
            entry::push_transaction(batch, id, latest, &[], &[(0, shared)]);
        });
        client.replies.borrow_mut().stall(); // what follows must see what it changes
    }

    /// CLIENT UNBLOCK. For a client that is blocked on keys it goes through the log, because a write may serve that client first.
    fn unblock(&mut self, client: &Rc<Client>, slot: Slot, argv: &[&[u8]]) {
        let protocol = client.session.borrow().answers_in();
        match unblock_asked(argv) {
            Ok((target, how)) if self.unblock_awaiting(target, how) => {
                client.replies.borrow_mut().answer(protocol, &Reply::Int(1));
            }
            Ok((target, _)) if self.front.clients.get(target).is_none() => {
                client.replies.borrow_mut().answer(protocol, &Reply::Int(0));
            }
            Ok((target, how)) => {
                let id = client.id;
                self.replica.propose(&mut self.front, client, slot, |batch, latest| {
                    entry::push_unblock(batch, id, latest, target, how);
                });
            }
            Err(error) => client.replies.borrow_mut().answer(protocol, &Reply::Error(error)),
        }
    }

    /// The command that is logged for a queued CLIENT UNBLOCK. `None` if this node knows the answer: the arguments are invalid, or the
    /// client is not connected here or waits for disks.
    pub(super) fn unblocks_in_log(&self, argv: &[&[u8]]) -> Option<Vec<Vec<u8>>> {
        let [name, sub, ..] = argv else { return None };
        if !name.eq_ignore_ascii_case(b"CLIENT") || !sub.eq_ignore_ascii_case(b"UNBLOCK") {
            return None;
        }
        let (target, how) = unblock_asked(argv).ok()?;
        let client =
            self.front.clients.get(target).filter(|client| !client.block_state.is_deferred())?;
        let how = if how == Unblock::Error { "ERROR" } else { "TIMEOUT" };
        let words = ["CLIENT", "UNBLOCK", &client.id.to_string(), how];
        Some(words.iter().map(|word| word.as_bytes().to_vec()).collect())
    }

    /// CLIENT UNBLOCK inside a transaction, if it does not go through the log.
    fn unblock_here(&mut self, argv: &[&[u8]]) -> Reply<'static> {
        let asked = unblock_asked(argv);
        asked.map_or_else(Reply::Error, |(target, how)| {
            Reply::Int(i64::from(self.unblock_awaiting(target, how)))
        })
    }

    /// Ends the WAIT or WAITAOF of a client. Returns whether there was one.
    fn unblock_awaiting(&mut self, target: u64, how: Unblock) -> bool {
        let was_waiting = self.waits.unblock(target, how);
        if was_waiting {
            self.poll_waits(false);
        }
        was_waiting
    }
}

/// An upper bound of the memory that a node-local command needs because of its arguments.
pub(super) fn local_bytes(found: Found, argv: &[&[u8]]) -> usize {
    let describes = found.flags().contains(Flags::DESCRIBES_COMMANDS);
    let per_argument = if describes { DESCRIPTION_BYTES } else { LOCAL_BYTES_PER_ARGUMENT };
    argv.iter().map(|argument| LOCAL_BYTES_PER_BYTE * argument.len() + per_argument).sum()
}

/// Parses CLIENT UNBLOCK into the ID of the client and the kind of reply that it gets.
fn unblock_asked(argv: &[&[u8]]) -> Result<(u64, Unblock), ReplyError> {
    let how = match argv.get(3) {
        None => Unblock::Timeout,
        Some(word) if word.eq_ignore_ascii_case(b"TIMEOUT") => Unblock::Timeout,
        Some(word) if word.eq_ignore_ascii_case(b"ERROR") => Unblock::Error,
        Some(_) => {
            let text = "ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR";
            return Err(ReplyError::fixed(text));
        }
    };
    if argv.len() > 4 {
        return Err(wrong_arity("client|unblock"));
    }
    let id = argv.get(2).and_then(|word| parse_int(word)).ok_or(ReplyError::NOT_AN_INTEGER)?;
    Ok((u64::try_from(id).unwrap_or(0), how))
}
