//! How PFCOUNT comes to what this replica has counted lately.

use super::View;
use crate::base::key_hash::slot_of;
use crate::base::xxh3::xxh3_128;
use crate::types::hyperloglog::Damaged;

impl View<'_> {
    /// The estimate of the HyperLogLog at `key`, whose bytes these are.
    pub(crate) fn estimate(&self, key: &[u8], bytes: &[u8]) -> Result<u64, Damaged> {
        // The digest of a slot tells what its keys hold. A revision does not: all changes of a script have the same.
        let digest = self.state.keyspace.db(self.db).slots().at(slot_of(key)).digest;
        self.state.local.estimates.of(bytes, digest.wrapping_add(xxh3_128(key)))
    }
}
