//! A user: whether and how one can be it, and its selectors. It is changed by rules, one after the other, and shown as rules that make it
//! again: ACL LIST, snapshots and the ACL file have that one form.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use sha2::{Digest, Sha256};

use super::check::{Asked, Denied};
use super::selector::Selector;
use crate::base::cost::{self, FREE_PASSES};
use crate::spec::Table;
use crate::spec::args::keyword;

/// Limit on the passwords, selectors, patterns and command rules of one user. Adding a rule or checking a key visits all of them.
const RULES_MAX: usize = 4096;

/// SHA-256 of a password. The password itself is nowhere in the state.
pub type PasswordHash = [u8; 32];

/// Why a rule can't be followed, in Redis's words.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RuleError {
    /// There is no such command or category.
    Unknown,
    /// It is none.
    Syntax,
    /// All keys are allowed already.
    AllKeysAlready,
    /// All channels are allowed already.
    AllChannelsAlready,
    /// There is no such password to be removed.
    NoSuchPassword,
    /// It is no hash.
    NoHash,
    /// `+config|get|x`.
    ArgumentOfSubcommand,
    /// The pattern fails `base::glob::check`.
    PatternTooComplex,
    /// The user would have more rules than the limit.
    TooManyRules,
}

impl RuleError {
    /// Redis's text.
    pub const fn text(self) -> &'static str {
        match self {
            Self::Unknown => "Unknown command or category name in ACL",
            Self::Syntax => "Syntax error",
            Self::AllKeysAlready => {
                "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. Try 'resetkeys' to \
                 start with an empty list of patterns"
            }
            Self::AllChannelsAlready => {
                "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. Try \
                 'resetchannels' to start with an empty list of channels"
            }
            Self::NoSuchPassword => {
                "The password you are trying to remove from the user does not exist"
            }
            Self::NoHash => {
                "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
            }
            Self::ArgumentOfSubcommand => "Allowing first-arg of a subcommand is not supported",
            Self::PatternTooComplex => {
                "The pattern is too complex. Use fewer [classes], ? and repeated stars"
            }
            Self::TooManyRules => {
                "A user may have at most 4096 rules. Use broader patterns or several users"
            }
        }
    }
}

/// An ACL user: its passwords and its permissions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct User {
    is_on: bool,
    needs_no_password: bool,
    skips_sanitizing: bool,
    passwords: Vec<PasswordHash>,
    /// The user's own permissions come first.
    root: Selector,
    selectors: Vec<Selector>,
}

impl User {
    /// One that can't do anything, but hear all channels where that is the default (`acl-pubsub-default`).
    pub fn new(all_channels: bool) -> Self {
        Self {
            is_on: false,
            needs_no_password: false,
            skips_sanitizing: false,
            passwords: Vec::new(),
            root: Selector::new(all_channels),
            selectors: Vec::new(),
        }
    }

    /// `default` as it is at first: everybody is it, and may do everything.
    pub fn first() -> Self {
        Self {
            is_on: true,
            needs_no_password: true,
            root: Selector::unrestricted(),
            ..Self::new(false)
        }
    }

    /// Applies a rule, which may name the commands in `commands` and those of `spec::local_commands`. With `all_channels`, new selectors
    /// and a user that is reset may use all channels.
    ///
    /// # Errors
    /// It can't be followed. A selector may be followed in part then: whoever asks throws the user away.
    pub fn set<H>(
        &mut self,
        rule: &[u8],
        all_channels: bool,
        commands: &Table<H>,
    ) -> Result<(), RuleError> {
        match (keyword(rule).as_slice(), rule) {
            (_, []) => {}
            (b"ON", _) => self.is_on = true,
            (b"OFF", _) => self.is_on = false,
            (b"SKIP-SANITIZE-PAYLOAD", _) => self.skips_sanitizing = true,
            (b"SANITIZE-PAYLOAD", _) => self.skips_sanitizing = false,
            (b"NOPASS", _) => (self.needs_no_password, self.passwords) = (true, Vec::new()),
            (b"RESETPASS", _) => (self.needs_no_password, self.passwords) = (false, Vec::new()),
            (b"RESET", _) => *self = Self::new(all_channels),
            (b"CLEARSELECTORS", _) => self.selectors.clear(),
            (_, [b'>' | b'#', ..]) => {
                let hash = hash_in(rule)?;
                if !self.passwords.contains(&hash) {
                    self.passwords.push(hash);
                }
                self.needs_no_password = false;
            }
            (_, [b'<' | b'!', ..]) => {
                let hash = hash_in(rule)?;
                let at = self.passwords.iter().position(|own| *own == hash);
                self.passwords.remove(at.ok_or(RuleError::NoSuchPassword)?);
            }
            (_, [b'(', rules @ .., b')']) => {
                let mut selector = Selector::new(all_channels);
                let words = rules.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
                for word in words {
                    selector.set(word, commands)?;
                    if selector.rule_count() > RULES_MAX {
                        return Err(RuleError::TooManyRules);
                    }
                }
                self.selectors.push(selector);
            }
            _ => self.root.set(rule, commands)?,
        }
        if self.rule_count() > RULES_MAX { Err(RuleError::TooManyRules) } else { Ok(()) }
    }

    fn rule_count(&self) -> usize {
        let rules: usize = self.all_selectors().map(Selector::rule_count).sum();
        self.passwords.len() + self.selectors.len() + rules
    }

    /// Estimates the work of copying this user and applying `rules`, each of which is compared with the rules that precede it.
    pub(crate) fn work_to_set(&self, rules: &[&[u8]]) -> usize {
        let words = rules.iter().flat_map(|rule| rule.split(u8::is_ascii_whitespace));
        let (count, bytes) =
            words.fold((0, 0), |(count, bytes), word| (count + 1, bytes + word.len()));
        let own_bytes: usize = self.rules().iter().map(|rule| cost::SEARCH + 8 * rule.len()).sum();
        own_bytes + (self.rule_count() + count).min(RULES_MAX) * (16 * count + bytes)
    }

    /// Estimates the work of [`Self::check`] beyond a few passes over the command's keys and channels.
    pub(crate) fn excess_work_to_check(&self, asked: &Asked<'_>) -> usize {
        let passes =
            self.all_selectors().map(|selector| selector.pattern_count() + 1).sum::<usize>();
        match passes.saturating_sub(FREE_PASSES) {
            0 => 0,
            passes => passes.saturating_mul(asked.work_per_pattern()),
        }
    }

    /// Adds a password by its hash, beside which others go on to count.
    #[must_use]
    pub fn with_password(mut self, hash: PasswordHash) -> Self {
        if !self.passwords.contains(&hash) {
            self.passwords.push(hash);
        }
        self.needs_no_password = false;
        self
    }

    /// Replaces this user's passwords, or `nopass`, with those of another user.
    #[must_use]
    pub(super) fn with_passwords_of(self, other: &Self) -> Self {
        Self {
            needs_no_password: other.needs_no_password,
            passwords: other.passwords.clone(),
            ..self
        }
    }

    /// Whether a client can log in as this user with the password of this hash.
    pub fn accepts(&self, hash: &PasswordHash) -> bool {
        self.is_on && (self.has_password(hash) || self.needs_no_password)
    }

    /// Whether one can become it.
    pub const fn is_on(&self) -> bool {
        self.is_on
    }

    /// Whether any password will do.
    pub const fn needs_no_password(&self) -> bool {
        self.needs_no_password
    }

    /// Whether it has this password. All that it has are compared to the end, so that the time it takes tells nothing.
    pub fn has_password(&self, hash: &PasswordHash) -> bool {
        self.passwords.iter().fold(false, |found, own| found | is_same(own, hash))
    }

    /// Whether it may do everything.
    pub fn is_free(&self) -> bool {
        self.root.is_free()
    }

    fn all_selectors(&self) -> impl Iterator<Item = &Selector> {
        core::iter::once(&self.root).chain(&self.selectors)
    }

    /// Whether it may run a command. One selector has to allow all of it.
    ///
    /// # Errors
    /// What it may not: the command, or the last key or channel that no selector allows.
    pub fn check(&self, asked: &Asked<'_>) -> Result<(), Denied> {
        if self.excess_work_to_check(asked) as u64 > cost::EXCESS_MAX {
            return Err(Denied::TooMuchWork);
        }
        let mut denied = None;
        for selector in self.all_selectors() {
            match asked.by(selector) {
                Ok(()) => return asked.sorts_within(self.all_selectors()),
                Err(why) => denied = denied.max(Some(why)),
            }
        }
        Err(denied.expect("every user has its root selector"))
    }

    /// Whether it may hear a channel, or subscribe to this very pattern.
    pub fn hears(&self, channel: &[u8], is_pattern: bool) -> bool {
        self.all_selectors().any(|selector| selector.allows_channel(channel, is_pattern))
    }

    /// Whether another user may subscribe to something that this one may not.
    pub fn hears_less_than(&self, other: &Self) -> bool {
        let hears_all = |user: &Self| user.all_selectors().any(|own| own.channels().0);
        if hears_all(self) {
            return false;
        }
        let own: BTreeSet<_> = self.all_selectors().flat_map(|own| own.channels().1).collect();
        let mut all = other.all_selectors().flat_map(|own| own.channels().1);
        hears_all(other) || all.any(|pattern| !own.contains(pattern))
    }

    // ---- as it is shown ----------------------------------------------------------------------------------------

    /// `on`, `nopass` and the like.
    pub fn flags(&self) -> Vec<&'static str> {
        let mut flags = alloc::vec![if self.is_on { "on" } else { "off" }];
        flags.extend(self.needs_no_password.then_some("nopass"));
        let sanitize = ["sanitize-payload", "skip-sanitize-payload"];
        flags.push(sanitize[usize::from(self.skips_sanitizing)]);
        flags
    }

    /// Hashes of its passwords, in hex.
    pub fn passwords(&self) -> impl Iterator<Item = Vec<u8>> {
        self.passwords.iter().map(hex)
    }

    /// For its own permissions, and each of its selectors: rules about commands, about keys, and about channels.
    pub fn permissions(&self) -> Vec<[Vec<u8>; 3]> {
        let shown = |own: &Selector| {
            let rules = [own.command_rules(), own.key_rules(), own.channel_rules()];
            rules.map(|rules| rules.join(&b' '))
        };
        self.all_selectors().map(shown).collect()
    }

    /// The rules that make it of a new one. A selector is one of them.
    pub fn rules(&self) -> Vec<Vec<u8>> {
        let mut rules: Vec<Vec<u8>> = self.flags().into_iter().map(Vec::from).collect();
        rules.extend(self.passwords().map(|hash| [&b"#"[..], &hash].concat()));
        rules.extend(self.root.rules());
        let selectors = self.selectors.iter().map(|own| own.rules().join(&b' '));
        rules.extend(selectors.map(|rules| [&b"("[..], &rules, b")"].concat()));
        rules
    }
}

fn is_same(one: &PasswordHash, other: &PasswordHash) -> bool {
    one.iter().zip(other).fold(0, |sum, (a, b)| sum | (a ^ b)) == 0
}

/// SHA-256 of a password.
pub fn hash_of_password(password: &[u8]) -> PasswordHash {
    Sha256::digest(password).into()
}

/// A hash as ACL rules have it.
pub fn hex(hash: &PasswordHash) -> Vec<u8> {
    let digits = b"0123456789abcdef";
    let pair = |byte: &u8| [digits[usize::from(byte >> 4)], digits[usize::from(byte & 15)]];
    hash.iter().flat_map(pair).collect()
}

/// The hash that a rule about passwords means: `>` and `<` stand before a password, `#` and `!` before a hash.
fn hash_in(rule: &[u8]) -> Result<PasswordHash, RuleError> {
    let (kind, word) = rule.split_at(1);
    if matches!(kind, b">" | b"<") {
        return Ok(hash_of_password(word));
    }
    let mut hash = [0; 32];
    let (pairs, rest) = word.as_chunks::<2>();
    let digit = |byte: u8| match byte {
        b'0'..=b'9' => Some(byte - b'0'),
        b'a'..=b'f' => Some(byte - b'a' + 10),
        _ => None,
    };
    if pairs.len() != hash.len() || !rest.is_empty() {
        return Err(RuleError::NoHash);
    }
    for (byte, [high, low]) in hash.iter_mut().zip(pairs) {
        let (high, low) = (digit(*high), digit(*low));
        *byte = high.zip(low).map(|(high, low)| (high << 4) | low).ok_or(RuleError::NoHash)?;
    }
    Ok(hash)
}
