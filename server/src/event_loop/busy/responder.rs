//! Answers commands while a script is running. The few commands that Redis allows during a script
//! are executed, and all others get a `BUSY` error.

use std::rc::Rc;
use std::time::Duration;

use steadfast_core::acl::{AclContext, DEFAULT, DenialReason, Users};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::spec::Flags;
use steadfast_core::state::pubsub::{Subscriber, SubscriptionCounts as Subscriptions};
use steadfast_core::txn::RunningScript;
use steadfast_replication::api::Status;

use super::{BusyStats, NodeParts};
use crate::client::session::{BufferUsage, Endpoints, Session};
use crate::client::{Client, ReplyTo};
use crate::commands::{
    AuthContext, ResolvedCommand, allows_unauthenticated, authenticate, find, known_name, run_hello,
};
use crate::config::Config;
use crate::errors;
use crate::event_loop::dispatch::{is_exec, is_http};
use crate::frontend::Admission;
use crate::resp::Protocol;
use crate::stats::acl_log::{AclLogEvent, AclLogReason};

type Result<T> = std::result::Result<T, ReplyError>;

/// The outcome of a command that was not rejected.
enum Action<'a> {
    Reply(Reply<'a>),
    Close(Option<Reply<'a>>),
}

/// Answers commands during one pass over the sockets.
pub(crate) struct Responder<'a, 'n> {
    node: &'a mut NodeParts<'n>,
    counts: &'a mut BusyStats,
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
        counts: &'a mut BusyStats,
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

    /// Creates the client for a new connection. `accepted` is the number of open connections not
    /// yet registered with the event loop.
    ///
    /// # Errors
    /// Returns the error reply to send before closing the connection.
    pub(crate) fn admit(&mut self, endpoints: Endpoints, accepted: usize) -> Result<Rc<Client>> {
        let admission = Admission {
            config: self.node.env.config(),
            clients: self.node.clients,
            unregistered: accepted,
            is_closing: self.node.lifecycle.is_closing(),
            is_open: allows_unauthenticated(self),
            is_loading: !self.node.lifecycle.is_serving(),
            wall_ms: self.wall_ms,
            log_time: self.log_time(),
        };
        let admitted = admission.admit(endpoints);
        self.counts.connections += 1;
        self.counts.rejected_connections += u64::from(Admission::is_rejected(&admitted));
        admitted
    }

    /// Whether this client's socket may be read and written now.
    pub(crate) fn may_serve(&self, client: &Client) -> bool {
        let is_script_caller = self.node.reading_client == Some(client.id);
        // The event loop has not yet disconnected subscribers that lost a permission, so their
        // pending messages must not be sent.
        let may_be_revoked =
            client.is_subscriber() && self.script.users().digest() != self.node.users_digest;
        // A client must not see a script's error before the rest of its pipeline has been read.
        !is_script_caller
            && !may_be_revoked
            && !client.is_dumping()
            && !client.has_suspended_scripts()
    }

    /// Whether the client is known to need a password.
    pub(crate) fn must_authenticate(&self, session: &Session) -> bool {
        self.node.lifecycle.is_serving() && !session.authenticated && !allows_unauthenticated(self)
    }

    /// Rejects the reads at the head of a client's reply queue, because they need the state
    /// machine.
    pub(crate) fn reject_waiting_reads(&mut self, client: &Rc<Client>) {
        loop {
            let Some(ticket) = client.replies.borrow().head_read_ticket() else { return };
            let error = self.busy();
            self.count_error(None, &error);
            ReplyTo::new(client, ticket).fill(&Reply::Error(error));
        }
    }

    /// Rejects a request that is too large to buffer now. `name` is the command name, if it has
    /// been received.
    pub(crate) fn reject_large(&mut self, client: &Client, name: &[u8]) {
        let real = self.node.env.config().real_name(name);
        let mut session = client.session.borrow_mut();
        session.begin_command();
        let error = if self.must_authenticate(&session) { errors::no_auth() } else { self.busy() };
        let error = self.reject(&mut session, &[real.as_deref().unwrap_or(name)], error);
        drop(session);
        send_reply(client, &Reply::Error(error));
    }

    /// Runs one command of a client that has no pending replies.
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
            send_reply(client, &reply);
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

    fn check_permission(
        &mut self,
        session: &Session,
        found: ResolvedCommand,
        argv: &[&[u8]],
    ) -> Result<()> {
        if found.flags().contains(Flags::NO_AUTH) {
            return Ok(());
        }
        // MULTI is accepted during startup. If it were rejected, the commands after it could run
        // non-atomically once the node starts serving.
        if !matches!(found.name(), "MULTI" | "DISCARD") {
            self.check_serving()?;
        }
        if self.must_authenticate(session) {
            return Err(errors::no_auth());
        }
        let (name, request) = (session.user.as_deref().unwrap_or(DEFAULT), found.acl_request(argv));
        let user = self.script.users().get(name);
        let Err(denied) = user.map_or(Err(DenialReason::Command), |user| user.check(&request))
        else {
            return Ok(());
        };
        if denied.is_logged() {
            let denial = AclLogEvent {
                reason: AclLogReason::Denied(denied),
                context: if session.multi.is_some() {
                    AclContext::Multi
                } else {
                    AclContext::Toplevel
                },
                object: request.object(denied),
                user: name.to_vec(),
                client: self.describe(session),
            };
            self.node.acl_log.record(
                denial,
                self.log_time_ms,
                self.node.env.config().acllog_max_len,
            );
        }
        Err(request.error(name, denied))
    }

    /// Runs a command that is allowed during a script, and rejects any other.
    fn execute(
        &mut self,
        session: &mut Session,
        is_subscriber: bool,
        name: &str,
        argv: &[&[u8]],
    ) -> Result<Action<'a>> {
        // Subscriptions are part of the state, and the event loop owns the tables of monitors and
        // tracking clients.
        let can_reset = !is_subscriber && !session.is_monitor && session.tracking.is_none();
        let reply = match name {
            "QUIT" => return Ok(Action::Close(Some(Reply::Ok))),
            "RESET" if can_reset => {
                session.reset(
                    self.node.lifecycle.is_serving() && allows_unauthenticated(self),
                    self.log_time(),
                );
                Ok(Reply::status("RESET"))
            }
            _ if is_subscriber && session.protocol == Protocol::Resp2 => return Err(self.busy()),
            "MULTI" => Ok(session.begin_multi()),
            "DISCARD" => Ok(session.discard()),
            _ if session.multi.is_some() => return Err(self.busy()),
            "AUTH" => authenticate(session, self, argv),
            "HELLO" => run_hello(session, self, argv),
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

    /// Aborts the transaction that a rejected command belongs to, and returns the error for the
    /// client.
    fn reject(&mut self, session: &mut Session, argv: &[&[u8]], error: ReplyError) -> ReplyError {
        let error = if is_exec(argv) {
            session.discard();
            errors::exec_aborted_by(&error)
        } else {
            session.fail_multi();
            // The rest of the pipeline may run after the script has ended. If a WATCH was rejected,
            // a later EXEC in that pipeline must not succeed.
            session.watch_failed |=
                argv.first().is_some_and(|name| name.eq_ignore_ascii_case(b"WATCH"));
            error
        };
        self.count_error(known_name(argv), &error);
        error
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
        self.check_serving().err().unwrap_or(busy)
    }

    fn count_error(&mut self, command: Option<&'static str>, error: &ReplyError) {
        let code = error
            .text()
            .split(|byte| *byte == b' ')
            .next()
            .expect("split yields at least one part");
        *self.counts.errors.entry((command, code.to_vec())).or_default() += 1;
    }

    /// Describes a client for the ACL log.
    fn describe(&self, session: &Session) -> String {
        session.client_list_line(self.wall_ms, Subscriptions::default(), BufferUsage::default())
    }
}

impl AuthContext for Responder<'_, '_> {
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
        if self.node.lifecycle.is_serving() { Ok(()) } else { Err(errors::LOADING) }
    }

    fn is_replica(&self) -> bool {
        crate::info::topology::is_replica(self.node.env.config(), self.status, self.node_id)
    }

    fn record_auth_failure(&mut self, session: &Session, user: &[u8]) {
        let (client, now) = (self.describe(session), self.log_time_ms);
        self.node.acl_log.record_wrong_password(self.node.env.config(), session, user, client, now);
    }
}

fn send_reply(client: &Client, reply: &Reply<'_>) {
    let protocol = client.session.borrow().reply_protocol();
    let mut replies = client.replies.borrow_mut();
    replies.reply(protocol, reply);
    // already counted in `BusyStats`; the event loop would attribute it to the next command
    replies.take_error();
}

/// Whether this is a valid `SHUTDOWN NOSAVE`.
fn is_nosave(argv: &[&[u8]]) -> bool {
    let options = || argv.iter().skip(1).map(|option| option.to_ascii_uppercase());
    options().any(|option| option == b"NOSAVE")
        && options().all(|option| matches!(&*option, b"NOSAVE" | b"NOW" | b"FORCE"))
}
