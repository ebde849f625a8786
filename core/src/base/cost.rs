//! How much a command does, so that a script pays for what it calls and its budget ends it (`txn::Txn`). Counted where commands get at
//! the state: what they walk over, and what is written. A function of the state and the command alone, never of time, so that it is the
//! same on all replicas. So what one replica does and another doesn't is not in it (snapshots, memory that is given back), nor whether a
//! database that has no keys has its slots already.
//!
//! The same count limits commands with nested loops (`check_excess`) and transactions (`transaction_budget`), and tells a node how long
//! its log would take to replay. The unit is the time to read one byte.

use core::cell::Cell;

use super::error::{ReplyError, Result};
use super::glob;
use super::number::Extended;

/// The unit of all work is the instruction. It stands for about 5 ns, whether of the interpreter or of a command.
pub const INSTRUCTIONS_PER_SECOND: u64 = 200_000_000;
/// Bytes that a command reads or writes for the price of an instruction.
pub const BYTES_PER_INSTRUCTION: u64 = 16;

/// What it costs to look at one of a collection's entries, or at a key, in bytes: it may stand anywhere in memory.
const ENTRY_BYTES: u64 = 8 * BYTES_PER_INSTRUCTION;
/// Entries or keys that could be looked at while one is found by its bytes, and while one is put somewhere new.
const ENTRIES_PER_SEARCH: usize = 6;
const ENTRIES_PER_INSERT: usize = 24;
/// The same when a tree is changed: what leads to the entry is copied.
const ENTRIES_PER_CHANGE: usize = 100;
/// The same for a slot, which a walk over all keys comes by though it is empty.
const SLOT_BYTES: u64 = 16;

/// The work of visiting one entry or key.
pub(crate) const VISIT: usize = ENTRY_BYTES as usize;
/// The work of looking up one entry or key.
pub(crate) const SEARCH: usize = ENTRIES_PER_SEARCH * VISIT;
/// A command may make this many passes over its input, such as one per pattern or consumer group, before further passes count as excess.
pub(crate) const FREE_PASSES: usize = 16;
/// Limit on the work of one command beyond what is proportional to its arguments and the data that they name: about two seconds.
pub(crate) const EXCESS_MAX: u64 = 2 * INSTRUCTIONS_PER_SECOND * BYTES_PER_INSTRUCTION;

/// Checks, before a nested loop runs, that `times` repetitions of `work` stay within [`EXCESS_MAX`].
///
/// # Errors
/// The limit is exceeded. The error reply names `cause`.
pub(crate) fn check_excess(times: usize, work: usize, cause: &str) -> Result<()> {
    if (times as u64).saturating_mul(work as u64) <= EXCESS_MAX {
        return Ok(());
    }
    Err(ReplyError::made(alloc::format!(
        "ERR the command would take too long because {cause}; it was not applied. Split it into smaller commands"
    )))
}

/// A running total of work. It wraps around, and includes reads that only this node has served, so only differences have a meaning.
#[derive(Debug, Default)]
pub(crate) struct Work {
    /// Grows by the same amount on every replica that runs a command.
    counted: Cell<u64>,
}

impl Work {
    fn add(&self, bytes: u64) {
        self.counted.set(self.counted.get().wrapping_add(bytes));
    }

    /// Counts work that was measured in script instructions.
    pub(crate) fn run(&self, instructions: u64) {
        self.add(instructions.saturating_mul(BYTES_PER_INSTRUCTION));
    }

    /// Counts an entry that was visited and also compared or hashed.
    pub(crate) fn read(&self, entry: &[u8]) {
        self.add(ENTRY_BYTES + entry.len() as u64);
    }

    /// Entries or keys were looked at, one by one.
    pub(crate) fn visit(&self, entries: usize) {
        self.add((entries as u64).saturating_mul(ENTRY_BYTES));
    }

    /// Entries or keys were looked up, each by its bytes.
    pub(crate) fn search(&self, entries: usize) {
        self.visit(entries.saturating_mul(ENTRIES_PER_SEARCH));
    }

    /// Keys were set, or entries put into a new collection.
    pub(crate) fn build(&self, entries: usize) {
        self.visit(entries.saturating_mul(ENTRIES_PER_INSERT));
    }

    /// A collection that is a tree was changed.
    pub(crate) fn rework(&self) {
        self.visit(ENTRIES_PER_CHANGE);
    }

    /// Bytes were read or written.
    pub(crate) fn touch(&self, bytes: usize) {
        self.add(bytes as u64);
    }

    /// Bytes were put into entries of a collection: copied there, and hashed.
    pub(crate) fn write(&self, bytes: usize) {
        self.touch(bytes.saturating_mul(2));
    }

    /// Matches a word against a pattern that has passed `glob::check`, and counts the work.
    pub(crate) fn matches(&self, pattern: &[u8], word: &[u8]) -> bool {
        self.touch(glob::work(pattern, word.len()));
        glob::matches(pattern, word)
    }

    /// Counts parsing and printing `numbers` in extended precision.
    pub(crate) fn calculate<'a>(&self, numbers: impl IntoIterator<Item = &'a [u8]>) {
        self.touch(numbers.into_iter().map(Extended::work).sum());
    }

    /// Slots were passed on a walk over keys.
    pub(crate) fn pass(&self, slots: usize) {
        self.add(slots as u64 * SLOT_BYTES);
    }

    /// The current total, to be passed to [`Self::instructions_since`] later.
    pub(crate) fn mark(&self) -> u64 {
        self.counted.get()
    }

    /// The work since `mark`, in instructions.
    pub(crate) fn instructions_since(&self, mark: u64) -> u64 {
        self.counted.get().wrapping_sub(mark) / BYTES_PER_INSTRUCTION
    }

    /// All work of this replica, in instructions.
    pub(crate) fn total_instructions(&self) -> u64 {
        self.instructions_since(0)
    }
}
