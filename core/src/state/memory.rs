//! Computes how much memory the state uses, and how much a request may add.
//!
//! The limits depend only on replicated state: the data capacity that the smallest node has
//! announced, and the estimate of the stored data. Above the capacity there is headroom for one
//! request. Data may grow into half of the headroom, so that the other half is always available to
//! a request that deletes data. A command that only deletes keys may use more than that, so that
//! even a very long list of keys fits into a full node.

use super::{Replicated, State};
pub use crate::keyspace::GARBAGE_DIVISOR;
use crate::shard::SLOT_BYTES_MAX;

/// The headroom is `capacity / HEADROOM_DIVISOR`. This gives 24 MiB on a single node with 256 MiB
/// of memory.
const HEADROOM_DIVISOR: u64 = 7;
/// Twice the amount by which data may exceed the limit while keys are being evicted.
const HEADROOM_BYTES_MIN: u64 = 16 << 20;
/// A step of a move needs memory for about this many copies of its keys.
const SLOT_COPIES: u64 = 4;
/// Bytes of keyspace notifications that one request may produce, if memory allows.
const NOTIFICATION_BYTES_MAX: u64 = 64 << 20;

/// The limits of a request, in bytes. They are the same on every replica.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemoryLimits {
    /// The size of the state when the request began.
    pub(crate) stored: u64,
    /// The maximum size of the state after the request.
    pub(crate) stored_max: u64,
    /// The maximum combined size of the state, the undo list and the request's reservations.
    pub(crate) total_max: u64,
}

/// Returns the bytes that a request may use on top of `capacity` bytes of data.
pub const fn headroom(capacity: u64) -> u64 {
    let share = capacity / HEADROOM_DIVISOR;
    if share > HEADROOM_BYTES_MIN { share } else { HEADROOM_BYTES_MIN }
}

/// Returns the size in bytes of the largest slot that can leave or enter a shard. The shard stores
/// `stored` bytes, and its smallest node has this `capacity`.
pub fn slot_bytes_max(stored: u64, capacity: Option<u64>) -> u64 {
    let free = capacity.map_or(u64::MAX, |it| it.saturating_sub(stored) + headroom(it));
    (free / SLOT_COPIES).min(SLOT_BYTES_MAX)
}

/// Returns the bytes that a large `DEL` or `UNLINK` may use on top of the headroom.
pub const fn deletion_bytes_max(capacity: u64) -> u64 {
    capacity / 2
}

impl Replicated {
    /// Returns the estimated bytes of everything except keys and indexes: scripts, functions,
    /// settings, users, subscriptions, blocked requests and system tables.
    #[inline]
    pub(crate) fn metadata_bytes(&self) -> u64 {
        let code = self.scripts.size().1 + self.libraries.size().2 + self.settings.used_bytes();
        (code
            + self.users.used_bytes()
            + self.subscriptions.used_bytes()
            + self.waiters.used_bytes()
            + self.tables.used_bytes()) as u64
    }

    /// Estimated bytes of the keys, their values and the search indexes. `maxmemory` limits this.
    #[inline]
    pub const fn used_bytes(&self) -> u64 {
        self.keyspace.used_bytes() + self.indexes.used_bytes()
    }

    /// [`Self::used_bytes`] plus the slot tables. Deleting keys reduces this.
    #[inline]
    pub(crate) const fn charged_bytes(&self) -> u64 {
        self.keyspace.charged_bytes() + self.indexes.used_bytes()
    }

    /// Estimated bytes of the whole state.
    #[inline]
    pub fn stored_bytes(&self) -> u64 {
        self.charged_bytes() + self.metadata_bytes()
    }

    /// Returns the limits for a request that starts now. Memory is unlimited until a node has
    /// announced its capacity.
    #[inline]
    pub(crate) fn limits(&self) -> MemoryLimits {
        let stored = self.stored_bytes();
        let Some(capacity) = self.gateways.min_capacity() else {
            return MemoryLimits { stored, stored_max: u64::MAX, total_max: u64::MAX };
        };
        let headroom = headroom(capacity);
        let total = (capacity + headroom).saturating_sub(self.charged_part_bytes());
        MemoryLimits {
            stored,
            stored_max: total.min(capacity + headroom / 2).max(stored),
            // Allow requests to shrink a state that is already too large, for example after a
            // smaller node has joined.
            total_max: total.max(stored + headroom / 4),
        }
    }

    /// Returns the maximum total size of the feed entries that one request may produce.
    pub(super) fn feed_buffer_bytes_max(&self) -> usize {
        let share = self.gateways.min_capacity().map(|capacity| headroom(capacity) / 4);
        share.unwrap_or(u64::MAX).min(NOTIFICATION_BYTES_MAX) as usize
    }

    /// Returns the most that the state and one request may use together, if there is a limit.
    pub fn total_bytes_max(&self) -> Option<u64> {
        self.gateways.min_capacity().map(|capacity| capacity + headroom(capacity))
    }

    /// Returns [`slot_bytes_max`] for this state.
    pub fn slot_bytes_max(&self) -> u64 {
        slot_bytes_max(self.stored_bytes(), self.gateways.min_capacity())
    }

    /// Returns [`headroom`] for the cluster's capacity, or 0 if there is no limit.
    pub fn headroom(&self) -> u64 {
        self.gateways.min_capacity().map_or(0, headroom)
    }

    /// Returns the bytes that requests may use beside the state, or `u64::MAX` if there is no limit.
    pub fn free_bytes(&self) -> u64 {
        self.total_bytes_max().map_or(u64::MAX, |total| total.saturating_sub(self.stored_bytes()))
    }

    /// Returns the bytes that a script or a removal may use on top of its limits. It then has as much
    /// memory as a large `DEL` has on a full node.
    pub(crate) fn reserve_bytes(&self) -> u64 {
        let capacity = self.gateways.min_capacity().filter(|_| self.gateways.can_exceed_capacity());
        capacity
            .map_or(0, |it| (self.stored_bytes() + deletion_bytes_max(it)).saturating_sub(it))
            .min(self.deletion_bytes_max() + self.headroom() / 2)
    }

    /// Returns [`deletion_bytes_max`] for the cluster's capacity.
    pub(crate) fn deletion_bytes_max(&self) -> u64 {
        self.gateways.min_capacity().map_or(0, deletion_bytes_max)
    }

    /// Returns the number of bytes by which multi-part requests would exceed the limit if they grew
    /// by `extra` bytes, or 0 if they would fit.
    pub(crate) fn multipart_shortfall(&self, extra: u64) -> u64 {
        let Some(capacity) = self.gateways.min_capacity() else { return 0 };
        let headroom = headroom(capacity);
        // A quarter of the headroom is always reserved for running a request.
        let available = (capacity + headroom).saturating_sub(self.stored_bytes()).max(headroom / 2);
        (self.charged_part_bytes() + extra).saturating_sub(available - headroom / 4)
    }

    /// Returns the memory that multi-part requests take from other requests.
    const fn charged_part_bytes(&self) -> u64 {
        self.gateways.partial_bytes() - self.gateways.deletion_bytes()
    }
}

/// Returns the maximum total size of the keyspace notifications that the running request may
/// produce. Notifications are not charged to the request's budget, because they must never
/// prevent a deletion.
pub(crate) fn notification_bytes_max(state: &State) -> usize {
    let Some(capacity) = state.gateways.min_capacity() else {
        return NOTIFICATION_BYTES_MAX as usize;
    };
    let headroom = headroom(capacity);
    let available = (capacity + headroom).saturating_sub(state.held_bytes()).max(headroom);
    (available / 4).min(NOTIFICATION_BYTES_MAX) as usize
}
