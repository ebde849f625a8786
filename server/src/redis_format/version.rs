//! The version of an RDB file or a DUMP payload. Redis and Valkey have numbered their versions and value types separately since Redis 7.4.

use std::fmt;

use steadfast_core::rdb::VERSION_READ_MAX;

/// Valkey's own versions begin here.
const VALKEY_FIRST: u16 = 80;

/// An RDB version. A later one than this release knows is read, too: a value type never changes its encoding, so the reader fails only at a
/// type that it does not know.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Version(pub(super) u16);

impl Version {
    /// The version in the first nine bytes of a file, `REDIS0012` or `VALKEY080`. `None` if they are not those of an RDB file.
    pub(super) fn of_file(head: &[u8; 9]) -> Option<Self> {
        let digits = head.strip_prefix(b"REDIS").or_else(|| head.strip_prefix(b"VALKEY"))?;
        str::from_utf8(digits).ok()?.parse().ok().filter(|number| *number > 0).map(Self)
    }

    pub(super) const fn is_valkey(self) -> bool {
        self.0 >= VALKEY_FIRST
    }

    /// Whether RESTORE rejects payloads of this version, as Redis 7.4 does.
    pub(super) const fn is_newer_than_restore(self) -> bool {
        self.0 > VERSION_READ_MAX
    }

    /// Whether a file ends with a checksum, which is 0 if checksums were switched off.
    pub(super) const fn has_checksum(self) -> bool {
        self.0 >= 5
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let product = if self.is_valkey() { "Valkey" } else { "Redis" };
        write!(f, "{product}'s RDB version {}", self.0)
    }
}
