//! What a node's settings decide about logins and the names of commands.

use steadfast_core::acl::{DEFAULT, PasswordHash, Users};
use steadfast_core::entry::By;
use steadfast_core::entry::aliases::Renamed;

use super::Config;

impl Config {
    /// Whether a client that has not authenticated may count as `default`. Until the node serves, `users` may be outdated, so its flags
    /// and files must not ask for a password either.
    pub(crate) const fn seems_open(&self, users: &Users, is_serving: bool) -> bool {
        users.is_default_open() && (is_serving || self.users.is_default_open())
    }

    /// Whether `default` is certain to accept a password once this node serves. Otherwise another node may have revoked it.
    pub(crate) fn will_accept(&self, password: &PasswordHash) -> bool {
        let default = self.users.default_user();
        let is_forced = self.members.is_empty() || self.reapply_config;
        is_forced && default.is_on() && default.has_password(password)
    }

    /// The user and the renamed commands that apply to the calls of a script that `user` runs on this node.
    pub(crate) fn by<'a>(&'a self, user: Option<&'a [u8]>) -> By<'a> {
        match user.unwrap_or(DEFAULT) {
            user if user == By::NODE_ITSELF.user => By::NODE_ITSELF,
            user => By { user, renamed: Renamed(&self.renamed) },
        }
    }

    /// The real name of the command that clients call `name`, if any commands are renamed. The name of a disabled command gets a NUL
    /// appended, so that no command matches it; error texts end at that byte.
    pub(crate) fn real_name(&self, name: &[u8]) -> Option<Vec<u8>> {
        if self.renamed.is_empty() {
            return None;
        }
        let real = Renamed(&self.renamed).real(name);
        Some(real.map_or_else(|| [name, b"\0"].concat(), <[u8]>::to_vec))
    }
}
