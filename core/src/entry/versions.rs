//! The versions that nodes of different releases compare.

/// The version of the entry format.
pub const ENTRY_VERSION: u8 = 2;

/// The version of the way in which the state's digest is computed. Digests of different versions cannot be compared.
pub const DIGEST_VERSION: u32 = 6;

/// The first semantics level.
pub const FIRST_LEVEL: u32 = 1;

/// The highest semantics level of this release. A change to the meaning of entries takes the next number. It begins with an entry of its
/// own, which is not written before every member knows that level. Code that differs between levels reads `StateMachine::level`.
pub const SEMANTICS_LEVEL: u32 = 1;
