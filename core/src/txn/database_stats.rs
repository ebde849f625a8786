//! Per-database statistics, reported by `INFO` to clients and scripts.

use crate::base::stamp::UnixMillis;
use crate::keyspace::Database;

/// Statistics of one database.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DatabaseStats {
    /// Keys, including expired keys that have not been deleted yet.
    pub keys: u64,
    /// Keys with a deadline.
    pub expires: u64,
    /// The mean TTL of the keys with a deadline, as of the last stamp.
    pub avg_ttl_ms: u64,
    /// Hashes in which at least one field has a deadline.
    pub subexpiry: u64,
}

impl DatabaseStats {
    pub(crate) fn of(database: &Database, now: UnixMillis) -> Self {
        Self {
            keys: database.key_count() as u64,
            expires: database.deadlines().count(),
            avg_ttl_ms: database.deadlines().mean_ttl(now.0),
            subexpiry: database.deadlines().field_count() as u64,
        }
    }
}
