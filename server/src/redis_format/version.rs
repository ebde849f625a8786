//! The version of an RDB file or a DUMP payload. Since Redis 7.4, Redis and Valkey have assigned
//! version numbers and value types independently.

use std::fmt;

use steadfast_core::rdb::VERSION_READ_MAX;

/// The first Valkey-specific RDB version.
const VALKEY_FIRST: u16 = 80;

/// An RDB version. The reader also accepts versions newer than this release. The encoding of a
/// value type never changes, so reading fails only when it reaches an unknown type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RdbVersion(pub(super) u16);

impl RdbVersion {
    /// Parses the first nine bytes of a file, such as `REDIS0012` or `VALKEY080`. Returns `None` if
    /// they are not an RDB header.
    pub(super) fn from_header(header: &[u8; 9]) -> Option<Self> {
        let digits = header.strip_prefix(b"REDIS").or_else(|| header.strip_prefix(b"VALKEY"))?;
        str::from_utf8(digits).ok()?.parse().ok().filter(|number| *number > 0).map(Self)
    }

    pub(super) const fn is_valkey(self) -> bool {
        self.0 >= VALKEY_FIRST
    }

    /// Whether RESTORE rejects payloads of this version, as Redis 7.4 does.
    pub(super) const fn is_newer_than_restore(self) -> bool {
        self.0 > VERSION_READ_MAX
    }

    /// Whether a file of this version ends with a checksum. The stored checksum is 0 if checksums
    /// were disabled.
    pub(super) const fn has_checksum(self) -> bool {
        self.0 >= 5
    }
}

impl fmt::Display for RdbVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let product = if self.is_valkey() { "Valkey" } else { "Redis" };
        write!(f, "{product}'s RDB version {}", self.0)
    }
}
