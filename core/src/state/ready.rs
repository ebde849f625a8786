//! Blocks requests, and queues the keys whose blocked requests may now be served. `machine` serves them after the running request.

use alloc::boxed::Box;
use alloc::collections::{BTreeSet, VecDeque};

use super::State;
use super::undo::Undo;
use super::waiters::Waiter;

/// Keys with their databases, each once, in the order in which they became ready.
#[derive(Debug, Default)]
pub(super) struct ReadyKeys {
    queue: VecDeque<(usize, Box<[u8]>)>,
    queued: BTreeSet<(usize, Box<[u8]>)>,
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
    /// Blocks a request. A rollback removes it again.
    pub(crate) fn add_waiter(&mut self, waiter: Waiter) {
        let source = waiter.source;
        assert!(
            self.gateways.has_applied(source.node, source.incarnation, source.sequence),
            "a request blocks only after its proposal is numbered as applied"
        );
        self.pending.undo.push(Undo::Blocked(self.replicated.waiters.next_number()));
        self.replicated.waiters.add(waiter);
    }

    /// Queues a key whose blocked requests are to be retried.
    pub(crate) fn signal(&mut self, db: usize, key: &[u8]) {
        let ready = &mut self.pending.ready;
        if ready.queued.insert((db, key.into())) {
            ready.queue.push_back((db, key.into()));
        }
    }

    /// Queues a deleted key if a request is blocked only as long as that key exists.
    pub(super) fn signal_gone(&mut self, db: usize, key: &[u8]) {
        if self.waiters.ending_with(db, key, 0).is_some() {
            self.signal(db, key);
        }
    }

    /// Takes the next queued key.
    pub(crate) fn next_ready(&mut self) -> Option<(usize, Box<[u8]>)> {
        let next = self.pending.ready.queue.pop_front()?;
        self.pending.ready.queued.remove(&next);
        Some(next)
    }
}
