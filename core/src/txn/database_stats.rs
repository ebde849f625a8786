//! The statistics of one database, as `INFO` shows them to clients and to scripts.

use crate::base::stamp::UnixMillis;
use crate::keyspace::Database;

/// Statistics of one database.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DatabaseStats {
    /// Keys, those included that are past their deadline and not yet deleted.
    pub keys: u64,
    /// Keys with a deadline.
    pub expires: u64,
    /// Mean remaining time of those, by the last stamp.
    pub avg_ttl_ms: u64,
    /// Hashes some of whose fields have a deadline.
    pub subexpiry: u64,
}

impl DatabaseStats {
    pub(crate) fn of(database: &Database, now: UnixMillis) -> Self {
        Self {
            keys: database.key_count() as u64,
            expires: database.deadlines().count(),
            avg_ttl_ms: database.deadlines().mean_after(now.0),
            subexpiry: database.deadlines().field_count() as u64,
        }
    }
}
