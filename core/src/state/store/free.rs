//! Frees and moves memory, and preserves old values for a snapshot. No data changes.

use crate::keyspace::cow::WriteProgress;
use crate::state::State;

impl State {
    /// Returns whether [`Self::defragment`] has more to copy.
    pub(crate) fn is_fragmented(&self) -> bool {
        self.replicated.keyspace.is_fragmented() && self.memory_limit().is_some()
    }

    /// Runs one step of defragmentation if there is a memory limit. Returns the number of bytes copied.
    pub(crate) fn defragment(&mut self) -> u64 {
        let Some(limit) = self.memory_limit() else { return 0 };
        let (keyspace, indexes) = (&mut self.replicated.keyspace, &mut self.replicated.indexes);
        keyspace.defragment(limit, indexes.used_bytes(), &mut |part| indexes.reallocate(part))
    }

    /// Queues all keys for freeing. The state must not be used afterwards, and must be replaced.
    pub(crate) fn discard_keys(&mut self) {
        self.local.lazy_free.add_databases(self.replicated.keyspace.take_databases());
        self.local.lazy_free.add_indexes(self.replicated.indexes.take_all());
    }

    /// Starts preserving old values for a snapshot. Values left over from an earlier snapshot are
    /// queued for freeing.
    pub(crate) fn freeze(&mut self) {
        self.thaw();
        self.replicated.keyspace.freeze();
    }

    /// Sets the copy budget of the snapshot in progress to `bytes`.
    pub(crate) fn set_snapshot_copy_budget(&mut self, bytes: u64) {
        self.replicated.keyspace.set_snapshot_copy_budget(bytes);
    }

    /// Queues old values for freeing once the snapshot no longer needs them. These are the values
    /// before position `written` in database `db`.
    pub(crate) fn release_written(&mut self, db: usize, written: WriteProgress) {
        let lazy_free = &mut self.local.lazy_free;
        let flushed = self.replicated.keyspace.release_written(db, written, lazy_free.queue());
        lazy_free.add_databases(flushed);
    }

    /// Ends the snapshot in progress, and queues all its preserved values for freeing.
    pub(crate) fn thaw(&mut self) {
        let (keyspace, lazy_free) = (&mut self.replicated.keyspace, &mut self.local.lazy_free);
        lazy_free.add_unfreed_bytes(keyspace.frozen_bytes());
        let flushed = keyspace.thaw(lazy_free.queue());
        lazy_free.add_databases(flushed);
    }

    /// Queues all data of `old`, the state that this state replaces, for freeing.
    pub(crate) fn free_later(&mut self, mut old: Self) {
        old.thaw();
        old.discard_keys();
        self.local.lazy_free.append(old.local.lazy_free);
    }
}
