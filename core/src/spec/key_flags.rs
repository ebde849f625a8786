//! How a command uses a key, in terms of Redis's [key
//! specifications](https://redis.io/docs/latest/develop/reference/key-specs/). `COMMAND` reports
//! these flags, and ACL key permissions are derived from them.

bitflags::bitflags! {
    /// The flags of one key specification. Exactly one of `RO`, `RW`, `OW` and `RM` describes the
    /// effect on the value. The other flags describe the effect on user data.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct KeyFlags: u16 {
        /// The command does not change the value. If no other flag is set, it reads only metadata,
        /// such as the length.
        const RO = 1;
        /// Changes the value.
        const RW = 1 << 1;
        /// Overwrites the value.
        const OW = 1 << 2;
        /// Removes the key.
        const RM = 1 << 3;
        /// Returns or copies the user's data.
        const ACCESS = 1 << 4;
        /// Updates data.
        const UPDATE = 1 << 5;
        /// Only adds data.
        const INSERT = 1 << 6;
        /// Removes data.
        const DELETE = 1 << 7;
        /// A shard channel, which cluster clients route like a key.
        const NOT_KEY = 1 << 8;
        /// The other flags are an upper bound. The arguments of each call determine which of them
        /// apply.
        const VARIABLE = 1 << 9;
    }

    /// The permissions that a call needs for a key, or that an ACL key pattern grants. Any matching
    /// pattern allows access to metadata.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct KeyAccess: u8 {
        /// The value is read.
        const READ = 1;
        /// The value is changed, created or deleted.
        const WRITE = 1 << 1;
    }
}

/// The name of each bit, in the order of Redis's replies.
const NAMES: [&str; 10] =
    ["RO", "RW", "OW", "RM", "access", "update", "insert", "delete", "not_key", "variable_flags"];

impl KeyFlags {
    /// Returns or copies data.
    pub const RO_ACCESS: Self = Self::RO.union(Self::ACCESS);
    /// Returns data, and may change its representation.
    pub const RW_ACCESS: Self = Self::RW.union(Self::ACCESS);
    /// Changes data and returns some of it.
    pub const RW_ACCESS_UPDATE: Self = Self::RW.union(Self::ACCESS).union(Self::UPDATE);
    /// Adds data and reads existing data.
    pub const RW_ACCESS_INSERT: Self = Self::RW.union(Self::ACCESS).union(Self::INSERT);
    /// Removes data and returns it.
    pub const RW_ACCESS_DELETE: Self = Self::RW.union(Self::ACCESS).union(Self::DELETE);
    /// Changes data.
    pub const RW_UPDATE: Self = Self::RW.union(Self::UPDATE);
    /// Changes and removes data.
    pub const RW_UPDATE_DELETE: Self = Self::RW.union(Self::UPDATE).union(Self::DELETE);
    /// Only adds data.
    pub const RW_INSERT: Self = Self::RW.union(Self::INSERT);
    /// Removes data.
    pub const RW_DELETE: Self = Self::RW.union(Self::DELETE);
    /// Replaces the value.
    pub const OW_UPDATE: Self = Self::OW.union(Self::UPDATE);
    /// Creates the key if it is missing.
    pub const OW_INSERT: Self = Self::OW.union(Self::INSERT);
    /// Deletes the key.
    pub const RM_DELETE: Self = Self::RM.union(Self::DELETE);

    /// The names of the flags that are set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        self.iter().map(|flag| NAMES[flag.bits().trailing_zeros() as usize])
    }

    /// Whether the argument is a key and not a channel.
    pub const fn is_key(self) -> bool {
        !self.contains(Self::NOT_KEY)
    }

    /// The permissions that the user needs for the key.
    pub fn access(self) -> KeyAccess {
        let mut access = KeyAccess::empty();
        access.set(KeyAccess::READ, self.contains(Self::ACCESS));
        access.set(KeyAccess::WRITE, self.intersects(Self::UPDATE | Self::INSERT | Self::DELETE));
        access
    }
}
