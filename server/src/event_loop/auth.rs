//! Applies changes of the ACL users to this node's clients. A login is stored in the session, but
//! the users are replicated state (`core/src/acl`). A command that runs later is therefore checked
//! again, and a client is disconnected when an applied entry revokes its access.

use steadfast_core::acl::{User, UserChange};
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry;
use steadfast_core::spec::Flags;
use steadfast_core::state::pubsub::SubscriptionKind;

use super::EventLoop;
use crate::client::{Client, WaitingRead};
use crate::commands::{self, find};
use crate::info::health;
use crate::replica::UserEvents;
use crate::resp::RequestLimits;

/// The largest request accepted before the ACL users are loaded, in bytes. It matches the limit
/// that applies to unauthenticated clients afterwards.
const EARLY_REQUEST_BYTES_MAX: usize = 160 << 10;

impl EventLoop {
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

    /// Lets the logins that wait for startup run, once the node serves or its startup is stuck.
    pub(super) fn resume_early_logins(&self) {
        if !health::is_loading(self.view()) {
            let paused = self.front.clients.iter().filter(|client| client.block_state.is_paused());
            paused.for_each(|client| client.replies.borrow_mut().resume());
        }
    }

    /// Called once the ACL users are loaded. Applies the rules for new connections to the
    /// connections that were accepted during startup.
    pub(super) fn recheck_early_clients(&self) {
        self.resume_early_logins();
        let is_open = self.access().is_open();
        for client in self.front.clients.iter().filter(|client| client.id != entry::INTERNAL_CLIENT)
        {
            let is_local = client.session.borrow().endpoints.client.is_local();
            // After `--reapply-config`, another member may have revoked the configured password.
            let is_revoked = client.session.borrow().login.is_rejected_by(self.machine().users());
            if is_revoked || is_open && self.config().protected_mode && !is_local {
                log_out(client);
            } else if is_open {
                client.session.borrow_mut().login.set_authenticated(true);
                client.account.record_login();
            }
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
                    session.login.is_authenticated() && session.login.was_revoked(user, *time);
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
            self.startup.record_files_synchronized(&mut self.replica, &mut self.front);
        }
    }

    /// Disconnects clients that have a queued read whose login was revoked by a change to `user`.
    /// Checking the session is not enough, because a later command in the pipeline may have
    /// replaced that login.
    fn drop_revoked_reads(&self, name: &[u8], user: &User, changed: UnixMillis) {
        let is_revoked =
            |read: &WaitingRead| read.login.name() == name && read.login.was_revoked(user, changed);
        for client in self.front.clients.past_and_present_of(name) {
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
        for client in self.front.clients.past_and_present_of(name) {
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
        let clients =
            self.front.clients.past_and_present_of(name).into_iter().map(|client| &**client);
        clients.filter(move |client| client.session.borrow().login.name() == name)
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
    session.login.set_authenticated(false);
    session.transaction.discard();
    let last = commands::TABLE.get(session.last_command.as_bytes());
    let changed_users = last.is_some_and(|spec| spec.flags.contains(Flags::CHANGES_USERS));
    drop(session);
    if changed_users {
        client.replies.borrow_mut().mute_and_close();
    } else {
        client.disconnect();
    }
}
