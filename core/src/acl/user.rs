//! An ACL user: its status, passwords and selectors. A user is modified by applying rules in order,
//! and is serialized as the rules that recreate it. ACL LIST, snapshots and the ACL file all use
//! that form.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use sha2::{Digest, Sha256};

use super::check::{AclRequest, DenialReason};
use super::selector::Selector;
use crate::base::cost::{self, Work};
use crate::base::error::ReplyError;
use crate::spec::KeyAccess;
use crate::spec::args::keyword;
use crate::spec::local_commands::CommandNames;

/// The maximum total number of passwords, selectors, patterns and command rules per user. Adding a
/// rule or checking a key takes time linear in this number.
const RULES_MAX: usize = 4096;

/// The SHA-256 of a password. The state never contains the password itself.
pub type PasswordHash = [u8; 32];

/// The reason why an ACL rule is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RuleError {
    /// The command or category does not exist.
    Unknown,
    /// The rule has invalid syntax.
    Syntax,
    /// All keys are already allowed.
    AllKeysAlready,
    /// All channels are already allowed.
    AllChannelsAlready,
    /// The password to remove does not exist.
    NoSuchPassword,
    /// The password hash is malformed.
    InvalidHash,
    /// The rule restricts the first argument of a subcommand, as in `+config|get|x`.
    ArgumentOfSubcommand,
    /// The pattern fails `base::glob::check`.
    PatternTooComplex,
    /// The user would exceed the maximum number of rules.
    TooManyRules,
}

impl RuleError {
    /// Returns the reply of ACL SETUSER for the invalid `rule`.
    pub(crate) fn to_reply(self, rule: &[u8]) -> ReplyError {
        let text = self.text().as_bytes();
        ReplyError::new([b"ERR Error in ACL SETUSER modifier '", rule, b"': ", text].concat())
    }

    /// Returns the error message. Errors that also exist in Redis use Redis's wording.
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
            Self::InvalidHash => {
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
    is_enabled: bool,
    needs_no_password: bool,
    skips_sanitizing: bool,
    passwords: Vec<PasswordHash>,
    /// The root permissions, which are checked before the other selectors.
    root: Selector,
    selectors: Vec<Selector>,
}

impl User {
    /// Creates a disabled user with no permissions. If `all_channels` is set
    /// (`acl-pubsub-default`), the user may access all channels.
    pub fn new(all_channels: bool) -> Self {
        Self {
            is_enabled: false,
            needs_no_password: false,
            skips_sanitizing: false,
            passwords: Vec::new(),
            root: Selector::new(all_channels),
            selectors: Vec::new(),
        }
    }

    /// Returns the initial `default` user, which is enabled, needs no password and has all
    /// permissions.
    pub fn initial() -> Self {
        Self {
            is_enabled: true,
            needs_no_password: true,
            root: Selector::unrestricted(),
            ..Self::new(false)
        }
    }

    /// Applies a rule, which may name the commands in `commands` and in `spec::local_commands`. If
    /// `all_channels` is set, new selectors and reset users may use all channels.
    ///
    /// # Errors
    /// The rule is invalid. It may have been partially applied, so the caller must discard the
    /// user.
    pub fn set(
        &mut self,
        rule: &[u8],
        all_channels: bool,
        commands: &impl CommandNames,
    ) -> Result<(), RuleError> {
        match (keyword(rule).as_slice(), rule) {
            (_, []) => {}
            (b"ON", _) => self.is_enabled = true,
            (b"OFF", _) => self.is_enabled = false,
            (b"SKIP-SANITIZE-PAYLOAD", _) => self.skips_sanitizing = true,
            (b"SANITIZE-PAYLOAD", _) => self.skips_sanitizing = false,
            (b"NOPASS", _) => (self.needs_no_password, self.passwords) = (true, Vec::new()),
            (b"RESETPASS", _) => (self.needs_no_password, self.passwords) = (false, Vec::new()),
            (b"RESET", _) => *self = Self::new(all_channels),
            (b"CLEARSELECTORS", _) => self.selectors.clear(),
            (_, [b'>' | b'#', ..]) => self.add_password(parse_password_rule(rule)?),
            (_, [b'<' | b'!', ..]) => {
                let hash = parse_password_rule(rule)?;
                let at = self.passwords.iter().position(|stored| *stored == hash);
                self.passwords.remove(at.ok_or(RuleError::NoSuchPassword)?);
            }
            (_, [b'(', rules @ .., b')']) => {
                let mut selector = Selector::new(all_channels);
                let tokens = rules.split(u8::is_ascii_whitespace).filter(|token| !token.is_empty());
                for token in tokens {
                    selector.set(token, commands)?;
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

    /// Checks the rules of ACL SETUSER for the errors that do not depend on the existing user.
    ///
    /// # Errors
    /// A rule is invalid, or there are too many.
    pub fn check_rules(
        rules: &[&[u8]],
        all_channels: bool,
        commands: &impl CommandNames,
    ) -> Result<(), ReplyError> {
        let mut user = Self::new(false);
        cost::check_excess(1, user.work_to_set(rules), "it has too many rules")?;
        rules.iter().try_for_each(|rule| match user.set(rule, all_channels, commands) {
            Ok(()) | Err(RuleError::NoSuchPassword) => Ok(()),
            Err(reason) => Err(reason.to_reply(rule)),
        })
    }

    fn rule_count(&self) -> usize {
        let rules: usize = self.all_selectors().map(Selector::rule_count).sum();
        self.passwords.len() + self.selectors.len() + rules
    }

    /// Estimates the work of copying this user and applying `rules`, each of which is compared with
    /// the rules that precede it.
    pub(crate) fn work_to_set(&self, rules: &[&[u8]]) -> usize {
        let tokens = rules.iter().flat_map(|rule| rule.split(u8::is_ascii_whitespace));
        let (count, bytes) =
            tokens.fold((0, 0), |(count, bytes), token| (count + 1, bytes + token.len()));
        let copy_work: usize = self.rules().iter().map(|rule| cost::SEARCH + 8 * rule.len()).sum();
        copy_work + (self.rule_count() + count).min(RULES_MAX) * (16 * count + bytes)
    }

    /// Adds a password hash. Existing passwords remain valid.
    #[must_use]
    pub fn with_password(mut self, hash: PasswordHash) -> Self {
        self.add_password(hash);
        self
    }

    fn add_password(&mut self, hash: PasswordHash) {
        if !self.passwords.contains(&hash) {
            self.passwords.push(hash);
        }
        self.needs_no_password = false;
    }

    /// Replaces this user's passwords and `nopass` flag with those of another user.
    #[must_use]
    pub(super) fn with_passwords_of(self, other: &Self) -> Self {
        Self {
            needs_no_password: other.needs_no_password,
            passwords: other.passwords.clone(),
            ..self
        }
    }

    /// Returns whether a client can log in as this user with the password that hashes to `hash`.
    pub fn accepts(&self, hash: &PasswordHash) -> bool {
        self.is_enabled && (self.has_password(hash) || self.needs_no_password)
    }

    /// Returns whether the user is enabled (`on`).
    pub const fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Returns whether any password is accepted (`nopass`).
    pub const fn needs_no_password(&self) -> bool {
        self.needs_no_password
    }

    /// Returns whether the user has this password. All hashes are compared in constant time to
    /// prevent timing attacks.
    pub fn has_password(&self, hash: &PasswordHash) -> bool {
        self.passwords.iter().fold(false, |found, stored| found | constant_time_eq(stored, hash))
    }

    /// Returns whether the user has all permissions.
    pub fn is_unrestricted(&self) -> bool {
        self.root.is_unrestricted()
    }

    pub(super) fn all_selectors(&self) -> impl Iterator<Item = &Selector> {
        core::iter::once(&self.root).chain(&self.selectors)
    }

    /// Checks whether the user may run a command. A single selector must allow the command and all
    /// its keys and channels.
    ///
    /// # Errors
    /// Returns what was denied: the command, or the last key or channel that a selector rejected.
    pub fn check(&self, request: &AclRequest<'_>) -> Result<(), DenialReason> {
        self.check_and_charge(request, &Work::default())
    }

    /// Like [`Self::check`], but also counts the work of the check.
    pub(crate) fn check_and_charge(
        &self,
        request: &AclRequest<'_>,
        work: &Work,
    ) -> Result<(), DenialReason> {
        let (keys, channels) = request.names();
        let needed = self.all_selectors().map(|selector| selector.work_to_check(keys, channels));
        let needed = needed.fold(0, usize::saturating_add);
        work.add_bytes(needed.min(cost::EXCESS_MAX as usize));
        if needed as u64 > cost::EXCESS_MAX {
            return Err(DenialReason::TooMuchWork);
        }
        let mut denied = None;
        for selector in self.all_selectors() {
            match request.check_selector(selector) {
                Ok(()) => return request.check_sort_patterns(self.all_selectors()),
                Err(reason) => denied = denied.max(Some(reason)),
            }
        }
        Err(denied.expect("every user has its root selector"))
    }

    /// Returns whether the user may read a key, whatever the command.
    pub fn allows_reading(&self, key: &[u8]) -> bool {
        let work =
            self.all_selectors().map(|it| it.work_to_match(key)).fold(0, usize::saturating_add);
        work as u64 <= cost::EXCESS_MAX
            && self.all_selectors().any(|selector| selector.allows_key(key, KeyAccess::READ))
    }

    /// Returns whether the user may access a channel, or subscribe to exactly this pattern.
    pub fn allows_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        self.all_selectors().any(|selector| selector.allows_channel(channel, is_pattern))
    }

    /// Returns whether `other` may subscribe to something that this user may not.
    pub fn is_missing_channels_of(&self, other: &Self) -> bool {
        let allows_all = |user: &Self| {
            user.all_selectors().any(|allowed_patterns| allowed_patterns.channels().0)
        };
        if allows_all(self) {
            return false;
        }
        let allowed_patterns: BTreeSet<_> =
            self.all_selectors().flat_map(|allowed| allowed.channels().1).collect();
        let mut all = other.all_selectors().flat_map(|allowed| allowed.channels().1);
        allows_all(other) || all.any(|pattern| !allowed_patterns.contains(pattern))
    }

    /// Returns true only if this user may use all commands and keys that `before` may use. Rules
    /// that were rewritten, and not just added to, can give false even if they allow as much.
    pub(crate) fn keeps_permissions_of(&self, before: &Self) -> bool {
        let mut pairs = self.all_selectors().zip(before.all_selectors());
        self.is_unrestricted()
            || self.selectors.len() >= before.selectors.len()
                && pairs.all(|(new, old)| new.keeps_keys_of(old) && new.keeps_commands_of(old))
    }

    // ---- formatting ----

    /// Returns the user's flags, such as `on` and `nopass`.
    pub fn flags(&self) -> Vec<&'static str> {
        let mut flags = alloc::vec![if self.is_enabled { "on" } else { "off" }];
        flags.extend(self.needs_no_password.then_some("nopass"));
        let sanitize = ["sanitize-payload", "skip-sanitize-payload"];
        flags.push(sanitize[usize::from(self.skips_sanitizing)]);
        flags
    }

    /// Returns the password hashes in hex.
    pub fn passwords(&self) -> impl Iterator<Item = Vec<u8>> {
        self.passwords.iter().map(hex)
    }

    /// Returns the command, key and channel rules of the root permissions and of each selector.
    pub fn permissions(&self) -> Vec<[Vec<u8>; 3]> {
        let describe = |selector: &Selector| {
            let rules = [selector.command_rules(), selector.key_rules(), selector.channel_rules()];
            rules.map(|rules| rules.join(&b' '))
        };
        self.all_selectors().map(describe).collect()
    }

    /// Returns the rules that recreate this user. Each selector is one rule.
    pub fn rules(&self) -> Vec<Vec<u8>> {
        let mut rules: Vec<Vec<u8>> = self.flags().into_iter().map(Vec::from).collect();
        rules.extend(self.passwords().map(|hash| [&b"#"[..], &hash].concat()));
        rules.extend(self.root.rules());
        let selectors = self.selectors.iter().map(|selector| selector.rules().join(&b' '));
        rules.extend(selectors.map(|rules| [&b"("[..], &rules, b")"].concat()));
        rules
    }
}

fn constant_time_eq(one: &PasswordHash, other: &PasswordHash) -> bool {
    one.iter().zip(other).fold(0, |sum, (a, b)| sum | (a ^ b)) == 0
}

/// Returns the SHA-256 of a password.
pub fn hash_password(password: &[u8]) -> PasswordHash {
    Sha256::digest(password).into()
}

/// Formats a hash as lower-case hex, as in ACL rules.
pub fn hex(hash: &PasswordHash) -> Vec<u8> {
    let digits = b"0123456789abcdef";
    let pair = |byte: &u8| [digits[usize::from(byte >> 4)], digits[usize::from(byte & 15)]];
    hash.iter().flat_map(pair).collect()
}

/// Returns the hash for a password rule. `>` and `<` are followed by a password, and `#` and `!` by
/// a hash.
fn parse_password_rule(rule: &[u8]) -> Result<PasswordHash, RuleError> {
    let (kind, token) = rule.split_at(1);
    if matches!(kind, b">" | b"<") {
        return Ok(hash_password(token));
    }
    let mut hash = [0; 32];
    let (pairs, rest) = token.as_chunks::<2>();
    let digit = |byte: u8| match byte {
        b'0'..=b'9' => Some(byte - b'0'),
        b'a'..=b'f' => Some(byte - b'a' + 10),
        _ => None,
    };
    if pairs.len() != hash.len() || !rest.is_empty() {
        return Err(RuleError::InvalidHash);
    }
    for (byte, [high, low]) in hash.iter_mut().zip(pairs) {
        let (high, low) = (digit(*high), digit(*low));
        *byte = high.zip(low).map(|(high, low)| (high << 4) | low).ok_or(RuleError::InvalidHash)?;
    }
    Ok(hash)
}
