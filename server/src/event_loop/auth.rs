//! Checks the permissions of this node's clients: before a command is admitted, and again when it runs later. The session holds the login.
//! The users are replicated state (`core/src/acl`), so this file also disconnects clients when an applied entry revokes their access.

use steadfast_core::acl::{Asked, Changed, Context, DEFAULT, Denial, Denied, User};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::{self, By};
use steadfast_core::spec::Flags;
use steadfast_core::state::pubsub::Kind;

use super::EventLoop;
use crate::client::login::UserName;
use crate::client::{Client, WaitingRead};
use crate::commands::{self, Found, find};
use crate::errors;
use crate::replica::UserEvents;
use crate::resp::Limits;
use crate::stats::acl_log::{Reason, Refused};

/// Bytes of a request that is taken before it is known who the users are: as much as strangers may send later.
const EARLY_REQUEST_BYTES_MAX: usize = 160 << 10;

impl EventLoop {
    /// Whether every new connection is `default` without a password, as far as this node knows.
    pub(super) const fn is_open(&self) -> bool {
        self.config().seems_open(self.machine().users(), self.front.lifecycle.is_serving())
    }

    /// Whether the client must still authenticate.
    pub(super) fn is_stranger(&self, client: &Client) -> bool {
        !(client.session.borrow().authenticated
            || self.front.lifecycle.is_serving() && self.is_open())
    }

    /// How large its requests may be. Somebody who comes early may turn out to be a stranger, and is given no more room than one.
    pub(super) fn limits_of(&self, is_stranger: bool) -> Limits {
        let limits = self.config().limits();
        if !is_stranger || self.front.lifecycle.is_serving() {
            return limits;
        }
        Limits {
            request_bytes_max: limits.request_bytes_max.min(EARLY_REQUEST_BYTES_MAX),
            ..limits
        }
    }

    /// Whether a client may run a command that has said no password, or said it to this node before that knew its users.
    ///
    /// # Errors
    /// It has to authenticate, or to wait until it is known whether it has to.
    pub(super) fn let_in(
        &self,
        is_served: bool,
        is_authenticated: bool,
        flags: Flags,
    ) -> Result<(), ReplyError> {
        match () {
            () if flags.contains(Flags::NO_AUTH) => Ok(()),
            () if is_served && (is_authenticated || self.is_open()) => Ok(()),
            () if is_served || !is_authenticated && !self.config().users.is_default_open() => {
                Err(errors::no_auth())
            }
            // What administrators do takes a permission, and nobody knows yet who has it.
            () if flags.contains(Flags::ADMIN) => {
                Err(self.replica.loading_error(&self.front.lifecycle))
            }
            () if is_authenticated || self.is_open() => Ok(()),
            () => Err(self.replica.loading_error(&self.front.lifecycle)),
        }
    }

    /// The real name of what a client calls so, if it has another one here.
    #[inline]
    pub(super) fn real_name(&self, client: &Client, name: &[u8]) -> Option<Vec<u8>> {
        if client.id == entry::NODE_ITSELF {
            return None; // it brings commands that were renamed already
        }
        self.config().real_name(name)
    }

    /// Treats the connections that were accepted during the start as new ones, now that the users are known. A client that has logged in
    /// stays, because only a password that the start was certain to apply was accepted.
    pub(super) fn greet_early(&self) {
        if !self.is_open() {
            return;
        }
        for client in self.front.clients.iter().filter(|client| client.id != entry::NODE_ITSELF) {
            let is_local = client.session.borrow().ends.client.is_local();
            if self.config().protected_mode && !is_local {
                log_out(client);
            } else {
                client.session.borrow_mut().authenticated = true;
            }
        }
    }

    /// Whether commands of this user have to be looked at: those of an unrestricted `default` do not.
    pub(super) fn is_guarded(&self, user: &UserName) -> bool {
        match user.as_deref() {
            None => !self.machine().users().is_default_free(),
            Some(user) => user != By::NODE_ITSELF.user,
        }
    }

    pub(super) fn check(&self, name: &[u8], asked: &Asked<'_>) -> Result<(), Denied> {
        let user = self.machine().users().get(name);
        user.map_or(Err(Denied::Command), |user| user.check(asked))
    }

    /// Whether a client may run a command.
    ///
    /// # Errors
    /// Redis's text, by where the command stands. It is in the ACL log then.
    pub(super) fn permit(
        &mut self,
        client: &Client,
        found: Found,
        argv: &[&[u8]],
        context: Context,
    ) -> Result<(), ReplyError> {
        let user = client.session.borrow().user.clone();
        let name = user.as_deref().unwrap_or(DEFAULT);
        let asked = found.asked(argv);
        let Err(denied) = self.check(name, &asked) else { return Ok(()) };
        if denied.is_logged() {
            let in_multi = client.session.borrow().multi.is_some();
            let context = if in_multi { Context::Multi } else { context };
            let (reason, object) = (Reason::Denied(denied), asked.object(denied));
            let line = self.front.describe_client(self.machine(), &client.session.borrow());
            let refused = Refused { reason, context, object, user: name.to_vec(), client: line };
            self.front.log_denial(refused, self.replica.log_time(&self.front.env));
        }
        Err(match context {
            Context::Multi => Asked::refusal_in_exec(denied),
            _ => asked.refusal(name, denied),
        })
    }

    /// Whether a read that has waited may still run.
    pub(super) fn still_permits(
        &self,
        read: &WaitingRead,
        argv: &[&[u8]],
    ) -> Result<(), ReplyError> {
        self.replica.check_health()?;
        if !self.is_guarded(&read.user) {
            return Ok(());
        }
        let (name, found) = (read.user.as_deref().unwrap_or(DEFAULT), find(argv)?);
        let asked = found.asked(argv);
        self.check(name, &asked).map_err(|denied| asked.refusal(name, denied))
    }

    /// What the state machine has denied this node's clients.
    pub(super) fn note_denials(&mut self, denials: Vec<Denial>) {
        for Denial { client, context, denied, object, user, .. } in denials {
            let client = self.front.clients.get(client);
            let client = client
                .map(|client| self.front.describe_client(self.machine(), &client.session.borrow()));
            let (reason, client) = (Reason::Denied(denied), client.unwrap_or_default()); // it may have disconnected
            self.front.log_denial(
                Refused { reason, context, object, user, client },
                self.replica.log_time(&self.front.env),
            );
        }
    }

    /// Closes the connections of deleted and killed users, of logins that a change has overtaken, and of subscribers that lost a channel.
    pub(super) fn follow_users(&mut self, events: &UserEvents) {
        if !self.front.lifecycle.is_serving() {
            return; // these entries are older than any login
        }
        for (Changed { name, before, now }, time) in &events.changed {
            let is_narrower = now.as_ref().zip(before.as_ref());
            let is_narrower = is_narrower.is_some_and(|(now, before)| now.hears_less_than(before));
            let may_stay = |client: &Client, now: &User| {
                let session = client.session.borrow();
                let was_revoked =
                    session.authenticated && session.credential.was_revoked(now, *time);
                !was_revoked && (!is_narrower || self.may_listen(client, now))
            };
            let must_go = |client: &&Client| now.as_ref().is_none_or(|now| !may_stay(client, now));
            self.clients_of(name).filter(must_go).for_each(log_out);
            if let Some(now) = now {
                self.drop_revoked_reads(name, now, *time);
            }
            self.drop_revoked_observers(name, now.as_deref(), *time);
        }
        events.disconnected.iter().flat_map(|name| self.clients_of(name)).for_each(log_out);
        if events.is_file_loaded {
            self.startup.note_files_synchronized(&mut self.replica, &mut self.front, false);
        }
    }

    /// Closes the connections that have a waiting read from a login that a change to `user` has overtaken. A later command of a pipeline
    /// may have replaced that login, so the session does not tell.
    fn drop_revoked_reads(&self, name: &[u8], user: &User, changed: UnixMillis) {
        let is_revoked = |read: &WaitingRead| {
            read.user.as_deref().unwrap_or(DEFAULT) == name
                && read.credential.was_revoked(user, changed)
        };
        for client in self.front.clients.iter() {
            if client.replies.borrow().has_read(is_revoked) {
                client.disconnect();
            }
        }
    }

    /// Closes the connections that began `MONITOR` or tracking although an earlier change to the user `name` forbids it.
    fn drop_revoked_observers(&self, name: &[u8], now: Option<&User>, changed: UnixMillis) {
        let permits = |user: &User, argv: &[&[u8]]| {
            find(argv).is_ok_and(|found| user.check(&found.asked(argv)).is_ok())
        };
        for client in self.front.clients.iter() {
            let session = client.session.borrow();
            let is_revoked = [&session.monitor_login, &session.tracking_login]
                .into_iter()
                .flatten()
                .any(|login| login.was_revoked(name, now, changed, permits));
            drop(session);
            if is_revoked {
                log_out(client);
            }
        }
    }

    fn clients_of<'a>(&'a self, name: &'a [u8]) -> impl Iterator<Item = &'a Client> {
        let clients = self.front.clients.iter().map(|client| &**client);
        clients.filter(move |client| {
            client.session.borrow().user.as_deref().unwrap_or(DEFAULT) == name
        })
    }

    fn may_listen(&self, client: &Client, user: &User) -> bool {
        let who = self.front.clients.subscriber(client.id);
        let may = |kind: Kind| {
            let names = self.machine().subscriptions_named(kind, who);
            names.iter().all(|name| user.hears(name, kind == Kind::Pattern))
        };
        Kind::ALL.into_iter().all(may)
    }
}

/// Closes a connection that has lost its access. A client that has changed the users itself still gets its reply.
fn log_out(client: &Client) {
    let mut session = client.session.borrow_mut();
    (session.authenticated, session.multi) = (false, None);
    let last = commands::TABLE.get(session.last_command.as_bytes());
    let has_asked = last.is_some_and(|spec| spec.flags.contains(Flags::CHANGES_USERS));
    drop(session);
    if has_asked {
        client.replies.borrow_mut().miss_messages();
    } else {
        client.disconnect();
    }
}
