//! ACL users and their permissions.
//!
//! Users are replicated state: `ACL SETUSER`, `DELUSER` and `LOAD` go through the log, so all nodes
//! have the same users. `requirepass` is stored as the password of the `default` user.
//!
//! The gateway checks a command before accepting it. The state machine checks it again when
//! applying it, on behalf of the user named in the request. As a result, an ACL change affects
//! every later log entry, and a script can call only the commands that its user is allowed to run.
//! Both checks read the command's table entry through [`AclRequest`].

mod check;
mod key_permissions;
mod part;
mod reports;
mod selector;
mod user;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

pub use check::{AclRequest, DenialReason};
pub(crate) use key_permissions::KeyPermissions;
pub use part::AclPart;
pub(crate) use reports::AclCaller;
pub use reports::{AclContext, Denial, UserChange};
pub use user::{PasswordHash, RuleError, User, hash_password, hex};

use crate::base::bytes::{put_prefixed, read_array, read_prefixed};
use crate::base::xxh3::xxh3_128;
use crate::spec::local_commands::CommandNames;

/// The user that a connection runs as until it authenticates as another user.
pub const DEFAULT: &[u8] = b"default";
/// When this is the last argument of a logged `ACL LOAD`, the passwords of `default` are left
/// unchanged.
pub const KEEP_PASSWORDS: &[u8] = b"KEEPPASS";
/// The limit on the encoded size of all users, in bytes.
pub const BYTES_MAX: usize = 16 << 20;
/// Estimated memory usage, in bytes, for each byte of a user's encoding.
const MEMORY_PER_BYTE: usize = 4;

/// Undo record: a user's name and previous value, or `None` if the user did not exist.
#[derive(Debug)]
pub(crate) struct UserUndo(Box<[u8]>, Option<Arc<User>>);

impl UserUndo {
    /// Returns the estimated bytes that this record retains.
    pub(crate) fn bytes(&self) -> usize {
        self.1.as_ref().map_or(0, |user| MEMORY_PER_BYTE * encode_user(&self.0, user).len())
    }
}

/// All users, sorted by name. `default` always exists.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Users {
    all: BTreeMap<Box<[u8]>, Arc<User>>,
    /// Whether `default` has all permissions. Cached because it is checked before each command.
    is_default_unrestricted: bool,
    /// Whether new connections are authenticated as `default` automatically.
    is_default_open: bool,
    bytes: usize,
    /// The sum of the users' hashes minus the hash of the initial `default` user. It is 0 if the
    /// users were never changed.
    digest: u128,
}

impl Default for Users {
    fn default() -> Self {
        let initial = User::initial();
        let bytes = encode_user(DEFAULT, &initial).len();
        let all = BTreeMap::from([(DEFAULT.into(), Arc::new(initial))]);
        Self { all, is_default_unrestricted: true, is_default_open: true, bytes, digest: 0 }
    }
}

impl Users {
    /// Returns whether `default` has all permissions.
    pub const fn is_default_unrestricted(&self) -> bool {
        self.is_default_unrestricted
    }

    /// Returns whether new connections are authenticated automatically, because `default` is
    /// enabled and needs no password.
    pub const fn is_default_open(&self) -> bool {
        self.is_default_open
    }

    /// Returns the users that were created, changed or deleted since `before`.
    pub fn changes_since(&self, before: &Self) -> Vec<UserChange> {
        let names =
            before.all.keys().chain(self.all.keys().filter(|name| before.get(name).is_none()));
        let changed = names.map(|name| UserChange {
            name: name.to_vec(),
            before: before.get(name).cloned(),
            after: self.get(name).cloned(),
        });
        changed.filter(|changed| changed.before != changed.after).collect()
    }

    /// Returns the user with this name.
    pub fn get(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.all.get(name)
    }

    /// Checks a command against the permissions of the user with this name.
    ///
    /// # Errors
    /// Returns the reason for a denial. A user that has been deleted may run no command.
    pub fn check(&self, name: &[u8], request: &AclRequest<'_>) -> Result<(), DenialReason> {
        self.get(name).ok_or(DenialReason::Command)?.check(request)
    }

    /// Returns the `default` user.
    pub fn default_user(&self) -> &User {
        self.all.get(DEFAULT).expect("the default user is never deleted")
    }

    /// Iterates over all users, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &Arc<User>)> {
        self.all.iter().map(|(name, user)| (&**name, user))
    }

    /// Inserts or replaces a user, or removes it if `user` is `None`. Returns the undo record.
    pub(crate) fn put(&mut self, name: &[u8], user: Option<Arc<User>>) -> UserUndo {
        assert!(user.is_some() || name != DEFAULT, "the default user is never deleted");
        let encode = |user: &Arc<User>| encode_user(name, user);
        if let Some(new) = &user {
            let new = encode(new);
            self.bytes += new.len();
            self.digest = self.digest.wrapping_add(xxh3_128(&new));
        }
        let old = match user {
            Some(new) => self.all.insert(name.into(), new),
            None => self.all.remove(name),
        };
        if let Some(old) = &old {
            let old = encode(old);
            self.bytes = self.bytes.checked_sub(old.len()).expect("every stored user was counted");
            self.digest = self.digest.wrapping_sub(xxh3_128(&old));
        }
        if name == DEFAULT {
            let user = self.default_user();
            let is_open = user.is_enabled() && user.needs_no_password();
            (self.is_default_unrestricted, self.is_default_open) =
                (user.is_unrestricted(), is_open);
        }
        UserUndo(name.into(), old)
    }

    pub(crate) fn undo(&mut self, change: UserUndo) {
        self.put(&change.0, change.1);
    }

    /// Estimated bytes of all users.
    pub(crate) const fn used_bytes(&self) -> usize {
        MEMORY_PER_BYTE * self.bytes
    }

    /// Returns the size of the output of [`Self::write`], which [`BYTES_MAX`] limits.
    pub const fn encoded_bytes(&self) -> usize {
        self.bytes
    }

    /// Returns [`Self::encoded_bytes`] plus the size of `user`.
    pub(crate) fn encoded_bytes_with(&self, name: &[u8], user: &User) -> usize {
        self.bytes + encode_user(name, user).len()
    }

    /// Returns the users' contribution to the state digest, which is 0 if they were never changed.
    pub const fn digest(&self) -> u128 {
        self.digest
    }

    /// Creates a user from the rules on one line of an ACL file, replacing any user of that name.
    ///
    /// # Errors
    /// Returns the index of the invalid rule and the reason.
    pub fn define(
        &mut self,
        name: &[u8],
        rules: &[Vec<u8>],
        all_channels: bool,
        commands: &impl CommandNames,
    ) -> Result<(), (usize, RuleError)> {
        let mut user = User::new(all_channels);
        for (at, rule) in rules.iter().enumerate() {
            user.set(rule, all_channels, commands).map_err(|error| (at, error))?;
        }
        self.put(name, Some(Arc::new(user)));
        Ok(())
    }

    /// Returns whether `name` is a valid user name.
    pub fn is_valid_name(name: &[u8]) -> bool {
        !name.is_empty() && !selector::has_spaces(name)
    }

    // ---- encoding ----

    /// Appends all users in the format of snapshots, the bootstrap entry and ACL LOAD: `(name
    /// length u32 · name · rule count u32 · (length u32 · rule)*)*`.
    pub fn write(&self, into: &mut Vec<u8>) {
        self.all.iter().for_each(|(name, user)| into.extend_from_slice(&encode_user(name, user)));
    }

    /// Decodes the output of [`Self::write`]. Returns `None` if the bytes are malformed or a rule
    /// names an unknown command.
    pub fn read(mut bytes: &[u8], commands: &impl CommandNames) -> Option<Self> {
        let mut users = Self::default();
        while !bytes.is_empty() {
            let name = read_prefixed(&mut bytes)?;
            let count = u32::from_le_bytes(read_array(&mut bytes)?);
            let mut user = User::new(false);
            for _ in 0..count {
                user.set(read_prefixed(&mut bytes)?, false, commands).ok()?;
            }
            users.put(name, Some(Arc::new(user)));
        }
        Some(users)
    }
}

fn encode_user(name: &[u8], user: &User) -> Vec<u8> {
    let (mut out, rules) = (Vec::new(), user.rules());
    put_prefixed(&mut out, name);
    out.extend_from_slice(&(rules.len() as u32).to_le_bytes());
    rules.iter().for_each(|rule| put_prefixed(&mut out, rule));
    out
}
