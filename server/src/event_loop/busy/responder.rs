//! Answers commands while a script is running. The few commands that Redis allows during a script
//! are executed, and all others get a `BUSY` error.

use std::rc::Rc;
use std::time::Duration;

use steadfast_core::acl::AclContext;
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::spec::Flags;
use steadfast_core::txn::RunningScript;
use steadfast_replication::api::Status;

use super::{BusyStats, NodeParts};
use crate::client::session::{Endpoints, Session};
use crate::client::{Client, ReadRoute, ReplyTo};
use crate::commands::{
    Closing, LocalHandler, ResolvedCommand, find, known_handler, known_name, login_awaits_users,
    send_local_reply,
};
use crate::config::Config;
use crate::errors;
use crate::event_loop::rejection::{is_http, reject_for_now};
use crate::frontend::{Access, is_rejected};
use crate::resp::Protocol;

type Result<T> = std::result::Result<T, ReplyError>;

/// Answers commands during one pass over the sockets.
pub(crate) struct Responder<'a> {
    node: NodeParts<'a>,
    access: Access<'a>,
    counts: &'a mut BusyStats,
    script: RunningScript<'a>,
    elapsed: Duration,
    has_killed: bool,
}

impl<'a> Responder<'a> {
    pub(super) fn new(
        node: NodeParts<'a>,
        status: &'a Status,
        counts: &'a mut BusyStats,
        script: RunningScript<'a>,
        elapsed: Duration,
    ) -> Self {
        let NodeParts { env, lifecycle, clients, acl_log, .. } = node;
        let (state, acl_log) = (script.state(), Some(acl_log));
        let access = Access { env, lifecycle, clients, status, state, acl_log };
        Self { node, access, counts, script, elapsed, has_killed: false }
    }

    pub(crate) const fn config(&self) -> &Config {
        self.access.config()
    }

    /// Whether a client has killed the script. Further commands are then left to the event loop.
    pub(crate) const fn has_killed(&self) -> bool {
        self.has_killed
    }

    /// Creates the client for a new connection. `accepted` is the number of open connections not
    /// yet registered with the event loop.
    ///
    /// # Errors
    /// Returns the error reply to send before closing the connection.
    pub(crate) fn admit(&mut self, endpoints: Endpoints, accepted: usize) -> Result<Rc<Client>> {
        let admitted = self.access.admit(endpoints, accepted);
        self.counts.connections += 1;
        self.counts.rejected_connections += u64::from(is_rejected(&admitted));
        admitted
    }

    /// Whether this client's socket may be read and written now.
    pub(crate) fn may_serve(&self, client: &Client) -> bool {
        let is_script_caller = self.node.reading_client == Some(client.id);
        // The event loop has not yet disconnected subscribers that lost a permission, so their
        // pending messages must not be sent.
        let may_be_revoked =
            client.is_subscriber() && self.access.state.users().digest() != self.node.users_digest;
        // Only its own task can close a connection with suspended scripts without a reset.
        !is_script_caller
            && !may_be_revoked
            && !client.is_dumping()
            && !client.has_suspended_scripts()
    }

    /// Whether the client is known to need a password.
    pub(crate) fn must_authenticate(&self, session: &Session) -> bool {
        self.node.lifecycle.is_serving() && self.access.is_unauthenticated(session)
    }

    /// Answers the reads at the head of a client's reply queue. All but WATCH need the state machine,
    /// and are rejected.
    pub(crate) fn answer_waiting_reads(&mut self, client: &Rc<Client>) {
        loop {
            let replies = client.replies.borrow();
            let Some((ticket, read)) = replies.head_read_ticket().zip(replies.head_read().cloned())
            else {
                return;
            };
            drop(replies);
            let outcome = if let ReadRoute::Watch = read.route {
                let (db, argv) = (read.settings.db, read.command.first());
                let outcome = self.watch(&mut client.session.borrow_mut(), db, &argv);
                outcome
                    .inspect_err(|error| client.replies.borrow_mut().close_if_watch_is_lost(error))
            } else {
                Err(self.busy())
            };
            let reply = outcome.unwrap_or_else(|error| {
                self.count_error(None, &error);
                Reply::Error(error)
            });
            ReplyTo::new(client, ticket).fill(&reply);
        }
    }

    /// Rejects a request that is too large to buffer now. `name` is the command name, if it has
    /// been received.
    pub(crate) fn reject_large(&mut self, client: &Client, name: &[u8]) {
        let real = self.config().real_name(name);
        let mut session = client.session.borrow_mut();
        session.begin_command();
        let error = if self.must_authenticate(&session) { errors::NO_AUTH } else { self.busy() };
        drop(session);
        self.reject(client, &[real.as_deref().unwrap_or(name)], error);
    }

    /// Runs one command of a client that has no pending replies. Returns false if the command has to
    /// wait, and must be decoded again later.
    pub(crate) fn run(&mut self, client: &Client, argv: &[&[u8]]) -> bool {
        let Some((name, arguments)) = argv.split_first() else { return true };
        let real = self.config().real_name(name);
        let renamed = real.as_ref().map(|real| [&[&**real], arguments].concat());
        let argv = renamed.as_deref().unwrap_or(argv);
        if is_http(argv) {
            client.replies.borrow_mut().abandon();
        } else if login_awaits_users(self.access, client, known_handler(argv), argv) {
            client.block_state.pause();
            client.replies.borrow_mut().stall();
            return false;
        } else {
            self.answer(client, argv);
        }
        true
    }

    fn answer(&mut self, client: &Client, argv: &[&[u8]]) {
        self.counts.commands += 1;
        let mut session = client.session.borrow_mut();
        session.begin_command();
        let found = find(argv);
        session.last_command = found.as_ref().map_or("NULL", |found| found.name());
        let outcome = found.and_then(|found| {
            self.check_permission(&session, found, argv)?;
            self.execute(&mut session, found, argv)
        });
        drop(session);
        let (reply, closing) = match outcome {
            Ok(outcome) => outcome,
            Err(error) => return self.reject(client, argv, error),
        };
        send_local_reply(client, &reply, closing);
        client.replies.borrow_mut().take_error(); // dispatch would count it for the next command
        if let Reply::Error(error) = &reply {
            self.count_error(None, error);
        }
        client.charge_session();
    }

    fn check_permission(
        &self,
        session: &Session,
        found: ResolvedCommand,
        argv: &[&[u8]],
    ) -> Result<()> {
        let (is_served, flags) = (self.node.lifecycle.serves(session.id), found.flags());
        self.access.check_authenticated(is_served, session.login.is_authenticated(), flags)?;
        if !flags.contains(Flags::STALE) {
            self.access.check_serving()?;
        }
        self.access.authorize(session, &found.acl_request(argv), AclContext::Toplevel)
    }

    /// Runs a command that is allowed during a script, and rejects any other.
    fn execute(
        &mut self,
        session: &mut Session,
        found: ResolvedCommand,
        argv: &[&[u8]],
    ) -> Result<(Reply<'a>, Option<Closing>)> {
        let is_subscriber = !self.node.clients.subscriptions(self.access.state, session).is_empty();
        // Subscriptions are part of the state, and the event loop owns the tables of monitors and
        // tracking clients.
        let can_reset = !is_subscriber && !session.is_monitor && session.tracking.is_none();
        let flags = found.flags();
        let handler =
            if let ResolvedCommand::Local(spec) = found { Some(spec.handler) } else { None };
        let reply = match handler {
            Some(LocalHandler::Quit(_)) => return Ok((Reply::Ok, Some(Closing::AfterReply))),
            Some(LocalHandler::Reset(_)) if can_reset => {
                session.reset(self.access.initial_login());
                Ok(Reply::status("RESET"))
            }
            _ if is_subscriber && session.protocol == Protocol::Resp2 => return Err(self.busy()),
            Some(LocalHandler::Multi) => Ok(session.transaction.begin()),
            Some(LocalHandler::Discard) => Ok(session.transaction.discard()),
            Some(LocalHandler::Watch) if session.transaction.is_open() => {
                Err(errors::WATCH_IN_MULTI)
            }
            _ if session.transaction.is_open() => return Err(self.busy()),
            Some(LocalHandler::Session(run)) => run(session, self.access, argv),
            Some(LocalHandler::Watch) => {
                session.transaction.check_watch(argv, self.config().max_request)?;
                Ok(self.watch(session, session.db, argv)?)
            }
            Some(LocalHandler::Shutdown(_)) if is_nosave(argv) => {
                self.node.env.process().request_stop();
                return Ok((Reply::Ok, Some(Closing::WithoutReply)));
            }
            _ if flags.intersects(Flags::KILLS_SCRIPT | Flags::KILLS_FUNCTION) => {
                self.kill(flags.contains(Flags::KILLS_FUNCTION))
            }
            _ if flags.contains(Flags::REPORTS_FUNCTION) && self.script.is_function() => {
                Ok(self.script.function_stats(self.elapsed.as_millis() as u64))
            }
            _ => return Err(self.busy()),
        };
        Ok((reply.unwrap_or_else(Reply::Error), None))
    }

    /// Runs WATCH without waiting for a read index. A precondition from an older state is safe, because
    /// it can only make EXEC fail more often.
    fn watch(&self, session: &mut Session, db: usize, argv: &[&[u8]]) -> Result<Reply<'a>> {
        if let Some(layout) = self.access.state.shard() {
            // A redirect needs the addresses that the event loop owns.
            layout.check_slot(find(argv)?.slot(argv)?).map_err(|_| self.busy())?;
        }
        session.transaction.watch(argv[1..].iter().map(|key| self.script.watch(db, key)).collect());
        Ok(Reply::Ok)
    }

    fn kill(&mut self, is_function_kill: bool) -> Result<Reply<'a>> {
        if !self.node.is_killable() {
            return Err(errors::UNKILLABLE);
        }
        if is_function_kill != self.script.is_function() {
            return Err(self.busy());
        }
        self.has_killed = true;
        Ok(Reply::Ok)
    }

    fn reject(&mut self, client: &Client, argv: &[&[u8]], error: ReplyError) {
        let error = reject_for_now(client, argv, error, self.node.lifecycle.serves(client.id));
        self.count_error(known_name(argv), &error);
    }

    /// Returns the error for a command that cannot run now.
    fn busy(&self) -> ReplyError {
        let busy = if !self.node.is_killable() {
            errors::BUSY_WITH_LOGGED_SCRIPT
        } else if self.script.is_function() {
            errors::BUSY_WITH_FUNCTION
        } else {
            errors::BUSY_WITH_SCRIPT
        };
        coverage::reached(Mark::RejectedDuringScript);
        self.access.check_serving().err().unwrap_or(busy)
    }

    fn count_error(&mut self, command: Option<&'static str>, error: &ReplyError) {
        let code = error.text().split(|byte| *byte == b' ').next().unwrap_or_default();
        *self.counts.errors.entry((command, code.to_vec())).or_default() += 1;
    }
}

/// Whether this is a valid `SHUTDOWN NOSAVE`.
fn is_nosave(argv: &[&[u8]]) -> bool {
    let options = || argv.iter().skip(1).map(|option| option.to_ascii_uppercase());
    options().any(|option| option == b"NOSAVE")
        && options().all(|option| matches!(&*option, b"NOSAVE" | b"NOW" | b"FORCE"))
}
