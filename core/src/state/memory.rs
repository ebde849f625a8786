//! How much memory the state holds, and how much a request may add.
//!
//! The limits follow from replicated state alone: the memory that the smallest node has announced for data (its `room`), and the estimate
//! of what is stored. Above the room there is headroom for one request. Data may grow into half of the headroom, so that the other half
//! is always free for a request that deletes something.

use super::{Replicated, State};

/// The headroom is this fraction of the room: 24 MiB on a single node with 256 MiB.
const HEADROOM_DIVISOR: u64 = 7;
/// Twice the amount by which data may exceed their limit while keys are being evicted.
const HEADROOM_BYTES_MIN: u64 = 16 << 20;
/// Bytes of keyspace notifications that one request may produce, if memory allows.
const NOTIFICATION_BYTES_MAX: u64 = 64 << 20;

/// The limits of a request, in bytes. They are the same on every replica.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// What the state held when the request began.
    pub(crate) stored: u64,
    /// The most that the state may hold after the request.
    pub(crate) stored_max: u64,
    /// The most that the state, the undo list and the request's reservations may take together.
    pub(crate) total_max: u64,
}

const fn headroom(room: u64) -> u64 {
    let share = room / HEADROOM_DIVISOR;
    if share > HEADROOM_BYTES_MIN { share } else { HEADROOM_BYTES_MIN }
}

impl Replicated {
    /// Estimated bytes of the rest of the state: scripts, functions, settings, users, subscriptions and blocked requests.
    #[inline]
    pub(crate) fn metadata_bytes(&self) -> u64 {
        let code = self.scripts.size().1 + self.libraries.size().2 + self.settings.used_bytes();
        (code
            + self.users.used_bytes()
            + self.subscriptions.used_bytes()
            + self.waiters.used_bytes()) as u64
    }

    /// Estimated bytes of the whole state.
    #[inline]
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.keyspace.charged_bytes() + self.metadata_bytes()
    }

    /// The limits of a request that begins now. There are none until a node has announced its room.
    #[inline]
    pub(crate) fn limits(&self) -> Limits {
        let stored = self.stored_bytes();
        let Some(room) = self.gateways.room_min() else {
            return Limits { stored, stored_max: u64::MAX, total_max: u64::MAX };
        };
        let headroom = headroom(room);
        let total = (room + headroom).saturating_sub(self.gateways.partial_bytes());
        Limits {
            stored,
            stored_max: total.min(room + headroom / 2).max(stored),
            // A state that is too large already, as after a smaller node has joined, can still shrink.
            total_max: total.max(stored + headroom / 4),
        }
    }

    /// Bytes by which requests that arrive in parts would exceed the limit if they took `more` bytes; 0 if they fit.
    pub(crate) fn shortfall_of_parts(&self, more: u64) -> u64 {
        let Some(room) = self.gateways.room_min() else { return 0 };
        let headroom = headroom(room);
        // Every request keeps a quarter of the headroom to run in.
        let available = (room + headroom).saturating_sub(self.stored_bytes()).max(headroom / 2);
        (self.gateways.partial_bytes() + more).saturating_sub(available - headroom / 4)
    }
}

impl State {
    /// Estimated bytes of the state and of the undo list.
    #[inline]
    pub(crate) fn held_bytes(&self) -> u64 {
        self.stored_bytes() + self.pending.undo.bytes()
    }

    /// Bytes of keyspace notifications that the running request may produce. Notifications are not part of its budget, because they must
    /// not prevent a deletion.
    pub(crate) fn notification_bytes_max(&self) -> usize {
        let Some(room) = self.gateways.room_min() else { return NOTIFICATION_BYTES_MAX as usize };
        let headroom = headroom(room);
        let available = (room + headroom).saturating_sub(self.held_bytes()).max(headroom);
        (available / 4).min(NOTIFICATION_BYTES_MAX) as usize
    }
}
