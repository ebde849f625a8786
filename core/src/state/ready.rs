//! Queues the keys whose blocked requests may now be served. `machine` serves them after the
//! running request.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::sync::Arc;

use super::State;

/// A deduplicated queue of `(database, key)` pairs, in the order in which they became ready.
#[derive(Debug, Default)]
pub(crate) struct ReadyKeys {
    queue: VecDeque<(usize, Arc<[u8]>)>,
    queued: BTreeSet<(usize, Arc<[u8]>)>,
}

impl ReadyKeys {
    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    /// Removes all but the first `len` keys.
    pub(super) fn truncate(&mut self, len: usize) {
        for key in self.queue.drain(len..) {
            self.queued.remove(&key);
        }
    }

    /// Takes the next queued key.
    pub(crate) fn pop(&mut self) -> Option<(usize, Arc<[u8]>)> {
        let next = self.queue.pop_front()?;
        self.queued.remove(&next);
        Some(next)
    }
}

/// Queues a key whose blocked requests are to be retried.
pub(crate) fn signal(state: &mut State, db: usize, key: &[u8]) {
    signal_all(state, db, &[key.into()]);
}

/// Like [`signal`] for each key, but shares the keys instead of copying them.
pub(crate) fn signal_all(state: &mut State, db: usize, keys: &[Arc<[u8]>]) {
    for key in keys {
        state.work().insert(1);
        state.work().write(key.len());
        let ready = &mut state.request.ready;
        if ready.queued.insert((db, Arc::clone(key))) {
            ready.queue.push_back((db, Arc::clone(key)));
        }
    }
}

/// Queues a deleted key if any blocked request needs to be woken by the deletion.
pub(super) fn signal_deleted(state: &mut State, db: usize, key: &[u8]) {
    if state.waiters.is_woken_by_delete(db, key) {
        signal(state, db, key);
    }
}
