//! Statistics of an import: the data that was written, and the data that was omitted, by kind.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Counts of the data that an import has written and omitted.
#[derive(Debug, Default)]
pub struct ImportStats {
    /// Number of keys imported from RDB files.
    pub keys: u64,
    /// Number of imported keys that had already expired.
    pub(super) expired_keys: u64,
    /// Number of function libraries imported from RDB files.
    pub libraries: u64,
    /// Number of replayed commands.
    pub commands: u64,
    /// Whether existing keys were deleted first.
    pub has_flushed: bool,
    /// Number of keys that the target evicted during the import.
    pub evicted: u64,
    /// Number of users and settings in a backup that were ignored because the operator did not ask
    /// to restore them.
    pub ignored_metadata: u64,
    /// Descriptions of skipped metadata. No key or value depends on this metadata.
    pub skipped: BTreeSet<String>,
    /// Whether the node runs without persistence.
    pub is_in_memory_only: bool,
    /// The count and one example for each kind of omitted data.
    omitted: BTreeMap<String, (u64, String)>,
}

impl ImportStats {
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
        write!(f, "{} keys", self.keys)?;
        let others = [(self.libraries, "function libraries"), (self.commands, "commands")];
        let mut others = others.iter().filter(|(count, _)| *count > 0).peekable();
        while let Some((count, description)) = others.next() {
            let separator = if others.peek().is_some() { ", " } else { " and " };
            write!(f, "{separator}{count} {description}")?;
        }
        Ok(())
    }
}
