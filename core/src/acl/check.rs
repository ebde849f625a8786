//! The permission check for a command. Gateways, the state machine and scripts all use this same
//! check.

use alloc::string::String;
use alloc::vec::Vec;

use super::selector::{Names, Selector};
use crate::base::error::ReplyError;
use crate::spec::{Categories, CommandSpec, Flags, KeyAccess, Keys};

/// The maximum length in bytes of a key or channel name in the ACL log.
const OBJECT_BYTES_MAX: usize = 1024;

/// A command whose permissions are to be checked.
#[derive(Clone, Debug)]
pub struct AclRequest<'a> {
    name: &'static str,
    categories: Categories,
    flags: Flags,
    /// Set for SORT, whose `BY` and `GET` options can refer to additional keys.
    is_sort: bool,
    /// The position of each key in `argv`, and the permissions that it needs.
    keys: Vec<(usize, KeyAccess)>,
    argv: &'a [&'a [u8]],
}

/// The reason a command was denied. If several selectors deny the command, the highest-ranked
/// reason is reported.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DenialReason {
    /// The command is not allowed.
    Command,
    /// The key at this argument index is not allowed.
    Key(usize),
    /// The channel at this argument index is not allowed.
    Channel(usize),
    /// The BY option of SORT reads keys that cannot be determined in advance.
    SortBy,
    /// The GET option of SORT reads keys that cannot be determined in advance.
    SortGet,
    /// Matching the command's keys or channels against the user's patterns would exceed the work
    /// limit.
    TooMuchWork,
}

impl<'a> AclRequest<'a> {
    /// Creates a request to run the command described by `spec`. If the key arguments cannot be
    /// located, no keys are checked, because the handler will reject the call anyway.
    pub fn new<H>(spec: &CommandSpec<H>, argv: &'a [&'a [u8]]) -> Self {
        let keys =
            spec.keys.with_flags(argv).into_iter().flatten().filter(|(_, flags)| flags.is_key());
        Self {
            name: spec.name,
            categories: spec.acl_categories(),
            flags: spec.flags,
            is_sort: matches!(spec.keys, Keys::Sort | Keys::SortReadOnly),
            keys: keys.map(|(at, flags)| (at, flags.access())).collect(),
            argv,
        }
    }

    /// Returns the command name as it appears in errors and in the ACL log.
    pub fn name(&self) -> String {
        self.name.to_ascii_lowercase()
    }

    /// Checks whether `selector` allows the command with all its keys and channels.
    pub(super) fn check_selector(&self, selector: &Selector) -> Result<(), DenialReason> {
        if !self.flags.contains(Flags::NO_AUTH)
            && !selector.allows_command(self.name, self.categories, self.argv)
        {
            return Err(DenialReason::Command);
        }
        for (at, access) in &self.keys {
            if !selector.allows_key(self.argv[*at], *access) {
                return Err(DenialReason::Key(*at));
            }
        }
        for at in self.channels() {
            if !selector.allows_channel(self.argv[at], self.flags.contains(Flags::CHANNEL_PATTERNS))
            {
                return Err(DenialReason::Channel(at));
            }
        }
        Ok(())
    }

    /// Returns the sizes of the keys and of the channels to check.
    pub(super) fn names(&self) -> (Names, Names) {
        let keys = Names::of(self.keys.iter().map(|(at, _)| self.argv[*at]));
        (keys, Names::of(self.channels().map(|at| self.argv[at])))
    }

    /// Returns the argument indexes of the channels to check. Unsubscribing is not checked.
    fn channels(&self) -> core::ops::Range<usize> {
        if self.flags.contains(Flags::PUBLISHES) {
            1..self.argv.len().min(2)
        } else if self.flags.contains(Flags::SUBSCRIBES) {
            1..self.argv.len()
        } else {
            0..0
        }
    }

    /// The BY and GET options of SORT derive key names from elements, so they require a selector
    /// that may read all keys.
    pub(super) fn check_sort_patterns<'s>(
        &self,
        mut selectors: impl Iterator<Item = &'s Selector>,
    ) -> Result<(), DenialReason> {
        let Some(reason) = self.reads_by_pattern() else { return Ok(()) };
        let reads_all = |selector: &Selector| {
            selector.allows_prefix(b"", KeyAccess::READ) && self.check_selector(selector).is_ok()
        };
        if selectors.any(reads_all) { Ok(()) } else { Err(reason) }
    }

    fn reads_by_pattern(&self) -> Option<DenialReason> {
        if !self.is_sort {
            return None;
        }
        let mut at = 2;
        while let Some(arg) = self.argv.get(at) {
            let is = |option: &str| arg.eq_ignore_ascii_case(option.as_bytes());
            if is("GET") {
                return Some(DenialReason::SortGet);
            }
            if is("BY") && self.argv.get(at + 1).is_some_and(|pattern| pattern.contains(&b'*')) {
                return Some(DenialReason::SortBy);
            }
            at += match () {
                () if is("LIMIT") => 3,
                () if is("BY") || is("STORE") => 2,
                () => 1,
            };
        }
        None
    }

    /// Returns the error reply for a denied command.
    pub fn error(&self, user: &[u8], reason: DenialReason) -> ReplyError {
        reason.to_error(b"NOPERM ", &self.message(user, reason))
    }

    /// Returns the error reply for a denied command that a script called.
    pub fn error_in_script(&self, user: &[u8], reason: DenialReason) -> ReplyError {
        reason.to_error(b"ERR ACL failure in script: ", &self.message(user, reason))
    }

    /// Returns the error reply for a command that was allowed when it was queued but is denied at
    /// EXEC.
    pub fn error_in_exec(reason: DenialReason) -> ReplyError {
        let prefix = b"NOPERM ACLs rules changed between the moment the transaction was \
            accumulated and the EXEC call. This command is no longer allowed for the following reason: ";
        reason.to_error(prefix, reason.text().as_bytes())
    }

    fn message(&self, user: &[u8], reason: DenialReason) -> Vec<u8> {
        match reason {
            DenialReason::Key(_) => b"No permissions to access a key".to_vec(),
            DenialReason::Channel(_) => b"No permissions to access a channel".to_vec(),
            _ => {
                let name = self.name();
                [b"User ", user, b" has no permissions to run the '", name.as_bytes(), b"' command"]
                    .concat()
            }
        }
    }

    /// Returns the reply of ACL DRYRUN, which names the denied key or channel.
    pub fn dry_run_message(&self, user: &[u8], reason: DenialReason) -> Vec<u8> {
        let (at, kind) = match reason {
            DenialReason::Key(at) => (at, &b"' key"[..]),
            DenialReason::Channel(at) => (at, &b"' channel"[..]),
            DenialReason::Command => return self.message(user, reason),
            DenialReason::SortBy | DenialReason::SortGet | DenialReason::TooMuchWork => {
                return reason.text().into();
            }
        };
        let arg = self.argv[at];
        [b"User ", user, b" has no permissions to access the '", arg, kind].concat()
    }

    /// Returns the denied command, key or channel for the ACL log. Long names are truncated.
    pub fn object(&self, reason: DenialReason) -> Vec<u8> {
        match reason {
            DenialReason::Key(at) | DenialReason::Channel(at) => {
                let arg = self.argv[at];
                arg.get(..OBJECT_BYTES_MAX).unwrap_or(arg).to_vec()
            }
            _ => self.name().into_bytes(),
        }
    }
}

impl DenialReason {
    const fn text(self) -> &'static str {
        match self {
            Self::Command => "no permission to execute the command or subcommand",
            Self::Key(_) => "no permission to touch the specified keys",
            Self::Channel(_) => {
                "no permission to access one of the channels used as arguments to the command"
            }
            Self::SortBy => "ERR BY option of SORT denied due to insufficient ACL permissions.",
            Self::SortGet => "ERR GET option of SORT denied due to insufficient ACL permissions.",
            Self::TooMuchWork => {
                "ERR the command would take too long because its arguments must be matched against many ACL patterns; it was not applied. \
                 Split it into smaller commands"
            }
        }
    }

    /// Joins `prefix` and `message`, unless this reason has an error reply of its own.
    fn to_error(self, prefix: &[u8], message: &[u8]) -> ReplyError {
        match self {
            Self::SortBy | Self::SortGet | Self::TooMuchWork => ReplyError::new(self.text()),
            _ => ReplyError::new([prefix, message].concat()),
        }
    }

    /// Returns whether the denial is recorded in the ACL log. Denials caused by SORT options or by
    /// the work limit are not logged.
    pub const fn is_logged(self) -> bool {
        !matches!(self, Self::SortBy | Self::SortGet | Self::TooMuchWork)
    }
}
