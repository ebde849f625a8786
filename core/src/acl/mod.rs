//! ACL users and their permissions.
//!
//! Users are replicated state: `ACL SETUSER`, `DELUSER` and `LOAD` go through the log, so all nodes have the same ones. `requirepass` is
//! the password of `default` in that state. The gateway checks a command before it accepts it, and apply checks it again for the user that
//! the request names. So a change that is earlier in the log always holds, and a script can call only what its user may
//! (`docs/decisions/2026-12-21-users-are-state.md`). Both checks read the command's table entry, through [`Asked`].

mod check;
mod part;
mod reports;
mod selector;
mod user;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

pub use check::{Asked, Denied};
pub use part::Part;
pub(crate) use reports::Attempt;
pub use reports::{Changed, Context, Denial};
pub use user::{PasswordHash, RuleError, User, hash_of_password, hex};

use crate::base::xxh3::xxh3_128;
use crate::spec::Table;

/// Everybody who has said no other name.
pub const DEFAULT: &[u8] = b"default";
/// The last argument of an `ACL LOAD` in the log that leaves the passwords of `default` as they are.
pub const KEEP_PASSWORDS: &[u8] = b"KEEPPASS";
/// Bytes that all users together may take.
pub const BYTES_MAX: usize = 16 << 20;
/// Estimated bytes of memory per byte of an encoded user.
const MEMORY_PER_BYTE: usize = 4;

/// What a user was before a change; none if there was none.
#[derive(Debug)]
pub(crate) struct Change(Box<[u8]>, Option<Arc<User>>);

impl Change {
    /// Estimated bytes of the user that the change keeps.
    pub(crate) fn bytes(&self) -> usize {
        self.1.as_ref().map_or(0, |user| MEMORY_PER_BYTE * record(&self.0, user).len())
    }
}

/// All users, in order of their names. `default` is always there.
#[derive(Clone, Debug)]
pub struct Users {
    all: BTreeMap<Box<[u8]>, Arc<User>>,
    /// Whether `default` may do everything: it is asked before each command.
    is_default_free: bool,
    /// Whether everybody is `default` who connects.
    is_default_open: bool,
    bytes: usize,
    /// The sum of their terms, without that of `default` as it is at first: a state in which nobody has touched the users is what it was
    /// before there were any.
    digest: u128,
}

impl Default for Users {
    fn default() -> Self {
        let first = User::first();
        let bytes = record(DEFAULT, &first).len();
        let all = BTreeMap::from([(DEFAULT.into(), Arc::new(first))]);
        Self { all, is_default_free: true, is_default_open: true, bytes, digest: 0 }
    }
}

impl Users {
    /// Whether `default` may do everything.
    pub const fn is_default_free(&self) -> bool {
        self.is_default_free
    }

    /// Whether everybody is `default` who connects: it is on, and needs no password.
    pub const fn is_default_open(&self) -> bool {
        self.is_default_open
    }

    /// What has become of users since there were those.
    pub fn changes_since(&self, before: &Self) -> Vec<Changed> {
        let names =
            before.all.keys().chain(self.all.keys().filter(|name| before.get(name).is_none()));
        let changed = names.map(|name| Changed {
            name: name.to_vec(),
            before: before.get(name).cloned(),
            now: self.get(name).cloned(),
        });
        changed.filter(|changed| changed.before != changed.now).collect()
    }

    /// The user of this name.
    pub fn get(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.all.get(name)
    }

    /// `default`.
    pub fn default_user(&self) -> &User {
        self.all.get(DEFAULT).expect("it is never deleted")
    }

    /// All of them, in order of their names.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &Arc<User>)> {
        self.all.iter().map(|(name, user)| (&**name, user))
    }

    /// Puts a user in the place of that name, or takes it out; answers what takes that back.
    pub(crate) fn put(&mut self, name: &[u8], user: Option<Arc<User>>) -> Change {
        assert!(user.is_some() || name != DEFAULT, "the default user is never deleted");
        let weight = |user: &Arc<User>| record(name, user);
        if let Some(new) = &user {
            let new = weight(new);
            self.bytes += new.len();
            self.digest = self.digest.wrapping_add(xxh3_128(&new));
        }
        let old = match user {
            Some(new) => self.all.insert(name.into(), new),
            None => self.all.remove(name),
        };
        if let Some(old) = &old {
            let old = weight(old);
            self.bytes = self.bytes.checked_sub(old.len()).expect("every stored user was counted");
            self.digest = self.digest.wrapping_sub(xxh3_128(&old));
        }
        if name == DEFAULT {
            let user = self.default_user();
            let is_open = user.is_on() && user.needs_no_password();
            (self.is_default_free, self.is_default_open) = (user.is_free(), is_open);
        }
        Change(name.into(), old)
    }

    pub(crate) fn undo(&mut self, change: Change) {
        self.put(&change.0, change.1);
    }

    /// Estimated bytes of all users.
    pub(crate) const fn used_bytes(&self) -> usize {
        MEMORY_PER_BYTE * self.bytes
    }

    /// Whether there is room for a user beside all others.
    pub(crate) fn has_room(&self, name: &[u8], user: &User) -> bool {
        self.bytes + record(name, user).len() <= BYTES_MAX
    }

    /// Whether they take no more than they may.
    pub const fn fit(&self) -> bool {
        self.bytes <= BYTES_MAX
    }

    /// Share of the state digest; 0 while nobody has touched them.
    pub const fn digest(&self) -> u128 {
        self.digest
    }

    /// Adds the user that a line of a file makes, `default` in the place of the one that is there at first.
    ///
    /// # Errors
    /// The number of the rule that can't be followed, and why.
    pub fn define<H>(
        &mut self,
        name: &[u8],
        rules: &[Vec<u8>],
        all_channels: bool,
        commands: &Table<H>,
    ) -> Result<(), (usize, RuleError)> {
        let mut user = User::new(all_channels);
        for (at, rule) in rules.iter().enumerate() {
            user.set(rule, all_channels, commands).map_err(|why| (at, why))?;
        }
        self.put(name, Some(Arc::new(user)));
        Ok(())
    }

    /// Whether a name can be a user's.
    pub fn is_name(name: &[u8]) -> bool {
        !name.is_empty() && !selector::has_spaces(name)
    }

    // ---- bytes -------------------------------------------------------------------------------------------------

    /// Appends all of them, as snapshots, the first entry of a log and ACL LOAD have them:
    /// `(name length u32 · name · rule count u32 · (length u32 · rule)*)*`.
    pub fn write(&self, into: &mut Vec<u8>) {
        self.all.iter().for_each(|(name, user)| into.extend_from_slice(&record(name, user)));
    }

    /// Decodes the result of [`Self::write`]. Returns `None` for other bytes, and for rules that name unknown commands.
    pub fn read<H>(mut bytes: &[u8], commands: &Table<H>) -> Option<Self> {
        let mut users = Self::default();
        while !bytes.is_empty() {
            let name = word(&mut bytes)?;
            let count = number(&mut bytes)?;
            let mut user = User::new(false);
            for _ in 0..count {
                user.set(word(&mut bytes)?, false, commands).ok()?;
            }
            users.put(name, Some(Arc::new(user)));
        }
        Some(users)
    }
}

impl PartialEq for Users {
    fn eq(&self, other: &Self) -> bool {
        self.all == other.all
    }
}

impl Eq for Users {}

fn record(name: &[u8], user: &User) -> Vec<u8> {
    let mut out = Vec::new();
    let mut put = |word: &[u8]| {
        out.extend_from_slice(&(word.len() as u32).to_le_bytes());
        out.extend_from_slice(word);
    };
    let rules = user.rules();
    put(name);
    rules.iter().for_each(|rule| put(rule));
    let count = (rules.len() as u32).to_le_bytes();
    out.splice(4 + name.len()..4 + name.len(), count);
    out
}

fn number(bytes: &mut &[u8]) -> Option<u32> {
    let (head, rest) = bytes.split_first_chunk::<4>()?;
    *bytes = rest;
    Some(u32::from_le_bytes(*head))
}

fn word<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = number(bytes)? as usize;
    let (head, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    Some(head)
}
