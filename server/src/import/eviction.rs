//! Tracks the keys that the first start evicts when Redis's files hold more than fits.
//!
//! A later command of an append-only file must not run on an evicted key: HSET would recreate a hash
//! with one field, and INCR a counter without its TTL. The node therefore evicts only when the
//! import asks for it, and names the keys. Such a key stays absent until a command overwrites it,
//! and so does every key that a command computes from it.

use std::collections::BTreeMap;

use steadfast_core::base::number::parse_int;
use steadfast_core::base::xxh3::xxh3_64;
use steadfast_core::commands::resolve;
use steadfast_core::spec::KeyFlags;

/// The node is asked to evict after at least this much input. Its headroom holds the result.
const INTERVAL_BYTES_MIN: u64 = 512 << 10;
/// How much larger than its input data is expected to be at most.
const EXPANSION_MAX: u64 = 16;

/// The keys that Redis had at the current position of its files, and that the node lacks.
#[derive(Debug, Default)]
pub(super) struct EvictedKeys {
    /// The size in bytes of each key, by database and hash of its name. Without commands to replay,
    /// the keys are only counted in `others`.
    named: BTreeMap<u64, BTreeMap<u64, u32>>,
    others: (u64, u64),
    has_commands: bool,
    /// The bytes that stay free for one request.
    margin: u64,
    bytes_until_due: u64,
}

impl EvictedKeys {
    pub(super) fn new(has_commands: bool, margin: u64) -> Self {
        Self { has_commands, margin, ..Self::default() }
    }

    /// Counts `bytes` of input for a request that needs `needed` bytes. If it is time to evict,
    /// returns how many bytes must be free.
    pub(super) fn count_input(&mut self, bytes: u64, needed: u64) -> Option<u64> {
        self.bytes_until_due = self.bytes_until_due.saturating_sub(bytes);
        (self.bytes_until_due == 0).then_some(needed.max(self.margin))
    }

    /// Schedules the next eviction, given the memory that is free after this one, and the input
    /// that was waiting for it.
    pub(super) fn schedule(&mut self, free_bytes: u64, waiting_bytes: u64) {
        let free_bytes = free_bytes.saturating_sub(self.margin);
        self.bytes_until_due =
            (free_bytes / EXPANSION_MAX).max(INTERVAL_BYTES_MIN).saturating_sub(waiting_bytes);
    }

    pub(super) fn add(&mut self, db: u64, key: &[u8], bytes: u64) {
        if self.has_commands {
            let bytes = bytes.try_into().unwrap_or(u32::MAX);
            self.named.entry(db).or_default().entry(xxh3_64(key)).or_insert(bytes);
        } else {
            self.others = (self.others.0 + 1, self.others.1 + bytes);
        }
    }

    /// Returns the number of keys and their bytes.
    pub(super) fn totals(&self) -> (u64, u64) {
        let sizes = self.named.values().flat_map(BTreeMap::values);
        sizes.fold(self.others, |(keys, bytes), size| (keys + 1, bytes + u64::from(*size)))
    }

    /// Follows a command that Redis has run in database `db`. Returns `None` if the node can run it
    /// too. Otherwise returns the keys that the node must delete instead, each with its database.
    pub(super) fn follow<'a>(
        &mut self,
        db: u64,
        argv: &[&'a [u8]],
    ) -> Option<Vec<(u64, &'a [u8])>> {
        let spec = resolve(argv).ok().filter(|_| !self.named.is_empty())?;
        let number = |at: usize| parse_int(argv.get(at)?).map(i64::unsigned_abs);
        let option = |name: &[u8]| (3..argv.len()).find(|at| argv[*at].eq_ignore_ascii_case(name));
        let keys = spec.keys.with_flags(argv).into_iter().flatten().filter(|(_, it)| it.is_key());
        let mut keys: Vec<_> = keys.map(|(at, flags)| (db, argv[at], flags)).collect();
        match spec.name {
            "FLUSHALL" => self.named.clear(),
            "FLUSHDB" => drop(self.named.remove(&db)),
            "SWAPDB" => {
                let pairs = [(number(1)?, number(2)?), (number(2)?, number(1)?)];
                let moved = pairs.map(|(from, to)| Some((to, self.named.remove(&from)?)));
                self.named.extend(moved.into_iter().flatten());
            }
            "MOVE" => keys.push((number(2)?, argv[1], KeyFlags::OW)),
            "COPY" => keys[1].0 = option(b"DB").and_then(|at| number(at + 1)).unwrap_or(db),
            "SET"
                if [&b"XX"[..], b"KEEPTTL", b"IFEQ", b"IFDEQ"]
                    .into_iter()
                    .any(|it| option(it).is_some()) =>
            {
                keys[0].2 = KeyFlags::RW;
            }
            "SET" | "GETSET" => keys[0].2 = KeyFlags::OW,
            _ => {}
        }
        let needs_evicted = keys.iter().any(|(db, key, flags)| {
            !flags.intersects(KeyFlags::OW | KeyFlags::RM)
                && self.named.get(db).is_some_and(|keys| keys.contains_key(&xxh3_64(key)))
        });
        keys.retain(|(.., flags)| !flags.contains(KeyFlags::RO));
        for (db, key, _) in &keys {
            if needs_evicted {
                self.add(*db, key, 0);
            } else if let Some(keys) = self.named.get_mut(db) {
                keys.remove(&xxh3_64(key));
            }
        }
        needs_evicted.then(|| keys.into_iter().map(|(db, key, _)| (db, key)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evicted_key_stays_absent_until_it_is_overwritten() {
        let mut evicted = EvictedKeys::new(true, 0);
        evicted.add(0, b"gone", 100);
        for (db, line, deleted) in [
            (0, "HSET other f v", None),
            (1, "HSET gone f v", None),
            (0, "HSET gone f v", Some("0:gone")),
            (0, "SET gone v KEEPTTL", Some("0:gone")),
            (0, "SUNIONSTORE union other gone", Some("0:union")),
            (0, "SADD union m", Some("0:union")),
            (0, "DEL union", None),
            (0, "SADD union m", None),
            (0, "COPY gone copy DB 2 REPLACE", Some("2:copy")),
            (0, "SWAPDB 2 3", None),
            (2, "INCR copy", None),
            (3, "MOVE copy 4", Some("3:copy 4:copy")),
            (3, "FLUSHDB", None),
            (0, "SET gone XX PXAT 5", None),
            (0, "APPEND gone v", None),
        ] {
            let argv: Vec<_> = line.split(' ').map(str::as_bytes).collect();
            let found = evicted.follow(db, &argv).map(|keys| {
                let names = keys.iter().map(|(db, key)| format!("{db}:{}", key.escape_ascii()));
                names.collect::<Vec<_>>().join(" ")
            });
            assert_eq!(found.as_deref(), deleted, "{line}");
        }
        assert_eq!(evicted.totals(), (1, 0));
    }
}
