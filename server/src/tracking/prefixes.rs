//! Broadcast mode (CLIENT TRACKING BCAST): clients are notified of every change to keys with given
//! prefixes, whether or not they have read them. Changes are collected for one event loop
//! iteration, and then sent in prefix order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maps each changed key to the local client that changed it, or to `None` if there were other
/// writers.
pub(crate) type ChangedKeys = BTreeMap<Arc<[u8]>, Option<u64>>;

/// The registered prefixes, and the changed keys under each.
#[derive(Debug, Default)]
pub(crate) struct BroadcastPrefixes {
    by_prefix: BTreeMap<Vec<u8>, PrefixSubscribers>,
    /// The number of prefixes of each length.
    lengths: BTreeMap<usize, usize>,
    /// Whether any change is waiting to be sent.
    has_changes: bool,
}

#[derive(Debug, Default)]
struct PrefixSubscribers {
    clients: BTreeSet<u64>,
    changes: ChangedKeys,
}

impl BroadcastPrefixes {
    /// Returns the number of prefixes.
    pub(crate) fn len(&self) -> usize {
        self.by_prefix.len()
    }

    /// Subscribes a client to changes of keys that start with `prefix`.
    pub(crate) fn subscribe(&mut self, prefix: &[u8], client: u64) {
        let subscribers = self.by_prefix.entry(prefix.to_vec()).or_insert_with(|| {
            *self.lengths.entry(prefix.len()).or_default() += 1;
            PrefixSubscribers::default()
        });
        subscribers.clients.insert(client);
    }

    /// Unsubscribes a client from `prefix`.
    pub(crate) fn unsubscribe(&mut self, prefix: &[u8], client: u64) {
        if let Some(subscribers) = self.by_prefix.get_mut(prefix) {
            subscribers.clients.remove(&client);
            if subscribers.clients.is_empty() {
                self.by_prefix.remove(prefix);
                let count = self.lengths.entry(prefix.len()).or_default();
                *count -= 1;
                if *count == 0 {
                    self.lengths.remove(&prefix.len());
                }
            }
        }
    }

    /// Records a change of `key` under each matching prefix.
    pub(crate) fn record_change(&mut self, key: &Arc<[u8]>, by: Option<u64>) {
        for prefix in self.lengths.keys().map_while(|length| key.get(..*length)) {
            let Some(subscribers) = self.by_prefix.get_mut(prefix) else { continue };
            let writer = subscribers.changes.entry(Arc::clone(key)).or_insert(by);
            if *writer != by {
                *writer = None;
            }
            self.has_changes = true;
        }
    }

    /// Takes the pending changes of each prefix, together with the clients to notify.
    pub(crate) fn take_changes(&mut self) -> Vec<(Vec<u64>, ChangedKeys)> {
        if !std::mem::take(&mut self.has_changes) {
            return Vec::new();
        }
        let changed =
            self.by_prefix.values_mut().filter(|subscribers| !subscribers.changes.is_empty());
        let batches = changed.map(|subscribers| {
            (
                subscribers.clients.iter().copied().collect(),
                std::mem::take(&mut subscribers.changes),
            )
        });
        batches.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_grouped_by_prefix_and_reported_once() {
        let mut prefixes = BroadcastPrefixes::default();
        for (prefix, client) in [("b:", 1), ("a:", 1), ("a:", 2), ("", 3)] {
            prefixes.subscribe(prefix.as_bytes(), client);
        }
        prefixes.unsubscribe(b"", 3);
        assert_eq!(prefixes.len(), 2);
        for (key, by) in [
            ("b:1", Some(1)),
            ("a:2", Some(2)),
            ("a:1", Some(7)),
            ("c:1", None),
            ("a:2", Some(7)),
            ("a:1", Some(7)),
        ] {
            prefixes.record_change(&key.as_bytes().into(), by);
        }
        let changes = |changes: &[(&str, Option<u64>)]| -> ChangedKeys {
            changes.iter().map(|(key, by)| (key.as_bytes().into(), *by)).collect()
        };
        let expected = [
            (vec![1, 2], changes(&[("a:1", Some(7)), ("a:2", None)])),
            (vec![1], changes(&[("b:1", Some(1))])),
        ];
        assert_eq!(prefixes.take_changes(), expected);
        assert_eq!(prefixes.take_changes(), []);
    }
}
