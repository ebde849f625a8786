//! Counts the work that commands do.
//!
//! Scripts are charged for the commands that they call, and are stopped when their budget runs out
//! (`txn::Txn`). Work is counted wherever commands traverse or write the state. The count depends
//! only on the state and the command, never on time, so it is the same on all replicas. It excludes
//! anything that differs between replicas, such as snapshots, freeing memory, and whether an empty
//! database has allocated its slots.
//!
//! The same count limits commands with nested loops (`check_excess`) and transactions
//! (`transaction_budget`), and lets a node estimate how long its log would take to replay. One unit
//! of work is the time it takes to read one byte.

use core::cell::Cell;

use super::error::{ReplyError, Result};
use super::glob;
use super::number::Extended;

/// Instructions per second. One instruction stands for about 5 ns of work in the interpreter or in
/// a command.
pub const INSTRUCTIONS_PER_SECOND: u64 = 200_000_000;
/// The number of bytes that a command can read or write for the cost of one instruction.
pub const BYTES_PER_INSTRUCTION: u64 = 16;

/// The cost in bytes of visiting a key or a collection entry, which may be anywhere in memory.
const ENTRY_BYTES: u64 = 8 * BYTES_PER_INSTRUCTION;
/// The costs of a lookup and of an insertion, as multiples of a visit.
const ENTRIES_PER_SEARCH: usize = 6;
const ENTRIES_PER_INSERT: usize = 24;
/// The cost of modifying a tree, which copies the path to the entry, as a multiple of a visit.
const ENTRIES_PER_CHANGE: usize = 100;
/// The cost in bytes of stepping over a slot during a scan, even if the slot is empty.
const SLOT_BYTES: u64 = 16;

/// The cost of expanding a string, as a multiple of reading it, and the cost in bytes of building the
/// tables of its frame.
const EXPANSION_PASSES: usize = 8;
const FRAME_BYTES: usize = 8 << 10;

/// The work of visiting one entry or key.
pub(crate) const VISIT: usize = ENTRY_BYTES as usize;
/// The work of looking up one entry or key.
pub(crate) const SEARCH: usize = ENTRIES_PER_SEARCH * VISIT;
/// The number of free passes that a command may make over its input. For example, a command may
/// make one pass per pattern or consumer group. Additional passes count as excess work.
pub(crate) const FREE_PASSES: usize = 16;
/// The maximum excess work of one command, about two seconds. Excess work is any work that is not
/// linear in the size of the arguments and the data they refer to.
pub(crate) const EXCESS_MAX: u64 = EXCESS_INSTRUCTIONS_MAX * BYTES_PER_INSTRUCTION;
/// [`EXCESS_MAX`] in instructions.
pub(crate) const EXCESS_INSTRUCTIONS_MAX: u64 = 2 * INSTRUCTIONS_PER_SECOND;
/// The work that one entry spends on each kind of due item, such as expired keys, before it leaves
/// the rest to the next entry. This is about 20 milliseconds.
pub(crate) const DUE_WORK_MAX: u64 = EXCESS_MAX / 100;

/// Returns the work of expanding a compressed string of this length.
pub(crate) const fn expansion_work(bytes: usize) -> usize {
    FRAME_BYTES + bytes * EXPANSION_PASSES
}

/// Checks, before a nested loop runs, that `times` repetitions of `work` stay within
/// [`EXCESS_MAX`].
///
/// # Errors
/// The limit is exceeded. The error reply names `cause`.
pub(crate) fn check_excess(times: usize, work: usize, cause: &str) -> Result<()> {
    if (times as u64).saturating_mul(work as u64) <= EXCESS_MAX {
        return Ok(());
    }
    Err(ReplyError::new(alloc::format!(
        "ERR the command would take too long because {cause}; it was not applied. Split it into smaller commands"
    )))
}

/// A running total of work. Only differences between values are meaningful, because the total wraps
/// around and includes reads served locally by this node.
#[derive(Debug, Default)]
pub(crate) struct Work {
    /// Grows by the same amount on every replica that runs a command.
    total: Cell<u64>,
    /// The instructions of `total` that were counted during rollbacks.
    rollback_instructions: Cell<u64>,
}

impl Work {
    fn add(&self, bytes: u64) {
        self.total.set(self.total.get().wrapping_add(bytes));
    }

    /// Counts work that was measured in script instructions.
    pub(crate) fn add_instructions(&self, instructions: u64) {
        self.add(instructions.saturating_mul(BYTES_PER_INSTRUCTION));
    }

    /// Counts an entry that was visited and also compared or hashed.
    pub(crate) fn read(&self, entry: &[u8]) {
        self.add(ENTRY_BYTES + entry.len() as u64);
    }

    /// Counts sequential visits of entries or keys.
    pub(crate) fn visit(&self, entries: usize) {
        self.add((entries as u64).saturating_mul(ENTRY_BYTES));
    }

    /// Counts lookups of entries or keys.
    pub(crate) fn search(&self, entries: usize) {
        self.visit(entries.saturating_mul(ENTRIES_PER_SEARCH));
    }

    /// Counts keys that were set, or entries that were inserted into a new collection.
    pub(crate) fn insert(&self, entries: usize) {
        self.visit(entries.saturating_mul(ENTRIES_PER_INSERT));
    }

    /// Counts one modification of a tree-encoded collection.
    pub(crate) fn update_tree(&self) {
        self.visit(ENTRIES_PER_CHANGE);
    }

    /// Counts bytes that were read or written.
    pub(crate) fn add_bytes(&self, bytes: usize) {
        self.add(bytes as u64);
    }

    /// Counts bytes that were copied into collection entries and hashed.
    pub(crate) fn write(&self, bytes: usize) {
        self.add_bytes(bytes.saturating_mul(2));
    }

    /// Counts the expansion of a compressed string of this length.
    pub(crate) fn expand(&self, bytes: usize) {
        self.add_bytes(expansion_work(bytes));
    }

    /// Matches `subject` against a pattern that has passed `glob::check`, and counts the work.
    pub(crate) fn matches(&self, pattern: &[u8], subject: &[u8]) -> bool {
        self.add_bytes(glob::work(pattern, subject.len()));
        glob::matches(pattern, subject)
    }

    /// Counts parsing and printing `numbers` in extended precision.
    pub(crate) fn add_float_math<'a>(&self, numbers: impl IntoIterator<Item = &'a [u8]>) {
        self.add_bytes(numbers.into_iter().map(Extended::work).sum());
    }

    /// Counts slots that were visited during a scan.
    pub(crate) fn scan_slots(&self, slots: usize) {
        self.add(slots as u64 * SLOT_BYTES);
    }

    /// The current total, to be passed to [`Self::instructions_since`] later.
    pub(crate) fn mark(&self) -> u64 {
        self.total.get()
    }

    /// The work since `mark`, in instructions.
    pub(crate) fn instructions_since(&self, mark: u64) -> u64 {
        self.total.get().wrapping_sub(mark) / BYTES_PER_INSTRUCTION
    }

    /// Returns whether the work since `mark` is below `limit`. No request may have run in between,
    /// because each replica may run a request a different number of times.
    pub(crate) fn is_below(&self, mark: u64, limit: u64) -> bool {
        self.total.get().wrapping_sub(mark) < limit
    }

    /// Records that the work since `mark` belongs to a rollback.
    pub(crate) fn note_rollback(&self, mark: u64) {
        self.rollback_instructions.update(|sum| sum.wrapping_add(self.instructions_since(mark)));
    }

    /// The work of all rollbacks on this replica, in instructions.
    pub(crate) const fn rollback_instructions(&self) -> u64 {
        self.rollback_instructions.get()
    }

    /// All work of this replica, in instructions.
    pub(crate) fn total_instructions(&self) -> u64 {
        self.instructions_since(0)
    }
}
