//! Gives PFCOUNT access to this replica's cache of recent cardinality estimates.

use super::View;
use crate::types::hyperloglog::CorruptHll;

impl View<'_> {
    /// Returns the estimated cardinality of the HyperLogLog `bytes` that is stored at `key`.
    pub(crate) fn estimate(&self, key: &[u8], bytes: &[u8]) -> Result<u64, CorruptHll> {
        self.state.local.estimates.estimate(bytes, self.content_id(key))
    }
}
