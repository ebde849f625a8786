//! Which clients may have a copy of which key, because they have read it and were told nothing since. Keys are told apart by their names
//! alone, as in Redis: one of another database counts as the same.
//!
//! Clients that are gone stay where they are until the key changes or has to make room: nobody is told then. What was forgotten at once is
//! freed in steps.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

/// What a key takes besides its bytes, and each client of it.
const KEY_OVERHEAD_BYTES: usize = 96;
const CLIENT_BYTES: usize = 8;

/// Clients by key, in order.
type Holders = BTreeMap<Arc<[u8]>, Vec<u64>>;

/// The clients that may have cached each key.
#[derive(Debug, Default)]
pub(crate) struct Table {
    holders: Holders,
    /// Clients of all keys.
    items: usize,
    bytes: usize,
    /// The last key that had to make room.
    at: Option<Arc<[u8]>>,
    /// What was forgotten and is not freed yet.
    forgotten: VecDeque<Holders>,
}

impl Table {
    /// A client has read a key.
    pub(crate) fn add(&mut self, key: &[u8], client: u64) {
        let clients = if let Some(clients) = self.holders.get_mut(key) {
            clients
        } else {
            self.bytes += key.len() + KEY_OVERHEAD_BYTES;
            self.holders.entry(key.into()).or_default()
        };
        if let Err(place) = clients.binary_search(&client) {
            clients.insert(place, client);
            self.items += 1;
        }
    }

    /// A key has changed: who may have a copy of it, for the last time.
    pub(crate) fn take(&mut self, key: &[u8]) -> Vec<u64> {
        let clients = self.holders.remove(key);
        self.bytes -= clients.as_ref().map_or(0, |_| key.len() + KEY_OVERHEAD_BYTES);
        let clients = clients.unwrap_or_default();
        self.items -= clients.len();
        clients
    }

    /// Everything may have changed.
    pub(crate) fn forget(&mut self) {
        let forgotten = std::mem::take(&mut self.forgotten);
        let holders = std::mem::take(self).holders;
        self.forgotten = forgotten;
        self.forgotten.extend(Some(holders).filter(|holders| !holders.is_empty()));
    }

    /// The memory that the table uses.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes + self.items * CLIENT_BYTES
    }

    /// Whether there are more than `keys_max` keys (0 for any number), or the table uses more than `bytes_max`.
    pub(crate) fn is_over(&self, (keys_max, bytes_max): (usize, usize)) -> bool {
        keys_max > 0 && self.holders.len() > keys_max || self.memory_bytes() > bytes_max
    }

    /// Whether nothing is left to be freed.
    pub(crate) fn is_tidy(&self) -> bool {
        self.forgotten.is_empty()
    }

    /// Takes out a key to make room: the one behind the last that did, round after round.
    pub(crate) fn evict(&mut self) -> Option<(Arc<[u8]>, Vec<u64>)> {
        let from = self.at.take().map_or(Bound::Unbounded, Bound::Excluded);
        let behind = self.holders.range((from, Bound::Unbounded)).next();
        let key = Arc::clone(behind.or_else(|| self.holders.first_key_value())?.0);
        let clients = self.take(&key);
        self.at = Some(Arc::clone(&key));
        Some((key, clients))
    }

    /// Frees so many keys that were forgotten.
    pub(crate) fn tidy(&mut self, keys: usize) {
        for _ in 0..keys {
            let Some(first) = self.forgotten.front_mut() else { break };
            if first.pop_first().is_none() {
                self.forgotten.pop_front();
            }
        }
    }

    /// Keys, and clients of all keys.
    pub(crate) fn size(&self) -> (usize, usize) {
        (self.holders.len(), self.items)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Who has read a key is told once when it changes.
    #[test]
    fn a_change_reaches_each_holder_once() {
        let mut table = Table::default();
        for (key, client) in [("a", 2), ("a", 1), ("a", 2), ("b", 2)] {
            table.add(key.as_bytes(), client);
        }
        assert_eq!(table.size(), (2, 3));
        assert_eq!(table.take(b"a"), [1, 2]);
        assert_eq!(table.take(b"a"), [0; 0], "it has not been read again");
        assert_eq!(table.size(), (1, 1));
        table.forget();
        assert_eq!((table.size(), table.take(b"b")), ((0, 0), vec![]));
        assert!(!table.is_tidy());
        table.tidy(10);
        assert!(table.is_tidy() && table.bytes == 0);
    }

    /// What goes to make room is each key in turn, so that none goes again and again.
    #[test]
    fn keys_are_evicted_in_turn() {
        let mut table = Table::default();
        ["a", "b", "c"].iter().for_each(|key| table.add(key.as_bytes(), 1));
        assert!(table.is_over((2, 1000)) && !table.is_over((3, 1000)) && !table.is_over((0, 1000)));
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
        assert!(table.is_over((0, 1000)), "names may be long");
    }
}
