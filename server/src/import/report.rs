//! Statistics of an import: the data that was written, and the data that was omitted, by kind.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use steadfast_core::state::load::LoadOutcome;

use super::later_writes::KeyId;
use crate::redis_format::{RdbValueKind, ShardSlots};

/// How many of the keys in a list are named.
const EXAMPLES_MAX: usize = 3;

/// Counts of the data that an import has written and omitted.
#[derive(Debug, Default)]
pub struct ImportStats {
    /// Number of keys from RDB files that the target has stored.
    pub keys: u64,
    /// Number of keys that were skipped because they had expired.
    pub expired_keys: u64,
    /// Number of lock-like keys that were skipped because their holders have lost them.
    pub skipped_locks: u64,
    /// Number of keys for which the target keeps what was written later.
    pub kept: u64,
    /// Number of queues that were merged with an existing one.
    pub merged: u64,
    /// Number of queues that were skipped because an earlier undo has restored them.
    pub restored_earlier: u64,
    /// The queues among `kept` in an undo.
    pub unmerged_queues: KeyList,
    /// In an undo, the queues that the target has confirmed and that no `LOAD NOTE` names yet.
    pub(super) unrecorded_queues: Option<Vec<KeyId>>,
    /// Number of existing keys that were deleted one by one.
    pub deleted: u64,
    /// The keys that did not fit into the target's memory, apart from `unfitting_queues`.
    pub unfitting_keys: KeyList,
    /// The lists, sorted sets and streams that did not fit, as far as they were sent separately.
    pub unfitting_queues: KeyList,
    /// Number of function libraries imported from RDB files.
    pub libraries: u64,
    /// Number of replayed commands.
    pub commands: u64,
    /// Whether the load has begun, so that the target may have changed.
    pub has_started: bool,
    /// Number of keys that the target evicted during the import.
    pub evicted: u64,
    /// The bytes of the evicted keys. Only the first start knows them.
    pub(crate) evicted_bytes: u64,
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
    /// The count and one example for each kind of omitted data.
    omitted: BTreeMap<String, (u64, String)>,
}

/// A number of keys, and the names of the first few.
#[derive(Debug, Default, Clone)]
pub struct KeyList {
    /// The number of keys.
    pub count: u64,
    /// Each key as `NAME in database N`.
    pub examples: Vec<String>,
}

impl KeyList {
    fn add(&mut self, name: impl FnOnce() -> String) {
        self.count += 1;
        self.examples.extend((self.examples.len() < EXAMPLES_MAX).then(name));
    }

    fn extend(&mut self, other: &Self) {
        self.count += other.count;
        self.examples.extend_from_slice(&other.examples);
        self.examples.truncate(EXAMPLES_MAX);
    }

    /// Returns the count with `noun` and the examples, or `None` if the list is empty.
    pub fn describe(&self, noun: &str) -> Option<String> {
        let examples = self.examples.join("`, `");
        (self.count > 0).then(|| format!("{} (such as `{examples}`)", counted(self.count, noun)))
    }
}

/// Returns a number followed by a noun, which gets a plural s unless the number is 1.
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

impl ImportStats {
    pub(super) fn record_outcome(
        &mut self,
        outcome: LoadOutcome,
        is_queue: bool,
        name: impl FnOnce() -> String,
    ) {
        match outcome {
            LoadOutcome::Stored => self.keys += 1,
            LoadOutcome::Merged => self.merged += 1,
            LoadOutcome::Kept => self.kept += 1,
            LoadOutcome::Expired => self.expired_keys += 1,
            LoadOutcome::Invalid => self.record_invalid(name),
            LoadOutcome::NoRoom if is_queue => self.unfitting_queues.add(name),
            LoadOutcome::NoRoom => self.unfitting_keys.add(name),
        }
    }

    /// Records what has happened to a queue in an undo.
    pub(super) fn record_queue(&mut self, outcome: LoadOutcome, db: u64, key: &[u8]) {
        match outcome {
            LoadOutcome::Kept => self.unmerged_queues.add(|| describe_key(key, db)),
            LoadOutcome::Stored | LoadOutcome::Merged => {
                self.unrecorded_queues.get_or_insert_default().push(KeyId::new(db, key));
            }
            LoadOutcome::Expired | LoadOutcome::NoRoom | LoadOutcome::Invalid => {}
        }
    }

    /// Adds the keys that a plan has left out on purpose.
    pub fn add_skipped(&mut self, planned: &Self) {
        self.expired_keys += planned.expired_keys;
        self.skipped_locks += planned.skipped_locks;
        self.kept += planned.kept;
        self.restored_earlier += planned.restored_earlier;
        self.unmerged_queues.extend(&planned.unmerged_queues);
    }

    /// Adds the counts of the same load on another shard.
    pub fn add(&mut self, other: &Self) {
        self.add_skipped(other);
        self.keys += other.keys;
        self.merged += other.merged;
        self.deleted += other.deleted;
        self.unfitting_keys.extend(&other.unfitting_keys);
        self.unfitting_queues.extend(&other.unfitting_queues);
        self.libraries = self.libraries.max(other.libraries); // each shard gets a copy
        self.commands += other.commands;
        self.has_started |= other.has_started;
        self.evicted += other.evicted;
        self.evicted_bytes += other.evicted_bytes;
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

    /// Returns the name of a key that did not fit, if there is one.
    pub fn first_unfitting(&self) -> Option<&String> {
        self.unfitting_keys.examples.iter().chain(&self.unfitting_queues.examples).next()
    }

    pub(super) fn record_invalid(&mut self, name: impl FnOnce() -> String) {
        self.record_omitted("values that are malformed or larger than 512 MB".to_owned(), &name());
    }

    pub(super) fn record_unsupported(&mut self, db: u64, key: &[u8], kind: &RdbValueKind) {
        let description = match kind {
            RdbValueKind::Supported => return,
            RdbValueKind::Module(name) => format!("values of the module type {name}"),
            RdbValueKind::Array => "values of the type array".to_owned(),
        };
        self.record_omitted(description, &describe_key(key, db));
    }

    pub(super) fn record_omitted(&mut self, description: String, example: &str) {
        self.omitted.entry(description).or_insert_with(|| (0, example.to_owned())).0 += 1;
    }

    /// Returns whether the import omitted nothing.
    pub fn is_complete(&self) -> bool {
        self.omitted.is_empty()
    }

    /// Describes the omitted data, for use inside a message.
    pub fn describe_omitted(&self) -> String {
        let describe = |(description, (count, example)): (&String, &(u64, String))| {
            format!("{description}: {count} (such as `{example}`)")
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
    const BYTES_MAX: usize = 60;
    let shown = key.get(..BYTES_MAX).unwrap_or(key).escape_ascii().to_string();
    if key.len() > BYTES_MAX { format!("{shown}...") } else { shown }
}

pub(super) fn describe_key(key: &[u8], db: u64) -> String {
    format!("{} in database {db}", display_key(key))
}

/// Formats a size for a message.
pub fn format_bytes(bytes: u64) -> String {
    match bytes >> 20 {
        0 => format!("{bytes} bytes"),
        _ => format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20)),
    }
}
