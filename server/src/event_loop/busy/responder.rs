//! Answers commands while a script is running: the few that Redis allows then, and `BUSY` to all others.

use std::rc::Rc;
use std::time::Duration;

use steadfast_core::acl::{Context, DEFAULT, Denied, Users};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::spec::Flags;
use steadfast_core::state::pubsub::{Counts as Subscriptions, Subscriber};
use steadfast_core::txn::RunningScript;
use steadfast_replication::api::Status;

use super::{Counts, NodeParts};
use crate::client::session::{Ends, Session, Usage};
use crate::client::{Client, ReplyTo};
use crate::commands::{Found, Login, authenticate, find, is_open, known_name, say_hello};
use crate::config::Config;
use crate::errors;
use crate::event_loop::dispatch::{is_exec, is_http};
use crate::frontend::Admission;
use crate::resp::Protocol;
use crate::stats::acl_log::{Reason, Refused};

type Result<T> = std::result::Result<T, ReplyError>;

/// What a command that was not rejected leads to.
enum Action<'a> {
    Reply(Reply<'a>),
    Close(Option<Reply<'a>>),
}

/// Answers commands during one pass over the sockets.
pub(crate) struct Responder<'a, 'n> {
    node: &'a mut NodeParts<'n>,
    counts: &'a mut Counts,
    node_id: u64,
    status: &'a Status,
    script: RunningScript<'a>,
    elapsed: Duration,
    wall_ms: u64,
    log_time_ms: u64,
    has_killed: bool,
}

impl<'a, 'n> Responder<'a, 'n> {
    pub(super) fn new(
        node: &'a mut NodeParts<'n>,
        counts: &'a mut Counts,
        script: RunningScript<'a>,
        elapsed: Duration,
        (node_id, status): (u64, &'a Status),
    ) -> Self {
        let (wall_ms, log_time_ms) = (node.env.wall_ms(), status.log_time_ms_at(node.env.now()));
        Self {
            node,
            counts,
            node_id,
            status,
            script,
            elapsed,
            wall_ms,
            log_time_ms,
            has_killed: false,
        }
    }

    /// Whether a client has killed the script. Further commands are then left to the event loop.
    pub(crate) const fn has_killed(&self) -> bool {
        self.has_killed
    }

    /// Creates the client of a new connection. `accepted` is the number of open connections that the event loop does not know yet.
    ///
    /// # Errors
    /// The reply that the connection gets before it is closed.
    pub(crate) fn admit(&mut self, ends: Ends, accepted: usize) -> Result<Rc<Client>> {
        let admission = Admission {
            config: self.node.env.config(),
            clients: self.node.clients,
            unregistered: accepted,
            is_closing: self.node.lifecycle.is_closing(),
            is_open: is_open(self),
            loading: self.check_serving().err(),
            wall_ms: self.wall_ms,
            log_time: self.log_time(),
        };
        let admitted = admission.admit(ends);
        self.counts.connections += 1;
        self.counts.rejected_connections += u64::from(Admission::is_rejected(&admitted));
        admitted
    }

    /// Whether the connection of this client may be read and written now.
    pub(crate) fn may_serve(&self, client: &Client) -> bool {
        let has_sent_the_script = self.node.reading_client == Some(client.id);
        // The event loop has yet to disconnect subscribers that lost a permission, and to discard their messages.
        let may_be_revoked =
            client.is_subscriber() && self.script.users().digest() != self.node.users_digest;
        !has_sent_the_script && !may_be_revoked && !client.is_dumping()
    }

    /// Whether the client is known to need a password.
    pub(crate) fn must_authenticate(&self, session: &Session) -> bool {
        self.node.lifecycle.is_serving() && !session.authenticated && !is_open(self)
    }

    /// Rejects the reads at the head of a client's reply queue, which wait for the state machine.
    pub(crate) fn reject_waiting_reads(&mut self, client: &Rc<Client>) {
        loop {
            let Some(ticket) = client.replies.borrow().head_read_ticket() else { return };
            let error = self.busy();
            self.count_error(None, &error);
            ReplyTo::new(client, ticket).fill(&Reply::Error(error));
        }
    }

    /// Rejects a request that is too large to be buffered now. `name` is its command, if that has arrived.
    pub(crate) fn reject_large(&mut self, client: &Client, name: &[u8]) {
        let real = self.node.env.config().real_name(name);
        let mut session = client.session.borrow_mut();
        session.begin_command();
        let error = if self.must_authenticate(&session) { errors::no_auth() } else { self.busy() };
        let error = self.reject(&mut session, &[real.as_deref().unwrap_or(name)], error);
        drop(session);
        answer(client, &Reply::Error(error));
    }

    /// Answers one command of a client that is owed no other reply.
    pub(crate) fn run(&mut self, client: &Client, argv: &[&[u8]]) {
        let Some((name, arguments)) = argv.split_first() else { return };
        let real = self.node.env.config().real_name(name);
        let renamed = real.as_ref().map(|real| [&[&**real], arguments].concat());
        let argv = renamed.as_deref().unwrap_or(argv);
        if is_http(argv) {
            return client.replies.borrow_mut().abandon();
        }
        self.counts.commands += 1;
        let mut session = client.session.borrow_mut();
        session.begin_command();
        let found = find(argv);
        session.last_command = found.as_ref().map_or("NULL", |found| found.name());
        let action = found.and_then(|found| {
            self.check_permission(&session, found, argv)?;
            let is_subscriber = client.is_subscriber() && self.is_subscribed(&session);
            self.execute(&mut session, is_subscriber, found.name(), argv)
        });
        if let Ok(Action::Reply(Reply::Error(error))) = &action {
            self.count_error(None, error);
        }
        let (reply, closes) = match action {
            Ok(Action::Reply(reply)) => (Some(reply), false),
            Ok(Action::Close(reply)) => (reply, true),
            Err(error) => (Some(Reply::Error(self.reject(&mut session, argv, error))), false),
        };
        drop(session);
        if let Some(reply) = reply {
            answer(client, &reply);
        }
        if closes {
            client.replies.borrow_mut().close_after_replies();
        }
        client.charge_session();
    }

    fn is_subscribed(&self, session: &Session) -> bool {
        let client = Subscriber { node: self.node_id, client: session.id };
        !session.events.counts().is_empty() || self.script.has_subscriptions(client)
    }

    fn check_permission(&mut self, session: &Session, found: Found, argv: &[&[u8]]) -> Result<()> {
        if found.flags().contains(Flags::NO_AUTH) {
            return Ok(());
        }
        // Without MULTI, the commands that follow it would run one by one once the node serves.
        if !matches!(found.name(), "MULTI" | "DISCARD") {
            self.check_serving()?;
        }
        if self.must_authenticate(session) {
            return Err(errors::no_auth());
        }
        let (name, asked) = (session.user.as_deref().unwrap_or(DEFAULT), found.asked(argv));
        let user = self.script.users().get(name);
        let Err(denied) = user.map_or(Err(Denied::Command), |user| user.check(&asked)) else {
            return Ok(());
        };
        if denied.is_logged() {
            let refused = Refused {
                reason: Reason::Denied(denied),
                context: if session.multi.is_some() { Context::Multi } else { Context::Toplevel },
                object: asked.object(denied),
                user: name.to_vec(),
                client: self.describe(session),
            };
            self.node.acl_log.note(
                refused,
                self.log_time_ms,
                self.node.env.config().acllog_max_len,
            );
        }
        Err(asked.refusal(name, denied))
    }

    /// Runs a command that is allowed during a script, and rejects any other.
    fn execute(
        &mut self,
        session: &mut Session,
        is_subscriber: bool,
        name: &str,
        argv: &[&[u8]],
    ) -> Result<Action<'a>> {
        // Subscriptions are part of the state, and the event loop owns the tables of monitors and tracking clients.
        let can_reset = !is_subscriber && !session.monitors && session.tracking.is_none();
        let reply = match name {
            "QUIT" => return Ok(Action::Close(Some(Reply::Ok))),
            "RESET" if can_reset => {
                session.reset(self.node.lifecycle.is_serving() && is_open(self), self.log_time());
                Ok(Reply::status("RESET"))
            }
            _ if is_subscriber && session.protocol == Protocol::Resp2 => return Err(self.busy()),
            "MULTI" => Ok(session.begin_multi()),
            "DISCARD" => Ok(session.discard()),
            _ if session.multi.is_some() => return Err(self.busy()),
            "AUTH" => authenticate(session, self, argv),
            "HELLO" => say_hello(session, self, argv),
            "UNWATCH" => {
                session.unwatch();
                Ok(Reply::Ok)
            }
            "SCRIPT|KILL" => self.kill(false),
            "FUNCTION|KILL" => self.kill(true),
            "FUNCTION|STATS" if self.script.is_function() => {
                Ok(self.script.function_stats(self.elapsed.as_millis() as u64))
            }
            "SHUTDOWN" if is_nosave(argv) => {
                self.node.env.process().request_stop();
                return Ok(Action::Close(None));
            }
            _ => return Err(self.busy()),
        };
        Ok(Action::Reply(reply.unwrap_or_else(Reply::Error)))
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

    /// Aborts the transaction that a rejected command belongs to, and returns the error for the client.
    fn reject(&mut self, session: &mut Session, argv: &[&[u8]], error: ReplyError) -> ReplyError {
        let error = if argv.first().is_some_and(is_exec) {
            session.discard();
            errors::exec_aborted_by(&error)
        } else {
            session.fail_multi();
            // The rest of a pipeline may run after the script, and its EXEC must not run without the WATCH.
            session.watch_refused |=
                argv.first().is_some_and(|name| name.eq_ignore_ascii_case(b"WATCH"));
            error
        };
        self.count_error(known_name(argv), &error);
        error
    }

    /// The error for a command that cannot run now.
    fn busy(&self) -> ReplyError {
        let busy = if self.script.is_function() {
            errors::BUSY_WITH_FUNCTION
        } else {
            errors::BUSY_WITH_SCRIPT
        };
        self.check_serving().err().unwrap_or(busy)
    }

    fn count_error(&mut self, command: Option<&'static str>, error: &ReplyError) {
        let code =
            error.text().split(|byte| *byte == b' ').next().expect("a split yields one part");
        *self.counts.errors.entry((command, code.to_vec())).or_default() += 1;
    }

    /// Describes a client for the ACL log.
    fn describe(&self, session: &Session) -> String {
        session.line(self.wall_ms, Subscriptions::default(), Usage::default())
    }
}

impl Login for Responder<'_, '_> {
    fn config(&self) -> &Config {
        self.node.env.config()
    }

    fn users(&self) -> &Users {
        self.script.users()
    }

    fn log_time(&self) -> UnixMillis {
        UnixMillis(self.log_time_ms)
    }

    fn check_serving(&self) -> Result<()> {
        if self.node.lifecycle.is_serving() {
            Ok(())
        } else {
            Err(errors::loading(&self.status.waiting()))
        }
    }

    fn is_replica(&self) -> bool {
        crate::info::topology::is_replica(self.node.env.config(), self.status, self.node_id)
    }

    fn note_wrong_password(&mut self, session: &Session, user: &[u8]) {
        let (client, now) = (self.describe(session), self.log_time_ms);
        self.node.acl_log.note_wrong_password(self.node.env.config(), session, user, client, now);
    }
}

fn answer(client: &Client, reply: &Reply<'_>) {
    let protocol = client.session.borrow().answers_in();
    let mut replies = client.replies.borrow_mut();
    replies.answer(protocol, reply);
    replies.take_error(); // it is in `Counts`, and the event loop would count it for the next command
}

/// Whether this is a valid `SHUTDOWN NOSAVE`.
fn is_nosave(argv: &[&[u8]]) -> bool {
    let options = || argv.iter().skip(1).map(|option| option.to_ascii_uppercase());
    options().any(|option| option == b"NOSAVE")
        && options().all(|option| matches!(&*option, b"NOSAVE" | b"NOW" | b"FORCE"))
}
