//! Gives PFCOUNT access to this replica's cache of recent cardinality estimates.

use super::View;
use crate::base::key_hash::slot_of;
use crate::base::xxh3::xxh3_128;
use crate::types::hyperloglog::CorruptHll;

impl View<'_> {
    /// Returns the estimated cardinality of the HyperLogLog `bytes` that is stored at `key`.
    pub(crate) fn estimate(&self, key: &[u8], bytes: &[u8]) -> Result<u64, CorruptHll> {
        // Use the slot's digest in the cache key, because it changes whenever a value in the slot
        // changes. A revision would not work, because all of a script's changes share one revision.
        let digest = self.state.keyspace.db(self.db).slots().at(slot_of(key)).digest;
        self.state.local.estimates.estimate(bytes, digest.wrapping_add(xxh3_128(key)))
    }
}
