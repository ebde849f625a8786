//! Checks the permissions of this node's clients. A command is checked before it is admitted, and
//! again if it runs later. The login is stored in the session, but the ACL users are replicated
//! state (`core/src/acl`). This module therefore also disconnects clients when an applied entry
//! revokes their access.

use steadfast_core::acl::{AclContext, AclRequest, DEFAULT, Denial, User, UserChange};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::{self, Principal};
use steadfast_core::spec::Flags;
use steadfast_core::state::pubsub::SubscriptionKind;

use super::EventLoop;
use crate::client::login::UserName;
use crate::client::{Client, WaitingRead};
use crate::commands::{self, ResolvedCommand, find};
use crate::errors;
use crate::replica::UserEvents;
use crate::resp::RequestLimits;
use crate::stats::acl_log::{AclLogEvent, AclLogReason};

/// The largest request accepted before the ACL users are loaded, in bytes. It matches the limit
/// that applies to unauthenticated clients afterwards.
const EARLY_REQUEST_BYTES_MAX: usize = 160 << 10;

impl EventLoop {
    /// Whether new connections are logged in as `default` without a password, according to this
    /// node's current state.
    pub(super) fn is_open(&self) -> bool {
        self.config()
            .allows_unauthenticated(self.machine().users(), self.front.lifecycle.is_serving())
    }

    /// Whether the client must still authenticate.
    pub(super) fn is_unauthenticated(&self, client: &Client) -> bool {
        !(client.session.borrow().authenticated
            || self.front.lifecycle.is_serving() && self.is_open())
    }

    /// Returns the size limits for a client's requests. Until the node is serving, a client that
    /// has not logged in gets the limit of an unauthenticated client.
    pub(super) fn request_limits(&self, is_unauthenticated: bool) -> RequestLimits {
        let limits = self.config().limits();
        if !is_unauthenticated || self.front.lifecycle.is_serving() {
            return limits;
        }
        RequestLimits {
            request_bytes_max: limits.request_bytes_max.min(EARLY_REQUEST_BYTES_MAX),
            ..limits
        }
    }

    /// Checks that the client is authenticated, or that the command does not require
    /// authentication. Also handles clients that logged in before the ACL users were loaded.
    ///
    /// # Errors
    /// Returns `NOAUTH` if the client must authenticate, or `LOADING` if the node cannot decide
    /// yet.
    pub(super) fn check_authenticated(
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
            // Admin commands need a permission check, and the ACL users are not loaded yet.
            () if flags.contains(Flags::ADMIN) => Err(errors::LOADING),
            () if is_authenticated || self.is_open() => Ok(()),
            () => Err(errors::LOADING),
        }
    }

    /// Returns the original name of a command that has been renamed with `rename-command`.
    #[inline]
    pub(super) fn real_name(&self, client: &Client, name: &[u8]) -> Option<Vec<u8>> {
        if client.id == entry::INTERNAL_CLIENT {
            return None; // the internal client always uses the original names
        }
        self.config().real_name(name)
    }

    /// Called once the ACL users are loaded. Applies the rules for new connections to the
    /// connections that were accepted during startup. A client that has already logged in stays
    /// connected, because the node accepts a password during startup only if it is certain to
    /// remain valid.
    pub(super) fn recheck_early_clients(&self) {
        if !self.is_open() {
            return;
        }
        for client in self.front.clients.iter().filter(|client| client.id != entry::INTERNAL_CLIENT)
        {
            let is_local = client.session.borrow().endpoints.client.is_local();
            if self.config().protected_mode && !is_local {
                log_out(client);
            } else {
                client.session.borrow_mut().authenticated = true;
                client.account.record_login();
            }
        }
    }

    /// Whether this user's commands need an ACL check. The internal user and an unrestricted
    /// `default` user skip it.
    pub(super) fn needs_acl_check(&self, user: &UserName) -> bool {
        match user.as_deref() {
            None => !self.machine().users().is_default_unrestricted(),
            Some(user) => user != Principal::INTERNAL.user,
        }
    }

    /// Checks a command against the ACL rules of the client's user, and records any denial in the
    /// ACL log.
    ///
    /// # Errors
    /// Returns Redis's `NOPERM` error. Its text depends on `context`.
    pub(super) fn authorize(
        &mut self,
        client: &Client,
        found: ResolvedCommand,
        argv: &[&[u8]],
        context: AclContext,
    ) -> Result<(), ReplyError> {
        let user = client.session.borrow().user.clone();
        let name = user.as_deref().unwrap_or(DEFAULT);
        let request = found.acl_request(argv);
        let Err(denied) = self.machine().users().check(name, &request) else { return Ok(()) };
        if denied.is_logged() {
            let in_multi = client.session.borrow().multi.is_some();
            let context = if in_multi { AclContext::Multi } else { context };
            let (reason, object) = (AclLogReason::Denied(denied), request.object(denied));
            let description = self.front.describe_client(self.machine(), &client.session.borrow());
            let denial =
                AclLogEvent { reason, context, object, user: name.to_vec(), client: description };
            self.front.log_denial(denial, self.replica.log_time(&self.front.env));
        }
        Err(match context {
            AclContext::Multi => AclRequest::error_in_exec(denied),
            _ => request.error(name, denied),
        })
    }

    /// Checks that a queued read is still allowed to run.
    pub(super) fn reauthorize_read(
        &self,
        read: &WaitingRead,
        argv: &[&[u8]],
    ) -> Result<(), ReplyError> {
        self.replica.check_health()?;
        if !self.needs_acl_check(&read.user) {
            return Ok(());
        }
        let (name, found) = (read.user.as_deref().unwrap_or(DEFAULT), find(argv)?);
        let request = found.acl_request(argv);
        self.machine().users().check(name, &request).map_err(|denied| request.error(name, denied))
    }

    /// Adds an ACL log entry for each command from this node's clients that the state machine
    /// denied.
    pub(super) fn log_denials(&mut self, denials: Vec<Denial>) {
        for Denial { client, context, reason: denied, object, user, .. } in denials {
            let client = self.front.clients.get(client);
            let client = client
                .map(|client| self.front.describe_client(self.machine(), &client.session.borrow()));
            // the client may have disconnected
            let (reason, client) = (AclLogReason::Denied(denied), client.unwrap_or_default());
            self.front.log_denial(
                AclLogEvent { reason, context, object, user, client },
                self.replica.log_time(&self.front.env),
            );
        }
    }

    /// Disconnects a client if its user was deleted or targeted by CLIENT KILL, its login was
    /// revoked, or it lost access to a channel that it is subscribed to.
    pub(super) fn apply_user_events(&mut self, events: &UserEvents) {
        if !self.front.lifecycle.is_serving() {
            return; // these entries are older than any login
        }
        for (UserChange { name, before, after: current }, time) in &events.changed {
            let is_narrower = current.as_ref().zip(before.as_ref());
            let is_narrower =
                is_narrower.is_some_and(|(user, before)| user.is_missing_channels_of(before));
            let may_stay = |client: &Client, user: &User| {
                let session = client.session.borrow();
                let was_revoked =
                    session.authenticated && session.credential.was_revoked(user, *time);
                !was_revoked && (!is_narrower || self.may_keep_subscriptions(client, user))
            };
            let must_disconnect =
                |client: &&Client| current.as_ref().is_none_or(|user| !may_stay(client, user));
            self.clients_of(name).filter(must_disconnect).for_each(log_out);
            if let Some(user) = current {
                self.drop_revoked_reads(name, user, *time);
            }
            self.drop_revoked_observers(name, current.as_deref(), *time);
        }
        events.disconnected.iter().flat_map(|name| self.clients_of(name)).for_each(log_out);
        if events.is_file_loaded {
            self.startup.record_files_synchronized(&mut self.replica, &mut self.front, false);
        }
    }

    /// Disconnects clients that have a queued read whose login was revoked by a change to `user`.
    /// Checking the session is not enough, because a later command in the pipeline may have
    /// replaced that login.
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

    /// Closes connections whose `MONITOR` or `CLIENT TRACKING` command raced with an earlier change
    /// to the user `name` and should have been denied.
    fn drop_revoked_observers(&self, name: &[u8], current: Option<&User>, changed: UnixMillis) {
        let permits = |user: &User, argv: &[&[u8]]| {
            find(argv).is_ok_and(|found| user.check(&found.acl_request(argv)).is_ok())
        };
        for client in self.front.clients.iter() {
            let session = client.session.borrow();
            let is_revoked = [&session.monitor_login, &session.tracking_login]
                .into_iter()
                .flatten()
                .any(|login| login.was_revoked(name, current, changed, permits));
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

    fn may_keep_subscriptions(&self, client: &Client, user: &User) -> bool {
        let subscriber = self.front.clients.subscriber(client.id);
        let is_allowed = |kind: SubscriptionKind| {
            let names = self.machine().subscriptions().names_of(kind, subscriber);
            names.iter().all(|name| user.allows_channel(name, kind == SubscriptionKind::Pattern))
        };
        SubscriptionKind::ALL.into_iter().all(is_allowed)
    }
}

/// Closes a connection that has lost its access. If the client made the ACL change itself, it still
/// gets its reply.
fn log_out(client: &Client) {
    let mut session = client.session.borrow_mut();
    (session.authenticated, session.multi) = (false, None);
    let last = commands::TABLE.get(session.last_command.as_bytes());
    let changed_users = last.is_some_and(|spec| spec.flags.contains(Flags::CHANGES_USERS));
    drop(session);
    if changed_users {
        client.replies.borrow_mut().mute_and_close();
    } else {
        client.disconnect();
    }
}
