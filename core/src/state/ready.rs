//! Blocks requests, and queues the keys whose blocked requests may now be served. `machine` serves
//! them after the running request.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::sync::Arc;

use super::State;
use super::undo::Undo;
use super::waiters::Waiter;

/// A deduplicated queue of `(database, key)` pairs, in the order in which they became ready.
#[derive(Debug, Default)]
pub(super) struct ReadyKeys {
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
}

impl State {
    /// Adds a waiter for a blocked request. A rollback removes the waiter.
    pub(crate) fn add_waiter(&mut self, waiter: Waiter) {
        let source = waiter.source;
        assert!(
            self.gateways.has_applied(source.node, source.incarnation, source.sequence),
            "a request blocks only after its proposal is counted as applied"
        );
        self.pending.undo.push(Undo::Blocked(self.replicated.waiters.next_number()));
        self.replicated.waiters.add(waiter);
    }

    /// Queues a key whose blocked requests are to be retried.
    pub(crate) fn signal(&mut self, db: usize, key: &[u8]) {
        self.signal_all(db, &[key.into()]);
    }

    /// Like [`Self::signal`] for each key, but shares the keys instead of copying them.
    pub(crate) fn signal_all(&mut self, db: usize, keys: &[Arc<[u8]>]) {
        for key in keys {
            self.work().insert(1);
            self.work().write(key.len());
            let ready = &mut self.pending.ready;
            if ready.queued.insert((db, Arc::clone(key))) {
                ready.queue.push_back((db, Arc::clone(key)));
            }
        }
    }

    /// Queues a deleted key if any blocked request needs to be woken by the deletion.
    pub(super) fn signal_deleted(&mut self, db: usize, key: &[u8]) {
        if self.waiters.is_woken_by_delete(db, key) {
            self.signal(db, key);
        }
    }

    /// Takes the next queued key.
    pub(crate) fn next_ready(&mut self) -> Option<(usize, Arc<[u8]>)> {
        let next = self.pending.ready.queue.pop_front()?;
        self.pending.ready.queued.remove(&next);
        Some(next)
    }
}
