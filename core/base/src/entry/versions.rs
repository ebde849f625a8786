//! Version numbers that nodes compare to check compatibility between releases.

/// The version of the entry format.
pub const ENTRY_VERSION: u8 = 2;

/// The version of the state digest algorithm. Digests of different versions cannot be compared.
pub const DIGEST_VERSION: u32 = 7;

/// The first semantics level.
pub const FIRST_LEVEL: u32 = 1;

/// The highest semantics level that this release supports. Increment it
/// whenever the meaning of entries changes. A level is activated by a dedicated entry, which is
/// written when an operator finalizes an upgrade. Level-dependent code reads `StateMachine::level`.
pub const SEMANTICS_LEVEL: u32 = 1;
