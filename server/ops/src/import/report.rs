//! Statistics of an import: the data that was written, and the data that was omitted, by kind.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;

use steadfast_server::redis_format::{RdbValueKind, ShardSlots};

/// How many of the keys in a list are named, and how many of those if they are usually cache
/// entries.
pub(super) const NAMES_MAX: usize = 1000;
const EXAMPLES_MAX: usize = 20;

/// Why the target lacks a key of the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeftOut {
    /// It is a collection that was written since, and was neither merged nor deleted.
    Unmerged,
    /// Eviction cannot make room for it, or it may hold jobs and lacks memory for any reason.
    NoRoom,
    /// It may use only free memory, and there was too little.
    NoFreeMemory,
    /// The target evicted it before the load had ended.
    Evicted,
}

/// Counts of the data that an import has written and omitted. Each key of the source is in one of
/// the fields up to `left_out`, unless it is unsupported.
#[derive(Debug, Default)]
#[allow(clippy::struct_excessive_bools)] // independent facts
pub struct ImportStats {
    /// Number of keys from RDB files that the target has stored.
    pub keys: u64,
    /// Number of keys that were skipped because they had expired.
    pub expired_keys: u64,
    /// The keys that were skipped because they are locks now, or are locks that may have been released.
    pub skipped_locks: KeyList,
    /// Number of keys that the target already had, with the same value and expiry time.
    pub equal: u64,
    /// The keys that stay as later writes have left them.
    pub newer: KeyList,
    /// The collections that a later command has deleted.
    pub deleted_later: KeyList,
    /// Number of collections that were merged with an existing one.
    pub merged: u64,
    /// Number of keys that were skipped because an earlier undo has restored them.
    pub restored_earlier: u64,
    /// The keys that the target lacks.
    pub left_out: BTreeMap<LeftOut, KeyList>,
    /// Number of the target's keys that were deleted because the source lacks them.
    pub deleted: u64,
    /// The target's locks that stay although the source lacks them.
    pub held_locks: KeyList,
    /// The size of `held_locks` on one target.
    pub held_lock_bytes: u64,
    /// Number of selected keys whose slot has been on another shard since the flush.
    pub in_moved_slots: u64,
    /// Number of function libraries imported from RDB files.
    pub libraries: u64,
    /// Number of replayed commands.
    pub commands: u64,
    /// Whether the load has begun, so that the target may have changed.
    pub has_started: bool,
    /// Number of the target's own keys that it evicted during the load.
    pub evicted_others: u64,
    /// Whether the source was still building a search index.
    pub has_unfinished_index: bool,
    /// Whether the source had a password that is not in the file, and the target has none.
    pub lacks_password: bool,
    /// Number of users in a backup that were ignored.
    pub ignored_users: u64,
    /// Number of users in a backup that were sent to the target.
    pub restored_users: u64,
    /// The settings of a backup that differ from those of the target, each as `name value`.
    pub other_settings: Vec<String>,
    /// Descriptions of skipped metadata. No key or value depends on this metadata.
    pub skipped: BTreeSet<String>,
    /// The shard that wrote the only file, unless it had all slots.
    pub source_shard: Option<ShardSlots>,
    /// The names of the shards that were written to.
    pub target_shards: Vec<String>,
    /// Whether the node runs without persistence.
    pub is_in_memory_only: bool,
    /// The count and one quoted example for each kind of omitted data.
    omitted: BTreeMap<String, (u64, String)>,
}

/// A number of keys, and the names of the first few.
#[derive(Debug, Default, Clone)]
pub struct KeyList {
    /// The number of keys.
    pub count: u64,
    /// The database and the escaped name of the first keys.
    pub names: Vec<(u64, String)>,
}

impl KeyList {
    pub(super) fn add(&mut self, db: u64, key: &[u8]) {
        self.count += 1;
        self.names.extend((self.names.len() < NAMES_MAX).then(|| (db, display_key(key))));
    }

    fn extend(&mut self, other: &Self) {
        self.count += other.count;
        self.names.extend(other.names.iter().take(NAMES_MAX - self.names.len()).cloned());
    }

    /// Lists up to `count_max` names.
    fn describe(&self, count_max: usize) -> String {
        let names = self.names.iter().take(count_max).map(|(db, name)| quote_key(name, *db));
        let more = self.count - names.len() as u64;
        names.chain((more > 0).then(|| format!("and {more} more"))).collect::<Vec<_>>().join(", ")
    }
}

/// Returns a number followed by a noun, which gets a plural s unless the number is 1.
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

impl ImportStats {
    pub(super) fn leave_out(&mut self, reason: LeftOut, db: u64, key: &[u8]) {
        self.left_out.entry(reason).or_default().add(db, key);
    }

    /// Returns the number of supported keys that the target lacks.
    pub fn left_out_count(&self) -> u64 {
        self.left_out.values().map(|keys| keys.count).sum()
    }

    /// Returns the number of supported keys that were counted, whatever happened to them.
    pub fn source_keys(&self) -> u64 {
        let present = self.keys + self.merged + self.equal + self.restored_earlier;
        let kept = self.newer.count + self.deleted_later.count;
        present + kept + self.expired_keys + self.skipped_locks.count + self.left_out_count()
    }

    /// Returns a line with names for each kind of key that was not loaded.
    pub fn name_keys(&self) -> impl Iterator<Item = String> {
        let kept = [
            (&self.newer, "not restored, a later write command has used the key", EXAMPLES_MAX),
            (&self.deleted_later, "not restored, deleted or overwritten since", NAMES_MAX),
            (&self.skipped_locks, "not restored, may be a lock", EXAMPLES_MAX),
            (&self.held_locks, "not deleted, may be a lock", EXAMPLES_MAX),
        ];
        let left_out = self.left_out.iter().map(|(reason, keys)| match reason {
            LeftOut::Unmerged => (keys, "left out, written since and not merged", NAMES_MAX),
            LeftOut::NoRoom => (keys, "left out, does not fit", NAMES_MAX),
            LeftOut::NoFreeMemory => {
                (keys, "left out, cache entry without free memory", EXAMPLES_MAX)
            }
            LeftOut::Evicted => (keys, "left out, evicted", EXAMPLES_MAX),
        });
        let lists = kept.into_iter().chain(left_out).filter(|(keys, ..)| keys.count > 0);
        lists.map(|(keys, label, count_max)| format!("{label}: {}", keys.describe(count_max)))
    }

    /// Adds the keys that a plan has skipped.
    pub fn add_skipped(&mut self, planned: &Self) {
        self.expired_keys += planned.expired_keys;
        self.skipped_locks.extend(&planned.skipped_locks);
        self.newer.extend(&planned.newer);
        self.restored_earlier += planned.restored_earlier;
        self.deleted_later.extend(&planned.deleted_later);
        for (reason, keys) in &planned.left_out {
            self.left_out.entry(*reason).or_default().extend(keys);
        }
    }

    /// Adds the counts of the same load on another shard.
    pub fn add(&mut self, other: &Self) {
        self.add_skipped(other);
        self.keys += other.keys;
        self.merged += other.merged;
        self.deleted += other.deleted;
        self.held_locks.extend(&other.held_locks);
        self.equal += other.equal;
        self.libraries = self.libraries.max(other.libraries); // each shard gets a copy
        self.commands += other.commands;
        self.has_started |= other.has_started;
        self.evicted_others += other.evicted_others;
        self.has_unfinished_index |= other.has_unfinished_index;
        self.lacks_password |= other.lacks_password;
        self.ignored_users += other.ignored_users;
        self.restored_users += other.restored_users;
        self.other_settings.extend_from_slice(&other.other_settings);
        self.skipped.extend(other.skipped.iter().cloned());
        self.source_shard = self.source_shard.take().or_else(|| other.source_shard.clone());
        self.target_shards.extend_from_slice(&other.target_shards);
        self.is_in_memory_only |= other.is_in_memory_only;
        for (description, (count, example)) in &other.omitted {
            self.omitted.entry(description.clone()).or_insert_with(|| (0, example.clone())).0 +=
                count;
        }
    }

    /// Returns the name of a key that was left out for one of these reasons, if there is one.
    pub(super) fn first_left_out(&self, reasons: RangeInclusive<LeftOut>) -> Option<String> {
        let (_, keys) = self.left_out.range(reasons).next()?;
        keys.names.first().map(|(db, name)| quote_key(name, *db))
    }

    pub(super) fn record_invalid(&mut self, db: u64, key: &[u8]) {
        let description = "values that are malformed or larger than 512 MB";
        self.record_omitted_key(description.to_owned(), db, key);
    }

    pub(super) fn record_unsupported(&mut self, db: u64, key: &[u8], kind: &RdbValueKind) {
        let description = match kind {
            RdbValueKind::Supported => return,
            RdbValueKind::Module(name) => format!("values of the module type {name}"),
            RdbValueKind::Array => "values of the type array".to_owned(),
        };
        self.record_omitted_key(description, db, key);
    }

    pub(super) fn record_omitted(&mut self, description: String, example: &str) {
        self.omitted.entry(description).or_insert_with(|| (0, format!("`{example}`"))).0 += 1;
    }

    pub(super) fn record_omitted_key(&mut self, description: String, db: u64, key: &[u8]) {
        self.omitted.entry(description).or_insert_with(|| (0, describe_key(key, db))).0 += 1;
    }

    /// Returns whether the target supports everything in the source.
    pub fn is_complete(&self) -> bool {
        self.omitted.is_empty()
    }

    /// Describes the omitted data, for use inside a message.
    pub fn describe_omitted(&self) -> String {
        let describe = |(description, (count, example)): (&String, &(u64, String))| {
            format!("{description}: {count} (such as {example})")
        };
        self.omitted.iter().map(describe).collect::<Vec<_>>().join("; ")
    }
}

impl fmt::Display for ImportStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&counted(self.keys, "key"))?;
        let others = [
            (self.libraries, ["function library", "function libraries"]),
            (self.commands, ["command", "commands"]),
        ];
        let mut others = others.iter().filter(|(count, _)| *count > 0).peekable();
        while let Some((count, nouns)) = others.next() {
            let separator = if others.peek().is_some() { ", " } else { " and " };
            write!(f, "{separator}{count} {}", nouns[usize::from(*count > 1)])?;
        }
        Ok(())
    }
}

/// Escapes and truncates a key for use in a message.
pub(super) fn display_key(key: &[u8]) -> String {
    const BYTES_MAX: usize = 200;
    let shown = key.get(..BYTES_MAX).unwrap_or(key).escape_ascii().to_string();
    if key.len() > BYTES_MAX { format!("{shown}...") } else { shown }
}

/// Names a key in a message, with quotes.
pub(super) fn describe_key(key: &[u8], db: u64) -> String {
    quote_key(&display_key(key), db)
}

fn quote_key(name: &str, db: u64) -> String {
    if db == 0 { format!("`{name}`") } else { format!("`{name}` in database {db}") }
}

/// Formats a size for a message.
pub fn format_bytes(bytes: u64) -> String {
    match bytes >> 20 {
        0 => format!("{bytes} bytes"),
        _ => format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20)),
    }
}
