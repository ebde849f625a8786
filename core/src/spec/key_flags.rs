//! What a command does with a key, in the terms of Redis's [key specifications](https://redis.io/docs/latest/develop/reference/key-specs/).
//! `COMMAND` reports these flags, and ACL key permissions follow from them.

use alloc::vec::Vec;

use crate::base::error::Result;
use crate::commands::{CommandSpec, Keys, keys_of, resolve};

/// The flags of one key specification.
///
/// The first part of a constant's name is the effect on the value: read-only (`RO`), read-write (`RW`), overwrite (`OW`) or remove (`RM`).
/// The rest is the effect on the user's data: it is returned or copied (`ACCESS`), updated, inserted or deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyFlags(u16);

/// The name of each bit, in the order of Redis's replies.
const NAMES: [&str; 10] =
    ["RO", "RW", "OW", "RM", "access", "update", "insert", "delete", "not_key", "variable_flags"];

const RO: u16 = 1;
const RW: u16 = 1 << 1;
const OW: u16 = 1 << 2;
const RM: u16 = 1 << 3;
const ACCESS: u16 = 1 << 4;
const UPDATE: u16 = 1 << 5;
const INSERT: u16 = 1 << 6;
const DELETE: u16 = 1 << 7;
const NOT_KEY: u16 = 1 << 8;
const VARIABLE: u16 = 1 << 9;

impl KeyFlags {
    /// Reads only metadata, such as the length.
    pub const RO: Self = Self(RO);
    /// Returns or copies data.
    pub const RO_ACCESS: Self = Self(RO | ACCESS);
    /// Returns data, and may change its representation.
    pub const RW_ACCESS: Self = Self(RW | ACCESS);
    /// Changes data and returns some of it.
    pub const RW_ACCESS_UPDATE: Self = Self(RW | ACCESS | UPDATE);
    /// Adds data and reads what is there.
    pub const RW_ACCESS_INSERT: Self = Self(RW | ACCESS | INSERT);
    /// Removes data and returns it.
    pub const RW_ACCESS_DELETE: Self = Self(RW | ACCESS | DELETE);
    /// Changes data.
    pub const RW_UPDATE: Self = Self(RW | UPDATE);
    /// Changes and removes data.
    pub const RW_UPDATE_DELETE: Self = Self(RW | UPDATE | DELETE);
    /// Only adds data.
    pub const RW_INSERT: Self = Self(RW | INSERT);
    /// Removes data.
    pub const RW_DELETE: Self = Self(RW | DELETE);
    /// Replaces the value.
    pub const OW_UPDATE: Self = Self(OW | UPDATE);
    /// Creates the key if it is missing.
    pub const OW_INSERT: Self = Self(OW | INSERT);
    /// Deletes the key.
    pub const RM_DELETE: Self = Self(RM | DELETE);
    /// A shard channel, which cluster clients route like a key.
    pub const NOT_KEY: Self = Self(NOT_KEY);

    /// Marks the flags as an upper bound: the arguments of a call decide which of them apply.
    #[must_use]
    pub const fn variable(self) -> Self {
        Self(self.0 | VARIABLE)
    }

    /// The names of the flags that are set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let named = NAMES.into_iter().enumerate();
        named.filter(move |(bit, _)| self.0 & (1 << bit) != 0).map(|(_, name)| name)
    }

    /// Whether the argument is a key and not a channel.
    pub const fn is_key(self) -> bool {
        self.0 & NOT_KEY == 0
    }

    /// Whether the user needs permission to read the key.
    pub const fn reads(self) -> bool {
        self.0 & ACCESS != 0
    }

    /// Whether the user needs permission to write the key.
    pub const fn writes(self) -> bool {
        self.0 & (UPDATE | INSERT | DELETE) != 0
    }

    /// Narrows variable flags to those of one call.
    fn of_call(self, name: &str, argv: &[&[u8]]) -> Self {
        if self.0 & VARIABLE == 0 {
            return self;
        }
        let has = |option: &str, from: usize| {
            argv.iter().skip(from).any(|argument| argument.eq_ignore_ascii_case(option.as_bytes()))
        };
        match name {
            "SET" if !has("GET", 3) => Self::OW_UPDATE,
            "BITFIELD" if !has("SET", 2) && !has("INCRBY", 2) => Self::RO_ACCESS,
            "DELEX" if argv.len() == 2 => Self::RM_DELETE,
            _ => Self(self.0 & !VARIABLE),
        }
    }
}

impl Keys {
    /// The declared flags of the `nth` key of a call, counted from 0.
    pub const fn flags(self, nth: usize) -> KeyFlags {
        match (self, nth) {
            (Self::Range { flags, .. } | Self::Counted { flags, .. }, _) => flags,
            (Self::FirstAndRest { flags, .. }, 0) => flags[0],
            (Self::FirstAndRest { flags, .. }, _) => flags[1],
            (Self::None, _) => KeyFlags::NOT_KEY,
            (Self::Fenced, 1..) => KeyFlags::RW_ACCESS_UPDATE.variable(),
            (Self::CountedPairs { .. }, _)
            | (Self::FirstAndCounted { .. }, 0)
            | (Self::Sort | Self::Radius { .. }, 1..) => KeyFlags::OW_UPDATE,
            _ => KeyFlags::RO_ACCESS,
        }
    }
}

/// The position in `argv` of each key of a call, and what the call does with it.
///
/// # Errors
/// Redis's text, if the count of keys does not fit.
pub fn keys_with_flags<H>(spec: &CommandSpec<H>, argv: &[&[u8]]) -> Result<Vec<(usize, KeyFlags)>> {
    let positions = keys_of(spec, argv)?.into_iter().enumerate();
    if spec.keys == Keys::Fenced {
        let inner = argv.get(3..).unwrap_or_default();
        let keys = keys_with_flags(resolve(inner)?, inner)?.into_iter();
        let lock = (1, spec.keys.flags(0));
        return Ok(core::iter::once(lock).chain(keys.map(|(at, flags)| (at + 3, flags))).collect());
    }
    Ok(positions.map(|(nth, at)| (at, spec.keys.flags(nth).of_call(spec.name, argv))).collect())
}
