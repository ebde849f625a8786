//! Clients that hear of every change of keys that begin with certain bytes, whether they have read them or not (CLIENT TRACKING BCAST).
//! Changes are gathered for a turn of the event loop, and told by prefix, in order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Keys that have changed, and the client of this node that alone has changed each.
pub(crate) type Changes = BTreeMap<Arc<[u8]>, Option<u64>>;

/// The prefixes that clients follow, and the changed keys under each.
#[derive(Debug, Default)]
pub(crate) struct Prefixes {
    all: BTreeMap<Vec<u8>, Followers>,
    /// How many of them have each length.
    lengths: BTreeMap<usize, usize>,
    /// Whether anything has changed since it was last told.
    has_news: bool,
}

#[derive(Debug, Default)]
struct Followers {
    clients: BTreeSet<u64>,
    changes: Changes,
}

impl Prefixes {
    /// How many there are.
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    /// A client hears of all keys that begin so.
    pub(crate) fn follow(&mut self, prefix: &[u8], client: u64) {
        let followers = self.all.entry(prefix.to_vec()).or_insert_with(|| {
            *self.lengths.entry(prefix.len()).or_default() += 1;
            Followers::default()
        });
        followers.clients.insert(client);
    }

    /// It does no more.
    pub(crate) fn leave(&mut self, prefix: &[u8], client: u64) {
        if let Some(followers) = self.all.get_mut(prefix) {
            followers.clients.remove(&client);
            if followers.clients.is_empty() {
                self.all.remove(prefix);
                let count = self.lengths.entry(prefix.len()).or_default();
                *count -= 1;
                if *count == 0 {
                    self.lengths.remove(&prefix.len());
                }
            }
        }
    }

    /// A key has changed.
    pub(crate) fn change(&mut self, key: &Arc<[u8]>, by: Option<u64>) {
        for prefix in self.lengths.keys().map_while(|length| key.get(..*length)) {
            let Some(followers) = self.all.get_mut(prefix) else { continue };
            let known = followers.changes.entry(Arc::clone(key)).or_insert(by);
            if *known != by {
                *known = None;
            }
            self.has_news = true;
        }
    }

    /// What has changed since it was last asked for, with who is to hear it.
    pub(crate) fn take_news(&mut self) -> Vec<(Vec<u64>, Changes)> {
        if !std::mem::take(&mut self.has_news) {
            return Vec::new();
        }
        let changed = self.all.values_mut().filter(|followers| !followers.changes.is_empty());
        let news = changed.map(|followers| {
            (followers.clients.iter().copied().collect(), std::mem::take(&mut followers.changes))
        });
        news.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each prefix has its own news, for its own clients, once.
    #[test]
    fn news_go_by_prefix() {
        let mut prefixes = Prefixes::default();
        for (prefix, client) in [("b:", 1), ("a:", 1), ("a:", 2), ("", 3)] {
            prefixes.follow(prefix.as_bytes(), client);
        }
        prefixes.leave(b"", 3);
        assert_eq!(prefixes.len(), 2);
        for (key, by) in [
            ("b:1", Some(1)),
            ("a:2", Some(2)),
            ("a:1", Some(7)),
            ("c:1", None),
            ("a:2", Some(7)),
            ("a:1", Some(7)),
        ] {
            prefixes.change(&key.as_bytes().into(), by);
        }
        let changes = |changes: &[(&str, Option<u64>)]| -> Changes {
            changes.iter().map(|(key, by)| (key.as_bytes().into(), *by)).collect()
        };
        let expected = [
            (vec![1, 2], changes(&[("a:1", Some(7)), ("a:2", None)])),
            (vec![1], changes(&[("b:1", Some(1))])),
        ];
        assert_eq!(prefixes.take_news(), expected);
        assert_eq!(prefixes.take_news(), []);
    }
}
