//! The ACL user of a connection, and how the connection logged in.

use std::rc::Rc;

use steadfast_core::acl::{DEFAULT, PasswordHash, User};
use steadfast_core::base::stamp::UnixMillis;

use super::session::Session;

/// The name of an ACL user; none stands for `default`.
pub(crate) type UserName = Option<Rc<[u8]>>;

/// The password with which a client logged in, and when.
///
/// A node checks a password against the users that it has applied, and may lag behind a revocation that another node has acknowledged.
/// So a login is provisional until the node has applied an entry that is no older than the login. Until then the client's requests
/// carry the password for apply to check, and a revocation with an earlier stamp closes the connection.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Credential {
    /// The hash of the password. All zeroes if the client needed none.
    password: PasswordHash,
    /// The log time of the login.
    time: UnixMillis,
}

impl Credential {
    /// A login with a password.
    pub(crate) const fn new(password: PasswordHash, time: UnixMillis) -> Self {
        Self { password, time }
    }

    /// A login that needed no password.
    pub(crate) const fn anonymous(time: UnixMillis) -> Self {
        Self::new([0; 32], time)
    }

    /// The password, if the login is still provisional on a node whose last applied entry has this stamp time.
    pub(crate) fn provisional(&self, applied: UnixMillis) -> Option<&PasswordHash> {
        (applied < self.time).then_some(&self.password)
    }

    /// Whether the login would have failed if the node had already applied a change that made `user` at log time `changed`.
    pub(crate) fn was_revoked(&self, user: &User, changed: UnixMillis) -> bool {
        changed < self.time && !user.accepts(&self.password)
    }
}

/// The login under which a connection ran a command whose effect outlasts its next `AUTH`.
#[derive(Debug)]
pub(crate) struct PastLogin {
    user: UserName,
    credential: Credential,
    command: &'static [&'static [u8]],
    /// The log time at which the command ran.
    ran_at: UnixMillis,
}

impl PastLogin {
    /// The login under which `session` runs `command` at log time `now`.
    pub(crate) fn of(
        session: &Session,
        command: &'static [&'static [u8]],
        now: UnixMillis,
    ) -> Self {
        Self { user: session.user.clone(), credential: session.credential, command, ran_at: now }
    }

    /// Whether the login or the command would have failed if the node had already applied a change to the user `name` at log time
    /// `changed`. `now` is `None` for a deleted user. A later change does not end the command's effect, as in Redis.
    pub(crate) fn was_revoked(
        &self,
        name: &[u8],
        now: Option<&User>,
        changed: UnixMillis,
        permits: impl Fn(&User, &[&[u8]]) -> bool,
    ) -> bool {
        self.user.as_deref().unwrap_or(DEFAULT) == name
            && changed < self.ran_at
            && now.is_none_or(|user| {
                self.credential.was_revoked(user, changed) || !permits(user, self.command)
            })
    }
}
