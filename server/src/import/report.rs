//! What an import has done, and what it had to leave out: counted, with a name for each kind.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Counts of the data that an import has written and omitted.
#[derive(Debug, Default)]
pub struct Tally {
    /// Keys of RDB files.
    pub keys: u64,
    /// Those of them whose deadline had passed.
    pub(super) expired_keys: u64,
    /// Libraries of functions, of the same files.
    pub libraries: u64,
    /// Commands.
    pub commands: u64,
    /// Whether keys were deleted first.
    pub has_emptied: bool,
    /// Keys that the node has evicted meanwhile.
    pub evicted: u64,
    /// Users and settings of a backup that nobody has asked for.
    pub left_alone: u64,
    /// Descriptions of metadata that no key or value depends on, and that was not imported.
    pub skipped: BTreeSet<String>,
    /// Whether the node runs without persistence.
    pub is_in_memory_only: bool,
    /// By what it is: how many, and one of them.
    left_out: BTreeMap<String, (u64, String)>,
}

impl Tally {
    pub(super) fn leave_out(&mut self, what: String, example: &str) {
        self.left_out.entry(what).or_insert_with(|| (0, example.to_owned())).0 += 1;
    }

    /// Whether the import has omitted nothing.
    pub fn is_whole(&self) -> bool {
        self.left_out.is_empty()
    }

    /// What is missing, as a part of a sentence.
    pub fn missing(&self) -> String {
        let one = |(what, (count, example)): (&String, &(u64, String))| {
            format!("{count} of {what} (such as `{example}`)")
        };
        self.left_out.iter().map(one).collect::<Vec<_>>().join("; ")
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} keys", self.keys)?;
        let others = [(self.libraries, "libraries of functions"), (self.commands, "commands")];
        let mut others = others.iter().filter(|(count, _)| *count > 0).peekable();
        while let Some((count, what)) = others.next() {
            let before = if others.peek().is_some() { ", " } else { " and " };
            write!(f, "{before}{count} {what}")?;
        }
        Ok(())
    }
}
