//! The reply to `INSPECT USAGE`. In its names, `\xNN` stands for one byte.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

/// How the keys use a node, or all nodes of a Raft group. Large numbers are estimates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageReply {
    /// For how long the hits, misses and evictions have been counted.
    pub milliseconds: u64,
    /// All keys that the user may read.
    pub total: PrefixRow,
    /// The most important prefixes, those with the most misses first.
    pub prefixes: Vec<PrefixRow>,
    /// The keys with the most reads, in descending order.
    pub hottest: Vec<HotKey>,
}

/// The keys of all databases that begin with a prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrefixRow {
    /// The prefix.
    pub prefix: String,
    /// The stored keys.
    pub keys: u64,
    /// Their memory.
    pub bytes: u64,
    /// The lookups that have found a key.
    pub hits: u64,
    /// The lookups that have found none.
    pub misses: u64,
    /// The evicted keys.
    pub evictions: u64,
}

/// A key that is read often. It need not exist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HotKey {
    /// The name of the key.
    pub name: String,
    /// Its database.
    pub db: u16,
    /// Its hits and misses.
    pub reads: u64,
}

impl PrefixRow {
    /// Returns the share of the lookups that were hits, such as `75%`, or `None` without lookups.
    pub fn hit_ratio(&self) -> Option<String> {
        (self.hits * 100).checked_div(self.hits + self.misses).map(|percent| format!("{percent}%"))
    }

    /// Each node has all keys and evictions, but only the lookups of its own clients.
    fn merge(&mut self, other: &Self) {
        self.keys = self.keys.max(other.keys);
        self.bytes = self.bytes.max(other.bytes);
        self.evictions = self.evictions.max(other.evictions);
        self.hits += other.hits;
        self.misses += other.misses;
    }
}

impl UsageReply {
    /// Adds the reply of another node of the same Raft group, and sorts the lists.
    pub fn merge(&mut self, other: Self) {
        self.milliseconds = self.milliseconds.max(other.milliseconds);
        self.total.merge(&other.total);
        for row in other.prefixes {
            match self.prefixes.iter_mut().find(|it| it.prefix == row.prefix) {
                Some(known) => known.merge(&row),
                None => self.prefixes.push(row),
            }
        }
        for key in other.hottest {
            match self.hottest.iter_mut().find(|it| (&it.name, it.db) == (&key.name, key.db)) {
                Some(known) => known.reads += key.reads,
                None => self.hottest.push(key),
            }
        }
        self.sort();
    }

    /// Puts the most read key first, and the prefix with the most misses that no longer prefix explains.
    pub fn sort(&mut self) {
        self.prefixes.sort_by(|a, b| a.prefix.cmp(&b.prefix));
        let mut rows: Vec<(u64, PrefixRow)> = Vec::new();
        for row in std::mem::take(&mut self.prefixes) {
            if let Some((own, _)) = rows.iter_mut().rfind(|it| row.prefix.starts_with(&it.1.prefix))
            {
                *own = own.saturating_sub(row.misses);
            }
            rows.push((row.misses, row));
        }
        rows.sort_by_key(|(own, row)| Reverse((*own, row.bytes)));
        self.prefixes = rows.into_iter().map(|(_, row)| row).collect();
        self.hottest.sort_by_key(|key| Reverse(key.reads));
    }
}
