//! Records the keys that clients read, and keeps the table of those keys within its limits.

use std::sync::Arc;

use steadfast_core::state::local::tracking::TrackedKeys;

use super::{InvalidationContext, Tracking};
use crate::client::CoreSpec;

/// Maximum number of keys evicted or freed per step.
const KEYS_PER_STEP: usize = 1000;

/// Maximum memory of the table, regardless of the configured key limit.
const TABLE_BYTES_MAX: usize = 256 << 20;

/// Returns the table's limits in keys and in bytes. The table may use a quarter of the client
/// memory budget.
fn table_limits(cx: &InvalidationContext<'_>) -> (usize, usize) {
    (cx.env.config().tracking_table_max_keys, TABLE_BYTES_MAX.min(cx.clients.budget().limit() / 4))
}

impl Tracking {
    /// Records the keys of a completed read by a tracking client.
    #[cold]
    pub(crate) fn record_read(
        &mut self,
        cx: &InvalidationContext<'_>,
        client: u64,
        spec: CoreSpec,
        argv: &[&[u8]],
    ) {
        if !spec.handler.is_write() {
            self.record_keys(cx, client, spec.keys.extract(argv));
        }
    }

    /// Records the keys that a tracking client has read through a read-only script. Must be called
    /// after the script's reply.
    pub(crate) fn record_script(
        &mut self,
        cx: &InvalidationContext<'_>,
        client: u64,
        accessed: &TrackedKeys,
    ) {
        self.record_keys(cx, client, accessed.keys.iter().map(|access| &*access.key));
        if accessed.all_changed {
            // The script read more keys than could be recorded, so the client must not cache its
            // reply.
            cx.send(cx.build_invalidation(client, None));
        }
    }

    /// Records the keys that a logged request has read. A background job enforces the limits of the
    /// table.
    pub(crate) fn record_applied(&mut self, client: u64, keys: &[Arc<[u8]>]) {
        if self.is_tracking(client) {
            keys.iter().for_each(|key| self.table.add(key, client));
        }
    }

    fn record_keys<'k>(
        &mut self,
        cx: &InvalidationContext<'_>,
        client: u64,
        keys: impl IntoIterator<Item = &'k [u8]>,
    ) {
        if !self.is_tracking(client) {
            return; // the client has since disabled tracking
        }
        let limits @ (_, bytes_max) = table_limits(cx);
        for key in keys {
            self.table.add(key, client);
            if self.table.memory_bytes() > bytes_max {
                self.evict_keys((0, bytes_max), usize::MAX, cx);
            }
        }
        cx.clients.budget().set_tracking_bytes(self.table.memory_bytes());
        if self.table.exceeds(limits) {
            cx.env.wake();
        }
    }

    /// Returns true if [`Self::trim`] has work to do.
    pub(crate) fn needs_trim(&self, cx: &InvalidationContext<'_>) -> bool {
        !self.table.is_fully_freed() || self.table.exceeds(table_limits(cx))
    }

    /// Invalidates some keys if the table exceeds its limits, and frees some cleared keys.
    pub(crate) fn trim(&mut self, cx: &InvalidationContext<'_>) {
        if self.needs_trim(cx) {
            self.evict_keys(table_limits(cx), KEYS_PER_STEP, cx);
            self.table.free_step(KEYS_PER_STEP);
        }
    }
}
