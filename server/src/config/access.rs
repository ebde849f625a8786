//! Authentication and command-name checks that depend on a node's settings.

use steadfast_core::acl::{DEFAULT, PasswordHash};
use steadfast_core::entry::Principal;
use steadfast_core::entry::aliases::RenamedCommands;

use super::Config;

impl Config {
    /// Returns whether the user `name` is certain to accept `password` once this node is serving,
    /// because startup applies the user from the flags and files. Otherwise only the log can tell.
    pub(crate) fn will_accept(&self, name: &[u8], password: &PasswordHash) -> bool {
        let is_forced = self.members.is_empty() || self.reapply_config;
        // `default` is `nopass` even if it is not configured, and the log may then have a password.
        let user = self.users.get(name).filter(|it| name != DEFAULT || !it.needs_no_password());
        is_forced && user.is_some_and(|user| user.accepts(password))
    }

    /// Returns the principal (user and command renames) that applies to a script's commands when
    /// `user` runs the script on this node.
    pub(crate) fn script_caller<'a>(&'a self, user: Option<&'a [u8]>) -> Principal<'a> {
        match user.unwrap_or(DEFAULT) {
            user if user == Principal::INTERNAL.user => Principal::INTERNAL,
            user => Principal { user, renamed: RenamedCommands(&self.renamed) },
        }
    }

    /// Returns the real name of the command that clients know as `name`, or `None` if no commands
    /// are renamed. If the command is disabled, a NUL byte is appended to its name so that the
    /// lookup fails. Error messages are truncated at that byte.
    pub(crate) fn real_name(&self, name: &[u8]) -> Option<Vec<u8>> {
        if self.renamed.is_empty() {
            return None;
        }
        let real = RenamedCommands(&self.renamed).real_name(name);
        Some(real.map_or_else(|| [name, b"\0"].concat(), <[u8]>::to_vec))
    }
}
