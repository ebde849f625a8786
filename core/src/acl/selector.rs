//! A selector: a set of permissions for commands, keys and channels. It is stored as rules in the
//! form that ACL LIST shows. The last rule that matches a command decides whether it is allowed.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use super::RuleError;
use crate::base::glob;
use crate::spec::args::keyword;
use crate::spec::local_commands::{CommandKind, CommandNames, rule_matches};
use crate::spec::{Categories, KeyAccess};

/// The work of visiting a selector, a rule or a pattern, in the unit of `crate::base::cost`.
const RULE_WORK: usize = 32;

/// The number and the average length of the keys or the channels of a command.
#[derive(Clone, Copy)]
pub(super) struct Names {
    count: usize,
    average_bytes: usize,
}

impl Names {
    pub(super) fn of<'a>(names: impl ExactSizeIterator<Item = &'a [u8]>) -> Self {
        let count = names.len();
        Self { count, average_bytes: names.map(<[u8]>::len).sum::<usize>().div_ceil(count.max(1)) }
    }

    /// Estimates the work of matching all names against a pattern.
    fn work(self, pattern: &[u8]) -> usize {
        match self.count {
            0 => RULE_WORK,
            count => count.saturating_mul(RULE_WORK + glob::work(pattern, self.average_bytes)),
        }
    }
}

/// A command rule, such as `+get`, `-@dangerous` or `+select|0`.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Rule {
    allows: bool,
    /// The text after the sign, in lower case.
    text: String,
    target: RuleTarget,
}

/// The commands that a rule applies to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RuleTarget {
    Category(Categories),
    /// A command, or a subcommand.
    Command,
    /// Matches a command only if its first argument equals the text after the rule's last `|`.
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
    /// Whether commands that match no rule are allowed, including commands added in later releases.
    all_commands: bool,
    rules: Vec<Rule>,
}

/// Returns whether `text` contains whitespace or a NUL, either of which would end a token in an ACL
/// rule.
pub(super) fn has_spaces(text: &[u8]) -> bool {
    text.iter().any(|byte| matches!(*byte, 0 | b' ' | 9..=13))
}

/// Returns the command or category name in a rule. The name may be arbitrarily long, so callers
/// validate it before copying it.
fn as_name(text: &[u8]) -> Result<&str, RuleError> {
    core::str::from_utf8(text).map_err(|_| RuleError::Unknown)
}

impl Selector {
    /// Creates a selector with no permissions. If `all_channels` is set (`acl-pubsub-default`), it
    /// allows all channels.
    pub(crate) fn new(all_channels: bool) -> Self {
        Self { all_channels, ..Self::default() }
    }

    /// A selector that allows everything.
    pub(super) fn unrestricted() -> Self {
        Self { all_keys: true, all_channels: true, all_commands: true, ..Self::default() }
    }

    /// Applies a rule.
    pub(super) fn set(
        &mut self,
        rule: &[u8],
        commands: &impl CommandNames,
    ) -> Result<(), RuleError> {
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
                let found = Categories::parse_category(category).ok_or(RuleError::Unknown)?;
                let text = as_name(&rule[1..])?.to_ascii_lowercase();
                self.add(Rule { allows: *sign == b'+', text, target: RuleTarget::Category(found) });
            }
            (_, [b'+', name @ ..]) => self.allow(name, commands)?,
            (_, [b'-', name @ ..]) => {
                let name = as_name(name)?;
                commands.kind_of(name).ok_or(RuleError::Unknown)?;
                self.add(Rule {
                    allows: false,
                    text: name.to_ascii_lowercase(),
                    target: RuleTarget::Command,
                });
            }
            _ => return Err(RuleError::Syntax),
        }
        Ok(())
    }

    /// Adds `+command`, `+container|subcommand` or `+command|first-argument`.
    fn allow(&mut self, name: &[u8], commands: &impl CommandNames) -> Result<(), RuleError> {
        let name = as_name(name)?;
        let kind_of = |name| commands.kind_of(name).ok_or(RuleError::Unknown);
        let target = match name.rsplit_once('|') {
            None => kind_of(name).map(|_| RuleTarget::Command)?,
            Some((command, argument)) => match kind_of(command)? {
                CommandKind::Subcommand => return Err(RuleError::ArgumentOfSubcommand),
                _ if argument.is_empty() => return Err(RuleError::Syntax),
                CommandKind::Container => kind_of(name).map(|_| RuleTarget::Command)?,
                CommandKind::Plain => RuleTarget::FirstArgument,
            },
        };
        self.add(Rule { allows: true, text: name.to_ascii_lowercase(), target });
        Ok(())
    }

    /// Appends a rule and removes the earlier rules that it supersedes.
    fn add(&mut self, rule: Rule) {
        let is_superseded = |old: &Rule| {
            old.text
                .strip_prefix(&*rule.text)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
        };
        self.rules.retain(|old| !is_superseded(old));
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
            let permission = match letter.to_ascii_uppercase() {
                b'R' => KeyAccess::READ,
                b'W' => KeyAccess::WRITE,
                _ => return Err(RuleError::Syntax),
            };
            if access.contains(permission) {
                return Err(RuleError::Syntax);
            }
            access |= permission;
        }
        if access == KeyAccess::empty() || has_spaces(pattern) {
            return Err(RuleError::Syntax);
        }
        glob::check(pattern).map_err(|_| RuleError::PatternTooComplex)?;
        match self.keys.iter_mut().find(|entry| *entry.pattern == *pattern) {
            Some(entry) => entry.access |= access,
            None => self.keys.push(KeyPattern { access, pattern: pattern.into() }),
        }
        // This pattern is displayed as `~*`, so it must behave exactly like `allkeys`.
        if self.keys.iter().any(|entry| entry.access == KeyAccess::all() && *entry.pattern == *b"*")
        {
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
        if !self.channels.iter().any(|entry| **entry == *pattern) {
            self.channels.push(pattern.into());
        }
        Ok(())
    }

    /// The number of patterns and command rules.
    pub(super) const fn rule_count(&self) -> usize {
        self.keys.len() + self.channels.len() + self.rules.len()
    }

    /// Estimates the work of checking one command with these keys and channels.
    pub(super) fn work_to_check(&self, keys: Names, channels: Names) -> usize {
        let rules = self.rules.iter().map(|rule| RULE_WORK + rule.text.len());
        let of_keys = self.keys.iter().map(|entry| keys.work(&entry.pattern));
        let of_channels = self.channels.iter().map(|pattern| channels.work(pattern));
        let own = RULE_WORK * (1 + keys.count + channels.count);
        rules.chain(of_keys).chain(of_channels).fold(own, usize::saturating_add)
    }

    // ---- permission checks ----

    /// Returns whether the selector allows everything.
    pub(super) fn is_unrestricted(&self) -> bool {
        let all_commands = self.all_commands && self.rules.iter().all(|rule| rule.allows);
        all_commands && self.all_keys && self.all_channels
    }

    pub(super) fn allows_command(
        &self,
        name: &str,
        categories: Categories,
        argv: &[&[u8]],
    ) -> bool {
        let applies = |rule: &&Rule| match rule.target {
            RuleTarget::Category(category) => categories.intersects(category),
            RuleTarget::Command => rule_matches(&rule.text, name),
            RuleTarget::FirstArgument => {
                rule.text.rsplit_once('|').is_some_and(|(command, argument)| {
                    command.eq_ignore_ascii_case(name)
                        && argv
                            .get(1)
                            .is_some_and(|first| first.eq_ignore_ascii_case(argument.as_bytes()))
                })
            }
        };
        self.rules.iter().rev().find(applies).map_or(self.all_commands, |rule| rule.allows)
    }

    pub(super) fn allows_key(&self, key: &[u8], access: KeyAccess) -> bool {
        let is_match = |entry: &KeyPattern| {
            entry.access.contains(access) && glob::matches(&entry.pattern, key)
        };
        self.all_keys || self.keys.iter().any(is_match)
    }

    /// Estimates the work of matching a key or a prefix against all key patterns.
    pub(super) fn work_to_match(&self, key: &[u8]) -> usize {
        let names = Names::of(core::iter::once(key));
        RULE_WORK + self.keys.iter().map(|it| names.work(&it.pattern)).sum::<usize>()
    }

    /// Returns whether a single pattern that ends with `*` allows all keys with a prefix.
    pub(super) fn allows_prefix(&self, prefix: &[u8], access: KeyAccess) -> bool {
        let covers = |entry: &KeyPattern| {
            // After a bracket or a backslash, the final `*` might not be a wildcard.
            // The pattern is scanned only after a match, which limits its length.
            entry.access.contains(access)
                && entry.pattern.ends_with(b"*")
                && glob::matches(&entry.pattern, prefix)
                && !entry.pattern.iter().any(|byte| b"[\\".contains(byte))
        };
        self.all_keys || self.keys.iter().any(covers)
    }

    /// Returns whether a channel is allowed. A subscription pattern is allowed only if it is
    /// identical to an allowed pattern.
    pub(super) fn allows_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        let is_match = |entry: &[u8]| {
            if is_pattern { entry == channel } else { glob::matches(entry, channel) }
        };
        self.all_channels || self.channels.iter().any(|entry| is_match(entry))
    }

    /// Returns `(all_channels_allowed, allowed_patterns)`.
    pub(super) const fn channels(&self) -> (bool, &Vec<Box<[u8]>>) {
        (self.all_channels, &self.channels)
    }

    /// Returns whether this selector allows all keys, or has every key pattern of `before`.
    pub(super) fn keeps_keys_of(&self, before: &Self) -> bool {
        let patterns: BTreeMap<_, _> =
            self.keys.iter().map(|it| (&it.pattern, it.access)).collect();
        let is_kept = |old: &KeyPattern| {
            patterns.get(&old.pattern).is_some_and(|access| access.contains(old.access))
        };
        self.all_keys || !before.all_keys && before.keys.iter().all(is_kept)
    }

    /// Returns whether this selector allows all commands, or has the command rules of `before`
    /// followed only by rules that allow commands.
    pub(super) fn keeps_commands_of(&self, before: &Self) -> bool {
        let end = self.rules.iter().rposition(|rule| !rule.allows).map_or(0, |last| last + 1);
        let (head, allowing) = self.rules.split_at(end);
        let allowed: BTreeSet<_> = allowing.iter().map(|rule| &rule.text).collect();
        self.all_commands && head.is_empty()
            || self.all_commands == before.all_commands
                && before.rules.iter().filter(|rule| !allowed.contains(&rule.text)).eq(head)
    }

    // ---- formatting ----

    /// Returns the command rules. The first is `+@all` or `-@all`.
    pub(super) fn command_rules(&self) -> Vec<Vec<u8>> {
        let base = if self.all_commands { "+@all" } else { "-@all" };
        let sign = |rule: &Rule| if rule.allows { "+" } else { "-" };
        let rules = self.rules.iter().map(|rule| [sign(rule), &rule.text].concat().into_bytes());
        core::iter::once(base.into()).chain(rules).collect()
    }

    /// Returns the key rules.
    pub(super) fn key_rules(&self) -> Vec<Vec<u8>> {
        if self.all_keys {
            return alloc::vec![b"~*".to_vec()];
        }
        let to_rule = |entry: &KeyPattern| {
            let kind: &[u8] = match entry.access {
                KeyAccess::READ => b"%R~",
                KeyAccess::WRITE => b"%W~",
                _ => b"~",
            };
            [kind, &entry.pattern].concat()
        };
        self.keys.iter().map(to_rule).collect()
    }

    /// Returns the channel rules.
    pub(super) fn channel_rules(&self) -> Vec<Vec<u8>> {
        if self.all_channels {
            return alloc::vec![b"&*".to_vec()];
        }
        self.channels.iter().map(|pattern| [b"&", &**pattern].concat()).collect()
    }

    /// Returns the rules that recreate this selector.
    pub(super) fn rules(&self) -> Vec<Vec<u8>> {
        let reset = (!self.all_channels).then(|| b"resetchannels".to_vec());
        let mut rules = self.key_rules();
        rules.extend(reset);
        rules.extend(self.channel_rules());
        rules.extend(self.command_rules());
        rules
    }
}
