//! Charges commands for the memory that their arguments need, and for the tree nodes that their
//! changes copy.

use alloc::rc::Rc;

use super::{Handler, Txn, View};
use crate::base::budget::{Budget, ELEMENT_BYTES};
use crate::base::error::Result;
use crate::base::meter::Meter;
use crate::keyspace::Location;
use crate::spec::{Categories, CommandSpec, Flags};
use crate::types::value::Content;

/// Bytes that a command may use per argument, for the parsed argument and one reply element.
const ARGUMENT_BYTES: usize = 96;
/// How many temporary copies of an argument a command may make, for example as a search key or in
/// an error message.
const ARGUMENT_COPIES: usize = 2;
/// Charges up to this size take the fast path, which skips the tighter command-specific estimates.
const SMALL_BYTES_MAX: usize = 16 << 10;
/// Bytes copied by one edit of a tree that is shared with the undo list: one leaf, plus a fraction
/// of its ancestors.
const EDIT_BYTES: usize = 1280;

/// The amount of data that the running command's arguments can add.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ArgumentCharges {
    /// The number of arguments after the command name and the key.
    elements: usize,
    /// The total size of the arguments when stored as collection elements, or 0 if the command adds
    /// no elements.
    stored_bytes: usize,
    /// Extra tree edits that the next collection change will make, beyond those implied by the
    /// number of arguments.
    extra_edits: usize,
}

/// Returns an upper bound on the temporary memory that any command needs for these arguments, in
/// bytes.
#[inline]
pub(crate) fn temporary_bytes(argv: &[&[u8]]) -> usize {
    let longest = argv.iter().map(|argument| argument.len()).max().unwrap_or(0);
    argv.len() * ARGUMENT_BYTES + ARGUMENT_COPIES * longest
}

/// Like [`temporary_bytes`], but lower for commands that are known to need less.
#[cold]
fn temporary_bytes_for_command(spec: &CommandSpec<Handler>, argv: &[&[u8]]) -> usize {
    let longest = |arguments: &mut dyn Iterator<Item = &[u8]>| {
        ARGUMENT_COPIES * arguments.map(<[u8]>::len).max().unwrap_or(0)
    };
    if spec.flags.contains(Flags::ONLY_DELETES) {
        return longest(&mut argv.iter().copied());
    }
    if spec.categories.contains(Categories::STRING)
        && argv.len() * ARGUMENT_BYTES <= SMALL_BYTES_MAX
    {
        // Values are copied straight from the request into the state, so only keys need temporary
        // copies.
        return argv.len() * ARGUMENT_BYTES + longest(&mut spec.keys.extract(argv));
    }
    temporary_bytes(argv)
}

impl<'a> View<'a> {
    /// Returns the memory budget. A command must reserve memory from the budget before allocating.
    pub(crate) fn budget(&self) -> &'a Budget {
        self.state.budget()
    }

    /// Returns a meter for one command, which charges its request.
    pub(crate) fn meter(&self) -> Meter<'a> {
        Meter::new(self.budget(), self.work())
    }
}

impl Txn<'_> {
    /// Returns the memory budget. A command must reserve memory from the budget before allocating.
    /// The handle remains usable while a value is being modified.
    pub(crate) fn budget(&self) -> Rc<Budget> {
        Rc::clone(self.state.budget())
    }

    /// Declares that the next collection change will make `count` tree edits beyond those implied
    /// by its arguments.
    pub(crate) const fn expect_edits(&mut self, count: usize) {
        self.arguments.extra_edits = count;
    }

    /// Runs a command and charges it for its arguments and for the memory that it keeps.
    #[inline]
    pub(super) fn run_charged<T>(
        &mut self,
        spec: &CommandSpec<Handler>,
        argv: &[&[u8]],
        command: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let (mut bytes, mut longest) = (0, 0);
        for argument in argv {
            (bytes, longest) = (bytes + argument.len(), longest.max(argument.len()));
        }
        let stores = spec.flags.contains(Flags::DENY_OOM);
        self.arguments = ArgumentCharges {
            elements: argv.len().saturating_sub(2),
            stored_bytes: if stores { bytes + argv.len() * ELEMENT_BYTES } else { 0 },
            extra_edits: 0,
        };
        let mut temporary = argv.len() * ARGUMENT_BYTES + ARGUMENT_COPIES * longest;
        if temporary > SMALL_BYTES_MAX {
            temporary = temporary_bytes_for_command(spec, argv);
        }
        let enclosing = self.state.budget().enter();
        self.state.budget().reserve(temporary)?;
        let outcome = command(self);
        self.state.update_indexes_for_command(spec.categories, argv);
        self.state.budget().leave(enclosing, self.state.held_bytes())?;
        outcome
    }

    /// Reserves memory to store the arguments as collection elements, with `copies` copies of each.
    pub(super) fn reserve_arguments(&self, copies: usize) -> Result<()> {
        self.state.budget().reserve_each(copies, self.arguments.stored_bytes)
    }

    /// Reserves memory for the tree nodes that will be copied when the collection at `location` is
    /// changed, assuming `edits_per_argument` edits per argument. Returns the number of bytes
    /// reserved. If the change goes ahead, the undo list retains that much memory.
    pub(super) fn reserve_edits(
        &mut self,
        location: Location,
        edits_per_argument: usize,
    ) -> Result<usize> {
        let extra = core::mem::take(&mut self.arguments.extra_edits);
        let edits = extra.saturating_add(self.arguments.elements * edits_per_argument);
        if edits == 0 {
            return Ok(0);
        }
        let value = self.state.keyspace.item(location).record.value;
        let Content::Entries { .. } = value.content() else { return Ok(0) };
        let bytes = edits.saturating_mul(EDIT_BYTES).min(value.used_bytes());
        self.state.budget().reserve(bytes)?;
        Ok(bytes)
    }
}
