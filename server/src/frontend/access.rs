//! Decides who may connect, log in and run a command. The event loop and the code that serves
//! clients during a long script (`event_loop/busy`) both use these rules.

use std::cell::RefCell;
use std::time::Duration;

use steadfast_core::acl::{AclContext, AclRequest, Denial, hash_password};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::Principal;
use steadfast_core::spec::Flags;
use steadfast_core::state::State;
use steadfast_replication::api::Status;

use crate::client::Clients;
use crate::client::login::{Login, UserName};
use crate::client::session::Session;
use crate::config::Config;
use crate::env::Env;
use crate::errors;
use crate::lifecycle::Lifecycle;
use crate::stats::acl_log::{AclLog, AclLogEvent, AclLogReason};

const WRONG_PASSWORD: ReplyError =
    ReplyError::from_static("WRONGPASS invalid username-password pair or user is disabled.");

/// Returns a node's estimate of the log time at the monotonic time `now`.
#[inline]
pub(crate) fn log_time(status: &Status, state: &State, now: Duration) -> UnixMillis {
    UnixMillis(status.log_time_ms_at(now)).max(state.last_stamp().time)
}

/// The parts of a node that access control needs. All of them are available while a script runs.
#[derive(Clone, Copy)]
pub struct Access<'a> {
    pub(crate) env: &'a Env,
    pub(crate) lifecycle: &'a Lifecycle,
    pub(crate) clients: &'a Clients,
    pub(crate) status: &'a Status,
    pub(crate) state: &'a State,
    /// `None` for a check in advance, whose denials are not recorded.
    pub(crate) acl_log: Option<&'a RefCell<AclLog>>,
}

impl<'a> Access<'a> {
    pub(crate) const fn config(self) -> &'a Config {
        self.env.config()
    }

    fn log_time(self) -> UnixMillis {
        log_time(self.status, self.state, self.env.now())
    }

    /// Fails with `LOADING` until the node serves clients.
    pub(crate) const fn check_serving(self) -> Result<(), ReplyError> {
        if self.lifecycle.is_serving() { Ok(()) } else { Err(errors::LOADING) }
    }

    /// Whether a client may act as `default` without a password. Until the node is serving, the
    /// users in the state may be stale, so its flags and files must allow that too.
    pub(crate) fn is_open(self) -> bool {
        self.state.users().is_default_open()
            && (self.lifecycle.is_serving() || self.config().users.is_default_open())
    }

    /// Returns the login of a connection that is new or was reset.
    pub(crate) fn initial_login(self) -> Login {
        // Until the ACL users are known, a password may be required.
        Login::anonymous(self.lifecycle.is_serving() && self.is_open(), self.log_time())
    }

    /// Whether the client has logged in, or needs no password as far as the node can tell.
    pub(crate) fn is_logged_in(self, session: &Session) -> bool {
        session.login.is_authenticated() || self.is_open()
    }

    /// Whether the client has not logged in, and may have to.
    #[inline]
    pub(crate) fn is_unauthenticated(self, session: &Session) -> bool {
        !(session.login.is_authenticated() || self.lifecycle.is_serving() && self.is_open())
    }

    /// Checks that the client is authenticated, or that the command does not require
    /// authentication. Also handles clients that logged in before the ACL users were loaded.
    ///
    /// # Errors
    /// Returns `NOAUTH` if the client must authenticate, or `LOADING` if the node cannot decide
    /// yet.
    #[inline]
    pub(crate) fn check_authenticated(
        self,
        is_served: bool,
        is_authenticated: bool,
        flags: Flags,
    ) -> Result<(), ReplyError> {
        match () {
            () if flags.contains(Flags::NO_AUTH) => Ok(()),
            () if is_served && (is_authenticated || self.is_open()) => Ok(()),
            () if is_served || !is_authenticated && !self.config().users.is_default_open() => {
                Err(errors::NO_AUTH)
            }
            // Admin commands need a permission check, and the ACL users are not loaded yet.
            () if flags.contains(Flags::ADMIN) => Err(errors::LOADING),
            () if is_authenticated || self.is_open() => Ok(()),
            () => Err(errors::LOADING),
        }
    }

    /// Authenticates the session. Passwords are compared by hash and in constant time.
    ///
    /// # Errors
    /// Returns `WRONGPASS`, or `LOADING` if the node cannot decide yet.
    pub(crate) fn log_in(
        self,
        session: &mut Session,
        name: &[u8],
        password: &[u8],
    ) -> Result<(), ReplyError> {
        let hash = hash_password(password);
        if !self.lifecycle.is_serving() {
            if !self.config().will_accept(name, &hash) {
                return Err(errors::LOADING);
            }
        } else if !self.state.users().get(name).is_some_and(|user| user.accepts(&hash)) {
            let object = session.last_command.into();
            self.log(session, AclLogReason::Auth, AclContext::Toplevel, object, name);
            if let Some(log) = self.acl_log {
                let address = session.endpoints.client.ip();
                log.borrow_mut().warn_about_wrong_password(address, name, self.log_time().0);
            }
            return Err(WRONG_PASSWORD);
        }
        session.login = Login::with_password(name, hash, self.log_time());
        self.clients.record_login(session);
        Ok(())
    }

    /// Whether this user's commands need an ACL check. The internal user and an unrestricted
    /// `default` user skip it.
    #[inline]
    pub(crate) fn needs_acl_check(self, user: &UserName) -> bool {
        match user.as_deref() {
            None => !self.state.users().is_default_unrestricted(),
            Some(user) => user != Principal::INTERNAL.user,
        }
    }

    /// Checks a command against the ACL rules of the session's user, and records any denial in the
    /// ACL log.
    ///
    /// # Errors
    /// Returns Redis's `NOPERM` error. Its text depends on `context`.
    pub(crate) fn authorize(
        self,
        session: &Session,
        request: &AclRequest<'_>,
        context: AclContext,
    ) -> Result<(), ReplyError> {
        self.authorize_as(&session.login, session, request, context)
    }

    /// Like [`Self::authorize`], for a command that the session has sent under `login`.
    pub(crate) fn authorize_as(
        self,
        login: &Login,
        session: &Session,
        request: &AclRequest<'_>,
        context: AclContext,
    ) -> Result<(), ReplyError> {
        if !self.needs_acl_check(login.user()) {
            return Ok(());
        }
        let name = login.name();
        // A login during startup is for a configured user, which the state may not have yet.
        let is_early = !self.lifecycle.serves(session.id) && login.is_authenticated();
        let users = if is_early { &self.config().users } else { self.state.users() };
        let Err(denied) = users.check(name, request) else { return Ok(()) };
        if denied.is_logged() {
            self.log(session, AclLogReason::Denied(denied), context, request.object(denied), name);
        }
        Err(match context {
            AclContext::Multi => AclRequest::error_in_exec(denied),
            _ => request.error(name, denied),
        })
    }

    /// Adds an ACL log entry for each command from this node's clients that the state machine
    /// denied.
    pub(crate) fn log_denials(self, denials: Vec<Denial>) {
        for Denial { client, context, reason, object, user, .. } in denials {
            // the client may have disconnected
            let client = self.clients.get(client).map_or_else(String::new, |client| {
                self.clients.describe(self.env, self.state, &client.session.borrow())
            });
            let reason = AclLogReason::Denied(reason);
            self.record(AclLogEvent { reason, context, object, user, client });
        }
    }

    fn log(
        self,
        session: &Session,
        reason: AclLogReason,
        context: AclContext,
        object: Vec<u8>,
        user: &[u8],
    ) {
        let context = if session.transaction.is_open() { AclContext::Multi } else { context };
        let client = self.clients.describe(self.env, self.state, session);
        self.record(AclLogEvent { reason, context, object, user: user.to_vec(), client });
    }

    fn record(self, event: AclLogEvent) {
        if let Some(log) = self.acl_log {
            log.borrow_mut().record(event, self.log_time().0, self.config().acllog_max_len);
        }
    }
}
