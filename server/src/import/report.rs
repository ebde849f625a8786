//! What an import has done, and what it had to leave out: counted, with a name for each kind.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Counts of the data that an import has written and omitted.
#[derive(Debug, Default)]
pub struct Tally {
    /// Keys of RDB files.
    pub(super) keys: u64,
    /// Those of them whose deadline had passed.
    pub(super) expired_keys: u64,
    /// Libraries of functions, of the same files.
    pub(super) libraries: u64,
    /// Commands.
    pub(super) commands: u64,
    /// Whether keys were deleted first.
    pub(super) has_emptied: bool,
    /// Keys that the node has evicted meanwhile.
    pub(super) evicted: u64,
    /// Users and settings of a backup that nobody has asked for.
    pub(super) left_alone: u64,
    /// Descriptions of metadata that no key or value depends on, and that was not imported.
    pub(super) skipped: BTreeSet<String>,
    /// Whether the node runs without persistence.
    pub(super) is_in_memory_only: bool,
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

    /// What became of the node if it ends here, in the middle.
    pub fn unfinished(&self, why: &str) -> String {
        if self.keys + self.libraries + self.commands == 0 && !self.has_emptied {
            return format!("{why}. Nothing was written");
        }
        format!(
            "{why}. This has ended in the middle: the node that was written to holds a part, {self}; keys there may not end in time, nor \
             settings be what they were. Run it again with --empty-first"
        )
    }

    /// What there is to be said beside of what has come in whole.
    pub fn remarks(&self) -> String {
        let mut remarks = String::new();
        if self.evicted > 0 {
            let text =
                "keys went at once, for the node's memory is full: `maxmemory-policy` says which";
            remarks = format!(". {} {text}", self.evicted);
        }
        if self.left_alone > 0 {
            let text = "users and settings of the node that wrote this are left alone: `steadfast restore` brings them in as well";
            remarks = format!("{remarks}. {} {text}", self.left_alone);
        }
        if !self.skipped.is_empty() {
            let skipped: Vec<&str> = self.skipped.iter().map(String::as_str).collect();
            remarks = format!("{remarks}. This metadata was skipped: {}", skipped.join("; "));
        }
        remarks
    }

    /// Says where the node keeps the imported data.
    pub const fn where_stored(&self) -> &'static str {
        if self.is_in_memory_only {
            "the node runs without persistence, so it holds them only in memory"
        } else {
            "all of it is on the node's disk"
        }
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
