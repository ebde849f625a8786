//! The ACL user of a connection, and how the connection logged in.

use std::rc::Rc;

use steadfast_core::acl::{DEFAULT, PasswordHash, User, Users};
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::Principal;

/// The name of an ACL user. `None` means `default`.
pub(crate) type UserName = Option<Rc<[u8]>>;

/// The user, the password and the time of a client's login.
///
/// A node checks a password against its applied state, which may not yet include a revocation that
/// another node has already acknowledged. A login is therefore provisional until the node has
/// applied an entry that is at least as recent as the login. Until then, the client's requests
/// carry the password so that the state machine can check it. If a revocation with an earlier stamp
/// arrives, the connection is closed.
#[derive(Debug, Clone, Default)]
pub(crate) struct Login {
    user: UserName,
    is_authenticated: bool,
    /// The hash of the password, or all zeroes if no password was required.
    password: PasswordHash,
    /// The log time of the login.
    time: UnixMillis,
}

impl Login {
    /// Creates the login of a new connection. It is authenticated if `default` needs no password.
    pub(crate) fn anonymous(is_authenticated: bool, time: UnixMillis) -> Self {
        Self { is_authenticated, time, ..Self::default() }
    }

    /// Creates the login of a client whose password was accepted.
    pub(crate) fn with_password(name: &[u8], password: PasswordHash, time: UnixMillis) -> Self {
        let user = (name != DEFAULT).then(|| name.into());
        Self { user, is_authenticated: true, password, time }
    }

    /// Creates the login of a client inside this process, which has all permissions.
    pub(crate) fn internal() -> Self {
        Self::verified_elsewhere(Principal::INTERNAL.user)
    }

    /// Creates a login that needs no password on this node, and is therefore never provisional.
    pub(crate) fn verified_elsewhere(name: &[u8]) -> Self {
        Self::with_password(name, [0; 32], UnixMillis::default())
    }

    pub(crate) const fn user(&self) -> &UserName {
        &self.user
    }

    pub(crate) fn name(&self) -> &[u8] {
        self.user.as_deref().unwrap_or(DEFAULT)
    }

    /// Whether the client may run commands.
    pub(crate) const fn is_authenticated(&self) -> bool {
        self.is_authenticated
    }

    pub(crate) const fn set_authenticated(&mut self, is_authenticated: bool) {
        self.is_authenticated = is_authenticated;
    }

    /// Returns the password hash if the login is still provisional. `applied` is the log time of
    /// the last applied entry.
    pub(crate) fn provisional(&self, applied: UnixMillis) -> Option<&PasswordHash> {
        (applied < self.time).then_some(&self.password)
    }

    /// Returns true if the login has used a password that `users` do not accept.
    pub(crate) fn is_rejected_by(&self, users: &Users) -> bool {
        self.password != PasswordHash::default()
            && !users.get(self.name()).is_some_and(|user| user.accepts(&self.password))
    }

    /// Returns true if the login raced with an earlier ACL change and should have failed. `user` is
    /// the user after that change, and `changed` is the log time of the change.
    pub(crate) fn was_revoked(&self, user: &User, changed: UnixMillis) -> bool {
        changed < self.time && !user.accepts(&self.password)
    }
}

/// The login that was in effect when a connection ran a long-lived command. A command is long-lived
/// if its effect outlasts the next `AUTH`.
#[derive(Debug)]
pub(crate) struct PastLogin {
    login: Login,
    command: &'static [&'static [u8]],
    /// The log time at which the command ran.
    ran_at: UnixMillis,
}

impl PastLogin {
    /// Records that `command` runs under `login` at log time `now`.
    pub(crate) fn new(login: &Login, command: &'static [&'static [u8]], now: UnixMillis) -> Self {
        Self { login: login.clone(), command, ran_at: now }
    }

    /// Returns true if the login or the command raced with an earlier change to user `name` and
    /// should have failed. `changed` is the log time of that change. `updated_user` is the user
    /// after the change, or `None` if the user was deleted. As in Redis, a change made after the
    /// command ran does not undo the command.
    pub(crate) fn was_revoked(
        &self,
        name: &[u8],
        updated_user: Option<&User>,
        changed: UnixMillis,
        permits: impl Fn(&User, &[&[u8]]) -> bool,
    ) -> bool {
        self.login.name() == name
            && changed < self.ran_at
            && updated_user.is_none_or(|user| {
                self.login.was_revoked(user, changed) || !permits(user, self.command)
            })
    }
}
