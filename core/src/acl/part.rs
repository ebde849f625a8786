//! Splits the ACL configuration into three parts that can be replaced independently. `requirepass`
//! sets one of them. A node that restarts with different flags or files replaces only the parts
//! that changed.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{DEFAULT, User, Users, hash_password};

/// A part of the ACL configuration.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AclPart {
    /// All users except `default`.
    OtherUsers,
    /// The permissions of `default`, and whether it is enabled.
    DefaultRules,
    /// The passwords of `default`, or `nopass`.
    DefaultPasswords,
}

impl AclPart {
    /// All parts.
    pub const ALL: [Self; 3] = [Self::OtherUsers, Self::DefaultRules, Self::DefaultPasswords];

    /// The part's name in log entries.
    pub const fn name(self) -> &'static str {
        match self {
            Self::OtherUsers => "users",
            Self::DefaultRules => "default-user",
            Self::DefaultPasswords => "requirepass",
        }
    }

    /// Returns the part with this name.
    pub fn from_name(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|part| part.name().as_bytes() == name)
    }
}

impl Users {
    /// Returns the users of a server that is configured only with `requirepass`. An empty password
    /// means no password.
    pub fn from_password(password: &[u8]) -> Self {
        if password.is_empty() {
            return Self::default();
        }
        Self::default().with_default(User::initial().with_password(hash_password(password)))
    }

    /// Encodes the default users with this `part`.
    pub fn encode_part(&self, part: AclPart) -> Vec<u8> {
        let mut bytes = Vec::new();
        Self::default().with(part, self).write(&mut bytes);
        bytes
    }

    /// Replaces `part` with the corresponding part of `source`.
    #[must_use]
    pub fn with(self, part: AclPart, source: &Self) -> Self {
        let (current, other) = (self.default_user().clone(), source.default_user());
        match part {
            AclPart::OtherUsers => source.clone().with_default(current),
            AclPart::DefaultRules => self.with_default(other.clone().with_passwords_of(&current)),
            AclPart::DefaultPasswords => self.with_default(current.with_passwords_of(other)),
        }
    }

    /// Returns whether these users match the defaults, ignoring the `default` user's passwords.
    pub fn have_only_requirepass(&self) -> bool {
        *self == Self::default().with(AclPart::DefaultPasswords, self)
    }

    fn with_default(mut self, user: User) -> Self {
        self.put(DEFAULT, Some(Arc::new(user)));
        self
    }
}
