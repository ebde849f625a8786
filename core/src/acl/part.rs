//! The three parts of the ACL users that can be replaced separately. `requirepass` sets one of them, and a node that starts with changed
//! flags or files replaces only the parts that changed.

use alloc::sync::Arc;

use super::{DEFAULT, User, Users, hash_of_password};

/// A part of the ACL users.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Part {
    /// All users except `default`.
    OtherUsers,
    /// The permissions of `default`, and whether it is enabled.
    DefaultRules,
    /// The passwords of `default`, or `nopass`.
    DefaultPasswords,
}

impl Part {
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

    /// The part with this name.
    pub fn named(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|part| part.name().as_bytes() == name)
    }
}

impl Users {
    /// The users of a server that has only `requirepass`. An empty password is none.
    pub fn of_password(password: &[u8]) -> Self {
        if password.is_empty() {
            return Self::default();
        }
        Self::default().with_default(User::first().with_password(hash_of_password(password)))
    }

    /// Replaces one part with that of `source`.
    #[must_use]
    pub fn with(self, part: Part, source: &Self) -> Self {
        let (own, other) = (self.default_user().clone(), source.default_user());
        match part {
            Part::OtherUsers => source.clone().with_default(own),
            Part::DefaultRules => self.with_default(other.clone().with_passwords_of(&own)),
            Part::DefaultPasswords => self.with_default(own.with_passwords_of(other)),
        }
    }

    /// Whether these users differ from those of a new server at most in the passwords of `default`.
    pub fn have_only_requirepass(&self) -> bool {
        *self == Self::default().with(Part::DefaultPasswords, self)
    }

    fn with_default(mut self, user: User) -> Self {
        self.put(DEFAULT, Some(Arc::new(user)));
        self
    }
}
