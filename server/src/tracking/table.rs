//! The tracking table, which maps each key to the clients that have read it since its last
//! invalidation. As in Redis, keys are identified by name only, regardless of database.
//!
//! Disconnected clients stay in the table until the key changes or is evicted, and are skipped
//! then. A cleared table is freed incrementally.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

/// The memory used by a key, excluding its name, and by each client ID stored for the key.
const KEY_OVERHEAD_BYTES: usize = 96;
const CLIENT_BYTES: usize = 8;

/// The sorted client IDs for each key.
type ReadersByKey = BTreeMap<Arc<[u8]>, Vec<u64>>;

/// The clients that may have cached each key.
#[derive(Debug, Default)]
pub(crate) struct TrackingTable {
    readers: ReadersByKey,
    /// The number of (key, client) pairs.
    items: usize,
    bytes: usize,
    /// The last evicted key.
    eviction_cursor: Option<Arc<[u8]>>,
    /// Cleared maps that have not been freed yet.
    pending_free: VecDeque<ReadersByKey>,
}

impl TrackingTable {
    /// Records that `client` has read `key`.
    pub(crate) fn add(&mut self, key: &[u8], client: u64) {
        let clients = if let Some(clients) = self.readers.get_mut(key) {
            clients
        } else {
            self.bytes += key.len() + KEY_OVERHEAD_BYTES;
            self.readers.entry(key.into()).or_default()
        };
        if let Err(position) = clients.binary_search(&client) {
            clients.insert(position, client);
            self.items += 1;
        }
    }

    /// Removes a key, and returns the clients that may have cached it.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Vec<u64> {
        let clients = self.readers.remove(key);
        self.bytes -= clients.as_ref().map_or(0, |_| key.len() + KEY_OVERHEAD_BYTES);
        let clients = clients.unwrap_or_default();
        self.items -= clients.len();
        clients
    }

    /// Clears the table. The memory is freed later, in steps.
    pub(crate) fn clear(&mut self) {
        let pending_free = std::mem::take(&mut self.pending_free);
        let readers = std::mem::take(self).readers;
        self.pending_free = pending_free;
        self.pending_free.extend(Some(readers).filter(|readers| !readers.is_empty()));
    }

    /// Returns the memory used by the table, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes + self.items * CLIENT_BYTES
    }

    /// Returns true if the table has more than `keys_max` keys (0 means unlimited) or uses more
    /// than `bytes_max`.
    pub(crate) fn exceeds(&self, (keys_max, bytes_max): (usize, usize)) -> bool {
        keys_max > 0 && self.readers.len() > keys_max || self.memory_bytes() > bytes_max
    }

    /// Returns true if nothing is left to be freed.
    pub(crate) fn is_fully_freed(&self) -> bool {
        self.pending_free.is_empty()
    }

    /// Removes the next key in round-robin order, and returns it with its clients.
    pub(crate) fn evict(&mut self) -> Option<(Arc<[u8]>, Vec<u64>)> {
        let from = self.eviction_cursor.take().map_or(Bound::Unbounded, Bound::Excluded);
        let next_entry = self.readers.range((from, Bound::Unbounded)).next();
        let key = Arc::clone(next_entry.or_else(|| self.readers.first_key_value())?.0);
        let clients = self.remove(&key);
        self.eviction_cursor = Some(Arc::clone(&key));
        Some((key, clients))
    }

    /// Frees up to `keys` cleared keys.
    pub(crate) fn free_step(&mut self, keys: usize) {
        for _ in 0..keys {
            let Some(first) = self.pending_free.front_mut() else { break };
            if first.pop_first().is_none() {
                self.pending_free.pop_front();
            }
        }
    }

    /// Returns `(keys, items)`: the number of keys and the number of (key, client) pairs.
    pub(crate) fn size(&self) -> (usize, usize) {
        (self.readers.len(), self.items)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_key_returns_each_reader_once() {
        let mut table = TrackingTable::default();
        for (key, client) in [("a", 2), ("a", 1), ("a", 2), ("b", 2)] {
            table.add(key.as_bytes(), client);
        }
        assert_eq!(table.size(), (2, 3));
        assert_eq!(table.remove(b"a"), [1, 2]);
        assert_eq!(table.remove(b"a"), [0; 0], "the key has not been read again");
        assert_eq!(table.size(), (1, 1));
        table.clear();
        assert_eq!((table.size(), table.remove(b"b")), ((0, 0), vec![]));
        assert!(!table.is_fully_freed());
        table.free_step(10);
        assert!(table.is_fully_freed() && table.bytes == 0);
    }

    /// Round-robin order keeps the same key from being evicted repeatedly.
    #[test]
    fn keys_are_evicted_round_robin() {
        let mut table = TrackingTable::default();
        ["a", "b", "c"].iter().for_each(|key| table.add(key.as_bytes(), 1));
        assert!(table.exceeds((2, 1000)) && !table.exceeds((3, 1000)) && !table.exceeds((0, 1000)));
        let mut evict = || table.evict().map(|(key, clients)| (key.to_vec(), clients));
        assert_eq!(evict(), Some((b"a".to_vec(), vec![1])));
        table.add(b"a", 1);
        let mut evict = || table.evict().map(|(key, _)| key.to_vec());
        assert_eq!(
            [evict(), evict(), evict(), evict()],
            [Some(b"b".to_vec()), Some(b"c".to_vec()), Some(b"a".to_vec()), None]
        );
        let long = vec![b'k'; 1000];
        table.add(&long, 1);
        assert!(table.exceeds((0, 1000)), "key names count toward the memory limit");
    }
}
