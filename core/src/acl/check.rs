//! Whether a user may run a command, asked in one way everywhere: by gateways before anything else, at apply, and of what scripts call.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::selector::Selector;
use crate::base::error::ReplyError;
use crate::spec::{Categories, CommandSpec, Flags, KeyAccess, Keys};

/// Bytes of a key or channel that the ACL log keeps.
const OBJECT_BYTES_MAX: usize = 1024;

/// A command that somebody wants to run.
#[derive(Clone, Debug)]
pub struct Asked<'a> {
    name: &'static str,
    categories: Categories,
    flags: Flags,
    /// Whether the options `BY` and `GET` can name further keys.
    is_sort: bool,
    /// The position of each key in `argv`, and the permissions that it needs.
    keys: Vec<(usize, KeyAccess)>,
    argv: &'a [&'a [u8]],
}

/// What is denied. Of several selectors' answers the greatest is told.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Denied {
    /// The command.
    Command,
    /// The key that stands at this word.
    Key(usize),
    /// The channel that stands at this word.
    Channel(usize),
    /// SORT reads keys that can't be told beforehand, by its option BY.
    SortBy,
    /// The same by GET.
    SortGet,
    /// Matching the command's keys or channels against the user's patterns would exceed the limit on work.
    TooMuchWork,
}

impl<'a> Asked<'a> {
    /// A call of the command that `spec` declares. A call whose keys cannot be found has none here: its handler will refuse it.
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

    /// Its name, as errors and the ACL log have it.
    pub fn name(&self) -> String {
        self.name.to_ascii_lowercase()
    }

    /// Whether a selector allows it.
    pub(super) fn by(&self, selector: &Selector) -> Result<(), Denied> {
        if !self.flags.contains(Flags::NO_AUTH)
            && !selector.allows_command(self.name, self.categories, self.argv)
        {
            return Err(Denied::Command);
        }
        for (at, access) in &self.keys {
            if !selector.allows_key(self.argv[*at], *access) {
                return Err(Denied::Key(*at));
            }
        }
        for at in self.channels() {
            if !selector.allows_channel(self.argv[at], self.flags.contains(Flags::CHANNEL_PATTERNS))
            {
                return Err(Denied::Channel(at));
            }
        }
        Ok(())
    }

    /// Estimates the work of matching one pattern against all keys and channels of the command.
    pub(super) fn work_per_pattern(&self) -> usize {
        let positions = self.keys.iter().map(|(position, _)| *position).chain(self.channels());
        positions.map(|position| 32 + 4 * self.argv[position].len()).sum()
    }

    /// Where the channels stand that it names; those of commands that end subscriptions do not matter.
    fn channels(&self) -> core::ops::Range<usize> {
        if self.flags.contains(Flags::PUBLISHES) {
            1..self.argv.len().min(2)
        } else if self.flags.contains(Flags::SUBSCRIBES) {
            1..self.argv.len()
        } else {
            0..0
        }
    }

    /// Elements name the keys that SORT reads by BY and GET: that takes a selector which may read all.
    pub(super) fn sorts_within<'s>(
        &self,
        mut selectors: impl Iterator<Item = &'s Selector>,
    ) -> Result<(), Denied> {
        let Some(denied) = self.reads_by_pattern() else { return Ok(()) };
        let reads_all = |own: &Selector| own.reads_all_keys() && self.by(own).is_ok();
        if selectors.any(reads_all) { Ok(()) } else { Err(denied) }
    }

    fn reads_by_pattern(&self) -> Option<Denied> {
        if !self.is_sort {
            return None;
        }
        let mut at = 2;
        while let Some(word) = self.argv.get(at) {
            let is = |option: &str| word.eq_ignore_ascii_case(option.as_bytes());
            if is("GET") {
                return Some(Denied::SortGet);
            }
            if is("BY") && self.argv.get(at + 1).is_some_and(|pattern| pattern.contains(&b'*')) {
                return Some(Denied::SortBy);
            }
            at += match () {
                () if is("LIMIT") => 3,
                () if is("BY") || is("STORE") => 2,
                () => 1,
            };
        }
        None
    }

    /// What a user is told.
    pub fn refusal(&self, user: &[u8], denied: Denied) -> ReplyError {
        match denied {
            Denied::SortBy | Denied::SortGet | Denied::TooMuchWork => {
                ReplyError::made(denied.why())
            }
            _ => ReplyError::made([&b"NOPERM "[..], &self.sentence(user, denied)].concat()),
        }
    }

    /// The same where a script has called it.
    pub fn refusal_in_script(&self, user: &[u8], denied: Denied) -> ReplyError {
        match denied {
            Denied::SortBy | Denied::SortGet | Denied::TooMuchWork => {
                ReplyError::made(denied.why())
            }
            _ => {
                let text = self.sentence(user, denied);
                ReplyError::made([&b"ERR ACL failure in script: "[..], &text].concat())
            }
        }
    }

    /// The same where it was allowed when it was queued for an EXEC.
    pub fn refusal_in_exec(denied: Denied) -> ReplyError {
        match denied {
            Denied::SortBy | Denied::SortGet | Denied::TooMuchWork => {
                ReplyError::made(denied.why())
            }
            _ => ReplyError::made(format!(
                "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is no longer \
                 allowed for the following reason: {}",
                denied.why()
            )),
        }
    }

    fn sentence(&self, user: &[u8], denied: Denied) -> Vec<u8> {
        match denied {
            Denied::Key(_) => b"No permissions to access a key".to_vec(),
            Denied::Channel(_) => b"No permissions to access a channel".to_vec(),
            _ => {
                let name = self.name();
                [b"User ", user, b" has no permissions to run the '", name.as_bytes(), b"' command"]
                    .concat()
            }
        }
    }

    /// What ACL DRYRUN says, which names the key or channel.
    pub fn explained(&self, user: &[u8], denied: Denied) -> Vec<u8> {
        let (at, kind) = match denied {
            Denied::Key(at) => (at, &b"' key"[..]),
            Denied::Channel(at) => (at, &b"' channel"[..]),
            Denied::Command => return self.sentence(user, denied),
            Denied::SortBy | Denied::SortGet | Denied::TooMuchWork => return denied.why().into(),
        };
        let word = self.argv[at];
        [b"User ", user, b" has no permissions to access the '", word, kind].concat()
    }

    /// What the ACL log names: the command, the key or the channel, or the beginning of a long one.
    pub fn object(&self, denied: Denied) -> Vec<u8> {
        match denied {
            Denied::Key(at) | Denied::Channel(at) => {
                let word = self.argv[at];
                word.get(..OBJECT_BYTES_MAX).unwrap_or(word).to_vec()
            }
            _ => self.name().into_bytes(),
        }
    }
}

impl Denied {
    const fn why(self) -> &'static str {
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

    /// Whether the ACL log has it: SORT refuses by itself.
    pub const fn is_logged(self) -> bool {
        !matches!(self, Self::SortBy | Self::SortGet | Self::TooMuchWork)
    }
}
