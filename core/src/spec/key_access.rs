//! What a command does with its keys, as Redis's key specifications have it: key patterns of an ACL may allow to read, or to write, alone.

use alloc::vec::Vec;

use super::key_flags::{KeyFlags, keys_with_flags};
use crate::commands::CommandSpec;

/// What becomes of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Uses(u8);

impl Uses {
    /// Only facts about it are asked, such as its length: any pattern that it matches will do.
    pub const NONE: Self = Self(0);
    /// Its value is read.
    pub const READ: Self = Self(1);
    /// Its value is changed, made or deleted.
    pub const WRITE: Self = Self(2);
    /// Both.
    pub const ALL: Self = Self(3);

    /// Whether all uses of `other` are among these.
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    pub(crate) const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl From<KeyFlags> for Uses {
    fn from(flags: KeyFlags) -> Self {
        let read = if flags.reads() { Self::READ } else { Self::NONE };
        if flags.writes() { read.and(Self::WRITE) } else { read }
    }
}

/// Where the keys of a call stand, and what becomes of each. A call whose keys can't be told is refused when it runs.
pub fn uses<H>(spec: &CommandSpec<H>, argv: &[&[u8]]) -> Vec<(usize, Uses)> {
    let keys = keys_with_flags(spec, argv).unwrap_or_default().into_iter();
    keys.filter(|(_, flags)| flags.is_key()).map(|(at, flags)| (at, flags.into())).collect()
}
