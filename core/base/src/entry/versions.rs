//! Version numbers that nodes compare to check compatibility between releases. Only the semantics
//! level ever changes. It selects the layout of new entries and the formula of the digest too.

/// The version of the entry format.
pub const ENTRY_VERSION: u8 = 2;

/// The version of the state digest algorithm. Digests of different versions cannot be compared.
pub const DIGEST_VERSION: u32 = 7;

/// The first semantics level, which is that of version 0.2.0.
pub const FIRST_LEVEL: u32 = 1;

/// The highest semantics level that this release supports. A level is activated by a dedicated
/// entry, which is written when an operator finalizes an upgrade. Its meaning may change until a
/// release has it. Every later release supports it unchanged.
pub const SEMANTICS_LEVEL: u32 = 2;
