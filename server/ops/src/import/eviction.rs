//! Tracks the keys that the target evicts while the commands of Redis are replayed.
//!
//! A later command can recreate a part of such a key: HSET a hash with one field, and INCR a
//! counter without its TTL. The key counts as evicted until a command overwrites or deletes it, and
//! so does every key that a command overwrites with a result of it. The import deletes these partial
//! keys. It never deletes a key that the target had whole: if elements of an evicted key move into
//! one, it stops.

use std::collections::{BTreeMap, BTreeSet};

use steadfast_core::base::number::parse_int;
use steadfast_core::base::xxh3::xxh3_64;
use steadfast_core::commands::resolve;
use steadfast_core::spec::KeyFlags;

use super::ImportError;
use super::report::{KeyList, NAMES_MAX, describe_key};

/// The key's value goes to another name.
const RENAMED: KeyFlags = KeyFlags::RM.union(KeyFlags::RW);

/// What a command does with keys.
#[derive(Debug)]
pub(super) enum Effect {
    /// It uses these keys, each with its database.
    Keys(Vec<(u64, Vec<u8>, KeyFlags)>),
    /// It empties a database, or all of them.
    Flush(Option<u64>),
    Swap(u64, u64),
}

impl Effect {
    /// Returns the effect of a command that Redis has run in database `db`, if it is a valid one.
    pub(super) fn of(db: u64, argv: &[&[u8]]) -> Option<Self> {
        let spec = resolve(argv).ok()?;
        let number = |at: usize| parse_int(argv.get(at)?).map(i64::unsigned_abs);
        let option = |name: &[u8]| (3..argv.len()).find(|at| argv[*at].eq_ignore_ascii_case(name));
        let keys = spec.keys.with_flags(argv).into_iter().flatten().filter(|(_, it)| it.is_key());
        let mut keys: Vec<_> = keys.map(|(at, flags)| (db, argv[at].to_vec(), flags)).collect();
        match spec.name {
            "FLUSHALL" => return Some(Self::Flush(None)),
            "FLUSHDB" => return Some(Self::Flush(Some(db))),
            "SWAPDB" => return Some(Self::Swap(number(1)?, number(2)?)),
            "MOVE" => {
                keys[0].2 = RENAMED;
                keys.push((number(2)?, argv[1].to_vec(), KeyFlags::OW));
            }
            // Redis logs RENAMENX only if the new name was free.
            "RENAME" | "RENAMENX" => (keys[0].2, keys[1].2) = (RENAMED, KeyFlags::OW),
            "COPY" => keys[1].0 = option(b"DB").and_then(|at| number(at + 1)).unwrap_or(db),
            "SET"
                if [&b"XX"[..], b"KEEPTTL", b"IFEQ", b"IFDEQ"]
                    .into_iter()
                    .any(|it| option(it).is_some()) =>
            {
                keys[0].2 = KeyFlags::RW;
            }
            "SET" | "GETSET" => keys[0].2 = KeyFlags::OW,
            "JSON.MSET" => {
                let paths = argv.iter().skip(2).step_by(3);
                let roots =
                    keys.iter_mut().zip(paths).filter(|(_, it)| matches!(**it, b"$" | b"."));
                roots.for_each(|(key, _)| key.2 = KeyFlags::OW);
            }
            _ => {}
        }
        Some(Self::Keys(keys))
    }
}

#[derive(Debug, Default)]
struct Database {
    /// The hashes of the names of all evicted keys.
    hashes: BTreeSet<u64>,
    /// Some of those names.
    examples: BTreeSet<Vec<u8>>,
    /// The evicted keys that may exist with a part of their value.
    partial: BTreeSet<Vec<u8>>,
    /// For each key that was renamed or computed, the one that the target has evicted.
    origins: BTreeMap<u64, String>,
}

/// The keys that Redis had after the commands that were followed so far, and that the target lacks.
#[derive(Debug, Default)]
pub(super) struct EvictedKeys(BTreeMap<u64, Database>);

impl EvictedKeys {
    pub(super) fn add(&mut self, db: u64, key: &[u8]) {
        let database = self.0.entry(db).or_default();
        database.hashes.insert(xxh3_64(key));
        if database.examples.len() < NAMES_MAX {
            database.examples.insert(key.to_vec());
        }
    }

    pub(super) fn list(&self) -> KeyList {
        let mut list = KeyList::default();
        for (db, database) in &self.0 {
            database.examples.iter().for_each(|key| list.add(*db, key));
            list.count += database.hashes.len().saturating_sub(database.examples.len()) as u64;
        }
        list
    }

    pub(super) fn first(&self) -> Option<String> {
        self.0.iter().find_map(|(db, it)| Some(describe_key(it.examples.first()?, *db)))
    }

    pub(super) fn partial_count(&self) -> usize {
        self.0.values().map(|database| database.partial.len()).sum()
    }

    /// Takes the keys that the target must delete, each with its database.
    pub(super) fn take_partial(&mut self) -> Vec<(u64, Vec<u8>)> {
        let by_db = self.0.iter_mut().map(|(db, it)| (*db, std::mem::take(&mut it.partial)));
        by_db.flat_map(|(db, keys)| keys.into_iter().map(move |key| (db, key))).collect()
    }

    /// Follows a command that the target has run. Returns false if it has needed an evicted key.
    ///
    /// # Errors
    /// The command has added elements of an evicted key to a key that was whole.
    pub(super) fn follow(&mut self, effect: Effect) -> Result<bool, ImportError> {
        match effect {
            Effect::Keys(keys) => return self.follow_keys(keys),
            Effect::Flush(flushed) => self.0.retain(|db, _| flushed.is_some_and(|it| it != *db)),
            Effect::Swap(one, other) => {
                let pairs = [(one, other), (other, one)];
                let moved = pairs.map(|(from, to)| Some((to, self.0.remove(&from)?)));
                self.0.extend(moved.into_iter().flatten());
            }
        }
        Ok(true)
    }

    fn contains(&self, db: u64, key: &[u8]) -> bool {
        self.0.get(&db).is_some_and(|it| it.hashes.contains(&xxh3_64(key)))
    }

    fn follow_keys(&mut self, keys: Vec<(u64, Vec<u8>, KeyFlags)>) -> Result<bool, ImportError> {
        let (missing, whole): (Vec<_>, Vec<_>) = keys
            .iter()
            .filter(|(.., flags)| flags.intersects(KeyFlags::RO | KeyFlags::RW))
            .partition(|(db, key, _)| self.contains(*db, key));
        // The source of a move loses the same element, whatever its destination holds.
        let receives =
            |flags: KeyFlags| flags.intersects(KeyFlags::OW | KeyFlags::INSERT | KeyFlags::UPDATE);
        let origin = missing.first().map(|(db, key, _)| {
            let origin = self.0[db].origins.get(&xxh3_64(key));
            origin.map_or_else(|| describe_key(key, *db), String::clone)
        });
        if let Some(evicted) = &origin {
            let receivers: BTreeSet<_> =
                keys.iter().filter(|it| receives(it.2)).map(|it| (it.0, &it.1)).collect();
            if let Some((db, key, _)) = whole.iter().find(|it| receivers.contains(&(it.0, &it.1))) {
                let (evicted, destination) = (evicted.clone(), describe_key(key, *db));
                return Err(ImportError::EvictedInput { evicted, destination });
            }
        }
        for (db, key, flags) in keys.into_iter().filter(|(.., flags)| !flags.contains(KeyFlags::RO))
        {
            let stays_evicted = self.contains(db, &key) && !flags.contains(KeyFlags::RM);
            if let Some(origin) = origin.as_ref().filter(|_| receives(flags) || stays_evicted) {
                self.add(db, &key);
                let database = self.0.entry(db).or_default();
                if !stays_evicted {
                    database.origins.insert(xxh3_64(&key), origin.clone());
                }
                database.partial.insert(key);
            } else if let Some(database) = self.0.get_mut(&db)
                && database.hashes.remove(&xxh3_64(&key))
            {
                database.examples.remove(&key);
                database.partial.remove(&key);
                database.origins.remove(&xxh3_64(&key));
            }
        }
        Ok(origin.is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn follow(evicted: &mut EvictedKeys, db: u64, line: &str) -> Result<bool, ImportError> {
        let argv: Vec<_> = line.split(' ').map(str::as_bytes).collect();
        evicted.follow(Effect::of(db, &argv).expect("the command is valid"))
    }

    #[test]
    fn whole_key_is_never_given_up() {
        for (line, left_out) in [
            ("LMOVE gone whole LEFT RIGHT", None),
            ("SMOVE gone whole m", None),
            ("PFMERGE whole gone", None),
            ("ZUNIONSTORE whole 2 whole gone", None),
            ("JSON.MSET whole $.a 1 gone $.a 1", None),
            ("JSON.MSET whole $.a 1 gone $ 1", Some("")),
            ("PFCOUNT whole gone", Some("gone")),
            ("RENAME gone new", Some("new")),
            ("RENAME gone gone", Some("gone")),
            ("RENAME whole gone", Some("")),
        ] {
            let mut evicted = EvictedKeys::default();
            evicted.add(0, b"gone");
            let names = follow(&mut evicted, 0, line).ok().map(|_| evicted.list().names);
            let names = names.map(|names| names.into_iter().map(|it| it.1).collect::<String>());
            assert_eq!(names.as_deref(), left_out, "{line}");
        }
    }

    #[test]
    fn error_names_the_key_that_must_be_protected() {
        let mut evicted = EvictedKeys::default();
        evicted.add(0, b"gone");
        for line in ["RENAME gone batch", "MOVE batch 1"] {
            follow(&mut evicted, 0, line).expect("no whole key is changed");
        }
        let error = follow(&mut evicted, 1, "RPOPLPUSH batch running").expect_err("a job is lost");
        assert!(error.to_string().contains("`gone` to `running`"), "{error}");
    }

    #[test]
    fn evicted_key_stays_absent_until_it_is_overwritten() {
        let mut evicted = EvictedKeys::default();
        evicted.add(0, b"gone");
        for (db, line, deleted) in [
            (0, "HSET other f v", None),
            (1, "HSET gone f v", None),
            (0, "HSET gone f v", Some("0:gone")),
            (0, "SET gone v KEEPTTL", Some("0:gone")),
            (0, "LMOVE other gone LEFT RIGHT", Some("0:gone")),
            (0, "SUNIONSTORE union other gone", Some("0:union")),
            (0, "SADD union m", Some("0:union")),
            (0, "DEL union", None),
            (0, "SADD union m", None),
            (0, "COPY gone copy DB 2 REPLACE", Some("2:copy")),
            (0, "SWAPDB 2 3", None),
            (2, "INCR copy", None),
            (3, "MOVE copy 4", Some("4:copy")),
            (3, "FLUSHDB", None),
            (0, "SET gone XX PXAT 5", None),
            (0, "APPEND gone v", None),
        ] {
            let is_intact = follow(&mut evicted, db, line).expect("no whole key is changed");
            let keys = evicted.take_partial();
            let found = (!is_intact).then(|| {
                let names = keys.iter().map(|(db, key)| format!("{db}:{}", key.escape_ascii()));
                names.collect::<Vec<_>>().join(" ")
            });
            assert_eq!(found.as_deref(), deleted, "{line}");
        }
        assert_eq!(evicted.list().count, 1);
    }
}
