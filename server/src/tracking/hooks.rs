//! Where the shell notes what clients read, and tells them what has changed.

use std::rc::Rc;

use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::state::local::tracking::Touched;
use steadfast_replication::ports::Clock;

use super::{Mail, keys_read};
use crate::client::Client;
use crate::event_loop::Shell;

/// Keys that are looked at, or told to make room, between two turns of the event loop.
const KEYS_AT_ONCE: usize = 1000;
/// Bytes that the table may take, however many keys it may have by the settings.
const TABLE_BYTES_MAX: usize = 256 << 20;

/// What it takes to tell clients something, beside what is told.
macro_rules! mail {
    ($shell:ident) => {
        Mail {
            clients: &$shell.clients,
            state: &$shell.machine,
            node: $shell.origin.node,
            limit: $shell.config.output_limits.pubsub,
            now: $shell.clock.monotonic(),
        }
    };
}

impl<C: Clock> Shell<C> {
    /// A client that tracks has been answered a read.
    #[cold]
    pub(crate) fn remember_read(&mut self, client: &Rc<Client>, argv: &[&[u8]]) {
        self.remember_keys(client, keys_read(argv));
    }

    /// Remembers the keys that a read-only script of a tracking client has read. Call it after the script's reply.
    pub(crate) fn remember_script_reads(&mut self, client: &Client, touched: &Touched) {
        self.remember_keys(client, touched.keys.iter().map(|touch| &*touch.key));
        if touched.is_everything {
            // The script has read more keys than were recorded, so the client must not cache its reply.
            let mail = mail!(self);
            mail.send(mail.write(client.id, None));
        }
    }

    fn remember_keys<'k>(&mut self, client: &Client, keys: impl IntoIterator<Item = &'k [u8]>) {
        if !self.tracking.has(client.id) {
            return; // no more
        }
        let limits @ (_, bytes_max) = self.table_limits();
        for key in keys {
            self.tracking.table.add(key, client.id);
            if self.tracking.table.memory_bytes() > bytes_max {
                self.tracking.make_room((0, bytes_max), usize::MAX, &mail!(self));
            }
        }
        self.budget.set_tracking_bytes(self.tracking.table.memory_bytes());
        if self.tracking.table.is_over(limits) {
            self.wakes.flush.notify_one();
        }
    }

    /// The most keys and bytes of the table. It may use a quarter of the memory budget for clients.
    fn table_limits(&self) -> (usize, usize) {
        (self.config.tracking_table_max_keys, TABLE_BYTES_MAX.min(self.budget.limit() / 4))
    }

    /// What was applied has changed keys that clients follow by their prefixes.
    pub(crate) fn broadcast_changes(&mut self) {
        if self.tracking.is_on() {
            self.tracking.broadcast(&mail!(self));
        }
    }

    /// A snapshot took the place of the state: nobody knows what has changed.
    pub(crate) fn outdate_copies(&mut self) {
        if !is_planted(Canary::CopiesOutliveState) {
            self.tracking.tell_everything(&mail!(self));
        }
    }

    /// Whether there is more to tend than one turn does.
    pub(crate) fn must_tend_copies(&self) -> bool {
        let table = &self.tracking.table;
        !table.is_tidy() || table.is_over(self.table_limits())
    }

    /// Keeps the table within its bounds, a piece at a time.
    pub(crate) fn tend_copies(&mut self) {
        if !self.must_tend_copies() {
            return;
        }
        let limits = self.table_limits();
        self.tracking.make_room(limits, KEYS_AT_ONCE, &mail!(self));
        self.tracking.table.tidy(KEYS_AT_ONCE);
    }
}
