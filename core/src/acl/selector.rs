//! What a user may do, or may do beside that by a selector of its own: commands, keys and channels. It is written as the rules that make
//! it, in the form in which ACL LIST shows them, and the last rule that speaks of a command decides.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use super::RuleError;
use crate::base::glob;
use crate::spec::args::keyword;
use crate::spec::local_commands::{Named, named, speaks_of};
use crate::spec::{Categories, KeyAccess, Table};

/// `+get`, `-@dangerous` or `+select|0`.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Rule {
    allows: bool,
    /// Behind the sign, in lower case.
    text: String,
    of: Of,
}

/// What a rule speaks of.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Of {
    Category(Categories),
    /// A command, or a subcommand.
    Command,
    /// A command whose first argument is what stands behind the last `|`.
    FirstArgument,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct KeyPattern {
    access: KeyAccess,
    pattern: Box<[u8]>,
}

/// One set of permissions for commands, keys and channels.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Selector {
    all_keys: bool,
    keys: Vec<KeyPattern>,
    all_channels: bool,
    channels: Vec<Box<[u8]>>,
    /// Whether what no rule speaks of is allowed: commands of later releases as well.
    all_commands: bool,
    rules: Vec<Rule>,
}

/// Words of ACL rules end at blanks, and Redis's at a NUL.
pub(super) fn has_spaces(word: &[u8]) -> bool {
    word.iter().any(|byte| matches!(*byte, 0 | b' ' | 9..=13))
}

/// The name of a command or category in a rule. It may be of any length, so callers copy it only after they have found it valid.
fn as_name(word: &[u8]) -> Result<&str, RuleError> {
    core::str::from_utf8(word).map_err(|_| RuleError::Unknown)
}

impl Selector {
    /// One that allows nothing, or all channels where that is the default (`acl-pubsub-default`).
    pub(crate) fn new(all_channels: bool) -> Self {
        Self { all_channels, ..Self::default() }
    }

    /// A selector that allows everything.
    pub(super) fn unrestricted() -> Self {
        Self { all_keys: true, all_channels: true, all_commands: true, ..Self::default() }
    }

    /// Applies a rule.
    pub(super) fn set<H>(&mut self, rule: &[u8], commands: &Table<H>) -> Result<(), RuleError> {
        match (keyword(rule).as_slice(), rule) {
            (b"ALLKEYS" | b"~*", _) => (self.all_keys, self.keys) = (true, Vec::new()),
            (b"RESETKEYS", _) => (self.all_keys, self.keys) = (false, Vec::new()),
            (b"ALLCHANNELS" | b"&*", _) => {
                (self.all_channels, self.channels) = (true, Vec::new());
            }
            (b"RESETCHANNELS", _) => (self.all_channels, self.channels) = (false, Vec::new()),
            (b"ALLCOMMANDS" | b"+@ALL", _) => (self.all_commands, self.rules) = (true, Vec::new()),
            (b"NOCOMMANDS" | b"-@ALL", _) => (self.all_commands, self.rules) = (false, Vec::new()),
            (_, [b'~' | b'%', ..]) => self.add_keys(rule)?,
            (_, [b'&', pattern @ ..]) => self.add_channels(pattern)?,
            (_, [sign @ (b'+' | b'-'), b'@', category @ ..]) => {
                let found = Categories::named(category).ok_or(RuleError::Unknown)?;
                let text = as_name(&rule[1..])?.to_ascii_lowercase();
                self.add(Rule { allows: *sign == b'+', text, of: Of::Category(found) });
            }
            (_, [b'+', name @ ..]) => self.allow(name, commands)?,
            (_, [b'-', name @ ..]) => {
                let name = as_name(name)?;
                named(name, commands).ok_or(RuleError::Unknown)?;
                self.add(Rule { allows: false, text: name.to_ascii_lowercase(), of: Of::Command });
            }
            _ => return Err(RuleError::Syntax),
        }
        Ok(())
    }

    /// `+command`, `+container|subcommand` or `+command|first-argument`.
    fn allow<H>(&mut self, name: &[u8], commands: &Table<H>) -> Result<(), RuleError> {
        let name = as_name(name)?;
        let of = match name.rsplit_once('|') {
            None => named(name, commands).map(|_| Of::Command).ok_or(RuleError::Unknown)?,
            Some((command, argument)) => {
                match named(command, commands).ok_or(RuleError::Unknown)? {
                    Named::Subcommand => return Err(RuleError::ArgumentOfSubcommand),
                    _ if argument.is_empty() => return Err(RuleError::Syntax),
                    Named::Container => {
                        named(name, commands).map(|_| Of::Command).ok_or(RuleError::Unknown)?
                    }
                    Named::Plain => Of::FirstArgument,
                }
            }
        };
        self.add(Rule { allows: true, text: name.to_ascii_lowercase(), of });
        Ok(())
    }

    /// Puts a rule behind the others. Those that it makes void go.
    fn add(&mut self, rule: Rule) {
        let is_void = |old: &Rule| {
            old.text
                .strip_prefix(&*rule.text)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
        };
        self.rules.retain(|old| !is_void(old));
        self.rules.push(rule);
    }

    fn add_keys(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        if self.all_keys {
            return Err(RuleError::AllKeysAlready);
        }
        let at = rule.iter().position(|byte| *byte == b'~').ok_or(RuleError::Syntax)?;
        let (letters, pattern) = (rule.get(1..at).unwrap_or_default(), &rule[at + 1..]);
        let mut access = if at == 0 { KeyAccess::all() } else { KeyAccess::empty() };
        for letter in letters {
            let more = match letter.to_ascii_uppercase() {
                b'R' => KeyAccess::READ,
                b'W' => KeyAccess::WRITE,
                _ => return Err(RuleError::Syntax),
            };
            if access.contains(more) {
                return Err(RuleError::Syntax);
            }
            access |= more;
        }
        if access == KeyAccess::empty() || has_spaces(pattern) {
            return Err(RuleError::Syntax);
        }
        glob::check(pattern).map_err(|_| RuleError::PatternTooComplex)?;
        match self.keys.iter_mut().find(|own| *own.pattern == *pattern) {
            Some(own) => own.access |= access,
            None => self.keys.push(KeyPattern { access, pattern: pattern.into() }),
        }
        // What is shown as `~*` has to be the same as that rule.
        if self.keys.iter().any(|own| own.access == KeyAccess::all() && *own.pattern == *b"*") {
            (self.all_keys, self.keys) = (true, Vec::new());
        }
        Ok(())
    }

    fn add_channels(&mut self, pattern: &[u8]) -> Result<(), RuleError> {
        if self.all_channels {
            return Err(RuleError::AllChannelsAlready);
        }
        if has_spaces(pattern) {
            return Err(RuleError::Syntax);
        }
        glob::check(pattern).map_err(|_| RuleError::PatternTooComplex)?;
        if !self.channels.iter().any(|own| **own == *pattern) {
            self.channels.push(pattern.into());
        }
        Ok(())
    }

    /// The number of key and channel patterns.
    pub(super) const fn pattern_count(&self) -> usize {
        self.keys.len() + self.channels.len()
    }

    /// The number of patterns and command rules.
    pub(super) const fn rule_count(&self) -> usize {
        self.pattern_count() + self.rules.len()
    }

    // ---- what it allows --------------------------------------------------------------------------------------

    /// Whether it allows everything.
    pub(super) fn is_free(&self) -> bool {
        let all_commands = self.all_commands && self.rules.iter().all(|rule| rule.allows);
        all_commands && self.all_keys && self.all_channels
    }

    pub(super) fn allows_command(
        &self,
        name: &str,
        categories: Categories,
        argv: &[&[u8]],
    ) -> bool {
        let decides = |rule: &&Rule| match rule.of {
            Of::Category(category) => categories.intersects(category),
            Of::Command => speaks_of(&rule.text, name),
            Of::FirstArgument => rule.text.rsplit_once('|').is_some_and(|(command, argument)| {
                command.eq_ignore_ascii_case(name)
                    && argv
                        .get(1)
                        .is_some_and(|first| first.eq_ignore_ascii_case(argument.as_bytes()))
            }),
        };
        self.rules.iter().rev().find(decides).map_or(self.all_commands, |rule| rule.allows)
    }

    pub(super) fn allows_key(&self, key: &[u8], access: KeyAccess) -> bool {
        let fits =
            |own: &KeyPattern| own.access.contains(access) && glob::matches(&own.pattern, key);
        self.all_keys || self.keys.iter().any(fits)
    }

    /// Whether all keys may be read.
    pub(super) fn reads_all_keys(&self) -> bool {
        let is_all =
            |own: &KeyPattern| own.access.contains(KeyAccess::READ) && *own.pattern == *b"*";
        self.all_keys || self.keys.iter().any(is_all)
    }

    /// Whether a channel is allowed, or the very pattern that somebody wants to subscribe to.
    pub(super) fn allows_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        let fits =
            |own: &[u8]| if is_pattern { own == channel } else { glob::matches(own, channel) };
        self.all_channels || self.channels.iter().any(|own| fits(own))
    }

    /// What it allows of channels: all, or these patterns.
    pub(super) const fn channels(&self) -> (bool, &Vec<Box<[u8]>>) {
        (self.all_channels, &self.channels)
    }

    // ---- as it is shown ----------------------------------------------------------------------------------------

    /// Rules about commands; the first one is `+@all` or `-@all`.
    pub(super) fn command_rules(&self) -> Vec<Vec<u8>> {
        let base = if self.all_commands { "+@all" } else { "-@all" };
        let sign = |rule: &Rule| if rule.allows { "+" } else { "-" };
        let rules = self.rules.iter().map(|rule| [sign(rule), &rule.text].concat().into_bytes());
        core::iter::once(base.into()).chain(rules).collect()
    }

    /// Rules about keys.
    pub(super) fn key_rules(&self) -> Vec<Vec<u8>> {
        if self.all_keys {
            return alloc::vec![b"~*".to_vec()];
        }
        let shown = |own: &KeyPattern| {
            let kind: &[u8] = match own.access {
                KeyAccess::READ => b"%R~",
                KeyAccess::WRITE => b"%W~",
                _ => b"~",
            };
            [kind, &own.pattern].concat()
        };
        self.keys.iter().map(shown).collect()
    }

    /// Rules about channels.
    pub(super) fn channel_rules(&self) -> Vec<Vec<u8>> {
        if self.all_channels {
            return alloc::vec![b"&*".to_vec()];
        }
        self.channels.iter().map(|pattern| [b"&", &**pattern].concat()).collect()
    }

    /// All of them, by which it can be made again.
    pub(super) fn rules(&self) -> Vec<Vec<u8>> {
        let reset = (!self.all_channels).then(|| b"resetchannels".to_vec());
        let mut rules = self.key_rules();
        rules.extend(reset);
        rules.extend(self.channel_rules());
        rules.extend(self.command_rules());
        rules
    }
}
