//! Records the keys that clients read, and keeps the table of those keys within its limits.

use std::sync::Arc;

use steadfast_core::state::local::tracking::Touched;

use super::{InvalidationContext, Tracking, keys_read};

/// Keys that are looked at, or told to make room, between two turns of the event loop.
const KEYS_AT_ONCE: usize = 1000;

/// Bytes that the table may take, however many keys it may have by the settings.
const TABLE_BYTES_MAX: usize = 256 << 20;

/// The most keys and bytes of the table. It may use a quarter of the memory budget for clients.
fn table_limits(cx: &InvalidationContext<'_>) -> (usize, usize) {
    (cx.env.config().tracking_table_max_keys, TABLE_BYTES_MAX.min(cx.clients.budget().limit() / 4))
}

impl Tracking {
    /// Records the keys of a read that a tracking client has been answered.
    #[cold]
    pub(crate) fn record_read(
        &mut self,
        cx: &InvalidationContext<'_>,
        client: u64,
        argv: &[&[u8]],
    ) {
        self.record_keys(cx, client, keys_read(argv));
    }

    /// Records the keys that a read-only script of a tracking client has read. Call it after the script's reply.
    pub(crate) fn record_script(
        &mut self,
        cx: &InvalidationContext<'_>,
        client: u64,
        touched: &Touched,
    ) {
        self.record_keys(cx, client, touched.keys.iter().map(|touch| &*touch.key));
        if touched.is_everything {
            // The script has read more keys than were recorded, so the client must not cache its reply.
            cx.send(cx.write(client, None));
        }
    }

    /// Records the keys that a logged request has read. The next flush enforces the limits of the table.
    pub(crate) fn record_applied(&mut self, client: u64, keys: &[Arc<[u8]>]) {
        if self.has(client) {
            keys.iter().for_each(|key| self.table.add(key, client));
        }
    }

    fn record_keys<'k>(
        &mut self,
        cx: &InvalidationContext<'_>,
        client: u64,
        keys: impl IntoIterator<Item = &'k [u8]>,
    ) {
        if !self.has(client) {
            return; // it has switched tracking off since
        }
        let limits @ (_, bytes_max) = table_limits(cx);
        for key in keys {
            self.table.add(key, client);
            if self.table.memory_bytes() > bytes_max {
                self.make_room((0, bytes_max), usize::MAX, cx);
            }
        }
        cx.clients.budget().set_tracking_bytes(self.table.memory_bytes());
        if self.table.is_over(limits) {
            cx.env.request_flush();
        }
    }

    /// Whether [`Self::trim`] has work to do.
    pub(crate) fn needs_trim(&self, cx: &InvalidationContext<'_>) -> bool {
        !self.table.is_tidy() || self.table.is_over(table_limits(cx))
    }

    /// Invalidates some keys if the table exceeds its limits, and frees some forgotten ones.
    pub(crate) fn trim(&mut self, cx: &InvalidationContext<'_>) {
        if self.needs_trim(cx) {
            self.make_room(table_limits(cx), KEYS_AT_ONCE, cx);
            self.table.tidy(KEYS_AT_ONCE);
        }
    }
}
