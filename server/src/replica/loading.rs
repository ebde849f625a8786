//! Logs the progress of a node that is loading a snapshot or replaying its log.

use std::time::Duration;

use steadfast_core::state::memory::headroom;

use super::Replica;
use crate::frontend::Frontend;

/// The time before the first message, and between messages.
const INTERVAL: Duration = Duration::from_secs(2);

/// Decides when to log the progress of loading.
#[derive(Debug, Default)]
pub(crate) struct LoadingLog {
    /// `None` while the node is not loading.
    next_message: Option<Duration>,
    /// The applied index at the last message.
    logged_index: u64,
    has_warned: bool,
}

impl LoadingLog {
    /// Logs the progress if the node is loading and a message is due.
    pub(crate) fn tick(&mut self, replica: &Replica, front: &Frontend, now: Duration) {
        let restore = replica.restore_progress();
        if restore.is_none() && (front.lifecycle.has_started() || replica.is_too_small()) {
            self.next_message = None;
            return;
        }
        let (status, machine) = (replica.status(), replica.machine());
        self.warn_if_too_large(
            front,
            restore.map_or_else(|| machine.stored_bytes(), |(_, stored)| stored),
        );
        if now < *self.next_message.get_or_insert(now + INTERVAL) {
            return;
        }
        self.next_message = Some(now + INTERVAL);
        let (applied, first) = (machine.applied_index(), status.snapshot_index());
        if let Some((decoded, _)) = restore {
            let total = status.snapshot_bytes().max(decoded).max(1);
            tracing::info!("loading the snapshot: {} % of {total} bytes", 100 * decoded / total);
        } else if applied < status.last_index()
            && applied > std::mem::replace(&mut self.logged_index, applied)
        {
            let (done, total) =
                (applied.saturating_sub(first), status.last_index() - first.min(applied));
            tracing::info!("replaying the log: {} % of {total} entries", 100 * done / total);
        }
    }

    /// The kernel may kill the node before it has loaded everything and can report that it is too
    /// small.
    fn warn_if_too_large(&mut self, front: &Frontend, stored: u64) {
        let (memory, capacity) =
            (front.env.config().memory_bytes(), front.env.config().data_limit_bytes());
        if capacity > 0
            && stored > capacity + headroom(capacity)
            && !std::mem::replace(&mut self.has_warned, true)
        {
            tracing::warn!(
                "this node has too little memory for the data that it is loading: {memory} bytes, of \
                 which {capacity} are available for data. Loading is slow, and may fail. Give the \
                 node more memory"
            );
        }
    }
}
